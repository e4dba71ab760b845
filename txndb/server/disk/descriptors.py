"""Divides the process's limit of open files among storage, other nodes and clients.

Running out of file descriptors while writing the Raft log or RocksDB is fatal to the node (rule P1). So descriptors are
reserved for storage, every kind of client connection has a limit, and the limit for SQL connections is lowered to fit
the remainder.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import msgspec

from txndb.errors import StoreError
from txndb.host.platform import raise_open_files_limit
from txndb.resources.limits import (
    CANCELS_MAX,
    HTTP_CONNECTIONS_MAX,
    RPC_CONNECTIONS_MAX,
    UNIDENTIFIED_MAX,
    NodeLimits,
)

_ENGINE: Final = 300
"""File descriptors for RocksDB: the SST files that it keeps open (`txndb.storage.rocks`) or is writing, and
its logs.
"""
_LOG: Final = 64
"""File descriptors for the segments of the Raft log."""
_PROCESS: Final = 64
"""File descriptors for the interpreter, event loop, gRPC, listeners and all temporary files, which use about 30."""
_PEERS: Final = 64
"""File descriptors for connections to about twenty other nodes. Each needs two connections for node-to-node messages
and one for gRPC calls.
"""
FURTHER_PEERS: Final = 9_000
"""Extra file descriptors for up to a thousand peers, requested only if the hard limit allows."""
_SPLICED: Final = 3
"""File descriptors for one incoming gRPC connection. The rpc port relays it to an internal gRPC server, which takes the
accepted socket and both ends of the internal connection.
"""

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
    """Raise the process's soft limit of open files, and return `limits` with `connections` lowered to fit it.

    Raise `StoreError` if the hard limit leaves no room for even one SQL connection.
    """
    wanted = RESERVED + CANCELS_MAX + 2 * limits.connections  # as many again may be logging in
    files = raise_open_files_limit(wanted + FURTHER_PEERS)
    connections = min(limits.connections, (files - RESERVED - CANCELS_MAX) // 2)
    if connections < 1:
        raise StoreError(
            f"the limit of {files} open files is too low for a node to accept any SQL connection",
            hint=f"Raise the limit (ulimit -n, LimitNOFILE=) to {wanted}.",
        )
    if connections < limits.connections:
        event(
            f"SQL connections are limited to {connections}: this process may open only {files} files, but needs "
            f"{wanted}"
        )
    return msgspec.structs.replace(limits, connections=connections)
