"""Computes the terms (index keys) of inverted indexes, GIN and GiST: those to store for a value, and those to search
for.

A condition such as `tags && '{a,b}'` becomes a list of alternatives, each of which is a set of terms. Every row that
meets the condition has all terms of at least one alternative. The converse does not hold, so the condition is always
rechecked on the rows found. Terms are stored on disk, so the way they are computed is part of the storage format.

| family of operator classes | terms of a value |
|---|---|
| array | each element, in its key encoding |
| scalar | the value, in its key encoding |
| jsonb paths | each scalar with the keys that lead to it |
| jsonb, hstore | the same as for jsonb paths, plus the keys of the outermost object |
| ltree | each prefix of the path, and the path itself after `=`; only the first 32 labels count |
| lexemes | each lexeme |
| trigrams | every three consecutive characters, in lower case; each non-ASCII character becomes `?` |
| trigrams, with `has_word_trigrams` | also those at the edges of words, which pg_trgm pads with blanks |
"""

from __future__ import annotations

import re
from collections.abc import Callable
from decimal import Decimal
from typing import Any, Final

from txndb.encoding.keys import encode_decimal, encode_key, encode_str
from txndb.primitives.datum import Datum
from txndb.sql.types.core import SqlType, type_by_oid
from txndb.sql.types.json.text import load
from txndb.sql.types.ltree import fixed_prefix, labels_of
from txndb.sql.types.ordering import elements, key_form
from txndb.sql.types.search import matching, queries, vectors
from txndb.sql.types.text.lettercase import lower

Terms = list[bytes]
_LITERAL: Final = re.compile(r"(?>[^%_\\\u0130\u0307]++|\\.)++", re.DOTALL)
"""A run of a pattern's characters. It omits the dotted capital I and its dot, into which ICU's ILIKE splits it."""
_ESCAPED: Final = re.compile(r"\\(.)", re.DOTALL)
_WORD_BEGINNING: Final = re.compile(rb"(?<![a-z0-9])(?=([a-z0-9?])(.?))", re.DOTALL)
_WORD_ENDING: Final = re.compile(rb"(?=([a-z0-9?]{2})(?![a-z0-9]))")
_SINGLE_LETTER: Final = re.compile(rb"(?<![a-z0-9])[a-z0-9?](?![a-z0-9])")
_PATH_BYTES: Final = 256
_INDEXED_LABELS: Final = 32


def terms_of(family: str, type_: SqlType, *, has_word_trigrams: bool = False) -> Callable[[Datum], Terms]:
    """Return the function that extracts the terms of a non-NULL value."""
    if family in ("array", "scalar"):
        element = type_by_oid(type_.element or type_.oid)
        kind, form = key_form(element) or (element.kind, lambda item: item)
        if family == "scalar":
            return lambda value: [encode_key((kind,), (form(value),))]
        return lambda value: [encode_key((kind,), (form(i),)) for i in elements(value) if i is not None]
    if family == "trigrams" and has_word_trigrams:
        return _word_trigrams
    if family == "lexemes":
        return lambda value: list(map(str.encode, vectors.lexemes_of(value)))
    return {"jsonb paths": _scalars, "trigrams": _trigrams, "ltree": _path_terms}.get(
        family, _scalars_and_keys
    )


def alternatives(family: str, type_: SqlType, operator: str, value: Datum) -> list[Terms]:
    """Return the index terms to search for, given the condition `column operator value`.

    The result is a list of alternatives. A row can match only if it has all terms of at least one alternative, so an
    alternative without terms excludes no row.
    """
    if family == "lexemes":
        return [list(map(str.encode, one)) for one in matching.needed(queries.load(value))]
    if family == "ltree":
        return _path_alternatives(operator, value)
    if family == "trigrams":
        return [[t for run in _LITERAL.findall(value) for t in _trigrams(_ESCAPED.sub(r"\1", run))]]
    if family in ("array", "scalar"):
        terms = terms_of(family, type_)(value)
    elif operator == "@>":
        terms = _scalars(value)
    else:
        terms = [_leaf(key) for key in elements([value]) if key is not None]
    return [[term] for term in terms] if operator in ("&&", "?|") else [terms]


def _prefixes(labels: list[str]) -> Terms:
    """Return the prefixes of a label path, beginning with the empty one."""
    return [".".join(labels[:count]).encode() for count in range(min(len(labels), _INDEXED_LABELS) + 1)]


def _path_terms(path: str) -> Terms:
    prefixes = _prefixes(labels_of(path))
    return [*prefixes[1:], b"=" + prefixes[-1]]


def _path_alternatives(operator: str, value: Datum) -> list[Terms]:
    if isinstance(value, list):  # A comparison with an array of paths excludes no row.
        return [[]]
    prefixes = _prefixes(fixed_prefix(value) if operator == "~" else labels_of(value))
    if operator == "@>":
        return [[b"=" + prefix] for prefix in prefixes]
    if operator == "=":
        return [[b"=" + prefixes[-1]]]
    return [[prefixes[-1]] if prefixes[-1] else []]


def _leaf(value: Any) -> bytes:
    if type(value) is str:
        return b"s" + value.encode()
    return b"n" + encode_decimal(Decimal(value)) if type(value) in (int, Decimal) else repr(value).encode()


def _scalars(text: str) -> Terms:
    """Return one index term for each scalar in a JSON value: the object keys that lead to it, followed by the scalar.

    Array positions are not part of a term, so `["a"]` and `"a"` have the same one. This is needed because `'["a"]' @>
    '"a"'` is true.
    """
    found: Terms = []
    todo = [(b"", load(text))]
    while todo:
        path, value = todo.pop()
        if type(value) is dict:
            todo += [((path + encode_str(key))[-_PATH_BYTES:], item) for key, item in value.items()]
        elif type(value) is list:
            todo += [(path, item) for item in value]
        else:
            found.append(path + _leaf(value))
    return found


def _scalars_and_keys(text: str) -> Terms:
    """Return the terms of `_scalars`, plus one for each key of a top-level object.

    A key gets the same term as a top-level string or string element, because the `?` operator matches all of them.
    """
    value = load(text)
    return _scalars(text) + (list(map(_leaf, value)) if type(value) is dict else [])


def _trigrams(text: str) -> Terms:
    """Return every run of three characters in the lowercased text, with each non-ASCII character replaced by `?`.

    Trigrams are stored in indexes, and the case mapping of non-ASCII letters may change with the Unicode version.
    """
    return _runs_of_three(folded(lower(text)))


def _runs_of_three(text: bytes) -> Terms:
    return [text[at : at + 3] for at in range(len(text) - 2)]


def folded(text: str) -> bytes:
    """Replace each non-ASCII character by `?`. This turns a trigram of pg_trgm into its term."""
    return text.encode("ascii", "replace")


def _word_trigrams(text: str) -> Terms:
    """Return `_trigrams`, and the terms of all padded trigrams that pg_trgm may find in the text.

    Whether a non-ASCII character is a letter depends on the Unicode version, so each `?` is tried both ways.
    """
    letters = folded(lower(text))
    terms = _runs_of_three(letters)
    for first, second in _WORD_BEGINNING.findall(letters):
        terms.append(b"  " + first)
        if second.isalnum() or second == b"?":
            terms.append(b" " + first + second)
    terms += [last + b" " for last in _WORD_ENDING.findall(letters)]
    return terms + [b" %b " % letter for letter in _SINGLE_LETTER.findall(letters)]
