"""Parses a statement into a tree of the productions that it uses, with txndb's own tokenizer and parse tables."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cache, cached_property, partial
from typing import Any

from tests.fuzz.differential.grammar.productions import (
    EXPRESSION_LIST,
    SQL,
    Production,
    is_part_of_rule,
)
from txndb.sql.parse import lalr
from txndb.sql.parse.actions.context import ParseContext
from txndb.sql.parse.keywords import KEYWORDS
from txndb.sql.parse.tokens import Token, tokenize

Path = tuple[int, ...]
"""The indexes of the children that lead from the root of a derivation to one of its nodes."""


@dataclass(frozen=True)
class Derivation:
    """A symbol with the production that replaces it, or a terminal with its text."""

    symbol: str
    production: Production | None = None
    children: tuple[Derivation, ...] = ()
    text: str = ""

    def walk(self) -> Iterator[tuple[Path, Derivation]]:
        """Yield each node with its path, parents first and from left to right."""
        stack: list[tuple[Path, Derivation]] = [((), self)]
        while stack:
            path, node = stack.pop()
            yield path, node
            stack.extend(((*path, at), node.children[at]) for at in reversed(range(len(node.children))))

    def find(self, *symbols: str) -> Iterator[tuple[Path, Derivation]]:
        return ((path, node) for path, node in self.walk() if node.symbol in symbols)

    def has(self, *symbols: str) -> bool:
        return not self._symbols.isdisjoint(symbols)

    @cached_property
    def _symbols(self) -> frozenset[str]:
        return frozenset([self.symbol]).union(*(child._symbols for child in self.children))

    def with_node(self, path: Path, node: Derivation) -> Derivation:
        """Return a copy that has `node` at `path`."""
        if not path:
            return node
        children = list(self.children)
        children[path[0]] = children[path[0]].with_node(path[1:], node)
        return replace(self, children=tuple(children))

    def items(self) -> list[tuple[Path, Derivation]]:
        """Return the items of a list."""
        last = ((len(self.children) - 1,), self.children[-1])
        if len(self.children) == 1:
            return [last]
        return [*(((0, *path), item) for path, item in self.children[0].items()), last]

    def places(self) -> Iterator[tuple[str, Path, Derivation]]:
        """Yield each expression, with the name of its place in the grammar and its path."""
        for path, node in self.walk():
            for index, place in node.production.places() if node.production else ():
                child = node.children[index]
                for rest, expression in child.items() if child.symbol == EXPRESSION_LIST else [((), child)]:
                    yield place, (*path, index, *rest), expression

    @cached_property
    def _written(self) -> str:
        return self.text or spaced([str(child) for child in self.children])

    def __str__(self) -> str:
        return self._written


def spaced(pieces: Sequence[str]) -> str:
    """Join pieces of SQL, with spaces where a person would write them."""
    text = ""
    for piece in filter(None, pieces):
        is_call = piece[0] == "(" and text[-1:].islower()
        is_tight = text.endswith(("(", "[", ".", "::")) or piece.startswith((",", ")", "[", "]", ".", "::"))
        text += piece if not text or is_call or is_tight else f" {piece}"
    return text


def _matches(
    parts: Sequence[str], children: Sequence[Derivation], at: int
) -> Iterator[tuple[tuple[Derivation, ...], int]]:
    """Yield each way to derive the children from index `at` on from `parts`, with the index at which it ends."""
    if not parts:
        yield (), at
        return
    for first, middle in _matches_of_symbol(parts[0], children, at):
        for rest, end in _matches(parts[1:], children, middle):
            yield (first, *rest), end


def _matches_of_symbol(
    symbol: str, children: Sequence[Derivation], at: int
) -> Iterator[tuple[Derivation, int]]:
    if is_part_of_rule(symbol):
        for production in SQL.productions[symbol]:
            for parts, end in _matches(production.parts, children, at):
                yield Derivation(symbol, production, parts), end
    elif at < len(children):
        if children[at].symbol == symbol:
            yield children[at], at + 1
        elif symbol in ("IDENT", "LABEL") and children[at].symbol in KEYWORDS:
            yield replace(children[at], symbol=symbol), at + 1


def _reduce(symbol: str, ctx: ParseContext, _pos: int, *values: Token | Derivation) -> Derivation:
    """Build the node for a reduction. Lark has multiplied the optional parts out, so they are matched again here."""
    children = [
        Derivation(value.kind, text=ctx.sql[value.start : value.end]) if isinstance(value, Token) else value
        for value in values
    ]
    candidates = [
        Derivation(symbol, production, parts)
        for production in SQL.productions.get(symbol, ())
        for parts, end in _matches(production.parts, children, 0)
        if end == len(children)
    ]
    if len(candidates) == 1 or symbol == "start":
        return candidates[0]
    return min(candidates, key=_count_names)


def _count_names(node: Derivation) -> int:
    """Count the words that are taken for names. The parser prefers a key word, and a reserved word is a LABEL."""
    return sum(
        2 * (leaf.symbol == "IDENT" and leaf.text.isupper()) + (leaf.symbol == "LABEL")
        for _, leaf in node.walk()
    )


class _Parser(lalr.Parser):
    """A parser that makes every reduction, also for constants."""

    def _find_shortcuts(self) -> dict[int, Any]:
        return {}


@cache
def _parser() -> lalr.Parser:
    tables = lalr.load()
    # The parser looks for the action `target_alias` by its name.
    rules = tuple(
        rule._replace(action=rule.action if rule.action == "target_alias" else rule.origin, keep=None)
        for rule in tables.rules
    )
    actions = {rule.action: partial(_reduce, rule.origin) for rule in rules}
    return _Parser(tables._replace(rules=rules), actions)


def derive(statement: str) -> Derivation:
    """Return the derivation of one statement. Write key words in upper case, and reserved words as labels too."""
    return _parser().parse(statement, tokenize(statement), ParseContext(statement)).children[0]
