"""Binding of FROM: tables, virtual tables, subqueries, functions, joins and common tables."""

from __future__ import annotations

from typing import Protocol

from txndb.errors import FeatureNotSupportedError, sql_error
from txndb.sql.catalog.descriptors import SequenceDesc, TableDesc, ViewDesc, is_rowid
from txndb.sql.catalog.virtual import VirtualTable
from txndb.sql.parse import ast
from txndb.sql.plan import functions as fns
from txndb.sql.plan.bind_expr import ExprBinder
from txndb.sql.plan.calls import routine_in_from
from txndb.sql.plan.coerce import unify
from txndb.sql.plan.expr import Bound, Coalesce, Col, Const, SetCall
from txndb.sql.plan.fields import spread_rows
from txndb.sql.plan.kept import parse_expression
from txndb.sql.plan.logical import (
    Apply,
    Filter,
    FunctionScan,
    Join,
    Logical,
    Project,
    Scan,
    Shared,
    ValuesRows,
    VirtualScan,
    WorkingRows,
    is_volatile_plan,
)
from txndb.sql.plan.recursion import bind_recursive, names_itself, reference
from txndb.sql.plan.scope import Change, Common, Scope, ScopeColumn, Statement
from txndb.sql.plan.sets import beside
from txndb.sql.plan.views import bind_view
from txndb.sql.types.core import INT8, SqlType, type_by_oid


class QueryBinder(Protocol):
    """What FROM needs of the query binder."""

    st: Statement

    def bind_query(self, query: ast.Query, scope: Scope) -> tuple[Logical, list[str]]:
        """Bind a subquery."""

    def bind_operand(self, body: ast.QueryBody, scope: Scope) -> tuple[Logical, list[str]]:
        """One side of a set operation."""

    def settle_unknown(self, plan: Logical, types: list[SqlType]) -> Logical:
        """With untyped constants read as these types."""

    def retype(self, plan: Logical, types: list[SqlType]) -> Logical:
        """With the columns coerced."""

    def exprs(self, scope: Scope, clause: str, *, aggregates: bool = False) -> ExprBinder:
        """A binder of expressions."""


def bind_from(binder: QueryBinder, items: tuple[ast.FromItem, ...], scope: Scope) -> Logical:
    """All FROM items, cross-joined into `scope`; without any: one row without columns."""
    plan: Logical | None = None
    for item in items:
        plan = _add_item(binder, plan, item, scope, "INNER")
    return plan if plan is not None else ValuesRows((), ((),))


def _add_item(
    binder: QueryBinder, plan: Logical | None, item: ast.FromItem, scope: Scope, kind: str
) -> Logical:
    """Bind one item and cross-join it, or apply it per row if it refers to the items before it."""
    if plan is not None and _looks_back(item):
        inner = Scope(scope)
        names = scope.beside()
        right = bind_item(binder, item, names, inner)
        scope.merge(names, position=item.pos)
        if inner.outer:
            columns = (*plan.columns, *right.columns)
            how = "lateral-left" if kind == "LEFT" else "lateral"
            return Apply(columns, plan, right, how, tuple(inner.outer.values()))  # type: ignore[arg-type]
    else:
        names = scope.beside()
        right = bind_item(binder, item, names, None)
        scope.merge(names, position=item.pos)
    if plan is None:
        return right
    return Join((*plan.columns, *right.columns), "INNER", plan, right, ())


def _looks_back(item: ast.FromItem) -> bool:
    """Whether it, or an item that it joins, may refer to the items before it."""
    return getattr(item, "lateral", False) or isinstance(item, ast.FunctionRef | ast.Join)


def bind_item(binder: QueryBinder, item: ast.FromItem, scope: Scope, lateral: Scope | None) -> Logical:
    """Bind one FROM item, adding its names to `scope`; `lateral` is the scope its expressions may look into."""
    match item:
        case ast.TableRef():
            return _table(binder, item, scope)
        case ast.SubqueryRef():
            plan, names = binder.bind_query(item.query, lateral or scope.beside())
            alias = item.alias.name if item.alias else ""
            _name_columns(scope, alias, names, list(plan.columns), item.alias, item.pos)
            return plan
        case ast.FunctionRef():
            return _function(binder, item, scope, lateral)
        case ast.Join():
            return _join(binder, item, scope, lateral)
    raise FeatureNotSupportedError("this FROM item is not supported", position=item.pos)


