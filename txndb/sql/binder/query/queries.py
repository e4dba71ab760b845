"""Binds SELECT, VALUES and set operations to logical plans.

    SELECT a FROM t WHERE b > 0 ORDER BY a LIMIT 5
    => Limit(Sort(Project(Filter(Scan(t), b > 0), a), a), 5)

The order is SQL's: FROM, WHERE, GROUP BY and aggregates, HAVING, target list, DISTINCT, ORDER BY, LIMIT. Sort keys that
are not output columns are extra columns of the projection, which are dropped after the sort.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.query.current_of import hidden_keys
from txndb.sql.binder.query.from_clause import bind_from
from txndb.sql.binder.query.grouping import (
    as_output,
    compute_virtual_keys,
    group,
    with_window_keys_as_outputs,
)
from txndb.sql.binder.query.grouping_sets import (
    all_keys,
    grouping_sets,
    keys_of,
    with_fields_of_rows,
    without_repeated_sets,
)
from txndb.sql.binder.query.lateral_functions import with_functions_placed
from txndb.sql.binder.query.locking import bind_locking
from txndb.sql.binder.query.locking_cursors import LockingCursor
from txndb.sql.binder.scalar import functions as fns
from txndb.sql.binder.scalar.coerce import coerce, common_type, unify
from txndb.sql.binder.scalar.collations import collated, in_pattern_order, is_in_pattern_order, sorted_value
from txndb.sql.binder.scalar.domains import domain_of
from txndb.sql.binder.scalar.expressions import ExprBinder, sort_item, start_of, target_places
from txndb.sql.binder.scalar.inline_subqueries import inlined
from txndb.sql.binder.scalar.srf import add_sets, contains_set
from txndb.sql.binder.scalar.subqueries import InitPlans, columns_read
from txndb.sql.binder.scalar.windows import add_windows, named_windows
from txndb.sql.binder.scope import BindContext, Scope
from txndb.sql.bridge import yield_point
from txndb.sql.catalog.definitions import Node
from txndb.sql.large_values import paced
from txndb.sql.parse import ast
from txndb.sql.parse.column_names import output_name
from txndb.sql.parse.walk import nodes_in
from txndb.sql.plan.expr import (
    Call,
    Col,
    Const,
    Expr,
    ExprIndex,
    Frame,
    MakeArray,
    Param,
    WindowCall,
    columns_of,
    is_volatile,
    needs_grouping,
    transform,
    walk,
)
from txndb.sql.plan.logical import (
    ClaimRows,
    Distinct,
    Filter,
    Limit,
    LockTarget,
    Logical,
    Project,
    Sort,
    SortItem,
    ValuesRows,
    Window,
    last_row_number,
    set_operation,
)
from txndb.sql.types.casts import Coercion
from txndb.sql.types.collations import INDETERMINATE
from txndb.sql.types.core import INT8, RECORD, TEXT, UNKNOWN, SqlType
from txndb.sql.types.ordering import compares


class _Target(msgspec.Struct):
    """One bound item of a target list."""

    name: str
    expr: Expr
    node: ast.Expr

    def is_written(self, node: ast.Expr) -> bool:
        """Return whether this select list item has the same syntax as `node`. A star or field access never matches."""
        return self.node == node and not isinstance(node, ast.Star | ast.FieldSelect)

    def equals(self, other: _Target) -> bool:
        """Return whether two items are the same expression. Subqueries are compared by their syntax."""
        return self.expr == other.expr or self.is_written(other.node)


class QueryBinder:
    """Binds the queries of one statement."""

    def __init__(self, statement: BindContext) -> None:
        self.st = statement
        self.locking_cursor: LockingCursor | None = None
        """This is set once the statement turns out to be the query of a cursor with a locking clause."""

    def exprs(self, scope: Scope, clause: str, *, aggregates: bool = False) -> ExprBinder:
        """Return an expression binder for `scope`."""
        return ExprBinder(self.st, scope, self.bind_query, clause=clause, aggregates=aggregates)

    def filtered(self, plan: Logical, scope: Scope, where: ast.Expr | None) -> Logical:
        """Complete the plan of a FROM clause with the WHERE clause, if there is one."""
        if where is not None:
            exprs = self.exprs(scope, "WHERE")
            condition = exprs.bind_condition(where, "WHERE")
            plan = exprs.take_applies(plan)
            plan = Filter(plan.columns, plan, (condition,))
        return with_functions_placed(self.st, plan) if self.st.may_write or self.st.calls_volatile else plan

    def bind_query(
        self, query: ast.Query, scope: Scope, *, keep_unknown: bool = False
    ) -> tuple[Logical, list[str]]:
        """Bind a query in a new scope, whose parent is the enclosing query's. Return its plan and column names.

        With `keep_unknown`, untyped constants in the target list stay untyped, for `coerce_unknown_outputs`. Those
        that are sorted, grouped or compared for DISTINCT become text all the same.
        """
        self.st.define(query.with_, scope, query)
        try:
            plan, names = self._bind_body(query, scope, keep_unknown=keep_unknown)
            if not query.with_ties:  # Those are limited while the sort keys are still available.
                plan = self._limit(query, plan, scope)
        finally:
            for _ in query.with_:
                self.st.ctes.pop()
        return plan, names

    def _bind_body(
        self, query: ast.Query, scope: Scope, *, keep_unknown: bool = False
    ) -> tuple[Logical, list[str]]:
        body = query.body
        if isinstance(body, ast.Select):
            if body.as_of is not None:
                self.st.as_of_clauses += (body.as_of,)
            return SelectBinder(self, query, body, scope, keep_unknown=keep_unknown).bind()
        if query.locking:
            strength = query.locking[0].strength
            if isinstance(body, ast.Values):
                raise sql_error(SqlState.FEATURE_NOT_SUPPORTED, f"FOR {strength} cannot be applied to VALUES")
            raise sql_error(
                SqlState.FEATURE_NOT_SUPPORTED, f"FOR {strength} is not allowed with UNION/INTERSECT/EXCEPT"
            )
        match body:
            case ast.Values():
                plan, names = self.bind_values(body, scope)
            case ast.SetOperation():
                plan, names = self._set_operation(body, scope)
            case ast.Query():
                plan, names = self.bind_query(body, scope, keep_unknown=keep_unknown and not query.order_by)
        if query.order_by:
            plan = self._sort_output(query, plan, names, scope)
        return plan, names

    def with_ties(
        self,
        query: ast.Query,
        plan: Logical,
        items: Sequence[SortItem],
        scope: Scope,
        claims: tuple[LockTarget, ...] = (),
    ) -> Logical:
        """Plan FETCH FIRST … WITH TIES: the first rows in order, and the peers of the last of them.

        Only those rows, and the ones that OFFSET skips, are locked for `claims`.
        """
        if any(clause.wait == "SKIP LOCKED" for clause in query.locking):
            raise sql_error(
                SqlState.SYNTAX_ERROR, "SKIP LOCKED and WITH TIES options cannot be used together"
            )
        first = InitPlans()
        count, offset = self._bounds(query, scope, first, once=True)
        assert count is not None
        if isinstance(query.limit, ast.Literal) and query.limit.value is None:
            raise sql_error(
                SqlState.INVALID_ROW_COUNT_IN_LIMIT_CLAUSE,
                "row count cannot be null in FETCH FIRST ... WITH TIES clause",
            )
        last = Call(INT8, "last_row", (count, offset or Const(INT8, None)), last_row_number, strict=False)
        order = tuple((item.expr, item.descending, item.nulls_first) for item in items)
        rank = WindowCall(INT8, "rank", (), None, None, (), order, Frame())
        column = self.st.new_col(INT8, "rank")
        ranked = Window((*plan.columns, column), plan, (rank,), last_rank=last)
        limited: Logical = Filter(ranked.columns, ranked, (fns.make_operator(self.st, "<=", column, last),))
        if claims:
            limited = ClaimRows(limited.columns, limited, claims)
        if offset is not None:
            limited = Limit(limited.columns, limited, None, offset)
        return _only_columns(first.around(limited), plan.columns)

    def _limit(self, query: ast.Query, plan: Logical, scope: Scope) -> Logical:
        """Apply LIMIT and OFFSET. A cursor that locks its rows at FETCH applies them itself."""
        first = InitPlans()
        limit, offset = self._bounds(query, scope, first)
        bounds = [bound for bound in (limit, offset) if bound is not None]
        cursor = self.locking_cursor if query is self.st.cursor_query else None
        if cursor is not None and cursor.can_lock_at_fetch(first.around(plan), bounds):
            plan = cursor.lock_at_fetch(plan, limit, offset)
        elif bounds:
            plan = Limit(plan.columns, plan, limit, offset)
        return _only_columns(first.around(plan), plan.columns)

    def _bounds(
        self, query: ast.Query, scope: Scope, first: InitPlans, *, once: bool = False
    ) -> list[Expr | None]:
        """Bind the expressions of LIMIT and OFFSET. With `once`, volatile ones are computed before they are used."""
        bounds: list[Expr | None] = []
        for node, clause in ((query.limit, "LIMIT"), (query.offset, "OFFSET")):
            if node is None:
                bounds.append(None)
                continue
            exprs = self.exprs(scope, clause)
            expr = exprs.bind_as(node, INT8, Coercion.ASSIGNMENT)
            for col in columns_read(exprs, expr):
                message = f"argument of {clause} must not contain variables"
                raise sql_error(
                    SqlState.INVALID_COLUMN_REFERENCE, message, position=exprs.positions.get(col.id, node.pos)
                )
            bounds.append(first.value(exprs, expr) if exprs.applies or (once and is_volatile(expr)) else expr)
        return bounds

    def bind_values(self, body: ast.Values, scope: Scope) -> tuple[Logical, list[str]]:
        """Bind VALUES. Each column gets a common type."""
        exprs = self.exprs(scope.sibling(), "VALUES")
        rows = [exprs.values_of(ast.RowExpr(row)) for row in body.rows]
        width = len(rows[0])
        for row, values in zip(body.rows, rows, strict=True):
            if len(values) != width:
                raise sql_error(
                    SqlState.SYNTAX_ERROR, "VALUES lists must all be the same length", position=row[0].pos
                )
        for i in range(width):
            places = [start_of(row[min(i, len(row) - 1)]) for row in paced(body.rows)]
            column = unify(self.st, [row[i] for row in rows], "VALUES", positions=places)
            for cells, value in zip(rows, column, strict=True):
                cells[i] = value
        names = [f"column{i + 1}" for i in range(width)]
        cols = tuple(self.st.new_col(e.type, n) for e, n in zip(rows[0], names, strict=True))
        if exprs.applies:
            return self._values_with_subqueries(exprs, rows, cols), names
        return ValuesRows(cols, tuple(tuple(r) for r in rows), self.st.take_row_list(body, rows)), names

    def _values_with_subqueries(
        self, exprs: ExprBinder, rows: list[list[Expr]], cols: tuple[Col, ...]
    ) -> Logical:
        if len(rows) > 1:
            cells = MakeArray(RECORD, tuple(MakeArray(RECORD, tuple(row)) for row in rows))
            return ValuesRows(
                cols, tuple(row.children() for row in inlined(self.st, exprs.applies, cells).children())
            )
        plan = exprs.take_applies(ValuesRows((), ((),)))
        return Project(cols, plan, tuple(rows[0]))

    def _set_operation(self, body: ast.SetOperation, scope: Scope) -> tuple[Logical, list[str]]:
        first, names = self.bind_operand(body.operands[0], scope)
        inputs = [first]
        types = [c.type for c in first.columns]
        domains = [self.st.domains.get(c.id, 0) for c in first.columns]

        def combined() -> Logical:
            columns = tuple(self.st.new_col(t, n) for t, n in zip(types, names, strict=True))
            return set_operation(columns, body.op, body.all, inputs)

        for operand in body.operands[1:]:
            right, _ = self.bind_operand(operand, scope)
            if len(types) != len(right.columns):
                raise sql_error(
                    SqlState.SYNTAX_ERROR,
                    f"each {body.op} query must have the same number of columns",
                    position=target_places(operand, 1)[0],
                )
            places = target_places(operand, len(types))
            domains = [
                d if d == self.st.domains.get(c.id) else 0
                for d, c in zip(domains, right.columns, strict=True)
            ]
            common = [
                common_type([type_, column.type], body.op, position=place)
                for type_, column, place in zip(types, right.columns, places, strict=True)
            ]
            # As in PostgreSQL, earlier operands are combined in their own common types, and only the result is
            # coerced.
            if common != types:
                inputs = [self.retype(self.coerce_unknown_outputs(combined(), common), common)]
                types = common
            inputs.append(self.retype(self.coerce_unknown_outputs(right, types), types))
            if not body.all:
                for type_, place in zip(types, target_places(body, len(types)), strict=True):
                    fns.must_compare(type_, place)
        plan = combined()
        self.st.domains.update(zip((column.id for column in plan.columns), domains, strict=True))
        return plan, names

    def bind_operand(self, body: ast.QueryBody, scope: Scope) -> tuple[Logical, list[str]]:
        """Bind one operand of a set operation. Its untyped constants stay untyped."""
        query = body if isinstance(body, ast.Query) else ast.Query(body=body, pos=body.pos)
        bind = self.bind_query if query is body else self._bind_body
        return bind(query, scope.sibling(), keep_unknown=True)

    def coerce_unknown_outputs(
        self, plan: Logical, types: list[SqlType], context: Coercion = Coercion.IMPLICIT
    ) -> Logical:
        """Give the plan's untyped output columns a type, as for the literal in `INSERT INTO t SELECT '1'`.

        A constant or parameter gets its column's entry in `types`. Any other untyped value becomes text.
        """
        if not any(c.type.oid == UNKNOWN.oid for c in plan.columns):
            return plan
        exprs: list[Expr] = list(plan.exprs if isinstance(plan, Project) else plan.columns)
        below = plan.input if isinstance(plan, Project) else plan
        cols = list(plan.columns)
        constants = _untyped_constants(below)
        for i, (expr, type_) in enumerate(zip(exprs, types, strict=False)):
            if expr.type.oid == UNKNOWN.oid:
                expr = constants.get(expr.id, expr) if isinstance(expr, Col) else expr
                known = isinstance(expr, Const | Param)
                exprs[i] = coerce(
                    self.st,
                    expr,
                    type_.base if known else TEXT,
                    context if known else Coercion.EXPLICIT,
                )
                cols[i] = self.st.new_col(exprs[i].type, cols[i].name)
        return Project(tuple(cols), below, tuple(exprs))

    def retype(self, plan: Logical, types: list[SqlType]) -> Logical:
        """Coerce the plan's columns to `types`."""
        if all(c.type == t for c, t in zip(plan.columns, types, strict=True)):
            return plan
        exprs = tuple(
            coerce(self.st, c, t, Coercion.IMPLICIT) for c, t in zip(plan.columns, types, strict=True)
        )
        cols = tuple(
            c if e is c else self.st.new_col(t, c.name)
            for c, e, t in zip(plan.columns, exprs, types, strict=True)
        )
        return Project(cols, plan, exprs)

    def _sort_output(self, query: ast.Query, plan: Logical, names: list[str], scope: Scope) -> Logical:
        """Bind the ORDER BY of a set operation or VALUES, which may name only output columns."""
        exprs = self.exprs(scope, "ORDER BY")
        items: list[SortItem] = []
        for key in query.order_by:
            col = output_column(key.expr, names, list(plan.columns))
            if col is None:
                output = scope.sibling()
                output.add_table("", names, list(plan.columns))
                self.exprs(output, "ORDER BY").bind(key.expr)  # raises for an unknown name
                raise sql_error(
                    SqlState.FEATURE_NOT_SUPPORTED,
                    "invalid UNION/INTERSECT/EXCEPT ORDER BY clause",
                    detail="Only result column names can be used, not expressions or functions.",
                    hint="Add the expression/function to every SELECT, or move the UNION into a FROM clause.",
                    position=start_of(key.expr),
                )
            if resolver := self.st.resolving(key):
                resolver.values[key.expr.pos] = Node("literal", ("integer", plan.columns.index(col) + 1))
            items.append(sort_item(exprs, key, col))
        plan = Sort(plan.columns, plan, tuple(items))
        return self.with_ties(query, plan, items, scope) if query.with_ties else plan


