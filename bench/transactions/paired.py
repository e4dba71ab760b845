"""Compares the processor time that builds spend on a transaction: `python bench/transactions/paired.py main .`.

Each build gets three nodes. All clusters run the same transactions at the same time and in step, so whatever slows the
machine slows them alike, and none gets larger batches by running faster. A cost of 0.90 means that a build needs 10 %
less processor time than the first one, at equal throughput. It needs Linux.
"""

from __future__ import annotations

import argparse
import random
import selectors
import sys
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass
from itertools import chain
from statistics import median
from typing import NamedTuple

import psycopg

from bench.support import ROOT
from bench.support.builds import BUILD_HELP, program_of
from bench.support.clusters import pids_of, temporary_cluster
from bench.support.processor import processor_ms
from bench.support.rounds import positive, ratio_over_starts
from bench.transactions.paired_workloads import (
    NODES,
    TIMEOUT_S,
    WORKLOADS,
    Disturbed,
    Workload,
    is_placed,
    load,
)
from txndb.tools.localcluster import LocalCluster, LocalNode

WARM_UP_S = 2.0
ROUND_S = 1.0


@dataclass
class Side:
    """The nodes of one build, and what its clients have done in the current round."""

    nodes: list[LocalNode]
    committed: int = 0
    waited_s: float = 0.0


class Sample(NamedTuple):
    cost_ms: float
    latency_s: float
    transactions: int


Round = list[Sample]
"""A sample of each build."""


class Client:
    """Clients with the same number are *twins*: they run the same transactions, each on its own cluster."""

    def __init__(self, side: Side, workload: Workload, number: int, gateways: int) -> None:
        self.connection = psycopg.connect(side.nodes[number % gateways].url, autocommit=True)
        self._libpq = self.connection.pgconn
        self._side = side
        self._workload = workload
        self._rand = random.Random(number)
        self._names: dict[str, bytes] = {}

    def transaction(self) -> Iterator[bool]:
        """Yield whenever an answer is awaited. An aborted transaction costs time, but does not count."""
        began_s = time.monotonic()
        for sql, *parameters in self._workload(self._rand):
            if sql not in self._names:
                self._names[sql] = b"s%d" % len(self._names)
                self._libpq.send_prepare(self._names[sql], sql.encode())
                yield True
                if not self._receive():
                    del self._names[sql]
                    break
            self._libpq.send_query_prepared(self._names[sql], [b"%d" % value for value in parameters])
            yield True
            if not self._receive():
                break
        else:
            self._side.committed += 1
        self._side.waited_s += time.monotonic() - began_s

    def _receive(self) -> bool:
        """Read an answer. After a conflict, roll back and return False."""
        result, *_ = iter(self._libpq.get_result, None)
        if result.status != psycopg.pq.ExecStatus.FATAL_ERROR:
            return True
        if not (result.error_field(psycopg.pq.DiagnosticField.SQLSTATE) or b"").startswith(b"40"):
            raise SystemExit(f"a statement has failed: {result.error_message.decode()}")
        self._libpq.exec_(b"ROLLBACK")
        return False

    def close(self) -> None:
        self.connection.close()


def drive(all_twins: list[list[Client]], seconds: float) -> None:
    """Run transactions for about this long. Twins begin each one together, in random order."""
    end_s = time.monotonic() + seconds

    def begin(twins: list[Client]) -> None:
        running = set(twins)
        for client in random.sample(twins, len(twins)):
            next(steps := client.transaction())
            waiting.register(client.connection, selectors.EVENT_READ, (client, steps, twins, running))

    with selectors.DefaultSelector() as waiting:
        for twins in all_twins:
            begin(twins)
        while waiting.get_map():
            if not (answered := waiting.select(TIMEOUT_S)):
                raise SystemExit("a statement got no answer")
            for key, _ in answered:
                client, steps, twins, running = key.data
                if not next(steps, False):
                    waiting.unregister(key.fileobj)
                    running.remove(client)
                    if not running and time.monotonic() < end_s:
                        begin(twins)


