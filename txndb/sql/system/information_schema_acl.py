"""The privilege relations of information_schema, and the filter that shows a role only the objects it may access."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import partial
from typing import Final

from txndb.sql.catalog.acl.checker import AclChecker, role_name
from txndb.sql.catalog.acl.lists import ALL, USAGE, WORDS, Owned, acl_of, first_acl, merged
from txndb.sql.catalog.descriptors import (
    PUBLIC,
    Acl,
    AclItem,
    DatabaseDesc,
    FunctionDesc,
    SequenceDesc,
    TableDesc,
    TypeDesc,
    ViewDesc,
)
from txndb.sql.system.objects import qualified_name, specific_name, yes
from txndb.sql.system.relations import Maker, Row, View
from txndb.sql.system.roles import all_roles


def _granted(view: View, owner_id: int, acl: Acl, letters: str, to_public: bool) -> Iterator[dict[str, str]]:
    """Yield the grants by or to the current user and, with `to_public`, the grants to PUBLIC."""
    may = view.info.acl_checker(view.catalog)
    for item in acl:
        public = item.grantee_id == PUBLIC
        if may.acts_for(item.grantor_id) or (to_public if public else may.acts_for(item.grantee_id)):
            owns = may.of(item.grantee_id).acts_for(owner_id)
            for letter in filter(letters.__contains__, item.privileges):
                yield {
                    "grantor": role_name(view.catalog, item.grantor_id),
                    "grantee": "PUBLIC" if public else role_name(view.catalog, item.grantee_id),
                    "privilege_type": WORDS[letter],
                    "is_grantable": yes(owns or letter in item.options),
                }


def _tables(view: View) -> list[TableDesc | ViewDesc]:
    here = view.info.database_id
    return [*(table for table in view.catalog.tables(here) if not table.query), *view.catalog.views(here)]


def _on_tables(to_public: bool, view: View) -> Iterator[Row]:
    for found in _tables(view):
        for row in _granted(view, found.owner_id, acl_of(found), ALL["table"], to_public):
            yield (
                row
                | qualified_name(view, "table", found)
                | {"with_hierarchy": yes(row["privilege_type"] == "SELECT")}
            )


def _on_columns(to_public: bool, view: View) -> Iterator[Row]:
    for found in _tables(view):
        for column in [one for one in found.columns if not one.hidden]:
            for row in _granted(
                view, found.owner_id, merged(acl_of(found) + column.acl), ALL["column"], to_public
            ):
                yield row | qualified_name(view, "table", found) | {"column_name": column.name}


def _on_routines(to_public: bool, view: View) -> Iterator[Row]:
    for found in view.catalog.functions(view.info.database_id):
        place = qualified_name(view, "routine", found) | specific_name(view, "specific", found)
        for row in _granted(view, found.owner_id, acl_of(found), ALL["function"], to_public):
            yield row | place


def _on_types(to_public: bool, view: View) -> Iterator[Row]:
    """List the privileges on composite types and on the row types of relations, which have the default ones."""
    here = view.info.database_id
    types: list[TableDesc | ViewDesc | TypeDesc] = [
        *view.catalog.tables(here),
        *view.catalog.views(here),
        *(one for one in view.catalog.types(here) if one.composite),
    ]
    for type_ in types:
        acl = acl_of(type_) if isinstance(type_, TypeDesc) else first_acl("type", type_.owner_id)
        for row in _granted(view, type_.owner_id, acl, USAGE, to_public):
            yield row | qualified_name(view, "udt", type_) | {"privilege_type": "TYPE USAGE"}


def _of_usage(to_public: bool, view: View) -> Iterator[Row]:
    """List the USAGE privileges. As in PostgreSQL, a sequence has none until its privileges have been changed."""
    here = view.info.database_id
    objects: list[SequenceDesc | TypeDesc] = [
        *(one for one in view.catalog.sequences(here) if one.acl is not None),
        *(one for one in view.catalog.types(here) if one.base_oid),
    ]
    for found in objects:
        kind = "DOMAIN" if isinstance(found, TypeDesc) else "SEQUENCE"
        for row in _granted(view, found.owner_id, acl_of(found), USAGE, to_public):
            yield row | qualified_name(view, "object", found) | {"object_type": kind}
    for collation in view.catalog.collations(here):
        acl = (AclItem(PUBLIC, collation.owner_id, USAGE),)
        for row in _granted(view, collation.owner_id, acl, USAGE, to_public):
            yield row | qualified_name(view, "object", collation) | {"object_type": "COLLATION"}


def _enabled_roles(view: View) -> Iterator[Row]:
    may = view.info.acl_checker(view.catalog)
    return ({"role_name": role.name} for role in all_roles(view) if may.acts_for(role.id))


def _applicable_roles(only_admin: bool, view: View) -> Iterator[Row]:
    may = view.info.acl_checker(view.catalog)
    database = view.catalog.by_id(view.info.database_id)
    if not only_admin and isinstance(database, DatabaseDesc) and may.acts_for(database.owner_id):
        owner = role_name(view.catalog, database.owner_id)
        yield {"grantee": owner, "role_name": "pg_database_owner", "is_grantable": "NO"}
    for role in all_roles(view):
        for one in role.memberships if may.acts_for(role.id) else ():
            if one.admin or not only_admin:
                yield {
                    "grantee": role.name,
                    "role_name": role_name(view.catalog, one.role_id),
                    "is_grantable": yes(one.admin),
                }


_BY_KIND: Final = {
    "table": _on_tables,
    "column": _on_columns,
    "routine": _on_routines,
    "udt": _on_types,
    "usage": _of_usage,
}
MAKERS: Final[dict[str, Maker]] = {
    **{f"{kind}_privileges": partial(make, True) for kind, make in _BY_KIND.items()},
    **{f"role_{kind}_grants": partial(make, False) for kind, make in _BY_KIND.items()},
    "enabled_roles": _enabled_roles,
    "applicable_roles": partial(_applicable_roles, False),
    "administrable_role_authorizations": partial(_applicable_roles, True),
}


def _subject(view: View, row: Row) -> Owned | None:
    """Return the function, relation or schema that an information_schema row describes, or None if it is not stored."""
    catalog = view.catalog
    here = view.info.database_id
    if "specific_name" in row:
        found = catalog.by_id(int(row["specific_name"].rpartition("_")[2]))
        return found if isinstance(found, FunctionDesc) else None
    for schema, name in (
        ("table_schema", "table_name"),
        ("sequence_schema", "sequence_name"),
        ("event_object_schema", "event_object_table"),
    ):
        if name in row and (stored := catalog.schema(row[schema], here)):
            return catalog.relation(here, row[name], stored.id)
    return catalog.schema(row["schema_name"], here) if "schema_name" in row else None


def _is_shown(view: View, may: AclChecker, row: Row) -> bool:
    found = _subject(view, row)
    if found is None or may.owns(found) or may.privileges(found):
        return True
    return any(
        may.given(one.acl)
        for one in getattr(found, "columns", ())
        if row.get("column_name", one.name) == one.name
    )


def accessible(make: Maker, view: View) -> Iterable[Row]:
    """Produce the rows of an information_schema view with `make`, and keep those that the current user may see.

    The user may see rows about the objects that it owns or has any privilege on. A superuser sees all rows.
    """
    may = view.info.acl_checker(view.catalog)
    return make(view) if may.superuser else [row for row in make(view) if _is_shown(view, may, row)]
