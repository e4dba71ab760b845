"""CREATE INDEX, REINDEX, and the rebuild of a hash-sharded index when its number of buckets changes."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.releases.versions import Since
from txndb.sql.binder.scalar.collations import find_collation
from txndb.sql.catalog.descriptors import ColumnDesc, Descriptor, IndexDesc, TableDesc, column_type
from txndb.sql.catalog.inheritance import children_of, storage_tables_of
from txndb.sql.catalog.key_versions import has_outdated_keys, without_key_version
from txndb.sql.catalog.range_types import range_types
from txndb.sql.catalog.rowtypes import with_equality_of_fields
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.expressions.definitions import bind_index_expression
from txndb.sql.ddl.expressions.virtual_columns import refuse_virtual
from txndb.sql.ddl.index_data.backfill import backfill_index, rewrite_table, rewrite_with_values
from txndb.sql.ddl.index_data.centroids import with_centroids
from txndb.sql.ddl.index_data.index_columns import add_index_column, bind_index_columns, computing
from txndb.sql.ddl.lookup import find_table
from txndb.sql.ddl.options import with_key_options, with_storage
from txndb.sql.ddl.privileges import must_maintain
from txndb.sql.ddl.relations.create import choose_name, numbered_apart
from txndb.sql.executor.indexes.vector_index import DIMENSIONS_MAX
from txndb.sql.parse import ast
from txndb.sql.parse.ast.kinds import ObjectKind
from txndb.sql.parse.column_names import output_name
from txndb.sql.types.core import UNKNOWN, SqlType, is_user_range, type_by_oid
from txndb.sql.types.index_methods import BTREE, INDEX_METHODS, UNSUPPORTED_METHODS, IndexMethod, Storage
from txndb.sql.types.operator_classes import CLASSES, OperatorClass, default_class
from txndb.sql.types.ordering import compares
from txndb.sql.types.safeguards import REFUSED_IN_KEYS, is_storable
from txndb.text.deferred_pattern import DeferredPattern

_ORDERED = DeferredPattern(
    r"((ci)?text|varchar|bpchar|name|oid|int[248]|float[48]|numeric|bool|date|time(stamp)?(tz)?|interval|uuid|bytea"
    r"|inet|cidr|(var)?bit|jsonb|vector|cube|array|enum|range|record)(_pattern|_minmax)?_ops"
)
_ALIKE = ({"text", "varchar", "bpchar", "citext"}, {"inet", "cidr"}, {"bit", "varbit"}, {"oid", "int4"})


async def create_index(
    c: DdlContext, node: ast.CreateIndex, as_constraint: Callable[[IndexDesc], IndexDesc] | None = None
) -> str:
    """Run CREATE INDEX, with the backfill in the same transaction (rule D7). CONCURRENTLY defers the backfill until
    after the commit, and resumes an invalid index with the same name and definition.

    `as_constraint` completes the descriptor of a constraint's index, which decides where the entries are stored.
    """
    _check_method(node)
    old = find_table(c.catalog, c.info, node.table)
    c.check_no_pending_checks(old, "CREATE INDEX")
    if old.strategy and node.concurrently:
        raise FeatureNotSupportedError(f'cannot create index on partitioned table "{old.name}" concurrently')
    table, index = _defined(c, old, node)
    index = with_storage(c, with_key_options(c, table, index, node.elements), node.storage)
    for known in old.indexes:
        if node.concurrently and not known.valid and _meaning(old, known) == _meaning(table, index):
            c.note(f'going on with the unfinished index "{index.name}"')
            c.unbuilt.append((old.id, known.id))
            return "CREATE INDEX"
    if not c.check_name_free(table.schema_id, index.name, node.if_not_exists):
        return "CREATE INDEX"
    if as_constraint is not None:
        index = as_constraint(index)
    index = await with_centroids(c, table, _in_newest_format(c, index), locking=not node.concurrently)
    index = replace(index, id=await c.new_storage_id(), valid=not node.concurrently)
    if node.concurrently:
        c.unbuilt.append((table.id, index.id))
    else:
        await backfill_index(c, table, index)
    c.apply([replace(table, indexes=(*table.indexes, index))])
    return "CREATE INDEX"


def _in_newest_format(c: DdlContext, index: IndexDesc) -> IndexDesc:
    """Choose the terms of an index that is about to be built."""
    has_trigrams = any(opclass.family == "trigrams" for opclass in index.classes)
    return replace(index, has_word_trigrams=has_trigrams and c.kv.version_in_use >= Since.WORD_TRIGRAMS)


def _meaning(table: TableDesc, index: IndexDesc) -> tuple[object, ...]:
    """Return a value for testing whether two indexes have the same name and definition.

    It leaves out what may differ between equivalent indexes, such as their ids and the positions of their hidden
    columns.
    """
    names = [table.column_at(p).name for p in index.inputs]
    index = replace(without_key_version(index), centroids=(), has_word_trigrams=False)
    return names, replace(index, id=0, object_id=0, columns=(), where=-1, valid=True, comment="")


def _check_method(node: ast.CreateIndex) -> None:
    if node.method in UNSUPPORTED_METHODS:
        raise FeatureNotSupportedError(f'access method "{node.method}" is not supported', position=node.pos)
    method = INDEX_METHODS.get(node.method)
    if method is None:
        raise sql_error(SqlState.UNDEFINED_OBJECT, f'access method "{node.method}" does not exist')
    has_order = any(element.descending or element.nulls for element in node.elements)
    for is_asked, is_supported, what in (
        (node.unique, method.can_unique, "unique indexes"),
        (node.include, method.can_include, "included columns"),
        (len(node.elements) > 1, method.can_multi_col, "multicolumn indexes"),
        (has_order, method.can_order, "ASC/DESC and NULLS FIRST/LAST options"),
    ):
        if is_asked and not is_supported:
            raise FeatureNotSupportedError(f'access method "{node.method}" does not support {what}')


def classes_after(c: DdlContext, index: IndexDesc, table: TableDesc) -> tuple[str, ...]:
    """Return an index's operator classes after a column type change. Raise if it cannot index a new type."""
    names = ["" if one.is_default else one.name for one in index.classes] or [""] * len(index.columns)
    return _classes(c, BTREE if index.operators else index.access_method, names, table, index.columns)


