"""Encoding and decoding of values in PostgreSQL's binary wire format (its typsend and typreceive functions).

Call `binary_encoder(type)` or `binary_decoder(type)` once per column, and apply the returned function to each value.
Decoders check lengths and bounds, so malformed bytes from a client raise 22P03 or 08P01 and never cause a crash. NULL
is not handled here, because the protocol message represents it as a length of -1.
"""

from __future__ import annotations

import struct
from functools import partial
from typing import Final

from txndb.encoding.values import with_bounds
from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.large_values import PART_BYTES, joined, paced
from txndb.sql.types.context import DEFAULT_CONTEXT, EvalContext
from txndb.sql.types.core import (
    MULTIRANGES,
    SqlType,
    element_of,
    find_type,
    format_type,
    is_multirange,
    typmod_applier,
    values_of,
)
from txndb.sql.types.datetime.interval import checked_input
from txndb.sql.types.nested import multiranges, ranges
from txndb.sql.types.nested.range_bounds import bound_of, value_of
from txndb.sql.types.nested.records import Record, class_of, field_types
from txndb.sql.types.ordering import lower_bounds
from txndb.sql.types.representations import (
    Decoder,
    Encoder,
    ValueKind,
    bad_binary,
    decode_text,
    struct_decoder,
)
from txndb.sql.types.textio import range_subtype, text_decoder, text_encoder

_INT4: Final = struct.Struct("!i")
_UINT4: Final = struct.Struct("!I")
_ARRAY_HEADER: Final = struct.Struct("!iiI")
_ARRAY_DIMENSION: Final = struct.Struct("!ii")
_DIMENSIONS_MAX: Final = 6
_ARRAY_ELEMENTS_MAX: Final = 0x07FFFFFF
_FIXED_OIDS_END: Final = 10_000
"""Type oids from here on differ between servers. As in PostgreSQL, decoders do not check them."""


def binary_encoder(sql_type: SqlType, ctx: EvalContext = DEFAULT_CONTEXT) -> Encoder:
    """Return the function that encodes a value in the binary format. `ctx` supplies the labels of enum types."""
    if sql_type.category == "E":
        return text_encoder(sql_type, ctx)
    found = values_of(sql_type).encode
    if found is not None:
        return found
    if sql_type.category == "R":
        encode_range = partial(_encode_range, sql_type.oid, ctx)
        return partial(_encode_multirange, encode_range) if is_multirange(sql_type.oid) else encode_range
    if sql_type.kind == ValueKind.STR:
        return str.encode
    if sql_type.kind == ValueKind.INT:
        return _UINT4.pack  # oid, xid and the reg* types
    if sql_type.kind == ValueKind.RECORD:
        return partial(_encode_record, sql_type, ctx)
    element = element_of(sql_type)
    if element is not None:
        encode_element = binary_encoder(element, ctx)
        if sql_type.is_vector:
            return lambda value: _encode_array(with_bounds(value, (0,)), element.oid, encode_element)
        return lambda value: _encode_array(value, element.oid, encode_element)
    raise sql_error(
        SqlState.UNDEFINED_FUNCTION,
        f"no binary output function available for type {format_type(sql_type.oid)}",
    )


def binary_decoder(sql_type: SqlType, ctx: EvalContext = DEFAULT_CONTEXT) -> Decoder:
    """Return the function that decodes the binary format. It applies the type's modifier as an assignment does."""
    base = _base_decoder(sql_type, ctx)
    apply = typmod_applier(sql_type, explicit=False)
    if apply is None:
        return base
    return lambda data: apply(base(data))


def _base_decoder(sql_type: SqlType, ctx: EvalContext) -> Decoder:
    if sql_type.category == "C":
        return partial(_decode_record, sql_type.oid, ctx)
    if sql_type.category == "E":
        return text_decoder(sql_type, ctx)
    representation = values_of(sql_type)
    if (decode_in_session := representation.decode_in_session) is not None:
        return lambda data: decode_in_session(data, ctx)
    found = representation.decode
    if found is not None and sql_type.kind == ValueKind.INTERVAL:
        return lambda data: checked_input(found(data), ctx)
    if found is not None:
        return found
    if sql_type.category == "R":
        decode_range = partial(_decode_range, MULTIRANGES.get(sql_type.oid, sql_type.oid), ctx)
        return partial(_decode_multirange, decode_range) if is_multirange(sql_type.oid) else decode_range
    if sql_type.kind == ValueKind.STR:
        return decode_text
    if sql_type.kind == ValueKind.INT:
        return struct_decoder(_UINT4, sql_type.name)
    element = element_of(sql_type)
    if element is not None:
        return lambda data: _decode_array(data, element, ctx)
    raise sql_error(
        SqlState.UNDEFINED_FUNCTION,
        f"no binary input function available for type {format_type(sql_type.oid)}",
    )


