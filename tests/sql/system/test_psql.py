"""Catalog introspection by real psql and psycopg clients, over the wire protocol."""

from __future__ import annotations

import asyncio
import os
import shutil
import subprocess
from pathlib import Path
from typing import Any

import psycopg
import pytest
from psycopg.types import TypeInfo

from tests.support.golden import golden_paths, run_golden_text
from tests.support.postgres.server import find_postgres
from tests.support.sql.harness import Database
from txndb.server.pg.listener import PgServer

BOUND_S = 60
PSQL_VERSION = 15


async def _serve() -> tuple[PgServer, int]:
    database = await Database().start()
    server = PgServer(database.kv.new_session)
    return server, await server.start("127.0.0.1", 0)


def _find_psql() -> str:
    """Return the psql whose layout the golden files have, or skip the test."""
    for directory in (None, find_postgres(PSQL_VERSION)):
        program = shutil.which("psql", path=directory)
        if program and f" {PSQL_VERSION}." in subprocess.check_output([program, "--version"], text=True):
            return program
    pytest.skip(f"psql {PSQL_VERSION} is not installed (Debian: postgresql-client-{PSQL_VERSION})")


async def _psql(program: str, port: int, script: str) -> str:
    """Run a script with psql, and return its output and errors without trailing spaces."""
    process = await asyncio.create_subprocess_exec(
        program,
        f"postgresql://root@127.0.0.1:{port}/defaultdb",
        "--no-psqlrc",
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
        env={**os.environ, "PGCONNECT_TIMEOUT": "10", "LC_ALL": "C.UTF-8"},
    )
    async with asyncio.timeout(BOUND_S):
        output, _ = await process.communicate(script.encode())
    return "\n".join(line.rstrip() for line in output.decode().splitlines())


@pytest.mark.slow
@pytest.mark.golden
@pytest.mark.parametrize("path", golden_paths("pgcatalog"), ids=lambda path: path.stem)
def test_psql_output_matches_the_golden_files(path: Path) -> None:
    program = _find_psql()
    with asyncio.Runner() as runner:
        server, port = runner.run(_serve())
        try:
            run_golden_text(path, lambda script: runner.run(_psql(program, port, script + "\n")))
        finally:
            runner.run(server.close())


def test_psycopg_fetches_type_info_and_runs_parameterized_catalog_queries() -> None:
    """psycopg's `TypeInfo.fetch`, which applications call to register type adapters, works against txndb.

    So do catalog queries that cast a parameter to regclass or regtype.
    """

    async def scenario() -> list[Any]:
        server, port = await _serve()
        try:
            conn = await psycopg.AsyncConnection.connect(
                f"postgresql://root@127.0.0.1:{port}/defaultdb", autocommit=True
            )
            async with conn:
                uuid = await TypeInfo.fetch(conn, "uuid")
                missing = await TypeInfo.fetch(conn, "ltree")
                assert uuid is not None
                await conn.execute("create table t(a int primary key)")
                cursor = await conn.execute(
                    "select relname, relkind from pg_class where oid = %s::regclass", ("t",)
                )
                row = await cursor.fetchone()
                cursor = await conn.execute(
                    "select %s::regtype::oid, %s::regclass::text", ("int8", "t"), binary=True
                )
                return [uuid.oid, uuid.array_oid, missing, row, await cursor.fetchone()]
        finally:
            await server.close()

    assert asyncio.run(scenario()) == [2950, 2951, None, ("t", "r"), (20, "t")]
