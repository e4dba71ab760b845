"""Splits text into words and reduces them to lexemes, for the text search configurations `simple` and `english`.

The lexemes are stored in tsvector columns and indexes, so a change here would make stored data disagree with new
queries.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from functools import cache, reduce
from itertools import count, pairwise
from typing import Final, Literal, NamedTuple

import regex

from txndb.errors import SqlError, sql_error
from txndb.errors.sqlstate import SqlState
from txndb.sql.large_values import paced, pause, text_cache
from txndb.sql.types.lettercase import lower
from txndb.sql.types.match_time import MATCH_S_MAX, all_matches
from txndb.sql.types.search import queries, vectors
from txndb.sql.types.search.queries import Joined, Lexeme, Query

SIMPLE = 3748
ENGLISH = 13164
CONFIGURATIONS: Final = {SIMPLE: "simple", ENGLISH: "english"}
UNACCENT: Final = 13574
_ENGLISH_STEM: Final = 13163
DICTIONARIES: Final = {3765: "simple", _ENGLISH_STEM: "english_stem", UNACCENT: "public.unaccent"}
CHARACTERS_MAX: Final = 1024 * 1024
_STOP_TEXT: Final = """
a about above after again against all am an and any are as at be because been before being below between both
but by can did do does doing don down during each few for from further had has have having he her here hers
herself him himself his how i if in into is it its itself just me more most my myself no nor not now of off on
once only or other our ours ourselves out over own s same she should so some such t than that the their theirs
them themselves then there these they this those through to too under until up very was we were what when where
which while who whom why will with you your yours yourself yourselves
"""
_STOP_WORDS: Final = frozenset(_STOP_TEXT.split())
"""The English stop words: the Snowball project's list, as shipped with PostgreSQL 15."""

_WORD: Final = r"[0-9]*+\p{Alphabetic}[\p{Alphabetic}\p{M}0-9]*+"
_LABELS: Final = r"[a-z0-9]++(?:[._-][a-z0-9]++){0,40}"
_HOST: Final = rf"{_LABELS}\.[a-z]{{2,}}+(?![0-9])(?::[0-9]++)?"
_NAME: Final = r"[a-z0-9_][a-z0-9_-]*+"
_STEP: Final = rf"(?:/(?:\.\.?/)*(?:[.~]?{_NAME}|\.\.(?=\s|\Z))|\.{_NAME})"
_TOKEN: Final = rf"""
    <(script|style)\b[^<>]*+>.*?(?:</\1>|\Z) | <!--.{{0,2000}}?--> | &(?:[a-z:_][\w:.-]*+|\#[0-9]++|\#x[0-9a-f]++);
  | <(?:/?[a-z:_][\w:.-]*+(?=[\s>]|/>)|!d|\?x)(?:[a-z0-9=_\#/:.&?%~\s-]|"[^"]*+"|'[^']*+')*+>
  | [a-z]++://
  | (?P<plain>[+-]?[0-9]++(?:\.[0-9]++)?e[+-]?[0-9]++ | (?:{_LABELS}|(?=[a-z]*[0-9]){_WORD})@{_HOST})
  | (?P<host>{_HOST})(?P<path>/[!\#-;=?-\[\]_a-z~]++)?
  | (?P<plain>[0-9]++(?:\.[0-9]++)++ | [+-](?![0-9]++\.[0-9]++\.[0-9])[0-9]++(?:\.[0-9]++)?)
  | (?P<plain>(?:[a-z0-9]++(?=/)|(?![0-9]++\.)[a-z0-9]++|(?=/)|(?<![^a-z0-9>])(?:~|\.\.?)(?=/)){_STEP}++)
  | (?P<joined>{_WORD}(?:-{_WORD})++)(?:-(?=[0-9]))?
  | (?P<word>{_WORD})
  | (?P<plain>[0-9]++|(?<![^a-z0-9>])(?:~{_NAME}{_STEP}*+|\.\.(?=\s|\Z)))
"""
_UNTIMED_CHARACTERS_MAX: Final = 256
_WORD_STEPS: Final = 4
"""Stemming a new word takes far longer than a step, but it must count the same whether it is cached or not."""


