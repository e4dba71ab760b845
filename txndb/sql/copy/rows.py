"""Conversion of COPY data to rows: a whole column at a time, or row by row to locate an error.

An error reports its line of the file as an editor would count it: a line break within a value counts too.
So does an empty line of CSV, which is skipped unless the COPY has only one column.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import accumulate
from typing import Final, NamedTuple

from msgspec.structs import replace

from txndb.exceptions import SqlError, TxndbError, ignoring_expected_errors, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql import types
from txndb.sql.copy.columns import column_parser
from txndb.sql.copy.fields import Field, FieldSplitter, field_splitter
from txndb.sql.copy.layout import Layout
from txndb.sql.copy.opening import Doubt, Opening, OpeningReader, examined_records
from txndb.sql.copy.records import CsvSplitter, RecordSplitter, TextSplitter
from txndb.sql.executor.codegen import Row
from txndb.sql.types.encodings import Decoder
from txndb.sql.types.textio import INPUT_ERRORS

SHOWN_BYTES_MAX: Final = 100


class BadRow(NamedTuple):
    """Takes the place of a row that ON_ERROR skips, so that the lines of later rows are still known."""

    column: str
    field: Field


class RowBuffer:
    """Rows that were read and not written yet, and the records they came from."""

    def __init__(self, table: str, *, binary: bool = False) -> None:
        self.table = table
        self.binary = binary
        """Whether the COPY is in binary format, so that error messages cannot quote a row's text."""
        self.rows: list[Row] = []
        self.records: list[str] = []
        self.empty_lines: Counter[int] = Counter()
        """The number of skipped lines before the row with each index."""
        self.lines_before = 0
        self.line_break = "\n"

    def clear(self, count: int) -> None:
        """Drop the first `count` rows."""
        self.lines_before = self.line_of(count - 1)
        del self.rows[:count], self.records[:count]
        if self.empty_lines:
            self.empty_lines = Counter({at - count: n for at, n in self.empty_lines.items() if at >= count})

    def line_of(self, at: int) -> int:
        """Return the input line number on which the buffered row at index `at` ends."""
        text = "".join(self.records[: at + 1])
        break_count = text.count(self.line_break) if self.line_break in text else 0
        empty_count = sum(count for index, count in self.empty_lines.items() if index <= at)
        return self.lines_before + at + 1 + break_count + empty_count

    def lines_of(self, indexes: Sequence[int]) -> list[int]:
        """Like `line_of`, for many rows."""
        if not self.empty_lines and self.line_break not in "".join(self.records):
            return [self.lines_before + at + 1 for at in indexes]
        breaks = list(
            accumulate(
                record.count(self.line_break) + self.empty_lines[at] for at, record in enumerate(self.records)
            )
        )
        return [self.lines_before + at + 1 + breaks[at] for at in indexes]

    def context_of(self, at: int) -> str:
        """Return the error context for a row: its table and line."""
        return self.context_of_line(self.line_of(at))

    def context_of_line(self, line: int) -> str:
        return f"COPY {self.table}, line {line}"

    def context_with_text(self, at: int) -> str:
        """Return the error context for a row, including the text of its record."""
        return (
            self.context_of(at)
            if self.binary
            else f"{self.context_of(at)}: {quote_for_context(self.records[at])}"
        )

    def context_of_next(self, record: str) -> str:
        """Return the error context, with table and line number, for the record that follows the buffered rows."""
        line = self.line_of(len(self.records) - 1) + 1 + record.count(self.line_break)
        return self.context_of_line(line + self.empty_lines[len(self.records)])


def quote_for_context(text: str) -> str:
    """Quote a text for an error context, truncated to 100 bytes."""
    data = text.encode()
    if len(data) > SHOWN_BYTES_MAX:
        text = data[:SHOWN_BYTES_MAX].decode(errors="ignore") + "..."
    return f'"{text}"'


