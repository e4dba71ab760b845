"""`txndb node time-offset` lets a cluster serve again after all its clocks were ahead (rule T9)."""

from __future__ import annotations

import re
from contextlib import ExitStack

import pytest
from click.testing import CliRunner

import txndb
from tests.support.waiting import wait_until
from txndb.shell.time_offset import time_offset
from txndb.testing.cluster import faked_clock, faketime_library, write_offset
from txndb.tools.localcluster import HOST, LocalNode, free_port

pytestmark = pytest.mark.slow

DAY_S = 86_400


@pytest.mark.skipif(faketime_library() is None, reason="libfaketime is not installed (Debian: faketime)")
def test_time_offset_command_restores_service_after_all_clocks_were_a_day_ahead(tmp_path):
    environment = faked_clock(tmp_path / "clock")
    write_offset(tmp_path / "clock", DAY_S * 1_000_000)
    addresses = [f"{HOST}:{free_port()}" for _ in range(2)]
    directories = [f"--data={tmp_path}/node{number}/data" for number in (1, 2)]
    with ExitStack() as stack:

        def spawn(number, environment=None):
            home = tmp_path / f"node{number}"
            node = LocalNode(number, home, (), rpc=addresses[number - 1], environment=environment)
            stack.callback(node.kill)
            node.spawn(addresses[: number - 1])
            return node

        def command(*arguments):
            return CliRunner().invoke(time_offset, [*directories, *arguments])

        nodes = []
        for number in (1, 2):
            nodes.append(spawn(number, environment))
            nodes[-1].wait_ready()
        with txndb.connect(nodes[0].url, autocommit=True) as connection:
            connection.execute("CREATE TABLE t AS SELECT 1 AS k")
        assert command().exit_code == 1  # the nodes are running
        write_offset(tmp_path / "clock", 0)
        wait_until(lambda: "txndb node time-offset" in nodes[0].log_path.read_text())
        for node in nodes:
            node.kill()

        needed_s = max(map(int, re.findall(r"needs at least (\d+) s", command().output)))
        assert DAY_S - 120 < needed_s < DAY_S + 20
        assert "too small" in command("--set=3600").output
        assert "2112" in command(f"--set={10**10}").output
        assert command(f"--set={needed_s}").exit_code == 0
        nodes = [spawn(1), spawn(2)]
        for node in nodes:
            node.wait_ready()
        with txndb.connect(nodes[1].url, autocommit=True) as connection:
            connection.execute("ALTER TABLE t ADD COLUMN v int DEFAULT 2")
            assert connection.execute("TABLE t").fetchall() == [(1, 2)]