def _only_columns(plan: Logical, columns: tuple[Col, ...]) -> Logical:
    """Drop the columns that follow `columns`, such as those of init plans."""
    return plan if len(plan.columns) == len(columns) else Project(columns, plan, columns)


def _untyped_constants(plan: Logical) -> dict[int, Expr]:
    """Return the untyped constants of a target list by their column ids, also from below a sort or a limit."""
    found: dict[int, Expr] = {}
    while plan.inputs() and any(column.type.oid == UNKNOWN.oid for column in plan.columns):
        if isinstance(plan, Project):
            found |= {
                id_: expr for id_, expr in plan.definitions().items() if isinstance(expr, Const | Param)
            }
        plan = plan.inputs()[0]
    return found


def output_column(
    node: ast.Expr, names: list[str], columns: list[Col], clause: str = "ORDER BY"
) -> Col | None:
    """Return the output column that an ORDER BY or GROUP BY item refers to by position or name."""
    if isinstance(node, ast.Literal) and node.kind != "integer":
        raise sql_error(SqlState.SYNTAX_ERROR, f"non-integer constant in {clause}", position=node.pos)
    if isinstance(node, ast.Literal):
        assert isinstance(node.value, int)
        if not 1 <= node.value <= len(names):
            raise sql_error(
                SqlState.INVALID_COLUMN_REFERENCE,
                f"{clause} position {node.value} is not in select list",
                position=node.pos,
            )
        return columns[node.value - 1]
    if isinstance(node, ast.ColumnRef) and len(node.parts) == 1:
        found = {c for n, c in zip(names, columns, strict=True) if n == node.parts[0]}
        if len(found) > 1:
            raise sql_error(
                SqlState.AMBIGUOUS_COLUMN, f'{clause} "{node.parts[0]}" is ambiguous', position=node.pos
            )
        return next(iter(found), None)
    return None


