"""The requests that gateways send to a range's leaseholder, and its responses. These structs travel between nodes.

Every request names the spans and keys it means; a leaseholder whose descriptor does not contain all of them does
nothing and answers `Moved` with the true descriptor (rule R3). Requests are idempotent, so an unanswered one is sent
again: reads by their token, commits because the outcome is looked up first (rule C2).

Fields that hold an enum's value are declared as `int`, so that a message with an unknown value still decodes. Compare
them with `==`, not with `is`.
"""

from __future__ import annotations

from enum import IntEnum
from operator import itemgetter
from typing import Annotated, Final

import msgspec

from txndb.ids import AttemptId, NodeId, RangeId, ReplicaId, Timestamp
from txndb.limits import ANSWER_BYTES_MAX, FUTURE_US_MAX
from txndb.ranges.descriptor import RangeDescriptor
from txndb.sqlstate import SqlState
from txndb.storage.history import Period

Span = tuple[bytes, bytes | None]
"""(start, end), or (key, None) for a point."""

Write = tuple[bytes, bytes | None]
"""(key, value), or (key, None) for a deletion."""

key_of: Final = itemgetter(0)
"""Returns the key of a `Write`, or the first key of a `Span`."""

OUTLIVED_RETENTION: Final = "it lasted longer than outcomes are kept"


class OutcomeStatus(IntEnum):
    """How an attempt ended."""

    COMMITTED = 1
    ABORTED = 2
    UNKNOWN_TOO_OLD = 3
    """The attempt is so old that its outcome record may have been deleted."""


class WaitPolicy(IntEnum):
    """The behavior of a request whose locks conflict with a running transaction. Since cluster version 4."""

    BLOCK = 0
    """Wait for the transaction, or wound it."""
    NOWAIT = 1
    """Fail with 55P03."""
    SKIP_LOCKED = 2
    """Leave the locked keys out. Only a `Get` can do so."""


