"""Tests of `SimulatedCluster` through the Python driver: queries, fault injection and determinism."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest

from tests.support.sim.transfers import transfer
from txndb.client import OperationalError, TransactionRetryError, run_transaction
from txndb.testing.world import SimulatedCluster

pytestmark = pytest.mark.slow


@pytest.fixture
def world() -> Iterator[SimulatedCluster]:
    with SimulatedCluster(3, seed=5) as made:
        with made.connect(autocommit=True) as connection:
            connection.execute("CREATE TABLE account (id INT PRIMARY KEY, balance INT)")
            connection.execute("INSERT INTO account VALUES (1, 100), (2, 100)")
        yield made


def balances(world: SimulatedCluster) -> list[tuple[int, ...]]:
    with world.connect(autocommit=True) as connection:
        return connection.execute("SELECT balance FROM account ORDER BY id").fetchall()


def test_driver_commits_a_transaction_on_the_simulated_cluster(world: SimulatedCluster) -> None:
    run_transaction(world.connect(2), transfer)
    assert balances(world) == [(99,), (101,)]
    world.validate()


@pytest.mark.parametrize("at", [1, 2, 3])
def test_transaction_is_retried_after_a_serialization_failure_injected_at_any_statement(
    world: SimulatedCluster, at: int
) -> None:
    """Statement number `at` of a bank transfer fails in the first two attempts. The third attempt commits, so the
    money moves exactly once.
    """
    plan = world.force_retry_errors(2, at)
    run_transaction(world.connect(), transfer)
    assert plan.fired == 2 and balances(world) == [(99,), (101,)]


def test_serialization_failure_injected_at_commit_rolls_back_the_transaction(world: SimulatedCluster) -> None:
    world.force_retry_errors(1, at=3)
    connection = world.connect()
    transfer(connection)
    with pytest.raises(TransactionRetryError):
        connection.commit()
    assert not connection.in_transaction and balances(world) == [(100,), (100,)]


def test_failed_transaction_rejects_statements_until_rollback(world: SimulatedCluster) -> None:
    world.force_retry_errors(1, at=2)
    connection = world.connect()
    connection.execute("UPDATE account SET balance = 0 WHERE id = 1")
    with pytest.raises(TransactionRetryError):
        connection.execute("SELECT 1")
    for sql in ("SELECT 1", "ROLLBACK TO SAVEPOINT s"):
        with pytest.raises(Exception) as caught:
            connection.execute(sql)
        assert getattr(caught.value, "sqlstate", "") == "25P02"
    connection.rollback()
    assert connection.execute("SELECT balance FROM account WHERE id = 1").fetchall() == [(100,)]


def test_driver_fails_over_when_its_node_crashes(world: SimulatedCluster) -> None:
    """The driver commits its next transaction on another node within ten seconds of simulated time."""
    connection = world.connect(1)
    run_transaction(connection, transfer)
    world.crash(1)
    before_s = world.now_s
    run_transaction(connection, transfer)
    assert "node1" not in connection.where and world.now_s - before_s < 10
    world.restart(1)
    assert world.connect(1).execute("SELECT sum(balance) FROM account").fetchall() == [(200,)]


def test_node_cut_off_from_the_majority_cannot_commit(world: SimulatedCluster) -> None:
    alone = world.connect(3)
    world.partition([3])
    with pytest.raises(OperationalError):
        run_transaction(alone, transfer, attempts=1)
    run_transaction(world.connect(1), transfer)
    world.heal()
    assert balances(world) == [(99,), (101,)]


def test_resumed_node_sees_writes_committed_while_it_was_paused(world: SimulatedCluster) -> None:
    world.pause(1)
    run_transaction(world.connect(2), transfer)
    world.resume(1)
    world.wait(1)
    assert world.connect(1, autocommit=True).execute(
        "SELECT balance FROM account WHERE id = 1"
    ).fetchall() == [(99,)]


def test_transactions_commit_when_skew_is_within_the_clock_error_bound(world: SimulatedCluster) -> None:
    world.skew(1, 2_000)
    world.skew(2, -2_000)
    for node in (1, 2, 3, 1, 2):
        run_transaction(world.connect(node), transfer)
    assert balances(world) == [(95,), (105,)]


def test_every_injected_fault_is_logged(world: SimulatedCluster) -> None:
    """Every injected fault must appear in the event log `story`, which failure reports print.

    The effects of an unlogged fault would look like a database bug.
    """
    faults: list[tuple[Callable[[], object], str]] = [
        (lambda: world.partition([3]), "partition [[3], [1, 2]]"),
        (lambda: world.pause(2), "n2 is paused"),
        (lambda: world.resume(2), "n2 is resumed"),
        (lambda: world.skew(1, -2_000), "n1 has its clock off by -2000 us"),
        (
            lambda: world.force_retry_errors(2, at=3),
            "40001 for the next 2 transaction blocks, at statement 3",
        ),
        (lambda: world.kill(2), "n2 killed"),
        (lambda: world.crash(2), "n2 lost power without a process"),
        (lambda: world.crash(3), "n3 lost power"),
        (world.heal, "heal"),
        (lambda: world.restart(1), "n1 killed"),
    ]
    for inject, line in faults:
        before = len(world.story)
        inject()
        logged = [text.split(maxsplit=1)[1] for text in world.story[before:]]
        assert line in logged, f"{line!r} is not in {logged}"


@pytest.mark.quick
def test_cancel_on_an_idle_connection_does_not_affect_the_next_statement(world: SimulatedCluster) -> None:
    connection = world.connect(autocommit=True)
    connection.cancel()
    assert connection.execute("SELECT 1").fetchall() == [(1,)]


def test_connecting_fails_while_all_nodes_are_down(world: SimulatedCluster) -> None:
    for node in world.nodes:
        world.kill(node)
    with pytest.raises(OperationalError) as caught:
        world.connect()
    assert caught.value.sqlstate == "08001"
    world.heal()
    assert balances(world) == [(100,), (100,)]
    with pytest.raises(ValueError, match="no node 9"):
        world.crash(9)


def run_scenario(seed: int) -> tuple[float, list[str]]:
    with SimulatedCluster(3, seed=seed) as world:
        connection = world.connect(2)
        connection.execute("CREATE TABLE account (id INT PRIMARY KEY, balance INT)")
        connection.execute("INSERT INTO account VALUES (1, 100), (2, 100)")
        connection.commit()
        world.crash(1)
        run_transaction(connection, transfer)
        return world.now_s, world.story


def test_same_seed_gives_the_same_simulated_events_and_duration() -> None:
    assert run_scenario(3) == run_scenario(3)
    assert run_scenario(3) != run_scenario(4)
