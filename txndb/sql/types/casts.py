"""Casts: which type converts to which, in which context, and by which function (PostgreSQL's pg_cast).

The contexts are ordered: implicit < assignment < explicit. Most casts are declared in a table in this module. The
others follow from general rules:
- Text converts explicitly to every type, through that type's input function.
- Every type converts to text on assignment, through its output function.
- An untyped literal converts implicitly, through the target type's input function.
- An array converts element by element.

If `Cast.fn` is None, the value needs no change. If `Cast.needs` is set, `fn` takes an `EvalContext` before the value.
"""

from __future__ import annotations

from collections.abc import Callable
from decimal import Decimal
from functools import lru_cache, partial
from itertools import product
from typing import Final, Literal

import msgspec

from txndb.encoding.values import BoundedArray, with_bounds
from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.primitives.kinds import Kind
from txndb.sql.large_values import PART_BYTES, paced
from txndb.sql.types import bits, embeddings, hstore, macaddr, network, xmltext
from txndb.sql.types import core as t
from txndb.sql.types.context import DEFAULT_CONTEXT, EvalContext
from txndb.sql.types.core import MULTIRANGES, REG_OIDS, SqlType, element_of, find_type, format_type
from txndb.sql.types.datetime import calendar, clock
from txndb.sql.types.json import scalars as jsonscalars
from txndb.sql.types.json import text as jsontext
from txndb.sql.types.nested import multiranges
from txndb.sql.types.numeric import decimals, money
from txndb.sql.types.numeric.floats import numeric_to_single, to_single, toward_exact
from txndb.sql.types.representations import char_of_byte, encode_char, format_char, parse_name, strip_blanks
from txndb.sql.types.textio import text_formatter, text_parser


class Coercion(Kind):
    """The context of a type conversion, as in pg_cast. Each one allows the casts of those before it."""

    IMPLICIT = "implicit"
    ASSIGNMENT = "assignment"
    EXPLICIT = "explicit"


Convert = Callable[..., Datum]
_RANK: Final = {coercion: rank for rank, coercion in enumerate(Coercion)}


class Cast(msgspec.Struct, frozen=True):
    """The implementation of one cast.

    `fn` converts a value, or is None if the value needs no change. `source` is optional Python source that compiled
    expressions use in place of a call to `fn`, such as `int2_of({0})`. In it, `{0}` stands for the value, and the names
    in `RUNTIME` are available. If `needs` is set, `fn` takes an `EvalContext` as its first argument.
    """

    fn: Convert | None = None
    source: str | None = None
    needs: str | None = None
    volatility: Literal["i", "s"] = "i"
    since_postgres: int = 0
    """The PostgreSQL version that introduced the cast, if that is later than 15."""


def int2_of(value: int) -> int:
    """Return a number as SMALLINT, or raise 22003."""
    if -32768 <= value <= 32767:
        return value
    raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "smallint out of range")


def int4_of(value: int) -> int:
    """Return a number as INT, or raise 22003."""
    if -2147483648 <= value <= 2147483647:
        return value
    raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "integer out of range")


def int8_of(value: int) -> int:
    """Return a number as BIGINT, or raise 22003."""
    if -9223372036854775808 <= value <= 9223372036854775807:
        return value
    raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "bigint out of range")


def oid_of_int4(value: int) -> int:
    """A signed 32-bit number as OID."""
    return value & 0xFFFFFFFF


def oid_of_int8(value: int) -> int:
    """Return a BIGINT as OID, or raise 22003."""
    if 0 <= value <= 0xFFFFFFFF:
        return value
    raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "OID out of range")


def int4_of_oid(value: int) -> int:
    """An OID as a signed 32-bit number."""
    return value - 2**32 if value >= 2**31 else value


def _float_to_int(check: Callable[[int], int], name: str) -> Convert:
    def convert(value: float) -> int:
        if value != value or value in (float("inf"), float("-inf")):
            raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, f"{name} out of range")
        return check(round(value))

    return convert


def _numeric_to_int(low: int, high: int, name: str) -> Convert:
    return lambda value: decimals.to_int(value, low, high, name)


def _bytes_to_int(target: SqlType, value: bytes) -> int:
    """Read a big-endian number. Only a value that has all of the type's bytes can be negative."""
    if len(value) > target.length:
        raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, f"{target} out of range")
    return int.from_bytes(value, signed=len(value) == target.length)


def bool_text(value: bool) -> str:
    """Cast a BOOL to text. The result is "true" or "false", whereas clients are sent "t" or "f"."""
    return "true" if value else "false"


