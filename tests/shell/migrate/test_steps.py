"""Tests of the steps of `txndb migrate` between a real PostgreSQL server and a real node."""

import os
import re
import subprocess
from contextlib import closing
from pathlib import Path

import pytest
from click.testing import CliRunner
from psycopg.conninfo import conninfo_to_dict

from tests.support.migrations import LEFTOVERS, migrate, sql
from tests.support.postgres.server import OLDEST_PEER_VERSION, REFERENCE_VERSION, postgres_program
from tests.support.waiting import wait_until
from txndb.migrate import cutover
from txndb.migrate.address import connection_string, parse_url, parse_url_for_peer
from txndb.migrate.cli import INTERRUPTED_EXIT_CODE, command
from txndb.migrate.compatibility import offer_compatibility
from txndb.migrate.database import Database
from txndb.migrate.schema import split_dump

GUIDE = Path(__file__).parents[3] / "docs/guides/moving-from-postgresql.md"
TABLES = """CREATE TABLE orders (id serial PRIMARY KEY, total numeric, at timestamptz DEFAULT now());
    CREATE TABLE visits (page text);
    INSERT INTO orders (total) SELECT generate_series(1, 20);
    INSERT INTO visits VALUES ('a'), ('a'), (NULL);
    ALTER TABLE orders ADD CONSTRAINT not_three CHECK (total <> 3) NOT VALID;
    COMMENT ON CONSTRAINT not_three ON orders IS 'An old row violates this.'"""
REPORTS = (
    """The schema and the rows of 3 tables will be copied.
This will not carry over:
  - CREATE RULE keep_orders AS ON DELETE TO public.orders DO INSTEAD NOTHING
    CREATE RULE is not supported yet
  - the rows of public.cache, which is unlogged
  - the database's setting of work_mem
These tables have no replica identity, so publishing them would make their UPDATEs and DELETEs fail.
They will have REPLICA IDENTITY FULL on the source while they are published:
  - public.visits
""",
    """Copied the schema.
With txndb.compatibility = postgres18, the target has …
To set it, repeat this command with --compatibility postgres18.
Copied 3 tables.
The target has caught up.
""",
    """Read … rows.
The checksums of 3 tables are equal.
""",
    """These tables are compared in full:
  - public.visits, because it was written, and has no usable key
Read 4 rows. The others are unchanged since --compare.
The checksums of 3 tables are equal.
""",
    """The target has caught up.
The checksums of 3 tables with … rows are equal.
Copied 2 sequences.
The source now follows the target. Swap the two URLs to watch, use or abandon this way back.
The cutover is complete. Start the application on the target.
""",
)
"""What the guide's check, copy, comparison and two cutovers print."""

pytestmark = pytest.mark.process


def test_migration_guide_commands_move_a_database_to_txndb_and_back(servers, peer_version, tmp_path):
    old, new = (f"{server}/shop" for server in servers)
    for statement in (
        "CREATE ROLE app",
        "CREATE DATABASE shop OWNER app",
        "ALTER DATABASE shop SET work_mem = '8MB'",
    ):
        sql(f"{servers[0]}/postgres", statement)
    sql(
        old,
        f"""SET ROLE app; {TABLES};
        CREATE TABLE "Line %s" (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, "order" int REFERENCES orders);
        CREATE UNLOGGED TABLE cache (key text);
        CREATE MATERIALIZED VIEW revenue AS SELECT sum(total) FROM orders;
        CREATE RULE keep_orders AS ON DELETE TO orders DO INSTEAD NOTHING""",
    )
    _, *blocks = re.findall(r"^```sh\n(.*?)^```", GUIDE.read_text("utf-8"), re.MULTILINE | re.DOTALL)
    environment = os.environ | {"OLD": servers[0], "NEW": servers[1]}
    if peer_version < REFERENCE_VERSION:  # Its own programs suffice, but they cannot dump txndb.
        environment["PATH"] = f"{postgres_program('pg_dump', peer_version).parent}:{environment['PATH']}"
        blocks = [block for block in blocks if not re.search(r'pg_dump .*"\$NEW', block)]
    in_use, idle = old, new
    order_count = 20
    output = ""
    for block in blocks:
        sql(in_use, "INSERT INTO orders (total) VALUES (1); UPDATE visits SET page = page || '!'")
        order_count += 1
        done = subprocess.run(
            ["bash", "-ec", block], cwd=tmp_path, env=environment, capture_output=True, text=True
        )
        assert done.returncode == 0, block + done.stdout + done.stderr
        output += done.stdout
        if "--cutover" in block:
            in_use, idle = idle, in_use
            assert sql(in_use, "SELECT count(*), sum(total) = (TABLE revenue) FROM orders") == [
                (order_count, True)
            ]
    for report in REPORTS:
        assert re.search(".*".join(map(re.escape, report.split("…"))), output), output
    assert sql(old, LEFTOVERS) == sql(new, LEFTOVERS) == []


