"""The application workload runs without retries, and its checker excuses an error only by its cause and a fault."""

from __future__ import annotations

import msgspec
import pytest

from txndb.checkers.history import History
from txndb.exceptions import reasons
from txndb.sim.application.checker import check
from txndb.sim.application.conditions import Condition, Conditions
from txndb.sim.application.requests import REQUESTS
from txndb.sim.application.transaction import Record, Step
from txndb.sim.run import NODE_PARTS, Request, load_parts
from txndb.sim.world import World

LOCKS_LOST, DROPPED, SCHEMA_CHANGED, STOPPING = (
    f"40001: {reasons.retry_error(reason)}"
    for reason in (reasons.NEW_LEADER, reasons.DROPPED, reasons.SCHEMA_CHANGED, reasons.LEASE_GIVEN_UP)
)
FAULT = (Condition.FAULT, 0)


def transaction(error: str = "", seconds: float = 1.0) -> Record:
    steps = [
        Step("SELECT n FROM t", (), 99.9, 100.0),
        Step("UPDATE t SET n = $1", (7,), 100.0, 100.0 + seconds),
    ]
    return Record("edit", machine=1, steps=steps, error=error)


def conditions_at(at_s: float, *seen: tuple[Condition, int]) -> Conditions:
    conditions = Conditions()
    for condition, machine in seen:
        conditions.note(condition, at_s, machine)
    return conditions


@pytest.mark.parametrize(
    ("error", "seen", "is_excused"),
    [
        (LOCKS_LOST, [FAULT], False),
        (DROPPED, [FAULT, (Condition.SILENT, 1)], True),
        (DROPPED, [FAULT, (Condition.SILENT, 2)], False),
        (DROPPED, [FAULT], False),
        (STOPPING, [FAULT, (Condition.ENDED, 1)], True),
        (SCHEMA_CHANGED, [FAULT, (Condition.ENDED, 1)], False),
        (SCHEMA_CHANGED, [FAULT], False),
        ("40P01: deadlock detected", [FAULT, (Condition.SILENT, 1)], False),
        ("closed: connection reset", [FAULT, (Condition.ENDED, 1)], True),
        ("closed: connection reset", [FAULT, (Condition.ENDED, 2)], False),
    ],
)
def test_error_is_excused_only_by_a_matching_fault_at_its_time(
    error: str, seen: list[tuple[Condition, int]], is_excused: bool
) -> None:
    assert (check([transaction(error)], conditions_at(100.5, *seen)) == []) == is_excused
    assert check([transaction(error)], conditions_at(90.0, *seen))
    assert check([transaction(error)], conditions_at(102.0, *seen))


def test_pause_is_excused_only_for_a_while_after_a_fault() -> None:
    assert not check([transaction(seconds=9)], Conditions())
    assert check([transaction(seconds=11)], Conditions())
    assert not check([transaction(seconds=20)], conditions_at(100.5, FAULT))
    assert check([transaction(seconds=30)], conditions_at(100.5, FAULT))


def test_finding_shows_the_transaction_and_the_overlapping_migrations() -> None:
    earlier = Record("truncate", 2, is_migration=True, steps=[Step("TRUNCATE t", (), 1.0, 2.0)])
    during = Record("index", 2, is_migration=True, steps=[Step("DROP INDEX i", (), 99.0, 100.5)])
    [text] = check([earlier, during, transaction(SCHEMA_CHANGED)], Conditions())
    for part in ("SELECT n FROM t", "UPDATE t SET n = $1 (7,)", SCHEMA_CHANGED, "DROP INDEX i"):
        assert part in text
    assert "TRUNCATE" not in text


@pytest.mark.slow
def test_every_request_succeeds_and_is_counted() -> None:
    options = Request(workload="application", faults="none", nodes=3, seconds=1.0, operations=200).options(2)
    options = msgspec.structs.replace(options, clients=2, workload_parameters=(("migrators", 0),))
    world = World(options, load_parts(NODE_PARTS))
    assert world.run().violation == ""
    assert {op.f for op in world.history.ops} == {request.__name__ for request in REQUESTS}
    assert "commits of transfer are stored" in world.workload.check(History())[0]


@pytest.mark.parametrize(
    ("is_migration", "seconds", "seen", "is_excused"),
    [(True, 1, [FAULT], True), (False, 1, [FAULT], False), (True, 0.1, [FAULT], False), (True, 1, [], False)],
)
def test_wound_is_excused_only_at_a_migrations_delayed_commit(is_migration, seconds, seen, is_excused):
    error = f"40001: {reasons.retry_error(reasons.OLDER_TRANSACTION)}"
    record = Record("check", 1, is_migration, [Step("COMMIT", (), 100.0, 100.0 + seconds)], error)
    assert (check([record], conditions_at(100.0, *seen)) == []) == is_excused


@pytest.mark.parametrize(
    ("seconds", "seen", "is_excused"), [(1, [FAULT], True), (0.1, [FAULT], False), (1, [], False)]
)
def test_temporary_table_is_ddl_whose_delayed_commit_may_be_wounded(seconds, seen, is_excused):
    """With seed 83019, such a commit kept the catalog's version locked for half a second."""
    error = f"40001: {reasons.retry_error(reasons.OLDER_TRANSACTION)}"
    steps = [
        Step("CREATE TEMPORARY TABLE t (k int)", (), 99.9, 100.0),
        Step("COMMIT", (), 100.0, 100.0 + seconds),
    ]
    record = Record("stage", 1, steps=steps, error=error)
    assert (check([record], conditions_at(100.0, *seen)) == []) == is_excused
