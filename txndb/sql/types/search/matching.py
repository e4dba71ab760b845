"""Matching and ranking of documents against queries: @@, ts_rank and ts_rank_cd, with PostgreSQL's formulas."""

from __future__ import annotations

import math
from array import array
from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache
from itertools import chain, combinations, pairwise, product
from typing import Final, NamedTuple

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.large_values import pause, text_cache
from txndb.sql.types.search import queries, vectors
from txndb.sql.types.search.queries import Joined, Lexeme, Query
from txndb.sql.types.search.vectors import POSITION_MAX, Places, Vector

USUAL_WEIGHTS: Final = (0.1, 0.2, 0.4, 1.0)
SEARCHED_LEXEMES_MAX: Final = 16
"""For a query with more lexemes, parsing a whole document is preferred to searching it for each."""
_BY_LENGTH: Final = 1 | 2 | 8 | 16
"""The normalization methods that need the whole document."""


def _named(vector: Vector, lexeme: Lexeme) -> list[str]:
    pause(1 + lexeme.prefix * len(vector) // 32)
    if lexeme.prefix:
        return [text for text in vector if text.startswith(lexeme.text)]
    return [lexeme.text] if lexeme.text in vector else []


def _weighing(places: Places, lexeme: Lexeme) -> list[int]:
    return [at for at, weight in places.items() if not lexeme.weights or lexeme.weights >> weight & 1]


class _Ends(NamedTuple):
    """The word positions at which a part of a phrase query matches a document, each given by where the match ends.

    If `others` is set, the set is inverted: the query matches everywhere except at `positions`, as `!cat` does. `width`
    is the distance from the start of a match to its end.
    """

    positions: frozenset[int] = frozenset()
    others: bool = False
    width: int = 0

    def __bool__(self) -> bool:
        return self.others or bool(self.positions)


def _ends(vector: Vector, query: Query) -> _Ends | None:
    """Return the positions at which matches of the query end in the document, for evaluating phrase operators.

    Return None if they are unknown, because the document stores a relevant lexeme without positions.
    """
    assert query is not None
    if isinstance(query, Lexeme):
        found = [vector[text] for text in _named(vector, query)]
        return _Ends(frozenset(at for p in found for at in _weighing(p, query))) if all(found) else None
    right = _ends(vector, query.right)
    if query.sign == "!":
        return None if right is None else right._replace(others=not right.others)
    left = _ends(vector, query.left)
    either = query.sign == "|"
    if (all if either else any)(side is not None and not side for side in (left, right)):
        return _Ends()
    if left is None or right is None:
        return None
    left = left or _Ends()
    right = right or _Ends()
    width = left.width + query.distance + right.width if query.sign == "<" else max(left.width, right.width)
    ones = {at + width - left.width for at in left.positions}
    twos = {at + (width - right.width) * (query.sign != "<") for at in right.positions}
    holds = any if either else all
    others = holds((left.others, right.others))
    ends = (
        at
        for at in ones | twos
        if holds(((at in ones) != left.others, (at in twos) != right.others)) != others
    )
    return _Ends(frozenset(ends), others, width)


def meets(vector: Vector, query: Query) -> bool:
    match query:
        case Lexeme():
            return any(not vector[text] or _weighing(vector[text], query) for text in _named(vector, query))
        case Joined("!", _, right):
            return not meets(vector, right)
        case Joined("&", left, right):
            return meets(vector, left) and meets(vector, right)
        case Joined("|", left, right):
            return meets(vector, left) or meets(vector, right)
    return query is not None and bool(_ends(vector, query))


Term = tuple[list[int], int]
"""The sorted positions at which the matches of a word or a phrase end, and the distance back to their starts."""


def required_terms(vector: Vector, query: Query, step: Callable[[], None]) -> list[Term]:
    """Return terms of which a passage must contain one match each, in order to meet a query. Negations give none.

    The number of terms can grow exponentially with the query, so `step` is called for each unit of work.
    """
    step()
    if not meets(vector, query):
        return []
    if isinstance(query, Joined) and query.sign == "!":
        return []
    if not (isinstance(query, Joined) and query.sign in "&|"):
        ends = _ends(vector, query)
        return [] if ends is None or ends.others else [(sorted(ends.positions), ends.width)]
    left = required_terms(vector, query.left, step)
    right = required_terms(vector, query.right, step)
    if query.sign == "&" or not (left and right):
        return left + right
    alternatives = []
    for (left_ends, left_width), (right_ends, right_width) in product(left, right):
        for _ in chain(left_ends, right_ends):
            step()
        alternatives.append((sorted(left_ends + right_ends), max(left_width, right_width)))
    return alternatives


@text_cache(16)
def _beginnings(query: str) -> list[str] | None:
    """Return the argument of `vectors.load_part` for a query's lexemes, or None if it cannot find them quickly."""
    lexemes = _lexemes(queries.load(query))
    if not 0 < len(lexemes) <= SEARCHED_LEXEMES_MAX or not all(one.text[:1].isalnum() for one in lexemes):
        return None
    # A prefix comes before the lexemes that it includes, so that they keep their order.
    lexemes.sort(key=lambda lexeme: (lexeme.text, not lexeme.prefix))
    return [vectors.quoted(one.text)[: -1 if one.prefix else None] for one in lexemes]


def _relevant(value: str, query: str) -> Vector:
    """Parse at least those entries of a document that a query names. Parsing all of them takes much longer."""
    beginnings = _beginnings(query)
    return vectors.load(value) if beginnings is None else vectors.load_part(value, beginnings)


def matches(vector: str, query: str) -> bool:
    return meets(_relevant(vector, query), queries.load(query))


def needed(query: Query) -> list[list[str]]:
    """Return alternative sets of lexemes. A matching document contains all lexemes of at least one set."""
    if query is None:
        return []
    if isinstance(query, Lexeme) or query.sign == "!":
        return [[query.text] if isinstance(query, Lexeme) and not query.prefix else []]
    left = needed(query.left)
    right = needed(query.right)
    if query.sign == "|":
        return left + right
    # Combining both sides may give too many sets, and either side alone is a necessary condition.
    if len(left) > 1 and len(right) > 1:
        return left if all(left) else right
    return [a + b for a in left for b in right]


def _real(value: float) -> float:
    return array("f", (value,))[0]


_USUAL_REALS: Final = list(map(_real, USUAL_WEIGHTS))


def _checked(weights: Sequence[Datum]) -> list[float]:
    if weights is USUAL_WEIGHTS:
        return _USUAL_REALS
    if len(weights) < 4 or isinstance(weights[0], list):
        raise sql_error(
            SqlState.ARRAY_SUBSCRIPT_ERROR, "array of weight must have one dimension, and four elements"
        )
    if None in weights:
        raise sql_error(SqlState.NULL_VALUE_NOT_ALLOWED, "array of weight must not contain nulls")
    if any(weight > 1 for weight in weights[:4]):
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "weight out of range")
    return [
        _real(given if given >= 0 else usual) for given, usual in zip(weights, USUAL_WEIGHTS, strict=False)
    ]


