"""Telling a TCP peer whose machine vanished from one that is only slow, for the driver and for the node.

Keep-alive alone does not: it rests while data is under way. TCP_USER_TIMEOUT does not either: it also cuts a peer that
lives and does not read. But the kernel of a live peer acknowledges every probe, so whoever waits asks `has_vanished`
every LOOK_S. Only Linux answers that; elsewhere keep-alive is all there is.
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
"""Of `struct tcp_info`: state, retransmits, probes, last_ack_recv."""


def keep_probing(sock: socket.socket, unanswered_max: int) -> None:
    """Have the kernel ask a silent peer for signs of life, and give up an idle one after so many times."""
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    idle = "TCP_KEEPALIVE" if sys.platform == "darwin" else "TCP_KEEPIDLE"
    for option, value in ((idle, 2 * PROBE_S), ("TCP_KEEPINTVL", PROBE_S), ("TCP_KEEPCNT", unanswered_max)):
        if hasattr(socket, option):
            sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)
    if sys.platform == "linux":
        with contextlib.suppress(OSError):  # before 6.15 the probes of a full window get up to 120 s apart
            sock.setsockopt(socket.IPPROTO_TCP, _TCP_RTO_MAX_MS, 2000 * PROBE_S)


def has_vanished(sock: socket.socket) -> bool:
    """Whether the peer has acknowledged nothing for SILENCE_S though asked repeatedly, or the kernel gave it up."""
    if sys.platform != "linux" or sock.family not in (socket.AF_INET, socket.AF_INET6):
        return False
    info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _INFO.size)
    state, retransmits, probes, silent_ms = _INFO.unpack(info)
    return bool(state == _TCP_CLOSE or (max(retransmits, probes) > 1 and silent_ms >= 1000 * SILENCE_S))
