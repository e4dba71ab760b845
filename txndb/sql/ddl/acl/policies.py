"""CREATE, ALTER and DROP POLICY."""

from __future__ import annotations

from msgspec.structs import replace

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.descriptors import PUBLIC, PolicyDesc, TableDesc
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.expressions.definitions import define_policy, unlocated
from txndb.sql.ddl.role_names import grantee_id
from txndb.sql.ddl.schemas import find_object
from txndb.sql.parse.ast.acl import Policy
from txndb.sql.parse.ast.kinds import ObjectKind


async def change_policy(c: DdlContext, node: Policy) -> str:
    tag = {"RENAME": "ALTER POLICY", "COMMENT": "COMMENT"}.get(node.verb, f"{node.verb} POLICY")
    c.refuse_system_relation(node.table)
    table = find_object(c, ObjectKind.TABLE, node.table, if_exists=node.if_exists)
    if not isinstance(table, TableDesc):
        return tag
    kept = {policy.name: policy for policy in table.policies}
    if (new := {"CREATE": node.name, "RENAME": node.text}.get(node.verb)) in kept:
        raise sql_error(SqlState.DUPLICATE_OBJECT, f'policy "{new}" for table "{table.name}" already exists')
    old = kept.pop(node.name, None)
    if node.verb == "CREATE":
        old = PolicyDesc(await c.new_oid(), node.name, node.command, node.permissive)
    if old is None:
        c.missing(SqlState.UNDEFINED_OBJECT, f'policy "{node.name}" for table "{table.name}"', node.if_exists)
        return tag
    if node.verb != "DROP":
        made = _changed(c, table, old, node)
        kept[made.name] = made
    c.apply([replace(table, policies=tuple(kept[name] for name in sorted(kept)))])
    return tag


def _changed(c: DdlContext, table: TableDesc, policy: PolicyDesc, node: Policy) -> PolicyDesc:
    if node.verb in ("RENAME", "COMMENT"):
        return (
            replace(policy, name=node.text) if node.verb == "RENAME" else replace(policy, comment=node.text)
        )
    if node.check is not None and policy.command in ("SELECT", "DELETE"):
        raise sql_error(SqlState.SYNTAX_ERROR, "WITH CHECK cannot be applied to SELECT or DELETE")
    if node.using is not None and policy.command == "INSERT":
        raise sql_error(SqlState.SYNTAX_ERROR, "only WITH CHECK expression allowed for INSERT")
    role_ids = tuple(grantee_id(c, name) for name in node.roles) or policy.role_ids
    if PUBLIC in role_ids and len(role_ids) > 1:
        c.warn("ignoring specified roles other than PUBLIC", SqlState.INVALID_PARAMETER_VALUE)
        role_ids = (PUBLIC,)
    with unlocated():
        using = policy.using if node.using is None else define_policy(c.statement(), table, node.using.expr)
        check = policy.check if node.check is None else define_policy(c.statement(), table, node.check.expr)
    return replace(policy, role_ids=role_ids, using=using, check=check)
