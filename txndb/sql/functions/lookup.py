"""Overload resolution for built-in functions, aggregates and operators, by PostgreSQL's rules.

The result is the chosen overload's declaration. Its `arg_types` lists the concrete type to which each argument must be
coerced, including each variadic argument. Resolution raises 42883 if no overload fits, and 42725 if several do.
COALESCE, NULLIF, CASE, GREATEST and LEAST are not functions: the binder handles them.
"""

from __future__ import annotations

import operator
from collections.abc import Sequence
from dataclasses import replace
from functools import lru_cache, partial
from typing import Any, Final, TypeVar

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.functions.comparison import WORDS, compare_records
from txndb.sql.functions.definition import (
    Aggregate,
    Builtin,
    Function,
    Generic,
    Implementation,
    Operator,
    SetFunction,
    Types,
    added,
    identity,
)
from txndb.sql.functions.ranges import user_overloads
from txndb.sql.functions.registry import (
    AGGREGATES,
    FUNCTIONS,
    OPERATORS,
    SET_FUNCTIONS,
    overloads_of,
    volatility_of,
)
from txndb.sql.functions.resolve import AmbiguousError, bind_polymorphic, choose, concrete
from txndb.sql.types.casts import find_cast
from txndb.sql.types.context import EvalContext
from txndb.sql.types.core import (
    ANY,
    CHAR_INTERNAL,
    DEFINITIONS,
    TEXT,
    UNKNOWN,
    VOID,
    Precedence,
    RangeTypes,
    SqlType,
    all_types,
    array_of,
    element_of,
    format_type,
    is_range,
    is_user_range,
)
from txndb.sql.types.ordering import elements, sort_key
from txndb.sql.types.representations import ValueKind
from txndb.sql.types.safeguards import YIELDING_EXTENSIONS, YIELDING_TYPES

B = TypeVar("B", bound=Builtin)
F = TypeVar("F", bound=Function)

Ranges = tuple[RangeTypes, ...]
"""The users' range types that a call's arguments belong to."""

_CAST_NAMES: Final = {t.name: t for t in all_types() if t.category not in "PXA"}
_DISTINCT: Final = ("IS DISTINCT FROM", "IS NOT DISTINCT FROM")
_ADD_CASTS: Final = "You might need to add explicit type casts."


def _signature(name: str, arg_types: Sequence[SqlType]) -> str:
    return f"{name}({', '.join(format_type(t.oid) for t in arg_types)})"


def missing(name: str, arg_types: Sequence[SqlType]) -> SqlError:
    """Return the error for a call that no function fits."""
    hint = f"No function matches the given name and argument types. {_ADD_CASTS}"
    return sql_error(
        SqlState.UNDEFINED_FUNCTION, f"function {_signature(name, arg_types)} does not exist", hint=hint
    )


def by_name_or_oid(name: str, fn: Implementation) -> Generic:
    """Wrap a function that is declared for any type, because it takes a name or an oid, so that it refuses arrays."""

    def specialize(types: Types) -> Implementation:
        if any(type_.element or type_.kind == ValueKind.RECORD for type_ in types):
            raise missing(name, types)
        return fn

    return Generic(specialize)


def not_unique(name: str, arg_types: Sequence[SqlType]) -> SqlError:
    """Return the error for a call that several functions fit."""
    hint = f"Could not choose a best candidate function. {_ADD_CASTS}"
    return sql_error(
        SqlState.AMBIGUOUS_FUNCTION, f"function {_signature(name, arg_types)} is not unique", hint=hint
    )


def _candidates(overloads: Sequence[B], count: int) -> list[B]:
    """Return the overloads that take `count` arguments, with variadic arguments written out."""
    found = []
    for one in overloads:
        more = count - len(one.arg_types)
        if one.variadic is None and not more:
            found.append(one)
        elif one.variadic is not None and more >= one.min_variadic:
            found.append(replace(one, arg_types=one.arg_types + (one.variadic,) * more))
    return found


