"""Case conversion. The plain functions map each character to exactly one, so that ß stays ß."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from functools import cache, partial
from string import ascii_lowercase, ascii_uppercase
from typing import Final

from txndb.sql.large_values import CACHED_LENGTH_MAX, CHUNK_PARTS, FEW_PARTS, joined
from txndb.sql.types import icu


def lower(value: str) -> str:
    return value.lower() if value.isascii() else _mapped(value, _lower)


def upper(value: str) -> str:
    return value.upper() if value.isascii() else _mapped(value, _upper)


def casefold(value: str) -> str:
    return value.lower() if value.isascii() else _mapped(value, _fold)


def _fold(character: str) -> str:
    folded = character.casefold()
    return folded if len(folded) == 1 else _single(character, character.lower())


def _lower(character: str) -> str:
    return character.lower()[0]


def _upper(character: str) -> str:
    return _single(character, character.upper())


def _mapped(value: str, convert: Callable[[str], str]) -> str:
    if len(value) <= FEW_PARTS:
        return "".join(map(convert, value))
    chunks = (value[at : at + CACHED_LENGTH_MAX] for at in range(0, len(value), CACHED_LENGTH_MAX))
    return joined(
        "", (chunk.translate({ord(c): convert(c) for c in dict.fromkeys(chunk)}) for chunk in chunks)
    )


def _single(character: str, mapped: str) -> str:
    return mapped if len(mapped) == 1 else character


def initcap(value: str) -> str:
    """Each word's first letter in upper case, the others in lower case."""
    if len(value) <= CHUNK_PARTS and value.isascii():  # For `title`, a digit ends a word.
        return _CAPITAL_AFTER_DIGIT.sub(lambda pair: pair[0].lower(), value.title())
    return joined("", _capitalized(value))


_CAPITAL_AFTER_DIGIT: Final = re.compile("[0-9][A-Z]")


def _capitalized(value: str) -> Iterator[str]:
    inside = False
    for character in value:
        yield _single(character, character.lower() if inside else character.upper())
        inside = character.isalnum()


def _full_initcap(value: str) -> str:
    return joined("", (word[0].capitalize() for word in _WORDS_AND_GAPS.finditer(value)))


def _fully_mapped(convert: Callable[[str], str], value: str) -> str:
    return (
        convert(value) if len(value) <= CACHED_LENGTH_MAX else joined("", _converted_chunks(convert, value))
    )


def _converted_chunks(convert: Callable[[str], str], value: str) -> Iterator[str]:
    """Convert each chunk together with its neighboring characters, which decide whether a sigma ends a word."""
    for start in range(0, len(value), CACHED_LENGTH_MAX):
        end = start + CACHED_LENGTH_MAX
        before = value[max(0, start - _CONTEXT_LENGTH) : start]
        after = value[end : end + _CONTEXT_LENGTH]
        converted = convert(before + value[start:end] + after)
        yield converted[len(convert(before)) : len(converted) - len(convert(after))]


_CONTEXT_LENGTH: Final = 256
_WORDS_AND_GAPS: Final = re.compile(r"[^\W_]+|[\W_]+")
FULL_MAPPINGS: Final[dict[str, Callable[[str], str]]] = {
    "lower": partial(_fully_mapped, str.lower),
    "upper": partial(_fully_mapped, str.upper),
    "casefold": partial(_fully_mapped, str.casefold),
    "initcap": _full_initcap,
}
"""The functions of the locale PG_UNICODE_FAST, in which ß becomes SS."""


def _translating(old: str, new: str, then: Callable[[str], str] = str) -> Callable[[str], str]:
    table = str.maketrans(old, new)
    return lambda value: then(value.translate(table))


def _by_words(word: str, first: Callable[[str], str], rest: Callable[[str], str]) -> Callable[[str], str]:
    """Return `initcap` for words that match a pattern, from the mappings of their first and other letters."""
    pieces = re.compile(f"({word})|(?>(?!{word}).)+", re.DOTALL)
    return lambda value: joined(
        "", (first(one[0][0]) + rest(one[0][1:]) if one[1] else one[0] for one in pieces.finditer(value))
    )


_ascii_lower: Final = _translating(ascii_uppercase, ascii_lowercase)
_ascii_upper: Final = _translating(ascii_lowercase, ascii_uppercase)
ASCII_MAPPINGS: Final[dict[str, Callable[[str], str]]] = {
    "lower": _ascii_lower,
    "upper": _ascii_upper,
    "casefold": _ascii_lower,
    "initcap": _by_words("[A-Za-z0-9]+", _ascii_upper, _ascii_lower),
}
"""The functions of the locale C."""

_dotted_lower: Final = _translating("I", "\u0131", lower)
_dotted_upper: Final = _translating("i", "\u0130", upper)
DOTTED_MAPPINGS: Final[dict[str, Callable[[str], str]]] = {
    "lower": _dotted_lower,
    "upper": _dotted_upper,
    "casefold": _dotted_lower,
    "initcap": _by_words(r"[^\W_]+", _dotted_upper, _dotted_lower),
}
"""The functions of the C library's locales for Turkish and Azerbaijani, which have an i with a dot and one without."""


@cache
def icu_mappings(language: str) -> dict[str, Callable[[str], str]]:
    """Return the functions of ICU for a language, or for any without rules of its own if that is empty."""
    if not language:  # Python has the same mappings, and needs no call into the library.
        return FULL_MAPPINGS | {"initcap": partial(icu.mapped_case, "initcap", "")}
    return {name: partial(icu.mapped_case, name, language) for name in FULL_MAPPINGS}
