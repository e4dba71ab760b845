"""With `txndb.compatibility = postgres18`, REPEATABLE READ is snapshot isolation (rule I1)."""

from __future__ import annotations

import itertools

import psycopg
import pytest

from tests.support.postgres.reference import empty_database
from tests.support.sql.harness import Database, outcome, rows, run_async
from txndb.exceptions import RetryError
from txndb.sql.ddl.index_data import backfill

BEGIN = "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1"
SCHEMA = """CREATE TABLE parent (k int PRIMARY KEY, u int UNIQUE, v int);
    CREATE TABLE child (k int PRIMARY KEY, parent int REFERENCES parent ON DELETE CASCADE ON UPDATE CASCADE);
    CREATE TABLE guard (k int PRIMARY KEY, u int REFERENCES parent (u));
    CREATE TABLE booking (during int4range, EXCLUDE USING gist (during WITH &&))"""
ROWS = """DELETE FROM guard; DELETE FROM parent; DELETE FROM booking;
    INSERT INTO parent VALUES (1, 1, 0), (2, 2, 0); INSERT INTO child VALUES (1, 1)"""
CHANGES = (
    "UPDATE parent SET v = 1 WHERE k = 1",
    "UPDATE parent SET v = v WHERE k = 1",
    "UPDATE parent SET v = 1 WHERE k = 2",
    "UPDATE parent SET u = 3 WHERE k = 1",
    "DELETE FROM parent WHERE k = 1",
    "DELETE FROM parent WHERE k = 1; INSERT INTO parent VALUES (1, 1, 5)",
    "INSERT INTO parent VALUES (3, 3, 0)",
    "INSERT INTO child VALUES (2, 1)",
    "UPDATE child SET parent = 2",
    "INSERT INTO guard VALUES (1, 1)",
    "INSERT INTO booking VALUES ('[1,5)')",
)
STATEMENTS = (
    "SELECT k, u, v FROM parent ORDER BY k",
    "SELECT v FROM parent WHERE k = 1",
    "SELECT k FROM parent WHERE u = 3",
    "UPDATE parent SET v = v + 10 WHERE k = 1 RETURNING v",
    "UPDATE parent SET v = 7 WHERE k = 1 AND v = 1 RETURNING v",
    "UPDATE parent SET v = v + 10 WHERE u = 1 RETURNING v",
    "UPDATE parent SET v = 7 WHERE k = 3 RETURNING v",
    "UPDATE parent SET k = 4 WHERE k = 1 RETURNING k",
    "UPDATE parent SET u = 3 WHERE k = 2 RETURNING k",
    "UPDATE parent SET u = 1 WHERE k = 2 RETURNING k",
    "DELETE FROM parent WHERE k = 1 RETURNING k",
    "SELECT v FROM parent WHERE k = 1 FOR UPDATE",
    "SELECT v FROM parent WHERE k = 1 FOR SHARE NOWAIT",
    "SELECT v FROM parent WHERE k = 1 FOR KEY SHARE",
    "SELECT v FROM parent WHERE k = 1 FOR KEY SHARE SKIP LOCKED",
    "SELECT k FROM parent ORDER BY k LIMIT 1 FOR UPDATE SKIP LOCKED",
    "INSERT INTO parent VALUES (3, 4, 0) RETURNING k",
    "INSERT INTO parent VALUES (1, 4, 0) RETURNING k",
    "INSERT INTO parent VALUES (1, 4, 0) ON CONFLICT DO NOTHING RETURNING k",
    "INSERT INTO parent VALUES (4, 1, 0) ON CONFLICT DO NOTHING RETURNING k",
    "INSERT INTO parent VALUES (3, 4, 0) ON CONFLICT (k) DO UPDATE SET v = 9 RETURNING v",
    "INSERT INTO parent VALUES (4, 1, 0) ON CONFLICT (u) DO UPDATE SET v = 9 RETURNING k",
    "INSERT INTO child VALUES (5, 1) RETURNING k",
    "INSERT INTO child VALUES (5, 3) RETURNING k",
    "INSERT INTO guard VALUES (5, 1) RETURNING k",
    "INSERT INTO booking VALUES ('[2,3)') RETURNING 1",
    "INSERT INTO booking VALUES ('[2,3)') ON CONFLICT DO NOTHING RETURNING 1",
)
_FREED_KEYS = {
    *itertools.product(
        ["UPDATE parent SET u = 3 WHERE k = 1", "DELETE FROM parent WHERE k = 1"],
        [sql for sql in STATEMENTS if "SET u = 1" in sql or "VALUES (4, 1" in sql],
    ),
    *(("DELETE FROM parent WHERE k = 1", sql) for sql in STATEMENTS if "VALUES (1, 4" in sql),
}
"""PostgreSQL lets a transaction take a key that its snapshot still shows on another row, and then shows both rows."""
DIFFERENCES = dict.fromkeys(_FREED_KEYS, "40001") | {
    # In txndb, a foreign key does not care about the parent's other unique keys.
    ("UPDATE parent SET u = 3 WHERE k = 1", "INSERT INTO child VALUES (5, 1) RETURNING k"): [["5"]]
}


