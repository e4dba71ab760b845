"""Converts results to Arrow tables and pandas data frames. The libraries are imported on first use.

A column's type follows from its SQL type, so an empty result has it too. No value is rounded: NUMERIC stays decimal,
and integers stay integers in a column with NULLs.
"""

from __future__ import annotations

import importlib
from collections.abc import Callable
from decimal import Decimal
from typing import Any, Final

from txndb.client.errors import DataError, NotSupportedError
from txndb.client.loading import Load, Loaders, interval_parts, load_array, loader, precision_and_scale
from txndb.exceptions.sqlstate import SqlState
from txndb.pgwire.backend import Column
from txndb.pgwire.row_reader import RawRow

RawRows = list[RawRow]

_NUMERIC = 1700
_TIMESTAMPTZ = 1184
_INTERVAL = 1186
_DIGITS_128 = 38
_DIGITS_256 = 76
_DAY_US: Final = 86_400_000_000
_CAST_ONLY: Final = frozenset((16, 17, 20, 21, 23, 25, 700, 701, 1042, 1043))
_DAYS: Final = (-730_118, 2_921_938)
"""The lowest and highest date, in days since 2000-01-01, that Python's `datetime` can represent in every time zone."""
_DATETIMES: Final = {
    1082: (10_957, *_DAYS),
    1083: (0, 0, _DAY_US - 1),
    **dict.fromkeys((1114, _TIMESTAMPTZ), tuple(days * _DAY_US for days in (10_957, *_DAYS))),
}
"""Maps the OID of each date or time type to (offset, lowest, highest).

Adding the offset converts the server's internal integer (epoch 2000) to Arrow's (epoch 1970). A result with a value
outside the two bounds is converted row by row instead, because Python might not be able to represent that value.
"""
_ARROW: Final = {
    **{16: "bool", 17: "binary", 20: "int64", 21: "int16", 23: "int32", 26: "uint32"},
    **{700: "float32", 701: "float64", 1082: "date32", 1083: "time64[us]", 1114: "timestamp[us]"},
}
_PANDAS: Final = {
    **{16: "boolean", 20: "Int64", 21: "Int16", 23: "Int32", 26: "UInt32", 700: "float32", 701: "float64"},
    **dict.fromkeys((19, 25, 1042, 1043), "string"),
    **{1114: "datetime64[us]", _TIMESTAMPTZ: "datetime64[us, UTC]", _INTERVAL: "timedelta64[us]"},
}


def import_extra(name: str, extra: str) -> Any:
    """Import an optional library, or raise an error that names the extra which installs it."""
    try:
        return importlib.import_module(name)
    except ImportError as error:
        raise NotSupportedError(
            f"this call needs {name}: pip install 'txndb[{extra}]'", sqlstate=SqlState.FEATURE_NOT_SUPPORTED
        ) from error


def _values(rows: RawRows, at: int, load: Load) -> list[Any]:
    return [None if (raw := row[at]) is None else load(raw) for row in rows]


def data_frame(columns: tuple[Column, ...], take: Callable[[], RawRows], loaders: Loaders) -> Any:
    """Return the rows from `take()` as a `pandas.DataFrame`. If pandas is not installed, raise before
    taking any rows.
    """
    pandas = import_extra("pandas", "pandas")
    rows = take()
    series = {}
    for at, oid in enumerate(column.type_oid for column in columns):
        load = loader(oid) if oid in _PANDAS else loaders.of(oid)
        series[at] = pandas.Series(_values(rows, at, load), dtype=_PANDAS.get(oid, "object"))
    frame = pandas.DataFrame(series)
    frame.columns = [column.name for column in columns]  # two columns may have the same name
    return frame


def arrow_table(columns: tuple[Column, ...], take: Callable[[], RawRows], loaders: Loaders) -> Any:
    """Return the rows from `take()` as a `pyarrow.Table`. If pyarrow is not installed, raise before taking any rows."""
    arrow = import_extra("pyarrow", "arrow")
    rows = take()
    arrays = []
    for at, column in enumerate(columns):
        try:
            arrays.append(_arrow_array(arrow, column, loaders.element_of(column.type_oid), rows, at))
        except (ValueError, TypeError, OverflowError) as error:
            raise DataError(
                f'Arrow cannot hold column "{column.name}": {error}', sqlstate=SqlState.DATA_EXCEPTION
            ) from error
    return arrow.Table.from_arrays(arrays, names=[column.name for column in columns])


def _arrow_array(arrow: Any, column: Column, element: int | None, rows: RawRows, at: int) -> Any:
    oid = element or column.type_oid
    load = _arrow_loader(oid)
    values = _values(rows, at, load_array(load) if element else load)
    leaves, depth = _leaves(values)
    kind = _decimal_type(arrow, column.typmod, leaves) if oid == _NUMERIC else _arrow_type(arrow, oid)
    for _ in range(max(depth, 1) if element else 0):
        kind = arrow.list_(kind)
    return arrow.array(values, type=kind)


