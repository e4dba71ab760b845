"""The parser actions of CREATE TABLESPACE and ALTER TABLESPACE."""

from __future__ import annotations

from txndb.sql.parse import ast
from txndb.sql.parse.actions.context import ParseContext, pairs_of
from txndb.sql.parse.ast.cluster import ConfigureZone
from txndb.sql.parse.ast.kinds import ObjectKind
from txndb.sql.parse.ast.statements import AlterTablespace, CreateTablespace
from txndb.sql.parse.tokens import Token


def create_tablespace(
    ctx: ParseContext,
    pos: int,
    name: Token,
    owner: str | None,
    location: str | None,
    options: list[ast.StorageParameter] | None,
) -> CreateTablespace:
    return CreateTablespace(name.value, owner, location or "", pairs_of(options), pos=pos)


def tablespace_location(ctx: ParseContext, pos: int, word: Token, directory: Token) -> str:
    if word.value != "location":
        raise ctx.fail(pos)
    return directory.value


def set_tablespace_options(
    ctx: ParseContext, pos: int, name: str, options: list[ast.StorageParameter]
) -> AlterTablespace:
    return AlterTablespace(name, pairs_of(options), pos=pos)


def reset_tablespace_options(
    ctx: ParseContext, pos: int, name: str, options: list[ast.StorageParameter]
) -> AlterTablespace:
    return AlterTablespace(name, pairs_of(options), reset=True, pos=pos)


def rename_tablespace(ctx: ParseContext, pos: int, name: str, new_name: str) -> ast.Rename:
    return ast.Rename(ObjectKind.TABLESPACE, ast.Name((name,), pos=pos), new_name, pos=pos)


def own_tablespace(ctx: ParseContext, pos: int, name: str, role: str) -> ast.Owner:
    return ast.Owner(ObjectKind.TABLESPACE, ast.Name((name,), pos=pos), role, pos=pos)


def tablespace_zone(
    ctx: ParseContext, pos: int, name: str, options: list[tuple[str, str | None]]
) -> ConfigureZone:
    return ConfigureZone(None, tuple(options), tablespace=name, pos=pos)
