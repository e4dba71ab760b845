"""Loaders, which convert result values from PostgreSQL's text format to Python values, by type OID.

A type without a Python equivalent stays a str. A value that the Python type cannot represent, such as the year 10000 or
infinity, raises DataError when it is fetched.
"""

from __future__ import annotations

import copy
import datetime
import ipaddress
import json
import re
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from decimal import Decimal
from functools import lru_cache, reduce
from operator import iadd
from typing import Any, Final
from uuid import UUID, SafeUUID

from txndb.client.errors import DataError, Error, InterfaceError
from txndb.client.oids import ARRAY_OF, FIRST_DEFINED_OID, RANGES
from txndb.client.wire import RawResult
from txndb.client.wrapped import Multirange, Range
from txndb.encoding.generated import define
from txndb.exceptions.sqlstate import SqlState
from txndb.pgwire.row_reader import RawRow

Load = Callable[[bytes], Any]
RowLoader = Callable[[Sequence[bytes | None]], tuple[Any, ...]]


def _json(data: bytes | str) -> object:
    try:
        return json.loads(data)
    except ValueError:  # `int` refuses a text of more than 4,300 digits.
        return json.loads(data, parse_int=lambda digits: int(Decimal(digits)))


def _load_bytes(raw: bytes) -> bytes:
    if raw[:2] != b"\\x":
        raise DataError(f"bytea output is not hexadecimal: {raw[:20]!r}")
    return bytes.fromhex(raw[2:].decode())


def _load_date(raw: bytes) -> datetime.date:
    try:
        return datetime.date.fromisoformat(raw.decode())
    except ValueError:
        raise DataError(
            f'date "{raw.decode()}" is out of range for Python', sqlstate=SqlState.DATETIME_FIELD_OVERFLOW
        ) from None


def _load_timestamp(raw: bytes) -> datetime.datetime:
    try:
        return datetime.datetime.fromisoformat(raw.decode())
    except ValueError:
        raise DataError(
            f'timestamp "{raw.decode()}" is out of range for Python',
            sqlstate=SqlState.DATETIME_FIELD_OVERFLOW,
        ) from None


_INTERVAL: Final = re.compile(
    r"(?:(-?\+?\d+) years? ?)?(?:(-?\+?\d+) mons? ?)?(?:(-?\+?\d+) days? ?)?"
    r"(?:([-+]?)(\d+):(\d\d):(\d\d)(?:\.(\d{1,6}))?)?$"
)


def interval_parts(raw: bytes) -> tuple[int, int, int]:
    """Parse an interval into months, days and microseconds."""
    if raw.endswith(b"infinity"):
        raise DataError(
            f'interval "{raw.decode()}" is out of range for Python', sqlstate=SqlState.INTERVAL_FIELD_OVERFLOW
        )
    found = _INTERVAL.match(raw.decode())
    if found is None:
        raise DataError(
            f'cannot parse interval "{raw.decode()}": IntervalStyle must be postgres',
            sqlstate=SqlState.INTERVAL_FIELD_OVERFLOW,
        )
    years, months, days, sign, hours, minutes, seconds, fraction = found.groups("0")
    clock_us = ((int(hours) * 60 + int(minutes)) * 60 + int(seconds)) * 1_000_000 + int(
        fraction.ljust(6, "0")
    )
    return int(years) * 12 + int(months), int(days), -clock_us if sign == "-" else clock_us


def _load_interval(raw: bytes) -> datetime.timedelta:
    months, days, clock_us = interval_parts(raw)
    years = int(months / 12)
    try:
        return datetime.timedelta(years * 365 + (months - years * 12) * 30 + days, microseconds=clock_us)
    except OverflowError:
        raise DataError(
            f'interval "{raw.decode()}" is out of range for Python', sqlstate=SqlState.INTERVAL_FIELD_OVERFLOW
        ) from None


def _load_time(raw: bytes) -> datetime.time:
    if raw.startswith(b"24"):
        raise DataError(
            f'time "{raw.decode()}" is out of range for Python', sqlstate=SqlState.DATETIME_FIELD_OVERFLOW
        )
    return datetime.time.fromisoformat(raw.decode())


def _load_uuid(raw: bytes) -> UUID:
    """Set the attributes as unpickling does, because the constructor's checks would double the cost."""
    value = object.__new__(UUID)
    _set_attribute(value, "int", int(raw.replace(b"-", b""), 16))
    _set_attribute(value, "is_safe", _UNKNOWN_SAFETY)
    return value


_set_attribute: Final = object.__setattr__
_UNKNOWN_SAFETY: Final = SafeUUID.unknown