_EMPTY = 1
_LOWER_INCLUDED = 2
_UPPER_INCLUDED = 4
_LOWER_INFINITE = 8
_UPPER_INFINITE = 16


def _encode_range(oid: int, ctx: EvalContext, value: str) -> bytes:
    """Encode a range as a byte of flags, followed by the length and the bytes of each bound that it has."""
    found = ranges.parts(value)
    if found is None:
        return bytes((_EMPTY,))
    flags = _LOWER_INCLUDED * found.lower_included | _UPPER_INCLUDED * found.upper_included
    flags |= _LOWER_INFINITE * (found.lower is None) | _UPPER_INFINITE * (found.upper is None)
    encode = binary_encoder(range_subtype(oid, ctx), ctx)
    bounds = [encode(value_of(bound)) for bound in (found.lower, found.upper) if bound is not None]
    return bytes((flags,)) + b"".join(_INT4.pack(len(bound)) + bound for bound in bounds)


def _encode_multirange(encode: Encoder, value: str) -> bytes:
    """Encode the number of ranges, then each range with its length."""
    parts = list(map(encode, paced(multiranges.members(value), PART_BYTES)))
    return _INT4.pack(len(parts)) + joined(b"", (_INT4.pack(len(part)) + part for part in parts))


def _decode_multirange(decode: Decoder, data: bytes) -> str:
    found = []
    at = 4
    while at < len(data):
        start = at + 4
        at = at + 4 + int.from_bytes(data[at : at + 4], "big")
        found.append(decode(data[start:at]))
    if at != len(data) or data[:4] != _INT4.pack(len(found)):
        bad_binary("multirange")
    return multiranges.make(found)


def _decode_range(oid: int, ctx: EvalContext, data: bytes) -> str:
    if not data:
        bad_binary("range")
    flags = data[0]
    at = 1
    if flags & _EMPTY:
        return ranges.EMPTY
    subtype = range_subtype(oid, ctx)
    decode = binary_decoder(subtype, ctx)
    bounds: list[Datum] = []
    for infinite in (_LOWER_INFINITE, _UPPER_INFINITE):
        if flags & infinite:
            bounds.append(None)
            continue
        size = int.from_bytes(data[at : at + 4], "big")
        if at + 4 + size > len(data):
            raise sql_error(SqlState.PROTOCOL_VIOLATION, "insufficient data left in message")
        bounds.append(bound_of(subtype, decode(data[at + 4 : at + 4 + size])))
        at += 4 + size
    lower, upper = bounds
    return ranges.make(oid, lower, upper, bool(flags & _LOWER_INCLUDED), bool(flags & _UPPER_INCLUDED))


def _decode_record(oid: int, ctx: EvalContext, data: bytes) -> Record:
    assert ctx.names is not None  # see `reads_names`
    made = class_of(ctx.names.fields(oid))
    if data[:4] != _INT4.pack(len(made.types)):
        raise sql_error(SqlState.DATATYPE_MISMATCH, f"wrong number of columns, expected {len(made.types)}")
    values = []
    at = 4
    for type_ in made.types:
        given, size = struct.unpack(">Ii", bytes(data[at : at + 8]).ljust(8))
        start = at + 8
        at = at + 8 + max(size, 0)
        if size < -1 or at > len(data):
            raise sql_error(SqlState.INVALID_BINARY_REPRESENTATION, "insufficient data left in message")
        if given != type_.oid and max(given, type_.oid) < _FIXED_OIDS_END:
            raise sql_error(
                SqlState.DATATYPE_MISMATCH, f"binary data has type {given} instead of expected {type_.oid}"
            )
        values.append(None if size < 0 else binary_decoder(type_, ctx)(data[start:at]))
    if at != len(data):
        raise sql_error(SqlState.INVALID_BINARY_REPRESENTATION, "incorrect binary data format")
    return made(values)


