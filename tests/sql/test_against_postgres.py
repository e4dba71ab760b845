"""Every statement in `postgres/*.txt` behaves as on PostgreSQL 18, in the simple and extended protocols.

A section whose name ends in "with the setting" needs PostgreSQL's isolation levels, and runs with
`txndb.compatibility = postgres18`.

The comparison covers rows, column names and types, command tags, SQLSTATEs, error positions, notices and the
transaction status. Known differences are marked in the files, and an obsolete mark fails the test. A statement marked
as refused must fail with 0A000 and a position. One marked as different must give the answer that `make golden` has
written to `tests/golden/differences`.

The simple protocol lifts a statement's literals and the extended protocol does not, so every statement that both can
send is tested both ways. Where PostgreSQL answers both alike, txndb must too, including the text of an error.

`make test` runs each section in one protocol mode, and the slow tests run it in all three.
"""

from __future__ import annotations

import re
import zlib
from collections import Counter
from collections.abc import Iterable, Iterator
from pathlib import Path

import pytest
from psycopg.conninfo import make_conninfo

from tests.support.golden import GOLDEN_DIR, check_golden_file
from tests.support.postgres.records import Mode, Records
from tests.support.postgres.statements import recorded_section, run_in_empty_database
from tests.support.sql import wire
from txndb.tools.localcluster import LocalCluster

FILES = sorted((Path(__file__).parent / "postgres").glob("*.txt"))
SECTIONS = {path: dict(wire.read(path)) for path in FILES}
FILES_WITH_STATEMENTS_BY_KEY = [
    path
    for path in FILES
    if path.stem in ("changes", "foreignkeys", "index_expressions", "locking", "sideeffects")
]
WITHOUT_SHORTCUTS = "-c txndb.batch_statements=off"

pytestmark = [pytest.mark.process, pytest.mark.slow]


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


def _answer_text(statement: wire.Statement, mode: str, outcome: wire.Outcome) -> str:
    lines = [f"{mode}: {statement.sql}"]
    for answer in outcome.answers:
        code, position = answer.error
        lines += [repr(column) for column in answer.columns]
        lines += [repr(row) for row in answer.rows]
        lines.append(
            f"ERROR {code} at position {position or 'none'}: {outcome.message}" if code else answer.tag
        )
    lines += [f"{severity} {code}" for severity, code in outcome.notices]
    lines += [f"notification {notification}" for notification in outcome.notifications]
    lines.append(f"status {outcome.status}")
    return "\n  ".join(lines) + "\n"


def _check_known_differences(
    path: Path,
    statements: list[wire.Statement],
    modes: tuple[str, ...],
    actual: dict[tuple[int, str], wire.Outcome],
) -> None:
    """Compare the answers to the statements marked `! differs` with the golden file, which holds all protocol modes."""
    answers = [
        _answer_text(statement, mode, actual[statement.line, mode])
        for statement in statements
        for mode in modes
        if statement.known == "differs" and statement.fits(mode)
    ]
    if answers and modes == wire.MODES:
        check_golden_file(path, "".join(answers))
    else:
        for answer in answers:
            assert answer in path.read_text("utf-8"), f"`make golden` rewrites {path.name}"


def _quick_mode(name: str, statements: list[wire.Statement]) -> str:
    """Return the section's mode in `make test`. A checksum chooses among those that can send the most statements."""
    counts = Counter(mode for statement in statements for mode in statement.modes)
    modes = [mode for mode in wire.MODES if counts[mode] == max(counts.values())]
    return modes[zlib.crc32(name.encode()) % len(modes)]


def _cases(files: Iterable[Path], *, is_golden: bool) -> Iterator[object]:
    """Yield the parameters of a test for each section of the files."""
    for path in files:
        for name, statements in SECTIONS[path].items():
            has_difference = any(statement.known == "differs" for statement in statements)
            marks = [pytest.mark.golden] if is_golden and has_difference else []
            yield pytest.param(path, name, id=f"{path.stem}-{name}", marks=marks)


@pytest.mark.quick
@pytest.mark.parametrize(("path", "name"), list(_cases(FILES, is_golden=False)))
def test_statements_match_postgres_in_one_mode(path, name, postgres_records, postgres_mode, request):
    if postgres_mode.runs_txndb:  # The test of all modes checks or rewrites the same record.
        mode = _quick_mode(name, SECTIONS[path][name])
        _compare(path, name, (mode,), "", postgres_records.unchecked(), postgres_mode, request)


@pytest.mark.parametrize(("path", "name"), list(_cases(FILES, is_golden=True)))
def test_statements_match_postgres_in_all_modes(path, name, postgres_records, postgres_mode, request):
    _compare(path, name, wire.MODES, "", postgres_records, postgres_mode, request)


@pytest.mark.parametrize(("path", "name"), list(_cases(FILES_WITH_STATEMENTS_BY_KEY, is_golden=True)))
def test_statements_match_postgres_without_shortcuts(path, name, postgres_records, postgres_mode, request):
    if postgres_mode.runs_txndb:
        _compare(
            path, name, wire.MODES, WITHOUT_SHORTCUTS, postgres_records.unchecked(), postgres_mode, request
        )


def _compare(
    path: Path,
    name: str,
    modes: tuple[str, ...],
    options: str,
    postgres_records: Records,
    postgres_mode: Mode,
    request: pytest.FixtureRequest,
) -> None:
    statements = SECTIONS[path][name]
    record_name = re.sub(r"\W+", "_", name.lower())
    expected = recorded_section(postgres_records, f"{path.stem}/{record_name}", statements)
    if not postgres_mode.runs_txndb:
        return  # This mode only checks or rewrites the record.
    node_fixture = "spilling_node_url" if path.stem == "spilling_writes" else "node_url"
    url = request.getfixturevalue(node_fixture)
    if name.endswith("with the setting"):
        options += " -c txndb.compatibility=postgres18"
    if options:
        url = make_conninfo(url, options=options)
    actual = run_in_empty_database(url, statements, modes)
    problems: list[str] = []
    for statement in statements:
        sent = [mode for mode in modes if statement.fits(mode)]
        if not sent:
            continue
        different = [m for m in sent if not expected[statement.line, m].same(actual[statement.line, m])]
        where = f"{path.name}:{statement.line} {statement.sql}"
        if statement.known and not different and sent == statement.modes:
            problems.append(f"{where}\n  is marked as different, but now matches PostgreSQL")
        if statement.known == "refused" and not _refused([actual[statement.line, m] for m in sent]):
            problems.append(f"{where}\n  is not refused with 0A000 and a position")
        if "simple" in sent and "extended" in sent:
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
    golden_path = GOLDEN_DIR / "differences" / f"{path.stem}-{record_name}.txt"
    _check_known_differences(golden_path, statements, modes, actual)
