"""Binding of INSERT, UPDATE and DELETE.

INSERT's source gives complete stored rows (one value per position, defaults filled in); UPDATE's and DELETE's input
rows begin with the stored row of the target, which is therefore always the leftmost scan.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from functools import partial
from typing import Any

import msgspec
from msgspec.structs import replace

from txndb.errors import FeatureNotSupportedError, TxndbError, sql_error
from txndb.sql.binder.coerce import coerce, type_display
from txndb.sql.binder.definitions import parse_expression
from txndb.sql.binder.deparse import deparse, quote_literal
from txndb.sql.binder.domains import constrained
from txndb.sql.binder.expressions import ExprBinder, start_of, target_places
from txndb.sql.binder.fields import all_fields
from txndb.sql.binder.fk_relations import use_children, use_parents
from txndb.sql.binder.from_clause import bind_from, make_scan
from txndb.sql.binder.functions import identity_value
from txndb.sql.binder.inheritance import is_append_rel, partition_condition
from txndb.sql.binder.inline_subqueries import all_inlined, inlined
from txndb.sql.binder.queries import QueryBinder, expand_star, output_name
from txndb.sql.binder.scope import BindContext, Scope
from txndb.sql.binder.subscripts import with_part
from txndb.sql.binder.targets import ChangeTarget
from txndb.sql.catalog.acl.lists import INSERT, SELECT, UPDATE
from txndb.sql.catalog.descriptors import (
    ROWID,
    ColumnDesc,
    IndexDesc,
    SequenceDesc,
    TableDesc,
    TypeDesc,
    is_rowid,
)
from txndb.sql.catalog.names import quote_identifier
from txndb.sql.parse import ast
from txndb.sql.plan.expr import Call, Col, Const, Expr, MakeArray, columns_of, transform
from txndb.sql.plan.logical import Filter, Join, Logical, Project, ValuesRows
from txndb.sql.plan.physical import PARTITION_CHECK, MergeAction
from txndb.sql.types.core import INT8, TEXT, UNKNOWN, SqlType, row_type, type_by_oid
from txndb.txn.api import Lock


class Conflict(msgspec.Struct, frozen=True):
    """A bound ON CONFLICT; see `physical.ConflictClause`."""

    arbiters: tuple[int, ...]
    update: bool
    assignments: tuple[tuple[int, Expr], ...] = ()
    condition: Expr | None = None
    excluded: tuple[Col, ...] = ()


class BoundDml(msgspec.Struct, frozen=True, eq=False, kw_only=True):
    """A bound INSERT, UPDATE or DELETE. `columns` are the target's live columns."""

    kind: str
    table: TableDesc
    input: Logical
    columns: tuple[Col, ...]
    assignments: tuple[tuple[int, Expr], ...] = ()
    checks: tuple[tuple[str, Expr], ...] = ()
    generated: tuple[tuple[int, Expr], ...] = ()
    conflict: Conflict | None = None
    returning: tuple[Expr, ...] | None = None
    names: tuple[str, ...] = ()
    views: tuple[tuple[str, Expr], ...] = ()
    actions: tuple[MergeAction, ...] = ()


def column_type(column: ColumnDesc) -> SqlType:
    """A column's type with its modifier."""
    return type_by_oid(column.type_oid).with_typmod(column.typmod)


def assign(st: BindContext, expr: Expr, column: ColumnDesc, position: int = 0) -> Expr:
    """Coerce a value for a column, with PostgreSQL's message when it cannot be."""
    target = column_type(column)
    try:
        value = coerce(st, expr, target, "a", position=position)
        return constrained(
            st, value, column.domain_id, lambda scope: ExprBinder(st, scope, no_rows, clause="CHECK")
        )
    except TxndbError as error:
        if error.code == "42804":
            raise sql_error(
                "42804",
                f'column "{column.name}" is of type {type_display(target)} '
                f"but expression is of type {type_display(expr.type)}",
                hint="You will need to rewrite or cast the expression.",
                position=position,
            ) from None
        raise


