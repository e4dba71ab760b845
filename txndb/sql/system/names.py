"""Conversion between oids and the names of functions, operators and relations, for regproc and similar types."""

from __future__ import annotations

from txndb.errors import SqlError, sql_error
from txndb.errors.sqlstate import SqlState
from txndb.sql.catalog.descriptors import FunctionDesc
from txndb.sql.catalog.extensions import extension_schema, function_qualifier
from txndb.sql.catalog.names import CatalogNames, by_oid, split_name, split_signature
from txndb.sql.catalog.signatures import qualified, signature_of
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.system.builtin import Builtins, Function, type_names
from txndb.sql.system.functions import relation_name
from txndb.sql.system.lookup import find_row, find_rows, is_visible, namespace_name
from txndb.sql.types.text.strings import quote_ident


class BuiltinNames:
    """Converts between names and oids for regproc, regoper and similar types. It implements `NameSource`."""

    def __init__(self, builtins: Builtins) -> None:
        self._builtins = builtins

    def oid_of(self, context: CatalogContext, kind: str, name: str) -> int:
        """Return the oid of a function or an operator. Raise 42883, or 42725 if several fit."""
        if kind in ("regoper", "regoperator"):
            return _operator_oid(context, name, typed=kind == "regoperator")
        if kind == "regprocedure":
            called, types = split_signature(name)
            args = tuple(CatalogNames(context).oid_of("regtype", one) for one in types)
            for function in self._named(context, called):
                if function.args == args:
                    return function.oid
            raise _missing(name)
        functions = self._named(context, name)
        if not functions:
            raise _missing(name)
        if len(functions) > 1:
            raise sql_error(SqlState.AMBIGUOUS_FUNCTION, f'more than one function named "{name}"')
        return functions[0].oid

    def _named(self, context: CatalogContext, name: str) -> list[Function]:
        parts = split_name(name)
        found = self._builtins.by_name.get(parts[-1], [])
        if len(parts) == 1 or parts[-2] == "pg_catalog":
            return found
        return [
            one for one in found if one.extension and extension_schema(context, one.extension) == parts[0]
        ]

    def name_of(self, context: CatalogContext, kind: str, oid: int) -> str | None:
        """Return the text of `oid` as a value of the type `kind`, such as "regclass", or None if there is no such
        object.

        The object is a relation, a function or an operator. Its name is qualified with the schema where necessary.
        """
        if kind == "regclass":
            return relation_name(context, oid)
        if kind in ("regoper", "regoperator"):
            return _operator_name(context, oid, typed=kind == "regoperator")
        stored = by_oid(context, oid)
        path = context.info.search_path
        if isinstance(stored, FunctionDesc):
            return (signature_of if kind == "regprocedure" else qualified)(context.catalog, stored, path)
        found = self._builtins.by_oid.get(oid)
        if found is None:
            return None
        schema = function_qualifier(context, found.extension, found.name) if found.extension else ()
        name = ".".join(map(quote_ident, (*schema, found.name)))
        if kind == "regprocedure":
            return f"{name}({type_names(found.args).replace(', ', ',')})"
        return (
            name if schema or len(self._builtins.by_name.get(found.name, ())) <= 1 else f"pg_catalog.{name}"
        )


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


def _missing(name: str) -> SqlError:
    return sql_error(SqlState.UNDEFINED_FUNCTION, f'function "{name}" does not exist')