async def open_sessions(setup=SCHEMA):
    """Return a session with the setting, and another one without it."""
    database = Database()
    other = await database.session()
    assert not (await outcome(other, setup)).error
    return await database.kv.new_session("root", "defaultdb", {"txndb.compatibility": "postgres18"}), other


async def answer(session, sql):
    """Return the SQLSTATE, or else the rows as text."""
    result = await outcome(session, sql)
    return result.error or result.rows


def ask_postgres(url, change):
    answers = []
    with (
        empty_database(url) as database,
        psycopg.connect(database, autocommit=True) as own,
        psycopg.connect(database, autocommit=True) as other,
    ):
        other.execute(SCHEMA)
        for sql in STATEMENTS:
            other.execute(ROWS)
            own.execute(BEGIN)
            for statement in change.split("; "):
                other.execute(statement)
            try:
                answers.append([list(map(str, row)) for row in own.execute(sql)])
            except psycopg.Error as error:
                answers.append(error.sqlstate)
            own.execute("ROLLBACK")
    return answers


@pytest.mark.slow
@pytest.mark.parametrize("number", range(len(CHANGES)))
def test_statement_after_a_concurrent_change_behaves_as_in_postgres(number, postgres_records, postgres_mode):
    change = CHANGES[number]
    expected = postgres_records.answers(
        f"snapshot_isolation/{number}",
        STATEMENTS,
        lambda url: ask_postgres(url, change),
        setup=(SCHEMA, ROWS, change),
    )
    if not postgres_mode.runs_txndb:
        return

    async def scenario():
        own, other = await open_sessions()
        answers = {}
        for sql in STATEMENTS:
            await outcome(other, ROWS)
            await outcome(own, BEGIN)
            for statement in change.split("; "):
                await rows(other, statement)
            answers[sql] = await answer(own, sql)
            await outcome(own, "ROLLBACK")
        return answers

    assert run_async(scenario()) == {
        sql: DIFFERENCES.get((change, sql), recorded)
        for sql, recorded in zip(STATEMENTS, expected, strict=True)
    }


NUMBERS = "CREATE TABLE t (k int PRIMARY KEY, v int); INSERT INTO t SELECT n, n FROM generate_series(1, 20) n"


def play(*steps, setup=NUMBERS):
    """Run steps of the form (session, SQL, expected answer). The session "a" has the setting, and "b" has not.

    A step without an expected answer must succeed. A single value stands for a result with one row.
    """

    async def scenario():
        sessions = dict(zip("ab", await open_sessions(setup), strict=True))
        for name, sql, *expected in steps:
            actual = await answer(sessions[name], sql)
            if not expected:
                assert not isinstance(actual, str), (sql, actual)
            else:
                assert actual == (expected[0] if isinstance(expected[0], str) else [[str(expected[0])]]), sql

    run_async(scenario())


def test_write_skew_is_possible_and_reads_block_no_writer():
    play(
        ("a", BEGIN),
        ("a", "SELECT sum(v) FROM t", 210),
        ("b", "SET lock_timeout = '10ms'; UPDATE t SET v = 0 WHERE k = 1; INSERT INTO t VALUES (21, 21)"),
        ("a", "UPDATE t SET v = 0 WHERE k = 2"),
        ("a", "SELECT sum(v) FROM t", 208),
        ("a", "COMMIT"),
        ("a", "SELECT sum(v) FROM t", 228),
    )


