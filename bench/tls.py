"""What TLS costs: `python -m bench.tls [PAIRS]`, on Linux.

A plain and a secured cluster of three nodes take the demo's transfers in short turns, so that whatever else the
machine does hits both. Processor time is that of nodes and clients together.
"""

import asyncio
import os
import sys
import tempfile
import time
from pathlib import Path
from statistics import quantiles

import txndb
from txndb.tools.demo import Demo
from txndb.tools.keyring import Keyring
from txndb.tools.localcluster import LocalCluster, wait_replicated

TURN_S = 4.0


def processor_s(cluster: LocalCluster) -> float:
    stats = [
        Path(f"/proc/{node.info.pid}/stat").read_text().rpartition(")")[2].split() for node in cluster.nodes
    ]
    return time.process_time() + sum(int(one[11]) + int(one[12]) for one in stats) / os.sysconf("SC_CLK_TCK")


def turn(cluster: LocalCluster) -> tuple[float, float]:
    """Transfers a second, and milliseconds of processor time for each."""
    spent: list[float] = []
    result = asyncio.run(Demo(cluster, TURN_S, kill=False).run(lambda _: spent.append(processor_s(cluster))))
    assert result.ok, result
    with txndb.connect(cluster.nodes[0].url) as conn:
        conn.execute("DROP TABLE accounts, transfers")
    return result.tps, 1000 * (spent[-1] - spent[0]) / result.transfers


def main(home: Path, pairs: int) -> None:
    with (
        LocalCluster(home / "plain", 3) as plain,
        LocalCluster(home / "tls", 3, keyring=Keyring(home)) as tls,
    ):
        wait_replicated(plain.nodes)
        wait_replicated(tls.nodes)
        turns = [{one: turn(one) for one in ((plain, tls) if n % 2 else (tls, plain))} for n in range(pairs)]
    for at, name in enumerate(("transfers/s", "processor ms/transfer")):
        rows = [(pair[plain][at], pair[tls][at], pair[tls][at] / pair[plain][at]) for pair in turns]
        for label, values in zip(("plain", "secured", "ratio"), zip(*rows, strict=True), strict=True):
            low, middle, high = quantiles(values)
            print(f"{name}, {label}: {middle:.2f} (quartiles {low:.2f} to {high:.2f})")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        main(Path(directory), int(sys.argv[1]) if sys.argv[1:] else 12)
