"""Nemeses against a real cluster under load: each does harm, and nothing wrong comes of it; a canary is told of."""

from __future__ import annotations

import re
import shutil
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import msgspec
import psycopg
import pytest
from click.testing import CliRunner

from txndb.limits import LOG_ROOM_BYTES_MIN
from txndb.shell.cli import main
from txndb.testing.jepsen import nemesis
from txndb.testing.jepsen.fleet import Fleet
from txndb.testing.jepsen.links import halves
from txndb.testing.jepsen.namespaces import NamespaceLinks, run
from txndb.testing.jepsen.plan import unavailable

DELAY_S: Final = 0.1


def dropped_packets(fleet: Fleet) -> float:
    """How many packets between nodes were lost to the rules that are in force."""
    assert isinstance(fleet.links, NamespaceLinks)
    spaces = [f"{fleet.links.tag}-n{number}" for number in fleet.numbers()]
    rules = "".join(run(["ip", "netns", "exec", name, "nft", "list", "ruleset"]) for name in spaces)
    return sum(int(count) for count in re.findall(r"counter packets (\d+)", rules))


def clock_error_s(fleet: Fleet) -> float:
    """The most that a clock was moved by; 0 if some node tells another time than it should by now."""
    moved_s = [0.0]
    for node in fleet.running():
        offset_s = float((fleet.directory / f"node{node.number}" / "clock").read_text())
        asked_s = time.time()
        try:
            told_s = node.status()["time"]
        except OSError:  # the other lane has just stopped it
            continue
        if not told_s - time.time() - 0.001 < offset_s < told_s - asked_s + 0.001:
            return 0.0
        moved_s.append(abs(offset_s))
    return max(moved_s)


def missing_bytes(fleet: Fleet) -> float:
    """What the small disk lacks for its node to take writes."""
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
def seen(monkeypatch: pytest.MonkeyPatch) -> dict[str, float]:
    """The greatest effect that each nemesis had. Faults are short, so that each has its turn, and strong."""
    effects: dict[str, float] = {}

    class Watched(nemesis.FaultContext):
        kind = ""

        @contextmanager
        def fault(self, kind: str, what: str) -> Iterator[None]:
            self.kind = kind
            with super().fault(kind, what):
                yield

        def hold(self) -> None:
            super().hold()
            if self.kind in EFFECTS:
                effects[self.kind] = max(effects.get(self.kind, 0.0), EFFECTS[self.kind](self.fleet))

    monkeypatch.setattr(nemesis, "FaultContext", Watched)
    monkeypatch.setattr(nemesis, "HOLD_S", (1.0, 1.5))
    monkeypatch.setattr(nemesis, "PAUSE_S", (0.1, 0.4))
    monkeypatch.setattr(nemesis, "_LOSSES", (30,))
    monkeypatch.setattr(nemesis, "_DELAYS_S", (DELAY_S,))
    return effects


def go_on_until_each_has_ended(kinds, monkeypatch):
    """How many faults fit into a run's seconds depends on the machine."""
    left, none_left = set(kinds), threading.Event()
    end, stop = nemesis.Journal.end, nemesis.Nemesis.stop

    def on_end(journal, entry):
        end(journal, entry)
        left.discard(entry.kind)
        if not left:
            none_left.set()

    def stop_later(self):
        none_left.wait(90)
        stop(self)

    monkeypatch.setattr(nemesis.Journal, "end", on_end)
    monkeypatch.setattr(nemesis.Nemesis, "stop", stop_later)


def jepsen(directory: Path, workload: str, kinds: str, nodes: int, seconds: int) -> tuple[int, Any]:
    """The exit status and the report of a run with one round."""
    arguments = ["--workload", workload, "--nemesis", kinds, "--nodes", str(nodes), "--seconds", str(seconds)]
    arguments += ["--clients", "4", "--seed", "3", "--dir", str(directory), "--json"]
    result = CliRunner().invoke(main, ["jepsen", *arguments])
    return result.exit_code, msgspec.json.decode(result.stdout)


@pytest.mark.process
@pytest.mark.parametrize(
    "workload, kinds",
    [
        ("bank", ("disk-full", "membership", "term", "partition", "loss", "clock")),
        ("append", ("clock-beyond",)),
    ],
)
def test_a_nemesis_does_harm_and_nothing_wrong_comes_of_it(
    tmp_path: Path, seen: dict[str, float], workload: str, kinds: tuple[str, ...], monkeypatch
) -> None:
    if missing := unavailable([*kinds, "loss"]):  # partitions are seen in namespaces only, as losses are
        pytest.skip("; ".join(missing.values()))
    go_on_until_each_has_ended(kinds, monkeypatch)
    code, report = jepsen(tmp_path, workload, ",".join(kinds), 3, 4)
    assert code == 0, [(one["failure"], one["violations"]) for one in report["rounds"]]
    assert report["operations"]["ok"] > 20 and set(report["faults"]) == set(kinds)
    story = (tmp_path / f"01-{workload}" / "nemesis.jsonl").read_text()
    assert "membership" not in kinds or "node 4 has joined: up" in story
    assert all(seen[kind] > 0.0 for kind in kinds if kind in EFFECTS), seen


@pytest.mark.process
def test_delays_make_every_write_slow(
    tmp_path: Path, seen: dict[str, float], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Through the proxy, where the kernel has no netem."""
    monkeypatch.setattr(nemesis, "HOLD_S", (2.5, 2.5))  # one delay, in which many a write has time to end
    monkeypatch.setattr(nemesis, "_some_links", lambda context: halves([1], [2, 3]) + halves([2], [3]))
    code, report = jepsen(tmp_path, "register", "delay", 3, 3)
    assert code == 0, [(one["failure"], one["violations"]) for one in report["rounds"]]
    assert report["operations"]["ok"] > 20 and set(report["faults"]) == {"delay"}
    writes = written(tmp_path / "01-register")
    assert writes and min(writes) > DELAY_S


def written(directory: Path) -> list[float]:
    """How long each write took that began and ended while packets were delayed."""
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
            # What set out just before the fault was not delayed.
            if any(
                b + DELAY_S < from_s and at_s < e for b, e in zip(times["begin"], times["end"], strict=True)
            ):
                took.append(at_s - from_s)
    return took


@pytest.mark.process
def test_a_living_gateway_that_drops_a_commit_is_a_violation(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The canary of ambiguous outcomes: without it nobody would know whether they are found."""
    commits = 0

    class Cut(psycopg.AsyncRawCursor[Any]):
        async def execute(self, query: Any, *args: Any, **options: Any) -> Any:
            """Lose two answers. (A socket that is shut for reading still gives what comes soon enough.)"""
            nonlocal commits
            cursor = await super().execute(query, *args, **options)
            commits += query == b"COMMIT"
            if query == b"COMMIT" and commits in (5, 10):
                self.connection.pgconn.finish()
                raise psycopg.OperationalError("the connection is lost")
            return cursor

    monkeypatch.setattr(psycopg, "AsyncRawCursor", Cut)
    code, report = jepsen(tmp_path, "bank", "none", 1, 3)
    assert (code, report["ambiguous"], report["operations"]["info"]) == (1, 2, 2), report
    violations = report["rounds"][0]["violations"]
    assert len(violations) == 2 and "node 1 stayed alive but did not report the outcome" in violations[0]
