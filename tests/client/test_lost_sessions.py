"""The driver replaces a lost session only if it had no state, and reports 08007 for a write whose answer is lost."""

import asyncio
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
import sqlalchemy

import txndb
from tests.support.client.relay import Relay
from tests.support.waiting import wait_until
from txndb import aio
from txndb.client.effects import may_commit
from txndb.pgwire import backend
from txndb.text.session_state import REPORT_OPTION

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def admin(node_url):
    with txndb.connect(node_url, autocommit=True) as connection:
        connection.execute("CREATE DATABASE lost_sessions")
        connection.execute("CREATE ROLE lost_tenant")
        with connection.clone(database="lost_sessions") as inner:
            inner.executescript("""
                CREATE TABLE paid (n int);
                CREATE FUNCTION pay() RETURNS int LANGUAGE sql AS 'INSERT INTO paid VALUES (1) RETURNING n';
                CREATE PROCEDURE settle() LANGUAGE sql AS 'INSERT INTO paid VALUES (1)';
                CREATE FUNCTION enter() RETURNS text LANGUAGE sql AS $$SELECT set_config('app.id', '7', false)$$
            """)
            yield inner
        connection.execute("DROP DATABASE lost_sessions WITH (FORCE)")
        connection.execute("DROP ROLE lost_tenant")


@pytest.fixture
def relay(admin, node_url):
    with closing(Relay(node_url, "lost_sessions")) as running:
        yield running
    admin.execute("DELETE FROM paid")


@pytest.fixture
def conn(relay):
    with closing(txndb.connect(relay.url, autocommit=True)) as connection:
        yield connection


def assert_needs_reconnect(conn):
    for _ in range(2):
        with pytest.raises(txndb.errors.ConnectionFailure):
            conn.execute("SELECT 1")
        conn.rollback()
    assert conn.broken
    conn.reconnect()
    assert conn.execute("SELECT current_user").fetchone() == ("root",)


@pytest.mark.parametrize(
    "state",
    [
        "SET ROLE lost_tenant",
        "SET SESSION AUTHORIZATION lost_tenant",
        "SET default_transaction_read_only = on",
        "SELECT enter()",
        "CREATE TEMPORARY TABLE paid (n int)",
        "SELECT pg_advisory_lock(1)",
        "LISTEN news",
        "PREPARE one AS SELECT 1",
        "DECLARE one CURSOR WITH HOLD FOR SELECT 1",
        "SELECT setseed(0.5)",
        "SET ROLE lost_tenant; COMMIT; BEGIN; RESET ROLE",
        "BEGIN; SELECT pg_advisory_lock(2)",
    ],
)
def test_session_with_state_is_replaced_only_by_reconnect(relay, conn, state):
    conn.execute(state)
    relay.cut(conn)
    conn.rollback()
    assert_needs_reconnect(conn)


@pytest.mark.parametrize(
    "work",
    [
        "SET ROLE lost_tenant; RESET ROLE",
        "SELECT pg_advisory_lock(3); SELECT pg_advisory_unlock(3)",
        "LISTEN news; CREATE TEMPORARY TABLE paid (n int); DROP TABLE paid; UNLISTEN *",
        "BEGIN; SET LOCAL ROLE lost_tenant; SELECT pg_advisory_xact_lock(4); DECLARE one CURSOR FOR SELECT 1",
        "BEGIN; SET ROLE lost_tenant",
    ],
)
def test_session_without_state_is_replaced_silently(relay, conn, work):
    conn.execute(work)
    relay.cut(conn)
    conn.rollback()
    assert conn.execute("SELECT current_user").fetchone() == ("root",)


def test_settings_that_the_driver_replays_are_no_state(relay):
    with txndb.connect(f"{relay.url}&search_path=mine", autocommit=True) as conn:
        for read_only, shown in ((True, "on"), (None, "off"), (True, "on")):
            conn.read_only = read_only
            for _ in range(2):
                row = conn.execute(
                    "SELECT current_setting('search_path'), current_setting('transaction_read_only')"
                )
                assert row.fetchone() == ("mine", shown)
                relay.cut(conn)


