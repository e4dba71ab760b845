"""Case conversion. Apart from `FULL_MAPPINGS`, it maps each character to exactly one, so that ß stays ß."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Final

from txndb.sql.large_values import CACHED_LENGTH_MAX, FEW_PARTS, joined, paced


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
    return joined("", (word.capitalize() for word in paced(_WORDS.split(value))))


_WORDS: Final = re.compile(r"([\W_]+)")
FULL_MAPPINGS: Final[dict[str, Callable[[str], str]]] = {
    "lower": str.lower,
    "upper": str.upper,
    "casefold": str.casefold,
    "initcap": _full_initcap,
}
"""The functions of the locale PG_UNICODE_FAST, in which ß becomes SS."""
