"""Draws statements whose effects are defined, and compares those effects as well as the rows.

The effects are notices, values drawn from a sequence, rows that functions write, and rows that another session finds
locked. Each statement runs with txndb's shortcuts and without them.

SQL does not say how often a condition is evaluated, or an argument that an inlined function ignores, so these have no
effects here. An expression that can fail is always guarded, by CASE or by FILTER.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from random import Random
from typing import Final

from tests.fuzz.differential.tree import Constant, Node, Statement, clause, listed, sql
from tests.fuzz.differential.trial import Trial
from txndb.sql.optimizer.rules import OPTIONAL_RULES

ROUNDS: Final = 12
WITHOUT_SHORTCUTS: Final = (
    ("txndb.batch_statements", "off"),
    ("txndb.disabled_rules", ",".join(OPTIONAL_RULES)),
)
SCHEMA: Final = (
    "CREATE SEQUENCE draws",
    "CREATE TABLE log (n int)",
    # The SQLSTATE of the notice shows the argument.
    """CREATE FUNCTION noted(n int) RETURNS int LANGUAGE plpgsql AS $$ BEGIN
    RAISE NOTICE USING ERRCODE = '01' || to_char(abs(coalesce(n, 0)) % 1000, 'FM000'); RETURN n; END $$""",
    "CREATE FUNCTION logged(n int) RETURNS int LANGUAGE sql AS 'INSERT INTO log VALUES (n) RETURNING n'",
    "CREATE FUNCTION first_of(n int, unused int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT n'",
    "CREATE FUNCTION doubled(n int) RETURNS int LANGUAGE sql IMMUTABLE AS 'SELECT n + n'",
    "CREATE DOMAIN counted AS int CHECK (nextval('draws') > 0)",
    "CREATE DOMAIN above_two AS int CHECK (VALUE > 2)",
    "CREATE TABLE a (id int PRIMARY KEY, n int, name text)",
    "CREATE TABLE b (id int PRIMARY KEY, n int, name text)",
    "CREATE TABLE target (id int PRIMARY KEY, n int)",
    "CREATE TABLE coins (id int PRIMARY KEY, side float8 CHECK (side < 0.5))",
    *(
        f"""INSERT INTO {table} SELECT g, nullif(g * {step} % 5, 4), (ARRAY['a', 'absent', 'work_mem'])[1 + g % 3]
        FROM generate_series(1, 6) g"""
        for table, step in (("a", 1), ("b", 2))
    ),
    """CREATE FUNCTION sent(n int) RETURNS SETOF int LANGUAGE plpgsql AS $$ BEGIN
    RETURN QUERY INSERT INTO log SELECT generate_series(n, n + 1) RETURNING log.n; END $$""",
    "CREATE FUNCTION b_from(low int) RETURNS SETOF b LANGUAGE sql STABLE AS 'SELECT * FROM b WHERE id >= low'",
)
RESET: Final = Statement(sql("DELETE FROM log; DELETE FROM coins; SELECT setval('draws', 1)"))
EFFECTS: Final = Statement(
    sql(
        "SELECT nextval('draws'), ARRAY(SELECT n FROM log ORDER BY n), ARRAY(SELECT t FROM target t ORDER BY id)::text"
    )
)
GUARDED: Final = (
    ("{t}.n <> 0", "12 / {t}.n"),
    ("{t}.n > 2", "{t}.n::above_two"),
    ("to_regclass({t}.name) IS NOT NULL", "length({t}.name::regclass::text)"),
    ("current_setting({t}.name, true) IS NOT NULL", "(current_setting({t}.name) <> '')::int"),
)
"""Conditions, each with an expression that fails for some rows which do not meet it."""
WITH_EFFECTS: Final = (
    "noted({})",
    "doubled(logged({}))",
    "({} + (nextval('draws') < 0)::int)",
    "({})::counted::int",
    "pg_input_is_valid(({})::text, 'counted')::int",
    "JSON_VALUE(to_jsonb(coalesce({}, 0)), '$' RETURNING counted)::int",
)
WITHOUT_EFFECTS: Final = ("doubled({})", "({} + 1)", "abs({})")
"""These get no argument with a domain's check, which PostgreSQL repeats when it inlines `doubled`."""
BINARY: Final = (
    "coalesce({}, {})",
    "({} + {})",
    "greatest({}, {})",
    "nullif({}, {})",
    "({} = ANY (ARRAY[1, {}]))::int",
    "({} IS DISTINCT FROM {})::int",
    "(ARRAY[{}, 2])[{}]",
)
RELATIONS: Final = (
    "b",
    "b_from(1)",
    "(SELECT * FROM b)",
    "(SELECT * FROM b_from(2))",
    "LATERAL b_from(a.id)",
    "common",
)
"""FROM items with the columns of b. A statement that uses `common` defines it."""
STRENGTHS: Final = ("UPDATE", "NO KEY UPDATE", "SHARE", "KEY SHARE")


