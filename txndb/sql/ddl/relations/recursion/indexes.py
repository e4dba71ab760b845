"""Indexes on partitioned tables.

Such an index has no entries of its own. Instead, each partition has a matching index attached to it, which the code
calls a `part` of the `whole`. A unique index must include all columns of the partition key, so that uniqueness in each
partition implies uniqueness overall.
"""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.dependencies import Address
from txndb.sql.catalog.descriptors import INDEX_DEFINITION, IndexDesc, TableDesc, copied, recorded
from txndb.sql.catalog.inheritance import parent_index, parents_of, table_of
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.dependents import drop_objects
from txndb.sql.ddl.expressions.definitions import row_binder, syntax_of
from txndb.sql.ddl.integrity.foreign_keys import DEFERRALS
from txndb.sql.ddl.relations.constraints import add_constraint
from txndb.sql.ddl.relations.indexes import create_index
from txndb.sql.parse import ast
from txndb.sql.plan.canonical import is_same_canonically


def register_partitioned_indexes(c: DdlContext, table: TableDesc, *, only: bool) -> None:
    """Check the new indexes of a partitioned table, and give each the `stable_id` by which partitions refer to it.

    An index created with ON ONLY stays invalid until an index of every partition has been attached to it.
    """
    for index in table.named_indexes:
        if index.stable_id:
            continue
        operators = index.operators or ("=",) * len(index.columns)
        pairs = zip(index.columns, operators, strict=True)
        names = {table.column_at(position).name for position, operator in pairs if operator == "="}
        if any(part.column not in names for part in table.partition_key):
            if index.operators:
                raise FeatureNotSupportedError(
                    "exclusion constraint on partitioned table must compare all partitioning columns with ="
                )
            if index.unique or index.deferral:
                raise FeatureNotSupportedError(
                    "unique constraint on partitioned table must include all partitioning columns"
                )
        table = table.with_index(replace(index, stable_id=index.id, valid=not (only and table.child_ids)))
        c.apply([table])


def _held(c: DdlContext, table: TableDesc, position: int) -> Any:
    column = table.column_at(position)
    return syntax_of(c.catalog, column.generated, table) if column.hidden else ast.ColumnRef((column.name,))


def _definition(c: DdlContext, table: TableDesc, index: IndexDesc) -> ast.CreateIndex:
    """Return an index's definition as a CREATE INDEX without an index or table name."""
    elements = tuple(
        ast.IndexElement(
            _held(c, table, position),
            down,
            None if at not in index.reversed_nulls else "LAST" if down else "FIRST",
            index.opclasses[at] if index.opclasses else "",
        )
        for at, (position, down) in enumerate(zip(index.columns, index.descending, strict=True))
    )
    return ast.CreateIndex(
        ast.Name(()),
        elements,
        unique=index.unique,
        method=index.method,
        include=tuple(table.column_at(position).name for position in index.include),
        where=_held(c, table, index.where) if index.where >= 0 else None,
        nulls_distinct=index.nulls_distinct,
    )


def _can_attach(
    c: DdlContext, child: TableDesc, part: IndexDesc, parent: TableDesc, whole: IndexDesc
) -> bool:
    kind = part.constraint >= whole.constraint and part.deferral == whole.deferral
    kind = kind and (part.operators, part.temporal_key) == (whole.operators, whole.temporal_key)
    own = _definition(c, child, part)
    wanted = _definition(c, parent, whole)
    return kind and (own == wanted or _is_spelled_differently(c, child, own, wanted))


def _is_spelled_differently(
    c: DdlContext, child: TableDesc, one: ast.CreateIndex, other: ast.CreateIndex
) -> bool:
    """Whether two definitions differ only in spelling, as one from a dump may differ from its original."""
    if len(one.elements) != len(other.elements) or (one.where is None) != (other.where is None):
        return False
    pairs = list(zip(one.elements, other.elements, strict=True))
    respelled = tuple(replace(element, expr=twin.expr) for element, twin in pairs)
    if replace(one, elements=respelled, where=other.where) != other:
        return False
    exprs = [(element.expr, twin.expr) for element, twin in pairs]
    if one.where is not None and other.where is not None:
        exprs.append((one.where, other.where))
    bind = row_binder(c.statement(), child, "index expressions").bind_known
    return all(is_same_canonically(bind(expr), bind(twin)) for expr, twin in exprs)