def test_migrate_changes_nothing_without_confirmation_or_if_a_precondition_fails(databases):
    source, target = databases
    sql(source, f"{TABLES}; CREATE TABLE shapes (outline polygon)")
    output = migrate(source, target, exit_code=1)
    assert "the rows of public.shapes, which cannot be created" in output
    assert "add --yes" in output
    assert sql(source, LEFTOVERS) == sql(target, LEFTOVERS) == []
    assert sql(target, "SELECT * FROM pg_tables WHERE schemaname = 'public'") == []
    assert "no migration" in migrate(source, target, "--cutover", exit_code=1)
    assert "the target is not empty" in migrate(target, source, "--yes", exit_code=1)
    sql(source, "CREATE ROLE stranger LOGIN; ALTER TABLE visits OWNER TO stranger")
    assert "lacks these roles: stranger" in migrate(source, target, "--yes", exit_code=1)
    assert "needs the attribute REPLICATION" in migrate(
        f"{source}?user=stranger", target, "--yes", exit_code=1
    )


def test_cutover_is_refused_if_the_source_is_still_written_or_the_tables_differ(databases, monkeypatch):
    target, source = databases
    sql(source, TABLES)
    migrate(source, target, "--yes", "--no-follow")

    def refusal():
        return migrate(source, target, "--cutover", "--yes", exit_code=1)

    def compare_and_write(*arguments, compare=cutover.compare_databases):
        compare(*arguments)
        sql(source, "DELETE FROM orders WHERE id = 2")

    with monkeypatch.context() as patch:
        patch.setattr(cutover, "compare_databases", compare_and_write)
        assert "still being written (1 change)" in refusal()
    sql(target, "UPDATE visits SET page = '' WHERE page IS NULL")
    assert "public.visits has different values" in refusal()
    sql(target, "UPDATE visits SET page = NULL WHERE page = ''")
    sql(source, "CREATE TABLE late AS SELECT 1 AS id")
    assert "the target lacks these tables: public.late" in refusal()
    sql(target, "CREATE TABLE late (id int)")
    assert "have not been copied: public.late" in refusal()
    migrate(source, target, "--yes", "--no-follow")
    assert "3 tables with 23 rows are equal" in migrate(source, target, "--cutover", "--yes")
    assert sql(target, "SELECT nextval('orders_id_seq')") == [(21,)]
    assert sql(target, "SELECT convalidated FROM pg_constraint WHERE conname = 'not_three'") == [(False,)]
    assert sql(source, LEFTOVERS) == sql(target, LEFTOVERS) == []


def test_primary_key_with_a_generated_column_is_not_used_as_the_replica_identity(databases):
    source, target = databases
    sql(source, "CREATE TABLE t (k int, v int, g int GENERATED ALWAYS AS (-v) STORED, PRIMARY KEY (k, g))")
    sql(source, "INSERT INTO t VALUES (1, 1), (1, 2), (1, 3)")
    assert "REPLICA IDENTITY FULL" in migrate(source, target, "--yes", "--no-follow")
    sql(source, "DELETE FROM t WHERE v = 2")
    assert "2 rows are equal" in migrate(source, target, "--cutover", "--yes")
    assert sql(source, LEFTOVERS) == []


