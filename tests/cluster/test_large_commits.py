"""Commits of many keys do not block unrelated transactions, and survive range splits between their steps."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.txn.commit import write_set
from txndb.txn.commit.committer import Committer
from txndb.txn.commit.participants import Participants
from txndb.txn.locks import escalation


def test_r5_commit_survives_a_split_that_creates_a_range_with_none_of_the_transactions_writes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A transaction writes to tables a and z, and one of its prepare requests covers keys of both.

    Before the commit asks each range for its lower bound on the commit timestamp, table m, whose keys lie between a and
    z, is split twice. This creates a range that holds none of the writes, and the commit must still succeed.
    """
    monkeypatch.setattr(write_set, "ENTRY_WRITES_MAX", 4)
    world = LeaseWorld()
    for table in ("a", "m", "z"):
        world.at(1, f"CREATE TABLE {table} (k INT PRIMARY KEY)")
    world.at(1, "INSERT INTO m SELECT i FROM generate_series(1, 30) g(i)")
    writer, splitter = world.connect(1), world.connect(2)
    bound_all = Participants._fix_bounds
    calls: list[int] = []

    async def after_splits(self: Any, candidate: Any) -> Any:
        calls.append(1)
        await splitter.execute("ALTER TABLE m SPLIT AT VALUES (10), (20)")
        return await bound_all(self, candidate)

    world.execute(
        writer, "BEGIN", "INSERT INTO a VALUES (1), (2), (3), (4), (5)", "INSERT INTO z VALUES (1), (2)"
    )
    monkeypatch.setattr(Participants, "_fix_bounds", after_splits)
    world.execute(writer, "COMMIT")
    assert calls and world.at(2, "SELECT count(*) FROM z") == [(2,)]


@pytest.mark.slow
@pytest.mark.parametrize(("records_max", "is_older"), [(1_000_000, False), (100, False), (100, True)])
def test_large_commit_does_not_lock_an_unrelated_table_whose_keys_lie_between_the_written_tables(
    monkeypatch: pytest.MonkeyPatch, records_max: int, is_older: bool
) -> None:
    """While a large transaction commits its writes to tables a and z, another transaction inserts into table m.

    If the inserting transaction is younger, it must not wait. If it is older, it must not abort (wound) the large one.
    """
    monkeypatch.setattr(escalation, "RECORDS_MAX", records_max)
    world = LeaseWorld()
    for table in ("a", "m", "z"):
        world.at(
            1, f"CREATE TABLE {table} (k INT PRIMARY KEY, v INT)", f"CREATE INDEX {table}v ON {table} (v)"
        )
    for table in ("a", "z"):
        world.at(1, f"INSERT INTO {table} SELECT 3 * i, 7 * i FROM generate_series(1, 200) g(i)")
    large, other = world.connect(1), world.connect(2)
    one_phase = Committer._range_for_one_phase
    gate: Any = world.loop.create_future()
    reached: list[int] = []

    async def later(self: Any, *rest: Any) -> Any:
        if len(self._write_set.keys) > 100:
            reached.append(1)
            await gate
        return await one_phase(self, *rest)

    monkeypatch.setattr(write_set, "SMALL_KEYS_MAX", 100)
    monkeypatch.setattr(Committer, "_range_for_one_phase", later)
    if is_older:
        world.execute(other, "BEGIN", "SELECT 1")
    world.execute(large, "BEGIN", "UPDATE a SET v = v + 1", "UPDATE z SET v = v + 1")
    done = world.start(large.execute("COMMIT"))
    world.wait(0.2)
    assert reached
    written = world.start(other.execute("INSERT INTO m VALUES (1, 1)"))
    world.wait(1)
    passed = written.done()
    gate.set_result(None)
    world.finish(done)
    world.finish(written)
    assert passed
