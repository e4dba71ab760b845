"""MACADDR and MACADDR8: hardware addresses. A value is its six or eight bytes."""

from __future__ import annotations

import re
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState

_SHORT_FORMS: Final = re.compile(
    r"x{1,2}([:-])(x{1,2}\1){4}x{1,2}|x{6}[:-]?x{6}|x{4}([.-])x{4}\3x{4}".replace("x", "[0-9a-fA-F]")
)
_LONG_FORMS: Final = re.compile(r"xx([:.-]?xx){5}(([:.-]?xx){2})?".replace("x", "[0-9a-fA-F]"))


def _parse(name: str, forms: re.Pattern[str], text: str) -> bytes:
    if not forms.fullmatch(text.strip()) or len(set(":.-") & set(text)) > 1:
        raise sql_error(
            SqlState.INVALID_TEXT_REPRESENTATION, f'invalid input syntax for type {name}: "{text}"'
        )
    return bytes.fromhex("".join(part.zfill(2) for part in re.split("[:.-]", text.strip())))


def parse(text: str) -> bytes:
    return _parse("macaddr", _SHORT_FORMS, text)


def parse_long(text: str) -> bytes:
    return widened(_parse("macaddr8", _LONG_FORMS, text))


def decode_long(data: bytes) -> bytes:
    return widened(decode(data, (6, 8)))


def decode(data: bytes, sizes: tuple[int, ...] = (6,)) -> bytes:
    if len(data) not in sizes:
        raise sql_error(
            SqlState.INVALID_BINARY_REPRESENTATION, "incorrect binary data format for a hardware address"
        )
    return bytes(data)


def widened(value: bytes) -> bytes:
    return value if len(value) == 8 else value[:3] + b"\xff\xfe" + value[3:]


def narrowed(value: bytes) -> bytes:
    if value[3:5] != b"\xff\xfe":
        raise sql_error(
            SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "macaddr8 data out of range to convert to macaddr"
        )
    return value[:3] + value[5:]
