"""Changes a derivation by one step. No step knows any particular production, and most results are not valid SQL."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterator
from functools import cache
from random import Random
from typing import Final

from tests.fuzz.differential.grammar.derivations import Derivation, Path
from tests.fuzz.differential.grammar.examples import choices, examples, is_varied
from tests.fuzz.differential.grammar.operands import TYPES, Kind, Type, derive_operand
from tests.fuzz.differential.grammar.productions import SQL, Production, is_part_of_rule

DEPTH_MAX: Final = 4
"""Below this many levels of new productions, the rest of a derivation is copied from the examples."""
TYPE_WEIGHTS: Final = tuple({"a": 8, "s": 4, "b": 2, "f": 2}.get(type_.column, 1) for type_ in TYPES)


@cache
def fragments() -> dict[str | tuple[Production, int], list[Derivation]]:
    """Return the different subtrees of the examples, by their symbol and also by their parent's production and part."""
    by_text: dict[str | tuple[Production, int], dict[str, Derivation]] = {}
    for statement in filter(is_varied, (statement for example in examples() for statement in example)):
        for _, node in statement.walk():
            for index, child in enumerate(node.children):
                text = str(child)
                for key in (child.symbol, (node.production, index)):
                    by_text.setdefault(key, {}).setdefault(text, child)
    return {key: list(fragments.values()) for key, fragments in by_text.items()}


@cache
def _frequencies() -> Counter[str]:
    """Return how many examples have each symbol and each place."""
    frequencies: Counter[str] = Counter()
    for statement in (statement for example in examples() for statement in example):
        frequencies.update({node.symbol for _, node in statement.walk()})
        frequencies.update({place for place, _, _ in statement.places()})
    return frequencies


def _rarity(symbol_or_place: str) -> float:
    """Return a weight that directs the changes to what sets an example apart from the others."""
    return 1 / math.sqrt(1 + _frequencies()[symbol_or_place])


def replace_equal(statement: Derivation, old: Derivation, operand: str) -> Derivation:
    """Replace every occurrence of an expression, as one must for a key of GROUP BY or DISTINCT ON."""
    text = str(old)
    for _, path, expression in reversed(list(statement.places())):
        if str(expression) == text:
            statement = statement.with_node(path, derive_operand(operand, expression.symbol))
    return statement


