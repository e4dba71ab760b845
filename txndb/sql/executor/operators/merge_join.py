"""The merge join of two inputs that are sorted by their keys."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import AsyncIterator, Sequence
from typing import Any

from txndb.sql.executor.codegen import Batch, Row
from txndb.sql.executor.context import PAUSE_ROWS, ExecContext
from txndb.sql.executor.operators.base import Rows
from txndb.sql.executor.operators.join import Join
from txndb.sql.executor.spill.stores import RowStore


class MergeJoin(Join):
    """Joins two inputs that are sorted by their join keys.

    It holds only the current right batch and the right rows of the current key, which may spill to disk. A key with a
    NULL part is represented as None, and matches nothing.
    """

    left_key: Batch
    right_key: Batch

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        pairing = self.pairing
        right = _Cursor(x, self.right.batches(x), self.right_key)
        with x.holding() as hold:
            group = RowStore(hold)
            group_key = None
            async for batch in self.left.batches(x):
                candidates: list[Sequence[Row]] = []
                first = 0
                for at, key in enumerate(await x.call(self.left_key, batch)):
                    others = () if key is None else right.within_batch(key) if key != group_key else None
                    if others is None and (key != group_key or group.refs):
                        async for rows in pairing.join(x, batch[first:at], candidates):
                            yield rows
                        first, candidates = at, []
                    if others is None and key != group_key:
                        hold.close()
                        group = RowStore(hold)
                        group_key = key
                        await group.fill(right.rows_of(key))
                    if others is None and group.refs:
                        async for rows in pairing.join_one(x, batch[at], group.batches(PAUSE_ROWS)):
                            yield rows
                        first = at + 1
                    else:
                        candidates.append(group.rows if others is None else others)
                async for rows in pairing.join(x, batch[first:], candidates):
                    yield rows
                if right.has_ended and not group and not pairing.keeps_unmatched_left:
                    return


class _Cursor:
    """The current batch of the right input, without the rows whose key is NULL."""

    def __init__(self, x: ExecContext, batches: AsyncIterator[Rows], key: Batch) -> None:
        self._x = x
        self._batches = batches
        self._key = key
        self._rows: Rows = []
        self._keys: list[Any] = []
        self._found: tuple[Any, Rows] = None, []
        """The last result of `within_batch`, which left rows with equal keys share."""
        self.has_ended = False

    def within_batch(self, key: Any) -> Sequence[Row] | None:
        """Return the right rows with this key from the current batch, or None if later batches may also have some."""
        keys = self._keys
        if self.has_ended:
            return ()
        if key != self._found[0]:
            end = bisect_right(keys, key)
            if end == len(keys):
                return None
            self._found = key, self._rows[bisect_left(keys, key, 0, end) : end]
        return self._found[1]

    async def rows_of(self, key: Any) -> AsyncIterator[Rows]:
        """Yield the rows of a key, and advance to the first batch that has a greater one."""
        while True:
            end = bisect_right(self._keys, key)
            if rows := self._rows[bisect_left(self._keys, key, 0, end) : end]:
                yield rows
            if end < len(self._keys):
                return
            batch = await anext(self._batches, None)
            if batch is None:
                self.has_ended = True
                return
            keys = await self._x.call(self._key, batch)
            self._rows = [row for row, one in zip(batch, keys, strict=True) if one is not None]
            self._keys = [one for one in keys if one is not None]
            await self._x.yield_to_loop(1)
