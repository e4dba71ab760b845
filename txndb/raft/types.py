"""The Raft core's types: log entries, persistent state, messages, and the output to its driver.

Every message is a msgspec struct encoded as an array with an integer tag; it names receiver, sender and term. Fields
are only ever appended, with a default, so an older peer's bytes stay readable.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import IntEnum
from typing import Annotated, Protocol

import msgspec

from txndb.exceptions import CorruptionError, ProtocolError, TxndbError, UnavailableError
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.ids import ReplicaId
from txndb.resources import limits

NO_REPLICA = ReplicaId(0)
NEVER_US = 1 << 62
"""A deadline that is never reached, used when no tick is needed."""

NATURAL = msgspec.Meta(ge=0, le=1 << 62)
Natural = Annotated[int, NATURAL]
"""An integer that is validated on decoding: it is not negative, and fits the log's format."""

KIND_NORMAL = 0
"""A state machine entry. Empty data is the no-op that opens a term, which the driver skips."""
KIND_CONFIG = 1
"""An entry that holds an encoded `Config`."""


class NotLeader(UnavailableError):
    """This replica is not the leader; `leader` is the one it knows of, 0 when it knows none."""

    def __init__(self, leader: ReplicaId) -> None:
        super().__init__(f"not the leader (leader: replica {leader})" if leader else "no leader is known")
        self.leader = leader


class ProposalDropped(UnavailableError):
    """The leader cannot accept this proposal now, and nothing was proposed. The message says why."""


class ConfigRefused(TxndbError, sqlstate=SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE):
    """The proposed configuration is not a valid successor of the current one."""


class Role(IntEnum):
    """A replica's role in its current term."""

    FOLLOWER = 0
    PRE_CANDIDATE = 1
    CANDIDATE = 2
    LEADER = 3


