"""Three nodes of CockroachDB, from conda-forge's package `go-cockroach`."""

from __future__ import annotations

import os
import signal
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

import psycopg

from bench.peers.programs import install, running
from bench.peers.systems import MEMORY_GB, NODES, split_at
from bench.support.transactions import execute
from tests.support.waiting import wait_until
from txndb.tools.localcluster import HOST, free_port

VERSION = "19.2.7"
WITHOUT_DIAGNOSTICS = {"COCKROACH_SKIP_ENABLING_DIAGNOSTIC_REPORTING": "true", "COCKROACH_CRASH_REPORTS": ""}
"""These variables switch off usage reports, checks for updates and crash reports."""
QUARTER_OF_MEMORY = f"{MEMORY_GB * 1024 // 4}MiB"
"""Its production checklist recommends this size for the cache, and for the memory of statements."""
REPLICATION_TIMEOUT_S = 300


class Cockroach:
    name = "CockroachDB"
    version = VERSION

    def __init__(self, home: Path, stack: ExitStack) -> None:
        self._program = install("cockroach", [f"go-cockroach={VERSION}"]) / "cockroach"
        self._environment = os.environ | WITHOUT_DIAGNOSTICS
        self._home = home
        self._stack = stack
        self._addresses = [f"{HOST}:{free_port()}" for _ in range(NODES)]
        self.urls = [f"postgresql://root@{address}/defaultdb?sslmode=disable" for address in self._addresses]
        self._processes = [self._spawn(number) for number in range(NODES)]

    def _spawn(self, number: int) -> subprocess.Popen[bytes]:
        command = [
            self._program,
            "start",
            "--insecure",
            f"--store=node{number}",
            f"--listen-addr={self._addresses[number]}",
            f"--http-addr={HOST}:{free_port()}",
            f"--join={','.join(self._addresses)}",
            f"--cache={QUARTER_OF_MEMORY}",
            f"--max-sql-memory={QUARTER_OF_MEMORY}",
        ]
        log_path = self._home / f"node{number}.log"
        return self._stack.enter_context(running(command, log_path, environment=self._environment))

    def initialize(self) -> None:
        """Form the cluster, and wait until all its ranges have three replicas."""
        command = [self._program, "init", "--insecure", f"--host={self._addresses[0]}"]
        wait_until(
            lambda: (
                not subprocess.run(
                    command, env=self._environment, capture_output=True, check=False
                ).returncode
            )
        )
        fewest_replicas = "SELECT min(array_length(replicas, 1)) FROM crdb_internal.ranges_no_leases"
        wait_until(lambda: self._value_of(fewest_replicas) == NODES, REPLICATION_TIMEOUT_S)
        assert not self._value_of("SHOW CLUSTER SETTING diagnostics.reporting.enabled")

    def _value_of(self, query: str, number: int = 0) -> object:
        with psycopg.connect(self.urls[number], autocommit=True) as connection:
            return connection.execute(query.encode()).fetchall()[-1][0]

    def pids(self) -> list[int]:
        return [process.pid for process in self._processes]

    def split(self, table: str, keys: Sequence[int]) -> None:
        split_at(self.urls[0], table, keys)

    def analyze(self, table: str) -> None:
        execute(self.urls[0], f"CREATE STATISTICS benchmark FROM {table}")

    def _leaseholder(self, table: str) -> int:
        """Return the number of the node that has the lease of a table's last range. Each node has one store."""
        store = self._value_of(f"SELECT lease_holder FROM [SHOW RANGES FROM TABLE {table}]")
        own_store = """SELECT store_id FROM crdb_internal.kv_store_status
            WHERE node_id = (SELECT max(node_id) FROM crdb_internal.node_runtime_info)"""
        return next(number for number in range(NODES) if self._value_of(own_store, number) == store)

    @contextmanager
    def killed(self, table: str) -> Iterator[None]:
        number = self._leaseholder(table)
        self._processes[number].kill()
        self._processes[number].wait()
        yield
        self._processes[number] = self._spawn(number)
        self._wait_until_live(number)

    @contextmanager
    def frozen(self, table: str) -> Iterator[None]:
        number = self._leaseholder(table)
        self._processes[number].send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._processes[number].send_signal(signal.SIGCONT)
        self._wait_until_live(number)

    def _wait_until_live(self, number: int) -> None:
        live_nodes = "SELECT count(*) FROM crdb_internal.gossip_nodes WHERE is_live"
        wait_until(lambda: self._value_of(live_nodes, number) == NODES)


@contextmanager
def cockroach_cluster() -> Iterator[Cockroach]:
    with tempfile.TemporaryDirectory(prefix="txndb-cockroach-") as home, ExitStack() as stack:
        cluster = Cockroach(Path(home), stack)
        cluster.initialize()
        yield cluster
