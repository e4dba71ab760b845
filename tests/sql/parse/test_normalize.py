"""Query normalization replaces constants with parameters. Restoring the constants gives the original syntax tree."""

from __future__ import annotations

import random
from decimal import Decimal
from pathlib import Path
from typing import Any

import msgspec
import pytest

from tests.support.sql import wire
from tests.support.sql.client_statements import captured_statements, catalog_queries
from txndb.exceptions import TxndbError
from txndb.sql.parse import Normalized, ast, normalize, parse
from txndb.sql.parse.lifting import confirm_lifting
from txndb.sql.parse.precedence import number
from txndb.sql.parse.shapes import shorten, split_literals
from txndb.sql.types.numeric.decimals import negate


def restore_constants(node: Any, sql: str, normalized: Normalized) -> Any:
    """Return the syntax tree with each parameter that normalization introduced replaced by its original constant."""
    if isinstance(node, tuple):
        return tuple(restore_constants(item, sql, normalized) for item in node)
    if isinstance(node, ast.Param) and normalized.literals:
        literal = normalized.literals[node.index - 1]
        if literal.kind == "unknown":
            return ast.Literal("string", literal.value)
        value = Decimal(sql[literal.pos - 1 : literal.end])
        assert value == literal.value
        return ast.Literal("numeric" if literal.kind == "numeric" else "integer", value)
    if not isinstance(node, ast.Node):
        return node
    changes = {
        f: restore_constants(getattr(node, f), sql, normalized)
        for f in node.__struct_fields__
        if f not in ("pos", "end")
    }
    if isinstance(node, ast.Insert):
        changes["column_positions"] = tuple(map(normalized.original_position, node.column_positions))
    changed = msgspec.structs.replace(node, **changes)
    is_restored_operand = isinstance(changed, ast.Unary) and changed.arg != node.arg
    if is_restored_operand and changed.op == "-" and isinstance(changed.arg, ast.Literal):
        value = changed.arg.value
        if changed.arg.kind == "numeric":  # The parser folds the sign into a constant.
            return ast.Literal("numeric", negate(value))
        if changed.arg.kind == "integer":
            return number(-int(value), 0)
    return changed


def assert_round_trips(sql: str) -> Normalized:
    normalized = normalize(sql)
    assert [restore_constants(s, sql, normalized) for s in parse(normalized.text)] == parse(sql), (
        normalized.text
    )
    return normalized