def _name_columns(
    scope: Scope, alias: str, names: list[str], cols: list[Col], given: ast.Alias | None, position: int
) -> None:
    if given is not None and given.columns:
        if len(given.columns) > len(names):
            raise sql_error(
                "42P10",
                f'table "{alias}" has {len(names)} columns available but {len(given.columns)} columns specified',
            )
        names = [*given.columns, *names[len(given.columns) :]]
    scope.add_table(alias, names, cols, position=position)


def _table(binder: QueryBinder, item: ast.TableRef, scope: Scope) -> Logical:
    st = binder.st
    if item.name.schema is None:
        found = st.find_cte(item.name.name)
        if found is not None:
            return _common_table(binder, item, scope, found)
    relation = st.find_relation(item.name)
    alias = item.alias.name if item.alias else item.name.name
    if isinstance(relation, VirtualTable):
        cols = [st.new_col(type_by_oid(c.type_oid), c.name, not c.not_null) for c in relation.columns]
        st.system_scans.append((relation, frozenset(col.id for col in cols)))
        before = len(scope.columns)
        _name_columns(scope, alias, [c.name for c in relation.columns], cols, item.alias, item.pos)
        for named, column in zip(scope.columns[before:], relation.columns, strict=True):
            named.starred = not column.hidden
        return VirtualScan(tuple(cols), relation, alias)
    if isinstance(relation, ViewDesc | SequenceDesc):
        if isinstance(relation, ViewDesc):
            plan, names = bind_view(binder, relation), [column.name for column in relation.columns]
        else:
            plan, names = _sequence_row(binder, relation)
        _name_columns(scope, alias, names, list(plan.columns), item.alias, item.pos)
        return plan
    scan = make_scan(st, relation, alias)
    visible = [(c.name, col) for c, col in zip(relation.columns, scan.columns, strict=True) if not c.hidden]
    _name_columns(scope, alias, [n for n, _ in visible], [c for _, c in visible], item.alias, item.pos)
    for stored, col in zip(relation.columns, scan.columns, strict=True):
        if is_rowid(stored):
            scope.marks[alias] = col
    return scan


def _sequence_row(binder: QueryBinder, sequence: SequenceDesc) -> tuple[Logical, list[str]]:
    """The one row that a sequence shows."""
    st = binder.st
    oid = Const(type_by_oid(26), sequence.id)
    exprs = (
        fns.make_function(st, "pg_sequence_next", [oid], ()),
        Const(INT8, 0),
        fns.make_function(st, "pg_sequence_called", [oid], ()),
    )
    names = ["last_value", "log_cnt", "is_called"]
    columns = tuple(st.new_col(expr.type, name) for expr, name in zip(exprs, names, strict=True))
    return Project(columns, ValuesRows((), ((),)), exprs), names


def make_scan(st: Statement, table: TableDesc, alias: str) -> Scan:
    """A scan of a stored table with fresh columns."""
    cols = [
        st.new_col(type_by_oid(c.type_oid).with_typmod(c.typmod), c.name, not c.not_null)
        for c in table.columns
    ]
    for column, col in zip(table.columns, cols, strict=True):
        st.origins[col.id] = (table.id, column.position + 1)
    held: tuple[tuple[Col, Bound], ...] = ()
    if any(column.hidden and column.generated is not None for column in table.columns):
        held = _held(st, table, cols)
    return Scan(tuple(cols), table, alias, expressions=held)


