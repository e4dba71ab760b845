"""The DDL's side of a catalog change: before it commits, it ends all leases on what it changes (rule D2)."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Final

from txndb.cluster.catalogleases.calls import ASK_AGAIN_US, OlderUsers, ask_for_older_users, ask_to_end_lease
from txndb.cluster.catalogleases.holder import Holder
from txndb.cluster.catalogleases.messages import ChangeNotice, keys_to_send
from txndb.cluster.catalogleases.requests import LockRequests
from txndb.cluster.catalogleases.rows import (
    LeaseRow,
    is_own_lease,
    lease_duration_us,
    read_own_row,
    read_rows,
)
from txndb.cluster.catalogleases.users import Users
from txndb.cluster.catalogleases.waits import check_ddl_may_wait
from txndb.cluster.role import NodeRole
from txndb.encoding.keys import SEQUENCES
from txndb.exceptions import reasons
from txndb.primitives.ids import NodeId, Timestamp, make_timestamp
from txndb.resources.limits import DEADLOCK_TIMEOUT_US
from txndb.sql.catalog.leases import Age, CatalogLease, CatalogLoader
from txndb.sql.catalog.readset import ALL_WRITERS, LookupKey
from txndb.sql.catalog.store import log_changes, raise_version
from txndb.sql.catalog.uses import NO_KEYS, Keys, changed_keys, prepare_changed_keys
from txndb.txn.api import ReadView
from txndb.txn.coordinator import Transaction
from txndb.txn.gather import gather

ASK_FIRST_US: Final = 10_000
"""The first pause before asking a holder again whether older transactions remain. It doubles up to `ASK_AGAIN_US`."""


class Revoker:
    """Ends the catalog leases of all nodes on behalf of this node's DDL transactions, just before they commit."""

    def __init__(
        self,
        node: NodeRole,
        load: CatalogLoader,
        users: Users,
        holder: Holder,
        locks: LockRequests,
    ) -> None:
        self._node = node
        self._locks = locks
        self._load = load
        self._users = users
        self._holder = holder
        self.waiting: set[Age] = set()
        """The DDL transactions that wait for leases to be returned. Their own leases need no renewal."""

    async def lock_metadata(
        self, ddl: Transaction, keys: Keys, lock_timeout_us: int, changes: Keys = NO_KEYS
    ) -> None:
        """Add keys to the DDL's metadata lock, unless it gives up waiting (Y5).

        Before it blocks anybody, it waits out the leases of dead processes (Y8), and the older serializable users of
        `changes`.
        """
        node = self._node
        since_us = node.env.time.monotonic_us()
        others = ObjectRevocation(node, ddl, changes, users=self._users, holder=self._holder)
        others.takes_metadata_lock = True
        while not ddl.waits.has_given_up:
            await others.wait_for_older_users(since_us)
            if await self._locks.request(ddl, keys, lock_timeout_us, needs_all=True):
                return
            if not ddl.waits.has_given_up:
                await check_ddl_may_wait(node, ddl, since_us)

    async def revoke(self, ddl: Transaction, lease: CatalogLease, lock_timeout_us: int = 0) -> None:
        """Ensure that no transaction uses the DDL's changed objects at or above its commit timestamp."""
        node = self._node
        assert lease.changes is not None
        kind = PrivateRevocation if lease.is_private else ObjectRevocation
        revocation = kind(node, ddl, lease.changes, users=self._users, holder=self._holder)
        since_us = node.env.time.monotonic_us()
        has_lock = False
        # While it holds the version row, a wait would stop all lease renewals (Y6). But a user for which it waits
        # may need a sequence's counter, in a separate transaction that no deadlock probe links to that user.
        await ddl.lock_writes(except_prefix=SEQUENCES)
        # A demotion waits for no writer, however long that stays idle (J23).
        if not lease.is_private and ALL_WRITERS not in lease.changes:
            await self.lock_metadata(ddl, lease.changes, lock_timeout_us, lease.changes)
            has_lock = not ddl.waits.has_given_up
        self.waiting.add(ddl.age)
        # A younger DDL may hold the version row and wait for this one, which no probe finds (K9).
        ddl.waits.grace_us = min(ddl.waits.grace_us, DEADLOCK_TIMEOUT_US)
        try:
            if not has_lock:
                await revocation.wait_for_older_users(since_us)
            since_us = node.env.time.monotonic_us()
            version = await raise_version(ddl)
            # From now on transactions may wait for this DDL to get a lease, which no probe finds (K9).
            ddl.waits.grace_us = 0
            ddl.waits.locks_catalog = True
            await self._check_read_set(ddl, lease, version - 1)
            revocation.log_changes(version)
            not_before = lease.not_before
            rows = await revocation.read_rows(ddl)
            with ddl.waits.timing_metadata_wait():
                lease_ends = await gather(
                    [self._end_lease(revocation, holder, row) for holder, row in rows.items()]
                )
        finally:
            self.waiting.remove(ddl.age)
        floor = max([not_before, *lease_ends])
        # The floor may come from a faster clock or a user with an unknown outcome, so wait for it (T2).
        while wait_us := node.clock.wait_us_until_allowed(floor):
            await asyncio.sleep(min(wait_us, ASK_AGAIN_US) / 1e6)
            await check_ddl_may_wait(node, ddl, since_us)
        ddl.lift_lease_deadline(Timestamp(floor + 1))

    async def _check_read_set(self, ddl: Transaction, lease: CatalogLease, version: int) -> None:
        """Abort the DDL if another schema change has modified a catalog object that it read (D2, D9).

        `version` is the latest committed catalog version, which the DDL is about to replace.
        """
        if not lease.read_set_is_current():
            raise ddl.attempt.fail(reasons.CHANGED_DURING_READ)
        if version == lease.version:
            return
        newest = await self._load(self._node.snapshot(), version, lease.catalog)
        await prepare_changed_keys(lease.catalog, newest)
        if lease.uses(changed_keys(lease.catalog, newest)):
            raise ddl.attempt.fail(reasons.CHANGED_AFTER_READ)

    async def _end_lease(self, revocation: ObjectRevocation, holder: NodeId, row: LeaseRow) -> Timestamp:
        """End one node's lease, and return the timestamp that the DDL must commit above: its last use or its expiry
        (D4).
        """
        if is_own_lease(self._node, holder, row):
            return await revocation.end_own_lease(row)
        return await revocation.end_other_lease(holder, row)


