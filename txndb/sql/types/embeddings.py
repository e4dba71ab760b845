"""The types `vector` and `halfvec` of pgvector: their text and binary forms, their arithmetic and their distances.

A value is a `bytes` object that holds the elements as little-endian float32, all finite. A `halfvec` has the same
layout, with its elements rounded to half precision, so the same search and index code serves both types. NumPy is
imported on first use. Distances are summed in single precision, as in pgvector, and are the same whether they are
computed one at a time or in a batch.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from functools import cache, partial
from typing import Any, Final

import msgspec

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.types.context import EvalContext
from txndb.sql.types.numeric.floats import format_float4
from txndb.sql.types.representations import Representation, ValueKind, bad_binary, invalid_syntax
from txndb.sql.types.typmods import Modifier
from txndb.sql.types.whitespace import BLANKS

DIMENSIONS_MAX: Final = 16_000
DISTANCES: Final = {"<->": "l2", "<#>": "ip", "<=>": "cosine", "<+>": "l1"}
"""Maps each distance operator to the name of its metric in operator classes, such as the l2 of vector_l2_ops."""
_ELEMENT_BYTES: Final = {"vector": 4, "halfvec": 2}
"""The precision of each type, as the size of an element in its binary form."""
_BATCH_BYTES: Final = 256 * 1024
"""Distances are computed in batches of this many bytes, which fit in the processor's cache."""
Array = Any


@cache
def numpy() -> Any:
    """Import NumPy on first use and return it. The import is deferred because it takes a tenth of a second."""
    import numpy

    return numpy


def load(value: bytes) -> Array:
    return numpy().frombuffer(value, "<f4")


def dimensions(value: bytes) -> int:
    return len(value) // 4


def _rounded(name: str, elements: Sequence[float] | Array) -> Array:
    with numpy().errstate(all="ignore"):
        return numpy().asarray(elements, "<f4").astype(f"<f{_ELEMENT_BYTES[name]}", copy=False)


def make(elements: Sequence[float] | Array, name: str = "vector") -> bytes:
    """Convert numbers to a value of the type `name`. Raise if their count or one of them is invalid for that type."""
    np = numpy()
    if not len(elements):
        raise sql_error(SqlState.DATA_EXCEPTION, f"{name} must have at least 1 dimension")
    if len(elements) > DIMENSIONS_MAX:
        raise sql_error(
            SqlState.PROGRAM_LIMIT_EXCEEDED, f"{name} cannot have more than {DIMENSIONS_MAX} dimensions"
        )
    made = _rounded(name, elements)
    if np.isnan(made).any():
        raise sql_error(SqlState.DATA_EXCEPTION, f"NaN not allowed in {name}")
    if np.isinf(made).any():
        if name == "halfvec" and np.isfinite(elements).all():
            raise sql_error(
                SqlState.NUMERIC_VALUE_OUT_OF_RANGE,
                f'"{max(elements, key=abs):g}" is out of range for type {name}',
            )
        raise sql_error(SqlState.DATA_EXCEPTION, f"infinite value not allowed in {name}")
    return bytes(made.astype("<f4", copy=False).tobytes())


def _parse(name: str, text: str, ctx: EvalContext) -> bytes:
    body = text.strip(BLANKS)
    if body[:1] != "[" or body[-1:] != "]" or "_" in body or not body.isascii():
        invalid_syntax(name, text)
    try:
        elements = list(map(float, body[1:-1].split(",", DIMENSIONS_MAX))) if body[1:-1].strip() else []
    except ValueError:
        if body.count(",") <= DIMENSIONS_MAX:
            invalid_syntax(name, text)
        elements = [0.0] * (DIMENSIONS_MAX + 1)
    return make(elements, name)


def _format(value: bytes) -> str:
    """Format a vector as text, writing each element with the fewest digits that parse back to the same float32.

    Finding those digits one element at a time is slow. So all elements that need no exponent are rounded together in
    NumPy and written by the JSON encoder, and only the others are formatted individually.
    """
    np = numpy()
    elements = load(value)
    is_plain = (abs(elements) > 1e-4) & (abs(elements) < 1e5)
    shortest = exact = np.where(is_plain, elements, 1).astype(float)
    exponents = np.floor(np.log10(abs(exact))).astype(int)
    for digits in (9, 8, 7, 6):
        scales = 10 ** (digits - 1 - exponents)
        rounded = np.rint(exact * scales) / scales
        shortest = np.where(rounded.astype("f4") == elements, rounded, shortest)
    texts = msgspec.json.encode(shortest.tolist()).decode()[1:-1].split(",")
    for at in (~is_plain).nonzero()[0].tolist():
        texts[at] = format_float4(float(elements[at]))
    return f"[{','.join(texts)}]".replace(".0,", ",").replace(".0]", "]")


