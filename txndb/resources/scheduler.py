"""Admission control: the scheduler that divides the time of a node's event loop among tenants (roles or databases).

A *flow* is work such as a statement or a background task. It runs in *steps*, from one suspension of its coroutine to
the next, and each step's time is charged to its tenant. Each *turn* (iteration) of the event loop has a time budget,
its *slice*. Once that is spent, flows wait for a later turn, either before their first step or when they voluntarily
yield to the loop. A flow that is woken by a reply or a granted lock continues at once, unless such steps keep its
tenant over its limit. Raft, leases and timers are not flows, so they run in every turn.

Tenants are served in order of their virtual time, which is their processor time divided by their weight (start-time
fair queueing). Within a tenant, transactions that hold locks go first. Background work is a tenant of low weight.

Invariants:

1. No waiting flow starts in a turn that has spent its slice (rule Q1).
2. A flow holds no scheduler resource between its steps, so one that waits for a lock or a client blocks no other flow
   (rule Q2).
3. Of the tenants that wait and are within their limits, the one with the least virtual time is next (rule Q5).

The scheduler does not interrupt a step, and does not account for memory or disk use.
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Coroutine, Generator
from contextvars import Context, ContextVar
from operator import attrgetter
from types import coroutine
from typing import Annotated, Any, Final, TypeVar

import msgspec

T = TypeVar("T")

SLICE_US: Final = 10_000
"""The time budget for flows in one turn of the event loop. Messages of one turn share frames and log writes."""
SHARED_SLICE_US: Final = 500
"""The time budget per turn while several tenants are active. It is short, so that none waits long for another."""
RECENT_US: Final = 1_000_000
"""How long `is_shared` and `is_overloaded` stay true after a node last had several active tenants or a backlog."""
STEP_US: Final = 20
"""This is added to each step's time, for the work on sockets that goes with it."""
EMPTY_TURNS_MAX: Final = 8
"""After a step overruns the time budget, waiting flows skip one event loop iteration per budget used, up to
this many.
"""
CREDIT_US: Final = 5_000
"""A tenant of the default weight that has been idle may run this long ahead of those that wait."""
BURST_US: Final = 100_000
"""A tenant with a CPU limit may accumulate unused allowance for this long, and then spend it in a burst."""
POSTPONED_US_MAX: Final = 1_000_000
"""Steps that pass the queue of a tenant with a CPU limit may postpone its next flow by this long."""
LOCK_HOLDERS_FACTOR: Final = 8
"""Within a tenant, flows that hold locks get at most this many times the CPU time of its other flows, so that those do
not starve.
"""
CONGESTED_FLOWS: Final = 8
"""Once this many of a tenant's scans wait at a leaseholder, it tells the gateway that further scans are queued."""
LONG_WAIT_US: Final = 50_000
WEIGHT: Final = 100
TENANTS_KEPT: Final = 100


