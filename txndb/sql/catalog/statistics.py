"""What the planner knows about the contents of tables. Statistics affect the choice of a plan, and never its result."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from txndb.sql.catalog.descriptors import TableDesc


class ColumnStatistics(msgspec.Struct, frozen=True, eq=False):
    """The distribution of a column or an index expression. Values are in their internal representation."""

    type_oid: int
    """The type that the values had when they were sampled."""
    null_fraction: float
    distinct: float
    """The number of distinct values other than NULL. As in PostgreSQL, a negative number is a fraction of the rows."""
    width: int
    """The average size of a value in bytes."""
    common_values: tuple[Any, ...] = ()
    common_frequencies: tuple[float, ...] = ()
    """The fraction of all rows that has each common value."""
    histogram: tuple[Any, ...] = ()
    """Ascending bounds that divide the other values into groups of equal size. For a type without an order, this is a
    sample of those values."""


class TableStatistics(msgspec.Struct, frozen=True, eq=False):
    """The size of a table, and the distributions of its columns by position. A table that was never analyzed has no
    columns here."""

    rows: float
    row_bytes: float
    ranges: int = 1
    columns: dict[int, ColumnStatistics] = {}


UNKNOWN_TABLE: Final = TableStatistics(rows=1000.0, row_bytes=100.0)


class StatisticsSource:
    """The statistics that a node has in memory. This base class knows nothing."""

    generation = 0
    """A number that grows whenever `of` begins to return another object for any table."""

    def of(self, table: TableDesc) -> TableStatistics:
        """Return a table's statistics without waiting. The result is the same object until they change."""
        return UNKNOWN_TABLE