@pytest.mark.parametrize(
    ("before", "request_text", "answer"),
    [
        ("SELECT 1", "SET ROLE lost_tenant", b"SET"),
        ("SELECT 1", "SELECT enter()", b"SELECT 1"),
        ("BEGIN; SELECT enter()", "COMMIT", b"COMMIT"),
        ("BEGIN; LISTEN news", "COMMIT", b"COMMIT"),
        ("BEGIN; CREATE TEMPORARY TABLE paid (n int)", "COMMIT", b"COMMIT"),
    ],
)
def test_session_counts_as_having_state_if_the_report_of_it_is_lost(
    relay, conn, before, request_text, answer
):
    conn.execute(before)
    relay.lose_answer = answer
    with pytest.raises(txndb.OperationalError):
        conn.execute(request_text)
    assert_needs_reconnect(conn)


def test_session_of_a_server_that_reports_nothing_counts_as_having_state(relay):
    relay.renamed = (REPORT_OPTION.encode(), REPORT_OPTION[:-1].encode() + b"_")
    with txndb.connect(relay.url, autocommit=True) as conn:
        relay.cut(conn)
        assert_needs_reconnect(conn)


def test_login_is_repeated_without_the_option_that_an_old_pgbouncer_refuses():
    refusal = (("S", "FATAL"), ("C", "08P01"), ("M", f"unsupported startup parameter: {REPORT_OPTION}"))

    def serve(listener):
        for _ in range(2):
            with listener.accept()[0] as client:
                is_refused = REPORT_OPTION.encode() in client.recv(1000)
                welcome = backend.AUTHENTICATION_OK + backend.READY["I"]
                client.sendall(backend.response(b"E", refusal) if is_refused else welcome)

    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as pool:
        listener.settimeout(30)
        serving = pool.submit(serve, listener)
        txndb.connect(f"txndb://127.0.0.1:{listener.getsockname()[1]}?sslmode=disable").close()
        serving.result()


def test_embedded_session_with_state_is_replaced_only_by_reconnect():
    with txndb.connect(autocommit=True) as conn:
        conn.execute("SET search_path = mine")
        with pytest.raises(txndb.errors.AdminShutdown):
            conn.execute("SELECT pg_terminate_backend(pg_backend_pid()), pg_sleep(60)")
        assert_needs_reconnect(conn)


def test_run_transaction_does_not_retry_in_a_session_that_lacks_the_state(relay, conn):
    users = []

    def work(conn):
        users.append(conn.execute("SELECT current_user").fetchone()[0])
        relay.cut(conn)
        conn.execute("SELECT 1")

    conn.execute("SET ROLE lost_tenant")
    with pytest.raises(txndb.errors.ConnectionFailure, match=r"closed|reset|pipe"):
        txndb.run_transaction(conn, work)
    assert users == ["lost_tenant"]


def test_asyncio_driver_follows_the_same_rules(relay):
    async def scenario():
        async with await aio.connect(relay.url, autocommit=True) as conn:
            relay.lose_answer = b"INSERT"
            with pytest.raises(txndb.errors.TransactionResolutionUnknown):
                await conn.execute("INSERT INTO paid VALUES (1)")
            await conn.execute("SET ROLE lost_tenant")
            relay.cut(conn)
            with pytest.raises(txndb.errors.ConnectionFailure):
                await aio.run_transaction(conn, lambda _: conn.execute("SELECT 1"))
            await conn.reconnect()
            assert await (await conn.execute("SELECT count(*) FROM paid")).fetchone() == (1,)

    asyncio.run(scenario())


@pytest.mark.parametrize("has_creator", [False, True])
def test_sqlalchemy_prepares_every_new_session_and_reports_a_lost_write(relay, has_creator):
    options = {"creator": lambda: txndb.connect(relay.url)} if has_creator else {}
    engine = sqlalchemy.create_engine(relay.url, pool_pre_ping=True, isolation_level="AUTOCOMMIT", **options)

    @sqlalchemy.event.listens_for(engine, "connect")
    def prepare(connection, _):
        connection.execute("SET app.id = 7")
        connection.commit()

    with engine.connect() as connection:
        pooled = connection.connection.dbapi_connection
    relay.cut(pooled)
    with engine.connect() as connection:
        assert connection.exec_driver_sql("SHOW app.id").scalar() == "7"
        relay.lose_answer = b"INSERT"
        with pytest.raises(sqlalchemy.exc.OperationalError) as caught:
            connection.exec_driver_sql("INSERT INTO paid VALUES (1)")
    assert caught.value.connection_invalidated and caught.value.orig.sqlstate == "08007"
    engine.dispose()


def copy_in_block(conn):
    with conn.cursor().copy("COPY paid FROM STDIN") as copy:
        copy.write_row([1])


def copy_out_block(conn):
    with conn.cursor().copy(COPY_OF_INSERT) as copy:
        copy.read()


