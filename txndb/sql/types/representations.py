"""How the values of each scalar type are held, read, written and ordered.

The text and binary forms, and their errors, are those of PostgreSQL's input, output, receive and send functions.
"""

from __future__ import annotations

import re
import struct
from collections.abc import Callable
from decimal import Decimal
from functools import partial
from typing import Any, Final, NamedTuple, NoReturn

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.primitives.kinds import Kind
from txndb.sql.large_values import LONG_INPUT_LENGTH, paced, pause
from txndb.sql.types import bits, lsn, macaddr, network, spellings, tid
from txndb.sql.types.context import DEFAULT_CONTEXT, EvalContext
from txndb.sql.types.datetime import calendar, clock, interval
from txndb.sql.types.datetime import parse as dateparse
from txndb.sql.types.datetime.interval import Interval
from txndb.sql.types.json import pathtext as jsonpath
from txndb.sql.types.json import text as jsontext
from txndb.sql.types.numeric import decimals, money, notation
from txndb.sql.types.numeric.decimals import DIGITS_BEFORE_POINT_MAX, INFINITY, NAN, SCALE_MAX, from_digits
from txndb.sql.types.numeric.floats import format_float, format_float4, to_single, toward_exact
from txndb.sql.types.search import queries, vectors
from txndb.sql.types.spellings import with_rare_spellings
from txndb.sql.types.text.lettercase import lower
from txndb.sql.types.whitespace import as_keyword
from txndb.text.deferred_pattern import DeferredPattern

Parser = Callable[[str, EvalContext], Datum]
Formatter = Callable[[Datum], str]
Encoder = Callable[[Datum], bytes]
Decoder = Callable[[bytes], Datum]
NAME_BYTES_MAX: Final = 63


class ValueKind(Kind):
    """The Python representation of a type's values, which determines how keys and rows encode them."""

    BOOL = "bool"
    INT = "int"
    FLOAT = "float"
    DECIMAL = "decimal"
    STR = "str"
    BYTES = "bytes"
    UUID = "uuid"
    INTERVAL = "interval"
    ARRAY = "array"
    RECORD = "record"
    VOID = "void"
    ANY = "any"


class Representation(NamedTuple):
    """Describes how a type's values are held in Python, parsed, formatted, encoded and ordered.

    `parse` and `format` handle the text form, and `encode` and `decode` the binary wire form. Where one of them is
    None, `textio` or `binio` supplies a default based on the type's kind or category.
    """

    kind: ValueKind
    """The Python representation, by which keys and rows are encoded (`SqlType.kind`)."""
    length: int = -1
    parse: Parser | None = None
    format: Formatter | None = None
    encode: Encoder | None = None
    decode: Decoder | None = None
    order: Callable[[Datum], Any] | None = None
    """Maps a value to the key by which it is ordered, grouped and hashed. If None, the value is its own key."""
    key: tuple[str, Callable[[Datum], Datum]] | None = None
    """How to convert a value for an index key: the `ValueKind` of the result, and the function. None means no
    conversion.
    """
    parse_needs_session: bool = False
    """Whether `parse` reads the session's settings, so that a cast from text is not immutable."""
    decode_in_session: Callable[[bytes, EvalContext], Datum] | None = None
    """Takes the place of `decode` if the binary form is read according to the session's settings."""


# The quantifiers are possessive, so that a long text with an invalid end is rejected without backtracking.
_INTEGER: Final = DeferredPattern(r"\s*+([+-]?)(?=[0-9])0*+([0-9]*+)\s*+\Z", re.ASCII)
_FLOAT: Final = DeferredPattern(
    r"\s*+[+-]?(?:[0-9]++(?>\.[0-9]*+)?+|\.[0-9]++)(?:[eE][+-]?[0-9]++)?\s*+\Z", re.ASCII
)
_FLOAT_SPECIAL: Final = DeferredPattern(r"[+-]?(nan|inf|infinity)")
_LARGE_OCTAL: Final = DeferredPattern(r"\s*+[+-]?0++[1-3]?[0-7]{10}\s*+", re.ASCII)
"""PostgreSQL 18 accepts such an oid, although its digits are out of range as a decimal number."""
_FLOAT4_MAX: Final = 3.4028235677973366e38
_FLOAT4_TINY: Final = 2.0**-150
_UUID: Final = DeferredPattern(
    r"\{?([0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{4}-?[0-9a-f]{4})\}?\Z",
    re.ASCII | re.IGNORECASE,
)
_BOOL_TEXTS: Final = {"t": True, "f": False, "true": True, "false": False}
_BOOL_WORDS: Final = {"true": True, "false": False, "yes": True, "no": False, "on": True, "off": False}


