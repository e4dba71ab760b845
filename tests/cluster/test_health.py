"""Node health, waiting for peers at startup, statement traces and the slow-statement log."""

import re

import pytest

from tests.support.cluster.disk_space import set_free_space
from tests.support.cluster.lease_world import LeaseWorld, dispose_worlds, leased
from txndb.cluster.machines import TIER
from txndb.cluster.node import Node
from txndb.server.siblings import Siblings
from txndb.sql.session.shared.statement_stats import KINDS_MAX, Statements, for_log

pytestmark = pytest.mark.slow


@pytest.fixture
def world():
    yield leased()
    dispose_worlds()


def logged(world, text):
    return [line for line in world.network.trace.story if " n1 " in line.replace(":", " ") and text in line]


def test_health_and_metrics_report_loss_and_recovery_of_quorum(world):
    node = world.node(1)

    def state():
        world.wait(8)
        metrics = node.metrics()
        counts = metrics["txndb_ranges_short_of_replicas"], metrics["txndb_ranges_without_quorum"]
        return node.health.why_not_serving(), *map(bool, counts)

    assert state() == ("", False, False)
    world.hosts[1].kill()
    assert state() == ("", True, False)
    world.pause(3)  # A paused node keeps its connections open.
    assert state() == ("the catalog's range has no quorum", True, True)
    world.resume(3)
    world.hosts[1].start()
    assert state() == ("", False, False)
    assert (
        len(logged(world, "ranges without a quorum")) == len(logged(world, "all ranges have a quorum")) == 1
    )
    assert logged(world, "leases lost: 1") and logged(world, "elections won")


def test_node_with_a_full_disk_is_unhealthy(world):
    disk = world.node(1).env.log_disk
    disk.capacity_bytes -= disk.free_bytes() - 200_000
    world.wait(3)
    assert world.node(1).health.why_not_serving() == "the disk is full"


def test_full_disk_is_only_a_warning_while_no_other_node_has_room(world):
    health = world.node(1).health
    for number in (1, 2, 3):
        set_free_space(world, number, 200_000)
    world.wait(4)
    assert not health.why_not_serving() and "the disk is full" in health.warnings()[0]
    set_free_space(world, 3, 1 << 30)
    world.wait(4)
    assert health.why_not_serving() == "the disk is full"
    world.hosts[2].kill()
    world.wait(6)
    assert not health.why_not_serving()


def test_machine_without_one_of_its_processes_fails_only_if_another_is_complete():
    world = LeaseWorld(started=6, machines=6, localities=[f"{TIER}={name}" for name in "abcabc"])
    siblings = Siblings(world.node(1), dict)
    world.hosts[3].kill()
    world.hosts[4].kill()
    world.wait(6)
    assert siblings.why_not_serving() == "node 4 of this machine does not answer"
    world.hosts[5].kill()
    world.wait(6)
    assert not siblings.why_not_serving() and siblings.warnings()


@pytest.mark.parametrize("rebooted", [False, True])
def test_first_node_to_restart_keeps_waiting_for_its_peers(world, rebooted):
    for host in world.hosts:
        host.kill()
    world.hosts[0].moves += rebooted
    world.hosts[0].start()
    for _ in range(3):
        world.wait(45)
    assert logged(world, "starting: waiting for node 2 (")
    assert "no answer from node 2, node 3. Start those nodes" in world.node(1).health.why_not_started()
    for host in world.hosts[1:]:
        host.start()
    world.wait(20)
    assert world.at(1, "TABLE t") == [(1, 10)]


def test_node_that_lost_its_disk_is_not_ready_until_its_replicas_are_rebuilt(world):
    world.at(1, "ALTER TABLE t SPLIT AT VALUES (2)")
    host = world.hosts[2]
    host.kill()
    host.wipe()
    host.start()
    world.wait(15)
    health = world.node(3).health
    assert health.started and not health.why_not_serving()
    assert "this node replaces node 3" in health.why_not_restored()
    assert not world.node(1).health.why_not_restored()
    world.at(1, "ALTER NODE 3 DECOMMISSION")
    world.wait(15)
    assert not health.why_not_restored()
    assert len(world.node(3).store.slots) == len(world.node(1).store.slots)


