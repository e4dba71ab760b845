"""Catalog leases: deliberately broken variants that tests must detect."""

from __future__ import annotations

from typing import Final

from txndb.cluster.catalogleases.acquirer import Acquisition
from txndb.cluster.catalogleases.installer import Installer
from txndb.cluster.catalogleases.revoker import ObjectRevocation, Revoker
from txndb.cluster.catalogleases.rows import LeaseRow, is_own_lease
from txndb.cluster.catalogleases.shares import HeldLease, UserLease
from txndb.cluster.catalogleases.table import LeaseTable
from txndb.cluster.catalogleases.users import Users
from txndb.primitives.ids import TIMESTAMP_MAX, NodeId, Timestamp
from txndb.sim.broken.variants import Variant
from txndb.sql.catalog.leases import CatalogLease
from txndb.sql.catalog.statement_lookups import StatementLookups
from txndb.sql.session.blocks import reference_tables
from txndb.sql.session.blocks.catalog_use import CatalogUse
from txndb.sql.session.ddl_attempts import DdlAttempt
from txndb.txn.coordinator import Transaction

_reuse_existing_lease = Installer._reuse_existing_lease
_lift_lease_deadline = Transaction.lift_lease_deadline


async def _skip_read_set_check(self: Revoker, ddl: Transaction, lease: CatalogLease, version: int) -> None:
    """Break rule D2: DDL commits without checking whether the catalog objects that it read have changed."""


async def _end_only_own_lease(
    self: Revoker, revocation: ObjectRevocation, holder: NodeId, row: LeaseRow
) -> Timestamp:
    """Break rule D4: DDL ends only its own node's catalog lease, and does not wait for any other lease to end."""
    if is_own_lease(self._node, holder, row):
        return await revocation.end_own_lease(row)
    return Timestamp(0)


async def _ignore_older_users(self: ObjectRevocation, holder: NodeId, row: LeaseRow, since_us: int) -> bool:
    """Break rules D2 and D4: DDL does not wait for older transactions that still use the old catalog version."""
    return False


def _carry_all_over(self: LeaseTable, before: HeldLease, after: HeldLease) -> None:
    """Break rule D9: move all transactions that use a catalog lease to the newer catalog version, even if objects
    that they use have changed.
    """
    for user in list(before.users):
        user.move(after, frozenset())


def _extend_any_version(self: Installer, row: LeaseRow, version: int) -> bool:
    """Break rule D3: renewing a catalog lease extends the node's current lease even if the catalog version changed."""
    held = self._table.current
    if held is not None and not held.ended:
        version = held.catalog.version
    return _reuse_existing_lease(self, row, version)


def _end_nothing(self: LeaseTable, lease: HeldLease) -> None:
    """Break rule D5: a catalog lease stays valid for objects that DDL changed while the lease was being acquired."""
    lease.ended = {}


VARIANTS: Final[dict[str, list[Variant]]] = {
    "D1": [Variant(UserLease, "not_after", property(lambda self: TIMESTAMP_MAX))],
    "D2": [
        Variant(ObjectRevocation, "_wait_for_holder", _ignore_older_users),
        Variant(Users, "_wound_users", lambda self, conflicts, age, local_ddl, reason="": []),
        Variant(LeaseTable, "_cap_objects", lambda self, number, objects, at: None),
    ],
    "D2-version": [Variant(Revoker, "_check_read_set", _skip_read_set_check)],
    "D3": [Variant(Installer, "_reuse_existing_lease", _extend_any_version)],
    "D4": [
        Variant(ObjectRevocation, "_wait_for_holder", _ignore_older_users),
        Variant(Revoker, "_end_lease", _end_only_own_lease),
        Variant(
            Transaction, "lift_lease_deadline", lambda self, at: _lift_lease_deadline(self, Timestamp(0))
        ),
    ],
    "D5": [
        Variant(LeaseTable, "_apply_object_ends", _end_nothing),
    ],
    "D6": [Variant(Acquisition, "is_younger_than", lambda self, age: False)],
    "D9": [Variant(LeaseTable, "_carry_over", _carry_all_over)],
    "N9": [Variant(reference_tables, "with_next_versions", lambda base, own, written_ids: [])],
    "D10": [Variant(CatalogUse, "may_read_catalog", lambda self: True)],
    "D10-late": [Variant(CatalogUse, "_renew_past_committed_ddl", CatalogUse.renew)],
    "Y5": [Variant(Users, "without_wounds", lambda self: [])],
    "Y6": [Variant(DdlAttempt, "_locks_for", lambda self, catalog, changed, read: {})],
    "Y7": [Variant(StatementLookups, "kept_keys", lambda self: set().union(*self.of_ddl))],
    "Y7-release": [Variant(CatalogLease, "end_statement", lambda self, has_cursors: None)],
}