def invalid_syntax(type_name: str, text: str) -> NoReturn:
    """Raise 22P02, the error of most input functions for a malformed text."""
    raise sql_error(
        SqlState.INVALID_TEXT_REPRESENTATION, f'invalid input syntax for type {type_name}: "{text}"'
    )


def _int_parser(name: str, bits: int, *, wraps: bool = False) -> Parser:
    """Return an integer parser. With `wraps` the type is unsigned, and negative input wraps around."""
    low = -(2 ** (bits - 1))
    high = 2 ** (bits - 1 + wraps) - 1
    safe = len(str(high))

    def parse(text: str, ctx: EvalContext) -> int:
        if len(text) < safe and text.isdigit() and text.isascii():
            return int(text)
        match = _INTEGER.match(text)
        if match is None and not wraps:
            match = _INTEGER.match(notation.plain_input(text))
        if match is None:
            invalid_syntax(name, text)
        # Twenty digits are already too many for an int64; int() itself refuses thousands of them.
        value = int(f"{match[1]}{match[2] or 0}") if len(match[2]) <= 20 else high + 1
        if not low <= value <= high:
            if wraps and _LARGE_OCTAL.fullmatch(text) and not ctx.semantics.is_stored:
                raise sql_error(
                    SqlState.FEATURE_NOT_SUPPORTED, f"octal input is not supported for type {name}"
                )
            raise sql_error(
                SqlState.NUMERIC_VALUE_OUT_OF_RANGE, f'value "{text}" is out of range for type {name}'
            )
        return value + 2**32 if wraps and value < 0 else value

    return parse


def _parse_money(text: str, ctx: EvalContext) -> int:
    ctx.styles.locales.check_money()
    return money.parse(text)


def parse_bool(text: str, ctx: EvalContext) -> bool:
    """Parse a boolean: 1, 0, or a unique prefix of true, false, yes, no, on or off."""
    if text in _BOOL_TEXTS:
        return _BOOL_TEXTS[text]
    word = as_keyword(text)
    if word in ("1", "0"):
        return word == "1"
    if word and word != "o":
        for name, value in _BOOL_WORDS.items():
            if name.startswith(word):
                return value
    invalid_syntax("boolean", text)


def _special_float(
    type_name: str, text: str, ctx: EvalContext, parse: Callable[[str, EvalContext], float]
) -> float:
    word = as_keyword(text)
    if not _FLOAT_SPECIAL.fullmatch(word):
        if (usual := spellings.respelled(text, ctx, spellings.usual_float, parse)) != text:
            return parse(usual, ctx)
        invalid_syntax(type_name, text)
    return float("nan" if "nan" in word else word)  # NaN has no sign


def parse_float(text: str, ctx: EvalContext) -> float:
    """Parse a FLOAT8. Raise 22003 on overflow or underflow."""
    if _FLOAT.match(text) is None:
        return _special_float("double precision", text, ctx, parse_float)
    value = float(text)
    if value in (float("inf"), float("-inf")) or (value == 0 and _has_nonzero_digit(text)):
        raise sql_error(
            SqlState.NUMERIC_VALUE_OUT_OF_RANGE, f'"{text.strip()}" is out of range for type double precision'
        )
    return value


def _has_nonzero_digit(text: str) -> bool:
    return re.search("[1-9]", re.split("[eE]", text)[0]) is not None


def parse_float4(text: str, ctx: EvalContext) -> float:
    """Parse a FLOAT4, rounding to single precision."""
    if _FLOAT.match(text) is None:
        return _special_float("real", text, ctx, parse_float4)
    value = toward_exact(float(text), text)
    if abs(value) >= _FLOAT4_MAX or (abs(value) <= _FLOAT4_TINY and _has_nonzero_digit(text)):
        raise sql_error(
            SqlState.NUMERIC_VALUE_OUT_OF_RANGE, f'"{text.strip()}" is out of range for type real'
        )
    return to_single(value)


def parse_text_value(text: str, ctx: EvalContext) -> str:
    """Validate a value of a text type, which may hold any character except NUL."""
    if "\0" in text:
        raise sql_error(
            SqlState.CHARACTER_NOT_IN_REPERTOIRE, 'invalid byte sequence for encoding "UTF8": 0x00'
        )
    return text


