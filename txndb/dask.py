"""Reads tables as Dask DataFrames, in parallel and at one timestamp. It needs the extra `dask`.

Each partition of a frame is one partition of the table (`txndb.client.partitions`). Its columns are backed by Arrow,
and their types are fixed before any row is read, so that all partitions agree.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import timedelta
from functools import partial
from typing import Any, Final

from txndb.client.dataframes import import_extra
from txndb.client.errors import DataError, InterfaceError
from txndb.client.partitions import (
    Partition,
    Source,
    count_digits,
    describe_partition,
    list_partitions,
    read_partition,
)
from txndb.client.protocol_session import read_arguments
from txndb.client.target import TargetName
from txndb.exceptions.sqlstate import SqlState

__all__ = ["read_table", "read_tables"]

RETRY_FOR: Final = timedelta(minutes=1)
TIMEOUT: Final = timedelta(minutes=10)
NUMERIC_DIGITS: Final = (76, 38)
"""Arrow's greatest precision, and the scale that goes with it, for `numeric` values that fit no narrower type."""
_FACTOR_DIGITS: Final = 37
"""The greatest precision at which Arrow can multiply or divide two decimals."""
_SUM_DIGITS: Final = 10
"""The digits that are left free before the point, for sums."""


def read_table(
    target: TargetName,
    table: str,
    *,
    columns: Sequence[str] | None = None,
    where: str = "",
    types: Mapping[str, Any] | None = None,
    hold: timedelta | None = None,
    retry_for: timedelta = RETRY_FOR,
    timeout: timedelta | None = TIMEOUT,
) -> Any:
    """Return a `dask.dataframe.DataFrame` with the rows that a table has now.

    `target` is as for `txndb.connect`. `table` is a name as in SQL, and `where` is an SQL condition. `types` gives
    Arrow types for some columns. The frame can be computed for the time `hold`, by default an hour. After a node has
    failed, a partition is tried again at other nodes for the time `retry_for`. A node that sends nothing for the time
    `timeout` counts as failed.
    """
    source = _source(target, retry_for, timeout)
    (partitions,) = list_partitions(source, [table], hold)
    return _frame(source, partitions, columns, where, types or {})


def read_tables(
    target: TargetName,
    tables: Sequence[str],
    *,
    columns: Mapping[str, Sequence[str]] | None = None,
    where: Mapping[str, str] | None = None,
    types: Mapping[str, Mapping[str, Any]] | None = None,
    hold: timedelta | None = None,
    retry_for: timedelta = RETRY_FOR,
    timeout: timedelta | None = TIMEOUT,
) -> list[Any]:
    """Like `read_table`, but return a frame for each table, all at one timestamp. The options are given by table."""
    if isinstance(tables, str):
        raise InterfaceError("tables must be a list of names: use read_table for one table")
    columns = columns or {}
    where = where or {}
    types = types or {}
    if unknown := sorted({*columns, *where, *types} - {*tables}):
        raise InterfaceError(f"there are options for {unknown[0]!r}, which is not among the tables")
    source = _source(target, retry_for, timeout)
    snapshot = list_partitions(source, tables, hold)
    return [
        _frame(source, partitions, columns.get(table), where.get(table, ""), types.get(table, {}))
        for table, partitions in zip(tables, snapshot, strict=True)
    ]


def _source(target: TargetName, retry_for: timedelta, timeout: timedelta | None) -> Source:
    if timeout is not None and timeout <= timedelta(0):
        raise InterfaceError("timeout must be positive, or None")
    import_extra("dask.dataframe", "dask")  # Without it, no snapshot is taken.
    parsed, options = read_arguments(target)
    return Source(
        parsed, options.settings, retry_for.total_seconds(), timeout.total_seconds() if timeout else None
    )


