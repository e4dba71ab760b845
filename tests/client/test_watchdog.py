"""The driver leaves a node that is frozen or cut off, and no other."""

import asyncio
import signal
from contextlib import suppress

import pytest

import txndb
from tests.support.client.simulated import cluster_with_table, core_of, server_of
from txndb import aio
from txndb.client import dial
from txndb.host import silence
from txndb.tools.keyring import Keyring
from txndb.tools.localcluster import LocalNode

pytestmark = pytest.mark.slow

LEAVE_S = 15
INSERT = "INSERT INTO t VALUES (1)"


@pytest.fixture
def world():
    with cluster_with_table() as world:
        yield world


def poll_notifications(connection):
    for _ in range(100):
        connection.notifications(0.3)


@pytest.mark.parametrize("fault", ["cut off", "frozen"])
def test_every_kind_of_call_leaves_the_node_and_names_the_cause(world, fault):
    calls = [
        (txndb.Connection.commit, "08007"),
        (lambda conn: conn.execute("SELECT * FROM t"), "08006"),
        (lambda conn: conn.copy_in("COPY t FROM STDIN", [b"1\n"]), "08006"),
        (lambda conn: [*conn.copy_out("COPY t TO STDOUT")], "08006"),
        (lambda conn: conn.notifications(None), "08006"),
        (poll_notifications, "08006"),
    ]
    connections = [world.connect(3) for _ in calls]
    connections[0].execute(INSERT)
    world.pause(3) if fault == "frozen" else world.partition([3])
    for connection, (call, sqlstate) in zip(connections, calls, strict=True):
        began_s = world.now_s
        with pytest.raises(txndb.OperationalError) as caught:
            call(connection)
        assert caught.value.sqlstate == sqlstate and fault in caught.value.message + caught.value.detail
        connection.rollback()
        assert connection.execute("SELECT count(*) FROM t").fetchone() == (0,)
        assert world.now_s - began_s < LEAVE_S
        connection.close()


def test_run_transaction_goes_on_at_the_majority(world):
    with world.connect(3) as connection:
        world.partition([3])
        began_s = world.now_s
        txndb.run_transaction(connection, lambda conn: conn.execute("DELETE FROM t"), attempts=2)
        assert world.now_s - began_s < LEAVE_S


@pytest.mark.quick
def test_short_statement_timeout_does_not_hide_that_the_node_is_cut_off(world):
    connection = world.connect(3, autocommit=True)
    connection.execute("SET statement_timeout = '1s'")
    world.partition([3])
    began_s = world.now_s
    while "node3" in connection.where:
        with suppress(txndb.OperationalError):
            connection.execute("SELECT * FROM t")
        assert world.now_s - began_s < LEAVE_S


def test_long_statement_is_left_alone_even_if_its_node_refuses_logins(world):
    connection = world.connect(3)
    core_of(world, 3).begin(server_of(world, 3).wait_for_clients, 60)
    connection.execute("SELECT pg_sleep(21)")
    assert "node3" in connection.where and "node1" in world.connect(3).where


def test_session_stays_if_no_host_can_serve_and_its_error_names_the_cause(world):
    connection = world.connect(3, autocommit=True)
    connection.execute("SET application_name = 'kept'")
    world.kill(1)
    world.partition([3])
    with pytest.raises(txndb.OperationalError, match="cut off from the majority") as caught:
        connection.execute("SELECT * FROM t")
    assert caught.value.sqlstate == "57P03"
    world.heal()
    world.wait(3)
    assert connection.execute("SHOW application_name").fetchone() == ("kept",)


@pytest.mark.process
def test_both_drivers_leave_a_suspended_process_over_tls(tmp_path, monkeypatch):
    monkeypatch.setattr(silence, "LOOK_S", 0.1)
    monkeypatch.setattr(dial, "_avoided_until_s", {})
    keyring = Keyring(tmp_path / "certs")
    frozen, healthy = nodes = [
        LocalNode(number, tmp_path / str(number), [], keyring=keyring) for number in (1, 2)
    ]
    try:
        for node in nodes:
            node.spawn()
        hosts = ",".join(node.wait_ready().sql for node in nodes)
        url = frozen.url_with(connect_timeout="0").replace(frozen.info.sql, hosts)
        with asyncio.Runner() as loop, txndb.connect(url, autocommit=True) as blocking:
            awaiting = loop.run(aio.connect(url, autocommit=True))
            runners = (blocking.execute, lambda sql: loop.run(awaiting.execute(sql)))
            for run in runners:
                run("SELECT pg_sleep(0.3)")
            frozen.send_signal(signal.SIGSTOP)
            monkeypatch.setattr(dial, "PING_TIMEOUT_S", 0.3)
            for run in runners:
                with pytest.raises(txndb.OperationalError, match="frozen"):
                    run("SELECT pg_sleep(1)")
                run("SELECT 1")
            loop.run(awaiting.close())
        with txndb.connect(url) as replacement:
            assert healthy.info.sql in replacement.where
    finally:
        for node in nodes:
            node.kill()
