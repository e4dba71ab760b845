"""The planner: a parsed statement to a `Plan`, by binding, the rewrite rules and the choice of operators."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, cast

import msgspec

from txndb.exceptions import FeatureNotSupportedError, SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.resources.limits import TARGETS_MAX
from txndb.sql.binder.modify.child_tables import bind_child_tables
from txndb.sql.binder.modify.dml import BoundDml, DmlBinder
from txndb.sql.binder.modify.dml_policies import with_privilege_checks
from txndb.sql.binder.modify.merge import bind_merge
from txndb.sql.binder.query.cte_parameters import CteParameters
from txndb.sql.binder.query.from_clause import check_unreferenced_ctes
from txndb.sql.binder.query.inheritance import is_append_rel
from txndb.sql.binder.query.queries import QueryBinder
from txndb.sql.binder.query.xmin_order import refuse_order_by_xmin
from txndb.sql.binder.scalar.calls import bind_routine, has_side_effects
from txndb.sql.binder.scalar.expressions import ExprBinder, no_rows
from txndb.sql.binder.scalar.void_params import untype_void_params
from txndb.sql.binder.scope import BindContext, Scope
from txndb.sql.catalog import publications
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.optimizer.columnar import with_columnar
from txndb.sql.optimizer.conditional_arbiters import with_decided_arbiters
from txndb.sql.optimizer.context import ALL_ROWS, PlanContext, above, compact
from txndb.sql.optimizer.custom_plans import PlanChoices
from txndb.sql.optimizer.physical_planner import PhysicalPlanner
from txndb.sql.optimizer.rules import rewrite
from txndb.sql.optimizer.rules.fold_constants import fold
from txndb.sql.parse import ast
from txndb.sql.parse.ast.routines import CallProcedure
from txndb.sql.parse.walk import nodes_in
from txndb.sql.plan.cursor_locks import CursorLocks
from txndb.sql.plan.expr import Call, Col, Const, Expr, columns_of
from txndb.sql.plan.logical import (
    Apply,
    ApplyKind,
    Logical,
    Scan,
    StatementKind,
    project,
    transform_up,
    walk_plan,
)
from txndb.sql.plan.physical import (
    ConflictClause,
    ConstantRows,
    DeletePlan,
    IndexScan,
    InheritancePlan,
    InsertPlan,
    OutputColumn,
    Physical,
    Plan,
    ProjectRows,
    Root,
    UpdatePlan,
)
from txndb.sql.plan.routine_call import RoutineCall
from txndb.sql.types.core import TEXT, SqlType
from txndb.sql.types.corrections import ALL_CORRECTIONS


class Rewritten(msgspec.Struct, frozen=True):
    """A statement, or a data-modifying CTE, after binding and the rewrite rules. Calling `root` makes its physical
    plan.
    """

    root: Callable[[PhysicalPlanner], Root]
    output: tuple[OutputColumn, ...] | None
    kind: StatementKind
    locks: bool = False
    as_of: ast.Expr | None = None
    procedure: RoutineCall | None = None
    cursor_locks: CursorLocks | None = None
    recheck: Rewritten | None = None
    """See `Plan.recheck`."""
    query: Logical | None = None
    """The logical plan if the statement is a query, and otherwise None."""


def plan_statement(
    bind_context: BindContext,
    node: ast.Statement,
    *,
    to_run: bool = True,
    for_cursor: bool = False,
    first_values: Callable[[Sequence[SqlType | None]], Sequence[Datum] | None] | None = None,
) -> Plan:
    """Plan a query or a DML statement. Parameters of undetermined type become text. Raise 42501 if a privilege is
    missing, unless the plan is not meant to be run.

    `first_values` may return the parameter values of the first execution, given their types. A query without locks is
    then planned for those values, which spares it the generic plan.
    """
    bind_context.required_privileges.with_policies &= to_run
    if bind_context.variables is not None:
        node = bind_context.variables.prepared(bind_context, node)
        bind_context.is_in_older_routine = bind_context.variables.corrections < ALL_CORRECTIONS
    if to_run and bind_context.resolver is None:
        bind_context.inlining = ()
        bind_context.query_binder = QueryBinder
    if for_cursor and isinstance(node, ast.Query):
        bind_context.cursor_query = node
    bind_context.plan_modifying_cte = partial(_bind_modification, bind_context)
    if bind_context.variables is None and not bind_context.params_absent and not bind_context.lifted_strings:
        bind_context.type_parameters = CteParameters(_bind_modification)
    bound = (
        _bind_query(bind_context, node)
        if isinstance(node, ast.Query)
        else _bind_modification(bind_context, node)
    )
    changes_read = len(bind_context.changes)
    check_unreferenced_ctes(QueryBinder(bind_context))
    bind_context.plan_modifying_cte = None  # This breaks a reference cycle.
    _refuse_nested_as_of(bind_context, bound)
    if bound.as_of is not None and bind_context.all_typed:
        _type_time_parameters(bind_context.param_types, bound.as_of)
    if to_run:
        bind_context.required_privileges.check_all()
    changes = [(change.number, cast(Rewritten, change.plan)) for change in bind_context.changes]
    locking = bound.locks or bool(changes)
    params = None
    settings = bind_context.pinned_settings or bind_context.info.planner_settings
    if first_values and not locking and settings.plan_cache_mode == "auto":
        params = first_values(bind_context.param_types)
    context = PlanContext(bind_context.info, bind_context.context, params, locking=locking, pinned=settings)
    choose = partial(_choose_operators, bound, changes, bind_context.outer_count)
    plan = Plan(
        **choose(context), output=bound.output, kind=bound.kind, as_of=bound.as_of, procedure=bound.procedure
    )
    if bind_context.all_typed and None in bind_context.param_types:
        number = bind_context.param_types.index(None) + 1
        raise sql_error(
            SqlState.INDETERMINATE_DATATYPE, f"could not determine data type of parameter ${number}"
        )
    types = tuple(type_ if type_ is not None else TEXT for type_ in bind_context.param_types)
    roots = (plan.root, *(change for _, change in plan.changes))
    if isinstance(plan.root, InsertPlan) and has_side_effects(plan.root.returning or ()):
        bind_context.calls = bind_context.may_write = (
            True  # RETURNING currval() must run between two rows' defaults
        )
    plan = msgspec.structs.replace(
        plan,
        locks=context.locking,
        writes_only_temporary=locking
        and not bind_context.locks_permanent_table
        and all(
            isinstance(root, Physical) or bind_context.catalog.is_temporary(root.table) for root in roots
        ),
        row_sources=bind_context.row_sources,
        changes_read=changes_read,
        change_names={change.number: change.table.name for change in bind_context.changes},
        from_items=tuple(bind_context.from_items),
        calls=bind_context.calls or (bool(changes) and _must_see_writes(roots)),
        may_write=bind_context.may_write,
        has_effects=bind_context.has_effects,
        calls_volatile=bind_context.calls_volatile,
        draws_first=not changes and _draws_first(plan.root, bind_context),
        needs_own_transaction=bind_context.needs_own_transaction,
        relations=tuple(bind_context.relations),
        audited=bind_context.required_privileges.audited(bind_context.info.audit_classes),
        scanned_tables=None if bind_context.shares_snapshot else frozenset(bind_context.scanned_tables),
        rechecks_rows=bool(bind_context.wait_policies)
        or any(isinstance(root, UpdatePlan | DeletePlan) for root in roots),
        skips_locked="SKIP LOCKED" in bind_context.wait_policies,
        param_types=types,
        outer_count=bind_context.outer_count,
        wants_constants=frozenset().union(*map(_wants_constants, roots)),
    )
    if bound.cursor_locks is not None:
        plan = _with_cursor_locks(bind_context, plan, bound)
    if not context.has_choices:
        return plan
    choices = PlanChoices(lambda new_context: msgspec.structs.replace(plan, **choose(new_context)), context)
    return msgspec.structs.replace(plan, choices=choices)


def _with_cursor_locks(bind_context: BindContext, plan: Plan, bound: Rewritten) -> Plan:
    """Complete the plan of a cursor with a locking clause. One that locks at FETCH never starts again."""
    if bound.recheck is not None:
        plan = msgspec.structs.replace(plan, rechecks_rows=False, skips_locked=False)
        context = PlanContext(
            bind_context.info, bind_context.context, None, locking=True, pinned=bind_context.pinned_settings
        )
        operators = _choose_operators(bound.recheck, [], bind_context.outer_count, context)
        plan = msgspec.structs.replace(plan, recheck=msgspec.structs.replace(plan, **operators))
    return msgspec.structs.replace(plan, cursor_locks=bound.cursor_locks)


def _must_see_writes(roots: tuple[Root, ...]) -> bool:
    """Whether the parts of a statement with data-modifying CTEs must write row by row.

    That is needed if two parts write to the same table, and so may hit the same row, or if ON CONFLICT must search the
    index of an exclusion constraint.
    """
    table_ids: list[int] = []
    for root in roots:
        if isinstance(root, Physical):
            continue
        has_exclusions = any(index.operators for index in root.table.indexes)
        if has_exclusions and isinstance(root, InsertPlan) and root.conflict is not None:
            return True
        table_ids += root.inheritance.children.table_ids if root.inheritance else (root.table.id,)
    return len(set(table_ids)) < len(table_ids)


def _choose_operators(
    main: Rewritten, changes: list[tuple[int, Rewritten]], outer_count: int, context: PlanContext
) -> dict[str, Any]:
    """Run physical planning, and return its results as keyword arguments for `Plan`. A custom plan repeats only this
    step.
    """
    context.outer_count = outer_count
    planner = PhysicalPlanner(context)
    root, why_rows = (
        with_columnar(context, planner, main.query, cast(Callable[[PhysicalPlanner], Physical], main.root))
        if main.query is not None
        else (main.root(planner), "")
    )
    fields = {
        "root": root,
        "why_rows": why_rows,
        "changes": tuple((number, change.root(planner)) for number, change in changes),
        "widths": context.estimator.widths,
    }
    planner.release()
    return fields


def _wants_constants(node: Root) -> frozenset[int]:
    match node:
        case InsertPlan():
            return _wants_constants(node.source)
        case UpdatePlan() | DeletePlan():
            return _wants_constants(node.input)
        case IndexScan():
            return node.wants_constants
    return frozenset().union(*map(_wants_constants, node.inputs()))


def _bind_modification(bind_context: BindContext, node: ast.Statement) -> Rewritten:
    binder = DmlBinder(bind_context)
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
            return _bind_call(bind_context, node)
        case _:
            raise FeatureNotSupportedError(f"{type(node).__name__} cannot be planned", position=node.pos)
    return _rewrite_dml(bind_context, with_privilege_checks(binder, bound))


def _bind_call(bind_context: BindContext, node: CallProcedure) -> Rewritten:
    untype_void_params(bind_context)
    call = bind_routine(
        ExprBinder(bind_context, Scope(), no_rows, clause="CALL arguments"), node.call, procedure=True
    )
    assert isinstance(call, Call) and isinstance(call.fn, RoutineCall)
    root = ConstantRows(layout={}, width=len(call.args), exprs=(call.args,))
    output = tuple(OutputColumn(*field) for field in call.type.fields)
    return Rewritten(lambda _: root, output or None, StatementKind.CALL, procedure=call.fn)


def _refuse_nested_as_of(bind_context: BindContext, bound: Rewritten) -> None:
    """Reject AS OF SYSTEM TIME on a part of a statement, where it would otherwise be ignored."""
    for as_of in bind_context.as_of_clauses:
        if as_of is not bound.as_of:
            raise FeatureNotSupportedError(
                "AS OF SYSTEM TIME is supported on a whole query only",
                hint="Outside functions, it may also be on the query of INSERT or CREATE TABLE AS.",
                position=as_of.pos,
            )


def _type_time_parameters(param_types: list[SqlType | None], as_of: ast.Expr) -> None:
    """Make the undeclared parameters of AS OF SYSTEM TIME text. Nothing else binds that expression."""
    for param in nodes_in(as_of):
        if isinstance(param, ast.Param):
            param_types += [None] * (param.index - len(param_types))
            param_types[param.index - 1] = param_types[param.index - 1] or TEXT


def _bind_query(bind_context: BindContext, node: ast.Query) -> Rewritten:
    if isinstance(node.body, ast.Select) and len(node.body.targets) > TARGETS_MAX:
        raise too_many_targets()
    binder = QueryBinder(bind_context)
    logical, names = binder.bind_query(node, Scope())
    if len(names) > TARGETS_MAX:
        raise too_many_targets()
    as_of = node.body.as_of if isinstance(node.body, ast.Select) else None
    query = _rewrite_query(bind_context, logical, names, as_of)
    if (cursor := binder.locking_cursor) is None:
        return query
    recheck = cursor.recheck and _rewrite_query(bind_context, cursor.recheck, names, as_of)
    return msgspec.structs.replace(query, cursor_locks=cursor.locks, recheck=recheck)


def _rewritten(bind_context: BindContext, logical: Logical) -> Logical:
    if bind_context.names_xmin:
        refuse_order_by_xmin(logical)
    settings = bind_context.pinned_settings or bind_context.info.planner_settings
    return rewrite(logical, settings.disabled_rules)


def _rewrite_query(
    bind_context: BindContext, logical: Logical, names: list[str], as_of: ast.Expr | None
) -> Rewritten:
    columns = logical.columns
    logical = _rewritten(bind_context, logical)
    return Rewritten(
        lambda planner: compact(planner.choose(logical, ALL_ROWS), columns),
        output=output_columns(bind_context, names, columns[: len(names)]),
        kind=StatementKind.SELECT,
        locks=bool(bind_context.wait_policies),
        as_of=as_of,
        query=logical,
    )


def too_many_targets() -> SqlError:
    """Return the error for a result with too many columns."""
    return sql_error(SqlState.TOO_MANY_COLUMNS, f"target lists can have at most {TARGETS_MAX} entries")


def output_columns(
    bind_context: BindContext, names: list[str], exprs: tuple[Expr, ...]
) -> tuple[OutputColumn, ...]:
    """Describe the columns of a result."""
    columns = []
    for name, expr in zip(names, exprs, strict=True):
        table_id, number = bind_context.origins.get(expr.id, (0, 0)) if isinstance(expr, Col) else (0, 0)
        domain_id = bind_context.domains.get(expr.id, 0) if isinstance(expr, Col) else 0
        columns.append(OutputColumn(name, expr.type, table_id, number, domain_id))
    return tuple(columns)


def _rewrite_dml(bind_context: BindContext, bound: BoundDml) -> Rewritten:
    rows = bound.input if bound.kind == StatementKind.INSERT else _without_unread_subqueries(bound)
    logical = _rewritten(bind_context, rows)
    if bound.kind != StatementKind.INSERT:
        logical = transform_up(logical, partial(_with_whole_rows, bound.columns))
    inheritance = bind_child_tables(bind_context, bound) if is_append_rel(bound.table) else None
    if inheritance is None:
        publications.use_publications(bind_context.catalog, bound.table.id)
    values, names, _ = bound.returning
    output = None if values is None else output_columns(bind_context, list(names), values)
    return Rewritten(
        partial(_dml_root, bound, logical, rows.columns, inheritance), output, bound.kind, locks=True
    )


def _without_unread_subqueries(bound: BoundDml) -> Logical:
    """Return a DML statement's input without the result columns of EXISTS and IN subqueries that only WHERE reads.

    The rewrite rules can turn such a subquery into a join only if nothing else reads its result.
    """
    result_ids = {
        node.columns[-1].id
        for node in walk_plan(bound.input)
        if isinstance(node, Apply) and node.kind in (ApplyKind.EXISTS, ApplyKind.SET)
    }
    if not result_ids:
        return bound.input
    pairs = (*bound.assignments, *bound.views, *(pair for action in bound.actions for pair in action.values))
    exprs = (
        *(expr for _, expr in pairs),
        *(bound.returning.values or ()),
        *(condition for action in bound.actions for condition in action.conditions),
    )
    unread = result_ids.difference(*map(columns_of, exprs))
    return project(bound.input, [column for column in bound.input.columns if column.id not in unread])


def _with_whole_rows(target: tuple[Col, ...], node: Logical) -> Logical:
    """Make the scan of the target table read all columns."""
    return (
        msgspec.structs.replace(node, needed=None)
        if isinstance(node, Scan) and node.columns == target
        else node
    )


def _dml_root(
    bound: BoundDml,
    logical: Logical,
    columns: tuple[Col, ...],
    inheritance: InheritancePlan | None,
    planner: PhysicalPlanner,
) -> Root:
    physical = planner.choose(logical, ALL_ROWS)
    layout = {col.id: column.position for column, col in zip(bound.table.columns, bound.columns, strict=True)}
    shared: dict[str, Any] = {
        "table": bound.table,
        "layout": layout,
        "returning": bound.returning.values,
        "change_layout": bound.returning.change_layout,
        "inheritance": inheritance,
    }
    checks: dict[str, Any] = {"checks": bound.checks, "generated": bound.generated, "views": bound.views}
    if bound.kind == StatementKind.INSERT:
        insert = InsertPlan(
            source=compact(physical, columns),
            conflict=_conflict_clause(bound, layout),
            copy_filter=bound.copy_filter,
            **shared,
            **checks,
        )
        if bound.conflict is not None and bound.conflict.conditional:
            return with_decided_arbiters(planner.context, insert, bound.conflict.conditional)
        return insert
    width = bound.table.next_position
    is_in_place = physical.width >= width and all(
        physical.layout.get(col) == at for col, at in layout.items()
    )
    if bound.actions or not is_in_place or isinstance(physical, ProjectRows):
        physical = _target_first(physical, columns, layout, width)
    if bound.kind == StatementKind.DELETE:
        return DeletePlan(input=physical, **shared)
    assignments = tuple((position, fold(expr)) for position, expr in bound.assignments)
    return UpdatePlan(input=physical, actions=bound.actions, assignments=assignments, **shared, **checks)


def _target_first(below: Physical, columns: tuple[Col, ...], layout: dict[int, int], width: int) -> Physical:
    """Project the rows so that they begin with the target table's row in its stored layout."""
    stored = {layout[col.id]: col for col in columns if col.id in layout}
    exprs = [stored.get(position, Const(TEXT, None)) for position in range(width)]
    exprs += [col for col in columns if col.id not in layout]
    slots = {col.id: slot for slot, col in enumerate(exprs) if isinstance(col, Col)}
    return ProjectRows(exprs=tuple(exprs), **above(below, layout=slots, width=len(exprs)))


def _conflict_clause(bound: BoundDml, layout: dict[int, int]) -> ConflictClause | None:
    conflict = bound.conflict
    if conflict is None:
        return None
    combined_layout = dict(layout)
    table: TableDesc = bound.table
    for column, col in zip(table.columns, conflict.excluded, strict=False):
        combined_layout[col.id] = table.next_position + column.position
    return ConflictClause(
        conflict.arbiters,
        conflict.update,
        conflict.assignments,
        conflict.condition,
        combined_layout,
        conflict.was_updated_id,
    )


def _draws_first(root: object, bind_context: BindContext) -> bool:
    if not isinstance(root, InsertPlan) or bind_context.shares_snapshot or bind_context.scanned_tables:
        return False
    conflict = root.conflict
    if conflict is None or not conflict.update:
        return True
    # These run after the existing row has been locked. A partition may have triggers of its own.
    later = [*(value for _, value in conflict.assignments), conflict.condition, *(root.returning or ())]
    has_triggers = any("UPDATE" in trigger.events for trigger in root.table.triggers)
    return not (
        has_triggers or root.inheritance or has_side_effects([expr for expr in later if expr is not None])
    )
