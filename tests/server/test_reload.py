"""SIGHUP and `pg_reload_conf()` make nodes read their certificates and rules again."""

import os
import signal
import subprocess
import sys
from contextlib import closing, suppress

import msgspec
import pytest

import txndb
from tests.support.waiting import wait_until
from txndb.server.main import ReadyInfo
from txndb.tools.keyring import Keyring
from txndb.tools.localcluster import LocalCluster

pytestmark = pytest.mark.slow


@pytest.mark.quick
def test_only_a_superuser_may_reload_and_an_embedded_node_has_no_files():
    with txndb.connect(":memory:", autocommit=True) as connection:
        loaded = "SELECT pg_reload_conf(), pg_conf_load_time() - pg_postmaster_start_time() = '0'"
        assert connection.execute(loaded).fetchone() == (True, True)
        connection.execute("CREATE ROLE ann; SET ROLE ann")
        with pytest.raises(txndb.errors.InsufficientPrivilege):
            connection.execute("SELECT pg_reload_conf()")


@pytest.mark.process
def test_nodes_survive_sighup_and_report_files_that_they_cannot_use(tmp_path):
    keyring = Keyring(tmp_path / "certs")
    with LocalCluster(tmp_path, 2, ["--store=memory"], keyring) as cluster:
        first, second = cluster.nodes
        second.send_signal(signal.SIGHUP)
        wait_until(lambda: "reloaded the rules" in second.log_path.read_text())
        assert "reloaded the certificates" in second.log_path.read_text()
        with closing(txndb.connect(first.url, autocommit=True)) as connection:
            assert connection.execute("SELECT pg_reload_conf()").fetchone() == (True,)
            assert connection.execute("SELECT pg_conf_load_time() > pg_postmaster_start_time()").fetchone()[0]
            (keyring.directory / "hba.conf").write_text("nonsense\n")
            assert connection.execute("SELECT pg_reload_conf()").fetchone() == (False,)
            warnings = str(connection.notices)
        assert "node 1: " in warnings and "node 2: " in warnings and "keeping the previous rules" in warnings
        txndb.connect(second.url).close()


@pytest.mark.process
@pytest.mark.parametrize("processes", [1, 2])
def test_sighup_does_not_disturb_a_stopping_node(tmp_path, processes):
    with LocalCluster(tmp_path, 1, [f"--processes={processes}"]) as cluster:
        (node,) = cluster.nodes
        node.begin_stopping()
        while node.is_running:
            node.send_signal(signal.SIGHUP)
            with suppress(subprocess.TimeoutExpired):
                node.process.wait(0.002)
        assert node.stop() == 0
        assert "Traceback" not in node.log_path.read_text()


@pytest.mark.process
def test_node_whose_terminal_closes_while_it_starts_goes_on(tmp_path):
    ready_file = tmp_path / "ready.json"
    command = [sys.executable, "-m", "txndb.server", "start", "--store=memory", f"--ready-file={ready_file}"]
    command += [f"--{listener}=127.0.0.1:0" for listener in ("sql", "rpc", "http")]
    window, terminal = os.openpty()
    environment = os.environ | {"PYTHONUNBUFFERED": ""}
    with subprocess.Popen(command, stdout=terminal, stderr=terminal, env=environment) as process:
        try:
            os.close(terminal)
            os.close(window)
            wait_until(lambda: ready_file.exists() or process.poll() is not None)
            ready = msgspec.json.decode(ready_file.read_bytes(), type=ReadyInfo)
            txndb.connect(ready.sql_url).close()
        finally:
            process.terminate()
    assert process.returncode == 0
