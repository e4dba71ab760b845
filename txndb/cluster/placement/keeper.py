"""Keeps a node's copy of the *policy*: the cluster's zones, settings and decommissioned nodes.

The authoritative value is a system row, changed by transactions. A node with a replica of that row reads it directly
from its storage engine, and members send their newest version to peers that report an older one. So nodes learn it
without a request to its range, which may be quiescent or in need of repair. The copy is stored on disk, so that a node
still ignores decommissioned members after a restart (G12).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec
from msgspec.structs import replace

from txndb.cluster.members.membership import change_row
from txndb.cluster.policy import DEFAULT_ZONE, DecommissionStage, Policy
from txndb.cluster.role import NodeRole
from txndb.encoding.keys import POLICY, store_key
from txndb.primitives.ids import TIMESTAMP_MAX, NodeId, Timestamp
from txndb.storage import mvcc
from txndb.storage.engine import WriteBatch
from txndb.storage.versioned import VersionedEngine
from txndb.txn.api import Lock, Txn

ROW_KEY: Final = POLICY
COPY_KEY: Final = store_key(b"policy")

encode_policy: Final = msgspec.msgpack.Encoder().encode
decode_policy: Final = msgspec.msgpack.Decoder(Policy).decode


def stored_policy(engine: VersionedEngine) -> Policy | None:
    """Return the copy of the policy in a store."""
    value = engine.get(COPY_KEY)
    return None if value is None else decode_policy(value)


def add_first_policy(batch: WriteBatch, policy: Policy, at: Timestamp) -> None:
    """Add the policy row of a new cluster to its first batch, if an absent row would mean something else."""
    first = replace(policy, default=replace(policy.default, range_max_bytes=DEFAULT_ZONE.range_max_bytes))
    if first != policy:
        mvcc.put(batch, ROW_KEY, at, encode_policy(replace(first, version=policy.version + 1)))


def newer_of(first: Policy, second: Policy) -> Policy:
    """Return the policy with the higher version, keeping any node that the other policy marks as refused.

    Recovery from a lost quorum marks nodes as refused and counts the machines in the local copy only, and this must not
    be lost (G13).
    """
    older, newer = (second, first) if first.version >= second.version else (first, second)
    refused = {
        node: stage
        for node, stage in older.stages.items()
        if stage >= DecommissionStage.REFUSED > newer.stage(node)
    }
    if older.machines_before_recovery > newer.machines_before_recovery:
        newer = replace(newer, machines_before_recovery=older.machines_before_recovery)
    return replace(newer, stages=newer.stages | refused) if refused else newer


class PolicyKeeper:
    """Holds a node's copy of the policy, and calls `on_change` when it changes."""

    def __init__(self, node: NodeRole, on_change: Callable[[], None]) -> None:
        self._node = node
        self._on_change = on_change
        self.policy = stored_policy(node.engine) or node.options.policy
        self.synced_version = self.policy.version
        self._row: bytes | None = None

    def refused(self) -> list[NodeId]:
        """Return the nodes whose messages are ignored."""
        return [node for node, stage in self.policy.stages.items() if stage >= DecommissionStage.REFUSED]

    def read_local_row(self) -> None:
        """Adopt a newer policy from the local replica of the policy row, if this node has one.

        The node that changed the row may have died before it told the others.
        """
        row, _ = mvcc.get(self._node.engine, ROW_KEY, TIMESTAMP_MAX)
        if row is not None and row != self._row:
            self._row = row
            self.learn(decode_policy(row))

    def learn(self, received: Policy) -> None:
        """Adopt a policy if it is newer."""
        policy = newer_of(self.policy, received)
        if policy is not self.policy:
            self.policy = policy
            batch = WriteBatch()
            batch.put(COPY_KEY, encode_policy(policy))
            self._node.store.writer.write(batch)
            self._node.spawn(self._sync(policy.version), "policy")
            self._on_change()

    async def _sync(self, version: int) -> None:
        await self._node.store.writer.sync()
        self.synced_version = max(self.synced_version, version)

    async def change(self, change: Callable[[Policy], Policy]) -> None:
        """Apply `change` to the stored policy, in a transaction of its own. It may raise, and may be called several
        times.
        """
        changed = self.policy

        def next_row(row: bytes | None) -> bytes | None:
            nonlocal changed
            changed, new_row = self._changed(row, change)
            return new_row

        await change_row(self._node, ROW_KEY, next_row)
        self.learn(changed)

    async def change_in(self, txn: Txn, change: Callable[[Policy], Policy]) -> None:
        """Like `change`, in the caller's transaction. The replicas of the row spread the policy after the commit."""
        (row,) = await txn.get([ROW_KEY], Lock.EXCLUSIVE)
        if (new_row := self._changed(row, change)[1]) is not None:
            txn.put(ROW_KEY, new_row)

    def _changed(self, row: bytes | None, change: Callable[[Policy], Policy]) -> tuple[Policy, bytes | None]:
        """Return the changed policy, and the row to store if it differs."""
        before = self.policy if row is None else newer_of(decode_policy(row), self.policy)
        changed = change(before)
        if changed == before:
            return changed, None
        changed = replace(changed, version=before.version + 1)
        return changed, encode_policy(changed)
