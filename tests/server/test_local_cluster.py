"""How a local cluster stops its nodes."""

from __future__ import annotations

import signal
from unittest.mock import patch

import pytest

from txndb.tools.localcluster import LocalCluster


@pytest.mark.process
def test_closing_signals_a_node_once_so_that_it_stops_gracefully(tmp_path):
    with LocalCluster(tmp_path, 1, ["--store=memory"]) as cluster:
        process = cluster.nodes[0].process
        with patch.object(process, "send_signal", wraps=process.send_signal) as send_signal:
            cluster.close()
    send_signal.assert_called_once_with(signal.SIGTERM)
    assert process.returncode == 0
