"""Evaluates SQL/JSON paths: `jsonb_path_query`, `@?` and related functions.

In lax mode, arrays are wrapped and unwrapped as each step requires, and a missing key or element yields nothing. In
strict mode, these cases are errors. Inside a filter, a data error (SQLSTATE class 22) makes the condition unknown
instead of failing the query.
"""

from __future__ import annotations

import math
import operator as op
from collections.abc import Callable, Iterator
from contextlib import suppress
from decimal import Decimal
from itertools import islice
from typing import Any, Final, NamedTuple

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.large_values import FEW_PARTS, PART_BYTES, Progress, paced, pause
from txndb.sql.types.context import EvalContext
from txndb.sql.types.corrections import UNCORRECTED
from txndb.sql.types.json import pathtimes
from txndb.sql.types.json.pathcasts import CONVERSIONS, convert
from txndb.sql.types.json.pathtext import DATETIME_METHODS, Node, like_regex, parse
from txndb.sql.types.json.pathtimes import PathDateTime
from txndb.sql.types.json.scalars import KINDS
from txndb.sql.types.json.text import dump, load
from txndb.sql.types.numeric import decimals

_TESTS: Final = {"==": op.eq, "!=": op.ne, "<": op.lt, "<=": op.le, ">": op.gt, ">=": op.ge}


class _Unknown(Exception):
    """Raised when a JSON path condition evaluates to unknown, which is neither true nor false."""


def _kind(value: Any) -> str:
    if value is None:
        return "null"
    if isinstance(value, bool):
        return "boolean"
    return value.kind if type(value) is PathDateTime else KINDS.get(type(value), "number")


class _Place(NamedTuple):
    """A step's context: the value of `@`, the array size for `last`, and whether missing items are ignored."""

    current: Any
    size: int
    lenient: bool


