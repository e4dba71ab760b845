"""A node's background tasks: which errors are fatal to the node (rule P1), and shutdown."""

from __future__ import annotations

import asyncio
from typing import Any, cast

import pytest

from tests.support.cluster.store_world import StoreWorld, descriptor, node_over
from txndb.cluster.wire.envelopes import from_wire, to_wire
from txndb.exceptions import (
    CorruptionError,
    DiskFullError,
    InternalError,
    StoreError,
    TxndbError,
    UnavailableError,
)
from txndb.primitives.ids import AttemptId, NodeId, RangeId, Timestamp
from txndb.ranges.api import TxnMeta
from txndb.ranges.state import CarryingPrepareRecord, PreparedAttempt


def run_failing_task(error: Exception) -> StoreWorld:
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
def test_P1_storage_or_internal_error_in_a_background_task_stops_the_node(kind: type[TxndbError]) -> None:
    """A task that fails unexpectedly may leave a change half applied, so the node must stop instead of serving
    inconsistent state.
    """
    error = kind("it does not read what it wrote")
    assert run_failing_task(error).failures == [error]


@pytest.mark.parametrize("kind", [StoreError, CorruptionError, InternalError])
def test_error_received_from_a_peer_does_not_stop_the_node(kind: type[TxndbError]) -> None:
    """A peer that has a failed disk, or belongs to another cluster, replies with error types that would stop this
    node if they were raised locally. Receiving such an error must only end the task.
    """
    world = run_failing_task(from_wire(to_wire(kind("mine is broken"))))
    assert not world.failures and 'background task "some work" failed: mine is broken' in world.story


@pytest.mark.parametrize("kind", [UnavailableError, DiskFullError])
def test_transient_error_ends_the_background_task_but_not_the_node(kind: type[TxndbError]) -> None:
    world = run_failing_task(kind("not now"))
    assert not world.failures and 'background task "some work" failed: not now' in world.story


def test_M7_split_just_before_transaction_recovery_runs_does_not_stop_the_node() -> None:
    """The node schedules the recovery of a prepared transaction whose gateway seems dead.

    Before the recovery runs, a split moves all of the transaction's prepared writes to the new range. The recovery must
    cope with a prepare record that has no keys left.
    """
    txn = TxnMeta(AttemptId(bytes(16)), Timestamp(1), bytes(16), NodeId(9), 1)
    record = PreparedAttempt(CarryingPrepareRecord(txn, Timestamp(5), b"a", [(b"b", b"1")]))
    record.add(0, [(b"b", b"1")], size_bytes=2)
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


def test_closing_a_node_does_not_hang_on_a_task_that_just_finished() -> None:
    """Regression test: one graceful stop in twenty hung.

    A finished task is removed from the node's set of tasks by a callback. Since Python 3.12, awaiting finished tasks
    does not yield to the event loop, so `close()` cannot rely on those callbacks running while it waits.
    """
    world = StoreWorld(descriptor(1, b"a", b"z"))
    world.transport = cast(Any, None)
    node = node_over(world)

    async def work() -> None:
        pass

    async def close() -> None:
        node.spawn(work(), "some work")
        await asyncio.sleep(0)  # The task has finished, but its callback has not run.
        assert node._tasks
        await node.close()

    closing = world.loop.create_task(close())
    world.turn()
    assert not node._tasks
    closing.cancel()
    world.turn()
