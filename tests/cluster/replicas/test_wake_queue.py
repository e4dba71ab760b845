"""Ranges wake a few at a time (rule Z1), and periodic work visits only some of them."""

from itertools import combinations

import pytest

from tests.support.cluster.duties import without_garbage_collection
from tests.support.cluster.placement_world import PlaceWorld
from txndb.cluster import descriptor_exchange
from txndb.cluster.placement.inventory import collect_inventories
from txndb.cluster.placement.tally import Tally
from txndb.cluster.replicas.store import active_ranges, wake_queue
from txndb.cluster.wire.messages import Descriptors
from txndb.raft.types import Role
from txndb.ranges import api

pytestmark = pytest.mark.slow

RANGE_COUNT = 60
PLACES = 4


@pytest.fixture
def world(monkeypatch):
    """Three idle nodes, of which the first leads all ranges, and has far more than its queue has places."""
    for name in ("PLACES_FIRST", "PLACES_MAX", "URGENT_PLACES_MIN"):
        monkeypatch.setattr(wake_queue, name, PLACES)
    monkeypatch.setattr(active_ranges, "BATCH_SIZE", 10)
    without_garbage_collection(monkeypatch)
    world = PlaceWorld(3, RANGE_COUNT, rebalance=False, node_dead_after=300_000_000)
    world.wait(8)
    assert lease_count(world, 1) > RANGE_COUNT
    return world


def replicas(world, number):
    return [slot.replica for slot in world.node(number).store.slots.values()]


def lease_count(world, *numbers):
    return sum(replica.is_serving for number in numbers for replica in replicas(world, number))


def most_awake(world, numbers, seconds):
    """Let time pass, and return the most replicas that were awake on one of the nodes at a time."""
    counts = []
    for _ in range(round(seconds / 0.02)):
        world.wait(0.02)
        counts += [
            sum(not replica.raft.quiesced for replica in replicas(world, number)) for number in numbers
        ]
    return max(counts)


def test_z1_failover_and_restart_reach_every_range_a_few_at_a_time(world):
    world.hosts[0].kill()
    assert most_awake(world, (2, 3), 6) < RANGE_COUNT // 2
    assert lease_count(world, 2, 3) == len(replicas(world, 2))
    world.at(2, "UPDATE t SET v = 'new'")
    world.wait(3)
    world.restart(1)
    assert most_awake(world, (1, 2, 3), 6) < RANGE_COUNT // 2
    assert all(replica.raft.quiesced and replica.leader for replica in replicas(world, 1))
    assert not any(world.node(number).store.resources.leases_lost for number in (2, 3))
    world.assert_consistent()


def test_z1_needed_range_does_not_wait_for_the_others(world, monkeypatch):
    monkeypatch.setattr(wake_queue, "EXAMINED_MAX", 0)
    world.hosts[0].kill()
    assert len(world.at(2, "SELECT v FROM t ORDER BY k DESC LIMIT 1")) == 1
    assert lease_count(world, 2, 3) < RANGE_COUNT // 2


def test_z1_ranges_without_a_quorum_rest_between_their_turns_and_recover(world):
    world.hosts[0].kill()
    world.hosts[1].kill()
    assert most_awake(world, (3,), 10) < RANGE_COUNT // 2
    world.restart(2)
    world.until(lambda: lease_count(world, 2, 3) == len(replicas(world, 3)), 15)


