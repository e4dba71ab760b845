"""The transactions of healthy nodes keep their locks when a leader fails (rules Y1 to Y4). Node 1 leads at first."""

from unittest import mock

import pytest

from tests.support.cluster.clients import OK, POSTGRES_18, WAITS, Client
from tests.support.cluster.lease_world import TABLES_RANGE, LeaseWorld, dispose_worlds, leased
from txndb.cluster import node as cluster_node
from txndb.ranges import api
from txndb.ranges.lock_epochs import FIRST_EPOCHS, NO_EPOCHS, make_token
from txndb.ranges.lockitems import RUN_MIN
from txndb.ranges.locks import LockTable
from txndb.txn.locks import reporting

pytestmark = pytest.mark.slow

FREE_ROWS = "SELECT k FROM t WHERE k <= 4 ORDER BY k FOR UPDATE SKIP LOCKED"
SPLIT = "ALTER TABLE t SPLIT AT VALUES (3)"


def add_to(key):
    return f"UPDATE t SET v = v + 1 WHERE k = {key}"


@pytest.fixture
def world():
    made = leased()
    made.at(1, "INSERT INTO t VALUES (2, 20), (3, 30), (4, 40)", POSTGRES_18)
    yield made
    dispose_worlds()


def kill_leader(world):
    world.hosts[0].kill()
    world.at(3, "TABLE t")


def move_lease(world, source=1, target=3, *, hands_over=True):
    store = world.node(source).store
    replica = store.slots[TABLES_RANGE].replica
    if not hands_over:
        world.node(target).store.slots[TABLES_RANGE].replica._receive_handover = lambda message: None

    async def transfer():
        store.handle(TABLES_RANGE, api.TransferLease(key=replica.state.descriptor.start, target=target), None)

    world.run(transfer())
    world.wait(0.1)
    assert world.node(target).store.slots[TABLES_RANGE].replica.leaseholder.may_change()


def free_rows(world):
    return [key for (key,) in world.at(3, FREE_ROWS)]


@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"])
@pytest.mark.parametrize("fault", ["restart", "pause", "isolate"])
def test_open_transaction_keeps_its_locks_and_commits(world, level, fault):
    client = Client(
        world, 2, f"BEGIN ISOLATION LEVEL {level}", add_to(1), "SELECT FROM t WHERE k = 2 FOR SHARE"
    )
    getattr(world, fault)(1)
    assert free_rows(world) == [3, 4]
    assert client.send(add_to(3), "COMMIT", within_s=5) == OK
    assert world.at(3, "SELECT sum(v) FROM t") == [(102,)]


def test_locks_survive_repeated_elections_with_their_modes(world):
    world.at(1, "CREATE TABLE child (k int REFERENCES t)")
    client = Client(world, 2, "BEGIN", "INSERT INTO child VALUES (1)", "SELECT FROM t WHERE k = 2 FOR UPDATE")
    for source, target in ((1, 3), (3, 2), (2, 1)):
        move_lease(world, source, target, hands_over=False)
    Client(world, 3, add_to(1))
    assert Client(world, 3).send("DELETE FROM t WHERE k = 1") == WAITS
    assert Client(world, 1).send("INSERT INTO child VALUES (2)") == WAITS
    client.do("COMMIT")


@pytest.mark.parametrize(
    "delay_us",
    range(0, 9000, 1000),
)
@pytest.mark.parametrize(
    "statements",
    [
        pytest.param([add_to(1), add_to(2)], id="one phase"),
        pytest.param([add_to(1), add_to(4)], id="parallel"),
        pytest.param([add_to(1), add_to(4), "SELECT FROM t WHERE k = 3 FOR SHARE"], id="two phases"),
        pytest.param([add_to(1), "SELECT pg_sleep(6)", add_to(4)], id="successor"),
    ],
)
def test_commit_takes_effect_once_whenever_the_leader_dies(world, statements, delay_us):
    client = Client(world, 2, SPLIT)
    assert client.send("BEGIN", *statements, within_s=7) == OK
    client.send("COMMIT", within_s=0)
    world.loop.run_until_us(world.loop.now_us + delay_us)
    kill_leader(world)
    assert client.outcome(5) == OK, client.error.detail
    assert world.at(3, "SELECT sum(v) FROM t") == [(102,)]


@pytest.mark.parametrize("row_count", [14_000, 40_000], ids=["in pieces", "escalated"])
def test_large_transaction_reclaims_its_locks(world, row_count):
    client = Client(world, 2, "BEGIN")
    assert client.send(f"INSERT INTO t SELECT 7 * generate_series(1, {row_count})", within_s=5) == OK
    kill_leader(world)
    other = Client(world, 3)
    assert other.send(f"INSERT INTO t VALUES ({7 * row_count})") == WAITS
    assert (client.send("COMMIT", within_s=9), other.outcome(5)) == (OK, "23505")


