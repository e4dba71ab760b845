"""Tests of what the console and the metrics say about backup schedules and the jobs of pg_cron."""

import math
import re

import pytest

from tests.support.cluster.lease_world import dispose_worlds
from tests.support.console import ConsoleWorld
from txndb.primitives.metric_labels import labeled
from txndb.sql.jobs import records, schedules

pytestmark = pytest.mark.slow

CREATE = "CREATE SCHEDULE {} FOR BACKUP TABLE {} INTO '{}' RECURRING '{}' FULL BACKUP ALWAYS"


@pytest.fixture
def world(monkeypatch):
    """Yield a cluster whose backup schedules take a period in seconds in place of a cron expression."""
    monkeypatch.setattr(schedules, "next_time", lambda text, us: us + int(text) * 10**6)
    yield ConsoleWorld(ranges=1, rebalance=False)
    dispose_worlds()


def health_of(world, number, label):
    metrics = world.node(number).metrics()
    names = ("age_seconds", "paused", "failing")
    return [metrics.get(labeled(f"txndb_backup_schedule_{name}", schedule=label)) for name in names]


def wait_for_page(world, pattern):
    world.until(lambda: re.search(pattern, world.text("jobs")), step_s=0.5)


@pytest.mark.quick
def test_schedule_is_shown_as_active_then_failing_then_paused(world):
    world.at(1, "CREATE TABLE u (k int)", CREATE.format('"<b>"', "u", "b", 2))
    assert (
        "<b> | active | never |" in world.text("jobs")
        and "<b>" not in world.html("jobs").partition("<main>")[2]
    )
    assert health_of(world, 1, "<b>") == [math.inf, 0, 0]
    wait_for_page(world, r"<b> \| active \| \d s ago")
    world.at(2, "DROP TABLE u")
    wait_for_page(world, r"<b> \| failing \| \d+ s ago \| BACKUP[^|]*42P01")
    world.at(2, 'PAUSE SCHEDULE "<b>"')
    assert "<b> | paused |" in world.text("jobs")
    age_s, *flags = health_of(world, 1, "<b>")
    assert 2 < age_s < 30 and flags == [1, 1]
    world.at(2, 'DROP SCHEDULE "<b>"')
    assert "No backup is scheduled." in world.text("jobs")
    assert health_of(world, 1, "<b>") == [None] * 3


def test_every_node_knows_a_schedule_after_pruning_and_a_restart(world, monkeypatch):
    monkeypatch.setattr(records, "FINISHED_KEPT_US", 2_000_000)
    world.at(1, "CREATE TABLE u (k int)", CREATE.format("s", "u", "b", 2))
    wait_for_page(world, r"s \| active \| \d s ago")
    world.at(1, "DROP TABLE u")
    world.wait(12)
    world.at(1, "PAUSE SCHEDULE s")
    world.wait(5)
    world.at(1, "BACKUP TABLE t INTO 'other'")  # This job prunes the expired records.
    world.wait(1)
    assert len(world.inside(1, records.read_jobs(world.node(1).snapshot(), now_us=0))) == 3
    world.restart(2)
    world.wait(31)
    expected = health_of(world, 1, "s")
    assert 50 < expected[0] < 70 and expected[1:] == [1, 1]
    assert [health_of(world, number, "s") for number in (2, 3)] == [pytest.approx(expected, abs=0.5)] * 2


def test_jobs_page_shows_the_last_outcome_of_each_job_of_pg_cron(world):
    world.at(
        2,
        "CREATE EXTENSION pg_cron",
        "SELECT cron.schedule('<b>', '1 seconds', $$SELECT 'secret'$$)",
        "SELECT cron.schedule('broken', '1 seconds', 'TABLE missing')",
        "SELECT cron.schedule('never', '0 0 30 2 *', 'TABLE t')",
    )
    wait_for_page(
        world, r"<b> \| succeeded \| SELECT \? \|.*broken \| failed \| [^|]*does not exist.*never \| – \|"
    )
    assert "<b>" not in world.html("jobs").partition("<main>")[2]


def test_failures_of_a_job_of_pg_cron_stay_after_a_success(world):
    world.at(
        2,
        "CREATE EXTENSION pg_cron",
        "CREATE SEQUENCE runs",
        "SELECT cron.schedule('flaky', '1 seconds', $$SELECT 1 / (nextval('runs') / 3)$$)",
    )
    wait_for_page(world, r"flaky \| succeeded \| [^|]*2 recent runs failed, last at [^|]*division by zero")
