"""Generates random INSERT, UPDATE, DELETE and MERGE statements with deterministic effects.

Unique constraints are checked row by row in an unspecified order. UPDATE therefore sets a unique column to the same
value in all rows, so that any intermediate conflict is also a final one. INSERT … SELECT is ordered, because the
first of two rows with the same key wins. UPDATE … FROM assigns no value that depends on which joined row matches.
"""

from __future__ import annotations

from dataclasses import replace

from tests.fuzz.differential.expressions import Scope, scope_of
from tests.fuzz.differential.queries import Queries
from tests.fuzz.differential.schema import Column, Index, Table
from tests.fuzz.differential.tree import Node, Statement, clause, listed, sql
from tests.fuzz.differential.values import FAMILIES


class Dml(Queries):
    """Generates statements that change the rows of a table."""

    def dml(self, table: Table) -> Statement:
        kinds = (self.insert, self.insert, self._upsert, self._insert_select, self._merge)
        return self.pick((*kinds, self._update, self._update, self._update, self._delete, self._delete))(
            table
        )

    def _returning(self, table: Table) -> Node:
        scope = scope_of(table, table.name).plain()
        return self.optional(
            0.3, lambda: clause(" RETURNING *, {}", self.call_on(self.pick(scope.columns), scope))
        )

    def _cell(self, column: Column) -> Node:
        if self.chance(0.03):
            return Node("", "DEFAULT", column=column.name)
        family = self.comparable(column.family) if self.chance(0.2) else column.family
        typed = family != column.family or self.chance(0.3)
        value = self.constant(family, typed=typed, nulls=0.005 if column.not_null else 0.12)
        return replace(value, kind="", column=column.name)

    def _insert(self, table: Table, rows: Node, conflict: Node) -> Node:
        names = listed(Node("", column.name, column=column.name) for column in table.writable)
        return sql(
            f"INSERT INTO {table.name} ({{}}) {{}}{{}}{{}}", names, rows, conflict, self._returning(table)
        )

    def _values(self, table: Table, count: int) -> Node:
        rows = (clause("({})", listed(map(self._cell, table.writable))) for _ in range(count))
        return sql("VALUES {}", listed(rows))

    def insert(self, table: Table) -> Statement:
        conflict = self.optional(0.4, lambda: clause(" ON CONFLICT DO NOTHING"))
        return Statement(self._insert(table, self._values(table, self.pick((1, 1, 1, 2, 3))), conflict))

    def _upsert(self, table: Table) -> Statement:
        if not table.keys:
            return self.insert(table)
        scope = (scope_of(table, table.name) + scope_of(table, "excluded")).plain()
        key = ", ".join(column.name for column in self.pick(table.keys).columns)
        text = f" ON CONFLICT ({key}) DO UPDATE SET {{}}{{}}"
        conflict = clause(text, self._assignments(table, scope), self.where(scope, 0.3))
        return Statement(self._insert(table, self._values(table, self.pick((1, 1, 2))), conflict), lazy=True)

    def _insert_select(self, table: Table) -> Statement:
        source, scope = self.subquery(self.select([column.family for column in table.writable], depth=2))
        order = ", ".join(f"{column}::text || '', concat({column})" for column in scope.columns)
        rows = sql(f"SELECT * FROM (SELECT * FROM {{}} ORDER BY {order} LIMIT 4) s", source)
        return Statement(self._insert(table, rows, clause(" ON CONFLICT DO NOTHING")), lazy=True)

    def _assignments(self, table: Table, scope: Scope) -> Node:
        columns = self.some(table.writable, 2)
        if any(column.unique for column in columns):
            return sql(f"{columns[0].name} = {{}}", self._cell(columns[0]))
        return listed(clause("{}", self._assignment(column, scope)) for column in columns)

    def _assignment(self, column: Column, scope: Scope) -> Node:
        element = FAMILIES[column.family].element
        if element and self.chance(0.3):
            return sql(f"{column.name}[{{}}] = {{}}", self.word("small"), self.expression(element, scope, 2))
        if column.family == "pair" and self.chance(0.3):
            return sql(f"{column.name}.n = {{}}", self.expression("num", scope, 2))
        if self.chance(0.15):
            return sql(f"{column.name} = {{}}", self.partial(column.family, scope))
        return sql(f"{column.name} = {{}}", self.expression(self.comparable(column.family), scope))

    def _selection(self, table: Table, word: str) -> Node:
        """Return the part of an UPDATE or DELETE that selects its rows: a WHERE clause, sometimes with a join or
        RETURNING.

        `word` is the keyword that introduces the joined table: FROM for UPDATE, and USING for DELETE.
        """
        scope = scope_of(table, table.name)
        if self.chance(0.2):
            other, more = self.table()
            return sql(f" {word} {other} WHERE {{}}", self.on(scope, more))
        if self.chance(0.4):
            return sql(" WHERE {}{}", self.index_search(table), self._returning(table))
        conditions = (clause("{}", self.condition(scope, 1)) for _ in range(self.pick((1, 1, 2))))
        return sql(" WHERE {}{}", listed(conditions, " AND "), self._returning(table))

    def _update(self, table: Table) -> Statement:
        assignments = self._assignments(table, scope_of(table, table.name))
        return Statement(
            sql(f"UPDATE {table.name} SET {{}}{{}}", assignments, self._selection(table, "FROM")), lazy=True
        )

    def _delete(self, table: Table) -> Statement:
        return Statement(sql(f"DELETE FROM {table.name}{{}}", self._selection(table, "USING")))

    def change_key(self, table: Table, key: Index) -> Statement:
        """Return a DELETE or UPDATE of a key that foreign keys reference."""
        column = self.pick(key.columns)
        where = self.restrict(Node(column.family, column.name), "=")
        if self.chance(0.5):
            return Statement(sql(f"DELETE FROM {table.name} WHERE {{}}", where))
        node = sql(f"UPDATE {table.name} SET {column.name} = {{}} WHERE {{}}", self._cell(column), where)
        return Statement(node, lazy=True)

    def _merge(self, table: Table) -> Statement:
        """Return a MERGE with a single source row, so that its result does not depend on the order of rows."""
        own = scope_of(table, table.name)
        row = sql("SELECT {}", listed(self.constant(column.family) for column in table.writable))
        names = ", ".join(column.name for column in table.writable)
        source = Scope(tuple(Node(column.family, f"s.{column.name}") for column in table.writable))
        both = (own + source).plain()
        deletion = self.optional(
            0.3, lambda: clause(" WHEN MATCHED AND {} THEN DELETE", self.condition(both, 2))
        )
        assignments = self._assignments(table, both)
        if any(
            column.unique and assignments.text.startswith(f"{column.name} =") for column in table.writable
        ):
            deletion = sql(
                ""
            )  # Whether it frees the new key in time would depend on the order of the target's rows.
        actions = (
            deletion,
            clause(" WHEN MATCHED THEN UPDATE SET {}", assignments),
            clause(f" WHEN NOT MATCHED THEN INSERT ({names}) VALUES ({listed(source.columns)})"),
        )
        text = f"MERGE INTO {table.name} USING ({{}}) s({names}) ON {{}}{{}}{{}}{{}}"
        return Statement(sql(text, row, self.on(own.plain(), source.plain()), *actions), lazy=True)
