"""What operators have decided for the whole cluster: settings, zones of tables, and which members are leaving.

It is one value, in one row (`txndb.cluster.placement.keeper`). Since cluster version 3.
"""

from __future__ import annotations

import enum

import msgspec

from txndb.encoding.keys import TABLES, decode_element, table_prefix
from txndb.ids import NodeId
from txndb.limits import RANGE_BYTES_SPLIT, REPLICATION_FACTOR

Demands = tuple[str, ...]
"""Each `+key=value` or `-key=value`: what a node's locality must and must not have."""


def meets(locality: tuple[str, ...], demands: Demands) -> bool:
    """Whether a node there is as demanded."""
    return all((demand[1:] in locality) == (demand[0] == "+") for demand in demands)


class Settings(msgspec.Struct, frozen=True, omit_defaults=True):
    """Named as SQL names them. Times are microseconds, rates are per second; 0 turns a thing off."""

    node_dead_after: int = 300_000_000
    snapshot_rate: int = 32 * 1024 * 1024
    rebalance: bool = True
    range_split_load: int = 1_500
    range_merge_after: int = 300_000_000
    consistency_check_interval: int = 24 * 3_600_000_000


class Zone(msgspec.Struct, frozen=True, omit_defaults=True):
    """How some ranges are replicated. Named as SQL names them."""

    num_replicas: int = REPLICATION_FACTOR
    constraints: tuple[tuple[Demands, int], ...] = ()
    """With how many replicas each is about; 0: all."""
    lease_preferences: tuple[Demands, ...] = ()
    range_max_bytes: int = RANGE_BYTES_SPLIT

    def admits(self, locality: tuple[str, ...]) -> bool:
        """Whether a replica may be put there."""
        return all(meets(locality, demands) for demands, count in self.constraints if not count)


class TableZone(msgspec.Struct, frozen=True):
    """What a table has of its own; the rest follows the cluster's default."""

    zone: Zone
    own: tuple[str, ...]


class Stage(enum.IntEnum):
    """A member's way out (G12)."""

    ACTIVE = 0
    DECOMMISSIONING = 1
    """Its leases and replicas leave. It can be called back."""
    STOPPING = 2
    """It holds nothing, and lets its clients finish."""
    REFUSED = 3
    """Whoever knows this takes nothing from it."""
    DECOMMISSIONED = 4
    """Every member that serves does know: nothing waits for it any more."""


class Policy(msgspec.Struct, frozen=True):
    """All of it. Of two, the one with the higher version counts."""

    version: int = 0
    settings: Settings = Settings()
    default: Zone = Zone()
    tables: dict[int, TableZone] = {}
    stages: dict[NodeId, Stage] = {}
    drained: dict[NodeId, int] = {}
    """The incarnations that are to lead nothing: a restart ends that."""

    def stage(self, node: NodeId) -> Stage:
        """How far a member is on its way out."""
        return self.stages.get(node, Stage.ACTIVE)

    def zone_of(self, table_id: int) -> Zone:
        """A table's, with what it inherits."""
        found = self.tables.get(table_id)
        if found is None:
            return self.default
        return msgspec.structs.replace(
            self.default, **{name: getattr(found.zone, name) for name in found.own}
        )

    def zone_at(self, key: bytes) -> Zone:
        """The zone of a key. The catalogue has as many replicas as any table, which is of no use without it."""
        if not self.tables:
            return self.default
        if key < TABLES:
            most = max(self.zone_of(table_id).num_replicas for table_id in (0, *self.tables))
            return msgspec.structs.replace(self.default, num_replicas=most)
        try:
            return self.zone_of(decode_element(key, len(TABLES))[0])
        except ValueError:
            return self.default

    def borders(self) -> list[bytes]:
        """The keys at which a range must begin, ascending."""
        return sorted({table_prefix(table_id + after) for table_id in self.tables for after in (0, 1)})
