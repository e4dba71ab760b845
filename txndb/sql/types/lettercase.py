"""Case conversion that maps each character to exactly one character, so ß stays ß and a text keeps its length."""

from __future__ import annotations


def lower(value: str) -> str:
    return value.lower() if value.isascii() else "".join(c.lower()[0] for c in value)


def upper(value: str) -> str:
    return value.upper() if value.isascii() else "".join(_single(c, c.upper()) for c in value)


def _single(character: str, mapped: str) -> str:
    return mapped if len(mapped) == 1 else character


def initcap(value: str) -> str:
    """Each word's first letter in upper case, the others in lower case."""
    out = []
    inside = False
    for character in value:
        out.append(_single(character, character.lower() if inside else character.upper()))
        inside = character.isalnum()
    return "".join(out)
