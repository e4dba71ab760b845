"""After each DDL statement, partitions get clones of their parent's indexes, foreign keys and row triggers.

The statements that create, alter and drop those objects therefore need not know about partitions. A clone stores the id
of its original in `parent_id`, and can only be changed by changing the original.

So a partition that is unchanged still matches a parent that has only gained or lost other partitions, and is skipped.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import NamedTuple, cast

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.definitions.restorer import restore
from txndb.sql.catalog.descriptors import Descriptor, ForeignKeyDesc, IndexDesc, TableDesc, TriggerDesc
from txndb.sql.catalog.inheritance import hierarchy_of, positions_in, table_of, visible_columns
from txndb.sql.catalog.readset import referrers_of
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.expressions.definitions import define_when
from txndb.sql.ddl.functions.triggers import with_trigger
from txndb.sql.ddl.integrity.foreign_keys import test_rows
from txndb.sql.ddl.lookup import column_of
from txndb.sql.ddl.relations.create import constraint_name
from txndb.sql.ddl.relations.recursion.indexes import clone_indexes, register_partitioned_indexes
from txndb.sql.parse import ast


class _Family(NamedTuple):
    """A partitioned table, and those of its partitions that may not match it."""

    parent: TableDesc
    partitions: list[TableDesc]
    earlier_ids: frozenset[int]
    """The ids of all partitions that it had before the statement."""


async def follow_parents(c: DdlContext, before: Catalog, node: ast.Statement, *, cascade: bool) -> None:
    """Bring partitions' indexes, foreign keys and triggers in line with the parent tables changed since `before`.

    Indexes are cloned first, because foreign keys need them.
    """
    only = isinstance(node, ast.AlterTable | ast.CreateIndex) and node.table.only
    old = before.descriptors
    for table in _changed(c, before):
        was = old.get(table.id)
        if isinstance(was, TableDesc) and was.bound and table.bound:
            _check_clones_remain(table_of(c.catalog, table.parent_ids[0]), was, table)
    for parent, partitions, earlier_ids in _families(c, before):
        register_partitioned_indexes(
            c, parent, only=only and parent.name == cast(ast.AlterTable, node).table.name
        )
        for child in partitions:
            new = child.id not in earlier_ids
            await clone_indexes(c, c.current(parent), c.current(child), new=new, cascade=cascade)
    for parent, partitions, earlier_ids in _families(c, before):
        for child in partitions:
            is_empty = isinstance(node, ast.CreateTable) and child.id not in old
            is_attached = child.id not in earlier_ids
            await _clone_foreign_keys(c, parent, c.current(child), is_empty=is_empty, is_attached=is_attached)
            await _clone_triggers(c, parent, c.current(child))
            _share_identities(
                c, old[parent.id] if child.id in earlier_ids else None, parent, c.current(child)
            )
    for parent, partitions, _ in _families(c, before):
        is_referenced = _is_referenced(c, parent)
        for child in partitions:
            _put(c, replace(child, ancestor_is_referenced=is_referenced))
    for table in _changed(c, before):
        _check_hierarchy(table)


def _put(c: DdlContext, table: TableDesc) -> None:
    if table != c.current(table):
        c.apply([table])


def _changed(c: DdlContext, before: Catalog) -> list[TableDesc]:
    return [new for _, new in c.changes_since(before) if isinstance(new, TableDesc)]


def _families(c: DdlContext, before: Catalog) -> Iterator[_Family]:
    """Yield the changed partitioned tables and those below them, parents first, as they are when they are reached."""
    changed = _changed(c, before)
    changed_partitions = defaultdict(list)
    for table in changed:
        if table.bound is not None:
            changed_partitions[table.parent_ids[0]].append(table)
    for top in changed:
        if not top.strategy:
            continue
        if _concerns_all_partitions(c, before, c.current(top)):
            below = hierarchy_of(c.catalog, top)[1:]
            child_ids = list(top.child_ids)
        else:
            below = [one for child in changed_partitions[top.id] for one in hierarchy_of(c.catalog, child)]
            child_ids = [child.id for child in changed_partitions[top.id]]
        c.concurrency.expect_tables(below)
        yield _family(c, before, top, child_ids)
        yield from (_family(c, before, one, one.child_ids) for one in below if one.strategy)


def _family(c: DdlContext, before: Catalog, parent: TableDesc, child_ids: Iterable[int]) -> _Family:
    earlier_ids = frozenset(getattr(before.descriptors.get(parent.id), "child_ids", ()))
    return _Family(c.current(parent), [table_of(c.catalog, one) for one in child_ids], earlier_ids)


def _concerns_all_partitions(c: DdlContext, before: Catalog, parent: TableDesc) -> bool:
    """Return whether more has happened to a partitioned table than that partitions have come or gone."""
    was = before.descriptors.get(parent.id)
    if not isinstance(was, TableDesc) or replace(was, child_ids=parent.child_ids) != parent:
        return True
    # Dropping a foreign key leaves the partitions marked. They all have the same mark, so one of them tells.
    sibling = before.descriptors[was.child_ids[0]] if was.child_ids else None
    return isinstance(sibling, TableDesc) and sibling.ancestor_is_referenced != _is_referenced(c, parent)


def _is_referenced(c: DdlContext, parent: TableDesc) -> bool:
    """Return whether a foreign key references the table or an ancestor. Other changes of its owner do not conflict."""
    c.catalog.note((referrers_of(parent.id),))
    return c.catalog.is_referenced(parent.id) or parent.ancestor_is_referenced


def _check_hierarchy(table: TableDesc) -> None:
    if table.strategy and any(check.no_inherit for check in table.checks):
        raise sql_error(
            SqlState.INVALID_TABLE_DEFINITION,
            f'cannot add NO INHERIT constraint to partitioned table "{table.name}"',
        )
    if (table.strategy or table.parent_ids) and any(
        t.for_each_row and (t.old_table or t.new_table) for t in table.triggers
    ):
        raise FeatureNotSupportedError(
            "row triggers of partitioned tables and of children cannot have transition tables"
        )


def _check_clones_remain(parent: TableDesc, was: TableDesc, now: TableDesc) -> None:
    originals = {one.stable_id if isinstance(one, IndexDesc) else one.id for one in _parts(parent)}
    copies = {one.parent_id: one for one in _parts(now)}
    for one in _parts(was):
        if not one.parent_id or one.parent_id not in originals:
            continue
        copy = copies.get(one.parent_id)
        message = f'"{one.name}" of partition "{now.name}" can only be changed on its parent "{parent.name}"'
        if copy is None:
            constraint = isinstance(one, ForeignKeyDesc) or (isinstance(one, IndexDesc) and one.constraint)
            raise sql_error(
                SqlState.INVALID_TABLE_DEFINITION if constraint else SqlState.DEPENDENT_OBJECTS_STILL_EXIST,
                message,
            )
        if getattr(copy, "enforced", True) != getattr(one, "enforced", True):
            raise sql_error(SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE, message)
        if copy.deferral != one.deferral or (isinstance(one, TriggerDesc) and copy.name != one.name):
            raise FeatureNotSupportedError(message)


def _parts(table: TableDesc) -> list[IndexDesc | ForeignKeyDesc | TriggerDesc]:
    return [*table.named_indexes, *table.foreign_keys, *table.triggers]


async def _clone_foreign_keys(
    c: DdlContext, parent: TableDesc, child: TableDesc, *, is_empty: bool, is_attached: bool
) -> None:
    """Give a partition its parent's foreign keys. One that is attached must satisfy even those that are NOT VALID."""
    known = {0, *(key.id for key in parent.foreign_keys)}
    _put(c, replace(child, foreign_keys=tuple(key for key in child.foreign_keys if key.parent_id in known)))
    for key in parent.foreign_keys:
        child = c.current(child)
        wanted = replace(
            key,
            columns=positions_in(child, parent, key.columns),
            delete_columns=positions_in(child, parent, key.delete_columns),
            comment="",
            parent_id=0,
        )
        found = [one for one in child.foreign_keys if one.parent_id == key.id]
        found += [
            one
            for one in child.foreign_keys
            if replace(one, id=key.id, name=key.name, comment="", valid=key.valid) == wanted
        ]
        if found:
            valid = key.enforced and (key.valid or found[0].valid)
            changes = {
                "parent_id": key.id,
                "deferral": key.deferral,
                "enforced": key.enforced,
                "valid": valid,
            }
            _put(c, child.with_constraint(found[0].name, **changes))
            if valid and not found[0].valid:
                await test_rows(c, c.current(child), replace(found[0], enforced=True))
        else:
            clone = replace(wanted, id=await c.new_oid(), parent_id=key.id)
            await _add_foreign_key(c, child, clone, tests_rows=not is_empty and (key.valid or is_attached))


