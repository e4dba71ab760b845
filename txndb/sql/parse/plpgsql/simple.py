"""Parsing of the PL/pgSQL statements that contain no nested statements, such as assignments and RAISE.

The functions in `SIMPLE_STATEMENTS` start after the statement's first word, and stop before its semicolon.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.parse import ast
from txndb.sql.parse.ast.routines import WithPart
from txndb.sql.parse.keywords import words
from txndb.sql.parse.plpgsql import tree as pl
from txndb.sql.parse.plpgsql.conditions import codes_of, is_sqlstate
from txndb.sql.parse.plpgsql.declarations import read_close, read_fetch, read_open
from txndb.sql.parse.plpgsql.reader import TokenStream, first_target

_OPTIONS: Final = words("errcode message detail hint column constraint datatype table schema")
_CURRENT: Final = words("row_count pg_context pg_routine_oid")
_STACKED: Final = words(
    """returned_sqlstate column_name constraint_name pg_datatype_name message_text table_name schema_name
    pg_exception_detail pg_exception_hint pg_exception_context pg_context"""
)


def read_assignment(r: TokenStream) -> pl.Step:
    """Parse an assignment, starting at its first word."""
    first = r.at
    slot, fields = r.variable()
    if len(fields) < 2 and r.take(":=", "="):
        return pl.Assign(pl.Place(slot, *fields), r.expression(";"), title="assignment")
    r.at -= 2 * len(fields)
    whole = r.text_from(first)
    rest = r.skip_to(":=", "=")
    target = r.parse_sql(first, "SELECT ", f"({whole}){r.text_from(rest)}")
    r.at += 1
    value = r.expression(";")
    old = first_target(value)
    part = ast.Target(WithPart(first_target(target), old))
    assert isinstance(value.node, ast.Query) and isinstance(value.node.body, ast.Select)
    query = replace(value.node, body=replace(value.node.body, targets=(part, *value.node.body.targets[1:])))
    return pl.Assign(
        pl.Place(slot), pl.Sql(query, value.text, {**target.slots, **value.slots}), title="assignment"
    )


def read_sql(r: TokenStream) -> pl.Step:
    """Parse an embedded SQL statement, starting at its first word.

    PL/pgSQL's `INTO variables` clause may appear anywhere in it. That clause is parsed here, and is replaced by spaces
    in the text that the SQL parser gets.
    """
    first = r.skip_to("into", ";")
    while r.word() == "into" and r.word(-1) in ("insert", "merge"):
        r.at += 1
        r.skip_to("into", ";")
    if r.word() == ";":
        return pl.Run(r.parse_sql(first, "", r.text_from(first)), title="SQL statement")
    before = r.text_from(first)
    r.expect("into")
    strict = bool(r.take("strict"))
    into = r.read_list(r.place)
    before = before.ljust(len(r.text_from(first)))
    r.skip_to(";")
    return pl.Run(
        r.parse_sql(first, "", before + r.text_from(first)[len(before) :]),
        into,
        strict,
        title="SQL statement",
    )


def _perform(r: TokenStream) -> pl.Step:
    return pl.Run(r.expression(";"), discards=True)


def _execute(r: TokenStream) -> pl.Step:
    text = r.expression("into", "using", ";")
    into: tuple[pl.Place, ...] = ()
    using: tuple[pl.Sql, ...] = ()
    strict = False
    for _ in range(2):
        if not into and r.take("into"):
            strict = bool(r.take("strict"))
            into = r.read_list(r.place)
        elif not using and r.take("using"):
            using = r.read_list(lambda: r.expression(",", "into", ";"))
    return pl.Run(pl.Dynamic(text, using), into, strict, discards=True)


def read_condition(r: TokenStream) -> str:
    """Parse a condition name or a SQLSTATE."""
    if not r.take("sqlstate"):
        return r.name()
    code = r.value("STRING")
    if not is_sqlstate(code):
        raise r.error("invalid SQLSTATE code", ahead=-1)
    return code


def _raise(r: TokenStream) -> pl.Step:
    if r.word() == ";":
        return pl.Raise("")
    made = pl.Raise(r.take("debug", "log", "info", "notice", "warning", "exception").upper() or "EXCEPTION")
    if r.token().kind == "STRING":
        pieces = r.value("STRING").replace("%%", "\0").split("%")
        made.pieces = tuple(piece.replace("\0", "%") for piece in pieces)
        made.values = r.read_list(lambda: r.expression(",", "using", ";")) if r.take(",") else ()
        if len(made.values) != len(pieces) - 1:
            how = "few" if len(made.values) < len(pieces) else "many"
            raise sql_error(SqlState.SYNTAX_ERROR, f"too {how} parameters specified for RAISE")
    elif r.word() != "using":
        made.condition = read_condition(r)
        codes_of(made.condition)
    if r.take("using"):
        made.options = r.read_list(lambda: _option(r))
    return made


def _option(r: TokenStream) -> tuple[str, pl.Sql]:
    name = r.take(*_OPTIONS)
    if not name or not r.take("=", ":="):
        raise r.error()
    return name, r.expression(",", ";")


def _assert(r: TokenStream) -> pl.Step:
    return pl.Assert(r.expression(",", ";"), r.expression(";") if r.take(",") else None)


def _diagnostics(r: TokenStream) -> pl.Step:
    stacked = r.take("current", "stacked") == "stacked"
    r.expect("diagnostics")

    def item() -> tuple[pl.Place, str]:
        place = r.place()
        name = r.take("=", ":=") and r.take(*(_STACKED if stacked else _CURRENT))
        if not name:
            raise r.error()
        return place, name

    return pl.Diagnostics(stacked, r.read_list(item), title="GET DIAGNOSTICS")


def _end_transaction(r: TokenStream) -> pl.Step:
    commits = r.word(-1) == "commit"
    chains = False
    if r.take("and"):
        chains = not r.take("no")
        r.expect("chain")
    return pl.EndTransaction(commits, chains)


SIMPLE_STATEMENTS: Final[dict[str, Callable[[TokenStream], pl.Step]]] = {
    "perform": _perform,
    "execute": _execute,
    "raise": _raise,
    "assert": _assert,
    "get": _diagnostics,
    "commit": _end_transaction,
    "rollback": _end_transaction,
    "open": read_open,
    "fetch": read_fetch,
    "move": read_fetch,
    "close": read_close,
}
