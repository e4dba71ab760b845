"""Bare names find the same objects as in PostgreSQL 18, and a printed name that is read back is the same object.

Each seed scatters namesakes over some schemas, among them names of built-in objects. It then asks the same questions
under random search paths, as a superuser and as a role that lacks USAGE on some schemas.
"""

import re
from random import Random

import psycopg
import pytest

from tests.support.postgres.statements import empty_database
from tests.support.sql.harness import Database, outcome, run_async

SCHEMAS = ("a", "b", "c")
PATHS_PER_SEED = 5
RELATIONS = ("orders", "pg_am", "date")
TYPES = ("mood", "inet", "orders")
FUNCTIONS = (
    "price(int)",
    "price(pg_catalog.text)",
    "upper(pg_catalog.text)",
    "version()",
    "btrim(pg_catalog.text)",
)
CALLS = ("price(1)", "price('1'::pg_catalog.text)", "upper('x')", "version() LIKE 'P%'", "trim(' x')")
COLLATIONS = ("mine", '"POSIX"')
CONFIGURATIONS = ("mine", "english")
MAY_USE = "has_schema_privilege(n.oid, 'USAGE') OR n.oid = pg_my_temp_schema()"


def listing(catalog, prefix, reg_type, is_visible, names, *more):
    """Return a query for how the objects of some names are printed, and whether they are visible and read back."""
    printed = f"o.oid::{reg_type}::pg_catalog.text"
    columns = [
        f"pg_{is_visible}_is_visible(o.oid)",
        f"pg_describe_object('pg_catalog.{catalog}'::regclass, o.oid, 0)",
    ]
    if reg_type:
        read_back = f"CASE WHEN {MAY_USE} THEN {printed}::{reg_type} = o.oid END"
        columns += [printed, read_back]
    return (
        f"SELECT nspname, {prefix}name, {', '.join([*columns, *more])} FROM pg_catalog.{catalog} o "
        f"JOIN pg_namespace n ON n.oid = {prefix}namespace WHERE {prefix}name = ANY ('{{{names}}}')"
    )


QUESTIONS = (
    listing("pg_class", "rel", "regclass", "table", "orders,pg_am,date,by_id"),
    listing("pg_type", "typ", "regtype", "type", "mood,inet,orders,date", "format_type(typarray, NULL)"),
    listing("pg_proc", "pro", "regprocedure", "function", "price,version,stamp,feel", "o.oid::regproc"),
    "SELECT oid::regprocedure, pg_function_is_visible(oid) FROM pg_proc"
    " WHERE proname = 'upper' AND proargtypes[0] = 25",
    "SELECT pg_get_function_arguments(oid), pg_get_function_result(oid) FROM pg_proc WHERE proname = 'feel'",
    listing("pg_collation", "coll", "regcollation", "collation", "mine,POSIX"),
    listing("pg_ts_config", "cfg", "regconfig", "ts_config", "mine,english"),
    listing("pg_statistic_ext", "stx", "", "statistics_obj", "both", "pg_get_statisticsobjdef(o.oid)"),
    "SELECT pg_get_triggerdef(oid, true) FROM pg_trigger WHERE NOT tgisinternal",
    "SELECT pg_get_indexdef(oid, 0, true) FROM pg_class WHERE relname = 'by_id'",
    "SELECT to_regproc('price')::oid::regprocedure, to_regproc('version'), to_regprocedure('price(int)')",
    "SELECT current_schemas(true), current_schemas(false)",
    *(
        f"SELECT tableoid::regclass = to_regclass('{name}'), count(*) > 0 FROM {name} GROUP BY 1"
        for name in RELATIONS
    ),
    *(
        f"SELECT typnamespace::regnamespace FROM pg_type WHERE oid = pg_typeof(NULL::{name})"
        for name in TYPES
    ),
    "SELECT typnamespace::regnamespace FROM pg_type WHERE oid = 'date'::regtype",
    "SELECT to_tsvector('english', 'running')",
    *(f"SELECT {call}" for call in CALLS),
    *(f"SELECT collation for ('x' COLLATE {name})" for name in COLLATIONS),
)


def draw_objects(rng, schema):
    def some(names):
        return [name for name in names if rng.random() < 0.5]

    tables = some(RELATIONS)
    for name in tables:
        yield f"CREATE TABLE {schema}.{name} AS SELECT 1 AS id, 2 AS other"
        yield f"GRANT SELECT ON {schema}.{name} TO PUBLIC"
    for table in tables[:1]:
        yield f"CREATE INDEX by_id ON {schema}.{table} (id)"
    for function in some(FUNCTIONS):
        yield f"CREATE FUNCTION {schema}.{function} RETURNS pg_catalog.text LANGUAGE sql AS $$ SELECT '{schema}' $$"
    if schema == "pg_temp":
        return
    for name in some(name for name in TYPES if name not in tables):
        yield f"CREATE TYPE {schema}.{name} AS ENUM ()"
        yield f"CREATE FUNCTION {schema}.feel({schema}.{name}) RETURNS {schema}.{name} RETURN $1"
    for name in some(COLLATIONS):
        yield f'CREATE COLLATION {schema}.{name} FROM pg_catalog."C"'
    for name in some(CONFIGURATIONS):
        yield f"CREATE TEXT SEARCH CONFIGURATION {schema}.{name} (COPY = pg_catalog.simple)"
    yield f"CREATE FUNCTION {schema}.stamp() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'"
    for table in tables[:1]:
        yield f"CREATE TRIGGER t AFTER INSERT ON {schema}.{table} EXECUTE FUNCTION {schema}.stamp()"
        yield f'CREATE STATISTICS {schema}."both" ON id, other FROM {schema}.{table}'


