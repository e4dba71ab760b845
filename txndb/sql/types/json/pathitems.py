"""What the accessors, methods and comparisons of a JSON path do to one item. `pathcode` puts them together.

A step is *lenient* if it yields nothing for an item of the wrong structure, instead of failing. That holds in lax mode,
and after `.**`.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from decimal import Decimal
from typing import Any, Final, NoReturn

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.large_values import FEW_PARTS, paced, pause
from txndb.sql.types.context import EvalContext
from txndb.sql.types.json import pathtimes
from txndb.sql.types.json.pathcasts import CONVERSIONS, convert
from txndb.sql.types.json.pathtext import DATETIME_METHODS
from txndb.sql.types.json.pathtimes import PathDateTime
from txndb.sql.types.numeric import decimals

NUMBERS: Final = frozenset((int, Decimal))
_KINDS: Final[dict[type, str]] = {
    type(None): "null",
    bool: "boolean",
    int: "number",
    Decimal: "number",
    str: "string",
    list: "array",
    dict: "object",
}
_ROUNDINGS: Final = {"ceiling": decimals.ceiling, "floor": decimals.floor, "abs": decimals.absolute}


class Run:
    """The state of one evaluation of a path."""

    __slots__ = ("ctx", "objects", "reads_zone_names", "root", "variables")

    def __init__(
        self, root: Any, variables: dict[str, Any], ctx: EvalContext | None, reads_zone_names: bool
    ) -> None:
        self.root = root
        self.variables = variables
        self.ctx = ctx
        self.reads_zone_names = reads_zone_names
        self.objects: dict[int, tuple[int, Any]] = {}
        """For the `id()` of each object that `.keyvalue()` has expanded, its number and the object."""

    def variable(self, name: str) -> Any:
        if name not in self.variables:
            raise sql_error(SqlState.UNDEFINED_OBJECT, f'could not find jsonpath variable "{name}"')
        return self.variables[name]


Subscript = int | Callable[[Run, Any, int], list[Any]]
"""A constant, or a function of the run, `@` and the array's size that returns the items of an expression."""


