"""Indexes stay consistent with their tables, and pushed-down filters match filters evaluated at the gateway."""

from __future__ import annotations

import random
from typing import Any

import pytest

from tests.support.sql.harness import Database, error_of, outcome, rows, run_async
from txndb.encoding.keys import prefix_end, table_prefix
from txndb.ranges.lockitems import EXCLUSIVE
from txndb.sql.ddl.index_data.garbage import collect_garbage, read_retired
from txndb.sql.executor.table import TableCodec
from txndb.sql.executor.writes.writer import read_index_values
from txndb.sql.session.session import Session
from txndb.txn.api import Lock
from txndb.txn.coordinator import Transaction

pytestmark = pytest.mark.slow

STATEMENTS = (
    "INSERT INTO t VALUES ({a}, {b}, '{c}') ON CONFLICT DO NOTHING",
    "INSERT INTO t VALUES ({a}, {b}, '{c}'), ({b}, {a}, NULL)",
    "INSERT INTO t VALUES ({a}, {b}, '{c}') ON CONFLICT (a) DO UPDATE SET b = excluded.b, c = t.c || 'x'",
    "UPDATE t SET b = {b} WHERE a = {a}",
    "UPDATE t SET a = {b} WHERE a = {a}",
    "UPDATE t SET c = NULL WHERE b > {b}",
    "UPDATE t SET a = a + 1 WHERE b < {b}",
    "DELETE FROM t WHERE a = {a}",
    "DELETE FROM t WHERE b = {b}",
    "DELETE FROM t WHERE c = '{c}'",
)


async def _entries(db: Database, *spans: tuple[bytes, bytes]) -> dict[bytes, bytes]:
    found: dict[bytes, bytes] = {}
    for span in spans:
        async for batch in db.kv.snapshot().scan(*span):
            found.update(batch)
    return found


async def _check_indexes(db: Database) -> int:
    """Assert that every index has exactly the entries for the table's rows, and return the row count."""
    catalog = await db.catalog()
    table = catalog.tables(100)[0]
    codec = TableCodec(table)
    primary = await _entries(db, *codec.primary.spans)
    stored = [codec.decode(v) for v in primary.values()]
    assert list(primary) == [codec.key_of(r) for r in stored]
    if codec.index_values:
        txn = db.kv.begin()
        stored = await read_index_values(codec, txn, stored, Lock.SHARED)
        await txn.rollback()
    for values in codec.index_values:
        wanted = dict(pair for row in stored for pair in values.keys(row).items())
        assert await _entries(db, *values.spans) == wanted
    for index in codec.secondary:
        wanted = dict(codec.entry(index, r) for r in stored if index.holds(r))
        assert await _entries(db, *index.spans) == wanted
    return len(stored)


MORE_INDEXES = (
    "CREATE UNIQUE INDEX ON t (c) WHERE b > 6",
    "CREATE INDEX ON t (a) WHERE c IS NOT NULL",
    "CREATE INDEX ON t ((a + b), c DESC)",
    "CREATE INDEX ON t (b) INCLUDE (c)",
    "CREATE UNIQUE INDEX ON t ((a * 100 + b)) NULLS NOT DISTINCT",
    "ALTER TABLE t ADD UNIQUE (b, c, a) DEFERRABLE",
    "ALTER TABLE t ADD COLUMN g int GENERATED ALWAYS AS (a + b) STORED UNIQUE",
)
LATER_CHANGES = (
    "CREATE INDEX ON t ((a + b)) WHERE b < 9",
    "CREATE INDEX CONCURRENTLY ON t (upper(c), b) WHERE a > 3",
    "ALTER TABLE t ADD COLUMN later int DEFAULT 7",
    "ALTER TABLE t ALTER c TYPE varchar(9) USING c || ''",
    "REINDEX TABLE t",
)


