"""Turns derivations into the statements that are sent.

A statement with a variable runs in a PL/pgSQL function, and a query with an outer column runs inside another query.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Final

from tests.fuzz.differential.grammar.derivations import Derivation, spaced
from tests.fuzz.differential.grammar.examples import Example
from tests.fuzz.differential.grammar.operands import OUTER_TABLE, PARAMETERS, TYPES, VARIABLE_PREFIX
from tests.fuzz.differential.grammar.productions import is_part_of_rule
from tests.fuzz.differential.tree import CLAUSE, Constant, Node, Statement, sql

CHANGES: Final = ("insert", "update", "delete", "merge")
_ORDERING: Final = ("tail", "order_by", "sort_key")


@dataclass(frozen=True, slots=True)
class _Phrase(Node):
    def write(self, params: list[str | None] | None) -> str:
        return spaced([part.write(params) for part in self.parts])


@dataclass(frozen=True, slots=True)
class _Parameter(Constant):
    """A parameter that has the same number wherever it occurs, so that expressions with it can be equal."""

    def write(self, params: list[str | None] | None) -> str:
        if params is None:
            return Constant.write(self, None)
        if self.value not in params:
            params.append(self.value)
        return f"${params.index(self.value) + 1}"


def _node(derivation: Derivation, for_shrinking: bool) -> Node:
    """Convert a derivation. The shrinker needs all its parts, and may remove any optional one that orders no rows."""
    if derivation.symbol == "PARAM":
        return _Parameter("", "", value=PARAMETERS[int(derivation.text[1:]) - 1])
    if not derivation.children or not (for_shrinking or derivation.has("PARAM")):
        return sql(str(derivation))
    is_optional = is_part_of_rule(derivation.symbol) and " @ [" in derivation.symbol
    if len(derivation.children) == 1 and not is_optional:
        return _node(derivation.children[0], for_shrinking)
    kind = CLAUSE if is_optional and not derivation.has(*_ORDERING) else ""
    return _Phrase(kind, "", tuple(_node(child, for_shrinking) for child in derivation.children))


def is_query(statement: Derivation) -> bool:
    """Whether a statement is a query that changes nothing."""
    return statement.children[0].symbol == "query_statement" and not statement.has(*CHANGES, "into")


def is_definition(statement: Derivation) -> bool:
    return statement.children[0].symbol not in ("query_statement", *CHANGES) or statement.has("into")


def _is_ordered(statement: Derivation) -> bool:
    """Whether a query has an ORDER BY outside all parentheses. WITH TIES leaves the order of the ties open."""
    query = statement.children[0].children[0]
    tails = [tail for child in query.children if child.symbol == "run{tail}" for _, tail in child.items()]
    has_ties = any(str(tail).endswith("WITH TIES") for tail in tails)
    return any(tail.children[0].symbol == "ORDER" for tail in tails) and not has_ties


def _in_function(statement: Derivation, node: Node) -> Node:
    """Return the definition of a function that runs a statement, and returns its rows as text."""
    text = str(statement)
    variables = "".join(
        f"{name} {type_.name} := {type_.constant(value)}; "
        for type_ in TYPES
        for name, value in type_.variables.items()
        if name in text
    )
    has_rows = not is_definition(statement) and (
        statement.children[0].symbol == "query_statement" or statement.children[0].children[-1].children
    )
    body = "FOR fetched IN {} LOOP RETURN NEXT fetched::text; END LOOP" if has_rows else "{}"
    return sql(
        "CREATE OR REPLACE FUNCTION run() RETURNS SETOF text LANGUAGE plpgsql AS "
        f"$body$ DECLARE fetched record; {{}}BEGIN {body}; END $body$",
        sql(variables),
        node,
    )


class Nesting(Enum):
    """How a query gets its outer columns."""

    LATERAL = f"SELECT {OUTER_TABLE}.id, nested.* FROM {OUTER_TABLE}, LATERAL ({{}}) nested"
    SUBQUERY = f"SELECT id, ARRAY(SELECT nested::text FROM ({{}}) nested ORDER BY 1) FROM {OUTER_TABLE}"


class Storage(Enum):
    """Whether a query is sent as it is, or is first stored as a view."""

    NONE = auto()
    VIEW = auto()


@dataclass(frozen=True, slots=True)
class Case:
    """Statements that run in one transaction, which is then rolled back."""

    derivations: Example
    nesting: Nesting = Nesting.LATERAL
    storage: Storage = Storage.NONE

    def with_statement(self, index: int, statement: Derivation) -> Case:
        return replace(
            self, derivations=(*self.derivations[:index], statement, *self.derivations[index + 1 :])
        )

    def statements(self, *, for_shrinking: bool = False) -> list[Statement]:
        return [
            statement
            for derivation in self.derivations
            for statement in self._statements(derivation, _node(derivation, for_shrinking))
        ]

    def _statements(self, derivation: Derivation, node: Node) -> list[Statement]:
        text = str(derivation)
        is_nested = f"{OUTER_TABLE}." in text and derivation.children[0].symbol == "query_statement"
        if is_nested:
            node = sql(self.nesting.value, node)
        statement = Statement(
            node,
            bind=True,
            reads_only=is_query(derivation),
            ordered=is_query(derivation) and not is_nested and _is_ordered(derivation),
            named=True,
            defines=is_definition(derivation),
        )
        if VARIABLE_PREFIX in text:
            function = Statement(_in_function(derivation, node), bind=True, defines=True)
            return [function, replace(statement, node=sql("SELECT * FROM run()"))]
        if self.storage == Storage.VIEW and is_query(derivation):
            view = Statement(sql("CREATE VIEW stored AS {}", node), bind=True, defines=True)
            return [view, replace(statement, node=sql("SELECT * FROM stored"))]
        return [statement]
