"""Tests that DDL affects only the transactions that use the objects it changes (rule D9).

A transaction records the catalog lookups that it depends on (its catalog read set). DDL waits for it, or aborts it,
only if the DDL changes the result of one of those lookups.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, cast

import pytest

from tests.support.cluster.clients import NO_YIELD_DELAY
from tests.support.cluster.lease_world import LEASE_US, LeaseWorld, leased
from txndb.cluster.catalogleases.acquirer import Acquisition
from txndb.cluster.catalogleases.messages import ChangeNotice, decode_message, encode_message
from txndb.cluster.catalogleases.rows import LeaseRow
from txndb.exceptions import RetryError, SqlError
from txndb.primitives.ids import NodeId, Timestamp
from txndb.sim.nemesis import both
from txndb.sql.catalog import store
from txndb.sql.catalog.descriptors import DEFAULTDB_ID
from txndb.sql.catalog.readset import lookup_keys
from txndb.sql.ddl.context import DdlContext

pytestmark = pytest.mark.slow

LEASE_S = LEASE_US / 1e6
NO_WAIT_S = LEASE_S / 8

Build = Callable[..., LeaseWorld]


@pytest.fixture
def build() -> Build:
    """Return a factory for clusters with two tables. The factory's arguments name the protocol rules to disable."""
    return partial(leased, tables=("t", "other"))


@pytest.fixture
def world(build: Build) -> LeaseWorld:
    return build()


def _run_without_waiting(world: LeaseWorld, number: int, *statements: str) -> None:
    """Assert that connecting and running the statements takes far less time than a catalog lease lasts."""
    since_us = world.loop.now_us
    world.at(number, *statements)
    assert world.loop.now_us - since_us < NO_WAIT_S * 1e6


@pytest.mark.parametrize("gateway", [1, 3])
@pytest.mark.parametrize("done", ["SELECT 1", "SELECT k FROM t", "INSERT INTO t VALUES (2, 20)"])
def test_d9_ddl_does_not_wait_for_an_idle_transaction_on_other_tables(
    world: LeaseWorld, gateway: int, done: str
) -> None:
    idle = world.connect(gateway)
    world.execute(idle, "BEGIN", done)
    _run_without_waiting(
        world, 1, "CREATE TABLE u (k INT PRIMARY KEY)", "ALTER TABLE other ADD COLUMN w INT", "DROP TABLE u"
    )
    assert world.at(2, "SELECT * FROM other") == [(1, 10, None)]
    world.wait(2 * LEASE_S)
    world.execute(idle, "INSERT INTO t VALUES (3, 30)", "INSERT INTO other VALUES (2, 20, 200)", "COMMIT")
    assert world.at(2, "SELECT w FROM other WHERE k = 2") == [(200,)]


def test_d9_ddl_does_not_abort_transactions_on_other_tables(world: LeaseWorld) -> None:
    """The DDL transaction begins before the writers, so it has priority and would abort (wound) them in a conflict."""
    ddl, writers = world.connect(1), [world.connect(number) for number in (1, 2, 3)]
    world.execute(ddl, "BEGIN", "CREATE TABLE u (k INT PRIMARY KEY)", "DROP TABLE other")
    for k, writer in enumerate(writers, 2):
        world.execute(writer, "BEGIN", f"INSERT INTO t VALUES ({k}, 0)")
    world.execute(ddl, "COMMIT")
    for k, writer in enumerate(writers, 12):
        world.execute(writer, f"INSERT INTO t VALUES ({k}, 0)", "COMMIT")
    assert world.at(2, "SELECT count(*) FROM t") == [(7,)]


def test_d9_creating_or_using_different_extensions_does_not_conflict(world: LeaseWorld) -> None:
    world.at(1, "CREATE EXTENSION citext")
    statements = ("EXTENSION pgcrypto", "EXTENSION pg_trgm", "TABLE a (c citext)", "TABLE b (c citext)")
    sessions = [world.connect(number) for number in (1, 2, 3, 1)]
    for session, statement in zip(sessions, statements, strict=True):
        world.execute(session, "BEGIN", f"CREATE {statement}")
    for session in sessions:
        world.execute(session, "COMMIT")
    assert world.at(2, "SELECT count(*) FROM pg_extension") == [(4,)]


