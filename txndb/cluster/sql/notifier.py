"""Delivers NOTIFY messages from this node's sessions to the listeners on all other nodes, once and in order.

Each node gives its messages consecutive sequence numbers. It repeats its latest number to the members that its failure
detector probes, and on each new connection. A node that finds a gap asks for the missing messages.

Invariants:

1. A node delivers another node's messages in the order of their numbers, each once.
2. A peer misses a message in only three cases: it stays unreachable while `RETAINED_MAX` further messages or
   `RETAINED_BYTES` are sent, it had never connected to the sender before, or the sender stops before reaching it.
3. Listeners are ended when messages are skipped, and when a peer falls silent, restarts or is removed without having
   announced its last message. That holds even if it has never sent one, because it may have died just after a commit.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from typing import Final

import msgspec

from txndb.cluster.placement.store_pool import AWAY_US
from txndb.cluster.role import NodeRole
from txndb.cluster.wire.member_calls import Call
from txndb.cluster.wire.messages import Notified, NotifyAgain
from txndb.primitives.ids import NodeId
from txndb.sql.session.notifications import Notification, Notifications

RETAINED_MAX: Final = 10_000
RETAINED_BYTES: Final = 16 * 1024 * 1024
MESSAGE_TEXTS: Final = 100
"""The most notifications in one message, which may then take 800 KB."""
END_TIMEOUT_US: Final = 500_000
_END: Final = Call("end of notifications", tuple[NodeId, int, int], bool, END_TIMEOUT_US)


class Notifier:
    """Sends this node's notifications to its peers, and delivers theirs."""

    def __init__(self, node: NodeRole, notifications: Notifications) -> None:
        self._node = node
        self._notifications = notifications
        notifications.broadcast = self._send
        self._last_number = 0
        self._retained: deque[Notified] = deque()
        self._retained_bytes = 0
        self._delivered: dict[NodeId, tuple[int, int]] = {}
        """For each sender: its incarnation, and the number up to which everything was delivered."""
        self._resend_requests: dict[NodeId, int] = {}
        """For each sender, the sequence number from which it was last asked to resend. This suppresses duplicate
        requests until the message arrives or `announce_last_number` runs.
        """
        self._incarnations: dict[NodeId, int] = {}
        """The incarnation with which each peer was last seen connected."""
        self._ended: dict[NodeId, int] = {}
        """For each peer, the last incarnation that has stopped after all its messages were delivered here."""
        self._silent: list[NodeId] = []
        self._listed: list[NodeId] = []
        """The other members at the last call of `note_failures`."""
        node.member_calls.answer(_END, self._on_end)

    def _send(self, database_id: int, notifications: list[Notification]) -> None:
        for start in range(0, len(notifications), MESSAGE_TEXTS):
            self._last_number += 1
            texts = [
                (notification.process_id, notification.channel, notification.payload)
                for notification in notifications[start : start + MESSAGE_TEXTS]
            ]
            item = Notified(self._node.incarnation, self._last_number, database_id, texts)
            self._retain(item)
            for peer in self._node.live_peers:
                self._node.send(peer, item)

    def _retain(self, item: Notified) -> None:
        self._retained.append(item)
        self._retained_bytes += _size(item)
        while len(self._retained) > RETAINED_MAX or (
            self._retained_bytes > RETAINED_BYTES and len(self._retained) > 1
        ):
            self._retained_bytes -= _size(self._retained.popleft())

    def announce_last_number(self, probed: list[NodeId]) -> None:
        """Resend the sequence number of the last notification message, so that peers detect lost messages, which can
        occur even on a working connection.
        """
        self._resend_requests.clear()
        if self._last_number:
            for peer in filter(self._node.live_peers.__contains__, probed):
                self._node.send(peer, Notified(self._node.incarnation, self._last_number))

    def note_failures(self, silence_us: Mapping[NodeId, int]) -> None:
        """End the listeners if a peer has fallen silent, restarted or been removed.

        Those that connect while it is silent are ended when it restarts, because it may have kept committing.
        """
        silent = [peer for peer, silent_us in silence_us.items() if silent_us >= AWAY_US]
        for peer in silent:
            if peer not in self._silent:
                self._end_listeners(peer, "does not answer")
        self._silent = silent
        members = self._node.other_members()
        for peer, member in members.items():
            if peer in self._node.live_peers:
                self._note_incarnation(peer, member.incarnation)
        for peer in [peer for peer in self._incarnations if peer not in members and peer in self._listed]:
            self._end_listeners(peer, "was removed")
            del self._incarnations[peer]
        self._listed = list(members)

    def _note_incarnation(self, peer: NodeId, incarnation: int) -> None:
        if incarnation > self._incarnations.get(peer, 0):
            self._end_listeners(peer, "has restarted")
            self._incarnations[peer] = incarnation

    def _end_listeners(self, peer: NodeId, event: str) -> None:
        """End the listeners, unless all messages of the peer's last known process have been delivered."""
        if self._incarnations.get(peer, 0) > self._ended.get(peer, 0):
            self._notifications.end_listeners(f"node {peer} {event}")

    async def announce_end(self) -> None:
        """Spare the peers' listeners at a graceful stop. Call this once no session can commit any more."""
        node = self._node
        if self._notifications.is_sending:
            return
        end = (node.node, node.incarnation, self._last_number)
        await node.member_calls.ask_all(_END, end, node.live_peers)

    def _on_end(self, end: tuple[NodeId, int, int]) -> bool:
        sender, incarnation, last_number = end
        is_complete = not last_number or self._delivered.get(sender) == (incarnation, last_number)
        if is_complete:
            self._ended[sender] = incarnation
        return is_complete

    def on_peer_up(self, peer: NodeId) -> None:
        """Send the latest sequence number to a peer that has connected, so that it can detect missed notifications."""
        self._resend_requests.pop(peer, None)
        self._node.send(peer, Notified(self._node.incarnation, self._last_number))

    def on_notified(self, sender: NodeId, item: Notified) -> None:
        """Deliver another node's notifications, or ask for missing ones first."""
        incarnation, last = self._delivered.get(sender, (0, 0))
        if item.incarnation < incarnation:
            return
        if item.incarnation > incarnation:
            # All messages of a sender that has restarted are wanted. A sender that is heard for the first time may
            # have sent messages before this node started, and those are skipped.
            last = 0 if incarnation else item.number - bool(item.texts)
            if last:
                self._notifications.end_listeners(f"node {sender} was not in contact yet")
            self._note_incarnation(sender, item.incarnation)
            self._delivered[sender] = item.incarnation, last
            self._resend_requests.pop(sender, None)
        if item.number <= last:
            return
        if not item.texts or (item.number > last + 1 and not item.oldest):
            if self._resend_requests.get(sender) != last + 1:
                self._resend_requests[sender] = last + 1
                self._node.send(sender, NotifyAgain(item.incarnation, last + 1))
            return
        if item.number > last + 1:
            self._notifications.end_listeners(f"node {sender} was unreachable for too long")
        self._delivered[sender] = item.incarnation, item.number
        self._resend_requests.pop(sender, None)
        self._notifications.deliver(item.database_id, [Notification(*text) for text in item.texts])

    def on_again(self, sender: NodeId, item: NotifyAgain) -> None:
        """Resend the messages that another node has missed."""
        if item.incarnation != self._node.incarnation:
            return
        for retained in self._retained:
            if retained.number >= item.number:
                first = retained is self._retained[0]
                self._node.send(sender, msgspec.structs.replace(retained, oldest=True) if first else retained)


def _size(item: Notified) -> int:
    return sum(len(channel) + len(payload) for _, channel, payload in item.texts)