@pytest.mark.parametrize(
    ("sql", "text", "values"),
    [
        ("SELECT a FROM t WHERE b = 7", "SELECT a FROM t WHERE b = $1", (7,)),
        ("SELECT a FROM t WHERE b = 'it''s' LIMIT 5", "SELECT a FROM t WHERE b = $1 LIMIT $2", ("it's", 5)),
        ("SELECT a FROM t WHERE b = $2 AND c = 1;", None, ()),
        ("INSERT INTO t VALUES (1, -2, NULL)", "INSERT INTO t VALUES ($1, -$2, NULL)", (1, 2)),
        (
            "UPDATE t SET a = a + 1 WHERE b IN (1, 2)",
            "UPDATE t SET a = a + $1 WHERE b IN ($2, $3)",
            (1, 1, 2),
        ),
        ("SELECT a, 1 FROM t ORDER BY 2, 1 LIMIT 3", "SELECT a, $1 FROM t ORDER BY 2, 1 LIMIT $2", (1, 3)),
        ("SELECT a FROM t ORDER BY a USING <, 1", None, ()),
        ("SELECT a + 1 FROM t GROUP BY a + 1", None, ()),
        ("SELECT DISTINCT a + 1 FROM t ORDER BY a + 1", None, ()),
        ("SELECT nextval('s') FROM t ORDER BY nextval('s')", None, ()),
        (
            "SELECT a * 2 FROM t WHERE b = 1 ORDER BY a * 2",
            "SELECT a * 2 FROM t WHERE b = $1 ORDER BY a * 2",
            (1,),
        ),
        (
            "SELECT a + 1, sum(b) FROM t WHERE c = 2 GROUP BY a + 1 HAVING sum(b) > 3",
            "SELECT a + 1, sum(b) FROM t WHERE c = $1 GROUP BY a + 1 HAVING sum(b) > 3",
            (2,),
        ),
        ("SELECT (SELECT 1 WHERE a = 2), b FROM t GROUP BY b, (SELECT 1 WHERE a = 2)", None, ()),
        ("SELECT a::varchar(10), CAST(b AS numeric(8, 2)), c::int[3] FROM t", None, ()),
        ("SELECT timestamp(3) '2020-01-01', interval '1' day, date '2020-01-01', int4 '7'", None, ()),
        ("SELECT '5'::Interval day", "SELECT $1::Interval day", ("5",)),
        ("SELECT a FROM t AS OF SYSTEM TIME '-5s' WHERE b = 1", None, (1,)),
        ("SELECT extract('year' from a), a AT TIME ZONE 'UTC' FROM t", None, ("UTC",)),
        ("SELECT timestamptz(0) '2020-01-01', 5 FROM f() x(a timetz(0), b int[2])", None, (5,)),
        ("SELECT values[1] FROM t WHERE set = 2 GROUP BY values[1]", None, (2,)),
        ("SELECT a FROM t WHERE b = -3 GROUP BY a, - (4) LIMIT 1", None, (3,)),
        ("SELECT array_agg(DISTINCT a + 1 ORDER BY a + 1), 2 FROM t", None, (2,)),
        ("SELECT random() * 2, rank() OVER (ORDER BY random() * 2) FROM t WHERE a = 3", None, (3,)),
        ("SELECT 1::float(24)", "SELECT $1::float(24)", (1,)),
        ("SELECT 1 INTO u FROM t", None, ()),
        ("SELECT 'a'b, 1", None, ()),
        ("SELECT 'a\0', 1", None, ()),
        (
            "SELECT a FROM t WHERE b LIKE 'x%' ESCAPE '!'",
            "SELECT a FROM t WHERE b LIKE $1 ESCAPE '!'",
            ("x%",),
        ),
        ("SELECT 'a'\n'b', E'\\n', 1", None, ()),
        (r"SELECT E'a\\''b', 1", "SELECT $1, $2", (r"a\'b", 1)),
        ("SELECT date'2020-01-01', 1", None, ()),
        ("SELECT 1; SELECT 2", None, ()),
        ("CREATE TABLE t (a varchar(10) DEFAULT 'x')", None, ()),
        ("SELECT a FROM t WHERE b = -2147483648", None, ()),
        ("SELECT a.group, 1 FROM t", "SELECT a.group, $1 FROM t", (1,)),
        ("SELECT 1 AS group, 2", "SELECT $1 AS group, $2", (1, 2)),
        ('SELECT "a""b", 1', 'SELECT "a""b", $1', (1,)),
        (
            "INSERT INTO t VALUES (1) ON CONFLICT (lower(a || 'x')) WHERE b = 1 DO UPDATE SET a = 5 WHERE t.c = 6",
            "INSERT INTO t VALUES ($1) ON CONFLICT (lower(a || 'x')) WHERE b = 1 DO UPDATE SET a = $2 WHERE t.c = $3",
            (1, 5, 6),
        ),
        (
            "SELECT a FROM t /* one */ WHERE b = 1 -- two",
            "SELECT a FROM t /* one */ WHERE b = $1 -- two",
            (1,),
        ),
        ("SELECT 'unfinished", None, ()),
    ],
)
def test_normalize_replaces_only_the_constants_that_can_be_parameters(
    sql: str, text: str | None, values: tuple[object, ...]
) -> None:
    normalized = normalize(sql)
    assert normalized.values == values
    if text is not None:
        assert normalized.text == text
    elif not values:
        assert normalized.text == sql


def test_type_of_a_numeric_constant_depends_on_its_magnitude() -> None:
    normalized = normalize("SELECT 1, 2147483647, 2147483649, 9223372036854775809, 1.5, 1e3, 'x', true, null")
    assert normalized.kinds == ("int4", "int4", "int8", "numeric", "numeric", "numeric", "unknown")


def test_positions_in_normalized_sql_map_back_to_the_original_text() -> None:
    sql = "SELECT 'abcdef', x FROM t WHERE b = 12345 AND y"
    normalized = normalize(sql)
    assert normalized.text == "SELECT $1, x FROM t WHERE b = $2 AND y"
    for name in (" x ", " y"):
        position = normalized.text.index(name) + 2
        assert normalized.original_position(position) == sql.index(name) + 2
    assert normalized.original_position(normalized.text.index("$2") + 1) == sql.index("12345") + 1
    assert normalized.original_position(normalized.text.index("$1") + 2) == sql.index("'abc") + 1
    assert normalized.original_position(0) == 0