class RowReader:
    """An incremental decoder of the text or CSV data of one COPY."""

    def __init__(
        self,
        layout: Layout,
        columns: Sequence[str],
        column_types: Sequence[types.SqlType],
        env: types.EvalContext,
    ) -> None:
        self._layout = layout
        self._names = columns
        self._env = env
        self._decoder = Decoder(layout.encoding)
        self._splitter: RecordSplitter = CsvSplitter(layout) if layout.csv else TextSplitter()
        self._fields = field_splitter(layout)
        self._parsers = [types.text_parser(t) for t in column_types]
        self._column_parsers = [column_parser(t, p) for t, p in zip(column_types, self._parsers, strict=True)]
        self._first_records: list[str] | None = [] if layout.header or layout.csv else None
        """The records that are held back until they can be examined together. It is None afterwards."""
        self._skips_empty_lines = layout.csv and len(columns) > 1
        self._doubt: Doubt | None = None
        self._default_finder: FieldSplitter | None = None
        """Gives None for the fields that are the DEFAULT string. Each row then ends with a flag for each field."""
        if layout.default is not None:
            self._default_finder = field_splitter(replace(layout, null=layout.default))
        self._reads_columns = bool(columns) and self._default_finder is None
        """Whether records without errors are converted a column at a time."""

    def doubts(self) -> Iterator[Doubt]:
        """Yield the ways in which the data, which has ended, may have been misread."""
        if self._doubt is not None:
            yield self._doubt
        if self._splitter.ended and self._layout.csv and len(self._names) == 1:
            yield Doubt(
                r"the last line, \., was taken for the end-of-copy marker", "If it is a value, quote it."
            )

    def feed(self, data: bytes, batch: RowBuffer, *, last: bool = False) -> None:
        """Decode the next chunk of COPY data, and append the rows that it completes to `batch`.

        If the data is malformed, the rows before the bad one are appended first, and then the error is raised.
        """
        decoder = self._decoder
        splitter = self._splitter
        text = decoder.feed(data, last=last)
        broken = decoder.error is not None
        records = splitter.feed(text, last=last and not broken, broken=broken)
        error = splitter.error or decoder.error
        if splitter.line_end == "\r":
            batch.line_break = "\r"
        if self._first_records is not None:
            records = self._first_records + records
            _, has_enough = examined_records(records)
            if not (has_enough or last or splitter.ended or error is not None):
                self._first_records = records
                return
            self._first_records = None
            if records or error is None:
                opening = OpeningReader(self._layout, self._names).read(records)
                self._take_opening(opening, batch)
                if opening.header is not None:
                    del records[: opening.header_at + 1]
        if self._skips_empty_lines and not all(records):
            empty_at = (at for at, record in enumerate(records, len(batch.records)) if not record)
            batch.empty_lines.update(at - earlier_count for earlier_count, at in enumerate(empty_at))
            records = list(filter(None, records))
        if records:
            self._take_records(records, batch)
        if error is not None:
            error.context = batch.context_of_next(splitter.unfinished())
            raise error

    def _take_opening(self, opening: Opening, batch: RowBuffer) -> None:
        self._doubt = opening.doubt
        header = opening.header
        if header is None:
            return
        batch.lines_before += opening.header_at
        try:
            if self._layout.header == "match":
                self._match(self._fields.names(header))
            if opening.error is not None:
                raise opening.error
        except SqlError as error:
            error.hint = error.hint if opening.error is None else opening.error.hint
            error.context = f"{batch.context_of_next(header)}: {quote_for_context(header)}"
            self.add_hint(error, header)
            raise
        batch.lines_before += 1 + header.count(batch.line_break)

    def add_hint(self, error: TxndbError, record: str) -> None:
        """Name the likely cause of an error that a record has raised, if the layout of the file shows one."""
        if error.hint or not error.code.startswith(("22", "23")):
            return
        is_empty_row = self._skips_empty_lines and not record.strip(f"{self._layout.delimiter} ")
        if is_empty_row and error.code != SqlState.BAD_COPY_FILE_FORMAT:
            error.hint = "The line has no values, like an empty row of a spreadsheet. Remove it."
        elif self._doubt is not None:
            error.hint = self._doubt.as_hint()

    def _match(self, found: list[Field]) -> None:
        """Raise 22P04 unless the header names the columns."""
        expected = len(self._names)
        if len(found) != expected:
            message = f"wrong number of fields in header line: got {len(found)}, expected {expected}"
            raise sql_error(SqlState.BAD_COPY_FILE_FORMAT, message)
        for number, (field, name) in enumerate(zip(found, self._names, strict=True), 1):
            if field != name:
                got = f'null value ("{self._layout.null}")' if field is None else f'"{field}"'
                message = f'column name mismatch in header line field {number}: got {got}, expected "{name}"'
                raise sql_error(SqlState.BAD_COPY_FILE_FORMAT, message)

    def _take_records(self, records: list[str], batch: RowBuffer) -> None:
        with ignoring_expected_errors():  # the loop below raises it again, with its line
            columns = self._fields.columns(records, len(self._names)) if self._reads_columns else None
            if columns is not None:
                pairs = zip(self._column_parsers, columns, strict=True)
                values = [parse(column, self._env) for parse, column in pairs]
                batch.rows += zip(*values, strict=True)
                batch.records += records
                return
        for record in records:
            row = self._row(record, batch)
            batch.rows.append(row)
            batch.records.append(record)

    def _row(self, record: str, batch: RowBuffer) -> Row:
        """Convert one record, raising errors in the order in which PostgreSQL finds them."""
        column = ""
        field: Field = None
        try:
            found = self._fields.fields(record) if self._names or record else []
            if len(found) > len(self._names):
                raise sql_error(SqlState.BAD_COPY_FILE_FORMAT, "extra data after last expected column")
            defaults = []
            if self._default_finder is not None and found:
                defaults = [one is None for one in self._default_finder.names(record)]
                found = [None if is_default else one for one, is_default in zip(found, defaults, strict=True)]
            row = []
            for name, field, parse in zip(self._names, found, self._parsers, strict=False):
                column = name
                row.append(None if field is None else parse(field, self._env))
            column = ""
            if len(found) < len(self._names):
                raise sql_error(
                    SqlState.BAD_COPY_FILE_FORMAT, f'missing data for column "{self._names[len(found)]}"'
                )
        except TxndbError as error:
            if column and self._layout.skips_bad_rows and error.code.startswith(INPUT_ERRORS):
                return BadRow(column, field)
            error.context = batch.context_of_next(record)
            if column:
                error.context += (
                    f", column {column}: {'null input' if field is None else quote_for_context(field)}"
                )
            else:
                error.context += f": {quote_for_context(record)}"
            self.add_hint(error, record)
            raise
        return (*row, *defaults)
