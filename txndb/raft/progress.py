"""A leader's view of one peer: its matched log position, the appends in flight, and flow control.

Reference: Ongaro's dissertation §3.5 (nextIndex, matchIndex), §10.2.1 (pipelining).

    PROBE ----- accepted -----> REPLICATE        PROBE: one append at a time, to find where the logs meet
      ^  ^------ rejected --------'  |           REPLICATE: a window of appends under way
      |                              |           SNAPSHOT: its next entry is gone here; wait for the driver, or until
      '--- reported --- SNAPSHOT <---'           the peer accepts an empty append at the start of the log

`txndb.raft.core` updates this state, which has two invariants:

1. `match`, the last index known to be in the peer's log, is below `next`, the next index to send.
2. `inflight` lists the unacknowledged appends in ascending order of their last index, and is empty unless the state
   is REPLICATE. `inflight_bytes` is their total size.
"""

from __future__ import annotations

from collections import deque
from enum import IntEnum

from txndb.primitives.ids import ReplicaId


class State(IntEnum):
    """How appends are sent to a peer."""

    PROBE = 0
    REPLICATE = 1
    SNAPSHOT = 2


class Progress:
    """The leader's replication state for one peer."""

    __slots__ = (
        "acked_us",
        "active_us",
        "epoch",
        "heard_us",
        "inflight",
        "inflight_bytes",
        "is_spare",
        "match",
        "next",
        "probe_sent",
        "quiescence",
        "replica",
        "state",
        "told_commit",
    )

    def __init__(self, replica: ReplicaId, next_index: int, now_us: int) -> None:
        self.replica = replica
        self.match = 0
        self.next = next_index
        self.state = State.PROBE
        self.probe_sent = False
        """In PROBE, whether an append is in flight."""
        self.inflight: deque[tuple[int, int, int]] = deque()
        """In REPLICATE, (last index, sent_us, bytes) of each unacknowledged append."""
        self.inflight_bytes = 0
        self.is_spare = False
        """Whether the last commit reached a quorum without this peer. If so, the leader sends it entries less often."""
        self.told_commit = 0
        """The commit index in the latest heartbeat, which made the peer apply its entries up to there."""
        self.acked_us = -1
        """The latest send time that the peer has acknowledged. The lease is based on it."""
        self.quiescence = 0
        self.epoch = 0
        """The last quiescence that the peer has acknowledged as covered, and its support epoch then (Z2)."""
        self.active_us = now_us
        """When the peer last sent a message, or was found to be merely busy (`Raft.excuse`). Check-quorum is based on
        it.
        """
        self.heard_us = now_us
        """When the last message from the peer arrived. Unlike `active_us`, this is not advanced for a peer that is
        merely busy.
        """

    def may_send(self, inflight_max: int, bytes_max: int) -> bool:
        """Return whether an append with entries may be sent now. If none is in flight, it may have any size."""
        if self.state is State.REPLICATE:
            return len(self.inflight) < inflight_max and self.inflight_bytes < bytes_max
        return self.state is State.PROBE and not self.probe_sent

    def sent(self, index: int, now_us: int, size: int) -> None:
        """Record, in REPLICATE, that an append of `size` bytes ending at `index` was sent."""
        self.inflight.append((index, now_us, size))
        self.inflight_bytes += size
        self.next = index + 1

    def accepted(self, index: int) -> bool:
        """Record that the peer durably matches up to `index`, and return whether `match` advanced."""
        inflight = self.inflight
        while inflight and inflight[0][0] <= index:
            self.inflight_bytes -= inflight.popleft()[2]
        if self.state is State.PROBE:
            self.state = State.REPLICATE
            self.probe_sent = False
            self.next = max(self.match, index) + 1
        if index <= self.match:
            return False
        self.match = index
        if self.next <= index:
            self.next = index + 1
        return True

    def probe(self, next_index: int) -> None:
        """Switch to PROBE, in which one append at a time is sent from `next_index` to find where the peer's log
        matches.
        """
        self.state = State.PROBE
        self.probe_sent = False
        self._forget_inflight()
        self.next = max(next_index, self.match + 1)

    def await_snapshot(self) -> None:
        """Switch to SNAPSHOT: send no entries until a snapshot transfer has ended, or the peer proves that it can
        follow the log.
        """
        self.state = State.SNAPSHOT
        self._forget_inflight()

    def _forget_inflight(self) -> None:
        self.inflight.clear()
        self.inflight_bytes = 0

    def validate(self, last_index: int) -> None:
        """Assert the invariants."""
        assert self.match < self.next <= last_index + 1, "invariant 1: match < next <= last + 1"
        assert self.match <= last_index
        if not self.inflight:
            assert self.inflight_bytes == 0, "inflight_bytes is not zero with no append in flight"
            return
        assert self.state is State.REPLICATE, "invariant 2"
        indexes = [index for index, _, _ in self.inflight]
        assert indexes == sorted(indexes), "the appends in flight are out of order"
        assert self.inflight_bytes == sum(size for _, _, size in self.inflight), (
            "inflight_bytes is not the size of the appends in flight"
        )
