"""Starts temporary clusters of txndb nodes, and reads their metrics."""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from urllib.request import urlopen

from txndb.tools.localcluster import LocalCluster, LocalNode, wait_replicated


@contextmanager
def temporary_cluster(
    nodes: int,
    options: Sequence[str] = (),
    *,
    replicated: bool = True,
    define_node: Callable[[LocalCluster, int], LocalNode] = lambda cluster, number: cluster.define_node(),
) -> Iterator[LocalCluster]:
    """Run a cluster in a temporary directory. With `replicated`, yield it only once its ranges have all their replicas.

    If the nodes differ from each other, `define_node` defines the one with the given number, which counts from 1.
    """
    with tempfile.TemporaryDirectory(prefix="txndb-bench-") as directory:
        cluster = LocalCluster(Path(directory), 0, options)
        for number in range(1, nodes + 1):
            define_node(cluster, number)
        with cluster:
            if replicated and nodes > 1:
                wait_replicated(cluster.nodes)
            yield cluster


def pids_of(nodes: Sequence[LocalNode]) -> list[int]:
    return [node.info.pid for node in nodes]


def read_metrics(node: LocalNode, *prefixes: str) -> dict[str, float]:
    """Return those of a node's metrics whose names begin with one of the prefixes."""
    with urlopen(f"http://{node.info.http}/metrics") as page:
        lines = [line.split() for line in map(bytes.decode, page) if line.startswith(prefixes)]
    return {name: float(value) for name, value in lines}


def leases_lost(nodes: Sequence[LocalNode]) -> int:
    """Count the lost leases, each of which causes an election. Lease transfers for rebalancing do not count."""
    name = "txndb_leases_lost_total"
    return round(sum(read_metrics(node, name)[name] for node in nodes))
