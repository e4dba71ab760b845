"""The cache of system rows gives the rows that are built from scratch, and builds only those that a query needs."""

import asyncio
import random
from functools import partial
from itertools import chain

import pytest
from msgspec.structs import replace

from tests.sql.system.random_ddl import SETUP, random_statement
from tests.support.frozen import old_database
from tests.support.sql.harness import Database, outcome, rows, run_async
from txndb.memory.budget import MemoryKind
from txndb.sql import bridge
from txndb.sql.catalog.readset import relations_of
from txndb.sql.catalog.virtual import RowRequest
from txndb.sql.executor import codegen
from txndb.sql.system import functions, pieces, row_cache
from txndb.sql.system.lookup import find_row
from txndb.sql.types.core import NAME, OID

PATHS = (("public",), ("s0", "s1"), ("s1", "s0"), ())
ROUNDS = 8
STATEMENTS_PER_ROUND = 8


def scanned(table, catalog, info, keys=None):
    return list(chain.from_iterable(table.scan(catalog, info, RowRequest(keys or {}))))


def check_table(table, catalog, info, chance):
    """Compare a table's scans by key, and then its full scan, with the rows that are built from scratch."""
    expected = list(table.rows(catalog, info))
    others = [at for at, column in enumerate(table.columns) if column.type_oid in (OID.oid, NAME.oid)]
    for at in [*table.rows_per_key, *chance.sample(others, min(1, len(others)))]:
        by_value = {}
        for row in expected[-150:]:  # The users' objects come last.
            by_value.setdefault(row[at], row)
        by_value.pop(None, None)
        for value in chance.sample(list(by_value), min(4, len(by_value))):
            other = chance.choice(list(table.rows_per_key) or [at])
            keys = {at: {value}, other: {by_value[value][other], expected[-1][other]} - {None}}
            for wanted in ({at: {value}}, keys):
                matching = expected
                for column, values in wanted.items():
                    matching = [row for row in matching if row[column] in values]
                assert scanned(table, catalog, info, wanted) == matching, (table.name, wanted)
    assert scanned(table, catalog, info) == expected, table.name


async def context_of(session):
    async with session.current_names():
        context = session.context.functions
        return replace(context, catalog=context.catalog.tracking(None))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(1))
def test_cached_rows_equal_those_built_from_scratch(seed):
    chance = random.Random(seed)

    async def scenario():
        database = Database()
        writer, reader = await database.session(), await database.session()
        assert not (await outcome(writer, SETUP)).error
        for _ in range(ROUNDS):
            await writer.execute("BEGIN")
            for _ in range(STATEMENTS_PER_ROUND):
                if (await outcome(writer, f"SAVEPOINT p; {random_statement(chance)}")).error:
                    await writer.execute("ROLLBACK TO p")
            contexts = [await context_of(writer), await context_of(reader)]
            await writer.execute(chance.choice(["COMMIT", "COMMIT", "ROLLBACK"]))
            path = chance.choice(PATHS)
            for context in contexts[: chance.choice([1, 1, 2])]:
                role = chance.choice([context.catalog.role("root"), *context.catalog.roles()])
                info = replace(context.info, role_id=role.id, search_path=chance.choice([path, PATHS[0]]))
                for table in context.virtual.tables():
                    if table.scan is not None:
                        await bridge.interruptible(partial(check_table, table, context.catalog, info, chance))

    run_async(scenario())


@pytest.mark.long(reason="The test above has other seeds.")
@pytest.mark.parametrize("seed", range(1, 4))
def test_cached_rows_with_further_seeds(seed):
    test_cached_rows_equal_those_built_from_scratch(seed)


@pytest.fixture
def built(monkeypatch):
    """Return a list that gets the name of each object whose rows the cache builds."""
    names = []
    keep_piece = row_cache.RowCache.keep_piece

    def note(cache, shelf, catalog, object_id, piece):
        names.append(piece.owner.name)
        keep_piece(cache, shelf, catalog, object_id, piece)

    monkeypatch.setattr(row_cache.RowCache, "keep_piece", note)
    return names


async def tenants(database, count=12):
    session = await database.session()
    tables = "; ".join(
        f"CREATE TABLE t{n} (id int PRIMARY KEY, a int DEFAULT 0 CHECK (a >= 0))" for n in range(count)
    )
    assert not (await outcome(session, f"CREATE ROLE guest; {tables}")).error
    return session


