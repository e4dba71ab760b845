"""Examines the first records of COPY data for what spreadsheets put there: a title, and column names in any order.

PostgreSQL skips a header unread, so such a file may load into the wrong columns, or with its header as a row. A file is
refused only if a line has exactly the names of the columns, and is misplaced or in another order. Weaker evidence gives
a `Doubt`.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from txndb.exceptions import SqlError, ignoring_expected_errors, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.copy.fields import field_splitter
from txndb.sql.copy.layout import Layout
from txndb.sql.types.text.strings import quote_ident

_RECORDS_MAX: Final = 10
_CHARS_MAX: Final = 32 * 1024
_BYTE_ORDER_MARK: Final = "\ufeff"
_SEPARATORS: Final = re.compile(r"[\s_-]+")
_DELIMITERS: Final = {",": "commas", ";": "semicolons", "\t": "tabs", "|": "pipes"}
_DELIMITER_OPTIONS: Final = {",": "", "\t": r", DELIMITER E'\t'"}


class Doubt(NamedTuple):
    """A sign that the data is misread. It becomes the hint of an error, or a warning if the COPY succeeds."""

    message: str
    advice: str

    def as_hint(self) -> str:
        return f"{self.message[0].upper()}{self.message[1:]}: {self.advice[0].lower()}{self.advice[1:]}"


class Opening(NamedTuple):
    """What the first records have shown."""

    header: str | None = None
    header_at: int = 0
    """The number of empty lines before the header."""
    doubt: Doubt | None = None
    error: SqlError | None = None
    """It concerns the header."""


def examined_records(records: Sequence[str]) -> tuple[Sequence[str], bool]:
    """Return the first records that are examined, and whether no later one could be among them."""
    length = 0
    for count, record in enumerate(records[:_RECORDS_MAX]):
        length += len(record)
        if length > _CHARS_MAX:
            return records[:count], True
    return records[:_RECORDS_MAX], len(records) >= _RECORDS_MAX


def _folded(name: str) -> str:
    """Return what "First name", "FirstName" and "first_name" have in common."""
    return _SEPARATORS.sub("", name).casefold()


class OpeningReader:
    """Compares the first records with the columns of one COPY."""

    def __init__(self, layout: Layout, columns: Sequence[str]) -> None:
        self._layout = layout
        self._columns = list(columns)
        self._by_folded_name = {_folded(name): name for name in columns}
        if len(self._by_folded_name) < len(columns):  # Only exact names tell these columns apart.
            self._by_folded_name = {}

    def read(self, records: Sequence[str]) -> Opening:
        """`records` must have all those that are examined."""
        examined, _ = examined_records(records)
        if not self._layout.header:
            return Opening(doubt=self._doubt_without_header(examined))
        header = records[0].removeprefix(_BYTE_ORDER_MARK) if records else ""
        if not examined or len(self._columns) < 2:
            return Opening(header)
        examined = [header, *examined[1:]]
        names_at = self._find_names(examined)
        if names_at is None:
            return Opening(header, doubt=self._doubt_about_header(header, examined[1:]))
        if names_at and not (self._layout.csv and not any(examined[:names_at])):
            doubt = self._title_above(examined, names_at)
            if self._is_full(header) and self._named_columns(examined[names_at]) == self._columns:
                return Opening(header, doubt=doubt)  # The first line may be the header, and the other a row.
            error = sql_error(SqlState.BAD_COPY_FILE_FORMAT, doubt.message, hint=doubt.advice)
            return Opening(header, error=error)
        header = examined[names_at]
        named = self._named_columns(header)
        if named == self._columns:
            return Opening(header, names_at)
        message = "the header line names the columns in another order"
        error = sql_error(SqlState.BAD_COPY_FILE_FORMAT, message, hint=_column_list_advice(named))
        return Opening(header, names_at, error=error)

    def _fields(self, record: str, delimiter: str = "") -> list[str]:
        layout = replace(self._layout, delimiter=delimiter or self._layout.delimiter)
        with ignoring_expected_errors():  # A malformed record names nothing.
            return [field or "" for field in field_splitter(layout).names(record)]
        return []

    def _is_full(self, record: str) -> bool:
        """Return whether a record has a value for each column, unlike most titles."""
        fields = self._fields(record)
        return len(fields) == len(self._columns) and all(fields)

    def _named_columns(self, record: str) -> list[str]:
        """Return the column that each field names, or "" for a field that names none."""
        return [
            field if field in self._columns else self._by_folded_name.get(_folded(field), "")
            for field in self._fields(record)
        ]

    def _find_names(self, records: Sequence[str]) -> int | None:
        """Return the index of the first record that names each column once, and nothing else."""
        expected = sorted(self._columns)
        return next(
            (at for at, one in enumerate(records) if sorted(self._named_columns(one)) == expected), None
        )

    def _title_above(self, records: Sequence[str], names_at: int) -> Doubt:
        line = names_at + 1 + "".join(records[:names_at]).count("\n")
        option = "" if self._layout.header else ", and use the option HEADER"
        return Doubt(
            f"the column names are in line {line}, not in the first line",
            f"Remove the title and any other lines above the header{option}.",
        )

    def _doubt_without_header(self, records: Sequence[str]) -> Doubt | None:
        if not (self._layout.csv and records):
            return None
        first = records[0].removeprefix(_BYTE_ORDER_MARK)
        names_at = self._find_names([first, *records[1:]]) if len(self._columns) > 1 else None
        if names_at == 0:
            return Doubt(
                "the first line has the column names, but is read as a row", "Use the option HEADER."
            )
        if names_at is not None:
            return self._title_above(records, names_at)
        if first != records[0]:
            return Doubt(
                "the data begins with a byte order mark, which is read as part of the first value",
                "Save the file without one, or give it a header line and use the option HEADER.",
            )
        return None

    def _doubt_about_header(self, header: str, later: Sequence[str]) -> Doubt | None:
        following = next((record for record in later if any(self._fields(record))), "")
        fields = self._fields(header)
        named = self._named_columns(header)
        width = len(self._columns)
        for delimiter, name in _DELIMITERS.items() if len(fields) == 1 else ():
            if len(self._fields(header, delimiter)) == len(self._fields(following, delimiter)) == width:
                options = "FORMAT csv" + _DELIMITER_OPTIONS.get(delimiter, f", DELIMITER '{delimiter}'")
                return Doubt(f"the fields seem to be separated by {name}", f"Use ({options}).")
        if len(fields) < width and len(fields) > 1 and all(named):
            return Doubt(
                f"the header line names only {len(fields)} of {width} columns", _column_list_advice(named)
            )
        if len(fields) > width and sorted(filter(None, named)) == sorted(self._columns):
            return Doubt(
                f"field {named.index('') + 1} of the header line names no column",
                "Remove that field from every line, or load the file into a table that has a column for it.",
            )
        for number, (name, column) in enumerate(zip(named, self._columns, strict=False), 1):
            if name and name != column and len(fields) > 1:
                return Doubt(
                    f'field {number} has the header "{name}", but is loaded into column "{column}"',
                    "List the columns after the table's name, in the order of the file.",
                )
        words = [field for field in self._fields(following) if field[:2].isalpha()]
        if fields and fields[0] and not any(fields[1:]) and len(words) == width:
            return Doubt(
                "the first line looks like a title", "Remove the title and any other lines above the header."
            )
        return None


def _column_list_advice(columns: Sequence[str]) -> str:
    return f"Use the column list ({', '.join(map(quote_ident, columns))}) after the table's name."