def run_round(sides: list[Side], all_twins: list[list[Client]]) -> Round:
    """Work that a node defers counts in the next round, which follows without a pause."""
    before_ms = [processor_ms(pids_of(side.nodes)) for side in sides]
    for side in sides:
        side.committed = 0
        side.waited_s = 0.0
    drive(all_twins, ROUND_S)
    samples = []
    for side, earlier_ms in zip(sides, before_ms, strict=True):
        if not side.committed:
            raise Disturbed("a round had no commit")
        used_ms = processor_ms(pids_of(side.nodes)) - earlier_ms
        samples.append(Sample(used_ms / side.committed, side.waited_s / side.committed, side.committed))
    return samples


def measure(sides: list[Side], workload: Workload, options: argparse.Namespace) -> list[Round]:
    with ExitStack() as stack:
        all_twins = [
            [stack.enter_context(closing(Client(side, workload, number, options.gateways))) for side in sides]
            for number in range(options.clients)
        ]
        drive(all_twins, WARM_UP_S)
        rounds = [run_round(sides, all_twins) for _ in range(options.rounds)]
    if not all(is_placed(side.nodes) for side in sides):
        raise Disturbed("a lease has moved")
    return rounds


def start_side(program: Sequence[str], stack: ExitStack) -> Side:
    def define_node(cluster: LocalCluster, number: int) -> LocalNode:
        return cluster.define_node([f"--locality=home=n{number - 1}"], program=program)

    cluster = stack.enter_context(temporary_cluster(NODES, ["--memory=1GB"], define_node=define_node))
    stack.callback(cluster.kill)
    load(cluster.nodes)
    return Side(cluster.nodes)


def run_start(programs: list[list[str]], options: argparse.Namespace) -> dict[str, list[Round]]:
    """Start a new cluster of each build, and return the rounds of each workload."""
    with ExitStack() as stack:
        with ThreadPoolExecutor(len(programs)) as threads:
            sides = list(threads.map(lambda program: start_side(program, stack), programs))
        return {name: measure(sides, WORKLOADS[name], options) for name in options.workloads}


def table_row(name: str, starts: list[list[Round]], build: int) -> str:
    cost = ratio_over_starts([[one[build].cost_ms / one[0].cost_ms for one in rounds] for rounds in starts])
    latency = ratio_over_starts(
        [[one[build].latency_s / one[0].latency_s for one in rounds] for rounds in starts]
    )
    old = [one[0] for one in chain.from_iterable(starts)]
    old_ms = median(sample.cost_ms for sample in old)
    rate = median(sample.transactions for sample in old) / ROUND_S
    return f"| {name} | {cost:.3f} | {latency:.3f} | {old_ms:.2f} | {rate:,.0f} |"


def report(starts: list[dict[str, list[Round]]], options: argparse.Namespace) -> None:
    for build, title in enumerate(options.new, 1):
        print(
            f"\n{title} / {options.old}: {len(starts)} x {options.rounds} rounds, {options.clients} clients\n"
        )
        print("| Workload | Cost | Latency | Old cost, ms | Transactions/s |")
        print("|---" * 5 + "|")
        for name in options.workloads:
            print(table_row(name, [start[name] for start in starts], build))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", help=BUILD_HELP)
    parser.add_argument("new", nargs="+", help="the builds to compare with it")
    parser.add_argument("--workloads", nargs="+", choices=WORKLOADS, default=list(WORKLOADS))
    parser.add_argument("--starts", type=positive, default=4, help="how often fresh clusters are started")
    parser.add_argument(
        "--rounds", type=positive, default=6, help="of a second, for each workload in each start"
    )
    parser.add_argument("--clients", type=positive, default=18, help="for each cluster")
    parser.add_argument(
        "--gateways", type=int, choices=(1, 2, 3), default=3, help="the nodes that clients use"
    )
    options = parser.parse_args()
    starts = []
    with ExitStack() as stack:
        programs = [stack.enter_context(program_of(build, ROOT)) for build in (options.old, *options.new)]
        for number in range(1, options.starts + 1):
            try:
                starts.append(run_start(programs, options))
            except Disturbed as reason:
                print(f"Start {number} is left out: {reason}.", file=sys.stderr)
            else:
                print(f"Start {number} is done.", file=sys.stderr)
    if not starts:
        raise SystemExit("The machine is too busy.")
    report(starts, options)


if __name__ == "__main__":
    main()
