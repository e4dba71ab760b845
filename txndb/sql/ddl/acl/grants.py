"""GRANT and REVOKE on objects, and ALTER DEFAULT PRIVILEGES."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TypeVar, cast

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.bridge import yield_point
from txndb.sql.catalog.acl.checker import as_in, denied
from txndb.sql.catalog.acl.lists import (
    ALL,
    LETTERS,
    MAINTAIN,
    WORDS,
    Owned,
    Securable,
    acl_of,
    by_grantee,
    first_acl,
    kind_of,
    merged,
    ordered,
    revoked,
    with_maintain,
)
from txndb.sql.catalog.descriptors import (
    PUBLIC,
    Acl,
    AclItem,
    DatabaseDesc,
    DefaultAcl,
    FunctionDesc,
    SequenceDesc,
    TableDesc,
    TypeDesc,
    ViewDesc,
    undefined_column,
)
from txndb.sql.catalog.large_objects import LargeObjectStore
from txndb.sql.ddl.context import VISIT_STEPS, DdlContext
from txndb.sql.ddl.functions.routines import find_routine
from txndb.sql.ddl.objects.large_objects import lock_large_object
from txndb.sql.ddl.owners import store_acls
from txndb.sql.ddl.role_names import find_role, grantee_id
from txndb.sql.ddl.schemas import find_owned
from txndb.sql.parse import ast
from txndb.sql.parse.ast.acl import DefaultPrivileges, Grant, Privilege
from txndb.sql.parse.ast.kinds import ObjectKind

T = TypeVar("T", bound=Securable)


def _kind(node: Grant) -> str:
    return {ObjectKind.PROCEDURE: "function", ObjectKind.ROUTINE: "function", ObjectKind.DOMAIN: "type"}.get(
        node.kind, node.kind.lower()
    )


def _letters(privilege: Privilege, kind: str, also: str = "") -> str:
    if privilege.word == "all":
        return with_maintain(kind)
    letter = LETTERS.get(privilege.word.upper())
    if letter is None:
        raise sql_error(SqlState.SYNTAX_ERROR, f'unrecognized privilege type "{privilege.word}"')
    if letter not in with_maintain(kind) + also:
        raise sql_error(
            SqlState.INVALID_GRANT_OPERATION, f"invalid privilege type {WORDS[letter]} for {kind}"
        )
    return letter


def _objects(c: DdlContext, node: Grant) -> Iterator[Owned]:
    for name in node.names:
        if not isinstance(name, ast.Name):
            yield find_routine(c, node.kind, name, or_aggregate=True)
        elif _is_of_system(c, node, name):
            raise FeatureNotSupportedError(
                "privileges on system objects cannot be changed", position=name.pos
            )
        elif node.in_schemas:
            yield from _all_in(c, node, name.name)
        else:
            found = cast(Owned, find_owned(c, node.kind, name))
            if node.kind == ObjectKind.DOMAIN and not cast(TypeDesc, found).base_oid:
                raise sql_error(SqlState.WRONG_OBJECT_TYPE, f'"{found.name}" is not a domain')
            yield as_in(c.catalog, c.info.database_id, found)


def _is_of_system(c: DdlContext, node: Grant, name: ast.Name) -> bool:
    if node.in_schemas or node.kind == ObjectKind.SCHEMA:
        return name.name in ("pg_catalog", "information_schema")
    return (
        node.kind == ObjectKind.TABLE and c.virtual.find(name.schema or "pg_catalog", name.name) is not None
    )


def _all_in(c: DdlContext, node: Grant, name: str) -> Iterator[Owned]:
    schema = c.find_schema(*c.info.schemas_to_search(c.catalog, name))
    for found in cast(list[Owned], c.catalog.in_schema(c.info.database_id, schema.id)):
        other = isinstance(found, FunctionDesc) and node.kind == (
            ObjectKind.FUNCTION if found.procedure else ObjectKind.PROCEDURE
        )
        if kind_of(found) == _kind(node) and not other:
            yield found


def grant_options(c: DdlContext, owner_id: int) -> Callable[[Acl, int], str]:
    """Return a function `(acl, role_id)` that lists, as ACL letters, the privileges that the role may grant.

    A role that can act as the object's owner may grant everything. Any other role needs the grant option.
    """

    def of(acl: Acl, role_id: int) -> str:
        may = c.acl_checker.of(role_id)
        return "".join(WORDS) if may.acts_for(owner_id) else may.given(acl, options=True)

    return of


class _AclChange:
    """The change that one GRANT or REVOKE makes to ACLs."""

    def __init__(self, c: DdlContext, node: Grant) -> None:
        self._c = c
        self._node = node
        self._grantees = [grantee_id(c, name) for name in node.roles]
        if node.gives and node.option and PUBLIC in self._grantees:
            raise sql_error(SqlState.INVALID_GRANT_OPERATION, "grant options can only be granted to roles")

    def of_list(self, acl: Acl, letters: str, grantor_id: int, owner_id: int, above: Acl = ()) -> Acl:
        """Apply the change to one ACL. For a column's ACL, `above` is the ACL of its table."""
        node = self._node
        options = grant_options(self._c, owner_id)
        asked = letters
        for grantee in self._grantees:
            skips_maintain = node.gives and grantee == owner_id
            letters = ordered(asked, without=MAINTAIN * skips_maintain)
            if not node.gives:
                taken = AclItem(grantee, grantor_id, "" if node.option else letters, letters)
                acl = revoked(acl, taken, options, cascade=node.cascade)
                continue
            if node.option:
                left = merged((*above, *acl))
                for item in [one for one in left if one.grantee_id == grantee]:
                    left = revoked(left, item, options, cascade=True)
                if ordered(letters, without=options(left, grantor_id)):
                    raise sql_error(
                        SqlState.INVALID_GRANT_OPERATION,
                        "grant options cannot be granted back to your own grantor",
                    )
            acl = merged((*acl, AclItem(grantee, grantor_id, letters, letters * node.option)))
        return acl

    def _grantor(self, found: Securable, acl: Acl, letters: str) -> tuple[int, str]:
        """Choose the grantor: the object's owner if the current user owns it, or else whichever of the user's roles has
        the most of the needed grant options.

        Return the grantor's id, and those of the privileges in `letters` that it may grant or revoke.
        """
        may = self._c.acl_checker
        if may.owns(found):
            return found.owner_id, letters
        if not may.privileges(found) and not may.given(acl):
            raise denied(found)
        able = {
            one: ordered(x for item in acl if item.grantee_id == one for x in item.options if x in letters)
            for one in may.grantees
        }
        return max(able.items(), key=lambda one: len(one[1]))

    def _limit_to_grantable(self, found: Securable, acl: Acl, letters: str, above: Acl = ()) -> Acl:
        grantor_id, allowed = self._grantor(found, (*above, *acl), letters)
        if not allowed or (allowed != letters and self._node.privileges[0].word != "all"):
            done, code = (
                ("were granted", SqlState.PRIVILEGE_NOT_GRANTED)
                if self._node.gives
                else ("could be revoked", SqlState.PRIVILEGE_NOT_REVOKED)
            )
            self._c.warn(f'{"not all" if allowed else "no"} privileges {done} for "{found.name}"', code)
        return self.of_list(acl, allowed, grantor_id, found.owner_id, above)

    def of_object(self, found: T) -> T:
        yield_point(2 * VISIT_STEPS)
        kind = kind_of(found)
        privileges = self._node.privileges
        asked = ordered(
            "".join(
                _letters(one, kind, with_maintain(_kind(self._node))) for one in privileges if not one.columns
            )
        )
        whole = ordered(set(asked) & set(with_maintain(kind)))
        if whole != asked and isinstance(found, SequenceDesc):
            self._c.warn(
                f'sequence "{found.name}" only supports USAGE, SELECT, and UPDATE privileges',
                SqlState.INVALID_GRANT_OPERATION,
            )
        made = replace(found, acl=self._limit_to_grantable(found, acl_of(found), whole)) if whole else found
        if isinstance(made, TableDesc | ViewDesc):
            return cast(T, self._of_columns(made, acl_of(found), whole))
        if any(one.columns for one in privileges):
            raise sql_error(
                SqlState.INVALID_GRANT_OPERATION, "column privileges are only valid for relations"
            )
        return made

    def _of_columns(self, found: TableDesc | ViewDesc, above: Acl, whole: str) -> Owned:
        """Apply the change to the column ACLs. A privilege revoked on a table is revoked on its columns too."""
        implied = "" if self._node.gives else ordered(set(whole) & set(ALL["column"]))
        asked = {column.name: implied * bool(column.acl) for column in found.columns if not column.hidden}
        for privilege in self._node.privileges:
            for name in privilege.columns:
                if name not in asked:
                    raise undefined_column(found.name, name)
                asked[name] = ordered(asked[name] + _letters(privilege, "column"))
        columns = tuple(
            replace(one, acl=self._limit_to_grantable(found, one.acl, asked[one.name], above))
            if asked.get(one.name)
            else one
            for one in found.columns
        )
        return replace(found, columns=columns)


