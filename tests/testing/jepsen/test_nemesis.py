"""Tests that each nemesis (fault injector) measurably affects a busy real cluster without breaking consistency."""

from __future__ import annotations

import re
import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import msgspec
import psycopg
import pytest
from click.testing import CliRunner

from tests.support.jepsen import prolong_run
from tests.support.skips import Capability, require
from tests.support.waiting import wait_until
from txndb.resources.limits import LOG_ROOM_BYTES_MIN
from txndb.shell.cli import main
from txndb.testing.jepsen import nemesis
from txndb.testing.jepsen.fleet import Fleet
from txndb.testing.jepsen.links import halves
from txndb.testing.jepsen.namespaces import NamespaceLinks, run
from txndb.testing.jepsen.plan import unavailable

pytestmark = pytest.mark.slow

DELAY_S: Final = 0.1
CLIENTS: Final = 4


def dropped_packets(fleet: Fleet) -> float:
    """Count the packets between nodes that the current firewall rules have dropped."""
    assert isinstance(fleet.links, NamespaceLinks)
    spaces = [f"{fleet.links.tag}-n{number}" for number in fleet.numbers()]
    rules = "".join(run(["ip", "netns", "exec", name, "nft", "list", "ruleset"]) for name in spaces)
    return sum(int(count) for count in re.findall(r"counter packets (\d+)", rules))


def clock_error_s(fleet: Fleet) -> float:
    """Return the largest clock offset injected into any node, in seconds.

    Each node is asked for its time, to confirm that the offset has taken effect. If it has not on some node, return 0.
    """
    moved_s = [0.0]
    for node in fleet.running():
        offset_s = float((fleet.directory / f"node{node.number}" / "clock").read_text())
        asked_s = time.time()
        try:
            reported_s = node.status()["time"]
        except OSError:  # A concurrent fault has just stopped the node.
            continue
        if not reported_s - time.time() - 0.001 < offset_s < reported_s - asked_s + 0.001:
            return 0.0
        moved_s.append(abs(offset_s))
    return max(moved_s)


def missing_bytes(fleet: Fleet) -> float:
    """Return how many bytes must be freed on the deliberately filled disk before its node accepts writes again."""
    (number,) = fleet.setup.small_disks
    free = shutil.disk_usage(fleet.directory / f"node{number}" / "data").free
    return float(LOG_ROOM_BYTES_MIN - free)


EFFECTS: Final[dict[str, Callable[[Fleet], float]]] = {
    "partition": dropped_packets,
    "loss": dropped_packets,
    "clock": clock_error_s,
    "clock-beyond": clock_error_s,
    "disk-full": missing_bytes,
}


@pytest.fixture
def max_effects(monkeypatch: pytest.MonkeyPatch) -> dict[str, float]:
    """Return a dict that collects the largest measured effect of each kind of fault, such as the packets dropped.

    The fixture also makes faults short and severe, so that every kind is injected during a short test.
    """
    effects: dict[str, float] = {}

    class MeasuringContext(nemesis.FaultContext):
        kind = ""

        @contextmanager
        def fault(self, kind: str, what: str, **victims) -> Iterator[None]:
            self.kind = kind
            with super().fault(kind, what, **victims):
                yield

        def hold(self) -> None:
            super().hold()
            if self.kind in EFFECTS:
                effects[self.kind] = max(effects.get(self.kind, 0.0), EFFECTS[self.kind](self.fleet))

    monkeypatch.setattr(nemesis, "FaultContext", MeasuringContext)
    monkeypatch.setattr(nemesis, "HOLD_S", (1.0, 1.5))
    monkeypatch.setattr(nemesis, "STALL_S", (3.0, 3.0))
    monkeypatch.setattr(nemesis, "PAUSE_S", (0.1, 0.4))
    monkeypatch.setattr(nemesis, "_LOSSES", (30,))
    monkeypatch.setattr(nemesis, "_DELAYS_S", (DELAY_S,))
    return effects


def jepsen(directory: Path, workload: str, kinds: str, nodes: int, seconds: int) -> tuple[int, Any]:
    """Run one round of `txndb jepsen`, and return its exit status and report."""
    arguments = ["--workload", workload, "--nemesis", kinds, "--nodes", str(nodes), "--seconds", str(seconds)]
    arguments += ["--clients", str(CLIENTS), "--seed", "3", "--dir", str(directory), "--json"]
    result = CliRunner().invoke(main, ["jepsen", *arguments])
    return result.exit_code, msgspec.json.decode(result.stdout)


