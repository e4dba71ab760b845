"""A list and a set that move to a scratch file when they exceed the memory budget.

Expressions, window functions and PL/pgSQL use them from synchronous code, so they access the file with blocking calls.
Each call moves one small block, usually to or from the operating system's cache.
"""

from __future__ import annotations

from array import array
from bisect import bisect_right
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from heapq import merge
from itertools import chain, islice
from typing import Any, Final

from txndb.memory.blocks import BlockRef
from txndb.memory.budget import MemoryBudget
from txndb.sql.bridge import yield_point
from txndb.sql.executor.spill.accounts import PART_ROWS, AccountShare, MemoryAccount
from txndb.sql.executor.spill.pickling import spilled_by_reference
from txndb.sql.executor.spill.sizes import (
    BATCH_BYTES,
    HASH_ENTRY_BYTES,
    rows_bytes,
    short_key,
    stable_hash,
    value_bytes,
)

CACHED_BLOCKS: Final = 6
"""A window frame reads at its two ends and at the current row, each of which may be at the edge of a block."""
CACHED_BYTES: Final = 2 * BATCH_BYTES
BLOCK_READ_STEPS: Final = 50
IDLE_BYTES_MAX: Final = 16 * 1024
"""An idle store with less than this in memory does not spill."""
BUCKET_KEYS: Final = 64
BUCKET_BYTES: Final = 16 * 1024
RUN_KEYS: Final = 65_536
"""The most keys that are sorted in one call."""
RUNS_MERGED: Final = 4


