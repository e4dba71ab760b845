"""Backend (server) messages: their structs, the builders that a server uses, and the parser that a client uses.

See the PostgreSQL 15 documentation, chapters 55.7 "Message Formats" and 55.8 "Error and Notice Message Fields". This
module treats column values as bytes. The caller supplies the encoder of each column, and decodes received values.

The hot path is `row_encoder`. For a fixed list of column encoders, it generates a function that converts rows to
DataRow messages, with the loop over the columns unrolled and the length fields of short values precomputed.

Invariants:
1. None (NULL) is sent as the length -1. Every other value is converted to bytes by its column's encoder.
2. An ErrorResponse always has the severity (fields S and V), the SQLSTATE and the message, which the caller of
   `response` must supply. Empty fields are omitted.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache
from typing import Any, Final

import msgspec

from txndb.encoding.generated import define
from txndb.pgwire.framing import (
    HEADER_BYTES,
    Decoder,
    Framer,
    Malformed,
    cstring,
    message,
    must_end,
    pack_i16,
    pack_i32,
    read_values,
    unpack_i16,
    unpack_i32,
    unpack_u16,
    unpack_u32,
    zstring,
)
from txndb.pgwire.frontend import CopyData, CopyDone
from txndb.pgwire.row_reader import RawRow, read_rows
from txndb.primitives.datum import Datum
from txndb.resources import limits

Encoder = Callable[[Datum], bytes]
RowsEncoder = Callable[[Iterable[Sequence[Datum]]], bytes]

AUTHENTICATION_OK: Final = message(b"R", b"\0\0\0\0")
PARSE_COMPLETE: Final = message(b"1", b"")
BIND_COMPLETE: Final = message(b"2", b"")
CLOSE_COMPLETE: Final = message(b"3", b"")
NO_DATA: Final = message(b"n", b"")
EMPTY_QUERY: Final = message(b"I", b"")
PORTAL_SUSPENDED: Final = message(b"s", b"")
COPY_DONE: Final = message(b"c", b"")
READY: Final = {status: message(b"Z", status.encode()) for status in ("I", "T", "E")}


class Column(msgspec.Struct, frozen=True):
    """One column of a RowDescription."""

    name: str
    table_oid: int
    column_no: int
    type_oid: int
    type_len: int
    typmod: int
    format: int = 0


def row_description(columns: Iterable[Column]) -> bytes:
    parts = [b""]
    count = 0
    for column in columns:
        count += 1
        parts.append(zstring(column.name))
        parts.append(column.table_oid.to_bytes(4, "big") + pack_i16(column.column_no))
        parts.append(column.type_oid.to_bytes(4, "big") + pack_i16(column.type_len))
        parts.append(pack_i32(column.typmod) + pack_i16(column.format))
    parts[0] = count.to_bytes(2, "big")
    return message(b"T", b"".join(parts))


def parameter_description(oids: Sequence[int]) -> bytes:
    return message(b"t", len(oids).to_bytes(2, "big") + b"".join(oid.to_bytes(4, "big") for oid in oids))


_LENGTHS: Final = tuple(pack_i32(length) for length in range(256))
"""The length fields of short values are precomputed, because indexing is cheaper than packing."""

_UNROLLED_MAX: Final = 64


def row_encoder(encoders: Sequence[Encoder]) -> RowsEncoder:
    """Return a function, specialised for these columns, that turns rows into DataRow messages."""
    if not encoders:
        empty = message(b"D", b"\0\0")
        return lambda rows: b"".join([empty for _ in rows])
    if len(encoders) > _UNROLLED_MAX:
        return _wide_row_encoder(tuple(encoders))
    count = len(encoders)
    values = ", ".join(f"v{index}" for index in range(count))
    body = []
    for index in range(count):
        body.append(
            f"        if v{index} is None:\n            b{index} = b''\n            l{index} = null\n"
            f"        else:\n            b{index} = e{index}(v{index})\n            n = len(b{index})\n"
            f"            size += n\n            l{index} = lengths[n] if n < 256 else pack(n)\n"
        )
    pieces = ", ".join(f"l{index}, b{index}" for index in range(count))
    source = (
        "def encode(rows):\n    out = []\n    extend = out.extend\n"
        f"    for {values}{',' if count == 1 else ''} in rows:\n        size = {4 + 2 + 4 * count}\n"
        + "".join(body)
        + f"        extend((b'D', lengths[size] if size < 256 else pack(size), columns, {pieces}))\n"
        "    return join(out)\n"
    )
    scope: dict[str, Any] = {f"e{index}": encoder for index, encoder in enumerate(encoders)}
    scope |= {"null": b"\xff\xff\xff\xff", "lengths": _LENGTHS, "pack": pack_i32, "join": b"".join}
    scope["columns"] = count.to_bytes(2, "big")
    encode: RowsEncoder = define(source, scope, "encode")
    return encode


def _wide_row_encoder(encoders: tuple[Encoder, ...]) -> RowsEncoder:
    count = len(encoders).to_bytes(2, "big")

    def encode(rows: Iterable[Sequence[Datum]]) -> bytes:
        out = []
        for row in rows:
            parts = [count]
            for encoder, value in zip(encoders, row, strict=True):
                if value is None:
                    parts.append(b"\xff\xff\xff\xff")
                else:
                    raw = encoder(value)
                    parts.append(pack_i32(len(raw)))
                    parts.append(raw)
            out.append(message(b"D", b"".join(parts)))
        return b"".join(out)

    return encode


def function_call_response(data_row: bytes) -> bytes:
    """Build a FunctionCallResponse with the only value of an encoded DataRow."""
    return message(b"V", data_row[HEADER_BYTES + 2 :])


@lru_cache(maxsize=1024)
def command_complete(tag: str) -> bytes:
    """Build CommandComplete. It is cached because the same few tags recur."""
    return message(b"C", zstring(tag))


def authentication(code: int, data: bytes) -> bytes:
    """Build an authentication message; `Authentication` lists the codes."""
    return message(b"R", code.to_bytes(4) + data)


def parameter_status(name: str, value: str) -> bytes:
    return message(b"S", zstring(name) + zstring(value))


def notification_response(process_id: int, channel: str, payload: str) -> bytes:
    return message(b"A", pack_i32(process_id) + zstring(channel) + zstring(payload))


def backend_key_data(process_id: int, secret: int) -> bytes:
    """Build BackendKeyData, with the process ID and secret key that the client needs for a CancelRequest."""
    return message(b"K", pack_i32(process_id) + secret_bytes(secret))


def secret_bytes(secret: int) -> bytes:
    """Encode a secret key in 4 bytes, or in as many more as it needs."""
    return secret.to_bytes(max(4, (secret.bit_length() + 7) // 8), "big")


def negotiate_protocol_version(minor: int, unrecognized: Sequence[str]) -> bytes:
    """Build NegotiateProtocolVersion with the newest supported version and the unrecognized options."""
    names = b"".join(zstring(name) for name in unrecognized)
    return message(b"v", pack_i32(3 << 16 | minor) + pack_i32(len(unrecognized)) + names)


def copy_in_response(column_count: int, binary: bool = False) -> bytes:
    return message(b"G", _copy_formats(column_count, binary))


def copy_out_response(column_count: int, binary: bool = False) -> bytes:
    return message(b"H", _copy_formats(column_count, binary))


def _copy_formats(column_count: int, binary: bool) -> bytes:
    return bytes([binary]) + column_count.to_bytes(2, "big") + pack_i16(int(binary)) * column_count


def copy_lines(lines: Iterable[bytes]) -> bytes:
    """Build one CopyData per line, because clients expect one message per row (55.2.6)."""
    return b"".join([b"d" + (len(line) + 4).to_bytes(4, "big") + line for line in lines])


def response(kind: bytes, fields: Iterable[tuple[str, str]]) -> bytes:
    """Build ErrorResponse (kind E) or NoticeResponse (kind N) from field codes and texts, omitting empty texts."""
    parts = [code.encode() + text.replace("\0", "").encode() + b"\0" for code, text in fields if text]
    return message(kind, b"".join(parts) + b"\0")


# Messages as a client reads them.


class Authentication(msgspec.Struct, frozen=True):
    """An authentication message from the server. `code` is 0 for AuthenticationOk, 3 for CleartextPassword, 5 for
    MD5Password, 10 for SASL, 11 for SASLContinue and 12 for SASLFinal.
    """

    code: int
    data: bytes


class BackendKeyData(msgspec.Struct, frozen=True):
    """The process ID and secret key that the client must send in a CancelRequest for this connection."""

    process_id: int
    secret: int


class CommandComplete(msgspec.Struct, frozen=True):
    """Reports that a statement has finished. `tag` is its command tag, such as "INSERT 0 1"."""

    tag: str


class CopyResponse(msgspec.Struct, frozen=True):
    """CopyInResponse ("G"), CopyOutResponse ("H") or CopyBothResponse ("W")."""

    direction: str
    binary: bool
    formats: tuple[int, ...]


SAFE_TO_RESEND: Final = "CloseStatelessSession"
"""The routine name in a FATAL error which promises that nothing has run since the last ReadyForQuery, and that the
session had no transaction or other state. The client may send its request again on a new connection (rule Y9).
"""
NOT_RUN: Final = "CloseIdleSession"
"""The routine name in a FATAL error which promises only that nothing has run since the last ReadyForQuery."""
HANDED_OVER: Final = "txndb.handed_over"
"""The name of a ParameterStatus that an embedded node sends in place of DataRows, after passing the rows in memory."""


class DataRow(msgspec.Struct, frozen=True):
    """One result row. Each value is still in its text or binary wire format, and NULL is None."""

    values: list[bytes | None]


class DataRows(msgspec.Struct, frozen=True):
    """The values of consecutive DataRow messages, from a parser with `joins_rows`."""

    rows: list[RawRow]


class ErrorResponse(msgspec.Struct, frozen=True):
    """An error from the server. `fields` is keyed by the one-letter field codes, such as "C" for the SQLSTATE."""

    fields: dict[str, str]


class NoticeResponse(msgspec.Struct, frozen=True):
    """A notice or warning from the server. `fields` is keyed by the one-letter field codes, as in `ErrorResponse`."""

    fields: dict[str, str]


class NotificationResponse(msgspec.Struct, frozen=True):
    """A notification sent with NOTIFY."""

    process_id: int
    channel: str
    payload: str


class ParameterDescription(msgspec.Struct, frozen=True):
    """The parameter types of a statement."""

    oids: tuple[int, ...]


class ParameterStatus(msgspec.Struct, frozen=True):
    """Reports the current value of a run-time parameter, such as `client_encoding`."""

    name: str
    value: str


class ReadyForQuery(msgspec.Struct, frozen=True):
    """Reports that the server is ready for the next query. `status` is "I" if the session is idle, "T" in a
    transaction, and "E" in a failed transaction.
    """

    status: str


class RowDescription(msgspec.Struct, frozen=True):
    """The columns of the rows that follow."""

    columns: tuple[Column, ...]


class Negotiate(msgspec.Struct, frozen=True):
    """NegotiateProtocolVersion: the server's newest minor protocol version, and the options it did not recognize."""

    minor: int
    unrecognized: tuple[str, ...]


