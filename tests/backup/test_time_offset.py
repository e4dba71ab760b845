"""Backups and their schedules keep to wall time when the clock has been wrong (rule T9)."""

from __future__ import annotations

import pytest

from tests.support.backup.jobs import files
from tests.support.cluster.lease_world import LeaseWorld
from txndb.exceptions import TxndbError
from txndb.resources.limits import NodeLimits
from txndb.sim.machine import process
from txndb.sim.machine.clocks import EPOCH_US
from txndb.sql.types.datetime.calendar import UNIX_EPOCH_US

MINUTE_US = 60_000_000
DAY_US = 24 * 3_600_000_000


@pytest.fixture
def world(monkeypatch):
    # Row versions must outlast the jumps of the clock.
    monkeypatch.setattr(process, "_SHORT_LIMITS", NodeLimits(job_claim_us=2_000_000))
    world = LeaseWorld(started=1)
    world.at(1, "CREATE TABLE t (v int)", "INSERT INTO t VALUES (0)")
    return world


def set_clock(world, jump_us):
    world.hosts[0].clock.jump(jump_us)
    world.wait(1.5)


def set_value(world, value):
    """Store a value, and return a wall time at which the table has it."""
    world.at(1, f"UPDATE t SET v = {value}")
    world.wait(0.1)
    wall_us = world.hosts[0].clock.wall_us()
    world.wait(0.1)
    return wall_us


def back_up(world, into="INTO LATEST IN"):
    """Take a backup, and return the end time that it reports."""
    ((*_, end_time, _),) = world.at(1, f"BACKUP TABLE t {into} 'b'")
    return end_time + UNIX_EPOCH_US


def restored(world, wall_us):
    restore = f"RESTORE TABLE t FROM 'b' AS OF SYSTEM TIME {wall_us}"
    return world.at(1, "DROP TABLE IF EXISTS t", restore, "TABLE t")[0][0]


def test_t9_point_in_time_restore_works_after_the_clock_was_temporarily_set_to_1970(world):
    back_up(world, "INTO")
    moment_us = set_value(world, 1)
    set_value(world, 2)
    back_up(world)
    set_clock(world, DAY_US - EPOCH_US)
    set_clock(world, DAY_US)
    assert restored(world, moment_us) == 1


@pytest.mark.slow
def test_t9_point_in_time_restore_uses_wall_clock_times_after_the_time_offset_changed(world):
    back_up(world, "INTO")
    before_us = set_value(world, 1)
    back_up(world)
    set_clock(world, 2 * MINUTE_US)
    back_up(world)  # By the wrong clock, this one covers the next two minutes.
    set_clock(world, 0)
    during_us = set_value(world, 2)
    set_value(world, 3)
    end_us = back_up(world)
    assert end_us == pytest.approx(world.hosts[0].clock.wall_us(), abs=1_000_000)
    uncovered_us = set_value(world, 4)
    with pytest.raises(TxndbError, match="no backup covers"):
        restored(world, uncovered_us)
    set_clock(world, 3 * MINUTE_US)
    assert world.node(1).identity.time_offset_us == 0  # as in a new cluster
    assert [restored(world, wall_us) for wall_us in (before_us, during_us, end_us)] == [1, 2, 3]


def test_t9_point_in_time_restore_is_refused_if_no_backup_recorded_the_time_offset_of_that_time(world):
    back_up(world, "INTO")
    set_clock(world, -2 * MINUTE_US)
    set_clock(world, 0)
    moment_us = set_value(world, 1)
    set_clock(world, -2 * MINUTE_US)
    set_clock(world, 3_000_000)
    back_up(world)
    with pytest.raises(TxndbError, match="no backup covers"):
        restored(world, moment_us)


@pytest.mark.slow
def test_t9_schedule_and_backup_age_recover_after_the_clock_was_ahead(world):
    def succeeded():
        return world.at(1, "SELECT count(*) FROM txndb_internal.jobs WHERE status = 'succeeded'")[0][0]

    world.at(1, "CREATE SCHEDULE s FOR BACKUP TABLE t INTO 'b' RECURRING '@hourly'")
    set_clock(world, 30 * DAY_US)
    world.wait(15)
    assert succeeded() == 1
    world.at(1, "PAUSE SCHEDULE s")
    set_clock(world, 0)
    assert world.node(1).metrics()["txndb_backup_age_seconds"] == float("inf")
    set_clock(world, 30 * DAY_US)
    world.at(1, "RESUME SCHEDULE s")
    set_clock(world, 0)
    world.wait(15)
    assert succeeded() == 2
    assert 0 <= world.node(1).metrics()["txndb_backup_age_seconds"] < 20


def test_t9_backup_is_refused_if_another_clusters_backup_in_the_location_has_a_later_timestamp(world):
    set_clock(world, 30 * DAY_US)
    set_clock(world, 0)
    back_up(world, "INTO")
    stored = dict(files(world))
    other = LeaseWorld(started=1, seed=2)
    other.at(1, "CREATE TABLE t (v int)", "BACKUP TABLE t INTO 'b'")
    files(other).update(stored)
    with pytest.raises(TxndbError, match="would still be restored in its place"):
        other.at(1, "BACKUP TABLE t INTO 'b' WITH allow_other_cluster")
