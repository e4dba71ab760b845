"""The function `txndb_partitions` and the system column `txndb_key` on one node (rule U7)."""

from __future__ import annotations

import re
from collections import Counter

import pytest

from tests.support.sql.harness import Database, error_of, outcome, rows, run_async
from txndb.sql.backup.protected_timestamps import read_protected_timestamps

SERIES = "FROM generate_series(1, 60) i"
INTEGERS = f"INSERT INTO t SELECT i, i {SERIES}"
GROUP = "CREATE TABLESPACE g WITH (bucket_count = 4)"
PLAIN = f"CREATE TABLE t (k int PRIMARY KEY, v int); {INTEGERS}; ALTER TABLE t SPLIT AT VALUES (20), (40)"
SHARDED = f"CREATE TABLE t (k int PRIMARY KEY WITH (bucket_count = 4), v int); {INTEGERS}"
COLOCATED = f"{GROUP}; CREATE TABLE t (k int PRIMARY KEY, v int) TABLESPACE g; {INTEGERS}"
CHILDREN = (
    "CREATE TABLE t1 PARTITION OF t FOR VALUES FROM (0) TO (30); CREATE TABLE t2 PARTITION OF t DEFAULT"
)


def keyed_by(type_: str, value: str) -> str:
    """Return the statements for a table whose key is computed from `i`, and which is split at two of its keys."""
    cuts = ", ".join("(" + re.sub(r"\bi\b", str(i), value) + ")" for i in (20, 40))
    return (
        f"CREATE TABLE t (k {type_} PRIMARY KEY, v int); INSERT INTO t SELECT {value}, i {SERIES}; "
        f"ALTER TABLE t SPLIT AT VALUES {cuts}"
    )


TABLES = {
    "integer": (PLAIN, 3),
    "covering index": (f"{PLAIN}; CREATE INDEX ON t (v DESC); ANALYZE t", 3),
    "composite": (
        "CREATE TABLE t (a int, b text, v int, PRIMARY KEY (a, b)); "
        f"INSERT INTO t SELECT i / 40, 'b' || i, i {SERIES}; ALTER TABLE t SPLIT AT VALUES (0, 'b3'), (0, 'b2'), (1)",
        4,
    ),
    "collated": (keyed_by('text COLLATE "sv-x-icu"', "CASE i % 2 WHEN 0 THEN 'ä' ELSE 'Z' END || i"), 3),
    "padded": (keyed_by("char(5)", "i::text"), 3),
    "float": (keyed_by("float8", "i / 7.0::float8"), 3),
    "numeric": (keyed_by("numeric", "i / 7.0"), 3),
    "timestamp": (keyed_by("timestamptz", "timestamptz '2020-01-02 00:00Z' + i * interval '1 day'"), 3),
    "interval": (keyed_by("interval", "i * interval '-1 day 1 hour'"), 3),
    "array": (keyed_by("int[]", "ARRAY[i, 1]"), 3),
    "row": ("CREATE TYPE pair AS (a int, b text); " + keyed_by("pair", "ROW(i, 'x')::pair"), 3),
    "hash-sharded": (f"{SHARDED}; ALTER TABLE t SPLIT AT VALUES (30)", 8),
    "co-located": (COLOCATED, 4),
    "co-located by text": (
        f"{GROUP}; CREATE TABLE t (k text, v int, PRIMARY KEY (k, v)) TABLESPACE g; "
        f"INSERT INTO t SELECT 'k' || i % 20, i {SERIES}; ALTER TABLE t SPLIT AT VALUES ('k1', 21)",
        5,
    ),
    "row id": (f"CREATE TABLE t (k int, v int); {INTEGERS}; ALTER TABLE t SPLIT AT VALUES (20), (40)", 3),
    "partitioned": (
        f"CREATE TABLE t (k int PRIMARY KEY, v int) PARTITION BY RANGE (k); {CHILDREN}; {INTEGERS}; "
        "ALTER TABLE t1 SPLIT AT VALUES (10); ALTER TABLE t2 SPLIT AT VALUES (50)",
        3,
    ),
    "partitioned with row ids": (
        f"CREATE TABLE t (k int, v int) PARTITION BY RANGE (k); {CHILDREN}; {INTEGERS}; "
        "ALTER TABLE t2 SPLIT AT VALUES (45)",
        2,
    ),
    "inherited": (
        f"{PLAIN}; CREATE TABLE c (w int, PRIMARY KEY (v)) INHERITS (t); INSERT INTO c SELECT 1, i, i {SERIES}; "
        "ALTER TABLE c SPLIT AT VALUES (30)",
        4,
    ),
    "reference": (f"{PLAIN}; ALTER TABLE t SET TABLESPACE txndb_reference", 3),
    "materialized view": (
        f"CREATE MATERIALIZED VIEW t AS SELECT i AS v {SERIES}; ALTER TABLE t SPLIT AT VALUES (30)",
        2,
    ),
    "column of the same name": (PLAIN.replace("(k int", "(txndb_key int"), 3),
}
OTHER_SETTINGS = (
    "SET DateStyle = 'SQL, DMY'; SET TimeZone = 'Asia/Tokyo'; SET IntervalStyle = iso_8601; "
    "SET extra_float_digits = -3; SET bytea_output = escape; SET search_path = pg_catalog"
)