def _lexemes(query: Query) -> list[Lexeme]:
    return [one for one in queries.nodes(query) if isinstance(one, Lexeme)]


@text_cache(16)
def _distinct_lexemes(query: str) -> list[Lexeme]:
    return sorted({one.text: one for one in reversed(_lexemes(queries.load(query)))}.values())


def _normalized(rank: float, value: str, method: int, base: float) -> float:
    if method & _BY_LENGTH:
        vector = vectors.load(value)
        length = sum(len(places) or 1 for places in vector.values())
        for bit, by in (
            (1, math.log(length + 1, base)),
            (2, length),
            (8, len(vector)),
            (16, math.log2(len(vector) + 1)),
        ):
            rank /= by if method & bit and by else 1
    return _real(rank / (rank + 1) if method & 32 else rank)


def _by_frequency(found: list[list[Places]], weights: list[float]) -> float:
    """Rank by frequency: the n-th occurrence counts 1/n², and the one with the highest weight counts fully."""
    total = 0.0
    for entries in found:
        for places in entries:
            total = _real(total + _frequency_share(*[weights[weight] for weight in places.values() or (0,)]))
    return _real(total / len(found))


@lru_cache(maxsize=256)
def _frequency_share(*weights: float) -> float:
    """Return what one lexeme adds to the rank, given the weight of each of its occurrences."""
    part = 0.0
    for number, weight in enumerate(weights, 1):
        part = _real(part + _real(weight / number**2))
    most = max(weights)
    return _real(_real(most + part) - _real(most / (weights.index(most) + 1) ** 2)) / (math.pi**2 / 6)


