"""The interface through which statements control range placement and cluster settings."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import NamedTuple, Protocol

from txndb.primitives.ids import Timestamp
from txndb.sql.parse.ast.cluster import NodeAction
from txndb.txn.api import Txn


class RangeShape(NamedTuple):
    """The key span and placement of one range. Its leaseholder and replicas are given as node ids."""

    range_id: int
    start: bytes
    end: bytes
    leaseholder: int
    replicas: Sequence[int]
    dead: Sequence[int] = ()
    learning: Sequence[int] = ()
    missing: int = 0


class RangePlace(NamedTuple):
    """A range's key span, its approximate size, and the SQL addresses of its replicas, the leaseholder's first."""

    start: bytes
    end: bytes
    size_bytes: int
    sql_addresses: Sequence[str]


class Purged(NamedTuple):
    """The numbers of ranges in which a purge deleted dropped data, and in which it left protected data."""

    deleted_count: int
    protected_count: int


class ClusterControl(Protocol):
    """The operations with which SQL statements change cluster settings, zones, nodes and ranges.

    Changes apply at once, outside the session's transaction. Passing None as a value resets it to its default.
    """

    def settings(self, name: str = "") -> list[tuple[str, str]]:
        """Return (name, value) for the named setting, or for all settings."""

    async def set_setting(self, name: str, text: str | None) -> None:
        """Change a cluster setting."""

    async def configure_zone(self, table_id: int, options: Mapping[str, str | None]) -> str:
        """Set a table's replica placement options (its zone), or the cluster's defaults for table id 0.

        Empty `options` reset the zone. Return a warning for the client, if there is one.
        """

    def check_localities(self, row: bytes | None, old_ids: Collection[int]) -> None:
        """Raise 22023 if no node matches a zone in a saved policy row: the default, or that of one of these objects."""

    async def restore_policy(
        self, txn: Txn, row: bytes | None, ids: Mapping[int, int], *, skips_unmatched: bool
    ) -> None:
        """Apply the settings and zones of a saved policy row, in `txn`. `ids` maps its objects to this cluster's."""

    async def restore_zones(self, txn: Txn, row: bytes | None, ids: Mapping[int, int]) -> None:
        """Like `restore_policy`, but only for the zones of the objects in `ids`."""

    async def refresh_policy(self) -> None:
        """Try to learn of a restored policy at once, so that the session's next statement sees it."""

    async def alter_node(self, node: int, action: NodeAction) -> None:
        """Start to drain, decommission or recommission a node."""

    async def unsplit(self, keys: Sequence[bytes]) -> None:
        """Let the ranges that begin at these keys be merged away."""

    def follower_timestamp(self) -> Timestamp:
        """Return a timestamp that is closed on followers."""

    async def newest_follower_ts(self, spans: Iterable[tuple[bytes, bytes]]) -> Timestamp:
        """Return the newest timestamp at which followers can serve these key spans, without asking a leaseholder."""
