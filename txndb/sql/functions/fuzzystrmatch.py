"""The functions of the extension fuzzystrmatch: edit distances and Soundex codes."""

from __future__ import annotations

import string
from collections.abc import Iterator
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.functions.definition import Builtin, Function
from txndb.sql.large_values import pause
from txndb.sql.types.core import INT4, TEXT
from txndb.text.deferred_pattern import DeferredPattern

CHARACTERS_MAX: Final = 255
"""The longest argument of the edit distances, as in PostgreSQL."""
_DISTANCE_MAX: Final = 2**31 - 1
_CODE_LENGTH: Final = 4
_LETTER: Final = DeferredPattern("[A-Za-z]")
_DIGITS: Final = dict(zip(string.ascii_letters, "01230120022455012623010202" * 2, strict=True))
_SEARCHED_AT_ONCE: Final = 65_536


def _distance(source: str, target: str, insertion: int = 1, deletion: int = 1, substitution: int = 1) -> int:
    from rapidfuzz.distance import Levenshtein

    if min(insertion, deletion, substitution) < 0:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "levenshtein costs must not be negative")
    if source and target and max(len(source), len(target)) > CHARACTERS_MAX:
        message = f"levenshtein argument exceeds maximum length of {CHARACTERS_MAX} characters"
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, message)
    distance = Levenshtein.distance(source, target, weights=(insertion, deletion, substitution))
    if distance > _DISTANCE_MAX:
        raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, "integer out of range")
    return distance


def _distance_up_to(source: str, target: str, *costs_and_limit: int) -> int:
    """Return the distance, or the limit plus one if it is greater. A negative limit is none."""
    *costs, limit = costs_and_limit
    distance = _distance(source, target, *costs)
    return distance if limit < 0 or not (source and target) else min(distance, limit + 1)


def _soundex(text: str) -> str:
    """Return PostgreSQL's variant of the code, which no library has: H, W and other characters act like vowels."""
    code = ""
    for start in range(0, len(text), _SEARCHED_AT_ONCE):
        for letter in _LETTER.finditer(text, start, start + _SEARCHED_AT_ONCE):
            digit = _DIGITS[letter[0]]
            previous = text[letter.start() - 1]
            if not code:
                code = letter[0].upper()
            elif digit not in ("0", _DIGITS.get(previous, previous)):
                code += digit
                if len(code) == _CODE_LENGTH:
                    return code
        pause(min(_SEARCHED_AT_ONCE, len(text) - start) // 4)
    return code and code.ljust(_CODE_LENGTH, "0")


def _difference(first: str, second: str) -> int:
    """Return in how many places the Soundex codes agree."""
    codes = (_soundex(text).ljust(_CODE_LENGTH) for text in (first, second))
    return sum(left == right for left, right in zip(*codes, strict=True))


def members() -> Iterator[Builtin]:
    for costs in ((), (INT4,) * 3):
        yield Function("levenshtein", (TEXT, TEXT, *costs), INT4, _distance)
        yield Function("levenshtein_less_equal", (TEXT, TEXT, *costs, INT4), INT4, _distance_up_to)
    yield Function("soundex", (TEXT,), TEXT, _soundex)
    yield Function("text_soundex", (TEXT,), TEXT, _soundex)
    yield Function("difference", (TEXT, TEXT), INT4, _difference)