def test_repeatable_read_stays_serializable_without_the_setting():
    play(
        ("b", f"SET txndb.reader_yield_after = 0; {BEGIN}; SELECT * FROM t"),
        ("a", "SET lock_timeout = '10ms'; UPDATE t SET v = 0", "55P03"),
    )


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["", "READ ONLY"])
def test_first_query_takes_the_snapshot_and_neither_begin_nor_lock_table_does(mode):
    play(
        ("a", f"BEGIN ISOLATION LEVEL REPEATABLE READ {mode}; LOCK t IN ACCESS SHARE MODE"),
        ("b", "DELETE FROM t WHERE k = 1"),
        ("a", "SELECT 1"),
        ("b", "DELETE FROM t WHERE k = 2"),
        ("a", "SELECT count(*) FROM t", 19),
    )


def test_volatile_functions_and_cursors_read_the_snapshot():
    play(
        (
            "b",
            "CREATE FUNCTION f() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT v FROM t WHERE k = 1); END'",
        ),
        ("a", BEGIN),
        ("b", "UPDATE t SET v = 0"),
        ("a", "SELECT f()", 1),
        ("a", "DECLARE c CURSOR FOR SELECT sum(v) FROM t; FETCH c", 210),
    )


def test_savepoint_and_exception_handler_recover_from_a_concurrent_update():
    play(
        ("a", BEGIN),
        ("b", "UPDATE t SET v = 0 WHERE k = 1"),
        ("a", "SAVEPOINT s; DELETE FROM t WHERE k = 1", "40001"),
        ("a", "ROLLBACK TO s"),
        (
            "a",
            "DO 'BEGIN DELETE FROM t; EXCEPTION WHEN serialization_failure THEN DELETE FROM t WHERE k = 2; END'",
        ),
        ("a", "COMMIT"),
        ("a", "SELECT count(*) FROM t", 19),
    )


def test_lock_that_is_already_held_does_not_exempt_a_key_from_the_check():
    play(
        ("a", BEGIN),
        ("b", "DELETE FROM t WHERE k = 1"),
        ("a", "LOCK t"),
        ("a", "INSERT INTO t VALUES (1, 0)", "40001"),
    )


def test_deletion_of_another_key_is_no_conflict():
    play(
        ("a", BEGIN),
        ("b", "DELETE FROM t WHERE k = 1"),
        ("a", "INSERT INTO t VALUES (21, 0)"),
        ("a", "UPDATE t SET v = 0 WHERE k = 2"),
        ("a", "INSERT INTO t VALUES (22, 0)"),
        ("a", "COMMIT"),
        setup=f"{NUMBERS}; CREATE UNIQUE INDEX ON t ((k + 1))",
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    ("ddl", "query"),
    [
        ("TRUNCATE t", "SELECT count(*) FROM t"),
        ("ALTER TABLE t ALTER v TYPE text", "SELECT v FROM t WHERE k = 1"),
        ("ALTER TABLE t ALTER v TYPE text", "DELETE FROM t WHERE k = 1"),
        ("REFRESH MATERIALIZED VIEW m", "TABLE m"),
        ("CREATE TABLE n AS TABLE t", "TABLE n"),
    ],
)
def test_table_that_is_newer_than_the_snapshot_never_looks_empty(ddl, query):
    play(
        ("a", BEGIN),
        ("b", ddl),
        ("a", query, "40001"),
        ("a", f"ROLLBACK; {BEGIN}; {query}"),
        setup=f"{NUMBERS}; CREATE MATERIALIZED VIEW m AS SELECT k FROM t",
    )


def test_other_ddl_after_the_snapshot_leaves_it_readable():
    play(
        ("a", BEGIN),
        ("b", "ALTER TABLE t ADD w int DEFAULT 1; CREATE INDEX ON t (v); DELETE FROM t"),
        ("a", "SELECT sum(w) FROM t WHERE k > 0", 20),
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    ("ddl", "query"),
    [
        ("CREATE TABLE n AS TABLE t", "SELECT count(*) FROM n"),
        ("ALTER TABLE t ALTER v TYPE text", "SELECT count(*) FROM t"),
        ("CREATE INDEX ON t (v)", "SET enable_seqscan = off; SELECT count(v) FROM t WHERE v > 0"),
    ],
)
def test_transaction_sees_what_it_has_written_without_locks(ddl, query, monkeypatch):
    monkeypatch.setattr(backfill, "BUFFERED_ROWS_MAX", 4)
    play(("a", BEGIN), ("a", ddl), ("a", query, 20), ("a", "COMMIT"), ("b", query, 20))


