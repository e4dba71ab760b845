"""The key-value API that SQL uses, implemented by `txndb.txn.coordinator` and `txndb.txn.snapshots`.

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
from txndb.limits import DEADLOCK_TIMEOUT_US, NodeLimits
from txndb.ranges.api import WaitPolicy
from txndb.ranges.lockitems import existence_key_of as existence_key_of
from txndb.storage.history import Period
from txndb.storage.mvcc import ScanReducer
from txndb.versions import Since

KeyValue = tuple[bytes, bytes]
Span = tuple[bytes, bytes]
SpanBatch = tuple[list[int], list[KeyValue]]
"""Pairs, and for each the number of its span."""
Predicate = Callable[[bytes], bool]
ProgramCompiler = Callable[[bytes], Predicate | ScanReducer]
"""Compiles a scan's `program` into a predicate over an encoded value, or into a reducer of pages. It has a cache."""


class Lock(enum.IntEnum):
    """The lock modes of a read, from the weakest to the strongest. Snapshots never lock; a `Txn` locks SHARED at
    least."""

    NONE = 0
    KEY_SHARE = 1
    """The row's existence key is locked shared (`lockitems.existence_key_of`), as by FOR KEY SHARE. A `Txn` reads it as
    SHARED."""
    SHARED = 2
    EXCLUSIVE = 3
    UPDATE = 4
    """The row and its existence key are locked exclusively, as by FOR UPDATE and DELETE."""


class ScanOptions(NamedTuple):
    """The arguments of `ReadView.scan` that all spans share."""

    lock: Lock = Lock.NONE
    limit: int = 0
    reverse: bool = False
    program: bytes = b""


class LockMark(NamedTuple):
    """How many locks of each kind a transaction had taken at a savepoint."""

    exclusive: int = 0
    shared: int = 0
    spans: int = 0


class LockWaits:
    """How an attempt's lock requests wait, and which of them is waiting now."""

    grace_us = DEADLOCK_TIMEOUT_US
    """How long a request waits for a younger holder before it wounds it, unless they are deadlocked (rule K9)."""
    no_wound = False
    """READ COMMITTED sets this before its first request, to wait for other such transactions and not wound them."""
    policy = WaitPolicy.BLOCK
    request_count = 0
    pending_request = 0
    """The number of the unanswered lock request, or 0 if there is none."""
    pending_key = b""
    """The key by which that request was routed."""

    def __init__(self, timeout_us: int) -> None:
        self.timeout_us = timeout_us
        """How long a request waits before it fails with 55P03, or 0 for no limit."""


class Claim(enum.IntEnum):
    """The result of trying to lock a row without waiting (SKIP LOCKED)."""

    TAKEN = 0
    """Another transaction has locked the row."""
    CHANGED = 1
    """The row is locked now, but has changed since it was read."""
    OWN = 2
    """The row is locked now, and is unchanged."""


class ReadView(Protocol):
    """The read interface of a snapshot, and of a read-write transaction, which sees its own writes."""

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

        A program that reduces rows yields one pair per page, with an empty key. It scans forward, without a `limit`."""

    def scan_spans(self, spans: Sequence[Span], options: ScanOptions) -> AsyncIterator[SpanBatch]:
        """Like a `scan` of each span in turn, with few requests. The limit applies to each span. A transaction may lock
        spans before their pairs are consumed."""

    def can_push_down(self, start: bytes, end: bytes, since: int = Since.PUSHDOWN) -> bool:
        """Whether a program that reduces rows may run over [start, end). All members must know cluster version `since`,
        and the transaction's buffered writes, which no leaseholder knows, must lie elsewhere."""

    def snapshot_of(self, start: bytes, end: bytes) -> Timestamp | None:
        """Return the timestamp as of which the view shows [start, end), or None if reading it takes locks or would show
        the transaction's own writes (rule V4)."""


class Snapshot(ReadView, Protocol):
    """A read-only transaction at one timestamp: no locks, no commit."""

    def fix(self) -> Timestamp:
        """Return the timestamp, choosing it now if no read has."""

    @property
    def timestamp(self) -> Timestamp | None:
        """The snapshot's timestamp; None until the first read fixed it."""

    def history(self, start: bytes, end: bytes, period: Period) -> AsyncIterator[bytes]:
        """The versions of [start, end) up to the snapshot, in pages: lists of `Version` as msgpack. From cluster
        version 3 on."""


class UnlockedView(Snapshot, Protocol):
    """A snapshot with a transaction's own writes overlaid."""

    savepoint: int | None
    """If this is set, the view hides the writes since that savepoint, which must be open."""


class Validity(Protocol):
    """The interval in which a transaction may commit. Its end may move while the transaction runs (rule D3)."""

    @property
    def not_before(self) -> Timestamp:
        """The lowest permitted commit timestamp."""

    @property
    def not_after(self) -> Timestamp:
        """The highest permitted commit timestamp."""


