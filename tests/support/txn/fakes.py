"""Fakes for unit tests of the transaction coordinator: its node (the gateway), a clock and the leaseholders.

`Leaseholders` answers the requests to every range. By default each request succeeds and nothing is stored. Locks are
granted with a lock token (the id of a lock table entry) such as `t1` for range 1. A test overrides responses with
`script`, and splits ranges with `split`. `log` has one line for each request received.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass
from typing import Any
from unittest import mock

from txndb.clock import Clock, TimeSource
from txndb.exceptions import TxndbError, UnavailableError, reasons
from txndb.memory.budget import MemoryBudget
from txndb.primitives.ids import NodeId, RangeId, Timestamp, make_timestamp
from txndb.ranges import api
from txndb.ranges.descriptor import RangeDescriptor, make_replica_id
from txndb.ranges.state import UNBOUNDED
from txndb.resources.limits import OUTCOME_TTL_US, RANGE_BYTES_SPLIT, NodeLimits
from txndb.txn.api import ProgramCompiler
from txndb.txn.attempt import Attempt
from txndb.txn.commit import write_set
from txndb.txn.coordinator import Transaction
from txndb.txn.finishing import Finisher
from txndb.txn.reads.snapshots import SnapshotReads
from txndb.txn.routing import RangeCache, Sender
from txndb.txn.upgrades import LostUpgrades

START_US = 1_000_000_000
Answer = api.Response | Exception | Callable[[Any], api.Response | None]
"""A fake leaseholder's reaction to a request: a response, an exception to raise, or a function of the request.

If the function returns None, the request stays unanswered.
"""


class ManualClock(TimeSource):
    """A `TimeSource` that the test advances. Each reading of the monotonic clock also adds a microsecond."""

    def __init__(self) -> None:
        self.now_us = START_US

    def wall_us(self) -> int:
        return self.now_us

    def monotonic_us(self) -> int:
        self.now_us += 1
        return self.now_us

    def leave_host(self) -> None:
        """Do nothing, because this clock is never shared with other nodes."""

    def error_us(self, off_host: bool = False) -> int:
        return 0


def at(micros: int) -> Timestamp:
    return make_timestamp(START_US + micros)


def descriptor(range_id: int, start: bytes, end: bytes, generation: int = 1) -> RangeDescriptor:
    return RangeDescriptor(RangeId(range_id), start, end, (make_replica_id(NodeId(1), 1),), generation, 2)


def as_large_commits(test: Callable[..., None]) -> Callable[..., None]:
    """Let every commit in a test count as large, so that it locks its keys first and is never parallel."""
    return mock.patch.object(write_set, "SMALL_KEYS_MAX", 0)(test)


@dataclass
class Lease:
    """A catalog lease: the interval in which a transaction's commit timestamp must lie."""

    not_before: Timestamp
    not_after: Timestamp

    def end_reason(self) -> str:
        return reasons.CATALOG_LEASE_EXPIRED


class Leaseholders:
    """A fake `KvClient` that acts as the local leaseholder of every range."""

    def __init__(self, ranges: list[RangeDescriptor]) -> None:
        self.node = NodeId(1)
        self.ranges = {r.range_id: r for r in ranges}
        self.scripted: list[tuple[type, int, Answer]] = []
        self.log: list[str] = []
        self.asked = 0
        self.requests: list[tuple[int, api.Request]] = []
        self.time: ManualClock

    def script(self, kind: type, range_id: int, *answers: Answer) -> None:
        """Queue `answers` as the responses to the next requests of type `kind` that the range `range_id` receives."""
        self.scripted += [(kind, range_id, answer) for answer in answers]

    def split(self, range_id: int, cut: bytes, right_id: int) -> None:
        left = self.ranges[RangeId(range_id)]
        generation = left.generation + 1
        self.ranges[left.range_id] = descriptor(left.range_id, left.start, cut, generation)
        self.ranges[RangeId(right_id)] = descriptor(right_id, cut, left.end, generation)

    def ask_descriptors(self, keys) -> None:
        """Count the request for range descriptors without sending it, because the fake cluster has no other nodes."""
        self.asked += 1

    def call_local(
        self, range_id: RangeId, request: api.Request, waiter: asyncio.Future[api.Response]
    ) -> api.Response | None:
        self.requests.append((range_id, request))
        self.log.append(f"{type(request).__name__} r{range_id}{self._format_keys(request)}")
        for position, (kind, where, answer) in enumerate(self.scripted):
            if kind is type(request) and where == range_id:
                del self.scripted[position]
                if isinstance(answer, Exception):
                    raise answer
                return answer(request) if callable(answer) else answer
        return self._default(self.ranges[range_id], request)

    @staticmethod
    def _format_keys(request: api.Request) -> str:
        if isinstance(request, api.Get | api.Resolve):
            return " " + ",".join(key.decode() for key in request.keys)
        if isinstance(request, api.OnePhase | api.Prepare):
            return " " + ",".join(key.decode() for key, _ in request.writes)
        if isinstance(request, api.Validate):
            return " " + ",".join(
                s.decode() + ("" if e is None else ".." + e.decode()) for s, e in request.locks
            )
        return ""

    @staticmethod
    def _spans_of(request: api.Request) -> list[tuple[bytes, bytes | None]]:
        match request:
            case api.Get() | api.SnapshotGet():
                return [(key, None) for key in request.keys]
            case api.Scan() | api.SnapshotScan():
                return [(request.start, request.end)]
            case api.OnePhase() | api.Prepare():
                return [(key, None) for key, _ in request.writes] + list(request.locks)
            case api.Validate():
                return list(request.locks)
            case api.Decide() | api.Recover() | api.Forget():
                return [(request.anchor, None)]
            case api.Resolve():
                return [(request.keys[0], None)]
            case api.Release() | api.FixBound():
                return [(request.key, None)]
            case api.LockSpan():
                return [(request.start, request.end)]
        return []

    def _default(self, here: RangeDescriptor, request: api.Request) -> api.Response:
        """Return `Moved` if the request has keys outside the range (R3), and otherwise a successful response."""
        for start, end in self._spans_of(request):
            inside = here.contains(start) if end is None else here.contains_span(start, end)
            if not inside:
                return api.Moved(list(self.ranges.values()))
        token = f"t{here.range_id}".encode()
        match request:
            case api.Get():
                return api.Values(request.token or token, [None] * len(request.keys), Timestamp(0))
            case api.SnapshotGet():
                return api.Values(b"", [None] * len(request.keys), Timestamp(0))
            case api.Scan():
                return api.Rows(request.token or token, [], Timestamp(0), b"")
            case api.SnapshotScan():
                return api.Rows(b"", [], Timestamp(0), b"")
            case api.OnePhase():
                return api.Outcome(api.OutcomeStatus.COMMITTED, request.candidate, [])
            case api.Prepare():
                return api.Prepared(UNBOUNDED if request.staged else request.candidate)
            case api.FixBound():
                return api.BoundFixed(request.candidate, here.start, here.end)
            case api.LockSpan():
                return api.Values(request.token or token, [], Timestamp(0))
            case api.Decide():
                return api.Outcome(
                    api.OutcomeStatus.COMMITTED, request.at, request.participants, here.start, here.end
                )
            case api.Describe():
                return api.Description(here, here.replicas[0], 0, 0)
            case api.Recover():
                return api.Outcome(api.OutcomeStatus.ABORTED, Timestamp(0), [])
            case api.Resolve():
                return api.Resolved(here.start, here.end)
        return api.Ok()

    async def call(
        self, node: NodeId, range_id: RangeId, request: api.Request, deadline_us: int
    ) -> tuple[api.Response, bool]:
        raise UnavailableError("there is one node only")