def _held(st: Statement, table: TableDesc, cols: list[Col]) -> tuple[tuple[Col, Bound], ...]:
    """What the hidden columns of its indexes hold, over the table's columns."""
    scope = Scope()
    visible = [(c.name, col) for c, col in zip(table.columns, cols, strict=True) if not c.hidden]
    scope.add_table(table.name, [name for name, _ in visible], [col for _, col in visible])
    binder = ExprBinder(st, scope, _no_rows, clause="index expressions")
    return tuple(
        (col, binder.bind(parse_expression(column.generated)))
        for column, col in zip(table.columns, cols, strict=True)
        if column.hidden and column.generated is not None
    )


def _no_rows(query: ast.Query, scope: Scope) -> tuple[Logical, list[str]]:
    raise FeatureNotSupportedError("cannot use subquery in index expression", position=query.pos)


def _common_table(binder: QueryBinder, item: ast.TableRef, scope: Scope, common: Common) -> Logical:
    """A reference binds the common table's query anew, unless it is volatile."""
    cte = common.table
    recursion = next((r for r in binder.st.recursions if r.table is cte), None)
    if recursion is not None:
        plan, names = reference(binder.st, recursion, scope, item.pos)
    else:
        plan, names = _common_rows(binder, common, item.pos)
    if len(cte.columns) > len(names):
        raise sql_error(
            "42P10",
            f'WITH query "{cte.name}" has {len(names)} columns available but {len(cte.columns)} columns specified',
            position=cte.pos,
        )
    names = [*cte.columns, *names[len(cte.columns) :]]
    alias = item.alias.name if item.alias else item.name.name
    _name_columns(scope, alias, names, list(plan.columns), item.alias, item.pos)
    return plan


def _common_rows(binder: QueryBinder, common: Common, position: int) -> tuple[Logical, list[str]]:
    """The common table's query, which sees only what was defined before it."""
    st, cte = binder.st, common.table
    if not isinstance(cte.query, ast.Query):
        return _changed_rows(binder, common, position)
    number = next((i for i, (known, *_) in enumerate(st.shared) if known is cte), None)
    if number is None:
        saved, st.ctes = st.ctes, st.ctes[: common.level]
        known = len(common.scope.outer)
        try:
            plan, names = bind_common(binder, cte, common.scope)
        finally:
            st.ctes = saved
        if not is_volatile_plan(plan):
            return plan, names
        if len(common.scope.outer) > known:
            raise FeatureNotSupportedError(
                "a common table that is volatile and uses an outer query's columns", position=cte.pos
            )
        number = len(st.shared)  # only now: those that it names itself have theirs
        st.shared.append((cte, plan, names))
    _, plan, names = st.shared[number]
    columns = tuple(st.new_col(c.type, c.name, c.nullable) for c in plan.columns)
    st.origins |= {
        c.id: st.origins[o.id] for c, o in zip(columns, plan.columns, strict=True) if o.id in st.origins
    }
    return Shared(columns, plan, number), names


def bind_common(binder: QueryBinder, cte: ast.CommonTable, scope: Scope) -> tuple[Logical, list[str]]:
    """The query of a common table, with the others that it may see in place."""
    st = binder.st
    if any(cte is other for other in st.being_bound):
        raise FeatureNotSupportedError(
            "mutual recursion between WITH items is not implemented", position=cte.pos
        )
    st.being_bound.append(cte)
    try:
        if cte.recursive and names_itself(cte):
            return bind_recursive(binder, cte, scope.beside())
        assert isinstance(cte.query, ast.Query)  # see `Statement.define`
        return binder.bind_query(cte.query, scope.beside())
    finally:
        st.being_bound.pop()


def plan_change(st: Statement, common: Common) -> Change:
    """The plan of a common table that changes data, made at the first use of its name."""
    for change in st.changes:
        if change.table is common.table:
            return change
    saved, st.ctes = st.ctes, st.ctes[: common.level]
    try:
        plan = st.plan_change(common.table.query)
    finally:
        st.ctes = saved
    st.recursions_done += 1
    change = Change(common.table, len(st.recursions) + st.recursions_done - 1, plan)
    st.changes.append(change)
    return change