def test_each_migration_step_can_be_repeated_after_an_interruption(databases, monkeypatch):
    source, target = databases
    sql(source, TABLES)

    def repeat(pattern, *arguments):
        """Interrupt the command once after each statement that matches, until it succeeds."""
        interrupted = set()

        def run_and_interrupt(database, *statements, run=Database.run):
            run(database, *statements)
            statement = re.sub(r"txndb_migrate_\w+", "name", f"{database.side}: {statements[-1]}")
            if re.search(pattern, statement) and statement not in interrupted:
                interrupted.add(statement)
                raise KeyboardInterrupt

        with monkeypatch.context() as patch:
            patch.setattr(Database, "run", run_and_interrupt)
            while (
                result := CliRunner().invoke(command, [*arguments, "--yes"], catch_exceptions=False)
            ).exit_code:
                assert result.exit_code == INTERRUPTED_EXIT_CODE, result.output
        assert len(interrupted) >= 3

    repeat("SUBSCRIPTION|PUBLICATION|COMMIT", source, target, "--no-follow")
    repeat(
        "CREATE SUBSCRIPTION|DROP PUBLICATION|COMMIT|ENABLE|ending", source, target, "--cutover", "--way-back"
    )
    sql(target, "INSERT INTO orders DEFAULT VALUES")
    migrate(target, source, "--no-follow")
    repeat("ending|ALTER", target, source, "--abandon")
    assert sql(source, "SELECT count(*), max(id) FROM orders") == [(21, 21)]
    assert sql(source, LEFTOVERS) == sql(target, LEFTOVERS) == []


def test_migrate_requires_a_recent_pg_dump_and_keeps_the_password_off_its_command_line(
    databases, peer_version, monkeypatch, tmp_path
):
    source, target = databases
    arguments = source.replace("root@", "root:hunter2@"), target, "--check"
    monkeypatch.setenv("PATH", str(tmp_path))
    assert "pg_dump is needed" in migrate(*arguments, exit_code=1)
    program = tmp_path / "pg_dump"
    program.write_text("#!/bin/sh\necho 'pg_dump (PostgreSQL) 13.4'")
    program.chmod(0o755)
    assert "version 13, which is too old" in migrate(*arguments, exit_code=1)
    program.write_text(
        f'#!/bin/sh\necho "$PGPASSWORD $*" > "$0.call"\nexec {postgres_program("pg_dump", peer_version)} "$@"'
    )
    assert "hunter2" not in migrate(*arguments)
    assert program.with_suffix(".call").read_text().rindex("hunter2") == 0


@pytest.mark.parametrize("url", ["mysql://u:hunter2@h/d", "postgresql://u:hunter2/x@h/d", "password=hunter2"])
def test_invalid_url_error_does_not_reveal_the_password(url):
    output = migrate(url, url, exit_code=1)
    assert "SOURCE_URL is not a valid URL" in output
    assert "hunter2" not in output


def test_directory_as_source_gets_the_commands_that_move_an_embedded_database(tmp_path):
    assert "txndb start --data" in migrate(str(tmp_path), str(tmp_path), exit_code=1)


def test_url_is_converted_to_an_equivalent_libpq_connection_string():
    address = parse_url("txndb://u:a%27%5C%20b@one,two:5/d%20b?sslmode=verify-full", "URL")
    assert conninfo_to_dict(connection_string(address, with_secrets=True)) == {
        "host": "one,two",
        "port": "7432,5",
        "user": "u",
        "password": "a'\\ b",
        "dbname": "d b",
        "sslmode": "verify-full",
    }


def test_other_server_gets_only_the_certificate_files_that_the_url_names(monkeypatch):
    monkeypatch.setenv("PGSSLROOTCERT", "local.crt")
    monkeypatch.setenv("PGSSLMODE", "verify-full")
    url = "postgresql://u@one/d?sslcert=theirs.crt"
    assert "local.crt" in connection_string(parse_url(url, "URL"), with_secrets=True)
    given = conninfo_to_dict(connection_string(parse_url_for_peer(url, "URL"), with_secrets=True))
    assert {name: value for name, value in given.items() if name.startswith("ssl")} == {
        "sslmode": "verify-full",
        "sslcert": "theirs.crt",
    }


