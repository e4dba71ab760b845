"""Parses libpq's keyword/value connection strings, such as `host=db1 password='a b'`."""

from __future__ import annotations

import re
from typing import Final

_PAIR: Final = re.compile(
    r"([\w.]++)\s*+=\s*+(?:'((?:\\.|[^'\\])*+)'|(?!')((?:\\.|[^\s\\])*+))\s*+", re.DOTALL
)
_ESCAPE: Final = re.compile(r"\\(.)", re.DOTALL)


def parse_keyword_string(text: str) -> list[tuple[str, str]]:
    """Return the (keyword, value) pairs. A `ValueError` quotes no part of the text, which may be a password."""
    pairs = []
    position = len(text) - len(text.lstrip())
    while position < len(text):
        match = _PAIR.match(text, position)
        if match is None:
            raise ValueError(f"expected keyword=value at character {position + 1}")
        pairs.append((match[1], _ESCAPE.sub(r"\1", match[2] or match[3] or "")))
        position = match.end()
    return pairs
