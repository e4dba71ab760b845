"""MACADDR and MACADDR8: hardware addresses. A value is its six or eight bytes."""

from __future__ import annotations

import re
from functools import partial
from typing import Final

from txndb.errors import sql_error
from txndb.sql.types.typedef import CastRow, TypeDefinition

_SHORT, _LONG = 829, 774
_SHORT_FORMS: Final = re.compile(
    r"x{1,2}([:-])(x{1,2}\1){4}x{1,2}|x{6}[:-]?x{6}|x{4}([.-])x{4}\3x{4}".replace("x", "[0-9a-fA-F]")
)
_LONG_FORMS: Final = re.compile(r"xx([:.-]?xx){5}(([:.-]?xx){2})?".replace("x", "[0-9a-fA-F]"))


def _parse(name: str, forms: re.Pattern[str], text: str) -> bytes:
    if not forms.fullmatch(text.strip()) or len(set(":.-") & set(text)) > 1:
        raise sql_error("22P02", f'invalid input syntax for type {name}: "{text}"')
    return bytes.fromhex("".join(part.zfill(2) for part in re.split("[:.-]", text.strip())))


def _decode(data: bytes, sizes: tuple[int, ...] = (6,)) -> bytes:
    if len(data) not in sizes:
        raise sql_error("22P03", "incorrect binary data format for a hardware address")
    return bytes(data)


def _widened(value: bytes) -> bytes:
    return value if len(value) == 8 else value[:3] + b"\xff\xfe" + value[3:]


def _narrowed(value: bytes) -> bytes:
    if value[3:5] != b"\xff\xfe":
        raise sql_error("22003", "macaddr8 data out of range to convert to macaddr")
    return value[:3] + value[5:]


_address = partial(TypeDefinition, kind="bytes", format=lambda v: v.hex(":"), encode=bytes, extremes=False)
TYPES: Final = (
    _address(
        oid=_SHORT,
        array=1040,
        name="macaddr",
        length=6,
        parse=lambda text, ctx: _parse("macaddr", _SHORT_FORMS, text),
        decode=_decode,
    ),
    _address(
        oid=_LONG,
        array=775,
        name="macaddr8",
        length=8,
        parse=lambda text, ctx: _widened(_parse("macaddr8", _LONG_FORMS, text)),
        decode=lambda data: _widened(_decode(data, (6, 8))),
        casts=(CastRow(_SHORT, _LONG, "implicit", _widened), CastRow(_LONG, _SHORT, "implicit", _narrowed)),
    ),
)
