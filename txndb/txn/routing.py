"""Routes requests to leaseholders, using a cache of range descriptors that is corrected from the responses.

A stale cache entry costs one extra round trip. A leaseholder that does not hold the requested keys answers `Moved` with
the true descriptor (rule R3), and a follower answers with the leader that it knows. A range that is not cached is
looked up in the meta index, which is stored in range 1 under `META + end key`.

Invariants:
1. Cached ranges do not overlap. Of two overlapping descriptors, the one with the higher generation is kept.
2. Requests are idempotent, so they can be resent. The caller is told whether an earlier copy may have taken effect
   (`Transmissions.ambiguous`), because only the caller knows how that affects its result (rules C2, M7).
3. No grant is returned that a report to a new leader may have missed. The caller must record it at once (rule Y3).

Every wait ends at `deadline_us`, a time on the monotonic clock.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left, bisect_right
from collections.abc import Awaitable, Callable, Collection, Container, Sequence
from typing import NoReturn, Protocol, TypeVar, TypeVarTuple

import msgspec

from txndb.clock import Clock
from txndb.encoding.keys import KEY_MIN, META, META_END
from txndb.exceptions import (
    AnswerTooLargeError,
    ClocksApartError,
    DiskFullError,
    LimitError,
    LockTimeoutError,
    SnapshotTooOldError,
    TxndbError,
    UnavailableError,
    sql_error,
)
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.ids import NodeId, RangeId, ReplicaId
from txndb.ranges import api
from txndb.ranges.descriptor import NODE_ID_MAX, RangeDescriptor, node_of
from txndb.ranges.leaseholder.parts import Parts
from txndb.resources.limits import PARKED_US, STATEMENT_TIMEOUT_US
from txndb.txn.reported_spans import ReportedSpans
from txndb.txn.tracing import RANGES_READ

T = TypeVar("T")
Arguments = TypeVarTuple("Arguments")

RETRY_MIN_US = 5_000
RETRY_MAX_US = 200_000
REQUEUE_US = PARKED_US + 5_000_000
"""The least time in which to find the new leaseholder, for a request that may have spent its deadline in a lock queue.

Only in such a queue can one try last this long.
"""
ASK_AFTER_MISSES = 8
"""After this many failed tries in a row to reach a range's leaseholder, all other nodes are asked for their range
descriptors.
"""
ASK_EVERY_S = 1.0
"""The minimum interval between two broadcasts that ask the other nodes for their range descriptors.

