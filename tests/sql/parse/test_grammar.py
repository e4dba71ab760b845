"""The stored parser tables match the grammar, and the grammar has no unexpected conflicts."""

from __future__ import annotations

import json
import logging
import zlib

import pytest
from lark import logger

from txndb.sql.parse import build, lalr
from txndb.sql.parse import tables as stored_tables
from txndb.sql.parse.actions.context import ParseContext
from txndb.sql.parse.actions.index import ACTIONS
from txndb.sql.parse.keywords import KEYWORDS
from txndb.sql.parse.tokens import tokenize

_SHIFTS_RELIED_ON = [
    # A COLLATE after a column's DEFAULT belongs to the default expression.
    ("COLLATE", "<expr : chain>"),
    # DISTINCT ON, not an empty target list before a join's ON
    ("ON", "<distinct : DISTINCT>"),
    # In ((SELECT 1)), the parentheses belong to the query, not to an expression.
    ("RPAR", "<primary : query_parens>"),
    # In the arguments of a call, these words continue IS JSON.
    *(("VALUE", f"<suffix : IS {no}JSON>") for no in ("", "NOT ")),
    *(
        (word, f"<suffix : IS {no}JSON{kind}>")
        for word in ("WITHOUT", "WITH_UNIQUE_LA")
        for no in ("", "NOT ")
        for kind in ("", " json_kind")
    ),
]


def test_stored_parser_tables_are_up_to_date() -> None:
    stored = json.loads(zlib.decompress(stored_tables.TABLES.read_bytes()))
    assert stored["digest"] == stored_tables.grammar_hash(
        stored_tables.GRAMMAR.read_text(encoding="utf-8")
    ), "run python -m txndb.sql.parse.build"


@pytest.mark.slow
def test_grammar_has_only_the_expected_shift_reduce_conflicts(caplog: pytest.LogCaptureFixture) -> None:
    level = logger.level
    try:
        with caplog.at_level(logging.DEBUG, logger=logger.name):
            logger.addHandler(caplog.handler)
            tables = build.compute(stored_tables.GRAMMAR.read_text(encoding="utf-8"))
    finally:
        logger.removeHandler(caplog.handler)
        logger.setLevel(level)
    texts = [record.getMessage() for record in caplog.records]
    terminals = [t.split()[4].rstrip(":") for t in texts if t.startswith("Shift/Reduce")]
    rules = [t.removeprefix(" * ") for t in texts if t.startswith(" * ")]
    assert set(zip(terminals, rules, strict=True)) == set(_SHIFTS_RELIED_ON)
    stored = lalr.load()
    assert len(tables.actions) == len(stored.actions)
    assert set(tables.rules) == set(stored.rules)


def test_every_grammar_action_is_implemented_and_every_keyword_is_declared() -> None:
    tables = lalr.load()
    assert [r.action for r in tables.rules if r.action and r.action not in ACTIONS] == []
    punctuation = {
        "CMP",
        "OP",
        "EQ",
        "EOF",
        "IDENT",
        "LABEL",
        "STRING",
        "BITSTRING",
        "INTEGER",
        "NUMERIC",
        "PARAM",
    }
    punctuation |= {"PLUS", "MINUS", "STAR", "SLASH", "PERCENT", "CARET", "TYPECAST", "ARROW", "ASSIGN"}
    punctuation |= {"LPAR", "RPAR", "LSQB", "RSQB", "COMMA", "DOT", "COLON"}
    terminals = {terminal for row in tables.actions for terminal in row}
    assert {t for t in terminals if not t.endswith("_LA")} - punctuation - KEYWORDS == set()


@pytest.mark.slow
def test_parser_builds_the_same_syntax_trees_with_and_without_its_fast_path_for_constants(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    sql = (
        "INSERT INTO t VALUES (1, 'a', 2.5, NULL, $1, TRUE), (-1, 'b' || 'c', 1 + 2, (3), DEFAULT, FALSE);"
        "SELECT f(1, 'x'), a IN (1, 2), (1, 2), varchar '3', a::numeric(10, 2), extract('year' FROM b), a[1],"
        "substring('abc' FROM 1 FOR 2), trim('a', 'b'), (SELECT 1 LIMIT 5), (SELECT 2), current_time(3), row(1, NULL)"
    )
    short = lalr.Parser(lalr.load(), ACTIONS)
    full = lalr.Parser(lalr.load(), ACTIONS)
    monkeypatch.setattr(full, "_shortcuts", {})
    for text in sql.split(";"):
        trees = [repr(p.parse(text, tokenize(text), ParseContext(text))) for p in (short, full)]
        assert trees[0] == trees[1]
