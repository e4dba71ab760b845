"""Parses the expressions of XPath 1.0. Abbreviations are expanded, so `//a` becomes two steps from the root."""

from __future__ import annotations

from typing import Final

import msgspec

from txndb.exceptions import FeatureNotSupportedError, SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.large_values import check_length, pause, text_cache
from txndb.sql.types.xpath.tree import TEXTS, NodeKind
from txndb.text.deferred_pattern import DeferredPattern

LENGTH_MAX: Final = 64 * 1024
NESTING_MAX: Final = 32
NUMBER: Final = r"(?:[0-9]++(?:\.[0-9]*+)?|\.[0-9]++)(?:[eE][+-]?[0-9]++)?"
_NAME: Final = r"[^\W\d](?:[\w.-]|[^\x00-\xb6])*+"
_TOKEN: Final = DeferredPattern(
    rf"""({NUMBER})|("[^"]*+"|'[^']*+')|({_NAME}(?::(?:{_NAME}|\*))?|\*)|(//|::|\.\.|[!<>]=|\S)"""
)
_TOKEN_KINDS: Final = ("end", "number", "string", "name", "symbol")
_PRECEDENCE: Final = (("or",), ("and",), ("=", "!="), ("<", "<=", ">", ">="), ("+", "-"), ("*", "div", "mod"))
_AXES: Final = (
    *("ancestor", "ancestor-or-self", "attribute", "child", "descendant", "descendant-or-self"),
    *("following", "following-sibling", "parent", "preceding", "preceding-sibling", "self"),
)
_NODE_TESTS: Final = {
    "node": tuple(NodeKind),
    "text": TEXTS,
    "comment": (NodeKind.COMMENT,),
    "processing-instruction": (NodeKind.INSTRUCTION,),
}


class Step(msgspec.Struct, frozen=True):
    axis: str
    kinds: tuple[NodeKind, ...] = tuple(NodeKind)
    prefix: str = ""
    name: str = "*"
    predicates: tuple[Expression, ...] = ()


class Path(msgspec.Struct, frozen=True):
    """Steps from the nodes of `start` that pass `predicates`. Without `start`, from the root or the context node."""

    steps: tuple[Step, ...]
    is_absolute: bool = False
    start: Expression | None = None
    predicates: tuple[Expression, ...] = ()


class Chain(msgspec.Struct, frozen=True):
    """Operators of one precedence, which apply from left to right."""

    first: Expression
    rest: tuple[tuple[str, Expression], ...]


class FunctionCall(msgspec.Struct, frozen=True):
    name: str
    args: tuple[Expression, ...]


Expression = Path | Chain | FunctionCall | float | str


def invalid(detail: str) -> SqlError:
    return sql_error(SqlState.INVALID_ARGUMENT_FOR_XQUERY, "invalid XPath expression", detail=detail)


class _Parser:
    def __init__(self, text: str) -> None:
        self._tokens = [(_TOKEN_KINDS[match.lastindex or 0], match[0]) for match in _TOKEN.finditer(text)]
        self._tokens += [("end", "")] * 2
        self._at = 0
        self._nesting = 0

    def _next(self) -> str:
        pause(4)
        self._at += 1
        return self._tokens[self._at - 1][1]

    def _take(self, *texts: str) -> str:
        return self._next() if self._tokens[self._at][1] in texts else ""

    def _unexpected(self) -> SqlError:
        text = self._tokens[self._at][1]
        return invalid(f'"{text}" is not expected here.' if text else "It ends too early.")

    def _expect(self, text: str) -> None:
        if self._tokens[self._at][1] != text:
            raise self._unexpected()
        self._next()

    def expression_before(self, closing: str) -> Expression:
        expression = self._expression()
        self._expect(closing)
        return expression

    def _expression(self) -> Expression:
        self._nesting += 1
        if self._nesting > NESTING_MAX:
            message = f"the XPath expression is nested more than {NESTING_MAX} deep"
            raise sql_error(SqlState.STATEMENT_TOO_COMPLEX, message)
        expression = self._chain(0)
        self._nesting -= 1
        return expression

    def _chain(self, level: int) -> Expression:
        if level == len(_PRECEDENCE):
            return self._signed_union()
        first = self._chain(level + 1)
        rest = []
        while operator := self._take(*_PRECEDENCE[level]):
            rest.append((operator, self._chain(level + 1)))
        return Chain(first, tuple(rest)) if rest else first

    def _signed_union(self) -> Expression:
        signs = []
        while self._take("-"):
            signs.append(("*", -1.0))
        first = self._path()
        rest = []
        while self._take("|"):
            rest.append(("|", self._path()))
        return Chain(first, (*rest, *signs)) if rest or signs else first

    def _path(self) -> Expression:
        if self._take("/"):
            kind, text = self._tokens[self._at]
            has_steps = kind == "name" or text in (".", "..", "@")
            return Path((self._step(), *self._more_steps()) if has_steps else (), is_absolute=True)
        if steps := self._more_steps():
            return Path(steps, is_absolute=True)
        start = self._primary()
        if start is None:
            return Path((self._step(), *self._more_steps()))
        predicates = self._predicates()
        steps = self._more_steps()
        return Path(steps, start=start, predicates=predicates) if steps or predicates else start

    def _primary(self) -> Expression | None:
        kind, text = self._tokens[self._at]
        if kind == "number":
            return float(self._next())
        if kind == "string":
            return self._next()[1:-1]
        if self._take("("):
            return self.expression_before(")")
        if kind != "name" or text in _NODE_TESTS or self._tokens[self._at + 1][1] != "(":
            return None
        self._at += 2
        args: list[Expression] = []
        while not self._take(")"):
            if args:
                self._expect(",")
            args.append(self._expression())
        return FunctionCall(text, tuple(args))

    def _more_steps(self) -> tuple[Step, ...]:
        steps = []
        while separator := self._take("/", "//"):
            if separator == "//":
                steps.append(Step("descendant-or-self"))
            steps.append(self._step())
        return tuple(steps)

    def _axis(self) -> str:
        if self._tokens[self._at + 1][1] != "::":
            return "attribute" if self._take("@") else "child"
        if self._take("namespace"):
            raise FeatureNotSupportedError(
                "the namespace axis of XPath is not supported", hint="Use namespace-uri()."
            )
        if not (axis := self._take(*_AXES)):
            raise self._unexpected()
        self._expect("::")
        return axis

    def _step(self) -> Step:
        if dots := self._take(".", ".."):
            return Step("self" if dots == "." else "parent")
        axis = self._axis()
        if self._tokens[self._at][0] != "name":
            raise self._unexpected()
        test = self._next()
        if test in _NODE_TESTS and self._take("("):
            has_target = test == "processing-instruction" and self._tokens[self._at][0] == "string"
            name = self._next()[1:-1] if has_target else "*"
            self._expect(")")
            return Step(axis, _NODE_TESTS[test], name=name, predicates=self._predicates())
        prefix, _, name = test.rpartition(":")
        kind = NodeKind.ATTRIBUTE if axis == "attribute" else NodeKind.ELEMENT
        return Step(axis, (kind,), prefix, name, self._predicates())

    def _predicates(self) -> tuple[Expression, ...]:
        predicates = []
        while self._take("["):
            predicates.append(self.expression_before("]"))
        return tuple(predicates)


@text_cache(256)
def parse_path(text: str) -> Expression:
    check_length(text, LENGTH_MAX, "XPath expression")
    return _Parser(text).expression_before("")
