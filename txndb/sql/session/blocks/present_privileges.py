"""Finds what restricts a reader of an earlier timestamp: today's privileges, and the age of its time."""

from __future__ import annotations

from typing import Final

from txndb.primitives.ids import Timestamp, make_timestamp
from txndb.sql.backup.protected_timestamps import read_snapshot_takers
from txndb.sql.catalog.acl.historical import has_other_privileges
from txndb.sql.catalog.descriptors import ROOT_ROLE_ID, Descriptor, FunctionDesc, TableDesc, ViewDesc
from txndb.sql.catalog.history import last_descriptors
from txndb.sql.catalog.leases import ANY_TIME_MIN, CatalogLease
from txndb.sql.catalog.snapshot import Catalog, ChosenTime, OtherTimes
from txndb.sql.catalog.uses import NO_KEYS, Keys
from txndb.sql.session.shared.services import SqlServices

RECENT_MARGIN: Final = make_timestamp(2_000_000)
"""A time is recent if it is at most this much before `follower_read_timestamp()`, which a client may have fetched."""


async def chosen_time(services: SqlServices, read_ts: Timestamp, role_id: int | None) -> ChosenTime:
    """Classify the time of AS OF SYSTEM TIME. `role_id` is the only role that will read, if that is known."""
    if read_ts >= services.admin.control.follower_timestamp() - RECENT_MARGIN:
        return ChosenTime(is_recent=True)
    takers = frozenset() if role_id == ROOT_ROLE_ID else await read_snapshot_takers(services.kv, read_ts)
    return ChosenTime(is_recent=False, snapshot_takers=takers)


class PresentPrivileges:
    """Follows the changes of privileges for an open transaction whose catalog stays that of its snapshot (rule S2)."""

    def __init__(self, services: SqlServices) -> None:
        self._services = services
        self._followed: Catalog | None = None
        """The catalog that `follow` has returned last."""
        self._version = 0
        """The version whose privileges that catalog includes."""
        self._missed: Keys = NO_KEYS
        self._dropped: dict[int, Descriptor] = {}
        """The last states of the objects that have been dropped since the snapshot."""

    def are_in(self, catalog: Catalog, uses: Keys) -> bool:
        """Return whether `catalog` has the present privileges for these look-ups. Otherwise call `follow`."""
        present = self._services.leases.cached(None)
        version = self._version if catalog is self._followed else catalog.version
        if present is not None and present.version == version and present.may_use(uses):
            return True
        self._missed = uses
        return False

    async def follow(self, catalog: Catalog, read_ts: Timestamp) -> Catalog:
        """Return `catalog`, restricted by the present privileges if they differ."""
        today = await self._today()
        changes = [(was, now) for was, now in today.changes_since(catalog) if was is not None]
        dropped_ids = {
            was.id
            for was, now in changes
            if now is None
            and isinstance(was, TableDesc | ViewDesc | FunctionDesc)
            and not catalog.is_temporary(was)
        }
        if unknown_ids := dropped_ids - self._dropped.keys():
            self._dropped |= await last_descriptors(self._services.kv.snapshot(), read_ts, unknown_ids)
        times = catalog.other_times or OtherTimes()
        if times.now is not None or any(
            has_other_privileges(was, now or self._dropped.get(was.id)) for was, now in changes
        ):
            catalog = catalog.with_other_times(
                times._replace(now=today.with_changes(self._dropped.values(), ()))
            )
        self._followed = catalog
        self._version = today.version
        return catalog

    async def _today(self) -> Catalog:
        """Return the present catalog, once no DDL is committing that changes what the waiting statement looks up."""
        leases = self._services.leases
        while True:
            present: CatalogLease = await leases.acquire(None, self._services.kv.snapshot())
            leases.release(present, ANY_TIME_MIN)
            if present.may_use(self._missed):
                return present.catalog.tracking(None)
            await leases.renew(present)
