"""An embedded database does not wait for an idle connection that only the waiting thread could use."""

from __future__ import annotations

import asyncio
import gc
import warnings
import weakref
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

import txndb
from tests.support.client.fixtures import Connect
from txndb import aio

pytestmark = pytest.mark.slow

READ = "SELECT balance FROM accounts"
WRITE = "UPDATE accounts SET balance = balance + 1"
CREATE = "CREATE TABLE accounts (id INT PRIMARY KEY, balance INT); INSERT INTO accounts VALUES (1, 100)"
OUTLAST_WARNING = "SELECT pg_sleep(1.6)"
"""A wait that has lasted for this statement has had its warning, if one is due."""
ON_REQUEST = {"txndb.reader_yield_after": "0"}


@pytest.fixture
def pair(embedded: Connect) -> Iterator[tuple[txndb.Connection, txndb.Connection]]:
    """Yield a connection without autocommit and one with it. Readers yield only if they are asked to."""
    with embedded(autocommit=True) as admin:
        admin.execute("ALTER ROLE root SET txndb.reader_yield_after = 0")
        with closing(embedded()) as first, embedded(autocommit=True) as second:
            second.execute(f"DROP TABLE IF EXISTS accounts; {CREATE}")
            yield first, second
        admin.execute("ALTER ROLE root RESET txndb.reader_yield_after")


@pytest.mark.quick
def test_reader_yields_with_a_warning_and_cannot_lose_the_update(pair) -> None:
    reader, writer = pair
    (process_id,) = reader.execute("SELECT pg_backend_pid()").fetchone()
    reader.execute(READ)
    with pytest.warns(txndb.ConnectionWarning, match=f"process {process_id}, .*{READ}.*only read") as caught:
        writer.execute(WRITE)
    assert [warning.filename for warning in caught] == [__file__]
    assert reader.execute(READ).fetchall() == [(100,)]
    with pytest.raises(txndb.TransactionRetryError):
        reader.execute("UPDATE accounts SET balance = 90")
    reader.rollback()
    assert reader.execute(READ).fetchall() == [(101,)]


@pytest.mark.parametrize(
    "statement",
    [
        "DROP TABLE accounts",
        "TRUNCATE accounts",
        "CREATE INDEX ON accounts (balance)",
        f"{READ} FOR UPDATE",
    ],
)
def test_all_readers_yield_despite_client_min_messages(pair, statement: str) -> None:
    first, writer = pair
    writer.execute("SET client_min_messages = error")
    with first.clone() as second:
        first.execute(READ)
        second.execute(READ)
        with pytest.warns(txndb.ConnectionWarning, match="only read"):
            writer.execute(statement)
        assert first.execute(READ).fetchall() == second.execute(READ).fetchall() == [(100,)]


def test_reader_yields_to_a_statement_whose_data_fills_the_socket(pair) -> None:
    reader, writer = pair
    reader.execute(READ)
    rows = [(key, "x" * 100_000) for key in range(2, 200)]
    with pytest.warns(txndb.ConnectionWarning, match="only read"):
        writer.executemany("INSERT INTO accounts VALUES (%s, length(%s))", rows)


@pytest.mark.quick
def test_warning_as_an_error_cancels_the_statement_before_the_reader_yields(pair) -> None:
    reader, writer = pair
    reader.execute(READ)
    with pytest.raises(txndb.ConnectionWarning):
        writer.execute(WRITE)
    reader.execute("UPDATE accounts SET balance = balance - 10")
    reader.commit()
    assert writer.execute(READ).fetchall() == [(90,)]


@pytest.mark.parametrize(
    ("held", "wanted", "advice"),
    [
        (WRITE, WRITE, "has written"),
        ("LOCK TABLE accounts", WRITE, "cannot give up"),
        ("SELECT pg_advisory_lock(1)", "SELECT pg_advisory_lock(1)", "advisory lock"),
        (f"SET LOCAL txndb.reader_yield_after = -1; {READ}", WRITE, "cannot give up"),
    ],
)
def test_blocker_that_cannot_yield_is_named_and_keeps_its_work(
    pair, held: str, wanted: str, advice: str
) -> None:
    blocker, waiter = pair
    (process_id,) = blocker.execute("SELECT pg_backend_pid()").fetchone()
    blocker.execute(held)
    with pytest.raises(txndb.ConnectionWarning, match=f"process {process_id}") as caught:
        waiter.execute(wanted)
    assert advice in str(caught.value)
    blocker.commit()
    assert waiter.execute(READ).fetchall() == [(100 + (held == WRITE),)]


