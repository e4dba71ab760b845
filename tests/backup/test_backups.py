"""Tests of BACKUP and RESTORE on embedded nodes, with backups stored in local directories."""

import pytest
from click.testing import CliRunner

import txndb
from tests.support.backup.databases import code, rows
from tests.support.backup.databases import one as one
from tests.support.backup.databases import other as other
from txndb.shell.cli import main

pytestmark = pytest.mark.slow


def test_table_can_be_restored_as_of_any_time_that_the_backups_cover(one, other, tmp_path):
    one.execute(
        "CREATE TABLE t (k int PRIMARY KEY, v int); INSERT INTO t SELECT i, i FROM generate_series(1, 9) i"
    )
    early = rows(one, "SELECT now()")[0][0]
    states = {rows(one, f"BACKUP TABLE t INTO '{tmp_path}'")[0][4]: rows(one, "TABLE t")}
    increment = f"BACKUP TABLE t INTO LATEST IN '{tmp_path}'"
    for sql in (
        "DELETE FROM t WHERE k < 4",
        "CREATE INDEX ON t (v)",
        increment,
        "UPDATE t SET v = v + 1",
        "ALTER TABLE t SPLIT AT VALUES (6)",
        "ALTER TABLE t ALTER v TYPE numeric USING v * 2",
        increment,
        "TRUNCATE t",
        "INSERT INTO t VALUES (1, 1)",
    ):
        one.execute(sql)
        states[rows(one, "SELECT now()")[0][0]] = rows(one, "TABLE t")
    for sql in ("DROP TABLE t", "VACUUM", increment):
        one.execute(sql)
    for at, state in states.items():
        other.execute(f"RESTORE TABLE t FROM LATEST IN '{tmp_path}' AS OF SYSTEM TIME '{at}'")
        assert rows(other, "TABLE t") == rows(other, "SELECT * FROM t WHERE v > 0 AND v < 99") == state
        other.execute("DROP TABLE t")
    assert code(other, f"RESTORE TABLE t FROM '{tmp_path}'") == "42P01"
    assert code(other, f"RESTORE FROM '{tmp_path}' AS OF SYSTEM TIME '{early}'") == "22023"
    assert code(other, increment) == "55000"


@pytest.mark.parametrize("target", ["", "DATABASE defaultdb", "TABLE t"])
def test_privileges_are_restored_by_role_name(one, other, tmp_path, target):
    one.execute(
        "CREATE USER ann PASSWORD 'a'; CREATE ROLE bob; CREATE TABLE t AS SELECT generate_series(1, 2) AS k;"
        "ALTER TABLE t OWNER TO ann; ALTER TABLE t ENABLE ROW LEVEL SECURITY; GRANT SELECT (k) ON t TO bob;"
        "CREATE POLICY p ON t TO bob USING (k = 2)"
    )
    other.execute("CREATE ROLE eve; CREATE ROLE fay; CREATE USER bob PASSWORD 'b'")
    one.execute(f"BACKUP {target} INTO '{tmp_path}'")
    other.execute(f"RESTORE FROM '{tmp_path}'")
    logins = rows(other, "SELECT rolname FROM pg_authid WHERE rolpassword IS NOT NULL ORDER BY 1")
    assert logins == [("ann",)] * (not target) + [("bob",)]
    for role, count in (("ann", 2), ("bob", 1)):
        other.execute(f"SET ROLE {role}")
        assert len(rows(other, "TABLE t")) == count
    assert code(other, "SET ROLE eve; TABLE t") == code(other, "SET ROLE fay; TABLE t") == "42501"


def test_table_backup_includes_partitions_and_one_partition_can_be_restored_alone(other, tmp_path):
    other.execute(
        "CREATE TABLE p (k int PRIMARY KEY) PARTITION BY LIST (k);"
        "CREATE TABLE p1 PARTITION OF p FOR VALUES IN (1); INSERT INTO p VALUES (1)"
    )
    other.execute(f"BACKUP TABLE p INTO '{tmp_path}'")
    other.execute("CREATE TABLE p2 PARTITION OF p DEFAULT; INSERT INTO p VALUES (2)")
    other.execute(f"BACKUP TABLE p INTO LATEST IN '{tmp_path}'")
    other.execute("DROP TABLE p")
    other.execute(f"RESTORE TABLE p FROM '{tmp_path}'")
    other.execute("INSERT INTO p VALUES (2), (3) ON CONFLICT (k) DO NOTHING; DROP TABLE p1")
    other.execute(f"RESTORE TABLE p1 FROM '{tmp_path}'")
    assert rows(other, "TABLE p") == [(2,), (3,)]
    other.execute("ALTER TABLE p ATTACH PARTITION p1 FOR VALUES IN (1)")
    assert rows(other, "TABLE p") == [(1,), (2,), (3,)]


