"""The problems that an inspection finds."""

from __future__ import annotations

from collections import Counter
from typing import Final, NamedTuple

PROBLEMS_PER_OBJECT_MAX: Final = 20
PROBLEMS_MAX: Final = 10_000
"""Beyond this number, only the first problem of each index or constraint is kept."""


class Problem(NamedTuple):
    """One row of INSPECT's result."""

    table_name: str
    object_name: str
    """The index, constraint or column."""
    problem: str
    key: str | None
    """None if the problem concerns no single row, or if the user may not read the row."""
    remedy: str


class Problems:
    """Keeps the first problems of each object, and counts all."""

    def __init__(self) -> None:
        self.kept: list[Problem] = []
        self._counts: Counter[tuple[str, str]] = Counter()

    @property
    def total(self) -> int:
        return self._counts.total()

    def count(self, table_name: str, object_name: str) -> bool:
        """Count a problem, and return whether the caller should add it to `kept`."""
        self._counts[table_name, object_name] += 1
        kept_max = PROBLEMS_PER_OBJECT_MAX if len(self.kept) < PROBLEMS_MAX else 1
        return self._counts[table_name, object_name] <= kept_max