def _changed_rows(binder: QueryBinder, common: Common, position: int) -> tuple[Logical, list[str]]:
    """What a data change returns."""
    st, cte = binder.st, common.table
    change = plan_change(st, common)
    if change.plan.output is None:
        message = f'WITH query "{cte.name}" does not have a RETURNING clause'
        raise sql_error("0A000", message, position=position)
    columns = tuple(st.new_col(column.type, column.name) for column in change.plan.output)
    return WorkingRows(columns, change.number), [column.name for column in change.plan.output]


def _function(binder: QueryBinder, item: ast.FunctionRef, scope: Scope, lateral: Scope | None) -> Logical:
    st = binder.st
    call = item.call
    name = call.name if isinstance(call, ast.SqlValueFunction) else call.name[-1]
    alias = item.alias.name if item.alias else name
    exprs = binder.exprs(lateral or scope.beside(), "functions in FROM")
    own, output = routine_in_from(exprs, item) or (None, "")
    if isinstance(call, ast.SqlValueFunction) or not (
        isinstance(own, SetCall) if own else fns.is_set_returning(st, name, len(call.args))
    ):
        value = own or exprs.bind_known(call)
        made = [value, Const(INT8, 1)][: 1 + item.ordinality]
        titles = [name, "ordinality"]
        cols = [st.new_col(e.type, n) for e, n in zip(made, titles, strict=False)]
        plan: Logical = Project(tuple(cols), exprs.take_applies(ValuesRows((), ((),))), tuple(made))
        names = [alias]
    else:
        calls = fns.lockstep_calls(call, item.beside)
        if isinstance(own, SetCall):
            bound = [(own.maker, own.args, list(own.results))]
        elif item.definitions:
            bound = [fns.defined_rows(st, calls[0], [exprs.bind(a) for a in calls[0].args], item.definitions)]
        else:
            bound = [fns.bind_set(st, c, [exprs.bind(a) for a in c.args], item.pos) for c in calls]
        results = [result for *_, given in bound for result in given]
        cols = [st.new_col(t, n) for t, n in results]
        if item.ordinality:
            cols.append(st.new_col(INT8, "ordinality", nullable=False))
        plain = len(results) == 1 and results[0][1] == name  # others have a name for what they return
        names = [alias if plain else n for _, n in results]
        args = tuple(a for _, given, _ in bound for a in given)
        lockstep = (
            tuple((maker, len(given), len(made)) for maker, given, made in bound) if len(bound) > 1 else ()
        )
        scan = FunctionScan(tuple(cols), bound[0][0], args, item.ordinality, lockstep)
        plan = scan
        if exprs.applies:  # subqueries among the arguments run before
            plan = Project(
                scan.columns, beside(st, exprs.take_applies(ValuesRows((), ((),))), scan), scan.columns
            )
    if item.ordinality:
        names.append("ordinality")
    if own or not item.definitions:
        plan, names = spread_rows(st, plan, [output or names[0], *names[1:]])
    _name_columns(scope, alias, names, list(plan.columns), item.alias, item.pos)
    if len(names) - item.ordinality == 1 and not any(c.name == alias for c in scope.columns):
        # the row of a function that returns single values is the value
        scope.columns.append(ScopeColumn(alias, "", plan.columns[0], starred=False))
    return plan


