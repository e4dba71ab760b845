"""Tests that the command-line tools work without optional dependencies, by using txndb's driver instead of psycopg."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from pathlib import Path
from random import Random

import pytest

from txndb.client import OperationalError, connect
from txndb.client.target import parse_target
from txndb.testing.jepsen.client import WireConnection
from txndb.tools.connections import DriverChannel
from txndb.workloads.api import ConnectionLostError

_CLI_WITHOUT_EXTRAS = """import sys
sys.modules.update(psycopg=None, lark=None)
import txndb.tools.demo, txndb.testing.jepsen.run, txndb.sql.parse.lalr, txndb.shell.cli
txndb.sql.parse.lalr.load()
txndb.shell.cli.main()"""


def test_bench_command_runs_without_psycopg(postgres_url: str) -> None:
    bench = ["bench", "bank", "--url", postgres_url, "--clients=1", "--seconds=0.1", "--rows=100", "--json"]
    assert b'"errors":0' in subprocess.check_output([sys.executable, "-c", _CLI_WITHOUT_EXTRAS, *bench])
    with connect(postgres_url) as conn:
        conn.execute("DROP TABLE bench_bank")


@pytest.mark.parametrize("method", ["md5", "scram-sha-256"])
def test_driver_logs_in_to_postgresql_with_md5_and_scram(postgres_url: str, method: str) -> None:
    with connect(postgres_url, autocommit=True) as admin:
        admin.execute(f"SET password_encryption = '{method}'; CREATE USER \"{method}\" PASSWORD 'sésame'")
        rules = Path(admin.execute("SHOW hba_file").fetchall()[0][0])
        rules.write_text(f"host all {method} 127.0.0.1/32 {method}\n{rules.read_text()}")
        admin.execute("SELECT pg_reload_conf()")
        with pytest.raises(OperationalError, match="password authentication failed"):
            while True:  # until PostgreSQL has reloaded pg_hba.conf
                connect(postgres_url, user=method, password="wrong").close()
        connect(postgres_url, user=method, password="sésame").close()
        admin.execute(f'DROP USER "{method}"')


@pytest.mark.process
def test_jepsen_connection_using_the_txndb_driver_runs_queries_and_enforces_its_timeout(
    node_url: str,
) -> None:
    async def scenario() -> None:
        channel = await DriverChannel.open(*parse_target(node_url).hosts[0], "defaultdb", Random(1))
        for number in range(3):
            assert (await channel.ask("SELECT $1 % 5, NULL", (number,))).rows == [(number, None)]
        with pytest.raises(ConnectionLostError, match="no answer"):
            await WireConnection(1, channel, 0.01).execute("SELECT pg_sleep(100)")

    asyncio.run(scenario())
