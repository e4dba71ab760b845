"""CREATE INDEX, REINDEX, and the hidden columns that indexes need.

An index expression is stored in a hidden generated column, and so is the predicate of a partial index. Rows, keys and
uniqueness then work as for any other index. The column is dropped with the last index that uses it.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

import msgspec
from msgspec.structs import replace

from txndb.errors import FeatureNotSupportedError, sql_error
from txndb.sql.binder.dml import guarded_by_predicates
from txndb.sql.binder.expressions import COLLATIONS
from txndb.sql.binder.printing import definition_sql
from txndb.sql.catalog.definitions import Definition
from txndb.sql.catalog.descriptors import (
    INDEX_METHODS,
    ColumnDesc,
    IndexDesc,
    TableDesc,
    holds_index_expression,
)
from txndb.sql.catalog.inheritance import children_of
from txndb.sql.catalog.rowtypes import stored_fields
from txndb.sql.catalog.store import allocate_ids
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.ddl.backfill import backfill_index, rewrite_table
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.create import check_name_free, choose_name, is_storable
from txndb.sql.ddl.definitions import bind_index_expression, define_over, syntax_of
from txndb.sql.ddl.lookup import find_table, schema_id_of
from txndb.sql.executor.codegen import Batch, Codegen, Row
from txndb.sql.parse import ast
from txndb.sql.parse.column_names import output_name
from txndb.sql.plan.expr import Expr
from txndb.sql.types import gin_keys
from txndb.sql.types.core import BOOL, UNKNOWN, element_of, type_by_oid
from txndb.sql.types.ordering import compares
from txndb.versions import Since

_ORDERED = re.compile(
    r"((ci)?text|varchar|bpchar|name|oid|int[248]|float[48]|numeric|bool|date|time(stamp)?(tz)?|interval|uuid|bytea"
    r"|inet|cidr|(var)?bit|jsonb|array|enum|range|record)(_pattern|_minmax)?_ops"
)
Values = dict[int, Expr]
"""The expressions that compute new columns from the existing ones, by column position."""


async def create_index(c: DdlContext, node: ast.CreateIndex) -> str:
    """Run CREATE INDEX, with the backfill in the same transaction (rule D7). CONCURRENTLY defers the backfill until
    after the commit, and resumes an invalid index with the same name and definition."""
    _check_method(c, node)
    old = find_table(c.catalog, c.info, node.table)
    c.must_have_settled(old, "CREATE INDEX")
    if old.strategy and node.concurrently:
        raise FeatureNotSupportedError(f'cannot create index on partitioned table "{old.name}" concurrently')
    table, index = _defined(c, old, node)
    for known in old.indexes:
        if node.concurrently and not known.valid and _meaning(old, known) == _meaning(table, index):
            c.note(f'going on with the unfinished index "{index.name}"')
            c.unbuilt.append((old.id, known.id))
            return "CREATE INDEX"
    if node.if_not_exists and c.catalog.name_taken(c.info.database_id, table.schema_id, index.name):
        c.note(f'relation "{index.name}" already exists, skipping', "42P07")
        return "CREATE INDEX"
    check_name_free(c, table.schema_id, index.name, set())
    later = node.concurrently and c.kv.version_in_use >= Since.CONCURRENT_INDEXES
    values = held_values(c, replace(table, indexes=(*table.indexes, index)), [index])
    known_values = held_values(c, old, old.indexes) if values else {}
    if not later and any(known_values.get(at) != value for at, value in values.items()):
        table = await filled(c, old, table, values)
    index = msgspec.structs.replace(index, id=await allocate_ids(c.kv, 1), valid=not later)
    if later:
        c.unbuilt.append((table.id, index.id))
    else:
        await backfill_index(c, table, index)
    c.apply([msgspec.structs.replace(table, indexes=(*table.indexes, index))])
    return "CREATE INDEX"


def _meaning(table: TableDesc, index: IndexDesc) -> tuple[object, ...]:
    """Return an index's definition in a form that does not depend on the positions of its hidden columns."""
    names = [table.column_at(p).name for p in (*index.columns, index.where) if p >= 0]
    return names, msgspec.structs.replace(index, id=0, columns=(), where=-1, valid=True, comment="")


def _check_method(c: DdlContext, node: ast.CreateIndex) -> None:
    if not node.nulls_distinct:
        c.needs("indexes with NULLS NOT DISTINCT", node.pos)
    if node.method == "btree":
        return
    if node.method in ("gist", "spgist"):
        raise FeatureNotSupportedError(f'access method "{node.method}" is not supported', position=node.pos)
    if node.method not in INDEX_METHODS:
        raise sql_error("42704", f'access method "{node.method}" does not exist')
    c.needs(f"indexes USING {node.method}", node.pos)
    for asked, what in (
        (node.unique, "unique indexes"),
        (node.include, "included columns"),
        (node.method == "hash" and len(node.elements) > 1, "multicolumn indexes"),
        (any(e.descending or e.nulls for e in node.elements), "ASC/DESC and NULLS FIRST/LAST options"),
    ):
        if asked:
            raise FeatureNotSupportedError(f'access method "{node.method}" does not support {what}')


