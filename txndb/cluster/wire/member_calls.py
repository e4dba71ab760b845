"""Calls to a member by its node id. Each names its recipient, because addresses get reused."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final, Protocol, TypeVar

import msgspec

from txndb.cluster.environment import Environment
from txndb.cluster.wire.messages import Member
from txndb.errors import ProtocolError, TxndbError, UnavailableError
from txndb.ids import NodeId
from txndb.versions import Since

T = TypeVar("T")
METHOD: Final = "question"
TIMEOUT_US: Final = 2_000_000


class _MemberRequest(msgspec.Struct, frozen=True, array_like=True):
    cluster_id: bytes
    to: NodeId
    subject: str
    question: bytes


class AskingNode(Protocol):
    """The part of a node that `MemberCalls` uses."""

    env: Environment
    node: NodeId
    cluster_id: bytes

    @property
    def version_in_use(self) -> int:
        """The cluster version. These calls exist since version 3."""

    def all_members(self) -> list[Member]:
        """Every member, this one included."""


class MemberCalls:
    """Makes and answers the calls of one node."""

    def __init__(self, node: AskingNode) -> None:
        self._node = node
        self._subjects: dict[str, tuple[Any, Callable[[Any], Awaitable[object]]]] = {}

    def answer(self, subject: str, kind: type[T], by: Callable[[T], Awaitable[object]]) -> None:
        """Register the handler of a subject."""
        self._subjects[subject] = (kind, by)

    async def ask(
        self, to: NodeId, subject: str, question: object, answer: type[T], timeout_us: int = TIMEOUT_US
    ) -> T | None:
        """Call a member, which may be this one. Returns None if it does not answer."""
        node = self._node
        encode = msgspec.msgpack.encode
        payload = encode(_MemberRequest(node.cluster_id, to, subject, encode(question)))
        if to == node.node:
            return msgspec.msgpack.decode(await self.on_call(payload), type=answer)
        address = next((member.address for member in node.all_members() if member.node == to), "")
        if not address or node.version_in_use < Since.MEMBER_CALLS:
            return None
        try:
            said = await node.env.transport.call(address, METHOD, payload, timeout_us)
            return msgspec.msgpack.decode(said, type=answer)
        except (TxndbError, msgspec.DecodeError):
            return None

    async def on_call(self, payload: bytes) -> bytes:
        """Dispatch a call to the handler of its subject."""
        asked = msgspec.msgpack.decode(payload, type=_MemberRequest)
        if (asked.cluster_id, asked.to) != (self._node.cluster_id, self._node.node):
            raise UnavailableError("another node is here now")
        if asked.subject not in self._subjects:
            raise ProtocolError(f"unknown subject {asked.subject!r}")
        kind, by = self._subjects[asked.subject]
        return msgspec.msgpack.encode(await by(msgspec.msgpack.decode(asked.question, type=kind)))
