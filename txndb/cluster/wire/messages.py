"""The messages that members exchange over the framed connections: one frame is one list of these.

Raft messages and range requests share a frame, coalesced per turn of the loop. Fields are only appended,
with defaults, so that neighbouring versions understand each other.
"""

from __future__ import annotations

from typing import Annotated

import msgspec

from txndb.cluster.policy import Policy
from txndb.exceptions import ProtocolError
from txndb.primitives.ids import AttemptId, NodeId, RangeId
from txndb.raft.support import NodeHeartbeat, NodeHeartbeatReply
from txndb.raft.types import NATURAL, AnyMessage
from txndb.ranges.api import Probe, Request, Response
from txndb.ranges.contention import Conflict
from txndb.ranges.descriptor import RangeDescriptor
from txndb.resources.scheduler import Share

_NODE = msgspec.Meta(ge=0, lt=1 << 32)


class RaftEnvelope(msgspec.Struct, frozen=True, array_like=True, tag=1, gc=False):
    """A Raft message of one range."""

    range_id: Annotated[RangeId, NATURAL]
    message: AnyMessage


class KvRequest(msgspec.Struct, frozen=True, array_like=True, tag=2, gc=False):
    """A request to a range's leaseholder; `number` is the sender's, unique in its incarnation."""

    number: int
    range_id: RangeId
    request: Request
    share: Share | None = None
    """The admission control tenant to charge for the request. Internal requests have none, and never wait for
    admission.
    """
    is_routed: bool = False
    """Whether the request counts for no main gateway (rule N7)."""


class KvResponse(msgspec.Struct, frozen=True, array_like=True, tag=3, gc=False):
    """The answer to the request of this number."""

    number: int
    response: Response


class WoundNotice(msgspec.Struct, frozen=True, array_like=True, tag=4, gc=False):
    """Tells a gateway that its transaction lost its locks to an older one. Its next request would also reveal that."""

    attempt: AttemptId
    key: bytes = b""
    winner: bytes = b""


class AliveQuery(msgspec.Struct, frozen=True, array_like=True, tag=5, gc=False):
    """A leaseholder's question to a gateway: which of these transactions, which hold locks, is it still running (rule
    K5)?
    """

    range_id: RangeId
    incarnation: int
    attempts: list[AttemptId]


class AliveReply(msgspec.Struct, frozen=True, array_like=True, tag=6, gc=False):
    """A gateway's reply to `AliveQuery`: which transactions are still running, and which have ended (rule K5)."""

    range_id: RangeId
    incarnation: int
    alive: list[AttemptId]
    ended: list[AttemptId]


