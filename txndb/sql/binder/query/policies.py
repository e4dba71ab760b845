"""Row-level security: binds the policies of a table as conditions over its rows.

    FROM t, after CREATE POLICY p ON t USING (a > 0)
    => Barrier(Filter(Scan(t), a > 0))

A row must pass one permissive policy and all restrictive ones. The policies of the named table apply, also to the rows
of its partitions and children.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.definitions.resolver import OWN_TABLE, name_stored_columns
from txndb.sql.binder.definitions.restorer import restore_as_statement
from txndb.sql.binder.privileges import RelationPrivileges
from txndb.sql.binder.query.system_columns import system_columns
from txndb.sql.binder.query.views import inside_definition
from txndb.sql.binder.query.virtual_columns import expand_virtual_columns
from txndb.sql.binder.scalar.expressions import BindsQueries, ExprBinder
from txndb.sql.binder.scalar.inline_subqueries import all_inlined
from txndb.sql.binder.scope import Scope
from txndb.sql.catalog.acl.checker import AclChecker
from txndb.sql.catalog.acl.historical import NOT_FOR_THE_PAST, policies_of_other_time
from txndb.sql.catalog.acl.lists import UPDATE
from txndb.sql.catalog.definitions import Definition
from txndb.sql.catalog.descriptors import PolicyDesc, TableDesc
from txndb.sql.parse import ast
from txndb.sql.parse.walk import nodes_in
from txndb.sql.plan.expr import Call, Col, Const, Expr, Or
from txndb.sql.plan.logical import Barrier, Filter, Logical, Scan
from txndb.sql.types.core import BOOL


def policy_binder(queries: BindsQueries, table: TableDesc, cols: Sequence[Col]) -> ExprBinder:
    """Return a binder for policy expressions over the table's columns `cols`. Reading them needs no privilege."""
    scope = Scope.of_table(table.name, table, cols)
    expand_virtual_columns(queries.st, table, scope.columns)
    scope.columns += system_columns(queries.st.catalog, table, cols, table.name)
    name_stored_columns(scope.columns, table, OWN_TABLE, 0)
    return queries.exprs(scope, "policy expressions")


class Policies:
    """The policies that restrict one role on a table, bound over the columns of one scan."""

    def __init__(
        self,
        queries: BindsQueries,
        required: RelationPrivileges,
        table: TableDesc,
        cols: Sequence[Col],
    ) -> None:
        if not queries.st.info.row_security:
            raise sql_error(
                SqlState.INSUFFICIENT_PRIVILEGE,
                f'query would be affected by row-level security policy for table "{table.name}"',
            )
        self._st = queries.st
        self._acl_checker = required.acl_checker
        self._table = table
        self._exprs = policy_binder(queries, table, cols)

    def _bound(self, policy: PolicyDesc, text: Definition) -> Expr:
        name = self._table.name
        under_way = self._st.required_privileges.in_policies
        if text is NOT_FOR_THE_PAST:
            detail = "The policy reads other tables or calls a function, or its table's columns have changed."
            raise sql_error(
                SqlState.INSUFFICIENT_PRIVILEGE,
                f'policy "{policy.name}" for table "{name}" cannot be applied to a historical read',
                detail=detail,
            )
        node = restore_as_statement(self._st.catalog, text, self._table)
        if self._table.id in under_way and any(isinstance(part, ast.Query) for part in nodes_in(node)):
            raise sql_error(
                SqlState.INVALID_OBJECT_DEFINITION,
                f'infinite recursion detected in policy for relation "{name}"',
            )
        under_way.append(self._table.id)
        with inside_definition(self._st, self._acl_checker):
            bound = self._exprs.bind_condition(node, "POLICY")
        under_way.pop()
        return bound

    def _conditions(self, command: str, *, new: bool = False) -> list[tuple[str, Expr]]:
        """Return the conditions that a row must pass for `command`, each with the policy name for an error message.

        A row of the past must pass the policies of then and of now. With `new`, a policy's WITH CHECK expression is
        preferred to its USING expression.
        """
        table = self._table
        conditions = []
        if self._acl_checker.is_under_own_policies(table):
            conditions += self._conditions_of(table.policies, self._acl_checker, command, new=new)
        for checker, state in self._acl_checker.at_other_times(table):
            if checker.is_under_own_policies(state):
                policies = policies_of_other_time(table, state, checker.catalog)
                conditions += self._conditions_of(policies, checker, command, new=new)
        return conditions

    def _conditions_of(
        self, policies: Sequence[PolicyDesc], checker: AclChecker, command: str, *, new: bool
    ) -> list[tuple[str, Expr]]:
        """Return the OR of the permissive policies, which has no name, and then each restrictive one."""
        permissive = []
        restrictive = []
        for policy in policies:
            text = policy.check if new and policy.check is not None else policy.using
            applies = policy.command in ("ALL", command) and any(map(checker.acts_for, policy.role_ids))
            if text is None or not applies:
                continue
            if policy.permissive:
                permissive.append(self._bound(policy, text))
            else:
                restrictive.append((f' "{policy.name}"', self._bound(policy, text)))
        if not permissive:
            return [("", Const(BOOL, False))]
        return [("", Or(BOOL, tuple(permissive)) if permissive[1:] else permissive[0]), *restrictive]

    def visible(self, rows: Logical, *commands: str, widened: bool = False) -> Logical:
        """Filter `rows` down to those that the policies of all `commands` allow.

        With `widened`, the caller accepts extra output columns, so that subqueries in policies can be planned as
        `Apply` operators. That is faster than running them inside the condition.
        """
        conditions = tuple(dict.fromkeys(one for command in commands for _, one in self._conditions(command)))
        if widened:
            rows = self._exprs.take_applies(rows)
        return Barrier(
            rows.columns, Filter(rows.columns, rows, all_inlined(self._st, self._exprs.applies, conditions))
        )

    def tests(self, command: str, *, new: bool, which: str = "new row") -> tuple[Expr, ...]:
        """Return the policy checks of a command, as expressions that are true or raise 42501."""
        tests = []
        for name, condition in self._conditions(command, new=new):
            message = f'{which} violates row-level security policy{name} for table "{self._table.name}"'
            tests.append(
                Call(BOOL, "policy", (condition,), partial(_must_hold, message), strict=False, volatility="s")
            )
        return all_inlined(self._st, self._exprs.applies, tests)


def _must_hold(message: str, holds: bool | None) -> bool:
    if not holds:
        raise sql_error(SqlState.INSUFFICIENT_PRIVILEGE, message)
    return True


def readable(queries: BindsQueries, scan: Scan, rows: Logical) -> Logical:
    """Filter a scan's `rows` by the SELECT policies of its table."""
    required = queries.st.required_privileges.of_scans[scan.columns[0].id]
    if not queries.st.required_privileges.is_restricted(required, scan.table):
        return rows
    return Policies(queries, required, scan.table, scan.columns).visible(rows, "SELECT", widened=True)


def lockable(queries: BindsQueries, scan: Scan) -> Logical:
    """Filter the scan of a locking SELECT, such as FOR UPDATE, by its table's UPDATE policies.

    Also require the UPDATE privilege on the table, and on each view through which the locking query reads it.
    """
    required_privileges = queries.st.required_privileges
    required = required_privileges.of_scans[scan.columns[0].id]
    above: RelationPrivileges | None = required
    while above is not None and above is not required_privileges.via:
        above.add(UPDATE)
        above = above.via
    if not queries.st.required_privileges.is_restricted(required, scan.table):
        return scan
    return Policies(queries, required, scan.table, scan.columns).visible(scan, "UPDATE")
