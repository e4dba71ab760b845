"""Transcoding for clients whose `client_encoding` is not UTF-8.

The server works in UTF-8. For such a client, the strings in its messages are converted on arrival, text values when
they are encoded and decoded (`CodecCache`), and other text in responses before it is sent. The session converts COPY
data itself.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from txndb.pgwire.framing import HEADER_BYTES, message
from txndb.server.pg.contract import Decoder, Encoder
from txndb.sql.types.encodings import UTF8, Encoding, encode, find_encoding

_TEXT_OIDS: Final = frozenset((18, 19, 25, 705, 1042, 1043))
"""The oids of the string types ("char", name, text, unknown, bpchar, varchar), which are text even in binary format."""

_STRINGS_IN: Final = {
    ord("Q"): 1,
    ord("P"): 2,
    ord("B"): 2,
    ord("D"): 1,
    ord("C"): 1,
    ord("E"): 1,
    ord("f"): 1,
}
"""The number of strings at the start of each type of frontend message."""


def transcoding_for(client_encoding: str) -> Encoding | None:
    """Return the encoding to convert from and to, or None if the client uses UTF-8."""
    found = find_encoding(client_encoding)
    return None if found is None or found is UTF8 or not found.codec else found


def is_text(type_oid: int, wire_format: int) -> bool:
    """Return whether a value is sent as characters, and so needs transcoding: it is in text format, or of a string
    type.
    """
    return not wire_format or type_oid in _TEXT_OIDS


def encoder_for(encoding: Encoding, utf8: Encoder) -> Encoder:
    """Wrap the UTF-8 value encoder `utf8` so that it produces the client's encoding.

    The returned encoder raises 22P05 for a character that the client's encoding lacks.
    """
    return lambda value: encode(utf8(value).decode(), encoding)


def decoder_for(encoding: Encoding, utf8: Decoder) -> Decoder:
    """Wrap a decoder of text values to accept the client's encoding."""
    return lambda raw: utf8(raw.decode(encoding.codec).encode())


def request_transcoder(encoding: Encoding) -> Callable[[int, bytes], bytes]:
    """Return a function of a frontend message's type and body that converts its strings to UTF-8."""

    def convert(kind: int, body: bytes) -> bytes:
        end = 0
        for _ in range(_STRINGS_IN.get(kind, 0)):
            end = body.index(0, end) + 1
        return body[:end].decode(encoding.codec).encode() + body[end:]

    return convert


def transcode_responses(data: bytes, encoding: Encoding) -> bytes:
    """Convert errors, notices, parameters and column names in backend messages to the client's encoding. A character
    that it lacks becomes a question mark, because sending an error must not fail."""
    out = []
    at = 0
    while at < len(data):
        stop = at + 1 + int.from_bytes(data[at + 1 : at + HEADER_BYTES], "big")
        kind = data[at : at + 1]
        body = data[at + HEADER_BYTES : stop]
        if kind in (b"E", b"N", b"S") and not body.isascii():
            out.append(message(kind, body.decode().encode(encoding.codec, errors="replace")))
        elif kind == b"T":
            out.append(message(kind, _described(body, encoding)))
        else:
            out.append(data[at:stop])
        at = stop
    return b"".join(out)


def _described(body: bytes, encoding: Encoding) -> bytes:
    parts = [body[:2]]
    at = 2
    for _ in range(int.from_bytes(body[:2], "big")):
        end = body.index(0, at)
        parts.append(body[at:end].decode().encode(encoding.codec, errors="replace"))
        parts.append(body[end : end + 19])
        at = end + 19
    return b"".join(parts)
