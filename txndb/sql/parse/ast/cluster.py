"""Syntax tree nodes for statements on zones, cluster settings, nodes and the role of a cluster.

Where a setting or a zone option has the value None, the statement resets it to its default.
"""

from __future__ import annotations

from enum import StrEnum

from txndb.sql.parse.ast.queries import Name, Statement


class ConfigureZone(Statement, frozen=True, eq=False):
    """CONFIGURE ZONE, which sets the replica placement of a table or a tablespace, or else the default placement.

    Empty `options` stand for CONFIGURE ZONE DISCARD.
    """

    table: Name | None
    options: tuple[tuple[str, str | None], ...]
    if_exists: bool = False
    tablespace: str | None = None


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


class PromoteCluster(Statement, frozen=True, eq=False):
    options: tuple[tuple[str, str | None], ...]


class DemoteCluster(Statement, frozen=True, eq=False):
    pass