class Member(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One member of the cluster, as its latest incarnation announced itself."""

    node: Annotated[NodeId, _NODE]
    incarnation: int
    address: str
    sql_address: str = ""
    """The address at which clients reach it. It is empty until it listens."""
    locality: str = ""
    host_id: str = ""
    binary_version: int = 1
    """The newest cluster version that its binary understands (`txndb.cluster.members.version`)."""


class Members(msgspec.Struct, frozen=True, array_like=True, tag=7, gc=False):
    """The sender's member list. For each node, the receiver keeps the entry with the higher incarnation."""

    members: list[Member]


class Descriptors(msgspec.Struct, frozen=True, array_like=True, tag=8, gc=False, omit_defaults=True):
    """Range descriptors for the receiver's routing cache. An empty list asks for the receiver's own descriptors."""

    descriptors: list[RangeDescriptor]
    wanted: tuple[bytes, ...] = ()
    """The keys that a question is about."""


class SessionMessage(msgspec.Struct, frozen=True, array_like=True, tag=10, gc=False):
    """A message of the SQL layer between nodes (catalog leases), opaque here."""

    payload: bytes


class Notified(msgspec.Struct, frozen=True, array_like=True, tag=11, gc=False):
    """Notifications from the sender's sessions. `number` counts these messages within one incarnation. Without `texts`
    it only announces the last number. `oldest` means that earlier messages are no longer available."""

    incarnation: int
    number: int
    database_id: int = 0
    texts: list[tuple[int, str, str]] = []
    oldest: bool = False


class NotifyAgain(msgspec.Struct, frozen=True, array_like=True, tag=12, gc=False):
    """Asks for the `Notified` messages from this number on to be resent."""

    incarnation: int
    number: int


class Report(msgspec.Struct, frozen=True, array_like=True, tag=13, gc=False):
    """A member's heartbeat, with its replica counts and load."""

    policy_version: int
    """The version of the policy that the sender has synced."""
    available: bool
    """Whether its disk works and has room, it trusts its clock, and it is not about to stop."""
    receiving: bool
    replicas: int
    leases: int
    load: int
    silent: list[NodeId]
    """The members that it has not heard from for `node_dead_after`."""
    aligning: list[RangeId] = []
    """The ranges whose replicas it is moving to their left neighbours' nodes, for a merge."""
    suspects: dict[NodeId, int] = {}
    """The members that have not answered its last probe, each with the microseconds for which it has been silent."""
    is_probe: bool = False
    """Whether the receiver should answer with its own report."""
    stored_bytes: int = 0
    free_bytes: int = 0
    """The disk space that its data takes, and that is left for more."""
    has_spare_capacity: bool = False
    """Whether leases may follow their clients to it."""
    is_disk_hanging: bool = False
    is_disk_stalled: bool = False
    is_slow: bool = False
    is_unfit: bool = False
    """Whether it should get no leases."""
    lease_us: int = 0
    replica_us: int = 0
    """The processor time per second that its leases and its replicas take (rule N10)."""
    local_lease_us: int = 0
    """The part of `lease_us` for the ranges whose main gateway it is."""
    group_replicas: dict[int, int] = {}
    group_leases: dict[int, int] = {}
    """How many of its replicas and leases belong to each group (rule N6)."""


class PolicyNews(msgspec.Struct, frozen=True, array_like=True, tag=14, gc=False):
    """The sender's copy of the cluster's settings, zones and decommissioned nodes."""

    policy: Policy


class ProbeEnvelope(msgspec.Struct, frozen=True, array_like=True, tag=30, gc=False):
    """A probe for deadlocks, to its target's gateway (`range_id` is 0) or to a leaseholder."""

    range_id: RangeId
    probe: Probe


class Relayed(msgspec.Struct, frozen=True, array_like=True, tag=40, gc=False):
    """A frame on its way from `origin` to `to` through a third member."""

    origin: NodeId
    incarnation: int
    to: NodeId
    frame: bytes


class Ping(msgspec.Struct, frozen=True, array_like=True, tag=41, gc=False):
    """Tests the route through `relay`, or the direct one if that is 0."""

    relay: NodeId
    is_answer: bool = False
    is_missed: bool = False
    """Whether the sender has waited too long for a frame from the receiver."""


class Unanswered(msgspec.Struct, frozen=True, array_like=True, tag=42, gc=False):
    """Says that the sender's requests wait for a silent node, which the receiver should check too."""

    node: NodeId


class CallQuery(msgspec.Struct, frozen=True, array_like=True, tag=43, gc=False):
    """Asks whether the receiver is still working on an unanswered request."""

    number: int
    send_count: int
    """How often the request had been sent when the query was."""


class CallStatus(msgspec.Struct, frozen=True, array_like=True, tag=44, gc=False):
    """The answer to a `CallQuery`. It follows the request's response, if that has been sent."""

    query: CallQuery
    is_running: bool


class ClockQuery(msgspec.Struct, frozen=True, array_like=True, tag=47, gc=False):
    """Asks for the receiver's time (rule T7)."""

    incarnation: int
    number: int


class ClockReply(msgspec.Struct, frozen=True, array_like=True, tag=48, gc=False):
    """Answers a `ClockQuery` with an encoded `ClockReading`."""

    query: ClockQuery
    reading: bytes


class YieldRequest(msgspec.Struct, frozen=True, array_like=True, tag=50, gc=False):
    """Tells a gateway that a reader's lock on `key` obstructs a request (rule K10)."""

    range_id: RangeId
    attempt: AttemptId
    key: bytes
    is_urgent: bool
    """Whether the reader will be wounded unless it yields at once."""
    conflict: Conflict | None = None


class YieldRefusal(msgspec.Struct, frozen=True, array_like=True, tag=51, gc=False):
    """Answers a `YieldRequest` for a transaction that cannot yield."""

    range_id: RangeId
    attempt: AttemptId


class Recall(msgspec.Struct, frozen=True, array_like=True, tag=52, gc=False):
    """Asks a gateway never to reclaim an attempt's locks (rule Y2)."""

    range_id: RangeId
    attempt: AttemptId


class Recalled(msgspec.Struct, frozen=True, array_like=True, tag=53, gc=False):
    """Acknowledges a `Recall`."""

    range_id: RangeId
    attempt: AttemptId


class Hurry(msgspec.Struct, frozen=True, array_like=True, tag=54, gc=False):
    """Tells a gateway that a request waits for its prepared attempt (rule M9)."""

    attempt: AttemptId


class SequenceRequest(msgspec.Struct, frozen=True, array_like=True, tag=70, gc=False):
    """Asks the source of an ordered sequence for values (rule Y11)."""

    request_id: tuple[int, int]
    """The sender's incarnation and a number, so that no later process accepts the response."""
    draw: bytes


class SequenceResponse(msgspec.Struct, frozen=True, array_like=True, tag=71, gc=False):
    """Answers a `SequenceRequest` with `count` values, which may be none, and names the source."""

    request_id: tuple[int, int]
    source: int
    first: int = 0
    step: int = 1
    count: Annotated[int, NATURAL] = 0


Item = (
    RaftEnvelope
    | KvRequest
    | KvResponse
    | WoundNotice
    | AliveQuery
    | AliveReply
    | Members
    | Descriptors
    | SessionMessage
    | Notified
    | NotifyAgain
    | Report
    | PolicyNews
    | ProbeEnvelope
    | Relayed
    | Ping
    | Unanswered
    | CallQuery
    | CallStatus
    | ClockQuery
    | ClockReply
    | YieldRequest
    | YieldRefusal
    | Recall
    | Recalled
    | Hurry
    | SequenceRequest
    | SequenceResponse
    | NodeHeartbeat
    | NodeHeartbeatReply
)

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[list[Item]] = msgspec.msgpack.Decoder(list[Item])

encode_frame = _encoder.encode


def decode_frame(payload: bytes) -> list[Item]:
    """Decode the items of a frame. Raises `ProtocolError` if it is malformed."""
    try:
        return _decoder.decode(payload)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise ProtocolError(f"invalid frame from another node: {error}") from error


class JoinRequest(msgspec.Struct, frozen=True, array_like=True):
    """A node asks to become a member (as node 0), or announces itself again."""

    version: int
    cluster_id: bytes
    node: Annotated[NodeId, _NODE]
    incarnation: int
    address: str
    sql_address: str
    locality: str
    host_id: str
    error_us: int
    """The clock error that the node's own time source reports."""
    off_host_error_us: int = 0
    """Its clock error if members do not share a clock, or 0 if unspecified."""
    id_only: bool = False
    """Only allocate a node id. The node then asks again under that id, which it keeps even if messages are lost."""
    binary_version: int = 1


class JoinResponse(msgspec.Struct, frozen=True, array_like=True):
    """The node's identity and the membership as known to the answering member."""

    cluster_id: bytes
    node: NodeId
    error_bound_us: int
    latest_bound_us: int
    members: list[Member]
    descriptors: list[RangeDescriptor]
    off_host: bool = False
    """Whether members have stopped sharing a clock."""
    settled_us: int = 0
    """A clock error bound that every member uses, or 0 if none is known."""
    promised_version: int = 1
    version: int = 1
    time_offset_us: int = 0
    time_offset_changed_us: int = 0
    bound_number: int = 0
