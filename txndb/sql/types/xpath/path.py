"""Evaluates XPath 1.0 over a document.

A short expression can take any time. So every step is a yield point, at which the statement can be canceled, and large
intermediate values count against the node's memory budget.
"""

from __future__ import annotations

import math
import operator
from collections.abc import Callable, Iterable, Mapping
from itertools import islice
from typing import Any, Final, NamedTuple

from txndb.exceptions import FeatureNotSupportedError
from txndb.sql.large_values import (
    PART_BYTES,
    Progress,
    counted,
    joined,
    paced,
    paced_sort,
    pause,
    substituted,
)
from txndb.sql.types.text import strings
from txndb.sql.types.xpath.pathtext import NUMBER, Chain, Expression, FunctionCall, Path, Step, invalid
from txndb.sql.types.xpath.tree import XML_NAMESPACE, Tree
from txndb.text.deferred_pattern import DeferredPattern

Value = list[int] | str | float | bool
"""A list is a set of nodes in document order."""

_NUMBER: Final = DeferredPattern(rf"[ \t\r\n]*+-?{NUMBER}[ \t\r\n]*+")
_SPACES: Final = DeferredPattern(r"[ \t\r\n]+")


class Focus(NamedTuple):
    """The context node, and its position among the nodes that a predicate tests."""

    node: int = 0
    position: int = 0
    size: int = 0


def _divide(dividend: float, divisor: float) -> float:
    return dividend / divisor if divisor else dividend * math.copysign(math.inf, divisor)


def _whole(rounding: Callable[[float], int]) -> Callable[[float], float]:
    return lambda number: math.copysign(rounding(number), number) if math.isfinite(number) else number


_round: Final = _whole(lambda number: math.floor(number) + (number % 1 >= 0.5))


def _substring(text: str, start: float, length: float | None = None) -> str:
    first = _round(start)
    end = math.inf if length is None else first + _round(length)
    if not (first < end and first <= len(text) and end > 1):
        return ""
    return text[int(max(first, 1)) - 1 : int(min(end, len(text) + 1)) - 1]


def _before(text: str, part: str) -> str:
    return text[: max(strings.strpos(text, part) - 1, 0)]


def _after(text: str, part: str) -> str:
    position = strings.strpos(text, part)
    return text[position - 1 + len(part) :] if position else ""


def _number_text(number: float) -> str:
    """Write a number with the digits and the exponent that it has in PostgreSQL's XPath."""
    if not math.isfinite(number):
        return {math.inf: "Infinity", -math.inf: "-Infinity"}.get(number, "NaN")
    if number.is_integer() and abs(number) < 2**31 - 1:
        return str(int(number))
    if 1e-5 <= abs(number) <= 1e9:
        magnitude = int(math.log10(abs(number)))
        return f"{number:.{15 - magnitude - (magnitude > 0)}f}".rstrip("0").rstrip(".")
    digits, _, exponent = f"{number:.14e}".partition("e")
    return f"{digits.rstrip('0').rstrip('.')}e{exponent}"


def _boolean(value: Value) -> bool:
    return bool(value) and not (isinstance(value, float) and math.isnan(value))


def _nodes(value: Value) -> list[int]:
    if not isinstance(value, list):
        raise invalid("It has another value where a set of nodes is needed.")
    return value


_ARITHMETIC: Final[dict[str, Callable[[float, float], float]]] = {
    "+": operator.add,
    "-": operator.sub,
    "*": operator.mul,
    "div": _divide,
    "mod": lambda a, b: math.fmod(a, b) if b and math.isfinite(a) else math.nan,
}
_COMPARISONS: Final[dict[str, Callable[[Any, Any], bool]]] = {
    "=": operator.eq,
    "!=": operator.ne,
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}
_FUNCTIONS: Final[dict[tuple[str, int], tuple[tuple[type, ...], Callable[..., Value]]]] = {
    ("true", 0): ((), lambda: True),
    ("false", 0): ((), lambda: False),
    ("boolean", 1): ((bool,), bool),
    ("not", 1): ((bool,), operator.not_),
    ("number", 1): ((float,), float),
    ("floor", 1): ((float,), _whole(math.floor)),
    ("ceiling", 1): ((float,), _whole(math.ceil)),
    ("round", 1): ((float,), _round),
    ("count", 1): ((list,), lambda nodes: float(len(nodes))),
    ("string", 1): ((str,), str),
    ("string-length", 1): ((str,), lambda text: float(len(text))),
    ("normalize-space", 1): (
        (str,),
        lambda text: substituted(_SPACES.compiled, lambda _: " ", text).strip(" "),
    ),
    ("starts-with", 2): ((str, str), str.startswith),
    ("contains", 2): ((str, str), lambda text, part: strings.strpos(text, part) > 0),
    ("substring-before", 2): ((str, str), _before),
    ("substring-after", 2): ((str, str), _after),
    ("substring", 2): ((str, float), _substring),
    ("substring", 3): ((str, float, float), _substring),
    ("translate", 3): ((str, str, str), strings.translate),
}
"""The functions that need only their arguments, with the types of those, by name and number of arguments."""
_NAME_FIELDS: Final = {"name": "name", "local-name": "local_name", "namespace-uri": "uri"}
_DEFAULT_TO_CONTEXT: Final = ("string", "number", "string-length", "normalize-space", *_NAME_FIELDS)


