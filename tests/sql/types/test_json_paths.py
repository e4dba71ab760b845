"""The code that is generated for JSON paths. Their results are compared with PostgreSQL's in `tests/sql/postgres`."""

from __future__ import annotations

import json
import random

import pytest

from tests.support.calls import count_calls
from txndb.exceptions import SqlError
from txndb.sql.large_values import PAUSING, UNPAUSED, Pausing
from txndb.sql.types.json import path, pathcode, pathtext
from txndb.sql.types.json.text import canonical

SCALARS = (0, 1, 2, -1, 1.5, "a", "ab", "1", "2024-01-02", "12:00:00", True, False, None)
METHODS = (
    *("type", "size", "double", "abs", "floor", "ceiling", "string", "integer", "boolean", "number"),
    *("datetime", "keyvalue().value.type"),
)
VARIABLES = '{"n": 1, "o": {"a": 2}, "s": "a", "l": [1, "a"]}'


def draw_document(rand: random.Random, depth: int = 3) -> object:
    kind = rand.random()
    if depth == 0 or kind < 0.5 - 0.15 * depth:
        return rand.choice(SCALARS)
    if kind < 0.7:
        return {key: draw_document(rand, depth - 1) for key in rand.sample("abc", rand.randint(1, 3))}
    return [draw_document(rand, depth - 1) for _ in range(rand.randint(0, 4))]


def draw_step(rand: random.Random, depth: int, starts: tuple[str, ...]) -> str:
    kind = rand.random()
    if kind < 0.4:
        return "." + rand.choice("abc")
    if kind < 0.65 or depth == 0:
        return rand.choice(
            (".*", "[*]", "[*]", "[0]", "[last]", "[1 to 2, 0]", ".**", ".**{1 to 2}", ".**{last}")
        )
    if kind < 0.7:
        return f"[{draw_expression(rand, depth - 1, (*starts, 'last'))}]"
    if kind < 0.8:
        return f".{rand.choice(METHODS)}()"
    return f" ? ({draw_condition(rand, depth - 1, (*starts, '@', '@', '@', '@'))})"


def draw_expression(rand: random.Random, depth: int, starts: tuple[str, ...]) -> str:
    kind = rand.random()
    if kind < 0.15:
        return json.dumps(rand.choice(SCALARS))
    if kind < 0.23 and depth:
        left, right = (draw_expression(rand, depth - 1, starts) for _ in range(2))
        return rand.choice((f"({left} {rand.choice('+-*/%')} {right})", f"(-{left})"))
    start = "$" + rand.choice("nnoosslx") if kind < 0.3 else rand.choice(starts)
    return start + "".join(draw_step(rand, depth, starts) for _ in range(rand.randint(0, depth + 1)))


def draw_condition(rand: random.Random, depth: int, starts: tuple[str, ...]) -> str:
    kind = rand.random()
    if kind < 0.25 and depth:
        left, right = (draw_condition(rand, depth - 1, starts) for _ in range(2))
        return rand.choice(
            (f"({left} && {right})", f"({left} || {right})", f"!({left})", f"({left}) is unknown")
        )
    left = draw_expression(rand, depth, starts)
    if kind < 0.45:
        return rand.choice((f"exists({left})", f'{left} starts with "a"', f'{left} like_regex "^[a1]"'))
    right = draw_expression(rand, depth, starts) if kind < 0.7 else json.dumps(rand.choice(SCALARS))
    return f"{left} {rand.choice(('==', '!=', '<', '<=', '>', '>='))} {right}"


def draw_case(rand: random.Random) -> tuple[str, str]:
    """Return a document and a path."""
    draw = draw_condition if rand.random() < 0.3 else draw_expression
    text = rand.choice(("", "", "strict ")) + draw(rand, rand.randint(1, 3), ("$",))
    return canonical(json.dumps(draw_document(rand))), text


def outcomes(document: str, text: str) -> list[object]:
    results: list[object] = []
    for function in (path.query_array, path.exists, path.match):
        for silent in (False, True):
            try:
                results.append(function(document, text, VARIABLES, silent))
            except SqlError as error:
                results.append((error.code, str(error)))
    return results


@pytest.mark.slow
def test_shortcuts_and_the_division_into_functions_change_no_result(monkeypatch):
    rand = random.Random(1)
    cases = [draw_case(rand) for _ in range(1000)]
    expected = [outcomes(*case) for case in cases]
    monkeypatch.setattr(pathcode, "_peek", lambda node: [])
    monkeypatch.setattr(pathcode, "FUNCTION_INSTRUCTIONS_MAX", 1)
    pathcode.compile_path.cache_clear()
    try:
        assert [outcomes(*case) for case in cases] == expected
    finally:
        pathcode.compile_path.cache_clear()


def test_keys_and_literals_are_never_part_of_the_source():
    key = "{0}'\"\n\\"
    quoted = json.dumps(key)
    assert path.query_array('{"a": "b"}', '$ ? (@.a == "b").a') == '["b"]'
    compilations = pathcode._factory.cache_info().misses
    assert path.query_array(json.dumps({key: key}), f"$ ? (@.{quoted} == {quoted}).{quoted}") == f"[{quoted}]"
    assert pathcode._factory.cache_info().misses == compilations


def test_path_may_have_more_loops_than_python_can_nest():
    assert path.query_array('{"a": [' * 100 + "7" + "]}" * 100, "$" + ".a[*]" * 100) == "[7]"
    assert path.exists("1", "$" + " ? (exists(-@" * 40 + "))" * 40) is True


def test_filter_on_a_key_takes_one_call_for_each_element():
    document = json.dumps([{"price": number} for number in range(50)])
    text = "$[*] ? (@.price > 100)"
    path.query_array(document, text)
    assert count_calls(lambda: path.query_array(document, text)) < 2 * 50


@pytest.mark.slow
@pytest.mark.parametrize(
    "text", ["$" + "[0, 0]" * 40 + ".a", "$[*]" + " ? (exists($[*]" * 30 + ".a" + "))" * 30]
)
def test_loops_over_few_items_count_as_work(text, monkeypatch):
    monkeypatch.setattr(UNPAUSED, "steps", 10_000)
    token = PAUSING.set(Pausing.SKIPPED)
    try:
        with pytest.raises(SqlError, match="takes too long"):
            path.exists("[1, 2]", text)
    finally:
        PAUSING.reset(token)


def test_is_unknown_needs_a_condition():
    with pytest.raises(SqlError, match="syntax error"):
        pathtext.canonical("($.a) is unknown")
