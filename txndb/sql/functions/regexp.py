"""The operators and functions of POSIX regular expressions and SIMILAR TO."""

from __future__ import annotations

from typing import Final

from txndb.sql.functions.definition import Builtin, Function, SetFunction
from txndb.sql.functions.string import as_rows, match_operators
from txndb.sql.types.core import BOOL, INT4, TEXT, TEXT_ARRAY
from txndb.sql.types.text import regexes
from txndb.sql.types.text import regexfns as fns

_MATCH: Final = (TEXT, TEXT)
"""The types of the first two arguments of most regexp functions: the string and the pattern."""

BUILTINS: Final[tuple[Builtin, ...]] = (
    *match_operators(("~", regexes.regex_match), ("!~", regexes.regex_no_match)),
    *match_operators(("~*", regexes.regex_imatch), ("!~*", regexes.regex_no_imatch)),
    Function("substring", _MATCH, TEXT, fns.substring),
    Function("substring", (*_MATCH, TEXT), TEXT, fns.substring_similar),
    Function("similar_to_escape", (TEXT, TEXT), TEXT, regexes.similar_to_regex, optional=1),
    Function(
        "regexp_like", (*_MATCH, TEXT), BOOL, fns.regexp_like, optional=1, parameters="string pattern flags"
    ),
    Function(
        "regexp_match",
        (*_MATCH, TEXT),
        TEXT_ARRAY,
        fns.regexp_match,
        optional=1,
        parameters="string pattern flags",
    ),
    Function(
        "regexp_count",
        (*_MATCH, INT4, TEXT),
        INT4,
        fns.regexp_count,
        optional=2,
        parameters="string pattern start flags",
    ),
    Function(
        "regexp_substr",
        (*_MATCH, INT4, INT4, TEXT, INT4),
        TEXT,
        fns.regexp_substr,
        optional=4,
        parameters="string pattern start N flags subexpr",
    ),
    Function(
        "regexp_instr",
        (*_MATCH, INT4, INT4, INT4, TEXT, INT4),
        INT4,
        fns.regexp_instr,
        optional=5,
        parameters="string pattern start N endoption flags subexpr",
    ),
    Function(
        "regexp_replace",
        (*_MATCH, TEXT, TEXT),
        TEXT,
        fns.regexp_replace,
        optional=1,
        parameters="string pattern replacement flags",
    ),
    Function(
        "regexp_replace",
        (*_MATCH, TEXT, INT4, INT4, TEXT),
        TEXT,
        fns.regexp_replace_from,
        optional=2,
        parameters="string pattern replacement start N flags",
    ),
    Function(
        "regexp_split_to_array",
        (*_MATCH, TEXT),
        TEXT_ARRAY,
        fns.regexp_split_to_array,
        optional=1,
        parameters="string pattern flags",
    ),
    SetFunction(
        "regexp_matches",
        (*_MATCH, TEXT),
        TEXT_ARRAY,
        as_rows(fns.regexp_matches),
        optional=1,
        parameters="string pattern flags",
    ),
    SetFunction(
        "regexp_split_to_table",
        (TEXT,) * 3,
        TEXT,
        as_rows(fns.regexp_split_to_array),
        optional=1,
        parameters="string pattern flags",
    ),
)