def _classes(
    c: DdlContext, method: IndexMethod, names: Sequence[str], table: TableDesc, positions: Sequence[int]
) -> tuple[str, ...]:
    """Return the name of the operator class of each index column.

    The result is empty for an index that is stored in plain column order, such as a btree.
    """
    types = [column_type(table.column_at(position)) for position in positions]
    found = [_class_of(name, type_, method) for name, type_ in zip(names, types, strict=True)]
    if all(one is None or one.extension == "btree_gist" for one in found):
        return ()
    for one in filter(None, found):
        if one.extension == "btree_gin" and not c.catalog.extension(c.info.database_id, one.extension):
            message = f'data type {type_by_oid(one.type_oid)} has no operator class for access method "{method.name}"'
            raise sql_error(
                SqlState.UNDEFINED_OBJECT,
                message,
                hint="Specify an operator class, or run CREATE EXTENSION btree_gin.",
            )
    if method.storage is Storage.VECTORS and types[0].typmod < 0:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "column does not have dimensions")
    if method.storage is Storage.VECTORS and types[0].typmod > (most := DIMENSIONS_MAX[types[0].name]):
        raise sql_error(
            SqlState.PROGRAM_LIMIT_EXCEEDED,
            f"column cannot have more than {most} dimensions for {method.name} index",
        )
    return tuple(one.name for one in filter(None, found))


def without_class(
    c: DdlContext, table: TableDesc, element: ast.IndexElement, method: IndexMethod
) -> ast.IndexElement:
    """Check and remove the operator class of a column of an exclusion constraint, which is stored as a btree."""
    if not element.opclass or _ORDERED.fullmatch(element.opclass):
        return element
    table, position, _ = _key_column(c, table, element)
    found = _class_of(element.opclass, column_type(table.column_at(position)), method)
    if found is not None and not found.is_default:
        raise FeatureNotSupportedError(
            f'exclusion constraints with the operator class "{found.name}" are not supported',
            position=element.pos,
        )
    return replace(element, opclass="")


def _class_of(name: str, type_: SqlType, method: IndexMethod) -> OperatorClass | None:
    """Look up and check the operator class `name` for an index column, or the type's default class if `name` is empty.

    Return None for a method with `Storage.ORDERED`, whose classes all just use the type's sort order.
    """
    is_ordered = method.storage is Storage.ORDERED
    found = CLASSES.get((method.name, name)) if name else default_class(method, type_)
    if not (compares(type_) or (found and not found.needs_order)) or not (name or found or is_ordered):
        raise sql_error(
            SqlState.UNDEFINED_OBJECT,
            f'data type {type_.base} has no default operator class for access method "{method.name}"',
        )
    if name and not (_ORDERED.fullmatch(name) if is_ordered else found):
        raise sql_error(
            SqlState.UNDEFINED_OBJECT,
            f'operator class "{name}" does not exist for access method "{method.name}"',
        )
    if name and not (found.accepts(type_) if found else _accepts(name.partition("_")[0], type_)):
        raise sql_error(
            SqlState.DATATYPE_MISMATCH, f'operator class "{name}" does not accept data type {type_.base}'
        )
    return found


