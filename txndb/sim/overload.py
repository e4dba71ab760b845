"""Simulates overloaded nodes, to test admission control.

Code normally runs in zero virtual time, so no statement would ever wait long for admission or be refused. The patches
here make each scheduler step take virtual time, and assign sessions to tenants with short queues and small limits. They
also assert that a turn of the event loop is bounded (rule Q1), that only a transaction's first statement is refused
(rule Q4), and that tenants are served fairly (rule Q5).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable
from typing import Any, Final, cast

from txndb.exceptions import OverloadedError
from txndb.resources import scheduler
from txndb.resources.scheduler import Scheduler, Share, Tenant
from txndb.sim.broken.variants import Variant
from txndb.sim.machine.loop import VirtualLoop
from txndb.sim.seeds import derive
from txndb.sql import startup
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.session import tenants
from txndb.sql.session.context import SessionContext
from txndb.sql.session.guard import Guard
from txndb.sql.session.monitoring import backend_status

OVERLOADED_SHARE: Final = 0.15
_STEPS_US: Final = (1_000, 3_000, 6_000)
_start_next_flow = Scheduler._start_next_flow


def _turn_after_spent_time(self: Scheduler) -> None:
    self._is_turn_due = True
    asyncio.get_running_loop().call_later(min(self._spent_us, self._slice_us) / 1e6, self._turn)


def _start_checked(self: Scheduler, tenant: Tenant) -> None:
    assert self._spent_us < self._slice_us, "admission: a flow starts in a turn that has spent its slice"
    passed = [
        one
        for one in self._waiting
        if (one.others or one.lock_holders) and not one.ready_us() and one.virtual_time < tenant.virtual_time
    ]
    assert not passed, "admission: a tenant is passed over for one that has had more time"
    _start_next_flow(self, tenant)


def slow_processor(step_us: int) -> tuple[Variant, ...]:
    """Return patches that make each scheduler step take `step_us`, and that check the scheduler's rules."""
    return (
        Variant(scheduler, "STEP_US", step_us),
        Variant(scheduler, "SHARED_SLICE_US", step_us),
        Variant(Scheduler, "_schedule_turn", _turn_after_spent_time),
        Variant(Scheduler, "_start_next_flow", _start_checked),
    )


def overloaded(seed: int, *, always: bool = False) -> tuple[Variant, ...]:
    """Return the monkey patches that simulate overload for this seed. Unless `always` is set, most seeds have none."""
    rng = derive(seed, "overload")
    if rng.random() >= OVERLOADED_SHARE and not always:
        return ()
    step_us = rng.choice(_STEPS_US)
    run = Guard.run
    shares = [
        Share(role_id, 0, rng.choice((10, 100, 1000)), rng.choice((0, 0, 20)))
        for role_id in range(1, rng.choice((2, 3, 4)))
    ]
    length_max, delay_us_max = rng.choice(((1, 0), (1, 0), (2, 5_000)))

    def assign_tenant(context: SessionContext, catalog: Catalog) -> None:
        if not cast(VirtualLoop, asyncio.get_running_loop()).is_stressed:
            tenants.assign_tenant(context, catalog)
            return
        share = shares[context.info.backend_pid % len(shares)]
        tenant = context.flow.tenant = context.services.scheduler.tenant(share)
        tenant.queue_length_max = length_max
        tenant.queue_delay_us_max = delay_us_max

    async def run_checked(self: Guard, work: Awaitable[Any], since_s: float = 0.0, **options: Any) -> Any:
        block = self._transactions.current
        has_started = block is not None and block.started
        try:
            return await run(self, work, since_s, **options)
        except OverloadedError:
            assert not has_started, "admission: a transaction is refused after its first statement"
            raise

    return (
        *slow_processor(step_us),
        Variant(scheduler, "CONGESTED_FLOWS", 0),
        Variant(startup, "assign_tenant", assign_tenant),
        Variant(backend_status, "assign_tenant", assign_tenant),
        Variant(Guard, "run", run_checked),
    )
