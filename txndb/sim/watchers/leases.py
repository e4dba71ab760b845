"""Finds out whether a leader could serve, without affecting it."""

from __future__ import annotations

from txndb.raft.core import Raft
from txndb.raft.types import Role


def renewable_lease_us(raft: Raft) -> int:
    """Return until when a replica's lease would last if a request arrived now, and counted the node heartbeats (Z2)."""
    if raft.role is not Role.LEADER or not raft.quiesced:
        return raft.lease_until_us
    acked_us = [peer.acked_us for peer in raft._peers]
    raft._count_node_replies()
    until_us = raft.lease_until_us
    for peer, before_us in zip(raft._peers, acked_us, strict=True):
        peer.acked_us = before_us
    raft._lease_us = None
    return until_us
