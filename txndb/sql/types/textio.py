"""Parsing and formatting of values as text, for literals, the wire protocol's text format, COPY, and casts.

`text_parser(type)` and `text_formatter(type, ctx)` return functions that work on `str`. `text_decoder` and
`text_encoder` return functions that work on UTF-8 bytes. Obtain one per column, to avoid dispatching on the type for
every value. A parser enforces the type's modifier, such as the n of VARCHAR(n), as an assignment does. Messages and
SQLSTATEs are those of PostgreSQL's input functions.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from txndb.exceptions import FeatureNotSupportedError, SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.large_values import joined
from txndb.sql.types import spellings
from txndb.sql.types.context import DEFAULT_CONTEXT, USUAL_STYLES, EvalContext
from txndb.sql.types.core import (
    BOOL,
    BYTEA,
    DATE,
    FLOAT4,
    FLOAT8,
    INT2,
    INT4,
    INT8,
    INTERVAL,
    MONEY,
    MULTIRANGES,
    OID,
    POINT,
    RANGE_ELEMENTS,
    RECORD,
    REG_OIDS,
    TIMESTAMP,
    TIMESTAMPTZ,
    XID8,
    SqlType,
    find_type,
    format_type,
    is_multirange,
    is_user_range,
    type_by_oid,
    typmod_applier,
    values_of,
)
from txndb.sql.types.datetime import calendar, interval
from txndb.sql.types.datetime import styles as datestyles
from txndb.sql.types.nested import multiranges
from txndb.sql.types.nested.arraytext import (
    format_array,
    format_record,
    format_vector,
    parse_array,
    parse_vector,
)
from txndb.sql.types.nested.range_bounds import bound_of
from txndb.sql.types.nested.ranges import format_range, parse_range
from txndb.sql.types.nested.records import Record, class_of, field_types, split_record
from txndb.sql.types.numeric.floats import format_float
from txndb.sql.types.points import format_point
from txndb.sql.types.representations import (
    Formatter,
    Parser,
    ValueKind,
    decode_text,
    decode_utf8,
    format_identity,
    parse_text_value,
)
from txndb.sql.types.search.configurations import NAMES as SEARCH_NAMES
from txndb.sql.types.search.configurations import built_in_oid
from txndb.sql.types.spellings import with_rare_spellings

INPUT_ERRORS: Final = ("22", "23", "3F", "42")
"""The classes of the errors by which a type rejects its input: bad data, a domain's constraint, or an unknown name."""


def _finds_built_ins(ctx: EvalContext) -> bool:
    """Return whether the name of a built-in object means that object, so that the catalog need not be asked."""
    return ctx.names is None or not ctx.names.may_hide_built_ins()


def _reg_parser(kind: str) -> Parser:
    def parse(text: str, ctx: EvalContext) -> int:
        if text == "-":
            return 0
        if text.isascii() and text.isdigit():
            return int(text_parser(OID)(text, ctx))
        if kind in SEARCH_NAMES and _finds_built_ins(ctx) and (oid := built_in_oid(kind, text)):
            return oid
        if ctx.names is None:
            raise sql_error(SqlState.FEATURE_NOT_SUPPORTED, f"{kind} needs a catalog to resolve {text!r}")
        return ctx.names.oid_of(kind, text)

    return parse


def _enum_parser(oid: int) -> Parser:
    """Return the function that parses a label of the enum type `oid`.

    If the context has no catalog, it expects the label's internal number instead, which is how catalog descriptors
    store enum values.
    """

    def parse(text: str, ctx: EvalContext) -> int:
        return int(text) if ctx.names is None else ctx.names.enum_number(oid, text)

    return parse


def _array_parser(array: SqlType) -> Parser:
    if (
        array.element == RECORD.oid
    ):  # Records have no input function, which an array without any does not need.
        return lambda text, ctx: parse_array(text, lambda item: text_parser(RECORD)(item, ctx))
    parse_element = text_parser(type_by_oid(array.element))
    if array.is_vector:
        return lambda text, ctx: parse_vector(text, lambda item: parse_element(item, ctx))
    return with_rare_spellings(
        lambda text, ctx: parse_array(text, lambda item: parse_element(item, ctx)), spellings.usual_array
    )


def text_parser(sql_type: SqlType) -> Parser:
    """The input function of a type; it applies the type's modifier as an assignment does."""
    base = _base_parser(sql_type)
    if sql_type.typmod < 0:
        return base
    if sql_type.oid == INTERVAL.oid:
        # The modifier also gives the unit of a bare number, as in INTERVAL '5' DAY.
        return interval.interval_parser(sql_type.typmod)
    if XID8.oid in (sql_type.oid, sql_type.element):
        return partial(_parse_xid8, base)
    apply = typmod_applier(sql_type, explicit=False)
    if apply is None:
        return base
    return lambda text, ctx: apply(base(text, ctx))


