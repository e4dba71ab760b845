"""A standby's clients only read, and never delay a step (rule J22). The codes are those of PostgreSQL's standby."""

import pytest

from tests.support.cluster.lease_world import LeaseWorld, dispose_worlds, leased
from tests.support.second_site import bank, following_by_hand
from tests.support.standby import DEMOTE, PROMOTE, code_of, copied_data, demote
from txndb.sql.catalog.descriptors import STANDBY_ID

pytestmark = pytest.mark.slow

LEVELS = ("SERIALIZABLE", "REPEATABLE READ", "READ COMMITTED")
OBJECTS = (
    "SELECT lo_from_bytea(77, 'x')",
    "CREATE ROLE ann",
    "CREATE PROCEDURE pay() LANGUAGE plpgsql AS 'BEGIN COMMIT; INSERT INTO t VALUES (9, 9); END'",
    "CREATE FUNCTION charge() RETURNS int LANGUAGE sql AS 'UPDATE t SET v = 0 RETURNING k'",
)
WRITES = (
    "INSERT INTO t VALUES (9, 9)",
    "UPDATE t SET v = 0 WHERE k = 1",
    "WITH gone AS (DELETE FROM t RETURNING k) TABLE gone",
    "EXPLAIN ANALYZE DELETE FROM t",
    "SELECT * FROM t WHERE k = 1 FOR KEY SHARE",
    "SELECT charge()",
    "DO 'BEGIN DELETE FROM t; END'",
    "COPY t FROM STDIN",
    "TRUNCATE t",
    "CREATE TEMP TABLE scratch (k int)",
    "CREATE TABLE u AS TABLE t",
    "DROP OWNED BY ann",
    "ALTER ROLE ann SET work_mem = '8MB'",
    "SELECT nextval('t_k_seq')",
    "SELECT setval('t_k_seq', 9)",
    "SELECT lo_put(77, 0, 'y')",
    "SELECT pg_create_logical_replication_slot('s', 'pgoutput')",
    "CREATE SUBSCRIPTION s CONNECTION 'host=nowhere user=u' PUBLICATION p",
    "RESTORE TABLE t FROM LATEST IN 'b'",
    "LOCK t IN SHARE MODE",
    "LISTEN news",
    "SELECT pg_notify('news', '')",
    "SELECT txid_current()",
)
ROLE = (
    "SELECT pg_is_in_recovery(), current_setting('in_hot_standby'), current_setting('transaction_read_only')"
)


@pytest.fixture(autouse=True)
def worlds():
    yield
    dispose_worlds()


def reported(connection):
    return connection._node_session.parameters["in_hot_standby"]


def test_writes_are_refused_on_every_route_and_at_every_level():
    world = bank(*OBJECTS)
    connection = world.connect(1)
    for _ in range(3):  # The statement then has a plan for batches.
        world.execute(connection, "UPDATE t SET v = 0 WHERE k = 1")
    last_state = demote(world)
    world.execute(connection, "SET default_transaction_read_only = off")
    for sql in (
        *WRITES,
        "CALL pay()",
        "VACUUM t",
        "CREATE INDEX CONCURRENTLY ON t (v)",
        "REINDEX SCHEMA public",
    ):
        assert code_of(world, connection, sql) == "25006", sql
    for level in LEVELS:
        for sql in WRITES:
            if not sql.startswith("RESTORE"):
                assert code_of(world, connection, f"BEGIN ISOLATION LEVEL {level}", sql) == "25006", sql
                world.execute(connection, "ROLLBACK")
    for code, *statements in (
        ("0A000", "BEGIN READ WRITE"),
        ("0A000", "SET transaction_read_only = off"),
        ("0A000", "BEGIN", "SET TRANSACTION READ WRITE"),
        ("25001", "BEGIN", "TABLE t", "SET TRANSACTION READ WRITE"),
        ("25006", "BEGIN", "COMMIT AND CHAIN", "DELETE FROM t"),
        ("55000", "SELECT pg_current_wal_lsn()"),
        ("", "BEGIN", "LOCK t IN ROW EXCLUSIVE MODE", "SELECT pg_advisory_xact_lock(1), lo_get(77)"),
        ("", "SELECT pg_advisory_lock(1), last_value FROM t_k_seq", "UNLISTEN *", "DISCARD ALL"),
    ):
        assert code_of(world, connection, *statements) == code, statements
        world.execute(connection, "ROLLBACK")
    assert copied_data(world) == last_state


def test_commands_for_the_standby_itself_work():
    world = bank()
    last_state = demote(world)
    connection = world.connect(1)
    world.execute(
        connection,
        "ALTER TABLE t CONFIGURE ZONE USING range_max_bytes = '32MB'",
        "ANALYZE t",
        "INSPECT TABLE t",
        "VACUUM (PURGE_DROPPED)",
        "BACKUP INTO 'own'",
        "CREATE SCHEDULE s FOR BACKUP INTO 'daily' RECURRING '@daily'",
        "PAUSE SCHEDULE s",
    )
    assert world.at(1, "SELECT reltuples FROM pg_class WHERE relname = 't'") == [(2,)]
    for ending, value in (("ROLLBACK", "off"), ("COMMIT", "on")):
        world.execute(connection, "BEGIN", "TABLE t", "SET CLUSTER SETTING rebalance = on", ending)
        assert world.at(1, "SHOW CLUSTER SETTING rebalance") == [(value,)]
    assert code_of(world, connection, "BEGIN READ ONLY", "RESET CLUSTER SETTING rebalance") == "25006"
    assert (
        world.execute(world.connect(1, "template1"), "TABLE pg_largeobject_metadata") == []
    )  # as pg_dumpall asks
    owner = "SELECT nspowner::regrole::text FROM pg_namespace WHERE nspname = 'public'"
    assert world.execute(world.connect(1, "template1"), owner) == [("pg_database_owner",)]
    assert copied_data(world) == last_state


