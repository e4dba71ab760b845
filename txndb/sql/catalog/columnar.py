"""The interface between the SQL layer and a node's columnar copies, the DuckDB copies of tables for
analytical queries.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, NamedTuple, Protocol

import msgspec

from txndb.encoding.locations import IndexLocation
from txndb.exceptions import ColumnarError
from txndb.primitives.datum import Datum
from txndb.primitives.ids import Timestamp
from txndb.sql import types
from txndb.sql.catalog.descriptors import TableDesc, column_type, recorded
from txndb.sql.types import core as t
from txndb.sql.types.numeric.decimals import numeric_precision_scale
from txndb.sql.types.representations import ValueKind

_GROUPS: Final = {
    "BOOLEAN": (t.BOOL,),
    "BIGINT": (t.INT2, t.INT4, t.INT8, t.DATE, t.TIME, t.TIMESTAMP, t.TIMESTAMPTZ),
    "HUGEINT": (t.NUMERIC,),
    "DOUBLE": (t.FLOAT4, t.FLOAT8),
    "VARCHAR": (t.TEXT, t.VARCHAR, t.BPCHAR, t.NAME),
    "BLOB": (t.BYTEA, t.UUID),
}
_DUCKDB_TYPES: Final = {one.oid: name for name, group in _GROUPS.items() for one in group}
BIGINT_DIGITS: Final = 18


def duckdb_type(type_: t.SqlType) -> str | None:
    """Return the DuckDB type that stores values of a SQL type in a columnar copy, or None if the type is not copied."""
    if type_.oid == t.NUMERIC.oid and type_.typmod >= 0:
        precision, scale = numeric_precision_scale(type_.typmod)
        return "BIGINT" if precision - min(scale, 0) <= BIGINT_DIGITS else "HUGEINT"
    return "BIGINT" if type_.category == "E" and type_.kind == ValueKind.INT else _DUCKDB_TYPES.get(type_.oid)


class CopiedColumn(msgspec.Struct, frozen=True, array_like=True):
    """A column of a table's columnar copy, which DuckDB knows as `c<position>`.

    A numeric value is stored as an integer, and its scale in a second column, `s<position>`.
    """

    position: int
    kind: ValueKind
    duckdb_type: str
    missing: Datum
    """The column's value in rows that were written before ADD COLUMN, in the form in which rows store values."""


class CopiedTable(msgspec.Struct, frozen=True, array_like=True):
    """The description from which a node builds a table's columnar copy."""

    table_id: int
    index_id: int
    columns: tuple[CopiedColumn, ...]
    rows: float = 0.0
    """The estimated number of rows, used to show the progress of a build."""
    group: tuple[int, int] = (0, 0)
    """The id and the number of buckets of the group that the rows are in."""

    @property
    def name(self) -> str:
        return f"t{self.table_id}_{self.index_id}"

    @property
    def placeholder(self) -> str:
        """The placeholder for this table in generated DuckDB SQL. It stands for the rows that are visible
        to the query.
        """
        return f"<{self.name}>"

    @property
    def spans(self) -> tuple[tuple[bytes, bytes], ...]:
        return IndexLocation(self.table_id, self.index_id, *self.group).spans


def copied_table(table: TableDesc, rows: float) -> CopiedTable:
    """Return the description of a table's columnar copy. It has every stored column whose type
    `duckdb_type` supports.
    """
    columns = []
    for column in table.columns:
        type_ = column_type(column)
        if not column.virtual and (stored := duckdb_type(type_)) is not None:
            missing = None if column.missing is None else types.parse_text(type_, column.missing)
            missing = str(missing) if type_.kind == ValueKind.DECIMAL and missing is not None else missing
            columns.append(CopiedColumn(column.position, type_.kind, stored, missing))
    stored_at = table.row_location
    return CopiedTable(
        table.id, table.primary.id, tuple(columns), rows, (stored_at.group_id, stored_at.bucket_count)
    )


def columnar_option(table: TableDesc) -> str:
    """Return the table's storage parameter `columnar`: on, off or auto."""
    options = recorded(table).get("reloptions", ()) if table.recorded else ()
    return next((str(one[9:]) for one in options if one.startswith("columnar=")), "auto")


class ColumnSummary(msgspec.Struct, frozen=True, array_like=True):
    """Bounds on all values that a column has ever held. Queries use them to choose numeric types that cannot
    overflow.
    """

    bits: int = 0
    """An upper bound on the size of the values: every absolute value is below `2 ** bits`. A numeric is measured as an
    integer, after scaling it to the column's highest scale, and a string by its length in bytes.
    """
    scales: tuple[int, ...] = ()
    """The lowest and highest scale of numerics. For floats these count binary digits."""

    def merged(self, other: ColumnSummary, kind: ValueKind) -> ColumnSummary:
        both = (*self.scales, *other.scales)
        if kind != "decimal" or not both:
            return ColumnSummary(max(self.bits, other.bits), both and (min(both), max(both)))
        bits = max(
            ((10 ** (max(both) - one.scales[1]) << one.bits) - 1).bit_length()
            for one in (self, other)
            if one.scales
        )
        return ColumnSummary(bits, (min(both), max(both)))


