"""ALTER STATEMENT attaches settings to a query id, and `txndb.disabled_indexes` keeps the planner from indexes."""

import asyncio
import re
from random import Random

import pytest

import txndb
from tests.support.backup.databases import one as one
from tests.support.backup.databases import other as other
from tests.support.cluster.clients import OK, WAITS, Client
from tests.support.cluster.lease_world import dispose_worlds, leased
from tests.support.console import ConsoleWorld
from tests.support.second_site import following_by_hand
from tests.support.sql.harness import Database, error_of, outcome, rows, run_async, run_script
from tests.support.standby import code_of
from txndb.exceptions import TxndbError
from txndb.releases.versions import Since
from txndb.sql.catalog.activity import query_id_of
from txndb.sql.session.shared.statement_stats import shown_text
from txndb.sql.session.shortcuts import pipelines
from txndb.sql.session.shortcuts.routing import Route

pytestmark = pytest.mark.slow

TABLES = """
CREATE EXTENSION pg_stat_statements;
CREATE TABLE t (k int PRIMARY KEY, u int UNIQUE, a int, tags int[]);
CREATE INDEX by_a ON t (a);
CREATE INDEX by_tags ON t USING gin (tags);
INSERT INTO t SELECT n, n, n % 50, ARRAY[n] FROM generate_series(1, 200) n;
CREATE TABLE p (k int PRIMARY KEY, a int) PARTITION BY RANGE (k);
CREATE TABLE low PARTITION OF p FOR VALUES FROM (0) TO (100);
CREATE TABLE high PARTITION OF p FOR VALUES FROM (100) TO (300) PARTITION BY RANGE (k);
CREATE TABLE top PARTITION OF high FOR VALUES FROM (100) TO (300);
CREATE INDEX "ByA" ON p (a);
INSERT INTO p SELECT k, a FROM t;
ANALYZE
"""
LISTED = "SELECT queryid, name, setting FROM txndb_internal.statement_settings"
CANCELED = "57014"


def id_of(sql):
    return query_id_of(shown_text(sql))


def alter(sql, change):
    return f"ALTER STATEMENT {id_of(sql)} {change}"


async def session_with_tables():
    session = await Database().session()
    await run_script(session, TABLES)
    return session


async def plan_of(session, sql, options=""):
    return "\n".join(line for (line,) in await rows(session, f"EXPLAIN (COSTS OFF{options}) {sql}"))


async def indexes_read(session, work):
    """Return the names of the indexes that `work` scans."""
    scans = session.services.statements.scans
    before = dict(scans)
    await work
    catalog = session.services.leases.current_catalog()
    return {
        index.name
        for (table_id, index_id), count in scans.items()
        for index in catalog.by_id(table_id).all_indexes
        if count > before.get((table_id, index_id), 0)
        and index.id == (index_id or catalog.by_id(table_id).primary.id)
    }


@pytest.fixture
def worlds():
    yield
    dispose_worlds()


def test_explain_and_both_protocols_give_the_id_of_pg_stat_statements():
    statements = (
        "SELECT * FROM t WHERE k = -5 AND a IN (1, 2, 3, 4, 5, 6, 7, 8, 9, 10) /* a comment */ LIMIT 1;",
        "(SELECT date '2020-01-01', interval '5' day, 'x'::text) UNION ALL SELECT NULL, NULL, $$y$$ ORDER BY 1",
        "WITH gone AS (DELETE FROM t WHERE k = 0 RETURNING k)\n  TABLE gone",
        "INSERT INTO t VALUES (1,NULL,2),( 2,3,4 ),(3,NULL,5) ON CONFLICT DO NOTHING",
        "VALUES (true,'a', now()), (false,'b',now())",
        f"SELECT {' + '.join(['a'] * 20)} FROM t WHERE k IN ({', '.join(map(str, range(900)))})",
    )

    async def scenario():
        session = await session_with_tables()
        for sql in statements:
            await session.execute("SELECT pg_stat_statements_reset()")
            await run_script(session, sql)
            await session.run_prepared(await session.prepare("", sql), ())
            ((query_id, calls),) = await rows(
                session, "SELECT queryid, calls FROM pg_stat_statements WHERE query NOT LIKE '%pg_stat%'"
            )
            assert calls == 2, sql
            await run_script(session, f"DEALLOCATE ALL; PREPARE q AS {sql}")
            for explained in (sql, "EXECUTE q"):
                for before in ("", "SELECT 1; "):
                    lines = (await outcome(session, f"{before}EXPLAIN (VERBOSE) {explained}")).rows
                    assert lines[-1] == [f"Query Identifier: {query_id}"], (before, explained)

    run_async(scenario())


