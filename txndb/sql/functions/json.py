"""The operators, functions and aggregates of json and jsonb."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from typing import Final

from txndb.primitives.datum import Datum
from txndb.sql.functions import json_build as build
from txndb.sql.functions.definition import (
    Aggregate,
    Builtin,
    Function,
    Generic,
    Implementation,
    Operator,
    Revision,
    SetFunction,
    added,
    collect,
    identity,
    swapped,
    with_types,
)
from txndb.sql.types.core import (
    ANY,
    ANYARRAY,
    ANYELEMENT,
    BOOL,
    INT4,
    JSON,
    JSONB,
    JSONPATH,
    RECORD,
    TEXT,
    TEXT_ARRAY,
    SqlType,
)
from txndb.sql.types.json import access, path, text
from txndb.sql.types.json.pathtext import has_datetime_methods

_session = partial(Function, needs="session")


def _each(convert: Implementation, value: str) -> Iterator[tuple[Datum, ...]]:
    access.must_be("{", value, "deconstruct" if access.opening(value) == "[" else "call json_each on")
    return ((key, convert(inner)) for key, inner in access.members(value))


def _elements(convert: Implementation, value: str) -> Iterator[tuple[Datum, ...]]:
    access.must_be("[", value, "extract elements from")
    return zip(map(convert, access.items(value)))


def _keys(value: str) -> Iterator[tuple[Datum, ...]]:
    access.must_be("{", value, "call json_object_keys on")
    return ((key,) for key, _ in access.members(value))


def _as_text(fn: Implementation) -> Implementation:
    return lambda *args: access.json_plain(fn(*args))


def _extract(follow: Implementation, value: str, *steps: str) -> Datum:
    return follow(value, list(steps))


def _for_both(t: SqlType, follow: Implementation, follow_text: Implementation) -> Iterator[Builtin]:
    """Declare what json and jsonb have in common. `follow` and `follow_text` implement #> and #>>."""
    name = t.name
    finish = text.canonical if t == JSONB else identity
    yield Operator("#>", (t, TEXT_ARRAY), t, follow)
    yield Operator("#>>", (t, TEXT_ARRAY), TEXT, follow_text)
    extract = partial(Function, variadic=TEXT, min_variadic=0, volatility="s")
    yield extract(f"{name}_extract_path", (t,), t, partial(_extract, follow))
    yield extract(f"{name}_extract_path_text", (t,), TEXT, partial(_extract, follow_text))
    yield Function(f"{name}_typeof", (t,), TEXT, access.type_name)
    yield Function(f"{name}_array_length", (t,), INT4, access.array_length)
    yield Function(f"{name}_object", (TEXT_ARRAY,) * 2, t, partial(build.object_of_texts, finish), optional=1)
    yield _session(f"to_{name}", (ANYELEMENT,), t, Generic(partial(build.to_json, finish)))
    builder = partial(_session, variadic=ANY, min_variadic=0, strict=False)
    yield builder(f"{name}_build_array", (), t, Generic(partial(build.build_array, finish)))
    yield builder(f"{name}_build_object", (), t, Generic(partial(build.build_object, name, finish)))
    for suffix, convert, result in (("", identity, t), ("_text", access.json_plain, TEXT)):
        columns = ((TEXT, "key"), (result, "value"))
        yield SetFunction(f"{name}_each{suffix}", (t,), RECORD, partial(_each, convert), columns=columns)
        elements = partial(_elements, convert)
        yield SetFunction(f"{name}_array_elements{suffix}", (t,), result, elements, columns=columns[1:])
    yield SetFunction(f"{name}_object_keys", (t,), TEXT, _keys)
    aggregate = partial(Aggregate, result=t, step=collect, strict=False)
    items = partial(build.array_of_items, finish)
    pairs = partial(build.object_of_pairs, finish)
    yield aggregate(f"{name}_agg", (ANYELEMENT,), final=items, prepare="json_agg_transfn")
    yield aggregate(
        f"{name}_object_agg",
        (ANY, ANY),
        final=pairs,
        prepare=f"{name}_object_agg_transfn",
    )
    yield from added(
        16, aggregate(f"{name}_agg_strict", (ANYELEMENT,), final=items, prepare="json_agg_strict_transfn")
    )
    for suffix in ("_strict", "_unique", "_unique_strict"):
        final = partial(build.object_of_present_pairs, finish, is_unique="unique" in suffix)
        prepare = f"{name}_object_agg{'_strict' if 'strict' in suffix else ''}_transfn"
        yield from added(
            16,
            aggregate(f"{name}_object_agg{suffix}", (ANY, ANY), final=final, prepare=prepare),
        )
    strip = access.strip_nulls if t == JSONB else access.strip_json_nulls
    yield Function(f"{name}_strip_nulls", (t,), t, strip)
    yield from added(
        18, Function(f"{name}_strip_nulls", (t, BOOL), t, strip, parameters="target strip_in_arrays")
    )


