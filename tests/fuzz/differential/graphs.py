"""A mode of the differential fuzzer that draws graphs of foreign keys, and statements whose effects spread in them.

A graph may have several keys on a column, self-references, cycles, composite keys that are indexed in part, partitions,
and triggers that log what they see or write. Its statements delete rows, shift keys, and give freed keys to other rows
with MERGE and ON CONFLICT.

Every table has the same columns, and values with which any foreign key between them holds. The effect of a statement
depends on the order of its rows, which SQL leaves open. PostgreSQL is therefore made to read all rows in primary key
order, as txndb does: it may use only index scans, and gets an index of its own for each foreign key.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, replace
from itertools import product
from random import Random
from typing import Final

from tests.fuzz.differential.servers import REWRITTEN, REWRITTEN_ROW, Servers
from tests.fuzz.differential.tree import POSTGRES, TXNDB, Constant, Node, Statement, clause, listed, sql
from tests.fuzz.differential.trial import Trial

Columns = tuple[str, ...]

GRAPHS: Final = 2
BLOCKS: Final = 14
ROWS: Final = 8
COLUMNS: Final = ("id", "u", "d", "g", "h", "r", "s", "x", "y")
"""`id`, `u` and `d` each hold the numbers from 1 to ROWS, and (`g`, `h`) holds all of PAIRS. `r` and `s` hold some of
those numbers, and (`x`, `y`) some of the pairs."""
PAIRS: Final = tuple(product((1, 2), (1, 2, 3, 4)))
REFERRING: Final = {
    1: (("r",), ("r",), ("r",), ("s",), ("s",), ("id",), ("u",), ("d",), ("g",), ("h",), ("y",)),
    2: (("x", "y"), ("x", "y"), ("g", "h"), ("g", "y"), ("x", "h")),
}
"""The columns that can refer to a key, by its number of columns."""
ACTIONS: Final = (
    *["CASCADE"] * 7,
    "SET NULL",
    "SET NULL",
    "SET DEFAULT",
    "NO ACTION",
    "NO ACTION",
    "RESTRICT",
)
EVENTS: Final = ("DELETE", "UPDATE", "INSERT")
ONLY_LOOPS: Final = (("enable_hashjoin", "off"), ("enable_mergejoin", "off"))


@dataclass(frozen=True)
class Table:
    name: str
    primary_key: Columns
    is_partitioned: bool

    @property
    def keys(self) -> tuple[Columns, ...]:
        """The keys that foreign keys can refer to."""
        return (self.primary_key,) if self.is_partitioned else (("id",), ("u",), ("g", "h"))


@dataclass(frozen=True)
class ForeignKey:
    child: Table
    columns: Columns
    parent: Table
    referenced: Columns

    def orphans(self) -> str:
        """Return a query for the rows that violate the foreign key."""
        ours = ", ".join(f"c.{column}" for column in self.columns)
        theirs = ", ".join(f"p.{column}" for column in self.referenced)
        parent = f"SELECT FROM {self.parent.name} p WHERE ({theirs}) = ({ours})"
        return f"SELECT FROM {self.child.name} c WHERE ROW({ours}) IS NOT NULL AND NOT EXISTS ({parent})"


def _names(columns: Columns) -> str:
    return ", ".join(columns)


def _number(value: int | None) -> Node:
    return Constant("", "int", value=None if value is None else str(value))


class Graph:
    """Draws tables, foreign keys and triggers, and the statements that define and fill them."""

    def __init__(self, rng: Random) -> None:
        self.rng = rng
        partitioned_share = rng.choice((0, 0, 0.4))
        self.tables = [
            Table(f"t{number}", rng.choice((("id",), ("id",), ("g", "h"))), rng.random() < partitioned_share)
            for number in range(rng.randint(2, 4))
        ]
        self.foreign_keys: list[ForeignKey] = []
        for _ in range(rng.randint(2, 6)):
            self.foreign_keys.append(self._draw_foreign_key())

    def _draw_foreign_key(self) -> ForeignKey:
        rng = self.rng
        child = rng.choice(self.tables)
        parent = rng.choice(self.tables)
        referenced = rng.choice(parent.keys)
        if self.foreign_keys and rng.random() < 0.35:  # Foreign keys that meet are the interesting ones.
            other = rng.choice(self.foreign_keys)
            if rng.random() < 0.4:
                return other
            child, parent, referenced = other.child, other.parent, other.referenced
        columns = rng.choice(REFERRING[len(referenced)])
        if (child, columns) == (parent, referenced):
            return self._draw_foreign_key()
        return ForeignKey(child, columns, parent, referenced)

    def definitions(self) -> Iterator[Statement]:
        yield Statement(sql("CREATE TABLE log (n serial PRIMARY KEY, line text)"))
        for table in self.tables:
            yield from map(Statement, self._create(table))
        for foreign_key in self.foreign_keys:
            yield Statement(self._add(foreign_key))
            if self.rng.random() < 0.6:
                indexed = self.rng.sample(foreign_key.columns, self.rng.randint(1, len(foreign_key.columns)))
                predicate = " WHERE s > 2" if self.rng.random() < 0.15 else ""
                index = f"CREATE INDEX ON {foreign_key.child.name} ({_names(indexed)}){predicate}"
                yield Statement(sql(index), only_on=TXNDB)
        defers = self.rng.random() < 0.3
        for number in range(self.rng.choice((0, 0, 1, 3, 5))):
            yield from (Statement(sql(text)) for text in self._trigger(number, defers=defers))
        yield Statement(sql("; ".join(self._for_postgres())), only_on=POSTGRES)

    def _create(self, table: Table) -> Iterator[Node]:
        rng = self.rng
        parts = [f"{column} int DEFAULT {rng.choice(('NULL', 1, 2))}" for column in COLUMNS]
        parts.append(f"PRIMARY KEY ({_names(table.primary_key)})")
        referenced = [key.referenced for key in self.foreign_keys if key.parent == table]
        for key in table.keys:
            if key != table.primary_key and (key in referenced or rng.random() < 0.3):
                parts.append(f"UNIQUE ({_names(key)})")
        if not table.is_partitioned and rng.random() < 0.3:
            parts.append("UNIQUE (d) DEFERRABLE")
        first = table.primary_key[0]
        partitioning = f" PARTITION BY RANGE ({first})" if table.is_partitioned else ""
        yield sql(f"CREATE TABLE {table.name} ({_names(parts)}){partitioning}")
        if table.is_partitioned:
            bound = 2 if first == "g" else rng.randint(2, ROWS)
            for suffix, span in (("low", f"(MINVALUE) TO ({bound})"), ("high", f"({bound}) TO (MAXVALUE)")):
                yield sql(
                    f"CREATE TABLE {table.name}_{suffix} PARTITION OF {table.name} FOR VALUES FROM {span}"
                )
        rows = listed(clause(f"({_names(tuple(map(str, row)))})") for row in self._rows())
        yield sql(f"INSERT INTO {table.name} VALUES {{}}", rows)

    def _rows(self) -> Iterator[tuple[int | str, ...]]:
        rng = self.rng
        numbers = range(1, ROWS + 1)
        u, d, pairs = (
            rng.sample(values, ROWS) if rng.random() < 0.4 else values for values in (numbers, numbers, PAIRS)
        )
        null_share = rng.choice((0, 0.2, 0.6))
        for at in range(ROWS):
            r, s = ("NULL" if rng.random() < null_share else rng.choice(numbers) for _ in range(2))
            pair = ("NULL", "NULL") if rng.random() < null_share else rng.choice(PAIRS)
            yield at + 1, u[at], d[at], *pairs[at], r, s, *pair

    def _add(self, key: ForeignKey) -> Node:
        rng = self.rng
        on_delete = rng.choice(ACTIONS)
        if on_delete.startswith("SET") and rng.random() < 0.3:
            on_delete += f" ({rng.choice(key.columns)})"
        options = [clause(f"ON DELETE {on_delete}"), clause(f"ON UPDATE {rng.choice(ACTIONS)}")]
        if key.columns == ("x", "y") and rng.random() < 0.3:
            options.insert(0, clause("MATCH FULL"))
        if rng.random() < 0.2:
            options.append(clause("DEFERRABLE INITIALLY DEFERRED"))
        return sql(
            f"ALTER TABLE {key.child.name} ADD FOREIGN KEY ({_names(key.columns)}) "
            f"REFERENCES {key.parent.name} ({_names(key.referenced)}) {{}}",
            listed(options, " "),
        )

    def _trigger(self, number: int, *, defers: bool) -> Iterator[str]:
        """Yield a trigger and its function, which logs its call and what it sees, and may also write.

        If the graph `defers` triggers, only those write, because the servers order the deferred triggers of a nested
        statement differently.
        """
        rng = self.rng
        table = rng.choice(self.tables)
        seen = f"(SELECT sum(id * 31 + coalesce(r, 0) * id + coalesce(y, 0)) FROM {rng.choice(self.tables).name})"
        kind = rng.choice(("AFTER", "AFTER", "AFTER", "BEFORE", "STATEMENT", *["DEFERRED"] * 3 * defers))
        events = " OR ".join(rng.sample(EVENTS, rng.randint(1, 3)))
        name = f'"{rng.choice(("Early", "late", "late"))}{number}"'
        definition = f"TRIGGER {name} {kind} {events} ON {table.name} FOR EACH ROW"
        rows = "OLD, NEW"
        if kind == "DEFERRED":
            definition = (
                f"CONSTRAINT TRIGGER {name} AFTER {events} ON {table.name} INITIALLY DEFERRED FOR EACH ROW"
            )
        # PostgreSQL puts a row that MERGE moves between partitions into other transition tables.
        elif kind == "STATEMENT" and (rng.random() < 0.5 or table.is_partitioned):
            definition = f"TRIGGER {name} {rng.choice(('BEFORE', 'AFTER'))} {events} ON {table.name}"
        elif kind == "STATEMENT":
            event = rng.choice(("DELETE", "UPDATE"))
            definition = f"TRIGGER {name} AFTER {event} ON {table.name} REFERENCING OLD TABLE AS gone"
            rows = "(SELECT array_agg(gone::text ORDER BY gone::text) FROM gone)"
        body = (
            f"INSERT INTO log (line) VALUES (concat_ws(' ', TG_NAME, TG_OP, TG_TABLE_NAME, {rows}, {seen}));"
        )
        if kind in (("DEFERRED",) if defers else ("BEFORE", "AFTER")) and rng.random() < 0.4:
            body += f" IF pg_trigger_depth() < 3 THEN {self._write_in_trigger()} END IF;"
        yield (
            f"CREATE FUNCTION f{number}() RETURNS trigger LANGUAGE plpgsql AS "
            f"$$ BEGIN {body} RETURN CASE TG_OP WHEN 'DELETE' THEN OLD ELSE NEW END; END $$"
        )
        yield f"CREATE {definition} EXECUTE FUNCTION f{number}()"

    def _write_in_trigger(self) -> str:
        rng = self.rng
        key = rng.choice(self.foreign_keys)
        table = key.child
        source = {"id": rng.choice(("id", "r", "id + 1")), "g": "g", "h": rng.choice(("h", "y"))}
        row = " AND ".join(f"{column} = OLD.{source[column]}" for column in table.primary_key)
        value = rng.choice(("NULL", "OLD.h", "OLD.h + 1", "NEW.g"))
        column = key.columns[-1]
        # Only PostgreSQL refuses a BEFORE trigger that writes its own row without changing it.
        update = (
            f"UPDATE {table.name} SET {column} = {value} WHERE {row} AND {column} IS DISTINCT FROM {value};"
        )
        write = rng.choice((f"DELETE FROM {table.name} WHERE {row};", update, update))
        undo = rng.choice(("", "", "RAISE unique_violation;"))
        return f"BEGIN {write} {undo} EXCEPTION WHEN unique_violation THEN NULL; END;"

    def _for_postgres(self) -> Iterator[str]:
        """Yield the statements that fix PostgreSQL's order of rows, and make it report rows that are written again."""
        yield from (
            f"SET enable_{method} = off" for method in ("seqscan", "bitmapscan", "hashjoin", "mergejoin")
        )
        for key in self.foreign_keys:
            indexed = _names(tuple(dict.fromkeys((*key.columns, *key.child.primary_key))))
            predicate = " AND ".join(f"{column} IS NOT NULL" for column in key.columns)
            yield f"CREATE INDEX ON {key.child.name} ({indexed}) WHERE {predicate}"
        yield (
            "CREATE FUNCTION rewritten() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN "
            f"IF age(OLD.xmin) <= 0 THEN RAISE NOTICE USING ERRCODE = '{REWRITTEN}' || upper(left(TG_TABLE_NAME, 2)); "
            "END IF; RETURN NEW; END $$"
        )
        for table in self.tables:
            yield f"CREATE TRIGGER zz BEFORE UPDATE ON {table.name} FOR EACH ROW EXECUTE FUNCTION rewritten()"


