"""Routes around a broken link, and the cost of a silent node, on a simulated cluster."""

import pytest

from txndb.cluster.wire.routes import SLOW_FOR_US
from txndb.sim.machine.network import Network
from txndb.testing.world import SimulatedCluster

pytestmark = pytest.mark.slow

CUTS = {"both ways": [(1, 2), (2, 1)], "from 1": [(1, 2)], "from 2": [(2, 1)]}


def node_of(world, number):
    return world._host(number).core.node


def relays(world):
    return {number: dict(node_of(world, number).routes.relays) for number in world.nodes}


def with_table(world, ranges):
    sessions = {node: world.connect(node, autocommit=True) for node in world.nodes}
    sessions[1].execute("CREATE TABLE t (k int PRIMARY KEY, v int)")
    sessions[1].execute("INSERT INTO t SELECT k, 0 FROM generate_series(0, %s) k", (ranges - 1,))
    sessions[1].execute("ALTER TABLE t SPLIT AT VALUES " + ", ".join(f"({k})" for k in range(1, ranges)))
    world.wait(40)
    return sessions


def seconds(world, session, sql):
    began = world.now_s
    session.execute(sql)
    return world.now_s - began


@pytest.mark.parametrize("datagram", [False, True], ids=["breaks", "stays up"])
@pytest.mark.parametrize("cut", CUTS)
def test_two_nodes_that_cannot_reach_each_other_serve_through_a_relay_within_two_seconds(cut, datagram):
    with SimulatedCluster() as world:
        sessions = with_table(world, 6)
        world._network.options = type(world._calm)(datagram=datagram)
        world._network.block(CUTS[cut])
        assert sum(seconds(world, sessions[node], "UPDATE t SET v = v + 1") for node in (2, 1, 3)) < 2
        world.wait(5)
        assert relays(world) == {1: {2: 3}, 2: {1: 3}, 3: {}}
        assert node_of(world, 1).metrics()["txndb_peers_relayed"] == 1
        assert node_of(world, 3).metrics()["txndb_peer_forwarded_bytes_total"] > 0
        world.heal()
        world.wait(3)
        assert relays(world) == {1: {}, 2: {}, 3: {}}
        assert sessions[2].execute("SELECT sum(v) FROM t").fetchall() == [(18,)]


def test_locks_catalog_leases_and_rpcs_keep_working_through_a_relay_when_a_link_is_cut():
    with SimulatedCluster() as world:
        sessions = with_table(world, 6)
        sessions[2].execute("BEGIN")
        sessions[2].execute("UPDATE t SET v = 7")
        sessions[2].execute("SELECT pg_advisory_lock(5)")
        world._network.block(CUTS["both ways"])
        world.wait(60)
        assert any("is reached through node 3" in line for line in world.story)
        assert sessions[1].execute("SELECT pg_try_advisory_lock(5)").fetchall() == [(False,)]
        sessions[2].execute("COMMIT")
        assert seconds(world, sessions[1], "ALTER TABLE t ADD COLUMN w int") < 1
        assert sessions[2].execute("SELECT sum(v), count(w) FROM t").fetchall() == [(42, 0)]
        everyone = "SELECT count(*) FROM pg_stat_activity"
        assert sessions[1].execute(everyone).fetchall() == sessions[3].execute(everyone).fetchall()


def test_restarted_node_serves_although_its_link_to_one_peer_is_cut():
    with SimulatedCluster() as world:
        with_table(world, 3)
        world._network.block(CUTS["both ways"])
        world.wait(5)
        for number in (2, 3, 1):
            world.restart(number)
            assert seconds(world, world.connect(number, autocommit=True), "UPDATE t SET v = v + 1") < 3
        assert world.connect(2).execute("SELECT sum(v) FROM t").fetchall() == [(9,)]


def test_another_node_relays_messages_when_the_relay_node_is_paused():
    with SimulatedCluster(nodes=4) as world:
        world._network.block(CUTS["both ways"])
        world.wait(5)
        relay = relays(world)[1][2]
        world.pause(relay)
        world.wait(2)
        assert relays(world)[1] == {2: 7 - relay}


def test_a_dead_node_is_not_reached_through_a_relay():
    with SimulatedCluster() as world:
        world._network.block(CUTS["both ways"])
        world.wait(5)
        world.crash(2)
        world.wait(5)
        assert list(node_of(world, 1).live_peers) == [3]