def test_open_transactions_keep_their_snapshots_and_delay_no_step():
    standby = following_by_hand()
    readers = [standby.connect(1) for _ in LEVELS]
    for reader, level in zip(readers, LEVELS, strict=True):
        standby.execute(
            reader,
            f"BEGIN ISOLATION LEVEL {level}",
            "LOCK t IN ACCESS SHARE MODE",
            "DECLARE c CURSOR FOR SELECT v FROM t ORDER BY k",
            "FETCH c",
        )
    position = standby.execute(readers[0], "SELECT pg_last_xact_replay_timestamp()")
    standby.first.at(1, "UPDATE t SET v = v + 10", "ALTER TABLE t ALTER v TYPE text")
    standby.apply_increment()
    assert standby.at(1, "SELECT v FROM t ORDER BY k") == [("11",), ("12",)]
    assert standby.at(1, "SELECT pg_last_xact_replay_timestamp()") > position
    for reader in readers:
        assert standby.execute(reader, "FETCH c") == [(2,)]
        assert standby.execute(reader, "SELECT sum(v) FROM t") == [(3,)]
        assert standby.execute(reader, "SELECT pg_last_xact_replay_timestamp()") == position
        standby.execute(reader, "COMMIT")
    assert code_of(standby, readers[0], DEMOTE) == "55000"


def test_session_fails_as_on_a_primary_once_a_step_has_dropped_its_database():
    standby = following_by_hand("CREATE DATABASE other")
    connection = standby.connect(1, "other")
    standby.first.at(1, "DROP DATABASE other")
    standby.apply_increment()
    assert code_of(standby, connection, "SELECT 1") == "3D000"


@pytest.mark.parametrize("first", ["statement", "block", "show"])
def test_open_session_on_an_idle_node_that_is_not_notified_follows_the_role(first):
    world = leased()
    connection = world.connect(3)
    sql = world.node(3).sql
    sql.standby_monitor.has_work = lambda: False
    sql.subscription_monitor.refresh = _nothing
    for command, is_standby, value, code in ((DEMOTE, True, "on", "25006"), (PROMOTE, False, "off", "")):
        world.wait(9)  # The node's lease expires, so no revocation reaches it.
        world.at(1, command)
        assert reported(connection) != value
        if first == "show":
            assert world.execute(connection, "SHOW transaction_read_only") == [(value,)]
        elif first == "block":
            assert code_of(world, connection, "BEGIN", "UPDATE t SET v = 1", "COMMIT") == (
                "40001" if code else ""
            )
            world.execute(connection, "ROLLBACK")
        assert code_of(world, connection, "UPDATE t SET v = 1") == code
        assert reported(connection) == value
        assert world.execute(connection, ROLE) == [(is_standby, value, value)]


async def _nothing():
    pass


def test_idle_nodes_are_told_of_a_demotion_and_a_promotion():
    world = leased()
    connection = world.connect(3)
    for command, value in ((DEMOTE, "on"), (PROMOTE, "off")):
        world.wait(9)
        world.at(1, command)
        world.wait(0.2)
        assert reported(connection) == value


def test_mark_of_a_standby_is_no_object_that_sql_shows_or_copies():
    world = bank()
    names = world.at(
        1,
        """SELECT oid::regclass::text FROM pg_class WHERE relnamespace = 'pg_catalog'::regnamespace
        AND relname IN ('pg_class', 'pg_depend', 'pg_shdepend', 'pg_description', 'pg_shdescription')""",
    )
    queries = [
        *(f"SELECT count(*) FROM {name}" for (name,) in names),
        "SELECT count(*) FROM txndb_internal.dropped_objects",
        "SELECT count(*) FROM txndb_internal.object_versions",
        f"""SELECT oid::regclass::text, obj_description(oid), has_table_privilege(oid, 'SELECT'),
        pg_table_is_visible(oid), pg_relation_size(oid), pg_get_userbyid(oid)
        FROM (SELECT {STANDBY_ID}::oid) AS mark (oid)""",
    ]
    connection = world.connect(1)
    expected = [world.execute(connection, query) for query in queries]
    for command in (DEMOTE, PROMOTE, DEMOTE):
        world.at(1, command)
        assert [world.execute(connection, query) for query in queries] == expected
    ((demoted_at,),) = world.at(1, "SELECT now()::text")
    world.at(1, PROMOTE, "DROP TABLE t")
    world.at(1, f"RESTORE TABLE t AS OF SYSTEM TIME '{demoted_at}'")
    assert world.at(1, "INSERT INTO t (v) VALUES (3) RETURNING v") == [(3,)]


@pytest.mark.quick
def test_pg_proc_lists_the_function_that_tells_the_sites_apart():
    world = LeaseWorld(started=1, machines=1)
    assert world.at(1, "SELECT oid FROM pg_proc WHERE proname = 'pg_is_in_recovery'") == [(14741,)]
