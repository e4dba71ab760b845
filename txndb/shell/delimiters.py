"""Examines the first rows of a COPY's data, to explain a failure or to warn that values may have been misread."""

from __future__ import annotations

import csv
import io
import re
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from txndb.client import Connection, DataError
from txndb.exceptions.sqlstate import SqlState
from txndb.shell.arguments import unquoted
from txndb.text.lexical import without_comments

_SAMPLE_BYTES: Final = 64 * 1024
_SAMPLE_ROWS: Final = 20
_NAMES: Final = {",": "commas", ";": "semicolons", "\t": "tabs", "|": "pipes"}
_OPTIONS: Final = re.compile(r"\bstdin\b(.*)", re.IGNORECASE | re.DOTALL)
_NAME: Final = r'(?:"(?:[^"]|"")*+"|[\w$]++)'
_TABLE: Final = re.compile(
    rf"\s*+copy\s*+({_NAME}(?:\s*+\.\s*+{_NAME})*+)\s*+((?:[(,]\s*+{_NAME}\s*+)*+)", re.IGNORECASE
)
"""Matches the table of a COPY and its list of columns."""
_COLUMNS: Final = """\
SELECT a.attname, t.typcategory = 'D'
FROM pg_catalog.pg_attribute a JOIN pg_catalog.pg_type t ON t.oid = a.atttypid
WHERE a.attrelid = pg_catalog.to_regclass(%s) AND a.attnum > 0 AND NOT a.attisdropped AND a.attgenerated = ''
ORDER BY a.attnum"""
_END_OF_DATA: Final = re.compile(r"^\\\.\r?$", re.MULTILINE)
_WRONG_SHAPE: Final = (SqlState.BAD_COPY_FILE_FORMAT, SqlState.STRING_DATA_RIGHT_TRUNCATION)
"""The errors of a row with the wrong number of fields, and of a whole line that is too long for the first column."""
_HEADER: Final = re.compile(r"\bheader\b(?!\s++'?(?:false|off|0)\b)", re.IGNORECASE)
_AMBIGUOUS_DATE: Final = re.compile(r"0?([1-9]|1[0-2])([-/.])0?([1-9]|1[0-2])\2(?:\d\d){1,2}(?![^ T])")


def _options_of(sql: str) -> str:
    return "".join(_OPTIONS.findall(without_comments(sql)))


def _option(options: str, name: str, default: str) -> str:
    """Return the value of a COPY option that is written as a string constant."""
    given = re.search(
        rf"\b{name}\s*+(?:as\s*+)?(?:e'((?:[^'\\]|\\.|'')*+)'|'((?:[^']|'')*+)')", options, re.IGNORECASE
    )
    if given is None:
        return default
    if given[1] is None:
        return given[2].replace("''", "'")
    return re.sub(r"\\.|''", lambda pair: "\t" if pair[0] == "\\t" else pair[0][1], given[1])


class _Layout(NamedTuple):
    """The options of a COPY that divide its data into values."""

    delimiter: str
    quote: str
    escape: str
    null: str


def _layout_of(options: str) -> _Layout:
    is_csv = re.search(r"\bcsv\b", options, re.IGNORECASE)
    quote = _option(options, "quote", '"')
    return _Layout(
        delimiter=_option(options, "delimiter", "," if is_csv else "\t"),
        quote=quote,
        escape=_option(options, "escape", quote),
        null=_option(options, "null", "" if is_csv else "\\N"),
    )


def _date_fields(conn: Connection, sql: str) -> list[int]:
    """Return the numbers of the fields that the COPY `sql` loads into date and timestamp columns, counting from 1."""
    table = _TABLE.match(without_comments(sql))
    if table is None:
        return []
    is_date: dict[str, bool] = dict(conn.execute(_COLUMNS, (table[1],)).fetchall())
    listed = [unquoted(name) if name[0] == '"' else name.lower() for name in re.findall(_NAME, table[2])]
    return [number for number, name in enumerate(listed or is_date, 1) if is_date.get(name)]