@pytest.mark.slow
def test_normalization_preserves_psql_and_pgbench_statements(postgres_records) -> None:
    lifted = 0
    for sql in [*catalog_queries(postgres_records), *captured_statements(postgres_records)]:
        if "partition " not in sql:
            lifted += len(assert_round_trips(sql).literals)
    assert lifted > 100


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT CASE 1 WHEN 2 THEN 'a' ELSE 'b' END, a[1], ARRAY[1, 2], substring('abc' from 2), trim('x' from a)",
        "SELECT * FROM generate_series(1, 10, 2) g JOIN (VALUES (1, 'a'), (2, 'b')) v(x, y) ON v.x = 1 AND y LIKE 'a%'",
        "SELECT a BETWEEN 1 AND 2, a BETWEEN SYMMETRIC 1 AND 2, (1, 2) = (3, 4), a IS DISTINCT FROM 5 FROM t OFFSET 3",
        "DELETE FROM t USING u WHERE t.a = 1 AND u.b = ANY (ARRAY[1, 2]) RETURNING a + 1",
        "SELECT count(*) FILTER (WHERE a > 1), string_agg(a, ',' ORDER BY 1) FROM t",
        "SELECT a FROM t WHERE EXISTS (SELECT 1 FROM u ORDER BY 1 LIMIT 1) FOR UPDATE",
        "SELECT a FROM t UNION ALL SELECT 1 ORDER BY 1 FETCH FIRST 3 ROWS ONLY",
        "SELECT overlay('abc' placing 'x' from 1), position('a' in b), coalesce(a, 1) + - 1",
    ],
)
def test_normalization_preserves_the_syntax_tree(sql: str) -> None:
    assert_round_trips(sql)


@pytest.mark.slow
def test_every_compared_statement_keeps_its_syntax_tree() -> None:
    lifted = 0
    for path in sorted((Path(__file__).parents[1] / "postgres").glob("*.txt")):
        for script in {statement.sql for _, statements in wire.read(path) for statement in statements}:
            try:
                statements = parse(script)
            except TxndbError:
                continue
            for statement in statements:
                sql = script[statement.pos - 1 : statement.end]
                if normalize(sql).literals:
                    lifted += len(assert_round_trips(sql).literals)
    assert lifted > 5000


@pytest.mark.slow
def test_shortened_lists_lift_the_same_literals_as_whole_ones() -> None:
    rng = random.Random(1)
    items = ("1", "-2", "'a'", "3.5", "NULL", "date '2020-01-01'", "'b'::varchar(3)", "f(1, 'c', 2, 2, 2, 4)")
    items += (
        "(SELECT 1, 2, 3, 4, 5 ORDER BY 1, 2, 2, 3 LIMIT 6)",
        "a + 1",
        '"x,1,1,1,"',
        "ARRAY[1, -1, 1, 1, 2]",
    )
    forms = (
        "SELECT @ FROM t WHERE a IN (@) ORDER BY 1, @",
        "SELECT (@), (@), (@), (@), (@)",
        "SELECT @ GROUP BY @",
    )
    for _ in range(150):
        drawn = rng.sample(items, 3)
        lists = [", ".join(rng.choices(drawn, k=rng.randrange(1, 9))) for _ in range(5)]
        sql = rng.choice(forms).replace("@", "{}").format(*lists)
        shape, _ = split_literals(sql)
        short_shape, indexes = shorten(shape)
        short_lifting = confirm_lifting(short_shape)
        assert tuple(short_lifting[index] for index in indexes) == confirm_lifting(shape), sql
        assert_round_trips(sql)


def test_long_lists_of_any_length_are_confirmed_on_one_short_example() -> None:
    rng = random.Random(2)
    shapes = set()

    def recording_shapes(shape: str) -> tuple:
        shapes.add(shape)
        return confirm_lifting(shape)

    for count in (500, 3000):
        rows = [f"({n}, {rng.choice(('NULL', n, -n - 1))}, date '2020-01-01', 'a')" for n in range(count)]
        sql = f"INSERT INTO t VALUES (0), {', '.join(rows)}, (0) RETURNING a IN ({', '.join(['7'] * count)})"
        assert normalize(sql, recording_shapes).text.count("date '") == count
    assert [len(shape) < 200 for shape in shapes] == [True]
