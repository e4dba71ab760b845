"""Both logical decoding plugins produce the same output as PostgreSQL's, apart from oids, LSNs and timestamps."""

from contextlib import closing

import psycopg
import pytest

import txndb

SCHEMA = """
    CREATE TYPE mood AS ENUM ('sad', 'glad');
    CREATE TYPE pair AS (n int, m mood);
    CREATE DOMAIN short AS varchar(5);
    CREATE TABLE kinds (k int PRIMARY KEY, b bool, n numeric(5, 2), c char(3),
        "Text" text, bits varbit, d date, f float8);
    CREATE TABLE own (k int PRIMARY KEY, m mood, ms mood[], p pair, s short);
    CREATE TABLE whole (a int, b text);
    ALTER TABLE whole REPLICA IDENTITY FULL;
    CREATE TABLE coded (k int PRIMARY KEY, code int NOT NULL UNIQUE, secret text);
    ALTER TABLE coded REPLICA IDENTITY USING INDEX coded_code_key;
    CREATE TABLE parts (k int PRIMARY KEY, v text) PARTITION BY RANGE (k);
    CREATE TABLE low (v text, k int NOT NULL);
    ALTER TABLE parts ATTACH PARTITION low FOR VALUES FROM (0) TO (10);
    CREATE TABLE high PARTITION OF parts DEFAULT;
    CREATE UNLOGGED TABLE scratch (k int);
    CREATE PUBLICATION everything FOR ALL TABLES;
    CREATE PUBLICATION "Some" FOR TABLE coded (k, code) WHERE (code < 10), parts WHERE (k <> 2)
        WITH (publish_via_partition_root);
    CREATE PUBLICATION inserts FOR TABLE kinds, whole WITH (publish = 'insert')"""
STATEMENTS = (
    "INSERT INTO kinds VALUES (1, true, 1.5, 'a', 'it''s é', '101', '2020-03-04', 'NaN'); INSERT INTO kinds VALUES (2)",
    "UPDATE kinds SET b = false",
    "UPDATE kinds SET b = b WHERE k = 1",
    "DELETE FROM kinds WHERE k = 2",
    "INSERT INTO own VALUES (1, 'sad', '{glad,NULL}', '(1,sad)', 'x')",
    "ALTER TYPE mood RENAME VALUE 'sad' TO 'blue'",
    "UPDATE own SET s = NULL",
    "INSERT INTO whole VALUES (1, NULL); INSERT INTO scratch VALUES (1)",
    "ALTER TABLE whole ADD c int",
    "UPDATE whole SET a = 2",
    "ALTER TABLE whole DROP b; DELETE FROM whole",
    "INSERT INTO coded VALUES (1, 1, 'a'), (2, 20, 'b')",
    "UPDATE coded SET secret = 'c'",
    "UPDATE coded SET code = code + 1",
    "UPDATE coded SET code = 25 - code",
    "DELETE FROM coded",
    "INSERT INTO coded VALUES (3, 3, 'event'); DELETE FROM coded",
    "INSERT INTO parts VALUES (1, 'a'), (2, 'b')",
    "UPDATE parts SET k = 11 WHERE k = 1",
    "TRUNCATE low",
    "UPDATE kinds SET f = 1; ALTER TABLE kinds ALTER d TYPE text; UPDATE kinds SET d = 'later'",
    "TRUNCATE kinds, own RESTART IDENTITY CASCADE; INSERT INTO kinds VALUES (3)",
    "CREATE TABLE late AS SELECT 1 AS n",
    "ALTER TABLE late RENAME TO later; INSERT INTO later VALUES (2)",
    "DROP TABLE later",
)
CALLS = (
    "pg_current_xact_id() AS id WHERE id > '0'::xid8",
    "pg_last_wal_receive_lsn() AS lsn WHERE lsn IS NULL",
    "pg_logical_slot_peek_changes(NULL, NULL, NULL)",
    "pg_logical_slot_peek_changes('missing', NULL, NULL)",
    "pg_logical_slot_peek_changes('as_text', NULL, NULL, 'unknown', 'on')",
    "pg_logical_slot_peek_changes('as_text', NULL, NULL, 'include-xids', 'perhaps')",
    "pg_logical_slot_peek_changes('as_text', NULL, 5)",
    "pg_logical_slot_peek_changes('as_text', '0/0', 5)",
    "pg_create_logical_replication_slot('named', twophase => false, plugin => 'pgoutput')",
    "pg_logical_slot_peek_changes('as_binary', NULL, NULL, 'proto_version', '1', 'publication_names', 'inserts')",
    "pg_create_logical_replication_slot('as_text', 'pgoutput')",
    "pg_create_logical_replication_slot('a-b', 'pgoutput')",
    "pg_create_logical_replication_slot(NULL, 'pgoutput') WHERE lsn IS NOT NULL",
    "pg_replication_slot_advance('as_text', '0/1')",
    "pg_replication_slot_advance('as_text', 'FFFFFFFF/0') WHERE end_lsn <= pg_current_wal_lsn()",
    "pg_logical_slot_get_changes('as_text', NULL, NULL, 'skip-empty-xacts', 'on')",
    "pg_drop_replication_slot('missing')",
)