def no_rows(query: ast.Query, scope: Scope) -> tuple[Logical, list[str]]:
    raise FeatureNotSupportedError("cannot use subquery in this expression", position=query.pos)


def _next_rowid(context: Any, floor: int) -> int:
    number: int = context.session.sequences.next_rowid(floor)
    return number


def default_of(st: BindContext, column: ColumnDesc) -> Expr:
    """A column's default value as an expression."""
    if is_rowid(column):
        st.has_effects = True
        return Call(INT8, ROWID, (), partial(_next_rowid, floor=column.floor), None, False, "v", "session")
    text = column.default
    if column.domain_id and text is None:
        domain = st.catalog.by_id(column.domain_id)
        text = domain.default if isinstance(domain, TypeDesc) and domain.base_oid == column.type_oid else None
        if text is None:
            return assign(st, Const(column_type(column), None), column)
    if text is None:
        return Const(column_type(column), None)
    if column.sequence_id:
        sequence = st.catalog.by_id(column.sequence_id)
        if isinstance(sequence, SequenceDesc) and text == next_value_text(sequence.name):
            if column.identity:
                return assign(st, identity_value(st, sequence.id), column)
            text = f"nextval('{sequence.id}'::regclass)"  # found whatever the search path is
    return bind_default(st, column, parse_expression(text))


def bind_default(st: BindContext, column: ColumnDesc, expr: ast.Expr) -> Expr:
    """An expression as a column's default value."""
    binder = ExprBinder(st, Scope(), no_rows, clause="DEFAULT expressions")
    resolves_names, value = st.resolves_names, assign(st, binder.bind(expr), column)
    st.resolves_names = resolves_names  # An insert into a serial column must not wait for unrelated DDL.
    return value


def next_value_text(sequence: str) -> str:
    """The default of a SERIAL or IDENTITY column."""
    return f"nextval({quote_literal(quote_identifier(sequence))}::regclass)"


