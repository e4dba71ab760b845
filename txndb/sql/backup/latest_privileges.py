"""Gives the objects of an earlier catalog their latest privileges, so that a restore revives no grant (rule S5).

An object's latest state is the present one, or the last before it was dropped.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Any

from msgspec.structs import replace

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.ids import Timestamp
from txndb.sql.catalog.acl.historical import has_same_columns, ids_used_by, is_redefined, with_privileges_like
from txndb.sql.catalog.acl.lists import Owned, with_owner
from txndb.sql.catalog.descriptors import PUBLIC, DatabaseDesc, Descriptor, PolicyDesc, RoleDesc, TableDesc
from txndb.sql.catalog.history import descriptor_versions
from txndb.sql.catalog.large_objects import LargeObjectStore
from txndb.sql.catalog.renumber import renumbered
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.ddl.context import DdlContext
from txndb.sql.executor.routine_runtime import routines_of
from txndb.txn.api import Snapshot


class LatestPrivileges:
    """The latest privileges, owners and policies of the objects in the catalog `past`."""

    def __init__(self, past: Catalog) -> None:
        self._past = past
        self._latest: dict[int, Descriptor] = {}
        self._dropped_at: dict[int, Timestamp] = {}
        self._policies_dropped_at: dict[int, dict[int, Timestamp]] = defaultdict(dict)
        self._omitted_policies: dict[int, list[str]] = defaultdict(list)
        """By table id, the names of the latest policies that do not fit the table's earlier definition."""

    async def read(self, present: Snapshot, since: Timestamp) -> Catalog:
        """Return the earlier catalog with the latest privileges, and with the later roles that they may name."""
        async for descriptor, until, successor in descriptor_versions(present, since):
            self._latest.setdefault(descriptor.id, descriptor)
            if until is not None and successor is None:
                self._dropped_at[descriptor.id] = until
            elif until is not None and isinstance(descriptor, TableDesc) and isinstance(successor, TableDesc):
                for policy_id in {one.id for one in descriptor.policies} - {
                    one.id for one in successor.policies
                }:
                    self._policies_dropped_at[descriptor.id][policy_id] = until
        return self._with_latest()

    def take_from(self, present: Iterable[Descriptor]) -> Catalog:
        """Like `read`, for a backup that is older than the history. Only objects that still exist are changed."""
        self._latest = {descriptor.id: descriptor for descriptor in present}
        return self._with_latest()

    def warn_of_policies(self, c: DdlContext, restored_ids: Iterable[int]) -> None:
        for table_id in restored_ids:
            for name in self._omitted_policies.get(table_id, ()):
                table = self._past.descriptors[table_id]
                message = f'policy "{name}" is not restored: the latest policies do not fit "{table.name}"'
                routines_of(c.env).call_stack.notice("WARNING", sql_error(SqlState.WARNING, message))

    def _with_latest(self) -> Catalog:
        changed: list[Descriptor] = []
        for latest in self._latest.values():
            was = self._past.descriptors.get(latest.id)
            if was is None and isinstance(latest, RoleDesc):
                changed.append(latest)
            elif isinstance(was, Owned) and type(was) is type(latest) and was != latest:
                changed.append(self._updated(was, latest))
        return self._past.with_changes(changed, ())

    async def update_large_objects(
        self, c: DdlContext, view: Snapshot, database: DatabaseDesc, ids: Mapping[int, int]
    ) -> None:
        """Give the copies of a database's large objects the privileges that they had last in that database."""
        copy = LargeObjectStore.of(c.catalog, ids[database.id])
        store = LargeObjectStore(database)
        earlier = {one.oid: one async for batch in store.objects(view) for one in batch}
        dropped_at = self._dropped_at.get(database.id)
        async for batch in store.objects(c.kv.snapshot(dropped_at and Timestamp(dropped_at - 1))):
            for latest in batch:
                was = earlier.get(latest.oid)
                if was is None or (was.owner_id, was.acl) == (latest.owner_id, latest.acl):
                    continue
                c.acl_checker.must_own(latest)
                named = renumbered(latest, lambda old: ids.get(old, old))
                acl = named.acl and tuple(
                    item
                    for item in named.acl
                    if all(
                        one == PUBLIC or c.catalog.by_id(one) for one in (item.grantee_id, item.grantor_id)
                    )
                )
                restored = await copy.lock(c.txn, latest.oid)
                if latest.owner_id == was.owner_id:
                    copy.put(c.txn, replace(restored, acl=acl))
                else:  # Any role can create an object with the oid of a deleted one, so the new owner is not trusted.
                    copy.put(c.txn, replace(restored, owner_id=c.info.role_id, acl=None))

    def _updated(self, was: Any, latest: Any) -> Descriptor:
        if is_redefined(was, latest):  # The earlier code must not run with the privileges of a later owner.
            latest = with_owner(latest, was.owner_id)
        updated: Descriptor = with_privileges_like(was, latest)
        if isinstance(updated, TableDesc):
            return replace(updated, policies=self._policies(was, latest))
        if isinstance(updated, DatabaseDesc):
            defaults = (
                one for one in latest.default_acls if not one.schema_id or self._past.by_id(one.schema_id)
            )
            return replace(updated, default_acls=tuple(defaults))
        return updated

    def _policies(self, was: TableDesc, latest: TableDesc) -> tuple[PolicyDesc, ...]:
        """Return the latest policies, and those that were only lost with an object that they used.

        If a restrictive one does not fit, no permissive one is kept, so that the copy shows no row that it hides.
        """
        names = {policy.name for policy in latest.policies}
        lost = [one for one in was.policies if one.name not in names and self._is_lost_by_cascade(was, one)]
        misfits = [
            policy
            for policy in latest.policies
            if policy not in was.policies
            and not (has_same_columns(policy, was, latest) and all(map(self._existed, ids_used_by(policy))))
        ]
        is_closed = not all(policy.permissive for policy in misfits)
        kept = []
        for policy in (*latest.policies, *lost):
            if policy in misfits or (is_closed and policy.permissive):
                self._omitted_policies[was.id].append(policy.name)
            else:
                kept.append(policy)
        return tuple(kept)

    def _existed(self, object_id: int) -> bool:
        """Return whether an object is in the earlier catalog, or is built in."""
        return object_id in self._past.descriptors or object_id not in self._latest

    def _is_lost_by_cascade(self, table: TableDesc, policy: PolicyDesc) -> bool:
        dropped_at = self._policies_dropped_at[table.id].get(policy.id)
        return dropped_at is not None and dropped_at in map(self._dropped_at.get, ids_used_by(policy))