@pytest.mark.parametrize("seed", range(16))
def test_indexes_stay_consistent_under_random_writes_and_ddl(seed: int) -> None:
    async def run() -> None:
        db = Database()
        session = await db.session()
        await session.execute("CREATE TABLE t (a int PRIMARY KEY, b int, c text, UNIQUE (b, c))")
        await session.execute("CREATE INDEX t_c ON t (c DESC, a)")
        draw = random.Random(seed)
        for sql in draw.sample(MORE_INDEXES, seed % 4):
            await session.execute(sql)
        for step in range(120):
            if step == 60:
                for sql in draw.sample(LATER_CHANGES, 3):
                    await session.execute(sql)
            text = draw.choice(STATEMENTS).format(
                a=draw.randrange(12), b=draw.randrange(12), c=draw.choice("pqr")
            )
            result = await outcome(session, text)
            assert result.error in ("", "23505", "21000", "55000"), (text, result)
        assert await _check_indexes(db) > 0
        await _compare_paths(session, draw)

    run_async(run())


async def _compare_paths(session: Session, draw: random.Random) -> None:
    """Assert that index scans and full scans return the same rows. Writing `b + 0` prevents the use of an index."""
    for _ in range(30):
        a, b, c = draw.randrange(12), draw.randrange(12), draw.choice("pqr")
        for fast, slow in (
            (f"b = {b}", f"b + 0 = {b}"),
            (f"c = '{c}' AND a > {a}", f"c || '' = '{c}' AND a + 0 > {a}"),
            (f"a + b < {a}", f"a + b + 0 < {a}"),
            (f"a + b = {a} AND b < 9", f"a + b + 0 = {a} AND b + 0 < 9"),
            (f"c > '{c}'", f"c || '' > '{c}'"),
            (f"c <= '{c}'", f"c || '' <= '{c}'"),
            (f"b IN ({a}, {b}) AND c IS NULL", f"b + 0 IN ({a}, {b}) AND c || '' IS NULL"),
            (f"a BETWEEN {a} AND {b}", f"a + 0 BETWEEN {a} AND {b}"),
        ):
            query = "SELECT a, b, c FROM t WHERE {} ORDER BY a"
            assert await rows(session, query.format(fast)) == await rows(session, query.format(slow))


EQUAL_BUT_DIFFERENT = (
    "UPDATE e SET x = 1.000, f = '-0', c = 2.00 WHERE id = 1",
    "UPDATE e SET x = v.x, f = v.f FROM (VALUES (1, 1.0000, '-0'::float8)) v (id, x, f) WHERE v.id = e.id",
    "UPDATE e SET id = 1.00 WHERE id = 1",
    "UPDATE e SET id = 1.00, x = NULL, u = NULL WHERE id = 1",
    "UPDATE e SET u = 5.0 WHERE id = 1",
    "INSERT INTO e VALUES (1.00, 0, 0) ON CONFLICT (id) DO UPDATE SET x = 1.00, f = '-0', id = excluded.id",
    "INSERT INTO e VALUES (2.0, 0, 0, 5.00) ON CONFLICT (u) DO UPDATE SET u = excluded.u",
)


@pytest.mark.parametrize("change", EQUAL_BUT_DIFFERENT)
def test_update_to_an_equal_value_that_prints_differently_rewrites_index_entries(change: str) -> None:
    """Although 1.0 = 1.000 and 0 = -0, every index must return the value as it was last written."""

    async def run() -> None:
        db = Database()
        session = await db.session()
        await session.execute(
            "CREATE TABLE e (id numeric PRIMARY KEY, x numeric, f float8, u numeric UNIQUE, c numeric, y int)",
        )
        for column in "xfcy":
            await session.execute(f"CREATE INDEX e_{column} ON e ({column})")
        await session.execute("INSERT INTO e VALUES (1, 1.0, 0, 5, 2.0, 7), (3, 1.0, 0, 6, 2, 7)")
        assert (await session.execute(change)).tag in ("UPDATE 1", "INSERT 0 1")
        assert await _check_indexes(db) == 2

    run_async(run())


def test_equal_values_that_print_differently_are_duplicate_keys() -> None:
    async def run() -> None:
        db = Database()
        session = await db.session()
        await session.execute("CREATE TABLE k (id numeric PRIMARY KEY, u float8 UNIQUE)")
        await session.execute("INSERT INTO k VALUES (1, 0), (2, 5)")
        assert (await session.execute("UPDATE k SET id = id * 1.00, u = -u WHERE id = 1")).tag == "UPDATE 1"
        for taken in ("u = '-0'", "id = 1.000"):
            assert (await outcome(session, f"UPDATE k SET {taken} WHERE id = 2")).error == "23505"
        assert await _check_indexes(db) == 2

    run_async(run())