class Expressions:
    """Draws integer expressions over some tables with the columns id, n and name."""

    def __init__(self, rng: Random, tables: Sequence[str], *, has_effects: bool = True) -> None:
        self._rng = rng
        self._tables = tables
        self._has_effects = has_effects

    def _column(self) -> Node:
        return Node("int", f"{self._rng.choice(self._tables)}.{self._rng.choice(('id', 'n'))}")

    def condition(self) -> Node:
        limit = Constant("int", "int", value=str(self._rng.randint(1, 4)))
        return sql(f"{{}} {self._rng.choice(('<', '>', '<>'))} {{}}", self._column(), limit)

    def value(self, depth: int, core: Node | None = None) -> Node:
        """Return an expression that evaluates `core`, or else a column."""
        rng = self._rng
        if depth <= 0:
            return core or self._column()
        inner = self.value(depth - 1, core)
        match rng.choice(("call", "call", "subquery", "unused", "branch", "operand", "aggregate")):
            case "subquery":
                return Node("int", "(SELECT {})", (inner,))
            case "unused":
                return Node("int", "first_of({}, {})", (inner, self._column()))
            case "branch" if core is None:
                return Node(
                    "int", "CASE WHEN {} THEN {} END", self._guarded(depth - 1, rng.choice(self._tables))
                )
            case "operand":
                return Node("int", rng.choice(BINARY), (self._column(), inner))
            case "aggregate" if core is None and len(self._tables) < 3:
                return self._aggregating_subquery(depth - 1)
        calls = WITH_EFFECTS if self._has_effects else WITHOUT_EFFECTS
        return Node("int", rng.choice(calls), (inner,))

    def _guarded(self, depth: int, table: str) -> tuple[Node, Node]:
        """Return a condition, and an expression that must be evaluated only if it holds for the table's row."""
        if self._rng.random() < 0.3:
            return self.condition(), self.value(depth)
        condition, risky = (sql(text.format(t=table)) for text in self._rng.choice(GUARDED))
        return condition, self.value(depth, risky)

    def aggregate(self, depth: int, own_table: str, over: str = "") -> Node:
        """Return an aggregate whose argument names a column of `own_table`, so that it belongs to that query."""
        condition, argument = (
            self._guarded(depth, own_table) if self._rng.random() < 0.6 else (None, self.value(depth))
        )
        argument = sql(self._rng.choice(("first_of({}, {})", "{} + {}")), argument, sql(f"{own_table}.id"))
        where = sql(" FILTER (WHERE {})", condition) if condition else sql("")
        return sql(f"{self._rng.choice(('sum', 'max', 'count'))}({{}}){{}}{over}", argument, where)

    def _aggregating_subquery(self, depth: int) -> Node:
        alias = f"b{len(self._tables)}"
        inside = Expressions(self._rng, [*self._tables, alias], has_effects=self._has_effects)
        parts = (inside.aggregate(depth, alias), clause(" WHERE {}", inside.condition()))
        return sql(f"(SELECT {{}} FROM b {alias}{{}})::int", *parts)