def _load_inet(raw: bytes) -> object:
    return (ipaddress.ip_interface if b"/" in raw else ipaddress.ip_address)(raw.decode())


def _load_range(bound: Load) -> Load:
    def load(raw: bytes) -> Range[Any]:
        if raw == b"empty":
            return Range(empty=True)
        lower, upper = (bound(text.strip(b'"')) if text else None for text in raw[1:-1].split(b","))
        return Range(lower, upper, chr(raw[0]) + chr(raw[-1]))

    return load


def _load_multirange(part: Load) -> Load:
    return lambda raw: Multirange(map(part, re.findall(rb"[\[(][^\[(\])]*[\])]", raw)))


_QUOTE: Final = ord('"')
_ARRAY_TOKEN: Final = re.compile(r'[{},]|"((?:[^"\\]|\\.)*)"|[^{},"]+')


def load_array(element: Load) -> Callable[[bytes], list[Any]]:
    """Return a loader that turns arrays of any dimensions into nested lists, without their lower bounds."""

    def load(raw: bytes) -> list[Any]:
        if (
            raw[:1] == b"{" and raw[1:2] not in b"{}" and _QUOTE not in raw
        ):  # It has one dimension and no escapes.
            if element is bytes.decode and b"NULL" not in raw:
                return raw[1:-1].decode().split(",")
            return [None if item == b"NULL" else element(item) for item in raw[1:-1].split(b",")]
        root: list[Any] = []
        stack = [root]
        text = raw.decode()
        for token in _ARRAY_TOKEN.finditer(text[text.index("{") :]):
            piece = token[0]
            if piece == "{":
                inner: list[Any] = []
                stack[-1].append(inner)
                stack.append(inner)
            elif piece == "}":
                stack.pop()
            elif token[1] is not None:
                stack[-1].append(element(re.sub(r"\\(.)", r"\1", token[1]).encode()))
            elif piece != ",":
                stack[-1].append(None if piece == "NULL" else element(piece.encode()))
        loaded: list[Any] = root[0]
        return loaded

    return load


_LOADERS: Final[dict[int, Load]] = {
    16: b"t".__eq__,
    17: _load_bytes,
    20: int,
    21: int,
    23: int,
    26: int,
    700: float,
    701: float,
    1082: _load_date,
    1083: _load_time,
    1266: _load_time,
    1114: _load_timestamp,
    1184: _load_timestamp,
    1186: _load_interval,
    1700: lambda raw: Decimal(raw.decode()),
    2950: _load_uuid,
    114: _json,
    3802: _json,
    869: _load_inet,
    650: lambda raw: ipaddress.ip_network(raw.decode()),
    **dict.fromkeys((18, 19, 25, 1042, 1043), bytes.decode),
}
_LOADERS.update({single: _load_range(_LOADERS[bound]) for bound, (single, _) in RANGES.items()})
_LOADERS.update({multiple: _load_multirange(_LOADERS[single]) for single, multiple in RANGES.values()})
_LOADERS.update({array: load_array(_LOADERS.get(oid, bytes.decode)) for oid, array in ARRAY_OF.items()})
_ELEMENT_OF: Final = {array: oid for oid, array in ARRAY_OF.items()}


def loader(type_oid: int) -> Load:
    """Return the function that converts a built-in type's text to a Python value. Unknown types are loaded as str."""
    return _LOADERS.get(type_oid, bytes.decode)


_STR_PARSERS: Final[dict[int, Callable[[str], Any]]] = {
    id(_load_date): datetime.date.fromisoformat,
    id(_load_timestamp): datetime.datetime.fromisoformat,
    id(_LOADERS[1700]): Decimal,
}
"""The built-in functions that some loaders wrap. The keys are ids, because a program's loader may not be hashable."""
_JOINED_TEXT_BYTES_MAX: Final = 32
"""Texts of about this length are decoded faster together than one by one."""
_BY_COLUMNS_ROWS_MIN: Final = 4
_BATCH_ROWS: Final = 1024
"""Transposing this many rows at once stays within the processor's cache."""


def row_loader(loaders: Sequence[Load]) -> RowLoader:
    """Return a function that converts one row, with a loader for each column."""
    return _row_loader_factory(len(loaders))(*loaders)


@lru_cache(maxsize=64)
def _row_loader_factory(width: int) -> Callable[..., RowLoader]:
    loaders = "".join(f"load{at}, " for at in range(width))
    raws = "".join(f"raw{at}, " for at in range(width))
    values = "".join(f"None if raw{at} is None else load{at}(raw{at}), " for at in range(width))
    source = f"def bind({loaders}):\n def load(row):\n  ({raws}) = row\n  return ({values})\n return load"
    factory: Callable[..., RowLoader] = define(source, {}, "bind")
    return factory


