"""A migration leaves the source's application and its logs unharmed, also when a step fails."""

import subprocess
from contextlib import contextmanager

import psycopg
import pytest

from tests.support.migrations import LEFTOVERS, migrate, on_newest_postgres, sql
from tests.support.waiting import wait_until

pytestmark = pytest.mark.process

IDENTITIES = """SELECT relname, relreplident, (SELECT array_agg(indexrelid) FROM pg_index
        WHERE indrelid = c.oid AND indisreplident)
    FROM pg_class c WHERE relnamespace = 'public'::regnamespace AND relkind = 'r' ORDER BY 1"""
SLOTS = "SELECT slot_name FROM pg_replication_slots"


@contextmanager
def open_transaction(url, statement):
    with psycopg.connect(url) as connection:
        connection.execute(statement)
        yield


@contextmanager
def running_migration(*arguments):
    """Run the command in a process, which is killed after the block."""
    with subprocess.Popen(["txndb", "migrate", *arguments, "--yes"], stdout=subprocess.DEVNULL) as process:
        try:
            yield
        finally:
            process.kill()


def test_tables_with_generated_columns_stay_writable_and_get_their_identities_back(databases):
    source, target = databases
    columns = "k int NOT NULL, v int, g int NOT NULL GENERATED ALWAYS AS (-v) STORED"
    tables = ("keyless", "whole", "indexed")
    sql(
        source,
        f"""CREATE TABLE keyless ({columns});
        CREATE TABLE whole ({columns}, PRIMARY KEY (k)); ALTER TABLE whole REPLICA IDENTITY FULL;
        CREATE TABLE indexed ({columns}, CONSTRAINT "The key" UNIQUE (k, g));
        ALTER TABLE indexed REPLICA IDENTITY USING INDEX "The key" """,
    )
    for table in tables:
        sql(source, f"INSERT INTO {table} VALUES (1, 1), (2, 2)")
    sql(source, "INSERT INTO indexed VALUES (1, 5)")
    identities = sql(source, IDENTITIES)
    migrate(source, target, "--yes", "--no-follow")
    for table in tables:
        sql(source, f"UPDATE {table} SET v = 3 WHERE v = 1; DELETE FROM {table} WHERE v = 2")
    assert "4 rows are equal." in migrate(source, target, "--cutover", "--yes")
    assert sql(target, "TABLE keyless") == [(1, 3, -3)]
    assert sql(source, IDENTITIES) == identities


@on_newest_postgres
def test_migration_is_refused_if_publishing_a_table_would_make_its_updates_fail(databases):
    source, target = databases
    sql(
        source,
        """CREATE TABLE virtual (v int, g int GENERATED ALWAYS AS (-v) VIRTUAL);
        CREATE TABLE listed (secret text, v int, g int GENERATED ALWAYS AS (-v) STORED PRIMARY KEY);
        CREATE PUBLICATION own FOR TABLE listed (v, g)""",
    )
    output = migrate(source, target, "--yes", exit_code=1)
    assert "Publishing public.virtual would make its UPDATEs and DELETEs fail" in output
    assert "the publication own has a column list" in output
    sql(source, "UPDATE virtual SET v = 1; UPDATE listed SET v = 1")
    assert sql(source, LEFTOVERS) == [("own",)]


@on_newest_postgres
def test_cutover_that_cannot_lock_a_table_leaves_the_replication_running(databases):
    source, target = databases
    sql(source, "CREATE TABLE orders (id int PRIMARY KEY); CREATE TABLE visits (page text)")
    migrate(source, target, "--yes", "--no-follow")
    with open_transaction(source, "TABLE visits"):
        output = migrate(source, target, "--yes", "--cutover", "--way-back", exit_code=1)
    assert "could not lock public.visits on the source" in output
    assert "Replication continues." in output
    assert sql(target, SLOTS) == sql(source, "SELECT subname FROM pg_subscription") == []
    sql(source, "INSERT INTO orders VALUES (1); UPDATE visits SET page = ''")
    wait_until(lambda: sql(target, "TABLE orders"))


def test_passwords_stay_out_of_logs_and_statistics_even_if_the_way_back_cannot_connect(databases, node):
    source, target = (url.replace("root@", "root:hunter2@") for url in databases)
    sql(source, "CREATE TABLE orders (id int PRIMARY KEY)")
    for setting in (
        "log_statement = 'all'",
        "log_min_duration_statement = 0",
        "log_transaction_sample_rate = 1",
    ):
        sql(source, f"ALTER DATABASE db SET {setting}")
    migrate(source, target, "--yes", "--no-follow")
    cutover = source, target, "--yes", "--cutover", "--way-back"
    output = migrate(*cutover, "--target-address", f"{target}_misspelled", exit_code=1)
    migrate(*cutover)
    ((log,),) = sql(source, "SELECT pg_read_file('log')")
    assert "ALTER SUBSCRIPTION" in log
    assert "hunter2" not in log + node.log_path.read_text()
    assert 'database "db_misspelled" does not exist' in output
    assert "give --target-address" in output
    sql(target, "CREATE EXTENSION pg_stat_statements")
    statements = str(
        sql(target, "SELECT query FROM pg_stat_statements UNION SELECT query FROM pg_stat_activity")
    )
    assert "CREATE SUBSCRIPTION" in statements
    assert "hunter2" not in statements


@on_newest_postgres
def test_last_of_two_overlapping_migrations_restores_the_replica_identity(databases):
    source, target = databases
    sql(source, "CREATE TABLE visits (page text)")
    sql(target, "CREATE DATABASE db_rehearsal")
    for url in (f"{target}_rehearsal", target):
        migrate(source, url, "--yes", "--no-follow")
    migrate(source, f"{target}_rehearsal", "--yes", "--abandon")
    sql(source, "UPDATE visits SET page = ''")
    migrate(source, target, "--yes", "--abandon")
    assert sql(source, LEFTOVERS) == []


@on_newest_postgres
def test_migration_that_is_killed_while_it_waits_for_its_slot_can_be_repeated(databases):
    source, target = databases
    sql(source, "CREATE TABLE orders (id int PRIMARY KEY); INSERT INTO orders VALUES (1)")
    slot_checks = """SELECT query_start FROM pg_stat_activity
        WHERE application_name = 'txndb migrate' AND query LIKE '%FROM pg_replication_slots WHERE slot_name%'"""
    check_times = set()

    def is_waiting_for_the_slot():
        check_times.update(sql(source, slot_checks))
        return len(check_times) > 3

    with psycopg.connect(source) as batch:
        batch.execute("SELECT txid_current()")
        with running_migration(source, target):
            wait_until(lambda: sql(source, SLOTS))
        command = ["txndb", "migrate", source, target, "--yes", "--no-follow"]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE) as repeated:
            wait_until(lambda: repeated.poll() is not None or is_waiting_for_the_slot())
            batch.rollback()
            assert repeated.wait() == 0, repeated.stderr.read()
    assert sql(target, "TABLE orders") == [(1,)]


@on_newest_postgres
def test_repeated_command_does_not_restart_the_subscription(databases):
    source, target = databases
    sql(source, "CREATE TABLE orders (id int PRIMARY KEY)")
    arguments = source, target, "--yes", "--no-follow", "--source-address", source
    migrate(*arguments)
    senders = sql(source, "SELECT pid FROM pg_stat_replication")
    migrate(*arguments)
    sql(source, "INSERT INTO orders VALUES (1)")
    wait_until(lambda: sql(target, "TABLE orders"))
    assert sql(source, "SELECT pid FROM pg_stat_replication") == senders