class ObjectRevocation:
    """The steps by which one DDL ends the leases for the objects that it changes, and for no others (D9)."""

    takes_metadata_lock = False
    """See `ChangeNotice`."""

    def __init__(
        self,
        node: NodeRole,
        ddl: Transaction,
        changes: frozenset[LookupKey],
        *,
        users: Users,
        holder: Holder,
    ) -> None:
        self._node = node
        self._ddl = ddl
        self._changes = changes
        self._users = users
        self._holder = holder

    async def read_rows(self, view: ReadView) -> dict[NodeId, LeaseRow]:
        """Read the rows of the leases that have to be ended."""
        return await read_rows(view)

    async def wait_for_older_users(self, since_us: int) -> None:
        """Wait until no node has a transaction that is older than the DDL and uses an object that it changes.

        Nodes can still renew their leases meanwhile, because the DDL has not yet locked the version row.
        """
        while True:
            rows = await self.read_rows(self._node.snapshot())
            with self._ddl.waits.timing_metadata_wait():
                waited = await gather(
                    [self._wait_for_holder(holder, row, since_us) for holder, row in rows.items()]
                )
            if not any(waited):
                return

    async def _wait_for_holder(self, holder: NodeId, row: LeaseRow, since_us: int) -> bool:
        """Poll one node until no transaction older than the DDL uses the changed objects there, or its lease expires.

        Return whether the node ever reported such a transaction.
        """
        node = self._node
        waited = False
        expiry = row.expiry
        pause_us = ASK_FIRST_US
        while node.clock.earliest() <= expiry or is_own_lease(node, holder, row):
            older_users = await self._find_older_users(holder, row)
            if older_users is OlderUsers.NONE:
                break
            await check_ddl_may_wait(node, self._ddl, since_us)
            if older_users is OlderUsers.SOME:
                waited = True
                await asyncio.sleep(pause_us / 1e6)
                pause_us = min(2 * pause_us, ASK_AGAIN_US)
                # A holder that responds is also renewing its lease.
                expiry = max(expiry, make_timestamp(node.clock.time.now_us() + lease_duration_us(node)))
        return waited

    async def _find_older_users(self, holder: NodeId, row: LeaseRow) -> OlderUsers:
        if not is_own_lease(self._node, holder, row):
            return await ask_for_older_users(self._node, holder, partial(self._make_notice, row, last=False))
        has_older = self._users.has_older(
            self._changes, self._ddl.age, local_ddl=self._ddl, takes_metadata_lock=self.takes_metadata_lock
        )
        return OlderUsers.SOME if has_older else OlderUsers.NONE

    def log_changes(self, version: int) -> None:
        """Record the ids of the changed descriptors, so that other nodes read only those."""
        log_changes(self._ddl, version, sorted(key for key in self._changes if isinstance(key, int)))

    async def end_own_lease(self, row: LeaseRow) -> Timestamp:
        return await self._holder.end_objects(row.number, self._changes, self._ddl.age, local_ddl=self._ddl)

    async def end_other_lease(self, holder: NodeId, row: LeaseRow) -> Timestamp:
        make_request = partial(self._make_notice, row, last=True)
        return await ask_to_end_lease(self._node, self._ddl, holder, row, make_request)

    def _make_notice(self, row: LeaseRow, request_id: int, *, last: bool) -> ChangeNotice:
        age_ts, age_id = self._ddl.age
        return ChangeNotice(
            request=request_id,
            number=row.number,
            age_ts=age_ts,
            age_id=age_id,
            incarnation=row.incarnation,
            uses=keys_to_send(self._changes),
            last=last,
            takes_metadata_lock=self.takes_metadata_lock,
        )


class PrivateRevocation(ObjectRevocation):
    """The same steps for DDL on temporary objects, which only this node uses (D12)."""

    async def read_rows(self, view: ReadView) -> dict[NodeId, LeaseRow]:
        return {self._node.node: await read_own_row(self._node, view)}

    async def end_own_lease(self, row: LeaseRow) -> Timestamp:
        ddl = self._ddl
        return await self._holder.end_objects(
            row.number, self._changes, ddl.age, local_ddl=ddl, is_private=True
        )
