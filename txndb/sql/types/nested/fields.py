"""Reads one field of a row literal or one bound of a range literal, which are quoted in the same way."""

from __future__ import annotations

import re
from io import StringIO
from typing import Final

from txndb.sql.large_values import pause

_ORDINARY: Final = re.compile(r'[^"\\,()\[\]]*')


def read_field(text: str, start: int, delimiters: str) -> tuple[str | None, int]:
    """Return the field at `start` without its quotes and escapes, or None if it is empty, and the index of its end.

    It ends before the first unquoted one of `delimiters`, which are commas and brackets, or with the text.
    """
    field = StringIO()
    is_quoted = False
    at = start
    while True:
        ordinary = _ORDINARY.match(text, at)
        assert ordinary is not None
        is_plain = at == start
        at = ordinary.end()
        if at == len(text) or (text[at] in delimiters and not is_quoted):
            return (ordinary[0] or None) if is_plain else field.getvalue() + ordinary[0], at
        field.write(ordinary[0])
        if text[at] == "\\" or (is_quoted and text.startswith('""', at)):
            at += 1
            field.write(text[at : at + 1])
        elif text[at] == '"':
            is_quoted = not is_quoted
        else:
            field.write(text[at])
        at += 1
        pause()