def _output_index(node: ast.Expr, targets: list[_Target], clause: str) -> int | None:
    """Return the index of the select list item that a key such as `ORDER BY 2` or `ORDER BY alias` names, or None."""
    if isinstance(node, ast.ColumnRef) and len(node.parts) == 1:
        same = [at for at, target in enumerate(targets) if target.name == node.parts[0]]
        if same and all(targets[at].equals(targets[same[0]]) for at in same):
            return same[0]  # A name is not ambiguous if all its items are equal.
    probes = [Col(t.expr.type, -1 - i) for i, t in enumerate(targets)]
    column = output_column(node, [t.name for t in targets], probes, clause)
    return None if column is None else -1 - column.id


def _sort_key_as_output(key: Expr, outputs: list[Expr]) -> Expr:
    """Let a constant in ORDER BY or DISTINCT ON stand for the first of `outputs` that equals it."""
    value = sorted_value(key)
    return transform(key, lambda node: as_output(value, outputs) if node is value else None)


def _has_subquery(syntax: object) -> bool:
    return any(isinstance(node, ast.Query) for node in nodes_in(syntax))


class SelectBinder:
    """Binds one SELECT with the ORDER BY of its query."""

    def __init__(
        self,
        queries: QueryBinder,
        query: ast.Query,
        select: ast.Select,
        scope: Scope,
        *,
        keep_unknown: bool = False,
    ) -> None:
        self.keep_unknown = keep_unknown and (not select.distinct or bool(select.distinct_on))
        self.queries = queries
        self.st = queries.st
        self.query = query
        self.select = select
        self.scope = scope
        self.claims: tuple[LockTarget, ...] = ()
        self.exprs = queries.exprs(scope, "", aggregates=True)
        self.exprs.windows = named_windows(select.windows)
        self.exprs.sets_allowed = True

    def bind(self) -> tuple[Logical, list[str]]:
        """Return the plan and the names of its output columns."""
        select = self.select
        if select.into is not None:
            raise sql_error(
                SqlState.SYNTAX_ERROR, "SELECT ... INTO is not allowed here", position=select.into.name.pos
            )
        plan = bind_from(self.queries, select.from_, self.scope)
        plan = self.queries.filtered(plan, self.scope, select.where)
        inlining = self.st.inlining
        if any(isinstance(item, ast.GroupingSet) for item in select.group_by):
            self.st.inlining = None  # Functions with the same body are different keys.
        try:
            return self._bind_result(plan)
        finally:
            self.st.inlining = inlining

    def _bind_result(self, plan: Logical) -> tuple[Logical, list[str]]:
        """Bind the clauses that apply to the rows of FROM and WHERE."""
        select = self.select
        if self.query.locking:
            if select.distinct:
                self._must_not_lock("DISTINCT clause")
            plan, self.claims = bind_locking(self.queries, self.query, plan, self.scope)
        plan = self._bind_keys_for_subqueries(plan)
        targets = self._targets()
        window_keys = self._bind_windows() if select.windows else []
        if select.distinct and not select.distinct_on:
            for target in targets:
                fns.must_compare(target.expr.type, start_of(target.node))
        items = self._sort_items(targets)
        on = [self._distinct_key(node, targets, items) for node in select.distinct_on]
        fns.refuse_incomparable_keys(on, select.distinct_on)
        having = None if select.having is None else self._bind_having(select.having)
        grouped = bool(select.group_by) or having is not None
        exprs = [t.expr for t in targets] + [i.expr for i in items] + on
        exprs += [having] if having is not None else []
        stored_rows = None
        if grouped or self.exprs.for_subqueries or any(map(needs_grouping, exprs + window_keys)):
            what = "GROUP BY clause" if select.group_by else "HAVING clause"
            self._must_not_lock(what if grouped else "aggregate functions")
            plan, exprs = self._group(plan, targets, exprs)
        else:
            plan = self.exprs.take_applies(plan)
            stored_rows = plan
        if having is not None:
            plan = Filter(plan.columns, plan, (exprs.pop(),))
        before = plan
        plan, exprs = add_windows(self.st, plan, exprs)
        if plan is not before:
            self._must_not_lock("window functions")
        before = plan
        sets_last = bool(on and items) and not any(map(contains_set, exprs[len(targets) :]))
        if not sets_last:
            plan, exprs = add_sets(self.st, plan, exprs)
        if plan is not before:
            self._must_not_lock("set-returning functions in the target list")
        names = [t.name for t in targets]
        sorted_by = len(targets) + len(items)
        outputs = exprs[: len(targets)]
        keys = exprs[len(targets) : sorted_by]
        on = exprs[sorted_by:]
        if self.query is self.st.cursor_query and plan is stored_rows and not select.distinct:
            outputs += hidden_keys(self.st, self.query, self.scope, len(outputs))
            if self.query.locking:
                self.queries.locking_cursor = LockingCursor(self.st)
                plan = self.queries.locking_cursor.add_keys(plan, outputs)
        if sets_last and any(map(contains_set, outputs)):
            plan = self._sets_of_distinct(plan, names, outputs, keys, items, on)
        else:
            plan = self._output(plan, names + [""] * (len(outputs) - len(names)), outputs, keys, items, on)
        domains = [domain_of(self.st, target.node, target.expr) for target in targets]
        self.st.domains.update(
            zip((column.id for column in plan.columns[: len(names)]), domains, strict=True)
        )
        return plan, names

    def _bind_having(self, condition: ast.Expr) -> Expr:
        windows = self.exprs.windows
        self.exprs.windows = None
        self.exprs.clause = "HAVING"
        self.exprs.sets_allowed = False
        having = self.exprs.bind_condition(condition, "HAVING")
        self.exprs.windows = windows
        self.exprs.clause = ""
        self.exprs.sets_allowed = True
        return having

    def _bind_keys_for_subqueries(self, plan: Logical) -> Logical:
        """Prepare the GROUP BY keys that a subquery may read, or that contain one, before the select list is bound."""
        select = self.select
        if not (select.group_by and _has_subquery((select.targets, select.having, self.query.order_by))):
            return plan
        keys = list(all_keys(select.group_by))
        for number, target in enumerate(self.select.targets, 1):
            names = (ast.Literal("integer", number), ast.ColumnRef((target.alias or "",)))
            if isinstance(target.expr, ast.ColumnRef) and any(name in keys for name in names):
                keys.append(target.expr)
        named = [
            one for key in keys if isinstance(key, ast.ColumnRef) for one in self.scope.lookup(key.parts)
        ]
        plan = compute_virtual_keys(self.st, plan, named)
        for key in dict.fromkeys(filter(_has_subquery, keys)):
            self.exprs.bound_keys[key] = key, self._group_key(key, [])
        return plan

    def _bind_windows(self) -> list[Expr]:
        """Bind the WINDOW clause, and return its expressions.

        Even in a window that no call uses, a parameter gets its type and an aggregate makes the query grouped. A
        mistake in such a window is an error only in a definition that is to be stored.
        """
        exprs = self.queries.exprs(self.scope, "window definitions", aggregates=True)
        bound = []
        for spec in (window.spec for window in self.select.windows):
            bounds = (spec.frame.start, spec.frame.end) if spec.frame else ()
            offsets = [one.offset for one in bounds if one and one.offset]
            for key in (*spec.partition_by, *(key.expr for key in spec.order_by), *offsets):
                try:
                    bound.append(exprs.bind(key) if key in offsets else exprs.bind_known(key))
                except SqlError:
                    if self.st.resolving(self.select):
                        raise
        return bound

    def _must_not_lock(self, what: str) -> None:
        if self.query.locking:
            raise sql_error(
                SqlState.FEATURE_NOT_SUPPORTED,
                f"FOR {self.query.locking[0].strength} is not allowed with {what}",
            )

    def _sets_of_distinct(
        self,
        plan: Logical,
        names: list[str],
        outputs: list[Expr],
        keys: list[Expr],
        items: list[SortItem],
        on: list[Expr],
    ) -> Logical:
        """Plan DISTINCT ON with ORDER BY when the select list, but no key, has set-returning functions.

        The rows are sorted and deduplicated first, and only then are the functions expanded.
        """
        plain = [expr for expr in outputs if not contains_set(expr)]
        first = len(plan.columns)
        early = [*plan.columns, *map(sorted_value, keys), *plain]
        plan = self._output(plan, ["early"] * len(early), early, keys, items, on, limits=False)
        key_columns = plan.columns[first : first + len(keys)]
        computed = iter(plan.columns[first + len(keys) :])
        plan, exprs = add_sets(self.st, plan, [e if contains_set(e) else next(computed) for e in outputs])
        if self.query.with_ties:
            order = list(map(self._sort_key, key_columns, items))
            plan = self.queries.with_ties(self.query, plan, order, self.scope)
        return Project(tuple(self._columns(names, exprs)), plan, tuple(exprs))

    def _distinct_key(self, node: ast.Expr, targets: list[_Target], items: list[SortItem]) -> Expr:
        """Bind one expression of DISTINCT ON. A subquery that the query has elsewhere too is not bound again."""
        key = self._output_expr(node, targets, "SELECT DISTINCT ON") or self._written_as(node, targets)
        if key is not None:
            return key
        for sort_key, item in zip(self.query.order_by, items, strict=True):
            if self.exprs.applies and sort_key.expr == node:
                if resolver := self.st.resolving(node):
                    resolver.duplicates[node.pos] = sort_key.expr
                return sorted_value(item.expr)
        return self.exprs.bind_known(node)

    def _group(self, plan: Logical, targets: list[_Target], exprs: list[Expr]) -> tuple[Logical, list[Expr]]:
        items = self.select.group_by
        distinct = isinstance(items[0], ast.GroupingSet) and items[0].kind == "DISTINCT" if items else False
        items = items[distinct:]
        sets = grouping_sets(self.st, items)
        nodes = (
            keys_of(*items) if sets is None else tuple(dict.fromkeys(node for keys in sets for node in keys))
        )
        keys = [self._group_key(node, targets) for node in nodes]
        exprs = [target.expr for target in targets] + exprs[len(targets) :]  # a key may have become text
        if sets is not None:
            keys = [as_output(key, exprs[: len(targets)]) for key in keys]
            outputs = [*exprs[: len(targets)], *keys]
            sort_keys = slice(len(targets), len(exprs) - (self.select.having is not None))
            exprs[sort_keys] = [_sort_key_as_output(key, outputs) for key in exprs[sort_keys]]
            exprs = with_window_keys_as_outputs(exprs, outputs)
        if resolver := self.st.resolving(self.select):
            bound = {node: node for node in reversed(nodes)}  # Each key maps to its first occurrence.
            resolver.duplicates |= {
                key.pos: bound[key] for key in all_keys(items, bound) if key.pos != bound[key].pos
            }
        for node, key in zip(nodes, keys, strict=True):
            fns.must_compare(key.type, start_of(node))
            if sets is not None and keys.count(key) > 1:
                self._must_name_first_output(node, key, targets)
        if any(map(contains_set, keys)):
            plan, keys, exprs = self._sets_first(plan, keys, exprs)
        # One key may be written in several ways: by number, by name, with its table.
        places = None
        if sets is not None:
            first = {node: keys.index(key) for node, key in zip(nodes, keys, strict=True)}
            places = [[first[node] for node in held] for held in sets]
            keys, places = with_fields_of_rows(keys, without_repeated_sets(places) if distinct else places)
        return group(self.st, self.exprs, plan, keys, exprs, places)

    def _must_name_first_output(self, node: ast.Expr, key: Expr, targets: list[_Target]) -> None:
        """Raise 0A000 if a grouping set key names, by number or alias, a select list item that repeats an earlier one.

        In `SELECT a, a ... GROUP BY GROUPING SETS (1, 2)`, PostgreSQL treats the two items as separate keys, which is
        not supported here.
        """
        if isinstance(node, ast.ColumnRef) and len(node.parts) == 1 and self.scope.lookup(node.parts):
            return
        if any(t.expr == key for t in targets[: _output_index(node, targets, "GROUP BY") or 0]):
            message = "grouping sets over two output columns with the same expression are not supported"
            raise sql_error(
                SqlState.FEATURE_NOT_SUPPORTED,
                message,
                hint="Compute the two columns in a subquery.",
                position=node.pos,
            )

    def _sets_first(
        self, plan: Logical, keys: list[Expr], exprs: list[Expr]
    ) -> tuple[Logical, list[Expr], list[Expr]]:
        """Evaluate the set-returning functions in GROUP BY keys below the aggregation."""
        plan, lowered = add_sets(self.st, self.exprs.take_applies(plan), keys)
        made = list(zip(keys, lowered, strict=True))

        def replace(node: Expr) -> Expr | None:
            return next((new for old, new in made if old == node and contains_set(old)), None)

        return plan, lowered, [transform(expr, replace) for expr in exprs]

    def _targets(self) -> list[_Target]:
        targets: list[_Target] = []
        for target in self.select.targets:
            if (columns := self.exprs.expand_star(target.expr)) is not None:
                targets += [_Target(name, value, target.expr) for name, value in columns]
                continue
            bound = self.exprs.bind(target.expr) if self.keep_unknown else self.exprs.bind_known(target.expr)
            name = target.alias or output_name(target.expr, self.st.subquery_names)
            targets.append(_Target(name, bound, target.expr))
        return targets

    def _output_at(self, node: ast.Expr, targets: list[_Target], at: int) -> Expr:
        """Return the expression of select list item `at`, which the sort or grouping key `node` refers to.

        An untyped item becomes text. In a stored definition, such as a view, the key is recorded as the item's column
        if the item is a plain column, and otherwise as the item's number.
        """
        if resolver := self.st.resolving(node):
            written = targets[at].node
            if isinstance(written, ast.ColumnRef):
                resolver.duplicates[node.pos] = written
            else:
                resolver.values[node.pos] = Node("literal", ("integer", at + 1))
        if targets[at].expr.type.oid == UNKNOWN.oid:
            targets[at].expr = coerce(self.st, targets[at].expr, TEXT, Coercion.IMPLICIT)
        return targets[at].expr

    def _written_as(self, node: ast.Expr, targets: list[_Target]) -> Expr | None:
        """Return the select list expression with the same syntax as a sort or grouping key, or None.

        This keeps a subquery that appears in both places from being bound twice. It applies only if there are
        subqueries.
        """
        if self.exprs.bound_keys and node in self.exprs.bound_keys:
            return self.exprs.bind(node)
        may_have_subqueries = self.exprs.applies or self.st.calls  # Those that run inline count as calls.
        found = (at for at, target in enumerate(targets) if may_have_subqueries and target.is_written(node))
        return next((self._output_at(node, targets, at) for at in found), None)

    def _sort_items(self, targets: list[_Target]) -> list[SortItem]:
        items = []
        for key in self.query.order_by:
            expr = self._output_expr(key.expr, targets, "ORDER BY")
            expr = expr or self._written_as(key.expr, targets)
            items.append(sort_item(self.exprs, key, expr))
        return items

    def _output_expr(self, node: ast.Expr, targets: list[_Target], clause: str) -> Expr | None:
        """Return the output expression that an ORDER BY or GROUP BY item refers to by position or name, if any."""
        if not isinstance(node, ast.Literal | ast.ColumnRef):
            return None
        yield_point(len(targets) // 4)
        at = _output_index(node, targets, clause)
        return None if at is None else self._output_at(node, targets, at)

    def _group_key(self, node: ast.Expr, targets: list[_Target]) -> Expr:
        """Bind a GROUP BY key. As in PostgreSQL, an input column wins over an output name."""
        if isinstance(node, ast.ColumnRef) and len(node.parts) == 1 and self.scope.lookup(node.parts):
            return self.exprs.bind(node)
        key = self._output_expr(node, targets, "GROUP BY")
        key = key or self._written_as(node, targets)
        if key is None:
            binder = self.queries.exprs(self.scope, "GROUP BY")
            binder.sets_allowed = True
            key = binder.bind_known(node)
            self.exprs.applies += binder.applies
        if needs_grouping(key):
            raise sql_error(
                SqlState.GROUPING_ERROR, "aggregate functions are not allowed in GROUP BY", position=node.pos
            )
        if any(isinstance(part, WindowCall) for part in walk(key)):
            place = next(target.node.pos for target in targets if target.expr is key)
            raise sql_error(
                SqlState.WINDOWING_ERROR, "window functions are not allowed in GROUP BY", position=place
            )
        return key

    def _output(
        self,
        plan: Logical,
        names: list[str],
        outputs: list[Expr],
        sort_exprs: list[Expr],
        items: list[SortItem],
        distinct_by: list[Expr],
        *,
        limits: bool = True,
    ) -> Logical:
        """Add the projection, DISTINCT and ORDER BY to the plan, and WITH TIES unless `limits` is false."""
        exprs = list(outputs)
        cols = self._columns(names, exprs)
        keys: list[SortItem] = []
        places = ExprIndex(exprs if items else ())
        for expr, item in zip(map(sorted_value, sort_exprs), items, strict=True):
            if isinstance(expr, Const):
                continue
            if self.select.distinct and not self.select.distinct_on and places.get(expr) is None:
                message = "for SELECT DISTINCT, ORDER BY expressions must appear in select list"
                raise sql_error(
                    SqlState.INVALID_COLUMN_REFERENCE, message, position=self.query.order_by[0].pos
                )
            keys.append(self._sort_key(self._key_column(expr, "sort", places, exprs, cols), item))
        for column in [column for target in self.claims for column in target.key]:
            if column not in cols:
                exprs.append(column)
                cols.append(column)
        on = self._distinct_on(distinct_by, exprs, cols, keys)
        late = set[int]()
        if keys and (on or not self.select.distinct):
            late = _volatile_outputs(cols, exprs, [*(sorted_value(k.expr) for k in keys), *on])
        if late:
            plan = _project_early(plan, cols, exprs, late)
        elif tuple(cols) != plan.columns or any(e != c for e, c in zip(exprs, cols, strict=True)):
            plan = Project(tuple(cols), plan, tuple(exprs))
        if self.select.distinct and not on:
            plan = Distinct(plan.columns, plan)
        if keys:
            plan = Sort(plan.columns, plan, tuple(keys))
        if self.query.with_ties and not on:
            plan = self.queries.with_ties(self.query, plan, keys, self.scope, self.claims)
        elif self.claims:
            plan = ClaimRows(plan.columns, plan, self.claims)
        if late:
            plan = Project(tuple(cols), plan, tuple(exprs[i] if i in late else c for i, c in enumerate(cols)))
        if on:
            plan = self._sort_by_distinct_keys(Distinct(plan.columns, plan, on), on, keys)
            if self.query.with_ties and limits:
                plan = self.queries.with_ties(self.query, plan, keys, self.scope)
        if len(cols) > len(outputs):
            kept = tuple(cols[: len(outputs)])
            plan = Project(kept, plan, kept)
        return plan

    def _sort_key(self, column: Col, item: SortItem) -> SortItem:
        """Return an item of ORDER BY over the column that holds its value."""
        key = column if column.type.is_collatable else collated(self.st, [column])[0]
        if is_in_pattern_order(item.expr):
            key = in_pattern_order(column)
        return SortItem(key, item.descending, item.nulls_first)

    def _columns(self, names: list[str], exprs: list[Expr]) -> list[Col]:
        """Create the output columns. A plain column keeps its id the first time it is output."""
        cols: list[Col] = []
        seen: set[int] = set()
        for name, expr in zip(names, exprs, strict=True):
            if isinstance(expr, Col) and expr.id not in seen:
                col = expr
            else:
                col = self.st.new_col(expr.type, name)
            seen.add(col.id)
            cols.append(col)
        return cols

    def _key_column(self, key: Expr, name: str, places: ExprIndex, exprs: list[Expr], cols: list[Col]) -> Col:
        """Return the projection's column for a key. A key that is not an output column is added to the projection."""
        if (at := places.get(key)) is not None:
            return cols[at]
        places.append(key)
        exprs.append(key)
        cols.append(key if isinstance(key, Col) else self.st.new_col(key.type, name))
        return cols[-1]

    def _sort_by_distinct_keys(self, plan: Logical, on: tuple[Expr, ...], keys: list[SortItem]) -> Logical:
        """Sort the result of DISTINCT ON by the keys that ORDER BY leaves out. Tools rely on PostgreSQL doing so."""
        sorted_by = [sorted_value(key.expr) for key in keys]
        added = [
            SortItem(collated(self.st, [key])[0], descending=False, nulls_first=False)
            for key in on
            if key not in sorted_by and compares(key.type) and key.type.collation != INDETERMINATE
        ]
        return Sort(plan.columns, plan, (*keys, *added)) if added else plan

    def _distinct_on(
        self, distinct_by: list[Expr], exprs: list[Expr], cols: list[Col], keys: list[SortItem]
    ) -> tuple[Expr, ...]:
        if not distinct_by:
            return ()
        places = ExprIndex(exprs)
        on = dict.fromkeys(self._key_column(expr, "on", places, exprs, cols) for expr in distinct_by)
        varying_count = sum(not isinstance(exprs[cols.index(column)], Const) for column in on)
        leading = [sorted_value(k.expr) for k in keys[:varying_count]]  # The sort keys lack the constants.
        if any(k not in on for k in leading):
            raise sql_error(
                SqlState.INVALID_COLUMN_REFERENCE,
                "SELECT DISTINCT ON expressions must match initial ORDER BY expressions",
                position=self.select.distinct_on[0].pos,
            )
        return tuple(on)


def _volatile_outputs(cols: list[Col], exprs: list[Expr], compared: list[Expr]) -> set[int]:
    """Return the indexes of volatile outputs that are not sort or DISTINCT keys. They are evaluated after the sort, so
    that sequence numbers follow the order of the result."""
    return {
        i for i, (c, e) in enumerate(zip(cols, exprs, strict=True)) if is_volatile(e) and c not in compared
    }


def _project_early(plan: Logical, cols: list[Col], exprs: list[Expr], late: set[int]) -> Logical:
    """Build the projection below a sort, leaving out the outputs at the indexes `late`, which are computed after it.

    The columns that those outputs read are passed through.
    """
    made = {c: e for i, (c, e) in enumerate(zip(cols, exprs, strict=True)) if i not in late}
    for i in late:
        for col in columns_of(exprs[i]).values():
            made.setdefault(col, col)
    return Project(tuple(made), plan, tuple(made.values()))
