"""Tests of the bookkeeping in `txndb jepsen`.

`Fleet`, which manages the node processes of a run, must track which of them are paused or down. Clients must record the
commits whose outcome they never learned.
"""

from __future__ import annotations

import asyncio
import os
import signal
import time
from collections.abc import Iterator
from random import Random
from typing import Any, cast

import pytest

from tests.support.skips import Capability, require
from txndb.checkers.history import History
from txndb.client import Error
from txndb.testing.jepsen.client import StatementResult, WireClient, WireConnection
from txndb.testing.jepsen.fleet import Fleet, NodeState, Setup
from txndb.testing.jepsen.links import ProxyLinks

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def fleet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Fleet]:
    notes: list[str] = []
    with Fleet(tmp_path_factory.mktemp("fleet"), ProxyLinks, Setup(), notes.append) as made:
        made.start(1)
        yield made


@pytest.mark.process
def test_recorded_outage_of_a_paused_node_lasts_from_pause_to_resume(fleet: Fleet) -> None:
    before_s = time.monotonic()
    fleet.pause(1)
    paused_s = time.monotonic()
    assert not fleet.undisturbed(1, paused_s, paused_s) and fleet.numbers(NodeState.UP) == []
    fleet.resume(1)
    after_s = time.monotonic()
    assert fleet.undisturbed(1, before_s, before_s) and fleet.undisturbed(1, after_s, after_s + 1)
    assert not fleet.undisturbed(1, before_s, paused_s) and not fleet.undisturbed(1, paused_s, after_s)


@pytest.mark.process
def test_killed_node_restarts_at_the_same_address(fleet: Fleet) -> None:
    (gateway,) = fleet.gateways()
    fleet.kill(1)
    assert fleet.state(1) is NodeState.DOWN and fleet.gateways() == [gateway], "must stay listed as a gateway"
    assert fleet.restart_down_nodes() and fleet.gateways() == [gateway] and fleet.problems == []
    assert fleet.leaders() in ([1], []) and len(fleet.running()) == 1


@pytest.mark.process
def test_node_exit_is_reported_unless_it_was_expected(fleet: Fleet) -> None:
    for excuse in ("disk full", ""):
        fleet.excuse(1, excuse)
        process = fleet.running()[0].process
        came_up_s = time.monotonic()
        assert process is not None and fleet.problems == []
        os.kill(process.pid, signal.SIGKILL)  # Bypass the fleet, so that the exit looks spontaneous.
        process.wait()
        fleet.detect_exits()
        assert fleet.state(1) is NodeState.DOWN
        assert not fleet.undisturbed(1, came_up_s, came_up_s), "the outage must start before its detection"
        if excuse:
            assert fleet.restart_down_nodes()
    assert len(fleet.problems) == 1 and "node 1 exited by itself (-9)" in fleet.problems[0]
    fleet.problems.clear()
    assert fleet.restart_down_nodes()


@pytest.mark.process
def test_late_exit_for_lack_of_space_is_excused_only_if_that_process_had_a_full_disk(tmp_path, monkeypatch):
    require(Capability.MOUNTS)
    no_space = "fatal: a write of the store failed: IO error: No space left on device; the node stops"
    cases = [(True, no_space, 0), (False, no_space, 1), (True, "fatal: the store is damaged", 1)]
    with Fleet(tmp_path, ProxyLinks, Setup(small_disks=frozenset({1})), lambda text: None) as fleet:
        fleet.start(1)
        for is_filled, last_line, problem_count in cases:
            assert fleet.restart_down_nodes()
            (node,) = fleet.running()
            if is_filled:
                fleet.fill_disk(1)
                fleet.release_disk(1)
                fleet.excuse(1, "")
            monkeypatch.setattr(node, "last_log_line", lambda line=last_line: line)
            node.kill()
            fleet.detect_exits()
            assert len(fleet.problems) == problem_count
            fleet.problems.clear()


@pytest.mark.process
def test_gracefully_stopped_node_exits_with_status_0(fleet: Fleet) -> None:
    assert fleet.stop(1) == 0 and fleet.state(1) is NodeState.DOWN
    assert fleet.restart_down_nodes()


class FailingCommitConnection:
    """A stub connection that raises the given error on COMMIT."""

    broken = False
    idle = False

    def __init__(self, error: Error) -> None:
        self._error = error

    async def ask(self, sql: str, params: tuple[Any, ...]) -> StatementResult:
        if sql == "COMMIT":
            raise self._error
        return StatementResult(sql, [])

    def close(self) -> None:
        """Do nothing: the stub has no socket."""


class Gateways:
    """A stub for `Fleet` that lists a single node for clients to connect to."""

    def gateways(self) -> list[tuple[int, str, int]]:
        return [(3, "nowhere", 1)]


@pytest.mark.quick
@pytest.mark.parametrize(
    "error, counted",
    [
        (Error("no quorum", sqlstate="08007"), ["outcome_unknown", "info"]),
        (Error("server closed the connection unexpectedly"), ["info"]),
        (Error("there is one", sqlstate="23505"), ["error_23505", "fail"]),
    ],
)
def test_commit_outcome_is_recorded_as_unknown_unless_the_error_proves_a_rollback(
    monkeypatch: pytest.MonkeyPatch, error: Error, counted: list[str]
) -> None:
    async def open_stub(*_: object, **__: object) -> WireConnection:
        return WireConnection(3, cast(Any, FailingCommitConnection(error)), 1.0)

    monkeypatch.setattr(WireConnection, "open", open_stub)
    history, counts = History(), list[str]()
    began_s = time.monotonic()

    async def scenario() -> WireClient:
        client = WireClient(
            0, Gateways(), Random(1), history, counts.append, clients=4, timeout_s=1, began_s=began_s
        )

        async def body() -> int:
            return len((await client.statement("SELECT 1")).rows)

        assert not await client.operation("add", None, 5, lambda: client.transaction(body))
        return client

    client = asyncio.run(scenario())
    assert counts == counted and [op.type for op in history.ops] == ["invoke", counted[-1]]
    unknown_outcomes = [(one.index, one.node) for one in client.unknown_outcomes]
    assert unknown_outcomes == ([(0, 3)] if counted[-1] == "info" else [])
    assert all(0 <= one.from_s <= one.to_s <= time.monotonic() - began_s for one in client.unknown_outcomes)
