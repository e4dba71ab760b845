"""The sessions' interface to the node's catalog lease, and the timer that renews the lease.

Each transaction gets a *share* of the lease: a `UserLease`, which tracks the catalog objects that it uses.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from functools import partial

import msgspec

from txndb.cluster.catalogleases.acquirer import Acquirer
from txndb.cluster.catalogleases.announced import AnnouncedLocks
from txndb.cluster.catalogleases.holder import Holder
from txndb.cluster.catalogleases.installer import Installer
from txndb.cluster.catalogleases.messages import (
    InUseReply,
    LeasesReturned,
    LockAnnouncement,
    LockUsers,
    decode_message,
    encode_message,
)
from txndb.cluster.catalogleases.requests import LockRequests
from txndb.cluster.catalogleases.revoker import Revoker
from txndb.cluster.catalogleases.rows import lease_duration_us
from txndb.cluster.catalogleases.shares import HeldLease, LatestUse, UserLease
from txndb.cluster.catalogleases.table import LeaseTable
from txndb.cluster.catalogleases.users import Users
from txndb.cluster.role import NodeRole
from txndb.exceptions import InternalError, reasons
from txndb.primitives.ids import NodeId, Timestamp, physical_us
from txndb.resources.limits import CATALOG_LEASE_GIVE_UP_S
from txndb.sql.catalog.leases import Age, CatalogLease, CatalogLoader, DirectLeases, Wait
from txndb.sql.catalog.readset import ALL_WRITERS
from txndb.sql.catalog.snapshot import Catalog, write_set
from txndb.sql.catalog.store import load_catalog, read_version
from txndb.sql.catalog.uses import Keys
from txndb.txn.api import ReadView, Txn
from txndb.txn.coordinator import Transaction


class NodeLeases:
    """The catalog leases of one node (`txndb.sql.catalog.leases.CatalogLeases`)."""

    def __init__(self, node: NodeRole, load: CatalogLoader = load_catalog) -> None:
        self._node = node
        self._table = LeaseTable()
        self._latest_use = LatestUse(node.clock)
        self._installer = Installer(node, self._table, load)
        self._acquirer = Acquirer(node, self._installer, self._latest_use)
        self._users = Users(node, self._table, self._latest_use)
        self._holder = Holder(node, self._users, self._acquirer)
        self.announced = AnnouncedLocks(node, self._users)
        self.requests = LockRequests(node, self.announced)
        self._revoker = Revoker(node, load, self._users, self._holder, self.requests)
        self._historical = DirectLeases(self._installer.load_historical)

    # -- for sessions --------------------------------------------------------------------------------------

    def cached(self, age: Age | None) -> CatalogLease | None:
        """Return a transaction's share of the node's current lease, without waiting.

        Return None if there is no lease, the node is stopping, or less than a quarter of the lease's duration is left.
        Also return None while time stands still after a step, because the lease would then never expire (T8), and while
        the cluster is being demoted or promoted (J23).
        """
        held = self._table.current
        if held is None or self._acquirer.is_stopped or ALL_WRITERS in held.ended:
            return None
        time = self._node.clock.time
        now_us = time.now_us()
        if not time.is_confirmed:
            return None
        if physical_us(held.not_after) - now_us < lease_duration_us(self._node) // 4:
            return None
        held.used_us = now_us
        user = UserLease(self._latest_use, held, age)
        if age is not None:
            held.users[user] = None
        return user

    def current_catalog(self) -> Catalog | None:
        return None if self._table.current is None else self._table.current.catalog

    def last_catalog(self) -> Catalog | None:
        """Return the newest catalog that this node has loaded, even if its lease has ended."""
        return self._installer.newest_catalog()

    async def acquire(self, age: Age | None, view: ReadView) -> CatalogLease:
        """Return a transaction's share of the node's lease, first acquiring a lease if there is no usable one."""
        while True:
            lease = self.cached(age)
            if lease is not None:
                return lease
            await self._acquirer.wait(self._priority(age))

    async def renew(self, lease: CatalogLease) -> CatalogLease:
        """Wait until the node's lease is renewed or replaced, and return the share with which the transaction
        continues.

        Raise `RetryError` if a schema change has affected an object that the transaction uses.
        """
        if not isinstance(lease, UserLease):
            return lease
        before = lease.held
        number = before.number
        while lease.held is before and before.number == number and self._table.current in (before, None):
            await self._acquirer.wait(self._priority(lease.age))
        if lease.age is None:
            renewed = await self.acquire(None, self._node.snapshot())
            assert isinstance(renewed, UserLease)
            if renewed.catalog is not lease.catalog and lease.uses(write_set(lease.catalog, renewed.catalog)):
                raise reasons.retry_error(reasons.SCHEMA_CHANGED)
            renewed.noted = lease.noted
            renewed.planned = lease.planned
            return renewed
        if lease.held is before and before.number == number:
            raise reasons.retry_error(reasons.SCHEMA_CHANGED)
        return lease

    async def catch_up(self, age: Age | None) -> int:
        """Wait for a lease on the newest version, even if only private DDL has made it (D12). Return that version."""
        version = await read_version(self._node.snapshot())
        while self._table.current is None or self._table.current.catalog.version < version:
            await self._acquirer.wait(self._priority(age))
        return version

    def _priority(self, age: Age | None) -> Age | None:
        """Return the age with which a transaction waits for a lease (D6).

        A no-wound transaction has no reason to wound the holder of the version row, unless DDL is waiting for it (Y6).
        """
        if age is None:
            return None
        waits = [attempt.waits for attempt in self._node.transactions.values() if attempt.age == age]
        return None if any(own.no_wound and not own.blocked_ddl_ages for own in waits) else age

    async def acquire_at(self, view: ReadView) -> CatalogLease:
        """Return the catalog as of a historical view (S2)."""
        return await self._historical.acquire_at(view)

    def release(self, lease: CatalogLease, used_ts: Timestamp) -> None:
        """Record that a transaction has finished with the lease, and last used it at `used_ts`.

        Later DDL must commit above that timestamp (D4). The clock alone ensures this only if the transaction did a
        commit wait.
        """
        lease.note_use(used_ts)
        if not isinstance(lease, UserLease) or lease.age is None:
            return
        lease.held.users.pop(lease, None)
        if self.announced.waiters:
            self.announced.leave(lease)

    # -- metadata locks ------------------------------------------------------------------------------------

    @property
    def lock_changes(self) -> int:
        return self.announced.change_count

    def obstacle(
        self, lease: CatalogLease, lookups: Keys, *, may_write: bool, is_exact: bool = False
    ) -> Wait | None:
        """Return the wait for a metadata lock, if a no-wound statement with these look-ups needs one (Y5)."""
        announced = self.announced
        if not (announced.locks or announced.waiters):
            return None
        assert isinstance(lease, UserLease)
        keys = lookups
        if lease.lookups is not None and not is_exact:
            keys = lease.lookups.running_keys(lookups, may_write=may_write)
        return None if announced.admits(lease, keys) else partial(announced.wait, lease, keys)

    def locked_ids(self) -> Collection[int]:
        return self.announced.locked_ids

    async def lock_metadata(self, txn: Txn, keys: Keys, lock_timeout_us: int, *, is_ddl: bool) -> None:
        """Add keys to a transaction's metadata lock. If that takes too long, it wounds younger writers (Y5)."""
        assert isinstance(txn, Transaction)
        if is_ddl:
            await self._revoker.lock_metadata(txn, keys, lock_timeout_us)
        else:
            await self.requests.request(txn, keys, lock_timeout_us, needs_all=False)
        if txn.waits.has_given_up:
            txn.waits.no_wound = False

    def let_lapse(self, txn: Txn, keys: Keys) -> None:
        assert isinstance(txn, Transaction)
        self.requests.let_lapse(txn, keys)

    def unlock_metadata(self, txn: Txn, kept: Keys) -> None:
        assert isinstance(txn, Transaction)
        self.requests.reduce(txn, kept)

    async def revoke(self, txn: Txn, lease: CatalogLease, lock_timeout_us: int = 0) -> None:
        """Ensure that no transaction uses the DDL's changed objects at or above its commit timestamp (D2)."""
        if not isinstance(txn, Transaction):
            raise InternalError(
                "cannot revoke catalog leases: expected a Transaction that this node coordinates, got "
                f"{type(txn).__name__}"
            )
        await self._revoker.revoke(txn, lease, lock_timeout_us)

    # -- for the node --------------------------------------------------------------------------------------

    def on_message(self, sender: NodeId, payload: bytes) -> None:
        """Handle a lease message from another node."""
        try:
            message = decode_message(payload)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            self._node.env.event(f"discarded a message from node {sender}: {error}")
            return
        if isinstance(message, InUseReply | LeasesReturned | LockUsers):
            self._node.pending_requests.on_reply(sender, message.request, message)
        elif isinstance(message, LockAnnouncement):
            users = self.announced.on_announcement(message)
            if message.request:
                self._node.send_session(sender, encode_message(users))
        else:
            self._holder.on_request(sender, message)

    def renew_if_due(self) -> None:
        """Start a background renewal when one is due (D3).

        It is due when the lease is in use and half of its duration has passed, or when a DDL has ended the lease for
        some objects. In a cluster with regions it always counts as in use, because a new one would cost the next client
        several round trips to another region.
        """
        if self._acquirer.is_stopped or not self._node.clock.time.is_confirmed:
            return
        self._table.forget_expired(self._node.clock.earliest())
        now_us = self._node.clock.time.now_us()
        duration_us = lease_duration_us(self._node)
        held = self._table.current
        if held is None:
            return
        if physical_us(held.not_after) - now_us < duration_us // 4:
            self._renew_overdue(held)
        is_in_use = (
            bool(held.users) or now_us - held.used_us < duration_us or held.catalog.regions is not None
        )
        ends_soon = physical_us(held.not_after) - now_us < duration_us // 2
        if (is_in_use and ends_soon) or held.ended:
            self._acquirer.start_in_background()

    def _renew_overdue(self, held: HeldLease) -> None:
        """Give an overdue renewal the age of the lease's oldest user, so that no younger DDL can block it (D6)."""
        oldest = self._users.oldest_running(held, excluding=self._revoker.waiting)
        if oldest is not None:
            self._acquirer.start_for(oldest)

    async def give_up(self) -> None:
        """Give up the lease at a graceful stop, so that no DDL waits for its expiry. This ends its users and shortens
        the lease row. It is best effort, with a timeout."""
        self._acquirer.stop()
        task = self._node.spawn(self._give_up(), "give up catalog lease")
        try:
            # Cancelling would wait for a commit in flight. The task ends with the node at the latest.
            await asyncio.wait_for(asyncio.shield(task), CATALOG_LEASE_GIVE_UP_S)
        except TimeoutError:
            return  # the lease will expire instead

    async def _give_up(self) -> None:
        await self._acquirer.cancel()  # an acquisition would renew the lease for a full period
        used_ts = await self._users.drain_leases()
        await self._acquirer.shorten_lease(used_ts)

    def validate(self) -> None:
        """Raise `InternalError` if an invariant of this package does not hold."""
        self._table.validate()
        self._acquirer.validate()
        self._installer.validate()
        self._users.validate()
        if self._table.current is not None:
            for user in self._table.current.users:
                user.validate()
