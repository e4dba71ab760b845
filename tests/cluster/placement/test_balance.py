"""Rebalancing spreads replicas, leases and load evenly, and then stops moving them (rule G11)."""

from functools import partial
from random import Random

import pytest

from tests.support.cluster.placement_world import ROWS, PlaceWorld
from txndb.cluster.placement.allocator import NodeView, choose_change, choose_leader
from txndb.cluster.placement.load import Level, RangeLoad
from txndb.cluster.policy import Zone
from txndb.ranges import api
from txndb.ranges.lockitems import EXCLUSIVE
from txndb.ranges.meter import Meter


@pytest.mark.slow
def test_rebalancing_evens_out_replicas_and_then_stops():
    world = PlaceWorld(5, 9)  # With the range of system data, there are ten.
    world.until(lambda: [len(node.store.slots) for node in world.running()] == [6] * 5)
    world.wait(20)
    before = world.ranges(), [node.store.flush_loop.elections_won for node in world.running()]
    world.wait(15)
    assert (world.ranges(), [node.store.flush_loop.elections_won for node in world.running()]) == before
    assert set(world.leases()) <= {1, 2, 3}
    world.assert_consistent()


@pytest.mark.slow
def test_ranges_survive_the_loss_of_a_site():
    world = PlaceWorld(5, 2, localities=("site=a", "site=a", "site=a", "site=b", "site=c"))
    world.until(lambda: all(nodes[1:] == [4, 5] for nodes in world.holders()))
    world.assert_consistent()
    for host in world.hosts[:3]:
        host.kill()
    assert world.at(4, "UPDATE t SET v = '' WHERE k IN (1, 99) RETURNING k") == [(1,), (99,)]


@pytest.mark.slow
def test_busy_range_splits_at_its_load_median_and_merges_when_idle(monkeypatch):
    monkeypatch.setattr("txndb.cluster.placement.load_splits.SAMPLING_S", 2.0)
    world, rng = PlaceWorld(range_split_load=50, range_merge_after=2_000_000), Random(1)
    world.until(
        lambda: world.sql(f"SELECT v FROM t WHERE k = {rng.randrange(60, ROWS)}") and world.ranges()[1:],
        1,
        0.001,
    )
    assert 72 < int(world.sql("SHOW RANGES FROM TABLE t")[1][1].rpartition("/")[2]) < 88
    world.until(lambda: len(world.ranges()) == 1)
    world.assert_consistent()


@pytest.mark.parametrize(
    "keys",
    [lambda i: [7], lambda i: [i], lambda i: [i * 37 % 100, i * 91 % 100]],
    ids=["one", "ascending", "pairs"],
)
def test_no_split_key_is_chosen_if_none_would_divide_the_load(keys):
    assert split_key_for(api.SnapshotGet(1, [b"%05d" % key for key in keys(i)]) for i in range(5000)) is None


def split_key_for(requests, **options):
    return next(iter(sampled(requests, **options).cuts()), None)


def sampled(requests, **options):
    meter = Meter(0)
    meter.begin_sampling(**options)
    for request in requests:
        meter.requests += 1
        meter.sample(request)
    return meter


@pytest.mark.parametrize("crossing", [False, True])
def test_load_based_split_is_skipped_if_it_would_force_two_phase_commits(crossing):
    """A busy range is not split if its transactions write on both sides of the candidate split key.

    After a split, those transactions would need two-phase commit. This prevents the split even when most of the range's
    requests are reads.
    """
    rng, requests = Random(1), []
    for _ in range(300):
        keys = [b"%05d" % rng.randrange(1000) for _ in range(12)]
        requests += [api.SnapshotGet(1, [key]) for key in keys]
        requests.append(commit_of(keys[: 1 + crossing]))
    assert (split_key_for(requests) is None) == crossing


def commit_of(keys, is_batch=False):
    return api.OnePhase(None, b"", [], [(key, b"") for key in keys], keys[0], 0, 0, 0, is_batch=is_batch)


def locking_read_of(keys, mode=EXCLUSIVE, **options):
    return api.Get(txn=None, token=b"", keys=keys, mode=mode, **options)


@pytest.mark.parametrize(
    ("request_of", "is_divided"),
    [
        (partial(api.SnapshotGet, 1), True),
        (partial(commit_of, is_batch=True), True),
        (commit_of, False),
        (partial(locking_read_of, wait_policy=api.WaitPolicy.SKIP_LOCKED), True),
        (locking_read_of, False),
    ],
    ids=["reads", "batches", "transactions", "batch-locks", "transaction-locks"],
)
def test_load_based_split_may_divide_statement_batches_if_enabled_but_never_transactions(
    request_of, is_divided
):
    rng = Random(1)
    requests = [request_of([b"%05d" % rng.randrange(1000) for _ in range(6)]) for _ in range(900)]
    assert split_key_for(requests) is None
    cut = split_key_for(requests, divides_batches=True)
    assert b"00400" < cut < b"00600" if is_divided else cut is None


@pytest.mark.parametrize("seed", range(10))
def test_allocator_converges_to_one_replica_per_site(seed):
    rng = Random(seed)
    nodes = [
        NodeView(n, (f"site={n % 3}",), live=True, is_eligible=True) for n in range(1, rng.randint(4, 9))
    ]
    ranges = [
        (rng.sample(nodes, rng.randint(1, len(nodes))), rng.choice((0, 0, 1_000, 30_000, 200_000)))
        for _ in range(20)
    ]

    def step(voters, load):
        """Apply one allocator decision to a range led by its first voter. Return whether anything changed."""
        for node in nodes:
            led = [range_load for holders, range_load in ranges if holders[0] is node]
            node.replicas, node.leases, node.lease_us = (
                sum(node in holders for holders, _ in ranges),
                len(led),
                sum(led),
            )
        level = Level.of([node.lease_us for node in nodes])
        if change := choose_change(voters, [n for n in nodes if n not in voters], Zone(), balance=True):
            voters[:] = [n for n in voters if n.node != change.remove] + [
                n for n in nodes if n.node == change.add
            ]
        elif successor := choose_leader(
            voters[0], voters[1:], Zone(), RangeLoad(load, leases=level), balance=True
        ):
            voters.sort(key=lambda node: node is not successor)
        return bool(change or successor)

    assert any(not sum(step(*one) for one in ranges) for _ in range(30))
    assert all(len({node.locality for node in voters}) == len(voters) == 3 for voters, _ in ranges)


def test_busy_node_transfers_a_range_lease_away_even_when_lease_counts_are_equal():
    busy, idle = (
        NodeView(n, live=True, is_eligible=True, leases=2, lease_us=us) for n, us in ((1, 200_000), (2, 0))
    )
    loads = (RangeLoad(us, leases=Level(100_000)) for us in (0, 100_000, 200_000))
    assert [choose_leader(busy, [idle], Zone(), load, balance=True) for load in loads] == [None, idle, None]


def test_evenly_loaded_range_is_divided_into_many_pieces_at_once():
    rng = Random(1)
    meter = sampled(commit_of([b"%05d" % rng.randrange(9000)]) for _ in range(2000))
    assert [round(int(cut), -3) for cut in meter.cuts(9)] == list(range(1000, 9000, 1000))
