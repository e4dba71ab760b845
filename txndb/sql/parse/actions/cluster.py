"""Parser actions for zones, cluster settings and nodes."""

from __future__ import annotations

from typing import Any

from txndb.errors import sql_error
from txndb.sql.parse import ast
from txndb.sql.parse.actions.context import ParseContext
from txndb.sql.parse.clustertree import AlterNode, ConfigureZone, SetClusterSetting, ShowClusterSetting
from txndb.sql.parse.tokens import Token

Options = list[tuple[str, str | None]]


def zone_option(ctx: ParseContext, pos: int, name: str, value: str | None) -> tuple[str, str | None]:
    return name, value


def zone_discard(ctx: ParseContext, pos: int) -> Options:
    return []


def table_zone(
    ctx: ParseContext, pos: int, if_exists: bool | None, table: ast.Name, options: Options
) -> ConfigureZone:
    return ConfigureZone(table, tuple(options), bool(if_exists), pos=pos)


def default_zone(ctx: ParseContext, pos: int, options: Options) -> ConfigureZone:
    return ConfigureZone(None, tuple(options), pos=pos)


def unsplit_table(
    ctx: ParseContext, pos: int, if_exists: bool | None, table: ast.Name, rows: Any, kind: Any = "TABLE"
) -> ast.AlterTable:
    action = ast.SplitAt(tuple(tuple(row) for row in rows), undo=True, pos=pos)
    return ast.AlterTable(table, (action,), bool(if_exists), kind, pos=pos)


def unsplit_index(
    ctx: ParseContext, pos: int, if_exists: bool | None, table: ast.Name, rows: Any
) -> ast.AlterTable:
    return unsplit_table(ctx, pos, if_exists, table, rows, "INDEX")


def unsplit_all(ctx: ParseContext, pos: int) -> list[Any]:
    return []


def cluster_setting(ctx: ParseContext, pos: int, word: str, name: str = "") -> str:
    """Return the setting's name. CLUSTER is parsed as a parameter name, since a parameter may begin with that word."""
    if word != "cluster":
        raise ctx.fail(pos)
    return name


def set_cluster_setting(
    ctx: ParseContext, pos: int, local: bool | None, name: str, _to: None, value: str | None
) -> SetClusterSetting:
    if local is not None:
        raise sql_error("42601", "a cluster setting is not set for a session or a transaction", position=pos)
    return SetClusterSetting(name, value, pos=pos)


def reset_cluster_setting(ctx: ParseContext, pos: int, name: str) -> SetClusterSetting:
    return SetClusterSetting(name, None, pos=pos)


def show_cluster_setting(ctx: ParseContext, pos: int, name: str) -> ShowClusterSetting:
    return ShowClusterSetting(name, pos=pos)


def alter_node(ctx: ParseContext, pos: int, node: int, action: Token) -> AlterNode:
    if action.value not in ("drain", "decommission", "recommission"):
        raise ctx.fail(action.start + 1)
    return AlterNode(node, action.value, pos=pos)