class _Run:
    """The state of one evaluation of a path: the mode, the value of `$`, and the variables."""

    def __init__(
        self, mode: str, root: Any, variables: Any, ctx: EvalContext | None, *, reads_zone_names: bool
    ) -> None:
        if type(variables) is not dict:
            raise sql_error(SqlState.INVALID_PARAMETER_VALUE, '"vars" argument is not an object')
        self.ctx = ctx
        self.reads_zone_names = reads_zone_names
        self.objects: dict[int, tuple[int, Any]] = {}
        """Maps the `id()` of each object that `.keyvalue()` has expanded to the number in its "id" field, and the
        object.
        """
        self.lax = mode == "lax"
        self.root = root
        self.variables = variables

    def values(self, node: Node, current: Any, size: int = 0) -> Iterator[Any]:
        """Yield the items of an expression. A condition yields true, false or null."""
        kind = node[0]
        if kind == "value":
            yield node[1]
        elif kind == "$":
            yield self.root
        elif kind == "@":
            yield current
        elif kind == "last":
            yield size - 1
        elif kind == "parens":
            yield from self.values(node[1], current, size)
        elif kind == "variable":
            yield self._variable(node[1])
        elif kind == "path":
            found = self.values(node[1], current, size)
            lenient = self.lax
            for step in node[2]:
                found = self._step(step, found, _Place(current, size, lenient))
                lenient |= step[0] == "deep"
            yield from found
        elif kind in ("arithmetic", "sign"):
            yield from self._arithmetic(node, current, size)
        else:
            try:
                yield self.test(node, current, size)
            except _Unknown:
                yield None

    def witnesses(self, node: Node, current: Any, size: int = 0) -> Iterator[Any]:
        """Yield items that show whether an expression has any. In lax mode, a sign skips those that are no numbers."""
        if not self.lax:
            yield from self.values(node, current, size)
            return
        while node[0] == "parens":
            node = node[1]
        if node[0] == "sign" and not UNCORRECTED.get():
            operands = _collected(self._unwrapped(node[2], current, size))
            yield from islice((value for value in paced(operands) if _kind(value) == "number"), 1)
        else:
            yield from islice(self.values(node, current, size), 1)

    def _variable(self, name: str) -> Any:
        if name not in self.variables:
            raise sql_error(SqlState.UNDEFINED_OBJECT, f'could not find jsonpath variable "{name}"')
        return self.variables[name]

    def _step(self, step: Node, values: Iterator[Any], place: _Place) -> Iterator[Any]:
        take: Callable[[Node, Any, _Place], Iterator[Any]] = getattr(self, f"_{step[0]}")
        of_items = step[0] == "method" and step[1] not in ("type", "size")
        unwraps = self.lax and (of_items or step[0] in ("member", "members", "filter"))
        for value in values:
            pause()
            if unwraps and type(value) is list:
                for inner in paced(value):
                    yield from take(step, inner, place)
            else:
                yield from take(step, value, place)

    def _member(self, step: Node, value: Any, place: _Place) -> Iterator[Any]:
        if type(value) is dict and step[1] in value:
            yield value[step[1]]
        elif not place.lenient:
            if type(value) is dict:
                raise sql_error(
                    SqlState.SQL_JSON_MEMBER_NOT_FOUND, f'JSON object does not contain key "{step[1]}"'
                )
            raise sql_error(
                SqlState.SQL_JSON_MEMBER_NOT_FOUND,
                "jsonpath member accessor can only be applied to an object",
            )

    def _members(self, step: Node, value: Any, place: _Place) -> Iterator[Any]:
        if type(value) is dict:
            yield from value.values()
        elif not place.lenient:
            raise sql_error(
                SqlState.SQL_JSON_OBJECT_NOT_FOUND,
                "jsonpath wildcard member accessor can only be applied to an object",
            )

    def _items(self, step: Node, value: Any, place: _Place) -> Iterator[Any]:
        if type(value) is list:
            yield from value
        elif self.lax:
            yield value
        elif not place.lenient:
            raise sql_error(
                SqlState.SQL_JSON_ARRAY_NOT_FOUND,
                "jsonpath wildcard array accessor can only be applied to an array",
            )

    def _subscripts(self, step: Node, value: Any, place: _Place) -> Iterator[Any]:
        if type(value) is not list:
            if not place.lenient:
                raise sql_error(
                    SqlState.SQL_JSON_ARRAY_NOT_FOUND,
                    "jsonpath array accessor can only be applied to an array",
                )
            if not self.lax:
                return
            value = [value]
        for low, high in step[1]:
            first = self._index(low, place.current, len(value))
            last = first if high is None else self._index(high, place.current, len(value))
            if not place.lenient and not (0 <= first <= last < len(value)):
                raise sql_error(
                    SqlState.INVALID_SQL_JSON_SUBSCRIPT, "jsonpath array subscript is out of bounds"
                )
            yield from value[max(first, 0) : max(last + 1, 0)]

    def _index(self, node: Node, current: Any, size: int) -> int:
        found = _collected(self.values(node, current, size))
        if len(found) != 1 or _kind(found[0]) != "number":
            raise sql_error(
                SqlState.INVALID_SQL_JSON_SUBSCRIPT, "jsonpath array subscript is not a single numeric value"
            )
        if not -(2**31) <= found[0] < 2**31:
            raise sql_error(
                SqlState.INVALID_SQL_JSON_SUBSCRIPT, "jsonpath array subscript is out of integer range"
            )
        return int(found[0])

    def _deep(self, step: Node, value: Any, place: _Place) -> Iterator[Any]:
        _, low, high = step

        def below(inner: Any, level: int) -> Iterator[Any]:
            leaf = level > 0 and type(inner) not in (dict, list)
            if (leaf and high is None) if low is None else level >= low:
                yield inner
            if high is None or level < high:
                children = inner.values() if type(inner) is dict else inner if type(inner) is list else ()
                for child in paced(children):
                    yield from below(child, level + 1)

        return below(value, 0)

    def _filter(self, step: Node, value: Any, place: _Place) -> Iterator[Any]:
        if self.holds(step[1], value, place.size):
            yield value

    def _method(self, step: Node, value: Any, place: _Place) -> Iterator[Any]:
        name = step[1]
        kind = _kind(value)
        if name == "type":
            yield kind
        elif name == "size":
            if kind != "array" and not self.lax:
                raise sql_error(
                    SqlState.SQL_JSON_ARRAY_NOT_FOUND,
                    "jsonpath item method .size() can only be applied to an array",
                )
            yield len(value) if kind == "array" else 1
        elif name == "double":
            yield _double(value, kind)
        elif name == "keyvalue":
            if kind != "object":
                message = "jsonpath item method .keyvalue() can only be applied to an object"
                raise sql_error(SqlState.SQL_JSON_OBJECT_NOT_FOUND, message)
            number, _ = self.objects.setdefault(id(value), (len(self.objects), value))
            for key, inner in value.items():
                yield {"id": number, "key": key, "value": inner}
        elif name in CONVERSIONS:
            yield convert(name, value, kind, step[2])
        elif name in DATETIME_METHODS:
            if kind != "string":
                raise sql_error(
                    SqlState.INVALID_ARGUMENT_FOR_SQL_JSON_DATETIME_FUNCTION,
                    f"jsonpath item method .{name}() can only be applied to a string",
                )
            yield pathtimes.apply_method(
                name, value, step[2], self.ctx, reads_zone_names=self.reads_zone_names
            )
        else:
            if kind != "number":
                message = f"jsonpath item method .{name}() can only be applied to a numeric value"
                raise sql_error(SqlState.NON_NUMERIC_SQL_JSON_ITEM, message)
            rounding = {"ceiling": decimals.ceiling, "floor": decimals.floor, "abs": decimals.absolute}
            yield rounding[name](Decimal(value))

    def _arithmetic(self, node: Node, current: Any, size: int) -> Iterator[Any]:
        if node[0] == "sign":
            for value in self._unwrapped(node[2], current, size):
                if _kind(value) != "number":
                    raise sql_error(
                        SqlState.SQL_JSON_NUMBER_NOT_FOUND,
                        f"operand of unary jsonpath operator {node[1]} is not a numeric value",
                    )
                yield decimals.negate(Decimal(value)) if node[1] == "-" else value
            return
        sides = []
        for side, word in ((node[2], "left"), (node[3], "right")):
            found = _collected(self._unwrapped(side, current, size))
            if len(found) != 1 or _kind(found[0]) != "number":
                message = f"{word} operand of jsonpath operator {node[1]} is not a single numeric value"
                raise sql_error(SqlState.SINGLETON_SQL_JSON_ITEM_REQUIRED, message)
            sides.append(Decimal(found[0]))
        operators = {
            "+": decimals.add,
            "-": decimals.subtract,
            "*": decimals.multiply,
            "/": decimals.divide,
            "%": decimals.modulo,
        }
        yield operators[node[1]](*sides)

    def _unwrapped(self, node: Node, current: Any, size: int = 0) -> Iterator[Any]:
        for value in self.values(node, current, size):
            if self.lax and type(value) is list:
                yield from value
            else:
                yield value

    # --- conditions

    def holds(self, node: Node, current: Any, size: int) -> bool:
        """Whether a condition is true."""
        try:
            return self.test(node, current, size)
        except _Unknown:
            return False

    def test(self, node: Node, current: Any, size: int) -> bool:
        """Evaluate a condition; raises `_Unknown` if it is neither true nor false."""
        match node:
            case ("parens", inner):
                return self.test(inner, current, size)
            case ("not", inner):
                return not self.test(inner, current, size)
            case ("and" | "or" as word, left, right):
                return self._both(word == "or", left, right, current, size)
            case ("unknown", inner):
                try:
                    self.test(inner, current, size)
                except _Unknown:
                    return True
                return False
            case ("exists", inner):
                return bool(_found(self.witnesses(inner, current, size)))
            case ("compare", sign, left, right):
                ones, others = (_found(self._unwrapped(side, current, size)) for side in (left, right))
                return self._any(_compare(sign, a, b, self.ctx) for a in ones for b in others)
            case ("starts", left, right):
                ones = _found(self._unwrapped(left, current, size))
                others = _found(self.values(right, current))
                return self._any(
                    a.startswith(b) if type(a) is type(b) is str else None for a in ones for b in others
                )
        _, left, pattern, flags = node
        ones = _found(self._unwrapped(left, current, size))
        return self._any(like_regex(one, pattern, flags) if type(one) is str else None for one in ones)

    def _both(self, end: bool, left: Node, right: Node, current: Any, size: int) -> bool:
        """Evaluate OR (if `end` is true) or AND (if it is false) in three-valued logic.

        An operand equal to `end` decides the result, even if the other one is unknown.
        """
        unknown = False
        for side in (left, right):
            try:
                if self.test(side, current, size) is end:
                    return end
            except _Unknown:
                unknown = True
        if unknown:
            raise _Unknown
        return not end

    def _any(self, results: Iterator[bool | None]) -> bool:
        """Combine the results of testing each item (None is unknown) into one: true if any of them is true.

        An unknown result raises `_Unknown`, except in lax mode when another result is true.
        """
        unknown = found = False
        for result in results:
            pause()
            unknown |= result is None
            found |= result is True
            if found if self.lax else unknown:
                break
        if unknown and not (found and self.lax):
            raise _Unknown
        return found


