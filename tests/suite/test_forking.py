"""A node that the tests fork from a template behaves as a child process does."""

import os
import signal
import sys
from pathlib import Path

import pytest

import txndb
from tests.support.server.forking import ForkedNode
from txndb.exceptions import StoreError
from txndb.tools.localcluster import LocalCluster

pytestmark = [
    pytest.mark.process,
    pytest.mark.skipif(sys.platform != "linux", reason="forking needs Linux"),
    pytest.mark.slow,
]


def test_forked_node_is_a_child_with_its_own_group_log_and_exit_code(tmp_path):
    with LocalCluster(tmp_path, 1) as cluster:
        (node,) = cluster.nodes
        assert isinstance(node.process, ForkedNode)
        assert os.getpgid(node.process.pid) == node.process.pid
        with txndb.connect(node.url, autocommit=True) as conn:
            conn.execute("CREATE TABLE t AS SELECT 1")
        node.kill()
        assert node.process.returncode == -signal.SIGKILL
        cluster.restart(node)
        with txndb.connect(node.url) as conn:
            assert conn.execute("TABLE t").fetchall() == [(1,)]
        assert node.stop() == 0
    refused = LocalCluster(tmp_path, 1, ["--no-such-option"])
    with pytest.raises(StoreError, match="--no-such-option"):
        refused.start()
    assert refused.nodes[0].process.returncode == 2


def test_node_inherits_a_variable_that_the_test_has_set(tmp_path, monkeypatch):
    monkeypatch.setenv("SET_BY_THE_TEST", "yes")
    with LocalCluster(tmp_path, 1, ["--store=memory"]) as cluster:
        assert b"SET_BY_THE_TEST=yes" in Path(f"/proc/{cluster.nodes[0].process.pid}/environ").read_bytes()
