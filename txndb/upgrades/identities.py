"""Fills in the fields that the first releases left out of a store's identity (`txndb.cluster.identity`)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

import msgspec

from txndb.primitives.ids import NodeId

_FIELD_COUNT: Final = 9
_Fields = tuple[bytes, bytes, NodeId, int, int, int]
"""The fields that every identity has: the store's, cluster's and node's ids, the incarnation and two clock bounds."""


def completed_identity(encoded: bytes, announced_host: Callable[[NodeId], str | None]) -> bytes:
    """Return an encoded identity with all fields. `announced_host` gives the host that a node last told its peers."""
    fields = msgspec.msgpack.decode(encoded, type=list[Any])
    _, _, node, _, error_bound_us, latest_bound_us = msgspec.convert(fields[:6], _Fields)
    left_host, settled_bound_us, host_id = [*fields, None, None, None][6:_FIELD_COUNT]
    if left_host is None:
        left_host = error_bound_us > 0  # The bound can be zero only while all members share one host's clock.
    if settled_bound_us is None:
        settled_bound_us = latest_bound_us if left_host else 0
    if host_id is None:
        host_id = announced_host(node)
    return msgspec.msgpack.encode([*fields[:6], left_host, settled_bound_us, host_id, *fields[_FIELD_COUNT:]])