def load_rows(loaders: Sequence[Load], rows: list[RawRow]) -> list[tuple[Any, ...]]:
    """Convert rows, with a loader for each column. Most are converted by columns, for which the loops run in C."""
    if len(rows) < _BY_COLUMNS_ROWS_MIN or not loaders:
        return list(map(row_loader(loaders), rows))
    loaded: list[tuple[Any, ...]] = []
    width = len(loaders)
    for start in range(0, len(rows), _BATCH_ROWS):
        batch = rows[start : start + _BATCH_ROWS]
        values: list[bytes | None] = reduce(iadd, batch, [])
        if len(values) != len(batch) * width:
            raise ValueError("the rows do not have a value for each column")
        columns = [_load_column(load, values[at::width]) for at, load in enumerate(loaders)]
        loaded += zip(*columns, strict=True)
    return loaded


def _load_column(load: Load, column: list[Any]) -> Iterable[Any]:
    if load is int or load is float:
        with suppress(TypeError):  # Both refuse a NULL, which saves looking for one.
            return list(map(load, column))
    if not all(column):
        return [None if raw is None else load(raw) for raw in column]
    if load is bytes.decode and len(column[0]) <= _JOINED_TEXT_BYTES_MAX:
        texts = b"\0".join(column).decode().split("\0")
        if len(texts) == len(column):  # Only a binary cursor's values can contain a zero.
            return texts
    if parse := _STR_PARSERS.get(id(load)):
        with suppress(ValueError):  # The loader raises the proper error.
            return list(map(parse, map(bytes.decode, column)))
    return map(load, column)


def precision_and_scale(typmod: int) -> tuple[int, int]:
    """Decode the type modifier of NUMERIC(p, s). The scale is a signed 11-bit number."""
    return (typmod - 4) >> 16 & 0xFFFF, (((typmod - 4) & 0x7FF) ^ 0x400) - 0x400


class Loaders:
    """A connection's converters from result text to Python values, by type OID.

    It holds those for built-in types, those that the program registers, and those for arrays of user-defined types.
    """

    def __init__(self) -> None:
        self._known = dict(_LOADERS)
        self._elements = dict(_ELEMENT_OF)
        self._failed: dict[int, Load] = {}

    def of(self, type_oid: int) -> Load:
        """Return the function that converts the text of a value of this type to a Python value."""
        return self._known.get(type_oid) or self._failed.get(type_oid, bytes.decode)

    def element_of(self, type_oid: int) -> int | None:
        """Return the element type of an array type, or None."""
        return self._elements.get(type_oid)

    def register(self, type_oid: int, load: Load) -> None:
        """Convert values of a type with `load` from now on, also inside arrays."""
        self._known[type_oid] = load
        self._known |= {array: load_array(load) for array, oid in self._elements.items() if oid == type_oid}

    def unknown_in(self, answer: RawResult) -> list[int]:
        """Return the type OIDs in a result that `learn` must look up in the catalog. These are the types that have no
        loader yet and may be arrays, because one of their values ends in "}".
        """
        return [
            column.type_oid
            for at, column in enumerate(answer.columns or ())
            if column.type_oid not in self._known
            and any((row[at] or b"").endswith(b"}") for row in answer.rows)
        ]

    async def learn(self, oids: list[int], ask: Callable[[str], Awaitable[RawResult]]) -> None:
        """Query pg_type through `ask` to find out which of the types are arrays, and record a loader for each type. An
        array is loaded as a list of its elements, and any other type as str.
        """

        async def number(column: str, oid: int, condition: str = "true") -> int:
            rows = (
                await ask(f"SELECT {column} FROM pg_catalog.pg_type WHERE oid = {oid} AND {condition}")
            ).rows
            return int(rows[0][0] or 0) if rows else 0

        for oid in oids:
            element = await number("typelem", oid, "typcategory = 'A' AND typdelim = ','")
            while element >= FIRST_DEFINED_OID and (base := await number("typbasetype", element)):
                element = base
            if element:
                self._elements[oid] = element
            self._known[oid] = load_array(self.of(element)) if element else bytes.decode

    def fail(self, oids: list[int], error: Error) -> None:
        """Record that the catalog lookup of these types failed. Fetching their values raises an error until a lookup
        succeeds.
        """
        cause = copy.copy(error)  # The original's traceback would keep a dropped connection open.

        def refuse(raw: bytes) -> None:
            raise InterfaceError(
                f"the statement ran, but the type of a column is unknown: {cause}"
            ) from cause

        self._failed |= dict.fromkeys(oids, refuse)
