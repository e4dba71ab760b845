"""A node's memory budget, and the scratch files that hold what does not fit in it.

Statements, transactions and jobs count their memory in reservations. The budget only counts, and measures nothing, so
its decisions are deterministic. It distinguishes two sorts of memory:

- *Spillable* memory can move to a scratch file. Its holder is told to spill, and is never refused.
- *Pinned* memory cannot, such as a single value or a lock. Its holder gets SQLSTATE 53200 if the node has no room.

Invariants:
1. Holders are told to spill once half of the working memory is in use, so the other half is left for pinned memory.
   DuckDB manages its own share, which is deducted first.
2. When the working memory or the scratch space is exhausted, the largest holder of the role that holds the most gives
   way (`shortage`). Others may overdraw the budget meanwhile, because that holder needs time to release its memory.
3. An owner with little pinned memory is never refused, so that an operator can still inspect and end sessions.
4. A cache that registers an evictor gives up all but a small reserve before anyone is told to spill or is refused.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterable
from enum import StrEnum
from sys import getrefcount
from typing import Final, NamedTuple, Protocol

from txndb.exceptions import DiskFullError, TxndbError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.memory.shortage import SCRATCH, Claim, Holder, Owner, claims_of, judge
from txndb.resources.limits import WORKING_MEMORY_BYTES, NodeLimits

SMALL_BYTES: Final = 256 * 1024
"""A shortage on the node neither spills nor refuses a holder of less than this, which would free too little."""
OVERDRAFT_DIVISOR: Final = 8
"""The budget may be overdrawn by this part, while the holder on which the shortage falls cannot give way."""
LEAVING_DIVISOR: Final = 2
"""The budget may be overdrawn by this part in all, including the memory of holders that are giving way."""
SPILL_SLACK_DIVISOR: Final = 4
"""Spillable memory may exceed its half of the budget by this part while it is being written. Any more is stuck, as in
many idle cursors that are each too small to spill, and counts like pinned memory.
"""
_UNUSED_REFERENCES: Final = 2
"""The budget's own reference to a value, and the argument of `getrefcount`."""


class MemoryKind(StrEnum):
    """What a reservation is used for."""

    WRITE_BUFFER = "write buffer"
    LOCKS = "locks"
    QUERY = "query"
    RESULT = "result"
    VALUE = "value"
    DUCKDB = "duckdb"
    RECENT_CHANGES = "recent changes"
    REFERENCE_TABLES = "reference tables"
    CATALOG_ROWS = "catalog rows"
    NOTICES = "notices"
    PREPARED_STATEMENTS = "prepared statements"
    PLANS = "plans"
    SETTINGS = "settings"
    SAVEPOINTS = "savepoints"
    NOTIFICATIONS = "notifications"
    ADVISORY_LOCKS = "advisory locks"
    LARGE_OBJECTS = "large objects"
    DEFINITIONS = "definitions"
    NETWORK = "network buffers"
    BACKUP = "backup"
    WORKERS = "worker processes"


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

    def write_now(self, data: bytes, *, from_reserve: bool = False) -> int:
        """Like `write`, but block the event loop until the operating system has taken the data.

        `from_reserve` permits a little more space, because another holder is about to free some.
        """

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

    def write_now(self, data: bytes, *, from_reserve: bool = False) -> int:
        offset = len(self.content)
        self.content += data
        return offset

    def read_now(self, offset: int, size: int) -> bytes:
        assert offset + size <= len(self.content), "read beyond the end of a scratch file"
        return bytes(self.content[offset : offset + size])

    def close(self) -> None:
        self.content.clear()


