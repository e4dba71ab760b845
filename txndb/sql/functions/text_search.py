"""The operators and functions of full-text search."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.functions import json_search
from txndb.sql.functions.definition import (
    Builtin,
    Function,
    Implementation,
    Operator,
    Revision,
    SetFunction,
    Types,
    added,
    swapped,
)
from txndb.sql.functions.headlines import headline
from txndb.sql.types.context import EvalContext
from txndb.sql.types.core import (
    BOOL,
    CHAR_INTERNAL,
    FLOAT4,
    INT2,
    INT4,
    JSON,
    JSONB,
    OID,
    RECORD,
    REGCONFIG,
    REGDICTIONARY,
    TEXT,
    TEXT_ARRAY,
    TSQUERY,
    TSVECTOR,
    SqlType,
    array_of,
)
from txndb.sql.types.ordering import elements
from txndb.sql.types.search import matching, queries, vectors, words
from txndb.sql.types.search.configurations import (
    BUILT_IN,
    DEFAULT_PARSER,
    TOKEN_NUMBERS,
    TOKEN_TYPES,
    Configuration,
    SearchObjects,
)
from txndb.sql.types.textio import parse_text


def _join(sign: str, a: str, b: str) -> str:
    return queries.make(queries.Joined(sign, queries.load(a), queries.load(b)))


def _phrase(a: str, b: str, distance: int = 1) -> str:
    return queries.make(queries.followed(queries.load(a), queries.load(b), distance))


def _lexemes(query: str) -> set[str]:
    return {one.text for one in queries.nodes(queries.load(query)) if isinstance(one, queries.Lexeme)}


def _lexize(oid: int, word: str, *, objects: SearchObjects = BUILT_IN) -> list[str] | None:
    """Implement `ts_lexize`. The result is empty for a stop word, and NULL if the dictionary does not apply."""
    dictionary = objects.dictionary(oid)
    if (lexeme := dictionary.lexize(word)) is None:
        return None
    return [lexeme] if lexeme or dictionary.template == "unaccent" else []


def _token_types(parser: int | str) -> Iterator[tuple[Datum, ...]]:
    if parser not in (DEFAULT_PARSER, "default", "pg_catalog.default"):
        raise sql_error(SqlState.UNDEFINED_OBJECT, f'text search parser "{parser}" does not exist')
    return ((number, name, TOKEN_TYPES[name]) for name, number in TOKEN_NUMBERS.items())


def _unnest(vector: str) -> Iterator[tuple[Datum, ...]]:
    for lexeme, places in vectors.load(vector).items():
        weights = [vectors.WEIGHTS[weight] for weight in places.values()]
        yield lexeme, list(places) or None, weights or None


def _default_oid(ctx: EvalContext) -> int:
    oid: int = parse_text(REGCONFIG, ctx.search_configuration, ctx)
    return oid


def _with_given(fn: Implementation) -> Implementation:
    """Adapt a function whose first argument is a `Configuration`, so that it takes the oid of one."""

    def call(oid: int, *args: Datum, objects: SearchObjects = BUILT_IN) -> Datum:
        return fn(objects.configuration(oid), *args)

    return call


def _with_default(fn: Implementation) -> Implementation:
    """Adapt a function whose first argument is a `Configuration`, so that it uses the session's."""

    def call(ctx: EvalContext, *args: Datum, objects: SearchObjects = BUILT_IN) -> Datum:
        return fn(objects.configuration(_default_oid(ctx)), *args)

    return call


def _text_matches(configuration: Configuration, text: str, query: str) -> bool:
    return matching.matches(words.to_vector(configuration, text), query)


def _plain_matches(configuration: Configuration, text: str, query: str) -> bool:
    return _text_matches(configuration, text, words.plain_query(configuration, query))


def _configured(name: str, args: Types, result: SqlType, fn: Implementation) -> Iterator[Function]:
    """Yield two overloads of a text search function: one takes a configuration first, and the other uses
    the session's.
    """
    yield Function(name, (REGCONFIG, *args), result, _with_given(fn), takes_search_objects=True)
    yield Function(name, args, result, _with_default(fn), needs="session", takes_search_objects=True)


def _headlines(document: SqlType, fn: Implementation) -> Iterator[Function]:
    overloads = partial(_configured, "ts_headline", (document, TSQUERY, TEXT), document)
    for one, revised in zip(overloads(fn), overloads(partial(fn, has_shortest_covers=True)), strict=True):
        revision = Revision(lambda postgres: postgres.has_shortest_headline_covers, revised.fn)
        yield replace(one, optional=1, is_slow=True, revision=revision)


def _ranking(name: str, fn: Implementation) -> Iterator[Function]:
    yield Function(name, (array_of(FLOAT4), TSVECTOR, TSQUERY, INT4), FLOAT4, fn, optional=1)
    yield Function(name, (TSVECTOR, TSQUERY, INT4), FLOAT4, partial(fn, matching.USUAL_WEIGHTS), optional=1)


