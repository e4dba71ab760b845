"""Takes a JSON text of any size apart in bounded steps.

Python's JSON scanner is fast, but parses a whole value in one call, and builds an object for each of its parts. It is
therefore given only a window of the text. An array or object that does not fit in a window is taken apart in turn.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from typing import Any, Final, NoReturn

from txndb.sql.large_values import pause

WINDOW_LENGTH: Final = 32 * 1024

Scanner = Callable[[str, int], tuple[Any, int]]
"""Parses the value that starts at an index of a text, and returns it with the index at which it ends."""

_BLANKS: Final = re.compile(r"[ \t\n\r]*")
_SEPARATOR: Final = re.compile(r"[ \t\n\r]*([,:\]}])[ \t\n\r]*")


def _constant(word: str) -> NoReturn:
    raise ValueError(word)


def decoder(
    parse_float: Callable[[str], Any],
    parse_int: Callable[[str], Any],
    object_hook: Callable[[dict[str, Any]], Any] | None = None,
) -> json.JSONDecoder:
    """Return a decoder that accepts only standard JSON."""
    return json.JSONDecoder(
        parse_constant=_constant, parse_float=parse_float, parse_int=parse_int, object_hook=object_hook
    )


validate: Final[Scanner] = decoder(str, str).raw_decode


def after_blanks(text: str, at: int) -> int:
    blanks = _BLANKS.match(text, at)
    assert blanks is not None
    return blanks.end()


class Container:
    """An array or object in a text. Iteration yields each member's key ("" in an array), value, start and end.

    `scan` parses scalars and small members, and `scan_large` the others. Invalid JSON raises `ValueError`.
    """

    def __init__(self, text: str, start: int, scan: Scanner, scan_large: Scanner) -> None:
        self.is_object = text[start] == "{"
        self.end = start
        """The index after the closing bracket, once the iteration has finished."""
        self._text = text
        self._scan = scan
        self._scan_large = scan_large
        self._window = text if len(text) <= WINDOW_LENGTH else ""
        self._window_start = 0

    def __iter__(self) -> Iterator[tuple[str, Any, int, int]]:
        text = self._text
        closing = "}" if self.is_object else "]"
        at = after_blanks(text, self.end + 1)
        if text.startswith(closing, at):
            self.end = at + 1
            return
        key = ""
        paused_at = at
        while True:
            if self.is_object:
                key, at = self._key(at)
            if not text.startswith(("[", "{"), at):
                value, end = self._scan(text, at)
            else:
                value, end = self._within_window(at) or self._scan_large(text, at)
            separator = _SEPARATOR.match(text, end)
            if separator is None or separator[1] not in (",", closing):
                raise ValueError("expected a comma")
            yield key, value, at, end
            if separator[1] == closing:
                self.end = separator.end(1)
                return
            at = separator.end()
            if at - paused_at > WINDOW_LENGTH // 4:
                pause((at - paused_at) // 16)
                paused_at = at

    def _key(self, at: int) -> tuple[str, int]:
        if not self._text.startswith('"', at):
            raise ValueError("expected a key")
        key, at = self._scan(self._text, at)
        separator = _SEPARATOR.match(self._text, at)
        if separator is None or separator[1] != ":":
            raise ValueError("expected a colon")
        return key, separator.end()

    def _within_window(self, at: int) -> tuple[Any, int] | None:
        """Parse an array or object, or return None if it is invalid or longer than a window."""
        while True:
            try:
                value, end = self._scan(self._window, at - self._window_start)
            except ValueError:
                pause(len(self._window) // 64)
                if self._window_start == at:
                    return None
                self._window_start = at
                self._window = self._text[at : at + WINDOW_LENGTH]
            else:
                return value, self._window_start + end


def skip(text: str, start: int) -> tuple[None, int]:
    """A `Scanner` that validates an array or object of any size, and keeps nothing."""
    container = Container(text, start, validate, skip)
    for _ in container:
        pass
    return None, container.end


def scan_whole(text: str, scan: Scanner, scan_large: Scanner) -> Any:
    """Parse a text that is one JSON value."""
    start = after_blanks(text, 0)
    is_large = len(text) > WINDOW_LENGTH and text.startswith(("[", "{"), start)
    value, end = (scan_large if is_large else scan)(text, start)
    if end < len(text) and after_blanks(text, end) < len(text):
        raise ValueError("text after the value")
    return value
