"""The operators and functions of CITEXT: text that keeps its letters' case, and compares and matches without it."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, Final

from txndb.sql.types import regexes
from txndb.sql.types.builtin import CITEXT
from txndb.sql.types.lettercase import lower, upper
from txndb.sql.types.text import patterns, regexfns, strings
from txndb.sql.types.typedef import Row

_BOOL, _INT4, _TEXT, _TEXTS = 16, 23, 25, 1009

_MATCHES: Final = {
    "~~": patterns.ilike,
    "!~~": patterns.not_ilike,
    "~": regexes.regex_imatch,
    "!~": regexes.regex_no_imatch,
}
OPERATORS: Final[tuple[Row, ...]] = tuple(
    (sign, (CITEXT, right), _BOOL, test) for sign, test in _MATCHES.items() for right in (CITEXT, _TEXT)
)


def without_case(fn: Callable[..., Any], count: int) -> Callable[..., Any]:
    """A function of regular expressions whose flags follow `count` arguments."""
    return lambda *args: fn(*args[:count], "i" + "".join(args[count:]))


def _parts(value: str, separator: str) -> list[str]:
    return re.split(re.escape(separator), value, flags=re.IGNORECASE) if separator else [value]


def _split_part(value: str, separator: str, number: int) -> str | None:
    parts = _parts(value, separator)
    return parts[number - 1] if 1 <= number <= len(parts) else None


def _translate(value: str, old: str, new: str) -> str:
    return strings.translate(strings.translate(value, lower(old), new), upper(old), new)


_TWO: Final = (CITEXT, CITEXT)
FUNCTIONS: Final[tuple[Row, ...]] = (
    ("strpos", _TWO, _INT4, lambda value, part: strings.strpos(lower(value), lower(part))),
    ("replace", (*_TWO, CITEXT), _TEXT, lambda value, old, new: strings.join(new, _parts(value, old))),
    ("split_part", (*_TWO, _INT4), _TEXT, _split_part),
    ("translate", (*_TWO, _TEXT), _TEXT, _translate),
    *(
        (name, (*args, *flags), result, without_case(getattr(regexfns, name), len(args)))
        for name, args, result in (
            ("regexp_match", _TWO, _TEXTS),
            ("regexp_split_to_array", _TWO, _TEXTS),
            ("regexp_replace", (*_TWO, _TEXT), _TEXT),
        )
        for flags in ((), (_TEXT,))
    ),
)
