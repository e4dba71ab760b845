"""Measures the overhead of TLS on Linux: `python bench/transactions/tls.py [PAIRS] [--together]`.

The demo's transfers run alternately on three nodes with TLS and on three without. With `--together` both clusters run
at once, so that background load affects them equally. Each pair of runs uses new clusters, because the placement of
leaders affects the result. Processor time includes both nodes and clients.
"""

import asyncio
import os
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import Manager
from statistics import quantiles
from threading import Barrier

import click

from bench.support.clusters import pids_of, temporary_cluster
from bench.support.processor import processor_ms
from txndb.tools.demo import Demo

TURN_S = 10.0


def measure(secured: bool, start: Barrier) -> tuple[float, float]:
    """Run the demo on a new cluster. Return transfers per second, and processor milliseconds per transfer."""
    spent: list[float] = []
    with temporary_cluster(3, secure=secured) as cluster:
        pids = [os.getpid(), *pids_of(cluster.nodes)]
        start.wait(120)
        result = asyncio.run(
            Demo(cluster, TURN_S, kill=False).run(lambda _: spent.append(processor_ms(pids)))
        )
        for node in cluster.nodes:
            node.kill()
    assert result.ok, result
    return result.tps, (spent[-1] - spent[0]) / result.transfers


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
