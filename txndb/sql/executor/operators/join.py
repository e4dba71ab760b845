"""Hash joins and nested loop joins."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from typing import Any

from txndb.sql.executor.codegen import Batch, Row
from txndb.sql.executor.context import PAUSE_ROWS, ExecContext
from txndb.sql.executor.memory import MemoryAccount, Partitions, Ref, RowStore
from txndb.sql.executor.operators.base import Operator, Rows
from txndb.sql.executor.operators.sort import INPUT_ORDER, merged, written
from txndb.sql.executor.sizes import rows_bytes

Condition = Callable[[Row, Sequence[Any], Any], bool]


class _Join(Operator):
    left: Operator
    right: Operator
    kind: str
    left_width: int
    right_width: int
    condition: Condition | None


class HashJoin(_Join):
    """Hashes the right input and probes it with the left. A key is one value or a tuple; NULL matches nothing."""

    left_key: Batch
    right_key: Batch
    unread: bool = False
    """Whether the consumer only counts the rows, so that they may be empty tuples."""

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        with x.holding() as hold:
            right: Rows = []
            full = False
            stream = self.right.batches(x)
            async for batch in stream:
                right += batch
                if full := hold.add(rows_bytes(batch)):
                    break
            if full:
                async for rows in self._in_parts(x, hold, right, stream):
                    yield rows
                return
            if not right and self.kind == "INNER":
                return
            table = await self._hashed(x, right)
            async for batch in self.left.batches(x):
                async for rows, _ in self._probe(x, table, batch, await x.call(self.left_key, batch)):
                    yield rows
                await x.yield_to_loop(0)
            if table.matched is not None:
                rest = _unmatched(right, table.matched, self.left_width)
                if rest:
                    yield rest

    async def _hashed(self, x: ExecContext, right: Rows) -> HashTable:
        table = HashTable(self.kind == "FULL", plain=self.condition is None and self.kind != "FULL")
        for first in range(0, len(right), PAUSE_ROWS):
            piece = right[first : first + PAUSE_ROWS]
            table.add(piece, await x.call(self.right_key, piece))
            await x.yield_to_loop(0)
        return table

    async def _probe(
        self, x: ExecContext, table: HashTable, batch: Rows, keys: list[Any]
    ) -> AsyncIterator[tuple[Rows, list[int]]]:
        """Yield the joined rows for a left batch, and the index of each one's left row."""
        if table.plain:
            async for rows in self._probe_plain(x, table, batch, keys):
                yield rows, []
            return
        outer = self.kind in ("LEFT", "FULL")
        padding = (None,) * self.right_width
        right, matched, find = table.rows, table.matched, table.places.get
        condition, p, env = self.condition, x.params, x.env
        out: Rows = []
        places: list[int] = []
        for place, (row, key) in enumerate(zip(batch, keys, strict=True)):
            before = len(out)
            found = False
            for i in find(key, ()) if key is not None else ():
                joined = row + right[i]
                if condition is None or condition(joined, p, env):
                    out.append(joined)
                    found = True
                    if matched is not None:
                        matched[i] = 1
            if outer and not found:
                out.append(row + padding)
            places += [place] * (len(out) - before)
            if len(out) >= PAUSE_ROWS:
                yield out, places
                out, places = [], []
                await x.yield_to_loop(PAUSE_ROWS)
        await x.yield_to_loop(len(batch) + len(out))
        if out:
            yield out, places

    async def _probe_plain(
        self, x: ExecContext, table: HashTable, batch: Rows, keys: list[Any]
    ) -> AsyncIterator[Rows]:
        find, more = table.first.get, table.more
        padding = (None,) * self.right_width if self.kind == "LEFT" else None
        for at in range(0, len(batch), PAUSE_ROWS):
            pairs = zip(batch[at : at + PAUSE_ROWS], keys[at : at + PAUSE_ROWS], strict=True)
            if not more and self.unread:
                piece = keys[at : at + PAUSE_ROWS]
                yield [()] * (
                    len(piece) if padding is not None else sum(map(table.first.__contains__, piece))
                )
                await x.yield_to_loop(PAUSE_ROWS)
                continue
            if not more:
                yield [row + other for row, key in pairs if (other := find(key, padding)) is not None]
                await x.yield_to_loop(PAUSE_ROWS)
                continue
            out: Rows = []
            for row, key in pairs:
                other = find(key, padding)
                if other is None:
                    continue
                out.append(row + other)
                if key in more:
                    for other in more[key]:
                        out.append(row + other)
                        if len(out) >= PAUSE_ROWS:
                            yield out
                            out = []
                            await x.yield_to_loop(PAUSE_ROWS)
            yield out
            await x.yield_to_loop(PAUSE_ROWS)

    async def _in_parts(
        self, x: ExecContext, hold: MemoryAccount, right: Rows, stream: AsyncIterator[Rows]
    ) -> AsyncIterator[Rows]:
        """Join a right input that exceeds the budget: partition both inputs by key, join each pair of partitions, and
        merge the results back into the order of the left input."""
        rights, lefts = Partitions(hold), Partitions(hold)
        count = 0
        more: Rows | None = right
        while more is not None:
            for first in range(0, len(more), PAUSE_ROWS):
                piece = more[first : first + PAUSE_ROWS]
                for row, key in zip(piece, await x.call(self.right_key, piece), strict=True):
                    if key is not None or self.kind == "FULL":
                        await rights.add(key, (count, key, row))
                    count += 1
                await x.yield_to_loop(len(piece))
            hold.clear()
            more = await anext(stream, None)
        count = 0
        async for batch in self.left.batches(x):
            for row, key in zip(batch, await x.call(self.left_key, batch), strict=True):
                if key is not None or self.kind != "INNER":
                    await lefts.add(key, (count, key, row))
                count += 1
            await x.yield_to_loop(len(batch))
        await rights.finish()
        await lefts.finish()
        runs = []
        for mine, others in zip(lefts.refs, rights.refs, strict=True):
            if mine or (others and self.kind == "FULL"):
                runs.append(await written(self._part(x, hold, mine, others, count), hold))
        async for _, rows in merged(runs, INPUT_ORDER):
            yield rows

    async def _part(
        self, x: ExecContext, hold: MemoryAccount, lefts: list[Ref], rights: list[Ref], count: int
    ) -> AsyncIterator[tuple[list[list[Any]], Rows]]:
        """Yield the joined rows of one partition, each with its left row's number. Unmatched right rows come last."""
        given: list[Any] = []
        for ref in rights:
            given += await hold.read(ref)
        right = [row for _, _, row in given]
        table = HashTable(self.kind == "FULL", plain=False)
        for first in range(0, len(right), PAUSE_ROWS):
            table.add(
                right[first : first + PAUSE_ROWS], [key for _, key, _ in given[first : first + PAUSE_ROWS]]
            )
            await x.yield_to_loop(PAUSE_ROWS)
        for ref in lefts:
            batch = await hold.read(ref)
            keys = [key for _, key, _ in batch]
            async for rows, places in self._probe(x, table, [row for _, _, row in batch], keys):
                yield [[batch[place][0] for place in places]], rows
        if table.matched is not None:
            turns = [count + turn for (turn, _, _), hit in zip(given, table.matched, strict=True) if not hit]
            if turns:
                yield [turns], _unmatched(right, table.matched, self.left_width)