async def _make_child_index(
    c: DdlContext, child: TableDesc, parent: TableDesc, whole: IndexDesc
) -> IndexDesc:
    names = tuple(parent.column_at(p).name for p in whole.columns)
    primary = whole.id == parent.primary.id
    options = recorded(whole).get("reloptions", ())  # `lists` and `bucket_count` shape the index
    storage = ast.Storage(options=tuple(tuple(one.split("=", 1)) for one in options))
    if whole.constraint:
        deferral: Any = next(word for word, letter in DEFERRALS.items() if letter == whole.deferral)
        definition = replace(_definition(c, parent, whole), storage=storage)
        shared: dict[str, Any] = {
            "deferral": deferral,
            "storage": storage,
            "include": definition.include,
            "has_period": bool(whole.temporal_key),
        }
        node: ast.Constraint
        if whole.operators and not whole.temporal_key:
            node = ast.Exclude(None, definition, whole.operators, deferral)
        elif primary or whole.temporal_key == "PRIMARY KEY":
            node = ast.PrimaryKey(None, names, **shared)
        else:
            node = ast.Unique(None, names, whole.nulls_distinct, **shared)
        c.apply([await add_constraint(c, child, ast.AddConstraint(node))])
    else:
        name = ast.Name((c.catalog.descriptors[child.schema_id].name, child.name))
        await create_index(c, replace(_definition(c, parent, whole), table=name, storage=storage))
    return c.current(child).primary if primary else c.current(child).indexes[-1]


async def clone_indexes(
    c: DdlContext, parent: TableDesc, child: TableDesc, *, new: bool, cascade: bool
) -> None:
    """Make a partition's indexes match its parent's, by attaching or creating missing ones and dropping orphaned ones.

    An invalid index of the parent is cloned only if the partition is `new`.
    """
    for part in child.named_indexes:
        if part.parent_id and parent_index(c.catalog, child, part) is None:
            now = next(one for one in c.current(child).named_indexes if one.name == part.name)
            await drop_objects(c, [Address(child.id, "index", now.id)], cascade=cascade)
    for whole in parent.named_indexes:
        child = c.current(child)
        if (whole.valid or new) and _part_of(child, whole) is None:
            free = (
                one
                for one in child.named_indexes
                if one.valid and not one.parent_id and _key_options(one) == _key_options(whole)
            )
            found = next((one for one in free if _can_attach(c, child, one, parent, whole)), None)
            part = found or replace(
                await _make_child_index(c, child, parent, whole),
                recorded=copied(whole.recorded, *INDEX_DEFINITION),
            )
            c.apply([c.current(child).with_index(replace(part, parent_id=whole.stable_id))])


def _key_options(index: IndexDesc) -> dict[str, Any]:
    return recorded(index, "indcollation", "indclass")


def _part_of(child: TableDesc, whole: IndexDesc) -> IndexDesc | None:
    return next((one for one in child.named_indexes if one.parent_id == whole.stable_id), None)


def _index(c: DdlContext, name: ast.Name) -> tuple[TableDesc, IndexDesc]:
    found = c.index(name)
    if found is None:
        code = SqlState.INVALID_OBJECT_DEFINITION if c.relation(name) else SqlState.UNDEFINED_TABLE
        raise sql_error(code, f'index "{name}" does not exist')
    return found


def attach_index(c: DdlContext, name: ast.Name, action: ast.Attach) -> None:
    """Run ALTER INDEX … ATTACH PARTITION."""
    (parent, whole) = _index(c, name)
    (child, part) = _index(c, action.name)
    message = f'cannot attach index "{part.name}" as a partition of index "{whole.name}"'
    if not parent.strategy:
        raise sql_error(SqlState.WRONG_OBJECT_TYPE, message)
    if child.id not in parent.child_ids or _part_of(child, whole) != (part if part.parent_id else None):
        raise sql_error(
            SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
            message,
            detail="An index can have one attached index for each partition, and only one parent index.",
        )
    if not _can_attach(c, child, part, parent, whole):
        raise sql_error(SqlState.INVALID_OBJECT_DEFINITION, message, detail="Their definitions differ.")
    c.apply([child.with_index(replace(part, parent_id=whole.stable_id))])
    _validate(c, parent, whole)


def _validate(c: DdlContext, table: TableDesc, whole: IndexDesc) -> None:
    """Make an index valid if every partition has a valid part. If one has none, the statement relies on that alone."""
    untracked = c.catalog.tracking(None)
    for child_id in table.child_ids:
        part = _part_of(table_of(untracked, child_id), whole)
        if part is None or not part.valid:
            c.catalog.note((child_id,))
            return
    c.catalog.note(table.child_ids)
    c.apply([table.with_index(replace(whole, valid=True))])
    if above := parent_index(c.catalog, table, whole):
        _validate(c, parents_of(c.catalog, table)[0], above)