def _encode_record(sql_type: SqlType, ctx: EvalContext, value: tuple[Datum, ...]) -> bytes:
    """Encode the number of fields, then each field's type and bytes."""
    parts = [_INT4.pack(len(value))]
    types = field_types(value)
    for item, type_, oid in zip(value, types, _field_oids(sql_type, ctx, types), strict=True):
        parts.append(_UINT4.pack(oid))
        if item is None:
            parts.append(b"\xff\xff\xff\xff")
        else:
            data = binary_encoder(type_, ctx)(item)
            parts += (_INT4.pack(len(data)), data)
    return b"".join(parts)


def _field_oids(sql_type: SqlType, ctx: EvalContext, types: tuple[SqlType, ...]) -> list[int]:
    """Return the type oids to send for a row whose fields have the base types `types`.

    Drivers compare them with pg_attribute, so a field that was declared with a domain needs the domain's oid. A row
    from a cursor may be older than the last change to its type, and then keeps its base types.
    """
    base_oids = [type_.oid for type_ in types]
    if sql_type.category != "C" or ctx.names is None:
        return base_oids
    declared = ctx.names.field_oids(sql_type.oid)
    return [oid for _, oid in declared] if [base for base, _ in declared] == base_oids else base_oids


def _encode_array(value: list[Datum], element_oid: int, encode: Encoder) -> bytes:
    if not value:
        return _ARRAY_HEADER.pack(0, 0, element_oid)
    dimensions: list[int] = []
    level: Datum = value
    while isinstance(level, list):
        dimensions.append(len(level))
        level = level[0]
    items: list[Datum] = value
    for _ in dimensions[1:]:
        items = [inner for outer in items for inner in outer]
    parts = [_ARRAY_HEADER.pack(len(dimensions), None in items, element_oid)]
    parts += map(_ARRAY_DIMENSION.pack, dimensions, lower_bounds(value))
    encoded = (
        b"\xff\xff\xff\xff" if item is None else _INT4.pack(len(data := encode(item))) + data
        for item in items
    )
    return b"".join(parts) + joined(b"", encoded)


def _decode_array(data: bytes, expected: SqlType, ctx: EvalContext) -> list[Datum]:
    try:
        return _read_array(data, expected, ctx)
    except struct.error:
        raise sql_error(SqlState.PROTOCOL_VIOLATION, "insufficient data left in message") from None


def _read_array(data: bytes, expected: SqlType, ctx: EvalContext) -> list[Datum]:
    count, _, element_oid = _ARRAY_HEADER.unpack_from(data)
    if not 0 <= count <= _DIMENSIONS_MAX:
        raise sql_error(SqlState.INVALID_BINARY_REPRESENTATION, f"invalid number of dimensions: {count}")
    element = find_type(element_oid) if element_oid < _FIXED_OIDS_END else expected.base
    if element is None or (element_oid != expected.oid and element.kind != expected.kind):
        raise sql_error(
            SqlState.DATATYPE_MISMATCH,
            "binary data has array element type that does not match the expected one",
        )
    at = _ARRAY_HEADER.size
    total = 1
    lengths = []
    lower = []
    for _ in range(count):
        length, low = _ARRAY_DIMENSION.unpack_from(data, at)
        at += _ARRAY_DIMENSION.size
        total *= length
        # Each element takes at least four bytes, so a length can be checked before anything is allocated.
        if length < 0 or total > min(_ARRAY_ELEMENTS_MAX, len(data) // 4):
            raise sql_error(SqlState.INVALID_BINARY_REPRESENTATION, "invalid array flags")
        lengths.append(length)
        lower.append(low)
    if not lengths or not total:
        return []
    decode = binary_decoder(element, ctx)
    items = []
    for _ in paced(range(total), PART_BYTES):
        (size,) = _INT4.unpack_from(data, at)
        at += 4
        if size < -1 or at + max(size, 0) > len(data):
            raise sql_error(SqlState.PROTOCOL_VIOLATION, "insufficient data left in message")
        items.append(None if size == -1 else decode(data[at : at + size]))
        at += max(size, 0)
    for length in reversed(lengths[1:]):
        items = [items[start : start + length] for start in range(0, len(items), length)]
    return with_bounds(items, lower)
