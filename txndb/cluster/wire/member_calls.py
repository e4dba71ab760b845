"""Calls to a member by its node id. Each names its recipient, because addresses get reused."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from types import UnionType
from typing import Final, Protocol, TypeVar

import msgspec

from txndb.exceptions import ProtocolError, TxndbError, UnavailableError, log_if_internal
from txndb.primitives.ids import NodeId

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

    node: NodeId
    cluster_id: bytes

    async def call_member(self, to: NodeId, method: str, payload: bytes, timeout_us: int) -> bytes:
        """Make a unary call to another member."""


class MemberCalls:
    """Makes and answers the calls of one node."""

    def __init__(self, node: AskingNode) -> None:
        self._node = node
        self._handlers: dict[str, Callable[[bytes], Awaitable[object]]] = {}

    def answer(
        self, subject: str, question_type: type[T] | UnionType, handler: Callable[[T], Awaitable[object]]
    ) -> None:
        """Register the handler of a subject."""
        self._handlers[subject] = lambda encoded: handler(msgspec.msgpack.decode(encoded, type=question_type))

    async def ask(
        self, to: NodeId, subject: str, question: object, answer: type[T], timeout_us: int = TIMEOUT_US
    ) -> T | None:
        """Call a member, which may be this one. Returns None if it does not answer."""
        node = self._node
        encode = msgspec.msgpack.encode
        payload = encode(_MemberRequest(node.cluster_id, to, subject, encode(question)))
        if to == node.node:
            return msgspec.msgpack.decode(await self.on_call(payload), type=answer)
        try:
            response = await node.call_member(to, METHOD, payload, timeout_us)
            return msgspec.msgpack.decode(response, type=answer)
        except (TxndbError, msgspec.DecodeError) as error:
            log_if_internal(error)
            return None

    async def on_call(self, payload: bytes) -> bytes:
        """Dispatch a call to the handler of its subject."""
        request = msgspec.msgpack.decode(payload, type=_MemberRequest)
        if (request.cluster_id, request.to) != (self._node.cluster_id, self._node.node):
            raise UnavailableError(
                f"expected node {request.to} of cluster {request.cluster_id.hex()} at this address, "
                f"found node {self._node.node} of cluster {self._node.cluster_id.hex()}"
            )
        if request.subject not in self._handlers:
            raise ProtocolError(f"no handler is registered for calls with the subject {request.subject!r}")
        return msgspec.msgpack.encode(await self._handlers[request.subject](request.question))
