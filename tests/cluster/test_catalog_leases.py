"""Tests of catalog leases, which let a node use its cached copy of the schema until an expiry time (rules D1 to D8).

The tests check that each rule holds, and that disabling it causes an anomaly. `test_catalog_readsets.py` tests rule D9.
"""

from __future__ import annotations

import asyncio

import pytest

from tests.support.cluster.clients import NO_YIELD_DELAY
from tests.support.cluster.lease_world import LEASE_US, LeaseWorld, leased
from txndb.cluster.catalogleases import NodeLeases
from txndb.cluster.catalogleases.rows import LeaseRow
from txndb.exceptions import (
    InternalError,
    LockTimeoutError,
    OutcomeUnknownError,
    RetryError,
    UnavailableError,
)
from txndb.exceptions.retry_causes import RetryCause
from txndb.primitives.ids import Timestamp
from txndb.resources.limits import CATALOG_LEASE_GIVE_UP_S
from txndb.sql.catalog.leases import Age
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.store import load_catalog
from txndb.sql.session.blocks.schema_locks import SchemaLocks
from txndb.sql.session.transactions import ATTEMPTS_MAX
from txndb.txn.api import ReadView

pytestmark = pytest.mark.slow

LEASE_S = LEASE_US / 1e6


@pytest.fixture
def world() -> LeaseWorld:
    return leased()


def _violated_invariant(world: LeaseWorld, number: int) -> str:
    """Return the invariant that the node's `validate()` reports as violated, or "" if all hold."""
    try:
        world.node(number).validate()
    except InternalError as error:
        return error.message.partition(": ")[0]
    return ""


def _truncate_while_node_is_paused(world: LeaseWorld) -> list[tuple[int, ...]]:
    """Pause node 3 during a TRUNCATE, and return the rows that its open transaction reads afterwards.

    Before the pause, that transaction has taken a catalog lease but read no table.
    """
    reader = world.connect(3)
    world.execute(reader, "BEGIN READ ONLY", "SELECT 1")
    world.pause(3)
    truncate = world.start(world.connect(1).execute("TRUNCATE t"))
    world.wait(LEASE_S / 4)
    assert not truncate.done(), "TRUNCATE must wait for the paused node's lease to expire"
    world.finish(truncate)
    world.resume(3)
    return world.execute(reader, "SELECT k FROM t")


def test_d1_transaction_must_retry_if_its_catalog_lease_expired_while_the_node_was_paused(
    world: LeaseWorld,
) -> None:
    with pytest.raises(RetryError):
        _truncate_while_node_is_paused(world)
    assert world.at(3, "SELECT k FROM t") == []


def test_catalog_lease_acquisition_is_retried_if_its_outcome_arrives_too_late(world: LeaseWorld) -> None:
    """Node 3 commits the acquisition of a catalog lease, but the reply is delayed for several seconds.

    By the time it arrives, the catalog as of the lease's timestamp has been garbage-collected and cannot be loaded. The
    node must acquire another lease, so that the statement waiting for it does not fail.
    """
    reader, node = world.connect(3), world.node(3)
    world.isolate(3)
    world.at(1, "CREATE TABLE another (k INT PRIMARY KEY)")  # Waits for the lease to expire.
    waiting = world.start(reader.execute("SELECT k FROM t"))
    world.rejoin(3)
    for _ in range(100_000):
        world.loop.run_until_us(world.loop.now_us + 50)
        if any(txn.state.is_sealed for txn in node.transactions.values()):
            break
    world.network.block([(1, 3), (2, 3)])
    world.wait(4.0)
    assert not waiting.done()
    world.network.unblock([(1, 3), (2, 3)])
    assert world.finish(waiting).rows == [(1,)]