def test_backfilled_indexes_match_the_table() -> None:
    async def run() -> int:
        db = Database()
        session = await db.session()
        await session.execute("CREATE TABLE t (a int, b int, c text)")
        await session.execute("INSERT INTO t SELECT g, g % 7, 'v' || g % 11 FROM generate_series(1, 5000) g")
        await session.execute("CREATE INDEX t_b ON t (b, c)")
        await session.execute("ALTER TABLE t ADD PRIMARY KEY (a)")
        return await _check_indexes(db)

    assert run_async(run()) == 5000


def test_index_entries_of_a_failed_backfill_are_garbage_collected() -> None:
    async def run() -> tuple[str, int, int]:
        db = Database()
        session = await db.session()
        await session.execute("CREATE TABLE t (a int PRIMARY KEY, b int)")
        await session.execute("INSERT INTO t SELECT g, g % 4500 FROM generate_series(1, 5000) g")
        failed = (await outcome(session, "CREATE UNIQUE INDEX t_b ON t (b)")).error
        table = (await db.catalog()).tables(100)[0]
        span = (table_prefix(table.id), prefix_end(table_prefix(table.id)))
        before = len(await _entries(db, span))
        await collect_garbage(db.kv)
        (retired,) = await read_retired(db.kv, db.kv.snapshot().fix() + 1)
        return failed, before, before - len(await _entries(db, (retired.start, retired.end)))

    failed, before, after = run_async(run())
    assert failed == "23505"
    assert before > after == 5000


@pytest.mark.quick
def test_rows_of_dropped_and_truncated_tables_are_garbage_collected() -> None:
    async def run() -> int:
        db = Database()
        session = await db.session()
        await session.execute("CREATE TABLE t (a int PRIMARY KEY, b int UNIQUE)")
        await session.execute("INSERT INTO t SELECT g, g FROM generate_series(1, 300) g")
        await session.execute("TRUNCATE t")
        await session.execute("INSERT INTO t VALUES (1, 1)")
        table = (await db.catalog()).tables(100)[0]
        await session.execute("DROP TABLE t")
        await session.execute("VACUUM")
        return len(await _entries(db, (table_prefix(table.id), prefix_end(table_prefix(table.id)))))

    assert run_async(run()) == 0


CONDITIONS = (
    "i > 3 AND t LIKE 'a%'",
    "i IS NULL OR n > 1.5",
    "NOT (i > 3)",
    "i IN (1, 2, NULL)",
    "i NOT IN (1, 2)",
    "n = 2",
    "f < 2.5 AND f > -1",
    "t || 'x' = 'abx'",
    "(i > 2) IS NOT TRUE",
    "d >= '2024-01-03'",
    "b IS FALSE",
    "i + 1 = 4 OR i - 1 = 4",
    "n::int = 2",
)


@pytest.mark.parametrize("condition", CONDITIONS)
def test_pushed_down_filter_matches_the_same_filter_at_the_gateway(condition: str) -> None:
    """A WHERE condition selects the same rows when the leaseholder evaluates it as when the gateway does.

    To keep the condition on the gateway, the second query reads the table through a subquery that calls random().
    """

    async def run() -> tuple[list[Any], list[Any], bool]:
        session = await Database().session()
        await session.execute(
            "CREATE TABLE x (k int PRIMARY KEY, i int, t text, n numeric, f float8, d date, b bool)"
        )
        await session.execute(
            "INSERT INTO x SELECT g, nullif(g % 7, 5), chr(96 + g % 3) || chr(97 + g % 2), g / 4.0, g / 3.0 - 2, "
            "date '2024-01-01' + g, g % 3 = 0 FROM generate_series(1, 40) g"
        )
        pushed_down = await rows(session, f"SELECT k FROM x WHERE {condition} ORDER BY k")
        at_gateway = await rows(
            session,
            f"SELECT k FROM (SELECT *, random() AS r FROM x) y WHERE ({condition}) AND r < 2 ORDER BY k",
        )
        limited = await rows(session, f"SELECT k FROM x WHERE {condition} ORDER BY k LIMIT 3")
        return pushed_down, at_gateway, limited == pushed_down[:3]

    pushed_down, at_gateway, limited = run_async(run())
    assert pushed_down == at_gateway
    assert pushed_down
    assert limited


