"""The lists of unhealthy ranges follow the changes of the cache."""

from random import Random

from txndb.cluster.policy import Policy
from txndb.cluster.range_health import Circumstances, RangeHealth
from txndb.ranges.descriptor import RangeDescriptor, make_replica_id
from txndb.txn.routing import RangeCache

NODES = range(1, 6)


def random_descriptor(rng, generation):
    """Return a range that may split, merge or move others."""
    start = rng.randrange(30)
    replicas = tuple(make_replica_id(node, node) for node in rng.sample(NODES, rng.randint(1, 3)))
    return RangeDescriptor(
        start + 1, bytes([start]), bytes([start + rng.randint(1, 4)]), replicas, generation, 6
    )


def summary(health):
    counts = [health.count_on({node, 1}) for node in NODES]
    return dict(health.without_quorum), dict(health.under_replicated), counts, len(health)


def test_updates_give_the_result_of_judging_all_ranges_anew():
    rng = Random(1)
    cache = RangeCache()
    health = RangeHealth(cache)
    is_mixed = False
    for step in range(300):
        if step % 20 == 0:
            circumstances = Circumstances(set(rng.sample(NODES, 4)), {rng.choice(NODES)}, Policy(), 5)
        for _ in range(rng.randrange(4)):
            cache.insert(random_descriptor(rng, step))
        health.update(circumstances)

        copy = RangeCache()
        for descriptor in cache.descriptors():
            copy.insert(descriptor)
        anew = RangeHealth(copy)
        anew.update(circumstances)
        assert summary(health) == summary(anew)
        is_mixed |= 0 < len(health.without_quorum) < len(health.under_replicated) < len(health)
    assert is_mixed
