"""Decides when a transaction may read a reference table from the cache, and publishes its writes to one (rule N9).

The cache is optional for every reader, because writers still take all their locks. So whenever a condition here fails,
the statement reads the table like any other.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

from msgspec.structs import replace

from txndb.primitives.ids import Timestamp
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.catalog.leases import CatalogLease
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.uses import is_harmless
from txndb.sql.executor.references.view import ReferenceView
from txndb.sql.session.shared.services import SqlServices
from txndb.txn.api import ReadView


def leased_view(
    services: SqlServices, lease: CatalogLease, table: TableDesc, ordinary: ReadView
) -> ReadView | None:
    """Return a view of the table as the lease has it, or None if that may differ from what `ordinary` shows.

    The table joins the transaction's read set. The transaction must not have written to it.
    """
    if not add_to_read_set(lease, table):
        return None
    snapshot_ts = ordinary.snapshot_of(*table.key_spans[0])
    if snapshot_ts is not None and not is_in_force_at(lease, snapshot_ts):
        return None
    stored = _stored_rows(services, lease, snapshot_ts)
    return ReferenceView(table, services.references, services.compile_program, stored, ordinary)


def add_to_read_set(lease: CatalogLease, table: TableDesc) -> bool:
    """Make the transaction depend on this version of a table, and return True, if its lease covers that."""
    leased = lease.catalog.descriptors.get(table.id)
    if not lease.confirmed_ts or (leased is not table and leased != table):
        return False
    if not lease.may_use(frozenset((table.id,))):
        return False
    lease.noted.add(table.id)
    return True


def is_in_force_at(lease: CatalogLease, snapshot_ts: Timestamp) -> bool:
    """Return whether the objects in the read set have their leased versions at a timestamp, and if so keep it so."""
    if not lease.not_before <= snapshot_ts <= lease.not_after:
        return False
    lease.note_use(snapshot_ts)
    return True


def _stored_rows(
    services: SqlServices, lease: CatalogLease, snapshot_ts: Timestamp | None
) -> Callable[[], ReadView]:
    """Return a function that opens a snapshot in which a table of the read set has its leased version."""
    return lambda: services.kv.snapshot(snapshot_ts or miss_timestamp(services, lease))


def miss_timestamp(services: SqlServices, lease: CatalogLease) -> Timestamp:
    """Return the timestamp at which a transaction without a snapshot reads what the cache lacks.

    The present would not do: the lease may have run out while the node was paused, and newer rows would then be cached
    under the old version.
    """
    return lease.confirmed_ts


def with_next_versions(base: Catalog, own: Catalog, written_ids: Collection[int]) -> list[TableDesc]:
    """Return the reference tables that a transaction has written to or altered, each with its next version.

    `own` is the transaction's catalog, and `base` is the catalog without its DDL.
    """
    altered_ids = [
        after.id
        for before, after in own.changes_since(base)
        if before and after and not is_harmless(before, after)
    ]
    tables = map(own.by_id, sorted({*written_ids, *altered_ids}))
    return [
        replace(table, reference_version=table.reference_version + 1)
        for table in tables
        if isinstance(table, TableDesc) and table.is_reference
    ]
