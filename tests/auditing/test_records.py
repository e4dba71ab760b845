"""Every way to read or write an audited table leaves a record, and so does every refusal."""

import json
import re
from contextlib import suppress

import pytest

import txndb
from txndb.server.environment import LAST_LINES, stderr_event
from txndb.testing.world import SimulatedCluster

pytestmark = pytest.mark.slow

SCHEMA = """
CREATE TABLE teams (id int PRIMARY KEY);
CREATE TABLE people (id int PRIMARY KEY, email text, team int REFERENCES teams ON DELETE CASCADE)
    WITH (audit = 'read, write');
CREATE TABLE notes (id int PRIMARY KEY, body text);
CREATE TABLE secrets (id int);
CREATE VIEW emails AS SELECT id, email FROM people;
CREATE FUNCTION email_of(int) RETURNS text STABLE LANGUAGE sql AS 'SELECT email FROM people WHERE id = $1';
CREATE FUNCTION all_people() RETURNS SETOF people STABLE LANGUAGE sql AS 'SELECT * FROM people';
CREATE FUNCTION quietly() RETURNS text SECURITY DEFINER LANGUAGE plpgsql AS $$
DECLARE seen text;
BEGIN
    seen := (SELECT email FROM people WHERE id = 1);
    RAISE division_by_zero;
EXCEPTION WHEN division_by_zero THEN RETURN seen;
END $$;
CREATE FUNCTION peek() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN PERFORM FROM people; RETURN NULL; END$$;
INSERT INTO teams VALUES (1), (2), (3);
INSERT INTO people VALUES (1, 'ada@example.com', 1), (2, 'bob@example.com', 1), (3, 'cy@example.com', 2);
INSERT INTO notes VALUES (1, 'a');
CREATE USER ann;
GRANT ALL ON teams, notes, emails TO ann;
GRANT CREATE ON SCHEMA public TO ann;
ALTER TABLE people OWNER TO ann
"""
READ = {"public.people": ["read"]}
WRITE = {"public.people": ["write"]}
BOTH = {"public.people": ["read", "write"]}


class Office:
    def __init__(self, cluster):
        self.cluster = cluster
        self.lines = []
        for host in cluster._hosts:
            host.core.node.sql.services.statements.log = self.lines.append
        self.root = cluster.connect(1, autocommit=True)
        self.root.execute(SCHEMA)
        self.ann = cluster.connect(2, autocommit=True, user="ann")
        self.records()

    def records(self):
        """Return the records since the last call."""
        records = [json.loads(line[7:]) for line in self.lines if line.startswith("audit: {")]
        self.lines.clear()
        return records

    def summary(self):
        return [(record["outcome"], record["tables"], record["rows"]) for record in self.records()]

    def code_of(self, statement):
        with pytest.raises(txndb.Error) as raised:
            self.ann.execute(statement)
        return raised.value.sqlstate


@pytest.fixture
def office():
    with SimulatedCluster(limits={"versions": "4h"}) as cluster:
        yield Office(cluster)


USES = [
    ("SELECT email FROM people WHERE id = 1", READ, 1),
    ("SELECT * FROM people WHERE id = 1 FOR UPDATE", READ, 1),
    ("SELECT count(*) FROM people", READ, 1),
    ("SELECT * FROM emails", READ, 3),
    ("SELECT email_of(2)", READ, 1),
    ("SELECT email_of(n) FROM generate_series(1, 200) n", READ, 200),
    ("SELECT * FROM all_people()", READ, 3),
    ("SELECT quietly()", READ, 1),
    ("DO $$BEGIN IF EXISTS (SELECT FROM people) THEN NULL; END IF; END$$", READ, None),
    ("UPDATE notes SET body = (SELECT min(email) FROM people)", READ, 1),
    ("UPDATE people SET email = email WHERE id = 2", BOTH, 1),
    ("UPDATE emails SET email = email", BOTH, 3),
    ("INSERT INTO people VALUES (1) ON CONFLICT DO NOTHING", WRITE, 0),
    ("WITH gone AS (DELETE FROM people WHERE id = 9 RETURNING email) SELECT * FROM gone", BOTH, 0),
    ("MERGE INTO notes USING people ON false WHEN MATCHED THEN DELETE", READ, 0),
]


@pytest.mark.parametrize("is_in_block", [False, True])
@pytest.mark.parametrize("batches", ["on", "off"])
def test_each_execution_gets_one_record_on_every_route(office, is_in_block, batches):
    office.ann.execute(f"SET txndb.batch_statements = {batches}")
    if is_in_block:
        office.ann.execute("BEGIN")
    for statement, tables, rows in USES:
        for _ in range(3):  # Later executions find the plan in the cache, and may take a shortcut.
            office.ann.execute(statement)
            office.ann.execute("SELECT * FROM notes WHERE id = 1")
            assert office.summary() == [("ok", tables, rows)], statement


