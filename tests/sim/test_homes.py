"""Runs on regional tables: the workload `homes`, and random homes for another workload."""

from __future__ import annotations

import pytest

from txndb.sim.canaries.scenes import BANK, HOMES
from txndb.sim.options import draw_options
from txndb.sim.run import NODE_PARTS, load_parts
from txndb.sim.world import World
from txndb.sql.inspection.homes import HomesCheck


@pytest.mark.slow
def test_workload_completes_every_kind_of_operation():
    world = World(HOMES.options(1), load_parts(NODE_PARTS))
    assert world.run().violation == ""
    completed = {op.f for op in world.history.ops if op.type == "ok"}
    assert completed >= {"audit", "contest", "guest", "move", "read", "use", "visit"}


@pytest.mark.slow
def test_random_homes_change_no_result_and_the_final_check_reads_whole_pages(monkeypatch):
    """With pages of a row, each of which crosses regions, a healthy cluster's INSPECT would seem to hang."""
    add, page_sizes = HomesCheck.add, []

    async def note_page_size(check, rows):
        page_sizes.append(len(rows))
        await add(check, rows)

    monkeypatch.setattr(HomesCheck, "add", note_page_size)
    scene = BANK.but("homes", has_homes=True, network=HOMES.changes["network"], seconds=1.0, page_rows=1)
    report = World(scene.options(1), load_parts(NODE_PARTS)).run()
    assert report.violation == ""
    assert report.counts["moved_rows"] > 10
    assert max(page_sizes) > 1


def test_ordinary_seeds_draw_homes_and_the_workload_always_has_them():
    drawn = [draw_options(seed, sql=True) for seed in range(200)]
    assert {options.workload == "homes" for options in drawn if options.has_homes} == {False, True}
    assert all(options.has_homes for options in drawn if options.workload == "homes")