class Done(msgspec.Struct, frozen=True):
    """A message that has no body. `kind` is its type byte: "1" for ParseComplete, "2" for BindComplete, "3" for
    CloseComplete, "n" for NoData, "I" for EmptyQueryResponse and "s" for PortalSuspended.
    """

    kind: str


BackendMessage = (
    Authentication
    | BackendKeyData
    | CommandComplete
    | CopyResponse
    | CopyData
    | CopyDone
    | DataRow
    | DataRows
    | ErrorResponse
    | NoticeResponse
    | NotificationResponse
    | ParameterDescription
    | ParameterStatus
    | ReadyForQuery
    | RowDescription
    | Negotiate
    | Done
)


def _authentication(data: bytes, at: int, stop: int) -> BackendMessage:
    code = unpack_i32(data[at:stop], 0)[0]
    return Authentication(code, data[at + 4 : stop])


def _key_data(data: bytes, at: int, stop: int) -> BackendMessage:
    must_end(at + 8, stop)
    return BackendKeyData(unpack_i32(data, at)[0], unpack_u32(data, at + 4)[0])


def _command_complete(data: bytes, at: int, stop: int) -> BackendMessage:
    tag, at = cstring(data, at, stop)
    must_end(at, stop)
    return CommandComplete(tag)


def _copy_response(data: bytes, at: int, stop: int) -> BackendMessage:
    body = data[at:stop]
    count = unpack_u16(body, 1)[0]
    must_end(3 + 2 * count, len(body))
    formats = tuple(unpack_i16(body, 3 + 2 * index)[0] for index in range(count))
    return CopyResponse(chr(data[at - 5]), body[0] == 1, formats)