@pytest.mark.quick
def test_error_in_a_filter_fails_the_statement_with_its_sqlstate() -> None:
    async def run() -> str:
        session = await Database().session()
        await session.execute("CREATE TABLE x (k int PRIMARY KEY, i int)")
        await session.execute("INSERT INTO x VALUES (1, 0)")
        return (await outcome(session, "SELECT k FROM x WHERE 10 / i > 1")).error

    assert run_async(run()) == "22012"


def _count_exclusive_locks(db: Database, txn: Transaction) -> int:
    """Return the number of keys that the leaseholder has locked exclusively for a transaction."""
    _, replica = db.kv.store.leaders()  # The first range holds the system data.
    entry = replica.leaseholder.locks.entries[txn.attempt_id]
    return sum(mode == EXCLUSIVE for mode in entry.points.values())


def test_writes_take_exclusive_locks_before_commit() -> None:
    """INSERT locks the unique keys that it checks, and an UPDATE by key locks its row (rule K2)."""

    async def run() -> list[int]:
        db = Database()
        session = await db.session()
        await session.execute("CREATE TABLE t (a int PRIMARY KEY, b int UNIQUE, c int)")
        counts = []
        await session.execute("BEGIN")
        assert session.transactions.current is not None
        txn: Any = session.transactions.current.txn
        await session.execute("INSERT INTO t VALUES (1, 1, 1), (2, 2, 2)")
        counts.append(_count_exclusive_locks(db, txn))
        await session.execute("COMMIT")
        await session.execute("BEGIN")
        assert session.transactions.current is not None
        txn = session.transactions.current.txn
        await session.execute("UPDATE t SET c = 5 WHERE a = 1")
        counts.append(_count_exclusive_locks(db, txn))
        await session.execute("SELECT * FROM t WHERE a = 2 FOR UPDATE")
        counts.append(_count_exclusive_locks(db, txn))
        await session.execute("ROLLBACK")
        return counts

    assert run_async(run()) == [4, 1, 3]  # FOR UPDATE also takes the existence lock of the row.


def test_expression_index_needs_no_table_rewrite_and_survives_a_change_of_its_function() -> None:
    async def run() -> None:
        db = Database()
        session = await db.session()
        function = "CREATE OR REPLACE FUNCTION f(x int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT {}'"
        await session.execute("CREATE TABLE t (a int PRIMARY KEY, b int)")
        await session.execute(function.format("x"))
        await session.execute("INSERT INTO t SELECT g, g FROM generate_series(1, 600) g")
        primary = TableCodec((await db.catalog()).tables(100)[0]).primary
        rows = await _entries(db, *primary.spans)
        await session.execute("CREATE UNIQUE INDEX ON t (f(b)) WHERE f(a) > 5")
        await session.execute("REINDEX TABLE t")
        assert (await db.catalog()).tables(100)[0].primary.id == primary.id
        assert await _entries(db, *primary.spans) == rows
        await session.execute(function.format("x + 10000"))
        await session.execute("UPDATE t SET b = -b WHERE a % 3 = 0")
        await session.execute("DELETE FROM t WHERE a % 3 = 1")
        assert await _check_indexes(db) == 400

    run_async(run())


@pytest.mark.quick
def test_constraint_errors_and_show_tables_report_the_schema_name() -> None:
    async def run() -> None:
        session = await Database().session()
        await session.execute("CREATE SCHEMA s")
        await session.execute("CREATE TABLE s.t (a int PRIMARY KEY CHECK (a > 0), b int REFERENCES s.t)")
        for values in ("(NULL)", "(0)", "(1), (1)", "(1, 2)"):
            error = await error_of(session, f"INSERT INTO s.t VALUES {values}")
            assert (error.schema, error.table) == ("s", "t")
        assert await rows(session, "SHOW TABLES") == [("s", "t", "table")]

    run_async(run())
