"""The operators and functions of full-text search, as rows of the tables."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final

from txndb.errors import sql_error
from txndb.sql.types.json.text import dump, load
from txndb.sql.types.ordering import elements
from txndb.sql.types.search import matching, queries, vectors, words
from txndb.sql.types.typedef import Row

_VECTOR, _QUERY, _CONFIGURATION = 3614, 3615, 3734
_BOOL, _CHAR, _INT4, _TEXT, _REAL, _CHARS, _TEXTS, _REALS, _JSONB = (
    16,
    18,
    23,
    25,
    700,
    1002,
    1009,
    1021,
    3802,
)
_TWO: Final = (_QUERY, _QUERY)


def _join(sign: str, a: str, b: str) -> str:
    return queries.make(queries.Joined(sign, queries.load(a), queries.load(b)))


def _phrase(a: str, b: str, distance: int = 1) -> str:
    return queries.make(queries.followed(queries.load(a), queries.load(b), distance))


def _lexemes(query: str) -> set[str]:
    return {one.text for one in queries.nodes(queries.load(query)) if isinstance(one, queries.Lexeme)}


def _texts(value: Any) -> Iterator[tuple[str, str]]:
    """The keys and scalars of a JSONB value, each with its kind."""
    if type(value) is dict:
        for key, item in value.items():
            yield "key", key
            yield from _texts(item)
    elif type(value) is list:
        for item in value:
            yield from _texts(item)
    elif type(value) is str:
        yield "string", value
    elif value is not None:
        yield "boolean" if type(value) is bool else "numeric", dump(value)


def _of_jsonb(oid: int, value: str, wanted: str = '"string"') -> str:
    kinds = load(wanted) if wanted[0] == "[" else [load(wanted)]
    if any(kind not in ("key", "string", "numeric", "boolean", "all") for kind in kinds):
        raise sql_error(
            "22023", "wrong flag in flag array", hint="There are key, string, numeric, boolean and all."
        )
    return words.to_vector(
        oid, *(text for kind, text in _texts(load(value)) if kind in kinds or "all" in kinds)
    )


def _of_session(fn: Callable[..., Any]) -> Callable[..., Any]:
    return lambda ctx, *args: fn(words.configuration(ctx.search_configuration), *args)


def _text_matches(oid: int, text: str, query: str) -> bool:
    return matching.matches(words.to_vector(oid, text), query)


OPERATORS: Final[tuple[Row, ...]] = (
    ("@@", (_VECTOR, _QUERY), _BOOL, matching.matches),
    ("@@", (_QUERY, _VECTOR), _BOOL, lambda query, vector: matching.matches(vector, query)),
    ("||", (_VECTOR, _VECTOR), _VECTOR, vectors.concatenate),
    ("||", _TWO, _QUERY, partial(_join, "|")),
    ("&&", _TWO, _QUERY, partial(_join, "&")),
    ("!!", (_QUERY,), _QUERY, partial(_join, "!", "")),
    ("<->", _TWO, _QUERY, _phrase),
    ("@>", _TWO, _BOOL, lambda a, b: _lexemes(a) >= _lexemes(b)),
    ("<@", _TWO, _BOOL, lambda a, b: _lexemes(a) <= _lexemes(b)),
)
SESSION_OPERATORS: Final[tuple[Row, ...]] = (
    ("@@", (_TEXT, _QUERY), _BOOL, _of_session(_text_matches)),
    (
        "@@",
        (_TEXT, _TEXT),
        _BOOL,
        _of_session(lambda oid, a, b: _text_matches(oid, a, words.plain_query(oid, b))),
    ),
)
_CONFIGURED: Final[tuple[Row, ...]] = (
    ("to_tsvector", (_TEXT,), _VECTOR, words.to_vector),
    ("to_tsvector", (_JSONB,), _VECTOR, _of_jsonb),
    ("jsonb_to_tsvector", (_JSONB, _JSONB), _VECTOR, _of_jsonb),
    ("to_tsquery", (_TEXT,), _QUERY, words.to_query),
    ("plainto_tsquery", (_TEXT,), _QUERY, words.plain_query),
    ("phraseto_tsquery", (_TEXT,), _QUERY, words.phrase_query),
    ("websearch_to_tsquery", (_TEXT,), _QUERY, words.web_query),
)
SESSION_FUNCTIONS: Final[tuple[Row, ...]] = (
    ("get_current_ts_config", (), _CONFIGURATION, _of_session(int)),
    *((name, args, result, _of_session(fn)) for name, args, result, fn in _CONFIGURED),
)


def functions() -> Iterator[Row]:
    """Those that need no session."""
    for name, args, result, fn in _CONFIGURED:
        yield name, (_CONFIGURATION, *args), result, fn
    for more in ((), (_INT4,)):
        yield "tsquery_phrase", (*_TWO, *more), _QUERY, _phrase
        for name, fn in (("ts_rank", matching.rank), ("ts_rank_cd", matching.rank_by_covers)):
            yield name, (_REALS, _VECTOR, _QUERY, *more), _REAL, fn
            yield name, (_VECTOR, _QUERY, *more), _REAL, partial(fn, matching.USUAL_WEIGHTS)
    yield "numnode", (_QUERY,), _INT4, lambda query: len(list(queries.nodes(queries.load(query))))
    yield "length", (_VECTOR,), _INT4, lambda vector: len(vectors.load(vector))
    yield "strip", (_VECTOR,), _VECTOR, lambda vector: vectors.of_lexemes(list(vectors.load(vector)))
    yield "setweight", (_VECTOR, _CHAR), _VECTOR, vectors.set_weight
    yield (
        "setweight",
        (_VECTOR, _CHAR, _TEXTS),
        _VECTOR,
        lambda v, w, only: vectors.set_weight(v, w, elements(only)),
    )
    for given in (_TEXT, _TEXTS):
        yield "ts_delete", (_VECTOR, given), _VECTOR, lambda v, gone: vectors.without(v, elements([gone]))
    yield "ts_filter", (_VECTOR, _CHARS), _VECTOR, lambda v, letters: vectors.of_weights(v, elements(letters))
    yield "array_to_tsvector", (_TEXTS,), _VECTOR, lambda lexemes: vectors.of_lexemes(elements(lexemes))
    yield "tsvector_to_array", (_VECTOR,), _TEXTS, lambda vector: list(vectors.load(vector))
