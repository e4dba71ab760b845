"""Splits text into words and reduces them to lexemes, as a text search configuration says.

The lexemes are stored in tsvector columns and indexes, so a change here would make stored data disagree with new
queries.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from functools import cache, reduce
from itertools import chain, count, pairwise, repeat
from typing import Final, Literal, NamedTuple

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.large_values import pause, text_cache
from txndb.sql.types.search import queries, vectors
from txndb.sql.types.search.configurations import Configuration
from txndb.sql.types.search.queries import Joined, Lexeme, Query
from txndb.sql.types.text.lettercase import lower
from txndb.sql.types.text.match_time import MATCH_S_MAX, all_matches
from txndb.text import regex
from txndb.text.deferred_pattern import DeferredPattern

CHARACTERS_MAX: Final = 1024 * 1024

_WORD: Final = r"[0-9]*+\p{Alphabetic}[\p{Alphabetic}\p{M}0-9]*+"
_LABELS: Final = r"[a-z0-9]++(?:[._-][a-z0-9]++){0,40}"
_HOST: Final = rf"{_LABELS}\.[a-z]{{2,}}+(?![0-9])(?::[0-9]++)?"
_NAME: Final = r"[a-z0-9_][a-z0-9_-]*+"
_STEP: Final = rf"(?:/(?:\.\.?/)*(?:[.~]?{_NAME}|\.\.(?=\s|\Z))|\.{_NAME})"
_TOKEN: Final = rf"""
    <(script|style)\b[^<>]*+>.*?(?:</\2>|\Z) | <!--.{{0,2000}}?--> | &(?:[a-z:_][\w:.-]*+|\#[0-9]++|\#x[0-9a-f]++);
  | <(?:/?[a-z:_][\w:.-]*+(?=[\s>]|/>)|!d|\?x)(?:[a-z0-9=_\#/:.&?%~\s-]|"[^"]*+"|'[^']*+')*+>
  | [a-z]++://
  | (?P<sfloat>[+-]?[0-9]++(?:\.[0-9]++)?e[+-]?[0-9]++) | (?P<email>(?:{_LABELS}|(?=[a-z]*[0-9]){_WORD})@{_HOST})
  | (?P<host>{_HOST})(?P<url_path>/[!\#-;=?-\[\]_a-z~]++)?
  | (?P<number>[0-9]++(?:\.[0-9]++)++ | [+-](?![0-9]++\.[0-9]++\.[0-9])[0-9]++(?:\.[0-9]++)?)
  | (?P<file>(?:[a-z0-9]++(?=/)|(?![0-9]++\.)[a-z0-9]++|(?=/)|(?<![^a-z0-9>])(?:~|\.\.?)(?=/)){_STEP}++)
  | (?P<joined>{_WORD}(?:-{_WORD})++)(?:-(?=[0-9]))?
  | (?P<word>{_WORD})
  | (?P<uint>[0-9]++) | (?P<file>(?<![^a-z0-9>])(?:~{_NAME}{_STEP}*+|\.\.(?=\s|\Z)))
"""
_PLAIN_WORD: Final = r"(?P<word>[a-z][a-z0-9]*+)(?=[\s,;!?)]|\.?\Z|\.\s)"
"""A word that no other kind of token can begin with. Most are, and trying this first is several times faster."""
_UNTIMED_CHARACTERS_MAX: Final = 256
_WORD_STEPS: Final = 10
"""Stemming a new word takes far longer than a step, but it must count the same whether it is cached or not."""


@cache
def _tokens() -> regex.Pattern[str]:
    return regex.compile(rf"(?![\s,])(?:{_PLAIN_WORD} | {_TOKEN})", regex.VERBOSE | regex.DOTALL)


def _split(text: str) -> Iterator[regex.Match[str]]:
    pattern = _tokens()
    is_short = len(text) <= _UNTIMED_CHARACTERS_MAX
    try:
        for found in pattern.finditer(text) if is_short else all_matches(pattern, text, extra_s=MATCH_S_MAX):
            pause()
            yield found
    except SqlError as error:
        if error.code != SqlState.STATEMENT_TOO_COMPLEX:
            raise
        raise sql_error(error.code, "the text takes too long to be split into words") from None


_DIGIT: Final = re.compile("[0-9]")
_WORD_TYPES: Final = {
    "word": ("asciiword", "word", "numword"),
    "joined": ("asciihword", "hword", "numhword"),
    "part": ("hword_asciipart", "hword_part", "hword_numpart"),
}
"""For each form of word, the type of token if it has only ASCII letters, has other letters, or has digits."""


@text_cache(32768)
def _lexeme(token: str, form: str, configuration: Configuration) -> str | None:
    """Return a token's lexeme, as `Configuration.lexeme` does. `form` is its group in `_TOKEN`, or "part" or "url"."""
    if form in _WORD_TYPES:
        token_type = _WORD_TYPES[form][2 if _DIGIT.search(token) else not token.isascii()]
    elif form == "number":
        token_type = ("int", "float", "version")[min(token.count("."), 2)]
    else:
        token_type = form
    return configuration.lexeme(token_type, token)


def _checked_lower(text: str) -> str:
    if len(text) > CHARACTERS_MAX:
        raise sql_error(
            SqlState.PROGRAM_LIMIT_EXCEEDED,
            f"text for full-text search cannot exceed {CHARACTERS_MAX} characters",
        )
    return lower(text)


def _lexemes(configuration: Configuration, text: str) -> Iterator[str]:
    """Yield the lexeme at each word position of a text, or "" for a stop word.

    A hyphenated word or a URL yields the whole first and then each part: "foo-bar", "foo", "bar".
    """
    for found in _split(_checked_lower(text)):
        parts: Iterable[tuple[str, str]] = ()
        if found.lastgroup == "joined":
            parts = chain([(found["joined"], "joined")], zip(found["joined"].split("-"), repeat("part")))
        elif found.lastgroup == "url_path":
            parts = ((found[0], "url"), (found["host"], "host"), (found["url_path"], "url_path"))
        elif found.lastgroup:
            parts = ((found[0], found.lastgroup),)
        for token, form in parts:
            pause(_WORD_STEPS)
            lexeme = _lexeme(token, form, configuration)
            if lexeme is not None and len(lexeme.encode()) <= vectors.LEXEME_BYTES_MAX:
                yield lexeme


class Token(NamedTuple):
    """A piece of a document, with the lexeme that it is indexed under, if any.

    Its kind is "word", "number", "space", "tag" (HTML or XML), "markup" (such as `&amp;` or `http://`) or "whole". A
    "whole" token is a hyphenated word or a URL, whose parts follow as separate tokens.
    """

    kind: Literal["word", "number", "space", "tag", "markup", "whole"]
    text: str
    lexeme: str = ""


def tokens(configuration: Configuration, text: str) -> Iterator[Token]:
    """Split a text into tokens, including the spaces and markup between words. Words carry the same lexemes as in
    `to_vector`.
    """

    def lexeme(token: str, form: str) -> str:
        return _lexeme(token, form, configuration) or ""

    at = 0
    for found in _split(_checked_lower(text)):
        if at < found.start():
            yield Token("space", text[at : found.start()])
        at = found.end("joined" if found["joined"] else 0)
        own = text[found.start() : at]
        if found.lastgroup == "word":
            yield Token("word", own, lexeme(found[0], "word"))
        elif found["joined"]:
            yield Token("whole", own, lexeme(found["joined"], "joined"))
            for part in re.split("(-)", own):
                yield (
                    Token("space", part) if part == "-" else Token("word", part, lexeme(lower(part), "part"))
                )
        elif found["url_path"]:
            yield Token("whole", own, lexeme(found[0], "url"))
            yield from (
                Token("word", text[slice(*found.span(name))], lexeme(found[name], name))
                for name in ("host", "url_path")
            )
        elif found.lastgroup:
            is_number = re.fullmatch("[-+]?[0-9][-+.e0-9]*", found[0])
            yield Token("number" if is_number else "word", own, lexeme(found[0], found.lastgroup))
        else:
            yield Token("tag" if own[0] == "<" else "markup", own)
    if at < len(text):
        yield Token("space", text[at:])


def to_vector(configuration: Configuration, *texts: str, gap: int = 1) -> str:
    """Implement `to_tsvector` for one or more texts.

    `gap` word positions are left unused between consecutive texts, so that a phrase cannot match across them.
    """
    entries = []
    first = 1
    for text in texts:
        found = list(_lexemes(configuration, text))
        entries += [(lexeme, {at: 0}) for lexeme, at in zip(found, count(first)) if lexeme]
        first += len(found) + gap * any(found)
    return vectors.make(entries, 255)


def _phrase(configuration: Configuration, given: Lexeme) -> Query:
    found = [
        (at, given._replace(text=one)) for at, one in enumerate(_lexemes(configuration, given.text)) if one
    ]
    made: Query = found[0][1] if found else None
    for (before, _), (at, lexeme) in pairwise(found):
        made = Joined("<", made, lexeme, at - before)
    return made


def _all(sign: str, parts: Iterable[Query]) -> Query:
    nothing: Query = None
    return reduce(lambda left, right: Joined(sign, left, right), parts, nothing)


def to_query(configuration: Configuration, text: str) -> str:
    return queries.make(queries.parse(text, lambda lexeme: _phrase(configuration, lexeme)))


def plain_query(configuration: Configuration, text: str) -> str:
    return queries.make(_all("&", (Lexeme(one) for one in _lexemes(configuration, text) if one)))


def phrase_query(configuration: Configuration, text: str) -> str:
    return queries.make(_phrase(configuration, Lexeme(text)))


_SEARCHED: Final = DeferredPattern(r'([\s!&|()<-]*+)(?:"([^"]*+)"?|(:?[^\s!&|()<:"]*+))')
_OR: Final = re.compile(r"[\s!&|()<]*+or(?=[^\w-]\s*+\S)", re.IGNORECASE)


def web_query(configuration: Configuration, text: str) -> str:
    """Implement `websearch_to_tsquery`, which reads search engine syntax and never raises a syntax error.

    Words are combined with AND, quoted text is a phrase, `or` separates alternatives, and `-` negates.
    """
    alternatives: list[list[Query]] = [[]]
    at = 0
    while at < len(text) and (found := _SEARCHED.match(text, at)):
        part = _phrase(configuration, Lexeme(found[2] or found[3] or ""))
        at = found.end()
        for _ in range(found[1].count("-")):
            part = Joined("!", None, part)
        alternatives[-1].append(part)
        if found := _OR.match(text, at):
            alternatives.append([])
            at = found.end()
    return queries.make(_all("|", (_all("&", parts) for parts in alternatives)))
