"""Tests that unmodified PostgreSQL clients work with a node: psql 15, psycopg 3, and pgbench in its three query
modes.
"""

from __future__ import annotations

import datetime
import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from decimal import Decimal
from pathlib import Path
from uuid import UUID

import psycopg
import pytest

TIMEOUT_S = 240

pytestmark = [pytest.mark.process, pytest.mark.slow]


def run(program: str, *arguments: str, stdin: str | None = None) -> str:
    """Run a client program and return its standard output. Fail with its standard error if it does not succeed."""
    if shutil.which(program) is None:
        pytest.skip(f"{program} is not installed (Debian: postgresql-client, postgresql-contrib)")
    environment = {**os.environ, "PGCONNECT_TIMEOUT": "10", "PSQLRC": "/dev/null"}
    done = subprocess.run(
        [program, *arguments], input=stdin, capture_output=True, text=True, timeout=TIMEOUT_S, env=environment
    )
    assert done.returncode == 0, f"{program} {arguments} failed: {done.stderr}"
    return done.stdout


@pytest.fixture
def url(node_url: str) -> Iterator[str]:
    yield node_url
    with psycopg.connect(node_url, autocommit=True) as conn:
        conn.execute("DROP TABLE IF EXISTS clients")


def psql(url: str, sql: str, *options: str) -> str:
    return run("psql", url, "--no-psqlrc", "-v", "ON_ERROR_STOP=1", *options, stdin=sql)


def test_psql_runs_scripts(url: str) -> None:
    script = (
        "CREATE TABLE clients (a int PRIMARY KEY, b text);\nCOPY clients FROM STDIN;\n1\tone\n2\t\\N\n\\.\n"
    )
    psql(url, script)
    assert psql(url, "SELECT * FROM clients ORDER BY a", "-A", "-t") == "1|one\n2|\n"
    assert psql(url, "COPY clients TO STDOUT (FORMAT csv)") == "1,one\n2,\n"
    transaction = (
        "BEGIN; UPDATE clients SET b = 'two' WHERE a = 2; COMMIT; SELECT b FROM clients WHERE a = 2;"
    )
    assert psql(url, transaction, "-q", "-A", "-t") == "two\n"


def test_psql_describes_a_table(url: str) -> None:
    psql(url, "CREATE TABLE clients (a int PRIMARY KEY, b varchar(7) NOT NULL DEFAULT 'x', CHECK (a > 0))")
    psql(url, "CREATE INDEX clients_b ON clients (b)")
    shown = psql(url, "\\d clients")
    for line in (
        r'Table "public.clients"',
        r"a +\| integer +\| +\| not null",
        r"b +\| character varying\(7\) +\| +\| not null \| 'x'::character varying",
        r'"clients_pkey" PRIMARY KEY, btree \(a\)',
        r'"clients_b" btree \(b\)',
        r'"clients_a_check" CHECK \(a > 0\)',
    ):
        assert re.search(line, shown), f"{line} is missing in {shown}"
    assert "clients" in psql(url, "\\dt")
    assert "defaultdb" in psql(url, "\\l")


@pytest.mark.quick
def test_psql_points_to_the_error_position(url: str) -> None:
    if shutil.which("psql") is None:
        pytest.skip("psql is not installed (Debian: postgresql-client)")
    done = subprocess.run(
        ["psql", url, "-X", "-c", "SELECT nothing"], capture_output=True, text=True, timeout=TIMEOUT_S
    )
    assert done.returncode == 1
    assert 'column "nothing" does not exist\nLINE 1: SELECT nothing\n               ^' in done.stderr


@pytest.mark.quick
@pytest.mark.parametrize("binary", [False, True])
def test_psycopg_values_round_trip_unchanged(url: str, binary: bool) -> None:
    columns = {
        "s smallint": 7,
        "i int": -(2**31),
        "l bigint": 2**62,
        "f float8": 0.1,
        "n numeric(10,2)": Decimal("12345.60"),
        "t text": "ünï",
        "o bool": True,
        "y bytea": b"\0\xff",
        "d date": datetime.date(2026, 2, 28),
        "p timestamp": datetime.datetime(2026, 2, 28, 1, 2, 3, 456),
        "z timestamptz": datetime.datetime(2026, 2, 28, 1, 2, 3, tzinfo=datetime.UTC),
        "u uuid": UUID(int=5),
    }
    marks = ", ".join(["%b" if binary else "%s"] * len(columns))
    with psycopg.connect(url) as conn, conn.cursor(binary=binary) as cursor:
        cursor.execute(f"CREATE TABLE clients ({', '.join(columns)})")
        for _ in range(7):  # often enough for psycopg to prepare the statement
            cursor.execute(f"INSERT INTO clients VALUES ({marks})", tuple(columns.values()))
        cursor.execute("SELECT * FROM clients")
        assert cursor.fetchall() == [tuple(columns.values())] * 7


