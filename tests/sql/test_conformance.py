"""Runs the conformance scripts in `sql/` on txndb's SQL layer, and also on PostgreSQL 18 if PostgreSQL is installed.

`make records` rewrites the expected results in the scripts from PostgreSQL's results.
"""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.postgres.records import Mode
from tests.support.sql import slt
from tests.support.sql.colocating import colocating_all_tables
from tests.support.sql.harness import Database, outcome, run_async

pytestmark = pytest.mark.slow

SCRIPTS = sorted(slt.SCRIPTS.glob("*.slt"))
SHARED = [path for path in SCRIPTS if not path.stem.startswith("txndb_")]
"""The scripts that also run on PostgreSQL, because they use no txndb-specific features."""
NUMBERS_STORED_ROWS = "answers_definitions"
"""This script adds an identity column, which numbers the rows in the order in which they are stored."""
GROUPED = [path for path in SCRIPTS if path.stem != NUMBERS_STORED_ROWS]


@pytest.mark.parametrize("path", SCRIPTS, ids=lambda p: p.stem)
def test_conformance_script_passes_on_txndb(path: Path) -> None:
    async def run() -> list[str]:
        session = await Database().session()
        return [problem for r in slt.read(path) if (problem := slt.check(r, await outcome(session, r.sql)))]

    problems = run_async(run())
    assert not problems, "\n".join(problems)


@pytest.mark.parametrize(
    "path",
    GROUPED,
    ids=lambda p: p.stem,
)
def test_conformance_script_passes_with_every_table_in_a_group(path: Path) -> None:
    with colocating_all_tables():
        test_conformance_script_passes_on_txndb(path)


@pytest.mark.parametrize("path", SHARED, ids=lambda p: p.stem)
def test_conformance_script_passes_on_postgres(path: Path, postgres_url: str, postgres_mode: Mode) -> None:
    records = slt.read(path)
    with slt.oracle(postgres_url) as run:
        outcomes = [run(r.sql) for r in records]
    if postgres_mode is Mode.RECORD:
        slt.write(path, records, outcomes)
        return
    problems = [p for r, o in zip(records, outcomes, strict=True) if (p := slt.check(r, o))]
    assert not problems, "\n".join([*problems, "`make records` rewrites the script"])
