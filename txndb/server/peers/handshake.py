"""Encodes and decodes the handshake between nodes, without I/O.

A connection opens with `MAGIC` and one packet with a `Hello`. The listener replies with one packet with a `Welcome`,
which accepts or gives a reason for refusing. After that the dialling side sends packets and the listener only reads.
Each pair of nodes has one connection per direction, so simultaneous connections need no tie-break. Packets are defined
in `txndb.cluster.wire.packets`.

Invariant: invalid input raises `ProtocolError`, never anything else.
"""

from __future__ import annotations

from typing import Final

import msgspec

from txndb.cluster.wire.envelopes import PROTOCOL_VERSION
from txndb.cluster.wire.packets import encode_packet
from txndb.exceptions import ProtocolError
from txndb.releases.versions import UNANNOUNCED_RELEASE

MAGIC: Final = b"TXNF"
HTTP2_MAGIC: Final = b"PRI "
VERSION: Final = PROTOCOL_VERSION
HANDSHAKE_BYTES_MAX: Final = 4096


class Hello(msgspec.Struct, frozen=True, array_like=True):
    """The dialling node's identity, and the node that it expects to reach."""

    version: int
    cluster_id: bytes
    node: int
    incarnation: int
    to: int
    release: int = UNANNOUNCED_RELEASE
    """The node's `BINARY_VERSION`, whichever version it holds."""


class Welcome(msgspec.Struct, frozen=True, array_like=True):
    """The listener's answer; `error` is empty when it accepts."""

    version: int
    node: int
    incarnation: int
    error: str = ""
    release: int = UNANNOUNCED_RELEASE


_HELLO: Final = msgspec.msgpack.Decoder(Hello)
_WELCOME: Final = msgspec.msgpack.Decoder(Welcome)


def encode_hello(hello: Hello) -> bytes:
    return MAGIC + encode_packet([msgspec.msgpack.encode(hello)])


def encode_welcome(welcome: Welcome) -> bytes:
    return encode_packet([msgspec.msgpack.encode(welcome)])


def decode_hello(frame: bytes) -> Hello:
    """Decode a `Hello`, or raise `ProtocolError`."""
    try:
        return _HELLO.decode(frame)
    except (msgspec.DecodeError, UnicodeDecodeError) as e:
        raise ProtocolError(f"malformed peer handshake: {e}") from None


def decode_welcome(frame: bytes) -> Welcome:
    """Decode a `Welcome`, or raise `ProtocolError`."""
    try:
        return _WELCOME.decode(frame)
    except (msgspec.DecodeError, UnicodeDecodeError) as e:
        raise ProtocolError(f"malformed reply to a peer handshake: {e}") from None