class EffectTrial(Trial):
    def _run(self) -> None:
        for text in SCHEMA:
            self._check(Statement(sql(text)))
        draws = (
            self._query_of_rows,
            self._query_of_aggregates,
            self._query_of_functions,
            self._write,
            self._loop,
        )
        for _ in range(ROUNDS):
            for draw in draws:
                self._compare_effects(draw())
            self._compare_locks()
        self._compare_effects(self._tossing_loop())

    def _variants(self, node: Node) -> Iterator[Statement]:
        statement = Statement(node, has_notices=True)
        yield replace(statement, bind=not node.text.startswith("DO") and self.rng.random() < 0.3)
        yield replace(statement, steering=WITHOUT_SHORTCUTS)

    def _compare_effects(self, node: Node) -> None:
        for statement in self._variants(node):
            self._check(RESET)
            if self._check(statement):
                self._check(EFFECTS)

    def _expressions(self, *tables: str) -> Expressions:
        return Expressions(self.rng, tables, has_effects=self.rng.random() < 0.7)

    def _depth(self) -> int:
        return self.rng.randint(1, 3)

    def _query_of_rows(self) -> Node:
        draw = self._expressions("a")
        where = clause(" WHERE {}", draw.condition()) if self.rng.random() < 0.7 else sql(" WHERE id = 3")
        return sql("SELECT id, {} FROM a{}", draw.value(self._depth()), where)

    def _query_of_aggregates(self) -> Node:
        over, group = self.rng.choice((("", ""), ("", " GROUP BY name"), (" OVER (PARTITION BY name)", "")))
        return sql(f"SELECT {{}} FROM a{group}", self._expressions("a").aggregate(self._depth(), "a", over))

    def _query_of_functions(self) -> Node:
        """Return a join of a function's results with another item. PostgreSQL calls it once for each row of a."""
        other = self.rng.choice(("generate_series(1, a.id + 1)", "unnest(ARRAY[a.n, 2, 3])"))
        items = [f"LATERAL {other} t (n)", "LATERAL sent(a.id) s (n)"]
        self.rng.shuffle(items)
        text = self.rng.choice(
            ("a, {}, {} WHERE t.n = s.n AND", "a CROSS JOIN {} JOIN {} ON t.n = s.n WHERE")
        )
        condition = self._expressions("a").condition()
        return sql(f"SELECT a.id, t.n, s.n FROM {text.format(*items)} {{}}", condition)

    def _write(self) -> Node:
        key = self.rng.randint(1, 6)
        text = self.rng.choice(
            (
                "INSERT INTO target SELECT id, {} FROM a ON CONFLICT (id) DO UPDATE SET n = excluded.n",
                "UPDATE target SET n = {} FROM a WHERE a.id = target.id",
                "UPDATE a SET name = name WHERE id > 2 RETURNING {}",
                f"UPDATE a SET name = name WHERE id = {key} RETURNING {{}}",
            )
        )
        return sql(text, self._expressions("a").value(self._depth()))

    def _loop(self) -> Node:
        """Return a loop that computes a value and writes a row in each round. Some of the writes find a conflict."""
        value = self._expressions("r").value(self.rng.randint(1, 2))
        write = self.rng.choice(
            (
                "INSERT INTO target VALUES (r.id * 2, v) ON CONFLICT DO NOTHING",
                "UPDATE target SET n = v WHERE id = r.id * 2",
                "DELETE FROM target WHERE id = r.id",
            )
        )
        steps = [sql("v := {}", value), sql(write), clause("IF NOT FOUND THEN misses := misses + 1; END IF")]
        return sql(
            "DO $$ DECLARE r record; v int; misses int := 0; BEGIN FOR r IN SELECT * FROM a ORDER BY id LOOP {}; "
            "END LOOP; PERFORM noted(misses); END $$",
            listed(steps, "; "),
        )

    def _tossing_loop(self) -> Node:
        """Return a loop in which half of 200 random rows violate a check. Chance leaves its bounds once in 10⁸ runs."""
        side = self.rng.choice(("random()", "1 - random()", "random(0, 9) / 10.0"))
        return sql(
            f"""DO $$ DECLARE failures int := 0; BEGIN FOR i IN 1..200 LOOP
            BEGIN INSERT INTO coins VALUES (i, {side});
            EXCEPTION WHEN check_violation THEN failures := failures + 1; END;
            END LOOP; PERFORM noted((failures BETWEEN 60 AND 140)::int); END $$"""
        )

    def _compare_locks(self) -> None:
        """Lock rows that a join finds by their keys, and let another session try to lock each row of both tables."""
        rng = self.rng
        relation = rng.choice(RELATIONS)
        common = "WITH common AS (SELECT * FROM b) " * (relation == "common")
        of = rng.choice(("", "", " OF a"))
        wait = rng.choice(("", " SKIP LOCKED", " NOWAIT"))
        query = sql(
            f"{common}SELECT a.id, x.id FROM a JOIN {relation} x ON x.id = a.id WHERE a.id = {rng.randint(2, 6)} "
            f"FOR {rng.choice(STRENGTHS)}{of}{wait}"
        )
        probe = f"FOR {rng.choice(STRENGTHS)} SKIP LOCKED"
        for statement in self._variants(query):
            self._check(Statement(sql("BEGIN ISOLATION LEVEL READ COMMITTED")))
            self._check(statement)
            for table in "ab":
                self._check(Statement(sql(f"SELECT id FROM {table} {probe}"), in_other_session=True))
            self._check(Statement(sql("ROLLBACK")))