def test_d9_alter_table_waits_only_for_transactions_that_use_the_table(world: LeaseWorld) -> None:
    """While ALTER TABLE waits for a reader, it does not block statements on the same table, catalog lease renewals or
    other DDL.
    """
    reader, unrelated = world.connect(2), world.connect(3)
    world.execute(unrelated, NO_YIELD_DELAY, "BEGIN", "SELECT k FROM other")
    world.execute(reader, NO_YIELD_DELAY, "BEGIN", "SELECT k FROM t WHERE k = 1")
    alter = world.start(world.connect(1).execute("ALTER TABLE t ADD COLUMN w INT DEFAULT 5"))
    for turn in range(4):
        world.wait(LEASE_S)
        assert not alter.done()
        for number in (1, 2, 3):
            _run_without_waiting(
                world, number, "SELECT k FROM t", f"INSERT INTO t VALUES ({10 * turn + number + 1}, 0)"
            )
        _run_without_waiting(world, 3, f"CREATE TABLE u{turn} (k INT PRIMARY KEY)")
    world.execute(reader, "COMMIT")
    world.finish(alter, bound_s=NO_WAIT_S)
    assert world.execute(unrelated, "SELECT count(w) FROM t") == [(13,)]


def test_d9_second_concurrent_create_of_a_table_name_waits_and_then_fails(world: LeaseWorld) -> None:
    """Two transactions create the same table. The one that began later waits, and then fails because the table
    exists.
    """
    older, younger = world.connect(2), world.connect(3)
    world.execute(older, "BEGIN", "CREATE TABLE u (k INT PRIMARY KEY)")
    second = world.start(younger.execute("CREATE TABLE u (k INT PRIMARY KEY, another INT)"))
    world.wait(LEASE_S)
    assert not second.done()
    world.execute(older, "COMMIT")
    with pytest.raises(SqlError, match='"u" already exists'):
        world.finish(second)
    assert world.at(1, "SELECT * FROM u") == []


def _older_txn_proceeds_during_ddl(world: LeaseWorld) -> bool:
    """Return whether a transaction that began before an ALTER TABLE can start using the table while the ALTER waits
    for an unresponsive node.
    """
    older, younger = world.connect(3), world.connect(3)
    world.execute(older, "BEGIN")
    deliver = world.node(2).sql.leases.on_message

    def lose_revocations(sender, payload):
        message = decode_message(payload)
        if not (isinstance(message, ChangeNotice) and message.last):
            deliver(sender, payload)

    world.node(2).sql.leases.on_message = lose_revocations
    alter = world.start(world.connect(1).execute("ALTER TABLE t ADD COLUMN w INT"))
    leases = world.node(3).sql.leases
    while leases._table.current is None or not leases._table.current.ended:
        assert not alter.done()
        world.wait(0.01)
    waits = world.start(younger.execute("INSERT INTO t (k) VALUES (3)"))
    world.wait(0.1)
    assert not waits.done() and not alter.done()
    _run_without_waiting(world, 3, "SELECT k FROM other", "INSERT INTO other VALUES (3, 30)")
    joined = world.start(older.execute("INSERT INTO t (k) VALUES (2)"))
    world.wait(0.5)
    through = joined.done()
    world.finish(joined)
    world.execute(older, "COMMIT")
    world.finish(alter)
    world.finish(waits)
    assert world.at(1, "SELECT k FROM t") == [(1,), (2,), (3,)]
    return through


def test_d6_an_older_transaction_does_not_wait_for_a_younger_ddl(world: LeaseWorld) -> None:
    assert _older_txn_proceeds_during_ddl(world)


def test_d6_without_priority_inheritance_an_older_transaction_waits_for_younger_ddl(build: Build) -> None:
    assert not _older_txn_proceeds_during_ddl(build("D6"))


