"""Reads the values of `search_path` that releases before 0.14 stored for roles, databases and routines.

Those releases did not quote the names, and did not fold them when they read them. Later ones store only quoted names,
so an old value can be recognized. It is rewritten as the catalog is loaded, and stored with its object's next change.
"""

from __future__ import annotations

from msgspec.structs import replace

from txndb.sql.catalog.descriptors import DatabaseDesc, Descriptor, FunctionDesc, RoleDesc
from txndb.sql.catalog.name_lists import is_name_list, setting_text, split_names
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.parse.tokens import fold


def with_quoted_paths(loaded: Catalog, known: Catalog | None) -> Catalog:
    """Return a catalog without such values. Only the objects that differ from those in `known` are examined."""
    owners = (new for _, new in loaded.changes_since(known or Catalog(0, ())))
    rewritten = [
        made
        for owner in owners
        if isinstance(owner, FunctionDesc | RoleDesc | DatabaseDesc)
        and owner.settings
        and (made := _rewritten(loaded, owner)) != owner
    ]
    return loaded.with_changes(rewritten, ()) if rewritten else loaded


def _rewritten(catalog: Catalog, owner: FunctionDesc | RoleDesc | DatabaseDesc) -> Descriptor:
    def value_of(name: str, value: str) -> str:
        # A routine of a later release may have taken any valid path with FROM CURRENT.
        is_later = isinstance(owner, FunctionDesc) and owner.is_corrected and is_name_list(value)
        return _quoted(catalog, value) if name == "search_path" and not is_later else value

    if isinstance(owner, FunctionDesc):
        return replace(owner, settings=tuple((name, value_of(name, value)) for name, value in owner.settings))
    settings = (replace(one, value=value_of(one.name, one.value)) for one in owner.settings)
    return replace(owner, settings=tuple(settings))


def _quoted(catalog: Catalog, path: str) -> str:
    """Quote each name. One with capitals keeps them, unless a schema has the folded name."""
    written = list(filter(None, (part.strip().strip('"') for part in path.split(","))))
    if is_name_list(path) and ('"' in path.replace('"$user"', "") or split_names(path) == written):
        return path
    schemas = {schema.name for database in catalog.databases() for schema in catalog.schemas(database.id)}
    keeps_case = schemas - {name for name in written if fold(name) in schemas and f'"{name}"' not in path}
    return setting_text(
        "search_path", [name if name in keeps_case else fold(name) for name in written] or [""]
    )