def check_key_types(c: DdlContext, before: Catalog) -> None:
    """Refuse keys and indexes, in the tables that changed since `before`, whose entries could not be kept in order."""
    for old, table in c.changes_since(before):
        for index in table.named_indexes if isinstance(table, TableDesc) else ():
            assert isinstance(table, TableDesc)
            for column in map(table.column_at, index.columns):
                if column.type_oid in REFUSED_IN_KEYS and not index.opclasses:
                    type_ = type_by_oid(column.type_oid)
                    message = f'data type {type_} has no default operator class for access method "btree"'
                    raise sql_error(SqlState.UNDEFINED_OBJECT, message)
                if (
                    column.fields
                    and with_equality_of_fields(c.catalog, column_type(column)).collation
                    and not _was_indexed_alike(old, index, column)
                ):
                    raise FeatureNotSupportedError(
                        "indexes over composite values with a nondeterministic collation are not supported",
                        hint="Index the fields instead.",
                    )
                if _has_collated_ranges(
                    c.catalog, column
                ):  # The index could not tell when ICU changes their order.
                    raise FeatureNotSupportedError(
                        "indexes over ranges with an ICU collation are not supported"
                    )


def _was_indexed_alike(old: Descriptor | None, index: IndexDesc, column: ColumnDesc) -> bool:
    """Return whether a table already had such an index on this column, as before a TRUNCATE, REINDEX or RENAME."""
    return (
        isinstance(old, TableDesc)
        and any((one.columns, one.unique) == (index.columns, index.unique) for one in old.all_indexes)
        and old.column_at(column.position).type_oid == column.type_oid
    )


def _has_collated_ranges(catalog: Catalog, column: ColumnDesc) -> bool:
    oid = column.type_oid & ~1
    if is_user_range(oid):
        return range_types(catalog, oid).subtype.ordering is not None
    return any(_has_collated_ranges(catalog, field) for field in column.fields)


def _accepts(input_type: str, type_: SqlType) -> bool:
    """Return whether a btree, hash or brin operator class for `input_type` can index `type_` without a conversion.

    For example, `text_ops` accepts `varchar`.
    """
    category = {"array": "A", "enum": "E", "range": "R", "record": "C"}.get(input_type)
    return type_.category == category or any(
        {input_type, type_.name} <= alike for alike in ({input_type}, *_ALIKE)
    )


def _defined(c: DdlContext, old: TableDesc, node: ast.CreateIndex) -> tuple[TableDesc, IndexDesc]:
    """Build the descriptor for CREATE INDEX, still without an id.

    Return the table, with hidden columns added for the index's expressions and predicate, and the index.
    """
    table = old
    positions: list[int] = []
    names: list[str] = []
    for element in node.elements:
        table, position, name = _key_column(c, table, element)
        if position in positions:
            raise FeatureNotSupportedError("a column appears twice in the index", position=element.pos)
        positions.append(position)
        names.append(name)
    where = -1
    if node.where is not None:
        bound = bind_index_expression(c.statement(), old, node.where, "index predicates")
        table, where = add_index_column(c, table, node.where, bound, "index predicates")
    include = tuple(_column(table, name).position for name in node.include)
    class_names = [element.opclass for element in node.elements]
    classes = _classes(c, INDEX_METHODS[node.method], class_names, table, positions)
    return table, IndexDesc(
        0,
        node.name
        or choose_name(
            c, table.schema_id, [table.name, *numbered_apart([*names, *node.include])], "idx", set()
        ),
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
        opclasses=classes,
    )


def tables_to_reindex(c: DdlContext, node: ast.Reindex) -> list[int]:
    """Return the ids of the tables that REINDEX SCHEMA or DATABASE covers. The user need not own each of them."""
    tables = c.catalog.tables(c.info.database_id)
    if node.kind == ObjectKind.SCHEMA:
        schema_id = c.find_schema(node.name.name).id
        tables = [table for table in tables if table.schema_id == schema_id]
    elif node.name.name not in ("", c.info.database):
        raise FeatureNotSupportedError("can only reindex the currently open database")
    must_maintain(c, node)
    temporary = c.catalog.schema(c.info.temporary, c.info.database_id)
    return [
        table.id
        for table in tables
        if not table.strategy
        and (not c.catalog.is_temporary(table) or (temporary and table.schema_id == temporary.id))
    ]