@cache
def _tokens() -> regex.Pattern[str]:
    return regex.compile(_TOKEN, regex.VERBOSE | regex.DOTALL)


def _split(text: str) -> Iterator[regex.Match[str]]:
    pattern = _tokens()
    is_short = len(text) <= _UNTIMED_CHARACTERS_MAX
    try:
        for found in pattern.finditer(text) if is_short else all_matches(pattern, text, extra_s=MATCH_S_MAX):
            pause(_WORD_STEPS)
            yield found
    except SqlError as error:
        if error.code != SqlState.STATEMENT_TOO_COMPLEX:
            raise
        raise sql_error(error.code, "the text takes too long to be split into words") from None


def _unquoted(name: str) -> str:
    return ".".join(part[1:-1] if part[:1] == part[-1:] == '"' else part.lower() for part in name.split("."))


def configuration(name: str) -> int:
    """Return the oid of a text search configuration."""
    for oid, known in CONFIGURATIONS.items():
        if _unquoted(name).removeprefix("pg_catalog.") in (known, str(oid)):
            return oid
    hint = f"There are {' and '.join(CONFIGURATIONS.values())}."
    raise sql_error(
        SqlState.UNDEFINED_OBJECT, f'text search configuration "{name}" does not exist', hint=hint
    )


def dictionary(name: str) -> int:
    """Return the oid of a text search dictionary. An extension's dictionary may be qualified by any schema."""
    for oid, known in DICTIONARIES.items():
        if _unquoted(name).rpartition(".")[2] in (known.removeprefix("public."), str(oid)):
            return oid
    raise sql_error(SqlState.UNDEFINED_OBJECT, f'text search dictionary "{name}" does not exist')


def _english_stem(word: str) -> str:
    from snowballstemmer.english_stemmer import EnglishStemmer

    if word in _STOP_WORDS:
        return ""
    return word if len(word) > 1000 else str(EnglishStemmer().stemWord(word))


@text_cache(32768)
def _english(word: str) -> str:
    """Return a word's lexeme under the configuration `english`, which does not stem words with digits."""
    return word if re.search("[0-9]", word) else _english_stem(word)


def lexize(dictionary_oid: int, word: str) -> str:
    """Return a word's lexeme in the dictionary `simple` or `english_stem`, or "" for a stop word."""
    dictionary(str(dictionary_oid))
    return _english_stem(lower(word)) if dictionary_oid == _ENGLISH_STEM else lower(word)


def _stemmer(oid: int, text: str) -> Callable[[str], str]:
    """Return the function that reduces a word to its lexeme under the text search configuration `oid`.

    `text` is the whole document, and is only checked against the length limit.
    """
    if len(text) > CHARACTERS_MAX:
        raise sql_error(
            SqlState.PROGRAM_LIMIT_EXCEEDED,
            f"text for full-text search cannot exceed {CHARACTERS_MAX} characters",
        )
    return _english if configuration(str(oid)) == ENGLISH else str


def _lexemes(oid: int, text: str) -> Iterator[str]:
    """Yield the lexeme at each word position of a text, or "" for a stop word.

    A hyphenated word or a URL yields the whole first and then each part: "foo-bar", "foo", "bar".
    """
    stem = _stemmer(oid, text)
    for found in _split(lower(text)):
        made: Iterable[str] = ()
        if found.lastgroup == "word":
            made = (stem(found[0]),)
        elif found["joined"]:
            made = map(stem, paced([found["joined"], *found["joined"].split("-")]))
        elif found.lastgroup:
            made = (found[0], found["host"], found["path"]) if found["path"] else (found[0],)
        yield from (one for one in made if len(one.encode()) <= vectors.LEXEME_BYTES_MAX)


