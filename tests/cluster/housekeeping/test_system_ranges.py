"""No table shares a range with system data, so none can delay catalog leases and logins (rule G17)."""

import asyncio

import pytest

from tests.support.cluster.lease_world import LEASE_US, LeaseWorld
from tests.support.cluster.placement_world import PlaceWorld
from txndb.cluster.housekeeping import split_queue
from txndb.cluster.sql.layer import SqlNode
from txndb.encoding.keys import KEY_MAX, KEY_MIN, TABLES

SEPARATE = [(KEY_MIN, TABLES), (TABLES, KEY_MAX)]


def spans(world):
    return [(one.start, one.end) for one in world.node(1).descriptors()]


@pytest.mark.slow
def test_quorum_loss_in_the_first_user_table_delays_neither_logins_nor_other_tables():
    world = PlaceWorld(spare=2, rebalance=False, node_dead_after=600_000_000)
    world.sql("ALTER TABLE t SPLIT AT VALUES (50)", "CREATE TABLE other AS SELECT 1 AS k")
    stalled = world.sql("SHOW RANGES FROM TABLE t")[0][0]
    world.join(4)
    world.join(5)
    for node in world.running():
        node.placement.replicate_queue.pinned[stalled] = (1, 4, 5)
        node.placement.on_news()
    world.until(lambda: sorted(world.node(1).cache.of_range(stalled).sure_nodes()) == [1, 4, 5])
    for host in world.hosts[3:]:
        host.kill()
    write = world.start(world.session.execute("UPDATE t SET v = '' WHERE k = 0"))
    world.wait(2 * LEASE_US / 1e6)
    for number in (1, 2, 3):
        login = world.hosts[number - 1].incarnation.spawn(world.node(number).sql.find_login("root"))
        assert world.finish(login, bound_s=1).may_log_in
        assert world.run(world.connect_later(number, "UPDATE other SET k = 1 RETURNING k"), bound_s=1) == [
            (1,)
        ]
    world.run(world.connect_later(2, "CREATE TABLE fresh AS TABLE other"), bound_s=1)
    assert not write.done()


def test_new_cluster_separates_system_ranges_from_table_ranges_before_its_first_node_is_ready():
    assert spans(LeaseWorld(started=1)) == SEPARATE


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [1, 3])
def test_cluster_from_an_earlier_release_separates_system_ranges_from_table_ranges_after_a_restart(
    monkeypatch, nodes
):
    async def do_nothing(_):
        pass

    with monkeypatch.context() as earlier:
        earlier.setattr(split_queue.SplitQueue, "separate_system_data", do_nothing)
        earlier.setattr(split_queue, "_mixes_system_data_and_tables", lambda _: False)
        world = LeaseWorld(started=nodes)
        world.at(1, "CREATE TABLE t AS SELECT 1 AS k")
        world.wait(1)
        assert spans(world) == [(KEY_MIN, KEY_MAX)]
    for number in range(1, nodes + 1):
        world.restart(number)
    world.wait(2)
    assert spans(world) == SEPARATE
    assert world.at(nodes, "TABLE t") == [(1,)]


@pytest.mark.slow
def test_system_ranges_do_not_merge_with_table_ranges_after_unsplit_or_drop_table():
    world = PlaceWorld(ranges=2, range_merge_after=1_000_000)
    world.sql("ALTER TABLE t UNSPLIT ALL")
    world.until(lambda: len(world.ranges()) == 1)
    assert [row[1:3] for row in world.sql("SHOW RANGES FROM TABLE t")] == [(None, None)]
    world.sql("DROP TABLE t", "VACUUM")
    world.wait(10)
    assert spans(world) == SEPARATE


def test_background_work_waits_for_the_catalog_of_a_new_cluster(monkeypatch):
    write = SqlNode._write_first_rows

    async def write_late(self):
        await asyncio.sleep(3)
        await write(self)

    monkeypatch.setattr(SqlNode, "_write_first_rows", write_late)
    assert spans(LeaseWorld(started=1)) == SEPARATE