def _join(binder: QueryBinder, item: ast.Join, scope: Scope, before: Scope | None) -> Logical:
    """`before`: what its lateral items may look into beside the join itself."""
    left_scope = scope.beside()
    left = bind_item(binder, item.left, left_scope, before if _looks_back(item.left) else None)
    kind = "INNER" if item.kind == "CROSS" else item.kind
    right_item = item.right
    lateral = getattr(right_item, "lateral", False) or isinstance(right_item, ast.FunctionRef)
    if lateral and kind in ("INNER", "LEFT"):
        joined = (before or scope).beside()
        joined.merge(left_scope)
        plan = _add_item(binder, left, right_item, joined, kind)
        if isinstance(plan, Apply):
            return _lateral_condition(binder, item, scope, joined, plan, kind)
        assert isinstance(plan, Join)
        right, right_scope = plan.right, scope.beside()
        right_scope.tables = joined.tables[len(left_scope.tables) :]
        right_scope.columns = joined.columns[len(left_scope.columns) :]
    else:
        right_scope = scope.beside()
        right = bind_item(binder, right_item, right_scope, before if _looks_back(right_item) else None)
    merged = scope.beside()
    merged.merge(left_scope)
    merged.merge(right_scope, position=item.pos)
    using = item.using
    if item.natural:
        rights = {c.name for c in right_scope.columns if c.starred}
        using = tuple(c.name for c in left_scope.columns if c.starred and c.name in rights)
    conditions: list[Bound] = []
    extra: list[ScopeColumn] = []
    for name in using:
        condition, column = _using(binder, name, left_scope, right_scope, kind, item.pos)
        conditions.append(condition)
        extra.append(column)
    exprs = binder.exprs(merged, "JOIN conditions")
    if item.on is not None:
        conditions.append(exprs.bind_condition(item.on, "JOIN/ON"))
    if exprs.applies and kind != "INNER":
        left = exprs.take_applies(left) if not any(outer for *_, outer in exprs.applies) else left
        if exprs.applies:
            raise FeatureNotSupportedError("a correlated subquery in an outer join's ON", position=item.pos)
    plan = Join((*left.columns, *right.columns), kind, left, right, tuple(conditions))
    if exprs.applies:
        plan = _inner_with_subqueries(exprs, left, right, conditions)
    merged.columns = [*extra, *merged.columns]
    if item.alias is not None:
        names = [c.name for c in merged.columns if c.starred]
        cols = [c.col for c in merged.columns if c.starred]
        _name_columns(
            scope, item.alias.name, names, [c for c in cols if isinstance(c, Col)], item.alias, item.pos
        )
    else:
        scope.merge(merged)
    return plan


def _inner_with_subqueries(
    exprs: ExprBinder, left: Logical, right: Logical, conditions: list[Bound]
) -> Logical:
    plan = exprs.take_applies(Join((*left.columns, *right.columns), "INNER", left, right, ()))
    return Filter(plan.columns, plan, tuple(conditions))


def _lateral_condition(
    binder: QueryBinder, item: ast.Join, scope: Scope, joined: Scope, plan: Logical, kind: str
) -> Logical:
    scope.merge(joined, position=item.pos)
    if item.on is None or (isinstance(item.on, ast.Literal) and item.on.value is True):
        return plan
    if kind == "LEFT":
        raise FeatureNotSupportedError(
            "LEFT JOIN LATERAL with a condition other than true", position=item.on.pos
        )
    own = scope.beside()
    own.merge(joined)
    exprs = binder.exprs(own, "JOIN conditions")
    condition = exprs.bind_condition(item.on, "JOIN/ON")
    plan = exprs.take_applies(plan)
    return Filter(plan.columns, plan, (condition,))


def _using(
    binder: QueryBinder, name: str, left: Scope, right: Scope, kind: str, position: int
) -> tuple[Bound, ScopeColumn]:
    """One USING column: the equality, and the merged column; the two originals lose their unqualified name."""
    sides: list[ScopeColumn] = []
    for side, word in ((left, "left"), (right, "right")):
        found = side.lookup((name,))
        if not found:
            raise sql_error(
                "42703",
                f'column "{name}" specified in USING clause does not exist in {word} table',
            )
        if len(found) > 1:
            raise sql_error(
                "42702",
                f'common column name "{name}" appears more than once in {word} table',
            )
        sides.append(found[0])
    a, b = sides
    condition = fns.make_operator(binder.st, "=", a.col, b.col)
    for entry in sides:
        entry.unqualified = entry.starred = False
    pair = unify(binder.st, [a.col, b.col], "JOIN/USING", positions=[position, position])
    merged: Bound = pair[1] if kind == "RIGHT" else pair[0]
    if kind == "FULL":
        merged = Coalesce(pair[0].type, tuple(pair))
    elif kind == "INNER" and not isinstance(merged, Col) and isinstance(pair[1], Col):
        merged = pair[1]
    return condition, ScopeColumn(name, "", merged)