async def run(session, script: str) -> None:
    for statement in script.split("; "):
        result = await outcome(session, statement)
        assert not result.error, f"{statement}: {result.message}"


async def prepared(script: str):
    database = Database()
    session = await database.session()
    await run(session, script)
    return database, session


async def partitions(session, tables: str = "'t'"):
    columns = "table_name, condition, as_of, estimated_bytes"
    return await rows(session, f"SELECT {columns} FROM txndb_partitions({tables})")


async def read(session, partition, selected: str = "v", template: str = "{}"):
    name, condition, as_of, _ = partition
    sql = f"SELECT {selected} FROM {name} AS OF SYSTEM TIME {as_of} WHERE {template.format(condition)}"
    return await rows(session, sql)


async def read_all(session, parts, selected: str = "v") -> Counter:
    return Counter([row for partition in parts for row in await read(session, partition, selected)])


async def assert_index_scan(session, partition, selected: str = "v") -> None:
    explained = await rows(session, f"EXPLAIN SELECT {selected} FROM {partition[0]} WHERE {partition[1]}")
    plan = "\n".join(line for (line,) in explained)
    assert re.search(r"Index Cond: .*txndb_key", plan), plan
    assert "Seq Scan" not in plan and not re.search(r"Filter: .*txndb_key", plan), plan


@pytest.mark.slow
@pytest.mark.parametrize("kind", TABLES)
def test_partitions_cover_each_row_once_with_index_scans_under_any_settings(kind: str) -> None:
    async def scenario() -> None:
        script, count = TABLES[kind]
        database, session = await prepared(script)
        expected = Counter(await rows(session, "SELECT v FROM t"))
        parts = await partitions(session)
        assert len(parts) == count
        if kind != "materialized view":
            await run(session, "DELETE FROM t WHERE v % 2 = 0")
        reader = await database.session()
        await run(reader, OTHER_SETTINGS)
        assert await read_all(reader, parts) == expected
        for partition in parts:
            await assert_index_scan(reader, partition)
            scanned = await read(reader, partition)
            assert len(scanned) < expected.total()
            filtered = await read(reader, partition, template="({}) IS TRUE")
            assert sorted(filtered) == sorted(scanned), "the computed keys differ from the stored ones"
            assert await read(reader, partition, "count(*)") == [(len(scanned),)]

    run_async(scenario())


@pytest.mark.slow
@pytest.mark.parametrize("script", [PLAIN, SHARDED, COLOCATED], ids=["plain", "sharded", "co-located"])
def test_condition_combines_with_other_conditions_orders_joins_and_locks(script: str) -> None:
    queries = (
        "SELECT k FROM t WHERE {} AND k > 25 ORDER BY k DESC LIMIT 5",
        "SELECT k FROM t WHERE {} AND k IS NOT NULL ORDER BY k",
        "SELECT k FROM t WHERE {} AND k IN (5, 25, 45) ORDER BY k",
        "SELECT k FROM t WHERE {} AND k = 25",
        "SELECT min(k), max(k) FROM t WHERE {}",
        "SELECT k FROM t WHERE {} ORDER BY k FOR UPDATE",
        "SELECT k FROM generate_series(1, 60, 7) i JOIN t ON k = i WHERE {} ORDER BY k",
        "SELECT (SELECT k FROM t WHERE {} AND k > i ORDER BY k LIMIT 1) FROM generate_series(1, 60, 7) i",
    )

    async def scenario() -> None:
        _, session = await prepared(script)
        for _, condition, _, _ in await partitions(session):
            await run(session, "SET txndb.columnar = on")
            counted = await rows(session, f"SELECT count(*) FROM t WHERE {condition}")
            await run(session, "RESET txndb.columnar")
            assert counted == [(len(await rows(session, f"SELECT k FROM t WHERE {condition}")),)]
            for query in queries:
                expected = await rows(session, query.format(f"({condition}) IS TRUE"))
                assert await rows(session, query.format(condition)) == expected, query

    run_async(scenario())


