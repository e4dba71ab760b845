"""Tests of a connection's transaction modes and `transaction()` blocks, as users of psycopg and sqlite3 write them."""

import asyncio
from contextlib import closing, suppress

import psycopg
import psycopg2.extensions
import pytest

import txndb
from tests.support.client.event_loop import async_test
from txndb import aio


@pytest.fixture(scope="module")
def first():
    with txndb.connect(compatibility="postgres18") as connection:
        connection.execute("CREATE TABLE notes (n INT PRIMARY KEY)")
        connection.commit()
        yield connection


@pytest.fixture
def conn(first):
    with closing(first.clone()) as connection:
        yield connection
    first.execute("DELETE FROM notes")
    first.commit()


def insert(conn, number):
    return conn.execute("INSERT INTO notes VALUES (%s)", (number,))


def committed(conn):
    with conn.clone() as other:
        return [number for (number,) in other.execute("TABLE notes ORDER BY n")]


def show(conn, name):
    return conn.execute(f"SHOW {name}").fetchone()[0]


@pytest.mark.parametrize("autocommit", [False, True])
def test_isolation_level_takes_the_values_of_each_driver(conn, autocommit):
    conn.autocommit = autocommit
    for level, expected in [
        (psycopg.IsolationLevel.REPEATABLE_READ, "repeatable read"),
        (psycopg2.extensions.ISOLATION_LEVEL_SERIALIZABLE, "serializable"),
        (txndb.IsolationLevel.READ_COMMITTED, "read committed"),
        ("repeatable read", "repeatable read"),
        ("IMMEDIATE", "serializable"),
        (None, "read committed"),
    ]:
        conn.isolation_level = level
        assert show(conn, "transaction_isolation") == expected
        assert (conn.isolation_level, conn.autocommit) == (level, autocommit)
        conn.rollback()


@pytest.mark.parametrize("autocommit", [False, True])
def test_read_only_refuses_every_way_of_writing(conn, autocommit):
    conn.set_session(readonly=True, deferrable=True, autocommit=autocommit)
    assert show(conn, "default_transaction_deferrable" if autocommit else "transaction_read_only") == "on"
    for write in (
        lambda: insert(conn, 1),
        lambda: conn.executemany("INSERT INTO notes VALUES (%s)", [(n,) for n in range(300)]),
        lambda: conn.copy_in("COPY notes FROM STDIN", [b"1\n"]),
        lambda: txndb.run_transaction(conn, lambda _: insert(conn, 1)),
        lambda: conn.execute("RESET ALL").execute("DELETE FROM notes"),
    ):
        with pytest.raises(txndb.Error, match="read-only"):
            write()
        conn.rollback()
    conn.readonly = None
    conn.autocommit = False
    insert(conn, 1)


def test_unset_mode_gives_the_session_its_own_default_back(conn):
    conn.autocommit = True
    conn.execute("SET default_transaction_isolation = 'repeatable read'")
    conn.isolation_level = "SERIALIZABLE"
    insert(conn, 1)
    conn.isolation_level = None
    assert show(conn, "transaction_isolation") == "repeatable read"


def lose_connection(conn):
    with pytest.raises(txndb.OperationalError):
        conn.execute("SELECT pg_terminate_backend(pg_backend_pid()), pg_sleep(60)")


def test_read_only_holds_after_reconnecting_and_in_a_clone(conn):
    conn.set_session(readonly=True, autocommit=True)
    lose_connection(conn)
    with conn.clone() as clone:
        assert show(conn, "transaction_read_only") == show(clone, "transaction_read_only") == "on"


@pytest.mark.parametrize("name", ["isolation_level", "read_only", "deferrable"])
def test_mode_is_refused_if_invalid_or_inside_a_transaction(conn, name):
    with pytest.raises(txndb.ProgrammingError, match="'nope'"):
        setattr(conn, name, "nope")
    insert(conn, 1)
    with pytest.raises(txndb.ProgrammingError, match="inside a transaction"):
        setattr(conn, name, 1)


def test_none_commits_and_means_autocommit_until_the_level_is_restored(conn):
    saved = conn.isolation_level
    insert(conn, 1)
    conn.isolation_level = None
    insert(conn, 2)
    txndb.run_transaction(conn, lambda _: insert(conn, 3))
    conn.isolation_level = saved
    insert(conn, 4)
    assert committed(conn) == [1, 2, 3]


def test_psycopgs_ways_to_reset_the_level_keep_transactions_atomic(conn):
    conn.set_isolation_level(None)
    assert not conn.autocommit
    for reset in (conn.isolation_level, None, None):
        conn.isolation_level = psycopg.IsolationLevel.SERIALIZABLE
        conn.isolation_level = reset
        assert not conn.autocommit
    conn.set_isolation_level(psycopg2.extensions.ISOLATION_LEVEL_AUTOCOMMIT)
    assert conn.autocommit
    conn.set_isolation_level(psycopg2.extensions.ISOLATION_LEVEL_READ_COMMITTED)
    assert not conn.autocommit


