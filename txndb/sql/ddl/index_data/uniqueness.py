"""Finds duplicates among the keys of an index that starts empty, however many there are.

Keys are looked up as they arrive while they fit into memory, or ascend. Beyond that, each look-up would read from every
scratch file. The later keys are therefore only sorted, and duplicates among them are found as neighbors at the end.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from txndb.primitives.datum import Datum
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.spill.sizes import rows_bytes
from txndb.sql.executor.spill.spool import Spool
from txndb.sql.executor.table import Row
from txndb.txn.buffer.write_buffer import UNLIMITED, WriteBuffer

_NUMBER_BYTES: Final = 6


class Duplicate(NamedTuple):
    """A row whose key an earlier row has."""

    place: int
    """The caller's number for the row, such as its line."""
    values: dict[int, Datum]
    """The values of its key columns, by position."""


class UniqueKeys:
    """The keys of one unique index. No key may be a proper prefix of another."""

    def __init__(self, columns: Sequence[int], x: ExecContext) -> None:
        self._columns = columns
        self._budget = x.budget
        self._checked = x.new_key_set()
        self._unchecked = WriteBuffer(UNLIMITED, x.budget, x.env.process_id)
        """The later keys, each followed by its number among them."""
        self._unchecked_count = 0
        self._described: Spool[list[list[Datum]]] = Spool(rows_bytes)
        """For each of those, in batches, the row's place and the values of its key."""

    def __del__(self) -> None:
        self._unchecked.close()

    def add(self, keys: list[bytes], rows: list[Row], places: Callable[[], Sequence[int]]) -> int | None:
        """Add the keys of some rows, and return the position of the first duplicate if that is known already."""
        if not self._unchecked_count and self._checked.can_check_cheaply(keys):
            return self._checked.add_distinct(keys)
        numbered = enumerate(keys, self._unchecked_count)
        self._unchecked.put_all(
            {key + number.to_bytes(_NUMBER_BYTES, "big"): None for number, key in numbered}
        )
        self._unchecked_count += len(keys)
        values = [[row[position] for row in rows] for position in self._columns]
        self._described.append([list(places()), *values], self._budget)
        return None

    async def first_remaining_duplicate(self) -> Duplicate | None:
        """Return the first duplicate that `add` has not reported. Call this after the last key."""
        first_number = self._unchecked_count
        previous = b""
        for page in self._unchecked.pages():
            numbered = sorted(page)
            keys = [entry[:-_NUMBER_BYTES] for entry in numbered]
            earlier = self._checked.among(keys)
            if earlier or keys[0] == previous or len(set(keys)) < len(keys):
                for entry, key, neighbor in zip(numbered, keys, [previous, *keys], strict=False):
                    if key == neighbor or key in earlier:
                        first_number = min(first_number, int.from_bytes(entry[-_NUMBER_BYTES:], "big"))
            previous = keys[-1]
            await asyncio.sleep(0)
        return await self._describe(first_number) if first_number < self._unchecked_count else None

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
