"""Generates random queries whose results are fully determined, so that txndb and PostgreSQL must agree on them.

To that end, LIMIT is used only after an ORDER BY over all columns, window frames include all peer rows or none, and
order-sensitive aggregates have an ORDER BY. Where SQL may return any of several equal values, such as 1.0 or 1.00 after
DISTINCT, the query normalizes the value.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from tests.fuzz.differential.calls import PARTIAL
from tests.fuzz.differential.expressions import COMPARISONS, DEPTH_MAX, Expressions, Scope, canonical
from tests.fuzz.differential.schema import Table
from tests.fuzz.differential.tree import NOTHING, Constant, Node, Statement, clause, listed, sql
from tests.fuzz.differential.values import FAMILIES

AGGREGATES: Final = (
    ("int", "count({})", ""),
    ("int", "count(DISTINCT {})", ""),
    ("int", "bit_or({})", "int"),
    ("num", "sum({}::bigint)", "int"),
    ("num", "avg({})", "int"),
    ("num", "sum({})", "num"),
    ("num", "sum(DISTINCT {}::bigint)", "int"),
    ("num", "avg({})", "num"),
    ("num", "var_pop({})", "int"),
    ("money", "sum({})", "money"),
    ("interval", "sum({})", "interval"),
    ("interval", "avg({})", "interval"),
    ("bool", "bool_and({})", "bool"),
    ("bool", "bool_or({})", "bool"),
    ("multirange", "range_agg({})", "range"),
)
"""The aggregates to generate, as (result type family, SQL template, argument type family or "" for any)."""
SOURCE: Final = "source"
JOINS: Final = ("JOIN", "JOIN", "LEFT JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN", "CROSS JOIN")
SET_OPERATIONS: Final = ("UNION", "UNION ALL", "INTERSECT", "INTERSECT ALL", "EXCEPT", "EXCEPT ALL")
DIRECTIONS: Final = ("", "", " DESC", " NULLS FIRST", " DESC NULLS LAST")
FRAMES: Final = (
    "",
    " RANGE BETWEEN CURRENT ROW AND UNBOUNDED FOLLOWING",
    " GROUPS BETWEEN 1 PRECEDING AND 1 FOLLOWING",
    " GROUPS 1 PRECEDING EXCLUDE GROUP",
    " RANGE UNBOUNDED PRECEDING EXCLUDE TIES",
)


class Query(NamedTuple):
    """A generated SELECT statement and the type family of each result column."""

    node: Node
    families: tuple[str, ...]


def _query(text: str, columns: Sequence[Node], *parts: Node) -> Query:
    """Build a `Query` from the SQL template `text`, filling its first `{}` with `columns` and the rest with `parts`.

    When a failing statement is minimized, this query may be replaced by one of its subqueries with the same column
    types.
    """
    families = tuple(column.kind for column in columns)
    return Query(Node(f"query of {families}", text, (listed(columns), *parts)), families)


class Queries(Expressions):
    """Generates random SELECT statements over the given tables."""

    def query(self) -> Statement:
        draw = self.shapes.random()
        if draw < 0.12:
            return self._calculation()
        if draw < 0.2:
            return self._index_order()
        if draw < 0.3:
            table = self.pick(self.tables)
            lock = clause(" FOR UPDATE") if table.kind in "rp" and self.chance(0.2) else NOTHING
            node = sql(f"SELECT * FROM {table.name} WHERE {{}}{{}}", self.index_search(table), lock)
            return Statement(node, reads_only=True)
        if draw < 0.42:
            return Statement(self._nested_calls(), reads_only=True)
        kinds = (self.select, self.select, self._one_table, self._distinct_on, self._grouped, self._grouped)
        query = self.pick(
            (*kinds, self._set_operation, self._cte, self._lateral, self._window, self._unnested)
        )()
        if self.chance(0.7) or not all(FAMILIES[family].ordered for family in query.families):
            return Statement(query.node, reads_only=True)
        source, scope = self.subquery(query)
        return self._sorted(scope.columns, source)

    def subquery(self, query: Query) -> tuple[Node, Scope]:
        """Wrap `query` as an aliased subquery for a FROM clause. Return the subquery and its columns."""
        alias = self.alias()
        names = [f"x{i}" for i in range(len(query.families))]
        columns = tuple(Node(family, f"{alias}.x{i}") for i, family in enumerate(query.families))
        return Node(SOURCE, f"({{}}) {alias}({', '.join(names)})", (query.node,)), Scope(columns)

    def where(self, scope: Scope, share: float = 0.75) -> Node:
        return self.optional(share, lambda: clause(" WHERE {}", self.condition(scope)))

    def _canonical(self, query: Query) -> Query:
        if all(FAMILIES[family].canonical == "{}" for family in query.families):
            return query
        source, scope = self.subquery(Query(Node("", query.node.text, query.node.parts), query.families))
        return _query("SELECT {} FROM {}", [canonical(c.kind, c) for c in scope.columns], source)

    def _sorted(self, keys: Sequence[Node], source: Node, direction: str | None = None) -> Statement:
        order = ", ".join(f"{key}{self.pick(DIRECTIONS) if direction is None else direction}" for key in keys)
        limit = self.optional(0.4, lambda: clause(" LIMIT {}", self._count()))
        offset = self.optional(0.2, lambda: clause(" OFFSET {}", self._count()))
        columns = sql(", ".join(str(canonical(key.kind, key)) for key in keys))
        node = sql(f"SELECT {{}} FROM {{}} ORDER BY {order}{{}}{{}}", columns, source, limit, offset)
        return Statement(node, reads_only=True, ordered=True)

    def _count(self) -> Node:
        return Constant("", "int", value=str(self.constants.randint(0, 5)))

    def index_search(self, table: Table) -> Node:
        """Return a WHERE condition that one of the table's indexes is likely to serve.

        It has equalities on the index's leading columns and any comparison on the next column. It may also repeat the
        expression or predicate of an expression index or partial index.
        """
        columns = self.pick([index.columns for index in table.indexes] or [table.columns])
        keys = [Node(c.family, c.name) for c in columns if FAMILIES[c.family].ordered]
        keys = keys[: self.shapes.randint(1, 3)]
        conditions = [self.restrict(key, self.pick(("=", "=", "IN"))) for key in keys[:-1]]
        for key in keys[-1:] * self.pick((1, 1, 2)):
            conditions.append(self.restrict(key, self.pick(("IN", *COMPARISONS))))
        if not conditions or self.chance(0.3):
            scope = Scope(tuple(Node(c.family, c.name) for c in columns or table.columns), subqueries=False)
            conditions[-1:] = [self._predicate(scope, DEPTH_MAX - 1)]
        if table.indexed and self.chance(0.7):
            drawn = self.pick(table.indexed)
            conditions.append(drawn if drawn.kind == "bool" else self.restrict(drawn, self.pick(COMPARISONS)))
        return listed((clause("{}", condition) for condition in conditions), " AND ")

    def _index_order(self) -> Statement:
        """Return a single-table query whose ORDER BY usually matches the columns of an index."""
        table = self.pick(self.tables)
        columns = self.pick([table.columns[:2], *(index.columns for index in table.indexes)])
        keys = [Node(c.family, f"a.{c.name}") for c in columns if FAMILIES[c.family].ordered]
        if not keys:
            return self._calculation()
        where = self.optional(0.6, lambda: clause(" WHERE {}", self.index_search(table)))
        return self._sorted(keys, sql(f"{table.name} a{{}}", where), self.pick(DIRECTIONS))

    def _calculation(self) -> Statement:
        """Return a SELECT of one call that may raise an error, such as a division, on constants or on a
        table's rows.
        """
        if self.chance(0.4):
            node = sql(
                "SELECT {}", self.partial(self.family(Scope(), ordered=False), Scope(subqueries=False))
            )
            return Statement(node, reads_only=True, one_error=True)
        table, scope = self.table()
        value = self.call_on(self.pick(scope.columns), scope, PARTIAL)
        node = sql(f"SELECT {{}} FROM {table}{{}}", sql(value.text, *value.parts), self.where(scope, 0.5))
        return Statement(node, reads_only=True)

    def _nested_calls(self) -> Node:
        """Return a query with nested calls, so that outer functions receive NULLs and edge cases from inner ones."""
        table, scope = self.table()
        columns = []
        for _ in range(8):
            value = self.call_on(self.pick(scope.columns), scope)
            compares = FAMILIES[value.kind].ordered and self.chance(0.4)
            value = self.restrict(value, self.pick(COMPARISONS)) if compares else self.call_on(value, scope)
            columns.append(clause("{}", value))
        return sql(f"SELECT {{}} FROM {table}", listed(columns))

    def _distinct_on(self) -> Query:
        table, scope = self.table()
        keys = [column for column in scope.columns if FAMILIES[column.kind].ordered]
        if not keys:
            return self.select()
        key, value = self.pick(keys), self.pick(scope.columns)
        order = f"{key}{self.pick(DIRECTIONS)}, {value}::text || '', concat({value})"
        text = f"SELECT DISTINCT ON ({key}) {{}} FROM {table}{{}} ORDER BY {order}"
        return _query(text, [canonical(key.kind, key), value], self.where(scope))

    def _one_table(self) -> Query:
        table, scope = self.table()
        columns = [self.call_on(c, scope) if self.chance(0.5) else c for c in self.some(scope.columns, 3)]
        return _query(f"SELECT {{}} FROM {table}{{}}", columns, self.where(scope, 0.9))

    def select(self, families: Sequence[str] = (), depth: int = 0) -> Query:
        source, scope = self._sources(depth)
        wanted = families or [self.family(scope, ordered=False) for _ in range(self.pick((1, 2, 3)))]
        columns = [self.expression(family, scope, self.pick((1, 2))) for family in wanted]
        if self.chance(0.25) and all(FAMILIES[family].ordered for family in wanted):
            return self._canonical(_query("SELECT DISTINCT {} FROM {}{}", columns, source, self.where(scope)))
        return _query("SELECT {} FROM {}{}", columns, source, self.where(scope))

    def _grouped(self, depth: int = 0) -> Query:
        source, scope = self._sources(depth)
        keys = [self.expression(self.family(scope), scope, 2) for _ in range(self.pick((0, 1, 1, 2)))]
        groups = ", ".join(str(i + 1) for i in range(len(keys)))
        if keys and self.chance(0.15):
            keys = [c for c in self.some(scope.columns, 2) if FAMILIES[c.kind].ordered]
            groups = f"{self.pick(('ROLLUP', 'CUBE'))} ({', '.join(map(str, keys))})"
        columns = [*keys, *(self._aggregate(scope) for _ in range(self.pick((1, 2))))]
        having = self.optional(0.2, lambda: self._having(scope))
        text = f"SELECT {{}} FROM {{}}{{}}{f' GROUP BY {groups}' if keys else ''}{{}}"
        query = _query(text, columns, source, self.where(scope, 0.5), having)
        return query if all(FAMILIES[key.kind].canonical == "{}" for key in keys) else self._canonical(query)

    def _having(self, scope: Scope) -> Node:
        aggregate = self._aggregate(scope)
        return clause(
            f" HAVING {{}} {self.pick(('=', '<>', '<', '>='))} {{}}", aggregate, self.constant(aggregate.kind)
        )

    def _aggregate(self, scope: Scope, over: str = "") -> Node:
        only = self.optional(0.15, lambda: clause(" FILTER (WHERE {})", self.condition(scope.plain(), 2)))
        family = self.family(scope)
        value = self.expression(family, scope, 2)
        if FAMILIES[family].min_max and self.chance(0.35):
            return canonical(family, sql(f"{self.pick(('min', 'max'))}({{}}){{}}{over}", value, only))
        if not over and scope.of(family) and self.chance(0.3):
            column = self.pick(scope.of(family))
            order = f"ORDER BY {column}{self.pick(DIRECTIONS)}"
            if self.chance(0.3):
                call = self.pick(("percentile_disc(0.5)", "mode()"))
                return canonical(family, sql(f"{call} WITHIN GROUP ({order}){{}}", only))
            calls = [f"jsonb_agg({column}", f"string_agg({column}::text, ','", f"array_agg({column}"]
            call = self.pick(
                calls[:2] if FAMILIES[family].element else calls
            )  # array_agg fails for some arrays
            return Node(
                "text", f"({call} {order}, {column}::text || '', concat({column})){{}})::text", (only,)
            )
        if self.chance(0.2):
            return Node("int", f"count(*){{}}{over}", (only,))
        result, text, wanted = self.pick([a for a in AGGREGATES if not (over and "DISTINCT" in a[1])])
        return Node(
            result, f"{text}{{}}{over}", (self.expression(wanted, scope, 2) if wanted else value, only)
        )

    def _window(self) -> Query:
        source, scope = self._sources(1)
        keys = [column for column in scope.columns if FAMILIES[column.kind].ordered]
        if not keys:
            return self.select()
        partition = f"PARTITION BY {self.pick(keys)} " if self.chance(0.5) else ""
        window = f" OVER ({partition}ORDER BY {self.pick(keys)}{self.pick(DIRECTIONS)}{self.pick(FRAMES)})"
        family, rank = self.pick((("int", "rank()"), ("int", "dense_rank()"), ("float", "cume_dist()")))
        value = Node(family, rank + window) if self.chance(0.3) else self._aggregate(scope, window)
        return _query(
            "SELECT {} FROM {}{}", [self.pick(scope.columns), value], source, self.where(scope, 0.3)
        )

    def _sources(self, depth: int) -> tuple[Node, Scope]:
        source, scope = self._source(depth)
        for _ in range(self.pick((0, 0, 1, 1, 1, 2)) if depth == 0 else self.pick((0, 0, 0, 1))):
            other, more = self._source(depth + 1)
            join, equal = self.pick(JOINS), self.pairs(scope, more, "=")
            if join == "FULL JOIN" and equal:  # PostgreSQL supports FULL JOIN only on equality
                source = Node(SOURCE, f"{{}} FULL JOIN {{}} ON {self.pick(equal)}", (source, other))
            elif join in ("FULL JOIN", "CROSS JOIN"):
                source = Node(SOURCE, "{} CROSS JOIN {}", (source, other))
            else:
                source = Node(SOURCE, f"{{}} {join} {{}} ON {{}}", (source, other, self.on(scope, more)))
            scope += more
        return source, scope

    def _source(self, depth: int) -> tuple[Node, Scope]:
        if depth > 1 or self.chance(0.85):
            table, scope = self.table()
            return Node(SOURCE, table), scope
        return self.subquery(self.select(depth=2) if self.chance(0.7) else self._grouped(2))

    def on(self, left: Scope, right: Scope) -> Node:
        """Return a join condition, mostly an equality of columns."""
        pairs = self.pairs(
            left, right, self.pick(("=", "=", "=", "=", "<", ">=", "<>", "IS NOT DISTINCT FROM"))
        )
        conditions = [self.pick(pairs)] if pairs and self.chance(0.9) else []
        if not conditions or self.chance(0.25):
            conditions.append(self.condition(self.pick((left + right, left, right)), 2))
        return listed(conditions, " AND ")

    def _set_operation(self) -> Query:
        scope = self.table()[1]
        families = tuple(self.family(scope) for _ in range(self.pick((1, 1, 2))))
        node = self.select(families, 2).node
        for _ in range(self.pick((1, 1, 2))):
            node = sql(f"({{}}) {self.pick(SET_OPERATIONS)} ({{}})", node, self.select(families, 2).node)
        return self._canonical(Query(node, families))

    def _cte(self) -> Query:
        """Return a query that joins a common table expression with itself."""
        query = self.select(depth=1)
        names = [f"x{i}" for i in range(len(query.families))]
        one, two = (Scope(tuple(Node(f, f"{a}.x{i}") for i, f in enumerate(query.families))) for a in "pq")
        stored = self.pick(("", "MATERIALIZED ", "NOT MATERIALIZED "))
        join = self.pick(JOINS[:5])
        text = f"WITH w({', '.join(names)}) AS {stored}({{}}) SELECT p.*, q.x0 FROM w p {join} w q ON {{}}"
        return Query(sql(text, query.node, self.on(one, two)), (*query.families, query.families[0]))

    def _lateral(self) -> Query:
        """Return a query that joins a table with a correlated LATERAL subquery that has a LIMIT."""
        (table, scope), (other, inner) = self.table(), self.table()
        column = self.pick(inner.columns)
        join, on = self.pick((("CROSS JOIN", ""), ("LEFT JOIN", " ON true")))
        order = f"{column}::text || '', concat({column})"
        rows = f"SELECT {column} AS x FROM {other} WHERE {{}} ORDER BY {order} LIMIT {{}}"
        columns = [self.pick(scope.columns), Node(column.kind, "l.x")]
        text = f"SELECT {{}} FROM {table} {join} LATERAL ({rows}) l{on}"
        return _query(text, columns, self.on(scope, inner), self._count())

    def _unnested(self) -> Query:
        table, scope = self.table()
        arrays = [column.kind for column in scope.columns if FAMILIES[column.kind].element]
        family = self.pick(arrays or ["ints", "texts", "nums"])
        if family == "pairs":  # unnest would return their fields
            return self.select()
        columns = (Node(FAMILIES[family].element, "u.x"), Node("int", "u.n"))
        text = f"SELECT {{}} FROM {table}, unnest({{}}) WITH ORDINALITY u(x, n){{}}"
        array = self.expression(family, scope, DEPTH_MAX - 1)
        return _query(text, columns, array, self.where(scope + Scope(columns), 0.5))