def _leaves(values: list[Any]) -> tuple[list[Any], int]:
    """Return the non-NULL elements of nested lists, and the nesting depth."""
    present = [value for value in values if value is not None]
    kinds = {type(value) is list for value in present}
    if True not in kinds:
        return present, 0
    if False in kinds:
        raise ValueError("the arrays in the column have different numbers of dimensions")
    leaves, depth = _leaves([item for value in present for item in value])
    return leaves, depth + 1


def _arrow_loader(oid: int) -> Load:
    if oid == _INTERVAL:
        return _months_days_nanoseconds
    return loader(oid) if oid in _ARROW or oid in (_NUMERIC, _TIMESTAMPTZ) else bytes.decode


def _months_days_nanoseconds(raw: bytes) -> tuple[int, int, int]:
    months, days, clock_us = interval_parts(raw)
    return months, days, clock_us * 1000


def _arrow_type(arrow: Any, oid: int) -> Any:
    if oid == _TIMESTAMPTZ:
        return arrow.timestamp("us", "UTC")
    if oid == _INTERVAL:
        return arrow.month_day_nano_interval()
    return arrow.type_for_alias(_ARROW.get(oid, "string"))


def _is_arrow_typmod(typmod: int) -> bool:
    precision, scale = precision_and_scale(typmod)
    return typmod >= 0 and 0 <= scale <= precision <= _DIGITS_256


def has_fitted_decimals(column: Column, loaders: Loaders) -> bool:
    """Whether a column is NUMERIC, or an array of it, with an Arrow type that depends on the values in the result."""
    oid = loaders.element_of(column.type_oid) or column.type_oid
    return oid == _NUMERIC and not _is_arrow_typmod(column.typmod)


def _decimal_type(arrow: Any, typmod: int, numbers: list[Any]) -> Any:
    """Return a decimal type with the declared precision and scale if Arrow supports them, or one that fits the
    values."""
    if not all(number.is_finite() for number in numbers):
        raise ValueError("Arrow decimals cannot represent NaN or infinity")
    precision, scale = precision_and_scale(typmod)
    if not _is_arrow_typmod(typmod):
        scale = max((-number.as_tuple().exponent for number in numbers), default=0)
        whole = max((max(number.adjusted() + 1, 0) for number in numbers), default=0)
        precision = max(_DIGITS_128, whole + scale)
    return (arrow.decimal128 if precision <= _DIGITS_128 else arrow.decimal256)(precision, scale)


def converted_table(columns: tuple[Column, ...], internal: Any) -> Any:
    """Cast an embedded node's Arrow result, column by column, to the same types that `arrow_table` would produce.

    This avoids creating a Python object for each value. Return None if a type or value needs the row-by-row conversion.
    """
    arrow = import_extra("pyarrow", "arrow")
    compute = import_extra("pyarrow.compute", "arrow")
    try:
        arrays = [_converted(arrow, compute, *pair) for pair in zip(columns, internal.columns, strict=True)]
    except (ValueError, arrow.ArrowException):
        return None
    return arrow.Table.from_arrays(arrays, names=[column.name for column in columns])


def _converted(arrow: Any, compute: Any, column: Column, values: Any) -> Any:
    oid = column.type_oid
    if oid == _NUMERIC:
        return values.cast(_type_of_decimal_texts(arrow, compute, column.typmod, values))
    kind = _arrow_type(arrow, oid)
    if oid in _DATETIMES:
        shift, lowest, highest = _DATETIMES[oid]
        if not all(lowest <= one <= highest for one in _extremes(compute, values)):
            raise ValueError("a date or time value is out of range for Python")
        values = compute.add(values, shift).cast(f"int{kind.bit_width}")
    elif oid not in _CAST_ONLY:
        raise ValueError(f"type OID {oid} has no direct conversion to Arrow")
    return values.cast(kind)


def _type_of_decimal_texts(arrow: Any, compute: Any, typmod: int, texts: Any) -> Any:
    """Choose the Arrow decimal type for a NUMERIC column whose values are strings such as "1234E-2" (12.34).

    The precision is estimated from the longest string of each scale, and is one too high if that has a minus sign. If
    it exceeds the 38 digits of decimal128, raise `ValueError`, so that the caller converts row by row with the exact
    precision.
    """
    scales = compute.list_element(compute.split_pattern(texts, "E-"), 1)
    widths = arrow.table({"scale": scales, "length": compute.find_substring(texts, "E")}).drop_null()
    longest = widths.group_by("scale", use_threads=False).aggregate([("length", "max")]).to_pylist()
    bounds = [Decimal(f"{'9' * one['length_max']}E-{one['scale']}") for one in longest]
    if _decimal_type(arrow, -1, bounds).precision > _DIGITS_128:
        raise ValueError("the numeric values may exceed the precision of a 128-bit Arrow decimal")
    return _decimal_type(arrow, typmod, bounds)


def _extremes(compute: Any, values: Any) -> list[int]:
    return [one for one in compute.min_max(values).as_py().values() if one is not None]