class Share(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A tenant's identity, CPU weight and CPU limit. It is sent along with requests to leaseholders."""

    role_id: int
    database_id: int
    weight: Annotated[int, msgspec.Meta(ge=1)] = WEIGHT
    limit_percent: Annotated[int, msgspec.Meta(ge=0)] = 0
    """The maximum percentage of the event loop's time that the tenant may use, or 0 for no limit."""
    catalog_version: int = 0
    """The catalog version that these settings come from. Settings from an older version never replace them."""


BACKGROUND: Final = Share(0, 0, WEIGHT // 10)


class Tenant:
    """One tenant's processor time accounting and flow queues on one node."""

    def __init__(self, scheduler: Scheduler, share: Share) -> None:
        self.scheduler = scheduler
        self.share = share
        self.queue_length_max = self.queue_delay_us_max = 0
        """The queue length and delay at which new statements are refused, or 0 for no limit."""
        self.used_us = 0
        self.virtual_time = 0.0
        self.allowed_us = 0
        """The earliest time at which the tenant's processor limit allows another step."""
        self.postponed_us = 0
        """How far `allowed_us` has advanced while the tenant's queues have stood still."""
        self.lock_holders: deque[Flow] = deque()
        self.others: deque[Flow] = deque()
        self.lead_us = 0
        """How far the tenant's lock-holding flows are ahead of its other waiting flows, in weighted processor time."""
        self.remote_scans = 0
        """The number of the tenant's snapshot scans that other nodes have not answered yet."""
        self.scan_window = math.inf
        """The limit on unanswered scans until `congested_until_us`. At the limit, only lock holders may run."""
        self.congested_until_us = 0

    @property
    def has_long_queue(self) -> bool:
        return len(self.lock_holders) >= CONGESTED_FLOWS

    def is_congested(self) -> bool:
        return self.remote_scans >= self.scan_window and self.scheduler.now_us() < self.congested_until_us

    def on_scan_queued(self) -> None:
        """Reduce `scan_window`, because a leaseholder has a long queue.

        It is better for statements to wait at the gateway, where they can still be refused and have no snapshot yet.
        A scan at an old snapshot would miss the page cache.
        """
        self.scan_window = max(min(self.scan_window, self.remote_scans) - 1, 1)
        self.congested_until_us = self.scheduler.now_us() + RECENT_US

    def on_scan_ended(self) -> None:
        self.remote_scans -= 1
        self.scan_window += 0.25
        if self.others:
            self.scheduler.wake()

    def ready_us(self) -> int:
        """Return the earliest time at which one of the tenant's waiting flows may start."""
        allowed_us = self.allowed_us if self.share.limit_percent else 0
        is_held = not self.lock_holders and self.is_congested()
        return max(allowed_us, self.congested_until_us) if is_held else allowed_us


TENANT: Final[ContextVar[Tenant | None]] = ContextVar("TENANT", default=None)
"""The tenant for which the running task works."""
IS_ROUTED: Final[ContextVar[bool]] = ContextVar("IS_ROUTED", default=False)
"""Whether the running task works for a client that follows the leases, so that they must not follow it (rule N7)."""


class Flow:
    """Sequential work of a tenant: a session's statements, a batch, a peer's request or a background task."""

    __slots__ = ("holds_locks", "is_routed", "queue", "since_us", "start", "tenant")

    def __init__(
        self, tenant: Tenant, holds_locks: Callable[[], bool] = bool, *, is_routed: bool = False
    ) -> None:
        self.tenant = tenant
        self.is_routed = is_routed
        self.holds_locks = holds_locks
        self.queue: deque[Flow] | None = None
        """The queue in which the flow has been waiting since `since_us`, or None if it is not waiting."""
        self.since_us = 0
        self.start: Callable[[], None]

    def withdraw(self) -> None:
        """Remove the flow from its queue, if it is waiting."""
        if self.queue is not None:
            self.queue.remove(self)
            self.queue = None
            del self.start


class Wakeup(asyncio.Future[None]):
    """A future whose `resume_task` runs the waiting task immediately, instead of in the event loop's next iteration.

    This lets the scheduler measure a step before it chooses the next flow, and lets a connection start a statement in
    the iteration in which it arrives.
    """

    def add_done_callback(self, fn: Callable[[Any], object], /, *, context: Context | None = None) -> None:
        assert context is not None
        self._waiter = fn, context
        super().add_done_callback(fn, context=context)

    def resume_task(self) -> None:
        if not self.cancelled():
            resume, context = self._waiter
            self.remove_done_callback(resume)
            self.set_result(None)
            context.run(resume, self)


class Scheduler:
    """The scheduler of one node."""

    def __init__(self, now_us: Callable[[], int]) -> None:
        self.now_us = now_us
        self.background = Tenant(self, BACKGROUND)
        self.is_shared = False
        """Whether several tenants are active, not counting background work."""
        self.let_threads_run: Callable[[], object] = lambda: None
        """Called after an event loop iteration has used up its budget while several tenants are active.

        It lets other threads run, so that no tenant's disk write waits for the GIL.
        """
        self._tenants = {(0, 0): self.background}
        self._waiting: dict[Tenant, None] = {}
        """The tenants that may have waiting flows."""
        self._virtual_time = 0.0
        self._slice_us = SLICE_US
        self._spent_us = self._charged_us = self._empty_turns = 0
        self._last = self.background
        """The tenant that ran the latest step, not counting background work."""
        self._shared_until_us = self._overloaded_until_us = 0
        self._is_turn_due = False
        self._timer: asyncio.TimerHandle | None = None
        self._wait_count = self._waited_us = self.refused_count = 0

    # --- tenants

    def tenant(self, share: Share) -> Tenant:
        """Return or create the tenant for `share`, and update its weight and limit unless the share is outdated."""
        key = share.role_id, share.database_id
        found = self._tenants.get(key)
        if found is None:
            found = self._tenants[key] = Tenant(self, share)
        if share.catalog_version >= found.share.catalog_version:
            found.share = share
        return found

    def forget_tenants(self, in_use: Callable[[], Collection[Tenant]]) -> None:
        """If there are many tenants, forget those that are not in use and do not wait."""
        if len(self._tenants) > TENANTS_KEPT:
            kept = {self.background, *self._waiting, *in_use()}
            self._tenants = {key: one for key, one in self._tenants.items() if one in kept}

    def may_run(self, tenant: Tenant) -> bool:
        """Return whether a flow of `tenant` may run now, instead of being queued.

        Normally the current event loop iteration must have budget left. A tenant that has had less time than the others
        may exceed the budget.
        """
        if tenant.lock_holders or tenant.others or (tenant.remote_scans and tenant.is_congested()):
            return False
        if tenant.share.limit_percent and tenant.allowed_us > self.now_us():
            return False
        return self._spent_us < self._slice_us or (
            self.is_shared and tenant.virtual_time < self._virtual_time and self._spent_us < SLICE_US
        )

    def is_full(self, tenant: Tenant) -> bool:
        """Return whether the tenant's queue has reached its length or delay limit, so that new statements must be
        refused.
        """
        queue = tenant.others
        return bool(queue) and (
            0 < tenant.queue_length_max <= len(queue)
            or 0 < tenant.queue_delay_us_max <= self.now_us() - queue[0].since_us
        )

    def foreground_us(self) -> int:
        """Return the time that was charged to all tenants but background work. It falls when tenants are forgotten."""
        return sum(tenant.used_us for tenant in self._tenants.values() if tenant is not self.background)

    @property
    def is_overloaded(self) -> bool:
        """Whether a recent scheduling round ended with flows still in the queue."""
        return self.now_us() < self._overloaded_until_us

    @property
    def has_long_queue(self) -> bool:
        """Whether statements wait long for the processor, and not just for their tenant's limit."""
        long_ago_us = self.now_us() - LONG_WAIT_US
        tenants = (tenant for tenant in self._waiting if tenant is not self.background)
        queues = (queue for tenant in tenants for queue in (tenant.lock_holders, tenant.others))
        return self.is_overloaded and any(queue and queue[0].since_us < long_ago_us for queue in queues)

    def charge(self, tenant: Tenant, began_us: int) -> int:
        """Charge a tenant for a step that ends now, and return the step's duration."""
        now_us = self._charged_us = self.now_us()
        cost_us = now_us - began_us + STEP_US
        share = tenant.share
        earliest = self._virtual_time - CREDIT_US / WEIGHT
        began = tenant.virtual_time if tenant.virtual_time > earliest else earliest
        tenant.virtual_time = began + cost_us / share.weight
        if share.limit_percent:
            allowed_us = max(tenant.allowed_us, now_us - BURST_US)
            delay_us = cost_us * 100 // share.limit_percent
            tenant.allowed_us = allowed_us + delay_us
            tenant.postponed_us = (
                tenant.postponed_us + delay_us if tenant.lock_holders or tenant.others else 0
            )
        if tenant is not self._last and tenant is not self.background:
            if self._last is not self.background:
                self.is_shared = True
                self._slice_us = SHARED_SLICE_US
                self._shared_until_us = now_us + RECENT_US
            self._last = tenant
        self._spent_us += cost_us
        tenant.used_us += cost_us
        if self._spent_us >= self._slice_us and not self._is_turn_due:
            self._schedule_turn()
        return now_us - began_us

    # --- flows

    def enqueue(self, flow: Flow, start: Callable[[], None]) -> None:
        """Queue a flow that cannot run yet. `start` is called when its turn comes, and its time is charged to the
        tenant.
        """
        tenant = flow.tenant
        flow.queue = tenant.lock_holders if flow.holds_locks() else tenant.others
        flow.start, flow.since_us = start, self.now_us()
        flow.queue.append(flow)
        self._waiting[tenant] = None
        self.wake()

    @coroutine
    def _wait(self, flow: Flow) -> Generator[Any, None, None]:
        wakeup = Wakeup()
        self.enqueue(flow, wakeup.resume_task)
        try:
            yield from wakeup
        finally:
            flow.withdraw()

    @coroutine
    def run(self, flow: Flow, work: Awaitable[T], *, waits: bool) -> Generator[Any, None, T]:
        """Await `work`, charging the time between its suspensions to the flow's tenant.

        Whenever it yields voluntarily and may not continue, it is queued. With `waits`, it is also queued before it
        starts. A flow that polls could use up the allowance of the queued flow that it waits for, so every step is
        queued once the queue has been postponed for too long.
        """
        TENANT.set(flow.tenant)
        IS_ROUTED.set(flow.is_routed)
        steps = work.__await__()
        error: BaseException | None = None
        if waits:
            try:
                yield from self._wait(flow)
            except BaseException:
                steps.close()
                raise
        while True:
            began_us = self.now_us()
            try:
                awaited = steps.send(None) if error is None else steps.throw(error)
            except StopIteration as end:
                value: T = end.value
                return value
            finally:
                error = None
                self.charge(flow.tenant, began_us)
            try:
                yield awaited
                gives_way = awaited is None or flow.tenant.postponed_us > POSTPONED_US_MAX
                if gives_way and not self.may_run(flow.tenant):
                    yield from self._wait(flow)
            except GeneratorExit:
                steps.close()
                raise
            except BaseException as raised:  # noqa: BLE001 - a cancel is forwarded
                error = raised

    async def run_for(
        self, tenant: Tenant, work: Callable[[], Awaitable[T]], *, holds_locks: bool = False
    ) -> T:
        """Run work as a new flow of a tenant."""
        flow = Flow(tenant, lambda: holds_locks, is_routed=IS_ROUTED.get())
        return await self.run(flow, work(), waits=not self.may_run(tenant))

    def in_background(self, work: Callable[[], Awaitable[T]]) -> Coroutine[Any, Any, T]:
        """Run work that no statement waits for."""
        return self.run_for(self.background, work)

    # --- turns

    def _schedule_turn(self) -> None:
        self._is_turn_due = True
        asyncio.get_running_loop().call_soon(self._turn)

    def _turn(self) -> None:
        """Reset the time budget for this event loop iteration, and start waiting flows until it is spent."""
        if self._spent_us >= 2 * self._slice_us and self._empty_turns < EMPTY_TURNS_MAX:
            self._spent_us -= self._slice_us
            self._empty_turns += 1
            self._schedule_turn()
            return
        self._spent_us = self._empty_turns = 0
        now_us = self.now_us()
        if self.is_shared and now_us >= self._shared_until_us:
            self.is_shared = False
            self._slice_us = SLICE_US
        while (tenant := self._next_tenant(now_us)) is not None:
            if not self._has_time():
                self._overloaded_until_us = now_us + RECENT_US
                if self.is_shared:
                    self.let_threads_run()
                break
            self._start_next_flow(tenant)
        else:  # every waiting flow has run, so past usage is forgiven
            self._virtual_time = max(self._virtual_time, self._last.virtual_time)
        self._is_turn_due = False
        if tenant is not None or self._spent_us >= self._slice_us:
            self._schedule_turn()
        elif self._waiting:
            self._wait_for_allowance()

    def _has_time(self) -> bool:
        return self._spent_us < self._slice_us

    def _next_tenant(self, now_us: int) -> Tenant | None:
        """Return the waiting tenant with the least virtual time, of those that are within their limits."""
        ready = []
        for tenant in list(self._waiting):
            if not (tenant.lock_holders or tenant.others):
                del self._waiting[tenant]
            elif tenant.ready_us() <= now_us:
                ready.append(tenant)
        return min(ready, key=_VIRTUAL_TIME, default=None)

    def _start_next_flow(self, tenant: Tenant) -> None:
        others = tenant.others
        overtakes = bool(tenant.lock_holders) and (not others or tenant.lead_us < SLICE_US)
        flow = (tenant.lock_holders if overtakes else others).popleft()
        start = flow.start
        flow.queue = None
        del flow.start
        self._virtual_time = max(self._virtual_time, tenant.virtual_time)
        spent_us = self._spent_us
        self._charged_us = self.now_us()
        self._wait_count += 1
        self._waited_us += self._charged_us - flow.since_us
        start()
        self.charge(tenant, self._charged_us)
        tenant.postponed_us = 0
        cost_us = self._spent_us - spent_us
        lead_us = tenant.lead_us + (cost_us if overtakes else -cost_us * LOCK_HOLDERS_FACTOR)
        tenant.lead_us = max(lead_us, 0) if others else 0

    def _wait_for_allowance(self) -> None:
        """Set a timer for the earliest time at which a waiting tenant may run. All are throttled or congested now."""
        if self._timer is not None:
            self._timer.cancel()
        left_us = min(tenant.ready_us() for tenant in self._waiting) - self.now_us()
        # A limit may be lifted meanwhile, and uvloop's timers count milliseconds.
        delay_us = min(max(left_us, 1000), RECENT_US)
        self._timer = asyncio.get_running_loop().call_later(delay_us / 1e6, self.wake)

    def wake(self) -> None:
        """Schedule a turn that checks the queues again, unless one is already scheduled."""
        if not self._is_turn_due:
            self._schedule_turn()

    @property
    def waiting_count(self) -> int:
        return sum(len(tenant.lock_holders) + len(tenant.others) for tenant in self._waiting)

    def metrics(self) -> dict[str, float]:
        return {
            "txndb_admission_waiting": self.waiting_count,
            "txndb_admission_waits_total": self._wait_count,
            "txndb_admission_wait_seconds_total": self._waited_us / 1e6,
            "txndb_admission_refused_total": self.refused_count,
        }


_VIRTUAL_TIME: Final = attrgetter("virtual_time")


def for_same_tenant(
    work: Callable[[], Coroutine[Any, Any, T]], *, holds_locks: bool = False
) -> Coroutine[Any, Any, T]:
    """Wrap `work` so that, when run as a new task, its CPU time is charged to the current task's tenant, if there is
    one.
    """
    tenant = TENANT.get()
    return work() if tenant is None else tenant.scheduler.run_for(tenant, work, holds_locks=holds_locks)
