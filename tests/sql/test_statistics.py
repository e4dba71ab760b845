"""Table sampling, the planner's statistics cache, and query fingerprints for pg_stat_statements."""

import pytest

from tests.support.sql.harness import Database, run_async
from txndb.sql.catalog.statistics import UNKNOWN_TABLE
from txndb.sql.session.shared.redaction import fingerprint
from txndb.sql.session.shared.statement_stats import Statements
from txndb.sql.statistics import sampling
from txndb.sql.statistics.store import read_columns


class Example:
    """A test database, with helpers to run SQL and to read the planner's statistics for a table named `t`."""

    def __init__(self):
        self.db = Database()
        self.statistics = self.db.services.statistics

    async def run(self, *statements):
        session = await self.db.session()
        for sql in statements:
            await session.execute(sql)
        return session

    async def table(self):
        return (await self.statistics.reading()).catalog.table(100, "t")

    async def planned(self):
        return self.statistics.cache.of(await self.table())


@pytest.mark.slow
def test_sampled_statistics_approximate_the_whole_table():
    async def work():
        example = Example()
        await example.run(
            """CREATE TABLE t AS SELECT g, g % 500 AS many,
                CASE WHEN g % 4 = 0 THEN 0 WHEN g % 4 > 1 THEN g END AS mixed,
                jsonb_build_object('a', g) AS doc, ARRAY[g] AS list FROM generate_series(1, 12000) g""",
            "SET default_statistics_target = 5",
            "ANALYZE t",
        )
        found = await example.planned()
        unique, many, mixed, doc, items = (found.columns[at] for at in range(5))
        assert found.rows == 12000 and unique.distinct == -1 and unique.correlation == 1
        assert unique.histogram == pytest.approx(range(0, 12001, 2400), abs=500)
        assert many.distinct == pytest.approx(500, rel=0.1)
        assert mixed.null_fraction == pytest.approx(0.25, abs=0.04) and mixed.common_values == (0,)
        assert mixed.common_frequencies == pytest.approx((0.25,), abs=0.04)
        assert len(doc.histogram) == len(items.histogram) == 5

    run_async(work())


def test_analyze_limits_the_byte_size_of_a_sample_of_wide_rows(monkeypatch):
    async def work():
        example = Example()
        await example.run("CREATE TABLE t AS SELECT g, repeat('x', 2000) AS v FROM generate_series(1, 200) g")
        event, sampled = await example.statistics.analyze(
            await example.statistics.reading(), await example.table(), 100
        )
        assert event.size.rows == 200 and 10 <= sampled <= 50 and len(event.columns) < 1000

    monkeypatch.setattr(sampling, "SAMPLE_BYTES_MAX", 100_000)
    run_async(work())


def test_cached_statistics_change_only_after_a_large_change_in_row_count():
    async def work():
        example, fill = Example(), "INSERT INTO t SELECT generate_series(1, {})"
        await example.run("CREATE TABLE t (a int)")
        assert (await example.planned()).rows == UNKNOWN_TABLE.rows
        await example.run(fill.format(200), "ANALYZE t")
        first, generation = await example.planned(), example.statistics.cache.generation
        await example.run(fill.format(150), "COMMENT ON TABLE t IS 'the same columns'")
        assert await example.planned() is first and example.statistics.cache.generation == generation
        loading = await example.run("BEGIN", fill.format(1000))
        assert (await example.planned()).rows == 1350 and example.statistics.cache.generation > generation
        await loading.execute("ROLLBACK")
        assert (await example.planned()).rows == 350
        await example.run(*["INSERT INTO t SELECT generate_series(1, 90)"] * 5)
        assert (await example.planned()).rows == 800 and (await example.planned()).columns

    run_async(work())


def test_uncommitted_analyze_is_visible_only_to_the_planner():
    async def work():
        example = Example()
        writer = await example.run(
            "CREATE TABLE t (a int)", "BEGIN", "INSERT INTO t VALUES (1), (2)", "ANALYZE t"
        )
        table, cache = await example.table(), example.statistics.cache
        assert cache.of(table).columns[0].histogram == (1, 2) and not cache.analyzed_columns(
            table, False, None
        )
        await writer.execute("COMMIT")
        assert cache.analyzed_columns(table, False, None) and cache.summary(table.id).rows == 2

    run_async(work())