@pytest.mark.parametrize("event", [kill_leader, move_lease, lambda world: world.at(1, SPLIT)])
@pytest.mark.parametrize("later", ["UPDATE t SET v = 0", "LOCK t"])
def test_savepoint_releases_locks_that_have_moved(world, event, later):
    client = Client(world, 2, "BEGIN", "SELECT FROM t WHERE k = 1 FOR SHARE", "SAVEPOINT s", later)
    event(world)
    assert client.send("ROLLBACK TO s", within_s=5) == OK
    assert free_rows(world) == [2, 3, 4]
    client.do("COMMIT")


def test_released_lock_is_not_reported(world):
    client = Client(world, 2, "BEGIN", "SAVEPOINT s", add_to(1), "ROLLBACK TO s")
    kill_leader(world)
    assert free_rows(world) == [1, 2, 3, 4]
    assert client.send(add_to(1), "COMMIT", within_s=5) == OK


def test_grant_that_arrives_after_the_report_is_requested_again(world, monkeypatch):
    client = Client(world, 2, "BEGIN ISOLATION LEVEL SERIALIZABLE", add_to(1))
    calls = world.node(2).calls
    delayed = []
    with monkeypatch.context() as patch:
        patch.setattr(calls, "on_response", delayed.append)
        assert client.send("SELECT v FROM t WHERE k = 2", within_s=0.05) == WAITS
    move_lease(world, hands_over=False)
    Client(world, 3, add_to(2))
    for response in delayed:
        calls.on_response(response)
    assert (client.outcome(0.1), client.rows) == (OK, [(21,)])


def test_wounded_transaction_is_not_reported_although_its_notice_is_lost(world):
    older = Client(world, 3, "BEGIN ISOLATION LEVEL SERIALIZABLE", add_to(4))
    younger = Client(world, 2, "BEGIN", "SELECT FROM t WHERE k = 1 FOR UPDATE")
    world.node(1).wound_notice = lambda entry, why: None
    assert older.send("SELECT FROM t WHERE k = 1 FOR UPDATE", "COMMIT", within_s=3) == OK
    kill_leader(world)
    assert younger.send(add_to(2), "COMMIT", within_s=5) == "40001"


def test_recall_finds_an_attempt_by_an_earlier_id(world):
    Client(world, 2, "BEGIN", add_to(1))
    attempts = world.node(2).transactions
    [attempt] = [attempt for attempt in attempts.values() if attempt.reclaims_locks]
    attempt.other_ids = (b"earlier",)
    reporting.recall(attempts, b"unknown")
    assert attempt.reclaims_locks
    reporting.recall(attempts, b"earlier")
    assert not attempt.reclaims_locks


def test_ranges_leave_epoch_zero_after_an_upgrade():
    with mock.patch.object(
        cluster_node, "FIRST_EPOCHS", NO_EPOCHS
    ):  # Clusters from before version 18 began so.
        world = LeaseWorld(started=1)
    assert NO_EPOCHS in {slot.replica.state.lock_epochs for slot in world.node(1).store.slots.values()}
    world.join(2)
    world.join(3)
    world.wait(15)
    assert all(slot.replica.state.lock_epochs.current for slot in world.node(3).store.slots.values())
    dispose_worlds()


@pytest.mark.quick
def test_merge_and_forced_recovery_revoke_all_tokens():
    right = FIRST_EPOCHS.revoking([9], generation=5)
    token = make_token(3, 7, 1, right.current)
    assert right.may_reclaim(2, token)
    assert not FIRST_EPOCHS.merged_with(right, generation=5).may_reclaim(2, token)
    assert not NO_EPOCHS.may_reclaim(2, token)
    assert not NO_EPOCHS.revoking_all_but((), generation=1_000_000).may_reclaim(2, token)
    assert NO_EPOCHS.merged_with(NO_EPOCHS, generation=5) == NO_EPOCHS


def test_savepoint_keeps_a_shared_lock_that_lies_within_a_run_of_exclusive_ones(world):
    world.at(1, "CREATE TABLE child (k int REFERENCES t)", "INSERT INTO t SELECT generate_series(1000, 1300)")
    client = Client(
        world,
        2,
        "BEGIN",
        "UPDATE t SET v = 0 WHERE k BETWEEN 1100 AND 1200",
        "SELECT FROM t WHERE k = 1150 FOR KEY SHARE",
        "SAVEPOINT s",
        "UPDATE t SET v = 0 WHERE k < 1100 OR k > 1200",
        "ROLLBACK TO s",
    )
    client.do("COMMIT")


def kill(world):
    world.hosts[0].kill()


