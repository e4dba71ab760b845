"""Triggers in the system catalog: pg_trigger, information_schema.triggers, pg_get_triggerdef."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Final, cast

from txndb.sql.binder.printing import definition_sql
from txndb.sql.catalog.descriptors import (
    ForeignKeyDesc,
    FunctionDesc,
    TableDesc,
    TriggerDesc,
    ViewDesc,
)
from txndb.sql.catalog.inheritance import ancestors_of
from txndb.sql.catalog.part_oids import disabled_key_part
from txndb.sql.catalog.signatures import qualified
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.catalog.visibility import printed_name
from txndb.sql.system.builtin import function_oid
from txndb.sql.system.lookup import find_row
from txndb.sql.system.objects import schema_name
from txndb.sql.system.relations import Row, View
from txndb.sql.system.sections import each, later
from txndb.sql.types.text.strings import quote_ident, quote_literal

_BITS: Final = {
    "AFTER": 0,
    "BEFORE": 2,
    "INSERT": 4,
    "DELETE": 8,
    "UPDATE": 16,
    "TRUNCATE": 32,
    "INSTEAD": 64,
}
_KEY_EVENTS: Final = ("INSERT", "DELETE", "UPDATE")
_DEFERRALS: Final = {
    "": "NOT DEFERRABLE INITIALLY IMMEDIATE",
    "i": "DEFERRABLE INITIALLY IMMEDIATE",
    "d": "DEFERRABLE INITIALLY DEFERRED",
}


def _disabled_keys(catalog: Catalog, table: TableDesc) -> Iterator[tuple[int, ForeignKeyDesc]]:
    """Yield the trigger's oid and the key for each foreign key whose enforcement is disabled on a table."""
    if not table.disabled_key_ids:
        return
    referrers = (
        other for one in (table, *ancestors_of(catalog, table)) for other in catalog.referencing(one.id)
    )
    keys = {key.id: key for one in (table, *referrers) for key in one.foreign_keys}
    for place, key_id in enumerate(table.disabled_key_ids):
        if key_id in keys:
            yield disabled_key_part(table, place).id, keys[key_id]


@each(TableDesc)
def _key_triggers(view: View, table: TableDesc) -> Iterator[Row]:
    """List one internal trigger for each foreign key that is disabled on a table.

    Foreign keys otherwise have no rows here. These rows let psql show that they are disabled.
    """
    for oid, key in _disabled_keys(view.catalog, table):
        yield {
            "oid": oid,
            "tgrelid": table.id,
            "tgname": key.name,
            "tgtype": 1 + sum(_BITS[event] for event in _KEY_EVENTS),
            "tgenabled": "D",
            "tgisinternal": True,
            "tgconstraint": key.id,
        }


@each(TableDesc | ViewDesc)
def _user_triggers(view: View, owner: TableDesc | ViewDesc) -> Iterator[Row]:
    for t in owner.triggers:
        yield {
            "oid": t.id,
            "tgrelid": owner.id,
            "tgparentid": t.parent_id,
            "tgname": t.name,
            "tgfoid": t.function_id or function_oid(t.built_in, ()),
            "tgtype": t.for_each_row + sum(_BITS[word] for word in (t.timing, *t.events)),
            "tgenabled": t.state,
            "tgconstraint": t.id * t.constraint,
            "tgdeferrable": bool(t.deferral),
            "tginitdeferred": t.deferral == "d",
            "tgnargs": len(t.arguments),
            "tgattr": [position + 1 for position in t.columns],
            "tgargs": b"".join(argument.encode() + b"\0" for argument in t.arguments),
            "tgqual": t.when and later(definition_sql, t.when, owner),
            "tgoldtable": t.old_table or None,
            "tgnewtable": t.new_table or None,
        }


pg_trigger = _key_triggers + _user_triggers


def _timing(trigger: TriggerDesc) -> str:
    return trigger.timing.replace("INSTEAD", "INSTEAD OF")


