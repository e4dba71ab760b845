"""Features that dump and restore tools need: exported snapshots, disabled foreign keys and forced DROP DATABASE."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import psycopg
import pytest

from tests.support.cluster.lease_world import LeaseWorld, leased
from txndb.exceptions import TxndbError
from txndb.resources.limits import EXPORTED_SNAPSHOTS_MAX
from txndb.sql.backup.protected_timestamps import read_protected_timestamps
from txndb.tools.localcluster import LocalCluster

pytestmark = pytest.mark.slow

EXPORT = "SELECT pg_export_snapshot()"
PARENT_AND_CHILD = (
    "CREATE TABLE p (id int PRIMARY KEY)",
    "CREATE TABLE c (p int REFERENCES p)",
    "INSERT INTO p VALUES (1)",
)


def sqlstate_of(world: LeaseWorld, connection, *statements: str) -> str:
    with pytest.raises(TxndbError) as raised:
        world.execute(connection, *statements)
    return raised.value.code


def test_another_node_reads_the_data_and_the_catalog_of_an_exported_snapshot() -> None:
    world = leased()
    world.at(1, "CREATE DATABASE other")
    exporter, importer = world.connect(1), world.connect(2)
    [(name,)] = world.execute(exporter, "BEGIN READ ONLY", EXPORT)
    importing = ("BEGIN", f"SET TRANSACTION SNAPSHOT '{name}'")
    world.wait(0.1)
    world.at(3, "UPDATE t SET v = 11", "ALTER TABLE t ADD w int", "DROP TABLE t")

    assert world.execute(importer, *importing, "LOCK t IN ACCESS SHARE MODE NOWAIT", "TABLE t") == [(1, 10)]
    assert world.execute(exporter, "TABLE t") == [(1, 10)]
    assert sqlstate_of(world, world.connect(3), *importing, "DELETE FROM t") == "25006"
    assert sqlstate_of(world, world.connect(3, "other"), *importing) == "0A000"
    world.execute(exporter, "COMMIT")
    assert world.execute(importer, "TABLE t") == [(1, 10)]
    assert sqlstate_of(world, world.connect(3), *importing) == "42704"
    world.execute(exporter, "BEGIN ISOLATION LEVEL READ COMMITTED", *[EXPORT] * EXPORTED_SNAPSHOTS_MAX)
    assert sqlstate_of(world, exporter, EXPORT) == "54000"


def test_serializable_exporter_reads_what_its_importers_read_or_cannot_export() -> None:
    world = leased()
    exporter, importer = world.connect(1), world.connect(2)
    world.at(1, "CREATE TABLE unread AS SELECT 1 AS n")
    [(name,)] = world.execute(exporter, "BEGIN ISOLATION LEVEL REPEATABLE READ", "TABLE t", EXPORT)
    world.at(3, "UPDATE t SET v = 11", "INSERT INTO unread VALUES (2)")
    world.execute(importer, "BEGIN", f"SET TRANSACTION SNAPSHOT '{name}'")
    for session in (exporter, importer):
        assert world.execute(session, "SELECT v, n FROM t, unread") == [(10, 1)]
    assert sqlstate_of(world, exporter, "DELETE FROM t") == "25006"
    assert sqlstate_of(world, world.connect(3), "BEGIN", "DELETE FROM t", EXPORT) == "0A000"


def test_exported_snapshot_stays_readable_beyond_the_gc_ttl() -> None:
    world = leased()
    exporter, importer = world.connect(2), world.connect(3)
    [(name,)] = world.execute(exporter, "BEGIN READ ONLY", EXPORT)
    world.wait(0.1)
    world.at(1, "UPDATE t SET v = 11")
    ttl_s = world.node(1).limits.versions_us / 1e6
    world.wait(1.2 * ttl_s)
    world.execute(importer, "BEGIN", f"SET TRANSACTION SNAPSHOT '{name}'")
    world.execute(exporter, "COMMIT")
    world.wait(0.6 * ttl_s)  # In the simulator, a protected timestamp lasts twice the GC TTL.
    assert world.execute(importer, "TABLE t") == [(1, 10)]
    world.execute(importer, "COMMIT")
    world.wait(ttl_s)
    assert world.run(read_protected_timestamps(world.node(1))) == []


@pytest.mark.quick
def test_parent_row_delete_with_foreign_keys_disabled_still_waits_for_a_child_insert() -> None:
    world = LeaseWorld()
    world.at(1, *PARENT_AND_CHILD)
    inserter, deleter = world.connect(1), world.connect(2)
    world.execute(inserter, "BEGIN", "INSERT INTO c VALUES (1)")
    world.execute(deleter, "SET session_replication_role = replica")
    deleting = world.start(deleter.execute("DELETE FROM p"))
    world.wait(0.5)
    assert not deleting.done()
    world.execute(inserter, "COMMIT")
    assert world.finish(deleting).tag == "DELETE 1"


@pytest.mark.process
def test_drop_database_with_force_ends_the_sessions_of_the_database_on_another_node(tmp_path: Path) -> None:
    with (
        LocalCluster(tmp_path, 2) as cluster,
        psycopg.connect(cluster.nodes[0].url, autocommit=True) as admin,
    ):
        admin.execute("CREATE ROLE ann CREATEDB")
        admin.execute("CREATE DATABASE shop OWNER ann")
        with closing(psycopg.connect(cluster.nodes[1].url, dbname="shop")) as user:
            user.execute("CREATE TABLE t (k int)")
            user.commit()
            admin.execute("SET ROLE ann")
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                admin.execute("DROP DATABASE shop WITH (FORCE)")
            user.execute("INSERT INTO t VALUES (1)")
            admin.execute("RESET ROLE")
            admin.execute("DROP DATABASE shop WITH (FORCE)")
            with pytest.raises(psycopg.OperationalError):
                user.commit()
            assert user.closed