def test_explain_shows_the_query_id_right_after_the_extension_is_created():
    with txndb.connect(":memory:", autocommit=True) as connection:
        connection.execute("CREATE EXTENSION pg_stat_statements")
        plan = connection.execute("EXPLAIN (VERBOSE) SELECT 1").fetchall()
        assert plan[-1] == (f"Query Identifier: {id_of('SELECT 1')}",)


@pytest.mark.quick
def test_query_ids_never_change_because_the_catalog_stores_them():
    assert id_of("SELECT total FROM orders WHERE customer = 7 AND total > 9") == -1437976293214427146


@pytest.mark.parametrize(
    ("sql", "disabled", "usual", "steered"),
    [
        ("SELECT a FROM t WHERE u = 7", "t_u_key", {"t_u_key"}, {"t_pkey"}),
        ("UPDATE t SET a = a WHERE u = 7", "t_u_key", {"t_u_key"}, {"t_pkey"}),
        ("SELECT k FROM p WHERE a = 7", '"ByA"', {"low_a_idx", "top_a_idx"}, {"low_pkey", "top_pkey"}),
    ],
)
def test_attached_setting_steers_cached_and_prepared_statements_and_no_other(sql, disabled, usual, steered):
    async def scenario():
        session = await session_with_tables()
        prepared = await session.prepare("p", sql)
        await session.execute(f"PREPARE q AS {sql}")

        async def pipeline():
            if session.router.route(prepared.source, is_pipelined=True) is Route.SET:
                _ = [results async for results in pipelines.run(session, prepared, [(), ()])]
            else:
                session.bind("", "p")
                await session.run_portal("", 1)
            await session.sync()

        async def block():
            for text in ("BEGIN", sql, sql, "COMMIT"):
                await session.execute(text)

        async def check(expected):
            for run in (
                lambda: session.execute(sql),
                lambda: session.run_prepared(prepared, ()),
                lambda: session.execute("EXECUTE q"),
                lambda: run_script(session, f"SELECT 1; {sql}"),
                pipeline,
                block,
            ):
                for _ in range(2):
                    assert set() < await indexes_read(session, run()) <= expected
                    assert await indexes_read(session, session.execute(f"{sql} AND true")) == usual

        await check(usual)
        await session.execute(alter(sql, f"SET txndb.disabled_indexes = {disabled}"))
        await check(steered)
        assert await rows(session, "SHOW txndb.disabled_indexes") == [("",)]
        await session.execute(alter(sql, "RESET ALL"))
        await check(usual)

    run_async(scenario())


def test_cursors_and_reads_of_the_past_are_steered_but_the_bodies_of_functions_are_not():
    async def scenario():
        session = await session_with_tables()
        sql = "SELECT k FROM p WHERE a = 7"
        await session.execute(
            f"CREATE FUNCTION f() RETURNS void LANGUAGE plpgsql AS 'BEGIN PERFORM {sql[7:]}; END'"
        )
        ((then,),) = await rows(session, "SELECT clock_timestamp()::text")
        for steered in (sql, "SELECT f()"):
            await session.execute(alter(steered, "SET txndb.disabled_indexes = bya"))
        for script in (
            f"BEGIN; DECLARE c CURSOR FOR {sql}; FETCH ALL c; COMMIT",
            f"BEGIN AS OF SYSTEM TIME '{then}'; {sql}; COMMIT",
        ):
            assert await indexes_read(session, run_script(session, script)) == {"low_pkey", "top_pkey"}
        assert await indexes_read(session, session.execute("SELECT f()")) == {"low_a_idx", "top_a_idx"}

    run_async(scenario())


