"""Operator precedence, source positions, errors and depth limits of the parser."""

from __future__ import annotations

import pytest

from tests.support.sql.client_statements import captured_statements, catalog_queries
from txndb.exceptions import FeatureNotSupportedError, SqlError
from txndb.resources import limits
from txndb.sql.parse import ast, parse, parse_one


def expression(text: str) -> ast.Expr:
    query = parse_one(f"SELECT {text}")
    assert isinstance(query, ast.Query) and isinstance(query.body, ast.Select)
    return query.body.targets[0].expr


@pytest.mark.parametrize(
    ("chain", "grouped"),
    [
        ("a + b * c", "a + (b * c)"),
        ("a * b + c", "(a * b) + c"),
        ("a - b - c", "(a - b) - c"),
        ("a ^ b ^ c", "(a ^ b) ^ c"),
        ("- a ^ b", "(- a) ^ b"),
        ("- a :: int", "- (a::int)"),
        ("a || b + c", "a || (b + c)"),
        ("a + b < c || d", "(a + b) < (c || d)"),
        ("a < b = c IS NULL", None),
        ("a = b IS NULL", "(a = b) IS NULL"),
        ("a IS NULL = b", "(a IS NULL) = b"),
        ("a IS NULL IS NOT NULL", "(a IS NULL) IS NOT NULL"),
        ("NOT a = b", "NOT (a = b)"),
        ("NOT a IS NULL", "NOT (a IS NULL)"),
        ("a = NOT b", "a = (NOT b)"),
        ("a = NOT b AND c", "(a = (NOT b)) AND c"),
        ("NOT a AND b OR c", "((NOT a) AND b) OR c"),
        ("a OR b AND c", "a OR (b AND c)"),
        ("a BETWEEN b AND c AND d", "(a BETWEEN b AND c) AND d"),
        ("a NOT BETWEEN b + 1 AND c * 2", "a NOT BETWEEN (b + 1) AND (c * 2)"),
        ("a LIKE b || c ESCAPE d AND e", "(a LIKE (b || c) ESCAPE d) AND e"),
        ("a LIKE b LIKE c", None),
        ("a LIKE b IN (c)", None),
        ("a IN (1) IN (true)", "(a IN (1)) IN (true)"),
        ("a = b IN (c)", "a = (b IN (c))"),
        ("a < b < c", None),
        ("a = b <> c", None),
        ("a IS DISTINCT FROM b IS NULL", None),
        ("a AND b IS DISTINCT FROM c OR d", "(a AND (b IS DISTINCT FROM c)) OR d"),
        ("a AT TIME ZONE b || c", "(a AT TIME ZONE b) || c"),
        ("- a AT TIME ZONE b", "(- a) AT TIME ZONE b"),
        ("a || b COLLATE x", "a || (b COLLATE x)"),
        ("~ a + b", "~ (a + b)"),
        ("- ~ a || b", "(- (~ a)) || b"),
        ("a = ANY (b) AND c", "(a = ANY (b)) AND c"),
        ("a + b = ALL (c)", "(a + b) = ALL (c)"),
        ("a OPERATOR(pg_catalog.+) b * c", "a + (b * c)"),
        ("a OPERATOR(pg_catalog.*) b + c", "a * (b + c)"),
        ("a BETWEEN b AND c BETWEEN d AND e", None),
        ("a BETWEEN b OR c", None),
        ("a ESCAPE b", None),
    ],
)
def test_operators_group_by_precedence_and_associativity(chain: str, grouped: str | None) -> None:
    if grouped is None:
        with pytest.raises(SqlError, match=r"^syntax error at ") as error:
            expression(chain)
        assert error.value.code == "42601"
    else:
        assert expression(chain) == expression(grouped)


def test_chained_and_operators_are_flattened_except_across_parentheses() -> None:
    assert expression("a AND b AND c") == ast.BoolOp("AND", tuple(ast.ColumnRef((x,)) for x in "abc"))
    assert expression("a AND (b AND c)") != expression("a AND b AND c")


def test_numeric_literals_get_the_correct_type_and_value() -> None:
    assert expression("-9223372036854775808") == ast.Literal("integer", -(2**63))
    assert expression("9223372036854775808").kind == "numeric"  # type: ignore[attr-defined]
    assert str(expression("1.50").value) == "1.50"  # type: ignore[attr-defined]
    with pytest.raises(SqlError, match="overflows numeric"):
        expression("1e400000")


@pytest.mark.parametrize(
    ("sql", "message", "position"),
    [
        ("SELEC 1", 'syntax error at or near "SELEC"', 1),
        ("SELECT 1 FROM", "syntax error at end of input", 14),
        ("SELECT 1 FROM ;", 'syntax error at or near ";"', 15),
        ("SELECT 'é' 1x FROM t", 'trailing junk after numeric literal at or near "1x"', 12),
        ("SELECT * FROM t WHERE", "syntax error at end of input", 22),
        ("SELECT 1; SELECT FROM WHERE", 'syntax error at or near "WHERE"', 23),
        ("INSERT INTO t (a b) VALUES (1)", 'syntax error at or near "b"', 18),
        ("SELECT a FROM t AS select", 'syntax error at or near "select"', 20),
        ("SELECT left FROM t", 'syntax error at or near "FROM"', 13),
        ("SELECT a FROM select", 'syntax error at or near "select"', 15),
        ("CREATE TABLE t (a int,)", 'syntax error at or near ")"', 23),
        ("SELECT a < b < c", 'syntax error at or near "<"', 14),
        ("SELECT 1 LIMIT 1 ORDER BY 1", 'syntax error at or near "ORDER"', 18),
        ("SELECT 1 LIMIT 1 LIMIT 2", "multiple LIMIT clauses not allowed", 18),
        ("VALUES (1), (1, 2)", "VALUES lists must all be the same length", 14),
        ("SELECT 'a' 'b'", "syntax error at or near \"'b'\"", 12),
        ("UPDATE t SET", "syntax error at end of input", 13),
        ("DROP TABLE", "syntax error at end of input", 11),
        ("CREATE FOO x", 'syntax error at or near "FOO"', 8),
        ("BEGIN ISOLATION LEVEL SNAPSHOT", 'syntax error at or near "SNAPSHOT"', 23),
    ],
)
def test_syntax_errors_report_a_message_and_position(sql: str, message: str, position: int) -> None:
    with pytest.raises(SqlError) as error:
        parse(sql)
    assert (error.value.code, error.value.message, error.value.position) == ("42601", message, position)