@pytest.mark.slow
@pytest.mark.parametrize(
    "write",
    [
        pytest.param(lambda conn: insert(conn, 1), id="insert"),
        pytest.param(
            lambda conn: conn.execute("WITH w AS (INSERT INTO notes VALUES (1)) SELECT"), id="query"
        ),
        pytest.param(lambda conn: conn.executemany("INSERT INTO notes VALUES (%s)", [(1,)]), id="many"),
        pytest.param(lambda conn: conn.copy_in("COPY notes FROM STDIN", [b"1\n"]), id="copy"),
    ],
)
@pytest.mark.parametrize("as_text", [False, True])
def test_rollback_fails_if_none_has_committed_the_write(conn, write, as_text):
    conn.isolation_level = None
    conn.execute("TABLE notes")
    conn.rollback()
    write(conn)
    with pytest.raises(txndb.ProgrammingError, match="already been committed"):
        conn.execute("ROLLBACK") if as_text else conn.rollback()
    insert(conn, 2)
    conn.commit()
    conn.rollback()
    assert committed(conn) == [1, 2]


def test_rollback_fails_if_assigning_none_has_committed_the_transaction(conn):
    insert(conn, 1)
    conn.isolation_level = None
    with pytest.raises(txndb.ProgrammingError, match="already been committed"):
        conn.rollback()


def test_program_that_means_autocommit_by_none_is_warned_of_discarded_writes(conn):
    conn.isolation_level = "SERIALIZABLE"
    conn.isolation_level = None
    insert(conn, 2)
    with pytest.warns(txndb.ConnectionWarning, match="rolled back"):
        conn.close()


def test_only_a_near_miss_of_an_attribute_is_refused(conn):
    for name in ("auto_commit", "readOnly", "isolation", "rowfactory", "deferable"):
        with pytest.raises(AttributeError, match=f"{name}: did you mean"):
            setattr(conn, name, True)
    with pytest.warns(txndb.ConnectionWarning, match="cursor_factory") as caught:
        conn.cursor_factory = None
    assert caught[0].filename == __file__
    for name in ("tenant", "old_isolation_level", "_read_only", "on_commit", "factory", "ready"):
        setattr(conn, name, 7)
        assert getattr(conn, name) == 7


@pytest.mark.slow
@pytest.mark.parametrize("autocommit", [False, True])
@pytest.mark.parametrize("driver", [txndb, psycopg], ids=["txndb", "psycopg"])
@pytest.mark.process
def test_blocks_nest_and_roll_back_as_psycopgs_do(node_url, driver, autocommit):
    with driver.connect(node_url, autocommit=autocommit) as conn:
        with conn.transaction():
            conn.execute("CREATE TEMP TABLE notes (n INT PRIMARY KEY)")
            insert(conn, 1)
            with suppress(driver.IntegrityError), conn.transaction('a "name"'):
                insert(conn, 2)
                insert(conn, 1)
            with conn.transaction() as middle:
                insert(conn, 3)
                with conn.transaction():
                    raise driver.Rollback(middle)
            with conn.transaction():
                insert(conn, 4)
            with pytest.raises(driver.ProgrammingError):
                conn.commit()
        conn.rollback()
        with conn.transaction(force_rollback=True):
            insert(conn, 5)
        with conn.transaction():
            insert(conn, 6)
            raise psycopg.Rollback
        assert conn.execute("TABLE notes ORDER BY n").fetchall() == [(1,), (4,)]


def test_block_fails_if_the_program_has_hidden_an_error_in_it(conn):
    with conn.transaction():
        insert(conn, 1)
        with pytest.raises(txndb.InternalError), conn.transaction(), suppress(txndb.IntegrityError):
            insert(conn, 1)
    with pytest.raises(txndb.InternalError), conn.transaction(), suppress(txndb.IntegrityError):
        insert(conn, 1)
    assert committed(conn) == [1]


def test_outer_block_does_not_continue_on_a_new_connection(conn):
    conn.autocommit = True
    with pytest.raises(txndb.OperationalError), conn.transaction():
        with suppress(txndb.OperationalError), conn.transaction():
            lose_connection(conn)
        insert(conn, 1)
    insert(conn, 2)
    assert committed(conn) == [2]


def test_blocks_that_end_out_of_order_commit_nothing(conn):
    blocks = [conn.transaction(), conn.transaction()]
    for number, block in enumerate(blocks):
        block.__enter__()
        insert(conn, number)
    for block in blocks:
        with pytest.raises(txndb.ProgrammingError, match="out of order"):
            block.__exit__(None, None, None)
    conn.commit()
    assert committed(conn) == []


@async_test
async def test_asyncio_has_modes_and_blocks_that_a_cancellation_rolls_back():
    async with await aio.connect(isolation_level=None, row_factory=aio.scalar_row) as conn:
        await conn.execute("CREATE TABLE notes (n INT)")
        async with conn.transaction():
            await conn.executemany("INSERT INTO notes VALUES (%s)", [(None,), (1,)])
            with suppress(TimeoutError):
                async with asyncio.timeout(None) as timeout, conn.transaction():
                    await insert(conn, 2)
                    timeout.reschedule(0)
                    await asyncio.Event().wait()
        await conn.set_read_only(True)
        with pytest.raises(aio.Error, match="read-only"):
            await insert(conn, 3)
        assert [number async for number in await conn.execute("TABLE notes ORDER BY n")] == [1, None]