def _set_weight(vector: str, weight: str, lexemes: list[Datum] | None = None) -> str:
    return vectors.set_weight(vector, weight, lexemes and elements(lexemes))


def _delete(vector: str, lexemes: Datum) -> str:
    return vectors.delete_lexemes(vector, elements([lexemes]))


def _filter(vector: str, weights: list[Datum]) -> str:
    return vectors.of_weights(vector, elements(weights))


_TOKEN_COLUMNS: Final = ((INT4, "tokid"), (TEXT, "alias"), (TEXT, "description"))
BUILTINS: Final[tuple[Builtin, ...]] = (
    Operator("@@", (TSVECTOR, TSQUERY), BOOL, matching.matches, aliases=("@@@",)),
    Operator("@@", (TSQUERY, TSVECTOR), BOOL, swapped(matching.matches), aliases=("@@@",)),
    Operator(
        "@@", (TEXT, TSQUERY), BOOL, _with_default(_text_matches), needs="session", takes_search_objects=True
    ),
    Operator(
        "@@", (TEXT, TEXT), BOOL, _with_default(_plain_matches), needs="session", takes_search_objects=True
    ),
    Operator("||", (TSVECTOR, TSVECTOR), TSVECTOR, vectors.concatenate),
    Operator("||", (TSQUERY, TSQUERY), TSQUERY, partial(_join, "|")),
    Operator("&&", (TSQUERY, TSQUERY), TSQUERY, partial(_join, "&")),
    Operator("!!", (TSQUERY,), TSQUERY, partial(_join, "!", "")),
    Operator("<->", (TSQUERY, TSQUERY), TSQUERY, _phrase),
    Operator("@>", (TSQUERY, TSQUERY), BOOL, lambda a, b: _lexemes(a) >= _lexemes(b)),
    Operator("<@", (TSQUERY, TSQUERY), BOOL, lambda a, b: _lexemes(a) <= _lexemes(b)),
    Function("get_current_ts_config", (), REGCONFIG, _default_oid, needs="session"),
    *_configured("to_tsvector", (TEXT,), TSVECTOR, words.to_vector),
    *_configured("to_tsvector", (JSON,), TSVECTOR, json_search.to_vector),
    *_configured("to_tsvector", (JSONB,), TSVECTOR, json_search.to_vector),
    *_configured("json_to_tsvector", (JSON, JSONB), TSVECTOR, json_search.to_vector),
    *_configured("jsonb_to_tsvector", (JSONB, JSONB), TSVECTOR, json_search.to_vector),
    *_configured("to_tsquery", (TEXT,), TSQUERY, words.to_query),
    *_configured("plainto_tsquery", (TEXT,), TSQUERY, words.plain_query),
    *_configured("phraseto_tsquery", (TEXT,), TSQUERY, words.phrase_query),
    *_configured("websearch_to_tsquery", (TEXT,), TSQUERY, words.web_query),
    *_headlines(TEXT, headline),
    *_headlines(JSON, partial(json_search.mark_matches, is_jsonb=False)),
    *_headlines(JSONB, partial(json_search.mark_matches, is_jsonb=True)),
    *_ranking("ts_rank", matching.rank),
    *_ranking("ts_rank_cd", matching.rank_by_covers),
    Function("tsquery_phrase", (TSQUERY, TSQUERY, INT4), TSQUERY, _phrase, optional=1),
    Function("numnode", (TSQUERY,), INT4, lambda query: len(list(queries.nodes(queries.load(query))))),
    Function("querytree", (TSQUERY,), TEXT, queries.show_indexable),
    Function("ts_lexize", (REGDICTIONARY, TEXT), TEXT_ARRAY, _lexize, takes_search_objects=True),
    *added(
        15,
        *(
            SetFunction("ts_token_type", (t,), RECORD, _token_types, columns=_TOKEN_COLUMNS)
            for t in (OID, TEXT)
        ),
    ),
    SetFunction(
        "unnest",
        (TSVECTOR,),
        RECORD,
        _unnest,
        columns=((TEXT, "lexeme"), (array_of(INT2), "positions"), (TEXT_ARRAY, "weights")),
    ),
    Function("length", (TSVECTOR,), INT4, lambda vector: len(vectors.lexemes_of(vector))),
    Function("strip", (TSVECTOR,), TSVECTOR, lambda vector: vectors.of_lexemes(vectors.lexemes_of(vector))),
    Function("setweight", (TSVECTOR, CHAR_INTERNAL, TEXT_ARRAY), TSVECTOR, _set_weight, optional=1),
    *(Function("ts_delete", (TSVECTOR, t), TSVECTOR, _delete) for t in (TEXT, TEXT_ARRAY)),
    Function("ts_filter", (TSVECTOR, array_of(CHAR_INTERNAL)), TSVECTOR, _filter),
    Function("array_to_tsvector", (TEXT_ARRAY,), TSVECTOR, lambda items: vectors.of_lexemes(elements(items))),
    Function("tsvector_to_array", (TSVECTOR,), TEXT_ARRAY, vectors.lexemes_of),
)