class GraphChanges:
    """Draws the statements that change the tables of a graph."""

    def __init__(self, graph: Graph) -> None:
        self.rng = graph.rng
        self._graph = graph

    def change(self) -> Statement:
        rng = self.rng
        key = rng.choice(self._graph.foreign_keys)
        form = rng.choice((*[self._update] * 4, *[self._delete] * 2, *[self._merge] * 3, self._upsert))
        node = form(key.parent, key.referenced)
        other = rng.choice(self._graph.foreign_keys)
        if other.parent != key.parent and form != self._merge and rng.random() < 0.15:
            second = rng.choice((self._update, self._delete))(other.parent, other.referenced)
            node = sql("{} {}", clause("WITH other AS ({})", second), node)
        return Statement(node, bind=rng.random() < 0.3, steering=ONLY_LOOPS)

    def _where(self, table: Table) -> Node:
        """Return a condition for which only the primary key's index is of use."""
        rng = self.rng
        column = rng.choice(("id", "id", "u", "h"))
        test = rng.choice(("<= {}", "<= {}", ">= {}", "<> {}", "= {}", "% 2 = {} % 2"))
        tests = [clause(f"AND {column} + 0 {test}", _number(rng.randint(1, 6)))] * (rng.random() < 0.6)
        return sql(f"{table.primary_key[0]} > -100 {{}}", listed(tests))

    def _assignments(self, table: Table, key: Columns, new_value: Node | None = None) -> Node:
        rng = self.rng
        column = rng.choice(key)
        old = f"{table.name}.{column}"
        shift = rng.choice((*[f"{old} - 1"] * 4, f"{old} - 2", f"{old} + 10", f"-{old}", old))
        assignments = [sql(f"{column} = {{}}", new_value or sql(shift))]
        if (other := rng.choice(COLUMNS)) != column and rng.random() < 0.3:
            old = f"{table.name}.{other}"
            assignments.append(clause(f"{other} = {rng.choice((f'{old} - 1', f'{old} + 1', '2', 'NULL'))}"))
        return listed(assignments)

    def _update(self, table: Table, key: Columns) -> Node:
        return sql(
            f"UPDATE {table.name} SET {{}} WHERE {{}}", self._assignments(table, key), self._where(table)
        )

    def _delete(self, table: Table, _key: Columns) -> Node:
        return sql(f"DELETE FROM {table.name} WHERE {{}}", self._where(table))

    def _source_rows(self) -> Iterator[tuple[int, ...]]:
        """Yield `id`, `g` and `h` of some existing and some new rows, in any order, each with a value and a choice.

        The value is often one that an earlier row may have given up.
        """
        rng = self.rng
        rows = [(at + 1, *pair) for at, pair in enumerate((*PAIRS, (1, 5), (2, 0)))]
        freed = [0]
        for row in rng.sample(rows, rng.randint(2, 5)):
            yield *row, rng.choice((*freed[-1:] * 4, rng.randint(0, ROWS + 2))), rng.randrange(3)
            freed.append(rng.choice((row[0], row[0], row[2])))

    def _merge(self, table: Table, key: Columns) -> Node:
        rng = self.rng
        rows = listed(clause("({})", listed(map(_number, row))) for row in self._source_rows())
        match = " AND ".join(f"{table.name}.{column} = m.{column}" for column in table.primary_key)
        # With an INSERT the join is an outer one, so both servers follow the order of the source.
        insert = (
            f"WHEN NOT MATCHED AND m.choice < {rng.choice((0, 3))} "
            "THEN INSERT VALUES (m.id, m.id, m.id, m.g, m.h, nullif(m.v, 0), NULL, NULL, NULL)"
        )
        return sql(
            f"MERGE INTO {table.name} USING (VALUES {{}}) m (id, g, h, v, choice) ON {match} {{}} "
            f"WHEN MATCHED THEN UPDATE SET {{}} {insert}",
            rows,
            clause("WHEN MATCHED AND m.choice = 0 THEN DELETE"),
            self._assignments(table, key, sql("m.v")),
        )

    def _upsert(self, table: Table, key: Columns) -> Node:
        rows = listed(
            clause(
                "({})", listed(map(_number, (id_, id_ + 20, id_ + 20, g, h, value or None, None, None, None)))
            )
            for id_, g, h, value, _ in self._source_rows()
        )
        return sql(
            f"INSERT INTO {table.name} VALUES {{}} ON CONFLICT ({_names(table.primary_key)}) DO UPDATE SET {{}}",
            rows,
            self._assignments(table, key, self.rng.choice((None, sql("coalesce(excluded.r, 0)")))),
        )


