"""`ts_headline`: an excerpt of a document with the query's words highlighted, chosen by the rules of PostgreSQL.

The choice is based on covers. A cover is a shortest run of tokens that begins at a query word and satisfies the query.
PostgreSQL 15 tries every such beginning, whereas later versions take only the last one before each match is complete.
By default, the excerpt is the best cover, lengthened or shortened to the requested number of words. With the option
MaxFragments, it consists of several fragments, each taken from a cover.
"""

from __future__ import annotations

import re
from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from itertools import accumulate
from typing import Any, Final, NamedTuple

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.bridge import yield_point
from txndb.sql.large_values import pause
from txndb.sql.types.context import DEFAULT_CONTEXT
from txndb.sql.types.representations import INT4, parse_bool
from txndb.sql.types.search import matching, queries, words
from txndb.sql.types.search.configurations import Configuration
from txndb.sql.types.search.queries import Joined, Lexeme, Query
from txndb.sql.types.search.vectors import Vector
from txndb.sql.types.text.strings import TEXT_CHARACTERS_MAX, too_long

STEPS_MAX: Final = 200_000
_OPTION: Final = re.compile(r"""[\s,]*+([^\s=,]++)\s*+=\s*+("(?>[^"]|"")*+"|'(?>[^']|'')*+'|[^\s,]++)""")
Excerpt = tuple[int, int]
"""The indexes of the first and the last token of an excerpt."""


class Options(NamedTuple):
    startsel: str = "<b>"
    stopsel: str = "</b>"
    fragmentdelimiter: str = " ... "
    maxwords: int = 35
    minwords: int = 15
    shortword: int = 3
    maxfragments: int = 0
    highlightall: bool = False


def _options(text: str) -> Options:
    given: dict[str, Any] = {}
    at = 0
    end = len(text.rstrip(", \t\n"))
    while at < end:
        if (found := _OPTION.match(text, at)) is None:
            raise sql_error(SqlState.SYNTAX_ERROR, f'invalid parameter list format: "{text}"')
        name = found[1].lower()
        value = found[2]
        at = found.end()
        if name not in Options._fields:
            raise sql_error(
                SqlState.INVALID_PARAMETER_VALUE, f'unrecognized headline parameter: "{found[1]}"'
            )
        value = value[1:-1].replace(value[0] * 2, value[0]) if value[0] in "'\"" else value
        parse = {int: INT4.parse, bool: parse_bool}.get(type(Options._field_defaults[name]))
        given[name] = parse(value, DEFAULT_CONTEXT) if parse else value
    made = Options(**given)
    if not made.highlightall and not 0 < made.minwords < made.maxwords:
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE, "MinWords should be positive and less than MaxWords"
        )
    if not made.highlightall and min(made.shortword, made.maxfragments) < 0:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "ShortWord and MaxFragments should be >= 0")
    return made


def _without_weights(query: Query) -> Query:
    if isinstance(query, Joined):
        return query._replace(left=_without_weights(query.left), right=_without_weights(query.right))
    return query and query._replace(weights=0)


