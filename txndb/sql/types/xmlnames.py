"""Lets Expat parse the names of XML 1.0's fifth edition, such as `preț`, although it knows only those of the fourth.

Each character that Expat treats differently is replaced by an escape that it accepts in the same places: a marker that
does not occur in the document, and the character's code. What Expat reports is then unescaped.
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Final
from xml.parsers import expat

from txndb.sql.large_values import converted, pause
from txndb.text.deferred_pattern import DeferredPattern

_NAME_START: Final = DeferredPattern(
    "[\xc0-\xd6\xd8-\xf6\xf8-\u02ff\u0370-\u037d\u037f-\u1fff\u200c\u200d\u2070-\u218f\u2c00-\u2fef"
    "\u3001-\ud7ff\uf900-\ufdcf\ufdf0-\ufffd\U00010000-\U000effff]"
)
_NAME_PART: Final = DeferredPattern("[\u0300-\u036f\u203f\u2040]")
"""The characters that may be in a name, but not at its start."""
_MARKERS: Final = range(0x9F80, 0x9F8A)
"""Rare ideographs, with which Expat lets a name start."""
_ESCAPE: Final = DeferredPattern("(?:\\.([\u9f80-\u9f89])_|([\u9f80-\u9f89]))([0-9a-f]{5})")


def _is_accepted(name: str) -> bool:
    with suppress(expat.ExpatError):
        expat.ParserCreate("utf-8").Parse(f"<{name}/>".encode(), True)
        return True
    return False


class NameEscapes(dict[int, str]):
    """The escapes for one document, as a table for `str.translate` that fills itself."""

    def __init__(self, marker: str) -> None:
        super().__init__()
        self._marker = marker

    def __missing__(self, code: int) -> str:
        pause()
        character = chr(code)
        if _NAME_START.match(character) and not _is_accepted(character):
            self[code] = f"{self._marker}{code:05x}"
        elif _NAME_PART.match(character) and not _is_accepted(f"a{character}"):
            self[code] = f".{self._marker}_{code:05x}"
        else:
            self[code] = character
        return self[code]

    def escape(self, text: str) -> str:
        start = int(text.startswith("\ufeff"))  # A byte order mark is no part of a name.
        return text[:start] + converted(lambda piece: piece.translate(self), text[start:])

    def unescape(self, text: str) -> str:
        return _ESCAPE.sub(self._character, text) if self._marker in text else text

    def _character(self, escape: re.Match[str]) -> str:
        pause()
        return chr(int(escape[3], 16)) if self._marker in escape.group(1, 2) else escape[0]


def escapes_for(text: str) -> NameEscapes | None:
    """Return escapes whose marker a document has neither as a character nor as a reference to one."""
    for code in () if text.isascii() else _MARKERS:
        pause(1 + len(text) // 1024)
        spellings = (chr(code), str(code), f"{code:x}", f"{code:X}")
        if not any(spelling in text for spelling in spellings):
            return NameEscapes(chr(code))
    return None
