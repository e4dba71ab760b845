"""`txndb_history` returns what AS OF SYSTEM TIME shows between the commits, under the same privileges."""

from random import Random

import pytest

import txndb
from tests.support.regions import store_regions_through
from txndb.testing.world import SimulatedCluster

pytestmark = pytest.mark.slow

COLUMNS = "id int PRIMARY KEY, name text, tags int[]"
TABLES = {
    "plain": f"CREATE TABLE t ({COLUMNS}); ALTER TABLE t SPLIT AT VALUES (3)",
    "hash-sharded": "CREATE TABLE t (id int, name text, tags int[], PRIMARY KEY (id) WITH (bucket_count = 4))",
    "regional": f"CREATE TABLE t ({COLUMNS}); ALTER TABLE t SET LOCALITY REGIONAL BY ROW",
    "partitioned": f"CREATE TABLE t ({COLUMNS}) PARTITION BY RANGE (id);"
    " CREATE TABLE low PARTITION OF t FOR VALUES FROM (0) TO (3);"
    " CREATE TABLE high (tags int[], name text, id int NOT NULL); ALTER TABLE t ATTACH PARTITION high DEFAULT",
}
CHANGES = (
    "SELECT committed_at, operation, (old_row).id, (old_row).name, (new_row).id, (new_row).name"
    " FROM txndb_history({}, %s)"
)


@pytest.fixture
def cluster():
    with SimulatedCluster(limits={"versions": "4h"}) as cluster:
        yield cluster


def now_of(connection):
    return connection.execute("SELECT clock_timestamp()").fetchone()[0]


def code_of(connection, statement, *parameters):
    with pytest.raises(txndb.Error) as raised:
        connection.execute(statement, parameters)
    return raised.value.sqlstate


def test_view_keeps_the_old_and_the_new_row_whole(cluster):
    connection = cluster.connect(1, autocommit=True)
    connection.execute("CREATE TABLE t (id int PRIMARY KEY, net int)")
    connection.execute("CREATE TABLE since AS SELECT clock_timestamp() AS time")
    connection.execute("INSERT INTO t VALUES (1, 10)")
    query = (
        "SELECT operation, old_row IS NULL AS is_new, (new_row).net FROM since, txndb_history(NULL::t, time)"
    )
    connection.execute(f"CREATE VIEW changes AS {query}")
    ((definition,),) = connection.execute("SELECT pg_get_viewdef('changes')")
    for statement in ("TABLE changes", definition):
        assert connection.execute(statement).fetchall() == [("INSERT", True, 10)]


