"""Tests that a lease transfer preserves transactions' locks (rule L4).

The old leaseholder sends its lock table to the leader of the next Raft term. Any other change of leader loses the
locks.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest

from tests.support.cluster.lease_world import NODES, TABLES_RANGE, LeaseWorld
from txndb.exceptions import RetryError
from txndb.primitives.ids import NodeId
from txndb.ranges import api
from txndb.ranges.replica import Replica


@pytest.fixture
def world() -> Iterator[LeaseWorld]:
    cluster = LeaseWorld()
    cluster.at(1, "CREATE TABLE t (k INT PRIMARY KEY, v INT)", "INSERT INTO t VALUES (1, 10), (2, 20)")
    cluster.wait(1.0)
    yield cluster
    cluster.loop.dispose()
    cluster.loop.close()


def _leader(world: LeaseWorld) -> tuple[int, Replica]:
    for number in range(1, NODES + 1):
        if world.hosts[number - 1].alive:
            for replica in world.node(number).store.leaders():
                if replica.range_id == TABLES_RANGE:
                    return number, replica
    raise AssertionError("the range has no leaseholder")


def _in_process(world: LeaseWorld, number: int, work: Callable[[], object]) -> None:
    incarnation = world.hosts[number - 1].incarnation
    assert incarnation is not None
    incarnation.call_soon(work)


def _transfer(world: LeaseWorld) -> tuple[int, int]:
    """Transfer the lease of the table's range, and return the old and new leaseholders' node numbers."""
    number, replica = _leader(world)
    assert replica.state is not None
    target = number % NODES + 1
    request = api.TransferLease(replica.state.descriptor.start, NodeId(target))
    _in_process(world, number, lambda: world.node(number).store.handle(replica.range_id, request, None))
    world.wait(0.3)
    assert _leader(world)[0] == target
    return number, target


@pytest.mark.slow
def test_transaction_keeps_its_locks_across_lease_transfers(world: LeaseWorld) -> None:
    user, other = world.connect(1), world.connect(2)
    world.execute(user, "BEGIN", "UPDATE t SET v = v + 1 WHERE k = 1", "SELECT v FROM t WHERE k = 2")
    _transfer(world)
    waiting = world.start(other.execute("UPDATE t SET v = v + 100 WHERE k = 1"))
    world.wait(0.3)
    assert not waiting.done(), "the row is still locked"
    _transfer(world)
    world.execute(user, "UPDATE t SET v = v + 1 WHERE k = 2", "COMMIT")
    world.finish(waiting)
    assert world.at(3, "SELECT v FROM t ORDER BY k") == [(111,), (21,)]


def test_transferred_locks_from_an_earlier_raft_term_are_discarded(world: LeaseWorld) -> None:
    number, replica = _leader(world)
    assert replica.leaseholder is not None
    user = world.connect(number % NODES + 1)
    world.execute(user, "BEGIN", "UPDATE t SET v = v + 1 WHERE k = 1")
    target = number % NODES + 1
    successor = world.node(target).store.slots[replica.range_id].replica
    world.forbid_reclaim()
    seen: list[int] = []
    step = successor.step

    def late(message: object) -> None:
        """Deliver a Raft message, and relabel any locks received in a lease transfer with the previous Raft term."""
        step(message)  # type: ignore[arg-type]
        if successor.handover is not None:
            seen.append(successor.handover.term)
            successor.handover.term -= 1

    successor.step = late  # type: ignore[method-assign]
    _transfer(world)
    assert seen
    with pytest.raises(RetryError):
        world.execute(user, "COMMIT")
