"""The functions of enumerated types."""

from __future__ import annotations

from functools import partial
from typing import Final

from txndb.sql.functions.definition import Builtin, Function, Types, with_types
from txndb.sql.types.context import EvalContext
from txndb.sql.types.core import ANYARRAY, ANYENUM


def _range(types: Types, ctx: EvalContext, low: int | None = None, high: int | None = None) -> list[int]:
    """Implement `enum_range`: return the values of an enum type in order.

    With two arguments, only the values from `low` to `high` are returned, and NULL means no bound. A single argument
    only determines the type.
    """
    values = ctx.names.enum_numbers(types[0].oid) if ctx.names is not None else []
    return [
        v for v in values if len(types) == 1 or ((low is None or low <= v) and (high is None or v <= high))
    ]


def _at(index: int, types: Types, ctx: EvalContext, _: int | None) -> int | None:
    values = _range(types, ctx)
    return values[index] if values else None


_function = partial(Function, strict=False, needs="session")
BUILTINS: Final[tuple[Builtin, ...]] = (
    _function("enum_first", (ANYENUM,), ANYENUM, with_types(partial(_at, 0))),
    _function("enum_last", (ANYENUM,), ANYENUM, with_types(partial(_at, -1))),
    _function("enum_range", (ANYENUM, ANYENUM), ANYARRAY, with_types(_range), optional=1),
)
