"""Routes requests to leaseholders: a cache of range descriptors, and the sender that corrects it from responses.

A stale route costs one answer: a leaseholder that does not hold what is asked answers `Moved` with the true descriptor
(rule R3), a replica that does not lead answers with the leader it knows. A range that is not cached is looked up in
the meta index, which lives in range 1 under `META + end key`.

Invariants:
1. Cached ranges do not overlap; of two that would, the higher generation wins.
2. A request is sent again only because it is idempotent; whether an earlier sending may have had an effect is reported
   to the caller (`Transmissions.ambiguous`), because only the caller knows what that means (rules C2, M7).

Every wait has a deadline: `deadline_us`, by the monotonic clock.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left, bisect_right
from collections.abc import Awaitable, Sequence
from typing import NoReturn, Protocol

import msgspec

from txndb.clock import Clock
from txndb.encoding.keys import KEY_MIN, META, META_END
from txndb.errors import (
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
from txndb.ids import NodeId, RangeId, ReplicaId
from txndb.limits import STATEMENT_TIMEOUT_US
from txndb.ranges import api
from txndb.ranges.descriptor import RangeDescriptor, node_of
from txndb.sqlstate import SqlState
from txndb.txn.tracing import RANGES_READ

RETRY_MIN_US = 5_000
RETRY_MAX_US = 200_000
ASK_AFTER_MISSES = 8
"""After this many tries in a row without a response, the other members are asked for their descriptors."""
ASK_EVERY_S = 1.0
"""The least time between two such requests: each member sends all its descriptors, and many requests may be waiting."""


class Route:
    """A cached range and the replica last known to lead it."""

    __slots__ = ("descriptor", "leader", "misses")

    def __init__(self, descriptor: RangeDescriptor, leader: ReplicaId) -> None:
        self.descriptor = descriptor
        self.leader = leader
        self.misses = 0

    def rotate(self) -> None:
        """Switch to the next replica, because the current one did not answer or did not know the leader."""
        replicas = self.descriptor.config.electorate
        position = replicas.index(self.leader) if self.leader in replicas else -1
        self.leader = replicas[(position + 1) % len(replicas)]


class RangeCache:
    """The cached range descriptors, by end key."""

    def __init__(self) -> None:
        self._routes: list[Route] = []
        self._ends: list[bytes] = []
        """The end keys of `_routes`, ascending."""
        self._by_id: dict[RangeId, RangeDescriptor] = {}
        self.change_count = 0

    def find(self, key: bytes) -> Route | None:
        """The cached range that contains `key`."""
        position = bisect_right(self._ends, key)
        if position == len(self._ends):
            return None
        route = self._routes[position]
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
                return
        for other in overlapping:
            if other.descriptor.range_id == descriptor.range_id and not leader:
                leader = other.leader
            self._by_id.pop(other.descriptor.range_id, None)
        self._by_id[descriptor.range_id] = descriptor
        self.change_count += 1
        is_leader_known = leader in descriptor.config.electorate
        first = bisect_right(self._ends, descriptor.start)
        replaced = slice(first, first + len(overlapping))
        self._routes[replaced] = [Route(descriptor, leader if is_leader_known else descriptor.replicas[0])]
        self._ends[replaced] = [descriptor.end]

    def of_range(self, range_id: RangeId) -> RangeDescriptor | None:
        """The cached range of this id."""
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
    """Sends one request to one node."""

    node: NodeId

    def call_local(
        self, range_id: RangeId, request: api.Request, waiter: asyncio.Future[api.Response]
    ) -> api.Response | None:
        """Send a request to this node's replica. Return the response, or None if it will arrive in `waiter`."""

    def call(
        self, node: NodeId, range_id: RangeId, request: api.Request, deadline_us: int
    ) -> Awaitable[tuple[api.Response, bool]]:
        """Send a request to another node. The result is the response, and whether the request was sent more than
        once.

        The call itself raises `UnavailableError` if nothing was sent. Later failures are raised by the awaitable.
        """

    def ask_descriptors(self) -> None:
        """Ask the other members for the descriptors of their replicas. Any replies are put into the cache."""


class Transmissions:
    """Tracks the transmissions of a request that must not take effect twice."""

    __slots__ = ("ambiguous", "copies")

    def __init__(self) -> None:
        self.ambiguous = False
        """Whether a transmission before the last one may have had an effect."""
        self.copies = 0
        """How many transmissions have left this node, or were not turned away by its own replica. Without any, the
        request has had no effect and never will."""


