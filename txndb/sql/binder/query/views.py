"""Binds a view's query in the place of its name, with the privileges of the view's owner.

SELECT x FROM v, where v is SELECT a AS x FROM t
=> SELECT x FROM (SELECT a AS x FROM t) v
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from txndb.sql.binder.definitions.restorer import restore, restore_as_statement
from txndb.sql.binder.scalar.expressions import BindsQueries
from txndb.sql.binder.scope import BindContext, Scope
from txndb.sql.catalog.acl.checker import AclChecker
from txndb.sql.catalog.descriptors import ViewDesc
from txndb.sql.parse import ast
from txndb.sql.plan.logical import Barrier, Logical


def query_of_view(st: BindContext, view: ViewDesc) -> ast.Query:
    """Return a view's query. In an older routine it means what it did, until `txndb.upgrades` corrects the routine."""
    query: ast.Query = (restore if st.is_in_older_routine else restore_as_statement)(st.catalog, view.query)
    return query


def bind_view(binder: BindsQueries, view: ViewDesc) -> Logical:
    """Return the plan of a view's rows."""
    st = binder.st
    with inside_definition(st, st.required_privileges.inside(view)):
        plan = binder.bind_query(query_of_view(st, view), Scope())[0]
    return Barrier(plan.columns, plan) if view.is_set("security_barrier") else plan


@contextmanager
def inside_definition(st: BindContext, checker: AclChecker) -> Iterator[None]:
    """Bind a stored definition with a role's privileges, isolated from the statement's CTEs and variables."""
    saved = st.ctes, st.variables, st.resolver, st.required_privileges.acl_checker
    st.ctes = []
    st.variables = None
    st.resolver = None
    st.required_privileges.acl_checker = checker
    try:
        yield
    finally:
        st.ctes, st.variables, st.resolver, st.required_privileges.acl_checker = saved
