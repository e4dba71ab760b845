"""Compares the rows of a table in two databases. Each server computes checksums, so few rows are transferred."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Final, NamedTuple

from txndb.client.results import Row
from txndb.migrate.database import Database
from txndb.migrate.display import counted
from txndb.migrate.structure import Difference

EXAMPLES_MAX: Final = 3
"""The number of columns of a table for which a differing row is searched. Each search reads the table again."""
LISTED_ROWS_MAX: Final = 5000
DIGITS_PER_ROUND: Final = 3
DIGITS_MAX: Final = 12
KEY_CHARS_MAX: Final = 200


def _text(columns: Sequence[str]) -> str:
    return f"ROW({', '.join(columns)})::text"


def _digest(columns: Sequence[str]) -> str:
    return f"md5(convert_to({_text(columns)}, 'UTF8'))"


def _checksum(columns: Sequence[str]) -> str:
    """Return an expression for the sum of the rows' 64-bit hashes, which ignores their order."""
    return f"sum(('x' || left({_digest(columns)}, 16))::bit(64)::bigint)"


class Selection(NamedTuple):
    """The rows of a table to compare. Checksums are sums, so those of its parts can be added and subtracted."""

    is_whole: bool = True
    """Whether it has all rows but those of `conditions`, instead of only those."""
    conditions: Callable[[], Iterable[str]] = tuple
    """Returns SQL conditions, no two of which hold for the same row."""

    def terms(self) -> Iterator[tuple[int, str]]:
        """Yield conditions, each with the sign with which its rows count."""
        if self.is_whole:
            yield 1, "true"
        for condition in self.conditions():
            yield -1 if self.is_whole else 1, condition


_Totals = dict[str, list[int]]
"""The number of rows of each group, followed by their checksums."""


def _add(totals: _Totals, sign: int, rows: Iterable[Row]) -> None:
    for group, *values in rows:
        before = totals.pop(group, [0] * len(values))
        after = [total + sign * int(value or 0) for total, value in zip(before, values, strict=True)]
        if any(after):
            totals[group] = after


class RowComparison:
    """The comparison of one table. All names are quoted."""

    def __init__(
        self,
        source: Database,
        target: Database,
        table: str,
        columns: Sequence[str],
        key: Sequence[str],
        selection: Selection,
    ) -> None:
        """`key` has those of the `columns` that identify a row, or is empty."""
        self._source = source
        self._target = target
        self._table = table
        self._columns = columns
        self._key = key
        self._selection = selection
        self.row_count = 0

    def differences(self, excused: Sequence[str], *, with_examples: bool) -> Iterator[Difference]:
        """Compare the table. Each of the `excused` columns is compared apart, so that it hides no other difference."""
        checksums = [_checksum(self._columns), *(_checksum([*self._key, column]) for column in excused)]
        (self.row_count, *old), (target_count, *new) = self._sums(checksums)
        if self.row_count != target_count:
            noun = "row" if self._selection.is_whole else "changed row"
            text = f"has {counted(self.row_count, noun)} on the source and {target_count:,} on the target"
            yield self._difference("", text, self._key or self._columns if with_examples else ())
            return
        if old[0] != new[0]:
            yield from self._differing_values(with_examples=with_examples)
        for column, old_checksum, new_checksum in zip(excused, old[1:], new[1:], strict=True):
            if old_checksum != new_checksum:
                yield self._difference(column, f"has different values in the column {column}", ())

    def _differing_values(self, *, with_examples: bool) -> Iterator[Difference]:
        key = self._key
        others = [column for column in self._columns if column not in key]
        (_, old_keys, *old), (_, new_keys, *new) = self._sums(
            [_checksum(key), *(_checksum([*key, column]) for column in others)]
        )
        differing = [
            column for column, *checksums in zip(others, old, new, strict=True) if len(set(checksums)) > 1
        ]
        if old_keys != new_keys or not differing:
            yield self._difference("", "has different rows", key or self._columns if with_examples else ())
            return
        for number, column in enumerate(differing):
            compared = [*key, column] if key else self._columns
            text = f"has different values in the column {column}"
            yield self._difference(column, text, compared if with_examples and number < EXAMPLES_MAX else ())

    def _difference(self, column: str, text: str, compared: Sequence[str]) -> Difference:
        """Describe a difference, with a row that differs in the `compared` columns unless these are empty."""
        example = self._example(compared) if compared else ""
        return Difference(self._table, column, f"{self._table} {text}{example}")

    def _example(self, compared: Sequence[str]) -> str:
        """Find a differing row by ever longer prefixes of the hash of its key, which needs no common sort order."""
        key = self._key or self._columns
        digest = _digest(key)
        prefix = ""
        row_count = LISTED_ROWS_MAX + 1
        while row_count > LISTED_ROWS_MAX and len(prefix) < DIGITS_MAX:
            longer_prefix = f"left({digest}, {len(prefix) + DIGITS_PER_ROUND})"
            prefix, *counts = self._differing_group(
                longer_prefix, compared, f"starts_with({digest}, '{prefix}')"
            )
            if not prefix:  # Someone has written to the table meanwhile.
                return ""
            row_count = max(counts)
        shown = f"left({_text(key)}, {KEY_CHARS_MAX})"
        values, source_count, target_count = self._differing_group(
            shown, compared, f"starts_with({digest}, '{prefix}')"
        )
        row = f"({', '.join(key)})={values}"
        if source_count == target_count:
            return f", for example at {row}" if values else ""
        return (
            f", for example at {row}, which the {'target' if source_count > target_count else 'source'} lacks"
        )

    def _differing_group(self, group: str, compared: Sequence[str], condition: str) -> tuple[str, int, int]:
        """Return a value of the expression `group` whose rows differ, or "", and their number on each side."""
        old, new = self._totals([_checksum(compared)], group, condition)
        value = min((value for value in old | new if old.get(value) != new.get(value)), default="")
        return value, old.get(value, [0])[0], new.get(value, [0])[0]

    def _sums(self, checksums: Sequence[str]) -> tuple[list[int], list[int]]:
        """Return the number of selected rows and their checksums, for each side."""
        old, new = self._totals(checksums)
        of_no_rows = [0] * (1 + len(checksums))
        return old.get("", of_no_rows), new.get("", of_no_rows)

    def _totals(
        self, checksums: Sequence[str], group: str = "", condition: str = "true"
    ) -> tuple[_Totals, _Totals]:
        """Sum up the selected rows that meet a condition, by the expression `group`, or else in the group ""."""
        expressions = ", ".join([group or "''", "count(*)", *checksums])
        grouping = "GROUP BY 1" if group else ""
        old: _Totals = {}
        new: _Totals = {}
        for sign, selected in self._selection.terms():
            source_rows, target_rows = self._on_both(
                f"SELECT {expressions} FROM ONLY {self._table} WHERE {selected} AND {condition} {grouping}"
            )
            _add(old, sign, source_rows)
            _add(new, sign, target_rows)
        return old, new

    def _on_both(self, query: str) -> tuple[list[Row], list[Row]]:
        """Run a query on both sides at once, because the application may be down meanwhile."""
        with ThreadPoolExecutor(1) as pool:
            target_rows = pool.submit(self._target.rows, query)
            try:
                return self._source.rows(query), target_rows.result()
            finally:
                if not target_rows.done():
                    self._target.connection.cancel()