def test_splitting_a_dump_keeps_a_create_rule_with_several_actions_in_one_statement():
    rule = "CREATE RULE r AS ON INSERT TO t DO (SELECT ')'; DELETE FROM u; )"
    assert list(split_dump(f"\\restrict a1\n-- note\n{rule};\nSELECT 1;\n\\unrestrict a1\n")) == [
        rule,
        "SELECT 1",
    ]


def test_migration_names_the_compatibility_setting_and_sets_it_only_on_request(databases):
    source, target = databases
    sql(source, TABLES)
    assert "--compatibility postgres18" in migrate(source, target, "--yes", "--no-follow")
    assert sql(target, "SHOW transaction_isolation") == [("serializable",)]
    migrate(source, target, "--yes", "--no-follow", "--compatibility", "postgres18")
    assert sql(target, "SHOW transaction_isolation") == [("read committed",)]
    migrate(source, target, "--cutover", "--yes", "--way-back")
    assert sql(target, "SELECT count(*) FROM orders") == [(20,)]
    sql(target, "DELETE FROM orders")
    wait_until(lambda: not sql(source, "TABLE orders"))
    assert "needs a target on txndb" in migrate(target, source, "--compatibility", "postgres18", exit_code=1)


@pytest.mark.parametrize(("answer", "expected"), [("y", "postgres18"), ("n", "none")])
def test_migration_asks_whether_to_set_the_compatibility_setting(databases, answer, expected):
    source, target = databases
    with (
        closing(Database("source", source)) as old,
        closing(Database("target", target)) as new,
        CliRunner().isolation(input=answer),
    ):
        offer_compatibility(old, new, may_ask=True)
    assert sql(target, "SHOW txndb.compatibility") == [(expected,)]


@pytest.mark.parametrize("peer_version", [OLDEST_PEER_VERSION])
def test_database_moves_from_txndb_to_postgres_15_with_pg_dump_18(databases, monkeypatch):
    target, source = databases
    for url in databases:
        sql(url, "CREATE ROLE clerk")
    sql(
        source,
        """CREATE TABLE orders (id int CONSTRAINT has_id NOT NULL PRIMARY KEY, price int);
        CREATE TABLE paid_orders (PRIMARY KEY (id)) INHERITS (orders); ALTER TABLE paid_orders ALTER price SET NOT NULL;
        CREATE TABLE "Big orders" (note text DEFAULT 'a,
    NOT NULL id
b', CONSTRAINT is_priced NOT NULL price) INHERITS (orders);
        CREATE TABLE visits (n int, twice int GENERATED ALWAYS AS (2 * n) STORED);
        CREATE TABLE parts (k int NOT NULL, v int) PARTITION BY LIST (k);
        CREATE TABLE part PARTITION OF parts (v NOT NULL) DEFAULT;
        GRANT ALL ON orders TO clerk; REVOKE DELETE ON orders FROM clerk;
        INSERT INTO paid_orders VALUES (1, 5); INSERT INTO visits VALUES (1); INSERT INTO parts VALUES (1, 1)""",
    )
    with monkeypatch.context() as patch:
        patch.setenv("PATH", str(postgres_program("pg_dump", OLDEST_PEER_VERSION).parent), prepend=":")
        assert "client programs of version 18" in migrate(source, target, "--check", exit_code=1)
    output = migrate(source, target, "--yes", "--no-follow")
    assert "will not carry over" not in output, output
    sql(source, "UPDATE visits SET n = 2")
    migrate(source, target, "--yes", "--cutover")
    state = """SELECT (SELECT twice FROM visits), (SELECT price FROM paid_orders), (SELECT v FROM part),
        has_table_privilege('clerk', 'orders', 'UPDATE'), has_table_privilege('clerk', 'orders', 'DELETE'),
        (SELECT attnotnull FROM pg_attribute WHERE attrelid = 'paid_orders'::regclass AND attname = 'price')"""
    default = "SELECT column_default FROM information_schema.columns WHERE column_name = 'note'"
    assert sql(target, default) == sql(source, default)
    assert sql(target, state) == [(4, 5, 1, True, False, True)]