class HashTable:
    """The hash table of right rows. With `plain`, only the keys decide a match, so it maps them to rows directly
    instead of to indexes."""

    __slots__ = ("first", "matched", "more", "places", "plain", "rows")

    def __init__(self, full: bool, plain: bool) -> None:
        self.plain = plain
        self.first: dict[Any, Row] = {}
        self.more: dict[Any, Rows] = {}
        """The other rows of keys that have several."""
        self.rows: Rows = []
        self.places: dict[Any, list[int]] = {}
        self.matched = bytearray() if full else None

    def add(self, rows: Rows, keys: list[Any]) -> None:
        """Add rows under their keys."""
        if self.plain:
            first = self.first
            for key, row in zip(keys, rows, strict=True):
                if key not in first:
                    first[key] = row
                elif key is not None:
                    self.more.setdefault(key, []).append(row)
            first.pop(None, None)
            return
        if self.matched is not None:
            self.matched += bytes(len(rows))
        places = self.places
        for place, key in enumerate(keys, len(self.rows)):
            if key is not None:
                places.setdefault(key, []).append(place)
        self.rows += rows


class LoopJoin(_Join):
    """A nested loop join, which compares every left row with every right row."""

    async def batches(self, x: ExecContext) -> AsyncIterator[Rows]:
        with x.holding() as hold:
            right = RowStore(hold)
            await right.fill(self.right.batches(x), x.hold)
            matched: dict[int, bytearray] | None = {} if self.kind == "FULL" else None
            padding = (None,) * self.right_width if self.kind in ("LEFT", "FULL") else None
            async for batch in self.left.batches(x):
                for row in batch:
                    found = False
                    for number, ref in enumerate((None, *right.refs)):
                        others = right.rows if ref is None else await hold.read(ref)
                        hits = None if matched is None else matched.setdefault(number, bytearray(len(others)))
                        out = self._join(x, row, others, hits)
                        await x.yield_to_loop(len(others) + 1)
                        if out:
                            found = True
                            yield out
                    if padding is not None and not found:
                        yield [row + padding]
            if matched is None:
                return
            for number, ref in enumerate((None, *right.refs)):
                others = right.rows if ref is None else await hold.read(ref)
                if rest := _unmatched(others, matched.get(number, bytearray(len(others))), self.left_width):
                    yield rest

    def _join(self, x: ExecContext, row: Row, others: Rows, matched: bytearray | None) -> Rows:
        """Join one left row with some right rows, and mark those that match."""
        condition, p, env = self.condition, x.params, x.env
        if condition is None and matched is None:
            return [row + other for other in others]
        out = []
        for i, other in enumerate(others):
            joined = row + other
            if condition is None or condition(joined, p, env):
                out.append(joined)
                if matched is not None:
                    matched[i] = 1
        return out


def _unmatched(right: Rows, matched: bytearray, left_width: int) -> Rows:
    padding = (None,) * left_width
    return [padding + row for row, hit in zip(right, matched, strict=True) if not hit]
