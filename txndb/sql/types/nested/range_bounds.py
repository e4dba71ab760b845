"""The bounds of users' ranges whose subtype is not held as an integer or a decimal, such as uuid or text.

In a range value, such a bound is written as `v<subtype's oid>:<ICU locale>:<value>`, with the last two in hexadecimal.
So a range can be compared without the catalog. This form is stored.
"""

from __future__ import annotations

from typing import Final

import msgspec

from txndb.encoding.keys import encode_key
from txndb.encoding.rows import pack_row, reader
from txndb.primitives.datum import Datum
from txndb.sql.types.collations import Collation
from txndb.sql.types.core import SqlType, type_by_oid, values_of
from txndb.sql.types.representations import ValueKind

MARK: Final = "v"


class KeyedBound(bytes):
    """A bound that compares as its bytes, which are the value's form in an index key."""

    value: Datum
    text: str

    def __str__(self) -> str:
        return self.text

    def __float__(self) -> float:
        """Return a number that never decreases as the bound grows, for the keys of a GiST index."""
        return float(int.from_bytes(self[:8].ljust(8, b"\0")))


def bound_of(subtype: SqlType, value: Datum) -> Datum:
    """Convert a value of a range's subtype to the bound that stands for it."""
    if value is None or subtype.kind in (ValueKind.INT, ValueKind.DECIMAL):
        return value
    representation = values_of(subtype)
    locale = ""
    if subtype.collation is not None and subtype.collation.locale:
        locale = f"{subtype.collation.deterministic:d}{subtype.collation.locale}"
        kind, form = "bytes", subtype.collation.sort_key(representation.order)
    else:
        kind, form = representation.key or (subtype.kind, lambda same: same)
    bound = KeyedBound(encode_key((kind,), (form(value),)))
    bound.value = value
    bound.text = f"{MARK}{subtype.oid}:{locale.encode().hex()}:{pack_row((value,)).hex()}"
    return bound


def read_bound(text: str) -> Datum:
    oid, locale_digits, value_digits = text.removeprefix(MARK).split(":")
    subtype = type_by_oid(int(oid))
    if locale := bytes.fromhex(locale_digits).decode():
        subtype = subtype.with_collation(Collation(locale=locale[1:], deterministic=locale[0] == "1"))
    (value,) = msgspec.msgpack.decode(bytes.fromhex(value_digits))
    read = reader(subtype.kind)
    return bound_of(subtype, value if read is None else read(value))


def value_of(bound: Datum) -> Datum:
    """The inverse of `bound_of`."""
    return bound.value if type(bound) is KeyedBound else bound
