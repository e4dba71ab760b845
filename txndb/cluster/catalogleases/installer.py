"""Puts an acquired catalog lease into use, after loading its version of the catalog."""

from __future__ import annotations

from typing import NamedTuple

from txndb.cluster.catalogleases.rows import LeaseRow
from txndb.cluster.catalogleases.shares import HeldLease
from txndb.cluster.catalogleases.table import LeaseTable
from txndb.cluster.role import NodeRole
from txndb.exceptions import InternalError
from txndb.primitives.ids import TIMESTAMP_MAX, Timestamp
from txndb.sql.catalog.leases import CatalogLoader
from txndb.sql.catalog.readset import LookupKey
from txndb.sql.catalog.snapshot import Catalog, write_set
from txndb.sql.catalog.temporary import without_temporary_changes
from txndb.sql.catalog.uses import prepare_changed_keys
from txndb.txn.api import ReadView
from txndb.txn.reads.snapshots import SnapshotReads


class LoadedCatalog(NamedTuple):
    """A catalog version, and the timestamp at which this node first read it."""

    catalog: Catalog
    read_ts: Timestamp


class FirstLease(NamedTuple):
    """A catalog version, and the number of this node's first lease on it."""

    version: int
    number: int


class Installer:
    """Turns committed lease rows into leases in memory. They may arrive late, concurrently and out of order."""

    def __init__(self, node: NodeRole, table: LeaseTable, load: CatalogLoader) -> None:
        self._node = node
        self._table = table
        self._load = load
        self._newest: LoadedCatalog | None = None
        self._newest_leased = FirstLease(version=0, number=0)
        """The newest version that an acquisition found. Only `validate` needs it."""

    def newest_catalog(self) -> Catalog | None:
        return None if self._newest is None else self._newest.catalog

    async def install(self, row: LeaseRow, version: int, at: Timestamp) -> None:
        """Install a lease whose acquisition committed at `at`, unless the node has given up its leases (D5)."""
        if version > self._newest_leased.version:
            self._newest_leased = FirstLease(version, row.number)
        if self._reuse_existing_lease(row, version):
            self._confirm(version, at)
            return
        known = None if self._newest is None else self._newest.catalog
        catalog = await self._load(SnapshotReads(self._node, at), version, known)
        if (current := self._table.current) is not None and current.users:
            await prepare_changed_keys(current.catalog, catalog)
        if self._newest is None or version > self._newest.catalog.version:
            self._newest = LoadedCatalog(catalog, at)
        if self._table.is_revoked:
            return
        # Another acquisition may have finished meanwhile, and DDL must still find its lease's users (D2).
        if not self._reuse_existing_lease(row, version):
            self._table.add(HeldLease(catalog, row.number, not_before=at, not_after=row.expiry))

    def _confirm(self, version: int, at: Timestamp) -> None:
        """Record that a renewal has found `version` at `at`, which is less likely to be garbage-collected (N9)."""
        lease = self._table.current
        if lease is not None and lease.catalog.version == version:
            lease.confirmed_ts = max(lease.confirmed_ts, at)

    def _reuse_existing_lease(self, row: LeaseRow, version: int) -> bool:
        """Try to install an acquired lease row without loading a catalog, and return whether that succeeded.

        A row that is no newer than the installed lease is ignored. A row for the same catalog version extends the
        existing lease (D3).
        """
        table = self._table
        if row.number <= table.installed_number:
            return True  # the outcome of this acquisition was learned late
        lease = table.current
        if lease is None or lease.catalog.version != version:
            return False
        table.extend(lease, row)
        return True

    async def load_historical(self, view: ReadView, version: int, known: Catalog | None) -> Catalog:
        """Load an earlier catalog version for a historical read.

        Loading starts from `known` or the newest leased catalog, whichever is closer to `version`, so that few
        descriptors are read.
        """
        known_version = known.version if known else 0
        if self._newest is not None and known_version < self._newest.catalog.version <= version:
            known = self._newest.catalog
        return await self._load(view, version, known)

    def validate(self) -> None:
        """Raise `InternalError` if two versions of an object are usable at the same timestamp (invariant 7)."""
        version, number = self._newest_leased
        for lease in self._table.leases():
            if lease.catalog.version < version and lease.number >= number:
                raise InternalError(
                    f"catalog leases, invariant 7: lease {lease.number} uses the outdated catalog version "
                    f"{lease.catalog.version}, although lease {number}, which is no newer, already had "
                    f"version {version}"
                )
        if self._newest is None:
            return
        newest, read_ts = self._newest
        for lease in self._table.leases():
            if lease.catalog.version >= newest.version:
                continue
            for key in _changed_keys(lease.catalog, newest):
                end = min(lease.not_after, lease.ended.get(key, TIMESTAMP_MAX))
                if end >= read_ts:
                    raise InternalError(
                        f"catalog leases, invariant 7: two versions of catalog object {key} are usable at "
                        f"once: version {lease.catalog.version} is leased until timestamp {end}, but "
                        f"version {newest.version} had replaced it by timestamp {read_ts}"
                    )


def _changed_keys(older: Catalog, newest: Catalog) -> frozenset[LookupKey]:
    """Return the write set between two catalogs, without temporary objects (D12).

    It is cached, because the simulator validates after every event.
    """
    keys = newest.derived.get(older.stamp)
    if not isinstance(keys, frozenset):
        keys = newest.derived[older.stamp] = write_set(older, without_temporary_changes(older, newest))
    return keys
