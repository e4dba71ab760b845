"""Constant cluster churn: nodes join, drain and leave, replicas move, and ranges split and merge.

Each action only makes a request to a node, as an operator would. The cluster does the rest, under all faults.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from random import Random
from typing import Final

from msgspec.structs import replace

from txndb.cluster.node import Node
from txndb.cluster.policy import Zone
from txndb.encoding.keys import KEY_MAX, META_END, TABLES, data_span, decode_data_key
from txndb.exceptions import TxndbError
from txndb.ranges import api
from txndb.sim.machine.host import SimHost
from txndb.sim.machine.process import NodeCore
from txndb.sim.schedule import Schedule
from txndb.sim.trace import Trace

JOINS_MAX: Final = 2
RANGES_MAX: Final = 8
PIN_S: Final = 2.0


class Churn:
    """Makes random changes to the cluster's nodes and ranges until cancelled. `add_host` adds a simulated machine."""

    def __init__(
        self, hosts: list[SimHost], schedule: Schedule, trace: Trace, add_host: Callable[[], None]
    ) -> None:
        self._hosts = hosts
        self._schedule = schedule
        self._trace = trace
        self._add_host = add_host

    async def run(self) -> None:
        """Start actions on schedule, without waiting for them."""
        while True:
            act = await self._schedule.next()
            rng = self._schedule.rng_for(act)
            self._trace.counts[f"fault_{act.kind}"] += 1
            ready = [host.core for host in self._hosts if host.ready and isinstance(host.core, NodeCore)]
            if act.kind == "join":
                if self._trace.counts["fault_join"] <= JOINS_MAX:
                    self._add_host()
            elif ready:
                core = rng.choice([one for one in ready if one.leads()] or ready)
                core.begin(_attempt, ACTS[act.kind], core.node, rng)


async def _attempt(act: Callable[[Node, Random], Awaitable[None]], node: Node, rng: Random) -> None:
    with suppress(TxndbError):  # any request may fail under faults
        await act(node, rng)


async def move(node: Node, rng: Random) -> None:
    """Move a range to other nodes."""
    leaders = list(node.store.leaders())
    members = [member.node for member in node.all_members()]
    if leaders:
        replica = rng.choice(leaders)
        pinned = node.placement.replicate_queue.pinned
        pinned[replica.range_id] = tuple(
            rng.sample(members, min(len(members), len(replica.raft.config.voters)))
        )
        node.placement.on_news()
        await asyncio.sleep(PIN_S)
        pinned.pop(replica.range_id, None)


async def merge(node: Node, rng: Random) -> None:
    """Provoke a range merge: allow an existing range boundary to be merged away, or split at a new one that may be."""
    ranges = node.cache.descriptors()
    fixed = [one.start for one in ranges if one.start and not one.mergeable]
    if fixed and rng.random() < 0.5:
        key = rng.choice(fixed)
        await node.sender.send(key, api.SetMergeable(key, True), node.sender.deadline_us())
    elif len(ranges) < RANGES_MAX:
        rows = list(node.engine.iterate(*data_span(TABLES if rng.random() < 0.8 else META_END, KEY_MAX)))
        if rows:
            await node.split_queue.split(decode_data_key(rng.choice(rows)[0])[0], mergeable=True)


async def decommission(node: Node, rng: Random) -> None:
    """Decommission or drain a member, and sometimes recommission it."""
    decommissioner = node.placement.decommissioner
    member = rng.choice(node.all_members()).node
    leaves = rng.random() < 0.7
    await (decommissioner.decommission if leaves else decommissioner.drain)(member)
    if not leaves or rng.random() < 0.3:
        await asyncio.sleep(2 * rng.random())
        await decommissioner.recommission(member)


async def zone(node: Node, rng: Random) -> None:
    """Change the default number of replicas."""
    default = Zone(num_replicas=rng.choice((3, 3, 4, 5)))
    await node.placement.keeper.change(lambda policy: replace(policy, default=default))


ACTS: Final[dict[str, Callable[[Node, Random], Awaitable[None]]]] = {
    "move": move,
    "merge": merge,
    "decommission": decommission,
    "zone": zone,
}
