"""Generates random SQL expressions and conditions.

Only expressions from `Expressions.partial` can raise an error when evaluated (see `calls.py`).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from random import Random
from typing import Final, TypeVar

from tests.fuzz.differential.calls import PARTIAL, TOTAL, WORDS, Call
from tests.fuzz.differential.schema import Table
from tests.fuzz.differential.tree import NOTHING, Constant, Node, listed, sql
from tests.fuzz.differential.values import FAMILIES, comparable_with

T = TypeVar("T")
COMPARISONS: Final = ("=", "=", "=", "<", "<=", ">", ">=", "<>")
DEPTH_MAX: Final = 3


@dataclass(frozen=True, slots=True)
class Scope:
    """The columns that an expression may reference, and whether it may contain a subquery."""

    columns: tuple[Node, ...] = ()
    subqueries: bool = True

    def __add__(self, other: Scope) -> Scope:
        return Scope(self.columns + other.columns, self.subqueries and other.subqueries)

    def of(self, family: str) -> list[Node]:
        return [column for column in self.columns if column.kind == family]

    def plain(self) -> Scope:
        """Return a copy of this scope that does not allow subqueries."""
        return Scope(self.columns, subqueries=False)


def scope_of(table: Table, alias: str = "") -> Scope:
    """Return a `Scope` with the table's columns. If `alias` is not empty, they are written as `alias.column`."""
    return Scope(tuple(Node(c.family, f"{alias}.{c.name}" if alias else c.name) for c in table.columns))


def canonical(family: str, value: Node) -> Node:
    """Wrap an expression in SQL that makes equal values, such as 1.0 and 1.00, print identically.

    The wrapper is preserved when a failing statement is minimized.
    """
    return Node(family, FAMILIES[family].canonical, (Node("", value.text, value.parts),))


