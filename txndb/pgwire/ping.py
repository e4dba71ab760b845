"""A ping asks a node, on a connection of its own and without a login, whether it can serve.

It is a startup message without a user, which every server refuses at once. As for libpq's `PQping`, only the SQLSTATE
57P03 means that the server cannot serve. So any other refusal, such as a pooler's, counts as a sign of life.
"""

from __future__ import annotations

from typing import Final

from txndb.pgwire import frontend
from txndb.pgwire.wanted_node import NODE_SETTING
from txndb.primitives.ids import PROCESSES_MAX

PING_PARAMETER: Final = "txndb.ping"
"""Its value is the process id of the session that the client asks about, or `NEW_SESSION`."""
NEW_SESSION: Final = 0


def node_of_process(process_id: int) -> int:
    """Return the node that a ping names, so that the supervisor of `--processes` passes it to the session's node."""
    return process_id // (PROCESSES_MAX + 1)


def ping_message(process_id: int) -> bytes:
    return frontend.startup({PING_PARAMETER: str(process_id), NODE_SETTING: str(node_of_process(process_id))})