def parse_name(text: str, ctx: EvalContext) -> str:
    """Parse a NAME, truncating it to 63 bytes at a character boundary."""
    if len(text) * 4 <= NAME_BYTES_MAX:
        return text
    return text.encode()[:NAME_BYTES_MAX].decode(errors="ignore")


HIGH_BYTES: Final = 0x10FF00
"""A "char" above 127 is held as the character with this code plus the byte, so that it sorts after the others."""


def char_of_byte(byte: int) -> str:
    return chr(HIGH_BYTES + byte) if byte > 127 else chr(byte).strip("\0")


def encode_char(value: str) -> bytes:
    return bytes([ord(value) - HIGH_BYTES]) if value > chr(HIGH_BYTES + 127) else value.encode() or b"\0"


def format_char(value: str) -> str:
    return f"\\{ord(value) - HIGH_BYTES:o}" if value > chr(HIGH_BYTES + 127) else value


def parse_char_internal(text: str, ctx: EvalContext) -> str:
    return char_of_byte(int(text[1:], 8)) if re.fullmatch(r"\\[0-3][0-7]{2}", text) else text[:1]


def parse_bytea(text: str, ctx: EvalContext) -> bytes:
    """Parse a BYTEA in hex (`\\x…`) or escape format."""
    if text.startswith("\\x"):
        return parse_hex(text[2:])
    return parse_escaped(text)


def parse_escaped(text: str) -> bytes:
    """Parse BYTEA's escape format, in which a backslash precedes another one or three octal digits."""
    if "\\" not in text:
        return text.encode()
    out = bytearray()
    data = text.encode()
    at = 0
    while at < len(data):
        pause()
        if data[at] != 0x5C:
            end = data.find(b"\\", at)
            end = len(data) if end < 0 else end
            out += data[at:end]
            at = end
        elif data[at + 1 : at + 2] == b"\\":
            out.append(0x5C)
            at += 2
        elif re.match(rb"[0-3][0-7][0-7]", data[at + 1 : at + 4]):
            out.append(int(data[at + 1 : at + 4], 8))
            at += 4
        else:
            raise sql_error(SqlState.INVALID_TEXT_REPRESENTATION, "invalid input syntax for type bytea")
    return bytes(out)


def parse_hex(digits: str) -> bytes:
    """Parse pairs of hexadecimal digits, with optional white space between pairs. Raise 22023 for any other text."""
    try:
        return bytes.fromhex(digits)
    except ValueError:
        for character in paced(digits):
            if character not in "0123456789abcdefABCDEF \n\t\r":
                raise sql_error(
                    SqlState.INVALID_PARAMETER_VALUE, f'invalid hexadecimal digit: "{character}"'
                ) from None
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE, "invalid hexadecimal data: odd number of digits"
        ) from None


def parse_uuid(text: str, ctx: EvalContext) -> bytes:
    """Parse a UUID, with or without braces, and with hyphens wherever PostgreSQL allows them."""
    match = _UUID.match(text)
    if match is None or text.startswith("{") != text.endswith("}"):
        invalid_syntax("uuid", text)
    return bytes.fromhex(match[1].replace("-", ""))


def format_bool(value: bool) -> str:
    return "t" if value else "f"


def format_bytea(value: bytes) -> str:
    return "\\x" + value.hex()


def format_uuid(value: bytes) -> str:
    digits = value.hex()
    return f"{digits[:8]}-{digits[8:12]}-{digits[12:16]}-{digits[16:20]}-{digits[20:]}"


def format_identity(value: str) -> str:
    return value


def decode_text(data: bytes) -> str:
    """Decode bytes as a text value. Raise 22021 if they are not UTF-8 or contain a zero byte."""
    text = decode_utf8(data)
    return text if b"\0" not in data else str(parse_text_value(text, DEFAULT_CONTEXT))


def decode_utf8(data: bytes) -> str:
    """Decode a client's bytes as UTF-8. Raise 22021 with the first invalid bytes."""
    try:
        return str(data, "utf-8")
    except UnicodeDecodeError as error:
        bad = " ".join(f"0x{byte:02x}" for byte in data[error.start : max(error.end, error.start + 1)])
        raise sql_error(
            SqlState.CHARACTER_NOT_IN_REPERTOIRE, f'invalid byte sequence for encoding "UTF8": {bad}'
        ) from None