def _ambiguous_date(values: Iterable[str], null: str) -> str:
    """If all values are dates in both orders of day and month, return one whose meaning depends on the order."""
    example = ""
    for value in map(str.strip, values):
        if value == null.strip():
            continue
        date = _AMBIGUOUS_DATE.match(value)
        if date is None:
            return ""
        if not example and date[1] != date[3]:
            example = date[0]
    return example


class DataSample:
    """Wraps the data chunks of a COPY, and remembers the first 64 KiB."""

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self._chunks = chunks
        self._head = bytearray()

    def __iter__(self) -> Iterator[bytes]:
        for chunk in self._chunks:
            self._head += chunk[: _SAMPLE_BYTES - len(self._head)]
            yield chunk

    def delimiter_hint(self, sql: str, error: DataError) -> str:
        """Return a hint that names the data's likely delimiter, if the COPY statement `sql` expected a different one.

        Return "" if no other delimiter splits the first rows better, or if a wrong delimiter would not explain `error`.
        """
        layout = _layout_of(_options_of(sql))
        counts = {
            delimiter: self._field_count(layout._replace(delimiter=delimiter))
            for delimiter in (layout.delimiter, *_NAMES)
        }
        best = max(counts, key=counts.__getitem__)
        if best == layout.delimiter or counts[best] < 2:
            return ""
        if error.sqlstate not in _WRONG_SHAPE and best not in error.message:
            return ""
        option = "DELIMITER E'\\t'" if best == "\t" else f"DELIMITER '{best}'"
        advice = "FORMAT csv" if best == "," else f"FORMAT csv, {option}"
        return f"The fields seem to be separated by {_NAMES[best]}: use ({advice})."

    def warnings(self, sql: str, conn: Connection) -> Iterator[str]:
        """Yield a warning for each way in which the successful COPY `sql` may have misread the data."""
        options = _options_of(sql)
        layout = _layout_of(options)
        rows = self._rows(layout)
        if _HEADER.search(options):
            rows = rows[1:]
        scope = f" in the first {len(rows)} rows" if len(self._head) == _SAMPLE_BYTES else ""
        later_fields = [field for row in rows for field in row[1:] if field]
        if later_fields and all(field.startswith(" ") for field in later_fields):
            yield (
                f"WARNING:  every field after a delimiter{scope} begins with a space, which text columns keep\n"
                "HINT:  Remove the spaces from the file, or from the loaded values with ltrim()."
            )
        if "MDY" not in conn.parameters.get("DateStyle", ""):
            return
        examples = [_ambiguous_date(values, layout.null) for values in zip(*rows, strict=False)]
        date_fields = _date_fields(conn, sql) if any(examples) else []
        for number, example in enumerate(examples, 1):
            if example and number in date_fields:
                yield (
                    f"WARNING:  every date of field {number}{scope}, such as {example}, could also be day-first\n"
                    "HINT:  Date columns read the month first. To read the day first, load after SET datestyle = DMY."
                )

    def _field_count(self, layout: _Layout) -> int:
        """Return the number of fields that the first rows have in this layout, or 0 if it varies."""
        counts = set(map(len, self._rows(layout)[:_SAMPLE_ROWS]))
        return counts.pop() if len(counts) == 1 else 0

    def _rows(self, layout: _Layout) -> list[list[str]]:
        text = _END_OF_DATA.split(self._head.decode(errors="replace"))[0]
        try:
            reader = csv.reader(
                io.StringIO(text, newline=""),
                delimiter=layout.delimiter,
                quotechar=layout.quote,
                escapechar=None if layout.escape == layout.quote else layout.escape,
            )
            rows = list(filter(None, reader))
        except (csv.Error, TypeError, ValueError):
            return []
        return rows[:-1] if len(self._head) == _SAMPLE_BYTES else rows  # The sample may end within a row.
