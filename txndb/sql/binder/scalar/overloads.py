"""Overload resolution for user-defined functions, and the concrete types of their polymorphic parameters.

Each function of that name becomes a candidate with one declared type per written argument: defaults are left out,
VARIADIC is repeated, and named arguments are in the call's order. Among candidates with the same types, the one earlier
in the search path wins. `functions.resolve` chooses among the rest, as it does for built-in functions.

Reference: PostgreSQL 15 documentation, 10.3 "Functions".
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from txndb.exceptions import ignoring_expected_errors
from txndb.sql import functions as builtin
from txndb.sql.binder.scalar.functions import SET_RETURNING, argument_names, set_returning
from txndb.sql.binder.scope import BindContext
from txndb.sql.catalog.descriptors import FunctionDesc
from txndb.sql.catalog.extensions import may_name_built_in
from txndb.sql.catalog.visibility import built_in_rank, find_functions
from txndb.sql.functions import resolve
from txndb.sql.functions.definition import Builtin
from txndb.sql.functions.lookup import not_unique, resolve_set
from txndb.sql.functions.registry import EXTENSION_NAMES, FUNCTION_EXTENSIONS, FUNCTIONS, SPECIAL_FORMS
from txndb.sql.parse import ast
from txndb.sql.plan.expr import Const
from txndb.sql.types.core import (
    ANY,
    ANYARRAY,
    ANYCOMPATIBLE,
    ANYCOMPATIBLEARRAY,
    ANYELEMENT,
    ANYENUM,
    ANYNONARRAY,
    SqlType,
    type_by_oid,
)

_FAMILIES: Final = (
    (ANYARRAY.oid, ANYELEMENT.oid, ANYNONARRAY.oid, ANYENUM.oid),
    (ANYCOMPATIBLE.oid, ANYCOMPATIBLEARRAY.oid),
)
"""The two families of polymorphic types, anyelement and anycompatible. Each resolves to one element type."""
_ELEMENTS: Final = {ANYARRAY.oid: ANYELEMENT.oid, ANYCOMPATIBLEARRAY.oid: ANYCOMPATIBLE.oid}


class Overload(NamedTuple):
    """A candidate function as one call would use it. `function` is None for the built-in one."""

    function: FunctionDesc | None
    args: tuple[int, ...]
    places: tuple[int, ...] = ()
    """For each argument of the call, the index of the declared parameter that receives it."""
    spread: bool = False
    """Whether the last arguments are the elements of a VARIADIC array."""
    rank: float = -1


def visible_functions(
    st: BindContext, parts: Sequence[str], position: int = 1
) -> list[tuple[int, FunctionDesc]]:
    """Return the functions that a name may refer to, each with its schema's rank in the search path."""
    return find_functions(st.naming_for(parts, position), parts)


def callable_functions(st: BindContext, call: ast.FunctionCall) -> list[tuple[int, FunctionDesc]]:
    """Return the user-defined functions that a call may refer to, each with its schema's rank in the search path.

    A call from a stored definition, such as a view, already has its function's id, so it has at most one candidate.
    """
    if not call.oid:
        return visible_functions(st, call.name, call.pos)
    stored = None if call.oid == ast.BUILT_IN else st.catalog.by_id(call.oid)
    return [(0, stored)] if isinstance(stored, FunctionDesc) else []


def _overload(rank: int, function: FunctionDesc, call: ast.FunctionCall, names: list[str]) -> Overload | None:
    declared = function.arguments
    takes = [at for at, a in enumerate(declared) if function.procedure or a.mode in "ibv"]
    count = len(call.args) - len(names)
    if takes and declared[takes[-1]].mode == "v" and not call.variadic and len(call.args) >= len(takes):
        if names:
            return None
        array = declared[takes[-1]].type_oid
        more = count - len(takes) + 1
        element = _ELEMENTS.get(array) or type_by_oid(array).element
        oids = [declared[at].type_oid for at in takes[:-1]] + [element] * more
        return Overload(function, tuple(oids), (*takes[:-1], *takes[-1:] * more), True, rank)
    left = {declared[at].name: at for at in takes[count:]}
    if count > len(takes) or not left.keys() >= set(names):
        return None
    places = (*takes[:count], *(left[name] for name in names))
    if any(declared[at].default is None for at in takes if at not in places):
        return None
    return Overload(function, tuple(declared[at].type_oid for at in places), places, False, rank)


