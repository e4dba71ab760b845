"""What members send each other over the framed connections: one frame is one list of these.

Raft messages and range requests share a frame, coalesced per turn of the loop. Fields are only appended,
with defaults, so that neighbouring versions understand each other.
"""

from __future__ import annotations

from typing import Annotated

import msgspec

from txndb.cluster.policy import Policy
from txndb.errors import ProtocolError
from txndb.ids import AttemptId, NodeId, RangeId
from txndb.raft.types import NATURAL, AnyMessage
from txndb.ranges.api import Request, Response
from txndb.ranges.descriptor import RangeDescriptor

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


class KvResponse(msgspec.Struct, frozen=True, array_like=True, tag=3, gc=False):
    """The answer to the request of this number."""

    number: int
    response: Response


class WoundNotice(msgspec.Struct, frozen=True, array_like=True, tag=4, gc=False):
    """This attempt of yours lost its locks; it will find out at its next request anyway."""

    attempt: AttemptId
    key: bytes = b""
    winner: bytes = b""


class AliveQuery(msgspec.Struct, frozen=True, array_like=True, tag=5, gc=False):
    """Rule K5: which of these attempts of yours are alive? Asked by a range's leaseholder."""

    range_id: RangeId
    incarnation: int
    attempts: list[AttemptId]


class AliveReply(msgspec.Struct, frozen=True, array_like=True, tag=6, gc=False):
    """Rule K5: those that live, those that do not, and the incarnation that says so."""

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
    locality: str = ""
    host_id: str = ""
    speaks: int = 1
    """The newest cluster version that its program understands (`txndb.cluster.members.version`)."""


class Members(msgspec.Struct, frozen=True, array_like=True, tag=7, gc=False):
    """What the sender knows of the membership; merged by incarnation."""

    members: list[Member]


class Descriptors(msgspec.Struct, frozen=True, array_like=True, tag=8, gc=False):
    """Range descriptors for the receiver's routing cache (range 1's in particular); none: it is asked for its own."""

    descriptors: list[RangeDescriptor]


class SessionMessage(msgspec.Struct, frozen=True, array_like=True, tag=10, gc=False):
    """A message of the SQL layer between nodes (catalogue leases), opaque here."""

    payload: bytes


class Notified(msgspec.Struct, frozen=True, array_like=True, tag=11, gc=False):
    """What sessions of the sender have sent by NOTIFY. `number` counts these messages of one incarnation. Without texts
    it only says how far they go; `oldest`: those before it cannot be had any more."""

    incarnation: int
    number: int
    database_id: int = 0
    texts: list[tuple[int, str, str]] = []
    oldest: bool = False


class NotifyAgain(msgspec.Struct, frozen=True, array_like=True, tag=12, gc=False):
    """The sender lacks your messages from this number on."""

    incarnation: int
    number: int


class Report(msgspec.Struct, frozen=True, array_like=True, tag=13, gc=False):
    """The sender lives, and holds so much. Since cluster version 3."""

    policy_version: int
    """Of the policy that it has synced."""
    able: bool
    """Whether it has room, trusts its clock and is not about to stop."""
    receiving: bool
    replicas: int
    leases: int
    load: int
    silent: list[NodeId]
    """Whom it has not heard for `node_dead_after`."""
    aligning: list[RangeId] = []
    """The ranges whose replicas it brings to their neighbours', for a merge."""


class PolicyNews(msgspec.Struct, frozen=True, array_like=True, tag=14, gc=False):
    """The policy as the sender knows it. Since cluster version 3."""

    policy: Policy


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
)

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[list[Item]] = msgspec.msgpack.Decoder(list[Item])

encode_frame = _encoder.encode


def decode_frame(payload: bytes) -> list[Item]:
    """The items of a frame; raises `ProtocolError` for bytes that are none."""
    try:
        return _decoder.decode(payload)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise ProtocolError(f"not a frame of this protocol: {error}") from error


class JoinRequest(msgspec.Struct, frozen=True, array_like=True):
    """A node asks to become (node 0) or to be known again as a member."""

    version: int
    cluster_id: bytes
    node: Annotated[NodeId, _NODE]
    incarnation: int
    address: str
    sql_address: str
    locality: str
    host_id: str
    error_us: int
    """What the node's own source says its clock may be off by."""
    off_host_error_us: int = 0
    """The same where members do without a shared clock; 0: not said."""
    id_only: bool = False
    """Give it a node id and no more: it asks again as that node, which it then stays whatever is lost."""
    speaks: int = 1


class JoinResponse(msgspec.Struct, frozen=True, array_like=True):
    """The node's identity and the membership as known to the answering member."""

    cluster_id: bytes
    node: NodeId
    error_bound_us: int
    latest_bound_us: int
    members: list[Member]
    descriptors: list[RangeDescriptor]
    off_host: bool | None = None
    """Whether members do without a shared clock; None: not said."""
    settled_us: int | None = None
    """An E that every member uses; None: not said."""
    promised_version: int = 1
    version: int = 1