class Txn(ReadView, Protocol):
    """One attempt of a read-write transaction. Writes are buffered here until `commit`."""

    waits: LockWaits
    is_batch: bool
    """Whether it runs independent statements of several sessions. Splitting by load takes that into account."""
    is_retry: bool
    """Whether it has inherited the age of an earlier attempt."""
    newest_locked: Timestamp
    """The newest version that `get` and `claim` have found since the caller last reset this."""
    writes: dict[bytes, bytes | None]
    """The write buffer, in which None deletes a key. Only `put` and `delete` may change it."""

    @property
    def no_wound(self) -> bool:
        """Whether the attempt waits for locks as READ COMMITTED does (`LockWaits.no_wound`)."""

    @property
    def attempt_id(self) -> bytes:
        """The id by which lock tables know the attempt."""

    @property
    def sealed(self) -> bool:
        """Whether the 1PC or the decision was sent. From then on, only the recorded outcome counts (rule M7)."""

    @property
    def start(self) -> Timestamp:
        """The attempt's start timestamp (now(), CURRENT_TIMESTAMP)."""

    @property
    def age(self) -> tuple[Timestamp, bytes]:
        """The transaction's priority for wound-wait: the start timestamp and id of its first attempt (rule K3)."""

    @property
    def newest(self) -> Timestamp:
        """The newest version that the attempt has read or overwritten. It will commit above that (rule T5)."""

    def put(self, key: bytes, value: bytes) -> None:
        """Buffer a write. The key need not be locked before; `commit` locks what is not (rule K2)."""

    def delete(self, key: bytes) -> None:
        """Buffer a deletion."""

    def unlocked_view(self, *, at_once: bool = False) -> UnlockedView:
        """Return a view of current data that takes no locks. Its timestamp is fixed by its first read or, with
        `at_once`, immediately, and then the commit is ordered after it."""

    def follow(self, seen: Timestamp) -> None:
        """Make the attempt commit above `seen`, the timestamp of an unlocked read on which it depends."""

    async def claim(self, keys: Sequence[bytes], lock: Lock, since: Timestamp) -> list[Claim]:
        """Lock the keys on which no running transaction has a conflicting lock, and report for each whether it has
        changed since an unlocked read at `since`."""

    async def get_free(self, keys: Sequence[bytes], lock: Lock) -> dict[bytes, bytes | None]:
        """Lock those keys on which no running transaction has a conflicting lock, and return their stored values. This
        ignores the write buffer, and needs cluster version 4."""

    def expect_absent(self, keys: Sequence[bytes]) -> None:
        """Commit only if these keys have no stored value. `commit` locks them EXCLUSIVE and checks that, and raises
        `KeyExistsError` otherwise."""

    def nowait_scope(self) -> AbstractContextManager[None]:
        """A context in which requests fail with 55P03 instead of waiting for a running transaction or wounding it."""

    async def lock(self, keys: Sequence[bytes]) -> None:
        """Lock keys EXCLUSIVE without reading them."""

    async def try_lock(self, keys: Sequence[bytes]) -> bool:
        """Like `lock`, but return False instead of waiting for a running transaction."""

    async def lock_span(self, start: bytes, end: bytes) -> None:
        """Lock [start, end) EXCLUSIVE without reading it; from cluster version 2 on."""

    async def prepare_ingest(self, start: bytes, end: bytes) -> bool:
        """Prepare to write in [start, end) with `ingest`. Returns False if some members do not support that."""

    async def ingest(self, writes: Sequence[tuple[bytes, bytes | None]], at: Timestamp | None = None) -> None:
        """Write immediately and permanently, in spans that were prepared for it and that no other transaction reads
        yet. A rollback leaves the data for garbage collection. The versions get the timestamp `at`, or a new one."""

    def savepoint(self) -> int:
        """Open a savepoint in the write buffer, which keeps overwritten values until it is released."""

    def release_savepoint(self, savepoint: int) -> None:
        """End a savepoint and all later ones, and keep their writes."""

    def rollback_to(self, savepoint: int) -> None:
        """Undo the buffered writes since a savepoint, and keep the locks (rule K2). Raise `RetryError` if the attempt
        is known to have lost a lock (rule K7).
        """

    def lock_mark(self) -> LockMark:
        """Return the current position in the transaction's sequence of locks, for a later `downgrade_locks`."""

    async def downgrade_locks(self, mark: LockMark) -> None:
        """After `rollback_to`, downgrade keys locked EXCLUSIVE since the mark to SHARED, as they were read (K7). At
        READ COMMITTED, release every lock taken since the mark (K2)."""

    def commit_within(self, validity: Validity) -> None:
        """Require that the commit timestamp lies within these bounds (rule D1). They are checked when it is final, as a
        commit may last long."""

    async def check(self) -> None:
        """Raise `RetryError` if any lock was lost. Call this before sending the client any error other than 40001,
        which an inconsistent read might have caused (rule K4).
        """

    async def commit(self) -> Timestamp:
        """Commit, and return the commit timestamp, or 0 if nothing was written. After any error but
        `OutcomeUnknownError`, the attempt has had no effect."""

    async def rollback(self) -> None:
        """Drop the attempt and its locks. Never raises for a lost connection; idempotent."""

    async def released(self, timeout_s: float) -> None:
        """After the attempt has ended, wait at most this long until its locks are released in the background."""


class KV(Protocol):
    """A node's interface to the key space."""

    @property
    def limits(self) -> NodeLimits:
        """The node's limits on transactions."""

    @property
    def version_in_use(self) -> int:
        """The cluster version, which all members understand."""

    def range_id_of(self, key: bytes) -> int:
        """Return the id of the range that probably holds a key, or 0 if none is known."""

    def begin(self, age: tuple[Timestamp, bytes] | None = None) -> Txn:
        """Start an attempt; `age` is given when a transaction is retried."""

    def snapshot(self, at: Timestamp | None = None) -> Snapshot:
        """A lock-free view: at `at` (AS OF SYSTEM TIME), else at a fresh timestamp with every earlier commit."""
