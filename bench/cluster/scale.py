"""Measures in the simulator how the cost per node changes as nodes, ranges and load grow in proportion.

Each node has one client, which runs point reads, single-row updates and transfers on random rows. A message is a
frame or a call that a node receives. Processor time covers the node's callbacks, including the simulated disk and
network.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import time
from collections import Counter
from random import Random
from statistics import mean
from typing import NamedTuple

from txndb.cluster.node import Node
from txndb.cluster.policy import ClusterSettings, Policy
from txndb.exceptions import RetryError
from txndb.sim.clients import SimConnection
from txndb.sim.machine.host import Machinery
from txndb.sim.machine.loop import Incarnation, VirtualLoop
from txndb.sim.machine.network import Network, NetworkOptions
from txndb.sim.machine.process import NodeCore, node_parts
from txndb.sim.trace import Trace

SIZES = (3, 10, 30, 100)
RANGES_PER_NODE = 3
ROWS_PER_RANGE = 100
TRANSACTIONS_PER_SECOND = 20
"""The number of transactions per simulated second that each node's one client starts."""
MEASURED_S = 12
SETTLED_S = 12


class Meter(Trace):
    """Counts each node's messages and processor time."""

    def __init__(self) -> None:
        super().__init__()
        self.messages: Counter[int] = Counter()
        self.seconds: Counter[str] = Counter()
        self.last_s = 0.0

    def message(self, now_us: int, sender: int, receiver: int, payload: bytes) -> None:
        self.messages[receiver] += 1

    def after_event(self, incarnation: Incarnation) -> None:
        began_s, self.last_s = self.last_s, time.thread_time()
        self.seconds[incarnation.name] += self.last_s - began_s


class Costs(NamedTuple):
    """Each node's messages and processor time per simulated second."""

    messages: list[float]
    microseconds: list[float]


class Cluster:
    """A simulated cluster without faults, with one table whose ranges are spread evenly over the nodes."""

    def __init__(self, size: int) -> None:
        self.loop, self.meter, self.rng = VirtualLoop(), Meter(), Random(size)
        network = Network(self.loop, Random(1), NetworkOptions(), self.meter)
        policy = Policy(settings=ClusterSettings(consistency_check_interval=0))
        self.hosts = Machinery(network, node_parts(real_periods=True), 1, size, policy=policy).hosts()
        self.rows = size * RANGES_PER_NODE * ROWS_PER_RANGE
        self.committed = 0

    def nodes(self) -> list[Node]:
        return [host.core.node for host in self.hosts if isinstance(host.core, NodeCore)]

    async def connect(self, number: int) -> SimConnection:
        connection = SimConnection(self.hosts[number], 60_000_000)
        await connection.open()
        return connection

    async def load(self, session: SimConnection) -> None:
        await session.execute("CREATE TABLE accounts (id int PRIMARY KEY, balance int)")
        await session.execute(f"INSERT INTO accounts SELECT i, 0 FROM generate_series(0, {self.rows - 1}) i")
        cuts = ", ".join(f"({key})" for key in range(0, self.rows, ROWS_PER_RANGE))
        await session.execute(f"ALTER TABLE accounts SPLIT AT VALUES {cuts}")

    async def set_up(self) -> float:
        """Start the nodes and load the table. Return the simulated seconds that rebalancing took."""
        for host in self.hosts:
            host.start()
            while not host.ready:  # noqa: ASYNC110 - the time is virtual
                await asyncio.sleep(0.01)
        await self.load(await self.connect(0))
        began_s = changed_s = self.loop.time()
        before = None
        while self.loop.time() < changed_s + SETTLED_S:
            await asyncio.sleep(1)
            layout = [(len(node.store.slots), len(list(node.store.leaders()))) for node in self.nodes()]
            if layout != before:
                before, changed_s = layout, self.loop.time()
        return changed_s - began_s

    async def work(self, number: int) -> None:
        session, update = (
            await self.connect(number),
            "UPDATE accounts SET balance = balance + $1 WHERE id = $2",
        )
        due_s = self.loop.time()
        while True:
            due_s += self.rng.expovariate(TRANSACTIONS_PER_SECOND)
            await asyncio.sleep(due_s - self.loop.time())
            payer, payee = sorted(self.rng.sample(range(self.rows), 2))
            key = self.rng.choice((payer, payee))
            read, write = [("SELECT balance FROM accounts WHERE id = $1", (key,))], [(update, (0, key))]
            transfer = [("BEGIN", ()), (update, (-1, payer)), (update, (1, payee)), ("COMMIT", ())]
            try:
                for sql, parameters in self.rng.choice((read, read, write, transfer)):
                    await session.execute(sql, parameters)
                self.committed += 1
            except RetryError:
                await session.execute("ROLLBACK")

    def wait(self, seconds: float) -> None:
        self.loop.run_until_us(self.loop.now_us + int(seconds * 1e6))
        assert not self.loop.problems, self.loop.problems

    def measure(self) -> Costs:
        meter, self.committed = self.meter, 0
        meter.messages.clear()
        meter.seconds.clear()
        gc.disable()
        meter.last_s, self.loop.after_event = time.thread_time(), meter.after_event
        self.wait(MEASURED_S)
        self.loop.after_event = None
        gc.enable()
        return Costs(
            [count / MEASURED_S for count in meter.messages.values()],
            [1e6 * seconds / MEASURED_S for seconds in meter.seconds.values()],
        )


def table_row(size: int) -> str:
    cluster = Cluster(size)
    spread_s = cluster.loop.run_until_complete(cluster.set_up())
    idle = cluster.measure()
    for number in range(size):
        cluster.loop.create_task(cluster.work(number))
    cluster.wait(3)
    busy = cluster.measure()
    rate = cluster.committed / MEASURED_S
    cluster.loop.dispose()
    return (
        f"| {size} | {mean(idle.messages):.1f} | {mean(idle.microseconds):,.0f} "
        f"| {sum(busy.messages) / rate:.1f} | {sum(busy.microseconds) / rate:,.0f} "
        f"| {max(busy.messages) / mean(busy.messages):.2f} | {max(busy.microseconds) / mean(busy.microseconds):.2f} "
        f"| {spread_s:.0f} s |"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", type=int, nargs="+", default=SIZES, help="the sizes of the clusters")
    options = parser.parse_args()
    gc.set_threshold(50_000, 20, 50)
    print(
        "| Nodes | Idle node, messages/s | Idle node, µs/s | Transaction, messages | Transaction, µs "
        "| Busiest node / mean, messages | Busiest node / mean, time | Time to spread |"
    )
    print("|---" * 8 + "|")
    for size in options.nodes:
        print(table_row(size), flush=True)


if __name__ == "__main__":
    main()