def test_index_backfilled_before_a_backup_and_committed_after_it_is_restored_completely(other, tmp_path):
    with txndb.connect(tmp_path / "db", autocommit=True) as one, txndb.connect(tmp_path / "db") as ddl:
        one.execute("CREATE TABLE t AS SELECT generate_series(1, 2500) AS v")
        ddl.execute("CREATE INDEX ON t (v)")
        one.execute(f"BACKUP INTO '{tmp_path}/b'")
        ddl.commit()
        one.execute(f"BACKUP INTO LATEST IN '{tmp_path}/b'")
    other.execute(f"RESTORE FROM '{tmp_path}/b'")
    assert rows(other, "SELECT count(*) FROM t WHERE v > 0 AND v < 9999") == [(2500,)]


def test_row_ids_cached_before_a_restore_do_not_overwrite_restored_rows(one, other, tmp_path):
    one.execute("CREATE TABLE t AS SELECT generate_series(1, 10) AS v; CREATE TEMP TABLE mine (a int)")
    one.execute(f"BACKUP INTO '{tmp_path}'")
    other.execute("CREATE TABLE u AS SELECT 1; DROP TABLE u")
    other.execute(f"RESTORE FROM '{tmp_path}'")
    other.execute("INSERT INTO t VALUES (11), (12)")
    assert rows(other, "SELECT sum(v), (SELECT count(*) FROM pg_class WHERE relname = 'mine') FROM t") == [
        (78, 0)
    ]


def test_table_restore_includes_dependencies_and_refuses_conflicts_with_existing_objects(
    one, other, tmp_path
):
    one.execute("""
        CREATE SCHEMA s; CREATE TYPE s.mood AS ENUM ('low', 'high'); CREATE SEQUENCE tickets;
        CREATE FUNCTION up() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN NEW.m := 'high'; RETURN NEW; END $$;
        CREATE TABLE parent (k int PRIMARY KEY);
        CREATE TABLE s.t (k serial PRIMARY KEY, m s.mood, n int UNIQUE DEFAULT nextval('tickets'),
            p int REFERENCES parent);
        INSERT INTO s.t (m) VALUES ('low');
        CREATE TRIGGER up BEFORE INSERT ON s.t FOR EACH ROW EXECUTE FUNCTION up()""")
    one.execute(f"BACKUP DATABASE defaultdb INTO '{tmp_path}'")
    restore = f"RESTORE TABLE s.t FROM '{tmp_path}' WITH skip_missing_foreign_keys"
    assert code(one, restore) == "42P07"
    assert code(one, f"RESTORE FROM '{tmp_path}'") == "42P04"
    assert code(other, restore.partition(" WITH")[0]) == "2BP01"
    other.execute("CREATE SCHEMA s; CREATE TYPE s.mood AS ENUM ('high', 'low')")
    assert code(other, restore) == "42710"
    other.execute("DROP SCHEMA s CASCADE")
    one.execute("DROP TABLE s.t")
    for conn in (one, other):
        conn.execute(restore)
        conn.execute("INSERT INTO s.t DEFAULT VALUES")
        assert rows(conn, "SELECT m FROM s.t WHERE m <= 'high'::s.mood ORDER BY k") == [("low",), ("high",)]


def test_damaged_or_missing_backup_file_fails_verification_and_restore(one, other, tmp_path):
    one.execute("CREATE TABLE t AS SELECT 1 AS v")
    one.execute(f"BACKUP INTO '{tmp_path}'")
    one.execute("INSERT INTO t VALUES (2)")
    one.execute(f"BACKUP INTO LATEST IN '{tmp_path}'")
    verify, restore = f"SHOW BACKUPS IN '{tmp_path}' WITH check_files", f"RESTORE FROM '{tmp_path}'"
    for path in (*tmp_path.glob("*/000001.data"), min(tmp_path.glob("*.manifest"))):
        whole = path.read_bytes()
        path.write_bytes(whole[:-3] + bytes([whole[-3] ^ 1]) + whole[-2:])
        assert code(other, verify) == code(other, restore) == "58030"
        path.unlink()
        assert code(other, verify) == code(other, restore) == "58P01"
        path.write_bytes(whole)
    assert code(other, "TABLE t") == "42P01"
    assert [row[1] for row in rows(other, verify)] == ["full", "incremental"]


