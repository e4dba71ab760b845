"""The planner uses a partial index if the query's condition implies its predicate, and only then."""

from random import Random

import pytest

from tests.support.sql.harness import Database, outcome, run_async

pytestmark = pytest.mark.slow

SCHEMA = """
    CREATE TYPE stage AS ENUM ('new', 'retry', 'done');
    CREATE TABLE t (id int PRIMARY KEY, k int, n int, x numeric, s varchar(9), e stage, d date, b bool);
    INSERT INTO t SELECT i, i % 2, nullif(i % 7, 6), nullif(i % 5, 4) / 2.0, (ARRAY['new', 'retry', 'done'])[i % 4],
        (enum_range(NULL::stage))[i / 2 % 4], date '2024-01-01' + nullif(i % 11, 0) / 3, nullif(i % 3, 2) = 1
    FROM generate_series(1, 80) i;
    SET enable_seqscan = off"""
VALUES = {
    "n": ["0", "2", "3", "5"],
    "x": ["0", "0.5", "1.0", "1.25"],
    "s": ["'new'", "'retry'", "'done'"],
    "e": ["'new'", "'retry'", "'done'"],
    "d": ["'2024-01-01'", "'2024-01-02'", "'2024-01-04'"],
    "b": ["true", "false"],
}
TERMS = [
    *(f"{{c}} {operator} {{0}}" for operator in ("=", "<>", "<", "<=", ">", ">=")),
    "{0} < {c}",
    "{c} IN ({0}, {1})",
    "{c} IN ({0}, NULL)",
    "{c} NOT IN ({0}, {1})",
    "{c} BETWEEN {0} AND {1}",
    "{c} IS NOT NULL",
    "{c} IS NULL",
    "{c} IS DISTINCT FROM {0}",
]


async def session_with_index(predicate):
    session = await Database().session()
    assert not (await outcome(session, f"{SCHEMA}; CREATE INDEX chosen ON t (k) WHERE {predicate}")).error
    return session


async def uses_index(session, query):
    return "chosen" in str((await outcome(session, f"EXPLAIN {query}")).rows)


@pytest.mark.parametrize(
    ("predicate", "condition", "implying", "other"),
    [
        ("s IN ('new', 'retry')", "s = {}", "'new'", "'done'"),
        ("e IN ('new', 'retry')", "e = {}", "'retry'", "'done'"),
        ("e <> 'done'", "e IN ('new', {})", "'retry'", "'done'"),
        ("n = ANY (ARRAY[1, 2, 3])", "n = ANY ({})", "'{1,3}'", "'{1,4}'"),
        ("n > 2", "n > {}", "3", "1"),
        ("x >= 1", "x BETWEEN {} AND 9", "1.5", "0.5"),
        ("d >= '2024-01-02'", "d > {}", "'2024-01-03'", "'2023-12-01'"),
        ("b AND n < 4", "b AND n = {}", "3", "4"),
        ("n < 2 OR s = 'new'", "n = {} AND x > 0", "1", "2"),
        ("lower(s) IN ('new', 'retry')", "lower(s) = {}", "'new'", "'done'"),
    ],
)
def test_one_statement_uses_the_index_only_for_the_values_that_imply_its_predicate(
    predicate, condition, implying, other
):
    async def run():
        session = await session_with_index(predicate)
        query = f"SELECT id FROM t WHERE k = 1 AND {condition} ORDER BY id"
        await outcome(session, f"PREPARE p AS {query.format('$1')}")
        for value in (implying, other, implying, other):
            expected = await outcome(
                session, query.replace("WHERE", "WHERE (").replace("ORDER", ") IS TRUE ORDER").format(value)
            )
            assert expected.rows
            for statement in (query.format(value), f"EXECUTE p ({value})"):
                assert await outcome(session, statement) == expected
                assert await uses_index(session, statement) == (value == implying), statement

    run_async(run())


def draw_condition(rng, columns, depth=0):
    if depth < 2 and rng.random() < 0.3:
        form = rng.choice(["({} AND {})", "({} OR {})", "NOT ({} OR {})"])
        return form.format(*(draw_condition(rng, columns, depth + 1) for _ in range(2)))
    column = rng.choice(columns)
    return f"({rng.choice(TERMS).format(*rng.sample(VALUES[column], 2), c=column)})"


@pytest.mark.parametrize("seed", range(2))
def test_random_conditions_find_the_same_rows_with_and_without_a_partial_index(seed):
    async def run():
        rng = Random(seed)
        session = await session_with_index("false")
        assert not (await outcome(session, "CREATE TABLE plain AS TABLE t")).error
        use_count = 0
        for _ in range(12):
            columns = rng.sample(list(VALUES), rng.choice([1, 1, 2]))
            index = f"DROP INDEX chosen; CREATE INDEX chosen ON t (k) WHERE {draw_condition(rng, columns)}"
            assert not (await outcome(session, index)).error
            for _ in range(12):
                query = f"SELECT id FROM t WHERE k = 1 AND {draw_condition(rng, columns)} ORDER BY id"
                expected = await outcome(session, query.replace("FROM t WHERE", "FROM plain WHERE"))
                assert await outcome(session, query) == expected, (index, query)
                use_count += await uses_index(session, query)
        assert use_count >= 5

    run_async(run())


@pytest.mark.long(reason="The test above has other seeds.")
@pytest.mark.parametrize("seed", range(2, 6))
def test_partial_indexes_with_further_seeds(seed):
    test_random_conditions_find_the_same_rows_with_and_without_a_partial_index(seed)
