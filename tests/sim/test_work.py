"""Runs do the work that is asked of them, reach what production reaches, and say what they have reached."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

import txndb
from txndb.exceptions import InternalError, ProtocolError
from txndb.server.pg.listener import PgServer
from txndb.server.pg.stream import PgStream
from txndb.sim import soak
from txndb.sim.canaries.scenes import AT_REST, Scene
from txndb.sim.cli import command
from txndb.sim.machine.process import node_parts
from txndb.sim.options import draw_options
from txndb.sim.run import NODE_PARTS, run_options
from txndb.sim.situations import LOGGED, SITUATIONS
from txndb.sim.world import World
from txndb.sql.session.session import Session

pytestmark = pytest.mark.slow


def passed(options):
    report, story = run_options(options, NODE_PARTS, echo=True)
    assert report.ok, report.violation
    return report, story


def test_faults_alternate_with_calm_intervals_and_last_for_the_given_seconds():
    scene = Scene("register", "kill", seconds=2.5, fault_interval_us=1_000_000, operations=200)
    report, story = passed(scene.options(1))
    phases = [(float(line.split()[0]), line.split()[2]) for line in story if " phase " in line]
    assert [name for _, name in phases[:8]] == ["calm", "safety"] * 3 + ["calm", "heal"]
    faulty = [(phases[at][0], phases[at + 1][0]) for at in (1, 3, 5)]
    assert sum(end - start for start, end in faulty) == pytest.approx(2.5)
    kills = [float(line.split()[0]) for line in story if line.endswith(" killed")]
    assert kills and all(any(start <= at <= end for start, end in faulty) for at in kills)
    assert report.operations["ok"] >= 200 > report.ok_during_faults > 0


def test_recorded_schedule_repeats_a_run_with_calm_intervals():
    options = Scene(
        "bank", "kill", "split", seconds=1.5, fault_interval_us=500_000, calm_events=2_000
    ).options(1)
    world = World(options, node_parts())
    report = world.run()
    assert passed(replace(options, schedule=world.schedule()))[0].trace_hash == report.trace_hash


def test_command_runs_the_requested_number_of_operations():
    asked = "--workload unique-ids --faults none --nodes 3 --seconds 0.1 --operations 400 --json"
    assert json.loads(CliRunner().invoke(command, asked).stdout)["operations"]["ok"] >= 400


def test_soak_stops_after_its_operations_and_lists_what_never_occurred(tmp_path, monkeypatch):
    monkeypatch.setattr(soak.signal, "signal", lambda *_: None)
    path = tmp_path / "soak.json"
    asked = f"--operations 60 --workload register --faults none --seconds 0.1 --jobs 1 --json {path}"
    output = CliRunner().invoke(soak.main, asked).stdout
    summary = json.loads(path.read_text())
    assert summary["operations"]["ok"] >= 60
    assert sorted([*summary["situations"], *summary["never_occurred"]]) == sorted(SITUATIONS)
    assert "never occurred: a node was declared dead, " in output


@pytest.mark.quick
def test_nodes_still_log_the_phrases_of_the_situations():
    source = "".join(path.read_text() for path in (Path(txndb.__file__).parent / "cluster").rglob("*.py"))
    assert [phrase for phrase in LOGGED.values() if phrase not in source] == []


@pytest.mark.parametrize(
    "name", ["real_periods", "long_fault", "schedules_backups", "postgres18", "unordered_sequences"]
)
def test_some_seeds_draw_the_conditions_of_production(name):
    assert 0 < sum(bool(getattr(draw_options(seed, sql=True), name)) for seed in range(200)) < 100


def test_backup_schedule_outlives_a_fault_of_minutes():
    scene = AT_REST.but(
        real_periods=True, schedules_backups=True, long_fault="kill_leader", long_fault_us=130_000_000
    )
    report, _ = passed(scene.options(1))
    assert {"a fault lasted for minutes", "a scheduled backup was restored"} <= set(report.situations)
    assert report.ok_during_faults >= 10


def test_clients_speak_the_wire_protocol(monkeypatch):
    made = PgStream.connection_made
    sent = []

    def record(stream, transport):
        write = transport.write
        transport.write = lambda data: (sent.append(data), write(data))
        made(stream, transport)

    monkeypatch.setattr(PgStream, "connection_made", record)
    passed(Scene("bank", seconds=0.3).options(1))
    assert b"server_version\x0018" in b"".join(sent) and b"COMMIT\x00" in b"".join(sent)


@pytest.mark.parametrize("kind", [KeyError, InternalError])
def test_error_that_the_wire_server_only_logs_fails_the_run(monkeypatch, kind):
    def fail(*_):
        raise kind("planted")

    monkeypatch.setattr(Session, "prepare", fail)
    report, _ = run_options(Scene("bank", seconds=0.3, wire_share=1.0).options(1), NODE_PARTS)
    assert f"raised {kind.__name__}" in report.violation and "planted" in report.violation


def test_fatal_error_that_no_fault_explains_fails_the_run(monkeypatch):
    def refuse(*_):
        raise ProtocolError("planted")

    monkeypatch.setattr(PgServer, "register", refuse)
    report, _ = run_options(Scene("bank", seconds=0.3).options(1), NODE_PARTS)
    assert "08P01: planted" in report.violation