def each(items: Collection[Any]) -> Iterable[Any]:
    """Iterate with pauses. Even a few items count, because the loops of a path may be nested to any depth."""
    if len(items) > FEW_PARTS:
        return paced(items)
    pause(1 + len(items) // 2)
    return items


# --- accessors


def refuse_member(item: Any, key: str) -> NoReturn:
    if type(item) is dict:
        raise sql_error(SqlState.SQL_JSON_MEMBER_NOT_FOUND, f'JSON object does not contain key "{key}"')
    raise sql_error(
        SqlState.SQL_JSON_MEMBER_NOT_FOUND, "jsonpath member accessor can only be applied to an object"
    )


def members(is_lenient: bool, run: Run, item: Any, current: Any) -> Iterable[Any]:
    """Implement `.*`."""
    if type(item) is dict:
        return each(item.values())
    if is_lenient:
        return ()
    raise sql_error(
        SqlState.SQL_JSON_OBJECT_NOT_FOUND,
        "jsonpath wildcard member accessor can only be applied to an object",
    )


def elements(is_lenient: bool, run: Run, item: Any, current: Any) -> Iterable[Any]:
    """Implement `[*]` in strict mode."""
    if type(item) is list:
        return each(item)
    if is_lenient:
        return ()
    raise sql_error(
        SqlState.SQL_JSON_ARRAY_NOT_FOUND, "jsonpath wildcard array accessor can only be applied to an array"
    )


def slices(
    bounds: Sequence[tuple[Subscript, Subscript | None]],
    run: Run,
    item: Any,
    current: Any,
    *,
    is_lax: bool,
    is_lenient: bool,
) -> Iterator[Any]:
    """Implement subscripts such as `[0, 2 to last]`."""
    if type(item) is not list:
        if not is_lenient:
            raise sql_error(
                SqlState.SQL_JSON_ARRAY_NOT_FOUND, "jsonpath array accessor can only be applied to an array"
            )
        if not is_lax:
            return
        item = [item]
    size = len(item)
    for low, high in bounds:
        first = last = low if isinstance(low, int) else _index(low(run, current, size))
        if high is not None:
            last = high if isinstance(high, int) else _index(high(run, current, size))
        if not is_lenient and not (0 <= first <= last < size):
            raise sql_error(SqlState.INVALID_SQL_JSON_SUBSCRIPT, "jsonpath array subscript is out of bounds")
        yield from each(item[max(first, 0) : max(last + 1, 0)])


def is_index(number: int | Decimal) -> bool:
    return -(2**31) <= number < 2**31


def _index(items: list[Any]) -> int:
    if len(items) != 1 or type(items[0]) not in NUMBERS:
        raise sql_error(
            SqlState.INVALID_SQL_JSON_SUBSCRIPT, "jsonpath array subscript is not a single numeric value"
        )
    if not is_index(items[0]):
        raise sql_error(
            SqlState.INVALID_SQL_JSON_SUBSCRIPT, "jsonpath array subscript is out of integer range"
        )
    return int(items[0])


def descendants(
    low: int | None, high: int | None, run: Run, item: Any, current: Any, level: int = 0
) -> Iterator[Any]:
    """Implement `.**{low to high}`, where None stands for `last`."""
    is_container = type(item) is dict or type(item) is list
    if (level > 0 and not is_container and high is None) if low is None else level >= low:
        yield item
    if is_container and (high is None or level < high):
        for child in each(item.values() if type(item) is dict else item):
            yield from descendants(low, high, run, child, current, level + 1)


# --- methods and signs


def key_values(run: Run, item: Any, current: Any) -> Iterator[Any]:
    """Implement `.keyvalue()`."""
    if type(item) is not dict:
        message = "jsonpath item method .keyvalue() can only be applied to an object"
        raise sql_error(SqlState.SQL_JSON_OBJECT_NOT_FOUND, message)
    number, _ = run.objects.setdefault(id(item), (len(run.objects), item))
    for key, value in each(item.items()):
        yield {"id": number, "key": key, "value": value}


def apply_method(name: str, arguments: tuple[Any, ...], is_lax: bool, run: Run, item: Any) -> Any:
    """Apply a method that returns one item."""
    pause()
    kind = _KINDS.get(type(item)) or item.kind
    if name == "type":
        return kind
    if name == "size":
        if kind != "array" and not is_lax:
            message = "jsonpath item method .size() can only be applied to an array"
            raise sql_error(SqlState.SQL_JSON_ARRAY_NOT_FOUND, message)
        return len(item) if kind == "array" else 1
    if name == "double":
        return _double(item, kind)
    if name in CONVERSIONS:
        return convert(name, item, kind, arguments)
    if name in DATETIME_METHODS:
        if kind != "string":
            message = f"jsonpath item method .{name}() can only be applied to a string"
            raise sql_error(SqlState.INVALID_ARGUMENT_FOR_SQL_JSON_DATETIME_FUNCTION, message)
        return pathtimes.apply_method(name, item, arguments, run.ctx, reads_zone_names=run.reads_zone_names)
    if kind != "number":
        message = f"jsonpath item method .{name}() can only be applied to a numeric value"
        raise sql_error(SqlState.NON_NUMERIC_SQL_JSON_ITEM, message)
    return _ROUNDINGS[name](Decimal(item))


def _double(item: Any, kind: str) -> Any:
    if kind not in ("string", "number"):
        message = "jsonpath item method .double() can only be applied to a string or numeric value"
        raise sql_error(SqlState.NON_NUMERIC_SQL_JSON_ITEM, message)
    with suppress(SqlError):
        number = float(decimals.parse_numeric(item) if kind == "string" else Decimal(item))
        if math.isfinite(number):
            return decimals.from_float(number) if kind == "string" else item
    raise sql_error(
        SqlState.NON_NUMERIC_SQL_JSON_ITEM,
        "argument of jsonpath item method .double() is not a double precision number",
    )


def apply_sign(sign: str, run: Run, item: Any) -> Any:
    if type(item) not in NUMBERS:
        message = f"operand of unary jsonpath operator {sign} is not a numeric value"
        raise sql_error(SqlState.SQL_JSON_NUMBER_NOT_FOUND, message)
    return decimals.negate(Decimal(item)) if sign == "-" else item


# --- tests, which return None for unknown


def compare(test: Callable[[Any, Any], bool], run: Run, left: Any, right: Any) -> bool | None:
    """Compare two items with an operator such as `operator.lt`."""
    if type(left) is type(right) is PathDateTime:
        keys = pathtimes.order_keys(left, right, run.ctx)
        return None if keys is None else test(*keys)
    if left is None or right is None:
        # Null equals itself. It differs from any other item, but is neither less nor greater.
        return test(0, 0) if left is right else test(0, 1) and test(1, 0)
    kind = _KINDS.get(type(left))
    if kind != _KINDS.get(type(right)) or kind in ("array", "object"):
        return None
    return test(left, right)


def starts_with(run: Run, text: Any, prefix: Any) -> bool | None:
    return text.startswith(prefix) if type(text) is type(prefix) is str else None
