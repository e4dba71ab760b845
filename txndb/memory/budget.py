"""A node's memory budget, and the scratch files that hold what does not fit in it.

Statements, transactions and jobs count their memory in reservations. The budget only counts, and measures nothing, so
its decisions are deterministic. It distinguishes two sorts of memory:

- *Spillable* memory can move to a scratch file. Its holder is told to spill, and is never refused.
- *Pinned* memory cannot, such as a single value or a lock. Its holder gets SQLSTATE 53200 if the node has no room.

Invariants:
1. Holders are told to spill once half of the working memory is in use, so the other half is left for pinned memory.
   DuckDB manages its own share, which is deducted first.
2. When the working memory is exhausted, the owner with the most pinned memory is refused first. The others may overdraw
   the budget by an eighth, because that owner needs time to release its memory, or may be idle.
3. An owner with little pinned memory is never refused, so that an operator can still inspect and end sessions.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import StrEnum
from sys import getrefcount
from typing import Final, NamedTuple, Protocol

from txndb.errors import TxndbError, sql_error
from txndb.errors.sqlstate import SqlState
from txndb.resources.limits import WORKING_MEMORY_BYTES, NodeLimits

SMALL_BYTES: Final = 256 * 1024
"""A shortage on the node neither spills nor refuses a holder of less than this, which would free too little."""
OVERDRAFT_DIVISOR: Final = 8
_UNUSED_REFERENCES: Final = 2
"""The budget's own reference to a value, and the argument of `getrefcount`."""

Owner = bytes | int | None
"""A transaction's attempt id, a session's process id, or None for the node's own work."""


class MemoryKind(StrEnum):
    """What a reservation is used for."""

    WRITE_BUFFER = "write buffer"
    LOCKS = "locks"
    QUERY = "query"
    RESULT = "result"
    VALUE = "value"
    DUCKDB = "duckdb"
    RECENT_CHANGES = "recent changes"


class MemoryPlan(NamedTuple):
    """How a node's memory is divided. Each cache keeps to its size, and a `MemoryBudget` shares out the rest."""

    program_bytes: int = 0
    block_cache_bytes: int = 0
    page_cache_bytes: int = 0
    memtables_bytes: int = 0
    log_cache_bytes: int = 0
    working_bytes: int = WORKING_MEMORY_BYTES

    @property
    def total_bytes(self) -> int:
        return sum(self)

    def set_aside(self) -> dict[str, int]:
        """Return the parts other than the working memory, by the names that operators see."""
        return {
            "program": self.program_bytes,
            "block cache": self.block_cache_bytes,
            "page cache": self.page_cache_bytes,
            "memtables": self.memtables_bytes,
            "raft log cache": self.log_cache_bytes,
        }


class Scratch(Protocol):
    """A temporary file that disappears when it is closed or the process ends."""

    async def write(self, data: bytes) -> int:
        """Append data, and return its offset. Raises `DiskFullError`."""

    async def read(self, offset: int, size: int) -> bytes:
        """Read data that was written earlier."""

    def write_now(self, data: bytes) -> int:
        """Like `write`, but block the event loop until the operating system has taken the data."""

    def read_now(self, offset: int, size: int) -> bytes:
        """Like `read`, but block the event loop."""

    def close(self) -> None:
        """Free the file's space."""


class MemoryScratch:
    """A `Scratch` in memory, for tests and the simulator."""

    def __init__(self) -> None:
        self.content = bytearray()

    async def write(self, data: bytes) -> int:
        return self.write_now(data)

    async def read(self, offset: int, size: int) -> bytes:
        return self.read_now(offset, size)

    def write_now(self, data: bytes) -> int:
        offset = len(self.content)
        self.content += data
        return offset

    def read_now(self, offset: int, size: int) -> bytes:
        assert offset + size <= len(self.content), "read beyond the end of a scratch file"
        return bytes(self.content[offset : offset + size])

    def close(self) -> None:
        self.content.clear()


