"""Translates logical plans to SQL for DuckDB.

Scans, filters, projections and inner joins are merged into one SELECT, so that DuckDB is free to order the joins. Most
other operators wrap their input in a subquery. All names in the SQL are generated and unique.

In a distributed query, each table is read by a fragment: a separate query that runs on the nodes that hold the table's
ranges. A fragment includes the filters, projections and partial aggregates directly above the scan.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from itertools import count
from typing import Any, Final, NamedTuple

from txndb.errors import ColumnarError
from txndb.primitives.datum import Datum
from txndb.sql.catalog.columnar import (
    ColumnarSql,
    ColumnSummary,
    CopiedTable,
    Fragment,
    Summaries,
    columnar_option,
    copied_table,
    duckdb_type,
)
from txndb.sql.catalog.descriptors import ColumnDesc, TableDesc
from txndb.sql.columnar import values as v
from txndb.sql.columnar.aggregates import ROWS_MAX, Accumulate, aggregate, count_of, sort_item, window
from txndb.sql.columnar.conditions import Conditions, reads_outer
from txndb.sql.columnar.expressions import Expressions, Parameters
from txndb.sql.columnar.values import Value
from txndb.sql.plan import logical as lo
from txndb.sql.plan.expr import Col, Expr, columns_of
from txndb.sql.plan.logical import ApplyKind, JoinKind
from txndb.sql.types.representations import ValueKind
from txndb.sql.types.zones import UTC, Zone

GROUPING_DEPTH_MAX: Final = 14
"""The deepest nesting of GROUP BY, DISTINCT and deduplicating set operations that is translated.

Each level doubles DuckDB's planning time, and planning cannot be interrupted (rule V7).
"""
_PARAMETER: Final = re.compile(r"\$(p\d+)")
_DECORRELATED: Final = (lo.Scan, lo.Filter, lo.Project, lo.Aggregation, lo.Apply)
"""The operators, besides inner joins, that may appear above a reference to an outer row in a correlated subquery.

