"""The token stream of a PL/pgSQL body, together with the variables declared so far.

Embedded SQL has no terminator of its own: it extends to a PL/pgSQL word outside all parentheses, and is then parsed by
the SQL parser. Positions are relative to the body.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Final, TypeVar

from txndb.exceptions import SqlError, TxndbError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.bridge import yield_point
from txndb.sql.parse import ast, parse_one
from txndb.sql.parse.keywords import KEYWORDS
from txndb.sql.parse.plpgsql import tree as pl
from txndb.sql.parse.tokens import Token, syntax_error, tokenize

_PARSE_STEPS: Final = 10
_DEPTHS: Final = {"(": 1, "[": 1, ")": -1, "]": -1}


def _tokens(text: str) -> list[Token]:
    """Tokenize like SQL, except that `1..5` is two integers around `..`."""
    # In `1..0x1F`, SQL would read the number `.0`.
    without_prefixes = re.sub(r"\.\.0(?=[xXoObB])", ".. ", text)
    dots = {t.start for t in tokenize(without_prefixes) if t.kind == "DOT" and text.startswith("..", t.start)}
    apart = re.sub(r"\.\.", lambda found: ", " if found.start() in dots else "..", text)
    return [Token("DOTS", "..", t.start, t.start + 2) if t.start in dots else t for t in tokenize(apart)]


def _line_numbers(text: str, tokens: list[Token]) -> list[int]:
    """Return the number of the line on which each token begins."""
    numbers = []
    number = 1
    at = 0
    for token in tokens:
        yield_point()
        number += text.count("\n", at, token.start)
        numbers.append(number)
        at = token.start
    return numbers


class TokenStream:
    """A cursor over the tokens of one routine body."""

    def __init__(self, text: str, given: Sequence[str], slots: Mapping[tuple[str, ...], int]) -> None:
        self.text = text
        self.tokens = _tokens(text)
        self.at = 0
        self.variables = [pl.Variable(name) for name in given]
        self.slots = dict(slots)
        """Maps each variable name in scope, such as ("x",) or ("label", "x"), to its index in `variables`.

        Each block works on a copy, so that its declarations end with it.
        """
        self._lines = _line_numbers(text, self.tokens)

    # --- tokens

    def token(self, ahead: int = 0) -> Token:
        return self.tokens[min(self.at + ahead, len(self.tokens) - 1)]

    def word(self, ahead: int = 0) -> str:
        """Return a token's source text in lower case. Quotes are included, so a quoted word matches no key word."""
        token = self.token(ahead)
        return self.text[token.start : token.end].lower()

    def line(self) -> int:
        return self._lines[min(self.at, len(self.tokens) - 1)]

    def take(self, *words: str) -> str:
        """Consume and return the next word if it is one of `words`. Otherwise return an empty string."""
        word = self.word()
        if word not in words:
            return ""
        self.at += 1
        return word

    def expect(self, *words: str) -> None:
        """Consume `words` in order, or raise a syntax error."""
        for word in words:
            if not self.take(word):
                raise self.error()

    def value(self, kind: str) -> str:
        """Consume a token of `kind` (STRING or INTEGER) and return its value."""
        if self.token().kind != kind:
            raise self.error()
        self.at += 1
        return self.token(-1).value

    def error(self, message: str = "", code: str = SqlState.SYNTAX_ERROR, ahead: int = 0) -> SqlError:
        token = self.token(ahead)
        return (
            sql_error(code, message, position=token.start + 1) if message else syntax_error(self.text, token)
        )

    def name(self) -> str:
        token = self.token()
        if token.kind not in ("IDENT", "PARAM") and token.kind not in KEYWORDS:
            raise self.error()
        self.at += 1
        return _name(token)

    def dotted_name(self) -> tuple[str, ...]:
        parts = [self.name()]
        while self.take("."):
            parts.append(self.name())
        return tuple(parts)

    def read_list(self, item: Callable[[], T], between: str = ",") -> tuple[T, ...]:
        items = [item()]
        while self.take(between):
            items.append(item())
        return tuple(items)

    # --- SQL

    def skip_to(self, *ends: str) -> int:
        """Advance to the first of `ends` outside parentheses, and return the index of the first token skipped."""
        first = self.at
        depth = 0
        while depth or self.word() not in ends:
            depth += _DEPTHS.get(self.word(), 0)
            if depth < 0 or self.word() in (";", ""):
                raise self.error()
            self.at += 1
        return first

    def text_from(self, first: int) -> str:
        if first == self.at:
            raise self.error("missing expression")
        return self.text[self.tokens[first].start : self.token(-1).end]

    def parse_sql(self, first: int, before: str, text: str) -> pl.Sql:
        """Parse a fragment of embedded SQL, and record which variables it may refer to.

        `text` is the SQL for the tokens from index `first` up to the current one. `before` is a prefix that makes it a
        whole statement, such as "SELECT " for an expression. An error's position is made relative to the routine's
        body.
        """
        yield_point(_PARSE_STEPS + self.at - first)
        try:
            node = parse_one(before + text)
        except TxndbError as error:
            error.position = error.position and error.position - len(before) + self.tokens[first].start
            raise
        named = {_name(token) for token in self.tokens[first : self.at]}
        return pl.Sql(
            node, before + text, {name: slot for name, slot in self.slots.items() if name[-1] in named}
        )

    def expression(self, *ends: str) -> pl.Sql:
        first = self.skip_to(*ends)
        return self.parse_sql(first, "SELECT ", self.text_from(first))

    def statement(self, *ends: str) -> pl.Sql:
        first = self.skip_to(*ends)
        return self.parse_sql(first, "", self.text_from(first))

    # --- variables

    def declare(self, variable: pl.Variable, label: str = "") -> int:
        self.variables.append(variable)
        slot = self.slots[variable.name,] = self.slots[label, variable.name] = len(self.variables) - 1
        return slot

    @contextmanager
    def scope(self) -> Iterator[None]:
        """Open a scope. Variables declared in it cannot be named after it ends."""
        outer = self.slots
        self.slots = dict(self.slots)
        yield
        self.slots = outer

    def find(self, parts: tuple[str, ...]) -> tuple[int, tuple[str, ...]] | None:
        """Resolve the start of a dotted name to a variable, and return its index with the remaining (field) names.

        For `rec.a`, this is the index of `rec` and ("a",). The variable may be qualified with a block label. Return
        None if there is no such variable.
        """
        return next(((self.slots[parts[:n]], parts[n:]) for n in (2, 1) if parts[:n] in self.slots), None)

    def variable(self, *, assigned: bool = True) -> tuple[int, tuple[str, ...]]:
        """Consume a reference such as `x` or `rec.a`, and return the variable's index and the field names after it.

        Raise an error if the variable is unknown, or if it is CONSTANT and `assigned` says that it will be written.
        """
        first = self.at
        parts = self.dotted_name()
        found = self.find(parts)
        if found is None:
            raise self.error(f'"{".".join(parts)}" is not a known variable', ahead=first - self.at)
        if assigned and (variable := self.variables[found[0]]).constant:
            raise self.error(
                f'variable "{variable.name}" is declared CONSTANT',
                SqlState.ERROR_IN_ASSIGNMENT,
                first - self.at,
            )
        return found

    def place(self) -> pl.Place:
        slot, fields = self.variable()
        if len(fields) > 1:
            raise self.error(ahead=-2)
        return pl.Place(slot, *fields)


def _name(token: Token) -> str:
    return f"${token.value}" if token.kind == "PARAM" else token.value


def first_target(sql: pl.Sql) -> ast.Expr:
    """Return the first expression in the select list of a query."""
    if (
        not isinstance(sql.node, ast.Query)
        or not isinstance(sql.node.body, ast.Select)
        or not sql.node.body.targets
    ):
        raise sql_error(SqlState.SYNTAX_ERROR, f'"{sql.text}" is not an expression')
    return sql.node.body.targets[0].expr


T = TypeVar("T")
