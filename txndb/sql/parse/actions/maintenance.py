"""Parser actions for EXPLAIN, VACUUM and ANALYZE."""

from __future__ import annotations

from typing import Final

from txndb.errors import sql_error
from txndb.sql.parse import ast
from txndb.sql.parse.actions.reading import Reading
from txndb.sql.parse.tokens import Token

_TRUE: Final = frozenset(("true", "on", "1", "yes"))
_FALSE: Final = frozenset(("false", "off", "0", "no"))


def explain_plain(reading: Reading, pos: int, statement: ast.Statement) -> ast.Explain:
    return ast.Explain(statement, pos=pos)


def word_list(reading: Reading, pos: int, *words: Token) -> list[ast.UtilityOption]:
    return [ast.UtilityOption(_analyze(w), pos=w.start + 1) for w in words]


def explain_words(
    reading: Reading, pos: int, options: list[ast.UtilityOption], statement: ast.Statement
) -> ast.Explain:
    return explain_options(reading, pos, options, statement)


def explain_options(
    reading: Reading, pos: int, options: list[ast.UtilityOption], statement: ast.Statement
) -> ast.Explain:
    analyze = False
    for option in options:
        if option.name == "analyze":
            analyze = _boolean(option)
    return ast.Explain(statement, analyze, tuple(options), pos=pos)


def analyze_word(reading: Reading, pos: int, word: Token) -> Token:
    return word


def utility_name(reading: Reading, pos: int, word: Token) -> str:
    return _analyze(word)


def utility_option(reading: Reading, pos: int, name: str, value: str | None) -> ast.UtilityOption:
    return ast.UtilityOption(name, value, pos=pos)


def vacuum_word(reading: Reading, pos: int, word: Token) -> ast.UtilityOption:
    return ast.UtilityOption(_analyze(word), pos=pos)


def vacuum_target(reading: Reading, pos: int, table: ast.Name, columns: list[str] | None) -> ast.VacuumTarget:
    return ast.VacuumTarget(table, tuple(columns or ()), pos=pos)


def vacuum_words(
    reading: Reading,
    pos: int,
    options: list[ast.UtilityOption] | None,
    targets: list[ast.VacuumTarget] | None,
) -> ast.Vacuum:
    return ast.Vacuum(tuple(targets or ()), tuple(options or ()), pos=pos)


def vacuum_options(
    reading: Reading, pos: int, options: list[ast.UtilityOption], targets: list[ast.VacuumTarget] | None
) -> ast.Vacuum:
    return ast.Vacuum(tuple(targets or ()), tuple(options), pos=pos)


def analyze_words(
    reading: Reading, pos: int, _word: Token, verbose: Token | None, targets: list[ast.VacuumTarget] | None
) -> ast.Analyze:
    options = word_list(reading, pos, verbose) if verbose else []
    return ast.Analyze(tuple(targets or ()), tuple(options), pos=pos)


def analyze_options(
    reading: Reading,
    pos: int,
    _word: Token,
    options: list[ast.UtilityOption],
    targets: list[ast.VacuumTarget] | None,
) -> ast.Analyze:
    return ast.Analyze(tuple(targets or ()), tuple(options), pos=pos)


def _boolean(option: ast.UtilityOption) -> bool:
    if option.value is None or option.value.lower() in _TRUE:
        return True
    if option.value.lower() in _FALSE:
        return False
    raise sql_error("42601", f"{option.name} requires a Boolean value")


def _analyze(word: Token) -> str:
    return "analyze" if word.kind == "ANALYSE" else word.value
