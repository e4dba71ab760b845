"""Chooses the variant of `upper`, ILIKE, a regular expression and their relatives that a collation asks for.

| Collation | Letter case and character classes |
|---|---|
| "C", as of the type `name`, "POSIX", `ucs_basic`, and the locale C of `builtin` | Only ASCII has letters. |
| ICU | ICU maps whole texts by the rules of the language, so that ß becomes SS. |
| `pg_unicode_fast` | Whole texts are mapped, alike for all languages. |
| any other | Each character is mapped to one. In Turkish and Azerbaijani, the dot of an i stays. |

The last is what the built-ins do, and what a database without a locale has. A variant has another name, so that nothing
which knows the usual function by its name takes it for that.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from txndb.primitives.datum import Datum
from txndb.sql.binder.scalar.collations import follows_collations
from txndb.sql.binder.scope import BindContext
from txndb.sql.catalog.descriptors import recorded
from txndb.sql.functions.definition import Function, SetFunction
from txndb.sql.plan.expr import Const, Expr
from txndb.sql.types.collations import (
    ASCII_COLLATIONS,
    DEFAULT,
    FULL_CASE_LOCALE,
    Collation,
    derived,
    is_system_locale,
)
from txndb.sql.types.core import BPCHAR, NAME, TEXT
from txndb.sql.types.text import lettercase, patterns, regexes

_ILIKE: Final = {"~~*": patterns.like, "!~~*": patterns.not_like}
_REGEX_OPERATORS: Final = ("~", "!~", "~*", "!~*")
_TEXT_OIDS: Final = (TEXT.oid, BPCHAR.oid, NAME.oid)
_OF_NAMES: Final = Collation("C")
_CLASS_OR_OPTION: Final = re.compile(r"\\|\[:|\(\?")
_DOTTED_LANGUAGES: Final = ("tr", "az")

Mappings = Mapping[str, Callable[[str], str]]


def for_letter_case(st: BindContext, found: Function, args: Sequence[Expr]) -> Function:
    is_regex = _is_regex(found)
    is_mapping = found.name in lettercase.FULL_MAPPINGS
    if not (is_regex or is_mapping or found.name in _ILIKE) or found.args[0] not in _TEXT_OIDS:
        return found
    rule, mappings = _rule_of(st, args)
    if not rule or (is_regex and (rule != "ascii" or _names_no_letters(found, args[1]))):
        return found
    # No release has stored other results of `pg_unicode_fast` for the mappings.
    if not ((is_mapping and rule == "full") or follows_collations(st)):
        return found
    fn: Callable[..., Datum]
    if is_regex:
        whole = partial(_all_rows, found.fn) if isinstance(found, SetFunction) else found.fn
        fn = partial(regexes.call_for_ascii, whole)
    elif is_mapping:
        fn = mappings[found.name]
    else:
        fn = partial(_match_lowered, _ILIKE[found.name], mappings["lower"])
    return replace(found, name=f"{rule} {found.name}", fn=fn, source=None)


def _is_regex(found: Function) -> bool:
    is_substring = found.name == "substring" and found.args[1] == TEXT.oid
    return is_substring or found.name in _REGEX_OPERATORS or found.name.startswith("regexp_")


def _names_no_letters(found: Function, pattern: Expr) -> bool:
    """Return whether a match is the same under every collation, because it has no class and does not ignore case."""
    if found.name not in ("~", "!~") or not isinstance(pattern, Const):
        return False
    return not _CLASS_OR_OPTION.search(pattern.value or "")


def _rule_of(st: BindContext, args: Sequence[Expr]) -> tuple[str, Mappings]:
    """Return the name and the mappings of the arguments' rule. The usual rule has no name."""
    given = (arg.type.collation or (_OF_NAMES if arg.type.oid == NAME.oid else None) for arg in args)
    collation = derived(given) or st.collation or DEFAULT
    locale, builtin_locale = collation.locale, collation.builtin_locale
    is_icu = bool(locale) and not is_system_locale(collation.name)
    if collation.name == DEFAULT.name:
        options = recorded(st.catalog.role_or_database(st.info.database_id), "dat")
        provider = options.get("datlocprovider")
        is_icu = provider == "i"
        locale = locale if is_icu else options.get("datctype", "")
        builtin_locale = options["daticulocale"] if provider == "b" else ""
    elif collation.name in ASCII_COLLATIONS or (collation.id and not locale and not builtin_locale):
        builtin_locale = "C"
    if builtin_locale:
        rules = {
            "C": ("ascii", lettercase.ASCII_MAPPINGS),
            FULL_CASE_LOCALE: ("full", lettercase.FULL_MAPPINGS),
        }
        return rules.get(builtin_locale, ("", {}))
    language = locale.replace("_", "-").partition("-")[0].partition("\0")[0].partition("@")[0].lower()
    if is_icu:
        is_special = language in (*_DOTTED_LANGUAGES, "lt", "el", "nl", "hy")
        return f"icu {language}" if is_special else "icu", lettercase.icu_mappings(language * is_special)
    return ("dotted", lettercase.DOTTED_MAPPINGS) if language in _DOTTED_LANGUAGES else ("", {})


def _all_rows(fn: Callable[..., Datum], *values: Datum) -> Datum:
    return list(fn(*values))


def _match_lowered(
    like: Callable[[str, str], bool], lower: Callable[[str], str], value: str, pattern: str
) -> bool:
    return like(lower(value), lower(pattern))
