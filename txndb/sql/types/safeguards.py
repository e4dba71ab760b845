"""The types to which each `Safeguard` applies, derived from the types' definitions.

Generic code looks a type up here instead of testing for it by name. Unless stated otherwise, a table has the oids of
both a type and its array type.
"""

from __future__ import annotations

from typing import Final

from txndb.sql.types.core import DEFINITIONS, USER_TYPES, Precedence, Safeguard, SqlType, TypeDefinition


def _definitions_with(safeguard: Safeguard) -> list[TypeDefinition]:
    return [one for one in DEFINITIONS.values() if safeguard not in one.exempt_from]


def _unordered(safeguard: Safeguard) -> list[TypeDefinition]:
    return [one for one in _definitions_with(safeguard) if not one.ordered]


YIELDING_TYPES: Final = frozenset(
    one.oid for one in _definitions_with(Safeguard.NO_AMBIGUITY) if not one.extension
)
YIELDING_EXTENSIONS: Final = frozenset(
    one.extension for one in _definitions_with(Safeguard.NO_AMBIGUITY) if one.extension
)
"""An ambiguous call is resolved without the overloads that take one of those types or belong to these extensions."""
USERS_FIRST: Final = frozenset(
    oid for one in DEFINITIONS.values() if one.precedence is Precedence.USERS for oid in (one.oid, one.array)
)
"""A user's function takes precedence over a built-in of the same name that takes or returns one of these types."""
REFUSED_IN_KEYS: Final = frozenset(
    [one.oid for one in _unordered(Safeguard.ORDERED_KEYS)]
    + [one.array for one in _unordered(Safeguard.ORDERED_ARRAY_KEYS)]
)
NEVER_COMPARED: Final = frozenset(
    oid for one in _unordered(Safeguard.NO_COMPARISON) for oid in (one.oid, one.array)
)


def is_storable(type_: SqlType) -> bool:
    """Whether a column may have this type."""
    element = type_.oid if type_.is_vector else type_.element or type_.oid
    return element >= USER_TYPES or DEFINITIONS[element].storable