class Token(NamedTuple):
    """A piece of a document, with the lexeme that it is indexed under, if any.

    Its kind is "word", "number", "space", "tag" (HTML or XML), "markup" (such as `&amp;` or `http://`) or "whole". A
    "whole" token is a hyphenated word or a URL, whose parts follow as separate tokens.
    """

    kind: Literal["word", "number", "space", "tag", "markup", "whole"]
    text: str
    lexeme: str = ""


def tokens(oid: int, text: str) -> Iterator[Token]:
    """Split a text into tokens, including the spaces and markup between words. Words carry the same lexemes as in
    `to_vector`.
    """
    stem = _stemmer(oid, text)
    at = 0
    for found in _split(lower(text)):
        if at < found.start():
            yield Token("space", text[at : found.start()])
        at = found.end("joined" if found["joined"] else 0)
        own = text[found.start() : at]
        if found.lastgroup == "word":
            yield Token("word", own, stem(found[0]))
        elif found["joined"]:
            yield Token("whole", own, stem(found["joined"]))
            for part in re.split("(-)", own):
                yield Token("space", part) if part == "-" else Token("word", part, stem(lower(part)))
        elif found["path"]:
            yield Token("whole", own, found[0])
            yield from (
                Token("word", text[slice(*found.span(name))], found[name]) for name in ("host", "path")
            )
        elif found.lastgroup:
            yield Token("number" if re.fullmatch("[-+]?[0-9][-+.e0-9]*", found[0]) else "word", own, found[0])
        else:
            yield Token("tag" if own[0] == "<" else "markup", own)
    if at < len(text):
        yield Token("space", text[at:])


def to_vector(oid: int, *texts: str, gap: int = 1) -> str:
    """Implement `to_tsvector` for one or more texts, under the text search configuration `oid`.

    `gap` word positions are left unused between consecutive texts, so that a phrase cannot match across them.
    """
    entries = []
    first = 1
    for text in texts:
        found = list(_lexemes(oid, text))
        entries += [(lexeme, {at: 0}) for lexeme, at in zip(found, count(first)) if lexeme]
        first += len(found) + gap * any(found)
    return vectors.make(entries, 255)


def _phrase(oid: int, given: Lexeme) -> Query:
    found = [(at, given._replace(text=one)) for at, one in enumerate(_lexemes(oid, given.text)) if one]
    made: Query = found[0][1] if found else None
    for (before, _), (at, lexeme) in pairwise(found):
        made = Joined("<", made, lexeme, at - before)
    return made


def _all(sign: str, parts: Iterable[Query]) -> Query:
    nothing: Query = None
    return reduce(lambda left, right: Joined(sign, left, right), parts, nothing)


def to_query(oid: int, text: str) -> str:
    return queries.make(queries.parse(text, lambda lexeme: _phrase(oid, lexeme)))


def plain_query(oid: int, text: str) -> str:
    return queries.make(_all("&", (Lexeme(one) for one in _lexemes(oid, text) if one)))


def phrase_query(oid: int, text: str) -> str:
    return queries.make(_phrase(oid, Lexeme(text)))


_SEARCHED: Final = re.compile(r'([\s!&|()<-]*+)(?:"([^"]*+)"?|(:?[^\s!&|()<:"]*+))')
_OR: Final = re.compile(r"[\s!&|()<]*+or(?=[^\w-]\s*+\S)", re.IGNORECASE)


def web_query(oid: int, text: str) -> str:
    """Implement `websearch_to_tsquery`, which reads search engine syntax and never raises a syntax error.

    Words are combined with AND, quoted text is a phrase, `or` separates alternatives, and `-` negates.
    """
    alternatives: list[list[Query]] = [[]]
    at = 0
    while at < len(text) and (found := _SEARCHED.match(text, at)):
        part = _phrase(oid, Lexeme(found[2] or found[3] or ""))
        at = found.end()
        for _ in range(found[1].count("-")):
            part = Joined("!", None, part)
        alternatives[-1].append(part)
        if found := _OR.match(text, at):
            alternatives.append([])
            at = found.end()
    return queries.make(_all("|", (_all("&", parts) for parts in alternatives)))
