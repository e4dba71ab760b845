"""Detection of TCP peers whose machine has vanished, as opposed to slow ones, for the driver and the node.

Keep-alive is not enough, because it pauses while data is in flight. TCP_USER_TIMEOUT also drops a live peer that does
not read. But a live peer's kernel acknowledges every probe, so a waiter calls `has_vanished` every LOOK_S. This works
only on Linux; other systems rely on keep-alive.
"""

from __future__ import annotations

import socket
from typing import Final

from txndb.host import platform

SILENCE_S: Final = 40.0
LOOK_S: Final = 5.0
PROBE_S: Final = 5

_TCP_CLOSE: Final = 7


def keep_probing(sock: socket.socket, unanswered_max: int) -> None:
    """Make the kernel probe a silent peer, and drop an idle one after `unanswered_max` unanswered probes."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    platform.set_tcp_option(sock, platform.KEEPALIVE_IDLE, 2 * PROBE_S)
    platform.set_tcp_option(sock, "TCP_KEEPINTVL", PROBE_S)
    platform.set_tcp_option(sock, "TCP_KEEPCNT", unanswered_max)
    platform.limit_retransmission_interval(sock, 2 * PROBE_S)


def has_vanished(sock: socket.socket) -> bool:
    """Return whether the peer has acknowledged nothing for SILENCE_S despite retries, or the kernel dropped it."""
    info = platform.tcp_info(sock)
    if info is None:
        return False
    is_silent = max(info.retransmits, info.probes) > 1 and info.last_acknowledged_ms >= 1000 * SILENCE_S
    return info.state == _TCP_CLOSE or is_silent
