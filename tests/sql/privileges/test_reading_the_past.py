"""The past shows a role only what it could read both then and now, and a restored copy revives no grant."""

from contextlib import ExitStack, closing

import pytest

from tests.support.backup.databases import code, now, rows
from txndb.testing.world import SimulatedCluster

pytestmark = pytest.mark.slow

DENIED = "42501"


@pytest.fixture(scope="module")
def world():
    with SimulatedCluster(1, limits={"versions": "1h", "backup_hold": "2h"}) as cluster:
        yield cluster


@pytest.fixture
def root(world):
    with world.connect(1, autocommit=True) as conn:
        conn.execute(
            "CREATE ROLE ann; CREATE ROLE keeper; GRANT CREATE ON SCHEMA public TO ann, keeper;"
            "CREATE TABLE t (k int PRIMARY KEY, who text); INSERT INTO t VALUES (1, 'ann'), (2, 'bob');"
            "CREATE TABLE menu (k int); GRANT SELECT ON menu TO ann; ALTER TABLE t OWNER TO keeper"
        )
        yield conn
        conn.execute("DROP OWNED BY ann, keeper CASCADE; DROP TABLE menu CASCADE; DROP ROLE ann, keeper")


@pytest.fixture
def ann(world, root):
    with world.connect(1, autocommit=True) as conn:
        conn.execute("SET ROLE ann")
        yield conn


def refusals(conn, query, then):
    """Return the SQLSTATEs of all the ways to run a query at an earlier time."""
    codes = {code(conn, sql) for sql in (f"{query} {then}", f"CREATE TABLE stolen AS {query} {then}")}
    for sql in (query, f"COPY ({query}) TO STDOUT", f"DECLARE c CURSOR FOR {query}"):
        conn.execute(f"BEGIN {then}")
        codes.add(code(conn, sql))
        conn.execute("ROLLBACK")
    return codes


@pytest.mark.parametrize("grant", ["SELECT ON t", "SELECT (who) ON t", "keeper", "pg_read_all_data"])
def test_a_later_grant_does_not_open_the_past(root, ann, grant):
    root.execute("GRANT pg_read_history TO ann; GRANT SELECT (k) ON t TO ann")
    then = now(root)
    root.execute(f"GRANT {grant} TO ann")
    assert len(rows(ann, "SELECT who FROM t")) == len(rows(ann, f"SELECT k FROM t {then}")) == 2
    assert refusals(ann, "SELECT who FROM t", then) == {DENIED}


def test_rows_must_pass_the_policies_of_then_and_of_now(root, ann):
    root.execute("GRANT SELECT ON t TO ann; ALTER TABLE t ENABLE ROW LEVEL SECURITY")
    root.execute("CREATE POLICY p ON t USING (who = current_user)")
    then = now(root)
    root.execute("ALTER TABLE t DISABLE ROW LEVEL SECURITY")
    assert rows(ann, f"SELECT k FROM t {then}") == [(1,)]
    root.execute("ALTER TABLE t ENABLE ROW LEVEL SECURITY; ALTER POLICY p ON t USING (k = 2)")
    assert rows(ann, f"SELECT k FROM t {then}") == []


def test_beyond_follower_reads_the_past_needs_ownership_or_the_role(world, root, ann):
    root.execute("GRANT SELECT ON t TO ann")
    ann.execute("CREATE VIEW own AS TABLE t")
    ann.execute("CREATE FUNCTION f() RETURNS SETOF t SECURITY DEFINER LANGUAGE sql AS 'TABLE t'")
    then = now(root)
    world.wait(10)
    for name in ("t", "own"):
        for recent in ("follower_read_timestamp()", "with_max_staleness('1h')"):
            assert len(rows(ann, f"SELECT k FROM {name} AS OF SYSTEM TIME {recent}")) == 2
        assert len(rows(ann, f"SELECT k FROM {name}")) == len(rows(root, f"SELECT k FROM {name} {then}")) == 2
    for name in ("t", "own", "f()"):
        assert refusals(ann, f"SELECT k FROM {name}", then) == {DENIED}
    for role in ("keeper", "pg_read_history"):
        root.execute(f"GRANT {role} TO ann")
        ann.execute(f"BEGIN {then}")
        assert len(rows(ann, "TABLE own")) == 2
        root.execute(f"REVOKE {role} FROM ann")
        assert code(ann, "TABLE own") == DENIED
        ann.execute("ROLLBACK")


