"""Adapts those SQLAlchemy types whose values differ from the driver's."""

from __future__ import annotations

from collections.abc import Callable
from decimal import Decimal
from typing import Any, Final

from sqlalchemy import types
from sqlalchemy.dialects import postgresql
from sqlalchemy.dialects.postgresql import base, pg_catalog, ranges
from sqlalchemy.engine import Dialect

from txndb.client import Multirange, Range

Process = Callable[[Any], Any]


def _unless_null(process: Process) -> Process:
    return lambda value: None if value is None else process(value)


def _cast_when_bound(kind: type[Any]) -> type[Any]:
    """Return a subclass of a SQLAlchemy type whose bound parameters get an explicit cast, such as `::VARCHAR`.

    The driver sends str and None without a type, and the server cannot always infer one.
    """
    return type(f"Cast{kind.__name__}", (kind,), {"render_bind_cast": True})


def _as_asked(kind: types.Numeric[Any] | types.Float[Any]) -> Process:
    """Return a result processor that converts a number to Decimal if `kind.asdecimal` is set and to float otherwise,
    whichever of the two the driver returned.
    """
    if not kind.asdecimal:
        return _unless_null(float)
    scale = kind._effective_decimal_return_scale
    return _unless_null(lambda value: Decimal(f"{value:.{scale}f}" if isinstance(value, float) else value))


class _Numeric(types.Numeric[Any]):
    def result_processor(self, dialect: Dialect, coltype: object) -> Process:
        return _as_asked(self)


class _Float(types.Float[Any]):
    def result_processor(self, dialect: Dialect, coltype: object) -> Process:
        return _as_asked(self)


class _AlreadyParsed:
    """A JSON type without a result processor, because the driver parses JSON with the engine's `json_deserializer`."""

    def result_processor(self, dialect: Dialect, coltype: object) -> Any:
        return None


class _Json(_AlreadyParsed, postgresql.JSON):
    """The implementation of JSON."""


class _Jsonb(_AlreadyParsed, postgresql.JSONB):
    """The implementation of JSONB."""


def _to_driver(value: Any) -> Any:
    if isinstance(value, postgresql.Range):
        return Range(value.lower, value.upper, value.bounds, value.empty)
    return Multirange(map(_to_driver, value)) if isinstance(value, list | tuple) else value


def _from_driver(value: Any) -> Any:
    if isinstance(value, Multirange):
        return ranges.MultiRange(map(_from_driver, value))
    return postgresql.Range(value.lower, value.upper, bounds=value.bounds, empty=value.empty)


class _OfRanges:
    def bind_processor(self, dialect: Dialect) -> Any:
        return _to_driver

    def result_processor(self, dialect: Dialect, coltype: object) -> Any:
        return _unless_null(_from_driver)


class _Range(_OfRanges, ranges.AbstractSingleRangeImpl[Any]):
    """The implementation of all range types."""


class _Multirange(_OfRanges, ranges.AbstractMultiRangeImpl[Any]):
    """The implementation of all multirange types."""


class _OfVectors:
    def result_processor(self, dialect: Dialect, coltype: object) -> Any:
        return _unless_null(lambda text: [int(number) for number in text.split()])


class _SmallVector(_OfVectors, pg_catalog.INT2VECTOR):
    cache_ok = True


class _OidVector(_OfVectors, pg_catalog.OIDVECTOR):
    cache_ok = True


_CAST: Final = (
    *(types.String, types.Boolean, types.SmallInteger, types.Integer, types.BigInteger),
    *(types.Date, types.Time, types.DateTime, postgresql.INTERVAL),
)

COLUMN_TYPES: Final[dict[Any, Any]] = {
    **base.colspecs,
    **{kind: _cast_when_bound(kind) for kind in _CAST},
    types.ARRAY: _cast_when_bound(postgresql.ARRAY),
    types.Interval: _cast_when_bound(postgresql.INTERVAL),
    types.Numeric: _Numeric,
    types.Float: _Float,
    types.JSON: _Json,
    postgresql.JSONB: _Jsonb,
    postgresql.CITEXT: postgresql.CITEXT,  # As a String it would be compared case-sensitively.
    ranges.AbstractSingleRange: _Range,
    ranges.AbstractMultiRange: _Multirange,
    pg_catalog.INT2VECTOR: _SmallVector,
    pg_catalog.OIDVECTOR: _OidVector,
}