def classes_after(index: IndexDesc, before: TableDesc, after: TableDesc) -> tuple[str, ...]:
    """Return an index's operator classes after a column type change. Raise if it cannot index a new type."""
    classes = []
    for position, name in zip(index.columns, index.classes or ("",) * len(index.columns), strict=True):
        default = gin_keys.classes_of(type_by_oid(before.column_at(position).type_oid))[0]
        classes.append(_class_of("" if name == default else name, after.column_at(position), index.method))
    return tuple(classes) if index.classes else ()


def _class_of(name: str, column: ColumnDesc, method: str) -> str:
    """Resolve a column's operator class. Except for gin, every class uses the ordering of the type."""
    type_ = type_by_oid(column.type_oid)
    fitting = gin_keys.classes_of(type_)
    if not compares(type_) or (method == "gin" and not (name or fitting[0])):
        raise sql_error(
            "42704", f'data type {type_} has no default operator class for access method "{method}"'
        )
    if name and not (name in gin_keys.OPERATORS if method == "gin" else _ORDERED.fullmatch(name)):
        raise sql_error("42704", f'operator class "{name}" does not exist for access method "{method}"')
    if name and method == "gin" and name not in fitting:
        raise sql_error("42804", f'operator class "{name}" does not accept data type {type_}')
    return name or fitting[0]


def _defined(c: DdlContext, old: TableDesc, node: ast.CreateIndex) -> tuple[TableDesc, IndexDesc]:
    """Return the table with the hidden columns that an index needs, and the index, which has no id yet."""
    table = old
    positions: list[int] = []
    names: list[str] = []
    for element in node.elements:
        table, position, name = _key_column(c, table, element)
        if position in positions:
            raise FeatureNotSupportedError("a column appears twice in the index", position=element.pos)
        positions.append(position)
        same = sum(known.rstrip("0123456789") == name for known in names)
        names.append(f"{name}{same or ''}")
    where = -1
    if node.where is not None:
        bound = bind_index_expression(c.statement(), old, node.where, "index predicates")
        table, where = _held(c, table, node.where, bound, "index predicates")
    include = tuple(_included(c, table, name, node.pos) for name in node.include)
    pairs = zip(node.elements, map(table.column_at, positions), strict=True)
    classes = tuple(_class_of(element.opclass, column, node.method) for element, column in pairs)
    return table, IndexDesc(
        0,
        node.name or choose_name(c, table.schema_id, [table.name, *names], "idx", set()),
        tuple(positions),
        tuple(element.descending for element in node.elements),
        node.unique,
        nulls_distinct=node.nulls_distinct,
        where=where,
        include=include,
        reversed_nulls=tuple(
            at
            for at, element in enumerate(node.elements)
            if element.nulls is not None and (element.nulls == "FIRST") is not element.descending
        ),
        method=node.method,
        classes=classes if node.method == "gin" else (),
    )


async def reindex(c: DdlContext, node: ast.Reindex) -> str:
    """Rebuild secondary indexes from the rows of the primary index. CONCURRENTLY finishes invalid indexes and skips the
    others, because they have no dead space to reclaim."""
    if node.kind == "TABLE":
        table = find_table(c.catalog, c.info, node.name)
        chosen = table.indexes
    else:
        found = c.catalog.index(
            c.info.database_id, node.name.name, schema_id_of(c.catalog, c.info, node.name)
        )
        if found is None:
            find_table(c.catalog, c.info, node.name)
            raise sql_error("42809", f'"{node.name.name}" is not an index')
        table, chosen = found[0], tuple(index for index in found[0].indexes if index.id == found[1].id)
    await _reindex(c, table, chosen, node)
    return "REINDEX"


async def _reindex(c: DdlContext, table: TableDesc, chosen: Sequence[IndexDesc], node: ast.Reindex) -> None:
    if table.strategy:
        wholes = {index.stable_id for index in chosen}
        for child in children_of(c.catalog, table):
            await _reindex(
                c, child, [i for i in child.indexes if node.kind == "TABLE" or i.parent_id in wholes], node
            )
        return
    if node.concurrently:
        c.unbuilt += [(table.id, index.id) for index in chosen if not index.valid]
        return
    c.must_have_settled(table, "REINDEX")
    if held := held_values(c, table, chosen):
        table = await filled(c, table, table, held)
        chosen = [
            index for index in table.indexes if index in chosen or held.keys() & {*index.columns, index.where}
        ]
    for index in chosen:
        made = msgspec.structs.replace(index, id=await allocate_ids(c.kv, 1), valid=True)
        await backfill_index(c, table, made)
        c.discard(table, index)
        table = msgspec.structs.replace(
            table, indexes=tuple(made if i is index else i for i in table.indexes)
        )
        c.apply([table])


