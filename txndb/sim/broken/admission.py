"""Admission control: deliberately broken variants that tests must detect."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import Any, Final

from txndb.resources.scheduler import Flow, Scheduler, Tenant
from txndb.sim.broken.variants import Variant
from txndb.sql.session.guard import Guard

_guard_run = Guard.run
_refusal = Guard._refusal
_run = Scheduler.run


async def _run_in_slot(self: Scheduler, flow: Flow, work: Awaitable[Any], *, waits: bool) -> Any:
    """Break rule Q2: a node runs one flow at a time, so a flow that waits for a lock blocks all the others."""
    try:
        async with vars(self).setdefault("slot", asyncio.Lock()):
            return await _run(self, flow, work, waits=waits)
    finally:
        getattr(work, "close", lambda: None)()


async def _refuse_afterwards(self: Guard, work: Awaitable[Any], since_s: float = 0.0, **options: Any) -> Any:
    """Break rule Q3: admission control rejects a statement after it has already run."""
    new = options.pop("new", None)
    refusal = None if new is None else _refusal(self, new)
    result = await _guard_run(self, work, since_s, **options)
    if refusal is not None:
        raise refusal
    return result


def _first_tenant(self: Scheduler, now_us: int) -> Tenant | None:
    """Break rule Q5: keep serving the same tenant (role or database) until its queue is empty, starving the others."""
    self._waiting = {one: None for one in self._waiting if one.others or one.lock_holders}
    return next(iter(self._waiting), None)


VARIANTS: Final[dict[str, list[Variant]]] = {
    "Q1": [Variant(Scheduler, "_has_time", lambda self: True)],
    "Q2": [Variant(Scheduler, "run", _run_in_slot)],
    "Q3": [Variant(Guard, "run", _refuse_afterwards)],
    "Q4": [Variant(Guard, "_may_refuse", lambda self, source: True)],
    "Q5": [Variant(Scheduler, "_next_tenant", _first_tenant)],
}