def test_z1_needed_ranges_without_a_quorum_do_not_keep_the_others_from_their_turns(world):
    world.hosts[0].kill()
    world.hosts[1].kill()
    store = world.node(3).store
    needed = list(store.slots.values())[: RANGE_COUNT // 2]
    for _ in range(400):
        for slot in needed:
            store.handle(slot.replica.range_id, api.Describe(slot.replica.state.descriptor.start), None)
        world.wait(0.1)
    assert all(replica.raft.failed_elections for replica in replicas(world, 3))


def test_z1_election_timeout_doubles_after_failures_up_to_a_limit(world):
    world.hosts[0].kill()
    world.hosts[1].kill()
    raft = world.node(3).store.slots[1].replica.raft
    world.wait(30)
    assert raft.role is not Role.LEADER
    assert 30 // 4 <= raft.failed_elections <= 3 + 30 // 2


def test_stopping_node_transfers_all_its_leases_a_few_at_a_time(world, monkeypatch):
    monkeypatch.setattr(active_ranges, "TRANSFERS_MAX", PLACES)
    node = world.node(1)
    shedding = world.hosts[0].incarnation.spawn(node.shed_leases())
    transferring = []
    while not shedding.done():
        world.wait(0.001)
        transferring.append(sum(replica.raft.is_transferring for replica in replicas(world, 1)))
    assert 0 < max(transferring) <= PLACES
    assert lease_count(world, 1) == 0


def test_round_visits_few_idle_ranges_but_every_one_with_locks(world):
    active = world.node(1).store.active
    assert len(active.slots()) < RANGE_COUNT // 3
    session = world.connect(2)
    world.execute(session, "BEGIN", "SELECT FROM t ORDER BY k DESC LIMIT 1 FOR UPDATE")
    world.wait(4)
    locked = [replica for replica in replicas(world, 1) if replica.leaseholder.locks.entries]
    assert locked and all(replica.raft.quiesced and replica in active.leaders() for replica in locked)
    world.hosts[1].kill()
    world.until(lambda: not any(replica.leaseholder.locks.entries for replica in locked), 10)


def test_running_totals_equal_a_full_count_after_splits_and_a_failover(world, monkeypatch):
    world.sql("ALTER TABLE t SPLIT AT VALUES (-5), (-6), (-7)")
    world.hosts[0].kill()
    world.wait(10)
    store = world.node(2).store
    running = world.node(2).placement.store_pool.tally.update(store)
    monkeypatch.setattr(active_ranges, "BATCH_SIZE", 1_000)
    full = Tally().update(store)
    assert running[:4] == full[:4] and running.size_bytes == full.size_bytes
    assert (running.replicas, running.serving) == (len(store.slots), lease_count(world, 2))


def test_index_finds_the_replicas_of_any_span(world):
    store = world.node(2).store
    descriptors = sorted(store.descriptors(), key=lambda descriptor: descriptor.start)
    keys = [key for descriptor in descriptors[:6] for key in (descriptor.start, descriptor.start + b"\0")]
    for start, end in combinations(keys, 2):
        expected = [one.range_id for one in descriptors if one.start < end and start < one.end]
        assert [slot.replica.range_id for slot in store.table.overlapping(start, end)] == expected
        around = [state.descriptor for state in store.table.states_around(start)]
        assert around[0].contains(start) and sorted(around, key=lambda one: one.start) == descriptors


def test_descriptors_travel_in_pages_and_a_question_gets_only_one(world, monkeypatch):
    monkeypatch.setattr(descriptor_exchange, "PAGE_SIZE", 10)
    node = world.node(1)
    descriptors = sorted(node.store.descriptors(), key=lambda descriptor: descriptor.start)
    pages = []
    send = node.send

    def record(peer, item):
        if isinstance(item, Descriptors):
            pages.append(item.descriptors)
        send(peer, item)

    monkeypatch.setattr(node, "send", record)
    world.run(call(world.node(2).ask_descriptors, [descriptors[20].start + b"\0", descriptors[-2].start]))
    world.wait(1)
    assert pages == [descriptors[20:25] + descriptors[-2:] + descriptors[:3]]

    pages.clear()
    world.run(call(node.descriptor_exchange.send_all, world.node(2).node))
    world.wait(1)
    assert max(map(len, pages)) == 10
    assert [descriptor for page in pages for descriptor in page] == descriptors


def test_inventory_of_a_span_has_only_its_replicas(world):
    wanted = world.ranges()[5:8]
    inventories = world.run(collect_inventories(world.node(2), [(wanted[0].start, wanted[-1].end)]))
    assert [[report.descriptor for report in one.held] for one in inventories] == [wanted] * 3


@pytest.mark.quick
def test_round_of_garbage_collection_takes_the_visited_ranges_and_so_reaches_all(world):
    garbage = world.node(1).background_tasks.garbage
    assert len(garbage._take_visited_leaders()) == lease_count(world, 1)
    world.wait(1)
    assert 0 < len(garbage._take_visited_leaders()) < RANGE_COUNT // 2


async def call(function, *arguments):
    function(*arguments)
