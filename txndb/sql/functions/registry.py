"""The built-in functions, operators and aggregates by name."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from itertools import product
from typing import Final, Literal, TypeVar

from txndb.sql.functions import (
    acl,
    aggregates,
    arithmetic,
    arrays,
    bits,
    bytea,
    column_size,
    comparison,
    datetime,
    enums,
    extensions,
    hashes,
    json,
    lsn,
    math,
    network,
    ordered_sets,
    points,
    random_values,
    ranges,
    regexp,
    series,
    statistics,
    string,
    text_search,
    triggers,
    uuids,
    window,
    xml,
)
from txndb.sql.functions.definition import (
    Aggregate,
    Builtin,
    Function,
    Operator,
    SetFunction,
    WindowFunction,
    added,
)
from txndb.sql.types.core import ANY, type_extension
from txndb.sql.types.safeguards import USERS_FIRST

B = TypeVar("B", bound=Builtin)

_DECLARED: Final[tuple[Builtin, ...]] = (
    *acl.BUILTINS,
    *aggregates.BUILTINS,
    *arithmetic.BUILTINS,
    *arrays.BUILTINS,
    *bits.BUILTINS,
    *bytea.BUILTINS,
    *column_size.BUILTINS,
    *comparison.BUILTINS,
    *datetime.BUILTINS,
    *enums.BUILTINS,
    *extensions.BUILTINS,
    *hashes.BUILTINS,
    *json.BUILTINS,
    *lsn.BUILTINS,
    *math.BUILTINS,
    *network.BUILTINS,
    *ordered_sets.BUILTINS,
    *points.BUILTINS,
    *random_values.BUILTINS,
    *ranges.BUILTINS,
    *regexp.BUILTINS,
    *series.BUILTINS,
    *statistics.BUILTINS,
    *string.BUILTINS,
    *text_search.BUILTINS,
    *triggers.BUILTINS,
    *uuids.BUILTINS,
    *window.BUILTINS,
    *xml.BUILTINS,
)


def volatility_of(function: Function, needs: str | None) -> Literal["i", "s", "v"]:
    """Return the declared volatility, or the minimum that `needs` implies if that is higher."""
    if needs is None:
        return function.volatility
    return "v" if needs in ("clock", "rand") or function.volatility == "v" else "s"


def signatures_of(declared: Builtin) -> Iterator[tuple[str, int]]:
    """Return each pair of a name and a number of arguments with which a built-in can be called."""
    count = len(declared.arg_types)
    return product((declared.name, *declared.aliases), range(count - declared.optional, count + 1))


def overload_for(declared: B, name: str, arg_count: int) -> B:
    """Return the overload for one of the signatures of a built-in."""
    if name == declared.name and arg_count == len(declared.arg_types):
        return declared
    return replace(declared, name=name, arg_types=declared.arg_types[:arg_count])


def overloads_of(declared: B) -> Iterator[B]:
    """Yield an overload for each alias and each possible number of arguments."""
    for name, arg_count in signatures_of(declared):
        yield overload_for(declared, name, arg_count)


def _with_precedence(declared: B) -> B:
    """Give a built-in the precedence of the types in its signature."""
    oids = (*declared.args, (declared.variadic or declared.result).oid, declared.result.oid)
    return declared if USERS_FIRST.isdisjoint(oids) else replace(declared, always_yields=True)


def _by_name(kind: type[B]) -> dict[str, list[B]]:
    """Return the declared built-ins of one class, such as `Operator`, as a map from each name to its overloads."""
    table: dict[str, list[B]] = {}
    for declared in _DECLARED:
        if type(declared) is not kind:
            continue
        if isinstance(declared, Function) and declared.needs:
            declared = replace(declared, volatility=volatility_of(declared, declared.needs))
        if declared.args and not declared.extension and (extension := type_extension(declared.args[0])):
            declared = replace(declared, extension=extension)
        assert isinstance(declared, kind)
        for overload in overloads_of(_with_precedence(declared)):
            table.setdefault(overload.name, []).append(overload)
    return table


FUNCTIONS: Final = _by_name(Function)
OPERATORS: Final = _by_name(Operator)
SET_FUNCTIONS: Final = _by_name(SetFunction)
AGGREGATES: Final = _by_name(Aggregate)
WINDOW_FUNCTIONS: Final = _by_name(WindowFunction)

ORDERED_SETS: Final = frozenset(name for name, overloads in AGGREGATES.items() if overloads[0].ordered_set)
PARAMETERS: Final[dict[str, list[str]]] = {}
"""The lists of parameter names of each function that can be called in named notation."""
for _declared in _DECLARED:
    if _declared.parameters:
        PARAMETERS.setdefault(_declared.name, []).append(_declared.parameters)
FUNCTION_EXTENSIONS: Final = {"gen_random_uuid": "pgcrypto"} | {
    one.name: one.extension
    for table in (FUNCTIONS, SET_FUNCTIONS, AGGREGATES)
    for overloads in table.values()
    for one in overloads
    if one.extension
}
"""Maps each function name that an extension provides to that extension. Some, such as `replace`, are in
pg_catalog too.
"""
EXTENSION_NAMES: Final = frozenset(
    name for name, found in (SET_FUNCTIONS | FUNCTIONS).items() if all(one.extension for one in found)
)
"""The names of the functions that only an extension has."""


SPECIAL_FORMS: Final = {
    form.name: form
    for version, names in (
        (16, "json_array json_arrayagg json_objectagg"),
        (17, "json_exists json_query json_scalar json_serialize json_table json_value merge_action"),
    )
    for form in added(version, *(Builtin(name, (), ANY) for name in names.split()))
}
"""The names that look like functions but that the binder handles, and that users may have given to their own."""


def function_exists(name: str) -> bool:
    """Return whether a built-in scalar function has this name."""
    return name in FUNCTIONS


def is_aggregate(name: str) -> bool:
    """Return whether a built-in aggregate has this name."""
    return name in AGGREGATES
