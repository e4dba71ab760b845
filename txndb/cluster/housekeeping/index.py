"""Publishes where ranges are: a leader sends its descriptor to all members, and writes it to the meta index."""

from __future__ import annotations

from typing import Final

from txndb.cluster.role import NodeRole
from txndb.cluster.wire.messages import Descriptors
from txndb.primitives.ids import TIMESTAMP_MAX, RangeId
from txndb.ranges.descriptor import RangeDescriptor
from txndb.storage import mvcc
from txndb.txn.api import Lock, Txn
from txndb.txn.routing import decode_descriptor, encode_descriptor, meta_key
from txndb.txn.run import run

WRITTEN_TOGETHER_MAX: Final = 100
ATTEMPTS_MAX: Final = 10


class RangeIndex:
    """Publishes the descriptors of the ranges that one node leads."""

    def __init__(self, node: NodeRole) -> None:
        self._node = node
        self.due: dict[RangeId, RangeDescriptor] = {}

    def publish(self, descriptor: RangeDescriptor) -> None:
        """Publish the descriptor of a range that this node leads."""
        for peer in self._node.live_peers:
            self._node.send(peer, Descriptors([descriptor]))
        # A local replica of the index can show, without a transaction, that there is nothing to write.
        row, _ = mvcc.get(self._node.engine, meta_key(descriptor.end), TIMESTAMP_MAX)
        if row is None or _is_older(row, descriptor):
            self.due[descriptor.range_id] = descriptor

    async def write_pending(self) -> None:
        """Write some of the pending descriptors. After a failure they stay pending."""
        descriptors = list(self.due.values())[:WRITTEN_TOGETHER_MAX]

        async def write(txn: Txn) -> None:
            rows = await txn.get([meta_key(descriptor.end) for descriptor in descriptors], Lock.EXCLUSIVE)
            for row, descriptor in sorted(
                zip(rows, descriptors, strict=True), key=lambda pair: pair[1].generation
            ):
                if row is None or _is_older(row, descriptor):
                    await _put_descriptor(txn, descriptor)
            await txn.commit()

        await run(self._node, write, attempts_max=ATTEMPTS_MAX)
        for descriptor in descriptors:
            if self.due.get(descriptor.range_id) == descriptor:
                del self.due[descriptor.range_id]


async def _put_descriptor(txn: Txn, descriptor: RangeDescriptor) -> None:
    txn.put(meta_key(descriptor.end), encode_descriptor(descriptor))
    if descriptor.neighbour:  # delete the entries of boundaries that merges removed
        async for rows in txn.scan(meta_key(descriptor.start) + b"\0", meta_key(descriptor.end)):
            for key, row in rows:
                if _is_older(row, descriptor):
                    txn.delete(key)


def _is_older(row: bytes, descriptor: RangeDescriptor) -> bool:
    return decode_descriptor(row).generation < descriptor.generation
