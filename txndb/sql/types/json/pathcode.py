"""Translates a JSON path into Python functions, once for each path.

An expression becomes a list of instructions, and those become the nested loops of a generator. The source consists
only of this module's templates. Keys, literals and the functions of conditions are passed to it as constants, so it
never contains a user's text, and all paths of one shape share one compilation.

In lax mode, arrays are wrapped and unwrapped as each step requires, and a missing key or element yields nothing. In
strict mode, these cases are errors. In an operand of a condition, a data error makes the condition unknown.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterable, Iterator
from decimal import Decimal
from functools import lru_cache, partial
from itertools import islice
from typing import Any, Final, NamedTuple

from txndb.encoding.generated import define
from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.large_values import FEW_PARTS, PART_BYTES, Progress, pause, text_cache
from txndb.sql.types.corrections import UNCORRECTED, Correction
from txndb.sql.types.json import pathitems
from txndb.sql.types.json.pathitems import NUMBERS, Run, Subscript
from txndb.sql.types.json.pathtext import Node, like_regex, parse, without_parentheses
from txndb.sql.types.numeric import decimals

# These functions take the run, the value of `@`, and the size of the array to which `last` refers.
Items = Callable[[Run, Any, int], Iterator[Any]]
Operand = Callable[[Run, Any, int], list[Any]]
Condition = Callable[[Run, Any, int], bool | None]
Instruction = tuple[str, Any]
"""A template, and the constant for which its `{0}` stands. What follows a colon is nested in it."""

FUNCTION_INSTRUCTIONS_MAX: Final = 16
"""Python allows 20 nested loops. The rest of a longer path goes into further functions."""
SHAPES_CACHED: Final = 512
FUNCTION_BYTES: Final = 16 * PART_BYTES

_STARTS: Final = {
    "$": "item = run.root",
    "@": "item = current",
    "last": "item = size - 1",
    "value": "item = {0}",
    "variable": "item = run.variable({0})",
}
_COMPUTE: Final = "item = {0}(run, current, size)"
_CONVERT: Final = "item = {0}(run, item)"
_EXPAND: Final = "for item in {0}(run, item, current):"
_FILTER: Final = "if {0}(run, item, size):"
_LENIENT_MEMBER: Final = "if type(item) is dict and {0} in item:\nitem = item[{0}]"
_STRICT_MEMBER: Final = "item = item[{0}] if type(item) is dict and {0} in item else refuse_member(item, {0})"
_CONTINUE: Final = "pause()\nyield from {0}(run, current, size, item)"
_UNWRAP: Final = ("for item in each(item) if type(item) is list else (item,):", None)
_ARRAY_SIZE: Final = ("if type(item) is list:\nitem = len(item)", None)
_YIELD: Final = ("yield item", None)

# A comparison first looks for a single scalar on each side. These templates give None where they find none.
_PEEKED_STARTS: Final = {**_STARTS, "variable": "item = run.variables.get({0})"}
_PEEKED_MEMBER: Final = "item = item.get({0}) if type(item) is dict else None"
_KEEP_LEFT: Final = ("left = item", None)
_COMPARE_SCALARS: Final = (
    "if type(left) in NUMBERS and type(item) in NUMBERS or type(left) is type(item) in (str, bool): "
    "return {0}(left, item)"
)
_RETURN: Final = "return {0}(run, current, size)"

_COMPARISONS: Final = {
    "==": operator.eq,
    "!=": operator.ne,
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}
_ARITHMETIC: Final = {
    "+": decimals.add,
    "-": decimals.subtract,
    "*": decimals.multiply,
    "/": decimals.divide,
    "%": decimals.modulo,
}


class CompiledPath(NamedTuple):
    items: Items
    witnesses: Items
    """Yields items that only show whether the path has any. In lax mode, it stops at the first."""


@text_cache(512)
def compile_path(text: str, lacking: Correction | None) -> CompiledPath:
    """`lacking` is the value of `UNCORRECTED`."""
    mode, tree = parse(text)
    return _Compiler(is_lax=mode == "lax", is_corrected=lacking is None).expression(tree)


def is_data_error(error: SqlError) -> bool:
    """Whether an error is a data exception, which filters and `silent` suppress."""
    return error.code[:2] == "22"


def collect(items: Iterator[Any], collected: list[Any]) -> list[Any]:
    """Append items to an empty list, within the memory budget. After an error, it has those that came before."""
    collected += islice(items, FEW_PARTS)
    if len(collected) == FEW_PARTS:
        progress = Progress()
        for item in items:
            progress.add(PART_BYTES)
            collected.append(item)
    return collected


@lru_cache(SHAPES_CACHED)
def _factory(templates: tuple[str, ...]) -> Callable[..., Any]:
    """Return a function that takes a constant for each template, and returns the function that they make up."""
    names = [f"constant_{number}" for number in range(len(templates))]
    lines = [f"def bind({', '.join(names)}):", " def evaluate(run, current, size, item=None):"]
    depth = 2
    for template, name in zip(templates, names, strict=True):
        for line in template.format(name).splitlines():
            lines.append(" " * depth + line)
            depth += line.endswith(":")
    lines.append(" return evaluate")
    pause(8 * len(lines))
    scope = {
        "NUMBERS": NUMBERS,
        "each": pathitems.each,
        "pause": pause,
        "refuse_member": pathitems.refuse_member,
    }
    factory: Callable[..., Any] = define("\n".join(lines), scope, "bind")
    return factory


class _Compiler:
    """Translates the nodes of one path."""

    def __init__(self, *, is_lax: bool, is_corrected: bool) -> None:
        self._is_lax = is_lax
        self._is_corrected = is_corrected
        self._is_lenient = is_lax
        """Whether the expression that is being translated ignores a wrong structure from its first step on."""
        self._unwrap: list[Instruction] = [_UNWRAP] if is_lax else []
        self._progress = Progress()

    def expression(self, node: Node) -> CompiledPath:
        instructions = self._instructions(node)
        items = self._generator(instructions)
        if not self._is_lax:
            return CompiledPath(items, items)
        if without_parentheses(node)[0] == "sign":
            return CompiledPath(items, partial(_signed_witness, items, self._generator(instructions[:-1])))
        return CompiledPath(items, lambda run, current, size: islice(items(run, current, size), 1))

    def _function(self, instructions: list[Instruction]) -> Any:
        self._progress.add(FUNCTION_BYTES)
        templates, constants = zip(*instructions, strict=True)
        return _factory(templates)(*constants)

    def _generator(self, instructions: list[Instruction]) -> Items:
        ending: Instruction = _YIELD
        for start in reversed(range(0, len(instructions), FUNCTION_INSTRUCTIONS_MAX)):
            items: Items = self._function([*instructions[start : start + FUNCTION_INSTRUCTIONS_MAX], ending])
            ending = (_CONTINUE, items)
        return items

    def _instructions(self, node: Node) -> list[Instruction]:
        """Translate an expression. A condition has one item, which is true, false or null."""
        match node := without_parentheses(node):
            case ("path", start, steps):
                instructions = self._instructions(start)
                outer = is_lenient = self._is_lenient
                for step in steps:
                    self._progress.add(4 * PART_BYTES)
                    instructions += self._step(step, is_lenient=is_lenient)
                    is_lenient |= step[0] == "deep"
                    self._is_lenient |= (
                        is_lenient and self._is_corrected
                    )  # This reaches filters and subscripts.
                self._is_lenient = outer
                return instructions
            case ("sign", sign, inner):
                convert = partial(pathitems.apply_sign, sign)
                return [*self._instructions(inner), *self._unwrap, (_CONVERT, convert)]
            case ("arithmetic", sign, left, right):
                return [(_COMPUTE, partial(_calculate, sign, self._operand(left), self._operand(right)))]
            case (kind, *_) if kind in _STARTS:
                return [(_STARTS[kind], node[-1])]
        return [(_COMPUTE, self._condition(node))]

    def _step(self, step: Node, *, is_lenient: bool) -> list[Instruction]:
        match step:
            case ("member", key):
                return [*self._unwrap, (_LENIENT_MEMBER if is_lenient else _STRICT_MEMBER, key)]
            case ("members",):
                return [*self._unwrap, (_EXPAND, partial(pathitems.members, is_lenient))]
            case ("items",):
                return self._unwrap or [(_EXPAND, partial(pathitems.elements, is_lenient))]
            case ("subscripts", ranges):
                bounds = [(self._subscript(low), high and self._subscript(high)) for low, high in ranges]
                slices = partial(pathitems.slices, bounds, is_lax=self._is_lax, is_lenient=is_lenient)
                return [(_EXPAND, slices)]
            case ("deep", low, high):
                return [(_EXPAND, partial(pathitems.descendants, low, high))]
            case ("filter", condition):
                return [*self._unwrap, (_FILTER, self._condition(condition))]
            case ("method", "keyvalue", _):
                return [*self._unwrap, (_EXPAND, pathitems.key_values)]
            case ("method", "size", _) if self._is_lenient and not self._is_lax:
                return [_ARRAY_SIZE]
        _, name, arguments = step
        method = (_CONVERT, partial(pathitems.apply_method, name, arguments, self._is_lax))
        return [method] if name in ("type", "size") else [*self._unwrap, method]

    def _subscript(self, node: Node) -> Subscript:
        self._progress.add(PART_BYTES)
        if node[0] == "value" and type(node[1]) in NUMBERS and pathitems.is_index(node[1]):
            return int(node[1])
        return self._operand(node, unwraps=False)

    def _operand(self, node: Node, *, unwraps: bool = True) -> Operand:
        if node[0] == "value":
            constant = [node[1]]
            return lambda run, current, size: constant
        items = self._generator(self._instructions(node) + (self._unwrap if unwraps else []))
        return lambda run, current, size: collect(items(run, current, size), [])

    def _condition(self, node: Node) -> Condition:
        self._progress.add(4 * PART_BYTES)
        match node := without_parentheses(node):
            case ("not", inner):
                return partial(_negate, self._condition(inner))
            case ("and" | "or" as word, left, right):
                return partial(_connect, word == "or", self._condition(left), self._condition(right))
            case ("unknown", inner):
                condition = self._condition(inner)
                return lambda run, current, size: condition(run, current, size) is None
            case ("exists", inner):
                return partial(_exists, self.expression(inner).witnesses)
            case ("compare", sign, left, right):
                return self._comparison(_COMPARISONS[sign], left, right)
            case ("starts", left, right):
                prefixes = self._operand(right, unwraps=False)
                return partial(_any_pair, self._is_lax, pathitems.starts_with, self._operand(left), prefixes)
        _, left, pattern, flags = node
        patterns = self._operand(("value", pattern))
        return partial(_any_pair, self._is_lax, partial(_matches, flags), self._operand(left), patterns)

    def _comparison(self, test: Callable[[Any, Any], bool], left: Node, right: Node) -> Condition:
        compare = partial(pathitems.compare, test)
        condition: Condition = partial(
            _any_pair, self._is_lax, compare, self._operand(left), self._operand(right)
        )
        if (first := _peek(left)) and (second := _peek(right)):
            condition = self._function(
                [*first, _KEEP_LEFT, *second, (_COMPARE_SCALARS, test), (_RETURN, condition)]
            )
        return condition


def _peek(node: Node) -> list[Instruction]:
    """Translate an operand that only follows a few keys, such as `@.price`. Return no instructions for any other."""
    start, steps = node[1:] if node[0] == "path" else (node, ())
    if start[0] not in _STARTS or len(steps) > FUNCTION_INSTRUCTIONS_MAX:
        return []
    if any(step[0] != "member" for step in steps):
        return []
    return [(_PEEKED_STARTS[start[0]], start[-1]), *((_PEEKED_MEMBER, key) for _, key in steps)]


# --- operators, whose first arguments the compiler binds


def _calculate(sign: str, left: Operand, right: Operand, run: Run, current: Any, size: int) -> Decimal:
    pause()
    numbers = []
    for side, items in (("left", left(run, current, size)), ("right", right(run, current, size))):
        if len(items) != 1 or type(items[0]) not in NUMBERS:
            message = f"{side} operand of jsonpath operator {sign} is not a single numeric value"
            raise sql_error(SqlState.SINGLETON_SQL_JSON_ITEM_REQUIRED, message)
        numbers.append(Decimal(items[0]))
    return _ARITHMETIC[sign](*numbers)


def _signed_witness(items: Items, unsigned: Items, run: Run, current: Any, size: int) -> Iterator[Any]:
    """In lax mode, the test whether an expression has an item lets a sign skip those that are no numbers."""
    candidates: Iterable[Any]
    if UNCORRECTED.get() is Correction.EXPRESSIONS:
        candidates = items(run, current, size)
    else:
        operands = collect(unsigned(run, current, size), [])
        candidates = (item for item in pathitems.each(operands) if type(item) in NUMBERS)
    yield from islice(candidates, 1)


def _negate(condition: Condition, run: Run, current: Any, size: int) -> bool | None:
    result = condition(run, current, size)
    return None if result is None else not result


def _connect(
    deciding: bool, left: Condition, right: Condition, run: Run, current: Any, size: int
) -> bool | None:
    """Evaluate OR, for which true is `deciding`, or AND. That value decides even if the other one is unknown."""
    pause()
    first = left(run, current, size)
    if first is deciding:
        return deciding
    second = right(run, current, size)
    return None if first is None and second is not deciding else second


def _exists(witnesses: Items, run: Run, current: Any, size: int) -> bool | None:
    try:
        return bool(collect(witnesses(run, current, size), []))
    except SqlError as error:
        if is_data_error(error):
            return None
        raise


def _matches(flags: str, run: Run, text: Any, pattern: str) -> bool | None:
    return like_regex(text, pattern, flags) if type(text) is str else None


def _any_pair(
    is_lax: bool,
    test: Callable[[Run, Any, Any], bool | None],
    left: Operand,
    right: Operand,
    run: Run,
    current: Any,
    size: int,
) -> bool | None:
    """Test each pair of the operands' items. True outranks unknown in lax mode, and unknown does in strict mode."""
    try:
        lefts = left(run, current, size)
        rights = right(run, current, size)
    except SqlError as error:
        if is_data_error(error):
            return None
        raise
    deciding = True if is_lax else None
    outcome: bool | None = False
    for first in lefts:
        for second in rights:
            pause()
            result = test(run, first, second)
            if result is deciding:
                return result
            if result is not False:
                outcome = result
    return outcome