@pytest.mark.slow
@pytest.mark.parametrize(
    "query",
    [
        "SELECT column_default FROM information_schema.columns WHERE (table_schema, table_name) = ('public', 't1')",
        """SELECT attname, pg_get_expr(adbin, adrelid) FROM pg_attribute JOIN pg_class c ON c.oid = attrelid
        LEFT JOIN pg_attrdef ON adrelid = attrelid AND adnum = attnum WHERE relname ~ '^(t1)$'""",
        """SELECT pg_get_constraintdef(oid), obj_description(oid, 'pg_constraint'),
        (SELECT count(*) FROM pg_depend WHERE objid = c.oid) FROM pg_constraint c WHERE conrelid = 't1'::regclass""",
    ],
    ids=["filter", "join", "functions and subquery"],
)
def test_query_about_one_table_builds_only_its_rows(built, query):
    async def scenario():
        assert await rows(await tenants(Database()), query)

    run_async(scenario())
    assert set(built) == {"t1"}


@pytest.mark.slow
def test_rows_are_shared_and_ddl_rebuilds_only_those_of_what_it_changed(built, monkeypatch):
    query = (
        "SELECT count(*) FROM information_schema.columns WHERE ordinal_position < 3 AND table_name LIKE 't_'"
    )
    monkeypatch.delattr(pieces.Reader, "printed")  # The query does not read the defaults.

    async def scenario():
        session = await tenants(Database())
        assert await rows(session, query) == [(20,)]
        built.clear()
        await outcome(session, "GRANT SELECT (a) ON t1 TO guest; SET ROLE guest; SET search_path = ''")
        assert await rows(session, query) == [(1,)]

    run_async(scenario())
    assert built == ["t1"]


def test_rows_follow_an_object_that_they_reach_only_through_another():
    query = "SELECT collation_schema FROM information_schema.columns WHERE table_name = 't'"

    async def scenario():
        session = await Database().session()
        await outcome(
            session, 'CREATE SCHEMA s; CREATE COLLATION s.c FROM "C"; CREATE TABLE t (a text COLLATE s.c)'
        )
        assert await rows(session, query) == [("s",)]
        await session.execute("ALTER SCHEMA s RENAME TO renamed")
        assert await rows(session, query) == [("renamed",)]

    run_async(scenario())


def test_cursor_that_outlasts_its_search_path_leaves_no_wrong_text_for_others(monkeypatch):
    monkeypatch.setattr(row_cache, "BATCH_ROWS", 1)
    query = "SELECT definition FROM pg_views WHERE schemaname = 'public'"

    async def scenario():
        session = await tenants(Database(), 1)
        await outcome(session, "; ".join(f"CREATE VIEW v{n} AS SELECT id FROM t0" for n in range(4)))
        script = f"BEGIN; DECLARE c NO SCROLL CURSOR FOR {query}; FETCH c; SET LOCAL search_path = ''; FETCH ALL c; END"
        assert not (await outcome(session, script)).error
        assert ["public" in text for (text,) in await rows(session, query)] == [False] * 4

    run_async(scenario())


def test_look_up_by_a_function_is_in_the_read_set_whether_or_not_the_rows_are_cached():
    async def scenario():
        context = await context_of(await tenants(Database(), 1))
        table = context.catalog.table(context.info.database_id, "t0")
        for _ in range(2):
            noted = set()
            assert find_row(
                replace(context, catalog=context.catalog.tracking(noted)), "pg_class", oid=table.id
            )
            assert {relations_of(table.database_id), table.schema_id} <= noted

    run_async(scenario())


def test_rows_count_towards_the_budget_and_give_way_to_other_memory(monkeypatch):
    monkeypatch.setattr(row_cache, "RESERVE_DIVISOR", 1 << 16)
    query = "SELECT count(*) FROM pg_attribute WHERE attname = 'a'"
    shown = "SELECT bytes FROM txndb_internal.memory WHERE kind = 'catalog rows'"

    async def scenario():
        database = Database()
        session = await tenants(database)
        budget = database.services.budget
        assert await rows(session, query) == [(12,)]
        assert await rows(session, shown) == [(budget.bytes_by_kind[MemoryKind.CATALOG_ROWS],)]
        other = budget.open(MemoryKind.VALUE, None)
        other.pin(budget.spill_above_bytes)
        assert await rows(session, query) == [(12,)]
        assert budget.bytes_by_kind[MemoryKind.CATALOG_ROWS] <= budget.working_bytes >> 16

    run_async(scenario())


def test_building_rows_can_be_canceled_and_keeps_its_progress(built, monkeypatch):
    monkeypatch.setattr(bridge, "STATEMENT_TURN_STEPS", 10)
    monkeypatch.setattr(bridge._BridgeGreenlet, "next_turn", 10)
    query = "SELECT count(*) FROM pg_index"

    async def scenario():
        session = await tenants(Database())
        keep_piece = row_cache.RowCache.keep_piece

        def keep_and_cancel(*arguments):
            keep_piece(*arguments)
            if len(built) == 1:
                asyncio.get_running_loop().call_soon(session.cancel)

        monkeypatch.setattr(row_cache.RowCache, "keep_piece", keep_and_cancel)
        assert (await outcome(session, query)).error == "57014"
        assert len(built) < 12
        assert await rows(session, query) == [(12,)]

    run_async(scenario())
    assert len(built) == 12


