"""The syntax of statements about the cluster itself. A value of None is DEFAULT."""

from __future__ import annotations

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


class AlterNode(Statement, frozen=True, eq=False):
    """ALTER NODE. `action` is drain, decommission or recommission."""

    node: int
    action: str
