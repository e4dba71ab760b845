"""The operators and functions of JSON and JSONB, as rows of the tables."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final

from txndb.sql.functions import json_build as make
from txndb.sql.types.json import access, text
from txndb.sql.types.json import path as jsonpath
from txndb.sql.types.typedef import Row

JSON: Final = 114
JSONB: Final = 3802
_BOOL, _INT4, _TEXT, _TEXTS, _PATH, _RECORD = 16, 23, 25, 1009, 4072, 2249


OPERATORS: Final[tuple[Row, ...]] = (
    ("->", (JSON, _TEXT), JSON, access.json_member),
    ("->", (JSON, _INT4), JSON, access.json_item),
    ("->>", (JSON, _TEXT), _TEXT, lambda value, key: access.json_plain(access.json_member(value, key))),
    ("->>", (JSON, _INT4), _TEXT, lambda value, at: access.json_plain(access.json_item(value, at))),
    ("#>", (JSON, _TEXTS), JSON, access.json_path),
    ("#>>", (JSON, _TEXTS), _TEXT, lambda value, path: access.json_plain(access.json_path(value, path))),
    ("->", (JSONB, _TEXT), JSONB, access.member),
    ("->", (JSONB, _INT4), JSONB, access.item),
    ("->>", (JSONB, _TEXT), _TEXT, access.member_text),
    ("->>", (JSONB, _INT4), _TEXT, access.item_text),
    ("#>", (JSONB, _TEXTS), JSONB, access.path),
    ("#>>", (JSONB, _TEXTS), _TEXT, access.path_text),
    ("@>", (JSONB, JSONB), _BOOL, access.contains),
    ("<@", (JSONB, JSONB), _BOOL, lambda part, whole: access.contains(whole, part)),
    ("?", (JSONB, _TEXT), _BOOL, access.exists),
    ("?|", (JSONB, _TEXTS), _BOOL, access.exists_any),
    ("?&", (JSONB, _TEXTS), _BOOL, access.exists_all),
    ("||", (JSONB, JSONB), JSONB, access.concatenate),
    ("-", (JSONB, _TEXT), JSONB, access.delete_key),
    ("-", (JSONB, _TEXTS), JSONB, access.delete_keys),
    ("-", (JSONB, _INT4), JSONB, access.delete_index),
    ("#-", (JSONB, _TEXTS), JSONB, access.delete_path),
    ("@?", (JSONB, _PATH), _BOOL, lambda value, path: jsonpath.exists(value, path, "{}", True)),
    ("@@", (JSONB, _PATH), _BOOL, lambda value, path: jsonpath.match(value, path, "{}", True)),
)
_SPELLED: Final = {
    **{"@>": "jsonb_contains", "<@": "jsonb_contained", "||": "jsonb_concat"},
    **{"?": "jsonb_exists", "?|": "jsonb_exists_any", "?&": "jsonb_exists_all"},
    **{"-": "jsonb_delete", "#-": "jsonb_delete_path"},
}
"""The operators as functions, which clients write to whom a question mark is a parameter."""


def plain_functions() -> Iterator[Row]:
    """Functions of their arguments alone, which are strict."""
    for oid, name in ((JSON, "json"), (JSONB, "jsonb")):
        yield f"{name}_typeof", (oid,), _TEXT, access.type_name
        yield f"{name}_array_length", (oid,), _INT4, access.array_length
        for texts in ((_TEXTS,), (_TEXTS, _TEXTS)):
            yield f"{name}_object", texts, oid, make.object_of_texts(oid == JSONB)
    for sign, args, result, fn in OPERATORS:
        if sign in _SPELLED:
            yield _SPELLED[sign], args, result, fn
    yield "json_strip_nulls", (JSON,), JSON, access.strip_json_nulls
    yield "jsonb_strip_nulls", (JSONB,), JSONB, access.strip_nulls
    yield "jsonb_pretty", (JSONB,), _TEXT, text.pretty
    for more in ((), (_BOOL,)):
        yield "jsonb_set", (JSONB, _TEXTS, JSONB, *more), JSONB, access.set_path
        yield "jsonb_insert", (JSONB, _TEXTS, JSONB, *more), JSONB, access.insert_path
    for count in range(3):
        variables = (JSONB, _BOOL)[:count]
        yield "jsonb_path_exists", (JSONB, _PATH, *variables), _BOOL, jsonpath.exists
        yield "jsonb_path_match", (JSONB, _PATH, *variables), _BOOL, jsonpath.match
        yield "jsonb_path_query_array", (JSONB, _PATH, *variables), JSONB, jsonpath.query_array
        yield "jsonb_path_query_first", (JSONB, _PATH, *variables), JSONB, jsonpath.query_first


Builder = tuple[str, tuple[int, ...], int, make.Build, bool, int | None]


def builders() -> Iterator[Builder]:
    """Functions of any type: name, arguments, result, what makes the function, strictness, the repeated argument."""
    for oid, name in ((JSON, "json"), (JSONB, "jsonb")):
        binary = oid == JSONB
        yield f"to_{name}", (2283,), oid, make.to_json(binary), True, None
        yield f"{name}_build_array", (), oid, make.build_array(binary), False, 2276
        yield f"{name}_build_object", (), oid, make.build_object(binary), False, 2276
        yield f"{name}_extract_path", (oid,), oid, _extract(binary, False), True, _TEXT
        yield f"{name}_extract_path_text", (oid,), _TEXT, _extract(binary, True), True, _TEXT
    yield "json_agg_transfn", (2283,), _TEXT, make.item_text, False, None
    yield "json_object_agg_transfn", (2276, 2276), _TEXT, make.pair_text, False, None
    for more in ((), (_BOOL,)):
        yield "row_to_json", (_RECORD, *more), JSON, lambda types: (make.row_to_json, "session"), True, None
        yield "array_to_json", (2277, *more), JSON, make.array_to_json, True, None


def _extract(binary: bool, plain: bool) -> make.Build:
    def extract(value: str, *steps: str) -> str | None:
        if binary:
            return access.path_text(value, list(steps)) if plain else access.path(value, list(steps))
        found = access.json_path(value, list(steps))
        return access.json_plain(found) if plain else found

    return lambda types: (extract, None)


def each(binary: bool, plain: bool) -> Callable[[str], Iterator[tuple[Any, ...]]]:
    """json_each and its kin."""

    def pairs(value: str) -> Iterator[tuple[Any, ...]]:
        access.must_be("{", value, "deconstruct" if access.opening(value) == "[" else "call json_each on")
        for key, inner in access.members(value):
            yield key, access.json_plain(inner) if plain else inner

    return pairs


def elements(plain: bool) -> Callable[[str], Iterator[tuple[Any, ...]]]:
    """json_array_elements and its kin."""

    def parts(value: str) -> Iterator[tuple[Any, ...]]:
        access.must_be("[", value, "extract elements from")
        for inner in access.items(value):
            yield (access.json_plain(inner) if plain else inner,)

    return parts


def keys(value: str) -> Iterator[tuple[Any, ...]]:
    """json_object_keys."""
    access.must_be("{", value, "call json_object_keys on")
    return ((key,) for key, _ in access.members(value))
