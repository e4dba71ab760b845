"""The rows in range 1 that record the catalog lease of each node."""

from __future__ import annotations

from typing import Final

import msgspec

from txndb.cluster.role import NodeRole
from txndb.encoding.keys import CLUSTER, prefix_end
from txndb.primitives.ids import NodeId, Timestamp
from txndb.resources.limits import CATALOG_LEASE_BOUNDS
from txndb.txn.api import Lock, ReadView, Txn

LEASES: Final = CLUSTER + b"lease\0"


class LeaseRow(msgspec.Struct, frozen=True, array_like=True):
    """A node's lease: its number, the timestamp it ends at, and the incarnation that took it."""

    number: int
    expiry: Timestamp
    incarnation: int = 0


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(LeaseRow).decode


def lease_key(node: NodeId) -> bytes:
    """Return the key of a node's lease row."""
    return LEASES + node.to_bytes(4, "big")


def lease_duration_us(node: NodeRole) -> int:
    """Return the duration of a new lease. It is long compared with the clock error bound, which may have been raised
    since the node started."""
    return max(node.options.catalog_lease_us, CATALOG_LEASE_BOUNDS * node.clock.latest_bound_us)


def is_own_lease(node: NodeRole, holder: NodeId, row: LeaseRow) -> bool:
    """Return whether this process acquired the lease. A lease from before a restart has to expire (invariant 4)."""
    return holder == node.node and row.incarnation == node.incarnation


async def lock_own_row(node: NodeRole, txn: Txn) -> LeaseRow:
    """Read this node's row under an exclusive lock. A missing row reads as the expired lease number 0."""
    (value,) = await txn.get([lease_key(node.node)], Lock.EXCLUSIVE)
    return LeaseRow(number=0, expiry=Timestamp(0)) if value is None else _decode(value)


async def read_own_row(node: NodeRole, view: ReadView) -> LeaseRow:
    """Read the row of this node, like `lock_own_row`."""
    (value,) = await view.get([lease_key(node.node)])
    return LeaseRow(number=0, expiry=Timestamp(0)) if value is None else _decode(value)


def write_own_row(node: NodeRole, txn: Txn, previous: LeaseRow, expiry: Timestamp) -> LeaseRow:
    """Replace this node's locked row by one with the next number, and return the new row."""
    row = LeaseRow(previous.number + 1, expiry, node.incarnation)
    txn.put(lease_key(node.node), _encode(row))
    return row


async def read_rows(view: ReadView) -> dict[NodeId, LeaseRow]:
    """Read the lease rows of all nodes."""
    rows: dict[NodeId, LeaseRow] = {}
    async for batch in view.scan(LEASES, prefix_end(LEASES)):
        for key, value in batch:
            rows[NodeId(int.from_bytes(key[-4:], "big"))] = _decode(value)
    return rows
