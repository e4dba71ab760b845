"""Extensions whose members are stored like users' objects, and are created by a script. Only pg_cron is one.

The extension's descriptor lists its members. They are dropped with it and not otherwise, and keep their structure:
nodes read and write pg_cron's tables as root, so a user's trigger on them would run with root's privileges. So would
a trigger on a user's table that the action of a foreign key changes.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from importlib.resources import files

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.descriptors import (
    PUBLIC,
    ROOT_ROLE_ID,
    Acl,
    Descriptor,
    ExtensionDesc,
    FunctionDesc,
    TableDesc,
)
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.ddl.context import DdlContext
from txndb.sql.functions.extensions import JOB_RUNNING_EXTENSIONS, SCRIPTED_EXTENSIONS
from txndb.sql.parse import ast, parse


def read_script(name: str) -> Sequence[ast.Statement]:
    return parse(files(__package__).joinpath(f"{name}.sql").read_text("utf-8"))


async def create_members(
    c: DdlContext, name: str, run_statement: Callable[[DdlContext, ast.Statement], Awaitable[object]]
) -> None:
    """Run the script of an extension that the statement has just installed."""
    info = c.info
    before = c.catalog
    if name in JOB_RUNNING_EXTENSIONS:
        _check_only_installation(c, name)
    with info.backend.identity.acting_as(c.catalog, ROOT_ROLE_ID):
        c.info = replace(info, search_path=("pg_catalog",))
        try:
            for node in read_script(name):
                await run_statement(c, node)
        except BaseException as error:
            if hasattr(error, "position"):
                error.position = 0  # The position is in the script, which the client has not sent.
            raise
        finally:
            c.info = info
    extension = c.catalog.extension(info.database_id, name)
    assert extension is not None
    member_ids = sorted(new.id for old, new in c.changes_since(before) if new is not None and old is None)
    initial_acls = tuple(_initial_acl(c.catalog.descriptors[member_id]) for member_id in member_ids)
    c.apply([replace(extension, member_ids=tuple(member_ids), initial_acls=initial_acls)])


def _initial_acl(member: Descriptor) -> Acl | None:
    """Return a member's privileges without those that default privileges gave to roles, which may be dropped."""
    acl: Acl | None = getattr(member, "acl", None)
    return acl and tuple(item for item in acl if item.grantee_id in (PUBLIC, ROOT_ROLE_ID))


def _check_only_installation(c: DdlContext, name: str) -> None:
    """Refuse a second installation, in which a loaded dump would run the jobs of its source again (rule J15)."""
    for database in c.catalog.databases():
        if database.id != c.info.database_id and c.catalog.extension(database.id, name):
            raise sql_error(
                SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
                f'extension "{name}" is already installed in database "{database.name}"',
                hint="Call cron.schedule_in_database there, or drop the extension there first.",
            )


def check_members_stay(c: DdlContext, before: Catalog) -> None:
    """Raise an error if the statement has dropped or restructured a member of an extension that remains, or has made
    one the cause of a foreign key's action.
    """
    for name in SCRIPTED_EXTENSIONS:
        if (extension := c.catalog.tracking(None).extension(c.info.database_id, name)) is not None:
            _check_members_of(extension, c, before)


def _check_members_of(extension: ExtensionDesc, c: DdlContext, before: Catalog) -> None:
    for member_id in extension.member_ids:
        old = before.descriptors.get(member_id)
        new = c.catalog.descriptors.get(member_id)
        if old is not None and old is not new:
            _check_member(extension, old, new)
    for _, changed in c.changes_since(before):
        if isinstance(changed, TableDesc):
            _check_foreign_keys(extension, changed)


def _check_foreign_keys(extension: ExtensionDesc, table: TableDesc) -> None:
    for key in table.foreign_keys:
        if key.table_id in extension.member_ids and not {key.on_delete, key.on_update} <= {"a", "r"}:
            raise FeatureNotSupportedError(
                f'foreign key "{key.name}" cannot have an action, because it references a table of extension '
                f"{extension.name}",
                hint="Use NO ACTION or RESTRICT.",
            )


def _check_member(extension: ExtensionDesc, old: Descriptor, new: Descriptor | None) -> None:
    what = f"{old.KIND.name} {old.name}"
    if new is None:
        raise sql_error(
            SqlState.DEPENDENT_OBJECTS_STILL_EXIST,
            f"cannot drop {what} because extension {extension.name} requires it",
            hint=f"You can drop extension {extension.name} instead.",
        )
    if _structure_of(old) != _structure_of(new):
        raise FeatureNotSupportedError(
            f"cannot alter {what} because it belongs to extension {extension.name}",
            hint="You can change its privileges, policies, indexes and comment.",
        )


def _structure_of(member: Descriptor) -> object:
    if isinstance(member, FunctionDesc):
        return replace(member, acl=None, comment="")
    identity = member.name, getattr(member, "schema_id", 0), getattr(member, "owner_id", 0)
    if not isinstance(member, TableDesc):
        return identity
    columns = [(column.name, column.type_oid) for column in member.columns if not column.hidden]
    return identity, columns, member.triggers
