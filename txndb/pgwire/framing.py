"""Splits a byte stream into PostgreSQL messages, for both clients and servers.

See the PostgreSQL 15 documentation, chapter 55 (Frontend/Backend Protocol), "Message Formats". A message consists of a
type byte, a big-endian length that includes the length field itself, and a body. Only a client's first message has no
type byte.

Invariants:
1. At most one incomplete message is buffered between two calls of `feed`, and never one that exceeds the length limit
   of its type. So the limits in `txndb.resources.limits` bound the memory use, whatever the peer sends.
2. A message whose body cannot be parsed is returned as a non-fatal `Malformed`, and parsing continues with the next
   message. The same holds for an oversized message from an authenticated peer, whose bytes are dropped as they arrive.
   After an invalid length or type, the next message cannot be located: `feed` returns one fatal `Malformed`, and
   nothing from then on.
3. `feed` never raises for invalid input.
4. A dropped message is reported only when its last byte has arrived. libpq buffers an answer that arrives while it is
   still sending, and its asynchronous callers would then wait forever for the socket to become readable.

This module neither interprets messages nor reads a socket. `server.pg.stream` and `client.wire` pass it the received
bytes, through `FrontendParser` and `BackendParser`.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import Final, Generic, TypeVar

import msgspec

from txndb.exceptions import ProtocolError, TxndbError, sql_error
from txndb.exceptions.sqlstate import SqlState

_unpack_header = struct.Struct("!BI").unpack_from
unpack_u32 = struct.Struct("!I").unpack_from
unpack_i32 = struct.Struct("!i").unpack_from
unpack_u16 = struct.Struct("!H").unpack_from
unpack_i16 = struct.Struct("!h").unpack_from
pack_i32 = struct.Struct("!i").pack
pack_i16 = struct.Struct("!h").pack
pack_header: Final = struct.Struct("!cI").pack

HEADER_BYTES: Final = 5
DROP_BYTES_MAX: Final = 0x3FFFFFFF
"""PostgreSQL's own limit on a message. A larger length field is invalid."""

M = TypeVar("M")
Decoder = Callable[[bytes, int, int], M]
"""A decoder parses the body data[start:stop]. It raises ValueError, IndexError or struct.error if that is malformed."""
RunDecoder = Callable[[bytes, int, int], tuple[M, int]]
"""A run decoder takes the data, the offset of a message and the length limit. It decodes consecutive messages of one
type into one value while they are complete and valid, and also returns the offset after the last.
"""


class Malformed(msgspec.Struct, frozen=True):
    """Stands in for a message that could not be parsed. `kind` is the message's type byte, and is empty if the error is
    `fatal`. After a fatal error, the parser returns no more messages.
    """

    error: TxndbError
    fatal: bool
    kind: str = ""


def message(kind: bytes, body: bytes) -> bytes:
    """Prefix a body with its type byte and length."""
    return pack_header(kind, len(body) + 4) + body


def cstring(data: bytes, start: int, stop: int) -> tuple[str, int]:
    """Return the zero-terminated string at `start` and the position after it."""
    end = data.index(0, start, stop)
    return data[start:end].decode(), end + 1


def zstring(text: str) -> bytes:
    """Encode a zero-terminated string. A zero inside it is an error, because it would end the string early."""
    raw = text.encode()
    if 0 in raw:
        raise sql_error(
            SqlState.CHARACTER_NOT_IN_REPERTOIRE,
            "a text sent to a PostgreSQL peer cannot contain a NUL character",
        )
    return raw + b"\0"


def read_values(data: bytes, at: int, stop: int) -> tuple[list[bytes | None], int]:
    """Return the values of a DataRow or Bind (length -1 is NULL) and the position after them."""
    count = unpack_u16(data, at)[0]
    at += 2
    values: list[bytes | None] = []
    append = values.append
    for _ in range(count):
        size = unpack_i32(data, at)[0]
        at += 4
        if size >= 0:
            append(data[at : at + size])
            at += size
        elif size == -1:
            append(None)
        else:
            raise ValueError(f"invalid value length {size}")
        if at > stop:
            raise ValueError("message too short")
    return values, at


def must_end(at: int, stop: int) -> None:
    """Raise ValueError unless the parsed fields, which end at offset `at`, fill the body exactly up to `stop`."""
    if at != stop:
        raise ValueError("message has the wrong length")


def decode_error(kind: int, error: Exception) -> TxndbError:
    """Return the error for a body that its decoder could not parse."""
    if isinstance(error, UnicodeDecodeError):
        bad = " ".join(f"0x{byte:02x}" for byte in error.object[error.start : error.start + 1])
        return sql_error(
            SqlState.CHARACTER_NOT_IN_REPERTOIRE, f'invalid byte sequence for encoding "UTF8": {bad}'
        )
    return ProtocolError(f"invalid message format in message type {chr(kind)!r}")


def _transcoding_decoder(
    kind: int, decoder: Decoder[M], convert: Callable[[int, bytes], bytes]
) -> Decoder[M]:
    def decode(data: bytes, at: int, stop: int) -> M:
        body = convert(kind, data[at:stop])
        return decoder(body, 0, len(body))

    return decode


def _joined_bodies(data: bytes, at: int, length_max: int) -> tuple[bytes, int]:
    """Concatenate the bodies of the consecutive complete messages of one type at offset `at`. Return them and the end
    offset.
    """
    bodies = []
    kind = data[at]
    end = len(data)
    while end - at >= HEADER_BYTES:
        found, length = _unpack_header(data, at)
        stop = at + 1 + length
        if found != kind or stop > end or not 4 <= length <= length_max:
            break
        bodies.append(data[at + HEADER_BYTES : stop])
        at = stop
    return b"".join(bodies), at


