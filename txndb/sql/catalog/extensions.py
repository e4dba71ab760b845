"""Name resolution for the members of extensions: their functions, operators, types and operator classes.

A member belongs to the schema of its extension, where a user-defined object of the same name hides it. Such an object
can only stem from an earlier release (`txndb.sql.ddl.objects.extension_names`). If that schema is not on the search
path, an unqualified name still finds the member, after everything on the path. The members of an extension that is not
installed count as being in `public`, but are also searched last. `pg_catalog.name` always finds the member.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from txndb.sql.catalog.descriptors import PG_CATALOG_OID
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import CatalogContext, VirtualTable
from txndb.sql.functions.extensions import EXTENSIONS, STATEMENTS
from txndb.sql.functions.registry import EXTENSION_NAMES, FUNCTION_EXTENSIONS, FUNCTIONS
from txndb.sql.types.core import (
    TYPE_EXTENSIONS,
)
from txndb.sql.types.text.strings import quote_ident


def extension_schema(context: CatalogContext, extension: str, default: str = "public") -> str:
    """Return the name of the schema of an extension, or `default` if it is not installed."""
    found = context.catalog.extension(context.info.database_id, extension)
    if found is None:
        return default
    schema = context.catalog.by_id(found.schema_id)
    return "pg_catalog" if found.schema_id == PG_CATALOG_OID or schema is None else schema.name


def unlisted_extensions(catalog: Catalog, database_id: int) -> set[str]:
    """Return the extensions whose functions and types are hidden from the system catalogs of a database.

    These are neither installed nor in use. Clients that found their objects there would conclude that they are
    installed.
    """
    return {
        name
        for name, one in EXTENSIONS.items()
        if not (
            one.is_always_listed
            or catalog.extension(database_id, name)
            or catalog.users_of(database_id, name)
        )
    }


def schemas_before(context: CatalogContext, extension: str, path: Sequence[str]) -> Sequence[str]:
    """Return the schemas of a search path in which a user-defined object hides an extension's object of the
    same name.
    """
    schema = extension_schema(context, extension, "")
    if schema in path:
        return path[: path.index(schema) + 1]
    return () if schema == "pg_catalog" else path


def names_member_type(context: CatalogContext, parts: Sequence[str]) -> bool:
    """Whether a qualified name refers to a type of an extension."""
    extension = TYPE_EXTENSIONS.get(parts[-1])
    return len(parts) > 1 and extension is not None and parts[-2] == extension_schema(context, extension)


def member_relation(context: CatalogContext, parts: Sequence[str]) -> VirtualTable | None:
    """Return the installed extension's view that a name refers to. Call this if no user relation has the name."""
    found = context.virtual.find_member(parts[-1])
    schema = found and extension_schema(context, found.extension, "")
    return found if schema and (len(parts) == 1 or parts[-2] in (schema, "pg_catalog")) else None


def may_name_built_in(context: CatalogContext, parts: Sequence[str]) -> bool:
    """Whether a possibly qualified function name can refer to a built-in function, judging by its schema."""
    if len(parts) == 1 or parts[-2] in ("pg_catalog", "information_schema"):
        return True
    if parts[-2] == "public" and parts[-1] not in EXTENSION_NAMES:
        return True
    extension = (
        STATEMENTS.name if parts[-1].startswith(STATEMENTS.name) else FUNCTION_EXTENSIONS.get(parts[-1])
    )
    return extension is not None and parts[-2] == extension_schema(context, extension)


def member_qualifier(
    context: CatalogContext, extension: str, is_taken: Callable[[int], object] = lambda _: False
) -> tuple[str, ...]:
    """Return the schema with which this session must qualify the name of an extension's object, or () if none is
    needed.

    `is_taken(schema_id)` tells whether a user-defined object in that schema has the same name.
    """
    own = extension_schema(context, extension)
    path = context.info.schemas_to_search(context.catalog, None)

    def hides(name: str) -> bool:
        schema = context.catalog.schema(name, context.info.database_id)
        return schema is not None and bool(is_taken(schema.id))

    if hides(own):
        return ("pg_catalog",)
    is_found = own in path and not any(map(hides, schemas_before(context, extension, path)))
    return () if is_found else (own,)


def member_prefix(
    context: CatalogContext, extension: str, is_taken: Callable[[int], object] = lambda _: False
) -> str:
    """Return the prefix, such as `public.`, that this session needs before the name of an extension's object, or ""."""
    return "".join(f"{quote_ident(schema)}." for schema in member_qualifier(context, extension, is_taken))


def function_qualifier(context: CatalogContext, extension: str, name: str) -> tuple[str, ...]:
    """Return the schema that the name of an extension's function needs in this session, if any."""
    own = context.catalog.schema(extension_schema(context, extension), context.info.database_id)
    signatures = [one.args for one in FUNCTIONS.get(name, ())]

    def is_taken(schema_id: int) -> bool:
        found = context.catalog.overloads(context.info.database_id, name, schema_id)
        is_own = own is not None and schema_id == own.id
        return any(not is_own or tuple(a.type_oid for a in one.inputs) in signatures for one in found)

    return member_qualifier(context, extension, is_taken)
