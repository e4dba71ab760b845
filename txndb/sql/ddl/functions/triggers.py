"""CREATE, ALTER and DROP TRIGGER; ALTER TABLE … ENABLE and DISABLE TRIGGER."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, TypeVar

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.scalar.overloads import visible_functions
from txndb.sql.catalog.acl import lists
from txndb.sql.catalog.descriptors import FunctionDesc, SequenceDesc, TableDesc, TriggerDesc, ViewDesc
from txndb.sql.catalog.virtual import VirtualTable
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.expressions.definitions import define_when
from txndb.sql.ddl.lookup import column_of
from txndb.sql.ddl.partitioning.attach import foreign_keys_to_ancestors
from txndb.sql.functions.triggers import TRIGGER_FUNCTIONS
from txndb.sql.optimizer.routine_bodies import bind_when
from txndb.sql.parse import ast
from txndb.sql.parse.ast.routines import AlterTrigger, CreateTrigger, DropTrigger, EnableTrigger
from txndb.sql.parse.walk import nodes_in
from txndb.sql.types.core import TRIGGER

Owner = TypeVar("Owner", bound=TableDesc | ViewDesc)


def _relation(c: DdlContext, name: ast.Name) -> TableDesc | ViewDesc:
    found = c.statement().find_relation(replace(name, pos=0))
    if isinstance(found, VirtualTable):
        raise sql_error(
            SqlState.INSUFFICIENT_PRIVILEGE, f'permission denied: "{found.name}" is a system catalog'
        )
    if isinstance(found, SequenceDesc) or (isinstance(found, TableDesc) and found.query):
        raise sql_error(SqlState.WRONG_OBJECT_TYPE, f'relation "{found.name}" cannot have triggers')
    return found


def _trigger(owner: TableDesc | ViewDesc, name: str) -> TriggerDesc:
    for trigger in owner.triggers:
        if trigger.name == name:
            return trigger
    raise sql_error(SqlState.UNDEFINED_OBJECT, f'trigger "{name}" for table "{owner.name}" does not exist')


def with_trigger(owner: Owner, trigger: TriggerDesc) -> Owner:
    """Return the relation with a trigger added or replaced. Raise 42710 if another trigger has its name."""
    others = without_trigger(owner, trigger).triggers
    if any(other.name == trigger.name for other in others):
        raise sql_error(
            SqlState.DUPLICATE_OBJECT, f'trigger "{trigger.name}" for relation "{owner.name}" already exists'
        )
    return replace(owner, triggers=tuple(sorted((*others, trigger), key=lambda one: one.name)))


def without_trigger(owner: Owner, trigger: TriggerDesc) -> Owner:
    return replace(owner, triggers=tuple(other for other in owner.triggers if other.id != trigger.id))


async def create_trigger(c: DdlContext, node: CreateTrigger) -> str:
    owner = _relation(c, node.table)
    _check_kind(owner, node)
    c.acl_checker.must_have(owner, lists.TRIGGER)
    _check_transitions(owner, node)
    st = c.statement()
    when = None
    if node.when is not None:
        _check_when(c, owner, node, node.when.expr)
        when = define_when(st, owner, node.when.expr)
    old = next(
        (t for t in owner.triggers if t.name == node.name and node.or_replace and not t.constraint), None
    )
    function = _function(c, node.function)
    made = TriggerDesc(
        old.id if old else await c.new_oid(),
        node.name,
        function.id if function else 0,
        node.timing,
        node.events,
        node.for_each_row,
        _positions(owner, node.columns),
        when,
        node.arguments,
        old_table=dict(node.transitions).get("old", ""),
        new_table=dict(node.transitions).get("new", ""),
        constraint=node.constraint,
        deferral=node.deferral[:1].lower(),
        built_in="" if function else node.function.name,
    )
    c.apply([with_trigger(owner, made)])
    return "CREATE TRIGGER"


def _function(c: DdlContext, name: ast.Name) -> FunctionDesc | None:
    """Return a trigger's function, or None if it is built in."""
    found = next((f for _, f in visible_functions(c.statement(), name.parts) if not f.inputs), None)
    if name.name in TRIGGER_FUNCTIONS and found is None and name.schema in (None, "pg_catalog"):
        return None
    if found is None:
        raise sql_error(SqlState.UNDEFINED_FUNCTION, f"function {name}() does not exist")
    c.acl_checker.must_have(found, lists.EXECUTE)
    if found.result.type_oid != TRIGGER.oid:
        raise sql_error(SqlState.INVALID_OBJECT_DEFINITION, f"function {name} must return type trigger")
    return found


def _positions(owner: TableDesc | ViewDesc, names: Sequence[str]) -> tuple[int, ...]:
    for name in names:
        column_of(owner, name)
        if names.count(name) > 1:
            raise sql_error(SqlState.DUPLICATE_COLUMN, f'column "{name}" specified more than once')
    return tuple(column_of(owner, name).position for name in names)


