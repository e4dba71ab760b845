"""Acquires and renews a node's catalog lease. The acquiring transaction has the wound-wait priority (age) of the
oldest transaction that waits for the lease (rules D3, D6).
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import Final

from txndb.cluster.catalogleases.installer import Installer
from txndb.cluster.catalogleases.rows import LeaseRow, lease_duration_us, lock_own_row, write_own_row
from txndb.cluster.catalogleases.shares import LatestUse
from txndb.cluster.role import NodeRole
from txndb.exceptions import (
    InternalError,
    LockTimeoutError,
    OutcomeUnknownError,
    RetryError,
    SnapshotTooOldError,
    UnavailableError,
)
from txndb.primitives.ids import Timestamp, make_timestamp
from txndb.sql.catalog.leases import Age
from txndb.sql.catalog.store import VERSION_KEY, decode_counter
from txndb.txn.api import Lock, Txn
from txndb.txn.gateway import must_be_bounded
from txndb.txn.run import run

ACQUIRE_ATTEMPTS_MAX: Final = 100
GRACE_US: Final = 250_000
"""How long an acquisition waits for a younger DDL before it wounds it (K9).

A DDL that holds the version row normally commits much sooner. If it does not, it may be waiting for the transaction
that needs this lease, and no probe finds that deadlock.
"""


@dataclass(slots=True)
class Acquisition:
    """An acquisition or renewal that is running."""

    task: asyncio.Task[None]
    on_behalf_of: Age | None
    """The age of the read-write transaction for which it was started, if any."""
    txn_age: Age | None = None
    """The age of its own transaction, once that has begun."""
    oldest_waiter: Age | None = None

    def is_younger_than(self, age: Age) -> bool:
        """Return whether this acquisition has a lower wound-wait priority than a transaction of the given age.

        Such a transaction restarts the acquisition with its own age, instead of waiting for it.
        """
        own_age = self.on_behalf_of or self.txn_age
        return own_age is None or age < own_age


def _next_younger(age: Age) -> Age:
    """Return an age that is younger than `age`, but older than every younger transaction (K3)."""
    timestamp, txn_id = age
    return timestamp, txn_id + b"\0"


class Acquirer:
    """Writes the lease row of one node. All waiting transactions share one acquisition."""

    def __init__(self, node: NodeRole, installer: Installer, latest_use: LatestUse) -> None:
        self._node = node
        self._installer = installer
        self._latest_use = latest_use
        self._running: Acquisition | None = None
        self.is_stopped = False
        """Whether the node is giving up its lease."""

    def start_in_background(self) -> None:
        """Start an acquisition for which no transaction waits, unless one is running or the node is stopping."""
        if self._running is None and not self.is_stopped:
            self._start(None)

    def start_for(self, age: Age | None) -> Acquisition:
        """Return the lease acquisition that a transaction of this age, or a snapshot read, should wait for. An
        acquisition that runs with a younger age, and so a lower priority, is restarted (D6).
        """
        running = self._running
        if running is None:
            return self._start(age)
        if age is not None and running.is_younger_than(age):
            running.task.cancel()
            return self._start(age)
        return running

    async def wait(self, age: Age | None) -> None:
        """Wait until the running acquisition ends or is restarted, starting one if necessary.

        The caller must check again for a lease, because the acquisition may have ended without one.
        """
        if self.is_stopped:
            raise UnavailableError("the node is stopping")
        must_be_bounded(self._node)
        acquisition = self.start_for(age)
        if age is not None:
            acquisition.oldest_waiter = min(age, acquisition.oldest_waiter or age)
        task = acquisition.task
        await asyncio.shield(asyncio.gather(task, return_exceptions=True))
        error = task.exception() if not task.cancelled() else None
        if isinstance(error, LockTimeoutError):
            raise LockTimeoutError(detail=error.detail)
        if isinstance(error, RetryError | UnavailableError | OutcomeUnknownError):
            # An unknown outcome concerns only the acquisition, because the statement has sent nothing yet.
            raise UnavailableError(
                "could not acquire a catalog lease", detail=error.message, hint="Range 1 must have a quorum."
            )
        if error is not None:
            raise error

    def _start(self, age: Age | None) -> Acquisition:
        task = self._node.spawn(self._acquire(age), "catalog lease")
        self._running = Acquisition(task, on_behalf_of=age)
        task.add_done_callback(self._on_done)
        return self._running

    def _on_done(self, task: asyncio.Task[None]) -> None:
        if self._running is not None and self._running.task is task:
            self._running = None

    async def _acquire(self, age: Age | None) -> None:
        await run(
            self._node,
            self._attempt,
            age=None if age is None else _next_younger(age),
            attempts_max=ACQUIRE_ATTEMPTS_MAX,
            exhausted_message="the catalog stayed locked",
        )

    async def _attempt(self, txn: Txn) -> None:
        running = self._running
        if running is None or running.task is not asyncio.current_task():
            return  # the acquisition was replaced during its commit, which cannot be cancelled (M7)
        running.txn_age = txn.age
        txn.waits.grace_us = GRACE_US
        row, version = await self._write_row(txn)
        commit_ts = await txn.commit()
        try:
            await self._installer.install(row, version, commit_ts)
        except SnapshotTooOldError as error:
            raise RetryError(
                f"could not load the catalog for a new catalog lease: timestamp {commit_ts} is already "
                "below the GC threshold"
            ) from error

    async def _write_row(self, txn: Txn) -> tuple[LeaseRow, int]:
        """Lock this node's lease row and write the next lease number and a new expiry to it (D3).

        Return the new row and the current catalog version.
        """
        node = self._node
        (version,) = await txn.get([VERSION_KEY], Lock.SHARED)
        if version is None:
            raise InternalError("the catalog has no version row: the cluster was not bootstrapped")
        previous = await lock_own_row(node, txn)
        expiry = make_timestamp(node.clock.time.now_us() + lease_duration_us(node))
        if previous.incarnation != node.incarnation:
            # The previous process's commits may succeed up to that expiry, so returns must cover it (invariant 4).
            self._latest_use.inherited_ts = max(self._latest_use.inherited_ts, previous.expiry)
        row = write_own_row(node, txn, previous, max(expiry, previous.expiry))
        return row, decode_counter(version)

    def stop(self) -> None:
        """Refuse further acquisitions."""
        self.is_stopped = True

    async def cancel(self) -> None:
        """Cancel the running acquisition and wait for it to end. It still commits if its commit was already sent."""
        if self._running is not None:
            self._running.task.cancel()
            await asyncio.wait([self._running.task])

    async def shorten_lease(self, expiry: Timestamp) -> None:
        """Try once to lower the expiry stored in this node's lease row, so that DDL does not wait for an unused lease.

        The caller must ensure that no transaction uses the lease after `expiry`.
        """
        node = self._node

        async def shorten(txn: Txn) -> None:
            previous = await lock_own_row(node, txn)
            if previous.incarnation == node.incarnation and previous.expiry > expiry:
                write_own_row(node, txn, previous, expiry)
            await txn.commit()

        try:
            await run(node, shorten, attempts_max=1)
        except (UnavailableError, RetryError, OutcomeUnknownError) as error:
            node.env.event(f"could not release the catalog lease, so it will expire: {error.message}")

    def validate(self) -> None:
        """Raise `InternalError` if a transaction waits for a lease that a younger one is acquiring (invariant 3)."""
        running = self._running
        if running is None or running.txn_age is None or running.oldest_waiter is None:
            return
        if running.txn_age > _next_younger(running.oldest_waiter):
            raise InternalError(
                f"catalog leases, invariant 3: transaction {running.oldest_waiter} waits for a lease that "
                f"is being acquired by the younger transaction {running.txn_age}"
            )
