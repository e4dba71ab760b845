"""The options in a page's URL, and the links that change them. An invalid value means the default."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Final, TypeVar
from urllib.parse import urlencode

from txndb.console.markup import Html, tag

T = TypeVar("T")
ROWS: Final = 100
_TEXT_CHARS_MAX: Final = 4000


class Query:
    """The query string of one request."""

    def __init__(self, values: Mapping[str, str]) -> None:
        self._values = dict(values)

    def number(self, name: str, default: int = 0) -> int:
        text = self._values.get(name, "")[:15]
        return int(text) if text.isdecimal() else default

    def text(self, name: str) -> str:
        return self._values.get(name, "").strip()[:_TEXT_CHARS_MAX]

    def search_form(self, hint: str) -> Html:
        """Build a form that sets the option "search", and keeps the other options except for the page."""
        kept = [
            tag("input", type="hidden", name=name, value=value)
            for name, value in self._values.items()
            if name not in ("page", "search")
        ]
        field = tag(
            "input",
            type="search",
            id="search",
            name="search",
            value=self.text("search"),
            placeholder=hint,
            aria_label=hint,
        )
        return tag("form", field, kept, tag("button", "Search"), role="search")

    def choice(self, name: str, choices: Collection[str]) -> str:
        """Return the option's value if it is one of `choices`, or else the first of them."""
        value = self._values.get(name, "")
        return value if value in choices else next(iter(choices))

    def link(self, text: object, name: str, value: object, *, is_current: bool = False) -> Html:
        """Build a link to the current page with the URL option `name` set to `value`.

        Changing any other option than "page" returns to the first page of results. The link has a stable id, so that it
        keeps the keyboard focus when the page refreshes.
        """
        values = {key: one for key, one in self._values.items() if key != "page"} | {name: str(value)}
        current = "true" if is_current else None
        return tag("a", text, href=f"?{urlencode(values)}", id=f"{name}-{value}", aria_current=current)

    def switch(self, name: str, labels: Mapping[str, str], title: str) -> Html:
        """Build a row of links that choose among the values of an option."""
        chosen = self.choice(name, labels)
        links = [self.link(label, name, value, is_current=value == chosen) for value, label in labels.items()]
        return tag("nav", links, class_="switch", aria_label=title)

    def sort_links(self, columns: Collection[str]) -> dict[str, Html]:
        """Return, by column name, a heading link that sorts the table by that column."""
        chosen = self.choice("sort", columns)
        return {name: self.link(name, "sort", name, is_current=name == chosen) for name in columns}

    def paginate(
        self, items: Sequence[T], size: int = ROWS, *, is_open: bool = False
    ) -> tuple[Sequence[T], Html]:
        """Return the items of the chosen page, and the links to the previous and next pages. `is_open` says
        that there may be more items than are given, so that the number of pages is not known."""
        last = max(1, -(-len(items) // size))
        number = min(max(self.number("page"), 1), last)
        others = (("Previous", number - 1), ("Next", number + 1))
        links = [self.link(word, "page", to) for word, to in others if 1 <= to <= last]
        shown = tag(
            "nav",
            f"Page {number}",
            "" if is_open else f" of {last}",
            links,
            class_="pages",
            aria_label="pages",
        )
        return items[(number - 1) * size : number * size], shown if links else Html()