@pytest.mark.parametrize("kind", TABLES)
def test_replaying_the_changes_gives_the_table_of_each_time(cluster, kind):
    writer, reader = (cluster.connect(node, autocommit=True) for node in (1, 2))
    if kind == "regional":
        store_regions_through(writer)
    for statement in TABLES[kind].split(";"):
        writer.execute(statement)
    writer.execute("INSERT INTO t VALUES (0, 'first', '{1}')")
    since = now_of(writer)
    rng = Random(kind)
    statements = [
        "INSERT INTO t VALUES ({0}, '{1}'), (5 - {0}, NULL) ON CONFLICT (id) DO UPDATE SET name = '{1}'",
        "UPDATE t SET name = '{1}' WHERE id >= {0}",
        "DELETE FROM t WHERE id = {0}",
        "BEGIN; UPDATE t SET name = 'never'; ROLLBACK",
        "INSERT INTO t VALUES (9, 'brief'); DELETE FROM t WHERE id = 9",
        *["UPDATE t SET txndb_region = 'us' WHERE id = {0}"] * (kind == "regional"),
    ]
    for step in range(25):
        writer.execute(rng.choice(statements).format(rng.randrange(6), step))
    changes = reader.execute(CHANGES.format("NULL::t"), [since]).fetchall()
    assert {change[1] for change in changes} == {"INSERT", "UPDATE", "DELETE"}
    times = [change[0] for change in changes]
    assert times == sorted(times)
    rows = {0: "first"}
    for time in dict.fromkeys(times):
        commit = [change for change in changes if change[0] == time]
        for _, _, old_id, old_name, *_ in commit:
            assert old_id is None or rows.pop(old_id) == old_name
        rows |= {new_id: new_name for *_, new_id, new_name in commit if new_id is not None}
        assert rows == dict(reader.execute(f"SELECT id, name FROM t AS OF SYSTEM TIME '{time}'").fetchall())
    assert rows == dict(reader.execute("SELECT id, name FROM t").fetchall())
    for key in range(6):
        of_row = reader.execute(CHANGES.format(f"ROW({key}, NULL, NULL)::t"), [since]).fetchall()
        assert of_row == [change for change in changes if key in (change[2], change[4])]
    middle = times[len(times) // 2]
    query = "SELECT committed_at FROM txndb_history(NULL::t, %s, %s)"
    assert reader.execute(query, [since, middle]).fetchall() == [(time,) for time in times if time <= middle]
    assert reader.execute(query, [middle, "infinity"]).fetchall() == [
        (time,) for time in times if time > middle
    ]


@pytest.mark.quick
def test_it_needs_the_privileges_of_a_historical_read(cluster):
    root = cluster.connect(1, autocommit=True)
    root.execute(f"CREATE TABLE t ({COLUMNS}) WITH (audit = read); CREATE USER ann; GRANT SELECT ON t TO ann")
    ann = cluster.connect(2, autocommit=True, user="ann")
    query = "SELECT count(*) FROM txndb_history(NULL::t, %s)"
    assert code_of(ann, query, now_of(root)) == "42501"
    too_early = now_of(root)
    root.execute("GRANT pg_read_history TO ann; REVOKE SELECT ON t FROM ann")
    without_privilege = now_of(root)
    root.execute("GRANT SELECT (id, name) ON t TO ann")
    assert code_of(ann, query, too_early) == "42501"
    root.execute("GRANT SELECT ON t TO ann")
    assert code_of(ann, query, without_privilege) == "42501"
    since = now_of(root)
    root.execute("INSERT INTO t VALUES (1)")
    assert ann.execute(query, [since]).fetchall() == [(1,)]
    assert (
        '"outcome":"ok","tables":{"public.t":["read"]}'
        in [line for line in cluster.story if "audit" in line][-1]
    )
    root.execute("ALTER TABLE t ENABLE ROW LEVEL SECURITY")
    assert code_of(ann, query, since) == "42501"


def test_it_needs_the_privileges_throughout_the_period(cluster):
    root = cluster.connect(1, autocommit=True)
    root.execute("CREATE ROLE staff; CREATE USER ann IN ROLE pg_read_history, staff")
    ann = cluster.connect(2, autocommit=True, user="ann")
    query = "SELECT new_row::text FROM txndb_history(NULL::t, %s)"
    for closing, opening in (
        (f"CREATE TABLE t ({COLUMNS})", "GRANT SELECT ON t TO staff"),
        ("REVOKE staff FROM ann", "GRANT staff TO ann"),
        ("ALTER TABLE t ENABLE ROW LEVEL SECURITY", "ALTER TABLE t DISABLE ROW LEVEL SECURITY"),
    ):
        since = now_of(root)
        for statement in (closing, "INSERT INTO t VALUES (1, 'secret')", "DELETE FROM t", opening):
            root.execute(statement)
        assert code_of(ann, query, since) == "42501", closing
        assert ann.execute(query, [now_of(root)]).fetchall() == []


def test_it_refuses_a_period_in_which_a_child_was_not_always_attached(cluster):
    root = cluster.connect(1, autocommit=True)
    root.execute("CREATE TABLE t (id int) PARTITION BY LIST (id)")
    query = "SELECT new_row::text FROM txndb_history(NULL::t, %s)"
    for statements in (
        "CREATE TABLE one (id int); INSERT INTO one VALUES (1); ALTER TABLE t ATTACH PARTITION one DEFAULT",
        "CREATE TABLE two PARTITION OF t FOR VALUES IN (2); INSERT INTO t VALUES (2); DROP TABLE two",
    ):
        since = now_of(root)
        for statement in statements.split(";"):
            root.execute(statement)
        assert code_of(root, query, since) == "55000", statements
    since = now_of(root)
    root.execute("CREATE TABLE three PARTITION OF t FOR VALUES IN (3)")
    root.execute("INSERT INTO t VALUES (3)")
    assert root.execute(query, [since]).fetchall() == [("(3)",)]


def test_it_refuses_what_it_cannot_answer_in_full(cluster):
    root = cluster.connect(1, autocommit=True)
    before = now_of(root)
    root.execute(f"CREATE TABLE t ({COLUMNS}); INSERT INTO t VALUES (1, 'a'); CREATE VIEW v AS SELECT 1")
    root.execute("CREATE TABLE computed (a int, b int GENERATED ALWAYS AS (a + 1) VIRTUAL)")
    root.execute("ALTER TABLE t DROP tags, ADD age int DEFAULT 7")
    query = "SELECT new_row::text FROM txndb_history({}, %s)"
    assert root.execute(query.format("NULL::t"), [before]).fetchall() == [("(1,a,7)",)]
    for argument, code in (
        ("'t'", "42804"),
        ("NULL::v", "42804"),
        ("NULL::t[]", "42804"),
        ("ROW(NULL, 'a', 1)::t", "22023"),
        ("NULL::computed", "0A000"),
    ):
        assert code_of(root, query.format(argument), before) == code, argument
    assert code_of(root, query.format("NULL::t"), None) == "22004"
    assert code_of(root, query.format("NULL::t"), "-infinity") == "22023"
    since = now_of(root)
    root.execute("DELETE FROM t")
    root.execute("VACUUM (PURGE_HISTORY) t")
    assert code_of(root, query.format("NULL::t"), since) == "72000"
    since = now_of(root)
    root.execute("TRUNCATE t")
    assert code_of(root, query.format("NULL::t"), since) == "55000"
    assert code_of(root, query.format("NULL::t"), before) == "55000"