@pytest.mark.quick
def test_invalid_backup_and_restore_statements_fail_with_the_right_sqlstate(one, tmp_path):
    (tmp_path / "file").touch()
    one.execute(f"BACKUP INTO '{tmp_path}/b'")
    for sql, expected in {
        "BACKUP INTO 'here'": "22023",
        "BACKUP INTO 's3://bucket/a?AWS_SECRET_ACCESS_KEY=x'": "22023",
        f"BACKUP INTO '{tmp_path}/file'": "58030",
        f"BACKUP INTO LATEST IN '{tmp_path}/none'": "58P01",
        f"BACKUP TABLE nothing INTO '{tmp_path}/c'": "42P01",
        f"BACKUP DATABASE postgres INTO '{tmp_path}/b'": "55000",
        f"BACKUP INTO '{tmp_path}/b' WITH into_db = 'x'": "42601",
        f"RESTORE DATABASE nothing FROM '{tmp_path}/b'": "3D000",
        f"BEGIN; RESTORE FROM '{tmp_path}/b'": "25001",
    }.items():
        assert code(one, sql) == expected, sql
    one.execute("ROLLBACK")


def test_cli_creates_verifies_and_restores_a_backup(tmp_path):
    def run(*args):
        done = CliRunner().invoke(main, args)
        assert done.exit_code == 0, done.output
        return done.output

    old, new, location = str(tmp_path / "old"), str(tmp_path / "new"), str(tmp_path / "it's 100%")
    run("sql", old, "-e", 'CREATE TABLE "A b" AS SELECT 42')
    run("backup", "create", location, "--url", old, "--table", "A b")
    run("backup", "create", location, "--url", old, "--table", "A b", "--incremental", "--no-hold")
    assert [line.split()[0] for line in run("backup", "verify", location).splitlines()] == [
        "full",
        "incremental",
        "all",
    ]
    run("backup", "restore", location, "--url", new)
    assert "42" in run("sql", new, "-e", 'TABLE "A b"')
    for selection in ([], ["--table", "A b"]):
        refused = CliRunner().invoke(main, ["backup", "restore", location, "--url", new, *selection])
        assert "--into" in refused.output and "WITH" not in refused.output, refused.output


def test_backup_into_another_clusters_location_requires_allow_other_cluster(one, other, tmp_path):
    one.execute("CREATE TABLE t AS SELECT 1 AS v")
    one.execute(f"BACKUP INTO '{tmp_path}'")
    assert code(other, f"BACKUP INTO '{tmp_path}'") == "55000"
    assert code(other, f"BACKUP INTO LATEST IN '{tmp_path}' WITH allow_other_cluster") == "55000"
    other.execute(f"BACKUP INTO '{tmp_path}' WITH allow_other_cluster")
    clusters = [row[6] for row in rows(one, f"SHOW BACKUPS IN '{tmp_path}' WITH details")]
    assert len(set(clusters)) == 2
    listed = CliRunner().invoke(main, ["backup", "list", str(tmp_path)]).stdout
    assert all(cluster in listed for cluster in clusters)


@pytest.mark.parametrize("fault", ["58030", "58P01"], ids=["damaged", "missing"])
def test_damaged_or_missing_manifest_does_not_affect_earlier_or_later_backups(one, other, tmp_path, fault):
    one.execute("CREATE TABLE t AS SELECT 1 AS v")
    (first,) = rows(one, f"BACKUP INTO '{tmp_path}'")
    one.execute(f"BACKUP INTO '{tmp_path}' WITH no_hold")
    latest = max(tmp_path.glob("*.manifest"))
    latest.write_bytes(b"garbage") if fault == "58030" else latest.unlink()
    assert rows(other, f"SHOW BACKUPS IN '{tmp_path}'") == [first]
    assert any("cannot be used" in str(notice) for notice in other.notices)
    assert code(other, f"SHOW BACKUPS IN '{tmp_path}' WITH check_files") == fault
    # RESTORE must not silently fall back to the earlier backup.
    assert code(other, f"RESTORE FROM '{tmp_path}'") == fault
    other.execute(f"RESTORE FROM '{tmp_path}' AS OF SYSTEM TIME '{first[4]}'")
    assert rows(other, "TABLE t") == [(1,)]
    one.execute("INSERT INTO t VALUES (2)")
    for into in ("LATEST IN ", ""):
        one.execute(f"BACKUP INTO {into}'{tmp_path}'")
        other.execute("DROP TABLE t")
        other.execute(f"RESTORE FROM '{tmp_path}'")
        assert rows(other, "TABLE t") == [(1,), (2,)]


