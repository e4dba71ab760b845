"""Detection of TCP peers whose machine has vanished, as opposed to slow ones, for the driver and the node.

Keep-alive is not enough, because it pauses while data is in flight. TCP_USER_TIMEOUT also drops a live peer that does
not read. But a live peer's kernel acknowledges every probe, so a waiter calls `has_vanished` every LOOK_S. This works
only on Linux; other systems rely on keep-alive.
"""

from __future__ import annotations

import contextlib
import socket
import struct
import sys
from typing import Final

SILENCE_S: Final = 40.0
LOOK_S: Final = 5.0
PROBE_S: Final = 5

_TCP_RTO_MAX_MS: Final = 44
_TCP_CLOSE: Final = 7
_INFO: Final = struct.Struct("BxBB52xI")
"""Four fields of `struct tcp_info`: state, retransmits, probes and last_ack_recv."""


def keep_probing(sock: socket.socket, unanswered_max: int) -> None:
    """Make the kernel probe a silent peer, and drop an idle one after `unanswered_max` unanswered probes."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    idle = "TCP_KEEPALIVE" if sys.platform == "darwin" else "TCP_KEEPIDLE"
    for option, value in ((idle, 2 * PROBE_S), ("TCP_KEEPINTVL", PROBE_S), ("TCP_KEEPCNT", unanswered_max)):
        if hasattr(socket, option):
            sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)
    if sys.platform == "linux":
        with contextlib.suppress(OSError):  # before 6.15 the probes of a full window get up to 120 s apart
            sock.setsockopt(socket.IPPROTO_TCP, _TCP_RTO_MAX_MS, 2000 * PROBE_S)


def has_vanished(sock: socket.socket) -> bool:
    """Return whether the peer has acknowledged nothing for SILENCE_S despite retries, or the kernel dropped it."""
    if sys.platform != "linux" or sock.family not in (socket.AF_INET, socket.AF_INET6):
        return False
    info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _INFO.size)
    state, retransmits, probes, silent_ms = _INFO.unpack(info)
    return bool(state == _TCP_CLOSE or (max(retransmits, probes) > 1 and silent_ms >= 1000 * SILENCE_S))