def _of_user_ranges(kind: type[B], name: str, actual: Types, ranges: Ranges) -> list[B]:
    """Return the overloads of a name for the users' range types among the arguments.

    Without `ranges`, which needs the catalog, these are only the overloads whose arguments have one type.
    """
    if not ranges:
        own = (type_ for type_ in dict.fromkeys(actual) if is_user_range(type_.oid))
        ranges = tuple(RangeTypes(VOID, *((t, VOID) if is_range(t.oid) else (VOID, t))) for t in own)
    return [
        one
        for types in ranges
        for one in user_overloads(types)
        if isinstance(one, kind) and type(one) is kind and one.name == name and one.arg_types
    ]


def _bind_types(overload: B, actual: Types) -> B:
    """Replace the polymorphic types of an overload by those of the call."""
    element = bind_polymorphic(overload.args, actual)
    arg_types = tuple(concrete(oid, element, have) for oid, have in zip(overload.args, actual, strict=True))
    return replace(overload, arg_types=arg_types, result=concrete(overload.result.oid, element))


def _best(candidates: list[B], oids: tuple[int, ...]) -> B | None:
    """Choose the best overload for the argument types `oids`, or return None if none fits.

    If the call is ambiguous, try again without the overloads of newer types, such as hstore and point. These are
    available without being asked for, so they must not make an otherwise valid call ambiguous.
    """
    try:
        return choose(candidates, oids)
    except AmbiguousError:
        older = [
            one
            for one in candidates
            if one.extension not in YIELDING_EXTENSIONS and YIELDING_TYPES.isdisjoint(one.args)
        ]
        if found := choose(older, oids):
            return found
        raise


def _choose(name: str, actual: Types, overloads: Sequence[B]) -> B:
    candidates = _candidates(overloads, len(actual))
    oids = tuple(t.oid for t in actual)
    try:
        found = next((one for one in candidates if one.args == oids), None) or _best(candidates, oids)
    except AmbiguousError:
        raise not_unique(name, actual) from None
    if found is None:
        raise missing(name, actual)
    return _bind_types(found, actual)


def _specialize(found: F) -> F:
    generic = found.fn
    types = found.arg_types
    if not isinstance(generic, Generic):
        return found
    needs = found.needs if generic.needs is None else generic.needs(types)
    return replace(found, fn=generic(types), needs=needs, volatility=volatility_of(found, needs))


def resolve_function(name: str, arg_types: Sequence[SqlType], ranges: Ranges = ()) -> Function:
    """Return the scalar function that a call means."""
    return _resolve_function(name, tuple(arg_types), ranges)


@lru_cache(maxsize=4096)
def _resolve_function(name: str, actual: Types, ranges: Ranges) -> Function:
    overloads: list[Function] = FUNCTIONS.get(name, []) + _of_user_ranges(Function, name, actual, ranges)
    target = _CAST_NAMES.get(name)
    if (
        target is not None
        and len(actual) == 1
        and all(one.args != (actual[0].oid,) for one in _candidates(overloads, 1))
    ):
        cast = find_cast(actual[0], target)  # `int4(x)` is a cast.
        if cast is not None:
            fn, source = (identity, "{0}") if cast.fn is None else (cast.fn, cast.source)
            function = Function(
                name, actual, target, fn, source=source, needs=cast.needs, volatility=cast.volatility
            )
            if cast.since_postgres:
                (function,) = added(cast.since_postgres, function)
            return _named_after_type(function)
    return _specialize(_choose(name, actual, overloads))


def _named_after_type(cast: Function) -> Function:
    """Give a cast that is written as a call, such as `xml(x)`, the precedence of its type."""
    precedence = DEFINITIONS[cast.result.oid].precedence
    return replace(
        cast,
        since_postgres=15 if precedence is Precedence.BY_VERSION else cast.since_postgres,
        always_yields=precedence is Precedence.USERS,
    )