_REFUSALS: dict[str, type[TxndbError]] = {
    SqlState.SNAPSHOT_TOO_OLD: SnapshotTooOldError,
    SqlState.CANNOT_CONNECT_NOW: UnavailableError,
    SqlState.LOCK_NOT_AVAILABLE: LockTimeoutError,
    SqlState.PROGRAM_LIMIT_EXCEEDED: LimitError,
    SqlState.DISK_FULL: DiskFullError,
}


def raise_refusal(refused: api.Refused) -> NoReturn:
    """Turn a leaseholder's refusal into the error it stands for."""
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
        self._loop = asyncio.get_running_loop()
        self._asked_s = -ASK_EVERY_S
        """When the members were last asked where ranges are, by the loop's clock."""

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

    def group(self, keys: Sequence[bytes]) -> list[tuple[RangeDescriptor, Sequence[bytes]]]:
        """Cut ascending keys at the ends of the cached ranges. Returns nothing if one of them is not cached."""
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
        """The descriptor of the range that holds `key`, as far as known."""
        route = self.cache.find(key)
        while route is None:
            await self._look_up(key, deadline_us)
            route = self.cache.find(key)
        return route.descriptor

    def may_be_remote(self, descriptor: RangeDescriptor) -> bool:
        """Whether another node may be the one that answers for this range."""
        return any(node_of(replica) != self.client.node for replica in descriptor.replicas)

    async def send(
        self, key: bytes, request: api.Request, deadline_us: int, transmissions: Transmissions | None = None
    ) -> api.Response:
        """Send a request to the leaseholder of `key` until it answers. Raise `UnavailableError` at the deadline.

        `Moved` is returned after the cache has been corrected (`txndb.txn.dispatch`). A refusal is raised as its
        error. With `transmissions` it is returned instead, because an earlier copy of the request may have succeeded
        (rule M7).
        """
        while True:
            route = self.cache.find(key)
            if route is None:
                await self._look_up(key, deadline_us)
                continue
            node = node_of(route.leader)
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
                await self._back_off(route, deadline_us)
                continue
            if type(response) not in _CORRECTIONS:
                route.misses = 0
                if (ranges := RANGES_READ.get()) is not None and isinstance(request, _READS):
                    ranges.add(route.descriptor.range_id)
                return response
            if transmissions is not None and isinstance(response, api.NotLeaseholder) and response.unknown:
                transmissions.ambiguous = True
            if not await self._correct(route, response, deadline_us):
                return response if transmissions is not None else raise_refused(response)

    async def describe(self, key: bytes, deadline_us: int, *, measure: bool = True) -> api.Description:
        """Ask the leaseholder of `key` to describe its range."""
        while True:
            response = await self.send(key, api.Describe(key, measure=measure), deadline_us)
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

    async def _back_off(self, route: Route, deadline_us: int, *, rotate: bool = True) -> None:
        """Wait before the next try, longer after each miss. Raise `UnavailableError` at the deadline."""
        route.misses += 1
        if rotate:
            route.rotate()
        if route.misses >= ASK_AFTER_MISSES:
            self._ask_members()
        delay_us = min(RETRY_MIN_US << min(route.misses, 10), RETRY_MAX_US)
        if self.clock.source.monotonic_us() + delay_us > deadline_us:
            raise UnavailableError(
                f"range {route.descriptor.range_id} has no leaseholder that answers",
                hint="A quorum of its replicas must be up and connected.",
            )
        await asyncio.sleep(delay_us / 1e6)

    def _ask_members(self) -> None:
        """Ask the members for descriptors: all cached replicas may be gone, and no index locates range 1."""
        now_s = self._loop.time()
        if now_s - self._asked_s >= ASK_EVERY_S:
            self._asked_s = now_s
            self.client.ask_descriptors()

    async def _look_up(self, key: bytes, deadline_us: int) -> None:
        """Find the range of `key` in the meta index; range 1 itself must be cached."""
        start = META + key + b"\0"
        while self.cache.find(key) is None:
            if self.cache.find(start) is None:  # the location of range 1 is not known yet
                await self._wait_for_descriptors(deadline_us, "the location of range 1 is not known yet")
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
            await self._wait_for_descriptors(deadline_us, f"the meta index has no range for key {key.hex()}")

    async def _wait_for_descriptors(self, deadline_us: int, message: str) -> None:
        if self.clock.source.monotonic_us() > deadline_us:
            raise UnavailableError(message)
        self._ask_members()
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
