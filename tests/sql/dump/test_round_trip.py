"""pg_dump of a database here restores into PostgreSQL, and its dump of that restores here, with the same rows.

The definitions are judged by PostgreSQL: its dump of what came from here is its dump of the script run there.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.sql.dumps import SCRIPT, definitions, restored, rows, run
from txndb.tools.localcluster import LocalCluster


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