def resolve_constructor(name: str, types: RangeTypes, result: SqlType, actual: Types) -> Function:
    """Return the constructor of a user's range or multirange type, whose name is `name`."""
    declared = next(
        one for one in user_overloads(types) if isinstance(one, Function) and one.name == result.name
    )
    return _choose(name, actual, list(overloads_of(replace(declared, name=f"{name} {result.oid}"))))


def resolve_variadic(name: str, arg_types: Sequence[SqlType]) -> Function:
    """Return the function for a call whose last argument, marked VARIADIC, is an array of arguments."""
    *leading, array = arg_types
    overloads = [
        replace(one, min_variadic=0)
        for one in FUNCTIONS.get(name, ())
        if one.variadic is not None and len(one.arg_types) == len(leading)
    ]
    if not overloads:
        raise missing(name, arg_types)
    if array.oid == UNKNOWN.oid and (declared := overloads[0].variadic or ANY) != ANY:
        array = array_of(declared)
    element = element_of(array)
    if element is None:
        raise sql_error(SqlState.DATATYPE_MISMATCH, "VARIADIC argument must be an array")
    one = _specialize(_choose(name, (*leading, element), overloads))
    *fixed, repeated = one.arg_types

    @lru_cache(maxsize=64)
    def with_count(count: int) -> Function:
        return _specialize(_choose(name, (*fixed, *[repeated] * count), overloads))

    def call(ctx: EvalContext, *values: Datum) -> Datum:
        given = values[:-1]
        items = values[-1]
        if items is not None or name == "format":
            items = elements(items or [])
        if items is None or (one.strict and (None in given or None in items)):
            return None
        found = with_count(len(items))
        return found.fn(ctx, *given, *items) if found.needs else found.fn(*given, *items)

    types = (*fixed, array_of(repeated))
    volatility = volatility_of(one, "session")
    return Function(name, types, one.result, call, strict=False, needs="session", volatility=volatility)


@lru_cache(maxsize=1024)
def resolve_set(name: str, arg_types: Types) -> SetFunction:
    """Return the set-returning function that a call means."""
    found = _specialize(_choose(name, arg_types, SET_FUNCTIONS[name]))
    return replace(found, columns=found.columns or ((found.result, name),))


def resolve_aggregate(name: str, arg_types: Sequence[SqlType], ranges: Ranges = ()) -> Aggregate:
    """Return the aggregate that a call means. `count(*)` is count without arguments."""
    return _resolve_aggregate(name, tuple(arg_types), ranges)


@lru_cache(maxsize=1024)
def _resolve_aggregate(name: str, actual: Types, ranges: Ranges) -> Aggregate:
    found = _choose(name, actual, AGGREGATES.get(name, []) + _of_user_ranges(Aggregate, name, actual, ranges))
    pairs = zip(found.arg_types, actual, strict=True)
    types = tuple(
        want.with_collation(have.collation) if want.sorts_by_collation else want for want, have in pairs
    )
    found = replace(found, arg_types=types)
    parts: Any = {name: getattr(found, name) for name in ("step", "combine", "final")}
    parts = {name: one(found.arg_types) for name, one in parts.items() if isinstance(one, Generic)}
    return replace(found, **parts)


@lru_cache(maxsize=4096)
def resolve_operator(name: str, left: SqlType | None, right: SqlType | None, ranges: Ranges = ()) -> Operator:
    """Return the operator that `left name right` means. A prefix operator has no `left`."""
    name = "<>" if name == "!=" else name
    if name in _DISTINCT:
        return _distinct(name, resolve_operator("=", left or UNKNOWN, right or UNKNOWN))
    actual = tuple(t for t in (left, right) if t is not None)
    return _collated(_specialize(_bind_types(declared_operator(name, left, right, ranges), actual)), actual)


