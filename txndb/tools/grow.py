"""`txndb demo --grow`: while transfers run, the cluster grows to five nodes, loses one permanently, and replaces its
replicas.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final, NamedTuple

from rich.console import Group, RenderableType
from rich.table import Table
from rich.text import Text

from txndb.aio import Connection
from txndb.exceptions import UnavailableError
from txndb.tools.demo import ACCOUNTS, Demo, connect

NODES: Final = 5
RANGES: Final = 10
DEAD_AFTER: Final = "5s"
POLL_S: Final = 0.5
STEP_S: Final = 120.0
_COLOURS: Final = {"live": "green", "silent": "yellow", "dead": "red"}


class NodeLoad(NamedTuple):
    """A node's row of `txndb_internal.nodes`."""

    node_id: int
    liveness: str
    membership: str
    replicas: int
    leases: int


def is_even(loads: list[NodeLoad]) -> bool:
    """Return whether every live node's replica count and lease count are within one of the mean."""
    counts = [(one.replicas, one.leases) for one in loads if one.liveness == "live"]
    return all(
        abs(count - sum(kind) / len(kind)) <= 1 for kind in zip(*counts, strict=True) for count in kind
    )


class GrowScenario:
    """The scenario of `--grow`, and its live display."""

    def __init__(self) -> None:
        self.loads: list[NodeLoad] = []
        self.steps: list[str] = []

    async def play(self, demo: Demo) -> None:
        """Run the scenario, starting from three nodes."""
        cluster = demo.cluster
        async with await connect(cluster.nodes[0]) as conn:
            await conn.execute(f"SET CLUSTER SETTING node_dead_after = '{DEAD_AFTER}'")
            await self._until(conn, demo, "Leases spread over three nodes", is_even)
            while len(cluster.nodes) < NODES:
                self._log_step(demo, f"Node {len(cluster.nodes) + 1} joins")
                await asyncio.to_thread(cluster.add)
            await self._until(conn, demo, "Replicas and leases spread over five", _all_even)
            victim = cluster.nodes.pop(1)
            lost = demo.killed_node = victim.info.node
            await asyncio.to_thread(victim.kill)

            def it(loads: list[NodeLoad]) -> NodeLoad:
                return next(one for one in loads if one.node_id == lost)

            await self._until(
                conn, demo, f"Node {lost} is killed, for good", lambda now: it(now).liveness == "dead"
            )
            await self._until(
                conn, demo, "Its replicas are rebuilt on the others", lambda now: not it(now).replicas
            )
            await conn.execute(f"ALTER NODE {lost} DECOMMISSION")
            await asyncio.to_thread(cluster.add)
            await self._until(conn, demo, "It is decommissioned, and a new node takes its share", _all_even)

    def _log_step(self, demo: Demo, what: str) -> None:
        self.steps.append(f"{demo.elapsed_s:5.1f} s  {what}")

    async def _until(
        self, conn: Connection, demo: Demo, what: str, done: Callable[[list[NodeLoad]], bool]
    ) -> None:
        self._log_step(demo, what)
        for _ in range(int(STEP_S / POLL_S)):
            cursor = await conn.execute(f"SELECT {', '.join(NodeLoad._fields)} FROM txndb_internal.nodes")
            self.loads = [NodeLoad(*row) for row in await cursor.fetchall()]
            if done(self.loads):
                return
            await asyncio.sleep(POLL_S)
        raise UnavailableError(f"a step of the --grow demo did not finish within {STEP_S:g} s: {what}")

    def picture(self, demo: Demo) -> RenderableType:
        """Render the steps so far, each node's replicas and leases, and the number of transfers."""
        table = Table("node", "state", "replicas (● leads, ○ follows)", box=None)
        for one in self.loads:
            state = one.liveness if one.membership == "active" else one.membership
            held = "● " * one.leases + "○ " * (one.replicas - one.leases)
            table.add_row(str(one.node_id), state, held, style=_COLOURS[one.liveness])
        tally = f"{demo.tally.transfers:,} transfers, total {demo.tally.total:,}"
        return Group(Text("\n".join(self.steps)), "", table, "", Text(tally))


def _all_even(loads: list[NodeLoad]) -> bool:
    return sum(one.liveness == "live" for one in loads) == NODES and is_even(loads)


SPLITS: Final = tuple(range(ACCOUNTS // RANGES, ACCOUNTS, ACCOUNTS // RANGES))