class Variations:
    """Draws changes of statements."""

    def __init__(self, rng: Random) -> None:
        self.rng = rng

    def attempts(self, statement: Derivation, count: int) -> Iterator[Derivation]:
        """Yield attempts at one kind of change. Otherwise, the kinds that are most often valid would prevail."""
        steps = (self._derive_again, self._graft, self._fill, self._retype, self._repeat)
        has_expression = statement.has("expr")
        (step,) = self.rng.choices(steps, (8, 3, 4 * has_expression, 3 * has_expression, has_expression))
        for _ in range(count):
            if (changed := step(statement)) != statement:
                yield changed

    def operand(self, kind: Kind) -> str:
        type_ = self._type() if self.rng.random() < 0.5 else self.rng.choice(TYPES)
        return self.rng.choice(type_.operands(kind))

    def with_operand(self, statement: Derivation, path: Path, old: Derivation, operand: str) -> Derivation:
        if self.rng.random() < 0.5:
            return replace_equal(statement, old, operand)
        return statement.with_node(path, derive_operand(operand, old.symbol))

    def derivation(self, production: Production, old: Derivation, depth: int = 0) -> Derivation:
        """Derive a production. Its parts are mostly those of the node `old` that it replaces, if that has them."""
        unused = list(old.children)
        parts = []
        for index, symbol in enumerate(production.parts):
            same = [node for node in (old, *unused) if node.symbol == symbol]
            if same and self.rng.random() < 0.85:
                parts.append(same[0])
                unused = [node for node in unused if node is not same[0]]
            else:
                parts.append(self._part(production, index, old, depth))
        return Derivation(production.symbol, production, tuple(parts))

    def _part(self, production: Production, index: int, old: Derivation, depth: int) -> Derivation:
        symbol = production.parts[index]
        if symbol in SQL.spellings:
            return Derivation(symbol, text=SQL.spellings[symbol])
        own = [node for _, node in old.find(symbol) if node is not old]
        if own and self.rng.random() < 0.5:
            return self.rng.choice(own)
        options = choices().get(symbol, [])
        if is_part_of_rule(symbol) and not options[-1].parts and self.rng.random() < 0.6:
            return Derivation(symbol, options[-1])
        if options and depth < DEPTH_MAX and (is_part_of_rule(symbol) or self.rng.random() < 0.3):
            return self.derivation(self.rng.choice(options), Derivation(""), depth + 1)
        if copies := fragments().get((production, index)) or fragments().get(symbol):
            return self.rng.choice(copies)
        raise LookupError(f"no example has the symbol {symbol}")

    def _node(self, statement: Derivation) -> tuple[Path, Derivation]:
        """Choose a symbol and then one of its nodes, so that the many nodes of expressions do not prevail."""
        nodes: dict[str, list[tuple[Path, Derivation]]] = {}
        for path, node in statement.walk():
            if path and (len(choices().get(node.symbol, ())) > 1 or node.symbol in ("CMP", "OP", "INTEGER")):
                nodes.setdefault(node.symbol, []).append((path, node))
        (symbol,) = self.rng.choices(list(nodes), list(map(_rarity, nodes)))
        return self.rng.choice(nodes[symbol])

    def _derive_again(self, statement: Derivation) -> Derivation:
        """Give a node another production. This also adds and removes optional parts and the items of lists."""
        path, node = self._node(statement)
        if node.production is None:
            return statement.with_node(path, self.rng.choice(fragments()[node.symbol]))
        return statement.with_node(path, self.derivation(self.rng.choice(choices()[node.symbol]), node))

    def _graft(self, statement: Derivation) -> Derivation:
        """Replace a node by one of any example."""
        path, node = self._node(statement)
        return statement.with_node(path, self.rng.choice(fragments()[node.symbol]))

    def _fill(self, statement: Derivation) -> Derivation:
        """Replace an expression by an operand of any kind."""
        places = list(statement.places())
        ((_, path, old),) = self.rng.choices(places, [_rarity(place) for place, _, _ in places])
        operand = self.operand(self.rng.choice(list(Kind)))
        return self.with_operand(statement, path, old, operand)

    def _repeat(self, statement: Derivation) -> Derivation:
        """Copy an expression to another place, which also correlates subqueries."""
        expressions = list(statement.find("expr"))
        return statement.with_node(self.rng.choice(expressions)[0], self.rng.choice(expressions)[1])

    def _retype(self, statement: Derivation) -> Derivation:
        """Give all the innermost operands of an expression another type, or make rows of them."""
        expressions = list(statement.find("expr"))
        weights = [len(list(expression.find("operand"))) ** 2 for _, expression in expressions]
        ((path, expression),) = self.rng.choices(expressions, weights)
        types = [self._type() for _ in range(self.rng.randint(1, 2))]
        for inner, operand in reversed(list(expression.find("operand"))):
            if not any(child.has("operand") for child in operand.children):
                fields = ", ".join(self._operand(type_) for type_ in types)
                text = fields if len(types) == 1 else f"({fields})"
                expression = expression.with_node(inner, derive_operand(text, "operand"))
        return statement.with_node(path, expression)

    def _type(self) -> Type:
        return self.rng.choices(TYPES, TYPE_WEIGHTS)[0]

    def _operand(self, type_: Type) -> str:
        if self.rng.random() < 0.5:
            return type_.column
        (kind,) = self.rng.choices((Kind.CONSTANT, Kind.NULL, Kind.PARAMETER, Kind.SUBQUERY), (8, 1, 1, 1))
        return self.rng.choice(type_.operands(kind))
