"""Tests of LISTEN and NOTIFY between two nodes, using psycopg."""

from __future__ import annotations

from pathlib import Path

import psycopg
import pytest

from txndb.tools.localcluster import LocalCluster

pytestmark = pytest.mark.slow


@pytest.mark.process
def test_notification_is_delivered_immediately_unless_the_listener_is_in_a_transaction(
    tmp_path: Path,
) -> None:
    with LocalCluster(tmp_path, 3) as cluster:
        urls = [node.url for node in cluster.nodes]
        with (
            psycopg.connect(urls[0], autocommit=True) as listener,
            psycopg.connect(urls[1], autocommit=True) as sender,
        ):
            listener.execute("LISTEN news")
            for text in ("one", "two"):
                sender.execute("SELECT pg_notify('news', %s)", [text])
                (heard,) = listener.notifies(timeout=30, stop_after=1)
                assert (heard.channel, heard.payload, heard.pid) == ("news", text, sender.info.backend_pid)
            assert sender.execute("SELECT pg_backend_pid()").fetchone() == (sender.info.backend_pid,)

            # Delivery is deferred until the listener's transaction ends.
            listener.execute("BEGIN")
            sender.execute("NOTIFY news, 'three'")
            assert listener.execute("SELECT 1").fetchone() == (1,)
            assert list(listener.notifies(timeout=0.2)) == []
            listener.execute("COMMIT")
            assert [one.payload for one in listener.notifies(timeout=30, stop_after=1)] == ["three"]
