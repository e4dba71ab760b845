"""Splitting of COPY records (lines of input) into fields. A field is a str, or None for NULL.

Each splitter has two methods. `columns` splits many records at once and returns one list per column, or None if any
record has the wrong number of fields. `fields` splits one record, and raises an error if it is malformed.
"""

from __future__ import annotations

import csv
import re
from collections.abc import Sequence
from contextlib import suppress
from itertools import repeat
from typing import Any, Final, Protocol

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.copy.layout import Layout
from txndb.sql.copy.records import quoted_part
from txndb.sql.types.encodings import UTF8, Decoder

Field = str | None
Column = Sequence[Field]

_ESCAPES: Final = {b"b": b"\b", b"f": b"\f", b"n": b"\n", b"r": b"\r", b"t": b"\t", b"v": b"\v"}
_ESCAPE: Final = re.compile(rb"\\(x[0-9A-Fa-f]{1,2}|[0-7]{1,3}|.|\Z)", re.DOTALL)


class FieldSplitter(Protocol):
    """The interface of the field splitters for the text and CSV formats."""

    def columns(self, records: list[str], width: int) -> list[Column] | None:
        """Split many records and return one list of fields per column, or None unless each record has
        `width` fields.
        """

    def fields(self, record: str) -> list[Field]:
        """Split one record into its fields, or raise an error if it is malformed."""

    def names(self, record: str) -> list[Field]:
        """Split a header line into its fields. FORCE_NULL and FORCE_NOT_NULL do not apply to it."""


def field_splitter(layout: Layout) -> FieldSplitter:
    return CsvFields(layout) if layout.csv else TextFields(layout)


def _by_column(rows: Sequence[Sequence[Any]], width: int) -> list[Sequence[Any]] | None:
    return list(zip(*rows, strict=True)) if set(map(len, rows)) == {width} else None


def _split_by_column(records: list[str], delimiter: str, width: int) -> list[Sequence[Any]] | None:
    """Split records that have no quoting into `width` columns, or return None if one has another number of fields.

    All records are split in one call, which avoids building a list for each.
    """
    if set(map(str.count, records, repeat(delimiter))) != {width - 1}:
        return None
    fields = delimiter.join(records).split(delimiter)
    return [fields[at::width] for at in range(width)]


def _with_null(column: Column, null: str) -> Column:
    """Replace the NULL string by None in a column of raw fields."""
    return [None if field == null else field for field in column] if null in column else column


class TextFields:
    r"""Splits records of COPY's text format into fields, and decodes their backslash escapes.

    An escape such as `\303` stands for one byte, so several escapes may form one character.
    """

    def __init__(self, layout: Layout) -> None:
        self._delimiter = layout.delimiter
        self._null = layout.null
        delimiter = re.escape(layout.delimiter)
        self._field = re.compile(rf"((?>[^\\{delimiter}]++|\\.|\\\Z)*+)(?:{delimiter}|\Z)", re.DOTALL)

    def columns(self, records: list[str], width: int) -> list[Column] | None:
        delimiter = self._delimiter
        null = self._null
        text = "\n".join(records)
        if "\\" not in text:
            plain = _split_by_column(records, delimiter, width)
            return plain and [_with_null(column, null) for column in plain] if null in text else plain
        if "\\" + delimiter in text or text[-1] == "\\":
            return _by_column([self.fields(record) for record in records], width)
        raw = _split_by_column(records, delimiter, width)
        return raw and [
            [None if f == null else f if "\\" not in f else _unescape(f) for f in column] for column in raw
        ]

    def fields(self, record: str) -> list[Field]:
        found: list[Field] = []
        at = 0
        while True:
            field = self._field.match(record, at)
            assert field is not None
            raw = field[1]
            if len(raw) - len(raw.rstrip("\\")) & 1:
                raw = raw[:-1]  # a backslash that ends the data escapes nothing
            found.append(None if raw == self._null else _unescape(raw))
            if field.end() == field.end(1):
                return found
            at = field.end()

    names = fields


def _unescape(text: str) -> str:
    if "\\" not in text:
        return text
    plain = text.replace("\\\\", "\0")  # no text holds a zero character
    if "\\" in plain:
        plain = plain.replace("\\n", "\n").replace("\\t", "\t").replace("\\r", "\r")
    if "\\" not in plain:
        return plain.replace("\0", "\\")
    decoder = Decoder(UTF8)
    value = decoder.feed(_ESCAPE.sub(_byte, text.encode()), last=True)
    if decoder.error is not None:
        raise decoder.error
    return value


def _byte(found: re.Match[bytes]) -> bytes:
    escaped = found[1]
    if escaped[:1] == b"x" and len(escaped) > 1:
        return bytes((int(escaped[1:], 16),))
    if escaped.isdigit() and escaped[0] < 0x38:
        return bytes((int(escaped, 8) & 0xFF,))
    return _ESCAPES.get(escaped, escaped)


