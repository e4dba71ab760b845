"""The soak command reports its results and stops its workers, also when it is terminated early."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

TIMEOUT_S = 60.0


def test_soak_command_prints_its_report_and_stops_its_workers_on_sigterm(tmp_path: Path) -> None:
    report = tmp_path / "soak.json"
    command = [sys.executable, "-m", "txndb.sim.soak", "--minutes", "30", "--seconds", "0.3", "--jobs", "2"]
    command += ["--workload", "bank", "--faults", "none", "--json", str(report)]
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, start_new_session=True
    ) as soak:
        assert soak.stdout is not None and soak.stderr is not None
        assert soak.stdout.readline().startswith("soak from seed 1, 30 minutes, 2 jobs")
        soak.send_signal(signal.SIGTERM)
        # The workers share the pipes, so this also waits for them to exit.
        out, errors = soak.communicate(timeout=TIMEOUT_S)
    assert (soak.returncode, errors) == (130, "")
    assert out.startswith("interrupted before the time limit\n") and "0 violations" in out
    assert json.loads(report.read_text())["minutes"] == 30


def test_soak_command_runs_simulations_until_its_time_limit(tmp_path: Path) -> None:
    report = tmp_path / "soak.json"
    command = [sys.executable, "-m", "txndb.sim.soak", "--minutes", "0.05", "--seconds", "0.3", "--jobs", "1"]
    command += ["--workload", "bank", "--faults", "none", "--first-seed", "7", "--json", str(report)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    summary = json.loads(report.read_text())
    assert (done.returncode, done.stderr, summary["violations"]) == (0, "", [])
    assert summary["seeds"] >= 1 and summary["workloads"] == {"bank": summary["seeds"]}
    assert f"{summary['seeds']} seeds" in done.stdout


def test_workers_exit_when_the_simulator_is_killed(tmp_path: Path) -> None:
    command = [
        sys.executable,
        "-u",
        "-m",
        "txndb.shell.cli",
        "sim",
        "--seeds",
        "1-1000",
        "--jobs",
        "2",
        "--json",
    ]
    command += ["--seconds", "0.1", "--workload", "register", "--faults", "none", "--nodes", "3"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, cwd=tmp_path, start_new_session=True) as simulator:
        assert simulator.stdout is not None and json.loads(simulator.stdout.readline())["ok"]
        simulator.kill()
        try:
            simulator.communicate(
                timeout=TIMEOUT_S
            )  # The workers share the pipe, so this waits for them too.
        except subprocess.TimeoutExpired:
            os.killpg(simulator.pid, signal.SIGKILL)
            pytest.fail("the workers have outlived the simulator")
