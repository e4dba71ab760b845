"""Zones and cluster settings take effect at COMMIT, and follow partitions, tablespaces and copies."""

import pytest

from tests.support.backup.databases import code, now, rows
from tests.support.backup.databases import one as one
from tests.support.backup.databases import other as other

pytestmark = pytest.mark.slow

ZONES = "SELECT table_name, num_replicas FROM txndb_internal.zones WHERE table_id IS NOT NULL ORDER BY 1"
ABROAD = "CONFIGURE ZONE USING constraints = '[-region=us]'"


@pytest.mark.quick
def test_rollback_undoes_zones_and_cluster_settings(one):
    def state():
        return rows(one, ZONES), rows(one, "SHOW CLUSTER SETTING rebalance")

    one.execute("CREATE TABLE t (); CREATE TABLE u ()")
    before = state()
    changes = "ALTER TABLE t CONFIGURE ZONE USING num_replicas = 1; SET CLUSTER SETTING rebalance = off"
    one.execute(f"BEGIN; {changes}; ROLLBACK")
    assert code(one, f"{changes}; SELECT 1 / 0") == "22012"
    one.execute(f"BEGIN; SAVEPOINT s; {changes}; ROLLBACK TO s; COMMIT")
    assert state() == before
    one.execute(
        f"BEGIN; {changes}; SAVEPOINT s; ALTER TABLE u CONFIGURE ZONE USING num_replicas = 5; ROLLBACK TO s"
    )
    assert state() == before
    one.execute("COMMIT")
    assert state() == ([("t", 1)], [("off",)])


@pytest.mark.parametrize("level", ["SERIALIZABLE", "REPEATABLE READ", "READ COMMITTED"])
def test_a_cluster_setting_alone_is_committed(one, level):
    for sql in (f"BEGIN ISOLATION LEVEL {level}", "SET CLUSTER SETTING rebalance = off", "COMMIT"):
        one.execute(sql)
    assert rows(one, "SHOW CLUSTER SETTING rebalance") == [("off",)]


def test_partitions_inherit_the_options_that_they_do_not_set(one):
    one.execute(
        "CREATE TABLE p (k int) PARTITION BY LIST (k); CREATE TABLE a PARTITION OF p FOR VALUES IN (1);"
        "ALTER TABLE p CONFIGURE ZONE USING num_replicas = 5; CREATE TABLE b (k int) PARTITION BY LIST (k);"
        "CREATE TABLE c PARTITION OF b DEFAULT"
    )
    one.execute("ALTER TABLE p ATTACH PARTITION b DEFAULT")
    assert rows(one, ZONES) == [("a", 5), ("b", 5), ("c", 5), ("p", 5)]
    one.execute("ALTER TABLE b CONFIGURE ZONE USING num_replicas = 7")
    one.execute("ALTER TABLE p CONFIGURE ZONE USING num_replicas = 1")
    assert rows(one, ZONES) == [("a", 1), ("b", 7), ("c", 7), ("p", 1)]
    one.execute("ALTER TABLE b CONFIGURE ZONE DISCARD; ALTER TABLE p DETACH PARTITION a")
    assert rows(one, ZONES) == [("a", 1), ("b", 1), ("c", 1), ("p", 1)]
    one.execute("ALTER TABLE p CONFIGURE ZONE DISCARD")
    one.execute("ALTER TABLE p ATTACH PARTITION a FOR VALUES IN (1)")
    assert rows(one, ZONES) == [("a", 1)]


def test_a_tablespace_never_overrides_a_zone_silently(one):
    one.execute("CREATE TABLESPACE g WITH (bucket_count = 2)")
    one.execute(f"CREATE TABLE t (k int PRIMARY KEY); ALTER TABLE t {ABROAD}")
    one.execute(f"CREATE TABLE p (k int PRIMARY KEY) PARTITION BY LIST (k); ALTER TABLE p {ABROAD}")
    one.execute("CREATE TABLE inside (k int PRIMARY KEY) TABLESPACE g")
    refused = (
        f"ALTER TABLE inside {ABROAD}",
        "ALTER TABLE inside CONFIGURE ZONE USING num_replicas = 5",
        "ALTER TABLE t SET TABLESPACE g",
        "ALTER TABLE t SET TABLESPACE txndb_reference",
        "CREATE TABLE leaf PARTITION OF p DEFAULT TABLESPACE g",
    )
    assert [code(one, sql) for sql in refused] == ["55000"] * len(refused)
    one.execute(f"ALTER TABLESPACE g {ABROAD}")
    one.execute("ALTER TABLE t SET TABLESPACE g")
    assert code(one, "ALTER TABLESPACE g CONFIGURE ZONE DISCARD") == "55000"
    assert code(one, "ALTER TABLE inside SET TABLESPACE pg_default") == "55000"
    one.execute(f"ALTER TABLE inside {ABROAD}")
    one.execute("ALTER TABLE inside SET TABLESPACE pg_default")


@pytest.mark.parametrize("how", ["template", "history", "CLUSTER", "DATABASE defaultdb", "TABLE t"])
def test_a_copy_keeps_its_zone(one, other, tmp_path, how):
    one.execute("CREATE TABLE t (); ALTER TABLE t CONFIGURE ZONE USING num_replicas = 5")
    if how == "template":
        one.execute("CREATE DATABASE copy TEMPLATE defaultdb")
    elif how == "history":
        one.execute(f"RESTORE DATABASE defaultdb {now(one)} WITH new_db_name = 'copy'")
    else:
        one.execute(f"BACKUP {how.removeprefix('CLUSTER')} INTO '{tmp_path}'")
        other.execute(f"RESTORE FROM LATEST IN '{tmp_path}'")
    assert rows(one, ZONES) + rows(other, ZONES) == [("t", 5)] * 2
