"""pg_dump of a database here restores into PostgreSQL, and its dump of that restores here, with the same rows.

The definitions are judged by PostgreSQL: its dump of what came from here is its dump of the script run there.
"""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest

from tests.conftest import POSTGRES_BIN
from txndb.tools.localcluster import LocalCluster

SCRIPT = Path(__file__).with_name("everything.sql").read_bytes()
RELATIONS = """SELECT format('%I.%I', nspname, relname) FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace
    WHERE relkind IN ('r', 'v', 'm', 'S') AND relispopulated AND nspname NOT IN ('pg_catalog', 'information_schema')"""


def run(program: str, url: str, *options: str, given: bytes = b"") -> bytes:
    done = subprocess.run([POSTGRES_BIN / program, "-d", url, *options], input=given, capture_output=True)
    assert (done.returncode, done.stderr.decode()) == (0, "")
    return done.stdout


def restored(server: str, name: str, dump: bytes) -> str:
    url = f"{server.rpartition('/')[0]}/{name}"
    run("psql", server, "-Xc", f"CREATE DATABASE {name}")
    run(*(("pg_restore", url) if dump.startswith(b"PGDMP") else ("psql", url, "-X")), given=dump)
    return url


def rows(url: str) -> dict[str, list[bytes]]:
    found = {}
    with psycopg.connect(url) as conn:
        for (name,) in conn.execute(RELATIONS).fetchall():
            with conn.cursor().copy(f"COPY (SELECT * FROM {name}) TO STDOUT") as copy:
                found[name] = sorted(map(bytes, copy))
    return found


def definitions(url: str) -> list[str]:
    lines = run("pg_dump", url, "--schema-only").decode().splitlines()
    return [line for line in lines if line and not line.startswith(("--", "\\"))]


@pytest.fixture
def ours(tmp_path: Path) -> Iterator[str]:
    with LocalCluster(tmp_path, 1) as cluster:
        yield cluster.nodes[0].url


@pytest.mark.process
def test_there_and_back(postgres_url: str, ours: str) -> None:
    first = restored(ours, "first", SCRIPT)
    expected = rows(first)
    model = definitions(restored(postgres_url, "dump_model", SCRIPT))
    here = first
    for form in ("plain", "custom"):  # the second round begins with what came back from the first
        there = restored(postgres_url, f"dump_{form}", run("pg_dump", here, f"--format={form}"))
        assert definitions(there) == model
        assert rows(there) == expected
        here = restored(ours, form, run("pg_dump", there, f"--format={form}"))
        assert rows(here) == expected
    for url in (first, here):  # --clean drops the parts of indexes singly, which PostgreSQL refuses too
        run("psql", url, "-Xqc", "DROP TABLE alarms, readings")
    expected = rows(first)
    run("pg_restore", here, "--clean", "--single-transaction", given=run("pg_dump", first, "--format=custom"))
    assert rows(here) == expected
    run(
        "psql",
        here,
        "-Xc",
        """INSERT INTO people (boss) VALUES (1); INSERT INTO "Other side"."Orders" DEFAULT VALUES""",
    )


@pytest.mark.process
def test_parallel_jobs_dump_and_restore(ours: str, tmp_path: Path) -> None:
    script = b"""CREATE TABLE p (id serial PRIMARY KEY); CREATE TABLE c (p int REFERENCES p); CREATE INDEX ON c (p);
        INSERT INTO p SELECT FROM generate_series(1, 50); INSERT INTO c TABLE p"""
    source, copy = restored(ours, "source", script), restored(ours, "copy", b"")
    folder = str(tmp_path / "dump")
    run("pg_dump", source, "--format=directory", "--jobs=3", "--file", folder)
    run("pg_restore", copy, "--jobs=3", folder)
    assert (rows(copy), definitions(copy)) == (rows(source), definitions(source))
    run("psql", copy, "-Xqc", "TRUNCATE p, c")
    run("pg_restore", copy, "--data-only", "--disable-triggers", "--table=c", folder)
    assert rows(copy)["public.c"] == rows(source)["public.c"]


@pytest.mark.process
def test_hash_sharded_keys_are_dumped(ours: str) -> None:
    """PostgreSQL has no buckets, so these are not in the script."""
    script = b"""CREATE TABLE t (id serial PRIMARY KEY USING HASH, u int UNIQUE WITH (bucket_count = 2));
        CREATE INDEX ON t (u DESC) USING HASH WITH (bucket_count = 3); INSERT INTO t (u) VALUES (5), (6)"""
    source = restored(ours, "source", script)
    copy = restored(ours, "copy", run("pg_dump", source))
    assert (rows(copy), definitions(copy)) == (rows(source), definitions(source))
    assert sum("bucket_count" in line for line in definitions(copy)) == 3
