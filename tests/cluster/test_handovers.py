"""A lease transfer passes on a lock table of any size, also during a large commit (rule L4)."""

from __future__ import annotations

import asyncio
import itertools

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.cluster.locks.handovers import Handovers
from txndb.cluster.policy import Policy
from txndb.encoding.keys import TABLES
from txndb.exceptions import RetryError, UnavailableError
from txndb.ranges import api, handover
from txndb.ranges.replica import Replica
from txndb.sim.machine.network import NetworkOptions
from txndb.txn.commit import write_set

pytestmark = pytest.mark.slow

ROWS = 120
GATEWAY = 3


@pytest.fixture(autouse=True)
def small_pieces(monkeypatch):
    """Let every table with more than a few locks count as large."""
    monkeypatch.setattr(handover, "HANDOVER_BYTES_MAX", 300)


def _world(**options):
    world = LeaseWorld(**options)
    world.at(
        1,
        "CREATE TABLE t (k int PRIMARY KEY, v int)",
        f"INSERT INTO t SELECT generate_series(0, {ROWS - 1}), 0",
    )
    return world


def _leaders(world: LeaseWorld) -> list[tuple[int, Replica]]:
    return [
        (host.machine, replica)
        for host in world.hosts
        if host.ready
        for replica in world.node(host.machine).store.leaders()
        if replica.state.descriptor.end > TABLES
    ]


async def _transfer(world: LeaseWorld) -> None:
    """Start to move each lease of a table's range to the next node."""
    for number, replica in _leaders(world):
        request = api.TransferLease(replica.state.descriptor.start, number % 3 + 1)
        try:
            world.node(number).store.handle(replica.range_id, request, None)
        except UnavailableError:
            continue  # It is being transferred already.


def _open_transactions(world: LeaseWorld):
    """Start a transaction with one lock, one with many row locks, and one with a span lock."""
    statements = (
        "BEGIN ISOLATION LEVEL READ COMMITTED; UPDATE t SET v = 1 WHERE k = 0",
        "BEGIN ISOLATION LEVEL READ COMMITTED; UPDATE t SET v = 1 WHERE k < 100 AND k % 2 = 1",
        "BEGIN; UPDATE t SET v = 1 WHERE k >= 110",
    )
    sessions = [world.connect(GATEWAY) for _ in statements]
    for session, statement in zip(sessions, statements, strict=True):
        world.execute(session, *statement.split("; "))
    assert [number for number, _ in _leaders(world)] == [1]
    return sessions


@pytest.mark.parametrize("stops", [False, True], ids=["transfer", "graceful stop"])
def test_L4_large_lock_table_is_handed_over_in_pieces(stops):
    world = _world()
    sessions = _open_transactions(world)
    if stops:
        world.run(world.connect(1).run(lambda _: world.node(1).drain()))
        world.hosts[0].kill()
    else:
        world.run(_transfer(world))
    world.wait(1.0)
    assert [number for number, _ in _leaders(world)] != [1]
    assert world.at(2, "SELECT count(*) FROM (SELECT FROM t FOR UPDATE SKIP LOCKED) free") == [(ROWS - 61,)]
    for session in sessions:
        world.execute(session, "COMMIT")
    assert world.at(2, "SELECT sum(v) FROM t") == [(61,)]
    assert not any(world.node(number).handovers.are_pending for number in (2, 3))


@pytest.mark.quick
def test_L4_new_leader_uses_no_lock_of_a_table_that_it_cannot_fetch_completely(monkeypatch):
    answer = Handovers._answer

    async def lose_third(self, request):
        return None if request.number == 2 else await answer(self, request)

    monkeypatch.setattr(Handovers, "_answer", lose_third)
    world = _world()
    sessions = _open_transactions(world)
    world.forbid_reclaim()
    world.run(_transfer(world))
    world.wait(1.0)
    for session in sessions:
        with pytest.raises(RetryError):
            world.execute(session, "COMMIT")
    assert world.at(2, "UPDATE t SET v = v + 2", "SELECT sum(v) FROM t") == [(2 * ROWS,)]