Many blocked requests may want to ask at the same time, so one broadcast has all their keys.
"""


class Route:
    """A cached range and the replica last known to lead it."""

    __slots__ = ("descriptor", "leader", "misses", "slowdowns_seen")

    def __init__(self, descriptor: RangeDescriptor, leader: ReplicaId, slowdowns_seen: int = 0) -> None:
        self.descriptor = descriptor
        self.leader = leader
        self.misses = 0
        self.slowdowns_seen = slowdowns_seen
        """How often nodes had become slow when this route was last used while one was."""

    def rotate(self, slow_nodes: Container[NodeId] = ()) -> None:
        """Switch to the next replica, because the current one did not answer or did not know the leader.

        The first tries leave out `slow_nodes`. If one of those leads, the other replicas will name it.
        """
        replicas = self.descriptor.config.electorate
        first = replicas.index(self.leader) + 1 if self.leader in replicas else 0
        in_turn = [*replicas[first:], *replicas[:first]]
        quick = [replica for replica in in_turn if node_of(replica) not in slow_nodes]
        self.leader = quick[0] if quick and self.misses < ASK_AFTER_MISSES else in_turn[0]


class RangeCache:
    """The cached range descriptors, by end key."""

    def __init__(self) -> None:
        self._routes: list[Route] = []
        self._ends: list[bytes] = []
        """The end keys of `_routes`, ascending."""
        self._by_id: dict[RangeId, RangeDescriptor] = {}
        self._changed: dict[RangeId, None] = {}
        self.range_id_max = 0
        """The highest id of any range that has been cached, or that such a range has merged."""
        self.slow_nodes: dict[NodeId, int] = {}
        """The nodes that should not be asked who leads a range, because each answer takes long (rule A3).

        Each has the number of its slowdown.
        """
        self._slowdown_count = 0

    def avoid(self, node: NodeId) -> None:
        """Route no more requests to a slow node, which gives up its leases, unless another replica names it.

        A route changes when it is next used, so it stays as it is if the node recovers before that.
        """
        self._slowdown_count += 1
        self.slow_nodes[node] = self._slowdown_count

    def find(self, key: bytes) -> Route | None:
        """Return the cached route to the range that contains `key`, or None."""
        position = bisect_right(self._ends, key)
        if position == len(self._ends):
            return None
        route = self._routes[position]
        if self.slow_nodes and route.slowdowns_seen < self._slowdown_count:
            if route.slowdowns_seen < self.slow_nodes.get(node_of(route.leader), 0):
                route.rotate(self.slow_nodes)
            route.slowdowns_seen = self._slowdown_count
        return route if route.descriptor.start <= key else None

    def insert(self, descriptor: RangeDescriptor, leader: ReplicaId = ReplicaId(0)) -> None:
        """Insert a descriptor unless a newer one overlaps it, and evict the ones that it replaces."""
        overlapping = self._overlapping(descriptor)
        for other in overlapping:
            if other.descriptor.generation > descriptor.generation:
                return
            if other.descriptor == descriptor:
                if leader:
                    other.leader = leader
                    other.slowdowns_seen = self._slowdown_count
                return
        slowdowns_seen = self._slowdown_count
        for other in overlapping:
            if other.descriptor.range_id == descriptor.range_id and not leader:
                leader = other.leader
                slowdowns_seen = other.slowdowns_seen
            self._by_id.pop(other.descriptor.range_id, None)
            self._changed[other.descriptor.range_id] = None
        self._by_id[descriptor.range_id] = descriptor
        self._changed[descriptor.range_id] = None
        self.range_id_max = max(self.range_id_max, descriptor.range_id, descriptor.merged_id_max)
        is_leader_known = leader in descriptor.config.electorate
        first = bisect_right(self._ends, descriptor.start)
        replaced = slice(first, first + len(overlapping))
        self._routes[replaced] = [
            Route(descriptor, leader if is_leader_known else descriptor.replicas[0], slowdowns_seen)
        ]
        self._ends[replaced] = [descriptor.end]

    def take_changed(self) -> list[RangeId]:
        """Return the ranges that have been inserted, replaced or evicted since the last call."""
        changed = list(self._changed)
        self._changed.clear()
        return changed

    def start_of(self, position: int) -> bytes:
        """Return the start key of the cached range at a position in key order, which wraps around."""
        return self._routes[position % len(self._routes)].descriptor.start if self._routes else KEY_MIN

    def of_range(self, range_id: RangeId) -> RangeDescriptor | None:
        """Return the cached descriptor of the range with this id, or None."""
        return self._by_id.get(range_id)

    def start_before(self, key: bytes) -> bytes:
        """Return the start key of the last cached range that ends at or below `key`, or the lowest key if there is
        none.
        """
        position = bisect_right(self._ends, key)
        return self._routes[position - 1].descriptor.start if position else KEY_MIN

    def _overlapping(self, descriptor: RangeDescriptor) -> list[Route]:
        routes: list[Route] = []
        for position in range(bisect_right(self._ends, descriptor.start), len(self._routes)):
            route = self._routes[position]
            if route.descriptor.start >= descriptor.end:
                break
            routes.append(route)
        return routes

    def descriptors(self) -> list[RangeDescriptor]:
        """All cached descriptors, in key order."""
        return [route.descriptor for route in self._routes]


class KvClient(Protocol):
    """The transport that `Sender` uses to deliver a request to a given node, which may be the local one."""

    node: NodeId

    def call_local(
        self, range_id: RangeId, request: api.Request, waiter: asyncio.Future[api.Response]
    ) -> api.Response | None:
        """Send a request to this node's replica. Return the response, or None if it will arrive in `waiter`."""

    def serve_at_once(
        self,
        range_id: RangeId,
        serve: Callable[[Parts, list[bytes], *Arguments], T | None],
        keys: list[bytes],
        *arguments: *Arguments,
    ) -> T | None:
        """Call a function of `leaseholder.at_once` in this node's replica. Return None if that has no lease."""

    def call(
        self, node: NodeId, range_id: RangeId, request: api.Request, deadline_us: int
    ) -> Awaitable[tuple[api.Response, bool]]:
        """Send a request to another node. The result is the response, and whether the request was sent more than
        once.

        The call itself raises `UnavailableError` if nothing was sent. Later failures are raised by the awaitable.
        """

    def ask_descriptors(self, keys: Collection[bytes]) -> None:
        """Ask the other members for the ranges of these keys. Any replies are put into the cache."""


