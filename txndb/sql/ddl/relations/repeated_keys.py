"""Merges the keys and exclusion constraints of one statement that would get the same index, as PostgreSQL does."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from txndb.sql.parse import ast


def without_repeated_keys(constraints: Iterable[ast.Constraint]) -> list[ast.Constraint]:
    """Keep the primary key, or else the first, of the constraints that repeat each other, with the first given name."""
    listed = list(constraints)
    kept: dict[int, ast.Constraint] = {}
    first_places: dict[object, int] = {}
    for place, one in sorted(enumerate(listed), key=lambda pair: not isinstance(pair[1], ast.PrimaryKey)):
        first = first_places.setdefault(_index_of(one) or place, place)
        if first == place or isinstance(one, ast.PrimaryKey):  # A second primary key is refused later.
            kept[place] = one
        else:
            kept[first] = replace(kept[first], name=kept[first].name or one.name)
    return [kept[place] for place in sorted(kept)]


def _index_of(one: ast.Constraint) -> object:
    """Return what tells the indexes of constraints apart, or None for a constraint without an index."""
    if isinstance(one, ast.Exclude):
        return replace(one.index, storage=ast.Storage()), one.operators, one.deferral
    if not isinstance(one, ast.PrimaryKey | ast.Unique):
        return None
    nulls_distinct = isinstance(one, ast.PrimaryKey) or one.nulls_distinct
    buckets = dict(one.storage.options).get("bucket_count")
    return one.columns, one.include, nulls_distinct, one.deferral, one.has_period, buckets
