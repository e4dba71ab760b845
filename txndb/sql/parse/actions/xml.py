"""Parser actions for SQL/XML, whose syntax becomes calls. Words such as CONTENT are common names, not keywords."""

from __future__ import annotations

from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.parse import ast, precedence
from txndb.sql.parse.actions.context import ParseContext, unsupported
from txndb.sql.parse.precedence import Postfix
from txndb.sql.parse.tokens import Token

_STRING_TYPES: Final = (
    "text",
    "name",
    "varchar",
    "bpchar",
    "char",
    "character",
    "character varying",
    "char varying",
)


def _one_of(ctx: ParseContext, word: Token, *allowed: str) -> str:
    if word.value not in allowed:
        raise ctx.fail(word.start + 1)
    return word.value


def _call(name: str, pos: int, value: ast.Expr, form: Token, *more: ast.Expr) -> ast.Expr:
    is_document = ast.Literal("boolean", form.value == "document", pos=form.start + 1)
    return ast.FunctionCall(("pg_catalog", name), (value, is_document, *more), pos=pos)


def xml_parse(
    ctx: ParseContext, pos: int, form: Token, text: ast.Expr, verb: Token | None, noun: Token | None
) -> ast.Expr:
    if verb and noun:  # PostgreSQL keeps the whitespace in either case too.
        _one_of(ctx, verb, "preserve", "strip")
        _one_of(ctx, noun, "whitespace")
    return _call("xmlparse", pos, text, form)


def xml_serialize(
    ctx: ParseContext,
    pos: int,
    form: Token,
    value: ast.Expr,
    type_: ast.TypeName,
    no: Token | None,
    indent: Token | None,
) -> ast.Expr:
    if indent and _one_of(ctx, indent, "indent") and not no:
        unsupported("XMLSERIALIZE with INDENT is", indent.start + 1)
    if type_.name not in _STRING_TYPES or type_.array_dims:
        raise sql_error(
            SqlState.CANNOT_COERCE, f"cannot cast XMLSERIALIZE result to {type_.name}", position=pos
        )
    call = _call("xmlserialize", pos, value, form, *type_.modifiers[:1])
    return call if type_.name == "text" else ast.Cast(call, type_, pos=type_.pos)


def suffix_is_document(ctx: ParseContext, pos: int, negated: Token | None, word: Token) -> Postfix:
    _one_of(ctx, word, "document")

    def apply(arg: ast.Expr) -> ast.Expr:
        call = ast.FunctionCall(("pg_catalog", "xml_is_document"), (arg,), pos=pos)
        return ast.Not(call, pos=pos) if negated else call

    return Postfix(precedence.IS, pos, apply)


def set_xml_option(
    ctx: ParseContext, pos: int, local: bool | None, word: Token, form: Token
) -> ast.SetParameter:
    _one_of(ctx, word, "xml")
    return ast.SetParameter("xmloption", (_one_of(ctx, form, "document", "content"),), bool(local), pos=pos)