_INT2: Final = struct.Struct("!h")
_INT4: Final = struct.Struct("!i")
_UINT4: Final = struct.Struct("!I")
_INT8: Final = struct.Struct("!q")
_FLOAT4: Final = struct.Struct("!f")
_FLOAT8: Final = struct.Struct("!d")
_INTERVAL: Final = struct.Struct("!qii")
_NUMERIC_HEADER: Final = struct.Struct("!HhHH")
_NUMERIC_POSITIVE: Final = 0x0000
_NUMERIC_NEGATIVE: Final = 0x4000
_NUMERIC_NAN: Final = 0xC000
_NUMERIC_INFINITY: Final = 0xD000
_NUMERIC_MINUS_INFINITY: Final = 0xF000
_NUMERIC_SPECIAL: Final = {
    _NUMERIC_NAN: NAN,
    _NUMERIC_INFINITY: INFINITY,
    _NUMERIC_MINUS_INFINITY: -INFINITY,
}
_WEIGHT_MAX: Final = DIGITS_BEFORE_POINT_MAX // 4 - 1


def bad_binary(type_name: str) -> NoReturn:
    raise sql_error(
        SqlState.INVALID_BINARY_REPRESENTATION, f"incorrect binary data format for type {type_name}"
    )


def encode_numeric(value: Decimal) -> bytes:
    """Return a NUMERIC's binary wire form: a header (digit count, weight, sign, display scale), then
    base-10000 digits.
    """
    if not value.is_finite():
        if value.is_nan():
            return _NUMERIC_HEADER.pack(0, 0, _NUMERIC_NAN, 0)
        sign_word = _NUMERIC_INFINITY if value > 0 else _NUMERIC_MINUS_INFINITY
        return _NUMERIC_HEADER.pack(0, 0, sign_word, 0x20)  # as PostgreSQL sends it
    text = decimals.format_numeric(value)
    sign = text[0] == "-"
    whole, _, fraction = text[sign:].partition(".")
    scale = len(fraction)
    if not value:
        return _NUMERIC_HEADER.pack(0, 0, _NUMERIC_POSITIVE, scale)
    weight = (len(whole) + 3) // 4 - 1
    digits = whole.rjust(4 * (weight + 1), "0") + fraction
    digits += "0" * (-len(digits) % 4)
    groups = [int(digits[at : at + 4]) for at in range(0, len(digits), 4)]
    while not groups[-1]:
        groups.pop()
    first = 0
    while not groups[first]:
        first += 1
    if first:
        groups = groups[first:]
        weight = weight - first
    flag = _NUMERIC_NEGATIVE if sign else _NUMERIC_POSITIVE
    return struct.pack(f"!HhHH{len(groups)}H", len(groups), weight, flag, scale, *groups)


def _joined(groups: tuple[int, ...]) -> int:
    """Return the integer whose base-10000 digits are `groups`.

    A long list is split in half recursively, because appending the digits one by one takes quadratic time.
    """
    if len(groups) > 64:
        middle = len(groups) // 2
        factor: int = 10_000 ** (len(groups) - middle)
        return _joined(groups[:middle]) * factor + _joined(groups[middle:])
    digits = 0
    for group in groups:
        digits = digits * 10_000 + group
    return digits


def decode_numeric(data: bytes) -> Decimal:
    """The inverse of `encode_numeric`; digits beyond the display scale are cut, as PostgreSQL does."""
    if len(data) < 8:
        bad_binary("numeric")
    count, weight, sign, scale = _NUMERIC_HEADER.unpack_from(data)
    if sign in _NUMERIC_SPECIAL:
        return _NUMERIC_SPECIAL[sign]
    if sign not in (_NUMERIC_POSITIVE, _NUMERIC_NEGATIVE):
        raise sql_error(SqlState.INVALID_BINARY_REPRESENTATION, 'invalid sign in external "numeric" value')
    if scale > SCALE_MAX:
        raise sql_error(SqlState.INVALID_BINARY_REPRESENTATION, 'invalid scale in external "numeric" value')
    if len(data) != 8 + 2 * count:
        bad_binary("numeric")
    groups = struct.unpack_from(f"!{count}H", data, 8)
    if groups and max(groups) > 9999:
        raise sql_error(SqlState.INVALID_BINARY_REPRESENTATION, 'invalid digit in external "numeric" value')
    digits = _joined(groups)
    if weight > _WEIGHT_MAX:
        raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "value overflows numeric format")
    missing = scale + 4 * (weight - count + 1)
    digits = digits * 10**missing if missing >= 0 else digits // 10**-missing
    return from_digits(-digits if sign == _NUMERIC_NEGATIVE else digits, scale)