class DmlBinder:
    """Binds one data-changing statement."""

    target: ChangeTarget

    def __init__(self, st: BindContext) -> None:
        self.st = st
        self.queries = QueryBinder(st)

    # --- INSERT

    def insert(self, node: ast.Insert) -> BoundDml:
        """INSERT."""
        table = self.aim(node.table, node.with_, "INSERT")
        source = self._insert_source(table, node)
        alias = node.alias or node.table.name
        scan = make_scan(self.st, table, alias)
        scope = self.target.scope(scan.columns, alias)
        conflict = None
        if node.on_conflict is not None:
            conflict = self._conflict(table, node.on_conflict, scope)
            if conflict.update:
                use_children(
                    self.st.catalog,
                    table,
                    None if table.triggers else frozenset(p for p, _ in conflict.assignments),
                )
        use_parents(self.st.catalog, table)
        returning, names = self._returning(node.returning, scope)
        return BoundDml(
            kind="INSERT",
            table=table,
            input=source,
            columns=scan.columns,
            checks=self.checks(table, scan.columns),
            generated=self.generated(table, scan.columns),
            conflict=conflict,
            views=self.target.checked(scan.columns),
            returning=returning,
            names=names,
        )

    def aim(self, name: ast.Name, with_: tuple[ast.CommonTable, ...], event: str) -> TableDesc:
        """Find the statement's target; the table that is changed."""
        self.st.define(with_, Scope())
        self.target = ChangeTarget(self.queries, name, event)
        return self.target.table

    def insert_columns(self, node: ast.Insert, width: int) -> list[ColumnDesc]:
        """The columns that are given values, `width` a row."""
        names = node.columns or tuple(self.target.columns)[:width]
        found: list[ColumnDesc] = []
        for at, name in enumerate(names):
            position = node.column_positions[at] if node.columns else 0
            column = self.target.column(name, position)
            if column in found and not (node.parts and node.parts[at] and node.parts[found.index(column)]):
                if name not in names[:at]:
                    raise sql_error("42601", f'multiple assignments to same column "{column.name}"')
                raise sql_error("42701", f'column "{name}" specified more than once', position=position)
            found.append(column)
        self.target.needs(INSERT, [column.position for column in found])
        return found

    def _insert_source(self, table: TableDesc, node: ast.Insert) -> Logical:
        cols = tuple(self.st.new_col(INT8, f"p{i}") for i in range(table.next_position))
        if node.source is None:
            return ValuesRows(cols, (self._stored(table, {}),))
        query = node.source
        plain = not (query.order_by or query.limit or query.offset or query.with_)
        if isinstance(query.body, ast.Values) and plain:
            return self._insert_values(query.body, cols, node)
        self.insert_columns(node, 0)  # their errors come first
        plan, _ = self.queries.bind_query(query, Scope(), keep_unknown=True)
        targets, places = (
            self.insert_columns(node, len(plan.columns)),
            target_places(query, len(plan.columns)),
        )
        self._check_width(places, targets, node)
        types = [TEXT if node.parts and node.parts[at] else column_type(c) for at, c in enumerate(targets)]
        plan = self.queries.settle_unknown(plan, types)
        exprs = self.queries.exprs(Scope(), "INSERT")
        values = [(at, *pair) for at, pair in enumerate(zip(plan.columns, places, strict=True))]
        return Project(
            cols, plan, all_inlined(self.st, exprs.applies, self._new_row(node, targets, values, exprs))
        )

    def _insert_values(self, body: ast.Values, cols: tuple[Col, ...], node: ast.Insert) -> Logical:
        exprs = self.queries.exprs(Scope(), "VALUES")
        if any(isinstance(value, ast.FieldSelect) and value.field == "*" for value in body.rows[0]):
            body = replace(body, rows=tuple(tuple(self._written_out(row)) for row in body.rows))
        targets = self.insert_columns(node, len(body.rows[0]))
        rows: list[tuple[Expr, ...]] = []
        for row in body.rows:
            if len(row) != len(body.rows[0]):
                raise sql_error("42601", "VALUES lists must all be the same length", position=row[0].pos)
            stored = self.values_row(node, targets, row, exprs)
            if exprs.applies and len(body.rows) == 1:
                return Project(cols, exprs.take_applies(ValuesRows((), ((),))), stored)
            rows.append(all_inlined(self.st, exprs.applies, stored))
        return ValuesRows(cols, tuple(rows))

    def _written_out(self, row: Sequence[ast.Expr]) -> Iterator[ast.Expr]:
        """`(value).*` as its fields."""
        for value in row:
            if isinstance(value, ast.FieldSelect) and value.field == "*":
                fields = all_fields(self.st, self.queries.exprs(Scope(), "VALUES").bind(value.base))
                yield from (replace(value, field=name) for name, _ in fields)
            else:
                yield value

    def values_row(
        self, node: ast.Insert, targets: list[ColumnDesc], row: Sequence[ast.Expr], exprs: ExprBinder
    ) -> tuple[Expr, ...]:
        """The stored row for one of VALUES."""
        self._check_width([value.pos for value in row], targets, node)
        for part, value in zip(node.parts, row, strict=False):
            _refuse_default(part, value)
        values = (
            (at, exprs.bind(v), start_of(v)) for at, v in enumerate(row) if not isinstance(v, ast.Default)
        )
        return self._new_row(node, targets, values, exprs)

    def _new_row(
        self,
        node: ast.Insert,
        targets: list[ColumnDesc],
        values: Iterable[tuple[int, Expr, int]],
        exprs: ExprBinder,
    ) -> tuple[Expr, ...]:
        """`values`: the number of a target, what it is given, and where that is written."""
        given: dict[int, Expr] = {}
        partly: set[int] = set()
        for at, value, place in values:
            column = targets[at]
            if not _takes_value(column, node.overriding):
                continue
            if node.parts and (part := node.parts[at]) is not None:
                old = given.get(column.position, Const(column_type(column), None))
                given[column.position] = self._part(column, part, value, place, exprs, old)
                partly.add(column.position)
            else:
                given[column.position] = assign(self.st, value, column, place)
        return self._stored(self.target.table, self._whole(given, partly))

    def _default(self, column: ColumnDesc) -> Expr:
        of_view = self.target.defaults.get(column.position)
        if of_view is not None:
            _takes_value(column, None)
        return default_of(self.st, column if of_view is None else replace(column, default=of_view))

    def _check_width(self, places: list[int], targets: list[ColumnDesc], node: ast.Insert) -> None:
        """42601 unless there are as many expressions (at `places`) as columns."""
        if node.columns and len(places) < len(targets):
            position = node.column_positions[len(places)]
            raise sql_error("42601", "INSERT has more target columns than expressions", position=position)
        if len(places) > len(targets):
            position = places[len(targets)]
            raise sql_error("42601", "INSERT has more expressions than target columns", position=position)
        if self.st.mentions is not None and not node.columns:
            self.st.mentions.append(
                (0, ast.Alias("", tuple(column.name for column in targets[: len(places)])))
            )

    def _stored(self, table: TableDesc, given: dict[int, Expr]) -> tuple[Expr, ...]:
        """One expression per position: what is given, else the default."""
        live = {c.position: c for c in table.columns}
        row: list[Expr] = []
        for position in range(table.next_position):
            column = live.get(position)
            if position in given:
                row.append(given[position])
            elif column is None:
                row.append(Const(INT8, None))
            else:
                row.append(self._default(column))
        return tuple(row)

    def _conflict(self, table: TableDesc, node: ast.OnConflict, scope: Scope) -> Conflict:
        arbiters = self._arbiters(self.target.stored, node)
        for index in self.target.stored.named_indexes:
            if index.id in arbiters:
                self.target.needs(SELECT, index.columns)
        if node.action == "NOTHING":
            return Conflict(arbiters, False)
        if not arbiters:
            raise sql_error(
                "42601",
                "ON CONFLICT DO UPDATE requires inference specification or constraint name",
                hint="For example, ON CONFLICT (column_name).",
                position=node.pos,
            )
        excluded = make_scan(self.st, table, "excluded").columns
        both = Scope()
        both.merge(scope)
        both.merge(self.target.scope(excluded, "excluded"))
        exprs = self.queries.exprs(both, "ON CONFLICT DO UPDATE")
        assignments = self.in_place(exprs, self.assignments(node.assignments, exprs, scope))
        condition = self.condition(node.where, exprs, "WHERE") if node.where is not None else None
        return Conflict(arbiters, True, assignments, condition, excluded)

    def _arbiters(self, table: TableDesc, node: ast.OnConflict) -> tuple[int, ...]:
        unique = [
            i
            for i in (table.primary, *table.indexes)
            if i.unique and i.valid and self._may_judge(table, i, node)
        ]
        deferrable = [i for i in table.indexes if i.deferral]
        wanted_columns = {e.expr.parts[-1] for e in node.elements if isinstance(e.expr, ast.ColumnRef)}
        for index in deferrable:
            columns = {table.column_at(position).name for position in index.columns}
            any_will_do = node.constraint is None and not node.elements
            if any_will_do or index.name == node.constraint or columns == wanted_columns:
                raise sql_error(
                    "55000",
                    "ON CONFLICT does not support deferrable unique constraints/exclusion constraints as arbiters",
                )
        for index in table.indexes:
            self.st.calls |= bool(index.operators)  # each row reads what those before it wrote
            if index.operators and index.name == node.constraint:
                if node.action != "NOTHING":
                    raise sql_error("42809", "ON CONFLICT DO UPDATE not supported with exclusion constraints")
                return (index.id,)
        if node.constraint is not None:
            for index in unique:
                if index.name == node.constraint and index.constraint:
                    return (index.id,)
            raise sql_error(
                "42704",
                f'constraint "{node.constraint}" for table "{table.name}" does not exist',
            )
        if not node.elements:
            return ()
        wanted: set[int] = set()
        for element in node.elements:
            column = None
            if isinstance(element.expr, ast.ColumnRef):
                column = self.target.columns.get(element.expr.parts[-1])
                if column is None:
                    name = element.expr.parts[-1]
                    raise sql_error("42703", f'column "{name}" does not exist', position=element.pos)
            if column is None:
                column = next((c for c in table.columns if _holds(c, element.expr)), None)
            wanted.add(column.position if column is not None else -1)
        found = tuple(i.id for i in unique if set(i.columns) == wanted)
        if not found:
            raise sql_error(
                "42P10",
                "there is no unique or exclusion constraint matching the ON CONFLICT specification",
            )
        return found

    def _may_judge(self, table: TableDesc, index: IndexDesc, node: ast.OnConflict) -> bool:
        """Whether a conflict in the index is one that the clause is about: a partial one only if it names its WHERE."""
        if index.where < 0 or not node.elements:
            return True
        if node.target_where is None:
            return False
        given, held = _conjuncts(node.target_where), table.column_at(index.where).generated
        return all(part in given for part in _conjuncts(parse_expression(held or "")))

    # --- UPDATE and DELETE

    def update(self, node: ast.Update) -> BoundDml:
        """UPDATE."""
        table = self.aim(node.table, node.with_, "UPDATE")
        alias = node.alias or node.table.name
        scan = self.target.rows(alias)
        plan, scope = self._where(scan, alias, node.from_, node.where)
        exprs = self.queries.exprs(scope, "UPDATE")
        assignments = self.assignments(node.assignments, exprs, self.target.scope(scan.columns, alias))
        plan = exprs.take_applies(plan)
        returning, names = self._returning(node.returning, scope)
        assigned = frozenset(position for position, _ in assignments)
        if table.triggers:  # they may assign to any
            assigned = frozenset(column.position for column in table.columns)
        generated = self.generated(table, scan.columns, assigned)
        written = assigned | {position for position, _ in generated}
        use_parents(self.st.catalog, table, written)
        use_children(self.st.catalog, table, written)
        return BoundDml(
            kind="UPDATE",
            table=table,
            input=plan,
            columns=scan.columns,
            assignments=assignments,
            checks=self.checks(table, scan.columns),
            generated=generated,
            views=self.target.checked(scan.columns),
            returning=returning,
            names=names,
        )

    def delete(self, node: ast.Delete) -> BoundDml:
        """DELETE."""
        table = self.aim(node.table, node.with_, "DELETE")
        alias = node.alias or node.table.name
        scan = self.target.rows(alias, Lock.UPDATE)
        plan, scope = self._where(scan, alias, node.using, node.where)
        returning, names = self._returning(node.returning, scope)
        use_children(self.st.catalog, table)
        return BoundDml(
            kind="DELETE", table=table, input=plan, columns=scan.columns, returning=returning, names=names
        )

    def _where(
        self,
        scan: Logical,
        alias: str,
        others: tuple[ast.FromItem, ...],
        where: ast.Expr | None,
    ) -> tuple[Logical, Scope]:
        scope = self.target.scope(scan.columns, alias)
        plan: Logical = scan
        if others:
            more = Scope()
            right = bind_from(self.queries, others, more)
            scope.merge(more)
            plan = Join((*scan.columns, *right.columns), "INNER", scan, right, ())
        if where is not None:
            exprs = self.queries.exprs(scope, "WHERE")
            condition = exprs.bind_condition(where, "WHERE")
            plan = exprs.take_applies(plan)
            plan = Filter(plan.columns, plan, (condition,))
        return plan, scope

    def assignments(
        self, nodes: tuple[ast.Assignment, ...], exprs: ExprBinder, own: Scope
    ) -> tuple[tuple[int, Expr], ...]:
        """By position; `own` has the target's columns alone."""
        made: dict[int, Expr] = {}
        partly: set[int] = set()
        for node in nodes:
            _refuse_default(node.target, node.value)
            for name, (value, place) in zip(node.columns, self._assigned(node, exprs), strict=True):
                column = self.target.column(name, node.pos)
                if (
                    value is not None
                    and node.target is not None
                    and (column.position not in made or column.position in partly)
                ):
                    partly.add(column.position)
                    old = made.get(column.position, own.lookup((name,))[0].read())
                    made[column.position] = self._part(column, node.target, value, place, exprs, old)
                    continue
                if column.position in made:
                    raise sql_error("42601", f'multiple assignments to same column "{name}"')
                if value is None:
                    made[column.position] = self._default(column)
                elif column.generated is not None:
                    raise sql_error(
                        "428C9",
                        f'column "{column.name}" can only be updated to DEFAULT',
                        detail=_GENERATED.format(column.name),
                    )
                elif column.identity == "a":
                    raise sql_error(
                        "428C9",
                        f'column "{column.name}" can only be updated to DEFAULT',
                        detail=_IDENTITY_ALWAYS.format(column.name),
                    )
                else:
                    made[column.position] = assign(self.st, value, column, place)
        self.target.needs(UPDATE, made)
        return tuple(self._whole(made, partly).items())

    def _assigned(self, node: ast.Assignment, exprs: ExprBinder) -> Iterator[tuple[Expr | None, int]]:
        """The value for each of its columns, None for DEFAULT, and where it is written."""
        given = node.value
        if not (node.multiple and isinstance(given, ast.ScalarSubquery)):
            for item in given.items if node.multiple and isinstance(given, ast.RowExpr) else (given,):
                yield None if isinstance(item, ast.Default) else exprs.bind(item), start_of(item)
            return
        inner = Scope(exprs.scope)
        plan, names = self.queries.bind_query(given.query, inner)
        if len(names) != len(node.columns):
            raise sql_error("42601", "number of columns does not match number of values", position=given.pos)
        row = MakeArray(row_type((col.type, col.name) for col in plan.columns), plan.columns)
        made, result = self.st.new_col(row.type, "row"), self.st.new_col(row.type, "scalar")
        exprs.applies.append((result, Project((made,), plan, (row,)), "scalar", tuple(inner.outer.values())))
        yield from ((field, given.pos) for _, field in all_fields(self.st, result))

    def _part(
        self, column: ColumnDesc, target: ast.Expr, value: Expr, place: int, exprs: ExprBinder, old: Expr
    ) -> Expr:
        """The new value of a column of which an element, a slice or a field is assigned, maybe after others."""

        def value_as(type_: SqlType) -> Expr:
            return assign(
                self.st, value, ColumnDesc(column.position, column.name, type_.oid, type_.typmod), place
            )

        return with_part(exprs, target, old, value_as)

    def _whole(self, values: dict[int, Expr], partly: set[int]) -> dict[int, Expr]:
        """A domain judges a column when all its parts are assigned."""
        for position in sorted(partly):
            values[position] = assign(self.st, values[position], self.target.table.column_at(position))
        return values

    # --- shared

    def condition(self, node: ast.Expr, exprs: ExprBinder, what: str) -> Expr:
        """One with its subqueries inside it."""
        return inlined(self.st, exprs.applies, exprs.bind_condition(node, what))

    def in_place(
        self, exprs: ExprBinder, values: tuple[tuple[int, Expr], ...]
    ) -> tuple[tuple[int, Expr], ...]:
        """Values by position, with their subqueries inside them."""
        made = all_inlined(self.st, exprs.applies, [value for _, value in values])
        return tuple(zip([position for position, _ in values], made, strict=True))

    def _scope(self, table: TableDesc, columns: tuple[Col, ...], alias: str) -> Scope:
        scope = Scope()
        visible = [(c.name, col) for c, col in zip(table.columns, columns, strict=True) if not c.hidden]
        scope.add_table(alias, [n for n, _ in visible], [c for _, c in visible])
        return scope

    def checks(self, table: TableDesc, columns: tuple[Col, ...]) -> tuple[tuple[str, Expr], ...]:
        """The CHECK constraints over the table's columns."""
        if not table.checks and table.bound is None:
            return ()
        exprs = ExprBinder(
            self.st, self._scope(table, columns, table.name), no_rows, clause="check constraints"
        )
        found = [
            (c.name, exprs.bind_condition(parse_expression(c.expression), "CHECK")) for c in table.checks
        ]
        if table.bound is not None:
            found.append((PARTITION_CHECK, partition_condition(exprs, table)))
        return tuple(found)

    def generated(
        self, table: TableDesc, columns: tuple[Col, ...], assigned: Collection[int] | None = None
    ) -> tuple[tuple[int, Expr], ...]:
        """What the generated columns hold, over the table's columns; those alone that depend on what is assigned."""
        found = [column for column in table.columns if column.generated is not None]
        if not found or is_append_rel(table):
            return ()
        exprs = ExprBinder(
            self.st, self._scope(table, columns, table.name), no_rows, clause="column generation expressions"
        )
        bound = [
            (c.position, assign(self.st, exprs.bind(parse_expression(c.generated or "")), c)) for c in found
        ]
        # All are computed at once: an index's expression takes what a generated column will hold, not what it held.
        positions = {col.id: c.position for c, col in zip(table.columns, columns, strict=True)}
        made = dict(bound)
        bound = [
            (p, transform(expr, lambda e: made.get(positions[e.id]) if isinstance(e, Col) else None))
            for p, expr in bound
        ]
        # While an index is being built, a row may lack its values yet, and move to where the building has been.
        if assigned is None or not all(index.valid for index in table.indexes):
            return tuple(bound)
        ids = {col.id for c, col in zip(table.columns, columns, strict=True) if c.position in assigned}
        return tuple((p, expr) for p, expr in bound if p in assigned or ids & columns_of(expr).keys())

    def _returning(
        self, targets: tuple[ast.Target, ...], scope: Scope
    ) -> tuple[tuple[Expr, ...] | None, tuple[str, ...]]:
        if not targets:
            return None, ()
        exprs = self.queries.exprs(scope, "RETURNING")
        bound: list[Expr] = []
        names: list[str] = []
        for target in targets:
            if isinstance(target.expr, ast.Star):
                for name, expr in expand_star(scope, target.expr):
                    names.append(name)
                    bound.append(expr)
                continue
            if isinstance(target.expr, ast.FieldSelect) and target.expr.field == "*":
                fields = all_fields(self.st, exprs.bind(target.expr.base))
                names += [name for name, _ in fields]
                bound += [field for _, field in fields]
                continue
            bound.append(exprs.bind_known(target.expr))
            names.append(target.alias or output_name(target.expr))
        return all_inlined(self.st, exprs.applies, bound), tuple(names)


