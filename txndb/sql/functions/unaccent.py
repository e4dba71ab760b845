"""The functions of the extension unaccent."""

from __future__ import annotations

from collections.abc import Iterator

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.functions.definition import Builtin, Function
from txndb.sql.types.core import REGDICTIONARY, TEXT
from txndb.sql.types.search.accents import remove_accents
from txndb.sql.types.search.configurations import BUILT_IN, SearchObjects


def _unaccent(text: str, *, objects: SearchObjects = BUILT_IN) -> str:
    return remove_accents(text, is_revised=objects.has_revised_unaccent)


def _by_dictionary(oid: int, text: str, *, objects: SearchObjects = BUILT_IN) -> str:
    if objects.dictionary(oid).template != "unaccent":
        raise sql_error(
            SqlState.FEATURE_NOT_SUPPORTED, "unaccent() supports only dictionaries of the template unaccent"
        )
    return _unaccent(text, objects=objects)


def members() -> Iterator[Builtin]:
    yield Function("unaccent", (TEXT,), TEXT, _unaccent, volatility="s", takes_search_objects=True)
    yield Function(
        "unaccent", (REGDICTIONARY, TEXT), TEXT, _by_dictionary, volatility="s", takes_search_objects=True
    )
