"""The system relations for roles, default privileges and policies."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Final

from txndb.sql.binder.printing import definition_sql
from txndb.sql.catalog.acl.checker import grantor_of, role_name
from txndb.sql.catalog.acl.lists import LETTERS, as_shown, item_text
from txndb.sql.catalog.descriptors import (
    BUILT_IN_ROLES,
    PUBLIC,
    Acl,
    DatabaseDesc,
    RoleDesc,
    TableDesc,
)
from txndb.sql.catalog.part_oids import membership_part
from txndb.sql.system.relations import Row, View, handle
from txndb.sql.system.sections import Sections, each, later, whole

_HIDDEN: Final = "********"
_KINDS: Final = {
    "table": "r",
    "sequence": "S",
    "function": "f",
    "type": "T",
    "schema": "n",
    "large object": "L",
}


def acl_texts(view: View, acl: Acl | None, table_owner_id: int = PUBLIC) -> list[str] | None:
    if acl is None:
        return None
    shown = as_shown(acl, table_owner_id)
    return [item_text(item, partial(role_name, view.catalog)) for item in shown]


def all_roles(view: View) -> list[RoleDesc]:
    return [*BUILT_IN_ROLES.values(), *view.catalog.roles()]


def _of_all_roles(make: Callable[[View, RoleDesc], Iterable[Row]]) -> Sections:
    predefined = whole(lambda view: (row for role in BUILT_IN_ROLES.values() for row in make(view, role)))
    return predefined + each(RoleDesc)(make)


def _settings(role: RoleDesc) -> list[str] | None:
    return [f"{one.name}={one.value}" for one in role.settings] or None


def _role_row(role: RoleDesc) -> Row:
    return {
        "oid": role.id,
        "rolname": role.name,
        "rolsuper": role.superuser,
        "rolinherit": role.inherit,
        "rolcreaterole": role.createrole,
        "rolcreatedb": role.createdb,
        "rolcanlogin": role.login,
        "rolreplication": role.replication,
        "rolconnlimit": role.connection_limit,
        "rolbypassrls": role.bypassrls,
        "rolpassword": role.verifier or None,
        "rolvaliduntil": role.valid_until,
    }


pg_authid = _of_all_roles(lambda view, role: [_role_row(role)])
pg_roles = _of_all_roles(
    lambda view, role: [{**_role_row(role), "rolpassword": _HIDDEN, "rolconfig": _settings(role)}]
)


@each(RoleDesc)
def pg_shadow(view: View, role: RoleDesc) -> Iterator[Row]:
    if role.login:
        yield {
            "usename": role.name,
            "usesysid": role.id,
            "usecreatedb": role.createdb,
            "usesuper": role.superuser,
            "userepl": role.replication,
            "usebypassrls": role.bypassrls,
            "passwd": role.verifier or None,
            "valuntil": role.valid_until,
            "useconfig": _settings(role),
        }


pg_user = pg_shadow.mapped(lambda view, row: {**row, "passwd": _HIDDEN})


def _memberships(view: View, role: RoleDesc) -> Iterator[Row]:
    for one in role.memberships:
        yield {
            "oid": membership_part(role, one).id,
            "roleid": one.role_id,
            "member": role.id,
            "grantor": grantor_of(view.catalog, one),
            "admin_option": one.admin,
            "inherit_option": one.is_inherited_by(role),
            "set_option": one.may_set,
        }


pg_auth_members = _of_all_roles(_memberships)


def pg_group(view: View) -> Iterator[Row]:
    members: dict[int, list[int]] = {}
    for row in pg_auth_members(view):
        members.setdefault(row["roleid"], []).append(row["member"])
    for role in all_roles(view):
        if not role.login:
            yield {"groname": role.name, "grosysid": role.id, "grolist": members.get(role.id, [])}


def pg_default_acl(view: View) -> Iterator[Row]:
    database = view.catalog.by_id(view.info.database_id)
    for one in database.default_acls if isinstance(database, DatabaseDesc) else ():
        yield {
            "oid": one.id,
            "defaclrole": one.role_id,
            "defaclnamespace": one.schema_id,
            "defaclobjtype": _KINDS[one.kind],
            "defaclacl": acl_texts(
                view, one.acl, one.role_id if (one.kind, one.schema_id) == ("table", 0) else PUBLIC
            ),
        }


@each(TableDesc)
def pg_policy(view: View, table: TableDesc) -> Iterator[Row]:
    for policy in table.policies:
        yield {
            "oid": policy.id,
            "polname": policy.name,
            "polrelid": table.id,
            "polcmd": LETTERS.get(policy.command, "*"),
            "polpermissive": policy.permissive,
            "polroles": list(policy.role_ids),
            "polqual": policy.using and handle("USING", table.id, policy.id),
            "polwithcheck": policy.check and handle("WITHCHECK", table.id, policy.id),
        }


@each(TableDesc)
def pg_policies(view: View, table: TableDesc) -> Iterator[Row]:
    for policy in table.policies:
        yield {
            "schemaname": getattr(view.catalog.by_id(table.schema_id), "name", None),
            "tablename": table.name,
            "policyname": policy.name,
            "permissive": "PERMISSIVE" if policy.permissive else "RESTRICTIVE",
            "roles": sorted(
                {"public" if i == PUBLIC else role_name(view.catalog, i) for i in policy.role_ids}
            ),
            "cmd": policy.command,
            "qual": policy.using and later(definition_sql, policy.using, table),
            "with_check": policy.check and later(definition_sql, policy.check, table),
        }
