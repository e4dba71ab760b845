"""Pure functions on ACLs: the privileges of each kind of object, default ACLs, granting and revoking.

Invariants:

1. An ACL has at most one item per grantee and grantor, no empty item, and letters in the order of `LETTERS`.

2. An object's owner always has all grant options, even though no ACL item records them.

3. A table's owner always has MAINTAIN, which its ACL item need not record. `ALL` leaves this privilege out.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from typing import Final, TypeVar, get_args

from msgspec.structs import replace

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.descriptors import (
    PUBLIC,
    PUBLIC_SCHEMA_ID,
    Acl,
    AclItem,
    DatabaseDesc,
    FunctionDesc,
    SchemaDesc,
    SchemaObject,
    TableDesc,
    TablespaceDesc,
    ViewDesc,
)
from txndb.sql.catalog.large_objects import LargeObject

Owned = SchemaObject | SchemaDesc | DatabaseDesc | TablespaceDesc
Securable = Owned | LargeObject
"""Anything that has an owner and privileges, with or without a descriptor."""
T = TypeVar("T", bound=Securable)

INSERT, SELECT, UPDATE, DELETE, TRUNCATE, REFERENCES, TRIGGER = tuple("arwdDxt")
EXECUTE, USAGE, CREATE, TEMPORARY, CONNECT = tuple("XUCTc")
MAINTAIN: Final = "m"
WORDS: Final = {
    INSERT: "INSERT",
    SELECT: "SELECT",
    UPDATE: "UPDATE",
    DELETE: "DELETE",
    TRUNCATE: "TRUNCATE",
    REFERENCES: "REFERENCES",
    TRIGGER: "TRIGGER",
    EXECUTE: "EXECUTE",
    USAGE: "USAGE",
    CREATE: "CREATE",
    TEMPORARY: "TEMPORARY",
    CONNECT: "CONNECT",
    MAINTAIN: "MAINTAIN",
}
LETTERS: Final = {word: letter for letter, word in WORDS.items()} | {"TEMP": TEMPORARY}
_KINDS: Final = {one.KIND.name: one.KIND for one in get_args(Securable)}
ALL: Final[dict[str, str]] = {name: kind.privileges for name, kind in _KINDS.items()} | {"column": "arwx"}


def with_maintain(kind: str) -> str:
    """Return all privileges of a kind of object, as PostgreSQL has them since version 17."""
    return ALL[kind] + MAINTAIN * (kind == "table")


def as_shown(acl: Acl, table_owner_id: int = PUBLIC) -> Acl:
    """Return an ACL as the catalog shows it. `table_owner_id` is given if it is the ACL of a table."""
    own = (table_owner_id, table_owner_id)
    return merged(
        replace(i, privileges=i.privileges + MAINTAIN) if (i.grantee_id, i.grantor_id) == own else i
        for i in acl
    )


def kind_of(found: Securable) -> str:
    """Return the name of the object's kind, such as "table" or "schema", which determines the privileges that apply."""
    return found.KIND.name


def noun(found: Securable) -> str:
    """Return the word for the object's kind in messages."""
    if isinstance(found, FunctionDesc):
        return found.kind
    if isinstance(found, ViewDesc):
        return "view"
    return "materialized view" if isinstance(found, TableDesc) and found.query else kind_of(found)


def ordered(letters: Iterable[str], without: str = "") -> str:
    kept = set(letters).difference(without)
    return "".join(letter for letter in WORDS if letter in kept)


def first_acl(kind: str, owner_id: int) -> Acl:
    """Return the built-in default ACL for a kind of object."""
    public = _KINDS[kind].public_privileges if kind in _KINDS else ""
    return merged((AclItem(PUBLIC, owner_id, public), AclItem(owner_id, owner_id, ALL[kind])))


def acl_of(found: Securable) -> Acl:
    if found.acl is not None:
        return found.acl
    first = first_acl(kind_of(found), found.owner_id)
    return (*first, AclItem(PUBLIC, found.owner_id, USAGE)) if found.id == PUBLIC_SCHEMA_ID else first