@spilled_by_reference
class RowStore(Sequence[Any]):
    """Rows that are appended and then read any number of times, like PostgreSQL's tuplestore.

    Once the budget is exceeded, the rows move to the scratch file from the first on, faster than new ones arrive. The
    memory is released with the account, or when the last reference to the store is dropped.
    """

    def __init__(self, account: MemoryAccount) -> None:
        self.account = account
        self.rows: list[Any] = []
        """The rows after those in the file, which are all rows unless `refs` has any."""
        self.refs: list[BlockRef] = []
        self._share = AccountShare(account)
        self._starts = [0]
        """The index of the first row of each block in the file, and then that of `rows[0]`."""
        self._unwritten: deque[tuple[int, int]] = deque()
        """The number of rows and the size of each complete block in `rows`."""
        self._open_rows = 0
        self._open_bytes = 0
        self._cache: dict[int, list[Any]] = {}

    def __len__(self) -> int:
        return self._starts[-1] + len(self.rows)

    def append(self, row: Any) -> None:
        self.rows.append(row)
        self._grow(1, value_bytes(row))

    def extend(self, rows: list[Any]) -> None:
        """Append a batch."""
        if not rows:
            return
        row_bytes = rows_bytes(rows) // len(rows)
        step = min(PART_ROWS, self.account.block_bytes // row_bytes + 1)
        for first in range(0, len(rows), step):
            piece = rows[first : first + step]
            self.rows += piece
            self._grow(len(piece), len(piece) * row_bytes)

    async def fill(self, batches: AsyncIterator[list[Any]]) -> None:
        """Append all batches."""
        async for batch in batches:
            self.extend(batch)

    def _grow(self, count: int, size: int) -> None:
        must_spill = self._share.add(size)
        self._open_rows += count
        self._open_bytes += size
        if self._open_rows < PART_ROWS and self._open_bytes < self.account.block_bytes:
            return
        self._unwritten.append((self._open_rows, self._open_bytes))
        target_bytes = self._share.bytes - 2 * self._open_bytes
        self._open_rows = 0
        self._open_bytes = 0
        while (must_spill or self.refs) and self._unwritten and self._share.bytes > target_bytes:
            self._write_first_block()

    def shrink(self) -> int:
        """Prepare for a pause of any length: spill even the last rows, if the budget asks for that.

        Return the memory of the blocks that are cached from the file, which the account does not count.
        """
        if self._share.bytes > IDLE_BYTES_MAX and self.account.is_over_share():
            if self._open_rows:
                self._unwritten.append((self._open_rows, self._open_bytes))
                self._open_rows = self._open_bytes = 0
            while self._unwritten:
                self._write_first_block()
                yield_point(BLOCK_READ_STEPS)
        return sum(map(rows_bytes, self._cache.values())) if self._cache else 0

    def _write_first_block(self) -> None:
        count, size = self._unwritten[0]
        self.refs.append(self.account.write_now(self.rows[:count]))
        self._unwritten.popleft()
        self._starts.append(self._starts[-1] + count)
        del self.rows[:count]
        self._share.add(-size)

    def _locate(self, index: int) -> tuple[list[Any], int]:
        """Return the list that holds a row, and the row's index in it."""
        starts = self._starts
        if index >= starts[-1]:
            return self.rows, index - starts[-1]
        number = bisect_right(starts, index) - 1
        cache = self._cache
        block = cache.pop(number, None)
        if block is None:
            yield_point(BLOCK_READ_STEPS)
            while (
                len(cache) >= CACHED_BLOCKS
                or sum(self.refs[cached].size_bytes for cached in cache) > CACHED_BYTES
            ):
                del cache[next(iter(cache))]
            block = self.account.read_now(self.refs[number])
        cache[number] = block
        return block, index - starts[number]

    def __getitem__(self, index: Any) -> Any:
        """Return the row at an index. Slices and negative indexes are not supported."""
        assert index >= 0
        block, offset = self._locate(index)
        return block[offset]

    def pieces(self, most: int = PART_ROWS, first: int = 0, end: int | None = None) -> Iterator[list[Any]]:
        """Yield the rows from the index `first` up to `end`, at most `most` at a time."""
        while first < (stop := len(self) if end is None else min(end, len(self))):
            block, offset = self._locate(first)
            piece = block[offset : offset + min(most, stop - first)]
            first += len(piece)
            yield piece

    def __iter__(self) -> Iterator[Any]:
        return chain.from_iterable(self.pieces())

    async def batches(self, most: int) -> AsyncIterator[list[Any]]:
        """Yield all rows, at most `most` at a time."""
        for piece in self.pieces(most):
            yield piece

    def close(self) -> None:
        """Drop the rows and close the account, which the store must have to itself."""
        self.rows = []
        self._cache.clear()
        self.account.close()


class ResultRows:
    """Collects the result of a statement that runs to its end. It is a list, until it grows into a `RowStore`."""

    __slots__ = ("_last_batch", "_new_account", "_room_bytes", "rows")

    def __init__(self, new_account: Callable[[], MemoryAccount], budget: MemoryBudget) -> None:
        self.rows: list[Any] | RowStore = []
        self._new_account = new_account
        self._last_batch: list[Any] = []
        self._room_bytes = min(BATCH_BYTES, budget.statement_bytes)

    def extend(self, batch: list[Any]) -> None:
        # A batch is measured only when another follows, so that most results never are.
        if self._last_batch and isinstance(self.rows, list):
            self._room_bytes -= rows_bytes(self._last_batch)
            if self._room_bytes < 0:
                store = RowStore(self._new_account())
                store.extend(self.rows)
                self.rows = store
        self.rows.extend(batch)
        self._last_batch = batch


def as_list(rows: Sequence[Any]) -> list[Any]:
    """Return the rows of a list or a `RowStore` as a list, and close the store. Raise 53200 if there is no room."""
    if isinstance(rows, list):
        return rows
    assert isinstance(rows, RowStore)
    loaded: list[Any] = []
    with rows.account as account:
        for piece in rows.pieces():
            account.pin(rows_bytes(piece))
            loaded += piece
    return loaded


def pieces_of(rows: Sequence[Any], most: int) -> Iterator[list[Any]]:
    """Yield the rows of a list or a `RowStore`, at most `most` at a time."""
    if isinstance(rows, list):
        return (rows[first : first + most] for first in range(0, len(rows), most))
    assert isinstance(rows, RowStore)
    return rows.pieces(most)


class _HashRun:
    """Keys in a scratch file, sorted by their hashes and divided into buckets. Equal hashes share a bucket."""

    def __init__(self, account: MemoryAccount, keys: Iterable[Any], level: int) -> None:
        self.level = level
        """How often the keys have been merged."""
        self._account = account
        self._first_hashes = array("q")
        self._refs = array("q")
        """The fields of the buckets' references, one after the other, which takes less memory than a list."""
        bucket: list[Any] = []
        size = 0
        for key in keys:
            is_full = len(bucket) >= BUCKET_KEYS or size >= BUCKET_BYTES
            if is_full and stable_hash(key) != stable_hash(bucket[-1]):
                self._write(bucket)
                bucket = []
                size = 0
            bucket.append(key)
            size += value_bytes(key)
        self._write(bucket)

    def _write(self, bucket: list[Any]) -> None:
        self._refs.extend(self._account.write_now(bucket))
        self._first_hashes.append(stable_hash(bucket[0]))
        yield_point(len(bucket))

    def _read(self, number: int) -> Any:
        width = len(BlockRef._fields)
        return self._account.read_now(BlockRef(*self._refs[number * width : (number + 1) * width]))

    def has(self, key: Any, key_hash: int) -> bool:
        number = bisect_right(self._first_hashes, key_hash) - 1
        return number >= 0 and key in self._read(number)

    def __iter__(self) -> Iterator[Any]:
        for number in range(len(self._first_hashes)):
            yield_point(BUCKET_KEYS)
            yield from self._read(number)


@spilled_by_reference
class ValueSet:
    """A set of hashable keys. Beyond the budget they move to sorted runs, which are merged as in an LSM tree.

    A look-up reads one bucket of each run. In the file, a key that is a long string is replaced by its digest.
    Iteration may therefore return such a digest, and may return a key more than once.
    """

    def __init__(self, account: MemoryAccount) -> None:
        self._account = account
        self._share = AccountShare(account)
        self._recent: dict[Any, None] = {}
        self._runs: list[_HashRun] = []

    def __bool__(self) -> bool:
        return bool(self._recent or self._runs)

    def __contains__(self, key: Any) -> bool:
        if key in self._recent:
            return True
        if not self._runs:
            return False
        yield_point(len(self._runs))
        key = _stored_form(key)
        key_hash = stable_hash(key)
        return any(run.has(key, key_hash) for run in self._runs)

    def __iter__(self) -> Iterator[Any]:
        return chain(self._recent, *self._runs)

    def update(self, keys: list[Any]) -> None:
        """Add a batch of keys."""
        before = len(self._recent)
        self._recent.update(dict.fromkeys(keys))
        added = len(self._recent) - before
        if added and self._share.add(added * (HASH_ENTRY_BYTES + rows_bytes(keys) // len(keys))):
            if self._share.bytes >= self._account.block_bytes:
                self._spill()

    def keep_new(self, keys: list[Any], rows: list[Any]) -> list[Any]:
        """Add the key of each row, and return the first row of each key that was not in the set."""
        new: dict[Any, Any] = {}
        known = self if self._runs else self._recent
        for key, row in zip(keys, rows, strict=True):
            if key not in new and key not in known:
                new[key] = row
        self.update(list(new))
        return list(new.values())

    def _spill(self) -> None:
        runs = self._runs
        remaining = map(_stored_form, self._recent)
        while keys := sorted(islice(remaining, RUN_KEYS), key=stable_hash):
            runs.append(_HashRun(self._account, keys, 0))
            while len(runs) >= RUNS_MERGED and runs[-RUNS_MERGED].level == runs[-1].level:
                merged = merge(*runs[-RUNS_MERGED:], key=stable_hash)
                runs[-RUNS_MERGED:] = [_HashRun(self._account, merged, runs[-1].level + 1)]
        self._recent = {}
        self._share.add(-self._share.bytes)


def _stored_form(key: Any) -> Any:
    return tuple(key) if isinstance(key, tuple) else short_key(key)