async def grant(c: DdlContext, node: Grant) -> str:
    if node.grantor is not None and find_role(c, node.grantor).id != c.info.role_id:
        raise sql_error(SqlState.FEATURE_NOT_SUPPORTED, "grantor must be current user")
    if node.kind == ObjectKind.LARGE_OBJECT:
        for name in node.names:
            large_object = await lock_large_object(c, cast(ast.Name, name))
            LargeObjectStore(c.database).put(c.txn, _AclChange(c, node).of_object(large_object))
    else:
        objects = list(_objects(c, node))
        store_acls(c, list(map(_AclChange(c, node).of_object, objects)))
    return "GRANT" if node.gives else "REVOKE"


def _unchanged(role_id: int, schema_id: int, kind: str) -> Acl:
    return () if schema_id else first_acl(kind, role_id)


def with_default(database: DatabaseDesc, made: DefaultAcl) -> DatabaseDesc:
    """Return the database descriptor with the ALTER DEFAULT PRIVILEGES entry `made` added or replaced.

    An entry that equals the built-in defaults is removed instead, because it would block dropping its role.
    """
    kept = {one.id: one for one in (*database.default_acls, made)}
    if made.acl == _unchanged(made.role_id, made.schema_id, made.kind):
        del kept[made.id]
    return replace(database, default_acls=tuple(kept.values()))


async def default_privileges(c: DdlContext, node: DefaultPrivileges) -> str:
    kind = _kind(node.change)
    change = _AclChange(c, node.change)
    if any(one.columns for one in node.change.privileges):
        raise sql_error(SqlState.INVALID_GRANT_OPERATION, "default privileges cannot be set for columns")
    if kind in ("schema", "large object") and node.schemas:
        raise sql_error(
            SqlState.INVALID_GRANT_OPERATION, f"default privileges on {kind}s cannot be set IN SCHEMA"
        )
    letters = "".join(_letters(one, kind) for one in node.change.privileges)
    for role in [find_role(c, name) for name in node.roles]:
        if not c.acl_checker.acts_for(role.id):
            c.acl_checker.must_be_member(role)
        for schema_id in [c.find_schema(name).id for name in node.schemas] or [0]:
            key = role.id, schema_id, kind
            old = next((d for d in c.database.default_acls if (d.role_id, d.schema_id, d.kind) == key), None)
            old = old or DefaultAcl(await c.new_oid(), *key, _unchanged(*key))
            acl = by_grantee(change.of_list(old.acl, letters, role.id, role.id))
            c.apply([with_default(c.database, replace(old, acl=acl))])
    return "ALTER DEFAULT PRIVILEGES"
