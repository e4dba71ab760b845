"""A transaction's advisory lock needs no write, and is never lost silently (rule K17). Node 1 leads at first."""

from random import Random

import pytest

from tests.support.cluster.clients import OK, POSTGRES_18, WAITS, Client
from tests.support.cluster.lease_world import dispose_worlds, leased
from txndb.ranges import api
from txndb.releases.versions import BINARY_VERSION, Since
from txndb.txn.routing import Sender

pytestmark = pytest.mark.slow

LOCK = "SELECT pg_advisory_xact_lock(1)"
SHARE = "SELECT pg_advisory_xact_lock_shared(1)"
TRY = "SELECT pg_try_advisory_xact_lock(1)"
WRITE = "UPDATE t SET v = v + 1 WHERE k = 1"
MANY = "SELECT count(pg_advisory_xact_lock(id)) FROM generate_series(1, 50) id"
EACH = "SELECT id, pg_advisory_xact_lock(id) FROM generate_series(1, 50) id"
HELD = "SELECT objid, mode, granted, pid FROM pg_locks WHERE locktype = 'advisory' ORDER BY 1, 2, 3, 4"
LEVELS = ("READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE")
ENDINGS = [
    *((f"BEGIN ISOLATION LEVEL {level}", last) for level in LEVELS for last in (WRITE, "TABLE t")),
    ("BEGIN READ ONLY", "TABLE t"),
    ("BEGIN", "ROLLBACK TO early"),
]


@pytest.fixture
def world():
    made = leased()
    made.at(1, POSTGRES_18)
    yield made
    dispose_worlds()


@pytest.fixture
def requests(monkeypatch):
    """The requests that are sent for advisory locks."""
    send = Sender.send
    sent = []

    async def recording_send(self, key, request, *arguments, **options):
        if b"advisory" in key:
            sent.append(request)
        return await send(self, key, request, *arguments, **options)

    monkeypatch.setattr(Sender, "send", recording_send)
    return sent


def hold_one_lock_each(world):
    return [
        Client(world, 2, begin, "SAVEPOINT early", f"SELECT pg_advisory_xact_lock({key})")
        for key, (begin, _) in enumerate(ENDINGS)
    ]


def free_count(world):
    keys = f"generate_series(0, {len(ENDINGS) - 1})"
    return world.at(3, f"SELECT count(*) FROM {keys} id WHERE pg_try_advisory_xact_lock(id)")[0][0]


@pytest.mark.parametrize("statement", [LOCK, MANY, EACH])
def test_free_locks_take_three_requests_and_no_write(world, requests, statement):
    Client(world, 2, statement)
    assert list(map(type, requests)) == [api.LockVacant, api.Validate, api.Release]


def test_locks_outlive_their_leader_in_every_kind_of_transaction(world):
    holders = hold_one_lock_each(world)
    world.hosts[0].kill()
    assert free_count(world) == 0
    for key, (holder, (_, last)) in enumerate(zip(holders, ENDINGS, strict=True)):
        statement = f"INSERT INTO t VALUES ({10 + key}, 0)" if last == WRITE else last
        assert holder.send(statement, "COMMIT", within_s=5) == OK
    assert free_count(world) == len(ENDINGS)


def test_no_kind_of_transaction_commits_after_losing_a_lock(world):
    holders = hold_one_lock_each(world)
    query = Client(world, 2)
    assert query.send("SELECT pg_advisory_xact_lock(100), pg_sleep(15)") == WAITS
    world.forbid_reclaim()
    world.hosts[0].kill()
    assert free_count(world) == len(ENDINGS)
    for holder, (_, last) in zip(holders, ENDINGS, strict=True):
        assert holder.send(last, "COMMIT", within_s=5) == "40001"
        holder.do("ROLLBACK")
    assert world.at(3, "SELECT v FROM t") == [(10,)]
    assert query.outcome(within_s=15) == WAITS  # The server runs the statement again.


def test_lock_that_is_lost_after_the_prepare_aborts_the_commit(world):
    holder = Client(world, 2, "BEGIN ISOLATION LEVEL READ COMMITTED", LOCK, WRITE)
    gate = world.hold_requests(2, lambda request: isinstance(request, api.Validate))
    assert holder.send("COMMIT") == WAITS
    world.forbid_reclaim()
    world.restart(1)
    assert world.at(3, TRY) == [(True,)]
    gate.set()
    assert holder.outcome(within_s=5) == "40001"
    assert world.at(3, "SELECT v FROM t") == [(10,)]


def test_lost_lock_does_not_become_a_lock_of_the_session(world):
    holder = Client(world, 2, "BEGIN", LOCK)
    world.forbid_reclaim()
    world.restart(1)
    assert Client(world, 3).send("BEGIN", LOCK, within_s=5) == OK
    assert holder.send("SELECT pg_advisory_lock(1)", within_s=5) == "40001"


def test_older_waiter_does_not_wound_the_holder_and_wakes_at_its_commit(world):
    waiter = Client(world, 3, "BEGIN ISOLATION LEVEL SERIALIZABLE", "INSERT INTO t VALUES (2, 0)")
    holder = Client(world, 2, "BEGIN ISOLATION LEVEL SERIALIZABLE", LOCK, WRITE)
    assert waiter.send(LOCK, within_s=5.3) == WAITS
    holder.do("COMMIT")
    assert waiter.outcome(within_s=0.1) == OK