def struct_decoder(packer: struct.Struct, name: str) -> Decoder:
    unpack = packer.unpack
    size = packer.size

    def decode(data: bytes) -> Datum:
        if len(data) != size:
            bad_binary(name)
        return unpack(data)[0]

    return decode


def _decode_date(data: bytes) -> int:
    if len(data) != 4:
        bad_binary("date")
    days: int = _INT4.unpack(data)[0]
    if calendar.DATE_MIN <= days < calendar.DATE_END or calendar.is_infinite_date(days):
        return days
    calendar.out_of_range("date")


def _timestamp_decoder(with_zone: str) -> Decoder:
    low = calendar.TIMESTAMP_MIN
    end = calendar.TIMESTAMP_END

    def decode(data: bytes) -> int:
        if len(data) != 8:
            bad_binary(f"timestamp {with_zone} time zone")
        stamp_us: int = _INT8.unpack(data)[0]
        if low <= stamp_us < end or calendar.is_infinite(stamp_us):
            return stamp_us
        calendar.out_of_range()

    return decode


_INFINITE_INTERVALS: Final = {form: value for value, form in interval.BINARY_FORMS.items()}


def _encode_interval(value: Interval) -> bytes:
    value = interval.BINARY_FORMS.get(value, value)
    return _INTERVAL.pack(value.microseconds, value.days, value.months)


def _decode_interval(data: bytes) -> Interval:
    if len(data) != _INTERVAL.size:
        bad_binary("interval")
    micros, days, months = _INTERVAL.unpack(data)
    value = Interval(months, days, micros)
    return _INFINITE_INTERVALS.get(value, value)


def _decode_bool(data: bytes) -> bool:
    if len(data) != 1:
        bad_binary("boolean")
    return data != b"\0"


def _decode_uuid(data: bytes) -> bytes:
    if len(data) != 16:
        bad_binary("uuid")
    return bytes(data)