def test_d4_catalog_lease_release_times_out_if_its_commit_gets_no_reply(world: LeaseWorld) -> None:
    """A node that shuts down releases its catalog lease in a transaction, and must not wait forever for the commit.

    A commit cannot be canceled once it is sent (rule M7). If no reply comes, the node stops waiting and lets the lease
    expire.
    """
    node, process = world.node(3), world.hosts[2].incarnation
    assert process is not None
    giving = process.spawn(node.sql.leases.give_up())
    for _ in range(100_000):
        world.loop.run_until_us(world.loop.now_us + 50)
        if any(txn.state.is_sealed for txn in node.transactions.values()):
            break
    assert not giving.done()
    world.isolate(3)
    world.wait(CATALOG_LEASE_GIVE_UP_S + 0.1)
    assert giving.done()
    closing = process.spawn(node.close())
    world.wait(1.0)
    assert closing.done(), "closing the node must stop the wait for the commit's outcome"


def test_unknown_outcome_of_a_catalog_lease_acquisition_is_reported_as_unavailable(
    world: LeaseWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression test: when the commit of a catalog lease acquisition had an unknown outcome, a SELECT that waited
    for the lease failed with "outcome unknown", as if the SELECT itself might have committed.
    """
    leases = world.node(3).sql.leases
    assert isinstance(leases, NodeLeases)

    async def acquire(age: Age | None) -> None:
        raise OutcomeUnknownError("no quorum answers")

    monkeypatch.setattr(leases._acquirer, "_acquire", acquire)
    leases._table.current = None
    with pytest.raises(UnavailableError):
        world.at(3, "SELECT k FROM t")


def test_d4_catalog_lease_release_cancels_a_pending_acquisition(world: LeaseWorld) -> None:
    """Regression test: a catalog lease acquisition was blocked by DDL while its node shut down.

    It resumed when the DDL finished, and left a lease that belonged to a stopped node.
    """
    node, process = world.node(3), world.hosts[2].incarnation
    leases = node.sql.leases
    assert isinstance(leases, NodeLeases)
    assert process is not None
    user, ddl = world.connect(2), world.connect(1)
    world.execute(user, NO_YIELD_DELAY, "BEGIN", "SELECT k FROM t")
    waiting = world.start(ddl.execute("ALTER TABLE t ADD COLUMN w INT"))
    world.wait(0.5)
    assert not waiting.done(), "an older transaction uses the table"

    async def stop() -> None:
        leases._acquirer._start(None)
        await asyncio.sleep(0.2)
        await leases.give_up()

    stopping = process.spawn(stop())
    world.wait(0.5)
    world.execute(user, "COMMIT")
    world.finish(waiting)
    world.finish(stopping)
    world.hosts[2].kill()
    before_us = world.loop.now_us
    world.at(1, "CREATE TABLE w (k INT PRIMARY KEY)")
    assert world.loop.now_us - before_us < LEASE_US // 4, "DDL must not wait for a stopped node"


def test_d1_without_catalog_lease_expiry_a_paused_node_reads_with_a_stale_catalog() -> None:
    assert _truncate_while_node_is_paused(leased("D1")) == [(1,)]


def test_d1_expired_catalog_lease_fails_the_commit_of_a_transaction_without_writes(world: LeaseWorld) -> None:
    reader = world.connect(3)
    world.execute(reader, "BEGIN", "SELECT 1")
    world.pause(3)
    world.at(1, "DROP TABLE t")
    world.resume(3)
    with pytest.raises(RetryError):
        world.execute(reader, "COMMIT")


def test_d2_uncommitted_ddl_does_not_block_writes(world: LeaseWorld) -> None:
    ddl = world.connect(1)
    world.execute(ddl, "BEGIN", "CREATE TABLE u (k INT PRIMARY KEY)", "TRUNCATE t")
    for n in (1, 2, 3):
        world.at(n, f"INSERT INTO t VALUES ({n + 10}, 0)")
    world.execute(ddl, "ROLLBACK")
    assert world.at(2, "SELECT count(*) FROM t") == [(4,)]


def test_d2_ddl_commit_aborts_younger_transactions_that_use_the_table(world: LeaseWorld) -> None:
    ddl, user = world.connect(1), world.connect(2)
    world.execute(ddl, "BEGIN", "TRUNCATE t")
    world.execute(user, "BEGIN", "INSERT INTO t VALUES (2, 20)")
    world.execute(ddl, "COMMIT")
    with pytest.raises(RetryError):
        world.execute(user, "COMMIT")
    assert world.at(3, "SELECT k FROM t") == []


def _truncate_during_older_insert(world: LeaseWorld) -> list[tuple[int, ...]]:
    """Start a TRUNCATE while an older transaction uses the table, and then let that transaction insert and commit.

    Return `(flag, k)` for each row left in the table, or `[(flag,)]` if the table is empty. The flag is 1 if the
    TRUNCATE finished before the INSERT, and 0 if it waited.
    """
    older = world.connect(2)
    world.execute(older, NO_YIELD_DELAY, "BEGIN", "SELECT k FROM t WHERE k = 7")
    truncate = world.start(world.connect(1).execute("TRUNCATE t"))
    world.wait(LEASE_S / 4)
    first = truncate.done()
    world.execute(older, "INSERT INTO t VALUES (7, 70)", "COMMIT")
    world.finish(truncate)
    rows = world.at(3, "SELECT k FROM t")
    return [(int(first), *row) for row in rows] or [(int(first),)]


def test_d2_ddl_waits_for_an_older_transaction(world: LeaseWorld) -> None:
    assert _truncate_during_older_insert(world) == [(0,)], "TRUNCATE must commit after the INSERT"


def test_d2_without_catalog_lease_revocation_an_acknowledged_row_is_lost() -> None:
    assert _truncate_during_older_insert(leased("D2")) == [(1,)], (
        "the row inserted after TRUNCATE should be lost"
    )


def _two_ddls_on_one_version(world: LeaseWorld) -> list[str]:
    """Run ALTER TABLE in a transaction on node 3, and pause that node while node 1 alters the same table.

    Then commit node 3's transaction, and return the table's column names.
    """
    late = world.connect(3)
    world.execute(late, "BEGIN", "ALTER TABLE t ADD COLUMN late INT")
    world.pause(3)
    world.at(1, "ALTER TABLE t ADD COLUMN early INT")
    world.resume(3)
    try:
        world.execute(late, "COMMIT")
    finally:
        rows = world.at(
            1, "SELECT column_name FROM information_schema.columns WHERE table_name = 't' ORDER BY 1"
        )
        names = [name for (name,) in rows]
    return names


def test_d2_ddl_planned_against_a_stale_catalog_must_retry(world: LeaseWorld) -> None:
    with pytest.raises(RetryError):
        _two_ddls_on_one_version(world)


def test_d2_without_the_catalog_version_check_one_ddl_undoes_another() -> None:
    assert "early" not in _two_ddls_on_one_version(leased("D2-version"))


def _renew_after_missed_ddl(world: LeaseWorld) -> tuple[str, list[tuple[int, ...]]]:
    """Let node 3 miss an ADD COLUMN and then renew its catalog lease, while a transaction on that node stays open.

    The open transaction then reads the table. Return the invariant that node 3 violates ("" if none) and the rows read
    (`[]` if the transaction must retry).
    """
    reader = world.connect(3)
    world.execute(reader, "BEGIN READ ONLY", "SELECT 1")
    world.isolate(3)
    world.at(1, "ALTER TABLE t ADD COLUMN w INT DEFAULT 5")
    world.rejoin(3)
    world.wait(2.0)
    other = world.connect(3)
    world.execute(other, "SELECT 1")
    violation = _violated_invariant(world, 3)
    try:
        return violation, world.execute(reader, "SELECT * FROM t")
    except RetryError:
        return violation, []


def test_d3_catalog_lease_renewal_after_missed_ddl_does_not_extend_the_lease_of_open_transactions(
    world: LeaseWorld,
) -> None:
    assert _renew_after_missed_ddl(world) == ("", [])


def test_d3_without_a_version_check_on_renewal_a_transaction_uses_a_stale_catalog() -> None:
    assert _renew_after_missed_ddl(leased("D3")) == ("catalog leases, invariant 7", [(1, 10)])


def test_d3_catalog_lease_renewal_at_the_same_catalog_version_extends_the_lease_of_open_transactions(
    world: LeaseWorld,
) -> None:
    user = world.connect(2)
    world.execute(user, "BEGIN", "INSERT INTO t VALUES (2, 20)")
    world.wait(3 * LEASE_S)
    world.execute(user, "COMMIT")
    assert world.at(3, "SELECT count(*) FROM t") == [(2,)]


def _alter_while_node_ignores_revocations(world: LeaseWorld) -> tuple[bool, list[tuple[int, ...]]]:
    """Run ALTER TABLE while node 3 ignores catalog lease revocations.

    Return whether the ALTER finished without waiting for node 3's lease to expire, and the rows that node 3 read.
    """
    world.node(3).sql.leases._holder.on_request = lambda sender, message: None  # type: ignore[method-assign]
    reader = world.connect(3)
    alter = world.start(world.connect(1).execute("ALTER TABLE t ADD COLUMN w INT DEFAULT 5"))
    world.wait(LEASE_S / 8)
    done = alter.done()
    rows = world.execute(reader, "SELECT * FROM t")
    world.finish(alter)
    return done, rows


def test_d4_ddl_waits_for_an_unreleased_catalog_lease_to_expire(world: LeaseWorld) -> None:
    assert _alter_while_node_ignores_revocations(world) == (False, [(1, 10)])
    assert world.at(3, "SELECT * FROM t") == [(1, 10, 5)]


def test_d4_without_waiting_for_unreleased_catalog_leases_a_node_reads_with_a_stale_catalog() -> None:
    assert _alter_while_node_ignores_revocations(leased("D4")) == (True, [(1, 10)])


def test_d4_restarted_node_does_not_release_the_catalog_lease_of_its_previous_process(
    world: LeaseWorld,
) -> None:
    world.restart(3)
    before_us = world.loop.now_us
    leases = world.node(3).sql.leases  # The new process has not acquired a lease yet.
    assert leases._table.installed_number == 0
    world.at(1, "TRUNCATE t")
    assert world.loop.now_us - before_us > LEASE_US / 2, (
        "DDL must wait, because writes sent by the killed process could still commit"
    )


def test_d4_graceful_stop_releases_the_catalog_lease(world: LeaseWorld) -> None:
    user = world.connect(3)
    world.execute(user, "BEGIN", "INSERT INTO t VALUES (3, 30)")
    world.run(world.hosts[2].stop())
    before_us = world.loop.now_us
    world.at(1, "ALTER TABLE t ADD COLUMN w INT DEFAULT 5")
    assert world.loop.now_us - before_us < LEASE_US / 4
    assert world.at(2, "SELECT * FROM t") == [(1, 10, 5)]


@pytest.mark.parametrize(
    ("canaries", "usable", "violation"),
    [((), False, ""), (("D5",), True, "catalog leases, invariant 1")],
)
def test_d5_catalog_lease_revoked_before_it_is_installed_is_unusable(
    canaries: tuple[str, ...], usable: bool, violation: str
) -> None:
    world = leased(*canaries)
    node = world.node(3)
    leases = node.sql.leases
    catalog, incarnation = leases.current_catalog(), world.hosts[2].incarnation
    number, changed = 1000, frozenset({12345})
    world.finish(incarnation.spawn(leases._users.drain_objects(number, changed, (Timestamp(1), b""))))
    world.wait(0.01)
    row = LeaseRow(number, Timestamp(node.clock.now() + (LEASE_US << 12)), node.incarnation)
    world.finish(incarnation.spawn(leases._installer.install(row, catalog.version, node.clock.now())))
    assert leases.cached(None).may_use(changed) is usable
    assert _violated_invariant(world, 3) == violation


@pytest.mark.quick
def test_d5_catalog_lease_that_arrives_after_the_node_gave_up_its_leases_is_not_installed(
    world: LeaseWorld,
) -> None:
    node, incarnation = world.node(3), world.hosts[2].incarnation
    leases = node.sql.leases
    version = leases.current_catalog().version
    world.finish(incarnation.spawn(leases.give_up()))
    row = LeaseRow(1000, Timestamp(node.clock.now() + (LEASE_US << 12)), node.incarnation)
    world.finish(incarnation.spawn(leases._installer.install(row, version, node.clock.now())))
    assert leases.current_catalog() is None


def test_delayed_lease_acquisition_does_not_replace_a_newer_catalog_lease(world: LeaseWorld) -> None:
    """While one catalog lease acquisition is committing, another obtains a lease on a newer catalog version.

    The newer lease must stay current, so that the next DDL waits for the transactions that use it.
    """
    node, incarnation = world.node(3), world.hosts[2].incarnation
    first = node.sql.leases._table.current
    assert incarnation is not None and first is not None
    late = LeaseRow(first.number, first.not_after, node.incarnation)
    world.isolate(3)
    world.at(1, "ALTER TABLE t ADD COLUMN w INT DEFAULT 5")
    world.rejoin(3)
    world.wait(2.0)
    user = world.connect(3)
    world.execute(user, "BEGIN", "INSERT INTO t VALUES (2, 20)")
    world.finish(
        incarnation.spawn(node.sql.leases._installer.install(late, first.catalog.version, node.clock.now()))
    )
    drop = world.start(world.connect(1).execute("DROP TABLE t"))
    world.wait(0.5)
    assert not drop.done(), "DROP must wait for the older transaction"
    world.execute(user, "COMMIT")
    world.finish(drop)


def _lease_number(leases: NodeLeases) -> int:
    """Return the sequence number of the node's current catalog lease."""
    assert leases._table.current is not None
    return leases._table.current.number


def _is_committing(world: LeaseWorld, number: int) -> bool:
    """Return whether the node has sent the commit request of any open transaction."""
    attempts = world.node(number).transactions.values()
    return any(attempt.state.is_sealed for attempt in attempts)


def test_d6_catalog_lease_acquisition_replaced_during_its_commit_is_not_retried(world: LeaseWorld) -> None:
    """Node 3 is cut off from the network while it commits the acquisition of a catalog lease that transaction A needs.

    Transaction B, which began before A, needs a lease too, so the node starts a second acquisition with B's higher
    priority. When the first acquisition turns out to have aborted, the node must not retry it.
    """
    leases = world.node(3).sql.leases
    older, younger = world.connect(3), world.connect(3)
    world.execute(older, "BEGIN")
    world.execute(younger, "BEGIN")
    number = _lease_number(leases)
    leases._table.current = None
    waits = world.start(younger.execute("SELECT k FROM t"))
    while not _is_committing(world, 3):
        assert not waits.done()
        world.loop.run_until_us(world.loop.now_us + 1)
    world.isolate(3)
    joined = world.start(older.execute("SELECT k FROM t"))
    world.wait(3.0)
    assert not joined.done()
    world.rejoin(3)
    assert world.finish(joined).rows == world.finish(waits).rows == [(1,)]
    world.wait(0.5)
    assert _lease_number(leases) == number + 1, "only the older transaction's acquisition may commit"


@pytest.mark.parametrize("gateway", [1, 2])
def test_d6_catalog_lease_of_an_older_idle_transaction_is_renewed_while_ddl_waits(
    world: LeaseWorld, gateway: int
) -> None:
    """An idle transaction stays usable for as long as younger DDL waits for it, whichever node the DDL runs on.

    The transaction's node keeps renewing its catalog lease, because the DDL has not locked the version row yet.
    """
    older = world.connect(gateway)
    world.execute(older, "BEGIN", "INSERT INTO t VALUES (2, 20)")
    ddl = world.connect(1)
    alter = world.start(ddl.execute("ALTER TABLE t ADD COLUMN w INT"))
    for _ in range(4):
        world.wait(LEASE_S)
        assert not alter.done()
        assert world.execute(older, "SELECT count(*) FROM t") == [(2,)]
    world.execute(older, "COMMIT")
    world.finish(alter)
    assert world.at(3, "SELECT count(*) FROM t") == [(2,)]
    assert world.at(2, "SELECT count(w) FROM t") == [(0,)]


def test_d6_reads_proceed_while_ddl_waits_for_an_idle_transaction(world: LeaseWorld) -> None:
    older = world.connect(2)
    world.execute(older, NO_YIELD_DELAY, "BEGIN", "SELECT k FROM t WHERE k = 1")
    alter = world.start(world.connect(1).execute("ALTER TABLE t ADD COLUMN w INT"))
    world.wait(0.2)
    others = [world.start(world.connect_later(n, "SELECT k FROM t")) for n in (1, 2, 3)]
    for other in others:
        assert world.finish(other, bound_s=LEASE_S) == [(1,)]
    assert not alter.done()
    world.execute(older, "COMMIT")
    world.finish(alter)


def test_wounds_by_an_older_users_lease_renewals_do_not_use_up_the_ddls_attempts(
    world: LeaseWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def wounded_at_first(self: SchemaLocks, *args: object) -> None:
        if wounds:
            raise RetryError(wounds.pop()).with_cause(RetryCause.WOUNDED)
        await revoke_leases(self, *args)

    wounds = ["an older transaction needed its locks"] * ATTEMPTS_MAX
    revoke_leases = SchemaLocks.revoke_leases
    monkeypatch.setattr(SchemaLocks, "revoke_leases", wounded_at_first)
    assert world.at(1, "ALTER TABLE t ADD COLUMN w INT", "SELECT w FROM t") == [(None,)]


def test_lock_timeout_limits_how_long_ddl_waits_for_an_idle_transaction(world: LeaseWorld) -> None:
    older, ddl = world.connect(2), world.connect(1)
    world.execute(older, NO_YIELD_DELAY, "BEGIN", "SELECT k FROM t WHERE k = 1")
    for timeout_s in (1, 10):
        world.execute(ddl, f"SET lock_timeout = '{timeout_s}s'")
        before_us = world.loop.now_us
        with pytest.raises(LockTimeoutError):
            world.execute(ddl, "ALTER TABLE t ADD COLUMN w INT")
        assert timeout_s - 0.1 < (world.loop.now_us - before_us) / 1e6 < timeout_s + LEASE_S
    world.execute(older, "UPDATE t SET v = 11 WHERE k = 1", "COMMIT")
    assert world.at(3, "SELECT v FROM t") == [(11,)]


def test_catalog_lease_of_an_isolated_node_expires_and_unblocks_ddl(world: LeaseWorld) -> None:
    """DDL waits for an unreachable node only until that node's catalog lease expires. The open transaction on that
    node must then retry (rule D1).
    """
    older = world.connect(3)
    world.execute(older, "BEGIN", "SELECT k FROM t WHERE k = 1")
    world.isolate(3)
    before_us = world.loop.now_us
    world.at(1, "ALTER TABLE t ADD COLUMN w INT")
    assert world.loop.now_us - before_us < 2 * LEASE_US
    world.rejoin(3)
    with pytest.raises(RetryError):
        world.execute(older, "UPDATE t SET v = 11 WHERE k = 1", "COMMIT")


def test_d7_rows_written_during_create_index_are_indexed(world: LeaseWorld) -> None:
    ddl = world.connect(1)
    world.execute(ddl, "BEGIN", "CREATE INDEX t_v ON t (v)")
    insert = world.start(world.connect(2).execute("INSERT INTO t VALUES (2, 20)"))
    world.wait(0.3)
    assert not insert.done(), "CREATE INDEX must hold a shared lock on the whole table"
    world.execute(ddl, "INSERT INTO t VALUES (3, 30)", "COMMIT")
    world.finish(insert)
    for k in (1, 2, 3):
        assert world.at(3, f"SELECT k FROM t WHERE v = {10 * k}") == [(k,)]


def test_d7_older_writer_forces_create_index_to_retry(world: LeaseWorld) -> None:
    older, ddl = world.connect(2), world.connect(1)
    world.execute(older, "BEGIN")
    world.execute(ddl, "BEGIN", "CREATE INDEX t_v ON t (v)")
    world.execute(older, "INSERT INTO t VALUES (2, 20)", "COMMIT")
    with pytest.raises(RetryError):
        world.execute(ddl, "COMMIT")
    assert world.at(3, "SELECT count(*) FROM pg_indexes WHERE indexname = 't_v'") == [(0,)]


def test_d2_concurrent_catalog_lease_acquisitions_track_every_transaction_that_uses_a_lease(
    world: LeaseWorld, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Regression test (seed 72895): a node acquired two catalog leases concurrently, and lost track of a transaction
    that started using one lease while the other was still loading the catalog. The next DDL ignored that transaction,
    which then read a truncated table.
    """
    node, process = world.node(3), world.hosts[2].incarnation
    leases = node.sql.leases
    assert isinstance(leases, NodeLeases)
    before, leases._table.current = leases._table.current, None
    assert process is not None
    assert before is not None
    loaded: list[asyncio.Future[None]] = [world.loop.create_future() for _ in range(2)]
    waiting = list(loaded)

    async def load_late(view: ReadView, version: int, known) -> Catalog:
        gate = waiting.pop(0)
        catalog = await load_catalog(view, version, known)
        await gate
        return catalog

    monkeypatch.setattr(leases._installer, "_load", load_late)
    for number in (1, 2):
        row = LeaseRow(before.number + number, before.not_after, node.incarnation)
        process.spawn(leases._installer.install(row, before.catalog.version, before.not_before))
    world.wait(0.1)
    assert not waiting, "both acquisitions are loading the catalog"
    age = (Timestamp(1), b"reader")
    loaded[0].set_result(None)
    world.wait(0.1)
    lease = leases.cached(age)
    assert lease is not None
    loaded[1].set_result(None)
    world.wait(0.1)
    assert leases._table.current is not None
    assert leases._table.current.number == before.number + 2
    assert age in [user.age for user in leases._table.current.users]
    leases.release(lease, Timestamp(0))


def test_d2_abandoned_copy_statement_does_not_block_ddl(world: LeaseWorld) -> None:
    """Regression test: the implicit transaction of a COPY outlived its session, and DDL waited for it forever."""
    process = world.hosts[2].incarnation
    assert process is not None

    async def copy_half(statement: str) -> None:
        session = await world.node(3).new_session("root", "defaultdb")
        copying = (await session.execute(statement)).copy
        if statement.endswith("STDIN"):
            await copying.write(b"7\t70\n")
        await session.close()

    for statement in ("COPY t FROM STDIN", "COPY t TO STDOUT"):
        world.finish(process.spawn(copy_half(statement)))
        world.wait(0.5)
        assert not world.node(3).transactions
        world.at(1, f"CREATE TABLE {statement.split()[2].lower()}_ended (k INT PRIMARY KEY)")
    assert world.at(2, "SELECT count(*) FROM t WHERE k = 7") == [(0,)]


def test_d8_default_of_an_added_column_is_evaluated_once_for_existing_rows(world: LeaseWorld) -> None:
    world.at(1, "ALTER TABLE t ADD COLUMN since TIMESTAMPTZ DEFAULT now()")
    first = world.at(2, "SELECT since FROM t WHERE k = 1")
    world.wait(1.0)
    world.at(3, "INSERT INTO t (k) VALUES (2)")
    assert world.at(3, "SELECT since FROM t WHERE k = 1") == first
    assert world.at(3, "SELECT count(DISTINCT since) FROM t") == [(2,)]


def test_d8_adding_a_dropped_column_again_does_not_restore_its_values(world: LeaseWorld) -> None:
    world.at(1, "ALTER TABLE t DROP COLUMN v", "ALTER TABLE t ADD COLUMN v INT DEFAULT 5")
    assert world.at(2, "SELECT v FROM t") == [(5,)]
