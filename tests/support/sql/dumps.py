"""Helpers for dump and restore tests: a script that creates every kind of object, and ways to compare databases."""

from __future__ import annotations

import subprocess
from pathlib import Path

import psycopg
import pytest

from tests.support.postgres.server import NOT_INSTALLED, find_postgres, postgres_program

SCRIPT = Path(__file__).with_name("everything.sql").read_bytes()
RELATIONS = """SELECT format('%I.%I', nspname, relname) FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace
    WHERE relkind IN ('r', 'v', 'm', 'S') AND relispopulated AND nspname NOT IN ('pg_catalog', 'information_schema')"""


def run(program: str, url: str, *options: str, given: bytes = b"") -> bytes:
    if find_postgres() is None:
        pytest.skip(NOT_INSTALLED)
    done = subprocess.run([postgres_program(program), "-d", url, *options], input=given, capture_output=True)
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
