"""Catalog introspection by real psql and psycopg clients, over the wire protocol."""

from __future__ import annotations

import asyncio
import os
import shutil
from pathlib import Path
from typing import Any

import psycopg
import pytest
from psycopg.types import TypeInfo

from tests.support.golden import golden_paths, run_golden_text
from tests.support.sql.harness import Database
from txndb.server.pg.listener import PgServer

BOUND_S = 60


async def _serve() -> tuple[PgServer, int]:
    database = await Database().start()
    server = PgServer(database.kv.new_session)
    return server, await server.start("127.0.0.1", 0)


async def _psql(port: int, script: str) -> str:
    """Run a script with psql, and return its output and errors without trailing spaces."""
    process = await asyncio.create_subprocess_exec(
        "psql",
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


@pytest.mark.golden
@pytest.mark.parametrize("path", golden_paths("pgcatalog"), ids=lambda path: path.stem)
def test_psql_output_matches_the_golden_files(path: Path) -> None:
    if shutil.which("psql") is None:
        pytest.skip("psql is not installed (Debian: postgresql-client)")
    with asyncio.Runner() as runner:
        server, port = runner.run(_serve())
        try:
            run_golden_text(path, lambda script: runner.run(_psql(port, script + "\n")))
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
