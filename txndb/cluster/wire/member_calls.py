"""Unary calls between nodes. Each is declared once as a `Call`, so that mypy checks the caller and the handler.

A call to a member travels in an envelope that names its recipient, because addresses get reused. A *bare* call has no
envelope. It can therefore be sent to an address before either end is a member, and its handler must check the recipient
if that matters.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from inspect import isawaitable
from types import UnionType
from typing import Any, Final, Generic, NamedTuple, Protocol, TypeVar

import msgspec

from txndb.exceptions import ProtocolError, TxndbError, UnavailableError, log_if_internal
from txndb.primitives.ids import NodeId
from txndb.txn.gather import gather

T = TypeVar("T")
To = TypeVar("To")
Question = TypeVar("Question")
Answer = TypeVar("Answer")
TIMEOUT_US: Final = 2_000_000

Carrier = Callable[[To, str, bytes, int], Awaitable[bytes]]
"""Takes a recipient, a method, a payload and a timeout in microseconds, and returns the payload of the answer."""


class Format(NamedTuple, Generic[T]):
    """How a question or an answer is encoded."""

    encode: Callable[[T], bytes]
    decode: Callable[[bytes], T]


RAW: Final = Format[bytes](bytes, bytes)
NOTHING: Final = Format[None](lambda _: msgspec.msgpack.encode(True), lambda _: None)
"""The question of a call whose subject says everything."""


def as_json(kind: type[T]) -> Format[T]:
    return Format(msgspec.json.encode, partial(msgspec.json.decode, type=kind))


def _format_of(kind: type[T] | UnionType | Format[T]) -> Format[T]:
    if isinstance(kind, Format):
        return kind
    return Format(msgspec.msgpack.encode, partial(msgspec.msgpack.decode, type=kind))


class Call(Generic[Question, Answer]):
    """The declaration of a call. A question or an answer that is given as a type is encoded as MessagePack."""

    def __init__(
        self,
        subject: str,
        question: type[Question] | UnionType | Format[Question],
        answer: type[Answer] | UnionType | Format[Answer],
        timeout_us: int = TIMEOUT_US,
        *,
        is_bare: bool = False,
    ) -> None:
        self.subject = subject
        self.question = _format_of(question)
        self.answer = _format_of(answer)
        self.timeout_us = timeout_us
        self.is_bare = is_bare

    async def send(self, carry: Carrier[To], to: To, question: Question, timeout_us: int = 0) -> Answer:
        """Return the answer. Raises the callee's error, `UnavailableError`, or `ProtocolError` if it is malformed."""
        payload = self.question.encode(question)
        return self.decode_answer(await carry(to, self.subject, payload, timeout_us or self.timeout_us))

    def decode_answer(self, payload: bytes) -> Answer:
        try:
            return self.answer.decode(payload)
        except (msgspec.MsgspecError, UnicodeDecodeError) as error:
            raise ProtocolError(f"malformed answer to the call {self.subject!r}: {error}") from error


async def unless_failed(call: Awaitable[T]) -> T | None:
    """Return the answer to a call, or None if the callee is down, refuses it, or does not know it."""
    try:
        return await call
    except TxndbError as error:
        log_if_internal(error)
        return None


class _Envelope(msgspec.Struct, frozen=True, array_like=True):
    cluster_id: bytes
    to: NodeId
    subject: str
    question: bytes


_ENVELOPE: Final = Call("question", _Envelope, RAW, is_bare=True)


class AskingNode(Protocol):
    """The part of a node that `MemberCalls` uses."""

    node: NodeId
    cluster_id: bytes

    def present_nodes(self) -> set[NodeId]:
        """Return this node, and the connected members that have not been unresponsive for long."""


class MemberCalls:
    """Makes and answers the calls of one node. `carry` reaches another member."""

    def __init__(self, node: AskingNode, carry: Carrier[NodeId]) -> None:
        self._node = node
        self._carry = carry
        self._handlers: dict[tuple[str, bool], tuple[Call[Any, Any], Callable[[Any], object]]] = {}
        self.answer(_ENVELOPE, self._on_envelope)

    # -- asking --------------------------------------------------------------------------------------------

    async def call(self, to: NodeId, call: Call[Question, Answer], question: Question) -> Answer:
        """Call a member, which may be this one. Raises like `Call.send`."""
        return await call.send(self._deliver if call.is_bare else self._deliver_in_envelope, to, question)

    async def ask(self, to: NodeId, call: Call[Question, Answer], question: Question) -> Answer | None:
        """Call a member, and return None if it gives no answer. An error of this node's own handler is raised."""
        calling = self.call(to, call, question)
        return await (calling if to == self._node.node else unless_failed(calling))

    async def ask_all(
        self, call: Call[Question, Answer], question: Question, among: Iterable[NodeId] | None = None
    ) -> dict[NodeId, Answer]:
        """Ask the same of all members, including this one, or of those `among` them. See `ask_each`."""
        members = self._node.present_nodes() if among is None else among
        return await self.ask_each(call, dict.fromkeys(members, question))

    async def ask_each(
        self, call: Call[Question, Answer], questions: Mapping[NodeId, Question]
    ) -> dict[NodeId, Answer]:
        """Ask members at the same time, and return the answers that come, in the order of their ids.

        Members that are known to be unresponsive are not asked. So only one that has just stopped causes a delay.
        """
        asked = sorted(self._node.present_nodes().intersection(questions))
        answers = await gather([self.ask(member, call, questions[member]) for member in asked])
        return {member: answer for member, answer in zip(asked, answers, strict=True) if answer is not None}

    def _deliver(self, to: NodeId, method: str, payload: bytes, timeout_us: int) -> Awaitable[bytes]:
        if to == self._node.node:
            return self.on_call(method, payload)
        return self._carry(to, method, payload, timeout_us)

    def _deliver_in_envelope(
        self, to: NodeId, subject: str, question: bytes, timeout_us: int
    ) -> Awaitable[bytes]:
        envelope = _Envelope(self._node.cluster_id, to, subject, question)
        return _ENVELOPE.send(self._deliver, to, envelope, timeout_us)

    # -- answering -----------------------------------------------------------------------------------------

    def answer(
        self, call: Call[Question, Answer], handler: Callable[[Question], Answer | Awaitable[Answer]]
    ) -> None:
        """Register the handler of a call."""
        self._handlers[call.subject, call.is_bare] = call, handler

    def check_recipient(self, cluster_id: bytes, to: int) -> None:
        """Raise `UnavailableError` if a call is meant for another node, which had this one's address."""
        node = self._node
        if (cluster_id, to) != (node.cluster_id, node.node):
            raise UnavailableError(
                f"expected node {to} of cluster {cluster_id.hex()} at this address, "
                f"found node {node.node} of cluster {node.cluster_id.hex()}"
            )

    async def on_call(self, subject: str, payload: bytes, *, is_bare: bool = True) -> bytes:
        """Answer a call. Raises `ProtocolError` if it is unknown or malformed."""
        if (subject, is_bare) not in self._handlers:
            raise ProtocolError(f"unknown RPC method {subject!r}")
        call, handler = self._handlers[subject, is_bare]
        try:
            answer = handler(call.question.decode(payload))
            return call.answer.encode(await answer if isawaitable(answer) else answer)
        except (msgspec.MsgspecError, UnicodeDecodeError) as error:
            raise ProtocolError(f"invalid payload for method {subject!r}: {error}") from error

    async def _on_envelope(self, envelope: _Envelope) -> bytes:
        self.check_recipient(envelope.cluster_id, envelope.to)
        return await self.on_call(envelope.subject, envelope.question, is_bare=False)