def test_disabled_indexes_change_no_result_and_still_enforce_their_constraints():
    statements = (
        "SELECT * FROM t WHERE k = 5",
        "SELECT k FROM t WHERE a = 3 OR u = 9 OR k IN (1, 2) ORDER BY k DESC LIMIT 4",
        "SELECT min(k), max(a) FROM t WHERE k > 3",
        "SELECT k FROM t WHERE tags @> ARRAY[4]",
        "SELECT t.k, p.k FROM t JOIN p ON p.a = t.k WHERE t.u < 3 ORDER BY 1, 2 FOR UPDATE SKIP LOCKED",
        "SELECT k FROM p ORDER BY k DESC LIMIT 2",
        "SELECT k FROM t WHERE ctid = (SELECT ctid FROM t WHERE u = 8)",
        "INSERT INTO t VALUES (900, 1)",
        "INSERT INTO t VALUES (1, 900)",
        "INSERT INTO t VALUES (900, 1) ON CONFLICT (u) DO UPDATE SET a = -1 RETURNING k",
        "MERGE INTO t USING p ON t.k = p.k AND p.a = 2 WHEN MATCHED THEN DELETE RETURNING 1",
    )
    names = ["t_pkey", "t_u_key", "by_a", "by_tags", "p_pkey", "bya", "low_pkey"]

    async def scenario():
        session = await session_with_tables()

        async def outcomes(disabled):
            await session.execute(f"SET txndb.disabled_indexes = '{', '.join(disabled)}'")
            results = []
            for sql in statements:
                assert not [
                    name
                    for name in disabled
                    if re.search(rf"(using|on) {name}\b", await plan_of(session, sql))
                ]
                await session.execute("BEGIN")
                results.append(await outcome(session, sql))
                await session.execute("ROLLBACK")
            return results

        expected = await outcomes([])
        assert [result.error for result in expected if result.error] == ["23505", "23505"]
        for disabled in (names, *(Random(seed).sample(names, 3) for seed in range(4))):
            assert await outcomes(disabled) == expected, disabled

    run_async(scenario())


def test_attached_timeout_ends_a_waiting_statement_on_every_node_and_route_and_no_other(worlds):
    world = leased()
    sql = "UPDATE t SET v = 1 WHERE k = 1"
    clients = [Client(world, node, sql, "SET statement_timeout = '3s'") for node in (1, 2, 3)]
    world.at(1, alter(sql, "SET statement_timeout = 1200"))
    world.restart(3)
    clients[2] = Client(world, 3, sql, "SET txndb.batch_statements = off")
    holder = Client(world, 1, "BEGIN", "UPDATE t SET v = v + 1")
    for client in clients:
        for statements in ([sql], ["BEGIN", sql]):
            assert client.send(*statements, within_s=1) == WAITS
            assert client.outcome() == CANCELED
            client.do("ROLLBACK")
        assert client.send("SELECT pg_sleep(2)", within_s=2.5) == OK

    async def pipeline():
        session = await world.node(2).sql.new_session("root", "defaultdb", {})
        prepared = await session.prepare("", sql)
        assert session.router.route(prepared.source, is_pipelined=True) is Route.SET
        with pytest.raises(TxndbError, match="statement timeout"):
            _ = [results async for results in pipelines.run(session, prepared, [(), ()])]

    world.finish(world.hosts[1].incarnation.spawn(pipeline()), 2)
    clients[0].do(alter(sql, "SET statement_timeout = 0"))
    assert clients[0].send(sql, within_s=4) == WAITS
    holder.do("ROLLBACK")
    assert clients[0].outcome() == OK


def test_attached_timeout_covers_each_fetch_of_a_portal_and_the_rest_of_a_stream():
    async def scenario():
        session = await Database().session()
        sql = "SELECT n FROM generate_series(1, 1000000000) n WHERE n < 20000 OR n % 2 = 3"
        await session.execute(alter(sql, "SET statement_timeout = 250"))
        await session.prepare("", sql)

        async def portal():
            session.bind("", "")
            await session.run_portal("", 1)
            await session.run_portal("")

        async def stream():
            session.enable_streaming()
            _ = [batch async for batch in (await session.execute(sql)).rest]

        for work in (portal, stream):
            with pytest.raises(TxndbError, match="statement timeout"):
                await asyncio.wait_for(work(), 60)
            await session.sync()

    run_async(scenario())


def test_changes_are_transactional_keep_each_other_and_abort_no_transaction(worlds):
    world = leased()
    bystander = Client(world, 3, "BEGIN", "UPDATE t SET v = 11")
    clients = [Client(world, node) for node in (1, 2)]
    for number, client in enumerate(clients, 1):
        client.send(f"ALTER STATEMENT {number} SET enable_sort = no", within_s=0)
    assert [client.outcome(within_s=3) for client in clients] == [OK, OK]
    clients[0].do("BEGIN", "ALTER STATEMENT 1 RESET enable_sort", "ROLLBACK")
    bystander.do("UPDATE t SET v = 12", "COMMIT")
    assert bystander.do(LISTED) == [(1, "enable_sort", "off"), (2, "enable_sort", "off")]
    clients[1].do("ALTER STATEMENT 1 SET enable_sort TO DEFAULT", "ALTER STATEMENT 2 RESET ALL")
    assert world.node(2).sql.leases.current_catalog().attached is None