@pytest.mark.quick
def test_reader_that_another_thread_has_used_last_keeps_its_locks(pair) -> None:
    reader, writer = pair

    def finish_later() -> None:
        with clock:
            clock.execute(OUTLAST_WARNING)
        reader.execute("UPDATE accounts SET balance = balance * 2")
        reader.commit()

    clock = writer.clone()
    with ThreadPoolExecutor(1) as pool:
        pool.submit(reader.execute, READ).result()
        finished = pool.submit(finish_later)
        writer.execute(WRITE)
        finished.result()
    assert writer.execute(READ).fetchall() == [(201,)]


@pytest.mark.parametrize("timeout", ["lock_timeout", "statement_timeout"])
def test_statement_with_a_timeout_waits_for_it(pair, timeout: str) -> None:
    reader, writer = pair
    reader.execute(READ)
    writer.execute(f"SET {timeout} = 1600")
    with pytest.raises(txndb.OperationalError, match=timeout.replace("_", " ")):
        writer.execute(WRITE)
    reader.execute(WRITE)


@pytest.mark.parametrize("setting", ["idle_in_transaction_session_timeout", "txndb.reader_yield_after"])
def test_reader_with_its_own_limit_causes_no_warning(pair, setting: str) -> None:
    reader, writer = pair
    reader.execute(f"SET LOCAL {setting} = 1600; {READ}")
    assert writer.execute(WRITE).rowcount == 1


def test_older_transaction_takes_the_lock_without_a_warning(pair) -> None:
    older, younger = pair
    older.execute("SET LOCAL deadlock_timeout = 1600; SELECT FROM accounts WHERE id = 2")
    younger.execute(f"BEGIN; {READ}")
    assert older.execute(WRITE).rowcount == 1


def test_reader_yields_to_its_own_task_or_after_its_task_has_ended_but_not_to_another_task() -> None:
    async def read_and_finish_later(reader: aio.Connection, has_read: asyncio.Event) -> None:
        # As `asyncio.wait_for` does before Python 3.12, this runs the statement in a task that ends.
        async with await reader.clone() as own, await reader.clone() as clock:
            await asyncio.create_task(own.execute(READ))
            has_read.set()
            await clock.execute(OUTLAST_WARNING)
            await own.execute("UPDATE accounts SET balance = balance * 2")

    async def main() -> None:
        async with await aio.connect(options=ON_REQUEST) as reader, await reader.clone() as writer:
            writer.autocommit = True
            await writer.execute(CREATE)
            has_read = asyncio.Event()
            other_task = asyncio.create_task(read_and_finish_later(reader, has_read))
            await has_read.wait()
            await writer.execute(WRITE)
            await other_task
            assert await (await writer.execute(READ)).fetchall() == [(201,)]
            for read in (reader.execute, lambda sql: asyncio.create_task(reader.execute(sql))):
                await read(READ)
                with pytest.warns(txndb.ConnectionWarning, match="only read"):
                    await writer.execute(WRITE)
                await reader.commit()

    asyncio.run(main())


def test_sqlalchemy_reader_yields_and_the_warning_points_to_the_program() -> None:
    sqlalchemy = pytest.importorskip("sqlalchemy")
    engine = sqlalchemy.create_engine("txndb://", connect_args={"options": ON_REQUEST})
    with engine.connect() as reader, engine.connect() as writer:
        writer.exec_driver_sql(CREATE)
        writer.commit()
        reader.exec_driver_sql(READ)
        with warnings.catch_warnings(record=True, action="always") as caught:
            writer.exec_driver_sql(WRITE)
        assert [warning.filename for warning in caught] == [__file__]
    engine.dispose()


def test_node_does_not_keep_a_connection_alive_through_its_task() -> None:
    dropped = weakref.ref(asyncio.run(aio.connect()))
    gc.collect()
    assert dropped() is None