async def reindex(c: DdlContext, node: ast.Reindex) -> str:
    """Rebuild secondary indexes from the rows of the primary index. CONCURRENTLY finishes invalid indexes and skips the
    others, because they have no dead space to reclaim."""
    if node.is_for_many_tables:
        listed = c.catalog.by_id(node.table_id)
        if not isinstance(listed, TableDesc):  # It was dropped after the statement began.
            return "REINDEX"
        table = listed
        chosen = tuple(index for index in table.indexes if index.valid or has_outdated_keys(table, index))
    elif node.kind == ObjectKind.TABLE:
        table = find_table(c.catalog, c.info, node.name)
        chosen = table.indexes
    else:
        found = c.index(node.name)
        if found is None:
            find_table(c.catalog, c.info, node.name)
            raise sql_error(SqlState.WRONG_OBJECT_TYPE, f'"{node.name.name}" is not an index')
        table = found[0]
        chosen = tuple(index for index in found[0].indexes if index.id == found[1].id)
    if table.strategy:
        c.concurrency.expect_tables(storage_tables_of(c.catalog, table))
    await _reindex(c, table, chosen, node)
    return "REINDEX"


async def _reindex(c: DdlContext, table: TableDesc, chosen: Sequence[IndexDesc], node: ast.Reindex) -> None:
    if table.strategy:
        wholes = {index.stable_id for index in chosen}
        for child in children_of(c.catalog, table):
            await _reindex(
                c,
                child,
                [i for i in child.indexes if node.kind == ObjectKind.TABLE or i.parent_id in wholes],
                node,
            )
        return
    if node.concurrently:
        if any(has_outdated_keys(table, index) for index in (table.primary, *chosen)):
            raise FeatureNotSupportedError(
                f'indexes of table "{table.name}" cannot be rebuilt concurrently for another version of a collation',
                hint="Run REINDEX without CONCURRENTLY.",
            )
        c.unbuilt += [(table.id, index.id) for index in chosen if not index.valid]
        return
    c.check_no_pending_checks(table, "REINDEX")
    if has_outdated_keys(table, table.primary):
        await rebuild_table(c, table, table)
    else:
        await rebuild_indexes(c, table, chosen)


async def reshard(c: DdlContext, table: TableDesc, index: IndexDesc) -> None:
    """Rebuild a hash-sharded index with the new number of buckets given in `index`."""
    c.check_no_pending_checks(table, "ALTER INDEX")
    with c.maintaining(table):
        if index.id == table.primary.id:
            await rebuild_table(c, table, table.with_index(index))
        else:
            await rebuild_indexes(c, table.with_index(index), [index])


async def rebuild_table(c: DdlContext, old: TableDesc, new: TableDesc) -> None:
    rebuilt = await c.with_new_index_ids(new)
    await rewrite_table(c, old, rebuilt, computing(c, rebuilt, bind_index_columns(c, old, old.indexes)))
    c.apply([rebuilt])


async def rebuild_indexes(c: DdlContext, table: TableDesc, chosen: Sequence[IndexDesc]) -> None:
    bound = bind_index_columns(c, table, chosen)
    if stored := {at: value for at, value in bound.items() if not table.column_at(at).virtual}:
        table = await rewrite_with_values(c, table, table, stored)
        chosen = [index for index in table.indexes if index in chosen or stored.keys() & index.inputs]
    for index in chosen:
        (made,) = await c.with_new_storage(replace(without_key_version(index), valid=True))
        made = await with_centroids(c, table, _in_newest_format(c, made))
        await backfill_index(c, table, made)
        c.discard(table, index)
        table = replace(table, indexes=tuple(made if i is index else i for i in table.indexes))
        c.apply([table])


def _column(table: TableDesc, name: str) -> ColumnDesc:
    column = table.column(name)
    if column is None or column.hidden:
        raise sql_error(SqlState.UNDEFINED_COLUMN, f'column "{name}" does not exist')
    refuse_virtual([column], "indexes")
    return column


def _key_column(c: DdlContext, table: TableDesc, element: ast.IndexElement) -> tuple[TableDesc, int, str]:
    """Resolve one column or expression of CREATE INDEX to a table column, adding a hidden column for an expression.

    Return the updated table, the column's position, and the word that stands for it in a generated index name.
    """
    expr = element.expr
    if isinstance(expr, ast.Collate):
        collation = find_collation(c.statement(), expr.collation)
        own = bind_index_expression(c.statement(), table, expr.arg, "index expressions").type
        if collation.ordering == own.ordering or not own.is_collatable:  # it changes no key
            expr = expr.arg
    if isinstance(expr, ast.ColumnRef):
        column = _column(table, expr.parts[-1])
        return table, column.position, column.name
    bound = bind_index_expression(c.statement(), table, expr, "index expressions")
    if not is_storable(bound.type) or bound.type.oid == UNKNOWN.oid:
        raise FeatureNotSupportedError(f"indexes over {bound.type} are not supported", position=element.pos)
    table, position = add_index_column(c, table, expr, bound, "index expressions")
    name = output_name(expr)
    return table, position, "expr" if name == "?column?" else name
