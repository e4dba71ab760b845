"""A serialization failure inside a savepoint's block is retried, although the return to the savepoint fails too."""

import pytest
from sqlalchemy import text
from sqlalchemy.orm import sessionmaker

import txndb
from txndb.sqlalchemy import run_transaction

pytestmark = pytest.mark.txndb(nodes=1)


@pytest.mark.slow
@pytest.mark.parametrize("source_of", [lambda engine: engine, sessionmaker], ids=["engine", "session"])
def test_sqlalchemy_retries_a_failure_in_begin_nested(txndb_world, source_of):
    def work(connection):
        with connection.begin_nested():
            return connection.scalar(text("SELECT 7"))

    engine = txndb_world.create_engine()
    engine.connect().close()
    plan = txndb_world.force_retry_errors(1, at=2)
    assert run_transaction(source_of(engine), work) == 7 and plan.fired == 1


def test_driver_retries_a_failure_in_a_nested_block(txndb_world):
    def work(connection):
        connection.execute("SELECT")
        with connection.transaction():
            return connection.execute("SELECT 7").fetchone()

    plan = txndb_world.force_retry_errors(1, at=3)
    assert txndb.run_transaction(txndb_world.connect(), work) == (7,) and plan.fired == 1


def test_failed_transaction_is_not_retried_for_another_cause(txndb_world):
    calls = []

    def work(connection):
        calls.append(connection)
        try:
            connection.execute("SELECT 1 / 0")
        except txndb.DataError:
            connection.execute("SELECT")

    with pytest.raises(txndb.InternalError):
        txndb.run_transaction(txndb_world.connect(), work)
    assert len(calls) == 1
