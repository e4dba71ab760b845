"""Routing a key to its range when the range cache is incomplete or stale."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import msgspec
import pytest

from tests.support.txn.fakes import FakeGateway, descriptor
from txndb.encoding.keys import KEY_MIN
from txndb.exceptions import UnavailableError
from txndb.primitives.ids import NodeId, RangeId, ReplicaId, Timestamp
from txndb.ranges import api
from txndb.ranges.descriptor import RangeDescriptor, make_replica_id
from txndb.sim.machine.loop import VirtualLoop
from txndb.txn.routing import RangeCache, encode_descriptor, meta_key

TIMEOUT_US = 120_000_000
FIRST, SECOND = make_replica_id(NodeId(1), 1), make_replica_id(NodeId(2), 2)
INDEX, DATA = descriptor(1, KEY_MIN, b"m"), descriptor(2, b"m", b"z")
TOO_OLD = api.Refused("72000", "the snapshot is older than the versions kept")


def run(
    scenario: Callable[[FakeGateway], Coroutine[Any, Any, None]], *ranges: RangeDescriptor
) -> FakeGateway:
    """Run the test coroutine `scenario` in virtual time, with a new fake gateway that knows `ranges`. Return the
    gateway.
    """
    loop = VirtualLoop()

    async def whole() -> FakeGateway:
        gateway = FakeGateway(*ranges)
        await scenario(gateway)
        return gateway

    task = loop.create_task(whole())
    loop.run_until_us(TIMEOUT_US)
    assert task.done(), "the scenario did not finish in time"
    return task.result()


def index_row(here: RangeDescriptor) -> api.Rows:
    return api.Rows(b"", [(meta_key(here.end), encode_descriptor(here))], Timestamp(0), b"")


def test_R3_newer_descriptor_in_a_redirect_updates_the_range_cache() -> None:
    """The range's new leader is missing from the cached range descriptor, so the gateway can learn of that replica
    only from the descriptor in the `NotLeaseholder` response.
    """
    newer = RangeDescriptor(RangeId(1), b"a", b"m", (FIRST, SECOND), 2, 3)
    called: list[NodeId] = []

    async def scenario(gateway: FakeGateway) -> None:
        async def call(
            node: NodeId, range_id: RangeId, request: api.Request, deadline_us: int
        ) -> tuple[api.Response, bool]:
            called.append(node)
            return api.Description(newer, SECOND, 0), False

        gateway.holders.call = call  # type: ignore[method-assign]
        gateway.holders.script(api.Describe, 1, api.NotLeaseholder(RangeId(1), SECOND, False, newer))
        sender = gateway.sender
        answer = await sender.send(b"b", api.Describe(b"b"), sender.deadline_us())
        assert isinstance(answer, api.Description)
        assert await sender.route(b"b", sender.deadline_us()) == newer

    run(scenario)
    assert called == [2]


def test_R3_older_descriptor_in_a_redirect_is_ignored() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        older = RangeDescriptor(RangeId(1), b"a", b"z", (FIRST, SECOND), 1, 3)
        gateway.holders.script(api.Describe, 1, api.NotLeaseholder(RangeId(1), ReplicaId(0), False, older))
        sender = gateway.sender
        await sender.send(b"b", api.Describe(b"b"), sender.deadline_us())
        assert (await sender.route(b"b", sender.deadline_us())).end == b"m"

    run(scenario, descriptor(1, b"a", b"m", 4))


def test_range_lookup_is_retried_when_its_snapshot_is_too_old() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        gateway.holders.script(api.SnapshotScan, 1, TOO_OLD, TOO_OLD, index_row(DATA))
        assert await gateway.sender.route(b"p", gateway.sender.deadline_us()) == DATA

    log = run(scenario, INDEX).holders.log
    assert log == ["SnapshotScan r1"] * 3


def test_routing_waits_until_the_first_range_is_known() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        sender = gateway.sender
        gateway.sender.cache = RangeCache()
        asked = asyncio.ensure_future(sender.route(b"p", sender.deadline_us()))
        await asyncio.sleep(1)
        assert not asked.done() and not gateway.holders.log
        gateway.holders.script(api.SnapshotScan, 1, index_row(DATA))
        sender.cache.insert(INDEX)
        assert await asked == DATA

    run(scenario, INDEX)


def test_routing_times_out_if_the_first_range_stays_unknown() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        gateway.sender.cache = RangeCache()
        with pytest.raises(UnavailableError, match="range 1 is not known"):
            await gateway.sender.route(b"p", gateway.sender.deadline_us(0))

    run(scenario, INDEX)


@pytest.mark.slow
def test_requests_waiting_for_one_range_share_descriptor_refreshes() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        no_leaseholder = api.NotLeaseholder(RangeId(2), ReplicaId(0))
        gateway.holders.script(api.Get, 2, *[no_leaseholder] * 20_000)
        waiting = [asyncio.ensure_future(gateway.begin().get([b"p"])) for _ in range(200)]
        await asyncio.sleep(10)
        assert 9 <= gateway.holders.asked <= 11
        gateway.holders.scripted.clear()
        await asyncio.gather(*waiting)

    run(scenario)


def test_a3_route_leaves_a_slow_node_once_when_it_is_next_used() -> None:
    cache = RangeCache()
    for one in (INDEX, DATA):
        cache.insert(msgspec.structs.replace(one, replicas=(FIRST, SECOND)), FIRST)
    cache.avoid(NodeId(1))
    route = cache.find(DATA.start)
    assert route.leader == SECOND
    route.leader = FIRST  # The other replica names it.
    assert cache.find(DATA.start).leader == FIRST
    del cache.slow_nodes[NodeId(1)]
    assert cache.find(INDEX.start).leader == FIRST