def test_broken_backup_chain_gives_warnings_and_errors_with_hints(one, other, tmp_path):
    one.execute("CREATE TABLE t AS SELECT 1 AS v")
    names = [rows(one, f"BACKUP INTO {into}'{tmp_path}'")[0][0] for into in ("", "LATEST IN ", "LATEST IN ")]
    (tmp_path / f"{names[0]}.manifest").unlink()
    (tmp_path / names[0] / "done").unlink()  # An earlier release wrote no such file.
    assert len(rows(other, f"SHOW BACKUPS IN '{tmp_path}'")) == 2
    warnings = " ".join(other.notices)
    assert all(f'"{name}" cannot be used' in warnings for name in names[1:])
    for sql, hint in (
        (f"RESTORE FROM '{tmp_path}'", "--at"),
        (f"SHOW BACKUPS IN '{tmp_path}' WITH check_files", "full backup"),
    ):
        with pytest.raises(txndb.Error, match=names[0]) as caught:
            other.execute(sql)
        assert hint in caught.value.hint


@pytest.mark.quick
def test_leftover_directory_of_a_failed_backup_causes_only_a_notice(one, tmp_path):
    one.execute(f"BACKUP INTO '{tmp_path}'")
    leftover = tmp_path / "20990101T000000.000000Z-00000000"
    leftover.mkdir()
    (leftover / "000001.data").touch()
    assert len(rows(one, f"SHOW BACKUPS IN '{tmp_path}' WITH check_files")) == 1
    assert any("has no manifest" in str(notice) for notice in one.notices)


def test_database_restore_includes_its_extensions(one, other, tmp_path):
    one.execute(
        "CREATE SCHEMA s; CREATE EXTENSION citext SCHEMA s; CREATE EXTENSION pg_trgm SCHEMA s VERSION '1.5';"
        "CREATE VIEW v AS SELECT 'a'::s.citext = 'A', s.similarity('a', 'a')"
    )
    one.execute(f"BACKUP DATABASE defaultdb INTO '{tmp_path}'")
    other.execute("CREATE EXTENSION citext")
    other.execute(f"RESTORE FROM '{tmp_path}'")
    extensions = "SELECT extname, extversion, extnamespace::regnamespace::text FROM pg_extension ORDER BY 1"
    assert rows(other, extensions) == rows(one, extensions)
    assert rows(other, "TABLE v") == [(True, 1.0)]
    assert code(other, "DROP EXTENSION citext") == code(other, "DROP EXTENSION pg_trgm") == "2BP01"


def test_table_restore_includes_only_the_extensions_that_the_table_uses(one, other, tmp_path):
    one.execute(
        "CREATE SCHEMA s; CREATE EXTENSION citext SCHEMA s; CREATE EXTENSION pgcrypto; CREATE TABLE t (a s.citext)"
    )
    one.execute(f"BACKUP DATABASE defaultdb INTO '{tmp_path}'")
    for _ in range(2):
        other.execute(f"RESTORE TABLE t FROM '{tmp_path}'")
        found = rows(other, "SELECT extname, extnamespace::regnamespace::text FROM pg_extension ORDER BY 1")
        assert found == [("citext", "s"), ("plpgsql", "pg_catalog")]
        other.execute("DROP TABLE t")


def test_collations_are_restored_and_a_mismatched_database_locale_is_refused(one, other, tmp_path):
    one.execute(
        "CREATE SCHEMA s; CREATE COLLATION s.de (provider = icu, locale = 'de');"
        "CREATE TABLE t (k text COLLATE s.de PRIMARY KEY); INSERT INTO t VALUES ('a'), ('B')"
    )
    one.execute("ALTER TABLE t SPLIT AT VALUES ('B')")
    assert len(rows(one, "SHOW RANGES FROM TABLE t")) == 2
    one.execute(f"BACKUP TABLE t INTO '{tmp_path}'")
    for _ in range(2):
        other.execute(f"RESTORE TABLE t FROM LATEST IN '{tmp_path}'")
        assert rows(other, "SELECT k FROM t WHERE k > 'a'") == [("B",)]
        other.execute("DROP TABLE t")
    assert rows(other, "SELECT count(*) FROM pg_collation WHERE collname = 'de'") == [(1,)]
    other.execute("CREATE DATABASE d LOCALE_PROVIDER icu ICU_LOCALE 'en'")
    assert code(other, f"RESTORE TABLE t FROM LATEST IN '{tmp_path}' WITH into_db = 'd'") == "42P21"