def held_values(c: DdlContext, table: TableDesc, indexes: Sequence[IndexDesc]) -> Values:
    """Bind the expressions of the hidden columns that these indexes use."""
    st = c.statement()
    bound = {
        column.position: bind_index_expression(
            st, table, syntax_of(c.catalog, column.generated, table), "index expressions"
        )
        for column in filter(holds_index_expression, table.columns)
    }
    if c.kv.version_in_use >= Since.RESOLVED_DEFINITIONS:
        bound = guarded_by_predicates(table, bound)
    return {at: bound[at] for index in indexes for at in (*index.columns, index.where) if at in bound}


def expression_name(c: DdlContext, table: TableDesc, expression: Definition | None) -> str:
    """Return the name of the hidden column that holds an index expression. Messages and EXPLAIN show it."""
    assert expression is not None
    return f"({definition_sql(CatalogContext(c.catalog, c.info, virtual=c.virtual), expression, table)})"


def with_values(table: TableDesc, values: Values) -> Batch:
    """Compile a function that stores `values` in a batch of the table's rows."""
    gen = Codegen({column.position: column.position for column in table.columns}, 0)
    cells = [gen.value(values[p]) if p in values else f"r[{p}]" for p in range(table.next_position)]
    made: Batch = gen.function("rows, p, ctx", f"[({', '.join(cells)},) for r in rows]")
    return made


def _included(c: DdlContext, table: TableDesc, name: str, place: int) -> int:
    c.needs("indexes with INCLUDE", place)
    column = table.column(name)
    if column is None or column.hidden:
        raise sql_error("42703", f'column "{name}" does not exist')
    return column.position


def _key_column(c: DdlContext, table: TableDesc, element: ast.IndexElement) -> tuple[TableDesc, int, str]:
    """Resolve an index element. Return the table, the column's position, and its part of a generated index name."""
    expr = element.expr
    if isinstance(expr, ast.Collate) and expr.collation.name in COLLATIONS:
        expr = expr.arg
    if isinstance(expr, ast.ColumnRef):
        column = table.column(expr.parts[-1])
        if column is None or column.hidden:
            raise sql_error("42703", f'column "{expr.parts[-1]}" does not exist')
        return table, column.position, column.name
    bound = bind_index_expression(c.statement(), table, expr, "index expressions")
    if not is_storable(bound.type) or bound.type.oid == UNKNOWN.oid:
        raise FeatureNotSupportedError(f"indexes over {bound.type} are not supported", position=element.pos)
    table, position = _held(c, table, expr, bound, "index expressions")
    name = output_name(expr)
    return table, position, "expr" if name == "?column?" else name


def _held(c: DdlContext, table: TableDesc, expr: ast.Expr, bound: Expr, clause: str) -> tuple[TableDesc, int]:
    """Return the table with a hidden column for an expression, and its position. Indexes may share the column."""
    c.needs("indexes over expressions, and partial ones,", expr.pos)
    type_ = BOOL if bound.type.oid == UNKNOWN.oid else bound.type
    definition = define_over(c.statement(), table, expr, clause)
    made = ColumnDesc(
        table.next_position,
        expression_name(c, table, definition),
        type_.oid,
        type_.typmod,
        hidden=True,
        generated=definition,
        fields=stored_fields(c.catalog, type_.oid),
    )
    if (element_of(type_) or type_).category == "P":
        raise sql_error("42P16", f"an index expression has pseudo-type {type_}")
    unfilled = {p for index in table.indexes if not index.valid for p in (*index.columns, index.where)}
    for column in table.columns:
        if (
            column.hidden
            and column.position not in unfilled
            and (column.generated and column.generated.tree, column.type_oid)
            == (definition.tree, made.type_oid)
        ):
            return table, column.position
    columns = (*table.columns, made)
    return msgspec.structs.replace(table, columns=columns, next_position=made.position + 1), made.position


async def filled(c: DdlContext, old: TableDesc, new: TableDesc, values: Values) -> TableDesc:
    """Rewrite the rows of `old` with `values` filled in, and return `new` with a new primary index id. The entries of
    secondary indexes remain valid."""
    primary = msgspec.structs.replace(new.primary, id=await allocate_ids(c.kv, 1))
    make = with_values(new, values)
    required = [column for column in new.columns if column.position in values and column.not_null]

    async def change(rows: list[Row]) -> list[Row]:
        made: list[Row] = await c.x.call(make, rows)
        for column in required:
            if any(row[column.position] is None for row in made):
                raise contains_nulls(new, column)
        return made

    await rewrite_table(c, old, msgspec.structs.replace(new, primary=primary, indexes=()), change)
    c.discard(old, old.primary)
    return msgspec.structs.replace(new, primary=primary)


def contains_nulls(table: TableDesc, column: ColumnDesc) -> Exception:
    """Return the error for existing rows that violate NOT NULL."""
    return sql_error(
        "23502",
        f'column "{column.name}" of relation "{table.name}" contains null values',
        schema="public",
        table=table.name,
        column=column.name,
    )


def without_unused(table: TableDesc) -> TableDesc:
    """Return the table without the hidden columns that no index uses any more."""
    used = {p for index in table.indexes for p in (*index.columns, index.where)}
    columns = tuple(
        column
        for column in table.columns
        if not column.hidden or column.generated is None or column.position in used
    )
    return msgspec.structs.replace(table, columns=columns)