@pytest.mark.parametrize(("canaries", "may"), [((), False), (("D5",), True)])
def test_d5_ddl_notification_applies_to_a_catalog_lease_that_is_still_being_acquired(
    build: Build, canaries: tuple[str, ...], may: bool
) -> None:
    """Node 3 is notified that DDL changed table t, while a renewal of its catalog lease is still in progress.

    The renewal committed before the DDL, so the renewed lease holds the old definition of t. The notification must
    apply to that lease too, so that no transaction uses t through it.
    """
    world = build(*canaries)
    node, process = world.node(3), world.hosts[2].incarnation
    leases = node.sql.leases
    held = leases._table.current
    assert held is not None and process is not None
    uses = frozenset(lookup_keys(held.catalog.tables(DEFAULTDB_ID)[0]))
    row = LeaseRow(held.number + 5, held.not_after, node.incarnation)
    change = ChangeNotice(1, row.number, Timestamp(1), b"", node.incarnation, list(uses), True)
    # Keep the node from acquiring a newer lease.
    leases._acquirer._running = Acquisition(process.spawn(asyncio.sleep(1.0)), on_behalf_of=None)
    process.call_soon(leases.on_message, NodeId(1), encode_message(change))
    world.wait(0.1)
    world.finish(process.spawn(leases._installer.install(row, held.catalog.version, node.clock.now())))
    lease = leases.cached((Timestamp(2), b"user"))
    assert lease is not None
    assert lease.may_use(uses) is may
    leases.release(lease, Timestamp(0))


def test_d9_concurrent_ddl_transactions_on_different_objects_both_commit(world: LeaseWorld) -> None:
    """When one DDL transaction commits, the changes of a concurrent DDL transaction are reapplied to the new
    catalog version.
    """
    world.at(1, "CREATE TABLE gone (k SERIAL)")
    first, second = world.connect(1), world.connect(3)
    world.execute(first, "BEGIN", "DROP TABLE gone")
    world.execute(
        first, "CREATE TABLE a (k INT PRIMARY KEY)", "SAVEPOINT s", "ALTER TABLE t ADD COLUMN w INT"
    )
    world.execute(second, "BEGIN", "CREATE TABLE b (k INT PRIMARY KEY)", "DROP TABLE other", "COMMIT")
    assert world.execute(first, "SELECT * FROM a, b, t") == []
    world.execute(first, "ROLLBACK TO s", "INSERT INTO b VALUES (1)", "CREATE INDEX b_k ON b (k)", "COMMIT")
    for number in (1, 2, 3):
        assert world.at(number, "SELECT t.* FROM t, b LEFT JOIN a ON true") == [(1, 10)]


@pytest.mark.parametrize("begin", ["BEGIN", "BEGIN READ ONLY"])
def test_d9_new_table_is_visible_to_open_transactions(world: LeaseWorld, begin: str) -> None:
    users = [world.connect(number) for number in (1, 2, 3)]
    for user in users:
        world.execute(user, begin, "SELECT 1")
    world.at(2, "CREATE TABLE u (k INT PRIMARY KEY)", "INSERT INTO u VALUES (7)")
    for user in users:
        assert world.execute(user, "SELECT k FROM u", "COMMIT") == []


def test_d9_read_only_transaction_does_not_see_later_ddl(world: LeaseWorld) -> None:
    reader = world.connect(3)
    world.execute(reader, "BEGIN READ ONLY", "SELECT k FROM t")
    world.at(1, "CREATE TABLE u (k INT PRIMARY KEY)", "ALTER TABLE other ADD COLUMN w INT")
    assert world.execute(reader, "SELECT * FROM other") == [(1, 10)]
    with pytest.raises(SqlError, match='"u" does not exist'):
        world.execute(reader, "SELECT * FROM u")


def test_d10_transaction_that_listed_tables_survives_ddl_and_sees_the_new_table(world):
    lister, listing = world.connect(2), "SELECT count(*) FROM pg_tables WHERE schemaname = 'public'"
    assert world.execute(lister, "BEGIN", listing) == [(2,)]
    _run_without_waiting(world, 1, "CREATE TABLE u (k INT PRIMARY KEY)")
    assert world.execute(lister, listing) == [(3,)]
    world.execute(lister, "INSERT INTO t VALUES (3, 30)", "COMMIT")
    assert world.at(1, "SELECT k FROM t") == [(1,), (3,)]


def test_d10_a_read_only_transaction_keeps_the_catalog_of_its_first_query(world):
    reader, listing = world.connect(2), "SELECT count(*) FROM pg_tables WHERE schemaname = 'public'"
    assert world.execute(reader, "BEGIN READ ONLY", listing) == [(2,)]
    _run_without_waiting(
        world, 1, "CREATE TABLE u (k INT)", "INSERT INTO t VALUES (2, 20)", "ALTER TABLE t ADD w INT"
    )
    assert world.execute(reader, listing) == [(2,)]
    assert world.execute(reader, "SELECT * FROM t") == [(1, 10)]