class _Text:
    """A document split into tokens, from which `ts_headline` chooses its excerpts.

    A token whose lexeme occurs in the query is called a hit.
    """

    def __init__(self, configuration: Configuration, text: str, query: Query, options: Options) -> None:
        self._query = query
        self._options = options
        named = [one for one in queries.nodes(query) if isinstance(one, Lexeme)]
        whole = {one.text for one in named}
        prefixes = tuple(one.text for one in named if one.prefix)
        self.tokens: list[words.Token] = []
        self._is_hit: list[bool] = []
        for token in words.tokens(configuration, text):
            yield_point()
            self.tokens.append(token)
            self._is_hit.append(
                bool(token.lexeme) and (token.lexeme in whole or token.lexeme.startswith(prefixes))
            )
        self._hits = [at for at, is_hit in enumerate(self._is_hit) if is_hit]
        self._words = [0, *accumulate(token.kind in ("word", "number", "markup") for token in self.tokens)]
        self._positions = list(accumulate(token.kind in ("word", "number", "whole") for token in self.tokens))
        self._last = len(self.tokens) - 1
        self._steps = 0

    def _step(self, count: int = 1) -> None:
        yield_point()
        self._steps += count
        if self._steps > STEPS_MAX:
            raise sql_error(SqlState.STATEMENT_TOO_COMPLEX, "the text has too many matches for a headline")

    def _length(self, first: int, last: int) -> int:
        return self._words[last + 1] - self._words[first]

    def _hits_in(self, first: int, last: int) -> list[int]:
        return self._hits[bisect_left(self._hits, first) : bisect_left(self._hits, last + 1)]

    def _reach(self, first: int, count: int) -> int:
        """Return the index of the last token of a span of `count` words that starts at token `first`.

        If too few words remain, return the index of the document's last token.
        """
        return min(self._last, bisect_left(self._words, self._words[first] + count) - 1)

    def _reach_back(self, last: int, count: int) -> int:
        """Return the index of the first token of a span of `count` words that ends at token `last`, or 0 if there are
        too few.
        """
        return max(0, bisect_left(self._words, self._words[last + 1] - count + 1) - 1)

    def _may_end(self, at: int) -> bool:
        token = self.tokens[at]
        return self._is_hit[at] or (
            token.kind == "word" and len(token.text.encode()) > self._options.shortword
        )

    def _good_end(self, start: int, stop: int) -> int:
        """Scan from token `start` toward `stop`, in either direction, for a good place to cut an excerpt.

        Return the index of the first query word or word longer than ShortWord, or `stop` if there is none.
        """
        return next(filter(self._may_end, range(start, stop, 1 if start < stop else -1)), stop)

    def _vector_of(self, hits: list[int]) -> Vector:
        vector: Vector = {}
        for at in hits:
            self._step()
            vector.setdefault(self.tokens[at].lexeme, {})[self._positions[at]] = 0
        return vector

    def shortest_covers(self) -> Iterator[Excerpt]:
        terms = matching.required_terms(self._vector_of(self._hits), self._query, self._step)
        positions = [self._positions[at] for at in self._hits]
        start = 0
        while terms and all(ends[-1] >= start for ends, _ in terms):
            self._step(len(terms))
            end = max(ends[bisect_left(ends, start)] for ends, _ in terms)
            start = max(
                start, min(ends[bisect_right(ends, end + width) - 1] - width for ends, width in terms)
            )
            hits = self._hits[bisect_left(positions, start) : bisect_right(positions, end)]
            if hits and matching.meets(self._vector_of(hits), self._query):
                yield hits[0], hits[-1]
            start += 1

    def covers(self) -> Iterator[Excerpt]:
        longest = max(10 * self._options.maxwords, 100) * max(1, self._options.maxfragments)
        for number, first in enumerate(self._hits):
            part: Vector = {}
            for last in map(self._hits.__getitem__, range(number, bisect_left(self._hits, first + longest))):
                self._step()
                part.setdefault(self.tokens[last].lexeme, {})[self._positions[last]] = 0
                if matching.meets(part, self._query):
                    yield first, last
                    break

    def _around(self, first: int, last: int) -> Excerpt:
        """Extend or trim a run of tokens that matches the query to an excerpt of about MinWords to MaxWords words."""
        least = self._options.minwords
        most = self._options.maxwords
        enough = self._reach(first, least)
        limit = self._reach(first, most)
        if self._length(first, last) >= most:
            if limit < last and self._may_end(limit + 1):
                return first, limit
            return first, self._good_end(limit, self._reach(first, least + 1) - 1)
        last = self._good_end(max(last, enough), limit)
        if self._length(first, last) < least:
            first = self._good_end(self._reach_back(last, least), self._reach_back(last, most))
        return first, last

    def best(self, covers: Iterator[Excerpt]) -> list[Excerpt]:
        """Choose the single best excerpt, as a list of one. The list is empty if nothing matches the query.

        Prefer an excerpt that contains a complete match, then one with more query words, then one that ends at a query
        word or a word longer than ShortWord.
        """
        rated = []
        for cover in covers:
            first, last = self._around(*cover)
            hits = bisect_left(self._hits, last + 1) - bisect_left(self._hits, first)
            rated.append(((last >= cover[1], hits, self._may_end(last)), (first, last)))
        return [max(rated, key=lambda pair: pair[0])[1]] if rated else []

    def _pieces(self, covers: Iterator[Excerpt]) -> Iterator[Excerpt]:
        """Yield candidate fragments: each run of tokens that matches the query, cut into pieces of about MaxWords words
        at most.

        Every piece begins and ends at a query word.
        """
        for first, last in covers:
            while hits := self._hits_in(first, last):
                self._step()
                end = self._hits_in(hits[0], min(last, self._reach(hits[0], self._options.maxwords) + 1))[-1]
                yield hits[0], end
                first = end + 1

    def fragments(self, covers: Iterator[Excerpt]) -> list[Excerpt]:
        """Choose up to MaxFragments non-overlapping excerpts, and return them in document order.

        Candidates with more query words are preferred, then shorter ones. Each is extended on both sides to at most
        MaxWords words.
        """
        chosen: list[Excerpt] = []
        most = self._options.maxwords
        for first, last in sorted(
            self._pieces(covers), key=lambda p: (-len(self._hits_in(*p)), self._length(*p))
        ):
            at = bisect_left(chosen, (first, first))
            low = chosen[at - 1][1] + 1 if at else 0
            high = chosen[at][0] - 1 if at < len(chosen) else self._last
            if first < low or last > high or len(chosen) == self._options.maxfragments:
                continue
            if (spare := most - self._length(first, last)) > 0:
                start = self._reach_back(first - 1, spare // 2) if spare > 1 and first else first
                first = self._good_end(max(low, start), first)
                last = self._good_end(min(high, self._reach(first, most)), last)
            chosen.insert(at, (first, last))
        return chosen

    def show(self, excerpts: list[Excerpt]) -> str:
        """Render the excerpts as one text with the query words highlighted. If there are none, show the start of the
        document.
        """
        options = self._options
        before = -1
        parts: list[str] = []
        for first, last in excerpts or [(0, self._reach(0, options.minwords))]:
            parts.append(options.fragmentdelimiter if parts and first > before + 1 else "")
            for token, is_hit in zip(
                self.tokens[first : last + 1], self._is_hit[first : last + 1], strict=True
            ):
                if token.kind == "tag" and not options.highlightall:
                    parts.append(" ")
                elif token.kind != "whole":
                    parts += (options.startsel, token.text, options.stopsel) if is_hit else (token.text,)
            before = last
        if sum(map(len, parts)) > TEXT_CHARACTERS_MAX:
            too_long()
        return "".join(parts)


def headline(
    configuration: Configuration,
    text: str,
    query: str,
    options: str = "",
    *,
    has_shortest_covers: bool = False,
) -> str:
    pause(1 + (len(query) + len(options)) // 4)
    given = _options(options)
    found = _Text(configuration, text, _without_weights(queries.load(query)), given)
    covers = found.shortest_covers() if has_shortest_covers else found.covers()
    if given.maxfragments:
        return found.show(found.fragments(covers))
    return found.show([(0, len(found.tokens) - 1)] if given.highlightall else found.best(covers))