def draw_script(rng):
    script = ["CREATE ROLE path_reader", "CREATE TEMP TABLE anchor ()"]
    for schema in SCHEMAS:
        script += [f"CREATE SCHEMA {schema}", *draw_objects(rng, schema)]
    script += draw_objects(rng, "pg_temp")
    script.append(f"GRANT USAGE ON SCHEMA {', '.join(rng.sample(SCHEMAS, 2))} TO path_reader")
    for _ in range(PATHS_PER_SEED):
        path = rng.sample([*SCHEMAS, "pg_catalog", "pg_temp", "missing"], rng.randint(1, 6))
        script += [f"SET search_path = {', '.join(path)}", rng.choice(["SET ROLE path_reader", "RESET ROLE"])]
        script += QUESTIONS
    return script


def comparable(rows):
    return sorted(re.sub(r"pg_temp_\w+", "pg_temp", repr(list(row))) for row in rows)


def answers_of_postgres(url, script):
    answers = []
    with empty_database(url, "visibility") as database, psycopg.connect(database) as conn:
        conn.execute("SELECT 1")  # This begins the transaction, whose rollback drops the role.
        for sql in script:
            try:
                with conn.transaction():
                    result = conn.execute(sql).pgresult
                    cells = [
                        [result.get_value(r, c) for c in range(result.nfields)] for r in range(result.ntuples)
                    ]
                answers.append(comparable([cell and cell.decode() for cell in row] for row in cells))
            except psycopg.Error as error:
                answers.append([error.sqlstate])
        conn.rollback()
    return answers


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_names_are_found_and_printed_as_in_postgres(postgres_records, seed):
    script = draw_script(Random(seed))
    expected = postgres_records.answers(
        f"visibility/{seed}", script, lambda url: answers_of_postgres(url, script)
    )

    async def run():
        session = await Database().session()
        differences = []
        for sql, wanted in zip(script, expected, strict=True):
            result = await outcome(session, sql)
            got = [result.error] if result.error else comparable(result.rows)
            if sql.startswith(("SET", "RESET")) or got != wanted:
                differences += [
                    sql,
                    *(f"  {'+-'[row in wanted]} {row}" for row in sorted({*got} ^ {*wanted})),
                ]
        return differences

    differences = run_async(run())
    assert all(line.startswith(("SET", "RESET")) for line in differences), "\n".join(differences)


HIDING = (
    "CREATE SCHEMA mine",
    *(f"CREATE TABLE mine.{name} (k int)" for name in ("record", "refcursor", "text")),
    "CREATE FUNCTION mine.is_normalized(text, text) RETURNS bool RETURN false",
    "CREATE FUNCTION mine.pg_collation_for(text) RETURNS text RETURN 'mine'",
    "CREATE FUNCTION mine.step(bigint, record) RETURNS bigint LANGUAGE plpgsql AS 'BEGIN RETURN 99; END'",
    "CREATE AGGREGATE mine.count(record) (sfunc = mine.step, stype = bigint)",
    "CREATE VIEW ranked AS SELECT rank(2) WITHIN GROUP (ORDER BY k) FROM generate_series(1, 3) k",
    """CREATE FUNCTION implied_types() RETURNS varchar LANGUAGE plpgsql AS $$
    DECLARE
        divisors CURSOR FOR SELECT 0 AS value;
    BEGIN
        FOR divisor IN divisors LOOP
            CASE divisor.value WHEN 0 THEN RETURN 1 / divisor.value; END CASE;
        END LOOP;
    EXCEPTION WHEN division_by_zero THEN
        RETURN sqlstate;
    END $$""",
    "SET search_path = mine, pg_catalog, public",
)


def test_nothing_hides_the_functions_and_types_that_syntax_implies():
    async def run():
        session = await Database().session()
        for sql in HIDING:
            assert not (await outcome(session, sql)).error, sql
        queries = (
            "SELECT 'a' IS NORMALIZED",
            "SELECT COLLATION FOR ('a'::pg_catalog.text)",
            "TABLE ranked",
            "SELECT implied_types()",
        )
        results = [await outcome(session, sql) for sql in queries]
        return [result.error or result.rows[0][0] for result in results]

    assert run_async(run()) == ["t", '"default"', "2", "22012"]
