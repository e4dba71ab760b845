"""Measures the overhead of TLS on Linux: `python -m bench.tls [PAIRS] [--together]`.

The demo's transfers run alternately on three nodes with TLS and on three without. With `--together` both clusters run
at once, so that background load affects them equally. Each pair of runs uses new clusters, because the placement of
leaders affects the result. Processor time includes both nodes and clients.
"""

import asyncio
import os
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import Manager
from pathlib import Path
from statistics import quantiles
from threading import Barrier

import click

from txndb.tools.demo import Demo
from txndb.tools.keyring import Keyring
from txndb.tools.localcluster import LocalCluster, wait_replicated

TURN_S = 10.0


def processor_s(cluster: LocalCluster) -> float:
    stats = [
        Path(f"/proc/{node.info.pid}/stat").read_text().rpartition(")")[2].split() for node in cluster.nodes
    ]
    return time.process_time() + sum(int(stat[11]) + int(stat[12]) for stat in stats) / os.sysconf(
        "SC_CLK_TCK"
    )


def measure(secured: bool, start: Barrier) -> tuple[float, float]:
    """Run the demo on a new cluster. Return transfers per second, and processor milliseconds per transfer."""
    spent: list[float] = []
    with (
        tempfile.TemporaryDirectory() as home,
        LocalCluster(Path(home), 3, keyring=Keyring(Path(home)) if secured else None) as cluster,
    ):
        wait_replicated(cluster.nodes)
        start.wait(120)
        result = asyncio.run(
            Demo(cluster, TURN_S, kill=False).run(lambda _: spent.append(processor_s(cluster)))
        )
        for node in cluster.nodes:
            node.kill()
    assert result.ok, result
    return result.tps, 1000 * (spent[-1] - spent[0]) / result.transfers


@click.command()
@click.argument("pairs", default=10, type=click.IntRange(2))
@click.option("--together", is_flag=True)
def main(pairs: int, together: bool) -> None:
    plain, tls, turns = False, True, []
    with Manager() as manager, ProcessPoolExecutor(1 + together) as pool:
        start = manager.Barrier(1 + together)
        for number in range(pairs):
            order = (plain, tls) if number % 2 else (tls, plain)
            turns.append(dict(zip(order, pool.map(measure, order, (start, start)), strict=True)))
    print("| Median, with quartiles | Without TLS | With TLS | Ratio |\n|---|---|---|---|")
    for at, name in enumerate(("transfers a second", "processor time of a transfer, ms")):
        rows = [(pair[plain][at], pair[tls][at], pair[tls][at] / pair[plain][at]) for pair in turns]
        cells = []
        for values in zip(*rows, strict=True):
            low, middle, high = quantiles(values)
            cells.append(f"{middle:.2f} ({low:.2f} to {high:.2f})")
        print(f"| {name} | {' | '.join(cells)} |")


if __name__ == "__main__":
    main()