def new_acl(database: DatabaseDesc, made: Securable) -> Acl | None:
    """Return a new object's ACL under ALTER DEFAULT PRIVILEGES, or None if it is the built-in default."""
    first = first_acl(kind_of(made), made.owner_id)
    own = {
        d.schema_id: d.acl
        for d in database.default_acls
        if (d.role_id, d.kind) == (made.owner_id, kind_of(made))
    }
    acl = by_grantee(merged((*own.get(0, first), *own.get(getattr(made, "schema_id", 0), ()))))
    return None if acl == first else acl


def by_grantee(acl: Acl) -> Acl:
    return tuple(sorted(acl, key=lambda item: item.grantee_id))


def merged(items: Iterable[AclItem]) -> Acl:
    """Combine ACL items into an ACL with one item per grantee and grantor, and no empty items (invariant 1)."""
    found: dict[tuple[int, int], AclItem] = {}
    for item in items:
        key = item.grantee_id, item.grantor_id
        old = found.get(key, item)
        found[key] = AclItem(
            *key, ordered(old.privileges + item.privileges), ordered(old.options + item.options)
        )
    return tuple(item for item in found.values() if item.privileges)


def common(acl: Acl, other: Acl) -> Acl:
    """Return the part of `acl` that `other` also grants, to the same role or to PUBLIC."""

    def kept(item: AclItem) -> AclItem:
        given = "".join(one.privileges for one in other if one.grantee_id in (item.grantee_id, PUBLIC))
        lost = ordered(item.privileges, given)
        return replace(item, privileges=ordered(item.privileges, lost), options=ordered(item.options, lost))

    return merged(map(kept, acl))


def revoked(acl: Acl, taken: AclItem, may_grant: Callable[[Acl, int], str], *, cascade: bool) -> Acl:
    """Return the ACL without the privileges and grant options in `taken`.

    If the grantee has passed on privileges under a grant option that it loses, those grants are revoked too with
    `cascade`. Without it, raise 2BP01.
    """
    key = taken.grantee_id, taken.grantor_id
    old = next((item for item in acl if (item.grantee_id, item.grantor_id) == key), None)
    if old is None:
        return acl
    left = AclItem(*key, ordered(old.privileges, taken.privileges), ordered(old.options, taken.options))
    acl = merged(left if item is old else item for item in acl)
    lost = ordered(old.options, left.options + may_grant(acl, old.grantee_id))
    for item in [one for one in acl if one.grantor_id == old.grantee_id and set(one.privileges) & set(lost)]:
        if not cascade:
            raise sql_error(
                SqlState.DEPENDENT_OBJECTS_STILL_EXIST,
                "dependent privileges exist",
                hint="Use CASCADE to revoke them too.",
            )
        acl = revoked(acl, replace(item, privileges=lost, options=lost), may_grant, cascade=True)
    return acl


def with_owner(found: T, owner_id: int) -> T:
    """Change an object's owner. The new owner replaces the old one as grantee and as grantor."""
    new = {found.owner_id: owner_id}

    def handed_over(acl: Acl) -> Acl:
        return merged(
            AclItem(
                new.get(i.grantee_id, i.grantee_id),
                new.get(i.grantor_id, i.grantor_id),
                i.privileges,
                i.options,
            )
            for i in acl
        )

    return replace(with_lists(found, handed_over), owner_id=owner_id)


def with_lists(found: T, change: Callable[[Acl], Acl]) -> T:
    """Apply `change` to the object's ACL, if it has one, and to its column ACLs."""
    if isinstance(found, TableDesc | ViewDesc):
        found = replace(
            found, columns=tuple(replace(c, acl=change(c.acl)) if c.acl else c for c in found.columns)
        )
    return replace(found, acl=change(found.acl)) if found.acl else found


def item_text(item: AclItem, name_of: Callable[[int], str]) -> str:
    """Format an item as the type aclitem does."""

    def name(role_id: int) -> str:
        text = name_of(role_id) if role_id != PUBLIC else ""
        return text if re.fullmatch(r"\w*", text, re.ASCII) else '"' + text.replace('"', '""') + '"'

    letters = "".join(letter + "*" * (letter in item.options) for letter in item.privileges)
    return f"{name(item.grantee_id)}={letters}/{name(item.grantor_id)}"