def _data_row(data: bytes, at: int, stop: int) -> BackendMessage:
    values, at = read_values(data, at, stop)
    must_end(at, stop)
    return DataRow(values)


_DATA_ROW: Final = ord("D")


def _data_rows(data: bytes, start: int, length_max: int) -> tuple[BackendMessage, int]:
    """The `RunDecoder` of rows. It leaves errors to `_data_row`."""
    rows, stop = read_rows(data, start, length_max)
    return DataRows(rows), stop


def _fields(data: bytes, at: int, stop: int) -> dict[str, str]:
    if stop <= at or data[stop - 1] != 0:
        raise ValueError("error or notice fields do not end with a zero byte")
    fields: dict[str, str] = {}
    while data[at] != 0:
        code = chr(data[at])
        # An error sent before the encoding is agreed may be in any encoding, and must still be shown.
        end = data.index(0, at + 1, stop)
        fields[code] = data[at + 1 : end].decode(errors="replace")
        at = end + 1
    must_end(at + 1, stop)
    return fields


def _error(data: bytes, at: int, stop: int) -> BackendMessage:
    return ErrorResponse(_fields(data, at, stop))


def _notice(data: bytes, at: int, stop: int) -> BackendMessage:
    return NoticeResponse(_fields(data, at, stop))