def _encode(name: str, value: bytes) -> bytes:
    elements = load(value).astype(f">f{_ELEMENT_BYTES[name]}")
    return struct.pack("!HH", len(elements), 0) + bytes(elements.tobytes())


def _decode(name: str, data: bytes) -> bytes:
    if len(data) != 4 + _ELEMENT_BYTES[name] * int.from_bytes(data[:2]) or data[2:4] != b"\0\0":
        bad_binary(name)
    return make(numpy().frombuffer(data, f">f{_ELEMENT_BYTES[name]}", offset=4), name)


def _order_key(value: bytes) -> bytes:
    """Return bytes whose order matches the element-by-element order of vectors.

    Zero is added to each element to turn -0 into 0, so that the two get the same key.
    """
    bits = (load(value) + 0).view("i4")
    return bytes((bits ^ (bits >> 31 | -(2**31))).astype(">i4").tobytes())


def _typmod(name: str, modifiers: Sequence[int]) -> int:
    if len(modifiers) != 1:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "invalid type modifier")
    if modifiers[0] < 1:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f"dimensions for type {name} must be at least 1")
    if modifiers[0] > DIMENSIONS_MAX:
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE, f"dimensions for type {name} cannot exceed {DIMENSIONS_MAX}"
        )
    return modifiers[0]


def _fit(typmod: int, explicit: bool) -> Callable[[bytes], bytes]:
    def fit(value: bytes) -> bytes:
        if dimensions(value) != typmod:
            raise sql_error(SqlState.DATA_EXCEPTION, f"expected {typmod} dimensions, not {dimensions(value)}")
        return value

    return fit


def values_of(name: str) -> Representation:
    parse = partial(_parse, name)
    encode = partial(_encode, name)
    decode = partial(_decode, name)
    return Representation(
        ValueKind.BYTES, -1, parse, _format, encode, decode, _order_key, ("bytes", _order_key)
    )


def modifier_of(name: str) -> Modifier:
    return Modifier(partial(_typmod, name), "{}({})".format, _fit)


def of_array(name: str, elements: list[Datum]) -> bytes:
    if elements and isinstance(elements[0], list):
        raise sql_error(SqlState.DATA_EXCEPTION, "array must be 1-D")
    elements = elements[: DIMENSIONS_MAX + 1]  # `make` refuses that many.
    if None in elements:
        raise sql_error(SqlState.NULL_VALUE_NOT_ALLOWED, "array must not contain nulls")
    return make(list(map(float, elements)), name)


def to_half(value: bytes) -> bytes:
    return make(load(value), "halfvec")


def to_array(value: bytes) -> list[float]:
    return list(load(value).tolist())


def check_dimensions(one: int, other: int) -> None:
    if one != other:
        raise sql_error(SqlState.DATA_EXCEPTION, f"different vector dimensions {one} and {other}")


def elementwise(name: str, operation: str, a: bytes, b: bytes) -> bytes:
    """Add, subtract or multiply two vectors."""
    check_dimensions(dimensions(a), dimensions(b))
    np = numpy()
    left = load(a)
    right = load(b)
    with np.errstate(all="ignore"):
        made = _rounded(name, getattr(np, operation)(left, right))
    if np.isinf(made).any():
        raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "value out of range: overflow")
    if operation == "multiply" and ((made == 0) & (left != 0) & (right != 0)).any():
        raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "value out of range: underflow")
    return make(made, name)


def measure(operator: str, matrix: Array, query: Array) -> Array:
    """Return the distance of each row of a matrix from a vector. The cosine distance of a zero vector is NaN."""
    np = numpy()
    with np.errstate(all="ignore"):
        if operator == "<+>":
            return np.abs(matrix - query).sum(axis=1).astype(float)
        if operator == "<->":
            difference = matrix - query
            return np.sqrt(np.vecdot(difference, difference).astype(float))
        products = np.vecdot(matrix, query).astype(float)
        if operator == "<#>":
            return -products
        squares = np.vecdot(matrix, matrix).astype(float) * float(np.vecdot(query, query))
        return 1 - (products / np.sqrt(squares)).clip(-1, 1)


def distance(operator: str, a: bytes, b: bytes) -> float:
    check_dimensions(dimensions(a), dimensions(b))
    return float(measure(operator, load(a)[None], load(b))[0])


def distances(operator: str, values: Sequence[bytes], query: bytes) -> Array:
    """Return the distance from `query` to each vector in `values`, which must not be empty."""
    for size in sorted(set(map(len, values))):
        check_dimensions(size // 4, dimensions(query))
    step = 1 + _BATCH_BYTES // len(query)
    point = load(query)
    parts = (load(b"".join(values[at : at + step])) for at in range(0, len(values), step))
    return numpy().concatenate([measure(operator, part.reshape(-1, len(point)), point) for part in parts])