def _check_kind(owner: TableDesc | ViewDesc, node: CreateTrigger) -> None:
    instead = node.timing == "INSTEAD"
    truncates = "TRUNCATE" in node.events
    if isinstance(owner, TableDesc) and instead:
        raise sql_error(
            SqlState.WRONG_OBJECT_TYPE,
            f'"{owner.name}" is a table',
            detail="Tables cannot have INSTEAD OF triggers.",
        )
    if isinstance(owner, ViewDesc) and (truncates or node.transitions or (node.for_each_row and not instead)):
        raise sql_error(
            SqlState.WRONG_OBJECT_TYPE, f'"{owner.name}" is a view', detail="Views cannot have such triggers."
        )
    if truncates and node.for_each_row:
        raise FeatureNotSupportedError("TRUNCATE FOR EACH ROW triggers are not supported")
    if instead and (not node.for_each_row or node.when or node.columns):
        raise FeatureNotSupportedError(
            "INSTEAD OF triggers must be FOR EACH ROW, without WHEN or a column list"
        )
    if node.or_replace and node.constraint:
        raise FeatureNotSupportedError("CREATE OR REPLACE CONSTRAINT TRIGGER is not supported")


def _check_transitions(owner: TableDesc | ViewDesc, node: CreateTrigger) -> None:
    for side, _ in node.transitions:
        if node.timing != "AFTER":
            raise sql_error(
                SqlState.INVALID_OBJECT_DEFINITION,
                "transition table name can only be specified for an AFTER trigger",
            )
        if len(node.events) > 1 or node.columns or "TRUNCATE" in node.events:
            raise FeatureNotSupportedError(
                "transition tables require a single INSERT, UPDATE or DELETE event without a column list"
            )
        if node.events[0] == _WITHOUT[side]:
            raise sql_error(
                SqlState.INVALID_OBJECT_DEFINITION,
                f"{side.upper()} TABLE cannot be specified for {node.events[0]}",
            )
    if len(set(dict(node.transitions).values())) < len(node.transitions):
        raise sql_error(
            SqlState.INVALID_OBJECT_DEFINITION,
            f'the transition tables of "{owner.name}" must be different, and named differently',
        )


_WITHOUT: Final = {"old": "INSERT", "new": "DELETE"}
"""For OLD and for NEW, the trigger event in which that row does not exist."""


def _check_when(c: DdlContext, owner: TableDesc | ViewDesc, node: CreateTrigger, condition: ast.Expr) -> None:
    bind_when(c.statement(), owner, condition)
    generated = {
        column.name for column in owner.columns if column.generated is not None and not column.hidden
    }
    for name in nodes_in(condition):
        if isinstance(name, ast.ColumnRef | ast.Star):
            side, *column = name.parts[-2:] if isinstance(name, ast.ColumnRef) else name.qualifier
            if not node.for_each_row or _WITHOUT[side] in node.events:
                message = f"this trigger's WHEN condition cannot reference {side.upper()} values"
                raise sql_error(SqlState.INVALID_OBJECT_DEFINITION, message, position=name.pos)
            if (node.timing, side) == ("BEFORE", "new") and generated.intersection(column or generated):
                message = "BEFORE trigger's WHEN condition cannot reference NEW generated columns"
                raise sql_error(SqlState.INVALID_OBJECT_DEFINITION, message, position=name.pos)


async def drop_trigger(c: DdlContext, node: DropTrigger) -> str:
    try:
        owner = _relation(c, node.table)
        c.acl_checker.must_own(owner)
        c.apply([without_trigger(owner, _trigger(owner, node.name))])
    except SqlError as error:
        if not node.if_exists or error.code not in (SqlState.UNDEFINED_TABLE, SqlState.UNDEFINED_OBJECT):
            raise
        c.note(f"{error.message}, skipping")
    return "DROP TRIGGER"


async def alter_trigger(c: DdlContext, node: AlterTrigger) -> str:
    """Run ALTER TRIGGER … RENAME or COMMENT ON TRIGGER."""
    owner = _relation(c, node.table)
    c.acl_checker.must_own(owner)
    old = _trigger(owner, node.name)
    c.apply(
        [with_trigger(owner, replace(old, name=node.new) if node.new else replace(old, comment=node.comment))]
    )
    return "ALTER TRIGGER" if node.new else "COMMENT"


async def enable_trigger(c: DdlContext, table: TableDesc, action: EnableTrigger) -> TableDesc:
    """Run ALTER TABLE … ENABLE or DISABLE TRIGGER.

    TRIGGER ALL also switches the checks of the existing foreign keys from and to the table.
    """
    if action.foreign_keys:
        table = _switch_foreign_keys(c, table, enabled=action.state != "D")
    for trigger in table.triggers if action.name is None else (_trigger(table, action.name),):
        table = with_trigger(table, replace(trigger, state=action.state))
    return table


def _switch_foreign_keys(c: DdlContext, table: TableDesc, *, enabled: bool) -> TableDesc:
    keys = [*table.foreign_keys, *(key for _, key in foreign_keys_to_ancestors(c, table))]
    if keys:
        c.acl_checker.must_be_superuser(f'enable or disable the foreign keys of "{table.name}"')
    if enabled or not keys:
        return replace(table, disabled_key_ids=())
    return replace(table, disabled_key_ids=tuple(sorted({key.id for key in keys})))