def _action(context: CatalogContext, trigger: TriggerDesc) -> str:
    name = trigger.built_in or printed_name(
        context, cast(FunctionDesc, context.catalog.by_id(trigger.function_id))
    )
    return f"EXECUTE FUNCTION {name}({', '.join(map(quote_literal, trigger.arguments))})"


def _trigger_names(view: View, owner: TableDesc | ViewDesc, trigger: TriggerDesc) -> Row:
    return {
        **dict.fromkeys(("trigger_catalog", "event_object_catalog"), view.info.database),
        **dict.fromkeys(("trigger_schema", "event_object_schema"), schema_name(view, owner.schema_id)),
        "trigger_name": trigger.name,
        "event_object_table": owner.name,
    }


@each(TableDesc | ViewDesc)
def info_triggers(view: View, owner: TableDesc | ViewDesc) -> Iterator[Row]:
    """Yield a row for each trigger event except TRUNCATE."""
    order: Counter[tuple[str, str, bool]] = Counter()
    for t in owner.triggers:
        for event in (event for event in t.events if event != "TRUNCATE"):
            order[kind := (event, t.timing, t.for_each_row)] += 1
            yield {
                **_trigger_names(view, owner, t),
                "event_manipulation": event,
                "action_order": order[kind],
                "action_condition": t.when and later(definition_sql, t.when, owner),
                "action_statement": later(_action, t),
                "action_orientation": "ROW" if t.for_each_row else "STATEMENT",
                "action_timing": _timing(t),
                "action_reference_old_table": t.old_table or None,
                "action_reference_new_table": t.new_table or None,
            }


@each(TableDesc | ViewDesc)
def info_triggered_update_columns(view: View, owner: TableDesc | ViewDesc) -> Iterator[Row]:
    for t in owner.triggers:
        for column in (column for column in owner.columns if column.position in t.columns):
            yield {**_trigger_names(view, owner, t), "event_object_column": column.name}


def trigger_definition_by_oid(context: CatalogContext, oid: int, pretty: bool = False) -> str | None:
    """Implement pg_get_triggerdef."""
    if (row := find_row(context, "pg_trigger", oid=oid)) is None:
        return None
    owner = context.catalog.by_id(row["tgrelid"])
    assert isinstance(owner, TableDesc | ViewDesc)
    if row["tgisinternal"]:
        events = " OR ".join(_KEY_EVENTS)
        name = printed_name(context, owner)
        return f"CREATE CONSTRAINT TRIGGER {quote_ident(row['tgname'])} AFTER {events} ON {name} FOR EACH ROW"
    return trigger_definition(context, owner, next(one for one in owner.triggers if one.id == oid), pretty)


def trigger_definition(
    context: CatalogContext, owner: TableDesc | ViewDesc, t: TriggerDesc, pretty: bool = False
) -> str:
    """Return the CREATE TRIGGER statement of a trigger."""
    names = {column.position: quote_ident(column.name) for column in owner.columns}
    columns = f" OF {', '.join(names[position] for position in t.columns)}" * bool(t.columns)
    tables = [
        f"{side} TABLE AS {quote_ident(name)}"
        for side, name in (("OLD", t.old_table), ("NEW", t.new_table))
        if name
    ]
    parts = (
        f"CREATE {'CONSTRAINT ' * t.constraint}TRIGGER {quote_ident(t.name)} {_timing(t)}",
        " OR ".join(event + columns * (event == "UPDATE") for event in _BITS if event in t.events),
        f"ON {printed_name(context, owner) if pretty else qualified(context.catalog, owner)}",
        _DEFERRALS[t.deferral] * t.constraint,
        *(["REFERENCING", *tables] if tables else ()),
        f"FOR EACH {'ROW' if t.for_each_row else 'STATEMENT'}",
        t.when and f"WHEN ({definition_sql(context, t.when, owner, pretty)})",
        _action(context, t),
    )
    return " ".join(filter(None, parts))
