"""The planner's statistics on the contents of tables. They affect the choice of a plan, and never its result."""

from __future__ import annotations

from typing import Final

import msgspec

from txndb.primitives.datum import Datum
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.types.core import JSONB, TSVECTOR, SqlType
from txndb.sql.types.ordering import compares
from txndb.sql.types.representations import ValueKind


class ColumnStatistics(msgspec.Struct, frozen=True, eq=False):
    """The distribution of a column or an index expression. Values are in their internal representation."""

    type_oid: int
    """The type that the values had when they were sampled."""
    null_fraction: float
    distinct: float
    """The number of distinct values other than NULL. As in PostgreSQL, a negative number is a fraction of the rows."""
    width: int
    """The average size of a value in bytes."""
    common_values: tuple[Datum, ...] = ()
    common_frequencies: tuple[float, ...] = ()
    """The fraction of all rows that has each common value."""
    histogram: tuple[Datum, ...] = ()
    """Ascending bounds that divide the values not in `common_values` into groups of equal size. For a type without an
    order, this is a sample of those values.
    """
    correlation: float | None = None
    """The correlation between the order of the values and the order of the primary key, from -1 to 1."""


def has_histogram(type_: SqlType) -> bool:
    """Return whether a type's `histogram` has ascending bounds. If not, it is a sample."""
    return (
        compares(type_)
        and type_.kind not in (ValueKind.ARRAY, ValueKind.RECORD)
        and type_.oid not in (JSONB.oid, TSVECTOR.oid)
    )


class TableStatistics(msgspec.Struct, frozen=True, eq=False):
    """The size of a table, and the distributions of its columns by position.

    `columns` is empty for a table that was never analyzed.
    """

    rows: float
    row_bytes: float
    ranges: int = 1
    columns: dict[int, ColumnStatistics] = {}


UNKNOWN_TABLE: Final = TableStatistics(rows=1000.0, row_bytes=100.0)


class TableSummary(msgspec.Struct, frozen=True, omit_defaults=True):
    """The stored record of a table's size, write counters, and last ANALYZE and VACUUM. A time of 0 means never."""

    index_id: int = 0
    """The id of the primary index when the rows were last counted, or 0. TRUNCATE and rewrites change that id."""
    counted_us: int = 0
    counted_rows: int = 0
    rows: int = 0
    """The last count, plus the rows that were inserted and minus those that were deleted since."""
    row_bytes: float = 0.0
    ranges: int = 1
    index_sizes: dict[int, tuple[int, int]] = {}
    """The rows and bytes of each index, by id, at the last ANALYZE or VACUUM."""
    inserted: int = 0
    updated: int = 0
    deleted: int = 0
    changed: int = 0
    """The number of rows that were written since the last analysis."""
    analyze_us: int = 0
    analyze_count: int = 0
    autoanalyze_us: int = 0
    autoanalyze_count: int = 0
    vacuum_us: int = 0
    vacuum_count: int = 0
    claimed_by: int = 0
    claimed_until_us: int = 0
    """Until this time only the node `claimed_by` analyzes the table automatically."""
    sequence: int = 0
    """This summary's sequence number in the log of stored statistics, or 0 if it exists only in memory."""

    @property
    def analyses(self) -> int:
        return self.analyze_count + self.autoanalyze_count

    @property
    def analysis(self) -> tuple[int, int, int]:
        """A value that identifies the last analysis."""
        return self.analyses, self.analyze_us, self.autoanalyze_us


class StatisticsSource:
    """The statistics that a node has in memory. This base class has no statistics for any table."""

    generation = 0
    """A counter that increases whenever the statistics that `of` returns change for any table."""
    revision = 0
    """A number that grows whenever a table is counted or analyzed."""

    def of(self, table: TableDesc) -> TableStatistics:
        """Return a table's statistics without waiting. The result is the same object until they change."""
        return UNKNOWN_TABLE

    def summary(self, table_id: int, reader: object = None) -> TableSummary:
        """Return a table's size and counters.

        `reader` identifies the calling transaction by its `table_events`, so that it sees the results of its own
        ANALYZE.
        """
        return TableSummary()

    def analyzed_columns(
        self, table: TableDesc, inherited: bool, reader: object
    ) -> dict[int, ColumnStatistics]:
        """Return column statistics by position, for a table's own rows or, with `inherited`, its hierarchy."""
        return {}
