"""A node's tasks: errors that end one, which of them end the node (rule P1), and the node's end."""

from __future__ import annotations

import asyncio
from typing import Any, cast

import pytest

from tests.support.cluster.store_world import StoreWorld, descriptor, node_over
from txndb.cluster.wire.envelopes import from_wire, to_wire
from txndb.errors import (
    CorruptionError,
    DiskFullError,
    InternalError,
    StoreError,
    TxndbError,
    UnavailableError,
)
from txndb.ids import AttemptId, NodeId, RangeId, Timestamp
from txndb.ranges.api import TxnMeta
from txndb.ranges.state import ListingPrepareRecord, PreparedAttempt


def end_a_task(error: Exception) -> StoreWorld:
    world = StoreWorld(descriptor(1, b"a", b"z"))
    world.transport = cast(Any, None)
    node = node_over(world)

    async def work() -> None:
        raise error

    async def begin() -> None:
        node.spawn(work(), "some work")

    world.run(begin())
    world.turn()
    return world


@pytest.mark.parametrize("kind", [StoreError, CorruptionError, InternalError])
def test_P1_a_task_that_meets_a_failed_store_ends_the_node(kind: type[TxndbError]) -> None:
    """Its step ended half-way: going on, the node would serve what is neither the one state nor the other."""
    error = kind("it does not read what it wrote")
    assert end_a_task(error).failures == [error]


@pytest.mark.parametrize("kind", [StoreError, CorruptionError, InternalError])
def test_what_a_peer_answers_ends_no_node_but_its_own(kind: type[TxndbError]) -> None:
    """A peer whose disk fails, or that is of another cluster, says so in the same words."""
    world = end_a_task(from_wire(to_wire(kind("mine is broken"))))
    assert not world.failures and "some work: mine is broken" in world.story


@pytest.mark.parametrize("kind", [UnavailableError, DiskFullError])
def test_a_refusal_ends_the_task_only(kind: type[TxndbError]) -> None:
    world = end_a_task(kind("not now"))
    assert not world.failures and "some work: not now" in world.story


def test_M7_a_split_between_a_recovery_and_its_first_step_ends_no_node() -> None:
    """It takes the keys of its right half from the very record."""
    txn = TxnMeta(AttemptId(bytes(16)), Timestamp(1), bytes(16), NodeId(9), 1)
    record = PreparedAttempt(ListingPrepareRecord(txn, Timestamp(5), b"a", [(b"b", b"1")]))
    record.add(0, [(b"b", b"1")])
    world = StoreWorld(descriptor(1, b"a", b"z"))
    world.transport = cast(Any, None)
    node = node_over(world)

    class Leaseholder:
        def drop_dead(self, attempt: AttemptId) -> PreparedAttempt:
            return record

    async def begin() -> None:
        replica = world.store.slots[RangeId(1)].replica
        replica.leaseholder = cast(Any, Leaseholder())
        node.background_tasks._drop(replica, txn.attempt)
        record.parts.clear()

    world.run(begin())
    world.turn()
    assert not world.failures and node.background_tasks._recovering


def test_a_node_closes_while_the_last_of_its_tasks_ends() -> None:
    """From Python 3.12 on, waiting for tasks that have ended lets nothing else run: what counts them must not rely on
    that. One graceful stop in twenty went on for ever."""
    world = StoreWorld(descriptor(1, b"a", b"z"))
    world.transport = cast(Any, None)
    node = node_over(world)

    async def work() -> None:
        pass

    async def close() -> None:
        node.spawn(work(), "some work")
        await asyncio.sleep(0)  # it has ended, and nobody was told
        assert node._tasks
        await node.close()

    closing = world.loop.create_task(close())
    world.turn()
    assert not node._tasks
    closing.cancel()
    world.turn()
