"""Text search parses only part of a tsvector to match and rank it, with the same results as a full parse."""

from __future__ import annotations

from random import Random
from unittest.mock import patch

import pytest

from txndb.sql.types.search import matching, queries, vectors, words
from txndb.text import regex

LEXEMES = ("a", "ab", "abc", "a b", "a ", "a'", "b 'a", "b 'a':1 ", "a\\", ":1 ", "'a", "1", "é", "b\n")


def _results(vector: str, query: str, method: int) -> tuple[bool, float, float]:
    arguments = matching.USUAL_WEIGHTS, vector, query, method
    return matching.matches(vector, query), matching.rank(*arguments), matching.rank_by_covers(*arguments)


@pytest.mark.slow
def test_text_search_matches_and_ranks_a_partly_parsed_tsvector_like_a_fully_parsed_one() -> None:
    rng = Random(1)
    for _ in range(500):
        vector = vectors.make(
            (lexeme, {rng.randint(1, 9): rng.randrange(4) for _ in range(rng.randrange(3))})
            for lexeme in rng.sample(LEXEMES, rng.randrange(len(LEXEMES)))
        )
        assert vectors.lexemes_of(vector) == list(vectors.load(vector))
        terms = [
            rng.choice(("", "", "!")) + vectors.quoted(lexeme) + rng.choice(("", ":*", ":AB"))
            for lexeme in rng.choices(LEXEMES, k=rng.randint(1, 3))
        ]
        query = queries.make(queries.load(rng.choice((" & ", " | ", " <-> ")).join(terms)))
        method = rng.choice((0, 1, 4, 8, 32))
        with patch.object(matching, "_beginnings", lambda _: None):
            expected = _results(vector, query, method)
        assert _results(vector, query, method) == expected, (vector, query)


def test_trying_plain_words_first_changes_no_token() -> None:
    plain = regex.compile(f"(?P<word>(?!)) | {words._TOKEN}", regex.VERBOSE | regex.DOTALL)
    parts = [*"abe1é .,;!?)-_/@:~<>&\n+", " ", "ab", "com", "://", "<style>", "</style>", "\u0301", "\xa0"]
    rng = Random(1)
    for _ in range(3000):
        text = "".join(rng.choices(parts, k=rng.randrange(12)))
        expected = [(match.span(), match.lastgroup) for match in plain.finditer(text)]
        assert [(match.span(), match.lastgroup) for match in words._split(text)] == expected, text
