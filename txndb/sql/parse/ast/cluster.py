"""The syntax of statements about the cluster itself. A value of None is DEFAULT."""

from __future__ import annotations

from enum import StrEnum

from txndb.sql.parse.ast.queries import Name, Statement


class ConfigureZone(Statement, frozen=True, eq=False):
    """CONFIGURE ZONE for a table, or for the default zone if `table` is None. No options means DISCARD."""

    table: Name | None
    options: tuple[tuple[str, str | None], ...]
    if_exists: bool = False


class SetClusterSetting(Statement, frozen=True, eq=False):
    name: str
    value: str | None


class ShowClusterSetting(Statement, frozen=True, eq=False):
    """SHOW CLUSTER SETTING. An empty name means all settings."""

    name: str


class NodeAction(StrEnum):
    """The change that ALTER NODE asks for."""

    DRAIN = "drain"
    DECOMMISSION = "decommission"
    RECOMMISSION = "recommission"


class AlterNode(Statement, frozen=True, eq=False):
    node: int
    action: NodeAction
