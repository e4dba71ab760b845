"""Chooses among overloaded operators and functions, as PostgreSQL does (manual, chapter 10 "Type Conversion").

The inputs are the declared argument types of each candidate and the actual types of the call. The actual type `unknown`
(an untyped literal or parameter) converts to any type. An exact match always wins. Otherwise these steps narrow down
the candidates, until one is left:

1. Keep those to which every argument converts implicitly.
2. Keep those with the most exactly matching arguments.
3. Keep those with the most arguments that match exactly or convert to a preferred type.
4. Choose a type category for each unknown argument, favoring strings, and keep the candidates that accept it.
5. If all known arguments have one type, assume that the unknown ones have it too.

If several candidates remain, the call is ambiguous. Polymorphic types (anyelement, anyarray, anynonarray,
anycompatible) are replaced by concrete ones after the choice.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, Protocol, TypeVar

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.types.casts import can_coerce, find_cast
from txndb.sql.types.collations import derived
from txndb.sql.types.core import (
    ANY,
    ANYARRAY,
    ANYCOMPATIBLE,
    ANYCOMPATIBLEARRAY,
    ANYELEMENT,
    ANYENUM,
    ANYNONARRAY,
    TEXT,
    UNKNOWN,
    SqlType,
    array_of,
    element_of,
    find_type,
    type_by_oid,
)

UNKNOWN_OID: Final = UNKNOWN.oid
POLYMORPHIC: Final = frozenset(
    (ANYARRAY.oid, ANYELEMENT.oid, ANYNONARRAY.oid, ANYENUM.oid, ANYCOMPATIBLE.oid, ANYCOMPATIBLEARRAY.oid)
)
_ARRAYS: Final = frozenset((ANYARRAY.oid, ANYCOMPATIBLEARRAY.oid))
_COMPATIBLE: Final = frozenset((ANYCOMPATIBLE.oid, ANYCOMPATIBLEARRAY.oid))


class Candidate(Protocol):
    """An overload of a function or operator, as resolution sees it. `args` holds the oids of its declared argument
    types.
    """

    @property
    def args(self) -> tuple[int, ...]: ...


C = TypeVar("C", bound=Candidate)


class AmbiguousError(Exception):
    """Raised when several overloads fit equally well. The caller turns it into an SQL error that names the call."""


def choose(candidates: Sequence[C], actual: tuple[int, ...]) -> C | None:
    """Return the candidate that PostgreSQL would call, or None if none fits. Raise AmbiguousError if several fit."""
    viable = [c for c in candidates if _accepts(c.args, actual)]
    if len(viable) <= 1:
        return viable[0] if viable else None
    viable = _keep_best(viable, [_exact(c.args, actual) for c in viable])
    if len(viable) == 1:
        return viable[0]
    viable = _keep_best(viable, [_exact_or_preferred(c.args, actual) for c in viable])
    if len(viable) == 1:
        return viable[0]
    if UNKNOWN_OID in actual:
        viable = _by_category(viable, actual)
        if len(viable) == 1:
            return viable[0]
        by_known = _by_known_type(viable, actual)
        if len(by_known) == 1:
            return by_known[0]
    raise AmbiguousError


def _accepts(declared: tuple[int, ...], actual: tuple[int, ...]) -> bool:
    if len(declared) != len(actual) or not all(map(can_coerce, actual, declared)):
        return False
    return not any(d in POLYMORPHIC for d in declared) or _consistent(declared, actual)


def _consistent(declared: tuple[int, ...], actual: tuple[int, ...]) -> bool:
    """Whether one element type fits all polymorphic arguments."""
    element = 0
    for want, have in zip(declared, actual, strict=True):
        if want not in POLYMORPHIC or have == UNKNOWN_OID:
            continue
        found = type_by_oid(have).element if want in _ARRAYS else have
        if element and found != element and not (want in _COMPATIBLE and _common(element, found)):
            return False
        element = element or found
    return True


def _common(a: int, b: int) -> int:
    """Return the oid of the common type of two anycompatible arguments, or 0 if there is none."""
    if type_by_oid(a).category != type_by_oid(b).category:
        return 0
    if can_coerce(b, a):
        return a
    return b if can_coerce(a, b) else 0


def _exact(declared: tuple[int, ...], actual: tuple[int, ...]) -> int:
    return sum(a != UNKNOWN_OID and a == d for a, d in zip(actual, declared, strict=True))


def _exact_or_preferred(declared: tuple[int, ...], actual: tuple[int, ...]) -> int:
    count = 0
    for have, want in zip(actual, declared, strict=True):
        if have != UNKNOWN_OID:
            target = find_type(want)
            same_category = target is not None and target.category == type_by_oid(have).category
            count += have == want or (target is not None and same_category and target.preferred)
    return count


def _keep_best(candidates: list[C], scores: list[int]) -> list[C]:
    best = max(scores)
    return [c for c, score in zip(candidates, scores, strict=True) if score == best]


def _by_category(candidates: list[C], actual: tuple[int, ...]) -> list[C]:
    """Narrow down the candidates by choosing a type category for each untyped argument.

    The string category is chosen if any candidate has it at that position, or else the category that all candidates
    share. Within it, a preferred type wins. If no category can be chosen, or no candidate would remain, all are
    returned.
    """
    kept = candidates
    for at, have in enumerate(actual):
        if have != UNKNOWN_OID:
            continue
        targets = [type_by_oid(c.args[at]) for c in candidates]
        categories = {t.category for t in targets}
        if "S" in categories:
            category = "S"
        elif len(categories) == 1:
            category = targets[0].category
        else:
            return candidates
        preferred = any(t.preferred and t.category == category for t in targets)
        fitting = {t.oid for t in targets if t.category == category and (t.preferred or not preferred)}
        kept = [c for c in kept if c.args[at] in fitting]
    return kept or candidates


def _by_known_type(candidates: list[C], actual: tuple[int, ...]) -> list[C]:
    known = {a for a in actual if a != UNKNOWN_OID}
    if len(known) != 1:
        return candidates
    assumed = tuple(known) * len(actual)
    return [c for c in candidates if _accepts(c.args, assumed)]


def bind_polymorphic(declared: tuple[int, ...], actual: Sequence[SqlType]) -> SqlType | None:
    """Return the concrete type that anyelement stands for in a call, or None if the overload is not polymorphic.

    For example, an `int[]` passed as anyarray gives `int`.
    """
    if POLYMORPHIC.isdisjoint(declared):
        return None
    element: SqlType | None = None
    for want, have in zip(declared, actual, strict=True):
        if want not in POLYMORPHIC or have.oid == UNKNOWN_OID:
            continue
        found = element_of(have) if want in _ARRAYS else have.base
        if found is None:
            continue
        if element is None:
            element = found.base
        elif found.oid == element.oid and found.shares_collation_with(element):
            element = element.with_collation(derived((element.collation, found.collation)))
        elif want in _COMPATIBLE:
            element = type_by_oid(_common(element.oid, found.oid) or element.oid)
    if element is None:
        if any(want in _COMPATIBLE for want in declared):
            return TEXT
        message = "could not determine polymorphic type because input has type unknown"
        raise sql_error(SqlState.DATATYPE_MISMATCH, message)
    return element


def concrete(oid: int, element: SqlType | None, actual: SqlType | None = None) -> SqlType:
    """Replace a polymorphic type by the type that it is bound to. `"any"` becomes the actual argument's type."""
    if oid == ANY.oid and actual is not None:
        return actual
    if oid not in POLYMORPHIC or element is None:
        return type_by_oid(oid)
    if oid in _ARRAYS:
        return (
            actual.base.with_collation(element.collation)
            if actual is not None and actual.element == element.oid
            else array_of(element)
        )
    return element


