"""The syntax of PostgreSQL 16 to 18 that their dumps use."""

from contextlib import closing

import pytest

import txndb


@pytest.fixture
def connection():
    with closing(txndb.connect(":memory:", autocommit=True)) as connection:
        connection.execute("CREATE ROLE readers; CREATE ROLE app; CREATE ROLE auditor NOINHERIT")
        connection.execute("CREATE TABLE parent (k int, v int); INSERT INTO parent VALUES (1, NULL)")
        yield connection


def rows(connection, query):
    return connection.execute(query).fetchall()


def test_membership_options_are_applied(connection):
    members = (
        "SELECT member::regrole::text, admin_option FROM pg_auth_members WHERE roleid = 'readers'::regrole"
    )
    connection.execute("GRANT readers TO app WITH ADMIN OPTION, INHERIT TRUE, SET TRUE GRANTED BY root")
    connection.execute("GRANT readers TO auditor WITH INHERIT FALSE; GRANT readers TO app")
    assert sorted(rows(connection, members)) == [("app", True), ("auditor", False)]
    connection.execute("GRANT readers TO app WITH ADMIN FALSE; GRANT readers TO auditor WITH ADMIN TRUE")
    assert sorted(rows(connection, members)) == [("app", False), ("auditor", True)]


@pytest.mark.slow
def test_maintain_is_granted_and_revoked(connection):
    connection.execute("GRANT SELECT, MAINTAIN ON parent TO app")
    assert rows(connection, "SELECT has_table_privilege('app', 'parent', 'MAINTAIN')") == [(True,)]
    connection.execute("GRANT MAINTAIN ON parent TO auditor; REVOKE MAINTAIN ON parent FROM app")
    assert rows(connection, "SELECT relacl::text FROM pg_class WHERE relname = 'parent'") == [
        ("{root=arwdDxtm/root,app=r/root,auditor=m/root}",)
    ]


def test_columns_can_have_storage_compression_and_a_not_null_table_constraint(connection):
    connection.execute(
        """CREATE TABLE child (NOT NULL v, a text STORAGE EXTERNAL COMPRESSION lz4 NOT NULL) INHERITS (parent);
        ALTER TABLE parent ADD b text STORAGE DEFAULT COMPRESSION pglz, ADD CONSTRAINT has_k NOT NULL k"""
    )
    query = """SELECT attname, attnotnull, attstorage::text, attcompression::text FROM pg_attribute
        WHERE attrelid = 'child'::regclass AND attnum > 0 AND NOT attisdropped ORDER BY attnum"""
    assert rows(connection, query) == [
        ("k", True, "p", ""),
        ("v", True, "p", ""),
        ("a", True, "e", "l"),
        ("b", False, "x", "p"),
    ]


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["VIRTUAL", ""])
def test_generated_column_is_virtual_without_stored(connection, kind):
    connection.execute(f"ALTER TABLE parent ADD virtual int GENERATED ALWAYS AS (2 * k) {kind} NOT NULL")
    assert rows(connection, "SELECT attgenerated::text FROM pg_attribute WHERE attname = 'virtual'") == [
        ("v",)
    ]
    assert rows(connection, "UPDATE parent SET k = k + 1 RETURNING virtual") == [(4,)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("statement", "sqlstate"),
    [
        ("GRANT readers TO app WITH LOGIN TRUE", "42601"),
        ("GRANT MAINTAIN ON SCHEMA public TO app", "0LP01"),
        ("GRANT MAINTAIN (k) ON parent TO app", "0LP01"),
        ("CREATE TABLE t (a int COMPRESSION lz4)", "0A000"),
        ("CREATE TABLE t (a text COMPRESSION zip)", "22023"),
        ("CREATE TYPE t AS (a text COMPRESSION lz4)", "42601"),
        ("CREATE TABLE t (a int, NOT NULL b)", "42703"),
        ("ALTER TABLE parent ADD NOT NULL v", "23502"),
    ],
)
def test_invalid_or_unsupported_form_is_refused(connection, statement, sqlstate):
    with pytest.raises(txndb.Error) as caught:
        connection.execute(statement)
    assert caught.value.sqlstate == sqlstate


def test_explain_shows_a_generic_plan_and_the_size_of_the_output(connection):
    assert "(k = $1)" in str(rows(connection, "EXPLAIN (GENERIC_PLAN) SELECT * FROM parent WHERE k = $1"))
    query = "EXPLAIN (ANALYZE, SERIALIZE, TIMING OFF) SELECT repeat('x', 1018) FROM generate_series(1, 3)"
    assert ("Serialization: output=3kB  format=text",) in rows(connection, query)