def _integer_to_single(value: int) -> float:
    return to_single(float(value) if abs(value) < 2**53 else toward_exact(float(value), value))


def date_to_timestamptz(ctx: EvalContext, days: int) -> int:
    """Convert a date to its midnight in the session's time zone."""
    if calendar.is_infinite_date(days):
        return calendar.date_to_timestamp(days)
    return calendar.from_zone(calendar.date_to_timestamp(days), ctx.zone)


def timestamp_to_timestamptz(ctx: EvalContext, local_us: int) -> int:
    return calendar.from_zone(local_us, ctx.zone)


def timestamptz_to_timestamp(ctx: EvalContext, stamp_us: int) -> int:
    return (
        stamp_us if calendar.is_infinite(stamp_us) else calendar.checked(calendar.to_zone(stamp_us, ctx.zone))
    )


def timestamptz_to_date(ctx: EvalContext, stamp_us: int) -> int:
    return calendar.timestamp_to_date(calendar.to_zone(stamp_us, ctx.zone))


def vector_to_array(value: list[int]) -> list[int]:
    """Convert an int2vector or oidvector to an array whose subscripts start at 0, as the vector's do."""
    return with_bounds(list(value), (0,))


def char_to_int4(value: str) -> int:
    """Convert a value of the one-byte type "char" to its signed character code, from -128 to 127."""
    code = encode_char(value)[0]
    return code - 256 if code > 127 else code


def int4_to_char(value: int) -> str:
    """Convert a character code to the one-byte type "char"."""
    if not -128 <= value <= 127:
        raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, '"char" out of range')
    return char_of_byte(value % 256)


def _name_of(value: str) -> str:
    return parse_name(value, DEFAULT_CONTEXT)


_SESSION: Final = "session"
_VECTORS: Final = frozenset((t.INT2VECTOR.oid, t.OIDVECTOR.oid))
_TABLE: Final[dict[tuple[int, int], tuple[Coercion, Cast]]] = {}
Types = SqlType | tuple[SqlType, ...]


def _declare(
    context: Coercion,
    sources: Types,
    targets: Types,
    fn: Convert | None = None,
    source: str = "",
    needs: str = "",
    since_postgres: int = 0,
) -> None:
    """Declare a cast from each of `sources` to each of `targets`."""
    cast = Cast(fn, source or None, needs or None, "s" if needs else "i", since_postgres)
    for one, other in product(
        *(given if isinstance(given, tuple) else (given,) for given in (sources, targets))
    ):
        _TABLE[one.oid, other.oid] = context, cast


_implicit, _assignment, _explicit = (partial(_declare, context) for context in Coercion)
_INTEGERS: Final = (t.INT2, t.INT4, t.INT8)
_STRINGS: Final = (t.TEXT, t.BPCHAR, t.VARCHAR)
_OIDS: Final = tuple(map(t.type_by_oid, sorted(REG_OIDS)))

_implicit(t.INT2, t.INT4)
_implicit((t.INT2, t.INT4), t.INT8)
_assignment((t.INT4, t.INT8), t.INT2, int2_of, "int2_of({0})")
_assignment(t.INT8, t.INT4, int4_of, "int4_of({0})")
_implicit(_INTEGERS, t.FLOAT8, float, "float({0})")
_implicit(_INTEGERS, t.FLOAT4, _integer_to_single)
_implicit(_INTEGERS, t.NUMERIC, Decimal, "Decimal({0})")
for _type, _check in zip(_INTEGERS, (int2_of, int4_of, int8_of), strict=True):
    _bits = 8 * _type.length - 1
    _assignment((t.FLOAT4, t.FLOAT8), _type, _float_to_int(_check, str(_type)))
    _assignment(t.NUMERIC, _type, _numeric_to_int(-(2**_bits), 2**_bits - 1, str(_type)))
    _explicit(t.JSONB, _type, jsonscalars.integer(str(_type), _bits))
    _explicit(_type, t.BYTEA, partial(int.to_bytes, length=_type.length, signed=True), since_postgres=18)
    _explicit(t.BYTEA, _type, partial(_bytes_to_int, _type), since_postgres=18)
_implicit(t.FLOAT4, t.FLOAT8)
_assignment(t.FLOAT8, t.FLOAT4, to_single)
_assignment(t.FLOAT8, t.NUMERIC, decimals.from_float)
_assignment(t.FLOAT4, t.NUMERIC, decimals.from_float4)
_implicit(t.NUMERIC, t.FLOAT8, decimals.to_float, "numeric_to_float({0})")
_implicit(t.NUMERIC, t.FLOAT4, numeric_to_single)
_assignment((t.INT4, t.INT8, t.NUMERIC), t.MONEY, money.of_number)
_assignment(t.MONEY, t.NUMERIC, lambda cents: Decimal(f"{cents}e-2"))
_explicit(t.BOOL, t.INT4, int, "int({0})")
_explicit(t.INT4, t.BOOL, bool, "({0} != 0)")