def test_shared_request_and_upgrade_pass_a_waiter(world):
    holder = Client(world, 2, "BEGIN", SHARE)
    waiter = Client(world, 3)
    assert waiter.send(LOCK) == WAITS
    Client(world, 1, SHARE)
    assert holder.do(TRY) == [(True,)]
    holder.do("COMMIT")
    assert waiter.outcome() == OK


def test_deadlock_of_locks_in_memory_fails_one_waiter(world):
    first = Client(world, 2, "BEGIN", LOCK)
    second = Client(world, 3, "BEGIN", "SELECT pg_advisory_xact_lock(2)")
    assert first.send("SELECT pg_advisory_xact_lock(2)") == WAITS
    assert second.send(LOCK, within_s=4) == "40P01"
    second.do("ROLLBACK")
    assert first.outcome() == OK


def test_statement_that_waits_for_one_of_many_locks_holds_only_the_earlier_ones(world):
    holder = Client(world, 3, "BEGIN", "SELECT pg_advisory_xact_lock(3)")
    taker = Client(world, 2, "BEGIN")
    assert taker.send(MANY) == WAITS
    assert [key for key, _, granted, pid in world.at(1, HELD) if granted and pid == taker.pid] == [1, 2]
    holder.do("SELECT pg_advisory_xact_lock(4)", "COMMIT")
    assert taker.outcome(within_s=2) == OK
    assert len(world.at(1, HELD)) == 50


def test_rows_that_are_not_fetched_take_no_locks(world):
    client = Client(world, 2, "BEGIN", f"{EACH} LIMIT 2", f"DECLARE c CURSOR FOR {EACH}", "FETCH 3 FROM c")
    assert len(world.at(1, HELD)) == 3
    session = client.connection._session
    world.run(session.prepare("", EACH))
    session.bind("", "")
    world.run(session.run_portal("", max_rows=4))
    assert len(world.at(1, HELD)) == 4


@pytest.mark.quick
def test_delayed_duplicate_does_not_take_a_released_lock_again(world, requests):
    Client(world, 2, "BEGIN", "SAVEPOINT early", LOCK, "ROLLBACK TO early")
    sender = world.node(2).sender
    world.run(sender.send(requests[0].keys[0], requests[0], sender.deadline_us()))
    assert world.at(3, TRY) == [(True,)]


def test_previous_cluster_version_stores_every_lock(requests):
    Client(leased(binary_version=Since.ADVISORY_LOCKS_IN_MEMORY - 1), 2, MANY)
    assert requests and api.LockVacant not in map(type, requests)
    dispose_worlds()


def random_statement(rng):
    key = rng.randrange(3)
    mode = rng.choice(("", "_shared"))
    function = f"pg_{rng.choice(('', 'try_'))}advisory_xact_lock{mode}"
    return rng.choice(
        [
            *[f"SELECT {function}({key})"] * 4,
            f"SELECT array_agg({function}(id)::text) FROM unnest(ARRAY[{key}, NULL, {rng.randrange(4)}, {key}]) id",
            f"SELECT {function.replace('_xact', '')}({key})",
            f"SELECT pg_advisory_unlock{mode}({key})",
            "SELECT pg_advisory_unlock_all()",
            "SAVEPOINT point",
            "ROLLBACK TO point",
            "COMMIT AND CHAIN",
        ]
    )


def transcript(seed, version):
    world = leased(binary_version=version)
    rng = Random(seed)
    begins = ("BEGIN", "BEGIN ISOLATION LEVEL READ COMMITTED", "BEGIN READ ONLY")
    clients = [
        Client(world, node, "SET lock_timeout = 40", begin, "SAVEPOINT point")
        for node, begin in enumerate(begins, 1)
    ]
    steps = []
    for _ in range(120):
        client = rng.choice(clients)
        statement = random_statement(rng)
        steps.append((statement, client.send(statement), client.rows))
        if client.error and client.send("ROLLBACK TO point") != OK:
            client.do("ROLLBACK AND CHAIN", "SAVEPOINT point")
        if rng.random() < 0.2:
            steps.append([lock[:3] for lock in world.at(1, HELD)])
    dispose_worlds()
    return steps


@pytest.mark.parametrize("seed", [1])
def test_locks_in_memory_behave_as_stored_ones(seed):
    assert transcript(seed, BINARY_VERSION) == transcript(seed, Since.ADVISORY_LOCKS_IN_MEMORY - 1)


def test_split_between_a_row_and_its_existence_key_hides_no_lock(world, requests):
    holder = Client(world, 2, "BEGIN", LOCK)
    world.run(world.node(1).split_queue.split(requests[0].keys[0]))
    assert world.at(3, TRY) == [(False,)]
    assert holder.send("COMMIT") == OK
    tries = [world.start(world.connect(node).execute("SELECT pg_try_advisory_lock(1)")) for node in (1, 2, 3)]
    assert sorted(world.finish(one).rows for one in tries) == [[(False,)], [(False,)], [(True,)]]
