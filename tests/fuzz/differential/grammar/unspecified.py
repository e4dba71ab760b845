"""Recognizes results that SQL leaves open, such as that of LIMIT without a complete ORDER BY.

The tester cannot avoid such statements, because it draws whatever the grammar allows. After a difference, it therefore
asks PostgreSQL again, with changes that cannot affect a well-defined result: the rows are stored in another order, the
plan is another, or a query has one more sort key.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace
from random import Random
from typing import Final

from tests.fuzz.differential.grammar.cases import Case
from tests.fuzz.differential.grammar.derivations import Derivation, derive
from tests.fuzz.differential.grammar.tables import Tables
from tests.fuzz.differential.servers import RUNTIME_ERRORS, Reply, Session, Verdict
from tests.fuzz.differential.tree import Statement

ORDERS_OF_ROWS: Final = 40
SORT_COLUMNS_MAX: Final = 5
_CHOICE: Final = re.compile(r"DISTINCT|GROUP|UNION|INTERSECT|EXCEPT|USING|NATURAL|\b(min|max)\(")
_COMMA: Final = Derivation("", text=",")
_METHODS: Final = ("hashagg", "sort", "hashjoin", "mergejoin", "nestloop", "indexscan", "presorted_aggregate")


def other_replies(
    postgres: Session, tables: Tables, case: Case, script: Sequence[Statement]
) -> Iterator[Reply]:
    """Yield other replies that PostgreSQL may give to the end of a script, which begins with the case's statements."""
    rng = Random(0)
    own_count = len(case.statements())
    for sorted_case in _with_another_sort_key(case):
        changed = [*sorted_case.statements(), *script[own_count:]][: len(script)]
        yield from _reply(postgres, "SELECT", changed)
    for _ in range(ORDERS_OF_ROWS):
        settings = "".join(f"; SET LOCAL enable_{method} = off" for method in _METHODS if rng.random() < 0.4)
        yield from _reply(postgres, tables.reload(rng) + settings, script)


def compares_unneeded_records(case: Case, verdict: Verdict) -> bool:
    """Whether txndb cannot compare two records, whose mismatch PostgreSQL would notice only when it needs the field.

    Row constructors are compared as records if they are nested, or are the operands of CASE or of a function.
    """
    message = verdict.actual.message
    if verdict.expected.error or not message.startswith(("cannot compare", "could not identify")):
        return False
    holders = (
        node
        for statement in case.derivations
        for _, node in statement.find("primary", "case", "call")
        if node.symbol != "primary" or _is_row(node)
    )
    return any(_is_row(inner) for holder in holders for path, inner in holder.find("primary") if path)


def with_one_window(case: Case) -> Iterator[Case]:
    """Yield a case with NULL for all calls of window functions but one.

    PostgreSQL sorts for one window after the other, so the order of one can decide among the ties of the next.
    """
    for index, statement in enumerate(case.derivations):
        calls = [path for path, call in statement.find("function") if call.children[-1].has("over")]
        for kept in calls if len(calls) > 1 else ():
            changed = statement
            for path in reversed(calls):
                if path[: len(kept)] != kept and kept[: len(path)] != path:
                    changed = changed.with_node(path, Derivation("", text="NULL"))
            yield case.with_statement(index, changed)


def _is_row(primary: Derivation) -> bool:
    symbols = [child.symbol for child in primary.children]
    return symbols[0] == "ROW" or "COMMA" in symbols


def returns_equal_numbers(script: Sequence[Statement], verdict: Verdict) -> bool:
    """Whether the rows differ only in trailing zeros, where a statement chooses among equal values."""
    expected, actual = (
        Counter(re.sub(r"\.0+\b|(\.\d*[1-9])0+\b", r"\1", str(row)) for row in reply.rows)
        for reply in (verdict.expected, verdict.actual)
    )
    is_reordered = Counter(verdict.expected.rows) == Counter(verdict.actual.rows)
    return expected == actual and not is_reordered and any(_CHOICE.search(str(one)) for one in script)


def fails_on_its_own(postgres: Session, case: Case, error: str) -> bool:
    """Whether an expression of a case gives PostgreSQL a data error if it is evaluated for all rows of some table.

    SQL leaves open whether an expression is evaluated for a row that is not needed, except in CASE and COALESCE.
    """
    if not error.startswith(("21", "22")):
        return False
    for statement in case.derivations:
        guarded = [path for path, node in statement.find("case", "call") if _is_conditional(node)]
        for path, expression in statement.find("chain", "primary"):
            if not any(path[: len(guard)] == guard for guard in guarded):
                if error in _errors_of(postgres, case, expression):
                    return True
    return False


def _is_conditional(node: Derivation) -> bool:
    return str(node).startswith(("CASE", "coalesce"))


def _errors_of(postgres: Session, case: Case, expression: Derivation) -> Iterator[str]:
    for source in ("t", "u", "w", "q", "h", "t, u", "t x, u y", "u x, w y"):
        query = derive(f"SELECT {expression} FROM {source}")
        for reply in _reply(postgres, "SELECT", Case((query,), case.nesting).statements()):
            yield reply.error


def is_unstable(postgres: Session, tables: Tables, case: Case) -> bool:
    """Whether the rows of a case's last statement vary on PostgreSQL."""
    replies = other_replies(postgres, tables, case, case.statements())
    return len({frozenset(Counter(reply.rows).items()) for reply in replies if not reply.error}) > 1


def _reply(postgres: Session, preparation: str, script: Sequence[Statement]) -> Iterator[Reply]:
    """Yield the reply to the last statement of a script, unless a statement is invalid."""
    postgres.query(f"BEGIN; {preparation}")
    replies = [postgres.attempt(*statement.written()) for statement in script]
    postgres.query("ROLLBACK")
    is_valid = all(not reply.error or reply.error.startswith(RUNTIME_ERRORS) for reply in replies)
    if (is_valid or preparation != "SELECT") and not any(reply.error == "0A000" for reply in replies):
        yield replies[-1]


def _with_another_sort_key(case: Case) -> Iterator[Case]:
    for index, statement in enumerate(case.derivations):
        for path, query in statement.find("query_bare", "json_subquery"):
            for column in range(1, SORT_COLUMNS_MAX + 1):
                for direction in ("ASC", "DESC"):
                    if changed := _sorted_by(query, f"{column} {direction}"):
                        yield case.with_statement(index, statement.with_node(path, changed))


def _sorted_by(query: Derivation, key: str) -> Derivation | None:
    """Add a last key to a query's ORDER BY. Return None if that would change which rows are ties."""
    keys = (*_distinct_keys(query), Derivation("", text=key))
    clause = (Derivation("", text="ORDER BY"), *keys)
    *head, last = query.children
    if last.symbol != "run{tail}":
        return replace(query, children=(*query.children, *clause))
    if any(str(tail).endswith("WITH TIES") for _, tail in last.items()):
        return None
    path, first = last.items()[0]
    if first.children[0].symbol != "ORDER":
        return replace(query, children=(*head, *clause, last))
    longer = replace(first, children=(*first.children, _COMMA, *keys))
    return replace(query, children=(*head, last.with_node(path, longer)))


def _distinct_keys(query: Derivation) -> tuple[Derivation, ...]:
    """Return the keys of a query's own DISTINCT ON and a comma, because they must precede other sort keys."""
    for path, distinct in query.find("distinct"):
        is_nested = any(path[: len(inner)] == inner for inner, _ in query.find("query_parens"))
        if distinct.has("ON") and not is_nested:
            return distinct.children[3], _COMMA
    return ()