class GraphTrial(Trial):
    """Runs statements over several graphs, in transactions that roll back, and compares all tables after each."""

    def __init__(self, servers: Servers, seed: int, counts: Counter[str]) -> None:
        super().__init__(servers, seed, counts)
        self.rng = Random(f"graphs {seed}")

    def _run(self) -> None:
        for number in range(GRAPHS):
            if number:
                self.servers.reset()
                self.script.clear()
            graph = Graph(self.rng)
            for statement in graph.definitions():
                self._check(statement)
            definition_count = len(self.script)
            for _ in range(BLOCKS):
                self._run_block(graph)
                del self.script[definition_count:]

    def _run_block(self, graph: Graph) -> None:
        rng = self.rng
        tables = [f"SELECT '{table.name}', {table.name}::text FROM {table.name}" for table in graph.tables]
        log = "SELECT 'log', string_agg(line, ', ' ORDER BY n) FROM log"
        state = Statement(sql("{}", listed((*map(clause, tables), sql(log)), " UNION ALL ")), reads_only=True)
        changes = [GraphChanges(graph).change() for _ in range(rng.choice((1, 1, 2)))]
        self._check(Statement(sql(rng.choice(("BEGIN", "BEGIN ISOLATION LEVEL READ COMMITTED")))))
        for change in (*changes, Statement(sql("SET CONSTRAINTS ALL IMMEDIATE"))):
            rewritten_count = self.counts[f"excluded: {REWRITTEN_ROW}"]
            if self._check(change):
                self._check(state)
            elif self.counts[f"excluded: {REWRITTEN_ROW}"] > rewritten_count:
                self._check(_leaving_no_orphans(change, graph))
        self._check(Statement(sql("ROLLBACK")))


def _leaving_no_orphans(change: Statement, graph: Graph) -> Statement:
    """Return a statement for txndb alone. It tries the change, which must either fail or satisfy all foreign keys."""
    orphans = " UNION ALL ".join(key.orphans() for key in graph.foreign_keys)
    node = sql(
        f"DO $do$ BEGIN {{}}; SET CONSTRAINTS ALL IMMEDIATE; ASSERT NOT EXISTS ({orphans}); "
        "RAISE data_exception; END $do$",
        change.node,
    )
    return replace(change, node=node, bind=False, only_on=TXNDB)