def test_trace_shows_lock_waits_replication_rounds_and_syncs(world):
    world.at(1, "ALTER TABLE t SPLIT AT VALUES (2)", "INSERT INTO t VALUES (2, 20)")
    holder = world.connect(3)
    world.execute(holder, "BEGIN", "UPDATE t SET v = 0 WHERE k = 1")
    traced = world.start(
        world.connect_later(2, "EXPLAIN (ANALYZE, TRACE) UPDATE t SET v = 1 WHERE k IN (1, 2)")
    )
    world.wait(0.5)
    world.execute(holder, "COMMIT")
    plan = [line for (line,) in world.finish(traced)]
    assert "        Ranges Touched: 2" in plan
    lines = [line for line in plan if line.startswith("node")]
    assert max(float(line.split()[3]) for line in lines if line.endswith("Get lock wait")) > 400
    assert sum(line.endswith("Prepare log round") for line in lines) == 2
    assert len({line.split()[1] for line in lines if line.endswith("sync")}) >= 2
    assert not [line for line in lines if "OnePhase" in line]  # The lock holder's commit is not traced.
    assert [world.node(n).store.recorder for n in (1, 2, 3)] == [None] * 3


def test_slow_statement_is_logged_on_one_line_with_constants_redacted(world):
    world.at(1, """SET application_name = 'night "shift"'""", "SELECT pg_sleep(1.5),\n'secret'")
    (line,) = logged(world, "slow statement")
    assert re.search(r"slow statement, 1\.5\d\d s: SELECT pg_sleep", line) and "secret" not in line
    assert line.endswith(r' -- role="root" database="defaultdb" application="night \"shift\""')
    assert (
        for_log("""x "it's" E'a\\'b' 'c''d' $q$e$q$ $1 t2 3.5 -- it's\n\x1b 'f""")
        == """x "it's" ? ? ? $1 t2 ? ? ? ?"""
    )


@pytest.mark.quick
def test_statement_statistics_evict_cheap_entries_and_keep_costly_ones():
    statements = Statements(10**9)
    for number in range(3 * KINDS_MAX):
        statements.count(10, 100, f"TABLE t{number}", None, 1 if number else 1000, failed=False)
    assert (10, 100, "TABLE t0") in statements.by_key and len(statements.by_key) <= KINDS_MAX


@pytest.mark.quick
def test_slow_first_node_does_not_blame_the_option_join(monkeypatch):
    reasons = []
    bootstrap = Node._bootstrap

    async def explain_and_bootstrap(node):
        reasons.append(node.health.why_not_started())
        await bootstrap(node)

    monkeypatch.setattr(Node, "_bootstrap", explain_and_bootstrap)
    LeaseWorld(started=1)
    assert reasons[0].startswith("it is creating a new cluster")


@pytest.mark.quick
def test_numbers_in_every_notation_are_left_out_of_the_log():
    assert for_log("SELECT 0xDEAD_BEEF, 4111_1111, 0b1011, 0o17, 1_0.5_5e1_0") == "SELECT ?, ?, ?, ?, ?"


def test_idle_node_knows_recent_roles_for_logins_without_a_quorum():
    world = LeaseWorld()
    world.at(2, "CREATE USER dropped", "SELECT 1")
    world.at(1, "DROP USER dropped", "CREATE USER added")
    world.wait(11)
    for number in (2, 3):
        find = world.node(number).sql.find_last_known_login
        assert world.run(find("added")) and not world.run(find("dropped"))


def test_incomplete_machines_serve_if_the_only_complete_one_is_full():
    world = LeaseWorld(started=6, machines=6, localities=[f"{TIER}={name}" for name in "abcabc"])
    world.hosts[3].kill()
    world.hosts[4].kill()
    for number in (3, 6):
        set_free_space(world, number, 200_000)
    world.wait(6)
    reasons = [Siblings(world.node(number), dict).why_not_serving() for number in (1, 2, 3)]
    assert reasons == ["", "", "the disk is full"]