def _parse_xid8(parse_bigint: Parser, text: str, ctx: EvalContext) -> Datum:
    """Raise 0A000 for a value that is too large, since it need not be invalid and must not be skipped."""
    try:
        return parse_bigint(text, ctx)
    except SqlError as error:
        if error.code != SqlState.NUMERIC_VALUE_OUT_OF_RANGE:
            raise
        raise FeatureNotSupportedError("xid8 values beyond the range of bigint are not supported") from None


def _parse_composite(oid: int, text: str, ctx: EvalContext) -> Record:
    assert ctx.names is not None  # see `reads_names`
    made = class_of(ctx.names.fields(oid))
    given = zip(made.types, split_record(text, len(made.types)), strict=True)
    return made(None if item is None else text_parser(type_)(item, ctx) for type_, item in given)


def range_subtype(oid: int, ctx: EvalContext) -> SqlType:
    """Return the type of the bounds of a range or multirange type."""
    if not is_user_range(oid):
        return type_by_oid(RANGE_ELEMENTS[MULTIRANGES.get(oid, oid)])
    assert ctx.names is not None  # see `reads_names`
    subtype: SqlType = ctx.names.range_subtype(oid)
    return subtype


def _parse_ranges(oid: int, text: str, ctx: EvalContext) -> str:
    """Parse a range or a multirange."""
    subtype = range_subtype(oid, ctx)
    parse_value = text_parser(subtype)

    def parse_one(written: str) -> str:
        return parse_range(
            MULTIRANGES.get(oid, oid), written, lambda bound: bound_of(subtype, parse_value(bound, ctx))
        )

    return multiranges.parse(text, parse_one) if is_multirange(oid) else parse_one(text)


def _base_parser(sql_type: SqlType) -> Parser:
    if sql_type.category == "C":
        return partial(_parse_composite, sql_type.oid)
    found = values_of(sql_type).parse
    if found is not None:
        return found
    if sql_type.oid in REG_OIDS:
        return _reg_parser(sql_type.name)
    if sql_type.category == "E":
        return _enum_parser(sql_type.oid)
    if sql_type.category == "R":
        return partial(_parse_ranges, sql_type.oid)
    if sql_type.element:
        return _array_parser(sql_type)
    if sql_type.oid == RECORD.oid:
        raise sql_error(
            SqlState.FEATURE_NOT_SUPPORTED, "input of anonymous composite types is not implemented"
        )
    raise sql_error(
        SqlState.FEATURE_NOT_SUPPORTED, f"cannot accept a value of type {format_type(sql_type.oid)}"
    )


def parse_text(sql_type: SqlType, text: str, ctx: EvalContext = DEFAULT_CONTEXT) -> Datum:
    """Parse one literal. Use `text_parser` for many values of one type."""
    return text_parser(sql_type)(text, ctx)


# --- output


def _rounded_formatter(digits: int) -> Formatter:
    """Return a formatter with `digits` significant digits, for an extra_float_digits that is not positive."""
    digits = max(digits, 1)

    def render(value: float) -> str:
        text = format_float(value)
        return text if text[-1].isalpha() else f"{value:.{digits}g}"

    return render


def _styled(oid: int, ctx: EvalContext) -> Formatter | None:
    """Return a type's output function under non-default style settings, or None if the default one applies."""
    styles = ctx.styles
    if oid in (FLOAT4.oid, FLOAT8.oid) and styles.float_digits < 1:
        return _rounded_formatter((6 if oid == FLOAT4.oid else 15) + styles.float_digits)
    if oid == POINT.oid and styles.float_digits < 1:
        return partial(format_point, show=_rounded_formatter(15 + styles.float_digits))
    if oid == DATE.oid and styles.date != "ISO":
        return partial(datestyles.format_date, styles)
    if oid in (TIMESTAMP.oid, TIMESTAMPTZ.oid) and styles.date != "ISO":
        return partial(datestyles.format_timestamp, styles, ctx.zone if oid == TIMESTAMPTZ.oid else None)
    if oid == INTERVAL.oid and styles.interval != "postgres":
        return datestyles.iso_interval if styles.interval == "iso_8601" else datestyles.verbose_interval
    if oid == MONEY.oid:
        styles.locales.check_money()
    if oid == BYTEA.oid and styles.bytea == "escape":
        return lambda value: value.decode("latin-1").translate(_BYTE_ESCAPES)
    return None