class MemoryBudget:
    """The working memory of a node, which is what `--memory` leaves after the caches, and who holds it."""

    def __init__(
        self,
        limits: NodeLimits | None = None,
        open_scratch: Callable[[], Scratch] = MemoryScratch,
        working_bytes: int = WORKING_MEMORY_BYTES,
    ) -> None:
        self.limits = limits = limits if limits is not None else NodeLimits()
        self._open_scratch = open_scratch
        self.spills = 0
        self.working_bytes = working_bytes
        self.spill_above_bytes = working_bytes // 2
        self.query_bytes = min(limits.query_memory_bytes, self.spill_above_bytes)
        """The share of all statements together."""
        self.statement_bytes = min(limits.statement_memory_bytes, self.spill_above_bytes)
        """The share of one statement."""
        self.write_buffer_bytes = min(limits.write_buffer_bytes, working_bytes // 8)
        """The share of one transaction."""
        self.spillable_bytes = 0
        self.pinned_bytes = 0
        self.bytes_by_kind = dict.fromkeys(MemoryKind, 0)
        self.reservations: dict[Reservation, None] = {}
        """The reservations that hold any memory."""
        self._values: dict[int, tuple[object, Reservation]] = {}
        self.refusals = 0
        self.interrupt: Callable[[Owner, TxndbError], bool] = lambda owner, error: False
        """Fails an owner's running statement, and returns whether there was one that was not already failing."""

    def metrics(self) -> dict[str, float]:
        return {
            "txndb_memory_working_bytes": self.working_bytes,
            "txndb_memory_used_bytes": self.bytes,
            "txndb_memory_pinned_bytes": self.pinned_bytes,
            "txndb_memory_spills_total": self.spills,
            "txndb_memory_refusals_total": self.refusals,
        }

    def open_scratch(self) -> Scratch:
        """Open a temporary file."""
        self.spills += 1
        return self._open_scratch()

    @property
    def bytes(self) -> int:
        """The memory that all reservations hold."""
        return self.spillable_bytes + self.pinned_bytes

    def open(self, kind: MemoryKind, owner: Owner) -> Reservation:
        """Return an empty reservation. The budget does not know of it while it is empty."""
        return Reservation(self, kind, owner)

    def track(self, value: object, size: int, owner: Owner) -> None:
        """Pin the memory of a large value until nothing else refers to it. Raises 53200.

        Strings and lists have neither weak references nor finalizers, so the budget keeps a reference, and
        `release_values` looks at the reference counts.
        """
        if id(value) not in self._values:
            reservation = self.open(MemoryKind.VALUE, owner)
            reservation.pin(size)
            self._values[id(value)] = value, reservation

    def release_values(self) -> None:
        """Free the tracked values that are no longer in use."""
        for identity in reversed(list(self._values)):  # A later value may contain an earlier one.
            if getrefcount(self._values[identity][0]) <= _UNUSED_REFERENCES:
                self._values.pop(identity)[1].close()

    def admit(self, owner: Owner, more_bytes: int) -> None:
        """Raise 53200 unless `owner` may pin `more_bytes` in addition to what it holds."""
        if self._values:
            self.release_values()
        needed = min(self.spillable_bytes, self.spill_above_bytes) + self.pinned_bytes + more_bytes
        if needed <= self.working_bytes:
            return
        pinned = {owner: more_bytes}
        for reservation in list(self.reservations):  # A finalizer may close one meanwhile.
            pinned[reservation.owner] = pinned.get(reservation.owner, 0) + reservation.pinned_bytes
        if pinned[owner] < SMALL_BYTES:
            return
        largest = max(pinned, key=pinned.__getitem__)
        if largest != owner:
            self.refusals += self.interrupt(largest, self._refusal(pinned[largest]))
        if largest == owner or needed > self.working_bytes + self.working_bytes // OVERDRAFT_DIVISOR:
            self.refusals += 1
            raise self._refusal(pinned[owner])

    def _refusal(self, size: int) -> TxndbError:
        return sql_error(
            SqlState.OUT_OF_MEMORY,
            "out of memory",
            detail=f"{size} bytes cannot be moved to disk. "
            f"The node has {self.working_bytes} bytes for all statements and transactions.",
            hint="Use smaller values, or start the node with more --memory.",
        )


class Reservation:
    """The memory that one owner holds for one purpose."""

    __slots__ = ("budget", "kind", "owner", "pinned_bytes", "spillable_bytes")

    def __init__(self, budget: MemoryBudget, kind: MemoryKind, owner: Owner) -> None:
        self.budget = budget
        self.kind = kind
        self.owner = owner
        self.spillable_bytes = 0
        self.pinned_bytes = 0

    def resize(self, size: int) -> bool:
        """Set the size of the spillable memory, and return whether the holder should spill now. This never raises."""
        budget = self.budget
        growth = size - self.spillable_bytes
        self.spillable_bytes = size
        budget.spillable_bytes += growth
        self._record(growth)
        if self.kind in _LASTING_KINDS:
            if size > budget.write_buffer_bytes:
                return True
        elif size > budget.statement_bytes or (
            size >= SMALL_BYTES and budget.bytes_by_kind[self.kind] > budget.query_bytes
        ):
            return True
        return size >= SMALL_BYTES and budget.bytes > budget.spill_above_bytes

    def pin(self, size: int) -> None:
        """Set the size of the memory that cannot spill. Growth may raise 53200, which leaves the size as it was."""
        growth = size - self.pinned_bytes
        if growth > 0:
            self.budget.admit(self.owner, growth)
        self.pinned_bytes = size
        self.budget.pinned_bytes += growth
        self._record(growth)

    def close(self) -> None:
        """Release all memory. The reservation may be used again."""
        if self.spillable_bytes:
            self.resize(0)
        if self.pinned_bytes:
            self.pin(0)

    def _record(self, growth: int) -> None:
        budget = self.budget
        budget.bytes_by_kind[self.kind] += growth
        if self.kind is _DUCKDB:
            budget.spill_above_bytes = (budget.working_bytes + budget.bytes_by_kind[_DUCKDB]) // 2
        if self.spillable_bytes or self.pinned_bytes:
            budget.reservations[self] = None
        else:
            budget.reservations.pop(self, None)


_DUCKDB: Final = MemoryKind.DUCKDB
_LASTING_KINDS: Final = (MemoryKind.WRITE_BUFFER, MemoryKind.LOCKS, MemoryKind.RESULT)
"""The kinds that an idle session may hold, and which therefore get the smaller share of a transaction."""