class Evaluator:
    """Evaluates expressions over one document. `namespaces` has the URI of each prefix that they may use."""

    def __init__(self, tree: Tree, namespaces: Mapping[str, str]) -> None:
        self._tree = tree
        self._namespaces = {**namespaces, "": "", "xml": XML_NAMESPACE}

    def value(self, expression: Expression, focus: Focus) -> Value:
        match expression:
            case Path():
                value: Value = self._path(expression, focus)
            case Chain():
                value = self._chain(expression, focus)
            case FunctionCall():
                value = self._call(expression, focus)
            case _:
                value = expression
        pause(1 + len(value) // 256 if isinstance(value, str) else 1)
        counted(value)
        return value

    def _string(self, value: Value) -> str:
        if isinstance(value, list):
            return self._tree.string_value(value[0]) if value else ""
        if isinstance(value, bool):
            return "true" if value else "false"
        return value if isinstance(value, str) else _number_text(value)

    def _number(self, value: Value) -> float:
        if isinstance(value, bool | float):
            return float(value)
        text = self._string(value)
        pause(len(text) // 256)
        return float(text) if _NUMBER.fullmatch(text) else math.nan

    def _path(self, path: Path, focus: Focus) -> list[int]:
        if path.start is None:
            nodes = [0 if path.is_absolute else focus.node]
        else:
            nodes = list(self._filtered(_nodes(self.value(path.start, focus)), path.predicates))
        for step in path.steps:
            if step.prefix not in self._namespaces:
                raise invalid(f'The namespace prefix "{step.prefix}" is not declared.')
            reached: set[int] = set()
            progress = Progress()
            for node in nodes:
                pause()
                count_before = len(reached)
                reached.update(self._filtered(self._matches(step, node), step.predicates))
                progress.add(2 * PART_BYTES * (len(reached) - count_before))
            pause()
            nodes = counted(paced_sort(reached, int))
        return nodes

    def _matches(self, step: Step, start: int) -> Iterable[int]:
        uri = self._namespaces[step.prefix]
        takes_any_name = step.name == "*" and not step.prefix
        for at in self._tree.along(step.axis, start):
            node = self._tree.nodes[at]
            if node.kind in step.kinds:
                if takes_any_name or (node.uri == uri and step.name in ("*", node.local_name)):
                    yield at

    def _filtered(self, nodes: Iterable[int], predicates: tuple[Expression, ...]) -> Iterable[int]:
        for predicate in predicates:
            pause()
            if isinstance(predicate, float) and predicate.is_integer() and 1 <= predicate < 2**31:
                nodes = list(islice(nodes, int(predicate) - 1, int(predicate)))
                continue
            candidates = counted(list(nodes))
            nodes = [
                node
                for position, node in enumerate(candidates, 1)
                if self._holds(predicate, Focus(node, position, len(candidates)))
            ]
        return nodes

    def _holds(self, predicate: Expression, focus: Focus) -> bool:
        value = self.value(predicate, focus)
        return value == focus.position if isinstance(value, float) else _boolean(value)

    def _chain(self, chain: Chain, focus: Focus) -> Value:
        left = self.value(chain.first, focus)
        for name, operand in chain.rest:
            if name in ("and", "or") and _boolean(left) == (name == "or"):
                return name == "or"
            right = self.value(operand, focus)
            if name in _COMPARISONS:
                left = self._compare(name, left, right)
            elif name in _ARITHMETIC:
                left = _ARITHMETIC[name](self._number(left), self._number(right))
            elif name == "|":
                left = counted(paced_sort({*paced(_nodes(left)), *paced(_nodes(right))}, int))
            else:
                left = _boolean(right)
        return left

    def _compare(self, name: str, left: Value, right: Value) -> bool:
        types = (type(left), type(right))
        is_equality = name in ("=", "!=")
        if bool in types and (is_equality or list in types):
            return _COMPARISONS[name](_boolean(left), _boolean(right))
        if isinstance(left, list):
            return any(self._compare(name, self._tree.string_value(node), right) for node in left)
        if isinstance(right, list):
            return any(self._compare(name, left, self._tree.string_value(node)) for node in right)
        if is_equality and float not in types:
            return _COMPARISONS[name](left, right)
        return _COMPARISONS[name](self._number(left), self._number(right))

    def _call(self, call: FunctionCall, focus: Focus) -> Value:
        name = call.name
        if name == "concat" and len(call.args) > 1:
            return joined("", (self._string(self.value(arg, focus)) for arg in call.args))
        args = [self.value(arg, focus) for arg in call.args[:4]]  # No other function takes as many.
        if not args and name in _DEFAULT_TO_CONTEXT:
            args = [[focus.node]]
        if function := _FUNCTIONS.get((name, len(args))):
            types, compute = function
            converters: dict[type, Callable[[Value], Value]] = {
                str: self._string,
                float: self._number,
                bool: _boolean,
                list: _nodes,
            }
            return compute(*[converters[type_](arg) for type_, arg in zip(types, args, strict=True)])
        match name, args:
            case "position" | "last", []:
                if not focus.size:
                    raise invalid(f"{name}() is used outside a predicate.")
                return float(focus.size if name == "last" else focus.position)
            case "sum", [nodes]:
                total = 0.0
                for node in _nodes(nodes):  # The rounding of `sum` depends on the version of Python.
                    total += self._number([node])
                return total
            case "lang", [wanted]:
                return self._has_language(focus.node, self._string(wanted))
            case "id", [_]:
                raise FeatureNotSupportedError("the function id() of XPath is not supported")
            case _, [nodes] if name in _NAME_FIELDS:
                return next((getattr(self._tree.nodes[at], _NAME_FIELDS[name]) for at in _nodes(nodes)), "")
        raise invalid(f"There is no function {name}() with {len(call.args)} arguments.")

    def _has_language(self, node: int, wanted: str) -> bool:
        tree = self._tree
        for ancestor in tree.along("ancestor-or-self", node):
            for at in tree.along("attribute", ancestor):
                if tree.nodes[at].name == "xml:lang":
                    return f"{tree.string_value(at).lower()}-".startswith(f"{wanted.lower()}-")
        return False