@pytest.mark.parametrize("target", ["DATABASE defaultdb", "TABLE p, c"])
def test_disabled_foreign_keys_stay_disabled_after_restore(one, other, tmp_path, target):
    one.execute(
        "CREATE TABLE p (k int PRIMARY KEY); CREATE TABLE c (off int REFERENCES p, gone int REFERENCES p);"
        "ALTER TABLE c DISABLE TRIGGER ALL; ALTER TABLE p DISABLE TRIGGER ALL; ALTER TABLE c DROP gone;"
        "ALTER TABLE c ADD later int REFERENCES p; INSERT INTO p VALUES (1); INSERT INTO c VALUES (1), (7)"
    )
    one.execute(f"BACKUP {target} INTO '{tmp_path}'")
    other.execute("CREATE TABLE shifts_ids (k int PRIMARY KEY); DROP TABLE shifts_ids")
    other.execute(f"RESTORE FROM '{tmp_path}'")
    other.execute("INSERT INTO c VALUES (8); DELETE FROM p")
    assert rows(other, "SELECT off FROM c ORDER BY 1") == [(1,), (7,), (8,)]
    assert code(other, "INSERT INTO c VALUES (NULL, 9)") == "23503"
    other.execute("ALTER TABLE c ENABLE TRIGGER ALL")
    assert code(other, "INSERT INTO c VALUES (9)") == "23503"
    other.execute("DROP TABLE c, p")
    other.execute(f"RESTORE TABLE p FROM '{tmp_path}'")
    other.execute("CREATE TABLE c (k int REFERENCES p); INSERT INTO c VALUES (1)")
    assert code(other, "DELETE FROM p") == "23503"


def test_hash_sharded_table_is_restored_with_one_range_per_bucket(one, other, tmp_path):
    one.execute(
        "CREATE TABLE t (k int PRIMARY KEY WITH (bucket_count = 3), v int UNIQUE WITH (bucket_count = 2))"
    )
    one.execute("INSERT INTO t SELECT i, -i FROM generate_series(1, 50) i")
    one.execute(f"BACKUP TABLE t INTO '{tmp_path}'")
    other.execute("CREATE TABLE shifts_ids ()")
    other.execute(f"RESTORE TABLE t FROM LATEST IN '{tmp_path}'")
    assert rows(other, "SELECT v FROM t ORDER BY k LIMIT 2") == [(-1,), (-2,)]
    assert rows(other, "SELECT t FROM t WHERE v = -7") == rows(one, "SELECT t FROM t WHERE k = 7") != []
    assert len(rows(other, "SHOW RANGES FROM TABLE t")) == 3


@pytest.mark.parametrize(
    ("partitioning", "change", "mistake"),
    [
        (
            "PARTITION BY LIST (k)",
            "CREATE TABLE child PARTITION OF p DEFAULT PARTITION BY LIST (k);"
            "CREATE TABLE leaf PARTITION OF child DEFAULT; INSERT INTO p VALUES (1)",
            "DROP TABLE child",
        ),
        (
            "PARTITION BY LIST (k)",
            "CREATE TABLE child (k int) PARTITION BY LIST (k); ALTER TABLE child ATTACH PARTITION older DEFAULT;"
            "ALTER TABLE p ATTACH PARTITION child DEFAULT",
            "ALTER TABLE p DETACH PARTITION child",
        ),
        ("", "CREATE TABLE child () INHERITS (p); ALTER TABLE older INHERIT child", "DROP TABLE p CASCADE"),
        ("", "DROP TABLE p; CREATE TABLE p AS TABLE older", "DROP TABLE p"),
        ("", "DROP TABLE p; ALTER TABLE older RENAME TO p", "ALTER TABLE p RENAME TO older"),
    ],
    ids=["subpartition", "attached", "grandchild", "created again", "renamed"],
)
def test_incremental_backup_covers_tables_added_and_removed_since_the_last_backup(
    one, other, tmp_path, partitioning, change, mistake
):
    one.execute(f"CREATE TABLE older AS SELECT 1 AS k; CREATE TABLE p (k int) {partitioning}")
    one.execute(f"BACKUP TABLE p INTO '{tmp_path}'")
    one.execute(change)
    ((then,),) = rows(one, "SELECT now()")
    one.execute(mistake)
    one.execute(f"BACKUP TABLE p INTO LATEST IN '{tmp_path}'")
    other.execute(f"RESTORE TABLE p FROM LATEST IN '{tmp_path}' AS OF SYSTEM TIME '{then}'")
    assert rows(other, "TABLE p") == [(1,)]