class Framer(Generic[M]):
    """Splits a stream into messages and decodes them. `length_limits` has the largest length field for each type."""

    __slots__ = (
        "_buffer",
        "_dead",
        "_decoders",
        "_drop_error",
        "_drop_max",
        "_dropping",
        "_length_limits",
        "_need",
        "_run_decoders",
        "_utf8_decoders",
        "joined_kind",
    )

    def __init__(
        self,
        decoders: dict[int, Decoder[M]],
        length_limits: dict[int, int],
        run_decoders: dict[int, RunDecoder[M]] | None = None,
    ) -> None:
        self._run_decoders = run_decoders or {}
        self._decoders = decoders
        self._length_limits = length_limits
        self._buffer = bytearray()
        self._need = HEADER_BYTES
        self._dead = False
        self._drop_max = 0
        self._dropping = 0
        self._drop_error: Malformed | None = None
        self._utf8_decoders = decoders
        self.joined_kind = -1
        """The type byte of messages to merge, or -1 for none. When consecutive messages of this type arrive together,
        their bodies are concatenated and decoded as one message.
        """

    def convert_strings(self, convert: Callable[[int, bytes], bytes] | None) -> None:
        """From now on, transcode message bodies to UTF-8 with `convert(kind, body)`. None turns transcoding off."""
        self._decoders = self._utf8_decoders
        if convert is not None:
            self._decoders = {
                kind: _transcoding_decoder(kind, decoder, convert)
                for kind, decoder in self._utf8_decoders.items()
            }

    def trust_peer(self, length_limits: dict[int, int]) -> None:
        """Apply the limits of an authenticated peer. An oversized message is now dropped without ending the stream."""
        self._length_limits = length_limits
        self._drop_max = DROP_BYTES_MAX

    @property
    def buffered_bytes(self) -> int:
        """The number of buffered bytes of an unfinished message."""
        return len(self._buffer)

    @property
    def is_between_messages(self) -> bool:
        """Whether the next byte begins a message that will be decoded."""
        return not (self._buffer or self._dropping or self._dead)

    def decode_sole(self, data: bytes, stop: int) -> M | None:
        """Return the message in `data[:stop]` if that is exactly one valid message. Otherwise `feed` has to get it."""
        if self._buffer or self._dropping or self._dead or stop < HEADER_BYTES:
            return None
        length = unpack_u32(data, 1)[0]
        if 1 + length != stop or length > self._length_limits.get(data[0], 0):
            return None
        try:
            return self._decoders[data[0]](data, HEADER_BYTES, stop)
        except (ValueError, IndexError, struct.error):
            return None

    def feed(self, data: bytes) -> list[M | Malformed]:
        """Add received bytes, and return the messages that are now complete, in order."""
        buffer = self._buffer
        out: list[M | Malformed] = []
        if self._drop_error is not None:
            dropped = min(self._dropping, len(data))
            self._dropping -= dropped
            if self._dropping:
                return out
            out.append(self._drop_error)
            self._drop_error = None
            data = data[dropped:]
        if buffer:
            buffer += data
            if len(buffer) < self._need:
                return []
            data = bytes(buffer)
            buffer.clear()
        if self._dead:
            return []
        at = 0
        end = len(data)
        length_limits = self._length_limits
        self._need = HEADER_BYTES
        while end - at >= HEADER_BYTES:
            kind = data[at]
            length = unpack_u32(data, at + 1)[0]
            stop = at + 1 + length
            if not 4 <= length <= length_limits.get(kind, 0):
                invalid = self._invalid_header(kind, length)
                if self._dead:
                    return [*out, invalid]
                if stop > end:
                    self._dropping = stop - end
                    self._drop_error = invalid
                    return out
                out.append(invalid)
                at = stop
                continue
            if stop > end:
                self._need = 1 + length
                break
            if kind in self._run_decoders:
                run, run_stop = self._run_decoders[kind](data, at, length_limits[kind])
                if run_stop > at:
                    out.append(run)
                    at = run_stop
                    continue
            try:
                if kind == self.joined_kind:
                    body, stop = _joined_bodies(data, at, length_limits[kind])
                    out.append(self._decoders[kind](body, 0, len(body)))
                else:
                    out.append(self._decoders[kind](data, at + HEADER_BYTES, stop))
            except (ValueError, IndexError, struct.error) as error:
                out.append(Malformed(decode_error(kind, error), False, chr(kind)))
            at = stop
        if at < end:
            buffer += data[at:] if at else data
        return out

    def _invalid_header(self, kind: int, length: int) -> Malformed:
        limit = self._length_limits.get(kind, 0)
        if limit > 4 and 4 <= length <= self._drop_max:
            text = f"message of type {chr(kind)!r} has {length} bytes, more than the {limit} allowed"
            return Malformed(sql_error(SqlState.PROGRAM_LIMIT_EXCEEDED, text), False, chr(kind))
        self._dead = True
        if not limit:
            return Malformed(ProtocolError(f"invalid message type {kind}"), True)
        if length < 4:
            return Malformed(ProtocolError("invalid message length"), True)
        text = f"message of type {chr(kind)!r} has {length} bytes, more than the {limit} allowed"
        return Malformed(sql_error(SqlState.PROGRAM_LIMIT_EXCEEDED, text), True)
