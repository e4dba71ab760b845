"""Parser actions for zones, cluster settings and nodes."""

from __future__ import annotations

from typing import Any

from txndb.errors import sql_error
from txndb.sql.parse import ast
from txndb.sql.parse.actions.reading import Reading
from txndb.sql.parse.clustertree import AlterNode, ConfigureZone, SetClusterSetting, ShowClusterSetting
from txndb.sql.parse.tokens import Token

Options = list[tuple[str, str | None]]


def zone_option(reading: Reading, pos: int, name: str, value: str | None) -> tuple[str, str | None]:
    return name, value


def zone_discard(reading: Reading, pos: int) -> Options:
    return []


def table_zone(
    reading: Reading, pos: int, if_exists: bool | None, table: ast.Name, options: Options
) -> ConfigureZone:
    return ConfigureZone(table, tuple(options), bool(if_exists), pos=pos)


def default_zone(reading: Reading, pos: int, options: Options) -> ConfigureZone:
    return ConfigureZone(None, tuple(options), pos=pos)


def unsplit_table(
    reading: Reading, pos: int, if_exists: bool | None, table: ast.Name, rows: Any, kind: Any = "TABLE"
) -> ast.AlterTable:
    action = ast.SplitAt(tuple(tuple(row) for row in rows), undo=True, pos=pos)
    return ast.AlterTable(table, (action,), bool(if_exists), kind, pos=pos)


def unsplit_index(
    reading: Reading, pos: int, if_exists: bool | None, table: ast.Name, rows: Any
) -> ast.AlterTable:
    return unsplit_table(reading, pos, if_exists, table, rows, "INDEX")


def unsplit_all(reading: Reading, pos: int) -> list[Any]:
    return []


def cluster_setting(reading: Reading, pos: int, word: str, name: str = "") -> str:
    """CLUSTER is read as a parameter's name, which may begin with that word."""
    if word != "cluster":
        raise reading.fail(pos)
    return name


def set_cluster_setting(
    reading: Reading, pos: int, local: bool | None, name: str, _to: None, value: str | None
) -> SetClusterSetting:
    if local is not None:
        raise sql_error("42601", "a cluster setting is not set for a session or a transaction", position=pos)
    return SetClusterSetting(name, value, pos=pos)


def reset_cluster_setting(reading: Reading, pos: int, name: str) -> SetClusterSetting:
    return SetClusterSetting(name, None, pos=pos)


def show_cluster_setting(reading: Reading, pos: int, name: str) -> ShowClusterSetting:
    return ShowClusterSetting(name, pos=pos)


def alter_node(reading: Reading, pos: int, node: int, action: Token) -> AlterNode:
    if action.value not in ("drain", "decommission", "recommission"):
        raise reading.fail(action.start + 1)
    return AlterNode(node, action.value, pos=pos)
