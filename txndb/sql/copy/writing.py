"""Formatting of rows for COPY TO, byte for byte as PostgreSQL writes them, one column of a batch at a time."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from txndb.primitives.datum import Datum
from txndb.sql.copy.layout import Layout
from txndb.sql.executor.codegen import Row
from txndb.sql.types.encodings import encode
from txndb.sql.types.representations import format_identity

Column = Sequence[Datum]
Formatter = Callable[[Datum], str]
"""A function that converts a value to text."""
ColumnWriter = Callable[[list[str]], list[str]]
"""A function that escapes or quotes the texts of a column."""

_LETTERS: Final = {"\b": "\\b", "\f": "\\f", "\n": "\\n", "\r": "\\r", "\t": "\\t", "\v": "\\v"}


def line_writer(layout: Layout, formatters: Sequence[Formatter]) -> Callable[[Sequence[Row]], list[bytes]]:
    """Return a function that turns rows into lines of COPY output."""
    writers = _writers(layout, layout.force_quote, len(formatters))
    null = layout.null
    delimiter = layout.delimiter
    encoding = layout.encoding

    def fields(column: Column, format_: Formatter, write: ColumnWriter) -> list[str]:
        values: list[Any] = [value for value in column if value is not None]
        texts = write(values if format_ is format_identity else list(map(format_, values)))
        if len(values) == len(column):
            return texts
        written = iter(texts)
        return [null if value is None else next(written) for value in column]

    def lines(rows: Sequence[Row]) -> list[bytes]:
        if not rows or not formatters:
            return [b"\n"] * len(rows)
        columns = map(fields, zip(*rows, strict=True), formatters, writers)
        texts = map(delimiter.join, zip(*columns, strict=True))
        return [encode(text + "\n", encoding) for text in texts]

    return lines


def header_line(layout: Layout, names: Sequence[str]) -> bytes:
    """Return the line of column names, to which FORCE_QUOTE does not apply."""
    writers = _writers(layout, (False,) * len(names), len(names))
    line = layout.delimiter.join(write([name])[0] for write, name in zip(writers, names, strict=True))
    return encode(line + "\n", layout.encoding)


def _writers(layout: Layout, force_quote: Sequence[bool], count: int) -> list[ColumnWriter]:
    if not layout.csv:
        return [_text_column(layout.delimiter)] * count
    return [_csv_column(layout, force, count == 1) for force in force_quote]


def _occurring(characters: Iterable[str], texts: list[str]) -> list[str]:
    """Return those characters that occur in any text. Searching for each is far faster than a regular expression."""
    joined = "".join(texts)
    return [character for character in characters if character in joined]


def _text_column(delimiter: str) -> ColumnWriter:
    # Backslashes come first, and a delimiter cannot be a lowercase letter, so no escape is escaped again.
    escapes = {"\\": "\\\\", delimiter: "\\" + delimiter, **_LETTERS}

    def write(texts: list[str]) -> list[str]:
        for special in _occurring(escapes, texts):
            texts = [text.replace(special, escapes[special]) for text in texts]
        return texts

    return write


def _csv_column(layout: Layout, force: bool, single: bool) -> ColumnWriter:
    null = layout.null
    quote = layout.quote
    escape = layout.escape
    specials = ("\r", "\n", layout.delimiter, quote)
    special = re.compile("[\r\n" + re.escape(layout.delimiter) + re.escape(quote) + "]")
    alone = {null, "\\."} if single else {null}
    """The values that must be quoted although they have no special character: the NULL string and, in a one-column
    file, the end-of-data marker.
    """

    def quoted(text: str) -> str:
        if escape != quote:
            text = text.replace(escape, escape + escape)
        return quote + text.replace(quote, escape + quote) + quote

    def write(texts: list[str]) -> list[str]:
        if force:
            return list(map(quoted, texts))
        if not _occurring(specials, texts) and alone.isdisjoint(texts):
            return texts
        return [quoted(text) if text in alone or special.search(text) else text for text in texts]

    return write
