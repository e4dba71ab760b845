"""For generated indexes, the original text and PostgreSQL's dump of it are interchangeable.

Either spelling creates the index, and ON CONFLICT and the planner must find it by the other, and by parameters.
"""

import random
import re

import psycopg
import pytest

from tests.support.postgres.statements import empty_database
from tests.support.sql.harness import Database, outcome, run_async
from txndb.sql.executor.variants import VARIANTS_MAX

SEEDS = 5
INDEXES_PER_SEED = 10
VALUES = {
    "smallint": ["0", "1", "-2"],
    "int": ["0", "7", "-1"],
    "bigint": ["1", "2", "5000000000"],
    "numeric(6, 2)": ["1", "2.5", "-3"],
    "float8": ["0", "1.5", "2"],
    "real": ["0", "1.5", "2"],
    "text": ["'a'", "'b'", "''"],
    "varchar(9)": ["'new'", "'open'", "'A'"],
    "char(3)": ["'a'", "'bc'", "'d'"],
    "code": ["'x'", "'y'", "'z'"],
    "amount": ["1", "2", "3"],
    "mood": ["'sad'", "'glad'", "'mad'"],
    "bool": ["true", "false", "true"],
    "uuid": [f"'{digit * 32}'" for digit in "01a"],
    "date": ["'1970-01-01'", "'2024-2-3'", "'infinity'"],
    "timestamp": ["'1970-01-01'", "'2024-02-03 04:05'", "'Jan 8 1999'"],
    "timestamptz": ["'1970-01-01'", "'2024-02-03 04:05+02'", "'-infinity'"],
    "interval": ["'1 day'", "'90 minutes'", "'-1 hour'"],
    "inet": ["'10.0.0.1'", "'10.0.0.2/32'", "'::1'"],
}
COLUMNS = {f"c{number}": type_name for number, type_name in enumerate(VALUES)}
STRING_TYPES = ("text", "varchar(9)", "char(3)", "code")
NUMBER_TYPES = ("smallint", "int", "bigint", "numeric(6, 2)", "float8", "amount")
SCHEMA = f"""
    SET TimeZone = 'Asia/Tokyo'; CREATE DOMAIN code varchar(5) CHECK (VALUE <> ''); CREATE DOMAIN amount int;
    CREATE TYPE mood AS ENUM ('sad', 'glad', 'mad');
    CREATE TABLE t (id int, {", ".join(f"{name} {type_name}" for name, type_name in COLUMNS.items())})"""

# In a template, {c} is a column or an expression, and {0} to {2} are constants of its type.
CONDITIONS = [
    "{c} = {0}",
    "{0} <> {c}",
    "{c} >= {0}",
    "NOT {c} < {0}",
    "{c} IN ({0})",
    "{c} IN ({0}, {1})",
    "{c} IN ({0}, {1}, {2}, NULL)",
    "{c} NOT IN ({0}, {1})",
    "{c} BETWEEN {0} AND {1}",
    "{c} NOT BETWEEN {0} AND {1}",
    "{c} BETWEEN SYMMETRIC {0} AND {1}",
    "{c} IS DISTINCT FROM {0}",
    "{c} IS NOT DISTINCT FROM {0}",
    "{c} IS DISTINCT FROM NULL",
    "{c} IS NULL",
    "({c} = {0}) IS NOT TRUE",
    "({c}, id) > ({0}, 0)",
    "({c}, id) IN (({0}, 1), ({1}, 2))",
]
STRING_CONDITIONS = ["{c} LIKE 'a%'", "{c} NOT ILIKE 'a!%' ESCAPE '!'", "{c} SIMILAR TO 'a|b'", "{c} ~ 'a'"]
KEYS = [
    "coalesce({c}, {0})",
    "nullif({c}, {0})",
    "greatest({c}, {0})",
    "CASE WHEN {c} IN ({0}, {1}) THEN {c} END",
    "CASE {c} WHEN {0} THEN 1 ELSE 0 END",
]
STRING_KEYS = [
    "lower({c})",
    "trim({c})",
    "({c} || {0})",
    "substring({c} FROM 1 FOR 2)",
    "coalesce(upper({c}), {0})",
]
NUMBER_KEYS = ["({c} + {0})", "abs({c})", "(-{c} * 2)", "{c}::numeric"]


def draw_expression(rng, column, templates, operand):
    constants = [f"«{value}»" for value in rng.sample(VALUES[COLUMNS[column]], 3)]
    return rng.choice(templates).format(*constants, c=operand)


def draw_key(rng):
    column = rng.choice(list(COLUMNS))
    extra = STRING_KEYS * (COLUMNS[column] in STRING_TYPES) + NUMBER_KEYS * (COLUMNS[column] in NUMBER_TYPES)
    return draw_expression(rng, column, KEYS + extra, column)


def draw_condition(rng, depth=0):
    if depth < 2 and rng.random() < 0.25:
        form = rng.choice(["({} AND {})", "({} OR {})", "NOT ({} OR {})"])
        return form.format(draw_condition(rng, depth + 1), draw_condition(rng, depth + 1))
    column = rng.choice(list(COLUMNS))
    is_string = COLUMNS[column] in STRING_TYPES
    operand = f"lower({column})" if is_string and rng.random() < 0.3 else column
    return f"({draw_expression(rng, column, CONDITIONS + STRING_CONDITIONS * is_string, operand)})"


