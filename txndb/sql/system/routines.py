"""User-defined routines in the system catalog: pg_proc, the information schema and their definitions."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from typing import Any, Final

from txndb.primitives.datum import Datum
from txndb.sql.binder.printing import body_statements, definition_sql
from txndb.sql.catalog.descriptors import ALWAYS_NULL, ArgumentDesc, Callee, ColumnDesc, FunctionDesc
from txndb.sql.catalog.extensions import extension_schema
from txndb.sql.catalog.name_lists import split_names
from txndb.sql.catalog.names import by_oid
from txndb.sql.catalog.signatures import argument_oid, qualified
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.catalog.visibility import is_visible, type_name
from txndb.sql.functions.definition import CatalogFunction
from txndb.sql.system.builtin import LANGUAGES, Builtins
from txndb.sql.system.objects import qualified_name, schema_name, specific_name, yes
from txndb.sql.system.relations import Row, View
from txndb.sql.system.roles import acl_texts
from txndb.sql.system.sections import Sections, each, later
from txndb.sql.types.core import (
    INT4,
    OID,
    TEXT,
    USER_TYPES,
    format_type,
    type_by_oid,
    type_extension,
    type_owner,
)
from txndb.sql.types.text.strings import quote_ident, quote_literal

_MODES: Final = {"i": "IN", "o": "OUT", "b": "INOUT", "v": "VARIADIC", "t": "OUT"}
_VOLATILITIES: Final = {"i": "IMMUTABLE", "s": "STABLE", "v": ""}


def _source(function: FunctionDesc) -> str:
    if function.aggregate:
        return "aggregate_dummy"
    return "" if function.sql_body_kind else function.body


@each(FunctionDesc)
def stored_procs(view: View, f: FunctionDesc) -> Iterator[Row]:
    """Yield the pg_proc row of a user-defined routine."""
    oid = partial(argument_oid, view.catalog)
    has_modes = any(a.mode != "i" for a in f.arguments)
    defaults = [a for a in f.arguments if a.default is not None]
    yield {
        "oid": f.id,
        "proname": f.name,
        "pronamespace": f.schema_id,
        "proowner": f.owner_id,
        "proacl": acl_texts(view, f.acl),
        "prolang": LANGUAGES[f.language],
        "procost": 1.0 if f.aggregate else f.cost,
        "prorows": f.rows * f.returns_set,
        "provariadic": sum(type_by_oid(a.type_oid).element for a in f.arguments if a.mode == "v"),
        "prokind": f.kind[0],
        "prosecdef": f.security == "definer",
        "proleakproof": f.leakproof,
        "proisstrict": f.strict,
        "proretset": f.returns_set,
        "provolatile": f.volatility,
        "proparallel": f.parallel[0],
        "pronargs": len(f.inputs),
        "pronargdefaults": len(defaults),
        "prorettype": oid(f.result),
        "proargtypes": list(map(oid, f.inputs)),
        "proallargtypes": list(map(oid, f.arguments)) if has_modes else None,
        "proargmodes": [a.mode for a in f.arguments] if has_modes else None,
        "proargnames": [a.name for a in f.arguments] if any(a.name for a in f.arguments) else None,
        "proargdefaults": later(_defaults, defaults) if defaults else None,
        "prosrc": _source(f),
        "prosqlbody": later(_standard_body, f) if f.sql_body_kind else None,
        "proconfig": [f"{name}={value}" for name, value in f.settings] or None,
    }


def stored_aggregates(builtins: Builtins) -> Sections:
    """Return the pg_aggregate rows of user-defined aggregates."""

    def oid(callee: Callee | None) -> int:
        return callee.function_id or builtins.oid_by_name(callee.name) if callee else 0

    def rows(view: View, function: FunctionDesc) -> Iterator[Row]:
        if desc := function.aggregate:
            yield {
                "aggfnoid": function.id,
                "aggkind": "n",
                "aggtransfn": oid(desc.step),
                "aggfinalfn": oid(desc.final),
                "aggfinalextra": desc.extra,
                "aggfinalmodify": "r",
                "aggmfinalmodify": "r",
                "aggtranstype": desc.state_oid,
                "agginitval": desc.start,
            }

    return each(FunctionDesc)(rows)


def data_type_columns(view: View, argument: ArgumentDesc | ColumnDesc, prefix: str = "") -> Row:
    oid = argument_oid(view.catalog, argument)
    owner: Any = view.catalog.by_id(type_owner(oid)) if oid >= USER_TYPES else None
    type_ = type_by_oid(oid)
    schema = schema_name(view, owner.schema_id) if owner else "pg_catalog"
    if extension := type_extension(oid):
        schema = extension_schema(CatalogContext(view.catalog, view.info), extension, schema)
    array = type_.element and type_.category == "A"
    return {
        "data_type": "ARRAY" if array else "USER-DEFINED" if owner or extension else format_type(oid),
        f"{prefix}udt_catalog": view.info.database,
        f"{prefix}udt_schema": schema,
        f"{prefix}udt_name": "_" * (oid % 2) + owner.name if owner else type_.name,
    }


@each(FunctionDesc)
def info_routines(view: View, f: FunctionDesc) -> Iterator[Row]:
    yield {
        **specific_name(view, "specific", f),
        **({} if f.procedure else data_type_columns(view, f.result, "type_")),
        **qualified_name(view, "routine", f),
        "routine_type": None if f.aggregate else f.kind.upper(),
        "dtd_identifier": None if f.procedure else "0",
        "max_dynamic_result_sets": 0,
        "as_locator": "NO",
        "is_udt_dependent": "NO",
        "routine_body": "SQL" if f.language == "sql" else "EXTERNAL",
        "routine_definition": later(_source_for_owner, f),
        "external_language": f.language.upper(),
        "parameter_style": "GENERAL",
        "is_deterministic": "YES" if f.volatility == "i" else "NO",
        "sql_data_access": "MODIFIES",
        "is_null_call": None if f.procedure else yes(f.strict),
        "schema_level_routine": "YES",
        "security_type": f.security.upper(),
    }


def _source_for_owner(context: CatalogContext, function: FunctionDesc) -> str | None:
    return _source(function) if context.info.acl_checker(context.catalog).owns(function) else None


@each(FunctionDesc)
def info_parameters(view: View, function: FunctionDesc) -> Iterator[Row]:
    for number, argument in enumerate(function.arguments, 1):
        yield {
            **specific_name(view, "specific", function),
            **data_type_columns(view, argument),
            "ordinal_position": number,
            "parameter_mode": _MODES[argument.mode.replace("v", "i")],
            "is_result": "NO",
            "as_locator": "NO",
            "dtd_identifier": str(number),
            "parameter_name": argument.name or None,
            "parameter_default": argument.default and later(_default, argument),
        }


# --- definitions


def _type_name(context: CatalogContext, argument: ArgumentDesc) -> str:
    return type_name(context, argument_oid(context.catalog, argument))


def _named(context: CatalogContext, argument: ArgumentDesc) -> str:
    type_ = _type_name(context, argument)
    return f"{quote_ident(argument.name)} {type_}" if argument.name else type_


def _arguments(context: CatalogContext, function: FunctionDesc, *, defaults: bool = True) -> str:
    parts = []
    for a in function.arguments:
        if a.mode != "t":
            mode = f"{_MODES[a.mode]} " if a.mode != "i" or function.procedure else ""
            parts.append(
                mode
                + _named(context, a)
                + (f" DEFAULT {_default(context, a)}" if a.default and defaults else "")
            )
    return ", ".join(parts)


def _default(context: CatalogContext, argument: ArgumentDesc) -> str:
    text = definition_sql(context, argument.default or ALWAYS_NULL)
    if text == "NULL" and type_by_oid(argument.type_oid).category != "P":
        return f"NULL::{_type_name(context, argument)}"
    return text


def _defaults(context: CatalogContext, arguments: list[ArgumentDesc]) -> str:
    return ", ".join(_default(context, argument) for argument in arguments)


def _argument_default(context: CatalogContext, oid: int, number: int) -> str | None:
    function = by_oid(context, oid)
    if not isinstance(function, FunctionDesc) or not 1 <= number <= len(function.arguments):
        return None
    argument = function.arguments[number - 1]
    return None if argument.default is None else _default(context, argument)


ARGUMENT_DEFAULT: Final = CatalogFunction("pg_get_function_arg_default", (OID, INT4), TEXT, _argument_default)


def _result(context: CatalogContext, function: FunctionDesc) -> str | None:
    if columns := [_named(context, a) for a in function.arguments if a.mode == "t"]:
        return f"TABLE({', '.join(columns)})"
    return None if function.procedure else "SETOF " * function.returns_set + _named(context, function.result)


def _standard_body(context: CatalogContext, function: FunctionDesc) -> str | None:
    if not function.sql_body_kind:
        return None
    texts = body_statements(context, function)
    if function.sql_body_kind == "RETURN":
        return "RETURN" + texts[0].removeprefix("SELECT")
    return "BEGIN ATOMIC\n" + "".join(f" {text};\n" for text in texts) + "END"


def _setting(name: str, value: str) -> str:
    values = (split_names(value, str) or [""]) if name == "search_path" else [value]
    return f"SET {name} TO {', '.join(map(quote_literal, values))}"


def function_definition(context: CatalogContext, f: FunctionDesc) -> str:
    options = (
        _VOLATILITIES[f.volatility],
        f"PARALLEL {f.parallel.upper()}" * (f.parallel != "unsafe"),
        "STRICT" * f.strict,
        "SECURITY DEFINER" * (f.security == "definer"),
        "LEAKPROOF" * f.leakproof,
        f"COST {f.cost:g}" * (f.cost != 100),
        f"ROWS {f.rows:g}" * (f.rows != 1000),
    )
    lines = (
        f"CREATE OR REPLACE {f.kind.upper()} {qualified(context.catalog, f)}({_arguments(context, f)})",
        "" if f.procedure else f"RETURNS {_result(context, f)}",
        f"LANGUAGE {f.language}",
        " ".join(filter(None, options)),
        *(_setting(*setting) for setting in f.settings),
    )
    quote = f"${f.kind}"
    while quote in f.body:
        quote += "x"
    body = _standard_body(context, f) or f"AS {quote}${f.body}{quote}$"
    return "\n ".join(filter(None, lines)) + f"\n{body}\n"


_OF_STORED: Final[dict[str, Callable[[CatalogContext, FunctionDesc], Datum]]] = {
    "pg_get_function_result": _result,
    "pg_get_function_arguments": _arguments,
    "pg_get_function_identity_arguments": partial(_arguments, defaults=False),
    "pg_get_function_sqlbody": _standard_body,
    "pg_get_functiondef": function_definition,
    "pg_function_is_visible": is_visible,
}


def with_user_functions(function: CatalogFunction) -> CatalogFunction:
    """Extend a SQL function such as pg_get_function_arguments so that it also describes user-defined functions.

    `function` itself handles only the oids of built-in functions. It is returned unchanged if it is not listed in
    `_OF_STORED`.
    """
    of_stored = _OF_STORED.get(function.name)
    if of_stored is None:
        return function

    def describe(context: CatalogContext, oid: int) -> Datum:
        found = by_oid(context, oid)
        return of_stored(context, found) if isinstance(found, FunctionDesc) else function.fn(context, oid)

    return replace(function, fn=describe)
