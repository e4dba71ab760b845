"""The budget of a node's file descriptors.

Running out of descriptors during a write of the log or the engine is fatal (rule P1). So everything that a client can
open is limited, and SQL connections get what remains of the process's limit.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from txndb.errors import StoreError
from txndb.limits import (
    CANCELS_MAX,
    HTTP_CONNECTIONS_MAX,
    RPC_CONNECTIONS_MAX,
    UNIDENTIFIED_MAX,
    NodeLimits,
)
from txndb.platform import raise_open_files_limit

_ENGINE: Final = 300
"""File descriptors for the tables that RocksDB keeps open (`txndb.storage.rocks`), those it is writing, and its logs.
"""
_LOG: Final = 64
"""File descriptors for the segments of the Raft log."""
_PROCESS: Final = 64
"""File descriptors for the interpreter, event loop, gRPC and listeners, which use about 30."""
_PEERS: Final = 64
"""Each peer needs two connections for frames and one for calls; this is enough for about twenty peers."""
FURTHER_PEERS: Final = 9_000
"""Extra file descriptors for up to a thousand peers, requested only if the hard limit allows."""
_SPLICED: Final = 3
"""A connection that is spliced to gRPC needs the caller's socket and both ends of the internal connection."""

RESERVED: Final = (
    _ENGINE
    + _LOG
    + _PROCESS
    + _PEERS
    + 2 * UNIDENTIFIED_MAX
    + _SPLICED * RPC_CONNECTIONS_MAX
    + HTTP_CONNECTIONS_MAX
)


def fit(limits: NodeLimits, event: Callable[[str], None]) -> NodeLimits:
    """Raise the process's soft limit as far as needed and allowed, and return `limits` with as many SQL connections as
    fit. Raise `StoreError` if none fits."""
    wanted = RESERVED + CANCELS_MAX + 2 * limits.connections  # as many again may be logging in
    files = raise_open_files_limit(wanted + FURTHER_PEERS)
    connections = min(limits.connections, (files - RESERVED - CANCELS_MAX) // 2)
    if connections < 1:
        raise StoreError(
            f"a node needs more than the {files} open files that this process may have",
            hint=f"Raise the limit (ulimit -n, LimitNOFILE=) to {wanted}.",
        )
    if connections < limits.connections:
        event(
            f"SQL connections are limited to {connections}: this process may open only {files} files, but needs "
            f"{wanted}"
        )
    return msgspec.structs.replace(limits, connections=connections)
