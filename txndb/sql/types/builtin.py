"""The types that are defined by one record each."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

from txndb.errors import sql_error
from txndb.sql.types import bits, macaddr, network
from txndb.sql.types.context import EvalContext
from txndb.sql.types.datetime import calendar, clock
from txndb.sql.types.json import pathtext as jsonpath
from txndb.sql.types.json import scalars as jsonscalars
from txndb.sql.types.json import text as jsontext
from txndb.sql.types.lettercase import lower
from txndb.sql.types.numeric import money
from txndb.sql.types.search import queries, vectors
from txndb.sql.types.typedef import CastRow, TypeDefinition

TEMPORAL_PRECISION_MAX: Final = 6
_SESSION: Final = "session"


def temporal_typmod(name: str, suffix: str, modifiers: Sequence[int]) -> int:
    """Return the typmod for the precision p of TIMESTAMP(p) and similar types."""
    if len(modifiers) != 1:
        raise sql_error("22023", "invalid type modifier")
    if modifiers[0] < 0:
        raise sql_error("22023", f"{name}({modifiers[0]}){suffix} precision must not be negative")
    return min(modifiers[0], TEMPORAL_PRECISION_MAX)


def spell_temporal(name: str, typmod: int) -> str:
    """`time(3) without time zone`."""
    head, _, tail = name.partition(" ")
    return f"{head}({typmod}) {tail}"


def _rounding(round_: Callable[[Any, int], Any]) -> Callable[[int, bool], Callable[[Any], Any]]:
    return lambda typmod, explicit: lambda value: round_(value, typmod)


def _identity(value: str) -> str:
    return value


def _parse_json(text: str, ctx: EvalContext) -> str:
    return jsontext.check(text)


def _parse_jsonb(text: str, ctx: EvalContext) -> str:
    return jsontext.canonical(text)


def _decode_json(data: bytes) -> str:
    return jsontext.check(_utf8(data))


def _utf8(data: bytes) -> str:
    try:
        return str(data, "utf-8")
    except UnicodeDecodeError:
        raise sql_error("22021", 'invalid byte sequence for encoding "UTF8"') from None


def _without_zero(text: str) -> str:
    if "\0" in text:
        raise sql_error("22021", 'invalid byte sequence for encoding "UTF8": 0x00')
    return text


def _decode_jsonb(data: bytes) -> str:
    if data[:1] != b"\1":
        raise sql_error("XX000", f"unsupported jsonb version number {data[0] if data else 0}")
    return jsontext.canonical(_utf8(data[1:]))


TIME: Final = TypeDefinition(
    oid=1083,
    array=1183,
    name="time",
    title="time without time zone",
    kind="int",
    length=8,
    category="D",
    parse=clock.parse_time,
    format=calendar.format_time,
    encode=clock.encode_time,
    decode=clock.decode_time,
    modifier=lambda given: temporal_typmod("TIME", "", given),
    spell=spell_temporal,
    fit=_rounding(clock.round_time),
    reads_session=True,
    casts=(
        CastRow(1083, 1186, "implicit", clock.to_interval),
        CastRow(1186, 1083, "assignment", clock.of_interval),
        CastRow(1083, 1266, "implicit", clock.tz_of_time, _SESSION),
        CastRow(1114, 1083, "assignment", clock.of_timestamp),
        CastRow(1184, 1083, "assignment", clock.of_timestamptz, _SESSION),
    ),
)
TIMETZ: Final = TypeDefinition(
    oid=1266,
    array=1270,
    name="timetz",
    title="time with time zone",
    kind="int",
    length=12,
    category="D",
    parse=clock.parse_timetz,
    format=clock.format_timetz,
    encode=clock.encode_timetz,
    decode=clock.decode_timetz,
    modifier=lambda given: temporal_typmod("TIME", " WITH TIME ZONE", given),
    spell=spell_temporal,
    fit=_rounding(clock.round_timetz),
    reads_session=True,
    casts=(
        CastRow(1266, 1083, "assignment", clock.of_timetz),
        CastRow(1184, 1266, "assignment", clock.tz_of_timestamptz, _SESSION),
    ),
)
JSON: Final = TypeDefinition(
    oid=114,
    array=199,
    name="json",
    kind="str",
    parse=_parse_json,
    format=_identity,
    encode=str.encode,
    decode=_decode_json,
    ordered=False,
    casts=(CastRow(114, 3802, "assignment", jsontext.canonical),),
)
JSONB: Final = TypeDefinition(
    oid=3802,
    array=3807,
    name="jsonb",
    kind="str",
    parse=_parse_jsonb,
    format=_identity,
    encode=lambda value: b"\1" + value.encode(),
    decode=_decode_jsonb,
    order=jsontext.order_key,
    key=("bytes", jsontext.key_form),
    extremes=False,
    casts=(
        CastRow(3802, 114, "assignment"),
        CastRow(3802, 16, "explicit", jsonscalars.boolean),
        CastRow(3802, 21, "explicit", jsonscalars.integer("smallint", 15)),
        CastRow(3802, 23, "explicit", jsonscalars.integer("integer", 31)),
        CastRow(3802, 20, "explicit", jsonscalars.integer("bigint", 63)),
        CastRow(3802, 700, "explicit", jsonscalars.real),
        CastRow(3802, 701, "explicit", jsonscalars.double),
        CastRow(3802, 1700, "explicit", jsonscalars.number("numeric")),
    ),
)

JSONPATH: Final = TypeDefinition(
    oid=4072,
    array=4073,
    name="jsonpath",
    kind="str",
    parse=lambda text, ctx: jsonpath.canonical(text),
    format=_identity,
    encode=lambda value: b"\1" + value.encode(),
    decode=lambda data: jsonpath.canonical(_utf8(data[1:])),
    ordered=False,
)

_INET: Final = TypeDefinition(
    oid=network.INET,
    array=1041,
    name="inet",
    kind="str",
    category="I",
    preferred=True,
    parse=lambda text, ctx: network.parse_inet(text),
    format=_identity,
    encode=network.encoder(cidr=False),
    decode=network.decoder(cidr=False),
    order=network.order_key,
    key=("str", network.order_key),
    casts=(
        CastRow(network.INET, network.CIDR, "assignment", network.network),
        CastRow(network.INET, 25, "assignment", network.show),
        CastRow(network.INET, 1042, "assignment", network.show),
        CastRow(network.INET, 1043, "assignment", network.show),
    ),
)
_CIDR: Final = TypeDefinition(
    oid=network.CIDR,
    array=651,
    name="cidr",
    kind="str",
    category="I",
    parse=lambda text, ctx: network.parse_cidr(text),
    format=_identity,
    encode=network.encoder(cidr=True),
    decode=network.decoder(cidr=True),
    extremes=False,
    order=network.order_key,
    key=("str", network.order_key),
    casts=(CastRow(network.CIDR, network.INET, "implicit", network.abbreviate),),
)


def _bit_type(
    oid: int, array: int, name: str, title: str, fit: Any, casts: tuple[CastRow, ...]
) -> TypeDefinition:
    return TypeDefinition(
        oid=oid,
        array=array,
        name=name,
        title=title,
        kind="str",
        category="V",
        preferred=oid == bits.VARBIT,
        parse=lambda text, ctx: bits.parse(text),
        format=_identity,
        encode=bits.encode,
        decode=bits.decode,
        extremes=False,
        modifier=bits.modifier(name),
        spell=lambda spelled, typmod: f"{spelled}({typmod})",
        fit=fit,
        casts=casts,
    )


_BIT: Final = _bit_type(
    bits.BIT,
    1561,
    "bit",
    "",
    bits.fit_bit,
    (
        CastRow(bits.BIT, bits.VARBIT, "implicit"),
        CastRow(23, bits.BIT, "explicit", bits.of_integer(32), fitted=bits.of_integer),
        CastRow(20, bits.BIT, "explicit", bits.of_integer(64), fitted=bits.of_integer),
        CastRow(bits.BIT, 23, "explicit", bits.to_integer(32, "integer")),
        CastRow(bits.BIT, 20, "explicit", bits.to_integer(64, "bigint")),
    ),
)
_VARBIT: Final = _bit_type(
    bits.VARBIT, 1563, "varbit", "bit varying", bits.fit_varbit, (CastRow(bits.VARBIT, bits.BIT, "implicit"),)
)

CITEXT: Final = 13900
CITEXTS: Final = 13901
"""PostgreSQL gives an extension's types no fixed oids."""
_CITEXT: Final = TypeDefinition(
    oid=CITEXT,
    array=CITEXTS,
    name="citext",
    extension="citext",
    kind="str",
    category="S",
    parse=lambda text, ctx: _without_zero(text),
    format=_identity,
    encode=str.encode,
    decode=lambda data: _without_zero(_utf8(data)),
    order=lower,
    key=("str", lower),
    casts=(
        CastRow(CITEXT, 25, "implicit"),
        CastRow(CITEXT, 1043, "implicit"),
        CastRow(CITEXT, 1042, "assignment"),
        CastRow(CITEXT, 19, "assignment", lambda value: value.encode()[:63].decode(errors="ignore")),
        *(CastRow(source, CITEXT, "assignment") for source in (19, 25, 1043)),
        CastRow(1042, CITEXT, "assignment", lambda value: value.rstrip(" ")),
        CastRow(16, CITEXT, "assignment", lambda value: "true" if value else "false"),
    ),
)
_TSVECTOR: Final = TypeDefinition(
    oid=3614,
    array=3643,
    name="tsvector",
    kind="str",
    parse=lambda text, ctx: vectors.canonical(_without_zero(text)),
    format=_identity,
    encode=vectors.encode,
    decode=vectors.decode,
    order=vectors.order_key,
    key=("bytes", vectors.order_key),
    extremes=False,
)
_TSQUERY: Final = TypeDefinition(
    oid=3615,
    array=3645,
    name="tsquery",
    kind="str",
    parse=lambda text, ctx: queries.make(queries.parse(_without_zero(text))),
    format=queries.show,
    encode=queries.encode,
    decode=queries.decode,
    order=queries.order_key,
    key=("bytes", queries.order_key),
    extremes=False,
)

_ALL: Final = (
    JSON,
    _CIDR,
    _INET,
    TIME,
    TIMETZ,
    _BIT,
    _VARBIT,
    JSONB,
    JSONPATH,
    _CITEXT,
    money.TYPE,
    _TSVECTOR,
    _TSQUERY,
    *macaddr.TYPES,
)
DEFINITIONS: Final = {definition.oid: definition for definition in _ALL}
TYPE_EXTENSIONS: Final = {one.name: one.extension for one in _ALL if one.extension}
"""The extension of each type that belongs to one, by the type's name."""
_EXTENSIONS_BY_OID: Final = {
    oid: one.extension for one in _ALL if one.extension for oid in (one.oid, one.array)
}


def type_extension(oid: int) -> str:
    """Return the name of the extension that a type or an array type belongs to, or ""."""
    return _EXTENSIONS_BY_OID.get(oid, "")
