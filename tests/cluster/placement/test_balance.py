"""Replicas, leases and load spread, and then stay (G11)."""

from functools import partial
from random import Random

import pytest

from tests.support.cluster.placement_world import ROWS, PlaceWorld
from txndb.cluster.placement.allocator import NodeView, choose_change, choose_leader
from txndb.cluster.policy import Zone
from txndb.ranges import api
from txndb.ranges.meter import Meter


def test_new_nodes_get_their_share_and_then_nothing_moves():
    world = PlaceWorld(5, 10)
    world.until(lambda: [len(node.store.slots) for node in world.running()] == [6] * 5)
    world.wait(20)
    before = world.ranges(), [node.store.elections_won for node in world.running()]
    world.wait(15)
    assert (world.ranges(), [node.store.elections_won for node in world.running()]) == before
    assert set(world.leases()) <= {1, 2, 3}
    world.must_be_sound()


def test_a_range_outlives_a_site():
    world = PlaceWorld(5, 2, localities=("site=a", "site=a", "site=a", "site=b", "site=c"))
    world.until(lambda: all(nodes[1:] == [4, 5] for nodes in world.holders()))
    world.must_be_sound()
    for host in world.hosts[:3]:
        host.kill()
    assert world.at(4, "UPDATE t SET v = '' WHERE k IN (1, 99) RETURNING k") == [(1,), (99,)]


def test_a_busy_range_splits_where_its_load_halves_and_merges_when_it_is_over(monkeypatch):
    monkeypatch.setattr("txndb.cluster.placement.load_splits.SAMPLING_S", 2.0)
    world, rng = PlaceWorld(range_split_load=50, range_merge_after=2_000_000), Random(1)
    world.until(
        lambda: world.sql(f"SELECT v FROM t WHERE k = {rng.randrange(60, ROWS)}") and world.ranges()[1:],
        1,
        0.001,
    )
    assert 72 < int(world.sql("SHOW RANGES FROM TABLE t")[1][1].rpartition("/")[2]) < 88
    world.until(lambda: len(world.ranges()) == 1)
    world.must_be_sound()


@pytest.mark.parametrize(
    "keys",
    [lambda i: [7], lambda i: [i], lambda i: [i * 37 % 100, i * 91 % 100]],
    ids=["one", "ascending", "pairs"],
)
def test_load_that_no_cut_halves(keys):
    assert cut_of(api.SnapshotGet(1, [b"%05d" % key for key in keys(i)]) for i in range(5000)) is None


def cut_of(requests, **options):
    meter = Meter(0)
    meter.begin_sampling(**options)
    for request in requests:
        meter.requests += 1
        meter.sample(request)
    return meter.cut()


@pytest.mark.parametrize("crossing", [False, True])
def test_a_split_does_not_make_commits_take_two_phases(crossing):
    """The commits are few among the requests, but each transaction has one."""
    rng, requests = Random(1), []
    for _ in range(300):
        keys = [b"%05d" % rng.randrange(1000) for _ in range(12)]
        requests += [api.SnapshotGet(1, [key]) for key in keys]
        requests.append(commit_of(keys[: 1 + crossing]))
    assert (cut_of(requests) is None) == crossing


def commit_of(keys, is_batch=False):
    return api.OnePhase(None, b"", [], [(key, b"") for key in keys], keys[0], 0, 0, 0, is_batch=is_batch)


@pytest.mark.parametrize(
    ("request_of", "is_divided"),
    [(partial(api.SnapshotGet, 1), True), (partial(commit_of, is_batch=True), True), (commit_of, False)],
    ids=["reads", "batches", "transactions"],
)
def test_batches_are_divided_only_where_other_nodes_can_take_them(request_of, is_divided):
    rng = Random(1)
    requests = [request_of([b"%05d" % rng.randrange(1000) for _ in range(6)]) for _ in range(900)]
    assert cut_of(requests) is None
    cut = cut_of(requests, divides_batches=True)
    assert b"00400" < cut < b"00600" if is_divided else cut is None


@pytest.mark.parametrize("seed", range(10))
def test_choices_come_to_an_end(seed):
    rng = Random(seed)
    nodes = [
        NodeView(n, (f"site={n % 3}",), live=True, is_eligible=True) for n in range(1, rng.randint(4, 9))
    ]
    ranges = [
        (rng.sample(nodes, rng.randint(1, len(nodes))), rng.choice((0, 0, 10, 300, 2000))) for _ in range(20)
    ]

    def step(voters, load):
        """The first voter leads."""
        for node in nodes:
            led = [its for holders, its in ranges if holders[0] is node]
            node.replicas, node.leases, node.load = (
                sum(node in holders for holders, _ in ranges),
                len(led),
                sum(led),
            )
        if change := choose_change(voters, [n for n in nodes if n not in voters], Zone(), balance=True):
            voters[:] = [n for n in voters if n.node != change.remove] + [
                n for n in nodes if n.node == change.add
            ]
        elif successor := choose_leader(voters[0], voters[1:], Zone(), load, balance=True):
            voters.sort(key=lambda node: node is not successor)
        return bool(change or successor)

    assert any(not sum(step(*one) for one in ranges) for _ in range(30))
    assert all(len({node.locality for node in voters}) == len(voters) == 3 for voters, _ in ranges)


def test_a_busy_node_sheds_a_lease_though_counts_are_even():
    busy, idle = (
        NodeView(n, live=True, is_eligible=True, leases=2, load=load) for n, load in ((1, 2000), (2, 0))
    )
    assert [choose_leader(busy, [idle], Zone(), load, balance=True) for load in (0, 1000, 2000)] == [
        None,
        idle,
        None,
    ]
