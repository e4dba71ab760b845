"""Finds duplicates among the keys of an index that starts empty, however many there are.

Keys are looked up as they arrive while they fit into memory, or ascend. Beyond that, each look-up would read from every
scratch file. The later keys are therefore only stored, and are checked together at the end.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from itertools import count, repeat
from typing import NamedTuple

from txndb.primitives.datum import Datum
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.spill.sizes import rows_bytes
from txndb.sql.executor.spill.spool import Spool
from txndb.sql.executor.table import Row
from txndb.txn.buffer.repeated_keys import Page, first_repeated


class Duplicate(NamedTuple):
    """A row whose key an earlier row has."""

    place: int
    """The caller's number for the row, such as its line."""
    values: dict[int, Datum]
    """The values of its key columns, by position."""


class UniqueKeys:
    """The keys of one unique index."""

    def __init__(self, columns: Sequence[int], x: ExecContext) -> None:
        self._columns = columns
        self._budget = x.budget
        self._owner = x.env.process_id
        self._checked = x.new_key_set()
        self._unchecked: Spool[list[bytes]] = Spool(rows_bytes)
        """The later keys, in batches."""
        self._described: Spool[list[list[Datum]]] = Spool(rows_bytes)
        """For each of those, the row's place and the values of its key."""

    def add(self, keys: list[bytes], rows: list[Row], places: Callable[[], Sequence[int]]) -> int | None:
        """Add the keys of some rows, and return the position of the first duplicate if that is known already."""
        if not self._unchecked and self._checked.can_check_cheaply(keys):
            return self._checked.add_distinct(keys)
        self._unchecked.append(keys, self._budget)
        values = [[row[position] for row in rows] for position in self._columns]
        self._described.append([list(places()), *values], self._budget)
        return None

    async def first_remaining_duplicate(self) -> Duplicate | None:
        """Return the first duplicate that `add` has not reported. Call this after the last key."""
        number = await first_repeated(self._pages(), self._budget, self._owner) if self._unchecked else None
        return None if number is None else await self._describe(number)

    def _pages(self) -> Iterator[Page]:
        """Yield all keys. The checked ones come first, and need no numbers because none of them is a repetition."""
        for keys in self._checked.sorted_pages():
            yield keys, repeat(-1)
        number = 0
        for keys in self._unchecked:
            yield keys, count(number)
            number += len(keys)

    async def _describe(self, number: int) -> Duplicate:
        for places, *values in self._described:
            if number < len(places):
                place = places[number]
                assert isinstance(place, int)
                pairs = zip(self._columns, values, strict=True)
                return Duplicate(place, {position: column[number] for position, column in pairs})
            number -= len(places)
            await asyncio.sleep(0)
        raise AssertionError("every unchecked key is described")
