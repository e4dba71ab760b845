"""Replaying a recorded fault schedule, shrinking a failing run, and saving it to a replay file."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest
from click.testing import CliRunner

from txndb.exceptions import ProtocolError
from txndb.sim import replay as replays
from txndb.sim import soak
from txndb.sim.cli import command
from txndb.sim.options import WorldOptions, draw_options
from txndb.sim.run import replay_of, run_options, shrunk
from txndb.sim.shrink import signature
from txndb.sim.world import Report

pytestmark = pytest.mark.slow

TORN = "tests.support.sim.toy_node:torn_parts"
TOY = "tests.support.sim.toy_node:toy_parts"


def _options(seed: int, seconds: float = 4.0) -> WorldOptions:
    return draw_options(seed, workload="cycle", seconds=seconds)


def _failure() -> tuple[WorldOptions, Report]:
    for seed in range(1, 20):
        report, _ = run_options(_options(seed), TORN)
        if not report.ok and report.schedule:
            return _options(seed), report
    raise AssertionError("no seed fails")


@pytest.mark.parametrize("seed", [2, 5, 11])
def test_recorded_fault_schedule_reproduces_a_simulation_exactly(seed: int) -> None:
    options = msgspec.structs.replace(_options(seed), database_kinds=("split", "transfer", "restart"))
    report, _ = run_options(options, TORN)
    again, _ = run_options(msgspec.structs.replace(options, schedule=report.schedule), TORN)
    assert report.schedule, "this seed no longer fails after a fault"
    assert again.trace_hash == report.trace_hash
    assert again.violation == report.violation


def test_explicit_fault_schedule_limits_the_injected_faults() -> None:
    options, report = _failure()
    some = report.schedule[::2]
    thinner, _ = run_options(msgspec.structs.replace(options, schedule=some), TOY)
    assert thinner.ok
    assert sum(thinner.faults.values()) <= len(some)
    none, _ = run_options(msgspec.structs.replace(options, schedule=()), TOY)
    assert none.faults == {}


def test_failing_run_shrinks_to_a_smaller_one_with_the_same_violation() -> None:
    options, report = _failure()
    progress_lines: list[str] = []
    smaller, found = shrunk(options, report, TORN, 20.0, progress_lines.append)
    assert not found.ok
    assert signature(found.violation) == signature(report.violation)
    assert smaller.schedule == ()
    assert smaller.nodes == 3
    assert smaller.seconds < options.seconds
    assert progress_lines
    again, _ = run_options(smaller, TORN)
    assert again.trace_hash == found.trace_hash


@pytest.mark.quick
def test_violation_signature_ignores_times_and_range_ids() -> None:
    first = signature("[rest, 12.100 s] replicas of range 4 differ: {...}")
    assert first == signature("[verdict, 3 s] replicas of range 77 differ: {'x'}")
    assert first != signature("[rest, 12.100 s] timeout (60 s): no progress")


def test_replay_file_reproduces_the_run(tmp_path: Path) -> None:
    options, report = _failure()
    path = replays.save(replay_of(options, report, TORN), tmp_path / "kept")
    loaded = replays.load(path)
    again, _ = run_options(loaded.options, loaded.parts)
    assert (again.violation, again.trace_hash) == (report.violation, loaded.trace_hash)


def test_malformed_or_newer_replay_file_is_rejected(tmp_path: Path) -> None:
    path = tmp_path / "x.json"
    path.write_text('{"format": 1}')
    with pytest.raises(ProtocolError, match="not a replay file"):
        replays.load(path)
    options, report = _failure()
    newer = msgspec.structs.replace(replay_of(options, report, TORN), format=99)
    with pytest.raises(ProtocolError, match="format 99"):
        replays.load(replays.save(newer, tmp_path))
    assert CliRunner().invoke(command, ["--replay", str(path)]).exit_code == 1


def test_sim_command_shrinks_saves_and_replays_failing_runs(tmp_path: Path) -> None:
    argv = ["--seeds", "1-2", "--seconds", "3", "--workload", "cycle", "--faults", "none", "--parts", TORN]
    result = CliRunner().invoke(command, [*argv, "--shrink", "--save", str(tmp_path)])
    assert result.exit_code == 1
    files = sorted(tmp_path.iterdir())
    assert [file.name for file in files] == ["cycle-1.json", "cycle-2.json"]
    assert f"replay with: txndb sim --replay {files[1]}" in result.output
    drawn = CliRunner().invoke(command, ["--replay", str(files[0]), "--trace", str(tmp_path / "run.html")])
    assert drawn.exit_code == 1
    assert "Violation: " in (tmp_path / "run.html").read_text("utf-8")
    again = CliRunner().invoke(command, ["--replay", str(files[0]), "--trace"])
    assert again.exit_code == 1
    assert "VIOLATION" in again.output
    assert "the code has changed" not in again.output


@pytest.mark.parametrize("last", ["c", "q"])
def test_pdb_option_opens_the_debugger_at_the_violation(tmp_path: Path, last: str) -> None:
    options, report = _failure()
    path = replays.save(replay_of(options, report, TORN), tmp_path)
    code = f"from txndb.sim.cli import command; command(['--replay', {str(path)!r}, '--pdb'])"
    done = subprocess.run(
        [sys.executable, "-c", code],
        input=f"p world.phase, len(world.hosts)\np error\n{last}\n",
        cwd=Path(__file__).resolve().parents[2],
        capture_output=True,
        timeout=60,
        check=False,
        text=True,
    )
    assert f"('verdict', {options.nodes})" in done.stdout
    assert "(Pdb) ViolationError(" in done.stdout
    assert "Traceback" not in done.stderr and done.returncode == 1


def test_soak_command_writes_a_report_and_saves_failing_runs(tmp_path: Path) -> None:
    argv = ["--minutes", "0.02", "--seconds", "1", "--jobs", "1", "--workload", "cycle"]
    argv += ["--save", str(tmp_path / "kept"), "--json", str(tmp_path / "report.json"), "--parts", TORN]
    result = CliRunner().invoke(soak.main, argv)
    report = json.loads((tmp_path / "report.json").read_bytes())
    assert result.exit_code == (1 if report["violations"] else 0)
    assert report["seeds"] >= 1
    assert report["workloads"] == {"cycle": report["seeds"]}
    assert report["virtual_hours"] > 0
    assert len(list((tmp_path / "kept").glob("*.json")) if report["violations"] else []) == len(
        report["violations"]
    )
    assert f"{len(report['violations'])} violations" in result.output


def test_soak_command_shrinks_only_the_first_run_with_each_kind_of_violation(tmp_path: Path) -> None:
    argv = ["--minutes", "0.05", "--seconds", "1", "--jobs", "1", "--workload", "cycle", "--faults", "none"]
    result = CliRunner().invoke(soak.main, [*argv, "--save", str(tmp_path), "--parts", TORN])
    assert result.exit_code == 1
    kept = {replay.options.seed: replay for replay in map(replays.load, tmp_path.iterdir())}
    first = min(kept)
    assert kept[first].options.clients < draw_options(first, faults="none", workload="cycle").clients
    assert kept[first].options.nodes == 3
    for seed, replay in kept.items():
        assert seed == first or replay.options.clients == draw_options(seed, workload="cycle").clients
