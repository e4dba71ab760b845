"""The key-value API that SQL speaks, implemented by `txndb.txn.coordinator` (and by test fakes).

Keys are MVCC user keys (`txndb.encoding.keys`), values are opaque bytes. A scan's `program` is an opaque, deterministic
filter over a pair's value, evaluated where the rows are: the node compiles it with the `ProgramCompiler` it was given.

Errors: `RetryError` (40001) when the attempt lost, `UnavailableError`, `LockTimeoutError`, `SnapshotTooOldError`,
`LimitError`, `OutcomeUnknownError` (only from `commit`).
"""

from __future__ import annotations

import enum
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractContextManager
from typing import NamedTuple, Protocol

from txndb.ids import Timestamp
from txndb.limits import NodeLimits
from txndb.storage.history import Period
from txndb.storage.mvcc import ScanReducer

KeyValue = tuple[bytes, bytes]
Predicate = Callable[[bytes], bool]
ProgramCompiler = Callable[[bytes], Predicate | ScanReducer]
"""Compiles a scan's `program` bytes into a predicate over an encoded value, or into what answers a page of them by
something else; caches inside."""


class Lock(enum.IntEnum):
    """What a read locks, from the weakest to the strongest. Snapshots never lock; a `Txn` locks SHARED at least."""

    NONE = 0
    KEY_SHARE = 1
    """The row's tie is locked shared (`lockitems.tie_of`), as by FOR KEY SHARE. A `Txn` reads it as SHARED."""
    SHARED = 2
    EXCLUSIVE = 3
    UPDATE = 4
    """The row and its tie are locked exclusively, as by FOR UPDATE and DELETE."""


class LockMark(NamedTuple):
    """How many locks of each kind a transaction had taken at a savepoint."""

    exclusive: int = 0
    shared: int = 0
    spans: int = 0


class Claim(enum.IntEnum):
    """What became of a row that one would like to have."""

    TAKEN = 0
    """Another transaction has it."""
    CHANGED = 1
    """Locked, and not what it was."""
    OWN = 2
    """Locked, and as it was."""


class ReadView(Protocol):
    """What can be read from, by a snapshot or inside a read-write transaction (own writes overlaid)."""

    async def get(self, keys: Sequence[bytes], lock: Lock = Lock.SHARED) -> list[bytes | None]:
        """Values at `keys`, in their order; a snapshot ignores `lock`."""

    def scan(
        self,
        start: bytes,
        end: bytes,
        *,
        lock: Lock = Lock.SHARED,
        limit: int = 0,
        reverse: bool = False,
        program: bytes = b"",
    ) -> AsyncIterator[list[KeyValue]]:
        """Pairs in [start, end) that pass `program`, in key order (descending with `reverse`), in batches; at most
        `limit` pairs in all when it is not 0. In a transaction the whole span read is locked SHARED, and with
        an exclusive `lock` each returned key is locked in that mode as well (rule K2).

        A program that digests gives one pair a page, with an empty key; it has no `limit`, and goes forward."""

    def can_push_down(self, start: bytes, end: bytes) -> bool:
        """Whether a program that digests may run over [start, end): all members must know such programs, and the own
        writes, which no leaseholder knows, must lie elsewhere."""


class Snapshot(ReadView, Protocol):
    """A read-only transaction at one timestamp: no locks, no commit."""

    @property
    def timestamp(self) -> Timestamp | None:
        """The snapshot's timestamp; None until the first read fixed it."""

    def history(self, start: bytes, end: bytes, period: Period) -> AsyncIterator[bytes]:
        """The versions of [start, end) up to the snapshot, in pages: lists of `Version` as msgpack. From cluster
        version 3 on."""


class Validity(Protocol):
    """When a transaction may commit; the end may move while it runs (rule D3)."""

    @property
    def not_before(self) -> Timestamp:
        """Its timestamp is not below this one."""

    @property
    def not_after(self) -> Timestamp:
        """Nor above this one."""