class CsvFields:
    """Splits CSV records. A field may be partly quoted, and only a field without quotes can be NULL."""

    def __init__(self, layout: Layout) -> None:
        self._delimiter = layout.delimiter
        self._null = layout.null
        self._quote = layout.quote
        self._escape = layout.escape
        quote, escape, delimiter = (re.escape(c) for c in (layout.quote, layout.escape, layout.delimiter))
        self._part = re.compile(f"([^{delimiter}{quote}]++)|{quoted_part(layout)}|({delimiter})")
        self._escape_in_quotes = re.compile(f"{escape}([{escape}{quote}])")
        self._force_not_null = layout.force_not_null
        self._force_null = layout.force_null

    def columns(self, records: list[str], width: int) -> list[Column] | None:
        columns: list[Column] | None
        if any(self._quote in record for record in records):
            columns = _by_column(self._rows(records), width)
        else:
            plain = _split_by_column(records, self._delimiter, width)
            columns = plain and [_with_null(column, self._null) for column in plain]
        if columns and (True in self._force_not_null or True in self._force_null):
            return [self._apply_force(column, at) for at, column in enumerate(columns)]
        return columns

    def fields(self, record: str) -> list[Field]:
        found = self._split_quoted(record)
        forced = len(self._force_null)
        return [self._apply_force((f,), at)[0] if at < forced else f for at, f in enumerate(found)]

    def names(self, record: str) -> list[Field]:
        return self._split_quoted(record)

    def _apply_force(self, column: Column, at: int) -> Column:
        """Apply FORCE_NOT_NULL (the NULL string stays text) and FORCE_NULL (it is NULL even in quotes) to a column."""
        null = self._null
        no_null = self._force_not_null[at]
        unquoted = self._force_null[at]
        if not no_null and not unquoted:
            return column
        return [
            (null if no_null else None) if f is None else None if unquoted and f == null else f
            for f in column
        ]

    def _rows(self, records: list[str]) -> list[list[Field]]:
        """Split CSV records, some of which contain quotes, into a list of fields each.

        Python's faster csv reader is used where it is right: for fields that are quoted as a whole and contain no
        quote. It cannot tell a quoted NULL string from an unquoted one, so such records are split by `_split_quoted`.
        """
        quote = self._quote
        null = self._null
        read: list[list[str]] = []
        if quote == self._escape and records[-1].count(quote) % 2 == 0:
            with suppress(csv.Error):  # a field may be too long for it
                read = list(csv.reader(records, delimiter=self._delimiter, quotechar=quote))
        if len(read) != len(records):
            return [self._split_quoted(record) for record in records]
        doubled = quote * 2
        quoted_null = quote + null + quote
        return [
            self._split_quoted(record)
            if doubled in record or quoted_null in record or quote in "".join(row) or not row
            else [None if field == null else field for field in row]
            for record, row in zip(records, read, strict=True)
        ]

    def _split_quoted(self, record: str) -> list[Field]:
        """Split one CSV record, which may contain quotes, into its fields."""
        return self._split_doubled(record) if self._quote == self._escape else self._split_escaped(record)

    def _split_doubled(self, record: str) -> list[Field]:
        """Split a CSV record in which a quote is escaped by doubling it.

        The record is first cut at every quote character. The pieces then alternate between unquoted and quoted text,
        and an empty unquoted piece between two quoted ones stands for a literal quote.
        """
        null = self._null
        quote = self._quote
        delimiter = self._delimiter
        parts = record.split(quote)
        last = len(parts) - 1
        if last % 2:
            raise sql_error(SqlState.BAD_COPY_FILE_FORMAT, "unterminated CSV quoted field")
        found: list[Field] = []
        field = ""
        quoted = False
        for at, part in enumerate(parts):
            if at % 2:
                field += part
                quoted = True
            elif delimiter in part:
                head, *others = part.split(delimiter)
                field += head
                found.append(None if not quoted and field == null else field)
                field = others.pop()
                quoted = False
                found += [None if other == null else other for other in others]
            elif part or at in (0, last):
                field += part
            else:
                field += quote
        found.append(None if not quoted and field == null else field)
        return found

    def _split_escaped(self, record: str) -> list[Field]:
        """Split a record whose escape character differs from its quote character."""
        null = self._null
        escape = self._escape
        found: list[Field] = []
        field = ""
        quoted = False
        at = 0
        for part in self._part.finditer(record):
            if part.start() != at:
                break
            at = part.end()
            kind = part.lastindex
            if kind == 1:
                field += part[1]
            elif kind == 2:
                inner = part[2]
                if escape in inner:
                    inner = self._escape_in_quotes.sub(r"\1", inner)
                field = field + inner if field else inner
                quoted = True
            else:
                found.append(None if not quoted and field == null else field)
                field = ""
                quoted = False
        if at != len(record):
            raise sql_error(SqlState.BAD_COPY_FILE_FORMAT, "unterminated CSV quoted field")
        found.append(None if not quoted and field == null else field)
        return found
