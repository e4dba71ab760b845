"""Tests of complete simulation runs and of the `txndb sim` command, using a toy database in place of txndb.

The correct toy database must pass, and bugs injected into it must be detected.
"""

from __future__ import annotations

import json

import pytest
from click.testing import CliRunner, Result

from tests.support.sim.toy_node import toy_parts
from txndb.sim.cli import command
from txndb.sim.nemesis import FAULTS
from txndb.sim.options import (
    CATEGORIES,
    EVENT_FAULTS,
    LATER_FAULTS,
    RAFT_FAULTS,
    RARE_FAULTS,
    WORKLOADS,
    draw_options,
)
from txndb.sim.world import Report, World

pytestmark = pytest.mark.slow

TOY = "tests.support.sim.toy_node:toy_parts"


def _run(seed: int, bug: str = "", workload: str = "", faults: str = "all", seconds: float = 5.0) -> Report:
    options = draw_options(seed, workload=workload, faults=faults, seconds=seconds)
    return World(options, toy_parts(bug)).run()


@pytest.mark.parametrize("workload", WORKLOADS)
@pytest.mark.parametrize("seed", [1, 2])
def test_correct_toy_database_passes_under_all_faults(seed: int, workload: str) -> None:
    report = _run(seed, workload=workload, seconds=6.0)
    assert report.violation == ""
    assert report.ok
    assert report.operations["ok"] > 50
    assert report.virtual_s > 6


@pytest.mark.parametrize(
    ("bug", "workload", "finding"),
    [
        ("lost-update", "bank", "total"),
        ("lost-update", "cycle", "ring"),
        ("lost-update", "register", "not linearizable"),
        ("torn", "cycle", "ring"),
        ("stale-read", "bank", "an earlier operation had seen"),
        ("stale-read", "register", "not linearizable"),
    ],
)
def test_bug_in_the_toy_database_is_detected(bug: str, workload: str, finding: str) -> None:
    seen = []
    for seed in range(1, 7):
        seen.append(_run(seed, bug, workload, faults="none", seconds=3).violation)
        if finding in seen[-1]:
            break
    assert finding in seen[-1], seen


def test_different_seeds_give_different_traces() -> None:
    assert len({_run(seed, seconds=1).trace_hash for seed in range(1, 5)}) == 4


@pytest.mark.quick
def test_faults_come_only_from_the_requested_categories() -> None:
    used = {category: 0 for category in CATEGORIES}
    for seed in range(60):
        none = draw_options(seed, faults="none")
        assert none.fault_kinds == ()
        assert not none.network.datagram and none.network.loss == 0
        assert none.clock.error_bound_us == 0
        everything = draw_options(seed, faults="all")
        assert everything.workload == none.workload
        assert everything.nodes == none.nodes
        used["net"] += everything.network.datagram
        used["clock"] += everything.clock.error_bound_us > 0
        used["crash"] += "power" in everything.fault_kinds
        used["disk"] += "stall" in everything.fault_kinds
        crashes = {
            *EVENT_FAULTS["crash"],
            *LATER_FAULTS["crash"],
            *RAFT_FAULTS["crash"],
            *RARE_FAULTS["crash"],
        }
        assert set(draw_options(seed, faults="crash").fault_kinds) <= crashes
    assert all(5 < count < 55 for count in used.values()), used


def test_random_simulation_options_use_all_registered_fault_kinds_and_no_others() -> None:
    drawn = {kind for seed in range(400) for kind in draw_options(seed, sql=True).fault_kinds}
    assert sorted(drawn) == sorted(FAULTS)


def _command(*argv: str) -> Result:
    return CliRunner().invoke(command, [*argv, "--parts", TOY])


def test_sim_command_prints_seed_and_options_first_and_exits_0() -> None:
    result = _command("--seed", "2", "--seconds", "1", "--workload", "cycle", "--nodes", "5")
    assert result.exit_code == 0, result.output
    lines = result.output.splitlines()
    assert lines[0].startswith("seed 2 commit ") and "unknown" not in lines[0]
    assert "Passed: " in result.output and len(lines[1]) < 100
    options = json.loads(lines[1].removeprefix("options "))
    assert (options["workload"], options["nodes"], options["seconds"]) == ("cycle", 5, 1.0)
    assert "seed      2 ok" in lines[-1]


def test_sim_command_prints_one_json_report_per_seed() -> None:
    result = _command("--seeds", "1-3", "--seconds", "1", "--json", "--faults", "net,clock")
    assert result.exit_code == 0, result.output
    reports = [json.loads(line) for line in result.output.splitlines()]
    assert [report["seed"] for report in reports] == [1, 2, 3]
    for report in reports:
        assert {"ok", "violation", "events", "virtual_s", "wall_s", "faults", "trace_hash"} <= set(report)


def test_sim_command_exits_1_and_prints_a_replay_command_on_a_violation() -> None:
    argv = ["--seed", "1", "--seconds", "5", "--workload", "cycle", "--faults", "none"]
    result = CliRunner().invoke(command, [*argv, "--parts", "tests.support.sim.toy_node:torn_parts"])
    assert result.exit_code == 1
    assert "VIOLATION" in result.output
    last = result.output.splitlines()[-1]
    line = "replay with: txndb sim --seed 1 --faults none --seconds 5 --workload cycle"
    assert last == f"{line} --parts tests.support.sim.toy_node:torn_parts"


@pytest.mark.quick
@pytest.mark.parametrize(
    "argv", [["--faults", "fire"], ["--faults", "all,net"], ["--seeds", "9-1"], ["--nodes", "2"]]
)
def test_sim_command_rejects_invalid_options(argv: list[str]) -> None:
    assert _command(*argv).exit_code == 2


@pytest.mark.quick
def test_a_damaged_machine_is_replaced_only_once_despite_repeated_requests():
    """Regression for simulator seed 7878: each failed start of a damaged machine asked the simulator to replace it,
    and the last request wiped the machine that had already replaced it.
    """
    world = World(draw_options(1), toy_parts())
    host = world.hosts[1]
    host.suspect = True
    for _ in range(2):
        world._replace(host)
        host.kill()
    world.loop.dispose()
    assert host.boots == 1