@pytest.mark.quick
def test_psycopg_can_use_pipelines_copy_and_error_diagnostics(url: str) -> None:
    with psycopg.connect(url, autocommit=True) as conn:
        conn.execute("CREATE TABLE clients (a int PRIMARY KEY, b text)")
        with conn.cursor().copy("COPY clients FROM STDIN") as copy:
            for number in range(1000):
                copy.write_row((number, str(number)))
        with conn.cursor().copy("COPY (SELECT * FROM clients ORDER BY a) TO STDOUT") as copy:
            assert list(copy.rows()) == [(str(number), str(number)) for number in range(1000)]
        with conn.pipeline(), conn.transaction():
            for number in range(100):
                conn.execute("UPDATE clients SET b = %s WHERE a = %s", ("new", number))
        assert conn.execute("SELECT count(*) FROM clients WHERE b = 'new'").fetchone() == (100,)
        with pytest.raises(psycopg.errors.UniqueViolation) as caught:
            conn.execute("INSERT INTO clients VALUES (1, '')")
        assert caught.value.diag.constraint_name == "clients_pkey"
        assert caught.value.diag.table_name == "clients"


def test_pgbench_keeps_balances_consistent_in_all_protocol_modes(node_url: str) -> None:
    run("pgbench", "-i", "-s", "1", "-q", node_url)
    assert psql(node_url, "SELECT count(*), sum(abalance) FROM pgbench_accounts", "-A", "-t") == "100000|0\n"
    keep: tuple[str, ...] = ()
    for mode in ("simple", "extended", "prepared"):
        for script in ("tpcb-like", "simple-update", "select-only"):
            how = ("-M", mode, "-b", script, "-c", "4", "-t", "10", "--max-tries=100", *keep)
            shown = run("pgbench", *how, node_url)
            assert "number of transactions actually processed: 40/40" in shown, f"{mode} {script}: {shown}"
            assert "number of failed transactions: 0" in shown
            keep = ("-n",)  # only the first run truncates pgbench_history
    balances = (
        "SELECT (SELECT sum(abalance) FROM pgbench_accounts) = (SELECT sum(delta) FROM pgbench_history), "
        "(SELECT count(*) FROM pgbench_history)"
    )
    assert psql(node_url, balances, "-A", "-t") == "t|240\n"
    run("pgbench", "-b", "select-only", "-t", "1", node_url)
    assert psql(node_url, "SELECT count(*) FROM pgbench_history", "-A", "-t") == "0\n"

    run(
        "pgbench", "-i", "-I", "dt", "-q", node_url
    )  # tables without keys: rows are found, and locked, by scans
    psql(node_url, "INSERT INTO pgbench_branches VALUES (1, 0)")
    psql(node_url, "INSERT INTO pgbench_tellers SELECT n, 1, 0 FROM generate_series(1, 10) AS n")
    run("pgbench", "-b", "tpcb-like", "-c", "4", "-t", "10", "--max-tries=100", "-n", node_url)
    sums = (
        "SELECT (SELECT sum(delta) FROM pgbench_history) = (SELECT sum(tbalance) FROM pgbench_tellers), "
        "(SELECT sum(delta) FROM pgbench_history) = (SELECT sum(bbalance) FROM pgbench_branches), "
        "(SELECT count(*) FROM pgbench_history)"
    )
    assert psql(node_url, sums, "-A", "-t") == "t|t|40\n"
    psql(node_url, "DROP TABLE pgbench_accounts, pgbench_branches, pgbench_history, pgbench_tellers")


def test_prepared_statement_sees_enum_labels_renamed_by_another_session(url: str) -> None:
    with psycopg.connect(url, autocommit=True) as conn, psycopg.connect(url, autocommit=True) as other:
        conn.execute("CREATE TYPE level AS ENUM ('low')")
        assert conn.execute("SELECT %s::level", ["low"], prepare=True).fetchall() == [("low",)]
        other.execute("ALTER TYPE level RENAME VALUE 'low' TO 'calm'")
        assert conn.execute("SELECT %s::level", ["calm"], prepare=True).fetchall() == [("calm",)]
        other.execute("ALTER TYPE level RENAME VALUE 'calm' TO 'quiet'")
        with pytest.raises(psycopg.errors.InvalidTextRepresentation):
            conn.execute("SELECT %s::level", ["calm"], prepare=True)
        conn.execute("DROP TYPE level")


def test_psql_imports_lists_and_exports_a_large_object(url: str, tmp_path: Path) -> None:
    """libpq calls the functions with the FunctionCall message."""
    data = bytes(range(256)) * 200
    (tmp_path / "in").write_bytes(data)
    script = f"\\lo_import {tmp_path}/in note\n\\lo_list\n\\lo_export :LASTOID {tmp_path}/out\n\\lo_unlink :LASTOID\n"
    assert psql(url, script, "-q", "-A", "-t").endswith("|root|note\n")
    assert (tmp_path / "out").read_bytes() == data
