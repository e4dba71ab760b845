"""Decommissioning (G12): the operator's commands, and the steps that follow automatically.

The stages are `txndb.cluster.policy.DecommissionStage`. Leaders move leases and replicas away as soon as they know of
the first. The member that leads range 1 takes each further step when its condition holds, so none depends on the
session that asked. A catalog lease of the node is waited out like that of any silent node (D4).
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from txndb.cluster.placement.inventory import collect_inventories, cover_all, ranges_of
from txndb.cluster.placement.keeper import PolicyKeeper
from txndb.cluster.placement.store_pool import AWAY_US, StorePool
from txndb.cluster.policy import DecommissionStage, Policy
from txndb.cluster.role import NodeRole
from txndb.cluster.wire.messages import Member
from txndb.errors import sql_error
from txndb.ids import NodeId
from txndb.ranges.descriptor import node_of
from txndb.sql.catalog.store import descriptor_key
from txndb.sqlstate import SqlState

STOPPING_US: Final = 60_000_000
"""A node that has not stopped after this time is refused anyway."""


class Decommissioner:
    """Drains, decommissions and recommissions nodes."""

    def __init__(self, node: NodeRole, keeper: PolicyKeeper, store_pool: StorePool) -> None:
        self._node = node
        self._keeper = keeper
        self._store_pool = store_pool
        self._stepping = False
        self._stopping_us: dict[NodeId, int] = {}

    # -- what operators ask for ----------------------------------------------------------------------------

    async def drain(self, one: NodeId) -> None:
        """Move all leases off a node until it is restarted or recommissioned."""

        def change(policy: Policy) -> Policy:
            incarnation = self._member(policy, one).incarnation
            if not any(view.takes for view in self._store_pool.views().values() if view.node != one):
                raise sql_error(
                    SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
                    f"node {one} cannot be drained: no other node can take its leases",
                )
            return replace(policy, drained=policy.drained | {one: incarnation})

        await self._keeper.change(change)

    async def decommission(self, one: NodeId) -> None:
        """Start to remove a node permanently. This is idempotent."""
        zoned = sorted(self._node.policy.tables)
        rows = await self._node.snapshot().get([descriptor_key(table) for table in zoned]) if zoned else []
        dropped = {table for table, row in zip(zoned, rows, strict=True) if row is None}

        def change(policy: Policy) -> Policy:
            if policy.stage(one) is not DecommissionStage.ACTIVE:
                return policy
            self._check_not_needed(policy, self._member(policy, one).node, dropped)
            return replace(policy, stages=policy.stages | {one: DecommissionStage.DECOMMISSIONING})

        await self._keeper.change(change)

    async def recommission(self, one: NodeId) -> None:
        """Cancel the draining or decommissioning of a node."""

        def change(policy: Policy) -> Policy:
            self._member(policy, one)
            stages = {other: stage for other, stage in policy.stages.items() if other != one}
            drained = {other: number for other, number in policy.drained.items() if other != one}
            return replace(policy, stages=stages, drained=drained)

        await self._keeper.change(change)

    def _member(self, policy: Policy, one: NodeId) -> Member:
        if policy.stage(one) >= DecommissionStage.STOPPING:
            hint = "Its machine can join as a new node, with an empty data directory."
            raise sql_error(
                SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE, f"node {one} is decommissioned", hint=hint
            )
        for member in self._node.all_members():
            if member.node == one:
                return member
        raise sql_error(SqlState.UNDEFINED_OBJECT, f"node {one} does not exist")

    def _check_not_needed(self, policy: Policy, one: NodeId, dropped: set[int]) -> None:
        """Raise 55000 if some zone needs the node. Zones of `dropped` tables stay until GC, and do not count."""
        # Judge by silence, not by reports: the node that replaces it may have only just joined.
        present = [
            v for v in self._store_pool.views().values() if self._store_pool.silent_us(v.node) < AWAY_US
        ]
        staying = [v for v in present if v.node != one and policy.stage(v.node) is DecommissionStage.ACTIVE]
        if self._store_pool.views()[one].machine in [view.machine for view in staying]:
            return  # another process of its machine takes its replicas
        for table_id in (0, *sorted(policy.tables.keys() - dropped)):
            zone = policy.zone_of(table_id)
            count = len({view.machine for view in staying if zone.admits(view.locality)})
            if count < zone.num_replicas:
                whose = "the zone of a table" if table_id else "the default zone"
                raise sql_error(
                    SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
                    f"node {one} cannot be decommissioned: {whose} has num_replicas = {zone.num_replicas}, "
                    f"and the live nodes left to hold them would number {count}",
                    hint="Add a node first, or change the zone; see txndb_internal.zones.",
                )

    # -- what follows --------------------------------------------------------------------------------------

    def on_time(self) -> None:
        """Called about once a second on the leader of range 1."""
        leaving = {
            one: stage
            for one, stage in self._node.policy.stages.items()
            if stage < DecommissionStage.DECOMMISSIONED
        }
        if leaving and not self._stepping:
            self._stepping = True
            self._node.spawn(self._step(leaving), "decommissioning")

    async def _step(self, leaving: dict[NodeId, DecommissionStage]) -> None:
        try:
            for one, stage in leaving.items():
                if await self._is_over(one, stage):
                    await self._advance(one, stage)
        finally:
            self._stepping = False

    async def _advance(self, one: NodeId, stage: DecommissionStage) -> None:
        def change(policy: Policy) -> Policy:
            if policy.stage(one) is not stage:
                return policy
            return replace(policy, stages=policy.stages | {one: DecommissionStage(stage + 1)})

        await self._keeper.change(change)
        self._node.env.event(f"node {one} is {self._node.policy.stage(one).name.lower()}")

    async def _is_over(self, one: NodeId, stage: DecommissionStage) -> bool:
        node = self._node
        views = self._store_pool.views().values()
        if stage is DecommissionStage.STOPPING:
            now_us = node.env.time.monotonic_us()
            return (
                not self._store_pool.is_live(one)
                or now_us - self._stopping_us.setdefault(one, now_us) > STOPPING_US
            )
        if stage is DecommissionStage.REFUSED:
            return all(self._knows(view.node) for view in views if not view.dead)
        if not all(self._knows(view.node) for view in views if view.live):
            return False  # it might be given another replica
        ranges = ranges_of(await collect_inventories(node), [])
        return cover_all(ranges) and all(
            node_of(held) != one for each in ranges for held in each.config.members
        )

    def _knows(self, member: NodeId) -> bool:
        report = self._store_pool.reports.get(member)
        return report is not None and report.policy_version >= self._node.policy.version