def test_utility_statements_and_hidden_writes_are_recorded(office):
    office.root.execute(
        "CREATE CONSTRAINT TRIGGER peek AFTER INSERT ON notes INITIALLY DEFERRED FOR EACH ROW"
        " EXECUTE FUNCTION peek()"
    )
    office.ann.execute("PREPARE p AS SELECT * FROM people")
    for statement, expected in (
        ("EXPLAIN SELECT * FROM people", []),
        ("EXECUTE p", [READ]),
        ("EXPLAIN ANALYZE SELECT * FROM people", [READ]),
        ("CREATE TABLE copied AS TABLE people", [READ]),
        ("CREATE MATERIALIZED VIEW kept AS TABLE people", [READ]),
        ("REFRESH MATERIALIZED VIEW kept", [READ]),
        ("INSERT INTO notes VALUES (2)", [READ]),
        ("INSERT INTO notes VALUES (3); SELECT 1", [READ]),
        ("DELETE FROM teams WHERE id = 3", []),
        ("DELETE FROM teams WHERE id = 2", [WRITE]),
        ("TRUNCATE teams CASCADE", [WRITE]),
    ):
        office.ann.execute(statement)
        assert [record["tables"] for record in office.records()] == expected, statement


def test_streams_are_recorded_before_their_first_row_and_at_their_end(office):
    cursor = office.ann.cursor()
    with cursor.copy("COPY people TO STDOUT") as copy:
        list(copy)
    assert office.summary() == [("started", READ, None), ("ok", READ, 3)]
    with cursor.copy("COPY people (id) FROM STDIN") as copy:
        copy.write(b"7\n8\n")
    assert office.summary() == [("started", WRITE, None), ("ok", WRITE, 2)]
    with pytest.raises(txndb.IntegrityError), cursor.copy("COPY people (id) FROM STDIN") as copy:
        copy.write(b"7\n")
    assert office.summary() == [("started", WRITE, None), ("failed", WRITE, None)]
    office.ann.execute("BEGIN; DECLARE c CURSOR FOR TABLE people; FETCH 2 c; FETCH ALL c; COMMIT")
    assert office.summary() == [("ok", READ, None), ("ok", READ, 2), ("ok", READ, 3)]


def test_historical_reads_follow_the_present_parameter(office):
    (then,) = office.root.execute("SELECT clock_timestamp()::text").fetchone()
    query = f"SELECT * FROM notes AS OF SYSTEM TIME '{then}'"
    office.root.execute(query)
    assert office.records() == []
    office.root.execute("ALTER TABLE notes SET (audit = read)")
    for statement in (
        query,
        f"BEGIN AS OF SYSTEM TIME '{then}'; TABLE notes; COMMIT",
        f"CREATE TABLE old AS {query}",
    ):
        office.root.execute(statement)
        assert [record["tables"] for record in office.records()] == [{"public.notes": ["read"]}], statement


def test_a_role_is_audited_on_all_tables_and_with_parameters_on_request(office):
    office.ann.execute("SELECT body FROM notes WHERE id = 1")
    office.root.execute(
        "ALTER ROLE ann SET pgaudit.log = 'all, -write'; ALTER ROLE ann SET pgaudit.log_parameter = on"
    )
    office.ann.execute("SELECT FROM people WHERE email = 'ada@example.com'")
    assert "ada" not in str(office.records())
    office.ann = ann = office.cluster.connect(2, autocommit=True, user="ann")
    (pid,) = ann.execute("SELECT pg_backend_pid()").fetchone()
    ann.execute("SELECT body FROM notes WHERE id = 1")
    (record,) = office.records()
    assert re.fullmatch(r"[\d.]+|\[local]", record.pop("host"))
    assert record == {
        "user": "ann",
        "role": "ann",
        "database": "defaultdb",
        "pid": pid,
        "outcome": "ok",
        "tables": {"public.notes": ["read"]},
        "rows": 1,
        "statement": "SELECT body FROM notes WHERE id = $1",
        "parameters": ["1"],
    }
    ann.execute("INSERT INTO notes VALUES (5)")
    ann.cursor().executemany("UPDATE people SET email = %s WHERE id = %s", [(None, 1), ("x", 2), ("y", 9)])
    assert [(record["parameters"], record["rows"]) for record in office.records()] == [
        ([None, "1"], 1),
        (["x", "2"], 1),
        (["y", "9"], 0),
    ]
    assert office.code_of("ALTER ROLE root PASSWORD 'sesame'") == "42501"
    assert "sesame" not in str(office.records())


def test_passwords_and_keys_stay_hidden_however_they_are_written(office):
    office.root.execute("CREATE EXTENSION pgcrypto; ALTER ROLE ann SET pgaudit.log_parameter = on")
    office.ann = office.cluster.connect(2, autocommit=True, user="ann")
    office.ann.execute("PREPARE keyed (text) AS SELECT hmac(email, $1, 'md5') FROM people")
    for statement in (
        "ALTER ROLE root PASSWORD'sesame'",
        "ALTER ROLE root PASSWORD /* new */ 'sesame'",
        "ALTER ROLE root PASSWORD U&'sesame'",
        "DO $$BEGIN EXECUTE format('ALTER ROLE root PASSWORD %L', 'sesame'); END$$",
        "CREATE SUBSCRIPTION s CONNECTION'password=sesame' PUBLICATION p",
        "SELECT hmac(email, 'sesame', 'sha256') FROM people",
        "SELECT \"encrypt\"(email::bytea, 'sesame', 'aes') FROM people",
        f"SELECT {('id AS ' + 'x' * 60 + ', ') * 130} encrypt(email::bytea, 'sesame', 'aes') FROM people",
        "EXECUTE keyed ('sesame')",
    ):
        with suppress(txndb.ProgrammingError):
            office.ann.execute(statement)
        (record,) = office.records()
        assert "sesame" not in str(record), statement