COPY_OF_INSERT = "COPY (INSERT INTO paid VALUES (1) RETURNING n) TO STDOUT"
WRITES = {
    "simple": (lambda conn: conn.execute("INSERT INTO paid VALUES (1)"), b"INSERT"),
    "parameters": (lambda conn: conn.execute("INSERT INTO paid VALUES (%s)", [1]), b"INSERT"),
    "many": (lambda conn: conn.executemany("INSERT INTO paid VALUES (%s)", [[1], [0]]), b"Z\0\0\0\5I"),
    "batches": (
        lambda conn: conn.executemany("INSERT INTO paid VALUES (%s)", [[1]] + [[0]] * 300),
        b"COMMIT",
    ),
    "function": (lambda conn: conn.cursor().callproc("pay"), b"SELECT 1"),
    "procedure": (lambda conn: conn.execute("CALL settle()"), b"CALL"),
    "block": (lambda conn: conn.execute("BEGIN; INSERT INTO paid VALUES (1); COMMIT"), b"COMMIT"),
    "script": (lambda conn: conn.executescript("INSERT INTO paid VALUES (1); SELECT 1"), b"SELECT 1"),
    "copy in": (lambda conn: conn.copy_in("COPY paid FROM STDIN", [b"1\n"]), b"COPY 1"),
    "copy in block": (copy_in_block, b"COPY 1"),
    "copy out": (lambda conn: list(conn.copy_out(COPY_OF_INSERT)), b"COPY 1"),
    "copy out block": (copy_out_block, b"COPY 1"),
}


@pytest.mark.parametrize("way", WRITES)
def test_committed_write_whose_answer_is_lost_has_an_unknown_outcome(admin, relay, conn, way):
    write, relay.lose_answer = WRITES[way]
    with pytest.raises(txndb.errors.TransactionResolutionUnknown):
        write(conn)
    assert not conn.in_transaction
    assert admin.execute("SELECT sum(n) FROM paid").fetchone() == (1,)


def test_request_that_cannot_have_committed_is_a_connection_failure(relay, conn):
    for sql, relay.lose_answer in (
        ("SELECT count(*) FROM paid", b"SELECT"),
        ("BEGIN; DELETE FROM paid", b"DELETE"),
    ):
        with pytest.raises(txndb.errors.ConnectionFailure):
            conn.execute(sql)


@pytest.mark.parametrize(
    ("sql", "commits"),
    [
        ("SELECT max(a), 'insert f(' FROM t WHERE a IN (1) AND (b) FOR UPDATE", False),
        ("COPY t (a, b) TO STDOUT (FORMAT csv)", False),
        ("SET a.b = 1; SHOW a.b", False),
        ("BEGIN; INSERT INTO t VALUES (1); ROLLBACK TO one; DELETE FROM t", False),
        ("BEGIN; ROLLBACK; DELETE FROM t", True),
        ("WITH gone AS (DELETE FROM t) SELECT", True),
        ("SELECT 1 INTO t", True),
        ('SELECT "count"()', True),
        ("SELECT mine.count /* of mine */ (1)", True),
        ("EXPLAIN ANALYZE UPDATE t SET a = 1", True),
        ("SET CLUSTER SETTING rebalance = off", True),
        ("DO $$ BEGIN END $$", True),
    ],
)
def test_only_a_request_that_is_known_to_be_harmless_cannot_commit(sql, commits):
    assert may_commit(sql, in_transaction=False) == commits


@pytest.mark.parametrize(
    ("sql", "is_in_doubt"),
    [("INSERT INTO paid VALUES (1)", True), ("INSERT INTO paid SELECT 1 FROM pg_sleep(60)", False)],
)
def test_interrupt_says_if_it_came_too_late_to_cancel_a_write(admin, conn, monkeypatch, sql, is_in_doubt):
    wire = conn.protocol_session.wire
    (pid,) = conn.execute("SELECT pg_backend_pid()").fetchone()
    state = "idle" if is_in_doubt else "active"

    async def interrupt():
        monkeypatch.undo()
        query = "SELECT 1 FROM pg_stat_activity WHERE pid = %s AND state = %s AND query ~ '^INSERT'"
        wait_until(lambda: admin.execute(query, [pid, state]).rowcount)
        raise KeyboardInterrupt

    monkeypatch.setattr(wire, "_receive", interrupt)
    with pytest.raises(KeyboardInterrupt) as caught:
        conn.execute(sql)
    assert hasattr(caught.value, "__notes__") == is_in_doubt
    assert admin.execute("TABLE paid").rowcount == is_in_doubt