_assignment(t.BOOL, (*_STRINGS, t.CITEXT), bool_text)
_explicit(t.CHAR_INTERNAL, t.INT4, char_to_int4)
_explicit(t.INT4, t.CHAR_INTERNAL, int4_to_char)
_implicit((t.VARCHAR, t.NAME, t.PG_NODE_TREE, t.CITEXT), t.TEXT)
_implicit(t.CHAR_INTERNAL, t.TEXT, format_char)
_implicit((t.TEXT, t.CITEXT), t.VARCHAR)
_implicit((t.TEXT, t.VARCHAR), t.BPCHAR)
_implicit(t.BPCHAR, (t.TEXT, t.VARCHAR), strip_blanks, "{0}.rstrip(' ')")
_implicit(t.BPCHAR, t.NAME, lambda value: _name_of(strip_blanks(value)))
_implicit((t.TEXT, t.VARCHAR), t.NAME, _name_of)
_assignment(t.NAME, (t.BPCHAR, t.VARCHAR))
_assignment(t.CHAR_INTERNAL, (t.BPCHAR, t.VARCHAR), format_char)
_assignment(_STRINGS, t.CHAR_INTERNAL, lambda value: value[:1], "{0}[:1]")
_assignment((t.NAME, t.TEXT, t.VARCHAR), t.CITEXT)
_assignment(t.BPCHAR, t.CITEXT, strip_blanks)
_assignment(t.CITEXT, t.BPCHAR)
_assignment(t.CITEXT, t.NAME, _name_of)

_implicit(t.DATE, t.TIMESTAMP, calendar.date_to_timestamp, "date_to_timestamp({0})")
_implicit(t.DATE, t.TIMESTAMPTZ, date_to_timestamptz, needs=_SESSION)
_assignment(t.TIMESTAMP, t.DATE, calendar.timestamp_to_date, "timestamp_to_date({0})")
_implicit(t.TIMESTAMP, t.TIMESTAMPTZ, timestamp_to_timestamptz, needs=_SESSION)
_assignment(t.TIMESTAMPTZ, t.TIMESTAMP, timestamptz_to_timestamp, needs=_SESSION)
_assignment(t.TIMESTAMPTZ, t.DATE, timestamptz_to_date, needs=_SESSION)
_implicit(t.TIME, t.INTERVAL, clock.to_interval)
_assignment(t.INTERVAL, t.TIME, clock.of_interval)
_implicit(t.TIME, t.TIMETZ, clock.tz_of_time, needs=_SESSION)
_assignment(t.TIMESTAMP, t.TIME, clock.of_timestamp)
_assignment(t.TIMESTAMPTZ, t.TIME, clock.of_timestamptz, needs=_SESSION)
_assignment(t.TIMETZ, t.TIME, clock.of_timetz)
_assignment(t.TIMESTAMPTZ, t.TIMETZ, clock.tz_of_timestamptz, needs=_SESSION)

_implicit((t.INT2, t.INT4), (t.OID, *_OIDS), oid_of_int4)
_implicit(t.INT8, (t.OID, *_OIDS), oid_of_int8)
_assignment((t.OID, *_OIDS), t.INT4, int4_of_oid)
_assignment((t.OID, *_OIDS), t.INT8)
_implicit(t.INT2VECTOR, t.array_of(t.INT2), vector_to_array)
_implicit(t.OIDVECTOR, t.array_of(t.OID), vector_to_array)
for _one, _other in (
    (t.OID, _OIDS),
    (t.REGPROC, t.REGPROCEDURE),
    (t.REGOPER, t.REGOPERATOR),
    (t.BIT, t.VARBIT),
):
    _implicit(_one, _other)
    _implicit(_other, _one)
for _several, _single in MULTIRANGES.items():
    _explicit(t.type_by_oid(_single), t.type_by_oid(_several), multiranges.of)

