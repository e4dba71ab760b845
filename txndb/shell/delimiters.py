"""Explains a failed COPY whose data has another delimiter than the statement expects."""

from __future__ import annotations

import csv
import io
import re
from collections.abc import Iterable, Iterator
from itertools import islice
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


class DataSample:
    """Wraps the data chunks of a COPY, and remembers the first 64 KiB so that the delimiter can be guessed after an
    error.
    """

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
        options = "".join(_OPTIONS.findall(without_comments(sql)))
        is_csv = re.search(r"\bcsv\b", options, re.IGNORECASE) is not None
        given = _DELIMITER.search(options)
        used = given[1].replace("\\t", "\t") if given else "," if is_csv else "\t"
        best = max((used, *_NAMES), key=self._field_count)
        if best == used or self._field_count(best) < 2:
            return ""
        if error.sqlstate not in _WRONG_SHAPE and best not in error.message:
            return ""
        option = "DELIMITER E'\\t'" if best == "\t" else f"DELIMITER '{best}'"
        advice = "FORMAT csv" if best == "," else f"FORMAT csv, {option}"
        return f"The fields seem to be separated by {_NAMES[best]}: use ({advice})."

    def _field_count(self, delimiter: str) -> int:
        """Return the number of fields that the first rows have with this delimiter, or 0 if it varies."""
        text = io.StringIO(self._head.decode(errors="replace"), newline="")
        try:
            rows = list(islice(filter(None, csv.reader(text, delimiter=delimiter)), _SAMPLE_ROWS + 1))
        except (csv.Error, ValueError):
            return 0
        whole = rows[:-1] if len(self._head) == _SAMPLE_BYTES else rows  # The sample may end within a row.
        counts = set(map(len, whole))
        return counts.pop() if len(counts) == 1 else 0
