"""Tests of how many cross-region round trips statements need, measured in virtual time, and of surviving a region
outage.
"""

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from tests.support.waiting import do_nothing
from txndb.resources.limits import CATALOG_LEASE_US
from txndb.sim.machine.network import NetworkOptions

ONE_WAY_US = ((0, 30_000, 40_000), (30_000, 0, 65_000), (40_000, 65_000, 0))
"""The one-way latency between each pair of the three regions, in microseconds.

For example, a round trip between node 1 (the catalog's leaseholder) and node 3 (the table's leaseholder) takes 80 ms.
"""
LOCAL_MS = 9
"""An upper bound on the time that a statement spends on disk writes and on network hops within a region."""
UPDATE = "UPDATE t SET v = v + 1 WHERE k = 1"
FOLLOWER = "SELECT v FROM t AS OF SYSTEM TIME follower_read_timestamp() WHERE k = 1"


@pytest.fixture(autouse=True)
def as_in_production(monkeypatch):
    monkeypatch.setattr("tests.support.cluster.lease_world.LEASE_US", CATALOG_LEASE_US)
    monkeypatch.setattr("txndb.cluster.housekeeping.garbage.GarbageCollector._collect_versions", do_nothing)


def multi_region_cluster(nodes=3):
    world = LeaseWorld(started=nodes, machines=nodes, network=NetworkOptions(regions_us=ONE_WAY_US))
    world.at(
        1,
        "ALTER RANGE default CONFIGURE ZONE USING lease_preferences = '[[+region=r0]]'",
        "CREATE TABLE t (k int PRIMARY KEY, v int, u int UNIQUE)",
        "INSERT INTO t VALUES (1, 0)",
        "ALTER TABLE t CONFIGURE ZONE USING lease_preferences = '[[+region=r2]]'",
    )
    world.wait(8)
    return world


def cross_region_ms(world, session, *statements):
    """Run the statements, and return the simulated milliseconds that they spent on round trips between regions.

    All such round trips take multiples of 10 ms, so rounding the total down removes the time spent within a region.
    """

    async def timed():
        began_us = world.loop.now_us
        for sql in statements:
            await session.execute(sql)
        return (world.loop.now_us - began_us) // 1000

    tens, rest = divmod(world.run(timed()), 10)
    assert rest < LOCAL_MS
    return 10 * tens


ROUND_TRIPS = [
    (3, [UPDATE], 80),
    (3, ["INSERT INTO t VALUES (2 + (random() * 1e9)::int, 0, (random() * 1e9)::int)"], 80),
    (3, ["BEGIN", "SELECT v FROM t WHERE k = 1", UPDATE, "COMMIT"], 80),
    (3, ["SELECT v FROM t WHERE k = 1"], 0),
    (1, ["SELECT v FROM t WHERE k = 1"], 80),
    (2, ["INSERT INTO t (k) VALUES (2 + (random() * 1e9)::int)"], 130 + 80),
    (2, [UPDATE], 2 * 130 + 80),
    (1, [FOLLOWER], 0),
    (2, [FOLLOWER], 0),
    (2, ["SELECT v FROM t AS OF SYSTEM TIME with_max_staleness('10s')"], 0),
]
"""The gateway, the statements, and the milliseconds that they spend between regions."""


@pytest.mark.slow
def test_statements_take_the_expected_cross_region_round_trips():
    """Each statement must take exactly the expected cross-region time, also after the cluster has been idle.

    The pauses are long enough for ranges to quiesce and for the catalog lease to need renewal.
    """
    world = multi_region_cluster()
    for node, statements, expected_ms in ROUND_TRIPS:
        session = world.connect(node)
        world.execute(session, UPDATE, *statements)
        for pause_s in (1.5, 0, 0.3, 5, 5, 5):
            world.wait(pause_s)
            assert cross_region_ms(world, session, *statements) == expected_ms, (node, statements, pause_s)


def test_nextval_from_cached_sequence_values_adds_no_round_trip():
    world = multi_region_cluster()
    world.at(1, "CREATE SEQUENCE s START 2")
    session, insert = world.connect(3), "INSERT INTO t (k) VALUES (nextval('s'))"
    world.execute(session, insert, insert)
    for _ in range(12):
        world.wait(0.4)
        assert cross_region_ms(world, session, insert) == 80


@pytest.mark.slow
def test_cluster_survives_losing_both_nodes_of_a_region():
    world = multi_region_cluster(nodes=6)
    for one in world.node(1).descriptors():
        assert sorted((node - 1) % 3 for node in one.sure_nodes()) == [0, 1, 2]
    session = world.connect(2)
    world.execute(session, UPDATE)
    for number in (1, 4):
        world.hosts[number - 1].power_off()
    began_us = world.loop.now_us
    world.execute(session, UPDATE)
    assert world.loop.now_us - began_us < 4_000_000
    world.wait(6)
    assert world.at(5, FOLLOWER) == [(2,)]