@pytest.mark.parametrize(("log_versions", "incremental"), [(256, True), (1, False)])
def test_catalog_is_loaded_incrementally_if_the_change_log_covers_all_missed_versions(
    world, monkeypatch, log_versions, incremental
):
    monkeypatch.setattr(store, "CHANGE_LOG_VERSIONS", log_versions)
    known = world.node(1).sql.leases._table.current.catalog
    world.at(2, "CREATE TABLE u (k SERIAL PRIMARY KEY)", "DROP TABLE other", "ALTER TABLE u RENAME TO w")

    async def load():
        view = world.node(1).snapshot()
        version = await store.read_version(view)
        whole = await store.load_catalog(view, version)
        scan = type(view).scan
        monkeypatch.setattr(type(view), "scan", lambda *args: scans.append(args) or scan(*args))
        return await store.load_catalog(view, version, known), whole

    scans = []
    found, whole = world.finish(world.hosts[0].incarnation.spawn(load()))
    assert found.descriptors == whole.descriptors
    assert found.version == whole.version
    assert (not scans) is incremental
    assert found.table(DEFAULTDB_ID, "t") is known.table(DEFAULTDB_ID, "t")


def test_d9_insert_on_an_unreachable_node_does_not_skip_a_new_index(world: LeaseWorld) -> None:
    """An INSERT that was planned before an index existed must retry, even if its node is not told about the index.

    Node 2 creates the index but cannot reach node 3, where the INSERT is waiting for the lock that CREATE INDEX holds.
    """
    ddl, writer = world.connect(2), world.connect(3)
    world.execute(ddl, "BEGIN", "CREATE INDEX t_v ON t (v)")
    world.execute(writer, "BEGIN")
    insert = world.start(writer.execute("INSERT INTO t VALUES (2, 20)"))
    world.wait(NO_WAIT_S)
    world.network.block(both(2, 3))
    world.execute(ddl, "COMMIT")
    with pytest.raises(RetryError):
        world.finish(insert)
    world.execute(writer, "ROLLBACK", "INSERT INTO t VALUES (2, 20)")
    assert world.at(1, "SELECT k FROM t WHERE v = 20") == [(2,)]


@pytest.mark.parametrize(
    "asked",
    [
        "SELECT count(*) FROM pg_class WHERE relname = 'nobody'",
        "SELECT count(*) FROM information_schema.columns WHERE table_name = 't' AND column_name = 'v'",
        "SELECT count(*) FROM pg_attribute WHERE attrelid = to_regclass('t')",
        "SELECT to_regclass('nobody'), oid::regclass::text, pg_table_is_visible(oid) FROM pg_class",
        "SELECT count(*) FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE 't' = c.relname",
    ],
)
def test_d10_catalog_query_neither_blocks_ddl_nor_is_aborted_by_it(world: LeaseWorld, asked: str) -> None:
    asker = world.connect(2)
    world.execute(asker, "BEGIN", asked)
    _run_without_waiting(world, 1, "CREATE TABLE nobody (k INT)", "ALTER TABLE t ADD COLUMN w INT")
    world.execute(asker, asked, "INSERT INTO t VALUES (2, 20, 200)", "COMMIT")
    assert world.at(3, "SELECT w FROM t WHERE k = 2") == [(200,)]


@pytest.mark.parametrize(
    "definition",
    [
        "CREATE VIEW asks AS SELECT to_regclass('late') IS NOT NULL AS found",
        "CREATE VIEW asks AS SELECT has_table_privilege('ann', 'other', 'SELECT') AS found",
        "CREATE VIEW asks AS SELECT 'late'::text::regclass IS NOT NULL AS found",
        "CREATE FUNCTION f(r oid DEFAULT to_regclass('late')) RETURNS bool LANGUAGE sql STABLE AS 'SELECT r > 0';"
        "CREATE VIEW asks AS SELECT f() AS found",
        "CREATE VIEW below AS SELECT to_regclass('late') AS r;"
        "CREATE FUNCTION f() RETURNS bool LANGUAGE sql STABLE AS 'SELECT r IS NOT NULL FROM below';"
        "CREATE VIEW asks AS SELECT f() AS found",
    ],
)
def test_d10_catalog_function_called_through_a_view_sees_the_newest_catalog(world, definition):
    world.at(1, "CREATE ROLE ann", *definition.split(";"))
    asker = world.connect(2)
    world.execute(asker, "BEGIN READ ONLY", "SELECT 1")
    _run_without_waiting(world, 1, "CREATE TABLE late (k INT)", "GRANT SELECT ON other TO ann")
    assert world.execute(asker, "SELECT found FROM asks") == [(True,)]


