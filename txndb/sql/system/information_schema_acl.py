"""The privilege relations of information_schema, and the filter that shows a role only the objects it may access."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Final

from txndb.sql.catalog.acl.checker import AclChecker, role_name
from txndb.sql.catalog.acl.lists import ALL, USAGE, WORDS, Owned, acl_of, first_acl, merged
from txndb.sql.catalog.descriptors import (
    PUBLIC,
    Acl,
    AclItem,
    CollationDesc,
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
from txndb.sql.system.sections import Sections, each, shown_if


def _concerns(may: AclChecker, item: AclItem, to_public: bool) -> bool:
    """Return whether a grant is by or to the current user or, with `to_public`, to PUBLIC."""
    return may.acts_for(item.grantor_id) or (
        to_public if item.grantee_id == PUBLIC else may.acts_for(item.grantee_id)
    )


def _granted(view: View, owner_id: int, acl: Acl, letters: str, to_public: bool, place: Row) -> Iterator[Row]:
    """Yield `place` with each of these privileges in an ACL, for the roles that the grant concerns."""
    for item in acl:
        owns = AclChecker(view.catalog, view.info.database_id, item.grantee_id).acts_for(owner_id)
        for letter in filter(letters.__contains__, item.privileges):
            row = {
                "grantor": role_name(view.catalog, item.grantor_id),
                "grantee": "PUBLIC"
                if item.grantee_id == PUBLIC
                else role_name(view.catalog, item.grantee_id),
                "privilege_type": WORDS[letter],
                "is_grantable": yes(owns or letter in item.options),
            }
            yield shown_if({**row, **place}, _concerns, item, to_public)


def _on_table(to_public: bool, view: View, found: TableDesc | ViewDesc) -> Iterator[Row]:
    if isinstance(found, ViewDesc) or not found.query:
        place = qualified_name(view, "table", found)
        for row in _granted(view, found.owner_id, acl_of(found), ALL["table"], to_public, place):
            yield {**row, "with_hierarchy": yes(row["privilege_type"] == "SELECT")}


def _on_columns(to_public: bool, view: View, found: TableDesc | ViewDesc) -> Iterator[Row]:
    for column in found.columns if isinstance(found, ViewDesc) or not found.query else ():
        if not column.hidden:
            place = qualified_name(view, "table", found) | {"column_name": column.name}
            acl = merged(acl_of(found) + column.acl)
            yield from _granted(view, found.owner_id, acl, ALL["column"], to_public, place)


def _on_routine(to_public: bool, view: View, found: FunctionDesc) -> Iterator[Row]:
    place = qualified_name(view, "routine", found) | specific_name(view, "specific", found)
    return _granted(view, found.owner_id, acl_of(found), ALL["function"], to_public, place)


def _on_type(to_public: bool, view: View, found: TableDesc | ViewDesc | TypeDesc) -> Iterator[Row]:
    """List the privileges on a composite type, or on the row type of a relation, which has the default ones."""
    if not isinstance(found, TypeDesc) or found.composite:
        acl = acl_of(found) if isinstance(found, TypeDesc) else first_acl("type", found.owner_id)
        place = qualified_name(view, "udt", found) | {"privilege_type": "TYPE USAGE"}
        yield from _granted(view, found.owner_id, acl, USAGE, to_public, place)


def _of_usage(to_public: bool, view: View, found: SequenceDesc | TypeDesc | CollationDesc) -> Iterable[Row]:
    """List the USAGE privileges. As in PostgreSQL, a sequence has none until its privileges have been changed."""
    acl: Acl
    if isinstance(found, CollationDesc):
        kind, acl = "COLLATION", (AclItem(PUBLIC, found.owner_id, USAGE),)
    elif isinstance(found, TypeDesc):
        kind, acl = "DOMAIN", acl_of(found) if found.base_oid else ()
    else:
        kind, acl = "SEQUENCE", found.acl or ()
    place = qualified_name(view, "object", found) | {"object_type": kind}
    return _granted(view, found.owner_id, acl, USAGE, to_public, place)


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


_BY_KIND: Final[dict[str, tuple[Callable[..., Iterable[Row]], tuple[type, ...]]]] = {
    "table": (_on_table, (TableDesc, ViewDesc)),
    "column": (_on_columns, (TableDesc, ViewDesc)),
    "routine": (_on_routine, (FunctionDesc,)),
    "udt": (_on_type, (TableDesc, ViewDesc, TypeDesc)),
    "usage": (_of_usage, (SequenceDesc, TypeDesc, CollationDesc)),
}


def _grants(kind: str, *, to_public: bool) -> Sections:
    make, classes = _BY_KIND[kind]
    return each(*classes)(partial(make, to_public))


MAKERS: Final[dict[str, Maker]] = {
    **{f"{kind}_privileges": _grants(kind, to_public=True) for kind in _BY_KIND},
    **{f"role_{kind}_grants": _grants(kind, to_public=False) for kind in _BY_KIND},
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


def has_access(may: AclChecker, found: Owned) -> bool:
    return may.owns(found) or bool(may.privileges(found))


def _is_shown(may: AclChecker, found: Owned, column_name: str | None) -> bool:
    return has_access(may, found) or any(
        may.given(one.acl) for one in getattr(found, "columns", ()) if column_name in (None, one.name)
    )


def if_accessible(view: View, row: Row) -> Row:
    """Restrict a row of information_schema to the roles that own its object or have any privilege on it."""
    found = _subject(view, row)
    return row if found is None else shown_if(row, _is_shown, found, row.get("column_name"))