def with_descriptions(messages):
    """Replace each oid by the latest description of its type or relation, and drop LSNs and timestamps."""
    types = {}
    relations = {}
    for message in messages:
        kind, oid, rest = message[:1], message[1:5], message[5:]
        if kind == b"Y":
            types[oid] = rest
        elif kind == b"R":
            for type_oid, name in types.items():
                rest = rest.replace(type_oid, name)
            relations[oid] = rest
        elif kind == b"T":
            yield kind, rest[0], [relations[rest[at : at + 4]] for at in range(1, len(rest), 4)]
        else:
            yield (kind, len(message)) if kind in b"BC" else (kind, relations[oid], rest)


def transcript(connection):
    connection.execute(SCHEMA)
    for slot in (("as_text", "test_decoding"), ("as_binary", "pgoutput")):
        connection.execute("SELECT pg_create_logical_replication_slot(%s, %s)", slot)
    for statement in (*STATEMENTS, "SET DateStyle = German"):
        connection.execute(statement)
    yield from connection.execute(
        "SELECT data FROM pg_logical_slot_peek_changes('as_text', NULL, NULL, "
        "'include-xids', '0', 'skip-empty-xacts', '1')"
    ).fetchall()
    for options in (("everything", "off"), ('"Some", Inserts', "on")):
        rows = connection.execute(
            "SELECT data FROM pg_logical_slot_peek_binary_changes('as_binary', NULL, NULL, "
            "'proto_version', '1', 'publication_names', %s, 'binary', %s)",
            options,
        )
        yield from with_descriptions(bytes(data) for (data,) in rows.fetchall())
    for call in CALLS:
        try:
            yield call, connection.execute(f"SELECT count(*) FROM {call}").fetchall()
        except (txndb.Error, psycopg.Error) as error:
            yield call, error.sqlstate


@pytest.fixture
def empty_postgres(postgres_url):
    with psycopg.connect(postgres_url, autocommit=True) as admin:
        admin.execute("CREATE DATABASE plugins")
        with psycopg.connect(
            postgres_url, dbname="plugins", autocommit=True, options="-c synchronous_commit=on"
        ) as connection:
            yield connection
            connection.execute(
                "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE database = 'plugins'"
            )
        admin.execute("DROP DATABASE plugins")


def test_output_plugins_and_slot_functions_match_postgresql(empty_postgres):
    with closing(txndb.connect(":memory:", autocommit=True)) as connection:
        assert list(transcript(connection)) == list(transcript(empty_postgres))


def test_column_list_sends_a_stored_generated_column():
    with closing(txndb.connect(":memory:", autocommit=True)) as connection:
        for sql in (
            "CREATE TABLE t (k int PRIMARY KEY, v int, twice int GENERATED ALWAYS AS (v * 2) STORED)",
            "CREATE PUBLICATION p FOR TABLE t (k, twice)",
            "SELECT pg_create_logical_replication_slot('s', 'pgoutput')",
            "INSERT INTO t VALUES (1, 21)",
        ):
            connection.execute(sql)
        messages = connection.execute(
            "SELECT data FROM pg_logical_slot_peek_binary_changes("
            "'s', NULL, NULL, 'proto_version', '1', 'publication_names', 'p')"
        )
        (insert,) = (data for (data,) in messages if data.startswith(b"I"))
    assert insert.endswith(b"N\0\2" + b"t\0\0\0\x011" + b"t\0\0\0\x0242")
