"""RESTORE and template copies renumber objects, and so the ids in `regclass` values and large objects."""

import pytest

import txndb
from tests.support.backup.databases import code, other, rows  # noqa: F401
from tests.support.sql.harness import Database, error_of, outcome, run_async

pytestmark = pytest.mark.slow

SCHEMA = """
    CREATE ROLE keeper; CREATE ROLE reader; CREATE SCHEMA s; CREATE TABLE s.other (k int);
    CREATE TYPE mood AS ENUM ('sad', 'fine'); CREATE TYPE pair AS (n int, c regclass);
    CREATE TABLE t (c regclass PRIMARY KEY, y regtype, r regrole, n regnamespace, a regclass[], p pair, m mood);
    CREATE INDEX by_number ON t ((c::oid::int8 + 1)); CREATE INDEX ON t USING gin (a); CREATE INDEX ON t ((m IS NULL));
    INSERT INTO t VALUES ('t', 'mood[]', 'root', 's', '{s.other,NULL,pg_class}', ROW(1, 'by_number'), 'fine');
    INSERT INTO t (c) VALUES ('s.other');
    SELECT lo_from_bytea(7, repeat('a', 40000)::bytea), lo_create(8); ALTER LARGE OBJECT 7 OWNER TO keeper;
    GRANT SELECT ON LARGE OBJECT 7 TO reader; COMMENT ON LARGE OBJECT 7 IS 'note'"""
QUERIES = (
    "SELECT * FROM t WHERE c = 't'::regclass",
    "SET enable_seqscan = off; SELECT c FROM t WHERE c::oid::int8 + 1 = 't'::regclass::oid::int8 + 1",
    "SELECT c FROM t WHERE a @> '{s.other}'",
    "SELECT c FROM t WHERE (m IS NULL) = true",
    "SELECT oid, lomowner::regrole, lomacl, md5(lo_get(oid)), obj_description(oid) FROM pg_largeobject_metadata",
)


@pytest.fixture
def back_up(tmp_path):
    with txndb.connect(":memory:", autocommit=True) as conn:
        for statement in SCHEMA.split(";"):
            conn.execute(statement)
        conn.execute(f"BACKUP DATABASE defaultdb INTO '{tmp_path}'")
        conn.execute("SELECT lo_put(7, 20000, 'b'), lo_unlink(8)")
        conn.execute(f"BACKUP DATABASE defaultdb INTO LATEST IN '{tmp_path}'")
        yield conn, tmp_path


def _answers(conn):
    conn.execute("SET enable_seqscan = off")
    return [conn.execute(f"SELECT q::text FROM ({sql.split(';')[-1]}) q").fetchall() for sql in QUERIES]


def test_restore_into_another_cluster_renumbers_values_and_roles(back_up, other):  # noqa: F811
    source, location = back_up
    other.execute("CREATE ROLE first")
    other.execute("CREATE ROLE reader")
    other.execute("SELECT lo_create(1)")
    assert code(other, f"RESTORE DATABASE defaultdb FROM '{location}'") == "42P04"
    other.execute("SELECT lo_unlink(1)")
    other.execute(f"RESTORE DATABASE defaultdb FROM '{location}'")
    assert _answers(other) == _answers(source)
    assert all(_answers(other))


def test_value_whose_object_is_not_restored_names_no_other_object(back_up, other):  # noqa: F811
    _, location = back_up
    other.execute(f"RESTORE TABLE t FROM '{location}'")
    assert rows(other, "SELECT c::text ~ '^[0-9]+$', c::oid > 2147483647 FROM t WHERE m IS NULL") == [
        (True, True)
    ]
    assert rows(other, "SELECT count(*) FROM pg_largeobject_metadata") == [(0,)]


@pytest.mark.quick
def test_template_copy_renumbers_values():
    async def run():
        db = Database()
        source = await db.session()
        assert not (await outcome(source, SCHEMA)).error
        await source.execute("CREATE DATABASE x TEMPLATE defaultdb")
        copy = await db.session("x")
        for sql in QUERIES:
            assert (await outcome(copy, sql)).rows == (await outcome(source, sql)).rows != []
        await source.execute("DROP OWNED BY keeper")
        assert (await error_of(source, "DROP ROLE keeper")).detail == "objects in database x"

    run_async(run())


WITH_FUNCTIONS = """
    CREATE TABLE t (c regclass PRIMARY KEY); CREATE TABLE offsets AS SELECT 1 AS n;
    CREATE FUNCTION shifted(c regclass) RETURNS int8 IMMUTABLE LANGUAGE sql
        AS 'SELECT c::oid::int8 + n FROM public.offsets';
    CREATE UNIQUE INDEX by_function ON t (shifted(c)); INSERT INTO t VALUES ('t')"""
BY_FUNCTION = "SELECT c::text FROM t WHERE shifted(c) = 't'::regclass::oid::int8 + 1"
IS_VALID = "SELECT indisvalid FROM pg_index WHERE indexrelid = 'by_function'::regclass"


@pytest.mark.parametrize("can_run", [True, False])
def test_copied_index_on_a_users_function_is_rebuilt_or_left_invalid(can_run):
    async def run():
        db = Database()
        source = await db.session()
        assert not (await outcome(source, WITH_FUNCTIONS)).error
        if not can_run:
            await source.execute("DROP TABLE offsets")
            assert (await error_of(source, "CREATE DATABASE x TEMPLATE defaultdb")).code == "42P01"
            await source.execute("DROP INDEX by_function")
            await source.execute("CREATE TABLE offsets AS SELECT 1 AS n")
            await source.execute("CREATE INDEX by_function ON t (shifted(c))")
            await source.execute("DROP TABLE offsets")
        await source.execute("CREATE DATABASE x TEMPLATE defaultdb")
        assert (await outcome(source, "SELECT current_database()")).rows == [["defaultdb"]]
        copy = await db.session("x")
        assert (await outcome(copy, f"{IS_VALID} AND indisvalid = {can_run}")).rows
        if not can_run:
            await copy.execute("CREATE TABLE offsets AS SELECT 1 AS n")
            await copy.execute("REINDEX INDEX by_function")
        assert (await outcome(copy, f"SET enable_seqscan = off; {BY_FUNCTION}")).rows == [["t"]]

    run_async(run())


def test_restored_index_on_a_users_function_is_rebuilt(tmp_path, other):  # noqa: F811
    with txndb.connect(":memory:", autocommit=True) as conn:
        for statement in WITH_FUNCTIONS.split(";"):
            conn.execute(statement)
        conn.execute(f"BACKUP DATABASE defaultdb INTO '{tmp_path}'")
    other.execute("CREATE ROLE first")
    other.execute(f"RESTORE DATABASE defaultdb FROM '{tmp_path}'")
    other.execute("SET enable_seqscan = off")
    assert rows(other, BY_FUNCTION) == [("t",)]
    assert rows(other, IS_VALID) == [(True,)]