@pytest.mark.parametrize(
    ("sql", "message", "position"),
    [
        ("  CREATE OR REPLACE TRANSFORM f() …", "CREATE TRANSFORM is not supported yet", 3),
        ("ALTER SYSTEM SET x = 1", "ALTER SYSTEM is not supported yet", 1),
        ("LOAD $$ x $$", "LOAD is not supported yet", 1),
        ("LOAD t", "LOAD is not supported yet", 1),
        ("COPY t FROM '/etc/passwd'", "COPY with a file or a program on the server is not supported yet", 13),
    ],
)
def test_unsupported_feature_errors_say_which_sql_construct_is_unsupported(
    sql: str, message: str, position: int
) -> None:
    with pytest.raises(FeatureNotSupportedError) as error:
        parse(sql)
    assert (error.value.code, error.value.message, error.value.position) == ("0A000", message, position)


def test_keywords_are_accepted_as_identifiers_where_unambiguous() -> None:
    query = parse_one(
        "SELECT t.order, year, values, row, position, date, timestamp AS select, left(name, 1) user_, a filter "
        "FROM public.time AS double(at, set) JOIN if ON exists = over"
    )
    assert isinstance(query, ast.Query) and isinstance(query.body, ast.Select)
    names = [t.expr.parts if isinstance(t.expr, ast.ColumnRef) else t.alias for t in query.body.targets]
    assert names[:6] == [("t", "order"), ("year",), ("values",), ("row",), ("position",), ("date",)]
    assert [t.alias for t in query.body.targets[6:]] == ["select", "user_", "filter"]


def test_syntax_tree_nodes_record_their_positions_in_the_sql_text() -> None:
    sql = "select 'é' || a ; /* x */ (select 2) -- y\n;"
    first, second = parse(sql)
    assert sql[first.pos - 1 : first.end] == "select 'é' || a"
    assert sql[second.pos - 1 : second.end] == "(select 2)"
    assert isinstance(first, ast.Query) and isinstance(first.body, ast.Select)
    concat = first.body.targets[0].expr
    assert isinstance(concat, ast.Binary) and (concat.pos, concat.left.pos, concat.right.pos) == (12, 8, 15)


def test_single_statement_parser_rejects_zero_or_several_statements() -> None:
    for sql in ("", "select 1; select 2"):
        with pytest.raises(SqlError) as error:
            parse_one(sql)
        assert error.value.code == "42601"
    assert parse(" ; -- nothing\n;") == []


@pytest.mark.slow
@pytest.mark.parametrize(
    "sql",
    [
        "SELECT " + "(" * 5000 + "1" + ")" * 5000,
        "SELECT " + "- " * 5000 + "a",
        "SELECT " + "NOT " * 5000 + "a",
        "SELECT " + "f(" * 5000 + "1" + ")" * 5000,
        "SELECT 1" + " + 1" * 5000,
        "SELECT 1" + " UNION SELECT 1 EXCEPT SELECT 1" * 1000,
        "SELECT " + "(SELECT " * 2000 + "1" + ")" * 2000,
        "SELECT a" + "[1]" * 5000,
        "SELECT " + "CASE WHEN a THEN " * 2000 + "1" + " END" * 2000,
        "SELECT * FROM a" + " JOIN a ON true" * 2000,
    ],
    ids=lambda sql: sql[:20],
)
def test_deep_nesting_hits_the_depth_limit_instead_of_overflowing_the_stack(sql: str) -> None:
    if sql.startswith("SELECT (((("):
        assert parse_one(sql) == parse_one("SELECT 1")  # Parentheses add no tree nodes.
        return
    with pytest.raises(SqlError) as error:
        parse(sql)
    assert error.value.code == "54001"


def test_statements_within_the_depth_limit_parse() -> None:
    inside = limits.STATEMENT_DEPTH_MAX - 10
    parse("SELECT " + "f(" * inside + "1" + ")" * inside)
    assert len(expression(" AND ".join(["a"] * 3000)).args) == 3000  # type: ignore[attr-defined]


@pytest.mark.slow
def test_psql_catalog_queries_parse(postgres_records) -> None:
    queries = catalog_queries(postgres_records)
    assert len(queries) == 169
    for sql in queries:
        parse(sql)


def test_pgbench_statements_parse(postgres_records) -> None:
    for sql in captured_statements(postgres_records):
        parse(sql)


def test_alter_system_names_the_ways_to_change_a_setting() -> None:
    with pytest.raises(FeatureNotSupportedError) as raised:
        parse("ALTER SYSTEM SET work_mem = '8MB'")
    assert "--set" in raised.value.hint and "ALTER DATABASE" in raised.value.hint
