"""Case conversion. Apart from `FULL_MAPPINGS`, it maps each character to exactly one, so that ß stays ß."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from txndb.sql.large_values import CACHED_LENGTH_MAX, FEW_PARTS, joined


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
    return joined("", _capitalized(value))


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