class Entry(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One log entry."""

    index: Natural
    term: Natural
    kind: Natural
    data: bytes


class HardState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The state that must be durable before dependent messages are sent. `commit` may lag; it is a hint for
    restarts."""

    term: Natural = 0
    vote: ReplicaId = NO_REPLICA
    commit: Natural = 0


class Config(msgspec.Struct, frozen=True, array_like=True):
    """A group's membership. Invariant: each tuple holds positive ids in ascending order, and no learner is a voter."""

    voters: tuple[ReplicaId, ...] = ()
    outgoing: tuple[ReplicaId, ...] = ()
    """The previous voters, in a joint configuration."""
    learners: tuple[ReplicaId, ...] = ()

    @property
    def electorate(self) -> tuple[ReplicaId, ...]:
        """All voters, including the outgoing voters of a joint configuration."""
        return tuple(sorted({*self.voters, *self.outgoing})) if self.outgoing else self.voters

    @property
    def members(self) -> tuple[ReplicaId, ...]:
        """All replicas that receive the log."""
        return self.electorate + self.learners

    def encode(self) -> bytes:
        """Encode the configuration as the data of a log entry."""
        return _ENCODER.encode(self)

    @staticmethod
    def decode(data: bytes) -> Config:
        """Decode a configuration from a log entry's data. Raises `CorruptionError` if it is invalid."""
        try:
            config = _CONFIG_DECODER.decode(data)
        except (msgspec.MsgspecError, UnicodeDecodeError) as error:
            raise CorruptionError(f"cannot decode a Raft configuration: {error}") from error
        if not config.is_well_formed():
            raise CorruptionError(f"malformed Raft configuration with voters {config.voters}")
        return config

    def is_well_formed(self) -> bool:
        """Return whether all ids are positive and sorted, and no learner is a voter."""
        parts = (self.voters, self.outgoing, self.learners)
        ascend = all(a < b for part in parts for a, b in zip((0, *part), part, strict=False))
        return ascend and set(self.learners).isdisjoint(self.electorate)


class Message(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The common header of all messages."""

    to: Annotated[ReplicaId, NATURAL]
    sender: Annotated[ReplicaId, NATURAL]
    term: Natural


class PreVote(Message, frozen=True, tag=1, gc=False):
    """Asks for a pre-vote in `term` (the sender's term + 1). It changes no replica's term (dissertation §9.6)."""

    last_index: Natural
    last_term: Natural


class PreVoteResponse(Message, frozen=True, tag=2, gc=False):
    """The reply to `PreVote`. `term` is the requested term if granted, and otherwise the voter's."""

    granted: bool


class Vote(Message, frozen=True, tag=3, gc=False):
    """RequestVote. `forced` means that the previous leader gave up its lease, so voters need not protect it."""

    last_index: Natural
    last_term: Natural
    forced: bool = False


class VoteResponse(Message, frozen=True, tag=4, gc=False):
    """The answer to `Vote`."""

    granted: bool


class Append(Message, frozen=True, tag=5, gc=False):
    """AppendEntries. `sent_us` is the leader's clock before it was sent; only the leader compares its echo."""

    prev_index: Natural
    prev_term: Natural
    entries: list[Entry]
    commit: Natural
    sent_us: int


class AppendResponse(Message, frozen=True, tag=6, gc=False):
    """The answer to `Append` and `SnapshotMessage`.

    Accepted: `index` is the last entry known to match, durable here. Rejected: `index` is the refused `prev_index`, and
    (`hint_index`, `hint_term`) the highest own entry that may match: every later one has too high a term.
    """

    index: Natural
    sent_us: int
    rejected: bool = False
    hint_index: Natural = 0
    hint_term: Natural = 0


class Heartbeat(Message, frozen=True, tag=7, gc=False):
    """A heartbeat. `commit` is at most the receiver's match index."""

    commit: Natural
    sent_us: int
    quiescence: Natural
    """The number of the quiescence that it begins, if node heartbeats shall cover it (Z2)."""
    quiesce: bool = False
    """Whether the group quiesces. A receiver that holds and has committed every entry stops its election timer."""


class HeartbeatResponse(Message, frozen=True, tag=8, gc=False):
    """The reply to `Heartbeat`, which echoes its `sent_us`."""

    sent_us: int
    quiescence: Natural
    """The heartbeat's number if the sender is now covered, and otherwise 0."""
    uninitialized: bool = False
    """Whether the sender has no state and needs a snapshot, whatever its log holds."""
    epoch: Natural = 0
    """The support epoch in which the sender is covered."""


class SnapshotMessage(Message, frozen=True, tag=9, gc=False):
    """Reports that a snapshot of everything up to (`index`, `index_term`) has arrived out of band; `config` is in
    force there.
    """

    index: Natural
    index_term: Natural
    config: Config


class TimeoutNow(Message, frozen=True, tag=10, gc=False):
    """Tells the receiver to start an election at once. `payload` is opaque data from the old leader's driver (L4)."""

    payload: bytes = b""


AnyMessage = (
    PreVote
    | PreVoteResponse
    | Vote
    | VoteResponse
    | Append
    | AppendResponse
    | Heartbeat
    | HeartbeatResponse
    | SnapshotMessage
    | TimeoutNow
)
"""The union of all message types, for annotating fields of other structs."""

_ENCODER = msgspec.msgpack.Encoder()
_CONFIG_DECODER = msgspec.msgpack.Decoder(Config)
_MESSAGE_DECODER: msgspec.msgpack.Decoder[AnyMessage] = msgspec.msgpack.Decoder(AnyMessage)


def encode_message(message: Message) -> bytes:
    """Encode a message for the network."""
    return _ENCODER.encode(message)


def decode_message(data: bytes) -> AnyMessage:
    """Decode a message from a peer. Raises `ProtocolError` if it is invalid."""
    try:
        return _MESSAGE_DECODER.decode(data)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise ProtocolError(f"cannot decode a Raft message: {error}") from error


class Snapshot(msgspec.Struct, frozen=True, gc=False):
    """Tells the driver to install the received snapshot that ends at (`index`, `term`) and reset the log to it (rule
    P4).
    """

    index: int
    term: int
    config: Config
    keeps_log: bool = False
    """Whether the log contains the snapshot's last entry, in which case later entries are kept."""


class SoftState(msgspec.Struct, frozen=True, gc=False):
    """The volatile state that a driver needs."""

    term: int
    role: Role
    leader: ReplicaId


class Ready(msgspec.Struct):
    """A batch of work for the driver, to be done in field order. Only one is outstanding, until `advance(number)`."""

    number: int
    hard_state: HardState | None
    """Step 1: persist this. It is always set with `must_persist`, so that each flush records the commit index."""
    entries: Sequence[Entry]
    """Step 1: persist these entries. The `LogView` already has them, in place of any conflicting suffix."""
    snapshot: Snapshot | None
    """Step 1: install this snapshot and reset the log. Then, if `must_persist`, sync all writes of step 1."""
    messages: list[Message]
    """Step 2: send these messages, but only after step 1 is durable unless `sends_early` is set."""
    committed: Sequence[Entry]
    """Step 3: apply these entries in order, each exactly once."""
    soft_state: SoftState | None
    """Step 4: react to the new term, role or leader. This is None if they have not changed since the last Ready."""
    snapshots_wanted: list[ReplicaId]
    """Step 5: send a snapshot to each of these peers that still `awaits_snapshot`, then call `report_snapshot`."""
    must_persist: bool
    """Whether step 1 has anything to persist."""
    sends_early: bool = False
    """Whether the messages may leave before step 1 is durable (B5)."""


class LogView(Protocol):
    """The replica's log as the driver keeps it: readable at once, durable once the Ready is persisted.

    Terms are known for first_index() - 1 <= index <= last_index(); the driver truncates the front, never above what is
    applied.
    """

    def first_index(self) -> int:
        """The lowest index whose entry is held; last_index() + 1 when none is."""

    def last_index(self) -> int:
        """The highest index held, or the truncation point."""

    def term(self, index: int, /) -> int:
        """The term of an entry, or of the truncation point."""

    def entries(self, lo: int, hi: int, bytes_max: int, /) -> Sequence[Entry]:
        """The entries lo <= index < hi, as many as fit in `bytes_max` of data, but at least one."""

    def append(self, entries: Sequence[Entry], /) -> None:
        """Store entries at their indexes, replacing the log from there on. The sequence itself is not retained."""


class Options(msgspec.Struct, frozen=True):
    """One replica's settings. The election minimum is the same for the whole cluster (rule L3)."""

    replica: ReplicaId
    heartbeat_us: int = limits.HEARTBEAT_US
    election_min_us: int = limits.ELECTION_MIN_US
    election_max_us: int = limits.ELECTION_MAX_US
    busy_us_max: int = limits.BUSY_US_MAX
    lease_drift_percent: int = limits.LEASE_DRIFT_PERCENT
    commit_notice_us: int = limits.COMMIT_NOTICE_US
    gather_us: int = 0
    """If round trips are shorter than this, new proposals are batched until the append in flight is acknowledged."""
    bulk_us: int = 0
    """The interval for sending entries to peers that the last commit did not need. 0 sends them immediately."""
    append_bytes_max: int = limits.APPEND_BYTES_MAX
    apply_bytes_max: int = limits.APPLY_BYTES_MAX
    inflight_appends_max: int = limits.INFLIGHT_APPENDS_MAX
    inflight_bytes_max: int = limits.INFLIGHT_BYTES_MAX
    uncommitted_bytes_max: int = limits.UNCOMMITTED_BYTES_MAX
    deferred_bytes_max: int = 0
    """A follower collects this much before it applies entries without a heartbeat. With 0, it applies them at once."""
    group: int = 0
    """The id that tells this group from the others on its nodes."""
    doublings_max: int = 0
    """How often the election timeout may double after failed elections (Z1)."""


class PeerStatus(msgspec.Struct, frozen=True, gc=False):
    """A leader's view of one peer, for monitoring and tests."""

    replica: ReplicaId
    match: int
    next: int
    state: str
    inflight_count: int
    active_us: int
    """The monotonic time when the peer was last known to be alive."""


class Status(msgspec.Struct, frozen=True):
    """A replica's state for monitoring and tests."""

    replica: ReplicaId
    term: int
    vote: ReplicaId
    role: Role
    leader: ReplicaId
    first_index: int
    last_index: int
    stable: int
    commit: int
    applied: int
    config: Config
    quiesced: bool
    lease_until_us: int
    uncommitted_bytes: int
    malformed_count: int
    peers: tuple[PeerStatus, ...]
