"""Carries requests between nodes about the blocks of sequence values that each has cached.

It implements `txndb.sql.executor.sequences.cache.Peers`.
"""

from __future__ import annotations

from typing import Final

from txndb.cluster.role import NodeRole
from txndb.primitives.ids import NodeId
from txndb.sql.executor.sequences.cache import BlockQuestion, BlockUse, SequenceCache

SUBJECT: Final = "sequence blocks"


class SequencePeers:
    """Connects a node's `SequenceCache` to those of the other nodes."""

    def __init__(self, node: NodeRole, cache: SequenceCache) -> None:
        self._node = node
        node.member_calls.answer(SUBJECT, BlockQuestion, cache.answer)

    def members(self) -> list[int]:
        """The ids of all nodes of the cluster."""
        return [member.node for member in self._node.all_members()]

    async def ask(self, node: int, question: BlockQuestion) -> list[BlockUse | None] | None:
        """Return a node's answer, or None. A node that is not connected is not asked."""
        if node not in self._node.live_peers:
            return None
        return await self._node.member_calls.ask(NodeId(node), SUBJECT, question, list[BlockUse | None])
