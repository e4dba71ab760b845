"""Suggests the columns that a misspelled name may mean, by the same measure as PostgreSQL."""

from __future__ import annotations

from typing import Final

from txndb.sql.binder.scope import Scope

DISTANCE_MAX: Final = 3
"""The most edits of the column's and the table's name together."""
SUGGESTIONS_MAX: Final = 2
"""If more columns are equally near, none is suggested."""
COMPARED_MAX: Final = 2000


def column_hint(scope: Scope, parts: tuple[str, ...]) -> str:
    """Return the hint for a column name that was not found, or "" if no column is near it."""
    name = parts[-1]
    columns = [
        column for one in scope.enclosing_scopes() for column in one.columns if column.table and column.listed
    ]
    by_distance: dict[int, list[str]] = {}
    for column in columns[:COMPARED_MAX]:
        distance = _distance(name, column.name, DISTANCE_MAX)
        if distance > len(name.encode()) // 2:
            continue
        if len(parts) > 1:
            distance += _distance(parts[-2], column.table, DISTANCE_MAX)
        if 0 < distance <= DISTANCE_MAX:
            by_distance.setdefault(distance, []).append(f'the column "{column.table}.{column.name}"')
    if not by_distance or len(nearest := by_distance[min(by_distance)]) > SUGGESTIONS_MAX:
        return ""
    return f"Perhaps you meant to reference {' or '.join(nearest)}."


def _distance(a: str, b: str, most: int) -> int:
    """Return the Levenshtein distance, or some larger number than `most` if it exceeds that."""
    if a == b:
        return 0
    if not most or abs(len(a) - len(b)) > most:
        return most + 1
    first = next((at for at, (x, y) in enumerate(zip(a, b, strict=False)) if x != y), None)
    if first is None:
        return abs(len(a) - len(b))
    a, b = a[first:], b[first:]
    return 1 + min(_distance(*rest, most - 1) for rest in ((a[1:], b[1:]), (a[1:], b), (a, b[1:])))