def test_look_ups_reuse_their_rows_while_memory_is_short(built):
    async def scenario():
        database = Database()
        session = await tenants(database)
        other = database.services.budget.open(MemoryKind.VALUE, None)
        other.pin(other.budget.spill_above_bytes)
        for _ in range(2):
            assert await rows(session, "SELECT relkind FROM pg_class WHERE relname = 't1'") == [("r",)]

    run_async(scenario())
    assert built == ["t1"]


def test_text_that_was_printed_for_one_role_is_not_shown_to_another():
    query = "SELECT column_default FROM information_schema.columns WHERE table_name = 't'"
    setup = """CREATE SCHEMA s; CREATE TEXT SEARCH CONFIGURATION s.c (COPY = simple); SET search_path = public, s;
    CREATE TABLE t (a regconfig DEFAULT 'c'); CREATE ROLE guest; GRANT SELECT ON t TO guest"""

    async def scenario():
        session = await Database().session()
        assert not (await outcome(session, setup)).error
        assert await rows(session, query) == [("'c'::regconfig",)]
        await session.execute("SET ROLE guest")
        assert await rows(session, query) == [("'s.c'::regconfig",)]

    run_async(scenario())


def test_functions_that_describe_objects_let_other_tasks_run(monkeypatch):
    query = "SELECT count(pg_get_indexdef(o)) FROM unnest($1::oid[]) o"
    turns = []
    find_index = functions.find_index

    def note_turn(*arguments):
        turns.append(0)
        asyncio.get_running_loop().call_soon(turns.append, 1)
        return find_index(*arguments)

    async def scenario():
        await rows(await Database().session(), query, [1] * 500)

    monkeypatch.setattr(functions, "find_index", note_turn)
    run_async(scenario())
    assert 1 in turns[:250]


def test_parts_with_the_oids_of_an_older_release_are_found_by_key(built):
    query = "SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE conrelid = 't1'::regclass AND contype = 'c'"

    async def scenario():
        tables = (f"CREATE TABLE t{n} (a int CHECK (a >= 0))" for n in range(3))
        session = await (await old_database(18, *tables)).session()
        assert await rows(session, query) == [("CHECK ((a >= 0))",)]

    run_async(scenario())
    assert set(built) == {"t1"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("condition", "count"),
    [
        ("relname = 'T1' COLLATE caseless", 1),
        ("relname COLLATE caseless = ANY ('{T1,T2}')", 2),
        ("relname = ANY (ARRAY['T1', 'T2'] COLLATE caseless)", 2),
        ("relname = 't1 '::char(3)", 1),
        ("relname = ANY ('{{t1,NULL},{t2,t1}}'::text[])", 2),
        ("relname IN ('t1', 't2') AND relname IN ('t2', 't0', NULL)", 1),
        ("relname = 't1' OR relname = 't2'", 2),
        ("relname ~ '^(t1|t2)$'", 2),
        ("relname ~* '^(T1)$'", 1),
        ("relname <> ALL ('{t1}'::name[]) AND relname LIKE 't_'", 2),
        ("oid = ANY (ARRAY['t1', 't2']::regclass[])", 2),
        ("oid = 't1'::regclass::bigint", 1),
        ("oid::regclass IN ('t1', 't2')", 2),
        ("oid = NULL", 0),
    ],
)
def test_keys_leave_out_no_row_that_the_condition_allows(condition, count):
    async def scenario():
        session = await tenants(Database(), 3)
        options = "provider = icu, locale = 'und-u-ks-level2', deterministic = false"
        await session.execute(f"CREATE COLLATION caseless ({options})")
        assert await rows(session, f"SELECT count(*) FROM pg_class WHERE {condition}") == [(count,)]

    run_async(scenario())


@pytest.mark.slow
def test_visible_relations_are_the_same_by_key_and_by_a_full_scan():
    query = "SELECT oid FROM pg_class WHERE pg_table_is_visible(oid)"

    async def scenario():
        session = await Database().session()
        assert not (await outcome(session, f"{SETUP}; CREATE TEMP TABLE t0 (id serial PRIMARY KEY)")).error
        for path in ("public", "s1, s0, pg_temp", "''", 'information_schema, "$user", missing, s0'):
            await session.execute(f"SET search_path = {path}")
            assert await rows(session, query) == await rows(session, f"{query} OR oid = 0")

    run_async(scenario())


def test_array_of_keys_is_not_searched_anew_for_each_row(monkeypatch):
    monkeypatch.delattr(codegen, "_quantified")  # This is the linear search.
    query = "SELECT relname FROM pg_class WHERE oid = ANY ($1::oid[]) AND relname = ANY ($2::text[])"

    async def scenario():
        session = await Database().session()
        assert await rows(session, query, [1247, 1259], ["pg_class", "pg_proc"]) == [("pg_class",)]

    run_async(scenario())