_assignment(t.XML, _STRINGS)
_explicit(_STRINGS, t.XML, lambda ctx, text: xmltext.parse(text, ctx), needs=_SESSION)
_assignment(t.JSON, t.JSONB, jsontext.canonical)
_assignment(t.JSONB, t.JSON)
_explicit(t.JSONB, t.BOOL, jsonscalars.boolean)
_explicit(t.JSONB, t.FLOAT4, jsonscalars.real)
_explicit(t.JSONB, t.FLOAT8, jsonscalars.double)
_explicit(t.JSONB, t.NUMERIC, jsonscalars.number)
_explicit(t.TEXT_ARRAY, t.HSTORE, hstore.of_array)
_explicit(t.HSTORE, t.JSON, hstore.to_json)
_explicit(t.HSTORE, t.JSONB, jsontext.canonical)
for _type in (t.VECTOR, t.HALFVEC):
    _arrays = tuple(map(t.array_of, (t.INT4, t.FLOAT4, t.FLOAT8, t.NUMERIC)))
    _assignment(_arrays, _type, partial(embeddings.of_array, _type.name))
_implicit(t.VECTOR, t.array_of(t.FLOAT4), embeddings.to_array)
_assignment(t.HALFVEC, t.array_of(t.FLOAT4), embeddings.to_array)
_implicit(t.VECTOR, t.HALFVEC, embeddings.to_half)
_assignment(t.HALFVEC, t.VECTOR)
_assignment(t.INET, t.CIDR, network.network)
_assignment(t.INET, _STRINGS, network.show)
_implicit(t.CIDR, t.INET, network.abbreviate)
_implicit(t.MACADDR, t.MACADDR8, macaddr.widened)
_implicit(t.MACADDR8, t.MACADDR, macaddr.narrowed)
for _type in (t.INT4, t.INT8):
    _explicit(_type, t.BIT, bits.of_integer(8 * _type.length))
    _explicit(t.BIT, _type, bits.to_integer(8 * _type.length, str(_type)))

_TEXT_NEEDS_SESSION: Final = REG_OIDS | {
    oid for oid, one in t.DEFINITIONS.items() if one.category == "D" or one.values.parse_needs_session
}
_OUTPUT_NEEDS_SESSION: Final = REG_OIDS | {
    one.oid for one in (t.BYTEA, t.FLOAT4, t.FLOAT8, t.DATE, t.TIMESTAMP, t.TIMESTAMPTZ, t.INTERVAL, t.RECORD)
}


@lru_cache(maxsize=4096)
def find_cast(source: SqlType, target: SqlType, context: Coercion = Coercion.EXPLICIT) -> Cast | None:
    """Find the cast between two types that is allowed in a context, or return None."""
    if (
        target.oid == t.BIT.oid
        and target.typmod >= 0
        and source in (t.INT4, t.INT8)
        and context == Coercion.EXPLICIT
    ):
        return Cast(
            bits.of_integer(target.typmod)
        )  # This cast keeps the rightmost bits. Applying the modifier would keep the leftmost.
    base = _base_cast(source, target, context)
    if base is None or target.typmod < 0 or (source.oid == target.oid and source.typmod == target.typmod):
        return base
    apply = t.typmod_applier(target, explicit=context == Coercion.EXPLICIT)
    if apply is None:
        return base
    if base.fn is None:
        return Cast(apply)
    convert = base.fn
    if base.needs:
        return Cast(lambda ctx, value: apply(convert(ctx, value)), None, base.needs, base.volatility)
    if source.oid == t.JSONB.oid and target.oid == t.NUMERIC.oid:  # JSON's null becomes NULL.
        return Cast(lambda value: None if (number := convert(value)) is None else apply(number))
    return Cast(lambda value: apply(convert(value)), None, None, base.volatility)


def _base_cast(source: SqlType, target: SqlType, context: Coercion) -> Cast | None:
    if source.oid == target.oid:
        return Cast()
    if source.oid == t.UNKNOWN.oid:
        return _input_cast(target)
    if source.category == "C" and target.oid == t.RECORD.oid:
        return Cast()
    row = _TABLE.get((source.oid, target.oid))
    if row is not None and _RANK[row[0]] <= _RANK[context]:
        return row[1]
    if source.oid in t.TEXT_OIDS and target.oid == t.REGCLASS.oid:
        return _input_cast(target)
    from_vector = source.oid in _VECTORS and context != Coercion.EXPLICIT
    if source.element and target.element and target.oid not in _VECTORS and not from_vector:
        return _array_cast(source, target, context)
    if target.category == "S" and context != Coercion.IMPLICIT and source.category != "S":
        return _output_cast(source)
    if source.category == "S" and context == Coercion.EXPLICIT and target.category not in "PS":
        return _input_cast(target)
    return None


def _reads_session(sql_type: SqlType) -> bool:
    """Whether the type's text form may depend on the session: reg*, user-defined, range and multirange types.

    The reg* and user-defined types need names from the catalog. Ranges are included because tstzrange needs the time
    zone.
    """
    return t.reads_names(sql_type) or (sql_type.element or sql_type.oid) in t.RANGE_ELEMENTS | MULTIRANGES


