"""The terms of inverted indexes (GIN and GiST): those extracted from a value, and those that a condition searches for.

A row that meets a condition has all terms of one of its alternatives; a row that has them need not meet it, so the
condition is always tested as well. Terms are stored: how they are made is part of the store's format.

| family of operator classes | terms of a value |
|---|---|
| array | each element, in its key encoding |
| scalar | the value, in its key encoding |
| jsonb paths | each scalar with the keys that lead to it |
| jsonb, hstore | those, and the keys of the outermost object |
| lexemes | each lexeme |
| trigrams | each three characters in a row, in lower case; all that are not ASCII count as one |
"""

from __future__ import annotations

import re
from collections.abc import Callable
from decimal import Decimal
from typing import Any, Final

from txndb.datum import Datum
from txndb.encoding.keys import encode_decimal, encode_key, encode_str
from txndb.sql.types.core import SqlType, type_by_oid
from txndb.sql.types.json.text import load
from txndb.sql.types.lettercase import lower
from txndb.sql.types.ordering import elements, key_form
from txndb.sql.types.search import matching, queries, vectors

Terms = list[bytes]
_LITERAL: Final = re.compile(r"(?:[^%_\\]|\\.)+", re.DOTALL)
_ESCAPED: Final = re.compile(r"\\(.)", re.DOTALL)
_PATH_BYTES: Final = 256


def terms_of(family: str, type_: SqlType) -> Callable[[Datum], Terms]:
    """Return the function that extracts the terms of a non-NULL value."""
    if family in ("array", "scalar"):
        element = type_by_oid(type_.element or type_.oid)
        kind, form = key_form(element) or (element.kind, lambda item: item)
        if family == "scalar":
            return lambda value: [encode_key((kind,), (form(value),))]
        return lambda value: [encode_key((kind,), (form(i),)) for i in elements(value) if i is not None]
    if family == "lexemes":
        return lambda value: list(map(str.encode, vectors.load(value)))
    return {"jsonb paths": _scalars, "trigrams": _trigrams}.get(family, _scalars_and_keys)


def alternatives(family: str, type_: SqlType, operator: str, value: Datum) -> list[Terms]:
    """Return the alternative term sets for `column operator value`. An empty one may match any row."""
    if family == "lexemes":
        return [list(map(str.encode, one)) for one in matching.needed(queries.load(value))]
    if family == "trigrams":
        return [[t for run in _LITERAL.findall(value) for t in _trigrams(_ESCAPED.sub(r"\1", run))]]
    if family in ("array", "scalar"):
        terms = terms_of(family, type_)(value)
    elif operator == "@>":
        terms = _scalars(value)
    else:
        terms = [_leaf(key) for key in elements([value]) if key is not None]
    return [[term] for term in terms] if operator in ("&&", "?|") else [terms]


def _leaf(value: Any) -> bytes:
    if type(value) is str:
        return b"s" + value.encode()
    return b"n" + encode_decimal(Decimal(value)) if type(value) in (int, Decimal) else repr(value).encode()


def _scalars(text: str) -> Terms:
    """Return the scalars with their key paths. Arrays add no step, as a top-level array contains its scalars."""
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
    """Also return the top-level keys, encoded like top-level strings, which `?` finds too."""
    value = load(text)
    return _scalars(text) + (list(map(_leaf, value)) if type(value) is dict else [])


def _trigrams(text: str) -> Terms:
    """Return ASCII-only trigrams, because the case of other letters may change with the Unicode version."""
    folded = lower(text).encode("ascii", "replace")
    return [folded[at : at + 3] for at in range(len(folded) - 2)]
