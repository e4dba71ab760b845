"""Examines the first rows of a COPY's data, to explain a failure or to warn that values may have been misread."""

from __future__ import annotations

import csv
import io
import re
from collections.abc import Iterable, Iterator
from typing import Final

from txndb.client import DataError
from txndb.lexical import without_comments
from txndb.sqlstate import SqlState

_SAMPLE_BYTES: Final = 64 * 1024
_SAMPLE_ROWS: Final = 20
_NAMES: Final = {",": "commas", ";": "semicolons", "\t": "tabs", "|": "pipes"}
_OPTIONS: Final = re.compile(r"\bstdin\b(.*)", re.IGNORECASE | re.DOTALL)
_DELIMITER: Final = re.compile(r"\bdelimiter\s+(?:as\s+)?e?'(\\t|.)'", re.IGNORECASE)
_WRONG_SHAPE: Final = (SqlState.BAD_COPY_FILE_FORMAT, SqlState.STRING_DATA_RIGHT_TRUNCATION)
"""The errors of a row with the wrong number of fields, and of a whole line that is too long for the first column."""
_HEADER: Final = re.compile(r"\bheader\b(?!\s++'?(?:false|off|0)\b)", re.IGNORECASE)
_AMBIGUOUS_DATE: Final = re.compile(r"0?([1-9]|1[0-2])([-/.])0?([1-9]|1[0-2])\2(?:\d\d){1,2}(?![^ T])")
_NULLS: Final = ("", "\\N", "NULL", "NA", "N/A")


def _options_of(sql: str) -> str:
    return "".join(_OPTIONS.findall(without_comments(sql)))


def _delimiter_of(options: str) -> str:
    if given := _DELIMITER.search(options):
        return given[1].replace("\\t", "\t")
    return "," if re.search(r"\bcsv\b", options, re.IGNORECASE) else "\t"


def _ambiguous_date(values: Iterable[str]) -> str:
    """If all values are dates in both orders of day and month, return one whose meaning depends on the order."""
    example = ""
    for value in map(str.strip, values):
        if value.upper() in _NULLS:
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
        used = _delimiter_of(_options_of(sql))
        best = max((used, *_NAMES), key=self._field_count)
        if best == used or self._field_count(best) < 2:
            return ""
        if error.sqlstate not in _WRONG_SHAPE and best not in error.message:
            return ""
        option = "DELIMITER E'\\t'" if best == "\t" else f"DELIMITER '{best}'"
        advice = "FORMAT csv" if best == "," else f"FORMAT csv, {option}"
        return f"The fields seem to be separated by {_NAMES[best]}: use ({advice})."

    def warnings(self, sql: str, date_style: str) -> Iterator[str]:
        """Yield a warning for each way in which the successful COPY `sql` may have misread the data."""
        options = _options_of(sql)
        rows = self._rows(_delimiter_of(options))
        if _HEADER.search(options):
            rows = rows[1:]
        scope = f" in the first {len(rows)} rows" if len(self._head) == _SAMPLE_BYTES else ""
        later_fields = [field for row in rows for field in row[1:] if field]
        if later_fields and all(field.startswith(" ") for field in later_fields):
            yield (
                f"WARNING:  every field after a delimiter{scope} begins with a space, which text columns keep\n"
                "HINT:  Remove the spaces from the file, or from the loaded values with ltrim()."
            )
        if "MDY" not in date_style:
            return
        for number, values in enumerate(zip(*rows, strict=False), 1):
            if example := _ambiguous_date(values):
                yield (
                    f"WARNING:  every date of field {number}{scope}, such as {example}, could also be day-first\n"
                    "HINT:  Date columns read the month first. To read the day first, load after SET datestyle = DMY."
                )

    def _field_count(self, delimiter: str) -> int:
        """Return the number of fields that the first rows have with this delimiter, or 0 if it varies."""
        counts = set(map(len, self._rows(delimiter)[:_SAMPLE_ROWS]))
        return counts.pop() if len(counts) == 1 else 0

    def _rows(self, delimiter: str) -> list[list[str]]:
        text = io.StringIO(self._head.decode(errors="replace"), newline="")
        try:
            rows = list(filter(None, csv.reader(text, delimiter=delimiter)))
        except (csv.Error, ValueError):
            return []
        return rows[:-1] if len(self._head) == _SAMPLE_BYTES else rows  # The sample may end within a row.
