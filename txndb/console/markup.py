"""Helpers that build the console's HTML. They escape every value that is not an instance of `Html`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from functools import cache
from html import escape
from importlib.resources import files


class Html(str):
    """A string that is already HTML markup, and that `tag` therefore inserts without escaping."""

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


def state(text: str, kind: str) -> Html:
    """Build a label colored by `kind`: good, warning, bad, busy or quiet."""
    return tag("span", text, class_=f"state {kind}")


def trouble_list(troubles: Iterable[str]) -> Html:
    """Build the list of problems at the top of a page, or nothing if there are none."""
    items = [tag("li", text[:1].upper() + text[1:]) for text in troubles]
    return tag("ul", items, class_="trouble") if items else Html("")


def share_bar(share: float, kind: str = "") -> Html:
    """Draw a horizontal bar whose length is the fraction `share` (0 to 1) of the table cell's width."""
    bar = tag("rect", width=f"{min(share, 1):.1%}", height="100%", rx=2)
    return tag("svg", bar, class_=f"share {kind}", aria_hidden="true")


def progress_bar(share: float) -> Html:
    return tag("label", tag("progress", value=share), f" {share:.0%}")


def _cell(content: object, kind: str | None) -> Html:
    """Build a cell. Plain text gets a box of limited width, so that a long name cannot push other columns away."""
    return tag("td", content if kind else tag("span", content, class_="text"), class_=kind)


def table(
    title: str,
    heads: Sequence[str],
    rows: Iterable[Sequence[object]],
    nothing: str = "None.",
    *,
    note: object = "",
    links: Mapping[str, Html] | None = None,
) -> Html:
    """Build an HTML section with a title and a table, or with the text `nothing` if there are no rows.

    In `heads`, a leading ">" marks a numeric column, and a leading "*" the column that takes the spare width. `links`
    maps column names to the links that replace their headings, and `note` is an explanation shown above the table.
    """
    kinds = [{">": "number", "*": "wide", "": "drawing"}.get(head[:1]) for head in heads]
    names = [head.lstrip(">*") for head in heads]
    top = [
        tag("th", (links or {}).get(name, name), scope="col", class_=kind)
        for name, kind in zip(names, kinds, strict=True)
    ]
    body = [tag("tr", [_cell(cell, kind) for cell, kind in zip(row, kinds, strict=True)]) for row in rows]
    shown = tag("div", tag("table", tag("thead", tag("tr", top)), tag("tbody", body)), class_="scroll")
    return tag(
        "section",
        tag("h2", title),
        tag("p", note, class_="note") if note and body else "",
        shown if body else tag("p", nothing, class_="empty"),
    )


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