def _built_in(st: BindContext, call: ast.FunctionCall, actual: list[SqlType]) -> Builtin | None:
    """Return the built-in function of this name that fits, if there is one, with the argument types that it takes."""
    name = call.name[-1]
    if name in SPECIAL_FORMS:
        return replace(SPECIAL_FORMS[name], arg_types=tuple(actual))
    found = st.virtual.find_function(name, len(actual))
    if found is not None:
        return found
    for row in FUNCTIONS.get(name, ()):
        if row.variadic == ANY and len(row.args) <= len(actual):  # it accepts any type, but never exactly
            return replace(row, arg_types=row.arg_types + (ANY,) * (len(actual) - len(row.args)))
    with ignoring_expected_errors():
        if name in SET_RETURNING:
            types = tuple(arg.type for arg in set_returning(st, name, [Const(t, None) for t in actual], 0)[0])
            return replace(resolve_set(name, types), arg_types=types)
        resolve = builtin.resolve_aggregate if builtin.is_aggregate(name) else builtin.resolve_function
        return resolve(name, actual)
    return None


def choose_overload(
    st: BindContext, call: ast.FunctionCall, actual: list[SqlType], domains: Sequence[int]
) -> Overload | None:
    """Choose the function for a call. Return None if none fits, and raise 42725 if several do. `domains` holds the
    domain id of each argument, where it is known."""
    names = argument_names(call)
    visible = callable_functions(st, call)
    candidates = [made for rank, f in visible if (made := _overload(rank, f, call, names)) is not None]
    may_be_built_in = len(call.name) == 1 or (
        call.name[-1] in FUNCTION_EXTENSIONS and may_name_built_in(st.naming, call.name)
    )
    if may_be_built_in and not (names or call.oid) and (own := _built_in(st, call, actual)) is not None:
        yields = own.yields_to_users(st.info.prefers_built_in_names) or _is_not_installed(st, call.name[-1])
        if yields and (found := _best(call, candidates, actual, domains)):
            return found
        candidates.append(Overload(None, own.args, rank=built_in_rank(st.naming, call.name)))
    return _best(call, candidates, actual, domains)


def _is_not_installed(st: BindContext, name: str) -> bool:
    """Return whether a built-in function name belongs only to an extension that is not installed in this database."""
    return name in EXTENSION_NAMES and not st.catalog.extension(
        st.info.database_id, FUNCTION_EXTENSIONS[name]
    )


def _best(
    call: ast.FunctionCall, candidates: list[Overload], actual: list[SqlType], domains: Sequence[int]
) -> Overload | None:
    def precedence(one: Overload) -> tuple[int, float, bool]:
        declared = [one.function.arguments[at].domain_id for at in one.places] if one.function else domains
        return sum(a != b for a, b in zip(declared, domains, strict=True)), one.rank, one.spread

    candidates.sort(key=precedence)
    first = {one.args: one for one in reversed(candidates)}
    oids = tuple(type_.oid for type_ in actual)
    try:
        found = first.get(oids) or resolve.choose(list(first.values()), oids)
    except resolve.AmbiguousError:
        raise not_unique(".".join(call.name), actual) from None
    if (
        found
        and sum(one.args == found.args and precedence(one) == precedence(found) for one in candidates) > 1
    ):
        raise not_unique(".".join(call.name), actual)
    return found


def concrete_types(declared: Sequence[int], actual: Sequence[SqlType]) -> Callable[[int], SqlType]:
    """Return a function that resolves a declared type oid, which may be polymorphic, to its type in one call.

    For example, if an `anyelement` parameter receives an int4, `anyarray` resolves to int4[].
    """
    elements: dict[int, SqlType | None] = {}
    for family in _FAMILIES:
        own = tuple(oid if oid in family else 0 for oid in declared)
        elements |= dict.fromkeys(family, resolve.bind_polymorphic(own, actual))
    return lambda oid: resolve.concrete(oid, elements.get(oid))


def is_determined(oid: int, inputs: Iterable[int]) -> bool:
    """Return whether parameters of the types `inputs` suffice to resolve the result type `oid`.

    A polymorphic result needs a polymorphic parameter of the same family, anyelement or anycompatible.
    """
    given = set(inputs)
    return all(oid not in family or not given.isdisjoint(family) for family in _FAMILIES)
