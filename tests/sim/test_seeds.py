"""Runs a few simulations with all faults enabled, as a small sample of the long-running soak test."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from txndb.exceptions import TxndbError
from txndb.exceptions.sqlstate import SqlState
from txndb.sim.canaries.scenes import BACKGROUND
from txndb.sim.machine.host import SimHost
from txndb.sim.machine.process import SHORT_VERSIONS_US
from txndb.sim.nemesis import FAULTS
from txndb.sim.options import Fault
from txndb.sim.replication_link import ReplicationLink
from txndb.sim.run import NODE_PARTS, Request, run_options, run_seed
from txndb.sim.world import World
from txndb.sql.replication import slots
from txndb.txn.commit import write_set

pytestmark = pytest.mark.slow

KV = "tests.support.sim.kv_node:kv_parts"


def _check(request: Request, seed: int) -> None:
    report, story = run_seed(request, seed)
    assert report.ok, "\n".join([*story[-30:], report.violation, request.replay_line(seed)])
    assert report.operations["ok"] > 0


@pytest.mark.parametrize("seed", [101, 102])
def test_transaction_layer_has_no_violations_under_all_faults(seed: int) -> None:
    _check(Request(seconds=3.0, parts=KV), seed)


@pytest.mark.quick
def test_database_has_no_violations_under_all_faults() -> None:
    _check(Request(seconds=2.0), 1)


@pytest.mark.long(reason="The gate simulates thirty seeds in a stage of its own.")
@pytest.mark.parametrize("seed", range(2, 6))
def test_database_has_no_violations_with_further_seeds(seed: int) -> None:
    _check(Request(seconds=2.0), seed)


@pytest.mark.parametrize("seed", [101, 102])
def test_ddl_workload_has_no_violations_under_all_faults(seed: int) -> None:
    _check(Request(seconds=3.0, workload="ddl"), seed)


def test_simulator_tolerates_a_failed_cluster_join_while_a_members_clock_is_unsynchronized(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    on_fatal, refusals = World._on_fatal, []

    def note_refusal(world: World, host: SimHost, error: BaseException) -> None:
        if "the clocks of the members cannot be bounded" in str(error) and not host.clock.beyond:
            refusals.append(error)
        on_fatal(world, host, error)

    monkeypatch.setattr(World, "_on_fatal", note_refusal)

    async def desynchronize(scene):
        scene.hosts[2].clock.lose_bound(16_000_000)

    def add_on_another_host(world, add_host=World._add_host):
        add_host(world)
        world.hosts[-1].moves = 1

    monkeypatch.setattr(World, "_add_host", add_on_another_host)
    monkeypatch.setitem(FAULTS, "clock_unsure", desynchronize)
    schedule = (Fault(0, "clock_unsure", 1), Fault(100_000, "join", 1))
    report, _ = run_options(BACKGROUND.but("clock_unsure", "join", schedule=schedule).options(1), NODE_PARTS)
    assert report.ok, report.violation
    assert refusals


def test_simulator_tolerates_a_slot_whose_creation_takes_longer_than_versions_are_kept(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    create_slot, command = slots.create_slot, ReplicationLink.command
    delays_s, codes = [SHORT_VERSIONS_US / 1e6 + 2], []

    async def delay_the_first_slot(*args: Any, **options: Any) -> Any:
        if delays_s:
            await asyncio.sleep(delays_s.pop())
        return await create_slot(*args, **options)

    async def note_errors(link: ReplicationLink, text: str) -> Any:
        try:
            return await command(link, text)
        except TxndbError as error:
            codes.append((text.split()[0], error.code))
            raise

    monkeypatch.setattr(slots, "create_slot", delay_the_first_slot)
    monkeypatch.setattr(ReplicationLink, "command", note_errors)
    drawn = Request(workload="unique-ids", faults="none", nodes=3, seconds=7.0).options(1)
    report, _ = run_options(msgspec.structs.replace(drawn, streams=True, clients=1), NODE_PARTS)
    assert report.ok, report.violation
    assert ("CREATE_REPLICATION_SLOT", SqlState.SNAPSHOT_TOO_OLD) in codes


def test_commits_spanning_several_raft_entries_have_no_violations_while_ranges_split(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The test limits each Raft entry to one write, so that even small transactions are prepared in several entries,
    as large transactions are.
    """
    monkeypatch.setattr("txndb.txn.commit.write_set.ENTRY_WRITES_MAX", 1)
    split, entry_counts = write_set.split_into_entries, []

    def count_entries(*args: Any, **options: Any) -> Iterator[Any]:
        for count, entry in enumerate(split(*args, **options), 1):
            entry_counts.append(count)
            yield entry

    monkeypatch.setattr(write_set, "split_into_entries", count_entries)
    report, _ = run_seed(Request(seconds=3.0, faults="database"), 9)
    assert report.ok, report.violation
    assert report.faults["split"] > 0 and max(entry_counts) > 1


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