def _input_cast(target: SqlType) -> Cast | None:
    if target.category == "P" and target.oid not in (t.CSTRING.oid, t.VOID.oid):
        return None
    parse = text_parser(target if target.oid == t.INTERVAL.oid else target.base)
    element = find_type(target.element)
    if target.oid in t.SEARCH_OIDS:  # Unlike in PostgreSQL, indexes may use this cast.
        return Cast(lambda ctx, text: parse(text, ctx), None, _SESSION, "i")
    if (
        _reads_session(target)
        or target.oid in _TEXT_NEEDS_SESSION
        or (element is not None and element.oid in _TEXT_NEEDS_SESSION)
    ):
        return Cast(lambda ctx, text: parse(text, ctx), None, _SESSION, "s")
    if target.category == "S" and target.oid != t.NAME.oid:
        return Cast()
    return Cast(lambda text: parse(text, DEFAULT_CONTEXT))


def _output_cast(source: SqlType) -> Cast:
    element = find_type(source.element)
    if (
        _reads_session(source)
        or source.oid in _OUTPUT_NEEDS_SESSION
        or (element is not None and element.oid in _OUTPUT_NEEDS_SESSION)
    ):
        immutable = source.oid in (
            t.BYTEA.oid,
            t.FLOAT4.oid,
            t.FLOAT8.oid,
        )  # These casts are immutable as in PostgreSQL, although settings affect them.
        return Cast(lambda ctx, v: text_formatter(source, ctx)(v), None, _SESSION, "i" if immutable else "s")
    formatter = text_formatter(source)
    return Cast(formatter, "str({0})" if formatter is str else None)


def _array_cast(source: SqlType, target: SqlType, context: Coercion) -> Cast | None:
    source_element = element_of(source)
    target_element = element_of(target)
    if source_element is None or target_element is None:
        return None
    inner = find_cast(source_element, target_element, context)
    if inner is None:
        return None
    if inner.fn is None:
        return Cast(vector_to_array) if source.oid in _VECTORS else inner
    convert = inner.fn
    if source.oid in _VECTORS:
        if inner.needs:
            return Cast(
                lambda ctx, v: _each(vector_to_array(v), lambda i: convert(ctx, i)), None, inner.needs, "s"
            )
        return Cast(lambda value: _each(vector_to_array(value), convert), None, None, inner.volatility)
    if inner.needs:
        return Cast(lambda ctx, value: _each(value, lambda item: convert(ctx, item)), None, inner.needs, "s")
    return Cast(lambda value: _each(value, convert), None, None, inner.volatility, inner.since_postgres)


def _each(value: list[Datum], convert: Convert) -> list[Datum]:
    made = [
        None if v is None else _each(v, convert) if isinstance(v, list) else convert(v)
        for v in paced(value, PART_BYTES)
    ]
    return with_bounds(made, value.lower) if type(value) is BoundedArray else made


def cannot_cast(source: SqlType, target: SqlType) -> Exception:
    """The error of an impossible explicit cast."""
    return sql_error(
        SqlState.CANNOT_COERCE, f"cannot cast type {format_type(source.oid)} to {format_type(target.oid)}"
    )


@lru_cache(maxsize=8192)
def can_coerce(source_oid: int, target_oid: int) -> bool:
    """Whether an argument of one type is accepted where another is declared (implicit context)."""
    if source_oid in (target_oid, t.UNKNOWN.oid):
        return True
    if target_oid in (t.ANY.oid, t.ANYELEMENT.oid, t.ANYCOMPATIBLE.oid):
        return True
    if target_oid == t.ANYENUM.oid:
        return t.USER_TYPES <= source_oid < t.RANGE_TYPES and source_oid % 2 == 0
    if source_oid == t.RECORD.oid and target_oid >= t.ROW_TYPES:
        return target_oid % 2 == 0  # The binder converts the record field by field.
    source = find_type(source_oid)
    target = find_type(target_oid)
    if source is None or target is None:
        return False
    if target_oid == t.ANYNONARRAY.oid:
        return not source.element
    if target_oid in (t.ANYARRAY.oid, t.ANYCOMPATIBLEARRAY.oid):
        return bool(source.element)
    return find_cast(source, target, "implicit") is not None


def all_casts() -> list[tuple[int, int, Coercion, bool]]:
    """List the casts for pg_cast, each as (source, target, context, whether the value changes)."""
    return [(source, target, row[0], row[1].fn is not None) for (source, target), row in _TABLE.items()]
