"""Queries that trigger each enabled DuckDB optimizer pass return the same results as the row engine (rule V7).

A query triggers a pass if it runs on DuckDB, and its execution changes when the pass is disabled.
"""

from __future__ import annotations

import json
from random import Random

import pytest

import txndb
from tests.support.fuzz.budget import EXAMPLES, seeds
from tests.support.sql.columnar_answers import answer
from tests.support.sql.duckdb_probe import DuckProbe, probing
from txndb.storage.duck import OPTIMIZER_PASSES, Statement

VALUES = {
    "int": ("-1", "0", "1", "2", "3", "7"),
    "float8": ("-Infinity", "-1.5", "0", "1", "Infinity", "NaN"),
    "text": ("", "a", "a ", "a long common prefix 1", "a long common prefix 2", "é"),
    "numeric(30,1)": ("-0.5", "0", "0.5", "1", "2", "100000000000000000000"),
    "bool": ("f", "t"),
}
"""The values of the test columns, by SQL type. There are only a few of each, so that duplicates are common."""
TABLE_ROWS = {"large": 60, "medium": 14, "small": 4, "nulls": 3, "empty": 0}
CHOICES = {
    "table": ("large", "medium", "medium", "small", "small", "nulls", "empty"),
    "source": (
        *["{table}"] * 8,
        "(SELECT * FROM {table} x WHERE {filter})",
        "(SELECT * FROM {table} ORDER BY a {direction}, id LIMIT 5)",
        "(SELECT min(id) AS id, a, b FROM {table} GROUP BY a, b)",
        "(SELECT id, a, b FROM {table} {set_operator} SELECT id, b, a FROM {table})",
        "(SELECT {rank}() OVER (PARTITION BY a ORDER BY b {direction}) AS id, a, b FROM {table})",
        "(SELECT DISTINCT ON (a) * FROM {table} ORDER BY a, b {direction}, id)",
        "(SELECT id, coalesce(a, {value}) AS a, {value} AS b FROM {table})",
        "(SELECT x.id, x.a, y.b FROM small x {join} {table} y ON x.a = y.a)",
        "(SELECT count(*) AS id, {value} AS a, {value} AS b FROM {table})",
        "(WITH shared AS MATERIALIZED (SELECT * FROM {table}) SELECT * FROM shared)",
    ),
    "rank": ("rank", "dense_rank"),
    "set_operator": ("UNION", "UNION ALL", "INTERSECT", "INTERSECT ALL", "EXCEPT", "EXCEPT ALL"),
    "join": ("JOIN", "JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN"),
    "direction": ("ASC", "DESC", "NULLS FIRST", "DESC NULLS LAST"),
    "operator": ("=", "=", "<>", "<", "<=", ">", ">=", "IS DISTINCT FROM", "IS NOT DISTINCT FROM"),
    "not": ("", "NOT"),
    "column": ("a", "b"),
    "limit": ("1", "3", "20", "2 OFFSET 3"),
    "list": (", ".join(["{value}"] * 7), ", ".join(["{value}"] * 20)),
    "filter": (
        *["x.{column} {operator} {value}"] * 4,
        "x.{column} IS {not} NULL",
        "x.{column} {operator} x.{column}",
        "x.id {operator} 1",
        "x.{column} {not} IN ({value}, {value})",
        "x.{column} {not} BETWEEN {value} AND {value}",
        "coalesce(x.a, x.b) {operator} {value}",
        "{not} (x.a = x.b OR (x.a IS NULL AND x.b IS NULL))",
        "({filter} AND {filter})",
        "{not} ({filter} OR {filter})",
        "({filter}) IS {not} TRUE",
    ),
    "link": (
        "x.a = y.a",
        "x.{column} {operator} y.{column}",
        "x.a = y.a AND x.{column} {operator} y.{column}",
        "x.a {operator} y.a AND x.{column} {operator} y.{column}",
        "x.a {operator} y.a AND y.{column} {operator} {value}",
        "x.a {operator} y.a AND {filter}",
    ),
    "subquery": (
        "{not} EXISTS (SELECT FROM {source} y WHERE {link})",
        "x.b {not} IN (SELECT b FROM {source} y)",
        "x.b {not} IN (SELECT b FROM {source} y WHERE {link})",
        "(SELECT count(y.b) FROM {source} y WHERE {link}) {operator} 1",
    ),
}
QUERIES = {
    "filter_pushdown": (
        "SELECT * FROM {source} x WHERE {filter} AND {filter}",
        "SELECT * FROM {source} y {join} {source} x ON {link} WHERE {filter}",
        "SELECT * FROM {source} y {join} {source} x ON {link} WHERE {link}",
        "SELECT * FROM {source} x WHERE {filter} AND {subquery}",
    ),
    "join_order": (
        "SELECT x.id, y.id, z.id FROM {source} x, small z, {source} y WHERE {link} AND z.b {operator} y.b",
        "SELECT * FROM {source} x {join} {source} y ON {link} {join} small z ON z.b {operator} x.b",
        "SELECT * FROM {source} x JOIN small z ON z.a = x.b WHERE {subquery} AND {subquery}",
    ),
    "build_side_probe_side": (
        "SELECT * FROM {source} x {join} large y ON {link}",
        "SELECT * FROM small x WHERE {subquery}",
    ),
    "join_filter_pushdown": (
        "SELECT * FROM large y JOIN {source} x ON {link} WHERE {filter}",
        "SELECT * FROM {source} y {join} small x ON {link}",
        "SELECT * FROM large x WHERE {subquery}",
    ),
    "unused_columns": (
        "SELECT count(*), count(y.{column}) FROM {source} x {join} {source} y ON {link}",
        "SELECT {column}, {subquery} FROM {source} x",
    ),
    "column_lifetime": (
        "SELECT y.id FROM {source} x {join} {source} y ON {link}",
        "SELECT id FROM {source} x WHERE {filter} OR {subquery}",
    ),
    "top_n": (
        "SELECT a, b FROM {source} x ORDER BY a {direction}, b {direction} LIMIT {limit}",
        "SELECT y.b FROM {source} x {join} {source} y ON {link} ORDER BY 1 {direction} LIMIT {limit}",
    ),
    "in_clause": (
        "SELECT id, a {not} IN ({list}) FROM {source} x",
        "SELECT * FROM {source} x WHERE a {not} IN ({list}) OR b {not} IN (a, {value})",
        "SELECT * FROM {source} x {join} {source} y ON {link} AND y.b {not} IN ({list})",
    ),
}
TRIGGERS_MIN = 4
"""How many generated queries each DuckDB optimizer pass must affect, per seed, for the test to count as thorough."""
ATTEMPTS_MAX = 100
SEED_STEP = 6 if EXAMPLES else 1
"""The stride through the list of seeds. Each seed takes seconds, so `make fuzz` runs only every sixth."""