class CountedScratch:
    """A `Scratch` whose space counts for its owner. If the disk is full, a larger holder gives way first."""

    def __init__(self, budget: MemoryBudget, owner: Owner, file: Scratch) -> None:
        self._budget = budget
        self._file = file
        self.owner = owner
        self.bytes = 0
        self.read = file.read
        self.read_now = file.read_now

    async def write(self, data: bytes) -> int:
        self._count(len(data))
        try:
            return await self._file.write(data)
        except DiskFullError:
            if not self._budget.make_scratch_room(self.owner):
                raise
        return self._file.write_now(data, from_reserve=True)

    def write_now(self, data: bytes, *, from_reserve: bool = False) -> int:
        self._count(len(data))
        try:
            return self._file.write_now(data)
        except DiskFullError:
            if not self._budget.make_scratch_room(self.owner):
                raise
        return self._file.write_now(data, from_reserve=True)

    def _count(self, growth: int) -> None:
        self.bytes += growth
        by_owner = self._budget.scratch_bytes
        by_owner[self.owner] += growth
        if not by_owner[self.owner]:
            del by_owner[self.owner]

    def close(self) -> None:
        self._count(-self.bytes)
        self._file.close()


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
        self.worker_refusals = 0
        self.scratch_bytes = Counter[Owner]()
        self.holders: Iterable[Holder] = ()
        """The node's sessions."""
        self.evictors: list[Callable[[int], None]] = []
        """Each makes a cache free the given number of bytes, or as many as it can."""

    def metrics(self) -> dict[str, float]:
        return {
            "txndb_memory_working_bytes": self.working_bytes,
            "txndb_memory_used_bytes": self.bytes,
            "txndb_memory_pinned_bytes": self.pinned_bytes,
            "txndb_memory_spills_total": self.spills,
            "txndb_memory_refusals_total": self.refusals,
            "txndb_worker_refusals_total": self.worker_refusals,
        }

    def open_scratch(self, owner: Owner = None) -> Scratch:
        """Open a temporary file."""
        self.spills += 1
        return CountedScratch(self, owner, self._open_scratch())

    @property
    def bytes(self) -> int:
        """The memory that all reservations hold."""
        return self.spillable_bytes + self.pinned_bytes

    def has_room_for(self, more_bytes: int) -> bool:
        """Return whether optional work may take this much, which must not make others spill."""
        return self.bytes + more_bytes <= self.spill_above_bytes

    def evict_for(self, more_bytes: int) -> None:
        """Shrink the caches until `has_room_for` holds, or they can free no more."""
        for evict in self.evictors:
            if (excess_bytes := self.bytes + more_bytes - self.spill_above_bytes) > 0:
                evict(excess_bytes)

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

    def untrack(self, value: object) -> None:
        """Stop counting a value, because the caller counts it from now on."""
        if (tracked := self._values.pop(id(value), None)) is not None:
            tracked[1].close()

    def release_values(self) -> None:
        """Free the tracked values that are no longer in use."""
        for identity in reversed(list(self._values)):  # A later value may contain an earlier one.
            if getrefcount(self._values[identity][0]) <= _UNUSED_REFERENCES:
                self._values.pop(identity)[1].close()

    def admit(self, owner: Owner, more_bytes: int) -> None:
        """Raise 53200 unless `owner` may pin `more_bytes` in addition to what it holds."""
        if self._values:
            self.release_values()
        if self.spillable_bytes + self.pinned_bytes + more_bytes > self.spill_above_bytes:
            self.evict_for(more_bytes)
        missing_bytes = self._missing_bytes() + more_bytes
        if missing_bytes <= 0:
            return
        usage = self._usage()
        if usage[owner].total() + more_bytes < SMALL_BYTES:
            return
        usage[owner][MemoryKind.VALUE] += more_bytes
        claims = claims_of(usage, self.holders)
        verdict = judge(claims.values(), missing_bytes, claims[owner])
        if (
            verdict.falls_on_asker
            or verdict.missing_bytes > self.working_bytes // OVERDRAFT_DIVISOR
            or missing_bytes > self.working_bytes // LEAVING_DIVISOR
        ):
            self.refusals += 1
            raise self._refusal(claims[owner])
        self._displace(verdict.victims, self._refusal)

    def relieve(self) -> None:
        """Make the largest holders give way if the budget is overdrawn."""
        self.release_values()
        self.evict_for(0)
        if (missing_bytes := self._missing_bytes()) > 0:
            victims = judge(claims_of(self._usage(), self.holders).values(), missing_bytes).victims
            self._displace([claim for claim in victims if claim.bytes >= SMALL_BYTES], self._refusal)

    def _missing_bytes(self) -> int:
        """Return by how much the budget is overdrawn, which is negative if there is room."""
        if self.spillable_bytes <= self.spill_above_bytes:
            return self.spillable_bytes + self.pinned_bytes - self.working_bytes
        return self.spill_above_bytes + self._stuck_bytes() + self.pinned_bytes - self.working_bytes

    def _stuck_bytes(self) -> int:
        slack_bytes = self.working_bytes // SPILL_SLACK_DIVISOR
        return max(0, self.spillable_bytes - self.spill_above_bytes - slack_bytes)

    def _usage(self) -> defaultdict[Owner, Counter[str]]:
        """Return the memory that each owner holds, and that will not spill."""
        is_stuck = self._stuck_bytes() > 0
        usage = defaultdict[Owner, Counter[str]](Counter)
        for reservation in list(self.reservations):  # A finalizer may close one meanwhile.
            if size := reservation.pinned_bytes + reservation.spillable_bytes * is_stuck:
                usage[reservation.owner][reservation.kind] += size
        return usage

    def _displace(self, victims: list[Claim], error_for: Callable[[Claim], TxndbError]) -> None:
        for claim in victims:
            assert claim.holder is not None
            self.refusals += 1
            claim.holder.give_way(error_for(claim), claim.held)

    def _refusal(self, claim: Claim) -> TxndbError:
        return sql_error(
            SqlState.OUT_OF_MEMORY,
            "out of memory",
            detail=f"{claim.bytes} bytes cannot be moved to disk. "
            f"The node has {self.working_bytes} bytes for all statements and transactions.",
            hint="Use smaller values, or start the node with more --memory.",
        )

    def make_scratch_room(self, owner: Owner) -> bool:
        """Make a larger holder than `owner` give up its scratch space. Return whether any is about to become free."""
        claims = self._scratch_claims()
        verdict = judge(claims.values(), 1, claims.get(owner))
        self._displace(verdict.victims, _scratch_refusal)
        return verdict.missing_bytes <= 0

    def relieve_disk(self, missing_bytes: int) -> None:
        """Make the largest holders of scratch space give way, if that frees the space that stored data needs."""
        if 0 < missing_bytes <= self.scratch_bytes.total():
            self._displace(judge(self._scratch_claims().values(), missing_bytes).victims, _scratch_refusal)

    def _scratch_claims(self) -> dict[Owner, Claim]:
        usage = {owner: {SCRATCH: size} for owner, size in self.scratch_bytes.copy().items()}
        return claims_of(usage, self.holders)


def _scratch_refusal(claim: Claim) -> TxndbError:
    return DiskFullError(
        "no disk space is left for temporary files", detail=f"The session uses {claim.bytes} bytes of them."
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
        if growth > 0 and budget.spillable_bytes + budget.pinned_bytes > budget.spill_above_bytes:
            budget.evict_for(0)
        if self.kind in _LASTING_KINDS:
            if size > budget.write_buffer_bytes:
                return True
        elif size > budget.statement_bytes or (
            size >= SMALL_BYTES and budget.bytes_by_kind[self.kind] > budget.query_bytes
        ):
            return True
        return size >= SMALL_BYTES and budget.bytes > budget.spill_above_bytes

    def pin(self, size: int, *, may_refuse: bool = True) -> None:
        """Set the size of the memory that cannot spill. Growth may raise 53200, which leaves the size as it was.

        Without `may_refuse`, a shortage is left to the next request or to `MemoryBudget.relieve`.
        """
        growth = size - self.pinned_bytes
        if growth > 0 and may_refuse:
            self.budget.admit(self.owner, growth)
        self.pinned_bytes += growth  # A finalizer may have released a part meanwhile.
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
