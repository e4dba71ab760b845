"""Builds partition keys from PARTITION BY, and partition bounds from FOR VALUES."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.modify.dml import bind_default
from txndb.sql.binder.scalar.expressions import start_of
from txndb.sql.catalog.descriptors import (
    FIRST_USER_ID,
    BoundDatum,
    ColumnDesc,
    KeyPart,
    PartitionBound,
    TableDesc,
)
from txndb.sql.catalog.inheritance import table_of
from txndb.sql.catalog.partition_bounds import bounds_of, datum_of
from txndb.sql.catalog.renumber import holds_object_names
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.expressions.definitions import bind_index_expression, define_over
from txndb.sql.ddl.integrity.foreign_keys import SYSTEM_COLUMNS
from txndb.sql.executor.codegen import Codegen, row_tuple
from txndb.sql.parse import ast
from txndb.sql.parse.ast.partitions import ForValues, PartitionBy
from txndb.sql.parse.deparse import deparse
from txndb.sql.parse.walk import nodes_in
from txndb.sql.plan.expr import Col, columns_of, walk
from txndb.sql.types.core import SEARCH_OIDS, names_objects, type_by_oid
from txndb.sql.types.hashing import is_hashed
from txndb.sql.types.ordering import compares

KEY_PARTS_MAX: Final = 32


def partitioned(c: DdlContext, table: TableDesc, node: PartitionBy) -> TableDesc:
    """Return the new table with its partition strategy and key."""
    if node.strategy not in ("range", "list", "hash"):
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE, f'unrecognized partitioning strategy "{node.strategy}"'
        )
    if len(node.elements) > KEY_PARTS_MAX:
        raise sql_error(
            SqlState.TOO_MANY_COLUMNS, f"a partition key can have at most {KEY_PARTS_MAX} columns"
        )
    if node.strategy == "list" and len(node.elements) > 1:
        raise sql_error(
            SqlState.INVALID_OBJECT_DEFINITION, "a list partition key must have exactly one column"
        )
    key = tuple(_key_part(c, table, element, node.strategy) for element in node.elements)
    return replace(table, strategy=node.strategy, partition_key=key)


def _key_part(c: DdlContext, table: TableDesc, element: ast.IndexElement, strategy: str) -> KeyPart:
    expr = element.expr
    what = "partition key expressions"
    if any(isinstance(n, ast.ColumnRef) and n.parts[-1] in SYSTEM_COLUMNS for n in nodes_in(expr)):
        raise sql_error(
            SqlState.INVALID_OBJECT_DEFINITION,
            "cannot use system column in partition key",
            position=element.pos,
        )
    bound = bind_index_expression(c.statement(), table, expr, what)
    type_ = bound.type
    used = [table.column_at(position) for position in columns_of(bound)]
    if not used or any(column.generated is not None for column in used):
        raise sql_error(
            SqlState.INVALID_OBJECT_DEFINITION,
            "a partition key cannot be constant, or use a generated column",
        )
    if type_.category == "P":
        raise sql_error(SqlState.INVALID_TABLE_DEFINITION, f"a partition key has pseudo-type {type_}")
    if not compares(type_):
        raise sql_error(SqlState.UNDEFINED_OBJECT, f"data type {type_} has no default operator class")
    if element.opclass not in ("", f"{type_.name}_ops"):
        raise FeatureNotSupportedError(
            "operator classes in partition keys are not supported", position=element.pos
        )
    if any("record" in node.type.row_kind for node in walk(bound)) or (
        strategy == "hash" and (type_.is_nondeterministic or not is_hashed(type_))
    ):
        raise FeatureNotSupportedError(
            f"partitioning by {strategy} of {type_} is not supported", position=element.pos
        )
    column = bound.name if isinstance(bound, Col) else ""
    return KeyPart(
        define_over(c.statement(), table, expr, what),
        type_.oid,
        type_.typmod,
        column,
        "" if column else deparse(expr),
        type_.collation.implicit if type_.collation and type_.ordering else None,
    )


def key_columns(table: TableDesc) -> set[str]:
    """Return the names of the columns that the table's partition key uses."""
    return {table.column_at(at).name for part in table.partition_key for at in part.expression.own_columns}