def _frame(
    source: Source,
    partitions: Sequence[Partition],
    columns: Sequence[str] | None,
    where: str,
    types: Mapping[str, Any],
) -> Any:
    if isinstance(columns, str):
        raise InterfaceError("columns must be a list of names")
    reader = _Reader(source, where, _schema(source, partitions, columns, where, types))
    meta = _to_pandas(reader.schema.empty_table())
    return import_extra("dask.dataframe", "dask").from_map(
        reader.read, partitions, meta=meta, label="read-txndb", enforce_metadata=False
    )


def _schema(
    source: Source,
    partitions: Sequence[Partition],
    columns: Sequence[str] | None,
    where: str,
    types: Mapping[str, Any],
) -> Any:
    """Return the Arrow schema of a frame. This also checks the columns and the condition before any task runs."""
    arrow = import_extra("pyarrow", "dask")
    schema, unconstrained = describe_partition(source, partitions[0], columns, where)
    if not schema.names or len(set(schema.names)) < len(schema.names):
        raise InterfaceError("a frame needs at least one column, and can have each column only once")
    if unknown := sorted(set(types) - set(schema.names)):
        raise InterfaceError(f"there is a type for {unknown[0]!r}, which is not among the columns")
    # The driver fits such a column's type to the values of one result, but it must suit every partition.
    chosen = {field.name: field.type for field in schema}
    numbers = []
    for field, is_unconstrained in zip(schema, unconstrained, strict=True):
        if is_unconstrained and arrow.types.is_list(field.type):
            chosen[field.name] = arrow.list_(arrow.decimal256(*NUMERIC_DIGITS))
        elif is_unconstrained and field.name not in types:
            numbers.append(field.name)
    if numbers:
        dask = import_extra("dask", "dask")
        tasks = [dask.delayed(partial(count_digits, source, one, numbers, where))() for one in partitions]
        for name, *counts in zip(numbers, *dask.compute(*tasks), strict=True):
            chosen[name] = arrow.decimal256(*_precision_and_scale(counts))
    return arrow.schema({**chosen, **types})


def _precision_and_scale(counts: Sequence[tuple[int, int]]) -> tuple[int, int]:
    """Choose a decimal type for numbers with these digits before and after the point. Arrow widens every result."""
    whole = max(before for before, _ in counts) + _SUM_DIGITS
    scale = max(_FACTOR_DIGITS - whole, *(after for _, after in counts))
    return (whole + scale, scale) if whole + scale <= NUMERIC_DIGITS[0] else NUMERIC_DIGITS


class _Reader:
    """The task that reads a partition."""

    def __init__(self, source: Source, where: str, schema: Any) -> None:
        self._source = source
        self._where = where
        self.schema = schema

    def read(self, partition: Partition, columns: Sequence[str] | None = None) -> Any:
        """Return a `pandas.DataFrame`. Dask passes the `columns` that a computation uses."""
        names = self.schema.names if columns is None else list(columns)
        # A result without columns would lose its number of rows.
        table = read_partition(self._source, partition, names or self.schema.names[:1], self._where)
        for at, name in enumerate(table.column_names):
            table = table.set_column(at, name, _cast(table.column(at), self.schema.field(name)))
        return _to_pandas(table)[names]


def _cast(values: Any, field: Any) -> Any:
    arrow = import_extra("pyarrow", "dask")
    try:
        # Arrays without elements show no further dimensions, and Arrow's casts cannot add any.
        if arrow.types.is_list(values.type) and not len(values.combine_chunks().flatten()):
            return arrow.array(values.to_pylist(), field.type)
        return values.cast(field.type)
    except arrow.ArrowException as error:
        raise DataError(
            f'column "{field.name}" has a value that does not fit {field.type}: {error}',
            sqlstate=SqlState.DATA_EXCEPTION,
            hint="Choose another Arrow type with the argument types.",
        ) from error


def _to_pandas(table: Any) -> Any:
    return table.to_pandas(types_mapper=import_extra("pandas", "dask").ArrowDtype)
