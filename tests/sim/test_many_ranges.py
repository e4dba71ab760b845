"""Nodes with more ranges than they can keep awake survive a scan of all ranges, and restarts."""

from __future__ import annotations

import pytest
from click.testing import CliRunner
from msgspec.structs import replace

from txndb.sim import many_ranges
from txndb.sim.cli import command
from txndb.sim.options import MANY_RANGES_CAPACITY, ManyRangesOptions, WorldOptions
from txndb.sim.run import NODE_PARTS, Request, run_options

pytestmark = pytest.mark.slow

RANGE_COUNT = 300
EVENTS = ("scan", "restart", "restart_all")


def scene(*events: str, range_count: int = RANGE_COUNT, capacity: int = MANY_RANGES_CAPACITY) -> WorldOptions:
    """Return the options of a run that has these events, and no other faults."""
    options = Request(faults="none", seconds=0.1, many_ranges=True).options(1)
    return replace(options, many_ranges=ManyRangesOptions(range_count, capacity, events))


def check(options: WorldOptions) -> None:
    report, story = run_options(options, NODE_PARTS)
    assert report.ok, "\n".join([*story[-30:], report.violation])
    assert all(report.counts[f"many_ranges_{event}"] for event in options.many_ranges.events)


def test_scan_and_restarts_cost_no_healthy_node_a_lease_and_service_returns():
    check(scene(*EVENTS))


@pytest.mark.long(reason="Another test runs the same events one after the other.")
@pytest.mark.parametrize("event", EVENTS)
def test_each_event_is_survived_by_itself(event):
    check(scene(event))


@pytest.mark.long(reason="Another test makes the same checks without random faults.")
@pytest.mark.parametrize("seed", [1, 2, 4])
def test_all_ranges_answer_in_time_after_random_faults(seed):
    check(Request(seconds=4.0, many_ranges=True).options(seed))


def test_nodes_that_are_too_slow_for_the_bound_fail_the_run(monkeypatch):
    monkeypatch.setattr(many_ranges, "FAILOVER_US", 0)
    monkeypatch.setattr(many_ranges, "WAKE_US", 1_000)
    report, _ = run_options(scene("scan", range_count=20, capacity=20), NODE_PARTS)
    assert "has not read 20 ranges within" in report.violation


def test_lost_lease_of_a_healthy_node_fails_the_run(monkeypatch):
    async def pause_a_node(self, event):
        process = self._scene.busiest().incarnation
        process.pause()
        process.loop.call_later(2.0, process.resume)

    monkeypatch.setattr(many_ranges.ManyRanges, "require_service", pause_a_node)
    report, _ = run_options(scene("scan", range_count=6), NODE_PARTS)
    assert "after the start of a scan, the healthy node" in report.violation


def test_few_seeds_draw_many_ranges_and_none_against_the_request():
    seeds = [seed for seed in range(500) if Request().options(seed).many_ranges]
    assert 0 < len(seeds) < 30
    for request in (
        Request(many_ranges=False),
        Request(nodes=5),
        Request(workload="ddl"),
        Request(faults="none"),
        Request(real_periods=False),
    ):
        assert not any(request.options(seed).many_ranges for seed in seeds)


@pytest.mark.quick
def test_command_that_repeats_a_run_names_the_flag():
    assert Request(many_ranges=True).replay_line(1).endswith(" --many-ranges")


@pytest.mark.quick
@pytest.mark.parametrize("arguments", ["--nodes 5", "--workload ddl", "--colocate", "--short-periods"])
def test_flag_refuses_options_that_it_would_override(arguments):
    result = CliRunner().invoke(command, f"--many-ranges {arguments}")
    assert result.exit_code == 2 and "--many-ranges needs 3 nodes" in result.output