_BYTE_ESCAPES: Final = {code: f"\\{code:03o}" for code in range(256) if not 32 <= code < 127} | {92: "\\\\"}


def text_formatter(sql_type: SqlType, ctx: EvalContext = DEFAULT_CONTEXT) -> Formatter:
    """The output function of a type, for one session (its time zone, its catalog)."""
    found = (ctx.styles != USUAL_STYLES and _styled(sql_type.oid, ctx)) or values_of(sql_type).format
    if found is not None:
        return found
    if sql_type.oid == TIMESTAMPTZ.oid:
        return lambda value: calendar.format_timestamptz(value, ctx.zone)
    if sql_type.kind == ValueKind.RECORD:
        return lambda value: format_record(_field_texts(value, ctx))
    if sql_type.oid in REG_OIDS:
        return _reg_formatter(sql_type, ctx)
    if sql_type.category == "R":
        return _ranges_formatter(sql_type.oid, ctx)
    if sql_type.category == "E" and ctx.names is not None:
        names = ctx.names
        return lambda value: names.enum_label(sql_type.oid, value)
    if sql_type.element:
        element = find_type(sql_type.element)
        format_element = text_formatter(element, ctx) if element is not None else str
        if sql_type.is_vector:
            return lambda value: format_vector(value, format_element)
        return lambda value: format_array(value, format_element)
    return str if sql_type.kind == ValueKind.INT else format_identity


def _ranges_formatter(oid: int, ctx: EvalContext) -> Formatter:
    """Return the output function of a range or multirange type. Like an enum, a user's needs the catalog."""
    if is_user_range(oid) and ctx.names is None:
        return format_identity
    built_in = None if is_user_range(oid) else text_formatter(range_subtype(oid, ctx), ctx)

    def format_one(value: str) -> str:
        return format_range(value, built_in or text_formatter(range_subtype(oid, ctx), ctx))

    if is_multirange(oid):
        return lambda value: "{" + joined(",", map(format_one, multiranges.members(value))) + "}"
    return format_one


def _field_texts(value: tuple[Datum, ...], ctx: EvalContext) -> list[str | bool | None]:
    return [
        item if item is None or isinstance(item, bool) else text_formatter(type_, ctx)(item)
        for item, type_ in zip(value, field_types(value), strict=True)
    ]


def _reg_formatter(sql_type: SqlType, ctx: EvalContext) -> Formatter:
    kind = sql_type.name
    search_names = SEARCH_NAMES.get(kind, {})

    def render(value: int) -> str:
        if value == 0:
            return "-"
        if value in search_names and _finds_built_ins(ctx):
            return search_names[value]
        name = ctx.names.name_of(kind, value) if ctx.names is not None else None
        if name is None and kind == "regtype" and find_type(value) is not None:
            return format_type(value)
        return str(value) if name is None else name

    return render


def format_text(sql_type: SqlType, value: Datum, ctx: EvalContext = DEFAULT_CONTEXT) -> str:
    """Format one value. Use `text_formatter` for many values of one type."""
    return text_formatter(sql_type, ctx)(value)


_ENCODERS: Final[dict[int, Callable[[Datum], bytes]]] = {
    BOOL.oid: {True: b"t", False: b"f"}.__getitem__,
    BYTEA.oid: lambda value: b"\\x" + value.hex().encode(),
}


_SAFE_DIGITS: Final = {INT2.oid: 4, INT4.oid: 9, INT8.oid: 18}
"""For each integer type, the number of digits up to which a value always fits, and so needs no range check."""


def text_encoder(sql_type: SqlType, ctx: EvalContext = DEFAULT_CONTEXT) -> Callable[[Datum], bytes]:
    """Return the function that encodes a non-NULL value in the text format."""
    found = _ENCODERS.get(sql_type.oid)
    if found is not None and ctx.styles.bytea == "hex":
        return found
    formatter = text_formatter(sql_type, ctx)
    if formatter is str:
        return b"%d".__mod__
    if formatter is format_identity:
        return str.encode
    return lambda value: formatter(value).encode()


def text_decoder(sql_type: SqlType, ctx: EvalContext = DEFAULT_CONTEXT) -> Callable[[bytes], Datum]:
    """Return the function that decodes a non-NULL value from the text format."""
    parser = text_parser(sql_type)
    if parser is parse_text_value:
        return decode_text

    def decode(data: bytes) -> Datum:
        try:
            text = str(data, "utf-8")
        except UnicodeDecodeError:
            text = decode_utf8(data)  # This raises the SQL error for the invalid bytes.
        return parser(text, ctx)

    if digits := _SAFE_DIGITS.get(sql_type.oid):
        return lambda data: int(data) if len(data) <= digits and data.isdigit() else decode(data)
    return decode