def test_foreign_key_lock_survives_beside_a_small_prepared_commit(world):
    world.at(
        1,
        SPLIT,
        "CREATE TABLE child (k int REFERENCES t)",
        "INSERT INTO t SELECT generate_series(1030, 1100)",
    )
    child = Client(world, 3, "BEGIN", "INSERT INTO child VALUES (1040)")
    writer = Client(world, 2, "BEGIN", add_to(1), "SELECT FROM t WHERE k = 2 FOR SHARE")
    assert writer.send(*map(add_to, range(1030, 1030 + RUN_MIN)), within_s=2) == OK
    gate = world.hold_requests(2, lambda request: isinstance(request, api.Decide))
    assert writer.send("COMMIT", within_s=0.1) == WAITS
    world.hosts[0].kill()
    world.wait(2.5)
    gate.set()
    assert (writer.outcome(5), child.send("COMMIT", within_s=5)) == (OK, OK), child.error.detail


def test_empty_entry_of_a_predecessor_does_not_end_reclaiming(world):
    client = Client(
        world,
        2,
        SPLIT,
        "ALTER TABLE t SPLIT AT VALUES (2)",
        "BEGIN",
        add_to(1),
        "SELECT FROM t WHERE k = 2 FOR SHARE",
    )
    client.do("SAVEPOINT s", add_to(4), "ROLLBACK TO s")
    world.wait(6)
    gate = world.hold_requests(2, lambda request: isinstance(request, api.Prepare))
    assert client.send("COMMIT", within_s=2.5) == WAITS
    kill_leader(world)
    gate.set()
    assert client.outcome(5) == OK, client.error.detail


def test_large_commit_survives_a_small_prepared_one_between_its_keys(world):
    world.at(1, SPLIT, "CREATE TABLE wide (k int PRIMARY KEY, v text)")
    small = Client(world, 3, "BEGIN", add_to(1), "SELECT FROM t WHERE k = 2 FOR SHARE")
    small.do("INSERT INTO wide VALUES (3)")
    large = Client(
        world, 2, "BEGIN", "INSERT INTO wide SELECT 2 * generate_series(1, 200), repeat('x', 20000)"
    )
    parts = {}

    def is_later_part(request):
        return (
            isinstance(request, api.Prepare)
            and request.staged
            and parts.setdefault(0, request) is not request
        )

    gates = [
        world.hold_requests(3, lambda request: isinstance(request, api.Decide)),
        world.hold_requests(2, is_later_part),
    ]
    assert (small.send("COMMIT"), large.send("COMMIT")) == (WAITS, WAITS)
    world.hosts[0].kill()
    world.wait(2.5)
    for gate in gates:
        gate.set()
    assert (small.outcome(5), large.outcome(5)) == (OK, OK), large.error.detail


def test_recalls_of_many_holders_take_linear_work(world, monkeypatch):
    count = 80
    older = Client(world, 3, "BEGIN ISOLATION LEVEL SERIALIZABLE", add_to(4))
    holders = [Client(world, 2, "BEGIN", "SELECT FROM t WHERE k = 1 FOR SHARE") for _ in range(count)]
    calls = []
    may_take = LockTable.may_take
    monkeypatch.setattr(LockTable, "may_take", lambda *given: calls.append(1) or may_take(*given))
    monkeypatch.setattr(LockTable, "validate", lambda self: None)
    assert older.send(add_to(1), within_s=3) == OK
    call_count = len(calls)
    assert call_count < 20 * len(holders)


@pytest.mark.parametrize("event", [kill, move_lease])
def test_waiter_with_a_long_lock_timeout_survives_a_new_leader(world, event):
    holder = Client(world, 2, "BEGIN", add_to(1), "INSERT INTO t VALUES (9)")
    waiter = Client(world, 3, "SET lock_timeout = '200s'", "BEGIN")
    assert waiter.send("INSERT INTO t VALUES (9)", "COMMIT", within_s=65) == WAITS, waiter.error
    event(world)
    world.wait(3)
    assert (holder.send("ROLLBACK", within_s=5), waiter.outcome(5)) == (OK, OK), waiter.error


@pytest.mark.parametrize("node", [2, 3])
@pytest.mark.parametrize("delay_us", [0, 400])
def test_leader_dies_during_a_split(world, node, delay_us):
    client = Client(world, node, "BEGIN", add_to(1))
    Client(world, 1).send(SPLIT, within_s=0)
    boundaries = world.node(1).store.slots[TABLES_RANGE].replica.leaseholder._boundaries
    while boundaries.pending_split is None:
        world.loop.run_until_us(world.loop.now_us + 50)
    world.loop.run_until_us(world.loop.now_us + delay_us)
    kill(world)
    assert client.send(add_to(4), "COMMIT", within_s=9) == OK, client.error.detail
