"""Generates random DDL for tables, indexes, constraints and views. Object names are unique within a fuzzer run."""

from __future__ import annotations

import itertools
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace
from random import Random
from typing import Final

from tests.fuzz.differential.dml import Dml
from tests.fuzz.differential.expressions import DEPTH_MAX, Scope, scope_of
from tests.fuzz.differential.schema import Column, Table
from tests.fuzz.differential.tree import NOTHING, Node, clause, listed, sql
from tests.fuzz.differential.values import FAMILIES, comparable_with

ACTIONS: Final = ("NO ACTION", "RESTRICT", "CASCADE", "CASCADE", "SET NULL", "SET DEFAULT")
GIN: Final = {"jsonb": ("", " jsonb_path_ops"), "tsvector": ("",), "text": (" gin_trgm_ops",)}
"""The GIN operator classes to choose from when indexing a non-array column, by type. "" selects the default."""


def _names(columns: Sequence[Column]) -> str:
    return ", ".join(column.name for column in columns)


def _ordered(table: Table) -> list[Column]:
    return [column for column in table.columns if FAMILIES[column.family].ordered]


class Ddl(Dml):
    """Generates random DDL for one fuzzer run, in addition to the DML and queries of its base classes.

    `families` lists the type families (groups of SQL types, such as "int") from which new columns get their types.
    """

    def __init__(self, rng: Random, families: Sequence[str]) -> None:
        super().__init__((), rng, rng)
        self.families = families
        self.numbers = itertools.count(1)
        self.indexed: defaultdict[str, list[Node]] = defaultdict(list)
        """The generated index expressions and predicates, by table name."""

    def name(self, prefix: str) -> str:
        return f"{prefix}{next(self.numbers)}"

    # --- tables

    def _column(self, family: str = "") -> Column:
        return Column(self.name("c"), family or self.comparable(self.pick(self.families)), self.chance(0.3))

    def _referring(self, family: str) -> str:
        return self.pick((family, *comparable_with(family)))

    def _type(self, family: str) -> str:
        return self.pick(FAMILIES[family].types)

    def _definition(self, column: Column) -> Node:
        default = self.optional(0.2, lambda: clause(" DEFAULT {}", self._default(column)))
        not_null = clause(" NOT NULL") if column.not_null else NOTHING
        text = f"{column.name} {self._type(column.family)}{{}}{{}}"
        return Node("", text, (not_null, default), column=column.name)

    def _default(self, column: Column) -> Node:
        return self.constant(column.family, typed=self.chance(0.5))

    def _generated(self, table: Table) -> Node:
        scope = scope_of(replace(table, columns=tuple(table.writable))).plain()
        value = self.call_on(self.pick(scope.columns), scope)
        name, type_ = self.name("c"), "bigint" if value.kind == "int" else FAMILIES[value.kind].types[0]
        return clause(f"{name} {type_} GENERATED ALWAYS AS ({{}}) STORED", value, column=name)

    def create_table(self) -> list[Node]:
        """Return the statements that create a table and its partitions."""
        columns = [self._column() for _ in range(self.shapes.randint(2, 4))]
        constraints = []
        parents = [table for table in self.tables if table.keys]
        if parents and self.chance(0.75):
            parent = self.pick(parents)
            key = self.pick(parent.keys).columns
            referring = [self._column(self._referring(column.family)) for column in key]
            columns[-1:] = referring
            constraints.append(clause("{}", self._references(referring, parent, key)))
        table = Table(self.name("t"), tuple(columns))
        key = self.some(_ordered(table), self.pick((1, 1, 2))) if _ordered(table) else []
        if key and self.chance(0.75):
            kind = self.pick(("PRIMARY KEY", "PRIMARY KEY", "UNIQUE"))
            constraints.append(clause(f"CONSTRAINT {self.name('k')} {kind} ({_names(key)})"))
        items = listed([*map(self._definition, columns), *constraints])
        if key and self.chance(0.25):
            return self._partitioned(table, items, key[0])
        return [sql(f"CREATE TABLE {table.name} ({{}})", items)]

    def _partitioned(self, table: Table, items: Node, key: Column) -> list[Node]:
        method = self.pick(("RANGE", "LIST", "HASH"))
        one, two, three = (self.constant(key.family, typed=False, nulls=0) for _ in range(3))
        bounds = {
            "RANGE": [f"FROM (MINVALUE) TO ({one})", f"FROM ({one}) TO ({two})"],
            "LIST": [f"IN ({one}, NULL)", f"IN ({two}, {three})"],
            "HASH": [f"WITH (MODULUS 2, REMAINDER {i})" for i in range(2)],
        }[method]
        bounds = [f"FOR VALUES {bound}" for bound in bounds] + ["DEFAULT"] * (method != "HASH")
        return [
            sql(f"CREATE TABLE {table.name} ({{}}) PARTITION BY {method} ({key.name})", items),
            *(sql(f"CREATE TABLE {self.name('t')} PARTITION OF {table.name} {bound}") for bound in bounds),
        ]

    def _references(self, columns: Sequence[Column], parent: Table, key: Sequence[Column]) -> Node:
        options = (
            self.optional(0.15, lambda: clause(" MATCH FULL")),
            clause(f" ON DELETE {self.pick(ACTIONS)}"),
            clause(f" ON UPDATE {self.pick(ACTIONS)}"),
            self.optional(0.15, lambda: clause(" DEFERRABLE INITIALLY DEFERRED")),
        )
        text = f"CONSTRAINT {self.name('k')} FOREIGN KEY ({_names(columns)}) REFERENCES {parent.name} ({_names(key)})"
        return sql(text + "{}{}{}{}", *options)

    # --- indexes

    def create_index(self, table: Table) -> Node:
        scope = scope_of(table).plain()
        head = f"INDEX {self.name('i')} ON {table.name}"
        where = self.optional(0.2, lambda: clause(" WHERE {}", self.condition(scope, DEPTH_MAX - 1)))
        self.indexed[table.name] += where.parts
        inverted = [c for c in table.columns if c.family in GIN or FAMILIES[c.family].element]
        if inverted and self.chance(0.4):
            column = self.pick(inverted)
            return sql(
                f"CREATE {head} USING gin ({column.name}{self.pick(GIN.get(column.family, ('',)))}){{}}",
                where,
            )
        if not _ordered(table) or self.chance(0.2):
            value = self.call_on(self.pick(scope.columns), scope)
            value = value if FAMILIES[value.kind].ordered else Node("text", "{}::text", (value,))
            self.indexed[table.name].append(value)
            return sql(f"CREATE {self.pick(('', '', 'UNIQUE '))}{head} (({{}})){{}}", value, where)
        columns = self.some(_ordered(table), 3)
        if self.chance(0.1):
            return sql(f"CREATE {head} USING {self.pick(('hash', 'brin'))} ({columns[0].name}){{}}", where)
        keys = listed(clause(c.name + self.pick(("", "", " DESC", " NULLS FIRST"))) for c in columns)
        include = self.optional(0.15, lambda: clause(f" INCLUDE ({self.pick(table.columns).name})"))
        nulls = self.optional(0.15, lambda: clause(" NULLS NOT DISTINCT"))
        return sql(
            f"CREATE {self.pick(('', '', 'UNIQUE '))}{head} ({{}}){{}}{{}}{{}}", keys, include, nulls, where
        )

    # --- sequences

    def create_sequence(self) -> Node:
        options = (" AS smallint", " INCREMENT 3", " MINVALUE -2", " MAXVALUE 7", " START 2", " CYCLE")
        return sql("CREATE SEQUENCE numbers{}", listed(map(clause, self.some(options, 4)), " "))

    def use_sequence(self) -> Node:
        """Return a statement that advances or resets the sequence `numbers`.

        RESTART is the only form of ALTER SEQUENCE that is generated, because the others may skip sequence values.
        """
        number = self.word("small")
        return self.pick(
            (
                sql("SELECT nextval('numbers'), currval('numbers') FROM generate_series(1, {})", number),
                sql("SELECT nextval('numbers'), lastval()"),
                sql(f"SELECT setval('numbers', {{}}, {self.chance(0.5)}), nextval('numbers')", number),
                sql(f"ALTER SEQUENCE numbers RESTART{self.pick(('', f' WITH {number.value}'))}"),
            )
        )

    # --- changes

    def ddl(self, table: Table) -> Node:
        """Return a random schema change for a table."""
        if self.chance(0.6):
            kinds = (
                self._add_column,
                self._alter_column,
                self._alter_type,
                self._alter_type,
                self._add_constraint,
            )
            action = self.pick((*kinds, self._add_constraint, self._add_foreign_key, self._drop_or_rename))(
                table
            )
            return sql(f"ALTER TABLE {table.name} {{}}", action)
        return self.pick((self.create_index, self._from_query, self._other))(table)

    def _add_column(self, table: Table) -> Node:
        return sql(
            "ADD COLUMN {}", self._generated(table) if self.chance(0.4) else self._definition(self._column())
        )

    def _alter_column(self, table: Table) -> Node:
        column = self.pick(table.columns)
        action = self.pick(
            ("SET NOT NULL", "DROP NOT NULL", "DROP DEFAULT", f"SET DEFAULT {self._default(column)}")
        )
        return sql(f"ALTER COLUMN {column.name} {action}")

    def _alter_type(self, table: Table) -> Node:
        column, scope = self.pick(table.columns), scope_of(table).plain()
        if self.chance(0.7):
            family = self.pick((*comparable_with(column.family), column.family, "text"))
            return sql(f"ALTER COLUMN {column.name} TYPE {self._type(family)}")
        value = self.call_on(Node(column.family, column.name), scope)
        return sql(f"ALTER COLUMN {column.name} TYPE {self._type(value.kind)} USING {{}}", value)

    def _add_constraint(self, table: Table) -> Node:
        head = f"ADD CONSTRAINT {self.name('k')}"
        if not _ordered(table) or self.chance(0.5):
            condition = self.condition(scope_of(table).plain(), DEPTH_MAX - 1)
            return sql(f"{head} CHECK ({{}}){self.pick(('', ' NOT VALID'))}", condition)
        columns = self.some(_ordered(table), 2)
        if self.chance(0.25):
            ranges = [c for c in table.columns if c.family.endswith("range")]
            if ranges:
                return sql(f"{head} EXCLUDE USING gist ({self.pick(ranges).name} WITH &&)")
            return sql(f"{head} EXCLUDE ({', '.join(f'{c.name} WITH =' for c in columns)})")
        kind = self.pick(
            ("PRIMARY KEY ({})", "UNIQUE ({})", "UNIQUE ({}) DEFERRABLE", "UNIQUE NULLS NOT DISTINCT ({})")
        )
        return sql(f"{head} {kind.format(_names(columns))}")

    def _add_foreign_key(self, table: Table) -> Node:
        candidates = [
            (column, parent, key.columns)
            for parent in self.tables
            for key in parent.keys
            for column in table.columns
            if len(key.columns) == 1 and column.family in comparable_with(key.columns[0].family)
        ]
        if not candidates:
            return self._add_constraint(table)
        column, parent, key = self.pick(candidates)
        return sql(f"ADD {{}}{self.pick(('', ' NOT VALID'))}", self._references([column], parent, key))

    def _drop_or_rename(self, table: Table) -> Node:
        column, cascade = self.pick(table.columns).name, self.pick(("", " CASCADE"))
        actions = [f"RENAME COLUMN {column} TO {self.name('c')}", f"RENAME TO {self.name('t')}"]
        if len(table.writable) > 2:
            actions += [f"DROP COLUMN {column}{cascade}"] * 2
        if table.kind == "p":
            partition = self.pick(self.tables).name
            actions += [f"DETACH PARTITION {partition}", f"ATTACH PARTITION {partition} DEFAULT"]
        if table.constraints:
            name = self.pick(table.constraints)
            actions += (f"DROP CONSTRAINT {name}{cascade}", f"VALIDATE CONSTRAINT {name}")
        return sql(self.pick(actions))

    def _from_query(self, table: Table) -> Node:
        query = self.select(depth=2)
        kind = self.pick(("VIEW", "VIEW", "TABLE", "TABLE", "MATERIALIZED VIEW"))
        names = ", ".join(self.name("c") for _ in query.families)
        return sql(f"CREATE {kind} {self.name('t')} ({names}) AS {{}}", query.node)

    def _other(self, table: Table) -> Node:
        column = self._definition(self._column())
        choices = [
            sql(f"TRUNCATE {table.name}{self.pick(('', ' CASCADE'))}"),
            sql(f"CREATE TABLE {self.name('t')} (LIKE {table.name} INCLUDING ALL)"),
            sql(f"CREATE TABLE {self.name('t')} ({{}}) INHERITS ({table.name})", column),
            sql(f"DROP TABLE {table.name}{self.pick(('', ' CASCADE'))}"),
            sql(f"ALTER TYPE mood ADD VALUE '{self.name('m')}' BEFORE 'ok'"),
            sql(
                "ALTER DOMAIN positive ADD CHECK ({})",
                self.condition(Scope((Node("int", "VALUE"),), False), 3),
            ),
            *(sql(f"DROP INDEX {index.name}") for index in table.indexes if index.name.startswith("i")),
            *(sql(f"REFRESH MATERIALIZED VIEW {view.name}") for view in self.tables if view.kind == "m"),
        ]
        return self.pick(choices)
