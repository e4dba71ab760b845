"""The interface through which snapshot transfer, replica GC and consistency checks use their node."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Protocol

from txndb.cluster.environment import Environment
from txndb.cluster.options import NodeOptions
from txndb.cluster.policy import Policy
from txndb.cluster.replicas.store import Store
from txndb.cluster.wire.member_calls import MemberCalls
from txndb.primitives.ids import NodeId
from txndb.resources.pool import Pool
from txndb.storage.versioned import VersionedEngine
from txndb.txn.gateway import Gateway


class HoldingNode(Gateway, Protocol):
    """A node that holds replicas."""

    env: Environment
    options: NodeOptions
    engine: VersionedEngine
    member_calls: MemberCalls
    pool: Pool

    @property
    def store(self) -> Store:
        """The replicas. They exist once the node has an identity."""

    @property
    def policy(self) -> Policy:
        """This node's copy of the cluster-wide placement settings: zones, cluster settings and decommissioned nodes."""

    async def send_snapshot(self, to: NodeId, header: bytes, chunks: AsyncIterator[bytes]) -> bytes:
        """Stream a snapshot to another member, and return its answer."""