@pytest.mark.parametrize("level", ["SERIALIZABLE", "READ COMMITTED"])
@pytest.mark.parametrize("escalates", [False, True], ids=["row locks", "escalated"])
def test_L4_large_commit_survives_lease_transfers_at_every_stage(level, escalates, monkeypatch):
    world = _world()
    world.at(1, "CREATE INDEX ON t (v)", f"ALTER TABLE t SPLIT AT VALUES ({ROWS // 2})")
    monkeypatch.setattr(write_set, "SMALL_KEYS_MAX", 10)
    monkeypatch.setattr(write_set, "ENTRY_WRITES_MAX", 10)
    if escalates:
        world.node(GATEWAY).memory.write_buffer_bytes = 4000
    session = world.connect(GATEWAY)
    world.execute(session, f"BEGIN ISOLATION LEVEL {level}", "UPDATE t SET v = k + 1 WHERE k % 7 > 0")
    _, first = _leaders(world)[0]
    first_term = first.raft.term

    def serving_count():
        return sum(replica.leaseholder.may_change() for _, replica in _leaders(world))

    async def commit_during_transfers():
        committing = asyncio.ensure_future(session.execute("COMMIT"))
        served_ms = 0
        while not committing.done():
            await asyncio.sleep(0.001)
            served_ms = served_ms + 1 if serving_count() == range_count else 0
            if served_ms >= 5:  # That is time for a request or two.
                served_ms = 0
                await _transfer(world)
        await committing

    range_count = len(_leaders(world))
    world.run(commit_during_transfers())
    assert world.node(1).store.slots[first.range_id].replica.raft.term > first_term + 3
    expected = [(sum(k + 1 for k in range(ROWS) if k % 7),)]
    assert world.at(1, "SELECT sum(v) FROM t") == world.at(2, "SELECT sum(v) FROM t WHERE v > 0") == expected


def test_C1_commits_survive_a_change_of_replicas_that_removes_the_leader():
    """The lease is transferred when the joint configuration applies, and so before the commits behind it."""
    localities = [f"region={region},zone={zone}" for region in "ab" for zone in "xyz"]
    network = NetworkOptions(latency_mean_us=10_000)
    world = _world(started=6, machines=6, policy=Policy(), localities=localities, network=network)
    keys = itertools.count(ROWS)

    def leading_regions():
        return {"ab"[number > 3] for number, replica in _leaders(world) if replica.range_id == 3}

    async def insert_until_led_from(region, session):
        while leading_regions() != {region}:
            for sql in ("BEGIN", f"INSERT INTO t VALUES ({next(keys)}, 0)", "COMMIT"):
                await session.execute(sql)

    sessions = [world.connect(number) for number in range(1, 7) for _ in range(2)]
    for region in "bab":
        world.at(1, f"ALTER TABLE t CONFIGURE ZONE USING constraints = '[+region={region}]'")
        clients = [world.start(insert_until_led_from(region, session)) for session in sessions]
        for client in clients:
            world.finish(client)
    assert world.at(1, "SELECT count(*) FROM t") == [(next(keys),)]


@pytest.mark.parametrize("target", [2, 3])
@pytest.mark.parametrize("change", ["SPLIT AT VALUES (110)", "UNSPLIT AT VALUES (50)"])
def test_L4_transfer_while_the_descriptor_changes_loses_no_lock(change, target):
    world = _world(network=NetworkOptions(latency_mean_us=5_000))
    world.at(1, "ALTER TABLE t SPLIT AT VALUES (50)")
    world.wait(1)
    holder, admin = world.connect(1), world.connect(1)
    world.execute(holder, "BEGIN", "UPDATE t SET v = 1 WHERE k = 90")
    number, replica = max(_leaders(world), key=lambda leader: leader[1].state.descriptor.start)
    last_index = replica.raft.last_index

    async def commit_behind_change():
        changing = asyncio.ensure_future(admin.execute(f"ALTER TABLE t {change}"))
        while replica.raft.last_index == last_index:  # noqa: ASYNC110 - the time is virtual
            await asyncio.sleep(0.0001)
        committing = asyncio.ensure_future(holder.execute("COMMIT"))
        await asyncio.sleep(0.0001)
        request = api.TransferLease(replica.state.descriptor.start, target)
        world.node(number).store.handle(replica.range_id, request, None)
        await asyncio.gather(changing, committing)

    world.run(commit_behind_change())
    assert world.at(1, "SELECT sum(v) FROM t") == [(1,)]
