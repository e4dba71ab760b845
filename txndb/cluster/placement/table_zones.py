"""Keeps the zones of tables consistent with the catalog: partitions inherit, and a tablespace must not override.

Placement does not read the catalog, so each partition has a zone of its own in the policy, in which the options that
it has inherited are marked. A detached partition keeps them, so that its rows stay where they are.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final

from msgspec.structs import replace

from txndb.cluster.policy import Policy, TableZone, Zone
from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.tablespaces import tablespace_name
from txndb.sql.session.shared.cluster import TableMove

NO_ZONE: Final = TableZone(Zone(), ())


def with_inherited_zones(
    policy: Policy, catalog: Catalog, table_ids: Iterable[int], attached_ids: Collection[int] = ()
) -> Policy:
    """Return the policy in which these tables, and all partitions below them, have their parents' options.

    A table in `attached_ids` keeps as its own what it has inherited from an earlier parent and does not get again.
    """
    zones = dict(policy.tables)
    queue = [table for table in map(catalog.by_id, table_ids) if isinstance(table, TableDesc)]
    for table in queue:  # The list grows during the loop.
        before = zones.get(table.id, NO_ZONE)
        if table.bound is not None:
            parent = zones.get(table.parent_ids[0], NO_ZONE)
            if table.id in attached_ids:
                before = replace(
                    before, inherited=tuple(name for name in before.inherited if name in parent.own)
                )
            zones[table.id] = _inheriting(before, parent)
            if not zones[table.id].own:
                del zones[table.id]
        if table.strategy:
            queue += [child for child in map(catalog.by_id, table.child_ids) if isinstance(child, TableDesc)]
    return policy if zones == policy.tables else replace(policy, tables=zones)


def _inheriting(child: TableZone, parent: TableZone) -> TableZone:
    chosen = set(child.own).difference(child.inherited)
    inherited = tuple(name for name in parent.own if name not in chosen)
    zone = replace(child.zone, **{name: getattr(parent.zone, name) for name in inherited})
    return TableZone(zone, tuple(sorted({*chosen, *inherited})), inherited)


def check_tablespaces(before: Policy, after: Policy, catalog: Catalog, moves: Iterable[TableMove]) -> None:
    """Raise 55000 if a change leaves rows without the constraints or replicas that were asked for them."""
    moved_ids = set()
    for was, now in moves:
        moved_ids.add(now.id)
        if was is not None and was.group is not None and was.group.id in after.tables:
            left = _own_options(after, was.group.id)
            if now.is_reference and left.constraints:
                raise _unmet(
                    catalog, now, "constraints", "Move it to pg_default with that zone, and discard it there."
                )
            if not _has_constraints(after.zone_of(now.group.id if now.group else now.id), left):
                raise sql_error(
                    SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
                    f'the rows of table "{now.name}" would lose the zone constraints of their tablespace',
                    hint="Give the table or its new tablespace the same constraints first, with CONFIGURE ZONE.",
                )
    for table in map(catalog.descriptors.get, after.tables):
        if not isinstance(table, TableDesc) or not (table.is_reference or table.group):
            continue
        ids = table.id, table.group.id if table.group else table.id
        if table.id not in moved_ids and all(before.tables.get(key) == after.tables.get(key) for key in ids):
            continue
        wanted = _own_options(after, table.id)
        hint = "Use ALTER TABLESPACE … CONFIGURE ZONE, or keep the table in pg_default."
        if table.group is None:
            if wanted.constraints:
                raise _unmet(catalog, table, "constraints", "All nodes cache the rows of a reference table.")
        elif not _has_constraints(group_zone := after.zone_of(table.group.id), wanted):
            raise _unmet(catalog, table, "constraints", hint)
        elif group_zone.num_replicas < wanted.num_replicas:
            raise _unmet(catalog, table, "num_replicas", hint)


def _own_options(policy: Policy, object_id: int) -> Zone:
    """Return a zone that demands only what is set for the object, and nothing of the default zone."""
    own = policy.tables[object_id]
    return replace(Zone(num_replicas=0), **{name: getattr(own.zone, name) for name in own.own})


def _has_constraints(zone: Zone, wanted: Zone) -> bool:
    return set(zone.constraints).issuperset(wanted.constraints)


def _unmet(catalog: Catalog, table: TableDesc, option: str, hint: str) -> SqlError:
    return sql_error(
        SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
        f'zone option "{option}" would not apply to the rows of table "{table.name}" '
        f'in tablespace "{tablespace_name(catalog, table)}"',
        hint=hint,
    )