def is_data_error(error: SqlError) -> bool:
    """Whether an error is a data exception, which filters and `silent` suppress."""
    return error.code[:2] == "22"


def _collected(values: Iterator[Any]) -> list[Any]:
    items = list(islice(values, FEW_PARTS))
    if len(items) == FEW_PARTS:
        progress = Progress()
        for item in values:
            progress.add(PART_BYTES)
            items.append(item)
    return items


def _found(values: Iterator[Any]) -> list[Any]:
    try:
        return _collected(values)
    except SqlError as error:
        if is_data_error(error):
            raise _Unknown from None
        raise


def _double(value: Any, kind: str) -> Any:
    if kind not in ("string", "number"):
        message = "jsonpath item method .double() can only be applied to a string or numeric value"
        raise sql_error(SqlState.NON_NUMERIC_SQL_JSON_ITEM, message)
    with suppress(SqlError):
        number = float(decimals.parse_numeric(value) if kind == "string" else Decimal(value))
        if math.isfinite(number):
            return decimals.from_float(number) if kind == "string" else value
    raise sql_error(
        SqlState.NON_NUMERIC_SQL_JSON_ITEM,
        "argument of jsonpath item method .double() is not a double precision number",
    )


def _compare(sign: str, a: Any, b: Any, ctx: EvalContext | None) -> bool | None:
    if type(a) is type(b) is PathDateTime:
        keys = pathtimes.order_keys(a, b, ctx)
        return None if keys is None else bool(_TESTS[sign](*keys))
    kind = _kind(a)
    other = _kind(b)
    if kind != other:
        if "null" in (kind, other):
            return sign == "!="
        return None
    if kind in ("array", "object"):
        return None
    if kind == "null":
        return sign in ("==", "<=", ">=")
    return bool(_TESTS[sign](a, b))


