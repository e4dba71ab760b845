"""The requests that gateways send to a range's leaseholder, and its responses. These structs travel between nodes.

Every request names the spans and keys that it touches. If any lie outside the range, the leaseholder does nothing and
answers `Moved` with its current descriptor (rule R3).

An *attempt* is one try of a transaction, and its *token* identifies its entry in the range's lock table. Its *anchor*
is the written key whose range records whether it committed.

Requests are idempotent, so an unanswered one is sent again. A repeated read finds its locks by the token, and a
repeated commit first looks up the recorded outcome (rule C2).

Fields that hold an enum's value are declared as `int`, so that a message with an unknown value still decodes. Compare
them with `==`, not with `is`.
"""

from __future__ import annotations

import builtins
from bisect import bisect_right
from enum import IntEnum
from operator import itemgetter
from typing import Annotated, Final

import msgspec

from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.ids import AttemptId, NodeId, RangeId, ReplicaId, Timestamp
from txndb.ranges.descriptor import RangeDescriptor
from txndb.resources.limits import ANSWER_BYTES_MAX, FUTURE_US_MAX
from txndb.storage.changes import Change, Resume
from txndb.storage.extents.sizes import CountedSpan
from txndb.storage.history import Period

Span = tuple[bytes, bytes | None]
"""(start, end), or (key, None) for a point."""

Write = tuple[bytes, bytes | None]
"""(key, value), or (key, None) for a deletion."""

key_of: Final = itemgetter(0)
"""Returns the key of a `Write`, or the first key of a `Span`."""


class OutcomeStatus(IntEnum):
    """Whether an attempt (one try of a transaction) committed or aborted."""

    COMMITTED = 1
    ABORTED = 2
    UNKNOWN_TOO_OLD = 3
    """The attempt is so old that its outcome record may have been deleted."""


class WaitPolicy(IntEnum):
    """The behavior of a request whose locks conflict with a running transaction."""

    BLOCK = 0
    """Wait for the transaction, or wound it."""
    NOWAIT = 1
    """Fail with 55P03."""
    SKIP_LOCKED = 2
    """Leave the locked keys out. Only a `Get` can do so."""


class YieldPolicy(IntEnum):
    """When a transaction releases its locks and continues as a snapshot (rule K10)."""

    NEVER = 0
    INSTEAD_OF_WOUND = 1
    AFTER_DELAY = 2
    """It yields instead of being wounded, and also some time after it has first obstructed a request."""


