"""The messages between a node and a worker process.

The node sends a pickled task. The worker answers with a length and the pickled result, or with the length 0
if the task has failed. Before its first answer, it sends its `code_identity` in the same way.
"""

from __future__ import annotations

import os
import pickle
from struct import Struct
from typing import Final

from txndb.releases import versions

LENGTH: Final = Struct("!Q")


class _Pieces(list[bytes]):
    """Collects the output of a pickler, which passes large byte strings on without copying them."""

    write = list.append


def pickled(value: object) -> list[bytes]:
    """Return the pickle of a value without cycles, in pieces."""
    pieces = _Pieces()
    pickler = pickle.Pickler(pieces, pickle.HIGHEST_PROTOCOL)
    pickler.fast = True  # Remembering each string would double the cost.
    pickler.dump(value)
    return pieces


def code_identity() -> bytes:
    """Return a value that changes when txndb is installed anew, as it may be while a node is running."""
    try:
        installed_ns = os.stat(versions.__file__).st_mtime_ns
    except OSError:
        installed_ns = 0
    return f"{versions.RELEASE} {installed_ns}".encode()
