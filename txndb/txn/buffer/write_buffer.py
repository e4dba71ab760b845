"""The writes of a transaction, which stay at its gateway until the commit, and their savepoints (rule W1).

New writes go to a memtable. When that exceeds its share of the node's memory budget, it moves to a scratch file. The
buffer can be read as it was at any open savepoint, which lets a statement write while it still reads its input.

A key that is written again after it has spilled is stored twice until its runs are merged. The limits on a
transaction's size count it once. So if the sum of all runs exceeds a limit, they are merged to learn the true size.
"""

from __future__ import annotations

import asyncio
import heapq
import sys
from bisect import bisect_left
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Final

from txndb.encoding.keys import KEY_MAX
from txndb.exceptions import LimitError, RetryError
from txndb.memory.budget import MemoryBudget, MemoryKind, Reservation
from txndb.memory.shortage import Owner
from txndb.ranges.api import Write, key_of
from txndb.resources.limits import NodeLimits
from txndb.txn.api import Span
from txndb.txn.buffer.memtable import Memtable, Writes, bytes_of
from txndb.txn.buffer.sorted_run import NO_EPOCH_LIMIT, PAGE_BYTES
from txndb.txn.buffer.spilled import SpilledWrites

VERSION_MEMORY_BYTES: Final = 160
"""The memory of a buffered write, apart from the bytes of its key and value."""
UNCOUNTED_BYTES_MAX: Final = 64 * 1024
"""The memtable may grow by this much before the budget is told, so that small transactions never have to."""
MEMTABLE_VERSIONS_MAX: Final = 131_072
"""The most writes that spill at once, whatever the budget. The event loop waits about 0.1 s for them."""
PAGE_KEYS = 4096
SHORT_PAGE_KEYS = 32
APPENDED_KEYS_MIN = 64
"""Fewer keys do not get a block of their own, because each block takes memory."""
UNLIMITED: Final = NodeLimits(
    transaction_bytes=sys.maxsize, transaction_keys=sys.maxsize, transaction_locks=sys.maxsize
)
"""The limits of a buffer that only serves to sort or to look up keys."""
MERGE_SPEED: Final = 2
"""Merges write this many bytes for each byte that is buffered, so that they keep ahead."""


