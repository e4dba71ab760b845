"""Quotes the elements in the text forms of arrays, rows and hstore."""

from __future__ import annotations

from txndb.sql.large_values import converted


def quote_element(text: str, quote_escape: str = '\\"') -> str:
    """Put a text in double quotes, and escape the quotes and backslashes in it."""
    if '"' in text or "\\" in text:
        text = converted(lambda piece: piece.replace("\\", "\\\\").replace('"', quote_escape), text)
    return f'"{text}"'