class Expressions:
    """Generates random SQL expressions over the given tables.

    The random generator `shapes` chooses the structure of an expression, and `constants` chooses its literal values.
    With the same seed for `shapes`, a statement can thus be generated again with other constants, to exercise its
    cached plan.
    """

    def __init__(self, tables: Sequence[Table], shapes: Random, constants: Random) -> None:
        self.tables = tables
        self.shapes = shapes
        self.constants = constants
        self._aliases = 0

    def pick(self, choices: Sequence[T]) -> T:
        return self.shapes.choice(choices)

    def some(self, choices: Sequence[T], most: int) -> list[T]:
        return self.shapes.sample(choices, self.shapes.randint(1, min(most, len(choices))))

    def chance(self, share: float) -> bool:
        return self.shapes.random() < share

    def optional(self, share: float, write: Callable[[], Node]) -> Node:
        return write() if self.chance(share) else NOTHING

    def alias(self) -> str:
        self._aliases += 1
        return f"a{self._aliases}"

    def table(self) -> tuple[str, Scope]:
        """Pick a random table. Return a FROM item that gives it a new alias, and the table's columns."""
        table, alias = self.pick(self.tables), self.alias()
        only = "ONLY " if self.chance(0.03) else ""
        return f"{only}{table.name} {alias}", scope_of(table, alias)

    # --- values

    def constant(self, family: str, *, typed: bool = True, nulls: float = 0.06) -> Constant:
        values = FAMILIES[family].values
        value = self.constants.choice(values[:4] if self.constants.random() < 0.6 else values)
        type_ = FAMILIES[family].types[0] if typed else ""
        if type_ == "int" and abs(int(value)) >= 2**31 - 1:
            type_ = "bigint"
        value = None if self.constants.random() < nulls else value
        return Constant(family if typed else "", type_, value=value, literal=self.chance(0.3))

    def word(self, kind: str) -> Constant:
        value = self.constants.choice(WORDS[kind])
        return Constant("", "int" if kind == "small" else "", value=value, literal=self.chance(0.7))

    def family(self, scope: Scope, *, ordered: bool = True) -> str:
        """Pick a type family (a group of interchangeable SQL types), usually from the columns in `scope`."""
        while True:
            of_column = scope.columns and self.chance(0.85)
            family = (
                self.pick(scope.columns).kind if of_column else self.pick(("int", "text", "text", *FAMILIES))
            )
            if FAMILIES[family].ordered or not ordered:
                return family

    def comparable(self, family: str) -> str:
        """Return the given type family, or occasionally another whose values SQL can compare with its values."""
        return self.pick(comparable_with(family)) if self.chance(0.3) else family

    def expression(self, family: str, scope: Scope, depth: int = 1) -> Node:
        columns = scope.of(family)
        if columns and (depth >= DEPTH_MAX or self.chance(0.6)):
            return self.pick(columns)
        if depth >= DEPTH_MAX or self.chance(0.25):
            return self.constant(family)
        if TOTAL[family] and self.chance(0.65):
            return self._call(self._useful(TOTAL[family], scope), scope, depth + 1)
        if scope.subqueries and self.chance(0.2):
            return self._scalar_subquery(family, scope, depth + 1)
        if family == "bool":
            return self.condition(scope, depth + 1)
        return self._choice(family, scope, depth + 1)

    def _useful(self, calls: Sequence[Call], scope: Scope) -> Call:
        """Pick a function or operator template, preferring those that accept the type of a column in scope."""
        families = {column.kind for column in scope.columns}
        useful = [call for call in calls if families.intersection(call.arguments)]
        return self.pick(useful if useful and self.chance(0.85) else calls)

    def _call(self, call: Call, scope: Scope, depth: int) -> Node:
        parts = (self.word(a) if a in WORDS else self.expression(a, scope, depth) for a in call.arguments)
        return Node(call.family, call.text, tuple(parts))

    def call_on(self, column: Node, scope: Scope, calls: dict[str, list[Call]] = TOTAL) -> Node:
        """Return a random function or operator call with `column` as one of its arguments."""
        call = self.pick([call for some in calls.values() for call in some if column.kind in call.arguments])
        parts = list(self._call(call, scope, DEPTH_MAX).parts)
        parts[self.pick([i for i, family in enumerate(call.arguments) if family == column.kind])] = column
        return Node(call.family, call.text, tuple(parts))

    def partial(self, family: str, scope: Scope) -> Node:
        """Return a function or operator call that may raise an error, depending on its arguments."""
        return self._call(self._useful(PARTIAL[family], scope), scope, DEPTH_MAX - 1)

    def _choice(self, family: str, scope: Scope, depth: int) -> Node:
        one, two = (self.expression(family, scope, depth) for _ in range(2))
        if self.chance(0.2):
            return Node(family, "CASE WHEN {} THEN {} ELSE {} END", (self.condition(scope, depth), one, two))
        if self.chance(0.1):
            return Node(family, "CASE {} WHEN {} THEN {} END", (*self._operands(scope, depth, 2), one))
        names = ("COALESCE", "NULLIF", "GREATEST", "LEAST") if FAMILIES[family].ordered else ("COALESCE",)
        return Node(family, self.pick(names) + "({}, {})", (one, two))

    def _correlated(self, scope: Scope, depth: int) -> tuple[Node, Scope]:
        """Return the FROM and WHERE clauses of a possibly correlated subquery, and the columns of its table."""
        table, inner = self.table()
        pairs = self.pairs(scope, inner, "=")
        if pairs and self.chance(0.35):
            where = self.pick(pairs)
        else:
            where = self.condition(inner + scope if self.chance(0.5) else inner, depth)
        return sql(f"FROM {table} WHERE {{}}", where), inner

    def _scalar_subquery(self, family: str, scope: Scope, depth: int) -> Node:
        rest, inner = self._correlated(scope, depth)
        if family == "int" and self.chance(0.4):
            return Node(family, "(SELECT count(*) {})", (rest,))
        if not inner.of(family) or self.chance(0.2):
            return Node(
                family, "(SELECT {} {} LIMIT 1)", (self.expression(family, scope.plain(), depth), rest)
            )
        column = self.pick(inner.of(family))
        if FAMILIES[family].min_max and self.chance(0.6):
            return canonical(family, sql(f"(SELECT {self.pick(('min', 'max'))}({column}) {{}})", rest))
        return Node(
            family, f"(SELECT {column} {{}} ORDER BY {column}::text || '', concat({column}) LIMIT 1)", (rest,)
        )

    # --- conditions

    def pairs(self, left: Scope, right: Scope, operator: str) -> list[Node]:
        """Return the condition `x <operator> y` for every column x in `left` and y in `right` with comparable types."""
        return [
            Node("bool", f"({{}} {operator} {{}})", (one, two))
            for one in left.columns
            for two in right.columns
            if two.kind in comparable_with(one.kind) and FAMILIES[one.kind].ordered
        ]

    def condition(self, scope: Scope, depth: int = 0) -> Node:
        if depth < DEPTH_MAX and self.chance(0.25):
            return self._combined(scope, depth + 1)
        kinds = [self._comparison, self._restriction, self._restriction, self._predicate, self._predicate]
        kinds += (self._in_list, self._between, self._distinct, self._null, self._rows, self._quantified)
        if scope.subqueries and depth < DEPTH_MAX:
            kinds += (self._exists, self._in_subquery)
        return self.pick(kinds)(scope, depth + 1)

    def _combined(self, scope: Scope, depth: int) -> Node:
        if self.chance(0.3):
            text = self.pick(("(NOT {})", "(NOT {})", "({} IS NOT TRUE)", "({} IS FALSE)", "({} IS UNKNOWN)"))
            return Node("bool", text, (self.condition(scope, depth),))
        parts = [self.condition(scope, depth) for _ in range(self.pick((2, 2, 3)))]
        return Node("bool", "({})", (listed(parts, self.pick((" AND ", " OR "))),))

    def _not(self) -> str:
        return self.pick(("", "NOT "))

    def _operands(self, scope: Scope, depth: int, count: int) -> tuple[Node, ...]:
        family = self.family(scope)
        others = (self.expression(self.comparable(family), scope, depth) for _ in range(count - 1))
        return (self.expression(family, scope, depth), *others)

    def _comparison(self, scope: Scope, depth: int) -> Node:
        return Node("bool", f"({{}} {self.pick(COMPARISONS)} {{}})", self._operands(scope, depth, 2))

    def _restriction(self, scope: Scope, depth: int) -> Node:
        """Compare a column, or a call on a column, with a constant, to exercise indexes and partition pruning."""
        if not scope.columns:
            return self._comparison(scope, depth)
        value = self.pick(scope.columns)
        if self.chance(0.25):
            value = self.call_on(value, scope)
        while not FAMILIES[value.kind].ordered:
            value = self.call_on(value, scope)
        return self.restrict(value, self.pick(COMPARISONS))

    def restrict(self, value: Node, operator: str) -> Node:
        """Return a condition that compares a value with a constant or with an IN list of constants."""
        other = self.comparable(value.kind)
        typed = other != value.kind or other in ("int", "inet", "pair") or self.chance(0.5)
        constants = [self.constant(other, typed=typed) for _ in range(3 if operator == "IN" else 1)]
        return Node("bool", f"({{}} {operator} ({{}}))", (value, listed(constants)))

    def _predicate(self, scope: Scope, depth: int) -> Node:
        return self._call(self._useful(TOTAL["bool"], scope), scope, depth + 1)

    def _in_list(self, scope: Scope, depth: int) -> Node:
        family = self.family(scope)
        items = [self.constant(self.comparable(family)) for _ in range(self.pick((1, 2, 3, 4)))]
        if self.chance(0.15):
            items.append(self.expression(family, scope, depth))
        return Node(
            "bool", f"({{}} {self._not()}IN ({{}}))", (self.expression(family, scope, depth), listed(items))
        )

    def _between(self, scope: Scope, depth: int) -> Node:
        text = f"({{}} {self._not()}BETWEEN {self.pick(('', 'SYMMETRIC '))}{{}} AND {{}})"
        return Node("bool", text, self._operands(scope, depth, 3))

    def _distinct(self, scope: Scope, depth: int) -> Node:
        return Node("bool", f"({{}} IS {self._not()}DISTINCT FROM {{}})", self._operands(scope, depth, 2))

    def _null(self, scope: Scope, depth: int) -> Node:
        value = self.expression(self.family(scope, ordered=False), scope, depth)
        return Node("bool", f"({{}} IS {self._not()}NULL)", (value,))

    def _rows(self, scope: Scope, depth: int) -> Node:
        """Return a comparison of row constructors, such as `(a, b) < (c, d)` or `(a, b) IN ((1, 2))`."""
        families = [self.family(scope) for _ in range(self.pick((2, 2, 3)))]
        left = listed([self.expression(family, scope, depth + 1) for family in families])
        if self.chance(0.3):
            rows = [listed(map(self.constant, families)) for _ in range(self.pick((1, 2, 3)))]
            return Node("bool", f"(({{}}) {self._not()}IN (({{}})))", (left, listed(rows, "), (")))
        right = listed([self.expression(self.comparable(family), scope, depth + 1) for family in families])
        return Node("bool", f"(({{}}) {self.pick((*COMPARISONS, 'IS DISTINCT FROM'))} ({{}}))", (left, right))

    def _quantifier(self) -> str:
        return f"{self.pick(COMPARISONS)} {self.pick(('ANY', 'ALL'))}"

    def _quantified(self, scope: Scope, depth: int) -> Node:
        family = self.family(scope)
        family = FAMILIES[family].element or family
        other = self.comparable(family)
        items = listed([self.expression(other, scope, depth + 1) for _ in range(self.pick((1, 2, 3)))])
        probe = self.expression(family, scope, depth)
        return Node("bool", f"({{}} {self._quantifier()} (ARRAY[{{}}]))", (probe, items))

    def _exists(self, scope: Scope, depth: int) -> Node:
        return Node("bool", f"({self._not()}EXISTS (SELECT 1 {{}}))", (self._correlated(scope, depth)[0],))

    def _in_subquery(self, scope: Scope, depth: int) -> Node:
        rest, inner = self._correlated(scope, depth)
        families = [self.family(inner) for _ in range(self.pick((1, 1, 1, 2)))]
        columns = listed([self.expression(family, inner, DEPTH_MAX) for family in families])
        probes = listed([self.expression(self.comparable(family), scope, depth) for family in families])
        operator = self.pick(("IN", "NOT IN", self._quantifier()))
        return Node("bool", f"(({{}}) {operator} (SELECT {{}} {{}}))", (probes, columns, rest))