def strip_blanks(value: str) -> str:
    """Remove trailing blanks, as the cast from CHAR(n) to text does."""
    if len(value) > LONG_INPUT_LENGTH:
        pause(len(value) // 1024)
    return value.rstrip(" ")


def _decode_char(data: bytes) -> str:
    return (
        char_of_byte(data[0]) if len(data) == 1 else parse_char_internal(decode_utf8(data), DEFAULT_CONTEXT)
    )


def _decode_jsonb(data: bytes) -> str:
    if data[:1] != b"\1":
        raise sql_error(SqlState.INTERNAL_ERROR, f"unsupported jsonb version number {data[0] if data else 0}")
    return jsontext.canonical(decode_utf8(data[1:]))


def _versioned(value: str) -> bytes:
    return b"\1" + value.encode()


def _plain(parse: Callable[[str], Datum]) -> Parser:
    """Adapt an input function that does not depend on the session."""
    return lambda text, ctx: parse(text)


def _integer(name: str, packer: struct.Struct) -> Representation:
    parse = _int_parser(name, 8 * packer.size, wraps=packer is _UINT4)
    if packer is _UINT4:
        parse = with_rare_spellings(parse, spellings.usual_oid)
    return Representation(ValueKind.INT, packer.size, parse, str, packer.pack, struct_decoder(packer, name))


def _address(*, cidr: bool) -> Representation:
    parse = with_rare_spellings(
        _plain(network.parse_cidr if cidr else network.parse_inet), spellings.usual_address
    )
    key = network.order_key
    return _string(parse, None, network.encoder(cidr=cidr), network.decoder(cidr=cidr), key, ("str", key))


def _hardware_address(size: int, parse: Callable[[str], bytes], decode: Decoder) -> Representation:
    return Representation(ValueKind.BYTES, size, _plain(parse), lambda value: value.hex(":"), bytes, decode)


_string: Final = partial(Representation, ValueKind.STR, -1)
BOOL: Final = Representation(
    ValueKind.BOOL, 1, parse_bool, format_bool, {True: b"\1", False: b"\0"}.__getitem__, _decode_bool
)
BYTEA: Final = Representation(ValueKind.BYTES, -1, parse_bytea, format_bytea, bytes, bytes)
UUID: Final = Representation(ValueKind.UUID, 16, parse_uuid, format_uuid, bytes, _decode_uuid)
VOID: Final = Representation(
    ValueKind.VOID, 4, lambda text, ctx: "", lambda value: "", lambda value: b"", lambda data: ""
)

INT2: Final = _integer("smallint", _INT2)
INT4: Final = _integer("integer", _INT4)
INT8: Final = _integer("bigint", _INT8)
OID: Final = _integer("oid", _UINT4)
PG_LSN: Final = Representation(ValueKind.BYTES, lsn.LSN_BYTES, _plain(lsn.parse), lsn.show, bytes, lsn.decode)
TID: Final = Representation(
    ValueKind.INT,
    6,
    with_rare_spellings(_plain(tid.parse), spellings.usual_tid),
    tid.show,
    tid.encode,
    tid.decode,
)
XID: Final = _integer("xid", _UINT4)
FLOAT4: Final = Representation(
    ValueKind.FLOAT, 4, parse_float4, format_float4, _FLOAT4.pack, struct_decoder(_FLOAT4, "real")
)
FLOAT8: Final = Representation(
    ValueKind.FLOAT, 8, parse_float, format_float, _FLOAT8.pack, struct_decoder(_FLOAT8, "double precision")
)
NUMERIC: Final = Representation(
    ValueKind.DECIMAL,
    -1,
    _plain(notation.parse_numeric),
    decimals.format_numeric,
    encode_numeric,
    decode_numeric,
)
MONEY: Final = Representation(
    ValueKind.INT, 8, _parse_money, money.show, _INT8.pack, struct_decoder(_INT8, "money")
)

TEXT: Final = _string(parse_text_value)
BPCHAR: Final = TEXT._replace(order=strip_blanks, key=("str", strip_blanks))
CITEXT: Final = TEXT._replace(order=lower, key=("str", lower))
NAME: Final = Representation(ValueKind.STR, 64, parse_name)
CHAR: Final = Representation(ValueKind.STR, 1, parse_char_internal, format_char, encode_char, _decode_char)
BITS: Final = _string(_plain(bits.parse), None, bits.encode, bits.decode)

DATE: Final = Representation(
    ValueKind.INT, 4, dateparse.parse_date, calendar.format_date, _INT4.pack, _decode_date
)
TIME: Final = Representation(
    ValueKind.INT, 8, clock.parse_time, calendar.format_time, clock.encode_time, clock.decode_time
)
TIMETZ: Final = Representation(
    ValueKind.INT, 12, clock.parse_timetz, clock.format_timetz, clock.encode_timetz, clock.decode_timetz
)
TIMESTAMP: Final = Representation(
    ValueKind.INT,
    8,
    dateparse.parse_timestamp,
    calendar.format_timestamp,
    _INT8.pack,
    _timestamp_decoder("without"),
)
TIMESTAMPTZ: Final = Representation(
    ValueKind.INT, 8, dateparse.parse_timestamptz, None, _INT8.pack, _timestamp_decoder("with")
)
INTERVAL: Final = Representation(
    ValueKind.INTERVAL,
    16,
    interval.interval_parser(),
    interval.format_interval,
    _encode_interval,
    _decode_interval,
)._replace(order=interval.sort_key, key=("uuid", interval.key_form))

JSON: Final = _string(_plain(jsontext.check), decode=lambda data: jsontext.check(decode_utf8(data)))
JSONB: Final = _string(
    _plain(jsontext.canonical),
    None,
    _versioned,
    _decode_jsonb,
    jsontext.order_key,
    ("bytes", jsontext.key_form),
)
JSONPATH: Final = _string(
    _plain(jsonpath.canonical), None, _versioned, lambda data: jsonpath.canonical(decode_utf8(data[1:]))
)
TSVECTOR: Final = _string(
    with_rare_spellings(
        lambda text, ctx: vectors.canonical(parse_text_value(text, ctx)), spellings.usual_tsvector
    ),
    None,
    vectors.encode,
    vectors.decode,
)._replace(order=vectors.order_key, key=("bytes", vectors.order_key))
TSQUERY: Final = _string(
    lambda text, ctx: queries.make(queries.parse(parse_text_value(text, ctx))), queries.show, queries.encode
)._replace(decode=queries.decode, order=queries.order_key, key=("bytes", queries.order_key))

INET: Final = _address(cidr=False)
CIDR: Final = _address(cidr=True)
MACADDR: Final = _hardware_address(6, macaddr.parse, macaddr.decode)
MACADDR8: Final = _hardware_address(8, macaddr.parse_long, macaddr.decode_long)
