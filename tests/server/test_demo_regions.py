"""Tests of `txndb demo --regions`."""

from __future__ import annotations

import json

import pytest
from click.testing import CliRunner

from txndb.tools.cli import demo


@pytest.mark.slow
@pytest.mark.process
def test_multi_region_demo_commits_take_at_least_a_round_trip() -> None:
    """In every region, a commit takes at least the simulated network round trip.

    Only this bound is checked, because a busy machine inflates all latencies. `tests/cluster/test_regions.py` checks
    exact values in virtual time, and that a follower read needs no round trip.
    """
    done = CliRunner().invoke(demo, ["--regions", "--json", "--seconds=1"])
    assert done.exit_code == 0, done.output
    result = json.loads(done.stdout)
    assert result["ok"] and result["killed_node"] == 1
    assert [one["round_trip_ms"] for one in result["regions"]] == [60, 60, 80, 130, 130, 60, 60, 80]
    assert result["user"]["before_ms"] >= 5 * 80 and result["user"]["after_ms"] >= 80
    for one in result["regions"]:
        assert one["commit_ms"] >= one["round_trip_ms"] and one["follower_read_ms"] > 0, one


@pytest.mark.parametrize("other", ["--grow", "--analytics", "--nodes=5", "--no-kill"])
def test_demo_rejects_options_that_conflict_with_the_regions_flag(other: str) -> None:
    done = CliRunner().invoke(demo, ["--regions", other])
    assert done.exit_code == 2 and "--regions" in done.output