@pytest.mark.parametrize("nodes", [3, 5])
def test_paused_node_delays_a_scan_of_many_idle_ranges_by_only_one_timeout(nodes):
    """Some seeds take up to 2.6 s, as when the paused node leads range 1 and so counts as busy at first."""
    with SimulatedCluster(nodes=nodes, seed=2) as world:
        sessions = with_table(world, 45)
        sessions[1].execute("SELECT count(*) FROM t")
        world.wait(10)
        frozen = max(world.nodes[1:], key=lambda number: len(list(node_of(world, number).store.leaders())))
        assert len(list(node_of(world, frozen).store.leaders())) >= 5
        world.pause(frozen)
        assert seconds(world, sessions[1], "SELECT count(*) FROM t") < 2


def test_node_that_sends_but_cannot_receive_delays_a_scan_by_only_one_timeout():
    with SimulatedCluster() as world:
        sessions = with_table(world, 12)
        world._network.options = type(world._calm)(datagram=True)
        world._network.block([(1, 3), (2, 3)])
        assert seconds(world, sessions[1], "SELECT count(*) FROM t") < 3


def test_peer_that_stops_receiving_is_detected_even_if_it_was_recently_marked_as_slow():
    """Node 3 has given up on its only relay, so only its direct pings can tell node 1 that it receives nothing."""
    with SimulatedCluster() as world:
        with_table(world, 2)
        first, third = node_of(world, 1).routes, node_of(world, 3).routes
        first._slow_until_us[3] = first._now_us + SLOW_FOR_US
        third._slow_until_us[1] = third._now_us + SLOW_FOR_US
        world._network.options = type(world._calm)(datagram=True)
        world._network.block([(1, 3), (2, 3)])
        third.silent[2] = None
        for _ in range(32):
            first.expect(3)
            third.expect(1)
            world.wait(0.1)
        assert 3 in first.silent


def limit_bandwidth(monkeypatch, mbit_per_s):
    """Give each direction of each link this bandwidth. Return a list that collects the sizes of all frames."""
    carry = Network.carry
    sizes = []

    def carry_slowly(network, connection, sender, payload):
        direction = connection.ends.index(sender)
        free_us = max(connection.last_us[direction], network.loop.now_us)
        connection.last_us[direction] = free_us + 8 * len(payload) // mbit_per_s
        sizes.append(len(payload))
        carry(network, connection, sender, payload)

    monkeypatch.setattr(Network, "carry", carry_slowly)
    return sizes


def test_scan_over_a_slow_link_does_not_resend_pages(monkeypatch):
    with SimulatedCluster() as world:
        writer = world.connect(1, autocommit=True)
        writer.execute("CREATE TABLE t (k int PRIMARY KEY, v text)")
        writer.execute("INSERT INTO t SELECT k, repeat('x', 1000) FROM generate_series(1, 4000) k")
        world.wait(5)
        leaseholder = writer.execute("SHOW RANGES FROM TABLE t").fetchone()[3]
        reader = world.connect(leaseholder % 3 + 1, autocommit=True)
        sizes = limit_bandwidth(monkeypatch, 8)
        assert seconds(world, reader, "TABLE t") < 6
        assert 4e6 < sum(sizes) < 5e6


def test_link_that_is_busy_with_large_responses_is_not_replaced_by_a_relay(monkeypatch):
    with SimulatedCluster() as world:
        writer = world.connect(1, autocommit=True)
        writer.execute("CREATE TABLE t (k int PRIMARY KEY, v text)")
        writer.execute("INSERT INTO t SELECT k, repeat('x', 300000) FROM generate_series(1, 3) k")
        world.wait(5)
        limit_bandwidth(monkeypatch, 4)
        for number in world.nodes:
            session = world.connect(number, autocommit=True)
            assert sum(seconds(world, session, f"SELECT v FROM t WHERE k = {k}") for k in (1, 2, 3)) < 4
        assert not any("is reached through" in line for line in world.story)


@pytest.mark.quick
def test_raft_snapshot_is_sent_through_a_relay_when_the_direct_link_is_cut():
    with SimulatedCluster() as world:
        world._network.block(CUTS["both ways"])
        world.wait(2)
        received = []

        async def receive(header, chunks):
            received.extend([header, *[chunk async for chunk in chunks]])
            return b"ok"

        async def chunks():
            yield b"one"
            yield b"two"

        async def send():
            received.append(await node_of(world, 1).send_snapshot(2, b"header", chunks()))

        node_of(world, 2).placement.receiver.receive = receive
        world._host(1).core.begin(send)
        world.wait(1)
        assert received == [b"header", b"one", b"two", b"ok"]
