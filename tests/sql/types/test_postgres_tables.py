"""Expressions in `tables/*.txt` give the same results as on PostgreSQL 18. `type_cases` describes the file format."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.postgres.records import Mode
from tests.support.sql.type_cases import Case, evaluate, parse_case

pytestmark = pytest.mark.slow

TABLES = Path(__file__).parent / "tables"


def _zone_of(text: str) -> str:
    """Return the time zone that a file's first line names, as in `# zone Europe/Berlin`, or UTC."""
    first = text.split("\n", 1)[0]
    return first.removeprefix("# zone ") if first.startswith("# zone ") else "UTC"


def _postgres_answers(url: str, cases: list[Case], zone: str) -> list[str]:
    import psycopg

    answers = []
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute("select set_config('TimeZone', %s, false)", [zone])
        for case in cases:
            answers.append(_postgres_answer(connection, case))
    return answers


def _postgres_answer(connection: object, case: Case) -> str:
    import psycopg
    from psycopg import pq

    assert isinstance(connection, psycopg.Connection)
    result = connection.pgconn.exec_(case.sql.encode())
    if result.status != pq.ExecStatus.TUPLES_OK:
        state = (result.error_field(pq.DiagnosticField.SQLSTATE) or b"").decode()
        return f"error {state}: {(result.error_field(pq.DiagnosticField.MESSAGE_PRIMARY) or b'').decode()}"
    name = connection.execute("select format_type(%s, null)", [result.ftype(0)]).fetchone()
    value = result.get_value(0, 0)
    assert name is not None
    return f"{name[0]}: {'NULL' if value is None else value.decode()}"


@pytest.mark.parametrize("table", sorted(path.name for path in TABLES.glob("*.txt")))
def test_expressions_give_the_recorded_results(table: str) -> None:
    text = (TABLES / table).read_text()
    zone = _zone_of(text)
    lines = text.splitlines()
    where = [n for n, line in enumerate(lines) if line.strip() and not line.startswith("#")]
    cases = [parse_case(lines[n].partition(" -> ")[0]) for n in where]
    wrong = []
    for n, case in zip(where, cases, strict=True):
        expected = lines[n].partition(" -> ")[2]
        got = evaluate(case, zone).replace("\n", "\\n")
        if got != expected:
            wrong.append(f"{table}:{n + 1}: {lines[n].partition(' -> ')[0]}\n  want {expected}\n  got  {got}")
    assert not wrong, "\n".join([f"{len(wrong)} of {len(cases)} differ", *wrong])


@pytest.mark.parametrize("table", sorted(path.name for path in TABLES.glob("*.txt")))
def test_recorded_results_match_a_live_postgres(table: str, postgres_url: str, postgres_mode: Mode) -> None:
    path = TABLES / table
    text = path.read_text()
    lines = text.splitlines()
    expressions = {
        number: line.partition(" -> ")[0]
        for number, line in enumerate(lines)
        if line.strip() and not line.startswith("#")
    }
    cases = [parse_case(expression) for expression in expressions.values()]
    for number, answer in zip(
        expressions, _postgres_answers(postgres_url, cases, _zone_of(text)), strict=True
    ):
        lines[number] = expressions[number] + " -> " + answer.replace("\n", "\\n")
    if postgres_mode is Mode.RECORD:
        path.write_text("\n".join(lines) + "\n")
    assert path.read_text().splitlines() == lines, "`make records` rewrites the table"