def _notification(data: bytes, at: int, stop: int) -> BackendMessage:
    process_id = unpack_i32(data, at)[0]
    channel, at = cstring(data, at + 4, stop)
    payload, at = cstring(data, at, stop)
    must_end(at, stop)
    return NotificationResponse(process_id, channel, payload)


def _parameter_description(data: bytes, at: int, stop: int) -> BackendMessage:
    count = unpack_u16(data, at)[0]
    at += 2
    must_end(at + 4 * count, stop)
    return ParameterDescription(tuple(unpack_u32(data, at + 4 * index)[0] for index in range(count)))


def _parameter_status(data: bytes, at: int, stop: int) -> BackendMessage:
    name, at = cstring(data, at, stop)
    value, at = cstring(data, at, stop)
    must_end(at, stop)
    return ParameterStatus(name, value)


def _ready(data: bytes, at: int, stop: int) -> BackendMessage:
    must_end(at + 1, stop)
    return ReadyForQuery(chr(data[at]))


def _row_description(data: bytes, at: int, stop: int) -> BackendMessage:
    return _read_columns(data[at:stop])


@lru_cache(maxsize=256)
def _read_columns(data: bytes) -> RowDescription:
    """Parse a RowDescription. It is cached because programs repeat the same few queries."""
    stop = len(data)
    count = unpack_u16(data, 0)[0]
    at = 2
    columns = []
    for _ in range(count):
        name, at = cstring(data, at, stop)
        if at + 18 > stop:
            raise ValueError("message too short")
        columns.append(
            Column(
                name,
                unpack_u32(data, at)[0],
                unpack_i16(data, at + 4)[0],
                unpack_u32(data, at + 6)[0],
                unpack_i16(data, at + 10)[0],
                unpack_i32(data, at + 12)[0],
                unpack_i16(data, at + 16)[0],
            )
        )
        at += 18
    must_end(at, stop)
    return RowDescription(tuple(columns))


def _negotiate(data: bytes, at: int, stop: int) -> BackendMessage:
    minor = unpack_i32(data, at)[0] & 0xFFFF
    count = unpack_i32(data, at + 4)[0]
    at += 8
    names = []
    for _ in range(count):
        name, at = cstring(data, at, stop)
        names.append(name)
    must_end(at, stop)
    return Negotiate(minor, tuple(names))


def _done(kind: str) -> Decoder[BackendMessage]:
    value = Done(kind)

    def decode(data: bytes, at: int, stop: int) -> BackendMessage:
        must_end(at, stop)
        return value

    return decode


_COPY_DONE: Final = CopyDone()

_DECODERS: Final[dict[int, Decoder[BackendMessage]]] = {
    ord("R"): _authentication,
    ord("K"): _key_data,
    ord("C"): _command_complete,
    ord("G"): _copy_response,
    ord("H"): _copy_response,
    ord("W"): _copy_response,
    ord("d"): lambda data, at, stop: CopyData(data[at:stop]),
    ord("c"): lambda data, at, stop: _COPY_DONE,
    ord("D"): _data_row,
    ord("E"): _error,
    ord("N"): _notice,
    ord("A"): _notification,
    ord("t"): _parameter_description,
    ord("S"): _parameter_status,
    ord("Z"): _ready,
    ord("T"): _row_description,
    ord("v"): _negotiate,
} | {ord(kind): _done(kind) for kind in "123nIs"}

_LENGTH_LIMITS: Final = dict.fromkeys(_DECODERS, 4 * limits.MESSAGE_BYTES_MAX)


class BackendParser:
    """The parser of the messages that a client receives on one connection."""

    __slots__ = ("_framer",)

    def __init__(self, *, joins_rows: bool = False) -> None:
        self._framer: Framer[BackendMessage] = Framer(
            _DECODERS, _LENGTH_LIMITS, {_DATA_ROW: _data_rows} if joins_rows else None
        )

    def limit_messages(self, message_bytes: int) -> None:
        """From now on, drop each longer message as it arrives, and return a non-fatal `Malformed` in its place."""
        self._framer.trust_peer(dict.fromkeys(_DECODERS, message_bytes))

    def feed(self, data: bytes) -> list[BackendMessage | Malformed]:
        """Add received bytes, and return the messages that are now complete, in order. Invalid input is returned as
        `Malformed` and never raises.
        """
        return self._framer.feed(data)
