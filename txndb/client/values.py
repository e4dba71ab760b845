"""Converts Python values to query parameters, and defines PEP 249's type objects and constructors.

bytes are sent in binary format, and everything else as text, with a type OID that follows from the Python type. For str
and None the server infers the type. An int gets the smallest of int4, int8 and numeric that holds it, so that it
matches functions that take `integer`. `docs/guides/python.md` has the table of types.
"""

from __future__ import annotations

import datetime
import enum
import ipaddress
import json
import time
from collections.abc import Callable
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

from txndb.client.errors import DataError, NotSupportedError
from txndb.client.loading import loader as loader
from txndb.client.oids import ARRAY_OF
from txndb.client.wrapped import Json, Multirange, Range
from txndb.exceptions.sqlstate import SqlState

BYTEA_OID: Final = 17

Adapted = tuple[int, bytes | None]


def _int(value: int) -> Adapted:
    if -0x80000000 <= value <= 0x7FFFFFFF:
        return 23, b"%d" % value
    if -0x8000000000000000 <= value <= 0x7FFFFFFFFFFFFFFF:
        return 20, b"%d" % value
    return 1700, str(Decimal(value)).encode()  # `str` refuses an integer of more than 4,300 digits.


def text_bytes(text: str) -> bytes:
    """Encode text as UTF-8. Raise `DataError` for a zero character or a lone surrogate."""
    try:
        raw = text.encode()
    except UnicodeEncodeError as error:
        lone = ord(text[error.start])
        raise DataError(
            f"UTF-8 text cannot contain the surrogate U+{lone:04X}",
            sqlstate=SqlState.CHARACTER_NOT_IN_REPERTOIRE,
        ) from None
    if 0 in raw:
        raise DataError(
            "PostgreSQL text cannot contain a NUL character", sqlstate=SqlState.CHARACTER_NOT_IN_REPERTOIRE
        )
    return raw


def _str(value: str) -> Adapted:
    return 0, text_bytes(value)


def _datetime(value: datetime.datetime) -> Adapted:
    return (1114 if value.tzinfo is None else 1184), value.isoformat(" ").encode()


def _timedelta(value: datetime.timedelta) -> Adapted:
    return 1186, f"{value.days} days {value.seconds} seconds {value.microseconds} microseconds".encode()


def _list(value: list[Any] | tuple[Any, ...]) -> Adapted:
    oid = 0
    nested = False
    parts = []
    for item in value:
        item_oid, raw = adapt(item)
        if raw is None:
            parts.append("NULL")
            continue
        oid = max(oid, item_oid, key=_width)
        text = "\\x" + raw.hex() if item_oid == BYTEA_OID else raw.decode()
        nested = isinstance(item, list | tuple) and not isinstance(item, Multirange)
        parts.append(text if nested else _quoted(text))
    return (oid if nested else ARRAY_OF.get(oid, 0)), ("{" + ",".join(parts) + "}").encode()


def _width(oid: int) -> int:
    """Return a sort key that orders compatible types from narrowest to widest, such as int4 before int8."""
    return 19 if oid == 23 else oid  # int4 has a higher oid than int8


def _json(value: object) -> bytes:
    try:
        return json.dumps(value, allow_nan=False).encode()
    except (TypeError, ValueError) as error:
        raise DataError(
            f"the value cannot be written as JSON: {error}", sqlstate=SqlState.INVALID_TEXT_REPRESENTATION
        ) from None


def _range(value: Range[Any]) -> Adapted:
    """Encode a range parameter with type OID 0, so that the server infers its type.

    Integer bounds could mean int4range, int8range or numrange, and there are no casts between those.
    """
    if value.empty:
        return 0, b"empty"
    bounds = (adapt(value.lower)[1], adapt(value.upper)[1])
    inner = ",".join("" if raw is None else _quoted(raw.decode()) for raw in bounds)
    return 0, (value.bounds[0] + inner + value.bounds[1]).encode()


def _multirange(value: Multirange[Any]) -> Adapted:
    return 0, b"{" + b",".join(_range(part)[1] or b"" for part in value) + b"}"


def _enum(value: enum.Enum) -> Adapted:
    """Encode a member by its name, as psycopg does. A member that is also a str or a number is sent as that instead."""
    if value.name not in type(value).__members__:
        raise DataError(
            f"{value!r} is not a single member of its enum: pass its value",
            sqlstate=SqlState.INVALID_TEXT_REPRESENTATION,
        )
    return _str(value.name)


def _quoted(text: str) -> str:
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"') + '"'


def _as_text(oid: int) -> Callable[[object], Adapted]:
    return lambda value: (oid, str(value).encode())


