"""Records and loads PostgreSQL's results for the SQL test scripts ("sections") in `tests/sql/postgres`.

A statement is run in one or more modes of the wire protocol. Its recorded result is a list with one dictionary per
mode, whose keys are the fields of `wire.Outcome` and `wire.Answer`. To keep the files short, the first dictionary omits
the fields that equal `_DEFAULTS`, and each later one omits the fields that equal those of the first.
"""

from __future__ import annotations

import re
from contextlib import closing
from typing import Any

import msgspec
from msgspec.structs import replace

from tests.support.postgres.records import Records
from tests.support.postgres.reference import empty_database
from tests.support.sql import wire

Fields = dict[str, Any]
_DEFAULTS: Fields = {
    "kind": "TUPLES_OK",
    "tag": "",
    "columns": (),
    "rows": (),
    "error": ("", ""),
    "earlier_answers": [],
    "notices": (),
    "status": "IDLE",
    "message": "",
    "notifications": (),
}


def run_in_empty_database(
    url: str, statements: list[wire.Statement], modes: tuple[str, ...] = wire.MODES
) -> dict[tuple[int, str], wire.Outcome]:
    """Run the statements in a new database on txndb or PostgreSQL, so that earlier tests cannot affect them."""
    with empty_database(url, "sectiondb") as database, closing(wire.Client(database)) as client:
        return wire.run_section(client, statements, modes)


def recorded_section(
    records: Records, name: str, statements: list[wire.Statement]
) -> dict[tuple[int, str], wire.Outcome]:
    """Return PostgreSQL's recorded outcome of each statement, keyed by line number and protocol mode."""

    def ask(url: str) -> list[list[Fields]]:
        outcomes = run_in_empty_database(url, statements)
        return [
            _pack([_repeatable(statement, outcomes[statement.line, mode]) for mode in statement.modes])
            for statement in statements
        ]

    questions = [_question(statement) for statement in statements]
    answers = records.answers(f"statements/{name}", questions, ask)
    return {
        (statement.line, mode): outcome
        for statement, answer in zip(statements, answers, strict=True)
        for mode, outcome in zip(statement.modes, _unpack(answer), strict=True)
    }


def _question(statement: wire.Statement) -> object:
    sql = f"! refused {statement.sql}" if statement.known == "refused" else statement.sql
    if statement.params or statement.data:
        return sql, statement.params, statement.data
    return sql


def _repeatable(statement: wire.Statement, outcome: wire.Outcome) -> wire.Outcome:
    """Return the outcome without the parts that vary between runs and are never compared.

    These are the numeric suffixes of generated names in the error message, and the rows of a statement that txndb
    does not support.
    """
    answers = outcome.answers
    if statement.known == "refused":
        answers = tuple(replace(answer, rows=()) for answer in answers)
    message = re.sub(r"(?<=_)\d{5,}|(?<=pg_temp_)\d+", "N", outcome.message)
    return replace(outcome, answers=answers, message=message)


def _pack(outcomes: list[wire.Outcome]) -> list[Fields]:
    packed: list[Fields] = []
    for outcome in outcomes:
        fields = msgspec.to_builtins(outcome)
        *earlier, last = fields.pop("answers")
        fields = {"earlier_answers": earlier, **last, **fields}
        baseline = _DEFAULTS | packed[0] if packed else _DEFAULTS
        packed.append({name: value for name, value in fields.items() if value != baseline[name]})
    assert _unpack(packed) == outcomes
    return packed


def _unpack(packed: list[Fields]) -> list[wire.Outcome]:
    outcomes = []
    for differences in packed:
        fields = _DEFAULTS | packed[0] | differences
        answers = [*fields["earlier_answers"], fields]
        outcomes.append(msgspec.convert(fields | {"answers": answers}, wire.Outcome))
    return outcomes
