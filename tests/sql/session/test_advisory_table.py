"""Advisory locks stay exclusive when a lock release or a lease renewal is delayed, or when a node's clock lags."""

from __future__ import annotations

import asyncio

from tests.support.sql.harness import Database, run_async
from txndb.exceptions import RetryError
from txndb.primitives.ids import Timestamp
from txndb.sql.session.advisory.table import LEASE_US, AdvisoryLockTable, Attempted, Holder, SessionId


class Host:
    """A stand-in for the node that hosts an `AdvisoryLockTable`.

    It reports whichever node id it is given, so that a test can run the lock tables of several nodes on one real node.
    """

    incarnation = 1

    def __init__(self, db, node):
        self.node = node
        self.spawn = db.services.host.spawn


def table(db, node):
    return AdvisoryLockTable(db.kv, Host(db, node), lambda name: None)


def holder(lease, number, node=1, process=1):
    return Holder(SessionId(node, lease.number, process), shared=False, number=number, incarnation=1)


def test_delayed_release_of_an_advisory_lock_does_not_undo_a_later_acquisition() -> None:
    async def run():
        db = await Database().start()
        locks, other = table(db, 1), table(db, 2)
        lease, theirs = await locks.join(), await other.join()
        assert await locks.take(b"a", holder(lease, 1), waits=False) is Attempted.TAKEN
        assert await locks.take(b"a", holder(lease, 2), waits=False) is Attempted.TAKEN
        release = locks.release_locks([(b"a", 1)])
        await asyncio.gather(
            release, locks.keep_up(), locks.keep_up()
        )  # `keep_up` repeats the pending release.
        asked = holder(theirs, 1, node=2)
        assert await other.take(b"a", asked, waits=False) is Attempted.BEHIND_STORED
        await locks.release_locks([(b"a", 2)])
        assert await other.take(b"a", asked, waits=False) is Attempted.TAKEN

    run_async(run())


def test_expired_advisory_lock_lease_is_not_renewed_by_a_node_whose_clock_lags() -> None:
    async def run():
        db = await Database().start()
        locks, other = table(db, 1), table(db, 2)
        lease = await locks.join()
        await locks.take(b"a", holder(lease, 1), waits=False)
        db.kv.time_source.offset_us += LEASE_US + 1
        theirs = await other.join()
        assert await other.take(b"a", holder(theirs, 1, node=2), waits=False) is Attempted.TAKEN
        lease.not_after = far = Timestamp(lease.not_after * 2)  # Simulate a lagging clock.
        await locks.keep_up()
        assert lease.not_after == far
        assert (await locks.join()).number != lease.number

    run_async(run())


def test_error_in_the_before_commit_hook_ends_the_transaction() -> None:
    async def run():
        db = Database()
        session = await db.session()
        await session.execute("BEGIN")
        await session.execute("CREATE TABLE t (a int)")
        block = session.transactions.current

        async def fail(_):
            raise RetryError("lost")

        session.transactions.before_commit = fail
        try:
            await session.execute("COMMIT")
        except RetryError:
            assert block.txn.attempt.state.has_ended and session.status == "I"
        else:
            raise AssertionError("COMMIT succeeded although the hook failed")

    run_async(run())
