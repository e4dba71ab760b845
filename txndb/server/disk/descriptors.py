"""Divides the process's limit of open files among storage, other nodes and clients.

Running out of file descriptors while writing the Raft log or RocksDB is fatal to the node (rule P1). So descriptors are
reserved for storage, every kind of client connection has a limit, and the limit for SQL connections is lowered to fit
the remainder.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from txndb.exceptions import StoreError
from txndb.host.platform import raise_open_files_limit
from txndb.resources.limits import (
    CANCELS_MAX,
    HTTP_CONNECTIONS_MAX,
    RPC_CONNECTIONS_MAX,
    UNIDENTIFIED_MAX,
    NodeLimits,
)

DATA_FILES_MIN: Final = 256
"""RocksDB may always keep this many data files open."""
FURTHER_DATA_FILES: Final = 16_000
"""Extra file descriptors for the data files of several terabytes, requested only if the hard limit allows."""
_ENGINE: Final = DATA_FILES_MIN + 44
"""File descriptors for RocksDB: the data files that it keeps open or is writing, and its logs."""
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


class Shares(NamedTuple):
    """What fits into the limit of open files."""

    limits: NodeLimits
    """The node's limits, with `connections` lowered if necessary."""
    data_files: int


def fit(limits: NodeLimits, event: Callable[[str], None]) -> Shares:
    """Raise the process's soft limit of open files, and divide it. Data files and peers share what clients leave.

    Raise `StoreError` if the hard limit leaves no room for even one SQL connection.
    """
    wanted = RESERVED + CANCELS_MAX + 2 * limits.connections  # as many again may be logging in
    files = raise_open_files_limit(wanted + FURTHER_PEERS + FURTHER_DATA_FILES)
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
    spare = max(0, files - wanted)
    data_files = DATA_FILES_MIN + spare - min(FURTHER_PEERS, spare // 2)
    return Shares(msgspec.structs.replace(limits, connections=connections), data_files)


def warn_of_data_files(directory: Path, data_files: int, event: Callable[[str], None]) -> None:
    """Log if the store in `directory` has nearly as many data files as it may keep open, or more."""
    count = sum(1 for _ in directory.glob("*.sst"))
    if count > data_files * 3 // 4:
        event(
            f"the store has {count} data files, and this process can keep only {data_files} of them open. Beyond that, "
            f"reads become slow: raise the limit of open files (ulimit -n, LimitNOFILE=) by {4 * count}"
        )