PLAIN = "CREATE TABLE t (k int, email text)"
PARTITIONED = f"{PLAIN} PARTITION BY LIST (k)"
PARTITION = "CREATE TABLE part PARTITION OF t DEFAULT"
WITHHOLD = "ALTER TABLE t ALTER email SET STATISTICS 0"
FILL = "INSERT INTO t SELECT g, 'secret' || least(g, 6) FROM generate_series(1, 9) g"
WITHHOLDING_SCRIPTS = {
    "later partition": [PARTITIONED, WITHHOLD, PARTITION, FILL],
    "attached partition of a partition": [
        PARTITIONED,
        WITHHOLD,
        f"{PARTITION} PARTITION BY LIST (k)",
        "CREATE TABLE leaf (email text, k int)",
        "ALTER TABLE part ATTACH PARTITION leaf DEFAULT",
        FILL,
    ],
    "parent": [PARTITIONED, PARTITION, "ALTER TABLE part ALTER email SET STATISTICS 0", FILL],
    "inheritance child": [PLAIN, WITHHOLD, FILL, "CREATE TABLE c () INHERITS (t)", "INSERT INTO c TABLE t"],
    "index expression": [PARTITIONED, WITHHOLD, PARTITION, "CREATE INDEX ON t (lower(email))", FILL],
    "index on the whole row": [
        PLAIN,
        WITHHOLD,
        "CREATE FUNCTION f(t) RETURNS text IMMUTABLE LANGUAGE sql AS 'SELECT $1.email'",
        "CREATE INDEX ON t ((f(t) || k::text))",
        FILL,
    ],
    "extended statistics": [PLAIN, WITHHOLD, "CREATE STATISTICS s ON k, email FROM t", FILL],
    "changed type": [PLAIN, WITHHOLD, FILL, "ALTER TABLE t ALTER email TYPE varchar(9) USING lower(email)"],
    "earlier analysis": [PLAIN, "CREATE INDEX ON t (lower(email))", FILL, "ANALYZE t", WITHHOLD],
}


@pytest.mark.slow
@pytest.mark.parametrize("case", WITHHOLDING_SCRIPTS)
def test_statistics_target_of_zero_keeps_the_values_of_a_column_out_of_all_statistics(case):
    async def work():
        example = Example()
        await example.run(*WITHHOLDING_SCRIPTS[case], "ANALYZE")
        assert b"secret" not in b"".join(example.statistics.cache.columns.values())
        assert (await example.planned()).columns[0].distinct, "the other column must have statistics"

    run_async(work())


@pytest.mark.slow
@pytest.mark.parametrize(("table", "inherited"), [("t", True), ("part", False)])
def test_restored_statistics_omit_the_values_of_a_column_whose_target_is_zero(table, inherited):
    async def work():
        example = Example()
        restore = f"""SELECT pg_restore_attribute_stats(
            'schemaname', 'public', 'relname', '{table}', 'attname', 'email', 'inherited', {inherited},
            'null_frac', 0.5::real, 'histogram_bounds', '{{secret1,secret2}}',
            'most_common_vals', '{{secret3}}', 'most_common_freqs', '{{0.25}}'::real[])"""
        await example.run(PARTITIONED, WITHHOLD, PARTITION, restore)
        restored = (await example.statistics.reading()).catalog.table(100, table)
        found = example.statistics.cache.distributions(restored.id, None)
        (record,) = found.inherited if inherited else found.own
        assert (record.null_fraction, record.histogram, record.common_values) == (0.5, [], [])

    run_async(work())


@pytest.mark.slow
def test_analysis_that_began_before_the_target_became_zero_stores_no_values():
    async def work():
        example = Example()
        statistics = example.statistics
        await example.run(PLAIN, "CREATE INDEX dropped ON t (lower(email))", FILL)
        table = await example.table()
        late, _ = await statistics.analyze(await statistics.reading(), table, 100, automatic=True)
        await example.run(WITHHOLD, "DROP INDEX dropped", "ANALYZE t")
        statistics.cache.add(table.id, late)
        await statistics.store([table.id])
        (stored,) = await read_columns((await statistics.reading()).view, [table.id])
        assert b"secret" in late.columns and b"secret" not in stored
        columns = (await example.planned()).columns
        assert columns[0].histogram and not columns[1].histogram

    run_async(work())


@pytest.mark.slow
def test_partition_with_its_own_statistics_target_keeps_its_values():
    async def work():
        example = Example()
        own_target = "ALTER TABLE part ALTER email SET STATISTICS 10"
        await example.run(PARTITIONED, WITHHOLD, PARTITION, own_target, FILL, "ANALYZE")
        assert b"secret" in b"".join(example.statistics.cache.columns.values())

    run_async(work())


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("SELECT 'secret', $1 -- note\n FROM t1 WHERE a = $1;", "SELECT $1, $2 FROM t1 WHERE a = $2"),
        (
            "select a ? 'k' from t where b in (-1, 2::int8,$3)",
            "select a ? $1 from t where b in ($2 /*, ... */)",
        ),
        ("SELECT ARRAY[1, 2], a IN (1, b)", "SELECT ARRAY[$1 /*, ... */], a IN ($2, b)"),
        (
            "INSERT INTO t VALUES (1, f(2)), (3, NULL) RETURNING 4",
            "INSERT INTO t VALUES ($1, f($2)) /*, ... */ RETURNING $3",
        ),
        ("ALTER ROLE r PASSWORD secret", "ALTER ROLE r PASSWORD ?"),
    ],
)
def test_fingerprint_replaces_constants_and_collapses_lists(text, shown):
    assert fingerprint(text) == shown


def test_in_list_longer_than_the_text_limit_has_the_same_fingerprint_as_a_short_one():
    statements = Statements(slow_us=9)
    for count in (2, 3000):
        items = ", ".join(f"${n + 1}" for n in range(count))
        statements.count(
            10, 100, f"SELECT a FROM t WHERE a IN ({items}) LIMIT ${count + 1}", None, 1, failed=False
        )
    assert [stats.calls for stats in statements.by_key.values()] == [2]
