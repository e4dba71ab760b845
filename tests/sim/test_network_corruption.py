"""Network corruption: a corrupted RPC has an unknown outcome, and a corrupted Raft snapshot is rejected and resent."""

from __future__ import annotations

from collections.abc import Callable
from random import Random
from typing import Any

import pytest

from tests.support.cluster.lagging import applied, fall_behind
from tests.support.cluster.lease_world import TABLES_RANGE, LeaseWorld
from tests.support.sim.network import Member, Net
from txndb.cluster.clocks.watch import ClockWatch
from txndb.cluster.sql.statistics import StatisticsPeers
from txndb.exceptions import DamagedError, TxndbError
from txndb.sim.machine.network import NetworkOptions, damaged

CORRUPT_EVERYTHING = NetworkOptions(corrupt=1.0)


def test_damaged_message_always_differs_from_the_original() -> None:
    rng = Random(1)
    for size in range(1, 300):
        message = rng.randbytes(size)
        assert damaged(rng, message) != message


# -- calls -----------------------------------------------------------------------------------------------------


def _record_calls(member: Member) -> list[str]:
    """Return a list that collects the method name of each RPC that `member` serves from now on."""
    executed: list[str] = []
    serve = member.on_call

    async def on_call(method: str, payload: bytes) -> bytes:
        executed.append(method)
        return await serve(method, payload)

    member.on_call = on_call  # type: ignore[method-assign]
    return executed


@pytest.mark.parametrize("answer_only", [False, True], ids=["request", "answer"])
def test_rpc_corrupted_in_transit_has_an_unknown_outcome(answer_only: bool) -> None:
    """The caller gets `DamagedError` whether or not the call was executed."""
    net = Net(NetworkOptions())
    caller, callee = net.members
    executed = _record_calls(callee)
    if not answer_only:
        net.network.options = CORRUPT_EVERYTHING
    task = caller.incarnation.spawn(caller.transport.call("h2", "hang", b"p", 1_000_000))
    net.run(0.01)
    net.network.options = CORRUPT_EVERYTHING
    if callee.hang is not None:
        callee.incarnation.call_soon(callee.hang.set_result, None)
    net.run(0.01)
    assert type(task.exception()) is DamagedError
    assert executed == (["hang"] if answer_only else [])
    assert net.loop.problems == []
    net.loop.dispose()


def test_corrupted_error_response_is_reported_as_corruption() -> None:
    net = Net(NetworkOptions())
    caller = net.members[0]
    failures = set()
    for _ in range(50):
        net.network.options = NetworkOptions(corrupt=0.02)
        task = caller.incarnation.spawn(caller.transport.call("h2", "fail", b"p", 1_000_000))
        net.run(0.1)
        failures.add(type(task.exception()).__name__)
    assert failures == {"InternalError", "DamagedError"}
    assert net.loop.problems == []
    net.loop.dispose()


@pytest.mark.slow
def test_nodes_restart_and_serve_queries_despite_corrupted_messages() -> None:
    world = LeaseWorld(seed=3)  # With this seed the nodes run on separate hosts, so they also compare clocks.
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY, v int)", "INSERT INTO t VALUES (1, 1)")
    world.network.options = NetworkOptions(corrupt=0.01)
    for number in (1, 2, 3, 2, 1):
        world.restart(number)
        world.wait(2.0)
    world.network.options = NetworkOptions()
    world.wait(2.0)
    counts = world.network.trace.counts
    assert counts["call_corrupt"] and counts["answer_corrupt"] and counts["frame_corrupt"]
    assert [world.at(number, "SELECT v FROM t") for number in (1, 2, 3)] == [[(1,)]] * 3


# -- snapshots -------------------------------------------------------------------------------------------------


def _make_follower_lag(world: LeaseWorld, monkeypatch: pytest.MonkeyPatch) -> tuple[int, int]:
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY, v int)", "INSERT INTO t VALUES (1, 1)")
    return fall_behind(world, monkeypatch)