def test_index_that_the_transaction_builds_from_newer_rows_is_complete_but_hidden():
    query = "SET enable_seqscan = off; SELECT count(v) FROM t WHERE v > 0"
    play(
        ("a", BEGIN),
        ("b", "INSERT INTO t VALUES (21, 21)"),
        ("a", "CREATE INDEX ON t (v); SAVEPOINT s"),
        ("a", query, "40001"),
        ("a", "ROLLBACK TO s; COMMIT"),
        ("a", query, 21),
    )


def test_index_on_a_materialized_view_that_is_newer_than_the_snapshot_is_hidden():
    query = "SET enable_seqscan = off; SELECT count(v) FROM m WHERE v > 0"
    play(
        ("a", BEGIN),
        ("b", "INSERT INTO t VALUES (21, 21); REFRESH MATERIALIZED VIEW m"),
        ("a", "CREATE INDEX ON m (v); SAVEPOINT s"),
        ("a", query, "40001"),
        ("a", f"ROLLBACK TO s; REFRESH MATERIALIZED VIEW m; {query}", 20),
        setup=f"{NUMBERS}; CREATE MATERIALIZED VIEW m AS TABLE t",
    )


def test_upsert_does_not_reach_a_newer_row_that_the_transaction_has_rewritten():
    play(
        ("a", BEGIN),
        ("b", "UPDATE t SET v = 0 WHERE k = 1"),
        ("a", "ALTER TABLE t ALTER v TYPE text"),
        ("a", "INSERT INTO t VALUES (1) ON CONFLICT (k) DO UPDATE SET v = t.v || '!'", "40001"),
    )


@pytest.mark.slow
@pytest.mark.parametrize("change", ["DELETE FROM t WHERE k = 20", "INSERT INTO t VALUES (21, 0)"])
def test_migration_fails_instead_of_missing_a_write(change):
    play(
        ("a", BEGIN),
        ("b", change),
        ("a", "ALTER TABLE t ADD w int"),
        ("a", "SELECT k FROM t ORDER BY k LIMIT 1", 1),
        ("a", "SELECT v FROM t WHERE k = 2", 2),
        ("b", "SET lock_timeout = '10ms'; UPDATE t SET v = 0 WHERE k = 2", "55P03"),
        ("a", "UPDATE t SET w = v", "40001"),
    )


@pytest.mark.slow
@pytest.mark.parametrize(("period", "expected"), [("[1,3)", "40001"), ("[5,7)", "23503")])
def test_temporal_foreign_key_needs_its_period_both_in_the_snapshot_and_now(period, expected):
    play(
        ("a", BEGIN),
        ("b", "UPDATE rooms SET during = '[4,9)'"),
        ("a", f"INSERT INTO stays VALUES ('[1,2)', '{period}')", expected),
        setup="""CREATE TABLE rooms (id int4range, during int4range, PRIMARY KEY (id, during WITHOUT OVERLAPS));
            CREATE TABLE stays (id int4range, during int4range, FOREIGN KEY (id, PERIOD during) REFERENCES rooms);
            INSERT INTO rooms VALUES ('[1,2)', '[1,5)')""",
    )


def test_reference_table_is_read_as_of_the_snapshot():
    play(
        ("b", "ALTER TABLE t SET TABLESPACE txndb_reference"),
        ("a", BEGIN),
        ("b", "UPDATE t SET v = 0"),
        ("b", "SELECT v FROM t WHERE k = 1", 0),
        ("a", "SELECT v FROM t WHERE k = 1", 1),
        ("a", "SELECT v FROM t WHERE k = 1", 1),
        ("a", "SELECT sum(v) FROM t", 210),
    )


def test_exported_snapshot_is_that_of_the_transaction():
    async def scenario():
        own, other = await open_sessions(setup=NUMBERS)
        await outcome(own, BEGIN)
        await rows(other, "DELETE FROM t")
        ((identifier,),) = await rows(own, "SELECT pg_export_snapshot()")
        await outcome(other, f"BEGIN; SET TRANSACTION SNAPSHOT '{identifier}'")
        assert await rows(other, "SELECT count(*) FROM t") == [(20,)]

    run_async(scenario())


def test_insert_fails_once_a_deletion_after_the_snapshot_may_have_been_collected():
    async def scenario():
        own, _ = await open_sessions(setup=NUMBERS)
        await outcome(own, f"{BEGIN} FROM t")
        kv = own.services.kv
        for slot in kv.store.slots.values():
            slot.replica.state.gc_threshold = kv.clock.now()
        with pytest.raises(RetryError, match="concurrent update"):
            await rows(own, "INSERT INTO t VALUES (21, 0)")

    run_async(scenario())
