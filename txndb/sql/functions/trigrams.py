"""The extension pg_trgm, which measures how alike two texts are by their runs of three characters."""

from __future__ import annotations

import re
from array import array
from bisect import bisect_left
from collections.abc import Callable, Collection, Iterator
from functools import lru_cache, partial
from operator import attrgetter
from typing import Final

from txndb.sql.functions.definition import Builtin, Function, Operator, added, swapped
from txndb.sql.large_values import CHUNK_PARTS, PART_BYTES, Progress, check_length, paced_sort, pause
from txndb.sql.types.context import EvalContext
from txndb.sql.types.core import BOOL, FLOAT4, TEXT, TEXT_ARRAY
from txndb.sql.types.text.lettercase import lower

TEXT_CHARACTERS_MAX: Final = 8 * 1024 * 1024
_WORD: Final = re.compile(r"[^\W_]+")


def _in_order(text: str) -> Iterator[tuple[str, bool]]:
    """Yield each trigram of a text, and whether it is the last one of its word."""
    check_length(text, TEXT_CHARACTERS_MAX, "text for trigrams")
    for word in _WORD.finditer(lower(text)):
        padded = f"  {word[0]} "
        for at in range(len(padded) - 2):
            yield padded[at : at + 3], at == len(padded) - 3


@lru_cache(8)  # One of two texts that are compared is usually a constant.
def _trigrams_of_short(text: str) -> frozenset[str]:
    words = [f"  {word} " for word in _WORD.findall(lower(text))]
    return frozenset([word[at : at + 3] for word in words for at in range(len(word) - 2)])


def _trigrams(text: str) -> frozenset[str] | set[str]:
    if len(text) <= CHUNK_PARTS:
        return _trigrams_of_short(text)
    trigrams = set()
    progress = Progress()
    for trigram, _ in _in_order(text):
        progress.add(0 if trigram in trigrams else 2 * PART_BYTES)
        trigrams.add(trigram)
        pause()
    return progress.finish(trigrams)


def _real(value: float) -> float:
    return array("f", (value,))[0]


def _share(common: int, left: int, right: int) -> float:
    """Return the similarity of two sets with `left` and `right` members, of which `common` are in both."""
    return _real(common / (left + right - common or 1))


def _similarity(a: str, b: str) -> float:
    """Return the share of their trigrams that two texts have in common."""
    ones = _trigrams(a)
    others = _trigrams(b)
    return _share(len(ones & others), len(ones), len(others))


def needed_trigrams(text: str, threshold: float) -> tuple[Collection[str], int]:
    """Return a text's trigrams, and how many of them another must have to be that similar to it, by any measure."""
    trigrams = _trigrams(text)
    size = len(trigrams)
    return trigrams, bisect_left(range(size + 1), threshold, key=lambda common: _share(common, size, common))


def _trim(extent: dict[str, int], wanted: frozenset[str] | set[str]) -> float:
    """Remove the beginning of an extent as far as that raises its similarity to `wanted`, and return the similarity.

    `extent` maps each trigram to the number of the last piece that has it, in that order. Pieces are removed whole.
    """
    pause(len(extent))
    common = len(wanted.intersection(extent))
    best = _share(common, len(wanted), len(extent))
    removed = 0
    previous_piece = None
    for at, (trigram, piece) in enumerate(extent.items()):
        if piece != previous_piece and (share := _share(common, len(wanted), len(extent) - at)) > best:
            best = share
            removed = at
        previous_piece = piece
        common -= trigram in wanted
    for trigram in list(extent)[:removed]:
        del extent[trigram]
    return best


def _word_similarity(word: str, text: str, *, whole_words: bool) -> float:
    """Return the greatest similarity of `word` to a contiguous extent of the trigrams of `text`.

    An extent consists of pieces, which are single trigrams or whole words. As in PostgreSQL, the search is greedy: a
    beginning that was given up is not tried again.
    """
    wanted = _trigrams(word)
    extent: dict[str, int] = {}
    progress = Progress()
    piece = 0
    best = 0.0
    for trigram, ends_word in _in_order(text):
        pause()
        if extent.pop(trigram, None) is None:
            progress.add(2 * PART_BYTES)
        extent[trigram] = piece
        if ends_word if whole_words else trigram in wanted:
            best = max(best, _trim(extent, wanted))
        piece += ends_word or not whole_words
    return best


def _word_members(
    name: str, match_symbols: str, distance_symbols: str, *, whole_words: bool
) -> Iterator[Builtin]:
    """Yield a measure with its operators. The second symbol of each pair takes the arguments in reverse order."""
    measure = partial(_word_similarity, whole_words=whole_words)
    threshold: Callable[[EvalContext], float] = attrgetter(f"{name}_threshold")

    def matches(ctx: EvalContext, word: str, text: str) -> bool:
        return measure(word, text) >= threshold(ctx)

    def distance(word: str, text: str) -> float:
        return _real(1 - measure(word, text))

    yield Function(name, (TEXT, TEXT), FLOAT4, measure)
    symbol, commutator = match_symbols.split()
    yield Operator(symbol, (TEXT, TEXT), BOOL, matches, needs="session")
    yield Operator(commutator, (TEXT, TEXT), BOOL, lambda ctx, a, b: matches(ctx, b, a), needs="session")
    symbol, commutator = distance_symbols.split()
    yield Operator(symbol, (TEXT, TEXT), FLOAT4, distance)
    yield Operator(commutator, (TEXT, TEXT), FLOAT4, swapped(distance))


def members() -> Iterator[Builtin]:
    yield Function("similarity", (TEXT, TEXT), FLOAT4, _similarity)
    yield Function("show_trgm", (TEXT,), TEXT_ARRAY, lambda text: paced_sort(_trigrams(text), str))
    yield Operator("<->", (TEXT, TEXT), FLOAT4, lambda a, b: _real(1 - _similarity(a, b)))
    yield Operator(
        "%", (TEXT, TEXT), BOOL, lambda c, a, b: _similarity(a, b) >= c.similarity_threshold, needs="session"
    )
    yield from added(
        15,
        *_word_members("word_similarity", "<% %>", "<<-> <->>", whole_words=False),
        *_word_members("strict_word_similarity", "<<% %>>", "<<<-> <->>>", whole_words=True),
    )