async def bound_of(c: DdlContext, parent: TableDesc, name: str, node: ForValues) -> PartitionBound:
    """Build the bound of a new partition. Raise 42P17 if it is empty or overlaps another partition."""
    if node.strategy != parent.strategy and (node.strategy or parent.strategy == "hash"):
        raise sql_error(
            SqlState.INVALID_TABLE_DEFINITION,
            f"invalid bound specification for a {parent.strategy} partition",
            position=node.pos if node.strategy else 0,
        )
    partition_bounds = bounds_of(c.catalog, parent)
    made = PartitionBound()
    if node.strategy == "hash":
        if node.remainder >= node.modulus:
            raise sql_error(
                SqlState.INVALID_TABLE_DEFINITION, "remainder for hash partition must be less than modulus"
            )
        if any(other % node.modulus and node.modulus % other for other in partition_bounds.hashed):
            raise sql_error(
                SqlState.INVALID_OBJECT_DEFINITION,
                "each modulus of a table's partitions must divide the next larger one",
            )
        made = PartitionBound(modulus=node.modulus, remainder=node.remainder)
    elif node.strategy == "list":
        made = PartitionBound(
            tuple(dict.fromkeys([await _datum(c, parent, parent.partition_key[0], v) for v in node.values]))
        )
    elif node.strategy == "range":
        made = PartitionBound(await _end(c, parent, node.values), await _end(c, parent, node.upper))
    position = start_of(node.values[0]) if node.values else node.pos
    if any(low >= high for low, high in partition_bounds.spans(made)):
        raise sql_error(
            SqlState.INVALID_OBJECT_DEFINITION,
            f'empty range bound specified for partition "{name}"',
            position=position,
        )
    if other := partition_bounds.overlapping(made):
        message = f'partition "{name}" would overlap partition "{table_of(c.catalog, other).name}"'
        raise sql_error(SqlState.INVALID_OBJECT_DEFINITION, message, position=position)
    return made


async def _end(c: DdlContext, parent: TableDesc, exprs: Sequence[ast.Expr]) -> tuple[BoundDatum, ...]:
    if len(exprs) != len(parent.partition_key):
        raise sql_error(
            SqlState.INVALID_TABLE_DEFINITION,
            "FROM and TO need one value for each column of the partition key",
        )
    made: list[BoundDatum] = []
    for part, expr in zip(parent.partition_key, exprs, strict=True):
        if isinstance(expr, ast.ColumnRef) and expr.parts in (("minvalue",), ("maxvalue",)):
            datum = BoundDatum(word=expr.parts[0].upper())
        else:
            datum = await _datum(c, parent, part, expr)
        if datum.word == "NULL":
            raise sql_error(SqlState.INVALID_OBJECT_DEFINITION, "cannot specify NULL in range bound")
        if made and made[-1].word not in ("", datum.word):
            raise sql_error(
                SqlState.DATATYPE_MISMATCH,
                f"only {made[-1].word} can follow {made[-1].word}",
                position=expr.pos,
            )
        made.append(datum)
    return tuple(made)


async def _datum(c: DdlContext, parent: TableDesc, part: KeyPart, expr: ast.Expr) -> BoundDatum:
    for node in nodes_in(expr):
        if isinstance(node, ast.ColumnRef):
            raise FeatureNotSupportedError("a partition's bound cannot name a column", position=node.pos)
    column = parent.column(part.column) or ColumnDesc(0, part.label, part.type_oid, part.typmod)
    bound = bind_default(c.statement(), column, expr)
    (value,) = await c.x.call(row_tuple(Codegen({}, 0), (bound,)), ())
    if part.type_oid in SEARCH_OIDS and (value or 0) >= FIRST_USER_ID:  # A restore would change the value.
        raise FeatureNotSupportedError(
            "a partition bound cannot name a user's text search object", position=expr.pos
        )
    return datum_of(type_by_oid(part.type_oid), value)


def check_partition_key_types(c: DdlContext, before: Catalog) -> None:
    """Refuse a new partition key over a type such as `regclass`, because a restore changes those values."""
    for old, table in c.changes_since(before):
        for part in table.partition_key if old is None and isinstance(table, TableDesc) else ():
            assert isinstance(table, TableDesc)
            columns = map(table.column_at, part.expression.own_columns)
            if names_objects(type_by_oid(part.type_oid)) or any(map(holds_object_names, columns)):
                raise FeatureNotSupportedError("a partition key cannot use regclass or a similar type")