class QueryGenerator:
    """Generates queries from this module's templates, for columns of one SQL type."""

    def __init__(self, seed: int) -> None:
        self.rng = Random(seed)
        self.type = list(VALUES)[seed % len(VALUES)]

    def __getitem__(self, name: str) -> str:
        if name == "value":
            literals = [f"'{value}'" for value in VALUES[self.type]]
            return f"{self.rng.choice(['NULL', *literals])}::{self.type}"
        return self.rng.choice((CHOICES | QUERIES)[name]).format_map(self)

    def create_tables(self, connection: txndb.Connection) -> None:
        for name, count in TABLE_ROWS.items():
            connection.execute(f"DROP TABLE IF EXISTS {name}")
            connection.execute(f"CREATE TABLE {name} (id int PRIMARY KEY, a {self.type}, b {self.type})")
            rows = [
                f"({key}, {'NULL' if name == 'nulls' else self['value']}, {self['value']})"
                for key in range(count)
            ]
            if rows:
                connection.execute(f"INSERT INTO {name} VALUES {', '.join(rows)}")


def outline(operator: dict) -> tuple:
    """Summarize the execution profile of a DuckDB plan node and its children, omitting times and estimates."""
    details = {key: value for key, value in operator.get("extra_info", {}).items() if "Estimated" not in key}
    children = [outline(child) for child in operator.get("children", operator.get("operator", ()))]
    keys = (
        "operator_name",
        "result_set_size",
        "name",
        "intermediate_size_bytes",
    )  # DuckDB 2 has the last two.
    return *map(operator.get, keys), details, children


def execution(probe: DuckProbe, statement: Statement) -> tuple:
    text, parameters = statement
    ((_, profile),) = probe.execute((f"EXPLAIN (ANALYZE, FORMAT json) {text}", parameters))
    return outline(json.loads(profile))


def triggers(probe: DuckProbe, statement: Statement, name: str) -> bool:
    with probe.with_passes(OPTIMIZER_PASSES - {name}):
        without_pass = execution(probe, statement)
    return execution(probe, statement) != without_pass


def test_fuzzer_has_query_templates_for_every_enabled_duckdb_optimizer_pass() -> None:
    assert QUERIES.keys() == OPTIMIZER_PASSES


@pytest.mark.fuzz
@pytest.mark.parametrize("seed", seeds(2)[::SEED_STEP])
def test_duckdb_returns_the_same_rows_as_the_row_engine_under_each_optimizer_pass(seed: int) -> None:
    generator = QueryGenerator(seed)
    with probing() as probe, txndb.connect(":memory:", autocommit=True) as connection:
        generator.create_tables(connection)
        for name in QUERIES:
            if (name, generator.type) == ("join_filter_pushdown", "float8"):
                continue  # the pass needs a bare column, and the key of a float is an expression
            triggered = 0
            for _ in range(ATTEMPTS_MAX):
                query = generator[name]
                on_rows = answer(connection, "off", query)
                if on_rows == "0A000":
                    continue  # a FULL JOIN needs an equality
                assert isinstance(on_rows, list), query
                probe.answered.clear()
                on_copies = answer(connection, "on", query)
                assert sorted(on_copies, key=repr) == sorted(on_rows, key=repr), query
                assert name != "top_n" or on_copies == on_rows, query
                if probe.answered and triggers(probe, probe.answered[-1], name):
                    triggered += 1
                if triggered == TRIGGERS_MIN:
                    break
            assert triggered == TRIGGERS_MIN, name
            assert not triggers(probe, probe.answered[-1], "no pass"), "executions must be repeatable"