def declared_operator(
    name: str, left: SqlType | None, right: SqlType | None, ranges: Ranges = ()
) -> Operator:
    """Return the declaration that `left name right` resolves to, which may have polymorphic types."""
    actual = tuple(t for t in (left, right) if t is not None)
    candidates = _candidates(
        OPERATORS.get(name, []) + _of_user_ranges(Operator, name, actual, ranges), len(actual)
    )
    oids = tuple(t.oid for t in actual)
    known = tuple(oid for oid in oids if oid != UNKNOWN.oid)
    exact = known * len(oids) if len(known) == 1 else oids  # An untyped operand first takes the other's type.
    try:
        # With two untyped operands, the modulo operator must not resolve to the `%` of pg_trgm.
        if name == "%" and len(oids) == 2 and not known:
            raise AmbiguousError
        found = next((one for one in candidates if one.args == exact), None) or _best(candidates, oids)
    except AmbiguousError:
        # PostgreSQL 14 could join a "char" to a text, and the queries of its psql rely on that.
        if (
            name == "||"
            and CHAR_INTERNAL.oid in oids
            and {*oids} <= {CHAR_INTERNAL.oid, TEXT.oid, UNKNOWN.oid}
        ):
            return declared_operator(name, TEXT, TEXT)
        hint = f"Could not choose a best candidate operator. {_ADD_CASTS}"
        raise sql_error(
            SqlState.AMBIGUOUS_FUNCTION, f"operator is not unique: {_infix(name, left, right)}", hint=hint
        ) from None
    if found is None:
        hint = "No operator matches the given name and argument "
        hint += f"types. {_ADD_CASTS}" if left else "type. You might need to add an explicit type cast."
        raise sql_error(
            SqlState.UNDEFINED_FUNCTION, f"operator does not exist: {_infix(name, left, right)}", hint=hint
        )
    return found


def _collated(found: Operator, actual: Types) -> Operator:
    """Return a comparison operator adapted to the collation of its operands, which may be texts or rows with text
    fields.

    Any other operator, or one that the collation does not affect, is returned unchanged.
    """
    if found.name not in WORDS:
        return found
    test = getattr(operator, WORDS[found.name])
    operand = actual[0]
    for row in (one for one in actual if one.kind == ValueKind.RECORD and _has_collated_fields(one)):
        return replace(found, fn=partial(compare_records, test, sort_key(row) or identity))
    if operand.ordering is None or not found.arg_types[0].sorts_by_collation:
        return found
    type_ = found.arg_types[0].with_collation(operand.collation)
    if found.name in ("=", "<>") and not type_.is_nondeterministic:
        return found
    key = sort_key(type_) or identity
    return replace(found, fn=lambda a, b: test(key(a), key(b)), source=None)


def _has_collated_fields(row: SqlType) -> bool:
    return row.ordering is not None or any(field.ordering for _, field in row.fields)


def _infix(name: str, left: SqlType | None, right: SqlType | None) -> str:
    before, after = ("" if side is None else format_type(side.oid) for side in (left, right))
    return f"{before} {name} {after}".strip()


def _distinct(name: str, equal: Operator) -> Operator:
    """Make IS [NOT] DISTINCT FROM, which treats NULL as a value, out of an equality operator."""
    fn = equal.fn
    negated = name == _DISTINCT[0]

    def compare(a: Datum, b: Datum) -> bool:
        return (a is b if a is None or b is None else fn(a, b)) is not negated

    def compare_in_session(ctx: EvalContext, a: Datum, b: Datum) -> bool:
        return (a is b if a is None or b is None else fn(ctx, a, b)) is not negated

    source = None
    if equal.source == "({0} == {1})":  # Python's operators already treat None as a value.
        source = "({0} != {1})" if negated else equal.source
    return replace(
        equal, name=name, fn=compare_in_session if equal.needs else compare, source=source, strict=False
    )
