"""The text forms of binary strings that `encode` and `decode` know: hex, base64 and escape."""

from __future__ import annotations

import base64
import binascii
import re

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.large_values import (
    check_room,
    converted,
    joined,
)
from txndb.sql.types.representations import parse_escaped, parse_hex


def encode(data: bytes, form: str) -> str:
    """Implement `encode(bytea, format)` for the formats hex, base64 (in lines of 76 characters) and escape."""
    name = form.lower()
    check_room(2 * len(data))
    if name == "hex":
        return data.hex()
    if name == "base64":
        text = base64.b64encode(data).decode()
        return joined("\n", (text[at : at + 76] for at in range(0, len(text), 76)))
    if name == "escape":
        return joined("", map(_escaped, data))
    raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f'unrecognized encoding: "{form}"')


def _escaped(byte: int) -> str:
    if byte == 0 or byte > 127:
        return f"\\{byte:03o}"
    return "\\\\" if byte == 0x5C else chr(byte)


def decode(text: str, form: str) -> bytes:
    """The inverse of `encode`."""
    name = form.lower()
    if name == "hex":
        return parse_hex(text)
    if name == "base64":
        return _decode_base64(text)
    if name == "escape":
        return parse_escaped(text)
    raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f'unrecognized encoding: "{form}"')


def _base64_symbols(text: str) -> str:
    body = re.sub(r"[ \t\r\n]", "", text)
    bad = re.search(r"[^A-Za-z0-9+/=]", body)
    if bad is not None:
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE,
            f'invalid symbol "{bad[0]}" found while decoding base64 sequence',
        )
    return body


def _decode_base64(text: str) -> bytes:
    try:
        return base64.b64decode(converted(_base64_symbols, text), validate=True)
    except binascii.Error:
        hint = "Input data is missing padding, is truncated, or is otherwise corrupted."
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "invalid base64 end sequence", hint=hint) from None
