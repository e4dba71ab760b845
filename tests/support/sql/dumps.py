"""Helpers for dump and restore tests: a script that creates every kind of object, and ways to compare databases."""

from __future__ import annotations

import subprocess
from pathlib import Path

import psycopg
import pytest

from tests.support.postgres.server import (
    OLDEST_PEER_VERSION,
    REFERENCE_VERSION,
    postgres_program,
)

SCRIPT = Path(__file__).with_name("everything.sql").read_bytes()
SCRIPTS = {
    OLDEST_PEER_VERSION: SCRIPT,
    REFERENCE_VERSION: SCRIPT + Path(__file__).with_name("everything18.sql").read_bytes(),
}
RELATIONS = """SELECT format('%I.%I', nspname, relname) FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace
    WHERE relkind IN ('r', 'v', 'm', 'S') AND relispopulated AND nspname NOT IN ('pg_catalog', 'information_schema')"""


class Client:
    """Runs the client programs of one version of PostgreSQL, or skips the test if they are not installed."""

    def __init__(self, version: int) -> None:
        self._version = version

    def outputs(self, program: str, url: str, *options: str, given: bytes = b"") -> tuple[bytes, str]:
        """Run a program that must succeed, and return its output and its messages."""
        try:
            path = postgres_program(program, self._version)
        except FileNotFoundError as error:
            pytest.skip(str(error))
        done = subprocess.run([path, "-d", url, *options], input=given, capture_output=True)
        assert done.returncode == 0, done.stderr.decode()
        return done.stdout, done.stderr.decode()

    def run(self, program: str, url: str, *options: str, given: bytes = b"") -> bytes:
        output, messages = self.outputs(program, url, *options, given=given)
        assert not messages, messages
        return output

    def restored(self, server: str, name: str, dump: bytes) -> str:
        url = f"{server.rpartition('/')[0]}/{name}"
        self.run("psql", server, "-Xc", f"CREATE DATABASE {name}")
        self.run(*(("pg_restore", url) if dump.startswith(b"PGDMP") else ("psql", url, "-X")), given=dump)
        return url

    def definitions(self, url: str) -> list[str]:
        lines = self.run("pg_dump", url, "--schema-only").decode().splitlines()
        return [line for line in lines if line and not line.startswith(("--", "\\"))]


_REFERENCE = Client(REFERENCE_VERSION)
run = _REFERENCE.run
restored = _REFERENCE.restored
definitions = _REFERENCE.definitions


def rows(url: str) -> dict[str, list[bytes]]:
    found = {}
    with psycopg.connect(url) as conn:
        for (name,) in conn.execute(RELATIONS).fetchall():
            with conn.cursor().copy(f"COPY (SELECT * FROM {name}) TO STDOUT") as copy:
                found[name] = sorted(map(bytes, copy))
    return found
