"""Privilege checks for one role in one database. Every decision on a privilege is made here.

Each catalog look-up is recorded as a dependency of the plan and its transaction (rule D9), so revoking a privilege
invalidates the plans and transactions that rely on it. A dropped role has no privileges.

A reader of the past needs each privilege at the `OtherTimes` of its catalog too (rule S2).
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import cached_property
from typing import Any, Final, TypeVar

from msgspec.structs import replace

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.acl.lists import (
    EXECUTE,
    MAINTAIN,
    SELECT,
    Securable,
    acl_of,
    kind_of,
    noun,
    with_maintain,
)
from txndb.sql.catalog.descriptors import (
    DATABASE_OWNER_ID,
    MAINTAIN_ID,
    PUBLIC,
    PUBLIC_SCHEMA_ID,
    READ_ALL_DATA_ID,
    READ_HISTORY_ID,
    ROOT_ROLE_ID,
    SIGNAL_BACKEND_ID,
    WRITE_ALL_DATA_ID,
    Acl,
    DatabaseDesc,
    FunctionDesc,
    Membership,
    RoleDesc,
    TableDesc,
    ViewDesc,
)
from txndb.sql.catalog.large_objects import LargeObject
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.templates import database_or_template

T = TypeVar("T", bound=Securable)
_ON_ALL: Final = {
    READ_ALL_DATA_ID: {"table": "r", "sequence": "r", "schema": "U"},
    WRITE_ALL_DATA_ID: {"table": "awd", "sequence": "w", "schema": "U"},
    MAINTAIN_ID: {"table": MAINTAIN},
}


def denied(found: Securable, catalog: Catalog | None = None) -> SqlError:
    error = sql_error(SqlState.INSUFFICIENT_PRIVILEGE, f"permission denied for {noun(found)} {found.name}")
    if catalog is not None and catalog.other_times is not None and catalog.other_times.chosen is not None:
        error.hint = (
            "Reading the past needs the privilege both then and now. "
            "Except for follower reads, it also needs ownership or the role pg_read_history."
        )
    return error


def role_name(catalog: Catalog, role_id: int) -> str:
    found = catalog.role_or_database(role_id)
    return found.name if isinstance(found, RoleDesc) else f"unknown (OID={role_id})"


def as_in(catalog: Catalog, database_id: int, found: T) -> T:
    """Return an object's descriptor with the owner and ACL that apply in the given database.

    Only the schema `public` changes: all databases share its descriptor, and each stores its own owner and ACL for it.
    """
    if found.id == PUBLIC_SCHEMA_ID and isinstance(
        # A standby's sessions may use a template that is not stored.
        database := catalog.role_or_database(database_id) or database_or_template(catalog, database_id),
        DatabaseDesc,
    ):
        return replace(found, owner_id=database.public_owner_id, acl=database.public_acl)
    return found


class AclChecker:
    """Checks one role's privileges against one catalog. `role_id` may be PUBLIC."""

    def __init__(
        self, catalog: Catalog, database_id: int, role_id: int, user: AclChecker | None = None
    ) -> None:
        self.catalog = catalog
        self._user = user
        """The checker of the statement's user, if this one is for another role, such as a view's owner."""
        self.database_id = database_id
        self.role_id = role_id
        self.superuser: bool = role_id == ROOT_ROLE_ID or getattr(
            catalog.role_or_database(role_id), "superuser", False
        )
        self._times = None if role_id == ROOT_ROLE_ID else catalog.look_up_other_times()
        if self._times is not None and self._times.now is not None:
            self.superuser &= self._in(self._times.now).superuser

    def of(self, role_id: int) -> AclChecker:
        """Return the checker for another role."""
        if role_id == self.role_id:
            return self
        return AclChecker(self.catalog, self.database_id, role_id, self._user or self)

    # --- the past

    def _in(self, catalog: Catalog) -> AclChecker:
        return AclChecker(catalog.tracking(self.catalog.noted), self.database_id, self.role_id)

    def at_other_times(self, found: T) -> list[tuple[AclChecker, T]]:
        """Return this role's checker, and the state of an object, at each other time at which the object existed."""
        if self._times is None or self.superuser:
            return []
        checkers = [self._in(one) for one in (self._times.then, self._times.now) if one is not None]
        if isinstance(found, LargeObject):
            return [(checker, found) for checker in checkers]
        states: list[Any] = [checker.catalog.descriptors.get(found.id) for checker in checkers]
        return [pair for pair in zip(checkers, states, strict=True) if pair[1] is not None]

    def _may_choose_time(self, found: Securable, any_of: str) -> bool:
        """Return whether AS OF SYSTEM TIME lets this role use a privilege that it has.

        Security barriers and SECURITY DEFINER functions may decide by rows that have changed since, however recently.
        """
        chosen = None if self._times is None else self._times.chosen
        if chosen is None:
            return True
        if isinstance(found, FunctionDesc):
            is_open = EXECUTE not in any_of or found.security == "invoker"
        elif isinstance(found, ViewDesc):
            is_open = SELECT not in any_of or (chosen.is_recent and not found.is_set("security_barrier"))
        else:
            is_open = SELECT not in any_of or chosen.is_recent
        if is_open or any((role_id, found.id) in chosen.snapshot_takers for role_id in self.grantees):
            return True
        user = self._user
        return self._reads_history(found) or (user is not None and user._reads_history(None))

    def _reads_history(self, found: Securable | None) -> bool:
        if not (self.acts_for(READ_HISTORY_ID) or (found is not None and self.owns(found))):
            return False
        if self._times is None or self._times.now is None:
            return True
        state: Any = (
            found if found is None or isinstance(found, LargeObject) else self._times.now.by_id(found.id)
        )
        return self._in(self._times.now)._reads_history(state)

    # --- roles

    def _reached(self, follows: Callable[[Membership, RoleDesc], bool]) -> dict[int, RoleDesc]:
        owner_id = getattr(self.catalog.role_or_database(self.database_id), "owner_id", None)
        found: dict[int, RoleDesc] = {}
        queue = [self.role_id]
        for role_id in queue:
            role = self.catalog.role_or_database(role_id)
            if isinstance(role, RoleDesc) and role_id not in found:
                found[role_id] = role
                implicit = (Membership(DATABASE_OWNER_ID),) if role_id == owner_id else ()
                queue += [one.role_id for one in (*role.memberships, *implicit) if follows(one, role)]
        return found

    @cached_property
    def memberships(self) -> dict[int, RoleDesc]:
        """The role itself and all roles that it is a direct or indirect member of."""
        return self._reached(lambda membership, member: True)

    @cached_property
    def grantees(self) -> list[int]:
        """The roles whose privileges this role has without SET ROLE, nearest first."""
        found = self._reached(Membership.is_inherited_by)
        return [*found, PUBLIC] if found or self.role_id == PUBLIC else []

    @cached_property
    def _grantee_ids(self) -> frozenset[int]:
        return frozenset(self.grantees)

    def is_member(self, role_id: int) -> bool:
        return self.superuser or role_id in self.memberships

    def may_set_role(self, role_id: int) -> bool:
        return self.superuser or role_id in self._reached(lambda membership, member: membership.may_set)

    def must_be_member(self, role: RoleDesc) -> None:
        """Raise 42501 unless this role may SET ROLE to the other, which it needs in order to give it an object."""
        if not self.may_set_role(role.id):
            raise sql_error(SqlState.INSUFFICIENT_PRIVILEGE, f'must be member of role "{role.name}"')

    def acts_for(self, role_id: int) -> bool:
        """Return whether this role has the privileges of the given role."""
        return self.superuser or role_id in self._grantee_ids

    def administers(self, role_id: int) -> bool:
        return self.superuser or any(
            one.admin and one.role_id == role_id
            for role in self.memberships.values()
            for one in role.memberships
        )

    def has_attribute(self, name: str) -> bool:
        """Return whether the role is a superuser or has the attribute `name`, such as "createdb". Attributes are not
        inherited.
        """
        return self.superuser or getattr(self.catalog.by_id(self.role_id), name, False)

    def must_be_superuser(self, to: str) -> None:
        if not self.superuser:
            raise sql_error(SqlState.INSUFFICIENT_PRIVILEGE, f"must be superuser to {to}")

    def must_be_able_to_signal(self, role_id: int) -> None:
        """Raise 42501 unless the user may cancel or end the sessions of a role."""
        if self.of(role_id).superuser:
            self.must_be_superuser("signal a superuser's session")
        if not (self.acts_for(role_id) or self.acts_for(SIGNAL_BACKEND_ID)):
            raise sql_error(
                SqlState.INSUFFICIENT_PRIVILEGE,
                "must be a member of the session's role, or of pg_signal_backend",
            )

    # --- objects

    def owns(self, found: Securable) -> bool:
        return self.superuser or self.acts_for(as_in(self.catalog, self.database_id, found).owner_id)

    def must_own(self, found: Securable, called: str = "") -> None:
        if not self.owns(found):
            raise sql_error(
                SqlState.INSUFFICIENT_PRIVILEGE, f"must be owner of {called or f'{noun(found)} {found.name}'}"
            )

    def given(self, acl: Acl, *, options: bool = False) -> str:
        """Return the privilege letters that an ACL grants to this role, or with `options` its grant options."""
        return "".join(
            i.options if options else i.privileges for i in acl if i.grantee_id in self._grantee_ids
        )

    def privileges(self, found: Securable, *, options: bool = False) -> str:
        """Return the role's privilege letters, or grant options, on a whole object."""
        kind = kind_of(found)
        if self.superuser or (options and self.owns(found)):
            return with_maintain(kind)
        held = self.given(acl_of(as_in(self.catalog, self.database_id, found)), options=options)
        if options:
            return held
        held += MAINTAIN * (kind == "table" and self.owns(found))
        return held + "".join(
            on.get(kind, "") for role_id, on in _ON_ALL.items() if role_id in self._grantee_ids
        )

    def has(self, found: Securable, any_of: str) -> bool:
        if self.superuser:
            return True
        return not set(any_of).isdisjoint(self.privileges(found)) and (
            self._times is None
            or (
                self._may_choose_time(found, any_of)
                and all(checker.has(state, any_of) for checker, state in self.at_other_times(found))
            )
        )

    def must_have(self, found: Securable, any_of: str) -> None:
        if not self.has(found, any_of):
            raise denied(found, self.catalog)

    def has_columns(self, found: TableDesc | ViewDesc, privilege: str, positions: Collection[int]) -> bool:
        """Return whether the role has a privilege on all of these columns, or on any column if none are given."""
        if self.superuser:
            return True
        if privilege not in self.privileges(found):
            allowed = {column.position for column in found.columns if privilege in self.given(column.acl)}
            if not (allowed and allowed.issuperset(positions)):
                return False
        return self._times is None or (
            self._may_choose_time(found, privilege)
            and all(one.has_columns(state, privilege, positions) for one, state in self.at_other_times(found))
        )

    def may_see(self, table: TableDesc, positions: Collection[int]) -> bool:
        """Return whether an error message may show these columns of any row of the table."""
        if self.superuser:
            return True
        tables = [table]
        for one in tables:  # the list grows during the loop
            tables += [up for up in map(self.catalog.by_id, one.parent_ids) if isinstance(up, TableDesc)]
        readable = self.has_columns(table, SELECT, positions) or (
            table.bound is not None and any(self.has(one, SELECT) for one in tables)
        )
        return readable and not any(map(self.is_under_policies, tables))

    def is_under_policies(self, table: TableDesc) -> bool:
        """Return whether row-level security restricts this role on the table, at any time that counts."""
        return self.is_under_own_policies(table) or any(
            checker.is_under_own_policies(state) for checker, state in self.at_other_times(table)
        )

    def is_under_own_policies(self, table: TableDesc) -> bool:
        """Return whether row-level security restricts this role on the table in this catalog."""
        if not table.row_security or self.superuser:
            return False
        bypasses = getattr(self.catalog.role_or_database(self.role_id), "bypassrls", False)
        return not bypasses and (table.forces_row_security or not self.owns(table))


def holds_admin(catalog: Catalog, holder_id: int, role_id: int) -> bool:
    holder = catalog.role_or_database(holder_id)
    return isinstance(holder, RoleDesc) and any(
        one.admin and one.role_id == role_id for one in holder.memberships
    )


def grantor_of(catalog: Catalog, grant: Membership) -> int:
    """Return who counts as a membership's grantor. Release 0.22 let roles without ADMIN grant. Root stands for them."""
    return grant.grantor_id if holds_admin(catalog, grant.grantor_id, grant.role_id) else ROOT_ROLE_ID