class Transmissions:
    """Records whether a request, such as a commit, may have taken effect although no response said so.

    `Sender.send` fills it in while it sends and resends the request.
    """

    __slots__ = ("ambiguous", "copies")

    def __init__(self) -> None:
        self.ambiguous = False
        """Whether an earlier copy of the request may have taken effect, so that the last response may not tell the
        whole story.
        """
        self.copies = 0
        """How many copies of the request were sent, not counting those that a local replica rejected for lack of the
        lease.

        If this is 0, the request has had no effect and never will.
        """


_REFUSALS: dict[str, type[TxndbError]] = {
    SqlState.SNAPSHOT_TOO_OLD: SnapshotTooOldError,
    SqlState.CANNOT_CONNECT_NOW: UnavailableError,
    SqlState.LOCK_NOT_AVAILABLE: LockTimeoutError,
    SqlState.PROGRAM_LIMIT_EXCEEDED: LimitError,
    SqlState.DISK_FULL: DiskFullError,
}


def raise_refusal(refused: api.Refused) -> NoReturn:
    """Raise the exception that corresponds to a leaseholder's `Refused` response."""
    if refused.detail == api.ANSWER_TOO_LARGE.detail:
        raise AnswerTooLargeError(refused.message)
    if refused.detail == api.CLOCKS_APART.detail:
        raise ClocksApartError(refused.message, detail=refused.detail)
    error_class = _REFUSALS.get(refused.sqlstate)
    if error_class is not None:
        raise error_class(refused.message, detail=refused.detail)
    raise sql_error(refused.sqlstate, refused.message, detail=refused.detail)


def raise_refused(response: api.Response) -> api.Response:
    """Raise the error of a `Refused` response, and return any other response unchanged."""
    if type(response) is api.Refused:
        raise_refusal(response)
    return response