A query with any other operator there is not translated, so that DuckDB never has to decorrelate it.
"""


class Relation(NamedTuple):
    """The clauses of a SELECT that is being built."""

    source: str
    values: dict[int, Value]
    """The value of each column, by id. Columns that nothing reads are missing."""
    conditions: tuple[str, ...] = ()
    order: tuple[tuple[str, str], ...] = ()
    """The keys and directions of the order that the rows must have."""
    beside: CopiedTable | None = None
    """If this SELECT is a fragment of a distributed query, the table on whose nodes it will run. Otherwise None."""

    @property
    def from_where(self) -> str:
        return self.source + (f" WHERE {' AND '.join(self.conditions)}" if self.conditions else "")

    @property
    def order_by(self) -> str:
        return f" ORDER BY {', '.join(map(' '.join, self.order))}" if self.order else ""


class SelectList:
    """The select list of a generated subquery. `define` adds an expression, once, and returns its column name."""

    def __init__(self, new_name: Callable[[str], str]) -> None:
        self._new_name = new_name
        self.names: dict[str, str] = {}

    def define(self, sql: str) -> str:
        if sql not in self.names:
            self.names[sql] = self._new_name(sql)
        return self.names[sql]

    def __str__(self) -> str:
        return (
            ", ".join(f"{sql} AS {name}" for sql, name in self.names.items()) or f"1 AS {self._new_name('1')}"
        )


class Translator:
    """Translates one plan, or raises `ColumnarError`. The planner creates it without arguments, to test whether a
    plan can be translated.
    """

    def __init__(
        self,
        summaries: Summaries | None = None,
        constants: Mapping[int, Datum] | None = None,
        zone: Zone = UTC,
        *,
        is_distributed: bool = False,
    ) -> None:
        self.parameters = Parameters(constants)
        self.fragments: list[Fragment] = []
        self.tables: dict[int, TableDesc] = {}
        self.columns_read: list[tuple[TableDesc, int]] = []
        """The table of each scan, and how many columns it reads."""
        self._summaries = summaries
        self._zone = zone
        self._is_distributed = is_distributed
        self._numbers = count(1)
        self._conditions = Conditions()
        self._grouping_depth = 0
        self._outer: dict[int, Value] = {}
        self._correlated: set[int] = set()
        self._sets: dict[int, tuple[Value, str]] = {}
        self._ctes: dict[int, tuple[str, Relation]] = {}

    def query(self, node: lo.Logical) -> tuple[ColumnarSql, list[Col]]:
        """Return the DuckDB query for a plan, and the plan columns that it outputs. NUMERIC values are
        output as text.
        """
        try:
            rows = self._local(node)
        except RecursionError:
            raise ColumnarError("the statement is nested too deeply") from None
        if any(column.id in self._sets for column in node.columns):
            raise ColumnarError("the result of an IN subquery cannot be passed to the row executor")
        columns = [column for column in node.columns if column.id in rows.values]
        outputs = [_output(rows.values[column.id]) for column in columns] or ["true"]
        ctes = ", ".join(f"{name} AS MATERIALIZED {one.source}" for name, one in self._ctes.values())
        select = ", ".join(f"{sql} AS {self._name()}" for sql in outputs)
        return self._sql(
            f"{ctes and f'WITH {ctes} '}SELECT {select} FROM {rows.from_where}{rows.order_by}"
        ), columns

    def _sql(self, text: str) -> ColumnarSql:
        if len(text) > v.TEXT_CHARACTERS_MAX:
            raise ColumnarError("the statement is too large")
        return ColumnarSql(text, {name: self.parameters.values[name] for name in _PARAMETER.findall(text)})

    def _name(self) -> str:
        return f"n{next(self._numbers)}"

    def _column_name(self, definition: str) -> str:
        name = self._name()
        self._conditions.note_definition(name, definition)
        return name

    def _filtered(self, rows: Relation, exprs: Sequence[Expr]) -> Relation:
        return rows._replace(
            conditions=(*rows.conditions, *self._conditions.translate(self._over(rows), exprs))
        )

    def _over(self, *relations: Relation) -> Expressions:
        columns = {column: value for one in relations for column, value in one.values.items()}
        return Expressions(self.parameters, self._zone, columns, self._outer, self._sets)

    def _relation(self, node: lo.Logical) -> Relation:
        translate = _OPERATORS.get(type(node))
        if translate is None:
            raise ColumnarError("the query reads something other than tables")
        may_correlate = isinstance(node, _DECORRELATED) or (
            isinstance(node, lo.Join) and node.kind == JoinKind.INNER
        )
        if self._correlated and not may_correlate and lo.outer_params(node) & self._correlated:
            raise ColumnarError("this kind of correlated subquery is not supported")
        groups = isinstance(node, lo.Aggregation | lo.Distinct) or (
            isinstance(node, lo.SetOp) and not node.all
        )
        self._grouping_depth += groups
        if self._grouping_depth > GROUPING_DEPTH_MAX:
            raise ColumnarError("the statement is nested too deeply")
        rows = translate(self, node)
        self._grouping_depth -= groups
        if len(rows.source) > v.TEXT_CHARACTERS_MAX:
            raise ColumnarError("the statement is too large")
        return rows

    def _local(self, node: lo.Logical) -> Relation:
        return self._gathered(self._relation(node))

    def _gathered(self, rows: Relation) -> Relation:
        return rows if rows.beside is None else self._closed(rows)

    def _input(self, node: lo.Logical) -> Relation:
        """Translate an operator's input, so that the operator can be added to the same SELECT.

        If the input is a per-node fragment and the operator reads a value from an enclosing query, the fragment is
        ended first.
        """
        rows = self._relation(node.inputs()[0])
        return self._gathered(rows) if any(map(reads_outer, lo.exprs_of(node))) else rows

    def _subquery(self, select: SelectList, rows: Relation, tail: str = "") -> str:
        """Complete a SELECT, and return the SQL by which a FROM clause reads it.

        That is the SELECT in parentheses, or, if it runs on a table's nodes, the name of a new entry in
        `self.fragments`.
        """
        text = f"SELECT {select} FROM {rows.from_where}{tail}"
        if rows.beside is None:
            return f"({text})"
        self.fragments.append(Fragment(self._name(), rows.beside, self._sql(text)))
        return self.fragments[-1].name

    def _closed(self, rows: Relation, tail: str = "", select: SelectList | None = None) -> Relation:
        """Wrap a relation in a subquery, and return a relation that selects from it."""
        select = select or SelectList(self._column_name)
        values = {column: value.mapped(select.define) for column, value in rows.values.items()}
        order = tuple((select.define(key), direction) for key, direction in rows.order)
        return Relation(self._subquery(select, rows, tail), values, (), order)

    # --- scans

    def _scan(self, node: lo.Scan) -> Relation:
        if node.lock or node.wait_policy:
            raise ColumnarError("the query locks rows")
        own = {column.id for column in node.columns}
        needed = own if node.needed is None else own & node.needed
        read = needed.union(*map(columns_of, node.filters))
        if node.child_scans is None:
            rows = self._table(node, read)
        else:
            rows = self._union(
                [self._child_scan(node, child, read) for child in node.child_scans], "UNION ALL"
            )
        early = [one for one in node.filters if not reads_outer(one)]
        rows = self._filtered(rows, early)
        if late := [one for one in node.filters if reads_outer(one)]:
            rows = self._filtered(self._gathered(rows), late)
        return rows._replace(
            values={column: value for column, value in rows.values.items() if column in needed}
        )

    def _child_scan(self, node: lo.Scan, child: lo.Scan, read: set[int]) -> Relation:
        rows = self._table(child, read)
        if rows.values.keys() != read:
            raise ColumnarError("a system column of a partitioned or inherited table is not supported")
        early = [one for one in node.filters if not reads_outer(one)] if self._is_distributed else []
        return self._gathered(self._filtered(rows, early))

    def _table(self, node: lo.Scan, read: set[int]) -> Relation:
        table = node.table
        alias = self._name()
        if columnar_option(table) == "off":
            raise ColumnarError(f'the table "{table.name}" has columnar = off')
        copied = copied_table(table, 0)
        self.tables[table.id] = table
        pairs = zip(table.columns, node.columns, strict=True)
        values = {
            col.id: self._column(table, copied, column, col, alias) for column, col in pairs if col.id in read
        }
        self.columns_read.append((table, len(values)))
        return Relation(
            f"{copied.placeholder} AS {alias}", values, beside=copied if self._is_distributed else None
        )

    def _column(
        self, table: TableDesc, copied: CopiedTable, column: ColumnDesc, col: Col, alias: str
    ) -> Value:
        if column.virtual or duckdb_type(col.type) is None:
            raise ColumnarError(f'the type {col.type} of column "{column.name}" is not supported')
        summary = (
            ColumnSummary() if self._summaries is None else self._summaries[copied.name].get(column.position)
        )
        if summary is None:
            raise ColumnarError(
                f'column "{column.name}" of "{table.name}" has a value that DuckDB cannot store'
            )
        lowest, scale = summary.scales or (0, 0)
        value = Value(f"{alias}.c{column.position}", col.type, (1 << summary.bits) - 1, scale)
        if (
            col.type.kind == ValueKind.INT and summary.bits == 8 * col.type.length
        ):  # Only the magnitude of the type's minimum needs all of its bits.
            return value._replace(bound=1 << summary.bits - 1)
        if col.type.kind != ValueKind.DECIMAL or lowest == scale:
            return value
        own = f"{alias}.s{column.position}"
        wide = v.integer_type(max(value.bound, 10 ** (scale - lowest)))
        factors = " ".join(
            f"WHEN {one} THEN {v.literal(10 ** (scale - one)).sql}" for one in range(lowest, scale + 1)
        )
        return value._replace(
            sql=f"(CAST({value.sql} AS {wide}) * CASE {own} {factors} END)", display_scale=own
        )

    # --- operators with one input

    def _filter(self, node: lo.Filter) -> Relation:
        return self._filtered(self._input(node), node.conditions)

    def _barrier(self, node: lo.Barrier) -> Relation:
        """Translate a security barrier as a subquery with a huge LIMIT, below which DuckDB pushes no condition.

        Otherwise a user's condition could raise an error on a row that the user may not see, which EXPLAIN would
        reveal.
        """
        rows = self._relation(node.input)
        return self._closed(rows, f"{rows.order_by} LIMIT {ROWS_MAX}")

    def _project(self, node: lo.Project) -> Relation:
        rows = self._input(node)
        given = self._over(rows)
        return rows._replace(
            values={column: given.value(expr) for column, expr in node.definitions().items()}
        )

    def _sort(self, node: lo.Sort) -> Relation:
        rows = self._local(node.input)
        given = self._over(rows)
        order = [sort_item(given.value(item.expr), item.descending, item.nulls_first) for item in node.items]
        return self._closed(rows._replace(order=(*order, *rows.order)))  # the sort is stable

    def _limit(self, node: lo.Limit) -> Relation:
        rows = self._local(node.input)
        given = self._over()
        tail = rows.order_by
        for word, bound in (("LIMIT", node.limit), ("OFFSET", node.offset)):
            if bound is not None and (number := count_of(given, bound, 0)) is not None:
                tail += f" {word} {number}"
        return self._closed(rows, tail)

    def _grouped(
        self,
        rows: Relation,
        keys: dict[int, Value],
        calls: Callable[[Callable[[bool], Accumulate]], dict[int, Value]],
    ) -> Relation:
        """Translate a GROUP BY on `keys`. In a distributed query, each node computes partial aggregates, which are
        merged.

        `calls` translates the aggregates, and returns them by column id. It is given a function that takes a DISTINCT
        flag and returns the `Accumulate` to use.
        """
        inputs, groups, merged = (SelectList(self._column_name) for _ in range(3))

        def define(sql: str, merge: str) -> str:
            return (
                groups.define(sql) if rows.beside is None else merged.define(f"{merge}({groups.define(sql)})")
            )

        def accumulate(is_distinct: bool) -> Accumulate:
            return lambda function, argument: define(
                f"{function}({'DISTINCT ' * is_distinct}{inputs.define(argument)})",
                "sum" if function == "count" else function,
            )

        values = calls(accumulate)
        any_one = accumulate(False)
        names = [inputs.define(key.key) for key in keys.values()]
        for (column, key), name in zip(keys.items(), names, strict=True):
            sql = define(name, "") if key.key == key.sql else any_one("min", key.sql)
            values[column] = key._replace(
                sql=sql, display_scale=key.display_scale and any_one("min", key.display_scale)
            )
        if not groups.names:
            any_one("count", "1")
        partial_names = [groups.define(name) for name in names]
        below = Relation(f"(SELECT {inputs} FROM {rows.from_where})", {}, beside=rows.beside)
        source = self._subquery(groups, below, _group_by(names))
        if rows.beside is not None:
            source = self._subquery(merged, Relation(source, {}), _group_by(partial_names))
        return Relation(source, values)

    def _aggregation(self, node: lo.Aggregation) -> Relation:
        rows = self._input(node)
        if any(call.distinct for call in node.aggregates):
            rows = self._gathered(rows)
        given = self._over(rows)
        made = list(zip(node.columns[len(node.keys) :], node.aggregates, strict=True))
        return self._grouped(
            rows,
            {column.id: given.value(key) for column, key in zip(node.columns, node.keys, strict=False)},
            lambda accumulate: {
                column.id: aggregate(given, call, accumulate(call.distinct)) for column, call in made
            },
        )

    def _distinct(self, node: lo.Distinct) -> Relation:
        rows = self._input(node)
        if not node.on and not rows.order:
            return self._unique(rows, node.columns)
        rows = self._gathered(rows)
        keys = ", ".join(self._over(rows).value(key).key for key in node.on or node.columns)
        return self._closed(rows, f" QUALIFY row_number() OVER (PARTITION BY {keys}{rows.order_by}) = 1")

    def _unique(self, rows: Relation, columns: Sequence[Col]) -> Relation:
        if not columns:
            raise ColumnarError("DISTINCT without columns is not supported")
        return self._grouped(
            rows, {column.id: self._over(rows).value(column) for column in columns}, lambda _: {}
        )

    def _window(self, node: lo.Window) -> Relation:
        rows = self._local(node.input)
        first = node.calls[0]
        if rows.order and not isinstance(node.input, lo.Window) and not first.order:
            raise ColumnarError("a window that relies on the order of its input is not supported")
        given = self._over(rows)
        select = SelectList(self._column_name)
        partition = [given.value(key) for key in first.partition]
        rows = rows._replace(
            order=tuple(sort_item(given.value(key), *direction) for key, *direction in first.order)
        )
        over = (
            f"PARTITION BY {', '.join(key.key for key in partition)}" if partition else ""
        ) + rows.order_by
        made = zip(node.columns[len(node.input.columns) :], node.calls, strict=True)
        values = {column.id: window(given, call, over, select.define) for column, call in made}
        order = (*((key.key, "ASC NULLS LAST") for key in partition), *rows.order)
        rows = self._closed(rows._replace(order=order), select=select)
        return rows._replace(values=rows.values | values)

    # --- operators with two inputs

    def _join(self, node: lo.Join) -> Relation:
        left = self._local(node.left)
        right = self._local(node.right)
        if node.kind == JoinKind.RIGHT:
            left, right = right, left
        if node.kind != JoinKind.INNER:
            left = self._closed(left) if node.kind == JoinKind.FULL else left
            right = self._closed(right)
        conditions = self._conditions.translate(
            self._over(left, right), node.conditions, left=left.values, is_inner=node.kind == JoinKind.INNER
        )
        values = left.values if node.kind in (JoinKind.SEMI, JoinKind.ANTI) else left.values | right.values
        order = left.order if node.keeps_order else ()
        if node.kind == JoinKind.INNER:
            conditions = (*left.conditions, *right.conditions, *conditions)
            return Relation(f"({left.source} CROSS JOIN {right.source})", values, conditions, order)
        kind = node.kind.replace("RIGHT", "LEFT")
        condition = " AND ".join(conditions) or "true"
        return Relation(
            f"({left.source} {kind} JOIN {right.source} ON {condition})", values, left.conditions, order
        )

    def _union(self, branches: Sequence[Relation], operator: str) -> Relation:
        """Combine relations that have the same columns with the set operator `operator`, such as "UNION ALL"."""
        if not branches:
            raise ColumnarError("a partitioned table has no partitions to scan")
        selects: list[list[str]] = [[] for _ in branches]

        def define(parts: list[str]) -> str:
            name = self._column_name(" ".join(parts))
            for select, part in zip(selects, parts, strict=True):
                select.append(f"{part} AS {name}")
            return name

        values = {
            column: v.one_of([branch.values[column] for branch in branches], first.type, define)
            for column, first in branches[0].values.items()
        }
        texts = [
            f"SELECT {', '.join(select) or 1} FROM {branch.from_where}"
            for select, branch in zip(selects, branches, strict=True)
        ]
        return Relation(f"({f' {operator} '.join(texts)})", values)

    def _set_operation(self, node: lo.SetOp) -> Relation:
        sides = []
        for side in node.inputs():
            rows = self._local(side)
            if rows.order and node.all:
                raise ColumnarError("UNION ALL of queries with ORDER BY is not supported")
            pairs = zip(node.columns, side.columns, strict=True)
            sides.append(
                rows._replace(values={own.id: self._over(rows).value(column) for own, column in pairs})
            )
        rows = self._union(sides, node.op + " ALL" * (node.all or node.op == "UNION"))
        if node.op == "UNION":
            return rows if node.all else self._unique(rows, node.columns)
        if not all(value.is_plain for value in rows.values.values()):
            raise ColumnarError(
                f"{node.op} of values that may be equal without being identical is not supported"
            )
        return rows

    def _apply(self, node: lo.Apply) -> Relation:
        if node.kind not in (ApplyKind.SCALAR, ApplyKind.EXISTS, ApplyKind.SET):
            raise ColumnarError("lateral and array subqueries are not supported")
        rows = None if node.first else self._local(node.input)
        for column, index in node.outer:
            assert rows is not None
            self._outer[index] = self._over(rows).value(column)
            self._correlated.add(index)
        inner = self._local(node.subplan)
        made = node.columns[-1].id
        self._correlated.difference_update(index for _, index in node.outer)
        if node.kind == ApplyKind.EXISTS:
            value = v.boolean(f"EXISTS (SELECT 1 FROM {inner.from_where})")
        else:
            value = self._over(inner).value(node.subplan.columns[0])
        if node.kind == ApplyKind.SCALAR:
            value = value.mapped(lambda sql: f"(SELECT {sql} FROM {inner.from_where})")
            if node.param is not None:
                self._outer[node.param] = value
        rows = rows or self._local(node.input)
        if node.kind == ApplyKind.SET:
            self._sets[made] = value, inner.from_where
            return rows
        return rows._replace(values=rows.values | {made: value})

    def _shared(self, node: lo.Shared) -> Relation:
        if node.number not in self._ctes:
            rows = self._local(node.input)
            values = {at: self._over(rows).value(column) for at, column in enumerate(node.input.columns)}
            self._ctes[node.number] = self._name(), self._closed(rows._replace(values=values))
        name, rows = self._ctes[node.number]
        values = {column.id: rows.values[at] for at, column in enumerate(node.columns)}
        return self._closed(rows._replace(source=name, values=values))


def _group_by(names: Sequence[str]) -> str:
    return f" GROUP BY {', '.join(names)}" if names else ""


def _output(value: Value) -> str:
    if value.type.kind == ValueKind.DECIMAL:
        return v.numeric_text(value)
    return f"CAST({value.sql} AS BIGINT)" if value.type.kind == ValueKind.INT else value.sql


_OPERATORS: Final[dict[type, Callable[[Translator, Any], Relation]]] = {
    lo.Scan: Translator._scan,
    lo.Filter: Translator._filter,
    lo.Barrier: Translator._barrier,
    lo.Project: Translator._project,
    lo.Sort: Translator._sort,
    lo.Limit: Translator._limit,
    lo.Aggregation: Translator._aggregation,
    lo.Distinct: Translator._distinct,
    lo.Window: Translator._window,
    lo.Join: Translator._join,
    lo.SetOp: Translator._set_operation,
    lo.Apply: Translator._apply,
    lo.Shared: Translator._shared,
}