class Txn(ReadView, Protocol):
    """One attempt of a read-write transaction. Writes are buffered here until `commit`."""

    lock_wait_us: int
    """A request for locks waits this long, then fails with `LockTimeoutError` (55P03); 0: no bound."""
    patient: bool
    """READ COMMITTED: it waits for others of its kind and wounds none of them. Not set after a request."""
    asking: int
    """The number of its request for locks that is not answered yet; 0: none."""
    newest_locked: Timestamp
    """The newest version that `get` and `claim` have found."""

    @property
    def attempt(self) -> bytes:
        """What lock tables know it by."""

    @property
    def sealed(self) -> bool:
        """Whether what decides was sent: from then on only the recorded outcome counts (rule M7)."""

    @property
    def start(self) -> Timestamp:
        """The attempt's start timestamp (now(), CURRENT_TIMESTAMP)."""

    @property
    def age(self) -> tuple[Timestamp, bytes]:
        """(first start timestamp, id): kept over retries, orders wound-wait (rule K3)."""

    @property
    def newest(self) -> Timestamp:
        """The newest version read or overwritten: it will commit above it (rule T5)."""

    def put(self, key: bytes, value: bytes) -> None:
        """Buffer a write. The key need not be locked before; `commit` locks what is not (rule K2)."""

    def delete(self, key: bytes) -> None:
        """Buffer a deletion."""

    def glance(self, *, at_once: bool = False) -> Snapshot:
        """A view of the present that locks nothing: as of its first read, or `at_once`, which the commit follows."""

    def follow(self, seen: Timestamp) -> None:
        """Commit above this time: something was decided by what a glance saw then."""

    async def claim(self, keys: Sequence[bytes], lock: Lock, since: Timestamp) -> list[Claim]:
        """Lock those keys on which no running transaction has a conflicting lock, and tell for each whether it has
        changed since a glance at that time."""

    def without_waiting(self) -> AbstractContextManager[None]:
        """A context in which requests fail with 55P03 instead of waiting for a running transaction or wounding it."""

    async def lock(self, keys: Sequence[bytes]) -> None:
        """Lock keys EXCLUSIVE without reading them."""

    async def lock_span(self, start: bytes, end: bytes) -> None:
        """Lock [start, end) EXCLUSIVE without reading it; from cluster version 2 on."""

    async def own(self, start: bytes, end: bytes) -> bool:
        """Prepare to write in [start, end) with `ingest`; False where some members cannot do that."""

    async def ingest(self, writes: Sequence[tuple[bytes, bytes | None]]) -> None:
        """Write at once, for good, in spans that are owned and that nobody else reads yet: a rollback leaves it there,
        for whoever collects garbage."""

    def savepoint(self) -> int:
        """A mark in the write buffer."""

    def rollback_to(self, savepoint: int) -> None:
        """Undo buffered writes after the mark; locks are kept (rule K2). `RetryError` if the attempt is known to have
        lost one (rule K7)."""

    def lock_mark(self) -> LockMark:
        """A mark among its locks."""

    async def loosen(self, mark: LockMark) -> None:
        """After `rollback_to`: keys locked EXCLUSIVE since the mark stay SHARED, as they were read (K7). A patient
        transaction releases every lock that it has taken since (K2)."""

    def commit_within(self, validity: Validity) -> None:
        """Require that the commit timestamp lies within these bounds (rule D1). They are looked at when it is final: a
        commit may last long."""

    async def check(self) -> None:
        """Raise `RetryError` if any lock was lost: to be awaited before a non-40001 error is sent (rule K4)."""

    async def commit(self) -> Timestamp:
        """Commit; returns c (0 if nothing was written). After an error other than `OutcomeUnknownError` nothing of it
        happened."""

    async def rollback(self) -> None:
        """Drop the attempt and its locks. Never raises for a lost connection; idempotent."""


class KV(Protocol):
    """A node's door to the key space."""

    @property
    def limits(self) -> NodeLimits:
        """The node's bounds on transactions."""

    @property
    def version_in_use(self) -> int:
        """The cluster's version: what all members' programs understand."""

    def begin(self, age: tuple[Timestamp, bytes] | None = None) -> Txn:
        """Start an attempt; `age` is given when a transaction is replayed."""

    def snapshot(self, at: Timestamp | None = None) -> Snapshot:
        """A lock-free view: at `at` (AS OF SYSTEM TIME), else at a fresh timestamp with every earlier commit."""