class FakeGateway:
    """A fake of the node that coordinates transactions (`Gateway`). Create it inside a running event loop."""

    def __init__(self, *ranges: RangeDescriptor) -> None:
        self.node = NodeId(1)
        self.limits = NodeLimits(lock_wait_us=0)
        self.memory = MemoryBudget(self.limits)
        self.incarnation = 1
        self.outcome_ttl_us = OUTCOME_TTL_US
        self.time = ManualClock()
        self.clock = Clock(self.time)
        self.holders = Leaseholders(list(ranges) or [descriptor(1, b"a", b"m"), descriptor(2, b"m", b"z")])
        self.holders.time = self.time
        cache = RangeCache()
        for each in self.holders.ranges.values():
            cache.insert(each)
        self.sender = Sender(self.holders, cache, self.clock)
        self.lost_upgrades: LostUpgrades = {}
        self.finisher = Finisher(self.sender, self.spawn)
        self.living: dict[bytes, Attempt] = {}
        self.background: list[asyncio.Task[Any]] = []
        self._counter = 0
        self.compile_program: ProgramCompiler = lambda program: lambda value: program in value

    def time_out_next(self, kind: type, range_id: int) -> None:
        """Simulate a timeout of the next request of type `kind` that the range `range_id` receives."""

        def wait(request: api.Request) -> api.Response:
            self.time.now_us += 100_000_000
            raise UnavailableError("no answer")

        self.holders.script(kind, range_id, wait)

    def next_counter(self) -> int:
        self._counter += 1
        return self._counter

    def register(self, attempt: Attempt) -> None:
        self.living[attempt.meta.attempt] = attempt

    def unregister(self, attempt: Attempt) -> None:
        attempt.validate()
        self.living.pop(attempt.meta.attempt, None)

    def cleanups(self) -> list[asyncio.Task[None]]:
        return [attempt.cleanup for attempt in self.living.values() if attempt.cleanup is not None]

    def range_bytes_max(self, key):
        return RANGE_BYTES_SPLIT

    def spawn(self, work: Coroutine[Any, Any, Any], name: str) -> asyncio.Task[Any]:
        task = asyncio.get_running_loop().create_task(work, name=name)
        self.background.append(task)
        return task

    async def wait_for_background(self) -> None:
        """Wait for all background tasks and ignore their errors, which a real node would only log."""
        while self.background:
            with contextlib.suppress(TxndbError):
                await self.background.pop(0)

    def begin(self) -> Transaction:
        return Transaction(self, None)

    def snapshot(self) -> SnapshotReads:
        return SnapshotReads(self, None)

    def since(self, position: int) -> Sequence[str]:
        return self.holders.log[position:]


def run(
    scenario: Callable[[FakeGateway], Coroutine[Any, Any, None]], *ranges: RangeDescriptor
) -> FakeGateway:
    """Run the async function `scenario` on a new `FakeGateway`, await all background tasks, and return the gateway."""

    async def whole() -> FakeGateway:
        gateway = FakeGateway(*ranges)
        await scenario(gateway)
        await gateway.wait_for_background()
        return gateway

    return asyncio.run(whole())
