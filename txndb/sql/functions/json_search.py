"""Full-text search in json and jsonb documents.

Both types are held as valid JSON text, so one scanner serves both. It keeps the order and the duplicate keys of json.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.functions.headlines import headline
from txndb.sql.large_values import check_escapes, joined, pause
from txndb.sql.types.json.text import canonical, dump, load
from txndb.sql.types.search import words
from txndb.sql.types.search.configurations import Configuration
from txndb.sql.types.text.strings import TEXT_CHARACTERS_MAX, too_long
from txndb.text.deferred_pattern import DeferredPattern

_STRING: Final = r'"(?:[^"\\]++|\\.)*+"'
_TOKEN: Final = DeferredPattern(
    rf"""(?P<key>{_STRING})(?=\s*+:) | (?P<string>{_STRING}) | (?P<numeric>[-0-9][-+.eE0-9]*+)
    | (?P<boolean>true|false) | (?P<space>\s++) | (?P<other>null|.)""",
    re.VERBOSE,
)
_INDEXED_KINDS: Final = ("key", "string", "numeric", "boolean")


def _tokens(document: str) -> Iterator[tuple[str, str]]:
    """Yield the kind and the JSON text of each token."""
    check_escapes(document)
    for number, token in enumerate(_TOKEN.finditer(document), 1):
        if number % 1024 == 0:
            pause(1024)
        yield str(token.lastgroup), token[0]


def _unquote(token: str) -> str:
    return str(load(canonical(token))) if "\\" in token else token.strip('"')


def to_vector(configuration: Configuration, document: str, wanted: str = '"string"') -> str:
    """Implement `to_tsvector`, `json_to_tsvector` and `jsonb_to_tsvector`. `wanted` lists the kinds of tokens."""
    kinds = load(wanted) if wanted[0] == "[" else [load(wanted)]
    if any(kind not in (*_INDEXED_KINDS, "all") for kind in kinds):
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE,
            "wrong flag in flag array",
            hint="The valid values are key, string, numeric, boolean and all.",
        )
    if "all" in kinds:
        kinds = _INDEXED_KINDS
    texts = [_unquote(token) for kind, token in _tokens(document) if kind in kinds]
    return words.to_vector(configuration, *texts)


def mark_matches(
    configuration: Configuration,
    document: str,
    query: str,
    options: str = "",
    *,
    is_jsonb: bool,
    has_shortest_covers: bool = False,
) -> str:
    """Implement `ts_headline`, which replaces each string by its headline. Only jsonb keeps its white space."""

    def marked_tokens() -> Iterator[str]:
        length = 0
        for kind, token in _tokens(document):
            if kind == "string":
                token = dump(
                    headline(
                        configuration,
                        _unquote(token),
                        query,
                        options,
                        has_shortest_covers=has_shortest_covers,
                    )
                )
            elif kind == "key":
                token = dump(_unquote(token))
            elif kind == "space" and not is_jsonb:
                continue
            length += len(token)
            if length > TEXT_CHARACTERS_MAX:
                too_long()
            yield token

    return joined("", marked_tokens())
