"""Parser actions for EXPLAIN, VACUUM and ANALYZE."""

from __future__ import annotations

from typing import Final

from txndb.errors import sql_error
from txndb.sql.parse import ast
from txndb.sql.parse.actions.context import ParseContext
from txndb.sql.parse.tokens import Token

_TRUE: Final = frozenset(("true", "on", "1", "yes"))
_FALSE: Final = frozenset(("false", "off", "0", "no"))


def explain_plain(ctx: ParseContext, pos: int, statement: ast.Statement) -> ast.Explain:
    return ast.Explain(statement, pos=pos)


def word_list(ctx: ParseContext, pos: int, *words: Token) -> list[ast.UtilityOption]:
    return [ast.UtilityOption(_analyze(w), pos=w.start + 1) for w in words]


def explain_words(
    ctx: ParseContext, pos: int, options: list[ast.UtilityOption], statement: ast.Statement
) -> ast.Explain:
    return explain_options(ctx, pos, options, statement)


def explain_options(
    ctx: ParseContext, pos: int, options: list[ast.UtilityOption], statement: ast.Statement
) -> ast.Explain:
    analyze = False
    for option in options:
        if option.name == "analyze":
            analyze = _boolean(option)
    return ast.Explain(statement, analyze, tuple(options), pos=pos)


def analyze_word(ctx: ParseContext, pos: int, word: Token) -> Token:
    return word


def utility_name(ctx: ParseContext, pos: int, word: Token) -> str:
    return _analyze(word)


def utility_option(ctx: ParseContext, pos: int, name: str, value: str | None) -> ast.UtilityOption:
    return ast.UtilityOption(name, value, pos=pos)


def vacuum_word(ctx: ParseContext, pos: int, word: Token) -> ast.UtilityOption:
    return ast.UtilityOption(_analyze(word), pos=pos)


def vacuum_target(
    ctx: ParseContext, pos: int, table: ast.Name, columns: list[str] | None
) -> ast.VacuumTarget:
    return ast.VacuumTarget(table, tuple(columns or ()), pos=pos)


def vacuum_words(
    ctx: ParseContext,
    pos: int,
    options: list[ast.UtilityOption] | None,
    targets: list[ast.VacuumTarget] | None,
) -> ast.Vacuum:
    return ast.Vacuum(tuple(targets or ()), tuple(options or ()), pos=pos)


def vacuum_options(
    ctx: ParseContext, pos: int, options: list[ast.UtilityOption], targets: list[ast.VacuumTarget] | None
) -> ast.Vacuum:
    return ast.Vacuum(tuple(targets or ()), tuple(options), pos=pos)


def analyze_words(
    ctx: ParseContext, pos: int, _word: Token, verbose: Token | None, targets: list[ast.VacuumTarget] | None
) -> ast.Analyze:
    options = word_list(ctx, pos, verbose) if verbose else []
    return ast.Analyze(tuple(targets or ()), tuple(options), pos=pos)


def analyze_options(
    ctx: ParseContext,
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