def _jsonb_operators() -> Iterator[Builtin]:
    """Yield the jsonb operators, each also as a function, such as `jsonb_exists` for `?`.

    The functions serve clients whose drivers treat a question mark as a parameter placeholder.
    """
    for symbol, name, right, result, fn in (
        ("@>", "jsonb_contains", JSONB, BOOL, access.contains),
        ("<@", "jsonb_contained", JSONB, BOOL, swapped(access.contains)),
        ("?", "jsonb_exists", TEXT, BOOL, access.exists),
        ("?|", "jsonb_exists_any", TEXT_ARRAY, BOOL, access.exists_any),
        ("?&", "jsonb_exists_all", TEXT_ARRAY, BOOL, access.exists_all),
        ("||", "jsonb_concat", JSONB, JSONB, access.concatenate),
        ("-", "jsonb_delete", TEXT, JSONB, access.delete_key),
        ("-", "jsonb_delete", TEXT_ARRAY, JSONB, access.delete_keys),
        ("-", "jsonb_delete", INT4, JSONB, access.delete_index),
        ("#-", "jsonb_delete_path", TEXT_ARRAY, JSONB, access.delete_path),
    ):
        yield Operator(symbol, (JSONB, right), result, fn)
        yield Function(name, (JSONB, right), result, fn)


def _path_revision(fn: Implementation) -> Revision:
    return Revision(
        lambda postgres: postgres.reads_zone_names_in_json_paths,
        fn,
        argument=1,
        concerns=has_datetime_methods,
    )


def _path_operator(symbol: str, fn: Implementation) -> Operator:
    def silently(value: str, query: str, *, reads_zone_names: bool = False) -> Datum:
        return fn(value, query, "{}", True, reads_zone_names=reads_zone_names)

    revision = _path_revision(partial(silently, reads_zone_names=True))
    return Operator(symbol, (JSONB, JSONPATH), BOOL, silently, revision=revision)


def _path_function(
    kind: type[Function], name: str, result: SqlType, fn: Implementation
) -> Iterator[Function]:
    """Declare a jsonpath function and its variant that uses the session's time zone."""
    plain = kind(
        name, (JSONB, JSONPATH, JSONB, BOOL), result, fn, optional=2, parameters="target path vars={} silent"
    )
    revised = partial(fn, reads_zone_names=True)
    yield replace(plain, revision=_path_revision(revised))
    yield replace(
        plain,
        name=f"{name}_tz",
        fn=path.zoned(fn),
        needs="session",
        revision=_path_revision(path.zoned(revised)),
    )


_editor = partial(Function, arg_types=(JSONB, TEXT_ARRAY, JSONB, BOOL), result=JSONB, optional=1)
BUILTINS: Final[tuple[Builtin, ...]] = (
    *_for_both(JSON, access.json_path, _as_text(access.json_path)),
    *_for_both(JSONB, access.path, access.path_text),
    *_jsonb_operators(),
    Operator("->", (JSON, TEXT), JSON, access.json_member),
    Operator("->", (JSON, INT4), JSON, access.json_item),
    Operator("->>", (JSON, TEXT), TEXT, _as_text(access.json_member)),
    Operator("->>", (JSON, INT4), TEXT, _as_text(access.json_item)),
    Operator("->", (JSONB, TEXT), JSONB, access.json_member),
    Operator("->", (JSONB, INT4), JSONB, access.item),
    Operator("->>", (JSONB, TEXT), TEXT, access.member_text),
    Operator("->>", (JSONB, INT4), TEXT, access.item_text),
    _path_operator("@?", path.exists),
    _path_operator("@@", path.match),
    *_path_function(Function, "jsonb_path_exists", BOOL, path.exists),
    *_path_function(Function, "jsonb_path_match", BOOL, path.match),
    *_path_function(Function, "jsonb_path_query_array", JSONB, path.query_array),
    *_path_function(Function, "jsonb_path_query_first", JSONB, path.query_first),
    *_path_function(SetFunction, "jsonb_path_query", JSONB, path.query_rows),
    Function("jsonb_pretty", (JSONB,), TEXT, text.pretty),
    _editor("jsonb_set", fn=access.set_path, parameters="jsonb_in path replacement create_if_missing"),
    _editor("jsonb_insert", fn=access.insert_path, parameters="jsonb_in path replacement insert_after"),
    Function(
        "jsonb_set_lax",
        (JSONB, TEXT_ARRAY, JSONB, BOOL, TEXT),
        JSONB,
        access.set_path_lax,
        optional=2,
        strict=False,
        parameters="jsonb_in path replacement create_if_missing=true null_value_treatment",
    ),
    _session("row_to_json", (RECORD, BOOL), JSON, build.row_to_json, optional=1),
    _session("array_to_json", (ANYARRAY, BOOL), JSON, with_types(build.array_to_json), optional=1),
    _session("json_agg_transfn", (ANYELEMENT,), TEXT, Generic(build.item_writer), strict=False),
    _session("json_object_agg_transfn", (ANY, ANY), TEXT, with_types(build.pair_text), strict=False),
    _session(
        "jsonb_object_agg_transfn",
        (ANY, ANY),
        TEXT,
        with_types(partial(build.jsonb_pair_text, build.pair_text)),
        strict=False,
    ),
    *added(
        16,
        _session(
            "json_agg_strict_transfn", (ANYELEMENT,), TEXT, with_types(build.strict_item_text), strict=False
        ),
        _session(
            "json_object_agg_strict_transfn",
            (ANY, ANY),
            TEXT,
            with_types(build.strict_pair_text),
            strict=False,
        ),
        _session(
            "jsonb_object_agg_strict_transfn",
            (ANY, ANY),
            TEXT,
            with_types(partial(build.jsonb_pair_text, build.strict_pair_text)),
            strict=False,
        ),
    ),
)
