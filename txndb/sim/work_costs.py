"""Charges a node's Raft work to its simulated processor, so that too many awake ranges make its event loop late.

Only a metered process pays (`txndb.sim.machine.loop.Processor`). All costs derive from one number, the *capacity*,
which is the number of awake ranges that take all of a node's time. In each second, an awake range of three replicas
costs an average replica 20 ticks, 13 messages and 10 Readys.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

import msgspec

from txndb.cluster.replicas.store.flush_loop import FlushLoop
from txndb.raft.types import Entry
from txndb.ranges.replica import Replica
from txndb.sim.broken.variants import Variant
from txndb.sim.machine.loop import INCARNATION

MESSAGES_PER_AWAKE_SECOND: Final = 22
"""What a range that is awake for a second costs one node, in multiples of the cost of a message."""


class WorkCosts(msgspec.Struct, frozen=True, kw_only=True):
    """The virtual time that each kind of work takes."""

    callback_us: int
    tick_us: int
    message_us: int
    ready_us: int
    request_us: int
    entry_us: int

    @classmethod
    def for_capacity(cls, capacity: int) -> WorkCosts:
        """Return the costs with which the heartbeats of `capacity` ranges take all of a node's time."""
        message_us = 1_000_000 // (capacity * MESSAGES_PER_AWAKE_SECOND)
        return cls(
            callback_us=message_us // 20,
            tick_us=message_us // 10,
            message_us=message_us,
            ready_us=message_us * 2 // 3,
            request_us=message_us // 2,
            entry_us=message_us // 2,
        )


@contextmanager
def charging(costs: WorkCosts) -> Iterator[None]:
    """Charge metered processes for the work of their replicas, for the duration of a `with` block."""
    apply = Replica.apply

    def charge_and_apply(replica: Replica, entries: Sequence[Entry]) -> None:
        _charge(costs.entry_us * len(entries))
        apply(replica, entries)

    variants = (
        Variant(Replica, "tick", _with_cost(Replica.tick, costs.tick_us)),
        Variant(Replica, "step", _with_cost(Replica.step, costs.message_us)),
        Variant(Replica, "handle", _with_cost(Replica.handle, costs.request_us)),
        Variant(Replica, "apply", charge_and_apply),
        Variant(FlushLoop, "finish", _with_cost(FlushLoop.finish, costs.ready_us)),
    )
    undo = [variant.put() for variant in variants]
    try:
        yield
    finally:
        for variant in reversed(undo):
            variant.put()


def _with_cost(method: Callable[..., Any], cost_us: int) -> Callable[..., Any]:
    def charge_and_call(*arguments: Any, **keywords: Any) -> Any:
        _charge(cost_us)
        return method(*arguments, **keywords)

    return charge_and_call


def _charge(cost_us: int) -> None:
    incarnation = INCARNATION.get(None)
    if incarnation is not None and incarnation.processor is not None:
        incarnation.processor.charge(cost_us)