Summaries = dict[str, dict[int, ColumnSummary]]
"""Column summaries by the name of the columnar copy, then by column position. A column that queries cannot use is
absent.
"""


class ColumnarSql(msgspec.Struct, frozen=True, array_like=True):
    """A generated query for DuckDB. All constants are passed as parameters, so no user input is in the text
    (rule V6).
    """

    text: str
    parameters: dict[str, Any]
    string_bytes: int = 0
    """About the length of the longest string that it may return."""


class StageInput(msgspec.Struct, frozen=True):
    """The output of an earlier stage, which a stage's SQL reads under `name`."""

    name: str
    stage: int
    is_whole: bool
    """Whether each task reads all rows. Otherwise it reads only its own hash partitions."""


class Stage(msgspec.Struct, frozen=True):
    """A step of a query (rule U1). Stages are numbered by their place in a list, after those that they read.

    A stage that reads tables or hash partitions is divided into tasks, each of which reads a part of them. Any other
    has one task.
    """

    sql: ColumnarSql
    tables: tuple[CopiedTable, ...] = ()
    table_names: tuple[str, ...] = ()
    inputs: tuple[StageInput, ...] = ()
    is_shuffled: bool = False
    """Whether the last column of `sql` is the number of the hash partition that each row goes to."""

    @property
    def reads_partitions(self) -> bool:
        return not all(source.is_whole for source in self.inputs)

    @property
    def is_divided(self) -> bool:
        return bool(self.tables) or self.reads_partitions


class Spread(msgspec.Struct, frozen=True):
    """How the tables and hash partitions of one query are divided among tasks."""

    partitions: int
    groups: frozenset[int] = frozenset()
    """The groups whose tables are divided by bucket, because some node has the whole of each bucket (rule U2)."""
    forced: str = ""
    """The kind of exchange to use wherever it is possible, broadcast or shuffle, or "" to choose by cost."""


class StageReport(msgspec.Struct, array_like=True):
    """What EXPLAIN and the console show of a stage."""

    tables: tuple[str, ...]
    inputs: tuple[int, ...]
    exchange: str
    """How the output is sent on: shuffle, broadcast, gather, or result for the last stage."""
    nodes: tuple[int, ...] = ()
    rows: int = 0
    tasks: int = 0
    running_tasks: int = 0
    reruns: int = 0

    @property
    def sources(self) -> str:
        """The tables and the earlier stages that it reads. Users see stages numbered from 1."""
        return ", ".join([*self.tables, *(f"stage {earlier + 1}" for earlier in self.inputs)])


def stage_reports(stages: Sequence[Stage]) -> list[StageReport]:
    """Describe stages that have not begun."""
    broadcast = {source.stage for stage in stages if stage.is_divided for source in stage.inputs}
    reports = []
    for number, stage in enumerate(stages):
        exchange = "shuffle" if stage.is_shuffled else "broadcast" if number in broadcast else "gather"
        inputs = tuple(sorted({source.stage for source in stage.inputs}))
        reports.append(StageReport(stage.table_names, inputs, exchange))
    reports[-1].exchange = "result"
    return reports


class Distribution(NamedTuple):
    """What decides whether a query is spread over the nodes."""

    setting: str
    """The value of `txndb.distribution`."""
    work_us: float
    """The estimated time of the query in one DuckDB."""
    scans: int


class Demand(msgspec.Struct, frozen=True, array_like=True):
    """A statement's request to read columnar copies."""

    tables: tuple[CopiedTable, ...]
    at: Timestamp
    row_cost_us: float
    """The statement's estimated cost without columnar copies. It is used to recognize a slow replica."""
    counts: bool = True
    """Whether this request counts as demand when the node decides to build missing copies. That of a plain EXPLAIN does
    not.
    """
    waits: bool = False
    """Whether to build missing copies and wait for them."""


class ColumnarRead(Protocol):
    """A handle for querying columnar copies that are up to date as of a snapshot."""

    summaries: Summaries
    spread: Spread | None
    """None if one node runs the whole query, which must then have a single stage."""
    reports: list[StageReport]
    """The stages of a spread query, once it runs."""
    nodes: set[int]
    """The nodes that have computed the result."""

    async def run(self, stages: Sequence[Stage]) -> Any:
        """Return the result of the last stage as an Arrow table. Raises `ColumnarError`."""


class ColumnarCopies:
    """The interface through which a node's sessions read the cluster's columnar copies. This base class has
    no copies.
    """

    def obstacle(self) -> str:
        """Return the reason why this node cannot use columnar copies, or "" if it can."""
        return "this server is no node of a cluster"

    async def open(self, demand: Demand, distribution: Distribution) -> ColumnarRead:
        """Bring the demanded tables' copies up to the timestamp `demand.at`, and return a handle for querying them.

        Raise `ColumnarError` if they cannot be used.
        """
        raise ColumnarError(self.obstacle())
