"""Added types, extensions and text search objects survive a restore."""

import pytest

from tests.support.backup.databases import code, now, rows
from tests.support.backup.databases import one as one
from tests.support.backup.databases import other as other
from tests.support.sql import harness
from tests.support.sql.harness import Database, run_async

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("target", ["", "TABLE t"])
@pytest.mark.parametrize("schema", ["public", "pg_catalog"])
def test_added_objects_are_restored_under_new_ids(one, other, tmp_path, target, schema):
    one.execute(
        "CREATE EXTENSION earthdistance CASCADE; CREATE TYPE span AS RANGE (SUBTYPE = text);"
        f"CREATE TEXT SEARCH DICTIONARY {schema}.d (TEMPLATE = snowball, LANGUAGE = german);"
        f"CREATE TEXT SEARCH CONFIGURATION {schema}.c (PARSER = default);"
        "ALTER TEXT SEARCH CONFIGURATION c ADD MAPPING FOR word WITH d;"
        "CREATE TABLE t (s span DEFAULT span('a', 'b'), l regconfig DEFAULT 'c', e earth DEFAULT ll_to_earth(0, 0));"
        "INSERT INTO t DEFAULT VALUES"
    )
    one.execute(f"BACKUP DATABASE defaultdb INTO '{tmp_path}'")
    other.execute("CREATE TABLE takes_ids (k serial); DROP TABLE takes_ids")
    other.execute(f"RESTORE {target} FROM '{tmp_path}'")
    other.execute("INSERT INTO t DEFAULT VALUES")
    query = "SELECT multirange(s)::text, to_tsvector(l, 'Häuser')::text, latitude(e) FROM t"
    assert rows(other, query) == [("{[a,b)}", "'haus':1", 0)] * 2
    assert code(other, "DROP TEXT SEARCH DICTIONARY d") == "2BP01"


def test_users_type_named_point_needs_its_schema_but_one_named_cube_does_not(one):
    one.execute("CREATE TYPE point AS (x int, y int); CREATE TYPE cube AS ENUM ('a')")
    query = "SELECT ('(1,2)'::public.point).y, 'a'::cube::text, 'point'::regtype::oid, 'public.point'::regtype::text"
    assert rows(one, query) == [(2, "a", 600, "public.point")]


@pytest.mark.quick
def test_only_a_superuser_restores_a_search_object_into_pg_catalog(one):
    one.execute(
        "CREATE TEXT SEARCH CONFIGURATION pg_catalog.c (COPY = simple); CREATE TABLE t (l regconfig DEFAULT 'c');"
        "CREATE ROLE ann; GRANT CREATE ON SCHEMA public TO ann;"
        "ALTER TABLE t OWNER TO ann; ALTER TEXT SEARCH CONFIGURATION c OWNER TO ann"
    )
    restore = f"RESTORE TABLE t {now(one)}"
    one.execute("DROP TABLE t; DROP TEXT SEARCH CONFIGURATION c; SET ROLE ann")
    assert code(one, restore) == "42501"
    one.execute("RESET ROLE")
    one.execute(restore)


def test_xml_and_crosstab_are_restored(one, other, tmp_path):
    one.execute(
        "CREATE EXTENSION tablefunc; CREATE TABLE t AS SELECT '<a>1</a>'::xml AS x;"
        "CREATE TRIGGER z BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger();"
        "CREATE VIEW v AS SELECT xpath('/a + 1', x)::text FROM crosstab('SELECT 1, 1, x FROM t') AS c(k int, x xml)"
    )
    one.execute(f"BACKUP DATABASE defaultdb INTO '{tmp_path}'")
    other.execute(f"RESTORE FROM '{tmp_path}'")
    assert rows(other, "TABLE v") == [("{2}",)]
    assert rows(other, "UPDATE t SET x = x RETURNING 1") == []


def test_users_objects_take_precedence_over_xml_and_crosstab():
    async def run():
        session = await Database().session()
        await session.execute("CREATE DOMAIN xml AS text")
        await session.execute("CREATE TABLE t AS SELECT '<'::xml AS x")
        assert await harness.rows(session, "SELECT 'xml'::regtype::oid > 142, 142::regtype::text") == [
            (True, "pg_catalog.xml")
        ]
        for name in ("xml", "xpath", "xmlparse", "xmlelement", "xml_is_well_formed", "crosstab", "crosstab2"):
            await session.execute(f"CREATE FUNCTION {name}(content varchar, b xml = '') RETURNS int RETURN 7")
            query = f"SELECT {name}(content || ''), f FROM t AS t(content), {name}('a', '<a/>') f"
            assert await harness.rows(session, query) == [(7, 7)]
        await session.execute(
            "CREATE FUNCTION suppress_redundant_updates_trigger() RETURNS trigger LANGUAGE plpgsql "
            "AS 'BEGIN RETURN NEW; END'"
        )
        await session.execute(
            "CREATE TRIGGER z BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()"
        )
        assert await harness.rows(session, "UPDATE t SET x = x RETURNING 1") == [(1,)]

    run_async(run())
