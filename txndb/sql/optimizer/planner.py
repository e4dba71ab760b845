"""The planner: a parsed statement to a `Plan`, by binding, the rewrite rules and the choice of operators."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import msgspec

from txndb.errors import FeatureNotSupportedError, SqlError, sql_error
from txndb.limits import TARGETS_MAX
from txndb.sql.binder.calls import bind_routine, has_side_effects
from txndb.sql.binder.child_tables import bind_child_tables
from txndb.sql.binder.dml import BoundDml, DmlBinder
from txndb.sql.binder.dml_policies import with_privilege_checks
from txndb.sql.binder.expressions import ExprBinder, no_rows
from txndb.sql.binder.from_clause import check_unreferenced_ctes
from txndb.sql.binder.inheritance import is_append_rel
from txndb.sql.binder.merge import bind_merge
from txndb.sql.binder.queries import QueryBinder
from txndb.sql.binder.scope import BindContext, Scope
from txndb.sql.bridge import yield_point
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.optimizer.physical_planner import choose, compact
from txndb.sql.optimizer.rules import RULES
from txndb.sql.optimizer.rules.fold_constants import fold
from txndb.sql.parse import ast
from txndb.sql.parse.routinetree import CallProcedure
from txndb.sql.plan.expr import Call, Col, Const, Expr
from txndb.sql.plan.logical import Logical, Scan
from txndb.sql.plan.physical import (
    ClaimedRows,
    ConflictClause,
    ConstantRows,
    DeletePlan,
    IndexScan,
    InsertPlan,
    OutputColumn,
    Physical,
    Plan,
    ProjectRows,
    Root,
    UpdatePlan,
)
from txndb.sql.types.core import TEXT

Trace = Callable[[str, Logical], None]
_LEAVES = (int, str, ast.Literal, ast.Param, ast.ColumnRef)


def rewrite(plan: Logical, trace: Trace | None = None) -> Logical:
    """Apply all rewrite rules in order. `trace` is called with the plan after each."""
    for rule in RULES:
        plan = rule(plan)
        if trace is not None:
            trace(rule.__name__, plan)
    return plan


def plan_statement(st: BindContext, node: ast.Statement, *, to_run: bool = True) -> Plan:
    """Plan a query or a DML statement. Parameters of undetermined type become text. Raise 42501 if a privilege is
    missing, unless the plan is not meant to be run."""
    st.required_privileges.with_policies = to_run
    if st.variables is not None:
        node = st.variables.prepared(st, node)
    body = node.body if isinstance(node, ast.Query) else None
    _refuse_nested_as_of(node, body if isinstance(body, ast.Select) else None)
    st.plan_modifying_cte = partial(_plan_modification, st)
    plan = _plan_query(st, node) if isinstance(node, ast.Query) else _plan_modification(st, node)
    read = len(st.changes)
    check_unreferenced_ctes(QueryBinder(st))
    if to_run:
        st.required_privileges.check_all()
    if st.changes:
        changes = tuple((change.number, change.plan.root) for change in st.changes)
        plan = msgspec.structs.replace(plan, changes=changes, locks=True, changes_read=read)
    if st.all_typed and None in st.param_types:
        number = st.param_types.index(None) + 1
        raise sql_error("42P18", f"could not determine data type of parameter ${number}")
    types = tuple(t if t is not None else TEXT for t in st.param_types)
    roots = (plan.root, *(change for _, change in plan.changes))
    targets = [
        one
        for root in roots
        if not isinstance(root, Physical)
        for one in (root.inheritance.children if root.inheritance else (root.table.id,))
    ]
    if isinstance(plan.root, InsertPlan) and has_side_effects(plan.root.returning or ()):
        st.calls = st.may_write = True  # RETURNING currval() must run between two rows' defaults
    return msgspec.structs.replace(
        plan,
        calls=st.calls or len(set(targets)) < len(targets),  # two changes may hit the same row
        may_write=st.may_write,
        has_effects=st.has_effects,
        relations=tuple(st.relations),
        param_types=types,
        outer_count=st.outer_count,
        wants_constants=any(map(_wants_constants, roots)),
    )


def _wants_constants(node: Root) -> bool:
    match node:
        case InsertPlan():
            return _wants_constants(node.source)
        case UpdatePlan() | DeletePlan():
            return _wants_constants(node.input)
        case IndexScan(wants_constants=True):
            return True
    return any(map(_wants_constants, node.inputs()))


def _plan_modification(st: BindContext, node: ast.Statement) -> Plan:
    binder = DmlBinder(st)
    match node:
        case ast.Insert():
            bound = binder.insert(node)
        case ast.Update():
            bound = binder.update(node)
        case ast.Delete():
            bound = binder.delete(node)
        case ast.Merge():
            bound = bind_merge(binder, node)
        case CallProcedure():
            return _plan_call(st, node)
        case _:
            raise FeatureNotSupportedError(f"{type(node).__name__} cannot be planned", position=node.pos)
    return _plan_dml(st, with_privilege_checks(binder, bound))


def _plan_call(st: BindContext, node: CallProcedure) -> Plan:
    call = bind_routine(ExprBinder(st, Scope(), no_rows, clause="CALL arguments"), node.call, procedure=True)
    assert isinstance(call, Call)
    root = ConstantRows(layout={}, width=len(call.args), exprs=(call.args,))
    output = tuple(OutputColumn(*field) for field in call.type.fields)
    return Plan(root=root, output=output or None, kind="CALL", procedure=call.fn)


def _refuse_nested_as_of(node: object, top: ast.Select | None) -> None:
    """Reject AS OF SYSTEM TIME on a part of a statement, where it would otherwise be ignored."""
    if isinstance(node, _LEAVES):
        return
    if isinstance(node, ast.Select) and node.as_of is not None and node is not top:
        raise FeatureNotSupportedError(
            "AS OF SYSTEM TIME is supported on a whole query only", position=node.as_of.pos
        )
    if isinstance(node, ast.Node):
        for field in node.__struct_fields__:
            _refuse_nested_as_of(getattr(node, field), top)
    elif isinstance(node, tuple):
        for item in node:
            yield_point()
            _refuse_nested_as_of(item, top)


def _plan_query(st: BindContext, node: ast.Query) -> Plan:
    if isinstance(node.body, ast.Select) and len(node.body.targets) > TARGETS_MAX:
        raise too_many_targets()
    logical, names = QueryBinder(st).bind_query(node, Scope())
    columns = logical.columns
    if len(columns) > TARGETS_MAX:
        raise too_many_targets()
    physical = choose(rewrite(logical))
    output = output_columns(st, names, columns)
    as_of = node.body.as_of if isinstance(node.body, ast.Select) else None
    return Plan(
        root=physical,
        output=output,
        slots=tuple(physical.layout[c.id] for c in columns),
        kind="SELECT",
        locks=_locks(physical),
        as_of=as_of,
    )


def too_many_targets() -> SqlError:
    """Return the error for a result with too many columns."""
    return sql_error("54011", f"target lists can have at most {TARGETS_MAX} entries")


def _locks(node: Physical) -> bool:
    if isinstance(node, ClaimedRows) or (isinstance(node, IndexScan) and node.lock):
        return True
    return any(_locks(child) for child in node.inputs())


def output_columns(st: BindContext, names: list[str], exprs: tuple[Expr, ...]) -> tuple[OutputColumn, ...]:
    """Describe the columns of a result."""
    made = []
    for name, expr in zip(names, exprs, strict=True):
        table_id, number = st.origins.get(expr.id, (0, 0)) if isinstance(expr, Col) else (0, 0)
        domain_id = st.domains.get(expr.id, 0) if isinstance(expr, Col) else 0
        made.append(OutputColumn(name, expr.type, table_id, number, domain_id))
    return tuple(made)


def _plan_dml(st: BindContext, bound: BoundDml) -> Plan:
    columns = bound.input.columns
    logical = rewrite(bound.input) if bound.kind == "INSERT" else _rewrite_target(bound)
    physical = choose(logical)
    layout = {col.id: c.position for c, col in zip(bound.table.columns, bound.columns, strict=True)}
    root: Root
    if bound.kind == "INSERT":
        root = InsertPlan(
            table=bound.table,
            source=compact(physical, columns),
            layout=layout,
            checks=bound.checks,
            generated=bound.generated,
            conflict=_conflict(bound, layout),
            views=bound.views,
            returning=bound.returning,
        )
    else:
        if any(physical.layout.get(col) != position for col, position in layout.items()) or bound.actions:
            physical = _target_first(physical, columns, layout, bound.table.next_position)
        if bound.kind != "DELETE":
            root = UpdatePlan(
                table=bound.table,
                input=physical,
                layout=layout,
                actions=bound.actions,
                views=bound.views,
                assignments=tuple((p, fold(e)) for p, e in bound.assignments),
                checks=bound.checks,
                generated=bound.generated,
                returning=bound.returning,
            )
        else:
            root = DeletePlan(table=bound.table, input=physical, layout=layout, returning=bound.returning)
    if is_append_rel(bound.table):
        root = msgspec.structs.replace(root, inheritance=bind_child_tables(st, bound))
    output = None
    if bound.returning is not None:
        output = output_columns(st, list(bound.names), bound.returning)
    return Plan(root=root, output=output, slots=tuple(range(len(output or ()))), kind=bound.kind, locks=True)


def _target_first(below: Physical, columns: tuple[Col, ...], layout: dict[int, int], width: int) -> Physical:
    """Project the rows so that they begin with the target table's row in its stored layout."""
    stored = {layout[col.id]: col for col in columns if col.id in layout}
    exprs = [stored.get(position, Const(TEXT, None)) for position in range(width)]
    exprs += [col for col in columns if col.id not in layout]
    slots = {col.id: slot for slot, col in enumerate(exprs) if isinstance(col, Col)}
    return ProjectRows(layout=slots, width=len(exprs), rows=below.rows, input=below, exprs=tuple(exprs))


def _rewrite_target(bound: BoundDml) -> Logical:
    """Rewrite the input of a DML statement without pruning any column of its target table."""
    plan = rewrite(bound.input)
    return _keep_all(plan, bound.columns)


def _keep_all(plan: Logical, columns: tuple[Col, ...]) -> Logical:
    if isinstance(plan, Scan):
        return msgspec.structs.replace(plan, needed=None) if plan.columns == columns else plan
    inputs = plan.inputs()
    if not inputs:
        return plan
    return plan.with_inputs((_keep_all(inputs[0], columns), *inputs[1:]))


def _conflict(bound: BoundDml, layout: dict[int, int]) -> ConflictClause | None:
    conflict = bound.conflict
    if conflict is None:
        return None
    both = dict(layout)
    table: TableDesc = bound.table
    for column, col in zip(table.columns, conflict.excluded, strict=False):
        both[col.id] = table.next_position + column.position
    return ConflictClause(conflict.arbiters, conflict.update, conflict.assignments, conflict.condition, both)
