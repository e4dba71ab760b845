"""Wraps unary calls, their responses and snapshot messages in an *envelope*, which adds a version and a checksum.

    envelope = protocol version u8 | CRC-32 u32 | body        (little-endian)
    call     = (method, payload)                  answer = 0 payload | 1 error

Calls and snapshots travel over gRPC, which has no checksum of its own, and TCP's misses one damaged segment in 65,536.
A damaged message counts as lost: it raises `DamagedError` at the receiver and at the waiting caller.

In a stream (`Chain`), each checksum continues from the previous one. So it also detects a message that is missing,
repeated, out of order or from another stream.

Invariants:

1. Invalid bytes from a peer raise only `TxndbError`: a `DamagedError` if they differ from what was sent.
2. A caller gets either the callee's real result or error, or a `DamagedError`, which leaves the outcome unknown.

Frames need no envelope, because their packet has a checksum (`txndb.cluster.wire.packets`). This module does no I/O. It
is used by `txndb.server.peers.rpc` on gRPC, by the simulated network, and by `txndb.cluster.replicas.snapshots`.
"""

from __future__ import annotations

import struct
import zlib
from typing import Final

import msgspec

from txndb.exceptions import DamagedError, InternalError, ProtocolError, SqlError, TxndbError

PROTOCOL_VERSION: Final = 3
"""The version of the protocol between members, and of how they apply commands.

It rules out version 1, which has no checksums on calls and snapshots, and version 2, which garbage-collects transaction
outcomes by the transaction's age alone.
"""
_HEADER: Final = struct.Struct("<BI")
_ANSWER: Final = b"\x00"
_ERROR: Final = b"\x01"
_ERROR_TEXT_CHARS_MAX: Final = 1500


class Chain:
    """The running checksum of a stream, in which each message's checksum continues from the previous one.

    The sender and the receiver have one each.
    """

    __slots__ = ("_checksum",)

    def __init__(self) -> None:
        self._checksum = 0

    def seal(self, body: bytes) -> bytes:
        """Wrap the stream's next message, which must not be empty, in its envelope."""
        self._checksum = zlib.crc32(body, self._checksum)
        return _HEADER.pack(PROTOCOL_VERSION, self._checksum) + body

    def open(self, envelope: bytes) -> bytes:
        """Unwrap the next message. After a `DamagedError`, nothing of the stream may be used."""
        if len(envelope) <= _HEADER.size:
            raise DamagedError("a message from another node is truncated")
        version, checksum = _HEADER.unpack_from(envelope)
        if version != PROTOCOL_VERSION:
            raise DamagedError(
                "a message from another node is damaged, or uses another version of the protocol"
            )
        body = envelope[_HEADER.size :]
        self._checksum = zlib.crc32(body, self._checksum)
        if checksum != self._checksum:
            raise DamagedError("a message from another node arrived damaged")
        return body


class UnaryCall(msgspec.Struct, frozen=True, array_like=True):
    """One unary call."""

    method: str
    payload: bytes


class WireError(msgspec.Struct, frozen=True, array_like=True):
    """A `TxndbError` on its way to the caller."""

    sqlstate: str
    message: str
    detail: str = ""
    hint: str = ""


_encode = msgspec.msgpack.Encoder().encode
_decode_call = msgspec.msgpack.Decoder(UnaryCall).decode
_decode_error = msgspec.msgpack.Decoder(WireError).decode


def encode_call(method: str, payload: bytes) -> bytes:
    return Chain().seal(_encode(UnaryCall(method, payload)))


def decode_call(request: bytes) -> UnaryCall:
    """Decode a call. Raises `DamagedError`, or `ProtocolError` if it is malformed."""
    try:
        return _decode_call(Chain().open(request))
    except (msgspec.DecodeError, UnicodeDecodeError) as e:
        raise ProtocolError(f"malformed RPC request: {e}") from None


def encode_answer(payload: bytes) -> bytes:
    return Chain().seal(_ANSWER + payload)


def encode_error(error: TxndbError) -> bytes:
    """Encode a response that raises this error at the caller. Long texts are truncated."""
    return Chain().seal(_ERROR + to_wire(error))


def decode_answer(answer: bytes) -> bytes:
    """Return the callee's payload. Raises the callee's error, or `DamagedError` if the outcome is unknown."""
    body = Chain().open(answer)
    if body.startswith(_ERROR):
        raise from_wire(body[1:])
    if not body.startswith(_ANSWER):
        raise ProtocolError("malformed RPC response")
    return body[1:]


def to_wire(error: TxndbError) -> bytes:
    """Encode an error."""
    limit = _ERROR_TEXT_CHARS_MAX
    return _encode(WireError(error.code, error.message[:limit], error.detail[:limit], error.hint[:limit]))


def from_wire(data: bytes) -> TxndbError:
    """Decode an error from `to_wire` into its own class, and mark it as a peer's."""
    error = _from_wire(data)
    error.of_peer = True
    return error


def _from_wire(data: bytes) -> TxndbError:
    try:
        wire = _decode_error(data)
    except (msgspec.DecodeError, UnicodeDecodeError) as e:
        return InternalError(f"malformed error from a peer: {e}")
    cls = _error_classes().get(wire.sqlstate)
    if cls is None:
        return SqlError(wire.sqlstate, wire.message, detail=wire.detail, hint=wire.hint)
    return cls(wire.message, detail=wire.detail, hint=wire.hint)


def _error_classes() -> dict[str, type[TxndbError]]:
    """Return the exception class for each SQLSTATE that callers catch by class."""
    by_sqlstate: dict[str, type[TxndbError]] = {}
    classes: list[type[TxndbError]] = [*TxndbError.__subclasses__(), DamagedError]
    for cls in classes:
        if cls is not SqlError:
            by_sqlstate.setdefault(cls.sqlstate, cls)
    return by_sqlstate
