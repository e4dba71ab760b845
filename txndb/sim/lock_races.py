"""Patches that make the races of lock reclaim frequent (rules Y2 to Y4). A correct database survives both.

Without them, a leaseholder hardly ever takes the locks of a transaction that goes on running, and an answer hardly ever
arrives after the next leader's election.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from random import Random
from typing import Final

from txndb.cluster.housekeeping.background import BackgroundTasks
from txndb.cluster.node import Node
from txndb.primitives.ids import NodeId, RangeId
from txndb.ranges import api
from txndb.ranges.locks import EntryState
from txndb.sim.broken.variants import Variant

_DELAY_S_MAX: Final = 1.5
_DELAYED_GRANTS_SHARE: Final = 0.15
_DROPPED_SHARES: Final = {EntryState.ACTIVE: 0.03, EntryState.PREPARED: 0.3}

_call = Node.call
_tick = BackgroundTasks._tick


def _rng_for(attempt: bytes) -> Random:
    return Random(f"{attempt.hex()} {asyncio.get_running_loop().time()}")


def _call_with_late_answer(
    self: Node, node: NodeId, range_id: RangeId, request: api.Request, deadline_us: int
) -> Awaitable[tuple[api.Response, bool]]:
    answer = _call(self, node, range_id, request, deadline_us)
    if isinstance(request, api.Get | api.Scan | api.Prefetch | api.Prepare | api.OnePhase):
        attempt = self.transactions.get(request.txn.attempt)
        if attempt is not None and attempt.reclaims_locks:
            return _delay(answer, _rng_for(request.txn.attempt), has_token=bool(request.token))
    return answer


async def _delay(
    answer: Awaitable[tuple[api.Response, bool]], rng: Random, *, has_token: bool
) -> tuple[api.Response, bool]:
    """Delay the news that a request was declined, and some grants that add to an attempt's earlier locks."""
    response, is_repeated = await answer
    adds_lock = has_token and isinstance(response, api.Values | api.Rows)
    if isinstance(response, api.Declined) or (adds_lock and rng.random() < _DELAYED_GRANTS_SHARE):
        await asyncio.sleep(rng.uniform(0, _DELAY_S_MAX))
    return response, is_repeated


def _tick_and_drop(self: BackgroundTasks) -> None:
    """Treat some READ COMMITTED attempts as if their gateways had died. The gateways are not told."""
    _tick(self)
    for slot in list(self._node.store.active.awake):
        holder = slot.replica.leaseholder
        for entry in list(holder.locks.entries.values()) if holder and holder.may_change() else ():
            if entry.no_wound and _rng_for(entry.attempt).random() < _DROPPED_SHARES.get(entry.state, 0):
                self._drop(slot.replica, entry.attempt)


LATE_ANSWERS: Final = (Variant(Node, "call", _call_with_late_answer),)
HASTY_DROPS: Final = (Variant(BackgroundTasks, "_tick", _tick_and_drop),)
