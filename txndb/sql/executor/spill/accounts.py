"""Counts the rows that operators hold against the node's memory budget, and spills them to scratch files.

Each operator counts its rows, roughly, in a `MemoryAccount`. If its statement or the whole node exceeds its share, the
operator continues in a scratch file, which is deleted when it ends.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Iterable
from typing import Any, Final

from txndb.memory.blocks import BlockFile, BlockRef
from txndb.memory.budget import MemoryBudget, Reservation
from txndb.sql.executor.spill.pickling import RowCodec
from txndb.sql.executor.spill.sizes import rows_bytes, stable_hash, value_bytes

SPILL_BYTES_MIN: Final = 1024 * 1024
"""An operator that holds less than this does not spill, unless the statement's share is itself that small."""
PARTITIONS: Final = 32
PART_ROWS: Final = 1024
"""At most this many rows are written or read at once, which takes a millisecond or two."""
BLOCK_BYTES: Final = 256 * 1024
BLOCK_GROWTH_BYTES: Final = 32


class MemoryAccount:
    """The memory and the scratch file of one operator, from its first row to its end."""

    __slots__ = ("_block_count", "_file", "_pinned_bytes", "_usage", "bytes", "clear_count")

    def __init__(self, usage: Reservation) -> None:
        self._usage = usage
        self._file: BlockFile[Any] | None = None
        self._pinned_bytes = 0
        self._block_count = 0
        self.bytes = 0
        self.clear_count = 0

    @property
    def budget(self) -> MemoryBudget:
        """The node's budget."""
        return self._usage.budget

    @property
    def block_bytes(self) -> int:
        """The memory of the rows that are written together. Under a tiny share, it grows with the file."""
        return min(
            BLOCK_BYTES, self._usage.budget.statement_bytes // 4 + BLOCK_GROWTH_BYTES * self._block_count
        )

    def add(self, size: int) -> bool:
        """Count `size` more bytes, and return whether the operator should spill."""
        usage = self._usage
        self.bytes += size
        return usage.resize(usage.spillable_bytes + size) and self.bytes >= min(
            SPILL_BYTES_MIN, usage.budget.statement_bytes // 4
        )

    def is_over_share(self) -> bool:
        """Return whether the budget asks the owner to spill, however little this account holds."""
        return self._usage.resize(self._usage.spillable_bytes)

    def pin(self, size: int, *, may_refuse: bool = True) -> None:
        """Count `size` more bytes that cannot spill. Raises 53200 if the node has no room for them."""
        self._usage.pin(self._usage.pinned_bytes + size, may_refuse=may_refuse)
        self._pinned_bytes += size

    def pin_total(self, size: int, *, may_refuse: bool = True) -> None:
        """Like `pin`, but replace what was pinned before."""
        if size != self._pinned_bytes:
            self.pin(size - self._pinned_bytes, may_refuse=may_refuse)

    def clear(self) -> None:
        """Release the counted bytes, after the rows were spilled or dropped."""
        self.clear_count += 1
        if self.bytes:
            self.add(-self.bytes)
        if self._pinned_bytes:
            self.pin(-self._pinned_bytes)

    def write(self, rows: Any) -> Awaitable[BlockRef]:
        """Append rows to the operator's scratch file."""
        return self._file_for_block().write(rows)

    def write_now(self, rows: Any) -> BlockRef:
        """Like `write`, for synchronous code."""
        return self._file_for_block().write_now(rows)

    def read(self, ref: BlockRef) -> Awaitable[Any]:
        """Read rows that `write` stored."""
        assert self._file is not None
        return self._file.read(ref)

    def read_now(self, ref: BlockRef) -> Any:
        """Like `read`, for synchronous code."""
        assert self._file is not None
        return self._file.read_now(ref)

    async def read_all(self, refs: list[BlockRef]) -> AsyncIterator[Any]:
        """Read blocks one after the other."""
        for ref in refs:
            yield await self.read(ref)

    def _file_for_block(self) -> BlockFile[Any]:
        self._block_count += 1
        if self._file is None:
            codec = RowCodec()
            self._file = BlockFile(
                self._usage.budget.open_scratch(self._usage.owner), codec.encode, codec.decode
            )
        return self._file

    def __enter__(self) -> MemoryAccount:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Release the counted bytes and the scratch file. The account may be used again."""
        self.clear()
        if self._file is not None:
            self._file.close()
            self._file = None


class LastingAccount(MemoryAccount):
    """An account for rows that outlive the operator that made them. It closes when its last reference is dropped."""

    __slots__ = ()

    __del__ = MemoryAccount.close


class AccountShare:
    """The bytes that one of several containers has counted in an account. They are released with the container."""

    __slots__ = ("_account", "_clear_count", "bytes")

    def __init__(self, account: MemoryAccount) -> None:
        self._account = account
        self._clear_count = account.clear_count
        self.bytes = 0

    def add(self, size: int) -> bool:
        """Count `size` more bytes, and return whether the container should spill."""
        self.bytes += size
        return self._account.add(size)

    def __del__(self) -> None:
        if self.bytes and self._clear_count == self._account.clear_count:
            self._account.add(-self.bytes)


class PinnedRows(list[Any]):
    """A list of rows that must all be in memory at once. They count against the budget for as long as it exists."""

    __slots__ = ("_account",)

    def __init__(self, account: LastingAccount) -> None:
        self._account = account

    def add(self, batch: list[Any]) -> None:
        """Append a batch, or raise 53200."""
        self._account.pin(rows_bytes(batch))
        self.extend(batch)

    def discard(self) -> None:
        """Drop the rows, and release their memory."""
        self.clear()
        self._account.close()

    def __reduce__(self) -> tuple[Any, ...]:
        return list, (self[:],)


class Partitions:
    """Spilled rows, divided by the hashes of their keys into partitions that are processed one at a time."""

    def __init__(self, hold: MemoryAccount, level: int = 0) -> None:
        self._hold = hold
        self._level = level
        self._block_bytes = hold.block_bytes // 2
        self._open: list[list[Any]] = [[] for _ in range(PARTITIONS)]
        self._bytes = [0] * PARTITIONS
        self.refs: list[list[BlockRef]] = [[] for _ in range(PARTITIONS)]

    async def add(self, key: Any, row: Any) -> None:
        """Add a row to the partition of its key."""
        await self._add((key,), (row,), value_bytes(row))

    async def extend(self, keys: Iterable[Any], rows: list[Any]) -> None:
        """Add a batch of rows, each to the partition of its key."""
        if rows:
            await self._add(keys, rows, rows_bytes(rows) // len(rows))

    async def _add(self, keys: Iterable[Any], rows: Iterable[Any], row_bytes: int) -> None:
        sizes = self._bytes
        level = self._level
        for key, row in zip(keys, rows, strict=True):
            # One round of mixing would keep the keys of a partition together at the next level.
            number = hash((level, stable_hash(key), level, level)) % PARTITIONS
            part = self._open[number]
            part.append(row)
            sizes[number] += row_bytes
            if len(part) >= PART_ROWS or sizes[number] >= self._block_bytes:
                self.refs[number].append(await self._hold.write(part))
                self._open[number] = []
                sizes[number] = 0

    async def finish(self) -> None:
        """Write the buffered rows, after the last `add`."""
        for number, part in enumerate(self._open):
            if part:
                self.refs[number].append(await self._hold.write(part))
        self._open = []