@pytest.mark.slow
def test_key_column_supports_every_comparison() -> None:
    async def scenario() -> None:
        _, session = await prepared(PLAIN)
        [(key,)] = await rows(session, "SELECT t.txndb_key FROM t WHERE k = 20")
        for operator, count in {"=": 1, "<": 19, "<=": 20, ">": 40, ">=": 41, "<>": 59}.items():
            sql = f"SELECT count(*) FROM t WHERE txndb_key {operator} $1"
            assert await rows(session, sql, key) == [(count,)]
            assert await rows(session, sql, None) == [(0,)]
        assert await rows(session, "SELECT count(*) FROM t WHERE $1 > txndb_key", key) == [(19,)]
        assert await rows(session, r"SELECT count(*) FROM t WHERE txndb_key > '\xffff'") == [(0,)]
        joined = "SELECT b.txndb_key FROM t a LEFT JOIN t b ON b.k = a.k + 100 WHERE a.k = 1"
        assert await rows(session, joined) == [(None,)]

    run_async(scenario())


def test_key_column_hides_no_other_name_and_is_not_stored() -> None:
    async def scenario() -> None:
        _, session = await prepared(f"{PLAIN}; CREATE TABLE u AS SELECT 7 AS txndb_key")
        assert await rows(session, "SELECT txndb_key FROM t, u WHERE k = 1") == [(7,)]
        assert await rows(session, "SELECT (SELECT txndb_key FROM t WHERE k = 1) FROM u") == [(7,)]
        assert (await error_of(session, "SELECT txndb_key FROM t a, t b")).code == "42702"
        assert (await error_of(session, "CREATE VIEW w AS SELECT txndb_key FROM t")).code == "0A000"
        assert (await error_of(session, "CREATE INDEX ON t ((txndb_key || ''))")).code == "42703"

    run_async(scenario())


def test_empty_tables_have_partitions_that_select_nothing() -> None:
    async def scenario() -> None:
        _, session = await prepared(
            'CREATE TABLE "Odd name" (v int); CREATE TABLE p (v int) PARTITION BY LIST (v)'
        )
        parts = await partitions(session, """ARRAY['"Odd name"', 'p']""")
        assert [(name, condition, size) for name, condition, _, size in parts] == [
            ('public."Odd name"', "true", 0),
            ("public.p", "true", 0),
        ]
        assert not await read_all(session, parts)
        assert await partitions(session, "'{}'::regclass[]") == []

    run_async(scenario())


@pytest.mark.slow
def test_several_tables_share_one_timestamp_and_survive_later_ddl() -> None:
    async def scenario() -> None:
        _, session = await prepared(f"{PLAIN}; CREATE TABLE u AS SELECT 0 AS v")
        parts = await partitions(
            session, "tables => ARRAY['t', 'u', 'public.t']::regclass[], hold => '5 min'"
        )
        assert [name for name, *_ in parts] == ["public.t"] * 3 + ["public.u"]
        assert len({as_of for _, _, as_of, _ in parts}) == 1
        await run(session, "ALTER TABLE t ALTER k TYPE text; ALTER TABLE t RENAME TO r; TRUNCATE u")
        assert await read_all(session, parts) == Counter((v,) for v in range(61))

    run_async(scenario())


def test_sizes_add_up_to_the_table_and_leave_out_its_neighbours() -> None:
    async def scenario() -> None:
        _, session = await prepared(
            "CREATE TABLE before AS SELECT repeat('x', 1000) FROM generate_series(1, 300); "
            "CREATE TABLE t (k int PRIMARY KEY, v text); "
            "INSERT INTO t SELECT i, repeat('x', 100) FROM generate_series(1, 1000) i; "
            "ALTER TABLE t SPLIT AT VALUES (11), (311), (911)"
        )
        sizes = [size for *_, size in await partitions(session)]
        [(total,)] = await rows(session, "SELECT pg_total_relation_size('t')")
        assert sizes == pytest.approx([total * share for share in (0.01, 0.3, 0.6, 0.09)], rel=0.2)

    run_async(scenario())


POLICY = "ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON t USING (v % 2 = 0)"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "grant", "count", "has_sizes"),
    [
        (PLAIN, "SELECT", 3, True),
        (PLAIN, "SELECT (k, v)", 3, True),
        (PLAIN, "SELECT (v)", 1, False),
        (SHARDED, "SELECT (v)", 1, False),
        (TABLES["row id"][0], "SELECT (k, v)", 1, False),
        (TABLES["partitioned"][0], "SELECT", 3, True),
        (f"{PLAIN}; {POLICY}", "SELECT", 1, False),
        (f"{PLAIN}; {POLICY}; ALTER ROLE reader BYPASSRLS", "SELECT", 3, True),
        (f"{SHARDED}; ALTER TABLE t SPLIT AT VALUES (30); {POLICY}", "SELECT", 4, False),
        (f"{COLOCATED}; ALTER TABLE t SPLIT AT VALUES (30); {POLICY}", "SELECT", 4, False),
        (f"{PLAIN}; CREATE TABLE c (secret int PRIMARY KEY) INHERITS (t)", "SELECT", 1, False),
    ],
    ids=lambda value: "" if isinstance(value, str) and "CREATE" in value else None,
)
def test_role_sees_split_keys_and_sizes_only_if_it_may_read_all_keys(script, grant, count, has_sizes) -> None:
    async def scenario() -> None:
        database, _ = await prepared(f"CREATE ROLE reader LOGIN; {script}; GRANT {grant} ON t TO reader")
        reader = await database.session(user="reader")
        parts = await partitions(reader)
        assert [size is not None for *_, size in parts] == [has_sizes] * count
        assert await read_all(reader, parts) == Counter(await rows(reader, "SELECT v FROM t"))
        for partition in parts if count > 1 else ():
            await assert_index_scan(reader, partition)
        if count == 1 and grant != "SELECT":
            assert (await error_of(reader, "SELECT txndb_key FROM t")).code == "42501"

    run_async(scenario())


