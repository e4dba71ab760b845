"""Every statement in `postgres/*.txt` behaves as on PostgreSQL 15, in the simple and extended protocols.

Those in `postgres18/*.txt` behave as on PostgreSQL 18, with `txndb.compatibility = postgres18`. They do so without that
setting too, unless the name of their section ends in "with the setting".

The comparison covers rows, column names and types, command tags, SQLSTATEs, error positions, notices and the
transaction status. Known differences are marked in the files, and an obsolete mark fails the test. A statement marked
as refused must fail with 0A000 and a position.

The simple protocol lifts a statement's literals and the extended protocol does not, so every statement that both can
send is tested both ways. Where PostgreSQL answers both alike, txndb must too, including the text of an error.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from psycopg.conninfo import make_conninfo

from tests.support.postgres.records import Mode, Records
from tests.support.postgres.server import NEWEST_VERSION, REFERENCE_VERSION
from tests.support.postgres.statements import recorded_section, run_in_empty_database
from tests.support.sql import wire
from txndb.tools.localcluster import LocalCluster

FILES = sorted((Path(__file__).parent / "postgres").glob("*.txt"))
SECTIONS = [(path, name) for path in FILES for name, _ in wire.read(path)]
FILES_18 = sorted((Path(__file__).parent / "postgres18").glob("*.txt"))
SECTIONS_18 = [(path, name) for path in FILES_18 for name, _ in wire.read(path)]
FILES_WITH_STATEMENTS_BY_KEY = ("changes", "foreignkeys", "index_expressions", "locking", "sideeffects")


@pytest.fixture(scope="module")
def node_url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with LocalCluster(tmp_path_factory.mktemp("against"), 1, ["--store=memory"]) as cluster:
        yield cluster.nodes[0].url


@pytest.fixture(scope="module")
def spilling_node_url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """A node on which transactions of a few hundred rows spill their writes and escalate their locks."""
    with LocalCluster(tmp_path_factory.mktemp("spilling"), 1, ["--limit=write_buffer_bytes=16kB"]) as cluster:
        yield cluster.nodes[0].url


def _describe(outcome: wire.Outcome) -> str:
    return f"{outcome.answers} {outcome.notices} {outcome.status} {outcome.message}"[:1000]


def _refused(outcomes: list[wire.Outcome]) -> bool:
    errors = [answer.error for outcome in outcomes for answer in outcome.answers if answer.error[0]]
    return ("0A000", "") not in errors and any(code == "0A000" for code, _ in errors)


def _alike(first: wire.Outcome, second: wire.Outcome) -> bool:
    """Whether two outcomes are equal, including the error message, apart from the numbers in generated names."""
    first_message, second_message = (re.sub(r"\d{4,}", "", outcome.message) for outcome in (first, second))
    return first.same(second) and first_message == second_message


@pytest.mark.process
@pytest.mark.parametrize(
    ("path", "name", "options"),
    [pytest.param(path, name, "", id=f"{path.stem}-{name}") for path, name in SECTIONS]
    + [
        pytest.param(
            path,
            name,
            "-c txndb.batch_statements=off",
            id=f"{path.stem}-{name} without shortcuts",
            marks=pytest.mark.slow,
        )
        for path, name in SECTIONS
        if path.stem in FILES_WITH_STATEMENTS_BY_KEY
    ]
    + [
        pytest.param(path, name, "-c txndb.compatibility=postgres18", id=f"18-{path.stem}-{name}")
        for path, name in SECTIONS_18
    ]
    + [
        pytest.param(path, name, "", id=f"18-{path.stem}-{name} without the setting", marks=pytest.mark.slow)
        for path, name in SECTIONS_18
        if not name.endswith("with the setting")
    ],
)
def test_statements_match_postgres(
    path: Path,
    name: str,
    options: str,
    postgres_records: Records,
    postgres_mode: Mode,
    request: pytest.FixtureRequest,
) -> None:
    statements = dict(wire.read(path))[name]
    record_name = re.sub(r"\W+", "_", name.lower())
    version = NEWEST_VERSION if path in FILES_18 else REFERENCE_VERSION
    expected = recorded_section(postgres_records, f"{path.stem}/{record_name}", statements, version)
    if postgres_mode is not Mode.READ:
        return  # This mode only checks or rewrites the record.
    node_fixture = "spilling_node_url" if path.stem == "spilling_writes" else "node_url"
    url = request.getfixturevalue(node_fixture)
    if options:
        url = make_conninfo(url, options=options)
    actual = run_in_empty_database(url, statements)
    problems: list[str] = []
    for statement in statements:
        modes = statement.modes
        different = [m for m in modes if not expected[statement.line, m].same(actual[statement.line, m])]
        where = f"{path.name}:{statement.line} {statement.sql}"
        if statement.known and not different:
            problems.append(f"{where}\n  is marked as different, but now matches PostgreSQL")
        if statement.known == "refused" and not _refused([actual[statement.line, m] for m in modes]):
            problems.append(f"{where}\n  is not refused with 0A000 and a position")
        if "simple" in modes and "extended" in modes:
            lifted, plain = (statement.line, "simple"), (statement.line, "extended")
            if _alike(expected[lifted], expected[plain]) and not _alike(actual[lifted], actual[plain]):
                problems.append(
                    f"{where}\n  with lifting {_describe(actual[lifted])}\n  without      {_describe(actual[plain])}"
                )
        if not statement.known:
            problems += [
                f"{where}\n  {m}\n  PostgreSQL {_describe(expected[statement.line, m])}"
                f"\n  txndb      {_describe(actual[statement.line, m])}"
                for m in different
            ]
    assert not problems, "\n".join(problems)