def common_type(types: Sequence[SqlType], what: str) -> SqlType:
    """Return the common type for CASE, COALESCE, UNION, VALUES, ARRAY or GREATEST.

    If there is none, raise 42804 with `what` as the name of the construct.
    """
    found = _common_type([t for t in types if t.oid != UNKNOWN_OID], what)
    if found.is_collatable or found.has_composites:
        return found.with_collation(derived(t.collation for t in types))
    return found


def _common_type(known: Sequence[SqlType], what: str) -> SqlType:
    if not known:
        return TEXT
    if all(t == known[0] for t in known):
        return known[0]
    found = known[0]
    for candidate in known[1:]:
        if candidate.oid == found.oid:
            continue
        if candidate.category != found.category:
            raise sql_error(
                SqlState.DATATYPE_MISMATCH,
                f"{what} types {found.base} and {candidate.base} cannot be matched",
            )
        if (
            not found.preferred
            and find_cast(found.base, candidate.base, "implicit") is not None
            and find_cast(candidate.base, found.base, "implicit") is None
        ):
            found = candidate
    for candidate in known:
        if find_cast(candidate.base, found.base, "implicit") is None:
            raise sql_error(
                SqlState.CANNOT_COERCE, f"{what} could not convert type {candidate.base} to {found.base}"
            )
    return found if all((t.oid, t.typmod) == (found.oid, found.typmod) for t in known) else found.base