def _by_distance(found: list[list[Places]], weights: list[float]) -> float:
    """Rank by proximity: each pair of different lexemes counts, and closer pairs count more."""
    total = None
    nowhere = {POSITION_MAX: 0}
    for earlier, later in combinations(filter(None, found), 2):
        for places in later:
            for (a, one), (b, other) in product(
                (places or nowhere).items(), (earlier[-1] or nowhere).items()
            ):
                if a != b or not places or not earlier[-1]:
                    near = (
                        1 / (1.005 + 0.05 * math.exp(abs(a - b) / 1.5 - 2))
                        if 0 < abs(a - b) <= 100
                        else 1e-30
                    )
                    part = _real(math.sqrt(_real(_real(weights[one] * weights[other]) * _real(near))))
                    total = part if total is None else _real(1 - (1 - total) * (1 - part))
    return 1e-20 if total is None else total


def rank(weights: Sequence[Datum], value: str, wanted: str, method: int = 0) -> float:
    """Implement `ts_rank`."""
    vector = _relevant(value, wanted)
    query = queries.load(wanted)
    checked = _checked(weights)
    if not value or query is None:
        return 0.0
    found = [[vector[text] for text in _named(vector, one)] for one in _distinct_lexemes(wanted)]
    paired = isinstance(query, Joined) and query.sign in "&<" and len(found) > 1
    return _normalized((_by_distance if paired else _by_frequency)(found, checked), value, method, 2)


Hit = tuple[int, int, str]


def _covers(hits: list[Hit], query: Query) -> Iterator[list[Hit]]:
    """Yield the covers for `ts_rank_cd`: the minimal runs of consecutive hits that satisfy the query.

    A hit is one occurrence of a query lexeme in the document, as (position, weight, lexeme). `hits` is sorted by
    position.
    """

    def reach(indexes: range) -> int | None:
        part: Vector = {}
        for index in indexes:
            at, weight, text = hits[index]
            part.setdefault(text, {})[at] = weight
            if meets(part, query):
                return index
        return None

    first = 0
    while (last := reach(range(first, len(hits)))) is not None:
        first = reach(range(last, first - 1, -1)) or first
        yield hits[first : last + 1]
        first += 1


def rank_by_covers(weights: Sequence[Datum], value: str, wanted: str, method: int = 0) -> float:
    """Implement `ts_rank_cd`, which ranks by cover density: how often, and how close together, the query's words occur.

    See Clarke, Cormack and Tudhope, "Relevance Ranking for One to Three Term Queries" (1999).
    """
    vector = _relevant(value, wanted)
    query = queries.load(wanted)
    checked = _checked(weights)
    named = ((text, one) for one in _lexemes(query) for text in _named(vector, one))
    hits = sorted(
        {(at, vector[text][at], text) for text, one in named for at in _weighing(vector[text], one)}
    )
    total = 0.0
    middles = []
    for cover in _covers(hits, query):
        noise = cover[-1][0] - cover[0][0] - len(cover) + 1
        mean = len(cover) / sum(
            1 / checked[weight] if checked[weight] else math.inf for _, weight, _ in cover
        )
        total += mean / (1 + (noise if noise >= 0 else (len(cover) - 1) // 2))
        middles.append((cover[-1][0] + cover[0][0]) / 2)
    if method & 4 and (nearness := sum(1 / (b - a) for a, b in pairwise(middles) if b > a)):
        total /= len(middles) / nearness
    return _normalized(total, value, method, math.e)
