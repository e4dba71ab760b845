"""SIGHUP and `pg_reload_conf()` make nodes read their certificates and rules again."""

import signal
from contextlib import closing

import pytest

import txndb
from tests.support.waiting import wait_until
from txndb.tools.keyring import Keyring
from txndb.tools.localcluster import LocalCluster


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
