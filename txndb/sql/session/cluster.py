"""The interface through which statements control range placement and cluster settings."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple, Protocol

from txndb.ids import Timestamp
from txndb.sql.parse.ast.cluster import NodeAction


class RangeShape(NamedTuple):
    """A range and its replicas, which are given by node id."""

    range_id: int
    start: bytes
    end: bytes
    leaseholder: int
    replicas: Sequence[int]
    dead: Sequence[int] = ()
    learning: Sequence[int] = ()
    missing: int = 0


class ClusterControl(Protocol):
    """Cluster controls. Changes apply at once, outside the session's transaction. A text of None means the default."""

    def settings(self, name: str = "") -> list[tuple[str, str]]:
        """Return (name, value) for the named setting, or for all settings."""

    async def set_setting(self, name: str, text: str | None) -> None:
        """Change a cluster setting."""

    async def configure_zone(self, table_id: int, options: Mapping[str, str | None]) -> str:
        """Configure a table's zone, or the default zone for id 0. No options resets it. Return a warning, if any."""

    async def alter_node(self, node: int, action: NodeAction) -> None:
        """Start to drain, decommission or recommission a node."""

    async def unsplit(self, keys: Sequence[bytes]) -> None:
        """Let the ranges that begin at these keys be merged away."""

    def follower_timestamp(self) -> Timestamp:
        """Return a timestamp that is closed on followers."""

    async def newest_follower_ts(self, spans: Iterable[tuple[bytes, bytes]]) -> Timestamp:
        """The newest timestamp at which these keys can be read without a leaseholder."""
