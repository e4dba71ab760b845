"""PL/pgSQL's control flow is translated to Python, and its expressions are looked up once for each statement."""

from random import Random

import pytest

import txndb
from txndb.sql.routines import call_stack, control_flow, frame


@pytest.fixture
def conn():
    with txndb.connect(":memory:", autocommit=True) as conn:
        yield conn


def result_of(conn, body, declared="n int := 0; trace text := '';"):
    conn.execute(
        f"CREATE OR REPLACE FUNCTION f() RETURNS text LANGUAGE plpgsql AS $f$ DECLARE {declared} BEGIN {body} END $f$"
    )
    try:
        return conn.execute("SELECT f()").fetchone()[0]
    except txndb.Error as error:
        return error.sqlstate, error.diag.context


def draw_steps(rng, depth, loops=(), blocks=()):
    """Return random statements. `loops` and `blocks` are the labels around them."""
    label = f"l{depth}"

    def inner(**labels):
        return draw_steps(rng, depth - 1, **{"loops": loops, "blocks": blocks} | labels)

    def test():
        return f"n % {rng.randint(2, 5)} = {rng.randint(0, 1)}"

    def loop(head):
        return f"<<{label}>> {head} LOOP n := n + 1; {inner(loops=(*loops, label))} END LOOP;"

    kinds = [
        lambda: f"n := n + {rng.randint(1, 3)}; trace := trace || n || found;",
        lambda: "IF n % 17 = 3 THEN RETURN trace; ELSIF n % 13 = 5 THEN n := 1 / (n - n); END IF;",
    ]
    if loops:
        jump = f"{rng.choice(('EXIT', 'CONTINUE'))} {rng.choice(('', *loops))}"
        kinds += [lambda: f"{jump} WHEN {test()};"] * 2
    if blocks:
        kinds.append(lambda: f"EXIT {rng.choice(blocks)} WHEN {test()};")
    if depth:
        kinds += [
            lambda: (
                f"IF {test()} THEN {inner()} ELSIF {test()} THEN {inner()} ELSIF {test()} THEN ELSE {inner()} END IF;"
            ),
            lambda: f"CASE n % 3 WHEN 0 THEN {inner()} WHEN 1, 2 THEN {inner()} END CASE;",
            lambda: loop(
                rng.choice(("FOR i IN 1..n % 3", "WHILE n % 4 > 0 AND n < 99", "FOR k IN VALUES (1), (2)"))
            ),
            lambda: f"<<{label}>> DECLARE k numeric := n; BEGIN {inner(blocks=(*blocks, label))} END;",
            lambda: (
                f"BEGIN {inner()} EXCEPTION WHEN division_by_zero THEN trace := trace || '!'; {inner()} END;"
            ),
        ] * 2
    return "\n".join(rng.choice(kinds)() for _ in range(rng.randint(1, 3)))


@pytest.mark.slow
def test_random_bodies_do_the_same_in_one_function_and_in_many_without_remembered_code(conn, monkeypatch):
    rng = Random(1)
    for _ in range(25):
        body = draw_steps(rng, 3) + " RETURN trace;"
        declared = "n int := 0; k int; trace text := '';"
        expected = result_of(conn, body, declared)
        assert isinstance(expected, str) or expected[0] == "22012"
        with monkeypatch.context() as patch:
            patch.setattr(control_flow, "STEPS_MAX", 2)
            patch.setattr(control_flow, "DEPTH_MAX", 1)
            patch.setattr(frame.Activation, "load", lambda *arguments: None)
            patch.setattr(call_stack.CallStack, "checked", lambda stack: {})
            assert result_of(conn, "NULL; " + body, declared) == expected, body


@pytest.mark.slow
def test_bodies_beyond_the_limits_of_python_source(conn):
    nested = "FOR i IN 1..1 LOOP IF n >= 0 THEN " * 30 + "n := n + 1;" + " END IF; END LOOP;" * 30
    branches = "IF n < 0 THEN " + "ELSIF n < 0 THEN " * 250 + "ELSE n := n + 1; END IF;"
    assert result_of(conn, nested + branches + "n := n + 1;" * 250 + "RETURN n;") == "252"


def test_expression_follows_changes_that_the_routine_makes(conn):
    conn.execute("CREATE SCHEMA a; CREATE SCHEMA b")
    conn.execute(
        "CREATE FUNCTION a.g() RETURNS text RETURN 'a'; CREATE FUNCTION b.g() RETURNS text RETURN 'b'"
    )
    body = """
        SET LOCAL search_path = a;
        SELECT 1 AS x INTO r;
        FOR i IN 1..4 LOOP
            trace := trace || g() || r.x;
            CASE i
            WHEN 1 THEN ignored := set_config('search_path', 'b', true);
            WHEN 2 THEN CREATE OR REPLACE FUNCTION b.g() RETURNS text RETURN 'c';
            ELSE SELECT 0 AS y, 'x' AS x INTO r;
            END CASE;
        END LOOP;
        RETURN trace;"""
    assert result_of(conn, body, "trace text := ''; ignored text; r record;") == "a1b1c1cx"


def test_calls_in_one_statement_share_their_checks(conn, monkeypatch):
    conn.execute(
        "CREATE FUNCTION grade(v int) RETURNS text LANGUAGE plpgsql SET search_path = pg_catalog AS "
        "$$ BEGIN IF v > 50 THEN RETURN current_setting('search_path'); END IF; RETURN 'low'; END $$"
    )
    checks = []
    is_current = call_stack.CallStack.is_current
    monkeypatch.setattr(
        call_stack.CallStack, "is_current", lambda *given: checks.append(1) or is_current(*given)
    )
    query = "SELECT max(grade(g)), current_setting('search_path') FROM generate_series(1, 100) g"
    for _ in range(2):
        assert conn.execute(query).fetchall() == [("pg_catalog", '"$user", public')]
    assert len(checks) == 3
