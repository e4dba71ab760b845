"""A set of tables and queries that `queries.py` runs."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import NamedTuple


class Table(NamedTuple):
    name: str
    columns: str
    csv: Callable[[], Iterator[bytes]]


class Query(NamedTuple):
    """A query whose result has a fully determined row order."""

    name: str
    text: str
    values: tuple[object, ...] | None = None


class Suite(NamedTuple):
    tables: list[Table]
    definitions: list[str]
    """Statements that run after the tables are loaded."""
    queries: list[Query]
    changes: tuple[str, ...] = ()
    """UPDATE statements that modify some rows of the large tables. The caller fills in `{percent}`, the share to
    change.
    """
