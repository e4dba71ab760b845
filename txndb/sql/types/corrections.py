"""The corrections of wrong results, on which the values that an earlier release stored may still rely.

A stored expression or routine records the last correction that it has, and has all earlier ones too.
`txndb.sql.binder.scalar.corrections` says how they are applied.
"""

from __future__ import annotations

import enum
from collections.abc import Callable
from contextvars import ContextVar
from typing import Final

from txndb.primitives.datum import Datum


class Correction(enum.IntEnum):
    """Each is numbered by the cluster version that brought it. Version 23 also brought the last."""

    EXPRESSIONS = 17
    """Lazy quantifiers, SIMILAR in `substring`, `~<~` on `citext`, casts of nested arrays, `name(row)`, `to_char` of
    floats, signed JSON paths, JSON_VALUE into a domain, and the whole row of a function WITH ORDINALITY.
    """
    ROWS_AND_XML = 22
    """BETWEEN on rows, IS NULL on nested rows, and the functions that read XML."""
    COLLATIONS_AND_PATHS = 23
    """Letter case and character classes under a collation, the collations of a composite value's fields, and what
    follows `.**` in a strict JSON path.
    """
    RESULTS_OF_18 = 24
    """The results that PostgreSQL 16 to 18 corrected, in a database with FUNCTION_VERSION 15 (`Revision`)."""


ALL_CORRECTIONS: Final = max(Correction).value
AS_STATEMENT: Final = ALL_CORRECTIONS + 1
"""Marks the syntax of a definition that stores no results, and so means what it would mean in a statement."""
UNCORRECTED: Final[ContextVar[Correction | None]] = ContextVar("uncorrected", default=None)
"""If the running call belongs to a definition that was stored before its function was corrected, the first
correction that it lacks.
"""


def call_uncorrected(lacking: Correction, function: Callable[..., Datum], *values: Datum) -> Datum:
    token = UNCORRECTED.set(lacking)
    try:
        return function(*values)
    finally:
        UNCORRECTED.reset(token)
