"""Periodic work runs from one table, never twice at once, and shows its failures."""

import asyncio

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.cluster import node as node_module
from txndb.exceptions import InternalError, UnavailableError
from txndb.primitives.metric_labels import labeled
from txndb.resources.duties import Alarm, Duty

pytestmark = pytest.mark.slow

VIEW = "SELECT running, last_success IS NOT NULL, failures, last_error FROM txndb_internal.duties "
OF_TEST = VIEW + "WHERE node_id = 1 AND duty = 'test'"


@pytest.fixture
def world_with(monkeypatch):
    """Return a function that starts a cluster whose first node has one more duty."""

    def start(*arguments, **options):
        table = node_module.duty_table
        duty = Duty("test", *arguments, **options)
        monkeypatch.setattr(
            node_module,
            "duty_table",
            lambda node, *parts: table(node, *parts) + ([duty] if node.node == 1 else []),
        )
        return LeaseWorld()

    return start


def test_every_duty_of_every_node_succeeds_within_its_period():
    world = LeaseWorld()
    world.at(1, "CREATE TABLE t (k int)")
    world.wait(35)
    [(nodes, late)] = world.at(
        2,
        "SELECT count(DISTINCT node_id), array_agg(duty) FILTER (WHERE last_success IS NULL OR last_success "
        "NOT BETWEEN now() - make_interval(secs => period_seconds + 2) AND now() + '1s') FROM txndb_internal.duties",
    )
    assert (nodes, late) == (3, None)


def test_duty_keeps_its_period(world_with):
    runs = []
    world = world_with(3, lambda: runs.append(None))
    runs.clear()
    world.wait(30)
    assert len(runs) == 10


def test_stalled_duty_is_not_started_again_and_its_age_grows(world_with):
    runs = []

    async def stall():
        runs.append(None)
        await asyncio.Event().wait()

    world = world_with(1, stall)
    world.wait(20)
    assert len(runs) == 1
    assert world.at(2, OF_TEST) == [(True, False, 0, None)]
    assert world.node(1).metrics()[labeled("txndb_duty_success_age_seconds", duty="test")] >= 20


@pytest.mark.parametrize("error", [UnavailableError("no quorum"), InternalError("no quorum")])
def test_failures_are_counted_and_logged_once_a_minute(world_with, error):
    failures = []

    async def fail():
        if failures:
            raise failures.pop()

    world = world_with(10, fail, retry_s=1, is_optional=isinstance(error, InternalError))
    logged = []
    world.node(1).duties.log = logged.append
    failures += [error] * 3
    world.wait(17)
    assert world.at(2, OF_TEST) == [(False, True, 3, "no quorum")]
    assert world.node(1).metrics()[labeled("txndb_duty_failures_total", duty="test")] == 3
    assert logged == ['the periodic duty "test" has failed, will retry: no quorum']


def test_alarm_that_rings_during_a_run_causes_one_more(world_with):
    alarm, runs = Alarm(), []

    async def work():
        runs.append(None)
        if len(runs) == 1:
            alarm.ring()
            alarm.ring()
            await asyncio.sleep(1)

    world = world_with(1000, work, alarm)
    alarm.ring_in(2_000_000)
    world.wait(1.9)
    assert not runs
    world.wait(5)
    assert len(runs) == 2


@pytest.mark.quick
def test_duty_runs_in_the_first_round_in_which_it_is_needed(world_with):
    needs, runs = [], []
    world = world_with(1000, lambda: runs.append(None), runs_at_start=True, is_needed=lambda: needs)
    world.wait(3)
    assert world.at(2, OF_TEST) == [(False, True, 0, None)] and not runs
    needs.append(None)
    world.wait(1.1)
    assert len(runs) == 1