class TxnMeta(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Identifies the transaction that sends a request.

    `attempt` is the id of its current try. `age_ts` and `age_id` are its wound-wait priority, which retries keep.
    `gateway` and `incarnation` name the node that coordinates it, and which start of that node's process.
    """

    attempt: AttemptId
    age_ts: Timestamp
    age_id: bytes
    gateway: NodeId
    incarnation: int


class Probe(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A message that follows lock waits from range to range to find a deadlock (rule K9).

    Transaction `origin` waits for the younger `holder`, which in turn waits, directly or indirectly, for `target`.
    `seen` lists the attempts that have already received the probe. A probe has no response.
    """

    origin: TxnMeta
    holder: AttemptId
    target: TxnMeta
    seen: tuple[AttemptId, ...]


# -- requests ----------------------------------------------------------------------------------------------


class Get(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Lock `keys` in `mode` (1 shared, 2 exclusive) and read their newest values."""

    txn: TxnMeta
    token: bytes
    keys: list[bytes]
    mode: int
    want_values: bool = True
    wait_us: int = 0
    """The longest wait for the locks, or 0 for no limit."""
    no_wound: bool = False
    """Set under READ COMMITTED. The request waits for lock holders that also set this flag, even younger ones, instead
    of wounding (aborting) them.
    """
    wait_policy: int = WaitPolicy.BLOCK
    grace_us: int = 0
    """How long the request waits for younger holders before it wounds them, unless there is a deadlock (rule K9).
    """
    escalate: bool = False
    """Asks for one span lock from the lowest to the highest key, if that span is free (rule W2).
    """
    yield_policy: int = YieldPolicy.NEVER
    at: Timestamp = Timestamp(0)
    """If this is set, the keys are locked only if the first has a value at this snapshot that passes `program`.
    Otherwise the answer is that of a `SnapshotGet`, without a token.
    """
    program: bytes = b""
    statement_id: int = 0
    """Identifies the statement in reports of lock waits (`txndb.ranges.contention`)."""


class Scan(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Lock [start, end) shared, and read the newest versions. Mode 2 also locks the matching rows exclusively."""

    txn: TxnMeta
    token: bytes
    start: bytes
    end: bytes
    mode: int
    limit: int
    reverse: bool
    program: bytes
    wait_us: int = 0
    no_wound: bool = False
    allow_optimistic: bool = False
    """Lets the scan avoid waiting for an older transaction that writes in the scanned span, by locking only the
    matching rows and not the whole span. The gateway must then check the result by scanning again at the commit
    timestamp.
    """
    wait_policy: int = WaitPolicy.BLOCK
    more: tuple[tuple[bytes, bytes], ...] = ()
    """Further spans, which are scanned in the same way while the response has room."""
    grace_us: int = 0
    escalate: bool = False
    """Asks for an exclusive lock on the span of a page with many rows, instead of on each row, if that span is free
    (rule W2).
    """
    yield_policy: int = YieldPolicy.NEVER
    statement_id: int = 0
    keeps_place: bool = False
    """Whether younger no-wound requests queue behind this one, so that a migration does not starve (rule Y6).
    """


class SnapshotGet(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """Read points as of `at`, without locks."""

    at: Timestamp
    keys: list[bytes]


class SnapshotScan(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """Read [start, end) as of `at`, without locks."""

    at: Timestamp
    start: bytes
    end: bytes
    limit: int
    reverse: bool
    program: bytes
    committing_attempt: bytes = b""
    """Set if a committing transaction repeats a scan to validate it: the id of its attempt, so that the scan does not
    wait for that transaction's own writes.
    """
    period: Period | None = None
    """If set, the scan returns the versions in this period instead of rows."""
    more: tuple[tuple[bytes, bytes], ...] = ()
    """Further spans, which are scanned in the same way while the response has room."""


def bounding_span(request: Scan | SnapshotScan) -> tuple[bytes, bytes]:
    """Return the smallest span that contains all spans of a scan."""
    if not request.more:
        return request.start, request.end
    starts, ends = zip(*request.more, strict=True)
    return min(request.start, *starts), max(request.end, *ends)


class OnePhase(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """Commit a transaction whose locks all lie in this range (rule M2). `locks` lists everything that it read."""

    txn: TxnMeta
    token: bytes
    locks: list[Span]
    writes: list[Write]
    anchor: bytes
    candidate: Timestamp
    not_before: Timestamp
    not_after: Timestamp
    unlocked: list[bytes] = []
    """The written keys that are not locked yet. Unless they can be locked at once, the answer is `Declined`."""
    absent: list[bytes] = []
    """The written keys that must have no stored value. Otherwise the answer is `Declined`."""
    is_batch: bool = False
    """Whether the transaction is a batch of independent autocommit statements, which the gateway would regroup by range
    after a split.
    """


class Prepare(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """The first phase of two-phase commit: store a transaction's writes to this range durably, but not visibly.

    The leaseholder also chooses their *bound*, the lowest timestamp at which they may commit (rule M3).
    """

    txn: TxnMeta
    token: bytes
    locks: list[Span]
    """Further locks that the attempt must hold. A parallel commit lists those on the existence keys of its writes,
    which its prepare record then carries (rule M8).
    """
    writes: list[Write]
    anchor: bytes
    candidate: Timestamp
    staged: bool = False
    """Whether this is one of several prepares into which a large transaction's writes are divided.

    Such a prepare chooses no lower bound for the commit timestamp. `FixBound` does so after the last one, so that
    readers need not wait until then.
    """
    unlocked: list[bytes] = []
    """The written keys that are not locked yet, as in `OnePhase`."""
    absent: list[bytes] = []
    parallel: bool = False
    """Whether this is a parallel commit, which counts as committed once all its prepares are applied (rule M8)."""
    not_after: Timestamp = Timestamp(0)
    """In a parallel commit, the highest commit timestamp that the gateway's catalog lease allows. The prepare fails if
    it needs a higher one (rule D1).
    """
    listed_keys: list[bytes] = []
    """Every key that a parallel commit writes, in any range. Only the prepare sent to the anchor key's
    range has them.
    """


class Validate(msgspec.Struct, frozen=True, array_like=True, tag=7):
    """Check at commit that a transaction still holds its read `locks`, and make later writers commit above `at`.

    `at` is the final commit timestamp, to which the range's `read_ts` is raised (rule M4). If `at` is 0, only the locks
    are checked, which a gateway does before it reports an error that depends on its reads (rule K4).
    """

    txn: TxnMeta
    token: bytes
    locks: list[Span]
    at: Timestamp


class Decide(msgspec.Struct, frozen=True, array_like=True, tag=8):
    """Record that a prepared transaction committed at `at`. This is the commit point of two-phase commit (rule M5).

    It goes to the range of the `anchor` key, which stores the outcome. `participants` holds the keys by which the other
    written ranges are found.
    """

    txn: TxnMeta
    anchor: bytes
    at: Timestamp
    participants: list[bytes]
    is_from_gateway: bool = False
    """Whether the attempt's own commit sends this. Recovery must first recall the attempt's locks (rule Y2)."""


class Resolve(msgspec.Struct, frozen=True, array_like=True, tag=9):
    """Commit the prepared writes on `keys` at `at`, or drop them if `at` is 0. Answered by `Resolved`."""

    attempt: AttemptId
    at: Timestamp
    keys: list[bytes]
    is_from_gateway: bool = False


class Recover(msgspec.Struct, frozen=True, array_like=True, tag=10):
    """Return whether a transaction attempt committed, first recording ABORTED if it has no outcome yet (rule M7)."""

    attempt: AttemptId
    anchor: bytes
    force: bool = False
    """Abort even a parallel commit, instead of answering `Undecided` (rule M8).

    This is safe after a `Fence` has shown that one of its prepares can never succeed, or if the transaction's own
    gateway asks before it has answered its client.
    """
    is_from_gateway: bool = False


class Forget(msgspec.Struct, frozen=True, array_like=True, tag=11):
    """Remove the list of participants from a COMMITTED record, once all have made their writes visible (rule M5)."""

    attempt: AttemptId
    anchor: bytes


class Release(msgspec.Struct, frozen=True, array_like=True, tag=12):
    """Release the locks of an attempt that ended without proposing a commit. `key` only selects the range."""

    txn: TxnMeta
    token: bytes
    key: bytes


class SplitAt(msgspec.Struct, frozen=True, array_like=True, tag=13):
    """Split the range at `key`, giving the right half the id `right_id`. Does nothing if a range already
    starts there.
    """

    key: bytes
    right_id: Annotated[RangeId, msgspec.Meta(gt=0)]
    mergeable: bool = False
    """The halves may be merged again."""


class Describe(msgspec.Struct, frozen=True, array_like=True, tag=14):
    """Get the authoritative descriptor of the range that holds `key`, and its size."""

    key: bytes
    measure: bool = True
    """Whether to measure the size from the stored data, which takes milliseconds. If not, the size may be too low."""
    count_until: bytes = b""
    """If set, the answer counts the rows from `key` to below this key."""
    divides: bool = False
    """Whether the answer divides a large range into pieces."""


class TransferLease(msgspec.Struct, frozen=True, array_like=True, tag=15):
    """Hand leadership to a node's replica (best effort)."""

    key: bytes
    target: NodeId


class LockSpan(msgspec.Struct, frozen=True, array_like=True, tag=17):
    """Lock all of [start, end) exclusively. Answered by an empty `Values`."""

    txn: TxnMeta
    token: bytes
    start: bytes
    end: bytes
    wait_us: int = 0
    wait_policy: int = WaitPolicy.BLOCK
    grace_us: int = 0
    statement_id: int = 0
    no_wound: bool = False
    """As in `Get`, but the request always keeps its place (see `Scan`)."""


class FixBound(msgspec.Struct, frozen=True, array_like=True, tag=19):
    """Choose the lowest possible commit timestamp for a large transaction, after its last staged `Prepare` (rule M3).

    It applies to all writes that the transaction has prepared in the range of `key`.
    """

    txn: TxnMeta
    key: bytes
    anchor: bytes
    candidate: Timestamp


class DowngradeLocks(msgspec.Struct, frozen=True, array_like=True, tag=20):
    """Make the exclusive locks on the keys `shared` shared, and release the locks on the keys `freed`.

    `number` increases with each such request of a transaction attempt, so that a delayed duplicate is ignored.
    """

    txn: TxnMeta
    token: bytes
    number: int
    shared: list[bytes]
    freed: list[bytes]
    spans: list[tuple[bytes, bytes, int]] = []
    """The span locks to release, as (start, end, mode)."""
    sweeps: bool = False
    """Whether `spans` applies to every lock within them, whatever request took it: an exclusive span makes them shared,
    and a shared span releases the shared ones (rule K14).
    """


class SetMergeable(msgspec.Struct, frozen=True, array_like=True, tag=21):
    """Set whether the range that begins at `key` may be merged into its left neighbor."""

    key: bytes
    mergeable: bool


class Freeze(msgspec.Struct, frozen=True, array_like=True, tag=22):
    """Ask a range to stop serving, so that it can be merged into its neighbor `left` (G14).

    The response `Moved` means that it cannot do so at the moment.
    """

    left: RangeDescriptor


class Merge(msgspec.Struct, frozen=True, array_like=True, tag=23):
    """Merge the frozen range `right` into `left`, or cancel the merge if `right` is None.

    Either way the descriptor generation of `left` increases, which tells the frozen range that the merge is settled.
    """

    left: RangeDescriptor
    right: RangeDescriptor | None


class Close(msgspec.Struct, frozen=True, array_like=True, tag=24):
    """Ask the range that holds `key` to keep advancing its closed timestamp for a while, for follower reads (G15)."""

    key: bytes


class TransferLocks(msgspec.Struct, frozen=True, array_like=True, tag=25):
    """When `attempt` ends, pass its locks and its lock-table token to `successor`, the transaction's next attempt.

    The locks lie in [start, end), which the range must contain.
    """

    attempt: AttemptId
    token: bytes
    start: bytes
    end: bytes
    successor: TxnMeta


class Fence(msgspec.Struct, frozen=True, array_like=True, tag=26):
    """Check that a parallel commit has prepared all these keys, and answer `Prepared` if so. Otherwise prevent the
    missing prepare from ever succeeding, and answer `Fenced` (rule M8).
    """

    attempt: AttemptId
    keys: list[bytes]


class ForgetMany(msgspec.Struct, frozen=True, array_like=True, tag=27):
    """Several `Forget` requests in one. Attempts whose outcome is recorded in another range are ignored."""

    attempts: list[AttemptId]


class Settlement(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One follow-up action for a parallel commit that has committed at `at`.

    With `participants`, it records the outcome as `Decide` does. Without, it makes the prepared writes visible as
    `Resolve` does.
    """

    attempt: AttemptId
    at: Timestamp
    participants: list[bytes]


class Settle(msgspec.Struct, frozen=True, array_like=True, tag=28):
    """Decide or resolve many parallel commits in one log entry.

    Any that cannot be handled at once are skipped, and are left to separate `Decide` and `Resolve` requests.
    """

    settlements: list[Settlement]


class ReadIndex(msgspec.Struct, frozen=True, array_like=True, tag=29):
    """Ask which log index a replica must have applied to read [start, end) at `at` from its own data (rule V3).

    The leaseholder first waits for committing writers, as it would for a snapshot read.
    """

    at: Timestamp
    start: bytes
    end: bytes


class ReadChanges(msgspec.Struct, frozen=True, array_like=True, tag=41):
    """Read one page of the row changes above `since` and up to `at`, in sorted spans that each lie in one index.

    This is a snapshot read at `at`, so no further change can appear at or below it (rule X2). Versions of the first key
    above `first_at` are skipped.
    """

    at: Timestamp
    since: Timestamp
    spans: list[tuple[bytes, bytes]]
    first_at: int


class FindInDoubt(msgspec.Struct, frozen=True, array_like=True, tag=30):
    """Ask the range of `key` for the prepared attempts whose outcome depends on the keys of a lost range (rule G13)."""

    key: bytes
    lost_start: bytes
    lost_end: bytes


class Escalate(msgspec.Struct, frozen=True, array_like=True, tag=31):
    """Replace the transaction's locks of `mode` in [start, end) by covering spans, without waiting (rule W2)."""

    txn: TxnMeta
    token: bytes
    start: bytes
    end: bytes
    mode: int


class LockVacant(Get, frozen=True, array_like=True, tag=45):
    """Lock the existence keys `keys` in order, without waiting (rule K17).

    It stops at the first whose lock is not free, or whose row has a value or a lock. That key and the later ones are
    answered as `skipped`.
    """

    number: int = 0
    """Continues the numbers of `DowngradeLocks`. A delayed duplicate takes no new lock."""


class Prefetch(msgspec.Struct, frozen=True, array_like=True, tag=40):
    """Lock `keys` exclusively and read them, and lock `existence_keys` shared (rule K12).

    If a lock is not free, nothing is locked, and the answer is `Declined`.
    """

    txn: TxnMeta
    token: bytes
    keys: list[bytes]
    existence_keys: list[bytes]
    no_wound: bool
    statement_id: int = 0


class Withdraw(msgspec.Struct, frozen=True, array_like=True, tag=42):
    """End the waits of an attempt's lock requests in the range that contains [start, end) (rule K14).

    The answer is `Values` with the token of the attempt's entry, if it has one.
    """

    attempt: AttemptId
    start: bytes
    end: bytes


class PackedIngest(msgspec.Struct, frozen=True, array_like=True, tag=43):
    """Bulk-write keys of one index that no reader can see yet, without a commit protocol.

    The answer `Prepared` says that the writes are permanent. Reads may miss them until a `FinishIngest` (rule Z8). The
    answer `Declined` asks the sender to wait a moment.
    """

    at: Timestamp
    lowest: bytes
    highest: bytes
    writes: bytes
    """A list of `Write` in MessagePack, in key order, from `lowest` to `highest`."""


class FinishIngest(msgspec.Struct, frozen=True, array_like=True, tag=44):
    """Make all earlier ingests in [start, end) readable on every replica.

    The answer is `Ok`, or `Declined` while the leaseholder is still storing them.
    """

    start: bytes
    end: bytes


# Earlier releases used the tags 16 and 18.
Request = (
    Get
    | Scan
    | SnapshotGet
    | SnapshotScan
    | OnePhase
    | Prepare
    | Validate
    | Decide
    | Resolve
    | Recover
    | Forget
    | Release
    | SplitAt
    | Describe
    | TransferLease
    | LockSpan
    | FixBound
    | DowngradeLocks
    | SetMergeable
    | Freeze
    | Merge
    | Close
    | TransferLocks
    | Fence
    | ForgetMany
    | Settle
    | ReadIndex
    | ReadChanges
    | FindInDoubt
    | Escalate
    | Prefetch
    | LockVacant
    | Withdraw
    | PackedIngest
    | FinishIngest
)
LockingRequest = Get | Scan | LockSpan
SnapshotRequest = Get | SnapshotGet | SnapshotScan | ReadIndex | ReadChanges
CommitRequest = OnePhase | Prepare


# -- answers -----------------------------------------------------------------------------------------------


class Values(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Answers `Get` and `SnapshotGet`: the values in the order of the keys, and the newest version seen (rule T5)."""

    token: bytes
    values: list[bytes | None]
    newest: Timestamp
    """If the request only locks, this is the range's highest timestamp (rule K13)."""
    skipped: tuple[bytes, ...] = ()
    """The keys that SKIP_LOCKED or a `LockVacant` left out. Their values are None."""
    waited: bool = False
    """The attempt has had to wait for a lock in this range."""
    is_escalated: bool = False
    """The span that `Get.escalate` asked for is locked."""
    present: tuple[bytes, ...] = ()
    """For a `Prefetch`: the keys that belong to its existence keys, and certainly have a value."""


class Rows(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """One page of the result of a `Scan` or `SnapshotScan`.

    `resume` is the key at which the next page starts (or ends, in a reverse scan). It is b"" on the last page.
    """

    token: bytes
    rows: list[tuple[bytes, bytes]]
    newest: Timestamp
    resume: bytes
    is_optimistic: bool = False
    """Only the rows are locked, not the span (`Scan.allow_optimistic`)."""
    versions: bytes = b""
    """The result of a scan with a `period`: a msgpack-encoded list of `Version`. In that case, `newest` is the
    `Period.first_at` with which to request the next page.
    """
    more: tuple[Rows, ...] = ()
    """The first page of each additional span in the request's `more`, in order, for as many spans as fit."""
    is_escalated: bool = False
    """The page's span is locked exclusively (`Scan.escalate`)."""

    def covered(self, start: bytes, end: bytes, reverse: bool) -> tuple[bytes, bytes]:
        """Return the part of the requested span that this page has read."""
        return (self.resume or start, end) if reverse else (start, self.resume or end)


class Ok(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """The request succeeded."""


class Prepared(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """Answers `Prepare` with the lowest timestamp at which the writes may commit."""

    bound: Timestamp


class Outcome(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """Answers `OnePhase`, `Decide` and `Recover` with whether, and at which timestamp, the transaction committed.

    After a `Decide`, [start, end) is the span in which the prepared writes are already visible and need no `Resolve`.
    """

    status: int
    at: Timestamp
    participants: list[bytes]
    start: bytes = b""
    end: bytes = b""
    commit_wait_us: int = 0
    """How long the leaseholder still had to wait for the clock once the commit was replicated (T3)."""


class Resolved(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """Answers `Resolve` with the key span that is now resolved. Keys outside it need another request (rule R3)."""

    start: bytes
    end: bytes


class Wounded(msgspec.Struct, frozen=True, array_like=True, tag=7):
    """The attempt has lost its locks, and must be retried (rule K1). The reason, the contended key and the winning
    attempt appear in the client's error.
    """

    reason: str
    key: bytes = b""
    winner: bytes = b""


class Moved(msgspec.Struct, frozen=True, array_like=True, tag=8):
    """The range does not serve all of the requested keys, and has certainly done nothing (rules R3, R5)."""

    descriptors: list[RangeDescriptor]


class NotLeaseholder(msgspec.Struct, frozen=True, array_like=True, tag=9):
    """This replica does not hold the lease. `leader` names the one to ask, or is 0. If `unknown` is set, the request
    may have been proposed and may still take effect (rule C2).
    """

    range_id: RangeId
    leader: ReplicaId
    unknown: bool = False
    descriptor: RangeDescriptor | None = None
    """The range's descriptor as the answering replica knows it, in case the sender's list of replicas is outdated."""


class Refused(msgspec.Struct, frozen=True, array_like=True, tag=10):
    """The request failed with a SQL error."""

    sqlstate: str
    message: str
    detail: str = ""


ANSWER_TOO_LARGE = Refused(
    SqlState.PROGRAM_LIMIT_EXCEEDED,
    f"an answer of more than {ANSWER_BYTES_MAX} bytes is not given at once",
    "answer too large",
)
"""Replaces a response that is too large for one network message, so that the gateway can divide the request.

It is recognized by its `detail`.
"""

TOO_OLD = Refused(
    SqlState.SNAPSHOT_TOO_OLD, "snapshot too old: the versions it needs may be collected already"
)

CLOCKS_APART = Refused(
    SqlState.CANNOT_CONNECT_NOW,
    f"the node's clock is more than {FUTURE_US_MAX // 1_000_000} s ahead of that of a range's leaseholder",
    "One of the two is wrong.",
)
"""Answers a snapshot read of the far future (rule T2). Clients cannot cause it: gateways refuse future timestamps."""


class Waiting(msgspec.Struct, frozen=True, array_like=True, tag=11):
    """Answers a repeated request whose first copy is still waiting at the leaseholder. The sender should
    keep waiting.
    """


class Description(msgspec.Struct, frozen=True, array_like=True, tag=12):
    """Answers `Describe` with the descriptor, the leaseholder's replica and a rough size."""

    descriptor: RangeDescriptor
    leaseholder: ReplicaId
    bytes: int
    load: int = 0
    """Recent requests per second."""
    counted: tuple[CountedSpan, ...] = ()
    """Those parts of the requested span whose rows the store has counted, in key order."""
    cuts: tuple[builtins.bytes, ...] = ()
    """The keys at which the range's pieces begin, except for the first. They change as the range does."""

    def piece_at(self, key: builtins.bytes) -> tuple[builtins.bytes, builtins.bytes]:
        """Return the start and the end of the piece that has a key of the range."""
        bounds = (self.descriptor.start, *self.cuts, self.descriptor.end)
        at = bisect_right(self.cuts, key)
        return bounds[at], bounds[at + 1]


class BoundFixed(msgspec.Struct, frozen=True, array_like=True, tag=13):
    """Answers `FixBound` with the lowest possible commit timestamp, and the key span that it is valid for (rule R3)."""

    bound: Timestamp
    start: bytes
    end: bytes


class Declined(msgspec.Struct, frozen=True, array_like=True, tag=14):
    """Answers a `OnePhase` or `Prepare` that could not lock its `unlocked` keys at once, or such a `Prefetch`.
    It also answers a `PackedIngest` or `FinishIngest` that comes too early.

    If `exists` is set, the reason is instead that one of its `absent` keys has a value. Nothing was changed, but a
    delayed duplicate of the request may still succeed.
    """

    exists: bool = False


class Undecided(msgspec.Struct, frozen=True, array_like=True, tag=15):
    """Answers `Recover` for a parallel commit, which is committed if all of `keys` are prepared (rule M8)."""

    txn: TxnMeta
    keys: list[bytes]


class Fenced(msgspec.Struct, frozen=True, array_like=True, tag=16):
    """Answers `Fence`: one of the keys is not prepared, and never will be."""


class Settled(msgspec.Struct, frozen=True, array_like=True, tag=17):
    """Answers `Settle` with the attempts that were decided or resolved, and the key span that this covers (rule R3)."""

    attempts: list[AttemptId]
    start: bytes
    end: bytes


class Changes(msgspec.Struct, frozen=True, array_like=True, tag=21):
    """Answers `ReadChanges`."""

    changes: list[Change]
    resume: Resume | None


class AppliedIndex(msgspec.Struct, frozen=True, array_like=True, tag=18):
    """Answers `ReadIndex`."""

    range_id: RangeId
    index: int


class InDoubt(msgspec.Struct, frozen=True, array_like=True, tag=19):
    """Answers `FindInDoubt` for a range that ends at `end`."""

    end: bytes
    index_keys: list[bytes]
    """At least one key of each index that those attempts have written."""
    system_writers: list[AttemptId]
    """The attempts in doubt that have written system data, such as the catalog."""


class Escalated(msgspec.Struct, frozen=True, array_like=True, tag=20):
    """Answers `Escalate` with the spans that are now locked, in key order."""

    spans: list[tuple[bytes, bytes]]


Response = (
    Values
    | Rows
    | Ok
    | Prepared
    | Outcome
    | Resolved
    | Wounded
    | Moved
    | NotLeaseholder
    | Refused
    | Waiting
    | Description
    | BoundFixed
    | Declined
    | Undecided
    | Fenced
    | Settled
    | AppliedIndex
    | Changes
    | InDoubt
    | Escalated
)