async def _add_foreign_key(c: DdlContext, table: TableDesc, key: ForeignKeyDesc, *, tests_rows: bool) -> None:
    if key.name in table.constraint_names:
        parts = [table.name, *(table.column_at(position).name for position in key.columns)]
        key = replace(key, name=constraint_name(table, None, parts, "fkey"))
    c.apply([replace(table, foreign_keys=(*table.foreign_keys, key))])
    c.catalog.note((key.table_id,))
    if tests_rows:
        await test_rows(c, c.current(table), key)


def _share_identities(c: DdlContext, earlier: Descriptor | None, parent: TableDesc, child: TableDesc) -> None:
    """Make a partition's columns follow the identity columns of its parent.

    They begin to do so when the partition or the identity is new. `earlier` is the parent before the statement, or
    None if the partition is new.
    """
    earlier_columns = earlier.columns if isinstance(earlier, TableDesc) else ()
    known = {column.sequence_id for column in earlier_columns if column.identity}
    for name, column in visible_columns(parent).items():
        own = column_of(child, name)
        # A partition from a dump of PostgreSQL 15 can have an identity of its own, which it keeps.
        begins = column.identity and column.sequence_id not in known and not own.identity
        if own.has_parent_identity or (begins and own.not_null and own.default is None):
            sequence_id = column.sequence_id if column.identity else 0
            child = child.with_column(replace(own, identity=column.identity, sequence_id=sequence_id))
    _put(c, child)


async def _clone_triggers(c: DdlContext, parent: TableDesc, child: TableDesc) -> None:
    """Clone the parent's row triggers to a partition. Each clone keeps its own enabled state."""
    copies = {trigger.parent_id: trigger for trigger in child.triggers}
    child = replace(child, triggers=tuple(trigger for trigger in child.triggers if not trigger.parent_id))
    for trigger in parent.triggers:
        if trigger.for_each_row:
            old = copies.get(trigger.id) or replace(trigger, id=await c.new_oid(), comment="")
            made = replace(
                trigger,
                id=old.id,
                parent_id=trigger.id,
                columns=positions_in(child, parent, trigger.columns),
                when=trigger.when
                and define_when(c.statement(), child, restore(c.catalog, trigger.when, parent)),
                state=old.state,
                comment=old.comment,
            )
            if old.when and made.when and old.when.tree == made.when.tree and trigger.id in copies:
                made = replace(made, when=old.when)
            child = with_trigger(child, made)
    _put(c, child)
