"""Fills in the fields that old releases omitted from a store's identity and from member lists."""

from __future__ import annotations

import msgspec

from txndb.cluster.identity import Identity
from txndb.cluster.wire.messages import Member


def fill_in_host(identity: Identity, members: list[Member]) -> Identity:
    """Fill in the host of an identity that was written without one, from the node's last announcement."""
    for member in members:
        if identity.host_id is None and member.node == identity.node:
            return msgspec.structs.replace(identity, host_id=member.host_id)
    return identity


def restores_binary_version(known: Member, received: Member) -> bool:
    """Return whether `received` describes the same process as `known`, and has the binary version that `known` lacks.
    A member of version 1 forwards other members without their binary version."""
    return received.incarnation == known.incarnation and received.binary_version > known.binary_version