def _snapshot_log_lines(world: LeaseWorld) -> list[str]:
    """Return the nodes' log lines about failed snapshots."""
    return [line for line in world.network.trace.story if "snapshot of range" in line]


def _corrupt_snapshot_message(
    world: LeaseWorld, monkeypatch: pytest.MonkeyPatch, which: int, harm: Callable[[bytes], bytes]
) -> list[str]:
    """Make the network pass message number `which` of the next Raft snapshot through the function `harm`.

    Message 0 is the snapshot's header. Return a list that collects the kind of each message sent, such as "snapshot" or
    "answer".
    """

    async def skip_clock_check(watch: ClockWatch, *arguments: Any) -> None:
        """Skip comparing clocks with peers, so that those RPCs are not mistaken for snapshot messages."""

    monkeypatch.setattr(ClockWatch, "check", skip_clock_check)
    monkeypatch.setattr(StatisticsPeers, "_notify", lambda *arguments: None)
    wire, seen = world.network.wire, list[str]()

    def chosen(message: bytes, what: str) -> bytes:
        seen.append(what)
        return harm(message) if len(seen) - 1 == which else wire(message, what)

    monkeypatch.setattr(world.network, "wire", chosen)
    return seen


def _sending_errors(world: LeaseWorld, monkeypatch: pytest.MonkeyPatch, node: int) -> list[str]:
    """Return a list that collects the error message of each Raft snapshot that the node fails to send."""
    transport = world.node(node).env.transport
    send = transport.send_snapshot
    errors = []

    async def send_and_record(*arguments):
        try:
            return await send(*arguments)
        except TxndbError as error:
            errors.append(str(error))
            raise

    monkeypatch.setattr(transport, "send_snapshot", send_and_record)
    return errors


def _same_state(world: LeaseWorld, one: int, other: int) -> bool:
    """Wait until both nodes have the same applied index in the tables' range, and compare their checksums."""
    for _ in range(500):
        if applied(world, one) == applied(world, other):
            first, second = (world.node(number).replica_checksums()[TABLES_RANGE] for number in (one, other))
            return first == second
        world.wait(0.01)
    raise AssertionError("the replicas did not reach the same applied index")


@pytest.mark.slow
@pytest.mark.parametrize("which", range(4), ids=["header", "chunk", "end", "answer"])
def test_snapshot_damaged_in_transit_is_rejected_and_resent(
    monkeypatch: pytest.MonkeyPatch, which: int
) -> None:
    world = LeaseWorld()
    leader, away = _make_follower_lag(world, monkeypatch)
    seen = _corrupt_snapshot_message(world, monkeypatch, which, lambda message: damaged(Random(1), message))
    errors = _sending_errors(world, monkeypatch, leader)
    world.rejoin(away)
    for _ in range(5_000):
        if errors:
            break
        world.wait(0.001)
    assert "arrived" in errors[0] or "damaged" in errors[0]
    # A damaged answer is not logged if the follower's acknowledgement has overtaken it.
    if which < 3:
        assert errors[0] in _snapshot_log_lines(world)[0]
        assert applied(world, away) < applied(world, leader), "a damaged snapshot was installed"
    world.wait(5)
    # If only the response was damaged, the snapshot is installed, and a heartbeat shows that.
    assert seen.count("answer") == (2 if which < 3 else 1), "unexpected number of snapshot attempts"
    assert seen.count("snapshot") >= (4 if which < 3 else 3)
    assert _same_state(world, leader, away)


@pytest.mark.slow
def test_damaged_snapshot_makes_replicas_diverge_without_frame_checksums(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """With the checksums on network messages disabled, a corrupted Raft snapshot is installed.

    Comparing the replicas' data then shows that they differ. The test disables the checksums with the deliberate bug
    `frames-unchecked`.
    """
    world = LeaseWorld("frames-unchecked")
    leader, away = _make_follower_lag(world, monkeypatch)
    _corrupt_snapshot_message(world, monkeypatch, 1, lambda chunk: chunk[:-1] + bytes([chunk[-1] ^ 1]))
    world.rejoin(away)
    world.wait(5)
    assert not _same_state(world, leader, away)
