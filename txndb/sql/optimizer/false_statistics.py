"""False statistics, which make tests reach plans that their small tables would never get."""

from __future__ import annotations

from random import Random

from msgspec.structs import replace

from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.catalog.statistics import ColumnStatistics, TableStatistics


def falsified(table: TableDesc, real: TableStatistics, seed: int) -> TableStatistics:
    """Return arbitrary sizes and numbers of distinct values. They depend only on the seed and the table's name."""
    rng = Random(f"{seed} {table.name}")
    columns = {}
    for column in table.columns:
        known = real.columns.get(column.position) or ColumnStatistics(column.type_oid, 0.0, 1.0, 8)
        distinct = rng.choice((2.0, 2.0, 30.0, 1000.0, -0.1, -1.0))
        columns[column.position] = replace(
            known, distinct=distinct, null_fraction=rng.choice((0.0, 0.001, 0.5))
        )
    return TableStatistics(10.0 ** rng.uniform(0, 7), 10.0 ** rng.uniform(1, 4), rng.choice((1, 20)), columns)
