"""Names of functions and relations for regproc, regprocedure and regclass."""

from __future__ import annotations

import re
from typing import Final

from txndb.errors import SqlError, sql_error
from txndb.sql.catalog.descriptors import FunctionDesc
from txndb.sql.catalog.extensions import extension_schema, function_qualifier
from txndb.sql.catalog.names import CatalogNames, by_oid, split_name
from txndb.sql.catalog.signatures import qualified, signature_of
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.system.builtin import Builtins, Function, type_names
from txndb.sql.system.functions import relation_name
from txndb.sql.types.text.strings import quote_ident

_SIGNATURE: Final = re.compile(r"(.*?)\s*\((.*)\)\s*\Z", re.DOTALL)


class BuiltinNames:
    """`NameSource` over the built-in functions."""

    def __init__(self, builtins: Builtins) -> None:
        self._builtins = builtins

    def oid_of(self, context: CatalogContext, kind: str, name: str) -> int:
        """The oid of a function, with its argument types for regprocedure; 42883, or 42725 if several fit."""
        found = _SIGNATURE.match(name)
        if kind == "regprocedure":
            if found is None:
                raise sql_error("22P02", "expected a left parenthesis")
            args = tuple(
                CatalogNames(context).oid_of("regtype", a.strip()) for a in found[2].split(",") if a.strip()
            )
            for function in self._named(context, found[1]):
                if function.args == args:
                    return function.oid
            raise _missing(name)
        functions = self._named(context, name)
        if not functions:
            raise _missing(name)
        if len(functions) > 1:
            raise sql_error("42725", f'more than one function named "{name}"')
        return functions[0].oid

    def _named(self, context: CatalogContext, name: str) -> list[Function]:
        parts = split_name(name)
        found = self._builtins.by_name.get(parts[-1], [])
        if len(parts) == 1 or parts[0] == "pg_catalog":
            return found
        return [
            one for one in found if one.extension and extension_schema(context, one.extension) == parts[0]
        ]

    def name_of(self, context: CatalogContext, kind: str, oid: int) -> str | None:
        """The name of a relation (qualified where it must be) or function; None when there is none."""
        if kind == "regclass":
            return relation_name(context, oid)
        stored, path = by_oid(context, oid), context.info.search_path
        if isinstance(stored, FunctionDesc):
            return (signature_of if kind == "regprocedure" else qualified)(context.catalog, stored, path)
        found = self._builtins.by_oid.get(oid)
        if found is None:
            return None
        schema = function_qualifier(context, found.extension, found.name) if found.extension else ()
        name = ".".join(map(quote_ident, (*schema, found.name)))
        if kind == "regprocedure":
            return f"{name}({type_names(found.args).replace(', ', ',')})"
        return name if schema or len(self._builtins.by_name[found.name]) == 1 else f"pg_catalog.{name}"


def _missing(name: str) -> SqlError:
    return sql_error("42883", f'function "{name}" does not exist')
