"""Draining and decommissioning nodes (rule G12)."""

import asyncio

import pytest
from msgspec.structs import replace

from tests.support.cluster.placement_world import PlaceWorld
from txndb.cluster.policy import DecommissionStage

pytestmark = pytest.mark.slow


def members(world):
    return [sorted(node.membership.members) for node in world.running()]


def test_drained_node_holds_no_range_leases_until_it_restarts():
    world = PlaceWorld(3, 5)  # With the range of system data, there are six.
    world.sql("ALTER NODE 1 DRAIN")
    world.until(lambda: world.leases() == [0, 3, 3], 3)
    world.wait(12)
    assert world.leases() == [0, 3, 3]
    world.restart(1)
    world.until(lambda: world.leases() == [2, 2, 2])


def test_transaction_keeps_its_locks_when_the_leaseholder_is_decommissioned():
    world = PlaceWorld(4, 2)
    world.session = world.connect(2)
    world.sql("BEGIN", "UPDATE t SET v = 'kept' WHERE k IN (1, 99)")
    world.at(1, "ALTER NODE 1 DECOMMISSION")
    world.until(lambda: members(world) == [[2, 3, 4]] * 3)
    assert world.sql("COMMIT", "SELECT count(*) FROM t WHERE v = 'kept'") == [(2,)]
    assert world.refusal("ALTER NODE 1 RECOMMISSION") == ("55000", "node 1 is decommissioned")
    world.assert_consistent()


def test_decommission_respects_num_replicas_and_can_be_undone():
    world = PlaceWorld(4, 2)
    world.sql("ALTER NODE 3 DECOMMISSION", "ALTER NODE 3 DECOMMISSION")
    code, message = world.refusal("ALTER NODE 2 DECOMMISSION")
    assert code == "55000" and "num_replicas = 3" in message
    world.sql("ALTER NODE 3 RECOMMISSION")
    world.wait(6)
    assert members(world) == [[1, 2, 3, 4]] * 4 and world.node(3).store.slots


@pytest.mark.parametrize("absence", ["down", "cut off"])
def test_node_decommissioned_while_unreachable_stops_when_it_returns(absence):
    world = PlaceWorld(4)
    world.hosts[2].kill() if absence == "down" else world.isolate(3)
    world.sql("ALTER NODE 3 DECOMMISSION")
    world.until(lambda: 3 not in world.node(2).membership.members)
    world.restart(2)
    world.hosts[2].start() if absence == "down" else world.rejoin(3)
    world.until(lambda: not world.hosts[2].alive)
    assert world.log_lines_with("n3 this node is decommissioned") and members(world) == [[1, 2, 4]] * 3


def test_T1_decommissioning_a_dead_node_unblocks_raising_the_clock_error_bound():
    world = PlaceWorld(4, spare=1)
    world.hosts[3].kill()
    world.hosts[4].move()
    world.hosts[4].start()
    world.wait(4)
    assert not world.hosts[4].ready
    world.sql("ALTER NODE 4 DECOMMISSION")
    world.until(lambda: world.hosts[4].ready)
    assert world.node(1).clock.error_bound_us > 0


def test_zone_configuration_of_a_dropped_table_does_not_block_decommissioning():
    world = PlaceWorld(4)
    world.sql("CREATE TABLE u (k int)", "ALTER TABLE u CONFIGURE ZONE USING num_replicas = 4")
    world.until(lambda: world.sql("SHOW RANGES FROM TABLE u")[0][1] == "/u")
    assert world.refusal("ALTER NODE 4 DECOMMISSION")[0] == "55000"
    world.sql("DROP TABLE u", "ALTER NODE 4 DECOMMISSION")


@pytest.mark.quick
def test_nodes_draining_together_do_not_bounce_range_leases_between_them():
    world = PlaceWorld(3)
    nodes = world.running()
    for host in world.hosts:
        host.core.begin(host.core.node.drain)
    world.wait(3)
    assert sum(node.store.flush_loop.elections_won for node in nodes) <= 3 * len(nodes[0].store.slots)


def test_new_node_can_replace_a_decommissioning_node_before_its_first_status_report(monkeypatch):
    world = PlaceWorld(3, spare=1)
    with monkeypatch.context() as patch:
        patch.setattr("txndb.cluster.placement.store_pool.StorePool.greet", lambda *_, **__: None)
        world.join(4)
        world.sql("ALTER NODE 3 DECOMMISSION")
    world.until(lambda: members(world) == [[1, 2, 4]] * 3)


def test_Y9_node_that_waits_for_clients_serves_without_range_leases():
    world = PlaceWorld(3, 5)
    world.hosts[0].core.begin(world.node(1).shed_leases)
    world.until(lambda: world.leases()[0] == 0, 3)
    world.wait(15)
    world.at(1, "UPDATE t SET v = 'served' WHERE k = 1")
    assert world.leases()[0] == 0


def test_Y9_decommissioning_adds_the_wait_for_clients_to_its_limit():
    world = PlaceWorld(4)
    node = world.node(4)
    node.options = replace(node.options, connection_wait_us=15_000_000)
    node.retired = asyncio.Event()  # The simulated process waits for the old event, and so never stops.
    world.sql("ALTER NODE 4 DECOMMISSION")
    world.until(node.retired.is_set)
    world.run(asyncio.sleep(72), bound_s=73)
    assert world.node(1).policy.stage(4) is DecommissionStage.STOPPING
    world.at(4, "CREATE TABLE served (a int)")
    world.until(lambda: 4 not in world.node(1).membership.members, 20)
