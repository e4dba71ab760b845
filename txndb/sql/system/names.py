"""Conversion between oids and the names of built-in functions and operators, for regproc and similar types."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.descriptors import FunctionDesc
from txndb.sql.catalog.extensions import extension_schema, function_qualifier
from txndb.sql.catalog.names import CatalogNames, function_name, split_name, split_signature
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.catalog.visibility import type_name, visible_functions
from txndb.sql.system.builtin import Builtins, Function
from txndb.sql.system.lookup import find_row, find_rows, is_visible, namespace_name
from txndb.sql.types.text.strings import quote_ident


class BuiltinNames:
    """Converts between names and oids for regproc, regoper and similar types. It implements `NameSource`."""

    def __init__(self, builtins: Builtins) -> None:
        self._builtins = builtins

    def built_in_functions(
        self, context: CatalogContext, parts: Sequence[str]
    ) -> Iterator[tuple[tuple[int, ...], int]]:
        for function in self._builtins.by_name.get(parts[-1], ()):
            if len(parts) == 1 or parts[-2] in ("pg_catalog", _schema_of(context, function)):
                yield function.args, function.oid

    def oid_of(self, context: CatalogContext, kind: str, name: str) -> int:
        """Return the oid of an operator. Raise 42883, or 42725 if several fit."""
        return _operator_oid(context, name, typed=kind == "regoperator")

    def name_of(self, context: CatalogContext, kind: str, oid: int) -> str | None:
        if kind in ("regoper", "regoperator"):
            return _operator_name(context, oid, typed=kind == "regoperator")
        found = self._builtins.by_oid.get(oid)
        if found is None:
            return None
        qualifier = built_in_qualifier(context, found)
        if kind == "regproc" and not qualifier:
            return function_name(context, oid, _schema_of(context, found), found.name)
        name = ".".join(map(quote_ident, (*qualifier, found.name)))
        types = ",".join(type_name(context, argument) for argument in found.args)
        return name if kind == "regproc" else f"{name}({types})"


def _schema_of(context: CatalogContext, function: Function) -> str:
    return extension_schema(context, function.extension) if function.extension else "pg_catalog"


def built_in_qualifier(context: CatalogContext, function: Function) -> tuple[str, ...]:
    """Return the schema that a built-in function needs in this session beside its argument types, if any."""
    if function.extension:
        return function_qualifier(context, function.extension, function.name)
    found = context.catalog.by_id(visible_functions(context, (function.name,)).get(function.args, 0))
    is_hidden = isinstance(found, FunctionDesc)
    return ("pg_catalog",) * is_hidden


def _operator_oid(context: CatalogContext, text: str, *, typed: bool) -> int:
    name, types = split_signature(text) if typed else (text, [])
    if typed and len(types) != 2:
        raise sql_error(
            SqlState.UNDEFINED_PARAMETER if len(types) < 2 else SqlState.TOO_MANY_ARGUMENTS,
            "an operator needs two argument types, the first of which may be NONE",
        )
    args = [
        0 if one.strip().lower() == "none" else CatalogNames(context).oid_of("regtype", one) for one in types
    ]
    *schema, symbol = split_name(name)
    found = [
        row["oid"]
        for row in find_rows(context, "pg_operator", oprname=symbol)
        if args in ([], [row["oprleft"], row["oprright"]])
        and schema in ([], [namespace_name(context, row["oprnamespace"])])
    ]
    if not found:
        raise sql_error(SqlState.UNDEFINED_FUNCTION, f"operator does not exist: {text}")
    if len(found) > 1:
        raise sql_error(SqlState.AMBIGUOUS_FUNCTION, f"more than one operator named {text}")
    return int(found[0])


def _operator_name(context: CatalogContext, oid: int, *, typed: bool) -> str | None:
    if (row := find_row(context, "pg_operator", oid=oid)) is None:
        return None
    name = row["oprname"]
    is_ambiguous = not typed and len(find_rows(context, "pg_operator", oprname=name)) > 1
    if is_ambiguous or not is_visible("pg_operator", "opr", context, oid):
        name = f"{quote_ident(namespace_name(context, row['oprnamespace']))}.{name}"
    types = (
        CatalogNames(context).name_of("regtype", row[side]) or "NONE" for side in ("oprleft", "oprright")
    )
    return f"{name}({','.join(types)})" if typed else str(name)