def with_literals(template):
    return template.replace("«", "").replace("»", "")


def with_parameters(sql):
    """Return statements that run a template with parameters for its constants."""
    values = re.findall("«(.*?)»", sql)
    numbers = iter(range(1, len(values) + 1))
    # A number has a type of its own, which its parameter needs too.
    types = [("unknown" if "'" in value else type_of_literal(value)) for value in values]
    prepared = re.sub("«.*?»", lambda _: f"${next(numbers)}", sql)
    if not values:
        return f"PREPARE p AS {prepared}", "EXECUTE p"
    return f"PREPARE p ({', '.join(types)}) AS {prepared}", f"EXECUTE p ({', '.join(values)})"


def type_of_literal(value):
    if value in ("true", "false"):
        return "bool"
    if "." in value:
        return "numeric"
    return "int" if abs(int(value)) < 2**31 else "bigint"


def dumped(url, indexes):
    """Return each index's key and predicate as pg_dump writes them, which it does in the time zone of its session."""
    spellings = []
    with empty_database(url, "spellings") as database, psycopg.connect(database, autocommit=True) as conn:
        conn.execute(SCHEMA)
        for key, predicate in indexes:
            conn.execute(f"SET TimeZone = 'Asia/Tokyo'; CREATE INDEX i ON t (({key})) WHERE {predicate}")
            conn.execute("SET TimeZone = 'UTC'")
            parts = "pg_get_expr(indexprs, indrelid), pg_get_expr(indpred, indrelid)"
            spellings.append(
                conn.execute(f"SELECT {parts} FROM pg_index WHERE indrelid = 't'::regclass").fetchone()
            )
            conn.execute("DROP INDEX i")
    return spellings


async def problems_finding(session, index, spelling):
    """Create an index, and yield what goes wrong when statements spell it in another way."""
    key, predicate = spelling
    upsert = f"INSERT INTO t (id) VALUES (0) ON CONFLICT (id, ({key})) WHERE {predicate} DO NOTHING"
    query = f"SELECT id FROM t WHERE {predicate} ORDER BY ctid"
    lookup = f"SELECT id FROM t WHERE ({key}) IS NULL"
    expected = await outcome(session, with_literals(query))
    created = await outcome(
        session,
        f"CREATE UNIQUE INDEX chosen ON t (id, ({index[0]})) WHERE {index[1]}; CREATE INDEX keyed ON t (({index[0]}))",
    )
    assert not created.error, (index, created.message)
    for sql, wanted in (
        (upsert, "chosen"),
        (f"SELECT 1 FROM t WHERE id > 0 AND {predicate}", "chosen"),
        (lookup, "keyed"),
    ):
        prepare, execute = with_parameters(sql)
        for script in (f"EXPLAIN {with_literals(sql)}", f"DEALLOCATE ALL; {prepare}; EXPLAIN {execute}"):
            plan = await outcome(session, script)
            if plan.error or wanted not in str(plan.rows):
                yield f"{script}\n  misses {index}: {plan.message}"
    if await outcome(session, with_literals(query)) != expected:
        yield f"{query}\n  has other rows with {index}"
    await outcome(session, "DROP INDEX chosen, keyed")


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1))
def test_an_index_and_its_dump_are_interchangeable(postgres_records, seed):
    rng = random.Random(seed)
    templates = [(draw_key(rng), draw_condition(rng)) for _ in range(INDEXES_PER_SEED)]
    originals = [tuple(map(with_literals, template)) for template in templates]
    dumps = postgres_records.answers(
        f"index_spellings/{seed}",
        originals,
        lambda url: dumped(url, originals),
        setup=SCHEMA,
    )

    async def run():
        session = await Database().postgres18_session()
        await outcome(session, f"{SCHEMA}; SET enable_seqscan = off")
        for number in range(1, 13):
            row = ", ".join(rng.choice([*values, "NULL"]) for values in VALUES.values())
            assert not (await outcome(session, f"INSERT INTO t VALUES ({number}, {row})")).error
        problems = []
        for template, original, dump in zip(templates, originals, dumps, strict=True):
            for index, spelling in ((dump, template), (original, dump), (original, template)):
                problems += [problem async for problem in problems_finding(session, index, spelling)]
        return problems

    problems = run_async(run())
    assert not problems, "\n".join(problems)


@pytest.mark.long(reason="The test above has other seeds.")
@pytest.mark.parametrize("seed", range(1, SEEDS))
def test_dumped_indexes_with_further_seeds(postgres_records, seed):
    test_an_index_and_its_dump_are_interchangeable(postgres_records, seed)


def test_a_statement_with_more_decisions_than_cached_plans_gets_the_right_rows():
    async def run():
        session = await Database().session()
        await session.execute("CREATE TABLE t AS SELECT g AS id, g AS state FROM generate_series(0, 99) g")
        for state in range(VARIANTS_MAX + 3):
            await session.execute(f"CREATE INDEX ON t (id) WHERE state = {state}")
        await outcome(
            session, "SET enable_seqscan = off; PREPARE p (int) AS SELECT id FROM t WHERE state = $1"
        )
        for state in [*range(VARIANTS_MAX + 5)] * 2:
            assert (await outcome(session, f"EXECUTE p ({state})")).rows == [[str(state)]]

    run_async(run())