def test_a_removed_member_cannot_go_back_even_for_a_moment(root, ann):
    is_member = "EXISTS (SELECT FROM menu)"
    root.execute(
        f"INSERT INTO menu VALUES (1); CREATE VIEW v WITH (security_barrier) AS SELECT * FROM t WHERE {is_member};"
        f"CREATE FUNCTION f() RETURNS SETOF t SECURITY DEFINER LANGUAGE sql AS 'SELECT * FROM t WHERE {is_member}';"
        f"ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON t USING ({is_member});"
        "GRANT SELECT ON t, v TO ann"
    )
    names = "t", "v", "f()"
    assert [len(rows(ann, f"SELECT k FROM {name}")) for name in names] == [2, 2, 2]
    then = now(root)
    root.execute("DELETE FROM menu")
    for name in names:
        assert refusals(ann, f"SELECT k FROM {name}", then) == {DENIED}


def test_a_role_reads_only_its_own_snapshots_of_txndb_partitions(world, root, ann):
    root.execute("GRANT SELECT ON t TO ann")
    take = "SELECT as_of FROM txndb_partitions('t')"
    (of_root,), (own,), (later,) = (rows(conn, take)[0] for conn in (root, ann, root))
    world.wait(10)
    assert len(rows(ann, f"SELECT k FROM t AS OF SYSTEM TIME {own}")) == 2
    for name, time in (("t", of_root), ("t", later), ("menu", own)):
        assert refusals(ann, f"SELECT k FROM {name}", f"AS OF SYSTEM TIME {time}") == {DENIED}


@pytest.mark.parametrize("kind", ["read only", "yielded", "imported", "historical"])
def test_an_open_transaction_obeys_later_changes_of_privileges(world, root, ann, kind):
    root.execute("GRANT SELECT ON t TO ann")
    with world.connect(1, autocommit=True) as exporter:
        exporter.execute("BEGIN READ ONLY")
        ann.execute({"yielded": "BEGIN", "historical": f"BEGIN {now(root)}"}.get(kind, "BEGIN READ ONLY"))
        if kind == "imported":
            ann.execute(f"SET TRANSACTION SNAPSHOT '{rows(exporter, 'SELECT pg_export_snapshot()')[0][0]}'")
        ann.execute("TABLE t; TABLE menu; SAVEPOINT s")
        world.wait(10)
        root.execute("DELETE FROM t")
        assert len(rows(ann, "TABLE t")) == 2
        root.execute("ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON t USING (k = 2)")
        assert rows(ann, "SELECT k FROM t") == [(2,)]
        root.execute("REVOKE SELECT ON t FROM ann")
        root.execute("DROP TABLE t")
        for _ in range(2):
            assert rows(ann, "TABLE menu") == []
            assert code(ann, "TABLE t") == DENIED
            ann.execute("ROLLBACK TO s")
        ann.execute("ROLLBACK")


@pytest.mark.quick
def test_a_dump_goes_on_while_its_tables_are_dropped(root, ann):
    root.execute("GRANT SELECT ON t TO ann")
    ann.execute("BEGIN READ ONLY; TABLE menu")
    root.execute("GRANT SELECT ON menu TO keeper; DROP TABLE t")
    assert len(rows(ann, "TABLE t")) == 2
    assert rows(ann, "SELECT relacl::text LIKE '%keeper%' FROM pg_class WHERE relname = 'menu'") == [(False,)]


