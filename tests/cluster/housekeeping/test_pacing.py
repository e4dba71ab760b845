"""Work that reads a whole store keeps to a share of the node's time, and delays no split.

A simulated step takes no virtual time, but the pacer is told that it has cost the clock's `work_us`.
"""

import asyncio
from unittest import mock

import pytest
from msgspec.structs import replace

from tests.support.cluster.lease_world import LeaseWorld
from txndb.cluster.housekeeping import garbage
from txndb.cluster.housekeeping.split_queue import SplitQueue
from txndb.encoding.keys import TABLES
from txndb.resources.pacer import Pacer
from txndb.storage.extent_map import ExtentMap
from txndb.storage.extents import garbage as extent_garbage
from txndb.storage.extents import sizes as extent_sizes
from txndb.storage.versioned import VersionedEngine

pytestmark = pytest.mark.slow

RANGES = 6
RANGE_ROWS = 100


def record_calls(monkeypatch, owner, name):
    """Return a list that gets the first argument of each call of a function."""
    calls, function = [], getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *arguments: calls.append(arguments[0]) or function(*arguments))
    return calls


def with_ranges():
    world = LeaseWorld(started=1)
    world.at(
        1,
        "CREATE TABLE t (k int PRIMARY KEY, v text)",
        f"INSERT INTO t SELECT g, repeat('x', 100) FROM generate_series(0, {RANGES * RANGE_ROWS - 1}) g",
        *(f"ALTER TABLE t SPLIT AT VALUES ({number * RANGE_ROWS})" for number in range(1, RANGES)),
    )
    world.wait(4)  # The simulator converts even a new store in small steps.
    return world


def table_states(world):
    states = (slot.replica.state for slot in world.node(1).store.slots.values())
    return [state for state in states if state.descriptor.start >= TABLES]


def is_walked(state):
    return all(extent.summary.due_ts for extent in state.engine.extents.overlapping(*state.spans()[-1]))


@pytest.fixture
def older_store(monkeypatch):
    """Return a world that has just started on a store without extents. Each range takes ten steps of 50 ms to scan."""
    with mock.patch.object(ExtentMap, "begin_storing"):
        world = with_ranges()
    monkeypatch.setattr(extent_sizes, "STEP_PAIRS", RANGE_ROWS // 10)
    world.hosts[0].clock.work_us = 50_000
    world.restart(1)
    return world


def test_store_of_an_older_release_is_measured_with_a_tenth_of_the_time(older_store, monkeypatch):
    older_store.wait(5)
    scans = record_calls(monkeypatch, extent_sizes, "_measure_beginning")
    older_store.wait(10)
    assert 15 <= len(scans) <= 21
    older_store.wait(60)
    assert all(state.measured_bytes > 100 * RANGE_ROWS for state in table_states(older_store))


def test_growing_range_is_split_before_the_rest_of_an_older_store_is_measured(older_store, monkeypatch):
    monkeypatch.setattr(SplitQueue, "_bytes_max", lambda self, state: 40_000)
    older_store.wait(1)
    older_store.at(1, "INSERT INTO t SELECT g, repeat('x', 3000) FROM generate_series(1001, 1012) g")
    older_store.wait(5)
    states = table_states(older_store)
    assert len(states) > RANGES
    assert sum(not state.measured_bytes for state in states) >= RANGES - 2


def test_range_is_not_merged_before_it_is_measured(older_store):
    older_store.at(1, "ALTER TABLE t UNSPLIT ALL", "SET CLUSTER SETTING range_merge_after = '1s'")
    older_store.wait(4)
    assert len(table_states(older_store)) == RANGES
    older_store.hosts[0].clock.work_us = 0
    older_store.wait(15)
    assert len(table_states(older_store)) < RANGES


def test_garbage_of_a_busy_range_is_collected_before_the_rest_of_an_older_store_is_walked(
    older_store, monkeypatch
):
    monkeypatch.setattr(extent_garbage, "EXAMINED_MAX", 10)
    monkeypatch.setattr(garbage, "BATCH_COST_US", 110_000)
    monkeypatch.setattr(garbage, "FIRST_WALKS_US", 1_000_000)
    node = older_store.node(1)
    node.limits = replace(node.limits, versions_us=1_000_000)
    busy = max(table_states(older_store), key=lambda state: state.range_id)
    older_store.wait(3)
    for _ in range(3):
        older_store.at(1, f"UPDATE t SET v = v WHERE k = {RANGES * RANGE_ROWS - 1}")
    older_store.wait(35)
    assert len(list(node.engine.iterate(*busy.spans()[-1]))) == RANGE_ROWS
    assert not all(map(is_walked, table_states(older_store)))
    monkeypatch.setattr(garbage, "BATCH_COST_US", 20_000)
    older_store.wait(50)
    assert all(map(is_walked, table_states(older_store)))


def test_other_work_runs_between_the_measurements_of_small_ranges(monkeypatch):
    world = with_ranges()
    turns, measure = [], extent_sizes.measure

    def note_turn(*arguments):
        turns.append("measured")
        asyncio.get_running_loop().call_soon(turns.append, "other work")
        return measure(*arguments)

    monkeypatch.setattr(extent_sizes, "measure", note_turn)
    for state in table_states(world):
        state.measure_again()
    world.wait(1)
    assert turns[: 2 * RANGES] == ["measured", "other work"] * RANGES


def test_conversion_of_an_older_store_takes_a_tenth_of_the_time(monkeypatch):
    with mock.patch.object(VersionedEngine, "migrate"):
        world = with_ranges()
    steps = record_calls(monkeypatch, VersionedEngine, "migrate")
    world.hosts[0].clock.work_us = 20_000
    world.restart(1)
    while not steps:
        world.wait(0.05)
    world.wait(4)
    assert 18 <= len(steps) <= 22
    world.wait(20)
    assert world.node(1).engine.is_migrated


@pytest.mark.quick
def test_pacer_saves_up_no_more_than_its_credit():
    world = LeaseWorld(started=1)
    pacer = Pacer(world.node(1).env.time, share=0.1, credit_us=100_000)
    world.wait(5)

    async def work():
        for _ in range(30):
            pacer.charge(10_000)
            await pacer.pause()

    began_us = world.loop.now_us
    world.run(work())
    assert world.loop.now_us - began_us == pytest.approx(2_000_000, abs=20_000)


def test_conversion_of_an_older_store_goes_on_beside_writes_and_after_restarts():
    with mock.patch.object(VersionedEngine, "migrate"):
        world = LeaseWorld()
        world.at(1, "CREATE TABLE t (k int PRIMARY KEY, v int)")
        world.at(1, "INSERT INTO t SELECT g, 0 FROM generate_series(1, 2000) g")
        world.wait(3)
    restarts = 0
    for turn in range(1, 16):
        world.wait(1)
        if world.node(2).engine.migrated_end and not world.node(2).engine.is_migrated and restarts < 2:
            world.restart(2)
            restarts += 1
        world.at(3, f"DELETE FROM t WHERE k % 100 = {turn}")
        world.at(3, "UPDATE t SET v = v + 1 WHERE k % 100 = 0")
        assert world.at(3, "SELECT count(*), sum(v) FROM t") == [(2000 - 20 * turn, 20 * turn)]
    assert restarts and all(world.node(number).engine.is_migrated for number in (1, 2, 3))
