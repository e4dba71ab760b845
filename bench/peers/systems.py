"""What the comparison needs of a replicated database, and txndb as one of them."""

from __future__ import annotations

import signal
from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import Protocol

from bench.support.application import leaseholder
from bench.support.clusters import pids_of, temporary_cluster
from bench.support.transactions import execute
from txndb.releases.versions import RELEASE
from txndb.tools.localcluster import LocalCluster

NODES = 3
MEMORY_GB = 2
"""The memory of each node. The peers get the shares of it that their manuals recommend."""
CLOCK_ERROR_US = 1000


class System(Protocol):
    """Three servers that replicate synchronously."""

    name: str
    version: str
    urls: list[str]
    """The addresses over which clients spread evenly."""

    def pids(self) -> list[int]:
        """Return the processes whose time, with that of their children, is the system's cost."""

    def split(self, table: str, keys: Sequence[int]) -> None:
        """Split a table at these keys, if the system has ranges."""

    def analyze(self, table: str) -> None:
        """Collect the planner's statistics of a table."""

    def killed(self, table: str) -> AbstractContextManager[None]:
        """Kill the database process that takes a table's writes. After the block, all three servers run again."""

    def frozen(self, table: str) -> AbstractContextManager[None]:
        """Suspend all processes of that server during the block, as if its machine had failed."""


def split_at(url: str, table: str, keys: Sequence[int]) -> None:
    execute(url, f"ALTER TABLE {table} SPLIT AT VALUES {', '.join(f'({key})' for key in keys)}")


class Txndb:
    name = "txndb"
    version = RELEASE

    def __init__(self, cluster: LocalCluster) -> None:
        self._cluster = cluster
        self.urls = [node.url for node in cluster.nodes]

    def pids(self) -> list[int]:
        return pids_of(self._cluster.nodes)

    def split(self, table: str, keys: Sequence[int]) -> None:
        split_at(self.urls[0], table, keys)

    def analyze(self, table: str) -> None:
        execute(self.urls[0], f"ANALYZE {table}")

    @contextmanager
    def killed(self, table: str) -> Iterator[None]:
        node = leaseholder(self._cluster, table)
        node.kill()
        yield
        self._cluster.restart(node)

    @contextmanager
    def frozen(self, table: str) -> Iterator[None]:
        node = leaseholder(self._cluster, table)
        node.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            node.send_signal(signal.SIGCONT)


@contextmanager
def txndb_cluster(program: Sequence[str] = ()) -> Iterator[Txndb]:
    """Run three nodes, of another build if `program` is given."""
    options = [f"--memory={MEMORY_GB}GB", f"--clock=fixed:{CLOCK_ERROR_US}"]
    with temporary_cluster(
        NODES, options, define_node=lambda cluster, _: cluster.define_node(program=program)
    ) as cluster:
        yield Txndb(cluster)