def test_incremental_backup_covers_a_database_created_and_dropped_since_the_last_backup(other, tmp_path):
    for sql in (
        "CREATE DATABASE d",
        f"BACKUP DATABASE d INTO '{tmp_path}'",
        "DROP DATABASE d",
        "CREATE DATABASE d",
    ):
        other.execute(sql)
    ((then,),) = rows(other, "SELECT now()")
    other.execute("DROP DATABASE d")
    other.execute(f"BACKUP DATABASE d INTO LATEST IN '{tmp_path}'")
    other.execute(f"RESTORE DATABASE d FROM LATEST IN '{tmp_path}' AS OF SYSTEM TIME '{then}'")
    assert rows(other, "SELECT count(*) FROM pg_database WHERE datname = 'd'") == [(1,)]


def test_reference_table_is_restored_as_one(one, other, tmp_path):
    one.execute("CREATE TABLE t (k int PRIMARY KEY) TABLESPACE txndb_reference; INSERT INTO t VALUES (1)")
    one.execute(f"BACKUP TABLE t INTO '{tmp_path}'")
    one.execute("INSERT INTO t VALUES (2)")
    one.execute(f"BACKUP TABLE t INTO LATEST IN '{tmp_path}'")
    other.execute(f"RESTORE TABLE t FROM LATEST IN '{tmp_path}'")
    assert rows(other, "SELECT tablespace FROM pg_tables WHERE tablename = 't'") == [("txndb_reference",)]
    assert rows(other, "TABLE t") == [(1,), (2,)]
    other.execute("DELETE FROM t WHERE k = 1")
    assert rows(other, "TABLE t") == [(2,)]


@pytest.mark.quick
def test_notice_names_the_cluster_of_a_backup_only_on_another_cluster(one, other, tmp_path):
    one.execute(f"BACKUP INTO '{tmp_path}'")
    for connection in (one, other):
        connection.execute(f"SHOW BACKUPS IN '{tmp_path}'")
        assert ("were taken by cluster" in " ".join(connection.notices)) == (connection is other)


def test_restore_keeps_a_databases_versions_and_refuses_tables_that_need_other_ones(one, other, tmp_path):
    one.execute("ALTER DATABASE defaultdb FUNCTION_VERSION 15 STEMMER_VERSION 15")
    one.execute(
        "CREATE TABLE words (v tsvector); CREATE TABLE powers (n numeric); CREATE INDEX ON powers ((n ^ 2));"
        "CREATE TABLE plain (d date CHECK (extract(year FROM d) > 0))"
    )
    one.execute(f"BACKUP DATABASE defaultdb INTO '{tmp_path}'")
    for table in ("words", "powers"):
        assert code(other, f"RESTORE TABLE {table} FROM LATEST IN '{tmp_path}'") == "55000"
    other.execute(f"RESTORE TABLE plain FROM LATEST IN '{tmp_path}'")
    other.execute("DROP TABLE plain")
    other.execute(f"RESTORE DATABASE defaultdb FROM LATEST IN '{tmp_path}'")
    assert rows(other, "SELECT to_tsvector('english', 'added')::text") == [("'ad':1",)]


def test_a_restored_table_uses_equal_types_whose_parts_have_other_oids(one, tmp_path):
    types = "CREATE TYPE mood AS ENUM ('sad'); CREATE DOMAIN small AS int NOT NULL CHECK (VALUE < 9)"
    one.execute(f"{types}; CREATE TABLE t (m mood, s small); INSERT INTO t VALUES ('sad', 1)")
    one.execute(f"BACKUP DATABASE defaultdb INTO '{tmp_path}'")
    one.execute(f"DROP TABLE t; DROP TYPE mood, small; {types}")
    one.execute(f"RESTORE TABLE t FROM '{tmp_path}'")
    assert rows(one, "SELECT m::text, s FROM t") == [("sad", 1)]