def test_a_fetch_is_recorded_if_a_function_opens_or_reads_the_cursor(office):
    office.ann.execute("BEGIN; DO $$DECLARE c refcursor := 'c'; BEGIN OPEN c FOR TABLE people; END$$")
    office.records()
    office.ann.execute("FETCH c")
    assert office.summary() == [("ok", READ, 1)]
    office.ann.execute("DO $$DECLARE c refcursor := 'c'; person record; BEGIN FETCH c INTO person; END$$")
    assert office.summary() == [("ok", READ, None)]


def test_failures_and_refusals_are_recorded_once(office):
    refused = {"public.secrets": ["refused"]}
    for statement, outcome, tables, code in (
        ("INSERT INTO people VALUES (1)", "failed", WRITE, "23505"),
        ("INSERT INTO people VALUES (2)", "failed", WRITE, "23505"),
        ("SELECT email::int FROM people", "failed", READ, "22P02"),
        ("SET statement_timeout = 50; SELECT pg_sleep(1) FROM people", "failed", READ, "57014"),
        ("TABLE secrets", "refused", refused, "42501"),
        ("SELECT * FROM pg_authid", "refused", {}, "42501"),
        ("DROP TABLE secrets", "refused", {}, "42501"),
        ("SET CLUSTER SETTING rebalance = off", "refused", {}, "42501"),
    ):
        assert office.code_of(statement) == code
        (record,) = office.records()
        assert (record["outcome"], record["tables"], record["sqlstate"]) == (outcome, tables, code)
        assert "ada" not in str(record)
    assert office.code_of("SELECT 1 / 0 FROM notes") == "22012"
    office.ann.execute("DO $$BEGIN PERFORM FROM secrets; EXCEPTION WHEN OTHERS THEN NULL; END$$")
    assert office.summary() == [("refused", refused, None)]


@pytest.mark.quick
def test_the_console_does_not_get_the_records(capsys):
    for message in ("a line", 'audit: {"parameters":["secret"]}'):
        stderr_event(message)
    assert LAST_LINES[-1].endswith("a line") and "secret" in capsys.readouterr().err


def test_a_client_cannot_stop_the_records(office):
    office.root.execute("ALTER ROLE ann SET pgaudit.log = read")
    office.ann = office.cluster.connect(2, autocommit=True, user="ann")
    for statement in (
        "ALTER TABLE people RESET (audit)",
        "ALTER TABLE people SET (audit = write)",
        "SET pgaudit.log = none",
        "SELECT set_config('pgaudit.log', 'none', true)",
        "ALTER ROLE ann RESET pgaudit.log",
        "CREATE FUNCTION f() RETURNS int SET pgaudit.log = none RETURN 1",
    ):
        assert office.code_of(statement) == "42501", statement
    office.ann.execute("ALTER ROLE ann RESET ALL")
    office.records()
    office.cluster.connect(3, autocommit=True, user="ann").execute("RESET ALL; TABLE notes")
    assert len(office.records()) == 1
    assert office.code_of("ALTER TABLE people SET (audit = 'reed')") == "22023"


def test_a_hierarchy_is_audited_as_a_whole(office):
    office.ann.execute(
        """
        CREATE TABLE log (day int) PARTITION BY LIST (day);
        CREATE TABLE log1 PARTITION OF log FOR VALUES IN (1);
        ALTER TABLE log SET (audit = read);
        CREATE TABLE log2 PARTITION OF log FOR VALUES IN (2);
        CREATE TABLE log3 (day int);
        ALTER TABLE log ATTACH PARTITION log3 FOR VALUES IN (3);
        ALTER TABLE log DETACH PARTITION log1;
        CREATE TABLE mine (day int) PARTITION BY LIST (day);
        CREATE TABLE ids (id int)
        """
    )
    for table in ("log", "log1", "log2", "log3"):
        office.ann.execute(f"TABLE {table}")
        assert office.summary() == [("ok", {f"public.{table}": ["read"]}, 0)]
    assert office.code_of("ALTER TABLE mine ATTACH PARTITION log1 FOR VALUES IN (1)") == "0A000"
    assert office.code_of("ALTER TABLE people INHERIT ids") == "0A000"
    with pytest.raises(txndb.NotSupportedError):
        office.root.execute("ALTER TABLE log2 RESET (audit)")
    office.root.execute("ALTER TABLE log RESET (audit)")
    office.records()
    office.ann.execute("TABLE log2")
    assert office.records() == []