def _insert_during_truncate(world: LeaseWorld) -> list[tuple[int, ...]]:
    """Commit an INSERT on node 3 after a TRUNCATE on node 2, and return the table's rows.

    The two nodes cannot reach each other, so node 3 is not notified of the TRUNCATE. It can find out only by reading
    the stored catalog.
    """
    ddl, writer = world.connect(2), world.connect(3)
    world.execute(ddl, "BEGIN", "TRUNCATE t")
    world.execute(writer, "BEGIN", "INSERT INTO t VALUES (2, 20)")
    world.network.block(both(2, 3))
    cast(Any, world.node(1).routes).on_relayed = lambda sender, item: None  # nor does node 1 relay for them
    world.execute(ddl, "COMMIT")
    world.wait(LEASE_S)
    world.execute(writer, "COMMIT")
    return world.at(1, "SELECT k FROM t")


def test_d9_transaction_on_an_unreachable_node_is_aborted_if_its_table_changed(world: LeaseWorld) -> None:
    with pytest.raises(RetryError):
        _insert_during_truncate(world)


def test_d9_without_the_catalog_read_set_check_an_acknowledged_row_is_lost(build: Build) -> None:
    assert _insert_during_truncate(build("D9")) == []


def test_d9_name_looked_up_after_a_catalog_lease_renewal_is_checked_for_conflicts(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """CREATE TABLE is held up while it allocates object ids, and meanwhile another node creates a table of the same
    name.

    The first statement then looks the name up in an outdated catalog version, but must still fail with "already
    exists".
    """
    world = LeaseWorld()
    world.at(1, "CREATE TABLE t (k INT PRIMARY KEY)")
    for number in (1, 2, 3):
        world.at(number, "SELECT k FROM t")
    allocate = DdlContext.new_storage_ids
    gate: Any = world.loop.create_future()
    calls: list[int] = []

    async def late(c: DdlContext, count: int) -> int:
        calls.append(count)
        if len(calls) == 1:
            await gate
        return await allocate(c, count)

    monkeypatch.setattr(DdlContext, "new_storage_ids", late)
    first = world.start(world.connect(1).execute("CREATE TABLE u (k INT PRIMARY KEY, a INT)"))
    world.wait(0.1)
    assert len(calls) == 1
    world.at(2, "CREATE TABLE u (k INT PRIMARY KEY, b INT)", "INSERT INTO u VALUES (1, 2)")
    world.wait(1)
    gate.set_result(None)
    with pytest.raises(SqlError, match='"u" already exists'):
        world.finish(first)
    assert world.at(3, "SELECT b FROM u") == [(2,)]


def test_d9_catalog_leases_on_unused_catalog_versions_do_not_accumulate(world):
    """Regression test: a node kept a catalog lease for every recent catalog version, even if no transaction used it.

    Each DDL statement then had to iterate over all those leases.
    """
    reader = world.connect(1)
    world.execute(reader, "BEGIN READ ONLY", "SELECT * FROM t")
    world.at(1, *(f"CREATE TABLE m{n} (k INT PRIMARY KEY)" for n in range(12)))
    assert len(world.node(1).sql.leases._table.leases()) <= 4
    assert world.execute(reader, "SELECT * FROM other") == [(1, 10)]


SHARED_DEPENDENCIES = (
    "CREATE TYPE mood AS ENUM ('ok')",
    "CREATE TYPE pair AS (a int, b int)",
    "CREATE SEQUENCE numbers",
    "CREATE ROLE reader",
    "CREATE FUNCTION noop() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN new; END'",
    "CREATE TABLE parted (k int PRIMARY KEY) PARTITION BY LIST (k)",
    "CREATE TABLE part PARTITION OF parted DEFAULT",
    "CREATE TABLE first (k int REFERENCES parted)",
)
INDEPENDENT_DDL = (
    "CREATE SCHEMA s#",
    "CREATE FUNCTION s#.same_name() RETURNS int RETURN 1",
    "CREATE TABLE s#.same_name (k int DEFAULT s#.same_name())",
    "CREATE TABLE c# (id serial PRIMARY KEY, k int REFERENCES t ON DELETE CASCADE, p int REFERENCES parted)",
    "INSERT INTO c# (k) VALUES (1)",
    "ALTER TABLE c# ADD j int REFERENCES t, ADD m mood, ADD two pair, ADD whole t",
    "ALTER TABLE c# ADD n int DEFAULT nextval('numbers')",
    "CREATE INDEX ON c# ((k + 1)) WHERE m = 'ok'",
    "CREATE TRIGGER noop BEFORE INSERT ON c# FOR EACH ROW EXECUTE FUNCTION noop()",
    "CREATE POLICY own ON c# TO reader USING (k IN (SELECT k FROM t))",
    "GRANT SELECT ON c# TO reader",
    "CREATE VIEW v# AS SELECT k FROM t",
    "CREATE MATERIALIZED VIEW m# AS SELECT k FROM t",
    "CREATE TABLE like# (LIKE t INCLUDING ALL)",
    "CREATE DOMAIN d# AS mood",
    "CREATE TYPE nested# AS (p pair)",
    "ALTER TYPE nested# ADD ATTRIBUTE q int",
    "CREATE TEMP TABLE same_name (k int)",
    "CREATE ROLE r# IN ROLE reader",
    "ALTER TABLE like# OWNER TO reader",
    "COMMENT ON VIEW v# IS 'mine'",
    "CREATE STATISTICS stats# ON k, j FROM c#",
    "ALTER DOMAIN d# ADD CHECK (VALUE = 'ok')",
    "GRANT SELECT ON ALL TABLES IN SCHEMA s# TO r#",
    "ALTER TABLE c# ADD CONSTRAINT u# UNIQUE (n) DEFERRABLE",
    "SET CONSTRAINTS u# DEFERRED",
)
CLEANUP_DDL = (
    "ALTER TABLE c# DROP j",
    "ALTER VIEW v# RENAME TO w#",
    "ALTER TABLE like# SET SCHEMA s#",
    "DROP VIEW w#",
    "DROP MATERIALIZED VIEW m#",
    "DROP TABLE c#",
    "DROP TYPE nested#",
    "DROP DOMAIN d#",
    "DROP OWNED BY r#",
    "DROP SCHEMA s# CASCADE",
    "DROP ROLE r#",
)


def test_d10_ddl_transactions_that_only_share_dependencies_all_commit(world):
    world.at(1, *SHARED_DEPENDENCIES)
    sessions = [world.connect(number) for number in (1, 2, 3)]
    for statements in (INDEPENDENT_DDL, CLEANUP_DDL):
        for number, session in enumerate(sessions):
            world.execute(session, "BEGIN", *(sql.replace("#", str(number)) for sql in statements))
        for session in reversed(sessions):
            world.execute(session, "COMMIT")


def test_d10_schemas_with_the_same_name_in_different_databases_do_not_conflict(world):
    world.at(1, "CREATE DATABASE second")
    here, there = world.connect(1), world.connect(2, database="second")
    for session in (here, there):
        world.execute(session, "BEGIN", "CREATE SCHEMA app", "CREATE TABLE app.t (k int)")
    for session in (there, here):
        world.execute(session, "COMMIT")


@pytest.mark.quick
def test_d9_new_foreign_key_aborts_deletes_from_the_referenced_table_but_not_inserts(world):
    world.at(1, "INSERT INTO t VALUES (5, 50)")
    ddl, inserter, deleter = (world.connect(number) for number in (1, 2, 3))
    world.execute(ddl, "BEGIN", "CREATE TABLE child (k int REFERENCES t)")
    world.execute(inserter, "BEGIN", "INSERT INTO t VALUES (2, 20)")
    world.execute(deleter, "BEGIN", "DELETE FROM t WHERE k = 5")
    world.execute(ddl, "COMMIT")
    world.execute(inserter, "COMMIT")
    with pytest.raises(RetryError):
        world.execute(deleter, "COMMIT")