# --- functions; each is given a context only by its twin whose name ends in _tz


def _run(
    value: str,
    path: str,
    variables: str = "{}",
    silent: bool = False,
    *,
    ctx: EvalContext | None,
    reads_zone_names: bool,
    any_: bool = False,
) -> tuple[list[Any], bool]:
    """Evaluate a JSON path. Return the items found, and whether evaluation stopped at an error that `silent`
    suppressed.

    `any_` means that the caller only asks whether an item exists, so lax mode stops at the first one.
    """
    mode, tree = parse(path)
    run = _Run(mode, load(value), load(variables), ctx, reads_zone_names=reads_zone_names)
    found = []
    progress = Progress()
    try:
        for item in (run.witnesses if any_ else run.values)(tree, run.root):
            progress.add(PART_BYTES)
            found.append(str(item) if type(item) is PathDateTime else item)
    except SqlError as error:
        if silent and is_data_error(error):
            return found, True
        raise
    return found, False


def items_of(
    root: Any,
    path: str,
    variables: dict[str, Any],
    ctx: EvalContext,
    *,
    reads_zone_names: bool,
    only_any: bool = False,
) -> list[Any]:
    """Evaluate a JSON path over loaded values for SQL/JSON. With `only_any`, lax mode stops at the first item."""
    mode, tree = parse(path)
    run = _Run(mode, root, variables, ctx, reads_zone_names=reads_zone_names)
    return _collected((run.witnesses if only_any else run.values)(tree, root))


def query_array(*args: Datum, ctx: EvalContext | None = None, reads_zone_names: bool = False) -> str:
    """Implement `jsonb_path_query_array`."""
    return dump(_run(*args, ctx=ctx, reads_zone_names=reads_zone_names)[0])


def query_first(*args: Datum, ctx: EvalContext | None = None, reads_zone_names: bool = False) -> str | None:
    """Implement `jsonb_path_query_first`."""
    found, _ = _run(*args, ctx=ctx, reads_zone_names=reads_zone_names)
    return dump(found[0]) if found else None


def query_rows(
    *args: Datum, ctx: EvalContext | None = None, reads_zone_names: bool = False
) -> Iterator[tuple[str]]:
    """Implement `jsonb_path_query`."""
    return ((dump(found),) for found in _run(*args, ctx=ctx, reads_zone_names=reads_zone_names)[0])


def exists(*args: Datum, ctx: EvalContext | None = None, reads_zone_names: bool = False) -> bool | None:
    """Implement `jsonb_path_exists` and `@?`."""
    found, failed = _run(*args, ctx=ctx, reads_zone_names=reads_zone_names, any_=True)
    return None if failed else bool(found)


def match(
    value: str,
    path: str,
    variables: str = "{}",
    silent: bool = False,
    *,
    ctx: EvalContext | None = None,
    reads_zone_names: bool = False,
) -> bool | None:
    """Implement `jsonb_path_match` and `@@`."""
    found, _ = _run(value, path, variables, silent, ctx=ctx, reads_zone_names=reads_zone_names)
    only: object = found[0] if len(found) == 1 else found
    if only is None or isinstance(only, bool):
        return only
    if silent:
        return None
    raise sql_error(SqlState.SINGLETON_SQL_JSON_ITEM_REQUIRED, "single boolean result is expected")


def zoned(function: Callable[..., Datum]) -> Callable[..., Datum]:
    """Return the `_tz` variant of a path function, such as `jsonb_path_query_tz`.

    It takes an `EvalContext` first, which supplies the session's time zone for comparisons of dates and times.
    """
    return lambda ctx, *args: function(*args, ctx=ctx)