class TxnMeta(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """Identifies the requester: the attempt, its age (unchanged across retries), and the gateway's incarnation."""

    attempt: AttemptId
    age_ts: Timestamp
    age_id: bytes
    gateway: NodeId
    incarnation: int


class Probe(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A search for a deadlock (rule K9). `origin` waits for the younger `holder`, and the waits lead from there to
    `target`. `seen` lists the attempts that have received the probe. It has no response. Since cluster version 7.
    """

    origin: TxnMeta
    holder: AttemptId
    target: TxnMeta
    seen: tuple[AttemptId, ...]


# -- requests ----------------------------------------------------------------------------------------------


class Get(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Lock points in `mode` (1 shared, 2 exclusive) and read their newest values. Mode 3 is how cluster version 3
    asks for exclusive locks with SKIP_LOCKED."""

    txn: TxnMeta
    token: bytes
    keys: list[bytes]
    mode: int
    want_values: bool = True
    wait_us: int = 0
    """The longest wait for the locks, or 0 for no limit."""
    no_wound: bool = False
    """READ COMMITTED: wait for other such transactions, whatever their age, instead of wounding them. Since cluster
    version 3."""
    wait_policy: int = WaitPolicy.BLOCK
    grace_us: int = 0
    """How long the request waits for younger holders before it wounds them, unless there is a deadlock (rule K9).
    Since cluster version 7.
    """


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
    """If an older transaction writes in the page, lock only the matching rows and not the span. The gateway reads the
    page again at the commit timestamp. Since cluster version 3."""
    wait_policy: int = WaitPolicy.BLOCK
    more: tuple[tuple[bytes, bytes], ...] = ()
    """Further spans, which are scanned in the same way while the response has room. Since cluster version 6."""
    grace_us: int = 0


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
    """The committing attempt that sends the scan, whose own writes are not waited for. Since cluster version 3."""
    period: Period | None = None
    """If set, the scan returns the versions in this period instead of rows. Since cluster version 3."""
    more: tuple[tuple[bytes, bytes], ...] = ()
    """Further spans, which are scanned in the same way while the response has room. Since cluster version 6."""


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
    """The written keys that are not locked yet. Unless they can be locked at once, the answer is `Declined`. This and
    `absent` need cluster version 7."""
    absent: list[bytes] = []
    """The written keys that must have no stored value. Otherwise the answer is `Declined`."""
    is_batch: bool = False
    """Whether its statements are independent, so that a gateway would regroup them after a split. Since
    cluster version 7."""


class Prepare(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """Make this range's writes durable, and fix their bound: the lowest possible commit timestamp (rule M3)."""

    txn: TxnMeta
    token: bytes
    locks: list[Span]
    writes: list[Write]
    anchor: bytes
    candidate: Timestamp
    staged: bool = False
    """Whether this is one of many parts. `FixBound` fixes the bound once all are prepared, so that no reader waits
    earlier. Since cluster version 2.
    """
    unlocked: list[bytes] = []
    """As in `OnePhase`. This and all later fields need cluster version 7."""
    absent: list[bytes] = []
    parallel: bool = False
    """The attempt is committed once all its prepares are applied (rule M8)."""
    not_after: Timestamp = Timestamp(0)
    """In a parallel commit, the highest bound that may be fixed (rule D1)."""
    listed_keys: list[bytes] = []
    """In the anchor's prepare of a parallel commit, every key that the attempt writes."""


class Validate(msgspec.Struct, frozen=True, array_like=True, tag=7):
    """Check that all `locks` are still held under `token`, and raise `read_ts` to `at`, the final commit timestamp
    (rule M4). If `at` is 0, only check the locks (rule K4).
    """

    txn: TxnMeta
    token: bytes
    locks: list[Span]
    at: Timestamp


class Decide(msgspec.Struct, frozen=True, array_like=True, tag=8):
    """Record in the anchor's range that the attempt committed at `at`, with every participant's keys (rule M5)."""

    txn: TxnMeta
    anchor: bytes
    at: Timestamp
    participants: list[bytes]


class Resolve(msgspec.Struct, frozen=True, array_like=True, tag=9):
    """Commit the prepared writes on `keys` at `at`, or drop them if `at` is 0. Answered by `Resolved`."""

    attempt: AttemptId
    at: Timestamp
    keys: list[bytes]


class Recover(msgspec.Struct, frozen=True, array_like=True, tag=10):
    """Get the attempt's outcome. If there is none, ABORTED is recorded first (rule M7)."""

    attempt: AttemptId
    anchor: bytes
    force: bool = False
    """Abort a parallel commit too, instead of answering `Undecided`: a fence has held, or the attempt's gateway asks
    before it has answered its client (rule M8). Since cluster version 7."""


class Forget(msgspec.Struct, frozen=True, array_like=True, tag=11):
    """Remove the participants from a COMMITTED record, because all of them have resolved (rule M5)."""

    attempt: AttemptId
    anchor: bytes


class Release(msgspec.Struct, frozen=True, array_like=True, tag=12):
    """Release the locks of an attempt that ended without proposing a commit. `key` only selects the range."""

    txn: TxnMeta
    token: bytes
    key: bytes


class SplitAt(msgspec.Struct, frozen=True, array_like=True, tag=13):
    """Split the range at `key` into itself and `right_id`; a no-op where a range starts there already."""

    key: bytes
    right_id: Annotated[RangeId, msgspec.Meta(gt=0)]
    mergeable: bool = False
    """The halves may be merged again. Since cluster version 3."""


class Describe(msgspec.Struct, frozen=True, array_like=True, tag=14):
    """Get the authoritative descriptor of the range that holds `key`, and its size."""

    key: bytes
    measure: bool = True
    """Whether to look at the data for the size, which takes milliseconds. If not, the size may be too low."""


class TransferLease(msgspec.Struct, frozen=True, array_like=True, tag=15):
    """Hand leadership to a node's replica (best effort)."""

    key: bytes
    target: NodeId


class AddReplica(msgspec.Struct, frozen=True, array_like=True, tag=16):
    """Add a voter on a node at once, as clusters before version 3 do."""

    key: bytes
    node: NodeId


class LockSpan(msgspec.Struct, frozen=True, array_like=True, tag=17):
    """Lock all of [start, end) exclusively. Answered by an empty `Values`. Since cluster version 2."""

    txn: TxnMeta
    token: bytes
    start: bytes
    end: bytes
    wait_us: int = 0
    wait_policy: int = WaitPolicy.BLOCK
    grace_us: int = 0


class Ingest(msgspec.Struct, frozen=True, array_like=True, tag=18):
    """Write immediately and permanently, to keys that no reader can see yet. Answered by `Prepared`. Since cluster
    version 2, in which it needs exclusive locks."""

    txn: TxnMeta
    token: bytes
    writes: list[Write]
    at: Timestamp = Timestamp(0)
    """If set, the timestamp of the versions, and no lock is needed. Since cluster version 3."""


class FixBound(msgspec.Struct, frozen=True, array_like=True, tag=19):
    """Fix the bound of all parts that were staged in the range of `key` (rule M3). Since cluster version 2."""

    txn: TxnMeta
    key: bytes
    anchor: bytes
    candidate: Timestamp


class DowngradeLocks(msgspec.Struct, frozen=True, array_like=True, tag=20):
    """Downgrade the exclusive locks on `shared`, and release the locks on `freed`. `number` rises with each request of
    an attempt, so that a late copy does nothing. Since cluster version 3."""

    txn: TxnMeta
    token: bytes
    number: int
    shared: list[bytes]
    freed: list[bytes]
    spans: list[tuple[bytes, bytes, int]] = []
    """The (start, end, mode) in which span locks are released. Since cluster version 4."""


class SetMergeable(msgspec.Struct, frozen=True, array_like=True, tag=21):
    """Set whether the range that begins at `key` may be merged away. This and all later requests need cluster version
    3."""

    key: bytes
    mergeable: bool


class Freeze(msgspec.Struct, frozen=True, array_like=True, tag=22):
    """Stop serving, in order to be merged into this neighbour (G14). The response `Moved` means "not now"."""

    left: RangeDescriptor


class Merge(msgspec.Struct, frozen=True, array_like=True, tag=23):
    """Merge the frozen range `right` into `left`. If `right` is None, rule the merge out instead. Both end the
    generation of `left` that the frozen range waits for.
    """

    left: RangeDescriptor
    right: RangeDescriptor | None


class Close(msgspec.Struct, frozen=True, array_like=True, tag=24):
    """Ask the range that holds `key` to keep advancing its closed timestamp for a while, for follower reads (G15)."""

    key: bytes


class TransferLocks(msgspec.Struct, frozen=True, array_like=True, tag=25):
    """When the attempt ends, pass its locks and its token on to `successor`. The range must contain [start, end), in
    which they lie. This and all later requests need cluster version 7."""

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
    """`Forget` for those of the attempts that are anchored in this range."""

    attempts: list[AttemptId]


class Settlement(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One step of a parallel commit at `at`: its decision if it has `participants`, and otherwise a resolve."""

    attempt: AttemptId
    at: Timestamp
    participants: list[bytes]


class Settle(msgspec.Struct, frozen=True, array_like=True, tag=28):
    """Apply many settlements in one log entry. Any that would have to wait are left to `Decide` and `Resolve`."""

    settlements: list[Settlement]


class ReadIndex(msgspec.Struct, frozen=True, array_like=True, tag=29):
    """Wait as a snapshot read of [start, end) would, but leave the reading to a replica that has applied the index in
    the answer (rule V3). Since cluster version 9."""

    at: Timestamp
    start: bytes
    end: bytes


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
    | AddReplica
    | LockSpan
    | Ingest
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
)
LockingRequest = Get | Scan | LockSpan
SnapshotRequest = SnapshotGet | SnapshotScan | ReadIndex
CommitRequest = OnePhase | Prepare


# -- answers -----------------------------------------------------------------------------------------------


class Values(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Answers `Get` and `SnapshotGet`: the values in the order of the keys, and the newest version seen (rule T5)."""

    token: bytes
    values: list[bytes | None]
    newest: Timestamp
    skipped: tuple[bytes, ...] = ()
    """The keys that SKIP_LOCKED left out. Their values are None."""
    waited: bool = False
    """The attempt has had to wait for a lock in this range."""


class Rows(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Answers `Scan` and `SnapshotScan` with a page. `resume` is where the next page starts (or ends, in reverse), and
    b"" after the last."""

    token: bytes
    rows: list[tuple[bytes, bytes]]
    newest: Timestamp
    resume: bytes
    is_optimistic: bool = False
    """Only the rows are locked, not the span (`Scan.allow_optimistic`)."""
    versions: bytes = b""
    """For a scan with a period: a list of `Version` as msgpack. `newest` is then the next page's `first_at`."""
    more: tuple[Rows, ...] = ()
    """The first pages of some leading spans of the request's `more`."""

    def covered(self, start: bytes, end: bytes, reverse: bool) -> tuple[bytes, bytes]:
        """Return the part of the requested span that this page has read."""
        return (self.resume or start, end) if reverse else (start, self.resume or end)


class Ok(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """The request succeeded."""


class Prepared(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """Answers `Prepare` with the lowest timestamp at which the writes may commit."""

    bound: Timestamp


class Outcome(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """Answers `OnePhase`, `Decide` and `Recover` with the recorded outcome. A decision has resolved [start, end)."""

    status: int
    at: Timestamp
    participants: list[bytes]
    start: bytes = b""
    end: bytes = b""


class Resolved(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """Answers `Resolve` with the interval that it was applied to (rule R3)."""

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
    """The descriptor as the answering replica knows it: the sender may know only older replicas."""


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
"""Replaces a response that does not fit in a frame, so that the request can be split. Its detail identifies it."""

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
    """The request was received before and is parked; keep waiting."""


class Description(msgspec.Struct, frozen=True, array_like=True, tag=12):
    """Answers `Describe` with the descriptor, the leaseholder's replica and a rough size."""

    descriptor: RangeDescriptor
    leaseholder: ReplicaId
    bytes: int
    load: int = 0
    """Recent requests per second."""


class BoundFixed(msgspec.Struct, frozen=True, array_like=True, tag=13):
    """Answers `FixBound` with the bound, and the span for which it holds (rule R3)."""

    bound: Timestamp
    start: bytes
    end: bytes


class Declined(msgspec.Struct, frozen=True, array_like=True, tag=14):
    """Answers a 1PC or a prepare whose locks are not free, or one of whose `absent` keys `exists`. Nothing was done,
    but a late copy of the request may still succeed."""

    exists: bool = False


class Undecided(msgspec.Struct, frozen=True, array_like=True, tag=15):
    """Answers `Recover` for a parallel commit, which is committed if all of `keys` are prepared (rule M8)."""

    txn: TxnMeta
    keys: list[bytes]


class Fenced(msgspec.Struct, frozen=True, array_like=True, tag=16):
    """Answers `Fence`: one of the keys is not prepared, and never will be."""


class Settled(msgspec.Struct, frozen=True, array_like=True, tag=17):
    """Answers `Settle` with the attempts whose step was taken, and the interval that is resolved (rule R3)."""

    attempts: list[AttemptId]
    start: bytes
    end: bytes


class AppliedIndex(msgspec.Struct, frozen=True, array_like=True, tag=18):
    """Answers `ReadIndex`."""

    range_id: RangeId
    index: int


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
)