@pytest.mark.quick
def test_refusals_and_warnings():
    async def scenario():
        database = Database()
        session = await database.session()
        await session.execute("CREATE USER ada CREATEROLE CREATEDB")
        for sql, code in {
            "ALTER STATEMENT 1 SET role = ada": "55P02",
            "ALTER STATEMENT 1 SET search_path = x": "55P02",
            "ALTER STATEMENT 1 SET hnsw.ef_search = 1": "55P02",
            "ALTER STATEMENT 1 SET app.tenant = 1": "55P02",
            "ALTER STATEMENT 1 SET enable_sort = maybe": "22023",
            "ALTER STATEMENT 1 SET txndb.disabled_indexes = 'a,,b'": "22023",
            "ALTER STATEMENT 1 SET LOCAL enable_sort = on": "42601",
            "ALTER STATEMENT 9223372036854775808 RESET ALL": "22003",
            alter("SHOW ALL", "SET statement_timeout = 1"): "42809",
            "BEGIN READ ONLY; ALTER STATEMENT 1 RESET ALL": "25006",
        }.items():
            await session.execute("SHOW ALL")
            assert (await error_of(session, sql)).code == code, sql
        await session.execute("ROLLBACK")
        await session.execute("ALTER STATEMENT -9223372036854775808 SET txndb.disabled_indexes = typo")
        assert [notice.severity for notice in session.notices] == ["NOTICE", "WARNING"]
        ada = await database.session(user="ada")
        for sql in ("ALTER STATEMENT 1 RESET ALL", LISTED):
            assert (await error_of(ada, sql)).code == "42501"
        older = await Database(Since.ATTACHED_SETTINGS - 1).session()
        assert (await error_of(older, "ALTER STATEMENT 1 SET enable_sort = off")).code == "0A000"

    run_async(scenario())


@pytest.mark.quick
def test_first_hint_of_a_session_gets_a_notice_also_if_its_plan_is_cached():
    async def scenario():
        database = Database()
        await (await database.session()).execute("CREATE TABLE t (k int PRIMARY KEY)")
        hinted = "/*+ SeqScan(t) */ SELECT * FROM t WHERE k = 1"
        for sql, count in (
            ("SELECT '/*+ SeqScan(t) */' /* SeqScan(t) */ /*+++*/", 0),
            (hinted, 1),
            (hinted, 1),
            (f"EXPLAIN {hinted}", 1),
        ):
            session = await database.session()
            for _ in range(2):
                await session.execute(sql)
            assert ["ALTER STATEMENT" in notice.hint for notice in session.notices] == [True] * count

    run_async(scenario())


def test_only_a_restore_of_the_configuration_brings_the_settings(one, other, tmp_path):
    one.execute("ALTER STATEMENT 20000 SET statement_timeout = '2s'")
    one.execute(f"BACKUP INTO '{tmp_path}'")
    other.execute("ALTER STATEMENT 1 SET enable_sort = off")
    other.execute(f"RESTORE FROM '{tmp_path}'")
    assert other.execute(LISTED).fetchall() == [(1, "enable_sort", "off")]
    other.execute(f"RESTORE FROM '{tmp_path}' WITH cluster_configuration")
    assert other.execute(LISTED).fetchall() == [(1, "enable_sort", "off"), (20000, "statement_timeout", "2s")]


def test_catalogs_that_pg_dump_reads_do_not_show_the_settings():
    async def scenario():
        session = await Database().session()
        catalogs = ("pg_db_role_setting", "pg_depend", "pg_shdepend", "pg_shdescription", "pg_init_privs")
        before = [await rows(session, f"TABLE {name}") for name in catalogs]
        await session.execute("ALTER STATEMENT 1 SET enable_sort = off")
        assert [await rows(session, f"TABLE {name}") for name in catalogs] == before

    run_async(scenario())


def test_standby_follows_the_settings_of_its_source(worlds):
    sql = "SELECT pg_sleep(1)"
    standby = following_by_hand(alter(sql, "SET statement_timeout = 50"))
    connection = standby.connect(1)
    assert code_of(standby, connection, sql) == CANCELED
    assert code_of(standby, connection, alter(sql, "RESET ALL")) == "25006"
    standby.first.at(1, alter(sql, "RESET ALL"))
    standby.apply_increment()
    assert standby.execute(connection, LISTED) == []
    assert code_of(standby, connection, sql) == ""


def test_console_shows_the_query_id_and_its_settings(worlds):
    world = ConsoleWorld()
    world.at(2, "SELECT 1", alter("SELECT 1", "SET enable_sort = off"))
    assert f"Query id {id_of('SELECT 1')} with enable_sort = 'off'" in world.text("statements")