_ADAPTERS: Final[dict[type, Callable[[Any], Adapted]]] = {
    int: _int,
    str: _str,
    bool: lambda value: (16, b"t" if value else b"f"),
    float: lambda value: (701, float.__repr__(value).encode()),
    Decimal: _as_text(1700),
    bytes: lambda value: (BYTEA_OID, value),
    bytearray: lambda value: (BYTEA_OID, bytes(value)),
    memoryview: lambda value: (BYTEA_OID, bytes(value)),
    datetime.datetime: _datetime,
    datetime.date: lambda value: (1082, value.isoformat().encode()),
    datetime.timedelta: _timedelta,
    datetime.time: lambda value: (1083 if value.utcoffset() is None else 1266, value.isoformat().encode()),
    UUID: _as_text(2950),
    ipaddress.IPv4Address: _as_text(869),
    ipaddress.IPv6Address: _as_text(869),
    ipaddress.IPv4Network: _as_text(650),
    ipaddress.IPv6Network: _as_text(650),
    dict: lambda value: (3802, _json(value)),
    Json: lambda value: (3802, _json(value.value)),
    Range: _range,
    Multirange: _multirange,
    enum.Enum: _enum,
    list: _list,
    tuple: _list,
    type(None): lambda value: (0, None),
}


def _numpy_time(value: Any) -> Adapted:
    """Encode a datetime64 or a timedelta64, to the microsecond. NaT is NULL."""
    if value.dtype.name.endswith(("[ns]", "[ps]", "[fs]", "[as]")):
        value = value.astype(f"{value.dtype.kind}8[us]")
    plain = value.item()
    if isinstance(plain, int):
        raise DataError(f"{value!r} has no equivalent in Python", sqlstate=SqlState.DATETIME_FIELD_OVERFLOW)
    return adapt(plain)


_NUMPY_ADAPTERS: Final[dict[str, Callable[[Any], Adapted]]] = {
    "bool": _ADAPTERS[bool],
    "bool_": _ADAPTERS[bool],
    "integer": lambda value: _int(int(value)),
    **dict.fromkeys(("float16", "float32"), lambda value: (700, repr(float(value)).encode())),
    "floating": lambda value: adapt(float(value)),
    "datetime64": _numpy_time,
    "timedelta64": _numpy_time,
}
"""The adapters for NumPy's scalars. They are found by the names of the classes, so that NumPy need not be imported."""
_MISSING_IN_PANDAS: Final = ("NAType", "NaTType")


def adapt(value: object) -> Adapted:
    """Convert a Python value to a query parameter, and return its type OID and its bytes (None for NULL). OID 0 lets
    the server infer the type. A bytea is in binary format, and every other type is in text format.
    """
    adapter = _ADAPTERS.get(type(value))
    if adapter is None:
        adapter = _inherited_adapter(type(value))
    return adapter(value)


def _inherited_adapter(value_type: type) -> Callable[[Any], Adapted]:
    for base in value_type.__mro__:
        if base in _ADAPTERS:
            return _ADAPTERS[base]
        if base.__name__ in _MISSING_IN_PANDAS and base.__module__.partition(".")[0] == "pandas":
            return _ADAPTERS[type(None)]
        if base.__module__ == "numpy" and base.__name__ in _NUMPY_ADAPTERS:
            return _NUMPY_ADAPTERS[base.__name__]
    raise NotSupportedError(
        f"cannot send a value of type {value_type.__name__}", sqlstate=SqlState.FEATURE_NOT_SUPPORTED
    )


# PEP 249's constructors and type objects

Date = datetime.date
Time = datetime.time
Timestamp = datetime.datetime


def DateFromTicks(ticks: float) -> datetime.date:
    """A date from seconds since the epoch, local time."""
    return Date(*time.localtime(ticks)[:3])


def TimeFromTicks(ticks: float) -> datetime.time:
    """A time from seconds since the epoch, local time."""
    return Time(*time.localtime(ticks)[3:6])


def TimestampFromTicks(ticks: float) -> datetime.datetime:
    """A timestamp from seconds since the epoch, local time."""
    return Timestamp(*time.localtime(ticks)[:6])


def Binary(value: bytes | bytearray | memoryview | str) -> bytes:
    """A binary value."""
    return value.encode() if isinstance(value, str) else bytes(value)


class TypeObject:
    """A PEP 249 type object: equal to every type code (OID) it covers."""

    def __init__(self, name: str, oids: tuple[int, ...], *, all_but: bool = False) -> None:
        self._all_but = all_but
        self._name = name
        self._oids = frozenset(oids)

    def __eq__(self, other: object) -> bool:
        if isinstance(other, int):
            return (other in self._oids) != self._all_but
        return self is other

    def __hash__(self) -> int:
        return hash(self._name)

    def __repr__(self) -> str:
        return self._name


_NUMBERS: Final = (16, 20, 21, 23, 700, 701, 1700)
_TIMES: Final = (1082, 1083, 1114, 1184, 1186, 1266)

BINARY: Final = TypeObject("BINARY", (BYTEA_OID,))
NUMBER: Final = TypeObject("NUMBER", _NUMBERS)
DATETIME: Final = TypeObject("DATETIME", _TIMES)
ROWID: Final = TypeObject("ROWID", (26,))
STRING: Final = TypeObject("STRING", (BYTEA_OID, 26, *_NUMBERS, *_TIMES), all_but=True)
"""PEP 249 requires every type code to equal one of the five objects, so STRING matches all remaining ones."""
