"""Parser actions for EXPLAIN, VACUUM, ANALYZE, CLUSTER and INSPECT."""

from __future__ import annotations

from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.parse import ast
from txndb.sql.parse.actions.context import NodeBuilder, ParseContext
from txndb.sql.parse.tokens import Token

_TRUE: Final = frozenset(("true", "on", "1", "yes"))
_FALSE: Final = frozenset(("false", "off", "0", "no"))


explain_plain = NodeBuilder(ast.Explain, "statement")
utility_option = NodeBuilder(ast.UtilityOption, "name value")
vacuum_target = NodeBuilder(ast.VacuumTarget, "table columns")
vacuum = NodeBuilder(ast.Vacuum, "options targets")
analyze_options = NodeBuilder(ast.Analyze, "_word options targets")
inspect_table = NodeBuilder(ast.Inspect, "table")
inspect_database = NodeBuilder(ast.Inspect, "database")


def word_list(ctx: ParseContext, pos: int, *words: Token) -> list[ast.UtilityOption]:
    return [ast.UtilityOption(_analyze(w), pos=w.start + 1) for w in words]


def explain_options(
    ctx: ParseContext, pos: int, options: list[ast.UtilityOption], statement: ast.Statement
) -> ast.Explain:
    analyze = False
    for option in options:
        if option.name == "analyze":
            analyze = _boolean(option)
    return ast.Explain(statement, analyze, tuple(options), pos=pos)


def utility_name(ctx: ParseContext, pos: int, word: Token) -> str:
    return _analyze(word)


def vacuum_word(ctx: ParseContext, pos: int, word: Token) -> ast.UtilityOption:
    return ast.UtilityOption(_analyze(word), pos=pos)


def analyze_words(
    ctx: ParseContext, pos: int, _word: Token, verbose: Token | None, targets: list[ast.VacuumTarget] | None
) -> ast.Analyze:
    options = word_list(ctx, pos, verbose) if verbose else []
    return ast.Analyze(tuple(targets or ()), tuple(options), pos=pos)


def cluster_table(
    ctx: ParseContext,
    pos: int,
    options: list[ast.UtilityOption] | None,
    table: ast.Name | None,
    index: str | None,
) -> ast.Cluster:
    for option in options or ():
        if option.name != "verbose":
            raise sql_error(
                SqlState.SYNTAX_ERROR, f'unrecognized CLUSTER option "{option.name}"', position=option.pos
            )
        _boolean(option)
    return ast.Cluster(table, index, pos=pos)


def cluster_index_on(
    ctx: ParseContext, pos: int, options: list[ast.UtilityOption] | None, index: str, table: ast.Name
) -> ast.Cluster:
    return cluster_table(ctx, pos, options, table, index)


def _boolean(option: ast.UtilityOption) -> bool:
    if option.value is None or option.value.lower() in _TRUE:
        return True
    if option.value.lower() in _FALSE:
        return False
    raise sql_error(SqlState.SYNTAX_ERROR, f"{option.name} requires a Boolean value")


def _analyze(word: Token) -> str:
    return "analyze" if word.kind == "ANALYSE" else word.value