class WriteBuffer:
    """The uncommitted writes of one try of a transaction. A savepoint is identified by its nesting depth, from 0."""

    __slots__ = (
        "_budget",
        "_check_above_bytes",
        "_checked_bytes",
        "_epochs",
        "_is_discarded",
        "_last_epoch",
        "_memtable",
        "_owner",
        "_reservation",
        "_spilled",
        "expected_absent",
        "has_writes",
        "limits",
    )

    def __init__(self, limits: NodeLimits, budget: MemoryBudget, owner: Owner) -> None:
        self.has_writes = False
        self.expected_absent: list[bytes] = []
        """The keys that must have no stored value at the commit."""
        self.limits = limits
        self._budget = budget
        self._owner = owner
        self._memtable = Memtable()
        self._spilled: SpilledWrites | None = None
        self._reservation: Reservation | None = None
        self._epochs: list[int] = []
        """The epoch of each open savepoint (see `sorted_run`)."""
        self._last_epoch = 0
        self._is_discarded = False
        self._checked_bytes = 0
        """The memtable's `size_bytes` at the last check."""
        self._check_above_bytes = min(
            UNCOUNTED_BYTES_MAX, budget.write_buffer_bytes, limits.transaction_bytes, limits.transaction_keys
        )
        """While the memtable takes at most this much memory, it needs no check against the limits or the budget."""

    @property
    def has_spilled(self) -> bool:
        return self._spilled is not None and bool(self._spilled.runs)

    @property
    def size_bytes(self) -> int:
        """The length of all keys and values. It may count a key that has spilled more than once."""
        runs = () if self._spilled is None else self._spilled.runs
        return self._memtable.size_bytes + sum(run.size_bytes for run in runs)

    @property
    def key_count(self) -> int:
        """The number of written keys. It may count a key that has spilled more than once."""
        runs = () if self._spilled is None else self._spilled.runs
        return len(self._memtable.writes) + sum(run.key_count for run in runs)

    # --- writing

    def put(self, key: bytes, value: bytes | None) -> None:
        """Buffer a write, or a deletion if `value` is None.

        Raise 54000 if the buffer exceeds a limit, or 53100 if it cannot spill. The write is buffered even then, so the
        caller must roll back.
        """
        memtable = self._memtable
        memtable.put(key, value)
        self.has_writes = True
        if memtable.size_bytes + VERSION_MEMORY_BYTES * memtable.version_count > self._check_above_bytes:
            self._check()

    def put_all(self, writes: Mapping[bytes, bytes | None]) -> None:
        """Like `put`, for a batch of writes."""
        if writes:
            memtable = self._memtable
            memtable.put_all(writes)
            self.has_writes = True
            if memtable.size_bytes + VERSION_MEMORY_BYTES * memtable.version_count > self._check_above_bytes:
                self._check()

    def append_keys(self, keys: list[bytes]) -> None:
        """Put None at ascending keys that are above all earlier ones, in a buffer without savepoints or limits.

        Once the buffer has spilled, they extend its last run, and so are never sorted or merged.
        """
        spilled = self._spilled
        if spilled is None or not spilled.runs or spilled.is_merging or len(keys) < APPENDED_KEYS_MIN:
            self.put_all(dict.fromkeys(keys))
        else:
            spilled.runs[-1].append_keys(keys)
            self._check()

    def _memory_bytes(self) -> int:
        return self._memtable.size_bytes + VERSION_MEMORY_BYTES * self._memtable.version_count

    def _check(self) -> None:
        """Enforce the limits, and spill if the budget asks for it."""
        memtable = self._memtable
        self._check_limits(len(memtable.writes), memtable.size_bytes)
        new_bytes = max(0, memtable.size_bytes - self._checked_bytes)
        if self._reservation is None:
            self._reservation = self._budget.open(MemoryKind.WRITE_BUFFER, self._owner)
        if self._reservation.resize(self._memory_bytes()) or memtable.version_count >= MEMTABLE_VERSIONS_MAX:
            self._spill()
        if (spilled := self._spilled) is not None:
            if self._may_exceed_limits():
                spilled.start_full_merge(self._epochs)
            spilled.advance_merges(MERGE_SPEED * new_bytes)
            self._reservation.pin(spilled.memory_bytes)
            for run in spilled.runs:
                self._check_limits(run.key_count, run.size_bytes)
        self._plan_next_check()

    def _plan_next_check(self) -> None:
        memtable = self._memtable
        memory_bytes = self._memory_bytes()
        self._checked_bytes = memtable.size_bytes
        self._check_above_bytes = memory_bytes + min(
            UNCOUNTED_BYTES_MAX,
            self._budget.write_buffer_bytes - memory_bytes,
            self.limits.transaction_bytes - memtable.size_bytes,
            self.limits.transaction_keys - len(memtable.writes),
        )
        if self._reservation is not None:
            self._reservation.resize(memory_bytes)

    def _spill(self) -> None:
        if self._spilled is None:
            self._spilled = SpilledWrites(
                partial(self._budget.open_scratch, self._owner), self._budget.write_buffer_bytes
            )
        if self._memtable.writes:
            self._spilled.add(
                dict(zip((0, *self._epochs), self._memtable.layers(), strict=True)), self._epochs
            )
            self._memtable.clear()

    def _may_exceed_limits(self) -> bool:
        return (
            self.key_count > self.limits.transaction_keys or self.size_bytes > self.limits.transaction_bytes
        )

    def _check_limits(self, key_count: int, size_bytes: int) -> None:
        if key_count > self.limits.transaction_keys:
            raise _too_large(f"{self.limits.transaction_keys} rows and index entries")
        if size_bytes > self.limits.transaction_bytes:
            raise _too_large(f"{self.limits.transaction_bytes} bytes")

    async def enforce_limits(self) -> None:
        """Raise 54000 if the spilled writes exceed a limit, which `put` may not have been able to tell yet."""
        spilled = self._spilled
        if spilled is None or not self._may_exceed_limits():
            return
        self._spill()
        for _ in range(2):  # The merges in progress must end before the full one can start.
            spilled.start_full_merge(open_epochs=())
            while spilled.is_merging:
                spilled.advance_merges(PAGE_BYTES)
                await asyncio.sleep(0)
        self._check_limits(self.key_count, self.size_bytes)

    def close(self) -> None:
        """Give back the memory and the files of a large buffer, whose transaction has ended."""
        if self._reservation is not None:
            self._is_discarded = True
            self._reservation.close()
            self._memtable.clear()
            if self._spilled is not None:
                self._spilled.close()

    # --- reading

    def values_at(self, savepoint: int | None, keys: Sequence[bytes]) -> Writes:
        """Return the writes to `keys` as they were when `savepoint` was opened, or as they are now if it is None."""
        if self._is_discarded:
            raise _discarded()
        memtable = self._memtable
        values = {} if memtable.writes.keys().isdisjoint(keys) else memtable.values_at(savepoint, keys)
        if self._spilled is not None:
            other_keys = sorted([key for key in keys if key not in values] if values else keys)
            values.update(self._spilled.look_up(other_keys, self._epoch_limit(savepoint)))
        return values

    def _epoch_limit(self, savepoint: int | None) -> int:
        return NO_EPOCH_LIMIT if savepoint is None else self._epochs[savepoint]

    def first_page(
        self, span: Span, savepoint: int | None = None, *, reverse: bool = False, is_short: bool = False
    ) -> tuple[Span, Writes]:
        """Return the part of `span` that a scan reads first, and the writes in that part, in no particular order.

        A page has some thousand writes at most, and far fewer with `is_short`. It may be empty although more follow.
        """
        if self._is_discarded:
            raise _discarded()
        low, high = span
        count_max = SHORT_PAGE_KEYS if is_short else PAGE_KEYS
        keys = self._memtable.keys_between(low, high, count_max, reverse=reverse)
        if len(keys) == count_max:
            low, high = (keys[0], high) if reverse else (low, keys[-1] + b"\0")
        if self._spilled is None:
            return (low, high), self._memtable.values_at(savepoint, keys)
        low, high, writes = self._spilled.first_page(
            low, high, self._epoch_limit(savepoint), reverse=reverse, is_short=is_short
        )
        writes.update(
            self._memtable.values_at(savepoint, keys[bisect_left(keys, low) : bisect_left(keys, high)])
        )
        return (low, high), writes

    def pages(self, start: bytes = b"", end: bytes = KEY_MAX) -> Iterator[Writes]:
        """Yield the current writes in [start, end). The keys of each page are above those of the page before."""
        while start < end:
            (_, start), writes = self.first_page((start, end))
            if writes:
                yield writes

    def sorted_pages(self, start: bytes = b"", end: bytes = KEY_MAX) -> Iterator[list[Write]]:
        """Like `pages`, but each page is a list in key order."""
        return (sorted(page.items(), key=key_of) for page in self.pages(start, end))

    def first_key(self, start: bytes, end: bytes, savepoint: int | None = None) -> bytes | None:
        """Return the lowest written key in [start, end), if there is any."""
        is_short = True
        while self.has_writes and start < end:
            (_, start), writes = self.first_page((start, end), savepoint, is_short=is_short)
            if writes:
                return min(writes)
            is_short = False
        return None

    def all_writes(self, count_max: int, bytes_max: int) -> Writes | None:
        """Return all current writes, or None if they exceed one of the bounds. A single write never does."""
        writes = self._memtable.writes
        if self._spilled is not None:
            writes = {}
            for page in self.pages():
                writes.update(page)
                if not _fit(writes, count_max, bytes_max):
                    return None
        elif len(writes) <= count_max and self._memtable.size_bytes <= bytes_max:
            return writes
        return writes if _fit(writes, count_max, bytes_max) else None

    def sizes(self) -> Iterator[tuple[bytes, int]]:
        """Iterate over a sample of the keys in order, each with the bytes of the writes that it stands for."""
        memtable = self._memtable
        keys = memtable.keys_between(b"", KEY_MAX, len(memtable.writes), reverse=False)
        groups = (keys[first : first + SHORT_PAGE_KEYS] for first in range(0, len(keys), SHORT_PAGE_KEYS))
        in_memory = ((group[0], bytes_of(memtable.values_at(None, group))) for group in groups)
        return (
            in_memory if self._spilled is None else iter(heapq.merge(in_memory, self._spilled.block_sizes()))
        )

    # --- savepoints

    def new_companion(self) -> WriteBuffer:
        """Return an empty buffer without limits, which has as many open savepoints as this one."""
        companion = WriteBuffer(UNLIMITED, self._budget, self._owner)
        for _ in self._epochs:
            companion.savepoint()
        return companion

    def savepoint(self) -> int:
        """Open a savepoint."""
        self._memtable.savepoint()
        self._last_epoch += 1
        self._epochs.append(self._last_epoch)
        return len(self._epochs) - 1

    @property
    def last_epoch(self) -> int:
        """A number that grows with every savepoint that is opened."""
        return self._last_epoch

    def first_savepoint_after(self, epoch: int) -> int | None:
        """Return the outermost open savepoint that was opened since `last_epoch` had this value, if there is one."""
        savepoint = bisect_left(self._epochs, epoch + 1)
        return savepoint if savepoint < len(self._epochs) else None

    def rollback_to(self, savepoint: int) -> None:
        """Undo the writes made since a savepoint. The savepoint stays open, and later ones are discarded."""
        self._memtable.rollback_to(savepoint)
        del self._epochs[savepoint + 1 :]
        if self._spilled is not None:
            self._spilled.rollback_to(self._epochs[savepoint])
        self.has_writes = self.has_spilled or bool(self._memtable.writes)
        if self._reservation is not None:
            self._plan_next_check()

    def release(self, savepoint: int) -> None:
        """End a savepoint and all later ones, and keep their writes."""
        self._memtable.release(savepoint)
        del self._epochs[savepoint:]


def _fit(writes: Writes, count_max: int, bytes_max: int) -> bool:
    return len(writes) == 1 or (len(writes) <= count_max and bytes_of(writes) <= bytes_max)


def _discarded() -> RetryError:
    return RetryError("the transaction has ended, and its writes were discarded")


def _too_large(limit: str) -> LimitError:
    return LimitError(f"a transaction may write at most {limit}", hint="Split it into several transactions.")
