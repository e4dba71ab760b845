"""Builds HTML. Any part that is not `Html` is text, and is escaped."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import cache
from html import escape
from importlib.resources import files


class Html(str):
    """Markup that `tag` has made."""

    __slots__ = ()


def _render(part: object) -> str:
    if isinstance(part, list | tuple):
        return "".join(map(_render, part))
    return part if isinstance(part, Html) else escape(str(part))


def tag(element: str, *children: object, **attributes: object) -> Html:
    """Build an element. The keyword `class_` becomes class and `aria_label` aria-label; None omits an attribute."""
    given = (
        f' {k.rstrip("_").replace("_", "-")}="{escape(str(v))}"'
        for k, v in attributes.items()
        if v is not None
    )
    end = "" if element in ("meta", "link", "input") else f"</{element}>"
    return Html(f"<{element}{''.join(given)}>{_render(children)}{end}")


def table(title: str, heads: Sequence[str], rows: Iterable[Sequence[object]], nothing: str = "None.") -> Html:
    """Build a section with a table. A heading that begins with > marks a numeric column."""
    kinds = ["number" if head[:1] == ">" else None for head in heads]
    top = tag(
        "tr",
        [tag("th", h.lstrip(">"), scope="col", class_=kind) for h, kind in zip(heads, kinds, strict=True)],
    )
    body = [
        tag("tr", [tag("td", cell, class_=kind) for cell, kind in zip(row, kinds, strict=True)])
        for row in rows
    ]
    shown = tag("table", tag("thead", top), tag("tbody", body)) if body else tag("p", nothing, class_="quiet")
    return tag("section", tag("h2", title), shown)


def duration(us: float) -> str:
    return f"{us / 1000:,.2f} ms" if us < 1e6 else f"{us / 1e6:,.1f} s"


@cache
def asset(name: str) -> str:
    """Read a file of this package."""
    return (files(__package__) / name).read_text("utf-8")


def document(title: str, head: object, *body: object) -> str:
    """Build a complete HTML page."""
    facts = (
        tag("meta", charset="utf-8"),
        tag("meta", name="viewport", content="width=device-width, initial-scale=1"),
    )
    icon = tag("link", rel="icon", href="data:,")
    return "<!doctype html>" + tag(
        "html", tag("head", facts, tag("title", title), icon, head), tag("body", body), lang="en"
    )
