"""Binds the SEARCH and CYCLE clauses of a recursive CTE.

They add columns to the CTE. In the recursive term, their values depend on the parent row, which is the row of the
previous iteration that a new row was derived from.

| clause | added column | in the non-recursive term | in the recursive term |
|---|---|---|---|
| SEARCH DEPTH FIRST BY a | order | `ARRAY[ROW(a)]` | the parent's array with `ROW(a)` appended |
| SEARCH BREADTH FIRST BY a | order | `ROW(0, a)` | `ROW(parent's depth + 1, a)` |
| CYCLE a | mark | the "no cycle" value | whether `ROW(a)` is on the parent's path |
| CYCLE a | path | `ARRAY[ROW(a)]` | the parent's path with `ROW(a)` appended |

The recursion does not continue from a row that is marked as a cycle.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any

import msgspec

from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.scalar import functions as fns
from txndb.sql.binder.scalar.coerce import unify
from txndb.sql.binder.scalar.expressions import ExprBinder
from txndb.sql.parse import ast
from txndb.sql.plan.expr import Call, Case, Col, Const, Expr, MakeArray
from txndb.sql.plan.logical import Filter, Logical, Project
from txndb.sql.types.core import BOOL, INT8, array_of, row_type
from txndb.sql.types.ordering import group_key


class SearchCycleColumns:
    """The columns that SEARCH and CYCLE add to a CTE, whose own columns are called `names`."""

    def __init__(self, exprs: ExprBinder, table: ast.CommonTable, names: list[str]) -> None:
        self._st = exprs.st
        self._table = table
        self._own = names
        search = table.search
        cycle = table.cycle
        self.names: list[str] = []
        self._marks: list[Expr] = []
        if search is not None:
            self._check("search", search.by, [search.column], search.pos)
        if cycle is not None:
            values = [exprs.bind(cycle.marked), exprs.bind(cycle.unmarked)]
            self._marks = unify(self._st, values, "CYCLE", positions=[cycle.marked.pos, cycle.unmarked.pos])
            fns.must_compare(self._marks[0].type, 0)
            self._check("cycle", cycle.by, [cycle.mark, cycle.path], cycle.pos)

    def _check(self, what: str, by: Sequence[str], added: list[str], position: int) -> None:
        fail = partial(sql_error, position=position)
        for at, name in enumerate(by):
            if name not in self._own:
                raise fail(SqlState.SYNTAX_ERROR, f'{what} column "{name}" not in WITH query column list')
            if name in by[:at]:
                raise fail(SqlState.DUPLICATE_COLUMN, f'{what} column "{name}" specified more than once')
        for name in added:
            if name in self._own or name in self.names:
                raise fail(
                    SqlState.SYNTAX_ERROR,
                    f'{what} column name "{name}" already used in WITH query column list',
                )
            self.names.append(name)

    def with_added_columns(self, body: ast.QueryBody) -> ast.QueryBody:
        """Rewrite the recursive term to output the parent row's added columns after its own columns."""
        if isinstance(body, ast.Query):
            return msgspec.structs.replace(body, body=self.with_added_columns(body.body))
        if not isinstance(body, ast.Select):
            raise sql_error(
                SqlState.SYNTAX_ERROR,
                "with a SEARCH or CYCLE clause, the right side of the UNION must be a SELECT",
            )
        alias = self._alias_in(list(body.from_))
        more = [ast.Target(ast.ColumnRef((alias, name))) for name in self.names]
        keys = (*body.group_by, *(target.expr for target in more)) if body.group_by else ()
        return msgspec.structs.replace(body, targets=(*body.targets, *more), group_by=keys)

    def _alias_in(self, items: list[ast.FromItem]) -> str:
        name = self._table.name
        for item in items:
            if isinstance(item, ast.Join):
                items += (item.left, item.right)
            elif isinstance(item, ast.TableRef) and item.name.parts == (name,):
                return item.alias.name if item.alias else name
        raise FeatureNotSupportedError(
            f'with a SEARCH or CYCLE clause, the recursive reference to WITH query "{name}" must be at the top '
            "level of its right-hand SELECT"
        )

    def extended(self, plan: Logical) -> Logical:
        """Add the computation of the SEARCH and CYCLE columns to the plan of the recursive or the non-recursive term.

        The plan of the recursive term ends with the parent row's values of those columns, which the new values replace.
        """
        own = plan.columns[: len(self._own)]
        parent = plan.columns[len(self._own) :]
        search = self._table.search
        cycle = self._table.cycle
        made: list[Expr] = []
        if search is not None and search.depth_first:
            made.append(_path(parent[:1], self._row(own, search.by)))
        elif search is not None:
            depth = Call(INT8, "next depth", parent[:1], lambda row: row[0] + 1) if parent else Const(INT8, 0)
            made.append(self._row(own, search.by, depth))
        if cycle is not None:
            row = self._row(own, cycle.by)
            (marked, mark) = self._marks
            if parent:
                plan = Filter(plan.columns, plan, (fns.make_operator(self._st, "<>", parent[-2], marked),))
                mark = Case(mark.type, ((_is_on(parent[-1], row), marked),), mark)
            made += (mark, _path(parent[-1:], row))
        columns = [self._st.new_col(expr.type, name) for expr, name in zip(made, self.names, strict=True)]
        return Project((*own, *columns), plan, (*own, *made))

    def _row(self, own: Sequence[Col], by: Sequence[str], depth: Expr | None = None) -> Expr:
        fields: dict[str, Expr] = {} if depth is None else {"*DEPTH*": depth}
        fields |= {name: own[self._own.index(name)] for name in by}
        return MakeArray(
            row_type((field.type, name) for name, field in fields.items()), tuple(fields.values())
        )


def _path(before: tuple[Col, ...], row: Expr) -> Expr:
    if not before:
        return MakeArray(array_of(row.type), (row,))
    return Call(before[0].type, "longer path", (*before, row), lambda path, last: [*path, last])


def _is_on(path: Col, row: Expr) -> Expr:
    for field in row.children():
        fns.must_compare(field.type, 0)
    key: Any = group_key(row.type) or tuple
    return Call(BOOL, "is on path", (path, row), lambda rows, last: key(last) in map(key, rows))
