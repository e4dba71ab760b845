"""Collations, and the rules that derive an expression's collation (PostgreSQL 15 documentation, 24.2.1).

A text type carries its collation (`SqlType.collation`). Sorting, grouping and indexing all take it from the type.
Without a collation, text is ordered by code point.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import cache
from typing import Final
from zlib import crc32

import msgspec

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.types import icu
from txndb.text.deferred_pattern import DeferredPattern

CODE_POINT_COLLATIONS: Final = {"default": 100, "C": 950, "POSIX": 951, "ucs_basic": 12340, "C.UTF-8": 12341}
"""The oids of the collations that need no ICU library. In a database with a locale, "default" uses that locale."""
ASCII_COLLATIONS: Final = ("C", "POSIX", "ucs_basic")
"""Under these, only the letters of ASCII have a case."""
NEWER_COLLATIONS: Final = {"pg_c_utf8": 811, "pg_unicode_fast": 6411, "unicode": 963}
"""The oids of the collations that PostgreSQL 16 to 18 added."""
FULL_CASE_LOCALE: Final = "PG_UNICODE_FAST"
BUILTIN_LOCALES: Final = {
    "C": "C",
    "C.UTF-8": "C.UTF-8",
    "C.UTF8": "C.UTF-8",
    FULL_CASE_LOCALE: FULL_CASE_LOCALE,
}
"""The locales of the provider `builtin`, by their spellings. All order text by code point."""
_ICU_OIDS: Final = 1 << 31
"""An ICU collation's oid is this base plus a hash of its name, so it does not depend on ICU's version."""
_SYSTEM_LOCALE: Final = DeferredPattern(r"([a-z]{2,3}_[A-Z]{2})(\.(utf8|UTF-8))?")


class Collation(msgspec.Struct, frozen=True, omit_defaults=True):
    """A built-in collation, identified by its name, or a user-defined one, identified by its id."""

    name: str = ""
    id: int = 0
    locale: str = ""
    """The ICU locale, or "" for the order of code points."""
    deterministic: bool = True
    """Whether two texts are equal only if their bytes are equal."""
    explicit: bool = False
    """Whether the collation comes from an explicit COLLATE clause, and so takes priority over implicit ones."""
    builtin_locale: str = ""
    """The locale, if the provider is `builtin`."""
    fields: tuple[Collation | None, ...] = ()
    """For a composite value, the collations of its fields. Such a collation has no name, and is never stored."""

    @property
    def oid(self) -> int:
        fixed = CODE_POINT_COLLATIONS.get(self.name) or NEWER_COLLATIONS.get(self.name)
        return self.id or fixed or _ICU_OIDS + crc32(self.name.encode()) // 2

    @property
    def ordering(self) -> tuple[object, bool] | None:
        """The properties that determine order and equality, or None if texts compare by code point."""
        if self.fields:
            return self.fields, self.deterministic
        return (self.locale, self.deterministic) if self.locale else None

    @property
    def implicit(self) -> Collation:
        return msgspec.structs.replace(self, explicit=False) if self.explicit else self

    def sort_key(self, prepare: Callable[[str], str] | None) -> Callable[[str], bytes]:
        """Return a function that maps a text to bytes that sort in this collation's order.

        `prepare`, if given, is applied to the text first. It removes differences that the type ignores, such as the
        padding of CHAR(n).
        """
        key = icu.collator(self.locale).key
        whole = (lambda text: key(text) + text.encode()) if self.deterministic else key
        return whole if prepare is None else lambda text: whole(prepare(text))


DEFAULT: Final = Collation("default")
INDETERMINATE: Final = Collation("indeterminate")
"""The result of conflicting implicit collations. It causes an error only where a collation is needed."""
ASCII_COLLATIONS_BY_OID: Final = {CODE_POINT_COLLATIONS[name]: Collation(name) for name in ASCII_COLLATIONS}


def icu_locale(system_locale: str) -> str:
    """Return the ICU locale for a locale of the C library such as en_US.UTF-8, or "" for C and POSIX."""
    language = system_locale.partition(".")[0].partition("@")[0]
    return "" if language in ("C", "POSIX") else language.replace("_", "-")


def is_system_locale(name: str) -> bool:
    """Return whether a collation is named after a locale of the C library, such as en_US.utf8."""
    return _SYSTEM_LOCALE.fullmatch(name) is not None


def built_in(name: str) -> Collation | None:
    """Return the collation of pg_catalog that has this name."""
    if name in CODE_POINT_COLLATIONS:
        return Collation(name)
    if name == "unicode":
        return Collation(name, locale="und") if icu.is_installed() else None
    if name in NEWER_COLLATIONS:
        return Collation(name, builtin_locale="C.UTF-8" if name == "pg_c_utf8" else FULL_CASE_LOCALE)
    locale = icu_locale(name) if is_system_locale(name) else name.removesuffix("-x-icu")
    if locale == name:
        return None
    icu.collator("und")  # If ICU is missing, report that instead of an unknown collation.
    return Collation(name, locale=locale) if locale in icu.locales() else None


@cache
def built_in_by_oid() -> dict[int, Collation]:
    names = [f"{locale}-x-icu" for locale in sorted(icu.locales())]
    names += [
        locale.replace("-", "_") + suffix
        for locale in sorted(icu.locales())
        for suffix in ("", ".utf8", ".UTF-8")
    ]
    return {
        one.oid: one
        for one in filter(None, map(built_in, (*CODE_POINT_COLLATIONS, *NEWER_COLLATIONS, *names)))
    }


def derived(collations: Iterable[Collation | None]) -> Collation | None:
    """Combine the collations of operands. An explicit one ranks highest, and "C" and the default lowest."""
    given = [one for one in collations if one is not None]
    named = [one for one in given if one.name != DEFAULT.name]
    strongest = (
        [one for one in given if one.explicit]
        or [one for one in named if one.name not in ASCII_COLLATIONS]
        or named
        or given
    )
    if INDETERMINATE in strongest or len({one.ordering for one in strongest}) > 1:
        if strongest[0].explicit:
            raise sql_error(SqlState.COLLATION_MISMATCH, "collation mismatch between explicit collations")
        return INDETERMINATE
    return strongest[0] if strongest else None
