"""Tests of `PastReader`, a simulator check that repeats a query at one past timestamp and reports a changed result."""

from __future__ import annotations

from random import Random

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.checkers.history import History
from txndb.sim.clients import Client
from txndb.sim.operators.pastreader import PastReader
from txndb.sim.trace import Trace


def _reader(world: LeaseWorld, trace: Trace, problems: list[str]) -> PastReader:
    def client(number: int) -> Client:
        return Client(
            number,
            world.hosts,
            Random(number),
            History(),
            lambda what: None,
            clients=1,
            timeout_us=30_000_000,
        )

    return PastReader(client, 100, trace, problems.append)


@pytest.mark.slow
def test_repeated_historical_read_is_unaffected_by_concurrent_updates() -> None:
    world, trace, problems = LeaseWorld(), Trace(), list[str]()
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY, v int)", "INSERT INTO t VALUES (1, 0)")
    world.wait(2.0)
    reader = _reader(world, trace, problems)
    reading = world.start(reader.act(Random(5)))
    for value in range(20):
        world.at(1 + value % 3, f"UPDATE t SET v = {value}")
        world.wait(0.2)
    world.finish(reading)
    assert trace.counts["old_read"] >= 2
    assert problems == []


@pytest.mark.slow
def test_partitions_of_a_table_are_compared_with_a_read_of_the_whole_table() -> None:
    world, trace, problems = LeaseWorld(), Trace(), list[str]()
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY)", "INSERT INTO t VALUES (1), (2)")
    world.at(1, "ALTER TABLE t SPLIT AT VALUES (2)")
    seed = next(seed for seed in range(100) if Random(seed).randrange(1, 2_000_000) % 3 == 0)
    world.run(_reader(world, trace, problems).act(Random(seed)))
    assert trace.counts["old_read_partitions"] == 2
    assert trace.counts["old_read"] >= 2
    assert problems == []


def test_changed_result_of_a_historical_read_is_reported() -> None:
    world, trace, problems = LeaseWorld(), Trace(), list[str]()
    reader = _reader(world, trace, problems)
    reader._compare("t", 17, 0, None, [(1, 0)])
    reader._compare("t", 17, 1, [(1, 0)], [(1, 0)])
    assert problems == []
    reader._compare("t", 17, 2, [(1, 0)], [(1, 1)])
    assert problems == ["t as of 17 has changed at read 3: [(1, 0), (1, 1)]"]
