"""Tests of WHERE conditions that raise an error, such as a division by zero, while the leaseholder evaluates them.

Also tests that row locks survive ROLLBACK TO SAVEPOINT, and that a READ COMMITTED retry reevaluates subqueries.
"""

import pytest

from tests.support.cluster.lease_world import leased
from txndb.exceptions import TxndbError
from txndb.sql.executor import codegen

pytestmark = pytest.mark.slow


def is_locked(world, statement):
    with pytest.raises(TxndbError) as raised:
        world.at(3, "SET lock_timeout = '1s'", statement)
    return raised.value.code == "55P03"


@pytest.mark.parametrize("query", ["SELECT k", "SELECT count(*)", "DELETE"])
def test_row_that_caused_a_filter_error_stays_locked_after_rollback_to_savepoint(query):
    world = leased()
    one = world.connect(2)
    world.execute(one, "SET txndb.reader_yield_after = 0")
    with pytest.raises(TxndbError, match="division by zero"):
        world.execute(one, "BEGIN", "SAVEPOINT s", f"{query} FROM t WHERE 1 / (v - 10) > 0")
    world.execute(one, "ROLLBACK TO s")
    assert is_locked(world, "UPDATE t SET v = 11 WHERE k = 1")


@pytest.mark.parametrize("level", ["SERIALIZABLE", "READ COMMITTED"])
def test_filter_does_not_fail_on_a_value_that_the_transaction_has_overwritten(level):
    world = leased()
    world.at(1, "INSERT INTO t VALUES (2, 12), (3, 0)")
    one, rest = world.connect(2), "FROM t WHERE 9 / (v - 10) > 0"
    world.execute(one, f"BEGIN ISOLATION LEVEL {level}", "UPDATE t SET v = 11 WHERE k = 1")
    assert world.execute(one, f"SELECT k {rest} ORDER BY k LIMIT 1") == [(1,)]
    assert world.execute(one, f"DELETE {rest} RETURNING k") == [(1,), (2,)]


@pytest.mark.quick
def test_rows_of_an_open_cursor_stay_locked_after_rollback_to_savepoint():
    world = leased()
    world.at(1, "INSERT INTO t VALUES (2, 20)")
    declare = "BEGIN ISOLATION LEVEL READ COMMITTED", "DECLARE c CURSOR FOR SELECT * FROM t FOR UPDATE"
    assert world.at(2, *declare, "SAVEPOINT s", "FETCH c", "ROLLBACK TO s", "FETCH c") == [(2, 20)]
    assert is_locked(world, "UPDATE t SET v = 0 WHERE k = 2")


def test_read_committed_retry_reevaluates_the_subquery_of_a_view():
    world = leased(tables=("t", "u"))
    world.at(1, "CREATE VIEW w AS SELECT * FROM t WHERE v = (SELECT v FROM u)")
    one, other = world.connect(2), world.connect(3)
    world.execute(other, "BEGIN", "UPDATE t SET v = 11", "UPDATE u SET v = 11")
    world.execute(one, "BEGIN ISOLATION LEVEL READ COMMITTED")
    waiting = world.start(one.execute("DELETE FROM w RETURNING v"))
    world.wait(1)
    world.execute(other, "COMMIT")
    assert world.finish(waiting).rows == [(11,)]


@pytest.mark.parametrize("query", ["SELECT k", "SELECT count(*)", "DELETE"])
def test_an_internal_error_in_a_pushed_down_filter_fails_only_its_statement(query, monkeypatch):
    world = leased()
    monkeypatch.setattr(codegen, "_GLOBALS", {"int4_div": None})
    with pytest.raises(TxndbError) as raised:
        world.at(2, f"{query} FROM t WHERE 1 / v > 0")
    assert raised.value.code == "XX000"
    assert world.at(2, "SELECT k FROM t") == [(1,)]
