"""False statistics, which make tests reach plans that their small tables would never get."""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import blake2s

from msgspec.structs import replace

from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.catalog.statistics import ColumnStatistics, TableStatistics


def falsified(table: TableDesc, real: TableStatistics, seed: int) -> TableStatistics:
    """Return arbitrary sizes and numbers of distinct values. They depend only on the seed and the table's name."""

    def draw(options: Sequence[float], *labels: object) -> float:
        digest = blake2s(repr((seed, table.name, *labels)).encode()).digest()
        return options[digest[0] % len(options)]

    columns = {}
    for column in table.columns:
        actual = real.columns.get(column.position) or ColumnStatistics(column.type_oid, 0.0, 1.0, 8)
        columns[column.position] = replace(
            actual,
            distinct=draw((2.0, 2.0, 30.0, 1000.0, -0.1, -1.0), "distinct", column.name),
            null_fraction=draw((0.0, 0.001, 0.5), "nulls", column.name),
        )
    rows = draw([10.0**power for power in range(8)], "rows")
    return TableStatistics(
        rows, draw((10.0, 100.0, 10_000.0), "bytes"), int(draw((1, 20), "ranges")), columns
    )
