"""The extension earthdistance, which treats the earth as a sphere.

A place is either a cube of the domain `earth`, which is a point in space in meters from the center, or a `point` of
longitude and latitude. Distances between the former are in meters, and between the latter in statute miles.
"""

from __future__ import annotations

from collections.abc import Iterator
from math import asin, atan2, cos, isinf, nan, pi, radians, sin, sqrt
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.functions.cubes import distance, enlarge, side_at
from txndb.sql.functions.definition import Builtin, Function, Operator, added
from txndb.sql.types import cubes, points
from txndb.sql.types.core import CUBE, FLOAT8, POINT

_RADIUS_METERS: Final = 6378168.0
_RADIUS_MILES: Final = 3958.747716
_CENTER: Final = cubes.make((0.0,), (0.0,))

DOMAIN: Final = """
    CREATE DOMAIN {}.earth AS pg_catalog.cube
    CONSTRAINT not_3d CHECK (pg_catalog.cube_dim(VALUE) <= 3)
    CONSTRAINT not_point CHECK (pg_catalog.cube_is_point(VALUE))
    CONSTRAINT on_surface CHECK (
        pg_catalog.abs(pg_catalog.cube_distance(VALUE, '(0)') / pg_catalog.earth() - 1) < 0.000001
    )
"""


def _checked(place: bytes) -> bytes:
    """Apply the constraints of the domain `earth`, which exists only where the extension is installed."""
    for name, holds in (
        ("not_3d", cubes.dimensions(place) <= 3),
        ("not_point", cubes.is_point(place)),
        ("on_surface", abs(distance(place, _CENTER) / _RADIUS_METERS - 1) < 0.000001),
    ):
        if not holds:
            message = f'value for domain earth violates check constraint "{name}"'
            raise sql_error(SqlState.CHECK_VIOLATION, message, datatype="earth", constraint=name)
    return place


def _chord_to_arc(chord: float) -> float:
    sine = chord / (2 * _RADIUS_METERS)
    return 2 * _RADIUS_METERS * asin(max(sine, 0.0)) if sine <= 1 else pi * _RADIUS_METERS


def _arc_to_chord(arc: float) -> float:
    if arc / _RADIUS_METERS <= pi:
        return 2 * _RADIUS_METERS * sin(max(arc, 0.0) / (2 * _RADIUS_METERS))
    return 2 * _RADIUS_METERS


def _place(latitude: float, longitude: float) -> bytes:
    if isinf(latitude) or isinf(longitude):
        raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "input is out of range")
    north = radians(latitude)
    east = radians(longitude)
    from_axis = _RADIUS_METERS * cos(north)
    corner = (from_axis * cos(east), from_axis * sin(east), _RADIUS_METERS * sin(north))
    return _checked(cubes.make(corner, corner))


def _latitude(place: bytes) -> float:
    sine = side_at(_checked(place), 3)[0] / _RADIUS_METERS
    return asin(min(max(sine, -1.0), 1.0)) / radians(1)


def _longitude(place: bytes) -> float:
    return atan2(side_at(_checked(place), 2)[0], side_at(place, 1)[0]) / radians(1)


def _meters_between(a: bytes, b: bytes) -> float:
    return _chord_to_arc(distance(_checked(a), _checked(b)))


def _box_around(place: bytes, meters: float) -> bytes:
    return enlarge(_checked(place), _arc_to_chord(meters), 3)


def _miles_between(a: bytes, b: bytes) -> float:
    angles = [angle / 360 * (2 * pi) for angle in (*points.coordinates(a), *points.coordinates(b))]
    if any(map(isinf, angles)):
        return nan
    east_a, north_a, east_b, north_b = angles
    across = abs(east_a - east_b)
    half_across = sin((2 * pi - across if across > pi else across) / 2)
    half_along = sin(abs(north_a - north_b) / 2)
    square = half_along * half_along + cos(north_a) * cos(north_b) * half_across * half_across
    return nan if square < 0 else 2 * _RADIUS_MILES * asin(min(sqrt(square), 1.0))


def members() -> Iterator[Builtin]:
    yield from added(
        15,
        Function("earth", (), FLOAT8, lambda: _RADIUS_METERS),
        Function("sec_to_gc", (FLOAT8,), FLOAT8, _chord_to_arc),
        Function("gc_to_sec", (FLOAT8,), FLOAT8, _arc_to_chord),
        Function("ll_to_earth", (FLOAT8, FLOAT8), CUBE, _place),
        Function("latitude", (CUBE,), FLOAT8, _latitude),
        Function("longitude", (CUBE,), FLOAT8, _longitude),
        Function("earth_distance", (CUBE, CUBE), FLOAT8, _meters_between),
        Function("earth_box", (CUBE, FLOAT8), CUBE, _box_around),
        Function("geo_distance", (POINT, POINT), FLOAT8, _miles_between),
        Operator("<@>", (POINT, POINT), FLOAT8, _miles_between),
    )
