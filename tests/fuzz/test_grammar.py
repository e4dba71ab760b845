"""The differential tester draws the whole grammar of queries, DML, constraints and indexes.

See `differential/grammar/`.
"""

from __future__ import annotations

from collections import Counter
from contextlib import closing
from unittest import mock

import pytest

from tests.fuzz.differential.grammar.coverage import Coverage, places_and_kinds
from tests.fuzz.differential.grammar.derivations import derive
from tests.fuzz.differential.grammar.examples import (
    NOT_DRAWN,
    compile_patterns,
    drawn_productions,
    examples,
    is_varied,
)
from tests.fuzz.differential.grammar.operands import Kind
from tests.fuzz.differential.grammar.productions import SQL, Grammar
from tests.fuzz.differential.grammar.trial import GrammarTrial
from tests.fuzz.differential.grammar.unread_fields import NEED_NOT_BE_READ, find_unread_fields
from tests.fuzz.differential.servers import EXCLUDED, FAILED, SAME, servers_by_seed
from tests.support.fuzz.budget import seeds
from tests.support.sql.harness import run_async
from txndb.sql.ddl.relations import sequences
from txndb.sql.parse.tables import GRAMMAR


def coverage_of_examples() -> Coverage:
    coverage = Coverage()
    for example in examples():
        coverage.add(filter(is_varied, example))
    return coverage


@pytest.mark.quick
def test_every_production_has_an_example_or_a_reason() -> None:
    missing = coverage_of_examples().missing_productions()
    assert not missing, "Use these in differential/grammar/examples, or list them in not_drawn.toml."


@pytest.mark.slow
def test_new_production_has_neither_an_example_nor_a_reason() -> None:
    old = 'fetch_end: "ONLY" -> false_'
    grammar = Grammar(GRAMMAR.read_text(encoding="utf-8").replace(old, f'{old}\n    | "PERCENT" ["ONLY"]'))
    names = [production.name for production in drawn_productions(grammar) if production.is_counted]
    assert coverage_of_examples().missing_productions(names) == [
        'fetch_end: "PERCENT" ["ONLY"]',
        'fetch_end: "PERCENT" ["ONLY"] @ ["ONLY"]',
    ]


def test_every_reason_names_a_production() -> None:
    names = [production.name for productions in SQL.productions.values() for production in productions]
    assert not [pattern for pattern in NOT_DRAWN if not any(map(compile_patterns(pattern).fullmatch, names))]


def test_report_names_the_productions_and_operands_that_were_never_compared() -> None:
    place = 'where: "WHERE" expr, part 2'
    coverage = Coverage()
    coverage.add([derive("SELECT a FROM t WHERE NULL")])
    coverage.add_refusal(place, Kind.SUBQUERY, "no subquery")
    report = list(coverage.report())
    assert (place, Kind.NULL) in places_and_kinds()
    assert f"never compared: NULL in {place}" not in report
    assert f"never compared: a parameter in {place}" in report
    assert f"PostgreSQL refuses a subquery in {place}: no subquery" in report
    assert 'never compared: having: "HAVING" expr' in report
    assert 'never compared: where: "WHERE" expr' not in report


@pytest.mark.slow
def test_every_field_that_a_statement_sets_is_read() -> None:
    unread = run_async(find_unread_fields(examples()))
    assert not [str(one) for one in unread if not one.excuse]
    assert {one.excuse for one in unread} == set(NEED_NOT_BE_READ), (
        "Remove the exceptions that are not needed."
    )


@pytest.mark.slow
def test_field_that_only_other_statements_read_is_reported() -> None:
    """The fault is simulated: CREATE TABLE ignores RESTART, which ALTER SEQUENCE still reads."""
    example = (derive("CREATE TABLE made (id int GENERATED ALWAYS AS IDENTITY (RESTART WITH 4))"),)
    with mock.patch("txndb.sql.ddl.relations.create.restart_new", mock.AsyncMock(sequences.restart_new)):
        unread = run_async(find_unread_fields([example]))
    assert {str(one.field) for one in unread if not one.excuse} == {"SequenceOptions.restart"}


@pytest.mark.fuzz
@pytest.mark.process
def test_statements_drawn_from_the_grammar_match_postgresql(postgres_url: str) -> None:
    counts: Counter[str] = Counter()
    with closing(servers_by_seed(postgres_url, seeds(1))) as trials:
        for seed, servers in trials:
            if difference := GrammarTrial(servers, seed, counts, Coverage()).run():
                pytest.fail(f"seed {seed}: {difference.shrunk(servers)}", pytrace=False)
    assert counts[FAILED] + counts[EXCLUDED] < counts[SAME] / 4, counts
