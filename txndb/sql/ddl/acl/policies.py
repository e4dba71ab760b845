"""CREATE, ALTER and DROP POLICY, and what other DDL may do to the columns that a policy reads."""

from __future__ import annotations

from msgspec.structs import replace

from txndb.errors import sql_error
from txndb.sql.binder.definitions import parse_located
from txndb.sql.binder.from_clause import make_scan
from txndb.sql.binder.policies import policy_binder
from txndb.sql.binder.queries import QueryBinder
from txndb.sql.binder.views import without_stars
from txndb.sql.catalog.descriptors import PUBLIC, PolicyDesc, TableDesc
from txndb.sql.catalog.inheritance import table_of
from txndb.sql.catalog.mentions import SELECT, Namespace
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.store import allocate_ids
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.mentions import kept_texts, mentions_in, spliced
from txndb.sql.ddl.roles import grantee_id
from txndb.sql.ddl.schemas import find_object
from txndb.sql.optimizer.routine_bodies import located_in
from txndb.sql.parse import ast
from txndb.sql.parse.acltree import Policy
from txndb.sql.parse.routinetree import Body
from txndb.sql.parse.walk import nodes_in
from txndb.sql.system.objects import without_parentheses
from txndb.sql.types.text.strings import quote_ident


async def change_policy(c: DdlContext, node: Policy) -> str:
    c.needs("policies", node.pos)
    tag = {"RENAME": "ALTER POLICY", "COMMENT": "COMMENT"}.get(node.verb, f"{node.verb} POLICY")
    if c.virtual.find(node.table.schema or "pg_catalog", node.table.name) is not None:
        raise sql_error("42501", f'permission denied: "{node.table.name}" is a system catalog')
    table = find_object(c, "TABLE", node.table, if_exists=node.if_exists)
    if not isinstance(table, TableDesc):
        return tag
    kept = {policy.name: policy for policy in table.policies}
    if (new := {"CREATE": node.name, "RENAME": node.text}.get(node.verb)) in kept:
        raise sql_error("42710", f'policy "{new}" for table "{table.name}" already exists')
    old = kept.pop(node.name, None)
    if node.verb == "CREATE":
        old = PolicyDesc(await allocate_ids(c.kv, 1), node.name, node.command, node.permissive)
    if old is None:
        missing = f'policy "{node.name}" for table "{table.name}" does not exist'
        if not node.if_exists:
            raise sql_error("42704", missing)
        c.note(f"{missing}, skipping")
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
        raise sql_error("42601", "WITH CHECK cannot be applied to SELECT or DELETE")
    if node.using is not None and policy.command == "INSERT":
        raise sql_error("42601", "only WITH CHECK expression allowed for INSERT")
    role_ids = tuple(grantee_id(c, name) for name in node.roles) or policy.role_ids
    if PUBLIC in role_ids and len(role_ids) > 1:
        c.warn("ignoring specified roles other than PUBLIC", "22023")
        role_ids = (PUBLIC,)
    keeps_some = (policy.using and not node.using) or (policy.check and not node.check)
    uses = dict.fromkeys(policy.uses if keeps_some else ())
    using = policy.using if node.using is None else _kept(c, table, node.using, uses)
    check = policy.check if node.check is None else _kept(c, table, node.check, uses)
    return replace(policy, role_ids=role_ids, using=using, check=check, uses=tuple(uses))


def _kept(c: DdlContext, table: TableDesc, given: ast.Check, uses: dict[int, None]) -> str:
    """A text that means the same to all sessions, and whatever columns other tables get."""
    st, text = c.statement(), without_parentheses(given.text)
    if isinstance(given.expr, ast.ScalarSubquery):
        text = f"({text})"
    exprs, node = policy_binder(QueryBinder(st), table, make_scan(st, table, "").columns), parse_located(text)
    st.demands.with_policies, st.mentions, st.relations, st.is_top, st.stars = False, [], uses, False, {}
    if any(isinstance(part, ast.Param) for part in nodes_in(node)):
        raise sql_error("42P02", "a policy has no parameters")
    with located_in(Body("")):
        exprs.bind_condition(node, "POLICY")
        # Stars, and dates, which the reader's time zone and style must not change.
        text = without_stars(text, len(SELECT), st.stars)
        st.mentions = []
        exprs.bind_condition(parse_located(text), "POLICY")
    if any(isinstance(part, ast.Query) for part in nodes_in(node)):
        columns = [one for _, one in st.mentions if isinstance(one, ast.ColumnRef)]
        text = spliced(
            text, {one.pos - len(SELECT): ".".join(map(quote_ident, one.parts)) for one in columns}, {}
        )
    here = c.info.database_id
    writer = Namespace(c.catalog, here, c.info.path_to_keep(c.catalog), uses)
    public = Namespace(c.catalog, here, uses=uses)
    text = writer.expression_for(public, text)
    text = public.expression_for(Namespace(c.catalog, here, ()), text, ("regclass",))
    return (
        text
        if isinstance(node, ast.Literal | ast.ColumnRef | ast.FunctionCall | ast.ScalarSubquery)
        else f"({text})"
    )


def check_policies(c: DdlContext, before: Catalog, *, cascade: bool) -> None:
    """A column that a policy reads keeps its type, and goes only by CASCADE, with the policy."""
    old, new = before.descriptors, c.catalog.descriptors
    for table in [
        one for one in old.values() if isinstance(one, TableDesc) and one.policies and one.id in new
    ]:
        for kept in kept_texts(table):
            if kept.parts == "policies" and any(
                old.get(i) is not new.get(i) for i in (table.id, *kept.part.uses)
            ):
                for found, node in mentions_in(c, before, kept):
                    if isinstance(node, ast.ColumnRef) and isinstance(read := old.get(found), TableDesc):
                        _check_column(c, table.id, kept.part, read, node.parts[-1], cascade)


def _check_column(
    c: DdlContext, table_id: int, policy: PolicyDesc, read: TableDesc, name: str, cascade: bool
) -> None:
    table, was = table_of(c.catalog, table_id), read.column(name)
    others = tuple(one for one in table.policies if one.id != policy.id)
    if was is None or others == table.policies:
        return
    now = next((one for one in table_of(c.catalog, read.id).columns if one.position == was.position), None)
    if now is None:
        c.cascade(
            f"column {name} of table {read.name}", [f"policy {policy.name} on table {table.name}"], cascade
        )
        c.apply([replace(table, policies=others)])
    elif (now.type_oid, now.typmod) != (was.type_oid, was.typmod):
        raise sql_error("0A000", "cannot alter type of a column used in a policy definition")
