"""Runs a few simulations with all faults enabled, as a small sample of the long-running soak test."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from txndb.sim.run import Request, run_seed

KV = "tests.support.sim.kv_node:kv_parts"


def _check(request: Request, seed: int) -> None:
    report, story = run_seed(request, seed)
    assert report.ok, "\n".join([*story[-30:], report.violation, request.replay_line(seed)])
    assert report.operations["ok"] > 0


@pytest.mark.parametrize("seed", [101, 102])
def test_transaction_layer_has_no_violations_under_all_faults(seed: int) -> None:
    _check(Request(seconds=3.0, parts=KV), seed)


@pytest.mark.parametrize("seed", range(1, 6))
def test_database_has_no_violations_under_all_faults(seed: int) -> None:
    _check(Request(seconds=2.0), seed)


@pytest.mark.parametrize("seed", [101, 102])
def test_ddl_workload_has_no_violations_under_all_faults(seed: int) -> None:
    _check(Request(seconds=3.0, workload="ddl"), seed)


def test_simulator_tolerates_a_failed_cluster_join_while_a_members_clock_is_unsynchronized() -> None:
    report, _ = run_seed(Request(seconds=3.0), 90208)
    assert report.ok, report.violation


def test_simulator_tolerates_a_slot_whose_creation_takes_longer_than_versions_are_kept() -> None:
    _check(Request(seconds=6.0), 410)


def test_commits_spanning_several_raft_entries_have_no_violations_while_ranges_split(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The test limits each Raft entry to one write, so that even small transactions are prepared in several entries,
    as large transactions are.
    """
    monkeypatch.setattr("txndb.txn.commit.write_set.ENTRY_WRITES_MAX", 1)
    report, _ = run_seed(Request(seconds=3.0, faults="database"), 9)
    assert report.ok, report.violation
    assert report.faults["split"] > 0


def test_simulation_trace_does_not_depend_on_the_python_hash_seed() -> None:
    hashes = {}
    for hash_seed in ("1", "815"):
        argv = ["--seed", "5", "--seconds", "1", "--nodes", "5", "--json"]
        done = subprocess.run(
            [sys.executable, "-c", f"from txndb.sim.cli import command; command({argv!r})"],
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
            cwd=Path(__file__).resolve().parents[2],
            capture_output=True,
            timeout=120,
        )
        report = json.loads(done.stdout)
        hashes[hash_seed] = (report["trace_hash"], report["events"])
    assert len(set(hashes.values())) == 1, hashes