@pytest.mark.parametrize("is_dropped", [False, True])
def test_a_restored_table_has_the_latest_privileges_and_policies(root, ann, is_dropped):
    root.execute("GRANT ALL ON t TO ann")
    then = now(root)
    root.execute("REVOKE ALL ON t FROM ann; GRANT SELECT (k) ON t TO ann; ALTER TABLE t OWNER TO root")
    root.execute("ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON t USING (who = current_user)")
    root.execute("DROP TABLE t" if is_dropped else "ALTER TABLE t RENAME TO u")
    root.execute(f"RESTORE TABLE t {then} WITH new_table_name = 'copied'")
    assert rows(ann, "SELECT k FROM copied") == [(1,)]
    assert code(ann, "SELECT who FROM copied") == DENIED
    assert rows(root, "SELECT tableowner FROM pg_tables WHERE tablename = 'copied'") == [("root",)]
    assert rows(root, "SELECT count(*) = count(DISTINCT oid) FROM pg_policy") == [(True,)]
    root.execute("DROP TABLE IF EXISTS copied, u")


def test_a_restrictive_policy_that_does_not_fit_the_copy_closes_it(root, ann):
    root.execute(
        "GRANT SELECT ON t TO ann; ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON t USING (true)"
    )
    then = now(root)
    root.execute("ALTER TABLE t ADD is_public bool; CREATE POLICY r ON t AS RESTRICTIVE USING (is_public)")
    root.execute(f"RESTORE TABLE t {then} WITH new_table_name = 'copied'")
    assert rows(ann, "TABLE copied") == []


def test_a_restored_database_has_the_latest_privileges(world, root):
    root.execute("CREATE DATABASE shop")
    objects = "s, v", "FUNCTION f", "SCHEMA inner_part", "LARGE OBJECT 70000"
    with world.connect(1, autocommit=True, database="shop") as shop:
        shop.execute(
            "CREATE SEQUENCE s; CREATE VIEW v AS SELECT 1; CREATE SCHEMA inner_part; SELECT lo_create(70000)"
        )
        shop.execute("CREATE FUNCTION f() RETURNS int RETURN 1")
        shop.execute(";".join(f"GRANT ALL ON {name} TO ann" for name in objects))
        then = now(shop)
        shop.execute(";".join(f"REVOKE ALL ON {name} FROM ann" for name in objects))
    root.execute(f"RESTORE DATABASE shop {then} WITH new_db_name = 'copied'")
    with world.connect(1, autocommit=True, database="copied") as copied:
        acls = rows(
            copied,
            "SELECT relacl::text FROM pg_class WHERE relname IN ('s', 'v')"
            " UNION ALL SELECT proacl::text FROM pg_proc WHERE proname = 'f'"
            " UNION ALL SELECT nspacl::text FROM pg_namespace WHERE nspname = 'inner_part'"
            " UNION ALL SELECT lomacl::text FROM pg_largeobject_metadata",
        )
    assert ["ann=" in acl for (acl,) in acls] == [False] * 5


@pytest.mark.parametrize("hops", [1, 2])
def test_a_chosen_time_stays_restricted_when_it_is_exported(world, root, ann, hops):
    root.execute("GRANT SELECT ON t TO ann; ALTER ROLE ann LOGIN")
    then = now(root)
    root.execute("DELETE FROM t")
    world.wait(10)
    with ExitStack() as stack:
        reader = stack.enter_context(closing(world.connect(1, user="ann", autocommit=True)))
        reader.execute(f"BEGIN {then}")
        for _ in range(hops):
            ((snapshot,),) = rows(reader, "SELECT pg_export_snapshot()")
            reader = stack.enter_context(closing(world.connect(1, user="ann", autocommit=True)))
            reader.execute(f"BEGIN READ ONLY; SET TRANSACTION SNAPSHOT '{snapshot}'")
        root.execute("GRANT pg_read_history TO ann")
        ann.execute(f"BEGIN READ ONLY; SET TRANSACTION SNAPSHOT '{snapshot}'")
        assert len(rows(ann, "TABLE t")) == 2
        ann.execute("ROLLBACK")
        root.execute("REVOKE pg_read_history FROM ann")
        assert code(reader, "TABLE t") == DENIED
