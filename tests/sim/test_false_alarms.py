"""The simulator does not blame the database for behavior that its own faults are meant to cause."""

from __future__ import annotations

import asyncio
from random import Random

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.exceptions import DiskFullError
from txndb.sim.application.conditions import Condition, Conditions
from txndb.sim.canaries.scenes import AT_REST, HOMES, JOBS, OVERLOADED, Scene
from txndb.sim.machine.process import SHORT_VERSIONS_US, node_parts
from txndb.sim.operators.jobs import JobActor
from txndb.sim.options import draw_options
from txndb.sim.world import World
from txndb.sql.job_types import backup_job

pytestmark = pytest.mark.slow


def test_backup_that_a_full_disk_leaves_without_a_job_is_restored_and_accepted(monkeypatch):
    submit = backup_job.submit
    world = World(JOBS.but("full", fault_lasts_us=1_000, seconds=20.0).options(1), node_parts())

    async def refuse_the_record(*arguments, **options):
        if world.phase == "safety":
            raise DiskFullError("the disk is full")
        return await submit(*arguments, **options)

    monkeypatch.setattr(backup_job, "submit", refuse_the_record)
    report = world.run()
    assert report.ok, report.violation
    assert "a backup ran without a job" in report.situations


def test_injected_queue_limit_does_not_apply_to_the_final_checks():
    world = World(OVERLOADED.but(seconds=0.2).options(1), node_parts())
    read_all = world.workload.read_all
    limits = []

    async def note_limit(client):
        await read_all(client)
        limits.append(client._connection._session.context.flow.tenant.queue_length_max)

    world.workload.read_all = note_limit
    assert world.run().ok
    assert limits[0] > 2


def test_injected_delay_of_ingests_does_not_apply_to_the_final_checks():
    """With the small files of the same run, the delays would let a range store about a kilobyte a second."""
    world = World(
        Scene("bank", seconds=0.2, stresses=("slow_ingests", "pieces", "small")).options(1), node_parts()
    )
    read_all = world.workload.read_all
    took_us = []

    async def build_index(client):
        await read_all(client)
        await client.single(
            "CREATE TABLE wide AS SELECT n, repeat('x', 200) || n AS s FROM generate_series(1, 60) n"
        )
        began_us = world.loop.now_us
        await client.single("CREATE INDEX ON wide (s)")
        took_us.append(world.loop.now_us - began_us)

    world.workload.read_all = build_index
    assert world.run().ok
    assert took_us[0] < 1_500_000


@pytest.mark.quick
def test_application_does_not_meet_the_operator_that_wounds_after_milliseconds():
    assert "reference" in draw_options(1, workload="bank", sql=True, colocates=True).database_kinds
    assert "reference" not in draw_options(1, workload="application", sql=True, colocates=True).database_kinds


def test_final_check_may_take_longer_than_the_run_keeps_versions():
    world = World(Scene("bank", seconds=0.3).options(1), node_parts())

    async def read_slowly(client):
        async def body():
            for _ in range(2):
                await client.statement("SELECT count(*) FROM accounts")
                await asyncio.sleep(2 * SHORT_VERSIONS_US / 1e6)

        await client.transaction(body, "BEGIN READ ONLY")

    world.workload.read_all = read_slowly
    assert world.run().violation == ""


def test_node_whose_quota_suffices_need_not_call_itself_slow(monkeypatch):
    monkeypatch.setattr("txndb.sim.lasting.CALLBACK_US", (10, 11))
    assert World(AT_REST.but(lasting="starved").options(1), node_parts()).run().violation == ""


@pytest.mark.quick
def test_machine_that_is_added_between_two_samples_was_starting():
    hosts = LeaseWorld().hosts
    conditions = Conditions()
    conditions.sample(hosts[:2], has_fault=False)
    conditions.sample(hosts, has_fault=False)
    assert [conditions.held(Condition.ENDED, 0, 100, machine) for machine in (2, 3)] == [False, True]


def test_node_of_a_job_is_resumed_even_if_the_others_have_no_quorum():
    world = LeaseWorld()
    first, _, last = world.hosts
    actor = JobActor(world.hosts, first.shared.trace, print)
    loop = first.shared.loop
    loop.run_until_complete(actor.set_up())
    last.kill()
    acting = loop.create_task(actor._disturb(Random(0), None, first, 1, None))
    world.wait(1)
    assert first.incarnation.paused
    world.wait(25)
    assert acting.done() and not first.incarnation.paused


@pytest.mark.quick
def test_application_on_slow_disks_has_a_lease_that_outlasts_their_syncs():
    """With seed 17378, two syncs took 0.7 s while half a second was left of a lease of two seconds."""
    options = draw_options(17378, faults="all", seconds=10.0, sql=True)
    assert options.workload == "application" and options.io.slow
    assert options.catalog_lease_us // 4 > 2 * 200 * options.io.latency_mean_us


def test_final_check_reads_whole_pages_from_other_regions():
    """With seed 83087, which has no home regions, INSPECT took 43 s in pages of two rows."""
    options = AT_REST.but(network=HOMES.changes["network"], page_rows=2).options(1)
    world = World(options, node_parts())
    assert world.run().violation == ""
    assert world.hosts[0].shared.paging.rows == 0
