"""Finds the memberships and settings of roles that the target lacks."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from txndb.migrate.database import Database

_ROLES: Final = "SELECT rolname FROM pg_roles WHERE rolname !~ '^pg_'"
_MEMBERSHIPS: Final = """SELECT DISTINCT m.rolname, r.rolname
    FROM pg_auth_members JOIN pg_roles m ON m.oid = member JOIN pg_roles r ON r.oid = roleid ORDER BY 1, 2"""
_SETTINGS: Final = """SELECT rolname, lower(split_part(setting, '=', 1))
    FROM pg_db_role_setting JOIN pg_roles r ON r.oid = setrole, unnest(setconfig) setting
    WHERE setdatabase = 0 ORDER BY 1, 2"""


def lost_rights(source: Database, target: Database) -> Iterator[str]:
    """Describe them. Roles that the target lacks count only as members of one that it has."""
    roles = set(target.column(_ROLES))
    memberships = set(target.rows(_MEMBERSHIPS))
    for member, role in source.rows(_MEMBERSHIPS):
        if (member in roles or role in roles) and (member, role) not in memberships:
            yield f"the membership of {member} in {role}"
    settings = set(target.rows(_SETTINGS))
    for role, name in source.rows(_SETTINGS):
        if role in roles and (role, name) not in settings:
            yield f"the setting of {name} for the role {role}"
