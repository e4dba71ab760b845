"""Catalog changes in clusters before `Since.CATALOG_READ_SETS`, where a DDL does not report what it changes.

Such a DDL revokes whole leases. It locks the version row without first asking for older users, and then wounds or waits
for every user of the catalog. The holders have no current lease until they acquire a new one.
"""

from __future__ import annotations

from functools import partial

from txndb.cluster.catalogleases.calls import HolderCalls
from txndb.cluster.catalogleases.messages import Revoke
from txndb.cluster.catalogleases.rows import LeaseRow, read_rows
from txndb.cluster.catalogleases.shares import HeldLease
from txndb.cluster.catalogleases.table import LeaseTable
from txndb.cluster.catalogleases.users import Users
from txndb.primitives.ids import NodeId, Timestamp, physical_us
from txndb.txn.api import ReadView
from txndb.txn.coordinator import Transaction


class WholeLeaseRevocation:
    """Takes the place of `revoker.ObjectRevocation` in an old cluster."""

    def __init__(self, ddl: Transaction, users: Users, calls: HolderCalls) -> None:
        self._ddl = ddl
        self._users = users
        self._calls = calls

    async def read_rows(self, view: ReadView) -> dict[NodeId, LeaseRow]:
        return await read_rows(view)

    async def wait_for_older_users(self, since_us: int) -> None:
        """Do nothing, because old holders cannot be asked in advance."""

    def log_changes(self, version: int) -> None:
        """Do nothing, because old nodes read the whole catalog after each change."""

    async def end_own_lease(self, row: LeaseRow) -> Timestamp:
        return await self._users.drain_leases(row.number, self._ddl.age, local_ddl=self._ddl)

    async def end_other_lease(self, holder: NodeId, row: LeaseRow) -> Timestamp:
        age_ts, age_id = self._ddl.age
        make_request = partial(
            Revoke, number=row.number, age_ts=age_ts, age_id=age_id, incarnation=row.incarnation
        )
        return await self._calls.ask_to_end_lease(self._ddl, holder, row, make_request)


async def serve_revoke(users: Users, message: Revoke) -> Timestamp:
    """End whole leases for a DDL on another node. Return the timestamp that its commit must exceed."""
    return await users.drain_leases(message.number, (message.age_ts, message.age_id))


def revoked_leases_to_renew(table: LeaseTable, before_us: int) -> list[HeldLease]:
    """Return the revoked leases that expire before the wall time `before_us`.

    Transactions older than the revoking DDL may still be using them, and need a renewal in order to commit (invariant
    6).
    """
    return [lease for lease in table.revoked if physical_us(lease.not_after) < before_us]


def lease_to_reinstate(table: LeaseTable, version: int) -> HeldLease | None:
    """Return the revoked lease on catalog version `version`, if any.

    If a renewal finds the version unchanged, the DDL that revoked the lease did not commit, so the lease can become
    current again (invariant 6).
    """
    return next((lease for lease in table.revoked if lease.catalog.version == version), None)
