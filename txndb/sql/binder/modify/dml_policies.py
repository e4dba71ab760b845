"""Adds the required privileges and the row-level security policies to a bound DML statement.

This step comes last, because SELECT policies apply only if the statement reads a column of its target.

    UPDATE t SET a = 1, under a policy USING (owner = current_user)
    => only the rows with owner = current_user are updated, and each new row is checked against that condition
"""

from __future__ import annotations

from msgspec.structs import replace

from txndb.sql.binder.modify.dml import BoundDml, DmlBinder
from txndb.sql.binder.query.policies import Policies
from txndb.sql.catalog.acl.lists import LETTERS, SELECT
from txndb.sql.plan.expr import And, Case, Const, Expr
from txndb.sql.plan.logical import Logical, Scan, StatementKind, transform_up
from txndb.sql.plan.physical import POLICY_CHECK, MergeAction
from txndb.sql.types.core import BOOL


def with_privilege_checks(binder: DmlBinder, bound: BoundDml) -> BoundDml:
    events: list[str] = (
        [action.event for action in bound.actions if action.event] if bound.actions else [bound.kind]
    )
    if bound.conflict is not None and bound.conflict.update:
        events.append(StatementKind.UPDATE)
    required = binder.target.require([LETTERS[event] for event in events] or [SELECT])
    if not binder.st.required_privileges.is_restricted(required, bound.table):
        return bound
    policies = Policies(binder.queries, required, bound.table, bound.columns)
    return _restricted(bound, policies, events, ["SELECT"] * (SELECT in required.columns))


def _restricted(bound: BoundDml, policies: Policies, events: list[str], reading: list[str]) -> BoundDml:
    def only_if(commands: list[str], *, new: bool, then: Expr | None = None) -> Expr:
        which = "new row" if new else "target row"
        tests = [t for one in commands for t in policies.tests(one, new=new and one != "SELECT", which=which)]
        passes = And(BOOL, tuple(tests)) if tests[1:] else tests[0]
        return passes if then is None else Case(BOOL, ((passes, then),), Const(BOOL, False))

    def chosen(node: Logical) -> Logical:
        if not (isinstance(node, Scan) and node.columns == bound.columns):
            return node
        return policies.visible(node, *(["SELECT"] if bound.actions else [bound.kind, *reading]))

    def action(one: MergeAction) -> MergeAction:
        if one.event not in ("UPDATE", "DELETE"):
            return one
        return replace(one, conditions=(*one.conditions, only_if([one.event], new=False)))

    hides_inserts = bool(bound.actions) and bound.returning.values is None
    checks = [
        (
            POLICY_CHECK + event,
            only_if([event] if hides_inserts and event == "INSERT" else [event, *reading], new=True),
        )
        for event in ("INSERT", "UPDATE")
        if event in events
    ]
    conflict = bound.conflict
    if conflict is not None and conflict.update:  # its WHERE must not see a hidden row either
        conflict = replace(
            conflict, condition=only_if(["UPDATE", *reading], new=False, then=conflict.condition)
        )
    return replace(
        bound,
        input=transform_up(bound.input, chosen),
        checks=(*checks, *bound.checks),
        conflict=conflict,
        actions=tuple(map(action, bound.actions)),
    )