def _holds(column: ColumnDesc, expr: ast.Expr) -> bool:
    """Whether it is the hidden column of an index over this expression."""
    return (
        column.hidden
        and column.generated is not None
        and _plain(parse_expression(column.generated)) == _plain(expr)
    )


def _conjuncts(expr: ast.Expr) -> list[ast.Expr]:
    expr = _plain(expr)
    if isinstance(expr, ast.BoolOp) and expr.op == "AND":
        return [part for arg in expr.args for part in _conjuncts(arg)]
    return [expr]


def _plain(expr: ast.Expr) -> ast.Expr:
    """The expression with its columns named without their table."""
    return parse_expression(deparse(expr))


_IDENTITY_ALWAYS = 'Column "{}" is an identity column defined as GENERATED ALWAYS.'


_GENERATED = 'Column "{}" is a generated column.'


def _takes_value(column: ColumnDesc, overriding: str | None) -> bool:
    """Whether INSERT stores the value given for a column; 428C9 where none may be given."""
    if column.generated is not None:
        raise sql_error(
            "428C9",
            f'cannot insert a non-DEFAULT value into column "{column.name}"',
            detail=_GENERATED.format(column.name),
        )
    if overriding == "USER":
        return not column.identity
    if column.identity == "a" and overriding is None:
        raise sql_error(
            "428C9",
            f'cannot insert a non-DEFAULT value into column "{column.name}"',
            detail=_IDENTITY_ALWAYS.format(column.name),
            hint="Use OVERRIDING SYSTEM VALUE to override.",
        )
    return True


def _refuse_default(part: ast.Expr | None, value: ast.Expr) -> None:
    if part is not None and isinstance(value, ast.Default):
        what = "a subfield" if isinstance(part, ast.FieldSelect) else "an array element"
        raise sql_error("0A000", f"cannot set {what} to DEFAULT", position=part.pos)


__all__ = ["UNKNOWN", "BoundDml", "Conflict", "DmlBinder", "column_type", "default_of", "parse_expression"]
