"""Tests of the `txndb node` commands and of node failures, mostly with real processes."""

import asyncio
import json
import shutil

import pytest
from click.testing import CliRunner

import txndb
from txndb.exceptions import CorruptionError, StoreError
from txndb.server.disk.datadir import DataDir
from txndb.server.embedded import NoPeers
from txndb.server.environment import RealEnvironment
from txndb.server.timesource import make_time_source
from txndb.shell.cli import main
from txndb.testing.world import SimulatedCluster
from txndb.tools.localcluster import LocalCluster, LocalNode, wait_replicated

pytestmark = pytest.mark.slow


def node(*arguments, code=0):
    result = CliRunner().invoke(main, ["node", *map(str, arguments)], catch_exceptions=False)
    assert result.exit_code == code, result.output
    return result.output


@pytest.fixture
def cluster(tmp_path):
    with LocalCluster(tmp_path, 3) as running:
        running.nodes.sort(key=lambda member: member.info.node)
        wait_replicated(running.nodes)
        with txndb.connect(running.nodes[0].url, autocommit=True) as conn:
            conn.execute("CREATE TABLE t (k int PRIMARY KEY, v int DEFAULT 0)")
            conn.execute("ALTER TABLE t SPLIT AT VALUES (50)")
            conn.execute("INSERT INTO t SELECT generate_series(1, 100)")
        yield running


def update_all_rows(gateway):
    with txndb.connect(gateway.url, autocommit=True) as conn:
        return conn.execute("UPDATE t SET v = v + 1").rowcount


@pytest.mark.process
def test_nodes_can_be_drained_decommissioned_and_replaced_by_a_new_node_at_the_same_address(cluster):
    first, second, third = cluster.nodes
    assert "only 2 eligible live" in node("decommission", 3, "--url", first.url, code=1)
    third.kill()
    shutil.rmtree(third.directory)
    new = cluster.nodes[2] = LocalNode(3, third.directory, (), rpc=third.info.rpc)
    cluster.restart(new)
    assert node("drain", 1, "--url", new.url) == "node 1 is drained\n"
    assert node("recommission", 1, "--url", new.url) == "node 1 is active\n"
    node("decommission", 3, "--no-wait", "--url", first.url)
    cluster.add()
    assert node("decommission", 1, "--url", first.url) == "node 1 is stopping\n"
    assert node("decommission", 3, "--url", second.url) == "node 3 is decommissioned\n"
    assert first.process.wait(30) == 0 and first.stop() == 0
    listed = json.loads(node("ls", "--json", "--url", new.url))
    assert [one["replicas"] for one in listed] == [0, 3, 0, 3, 3]
    assert "decommissioned" in node("ls", "--url", new.url).splitlines()[3]
    assert update_all_rows(new) == 100
    refusals = [line for line in new.log_path.read_text().splitlines() if "not node 3" in line]
    assert len(refusals) <= 5  # at most one per member, including the new node
    with pytest.raises(StoreError, match="node 1 is decommissioned"):
        cluster.restart(first)


@pytest.mark.process
def test_G13_recover_command_restores_service_from_one_survivor_and_lost_nodes_cannot_rejoin(cluster):
    first, second, _ = cluster.nodes
    recover = ("recover", "--data", first.directory / "data", "--lost")
    assert "in use by another node" in node(*recover, "2,3", code=1)
    for member in cluster.nodes:
        member.kill()
    assert "known to this node, node 1" in node(*recover, "1,2", code=1)
    output = node(*recover, "2", "--yes")
    assert "nothing to recover" in output and "need no recovery: node 3" in output and "--lost 2,3" in output
    output = node(*recover, "2,3")
    assert output.count("may be missing") == 3 and "Nothing was changed" in output
    assert "tables defaultdb.public." in output and "oid" not in output
    assert "Range 2 (from the first table to table defaultdb.public." in output
    assert output.count("Sequences may have fallen back") == 1
    assert "Ranges recovered: 3" in node(*recover, "2,3", "--yes")
    assert "nothing to recover" in node(*recover, "2,3", "--yes")
    cluster.restart(first)
    with pytest.raises(StoreError, match="node 2 is decommissioned"):
        cluster.restart(second)
    wait_replicated([first, new := cluster.add()])
    assert update_all_rows(new) == 100


def test_login_error_without_a_quorum_lists_the_unreachable_nodes_and_suggests_recovery():
    with SimulatedCluster(3, seed=1) as world:
        world.crash(2)
        world.crash(3)
        world.wait(15)
        with pytest.raises(
            txndb.OperationalError, match="node 1 gets no answer from node 2, node 3"
        ) as raised:
            world.connect(1)
        assert (raised.value.sqlstate, "txndb node recover" in raised.value.hint) == ("57P03", True)
        world.restart(2)
        world.connect(1).close()


@pytest.mark.quick
def test_data_directory_cannot_be_reopened_after_corruption_is_detected(tmp_path):
    async def report_corruption():
        env = RealEnvironment(data, make_time_source("auto"), NoPeers(), fatal=lambda error: None)
        env.has_peers = lambda: True
        env.fatal(CorruptionError("a block is damaged"))
        await env.close()

    data = DataDir.open(tmp_path)
    asyncio.run(report_corruption())
    data.close()
    with pytest.raises(StoreError, match="quarantined: a block is damaged"):
        DataDir.open(tmp_path)