def test_table_that_the_role_cannot_read_as_of_is_refused_and_not_protected() -> None:
    async def scenario() -> None:
        database, root = await prepared(f"CREATE ROLE reader LOGIN; {PLAIN}; CREATE TABLE u (v int)")
        reader = await database.session(user="reader")
        [(oid,)] = await rows(root, "SELECT 't'::regclass::oid")

        async def refusal() -> str:
            error = await error_of(reader, f"SELECT * FROM txndb_partitions({oid}::oid)")
            assert error.code == "42501"
            return error.message

        assert await refusal() == "permission denied for table t"
        await run(root, f"GRANT SELECT ON t, u TO reader; {POLICY}")
        await run(reader, "SET row_security = off")
        assert "row-level security" in await refusal()
        await run(reader, "RESET row_security")
        await run(root, "ALTER POLICY p ON t USING (v IN (SELECT v FROM u))")
        assert "historical read" in await refusal()
        await run(root, "DROP POLICY p ON t; CREATE SCHEMA s; ALTER TABLE t SET SCHEMA s")
        assert await refusal() == "permission denied for schema s"
        assert await read_protected_timestamps(database.kv) == []

    run_async(scenario())


def test_bad_arguments_are_refused() -> None:
    refusals = {
        "'nothing'": "42P01",
        "999999::oid": "42P01",
        "'a b'": "42602",
        "'w'": "42809",
        "'s'": "42809",
        "'t_pkey'": "42809",
        "'pg_class'": "42809",
        "'temporary_table'": "0A000",
        "'unpopulated'": "55000",
        "NULL": "22004",
        "ARRAY['t', NULL]": "22004",
        "'t', NULL": "22004",
        "'t', '0'": "22023",
        "'t', '-1 min'": "22023",
        "'t', '26 hours 1 second'": "22023",
        "'t', 'soon'": "22007",
        "1.5": "42883",
        "": "42883",
    }

    async def scenario() -> None:
        _, session = await prepared(
            f"{PLAIN}; CREATE VIEW w AS TABLE t; CREATE SEQUENCE s; CREATE TEMP TABLE temporary_table (); "
            "CREATE MATERIALIZED VIEW unpopulated AS TABLE t WITH NO DATA"
        )
        codes = {
            arguments: (await outcome(session, f"SELECT * FROM txndb_partitions({arguments})")).error
            for arguments in refusals
        }
        assert codes == refusals
        await run(session, "BEGIN; CREATE TABLE uncommitted ()")
        assert (await error_of(session, "SELECT * FROM txndb_partitions('uncommitted')")).code == "42P01"

    run_async(scenario())


def test_own_function_of_the_same_name_takes_precedence() -> None:
    async def scenario() -> None:
        _, session = await prepared(
            f"{PLAIN}; CREATE FUNCTION txndb_partitions(text) RETURNS SETOF int LANGUAGE sql AS 'SELECT 7'"
        )
        assert await rows(session, "SELECT * FROM txndb_partitions('t')") == [(7,)]
        assert await rows(session, "SELECT txndb_partitions('t')") == [(7,)]
        assert await rows(session, "SELECT count(*) FROM pg_catalog.txndb_partitions('t')") == [(3,)]

    run_async(scenario())


def test_calls_share_a_protection_that_outlasts_a_read_only_transaction() -> None:
    async def scenario() -> None:
        database, session = await prepared(f"{PLAIN}; BEGIN READ ONLY")
        calls = [await partitions(session, f"'t', '{hours} hours'") for hours in (1, 26, 2, 3)]
        await run(session, "ROLLBACK")
        protections = await read_protected_timestamps(database.kv)
        assert 1 <= len(protections) <= 2  # A new period may have begun between two calls.
        day_later_us = calls[0][0][2] + 25 * 3600 * 10**6
        assert any(protected.is_in_force(day_later_us, 0) for protected in protections)

    run_async(scenario())
