"""Order, equality and hashing of values, per type.

`sort_key(type)` returns a key function under which Python's order is the type's SQL order. `group_key(type)` returns
one whose keys are hashable and follow SQL equality (for GROUP BY, DISTINCT and hash joins). Both return None if the
values can serve as their own keys. The caller handles NULL.

Text compares by its collation, or else by code point (for UTF-8 the same as by byte). CHAR(n) ignores trailing
blanks. NaN equals itself and is greatest. Intervals compare at 30 days a month. Arrays compare element by element,
with NULL elements last. If one array is a prefix of the other, it sorts first, and if all elements are equal, the
array with fewer dimensions does. Records compare field by field, with NULL fields last and equal to each other.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache, partial
from itertools import chain, repeat
from typing import Any

from msgspec.structs import replace

from txndb.encoding.keys import Form, encode_key
from txndb.encoding.values import BoundedArray
from txndb.primitives.datum import Datum
from txndb.sql.large_values import PART_BYTES, paced
from txndb.sql.types.arithmetic import float_sort_key
from txndb.sql.types.collations import Collation
from txndb.sql.types.core import (
    DEFINITIONS,
    JSONB,
    SqlType,
    element_of,
    is_multirange,
    values_of,
)
from txndb.sql.types.json import text as jsontext
from txndb.sql.types.nested import multiranges, ranges
from txndb.sql.types.nested.arraytext import shape
from txndb.sql.types.nested.records import field_types
from txndb.sql.types.numeric import decimals
from txndb.sql.types.representations import ValueKind

Key = Callable[[Datum], Any]


class Reversed:
    """Wraps a value so that it sorts in reverse."""

    __slots__ = ("value",)

    def __init__(self, value: Datum) -> None:
        self.value = value

    def __lt__(self, other: Reversed) -> bool:
        less: bool = other.value < self.value
        return less

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Reversed) and bool(self.value == other.value)

    __hash__ = None  # type: ignore[assignment]


def sort_key(sql_type: SqlType) -> Key | None:
    """Return the ordering key function of a type, or None when values order by themselves."""
    if sql_type.kind == ValueKind.FLOAT:
        return float_sort_key
    if sql_type.kind == ValueKind.DECIMAL:
        return decimals.sort_key
    if sql_type.collation and sql_type.collation.locale and sql_type.oid == JSONB.oid:
        return partial(jsontext.order_key, string_key=sql_type.collation.sort_key(None))
    if sql_type.collation and sql_type.collation.locale and sql_type.kind == ValueKind.STR:
        return sql_type.collation.sort_key(values_of(sql_type).order)
    return _usual_key(sql_type, sort_key)


def group_key(sql_type: SqlType) -> Key | None:
    """Return the equality key function of a type, or None when values compare and hash by themselves."""
    if sql_type.is_nondeterministic:
        return sort_key(sql_type)
    return (
        _not_nan if sql_type.kind in (ValueKind.FLOAT, ValueKind.DECIMAL) else _usual_key(sql_type, group_key)
    )


def _usual_key(sql_type: SqlType, key_of: Callable[[SqlType], Key | None]) -> Key | None:
    if sql_type.kind == ValueKind.ARRAY:
        return _array_key(sql_type, key_of)
    if sql_type.category == "R":
        return multiranges.order_key if is_multirange(sql_type.oid) else ranges.order_key
    if sql_type.kind != ValueKind.RECORD:
        return values_of(sql_type).order
    if sql_type.collation is not None and (sql_type.is_nondeterministic or key_of is sort_key):
        return partial(record_key, collations=sql_type.collation.fields)
    collations = tuple(
        field.collation if field.is_nondeterministic or (field.ordering and key_of is sort_key) else None
        for _, field in (sql_type.fields if sql_type.category != "C" else ())
    )
    return partial(record_key, collations=collations) if any(collations) else record_key


def compares(sql_type: SqlType) -> bool:
    """Whether values of a type can be ordered and grouped."""
    definition = DEFINITIONS.get(sql_type.element or sql_type.oid)
    return definition is None or definition.ordered


def key_form(sql_type: SqlType) -> tuple[str, Form] | None:
    """Return how to encode values of a type in an index key, or None if they need no conversion first.

    The result is a pair: the kind to pass to the key encoder, such as "bytes", and a function that converts a value to
    that kind while preserving its SQL order.
    """
    if sql_type.kind == ValueKind.RECORD:
        return "bytes", _record_form
    if sql_type.kind == ValueKind.ARRAY:
        element = element_of(sql_type)
        assert element is not None
        return "bytes", _array_form(element)
    if sql_type.category == "R":
        return "bytes", multiranges.key_form if is_multirange(sql_type.oid) else ranges.key_form
    if sql_type.ordering and (key := sort_key(sql_type)):
        return "bytes", key
    return values_of(sql_type).key


def _array_form(element: SqlType) -> Form:
    """Return the function that converts an array to order-preserving bytes for an index key.

    The bytes consist of the encoded elements, a terminator, and then the dimensions and lower bounds. The terminator
    sorts below every element, so an array sorts before a longer one that starts with it.
    """
    kind, form = key_form(element) or (element.kind, None)
    kinds = (kind,)

    def key(value: list[Datum]) -> bytes:
        items = elements(value)
        if form is not None:
            items = [None if item is None else form(item) for item in paced(items, PART_BYTES)]
        sizes = shape(value)
        shaped = (len(sizes), *sizes, *lower_bounds(value))
        parts = [encode_key(kinds, (item,)) for item in paced(items, PART_BYTES)]
        return b"".join(parts) + b"\x02" + encode_key(("int",) * len(shaped), shaped)

    return key


def _record_form(value: tuple[Datum, ...]) -> bytes:
    parts = []
    for item, type_ in zip(value, field_types(value), strict=True):
        kind, form = key_form(type_.with_collation(None)) or (type_.kind, None)
        parts.append(encode_key((kind,), (item if item is None or form is None else form(item),)))
    return b"".join(parts)


def _not_nan(value: Datum) -> Any:
    return value if value == value else "NaN"


def _array_key(sql_type: SqlType, key_of: Callable[[SqlType], Key | None]) -> Key:
    element = element_of(sql_type)
    inner = key_of(element) if element is not None else None

    def key(value: list[Datum]) -> tuple[Any, ...]:
        sizes = shape(value)
        items = value if len(sizes) < 2 else elements(value)
        keys = tuple(
            (True, 0) if item is None else (False, item if inner is None else inner(item))
            for item in paced(items, 2 * PART_BYTES)
        )
        return keys, len(sizes), sizes, value.lower if type(value) is BoundedArray else (1,) * len(sizes)

    return key


def lower_bounds(value: list[Datum]) -> tuple[int, ...]:
    """The first subscript of each dimension."""
    return value.lower if type(value) is BoundedArray else (1,) * len(shape(value))


def elements(value: list[Datum]) -> list[Datum]:
    """The elements of all dimensions in storage order."""
    if not any(map(isinstance, paced(value, 8), repeat(list))):
        return list(value)
    out: list[Datum] = []
    for item in paced(value):
        out.extend(elements(item) if isinstance(item, list) else (item,))
    return out


def record_key(value: tuple[Datum, ...], collations: tuple[Collation | None, ...] = ()) -> tuple[Any, ...]:
    """Return the key by which a row value is ordered, grouped and compared.

    The caller takes the fields' `collations` from the expression's type. Those in the value's own field types are
    ignored, because two equal values may come from columns with different collations and must still get the same key.
    """
    return tuple(
        (True, 0) if item is None else (False, item if key is None else key(item))
        for item, key in zip(value, _field_keys(field_types(value), collations), strict=True)
    )


@lru_cache(maxsize=1024)
def _field_keys(
    types: tuple[SqlType, ...], collations: tuple[Collation | None, ...]
) -> tuple[Key | None, ...]:
    return tuple(
        sort_key(replace(type_, fields=(), collation=collation if type_.sorts_by_collation else None))
        for type_, collation in zip(types, chain(collations, repeat(None)), strict=False)
    )