class Sender:
    """Finds the leaseholder of a key and gets an answer from it."""

    def __init__(self, client: KvClient, cache: RangeCache, clock: Clock) -> None:
        self.client = client
        self.cache = cache
        self.clock = clock
        self.reported = ReportedSpans()
        self._loop = asyncio.get_running_loop()
        self._asked_s = -ASK_EVERY_S
        """When the other nodes were last asked for their range descriptors, in seconds on the event loop's clock."""
        self._unlocated: dict[bytes, None] = {}
        """The keys about which they will be asked next."""

    def deadline_us(self, timeout_us: int = STATEMENT_TIMEOUT_US) -> int:
        """Return the deadline of an operation that begins now."""
        return self.clock.source.monotonic_us() + timeout_us

    def cached(self, key: bytes) -> RangeDescriptor | None:
        """The descriptor of the range that holds `key`, if the cache knows one."""
        route = self.cache.find(key)
        return None if route is None else route.descriptor

    def sole_range(self, keys: Sequence[bytes]) -> RangeDescriptor | None:
        """The descriptor of a cached range that holds all of these keys, if there is one."""
        route = self.cache.find(min(keys))
        return route.descriptor if route is not None and max(keys) < route.descriptor.end else None

    def local_range(self, key: bytes) -> RangeDescriptor | None:
        """The descriptor of the cached range that holds `key`, if this node is believed to have its lease."""
        route = self.cache.find(key)
        return (
            route.descriptor if route is not None and route.leader & NODE_ID_MAX == self.client.node else None
        )

    def group(self, keys: Sequence[bytes]) -> list[tuple[RangeDescriptor, Sequence[bytes]]]:
        """Group sorted keys by the cached range that holds them. Return an empty list if any key's range is
        not cached.
        """
        groups = []
        first = 0
        while first < len(keys):
            route = self.cache.find(keys[first])
            if route is None:
                return []
            end = bisect_left(keys, route.descriptor.end, first)
            groups.append((route.descriptor, keys[first:end]))
            first = end
        return groups

    async def route(self, key: bytes, deadline_us: int) -> RangeDescriptor:
        """Return the descriptor of the range that holds `key`, from the cache or else the meta index. It
        may be stale.
        """
        route = self.cache.find(key)
        while route is None:
            await self._look_up(key, deadline_us)
            route = self.cache.find(key)
        return route.descriptor

    def may_be_remote(self, descriptor: RangeDescriptor) -> bool:
        """Return whether the range has a replica on another node, so that its leaseholder may be remote."""
        return any(node_of(replica) != self.client.node for replica in descriptor.replicas)

    def is_remote(self, descriptor: RangeDescriptor) -> bool:
        """Return whether the next request for the range would go to another node."""
        route = self.cache.find(descriptor.start)
        return route is None or node_of(route.leader) != self.client.node

    async def send(
        self, key: bytes, request: api.Request, deadline_us: int, transmissions: Transmissions | None = None
    ) -> api.Response:
        """Send a request to the leaseholder of `key`, retrying until it answers. Raise `UnavailableError` at the
        deadline.

        If the range's bounds have changed, the cache is corrected and the `Moved` response is returned, so that the
        caller can regroup its keys (`txndb.txn.dispatch`). A `Refused` response is raised as an exception. If
        `transmissions` is given, it is returned instead, because an earlier copy of the request may have succeeded
        (rule M7).
        """
        missed_us = None
        while True:
            route = self.cache.find(key)
            if route is None:
                await self._look_up(key, deadline_us)
                continue
            node = node_of(route.leader)
            report_count = self.reported.count
            try:
                if node == self.client.node:
                    waiter: asyncio.Future[api.Response] = self._loop.create_future()
                    if transmissions is not None:
                        transmissions.copies += 1
                    response = self.client.call_local(route.descriptor.range_id, request, waiter)
                    if response is None:
                        response = await waiter
                    if (
                        transmissions is not None
                        and type(response) is api.NotLeaseholder
                        and not response.unknown
                    ):
                        transmissions.copies -= 1
                else:
                    answer = self.client.call(node, route.descriptor.range_id, request, deadline_us)
                    if transmissions is not None:
                        transmissions.copies += 1
                    response, repeated = await answer
                    if repeated and transmissions is not None:
                        transmissions.ambiguous = True
            except UnavailableError:
                if transmissions is not None:
                    transmissions.ambiguous = True
                deadline_us, missed_us = self._after_miss(request, deadline_us, missed_us)
                await self._try_next_replica(route, deadline_us)
                continue
            if report_count != self.reported.count and self.reported.voids(report_count, request, response):
                if transmissions is not None:
                    transmissions.ambiguous = True
                continue
            if type(response) not in _CORRECTIONS:
                route.misses = 0
                if (ranges := RANGES_READ.get()) is not None and isinstance(request, _READS):
                    ranges.add(route.descriptor.range_id)
                return response
            if transmissions is not None and isinstance(response, api.NotLeaseholder) and response.unknown:
                transmissions.ambiguous = True
            deadline_us, missed_us = self._after_miss(request, deadline_us, missed_us)
            if not await self._correct(route, response, deadline_us):
                return response if transmissions is not None else raise_refused(response)

    def _after_miss(
        self, request: api.Request, deadline_us: int, last_miss_us: int | None
    ) -> tuple[int, int]:
        """Return the deadline of a request whose try has just failed, and the time."""
        now_us = self.clock.source.monotonic_us()
        may_have_queued = last_miss_us is None or now_us - last_miss_us > REQUEUE_US
        if may_have_queued and isinstance(request, api.LockingRequest):
            deadline_us = max(deadline_us, now_us + REQUEUE_US)
        return deadline_us, now_us

    async def describe(
        self,
        key: bytes,
        deadline_us: int,
        *,
        measure: bool = True,
        count_until: bytes = b"",
        divides: bool = False,
    ) -> api.Description:
        """Ask the leaseholder of `key` to describe its range."""
        while True:
            response = await self.send(key, api.Describe(key, measure, count_until, divides), deadline_us)
            if isinstance(response, api.Description):
                self.cache.insert(response.descriptor, response.leaseholder)
                return response

    async def _correct(self, route: Route, response: api.Response, deadline_us: int) -> bool:
        """Update the route from a response, and return whether the request must be sent again."""
        if isinstance(response, api.NotLeaseholder):
            reported = response.descriptor
            if reported is not None and reported.generation > route.descriptor.generation:
                self.cache.insert(reported, response.leader)
                if self.cache.find(route.descriptor.start) is not route:
                    return True
            names_leader = response.leader in route.descriptor.config.members
            if names_leader and response.leader != route.leader:
                route.leader = response.leader
                route.misses += 1
                if route.misses <= 2:
                    return True
            await self._back_off(route, deadline_us, rotate=not names_leader)
            return True
        if isinstance(response, api.Moved):
            for descriptor in response.descriptors:
                self.cache.insert(descriptor)
            # A descriptor may be newer than the route and still older than a cached neighbour that it overlaps.
            is_route_unchanged = (
                self.cache.find(route.descriptor.start) is route
                and route.descriptor not in response.descriptors
            )
            if not response.descriptors or is_route_unchanged:
                await self._back_off(route, deadline_us, rotate=False)
            return False
        route.misses = 0
        return False

    async def _try_next_replica(self, route: Route, deadline_us: int) -> None:
        """Turn to another replica, because a node does not answer.

        The first time takes no pause, which a scan would pay for each range that the node used to lead.
        """
        if route.misses or self.clock.source.monotonic_us() > deadline_us:
            await self._back_off(route, deadline_us)
        else:
            route.misses = 1
            route.rotate(self.cache.slow_nodes)

    async def _back_off(self, route: Route, deadline_us: int, *, rotate: bool = True) -> None:
        """Sleep before retrying a request, twice as long after each failure. Raise `UnavailableError` at the deadline.

        With `rotate`, the retry goes to the range's next replica.
        """
        route.misses += 1
        if rotate:
            route.rotate(self.cache.slow_nodes)
        if route.misses >= ASK_AFTER_MISSES:
            self._ask_members(route.descriptor.start)
        delay_us = min(RETRY_MIN_US << min(route.misses, 10), RETRY_MAX_US)
        if self.clock.source.monotonic_us() + delay_us > deadline_us:
            raise UnavailableError(
                f"range {route.descriptor.range_id} has no leaseholder that answers",
                hint="A quorum of its replicas must be up and connected.",
            )
        await asyncio.sleep(delay_us / 1e6)

    def _ask_members(self, key: bytes) -> None:
        """Ask all other nodes for the range of a key, at most once per `ASK_EVERY_S`.

        This finds a range whose cached replicas are all gone, and range 1, which cannot be looked up in the meta index
        because it holds that index.
        """
        self._unlocated[key] = None
        now_s = self._loop.time()
        if now_s - self._asked_s >= ASK_EVERY_S:
            self._asked_s = now_s
            self.client.ask_descriptors(list(self._unlocated))
            self._unlocated.clear()

    async def _look_up(self, key: bytes, deadline_us: int) -> None:
        """Look up the range of `key` in the meta index and cache it, retrying until the deadline.

        The meta index is stored in range 1, so this first waits until the location of range 1 is known.
        """
        start = META + key + b"\0"
        while self.cache.find(key) is None:
            if self.cache.find(start) is None:  # the location of range 1 is not known yet
                await self._wait_for_descriptor(
                    start, deadline_us, "the location of range 1 is not known yet"
                )
                continue
            at = self.clock.latest()
            scan = api.SnapshotScan(at, start, META_END, limit=1, reverse=False, program=b"")
            try:
                response: api.Response | None = await self.send(start, scan, deadline_us)
            except (SnapshotTooOldError, ClocksApartError):
                # The read outlasted the retention of versions, or a clock is wrong. Read the index again later.
                response = None
            if isinstance(response, api.Rows):
                for _, value in response.rows:
                    self.cache.insert(decode_descriptor(value))
                if self.cache.find(key) is not None:
                    return
            # The index lags behind a split by a transaction or two.
            await self._wait_for_descriptor(
                key, deadline_us, f"the meta index has no range for key {key.hex()}"
            )

    async def _wait_for_descriptor(self, key: bytes, deadline_us: int, message: str) -> None:
        if self.clock.source.monotonic_us() > deadline_us:
            raise UnavailableError(message)
        self._ask_members(key)
        await asyncio.sleep(RETRY_MAX_US / 1e6)


_READS = (api.SnapshotGet, api.SnapshotScan, api.Get, api.Scan)
_CORRECTIONS = frozenset({api.NotLeaseholder, api.Moved, api.Refused})

_decode_descriptor = msgspec.msgpack.Decoder(RangeDescriptor)
encode_descriptor = msgspec.msgpack.Encoder().encode


def decode_descriptor(value: bytes) -> RangeDescriptor:
    """Decode a descriptor from the meta index."""
    return _decode_descriptor.decode(value)


def meta_key(end: bytes) -> bytes:
    """Return the meta index's key for the range that ends at `end`."""
    return META + end