@pytest.mark.process
@pytest.mark.parametrize(
    "workload, kinds",
    [
        ("bank", ("disk-full", "membership", "term", "partition", "loss", "clock")),
        ("append", ("clock-beyond", "disk-stall")),
    ],
)
def test_each_injected_fault_takes_effect_without_causing_a_consistency_violation(
    tmp_path: Path, max_effects: dict[str, float], workload: str, kinds: tuple[str, ...], monkeypatch
) -> None:
    # Counting dropped packets needs network namespaces, as "loss" does.
    require(Capability.NETWORK_FAULTS)
    if missing := unavailable([*kinds, "loss"]):
        pytest.skip("; ".join(missing.values()))
    prolong_run(monkeypatch, faults=kinds, operations=20)
    code, report = jepsen(tmp_path, workload, ",".join(kinds), 3, 4)
    assert code == 0, [(one["failure"], one["violations"]) for one in report["rounds"]]
    assert report["operations"]["ok"] > 20 and set(report["faults"]) == set(kinds)
    journal_text = (tmp_path / f"01-{workload}" / "nemesis.jsonl").read_text()
    assert "membership" not in kinds or "node 4 has joined: up" in journal_text
    logs = [path.read_text() for path in tmp_path.rglob("node.log")]
    assert "disk-stall" not in kinds or any("the disk has stalled" in log for log in logs)
    assert all(max_effects[kind] > 0.0 for kind in kinds if kind in EFFECTS), max_effects


@pytest.mark.process
def test_injected_network_delay_slows_every_write(
    tmp_path: Path, max_effects: dict[str, float], monkeypatch: pytest.MonkeyPatch
) -> None:
    """While packets between all nodes are delayed by `DELAY_S`, every write takes longer than that.

    If the kernel lacks netem, Linux's network delay emulator, a TCP proxy between the nodes injects the delay.
    """
    monkeypatch.setattr(nemesis, "HOLD_S", (2.5, 2.5))  # Use one fault, long enough for many writes.
    monkeypatch.setattr(nemesis, "_some_links", lambda context: halves([1], [2, 3]) + halves([2], [3]))
    succeeded = prolong_run(monkeypatch, faults=["delay"], operations=20)
    hold = nemesis.FaultContext.hold

    def hold_until_a_write_has_begun_and_ended(context: nemesis.FaultContext) -> None:
        context.wait(2 * DELAY_S)
        before = succeeded["write"]
        hold(context)
        wait_until(lambda: context.is_over or succeeded["write"] > before + CLIENTS)

    monkeypatch.setattr(nemesis.FaultContext, "hold", hold_until_a_write_has_begun_and_ended)
    code, report = jepsen(tmp_path, "register", "delay", 3, 3)
    assert code == 0, [(one["failure"], one["violations"]) for one in report["rounds"]]
    assert report["operations"]["ok"] > 20 and set(report["faults"]) == {"delay"}
    writes = delayed_write_durations(tmp_path / "01-register")
    assert writes and min(writes) > DELAY_S


def delayed_write_durations(directory: Path) -> list[float]:
    """Return the duration of each write that began and ended while packets were delayed."""
    times: dict[str, list[float]] = {"begin": [], "end": []}
    for line in (directory / "nemesis.jsonl").read_bytes().splitlines():
        event = msgspec.json.decode(line)
        if event["kind"] == "delay":
            times[event["event"]].append(event["time_s"])
    began: dict[int, float] = {}
    took = []
    for line in (directory / "history.jsonl").read_bytes().splitlines():
        op = msgspec.json.decode(line)
        at_s = op["time"] / 1e9
        if op["type"] == "invoke":
            began[op["process"]] = at_s
        elif op["type"] == "ok" and op["f"] == "write":
            from_s = began[op["process"]]
            # Skip writes near the start of the fault, which may not have been delayed.
            if any(
                b + DELAY_S < from_s and at_s < e for b, e in zip(times["begin"], times["end"], strict=True)
            ):
                took.append(at_s - from_s)
    return took


@pytest.mark.process
def test_jepsen_reports_a_violation_if_a_commit_response_from_a_healthy_node_is_lost(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`txndb jepsen` must fail if a client does not learn a commit's outcome although no fault was injected."""
    commits = 0

    class LossyCursor(psycopg.AsyncRawCursor[Any]):
        async def execute(self, query: Any, *args: Any, **options: Any) -> Any:
            """Run the query, but report a lost connection after the fifth and the tenth COMMIT.

            Shutting down the socket instead would be unreliable, because the server's response might arrive first.
            """
            nonlocal commits
            cursor = await super().execute(query, *args, **options)
            commits += query == b"COMMIT"
            if query == b"COMMIT" and commits in (5, 10):
                self.connection.pgconn.finish()
                raise psycopg.OperationalError("the connection is lost")
            return cursor

    monkeypatch.setattr(psycopg, "AsyncRawCursor", LossyCursor)
    prolong_run(monkeypatch, faults=[], operations=40)
    code, report = jepsen(tmp_path, "bank", "none", 1, 3)
    assert (code, report["ambiguous"], report["operations"]["info"]) == (1, 2, 2), report
    violations = report["rounds"][0]["violations"]
    assert len(violations) == 2 and "node 1 stayed alive but did not report the outcome" in violations[0]
