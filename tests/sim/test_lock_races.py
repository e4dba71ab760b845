"""Tests that simulations reach the rare steps of lock reclaim."""

from __future__ import annotations

import pytest

from txndb.sim.canaries.scenes import reclaiming
from txndb.sim.options import PARENTS, REELECTIONS
from txndb.sim.run import NODE_PARTS, Request, run_options


def test_ordinary_seeds_draw_repeated_elections_and_races_for_locks():
    drawn = [one for one in map(Request().options, range(200)) if REELECTIONS in one.fault_kinds]
    assert {one.workload for one in drawn} > {PARENTS}
    assert {name for one in drawn for name in one.stresses or ()} >= {"late_answers", "hasty_drops"}


@pytest.mark.slow
def test_parents_survive_every_rare_step_of_lock_reclaim():
    missing = {
        "locks were reclaimed",
        "locks were reclaimed during a commit",
        "a late grant was discarded",
        "a recall was acknowledged",
        "an unanswered recall led to a revocation",
        "a report of locks was left out",
    }
    scene = reclaiming("late_answers", "hasty_drops", audit_share=0.4)
    for seed in range(1, 21):
        report, _ = run_options(scene.options(seed), NODE_PARTS)
        assert report.ok, report.violation
        missing.difference_update(report.situations)
        if not missing:
            break
    assert not missing
