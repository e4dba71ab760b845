"""Measures and pads texts by the columns that they take on a terminal."""

from __future__ import annotations

from collections.abc import Sequence


def is_plain(text: str) -> bool:
    """Whether each character is known to take one column."""
    return text.isascii() and text.isprintable()


def width_of(text: str) -> int:
    if is_plain(text):
        return len(text)
    from prompt_toolkit.utils import get_cwidth  # Importing it would double the start of a script.

    return sum(map(get_cwidth, text))


def padded(texts: Sequence[str], width_min: int, *, to_right: bool) -> tuple[list[str], int]:
    """Pad texts to the width of the widest, and return them with that width."""
    pad = str.rjust if to_right else str.ljust
    if is_plain("".join(texts)):
        width = max(width_min, max(map(len, texts), default=0))
        return [pad(text, width) for text in texts], width
    widths = list(map(width_of, texts))
    width = max(width_min, *widths)
    return [pad(text, width + len(text) - own) for text, own in zip(texts, widths, strict=True)], width
