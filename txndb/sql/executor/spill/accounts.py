"""Counts the rows that operators hold against the node's memory budget, and spills them to scratch files.

Each operator counts its rows, roughly, in a `MemoryAccount`. If its statement or the whole node exceeds its share, the
operator continues in a scratch file, which is deleted when it ends.

Values are pickled, because only this process ever reads the file. Each block ends with a checksum.
"""

from __future__ import annotations

import builtins
import copyreg
import pickle
from collections.abc import AsyncIterator, Iterable
from io import BytesIO
from typing import Any, Final, NoReturn, TypeVar
from zlib import crc32

from txndb.errors import InternalError, sql_error
from txndb.errors.sqlstate import SqlState
from txndb.memory.budget import MemoryBudget, Reservation, Scratch
from txndb.sql.executor.spill.sizes import rows_bytes, stable_hash, value_bytes

C = TypeVar("C", bound=type)

SPILL_BYTES_MIN: Final = 1024 * 1024
"""An operator that holds less than this does not spill, unless the statement's share is itself that small."""
PARTITIONS: Final = 32
PART_ROWS: Final = 1024
"""At most this many rows are written or read at once, which takes a millisecond or two."""
BLOCK_BYTES: Final = 256 * 1024
BLOCK_GROWTH_BYTES: Final = 32
CHECKSUM_BYTES: Final = 4

Ref = tuple[int, int]
"""The offset and length of a block in a scratch file."""

_BY_REFERENCE: Final[list[type]] = []


def spilled_by_reference(container: C) -> C:
    """Mark a class whose instances stay in memory when a row that has one is spilled, such as those with a file."""
    _BY_REFERENCE.append(container)
    return container


def _referenced(identity: int) -> NoReturn:
    """Stands for such an instance in a pickle. `_Unpickler` replaces this function."""
    raise InternalError(
        f"a spilled row refers to in-memory object {identity}, but "
        "was read without the memory account that holds it"
    )


class _Unpickler(pickle.Unpickler):
    referenced: dict[int, object]

    def find_class(self, module: str, name: str) -> Any:
        target = super().find_class(module, name)
        return self.referenced.__getitem__ if target is _referenced else target


class MemoryAccount:
    """The memory and the scratch file of one operator, from its first row to its end."""

    __slots__ = ("_block_count", "_pinned_bytes", "_referenced", "_scratch", "_usage", "bytes", "clear_count")

    def __init__(self, usage: Reservation) -> None:
        self._usage = usage
        self._scratch: Scratch | None = None
        self._referenced: dict[int, object] = {}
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

    def pin(self, size: int) -> None:
        """Count `size` more bytes that cannot spill. Raises 53200 if the node has no room for them."""
        self._usage.pin(self._usage.pinned_bytes + size)
        self._pinned_bytes += size

    def clear(self) -> None:
        """Release the counted bytes, after the rows were spilled or dropped."""
        self.clear_count += 1
        if self.bytes:
            self.add(-self.bytes)
        if self._pinned_bytes:
            self.pin(-self._pinned_bytes)

    async def write(self, rows: Any) -> Ref:
        """Append rows to the operator's scratch file."""
        data = self._encode(rows)
        return await self._file().write(data), len(data)

    def write_now(self, rows: Any) -> Ref:
        """Like `write`, for synchronous code."""
        data = self._encode(rows)
        return self._file().write_now(data), len(data)

    async def read(self, ref: Ref) -> Any:
        """Read rows that `write` stored."""
        assert self._scratch is not None
        return self._decode(await self._scratch.read(*ref))

    def read_now(self, ref: Ref) -> Any:
        """Like `read`, for synchronous code."""
        assert self._scratch is not None
        return self._decode(self._scratch.read_now(*ref))

    async def read_all(self, refs: list[Ref]) -> AsyncIterator[Any]:
        """Read blocks one after the other."""
        for ref in refs:
            yield await self.read(ref)

    def _file(self) -> Scratch:
        if self._scratch is None:
            self._scratch = self._usage.budget.open_scratch()
        return self._scratch

    def _encode(self, rows: Any) -> builtins.bytes:
        self._block_count += 1
        output = BytesIO()
        pickler = pickle.Pickler(output, 5)
        pickler.dispatch_table = copyreg.dispatch_table | dict.fromkeys(_BY_REFERENCE, self._refer_to)
        pickler.dump(rows)
        output.write(crc32(output.getbuffer()).to_bytes(CHECKSUM_BYTES))
        return output.getvalue()

    def _refer_to(self, container: object) -> Any:
        self._referenced[id(container)] = container
        return _referenced, (id(container),)

    def _decode(self, data: builtins.bytes) -> Any:
        if crc32(memoryview(data)[:-CHECKSUM_BYTES]).to_bytes(CHECKSUM_BYTES) != data[-CHECKSUM_BYTES:]:
            raise sql_error(SqlState.DATA_CORRUPTED, "a block of a temporary file has a wrong checksum")
        if not self._referenced:
            return pickle.loads(data)
        unpickler = _Unpickler(BytesIO(data))
        unpickler.referenced = self._referenced
        return unpickler.load()

    def __enter__(self) -> MemoryAccount:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Release the counted bytes and the scratch file. The account may be used again."""
        self.clear()
        if self._scratch is not None:
            self._scratch.close()
            self._scratch = None
            self._referenced.clear()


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
        self.refs: list[list[Ref]] = [[] for _ in range(PARTITIONS)]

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
