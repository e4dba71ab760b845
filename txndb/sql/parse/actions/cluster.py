"""Parser actions for zones, cluster settings and nodes."""

from __future__ import annotations

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.parse import ast
from txndb.sql.parse.actions.context import NodeBuilder, ParseContext
from txndb.sql.parse.ast.cluster import (
    AlterNode,
    ConfigureZone,
    DemoteCluster,
    NodeAction,
    PromoteCluster,
    SetClusterSetting,
    ShowClusterSetting,
)
from txndb.sql.parse.tokens import Token

Options = list[tuple[str, str | None]]


reset_cluster_setting = NodeBuilder(SetClusterSetting, "name", value=None)
show_cluster_setting = NodeBuilder(ShowClusterSetting, "name")


def table_zone(
    ctx: ParseContext, pos: int, if_exists: bool | None, table: ast.Name, options: Options
) -> ConfigureZone:
    return ConfigureZone(table, tuple(options), bool(if_exists), pos=pos)


def default_zone(ctx: ParseContext, pos: int, options: Options) -> ConfigureZone:
    return ConfigureZone(None, tuple(options), pos=pos)


def cluster_setting(ctx: ParseContext, pos: int, word: str, name: str = "") -> str:
    """Check that `word`, the word before SETTING or SETTINGS, is CLUSTER, and return the setting's name.

    The grammar accepts any parameter name in place of CLUSTER, because the name of an ordinary parameter may also begin
    with that word.
    """
    if word != "cluster":
        raise ctx.fail(pos)
    return name


def set_cluster_setting(
    ctx: ParseContext, pos: int, local: bool | None, name: str, _to: None, value: str | None
) -> SetClusterSetting:
    if local is not None:
        raise sql_error(
            SqlState.SYNTAX_ERROR,
            "a cluster setting cannot be set for a session or a transaction",
            position=pos,
        )
    return SetClusterSetting(name, value, pos=pos)


def alter_node(ctx: ParseContext, pos: int, node: int, action: Token) -> AlterNode:
    if action.value not in list(NodeAction):
        raise ctx.fail(action.start + 1)
    return AlterNode(node, NodeAction(action.value), pos=pos)


def alter_cluster(
    ctx: ParseContext, pos: int, action: Token, options: Options | None
) -> PromoteCluster | DemoteCluster:
    if action.value == "promote":
        return PromoteCluster(tuple(options or ()), pos=pos)
    if action.value != "demote":
        raise ctx.fail(action.start + 1)
    if options:
        raise sql_error(SqlState.SYNTAX_ERROR, f'this statement has no option "{options[0][0]}"')
    return DemoteCluster(pos=pos)
