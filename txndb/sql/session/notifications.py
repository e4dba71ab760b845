"""LISTEN and NOTIFY: short messages between sessions on any nodes.

| part | one per | holds |
|---|---|---|
| `Notifications` | node | the listeners of each channel; `broadcast` forwards to other nodes |
| `Inbox` | session | its channels and received notifications |
| `PendingNotifies` | transaction | its pending LISTEN, UNLISTEN and NOTIFY actions |

Invariants:
1. Actions take effect in order after their transaction commits, so a session that is notified of a change can read it.
   Actions that were rolled back, also to a savepoint, are dropped.
2. Identical payloads on one channel are sent once per transaction.
3. A session receives notifications only between its transactions. If it may have missed one, it is ended then,
   because drivers do not act on a warning.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from sys import getsizeof
from typing import Final, Literal, NamedTuple, Protocol, cast

from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.memory.budget import MemoryKind
from txndb.memory.holdings import Charge, Holdings
from txndb.sql.catalog.standby_errors import during_recovery
from txndb.sql.catalog.virtual import CatalogContext, SessionInfo
from txndb.sql.functions.definition import CatalogFunction
from txndb.sql.types.core import TEXT, VOID

PAYLOAD_BYTES_MAX: Final = 7_999
CHANNEL_BYTES_MAX: Final = 63
PENDING_ACTIONS_MAX: Final = 1_000_000
"""The most pending actions in one transaction."""
WAITING_MAX: Final = 1_000_000
"""The most unread notifications of a session. Further ones are dropped, as are those for which the memory
budget has no room, and the session is ended.
"""
ENTRY_BYTES: Final = 128
"""The memory of a notification or a pending action, without its payload."""
CHANNEL_BYTES: Final = 512
DELIVERIES_PER_TURN: Final = 5000
"""After this many notifications to single listeners, the node does its other work before it sends more."""
NO_DATABASE: Final = 0
"""The database id of internal notifications. Sessions cannot listen on it."""
_IN_DOUBT: Final = "in doubt"
"""The internal channel for a commit whose outcome is unknown. A payload has a database id and one of its channels."""


class Notification(NamedTuple):
    """A notification and the process id of the session that sent it."""

    process_id: int
    channel: str
    payload: str


class Listener(Protocol):
    """A receiver of notifications."""

    def take(self, notification: Notification) -> None:
        """Receive a notification. This must not start or stop listening."""


class Notifications:
    """The listeners on one node."""

    def __init__(self) -> None:
        self._listeners: dict[tuple[int, str], dict[Listener, None]] = {}
        self.broadcast: Callable[[int, list[Notification]], None] = lambda database_id, notifications: None
        """Sends notifications to the other nodes."""
        self._unsent: deque[tuple[int, Iterator[Notification], Charge | None]] = deque()
        """The database and the remaining notifications of each commit that is still being sent, and their memory."""

    def begin(self, database_id: int, channel: str, listener: Listener) -> None:
        """Start listening on a channel."""
        self._listeners.setdefault((database_id, channel), {})[listener] = None

    def end(self, database_id: int, channel: str, listener: Listener) -> None:
        """Stop listening on a channel."""
        listeners = self._listeners.get((database_id, channel), {})
        listeners.pop(listener, None)
        if not listeners:
            self._listeners.pop((database_id, channel), None)

    def send(
        self, database_id: int, notifications: Iterable[Notification], charge: Charge | None = None
    ) -> None:
        """Send notifications to the database's listeners on every node, in the order of the calls.

        If there are very many, the rest is sent in the background. `charge` is kept until then.
        """
        self._unsent.append((database_id, iter(notifications), charge))
        if len(self._unsent) == 1:
            self._send_some()

    def _send_some(self) -> None:
        room = DELIVERIES_PER_TURN
        while self._unsent and room > 0:
            database_id, remaining, charge = self._unsent[0]
            part = []
            for notification in remaining:
                part.append(notification)
                room -= 1 + len(self._listeners.get((database_id, notification.channel), ()))
                if room <= 0:
                    break
            else:
                self._unsent.popleft()
            if charge is not None:  # The listeners count the payloads from now on.
                charge.resize(max(0, charge.bytes - sum(map(_bytes_of, part))))
            self.deliver(database_id, part)
            self.broadcast(database_id, part)
        if self._unsent:
            asyncio.get_running_loop().call_soon(self._send_some)

    @property
    def is_sending(self) -> bool:
        """Whether notifications of committed transactions are still waiting to be sent."""
        return bool(self._unsent)

    def end_listeners(self, cause: str) -> None:
        """End every session that listens on this node, because it may have missed notifications."""
        for listeners in self._listeners.values():
            _note_loss(listeners, cause)

    def send_doubt(self, database_id: int, channels: Iterable[str]) -> None:
        """End the sessions on all nodes that listen on the channels of a transaction that may have committed."""
        self.send(
            NO_DATABASE, [Notification(0, _IN_DOUBT, f"{database_id} {channel}") for channel in channels]
        )

    def deliver(self, database_id: int, notifications: Iterable[Notification]) -> None:
        """Deliver notifications to the listeners on this node."""
        if not self._listeners:
            return
        for notification in notifications:
            if database_id == NO_DATABASE and notification.channel == _IN_DOUBT:
                doubted_id, channel = notification.payload.split(" ", 1)
                listeners = self._listeners.get((int(doubted_id), channel), ())
                _note_loss(listeners, "the outcome of a commit with NOTIFY is unknown")
            for listener in self._listeners.get((database_id, notification.channel), ()):
                listener.take(notification)


def _note_loss(listeners: Iterable[Listener], cause: str) -> None:
    for listener in listeners:
        if isinstance(listener, Inbox):
            listener.note_loss(cause)


class Inbox:
    """The channels and received notifications of one session."""

    def __init__(self, notifications: Notifications, info: SessionInfo, holdings: Holdings) -> None:
        self.info = info
        self.holdings = holdings
        self._channels_charge = holdings.charge(MemoryKind.NOTIFICATIONS)
        self._waiting_charge = holdings.charge(MemoryKind.NOTIFICATIONS)
        self.channels: dict[str, None] = {}
        self.waiting: list[Notification] = []
        """The received notifications that have not been sent to the client yet."""
        self.loss = ""
        """Why the session has or may have missed notifications. It must end once it has been sent `waiting`."""
        self.on_arrival: Callable[[], None] | None = None
        """Called when `waiting` becomes non-empty, or `loss` is set."""
        self._has_overflowed = False
        self._notifications = notifications

    def take(self, notification: Notification) -> None:
        """Receive a notification."""
        if self._has_overflowed or len(self.waiting) >= WAITING_MAX or not self._make_room(notification):
            self._has_overflowed = True
            self.note_loss("the connection left too many unread")
            return
        self.waiting.append(notification)
        if len(self.waiting) == 1 and self.on_arrival is not None:
            self.on_arrival()

    def note_loss(self, cause: str) -> None:
        if not self.loss:
            self.loss = cause
            if self.on_arrival is not None:
                self.on_arrival()

    def loss_error(self) -> SqlError:
        """Return the error with which the session ends."""
        return sql_error(
            SqlState.CRASH_SHUTDOWN,
            f"terminating connection because notifications may have been lost: {self.loss}",
            hint="Reconnect, run LISTEN, and read the tables whose changes they announce.",
        )

    def _make_room(self, notification: Notification) -> bool:
        try:
            self._waiting_charge.resize(self._waiting_charge.bytes + _bytes_of(notification))
        except SqlError:
            return False
        return True

    def remove(self, bytes_max: int) -> list[Notification]:
        """Remove and return the oldest notifications, up to the one that reaches `bytes_max`."""
        count = size = 0
        while size < bytes_max and count < len(self.waiting):
            size += _bytes_of(self.waiting[count])
            count += 1
        removed = self.waiting[:count]
        del self.waiting[:count]
        self._waiting_charge.resize(max(0, self._waiting_charge.bytes - size) if self.waiting else 0)
        return removed

    def queue_action(self, action: PendingAction, block: HasPendingNotifies | None) -> None:
        """Queue LISTEN, UNLISTEN or NOTIFY in a transaction, or apply it at once outside one."""
        if block is None:
            immediate = PendingNotifies(self)
            immediate.add(action)
            immediate.apply()
            return
        if block.pending_notifies is None:
            block.pending_notifies = PendingNotifies(self)
        block.pending_notifies.add(action)

    def notify(self, channel: str, payload: str) -> None:
        """Run NOTIFY or pg_notify() in the running transaction."""
        if self.info.on_standby:
            raise during_recovery("NOTIFY")
        if not channel:
            raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "channel name cannot be empty")
        if len(channel.encode()) > CHANNEL_BYTES_MAX:
            raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "channel name too long")
        if len(payload.encode()) > PAYLOAD_BYTES_MAX:
            raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "payload string too long")
        self.queue_action(("notify", channel, payload), cast(HasPendingNotifies | None, self.info.running))

    def apply(self, actions: list[PendingAction], charge: Charge | None = None) -> None:
        """Apply the actions of a committed transaction. LISTEN and UNLISTEN go first, so they affect every NOTIFY."""
        changes = [action for action in actions if action[0] != "notify"]
        for kind, channel, _ in changes:
            if kind == "listen":
                self.channels[channel] = None
                self._notifications.begin(self.info.database_id, channel, self)
            else:
                for ended in [channel] if channel else list(self.channels):
                    self.channels.pop(ended, None)
                    self._notifications.end(self.info.database_id, ended, self)
        if changes and not self.channels:  # A session that has stopped listening waits for nothing.
            self.loss = ""
            self._has_overflowed = False
        self._channels_charge.resize(CHANNEL_BYTES * len(self.channels), may_refuse=False)
        if len(actions) > len(changes):
            sender = self.info.backend_pid
            sent = (Notification(sender, *texts) for kind, *texts in actions if kind == "notify")
            self._notifications.send(self.info.database_id, sent, charge)

    def doubt(self, channels: Iterable[str]) -> None:
        self._notifications.send_doubt(self.info.database_id, channels)

    def close(self) -> None:
        """Stop listening at the end of the session."""
        self.on_arrival = None
        self.apply([("unlisten", "", "")])
        self.waiting = []
        self._waiting_charge.resize(0)


def _bytes_of(item: Notification | PendingAction) -> int:
    return (CHANNEL_BYTES if item[0] == "listen" else ENTRY_BYTES) + len(item[1]) + getsizeof(item[2])


PendingAction = tuple[Literal["listen", "unlisten", "notify"], str, str]
"""A pending action: its kind, its channel ("" for all) and its payload."""


class PendingNotifies:
    """The pending LISTEN, UNLISTEN and NOTIFY actions of one transaction."""

    __slots__ = ("_actions", "_charge", "_inbox", "_queued_notifies")

    def __init__(self, inbox: Inbox) -> None:
        self._inbox = inbox
        self._charge = inbox.holdings.charge(MemoryKind.NOTIFICATIONS)
        self._actions: list[PendingAction] = []
        self._queued_notifies: set[PendingAction] = set()

    def __len__(self) -> int:
        return len(self._actions)

    @property
    def changes_channels(self) -> bool:
        """Whether a LISTEN or an UNLISTEN is pending."""
        return len(self._actions) > len(self._queued_notifies)

    def add(self, action: PendingAction) -> None:
        """Queue an action, unless it is a duplicate notification. Raises 53200."""
        if len(self._actions) >= PENDING_ACTIONS_MAX:
            raise sql_error(SqlState.PROGRAM_LIMIT_EXCEEDED, "too many notifications in one transaction")
        if action in self._queued_notifies:
            return
        self._charge.resize(self._charge.bytes + _bytes_of(action))
        if action[0] == "notify":
            self._queued_notifies.add(action)
        self._actions.append(action)

    def back_to(self, count: int) -> None:
        """Drop all but the first `count` actions, for ROLLBACK TO SAVEPOINT."""
        self._queued_notifies.difference_update(self._actions[count:])
        self._charge.resize(max(0, self._charge.bytes - sum(map(_bytes_of, self._actions[count:]))))
        del self._actions[count:]

    def apply(self) -> None:
        """Apply the actions after the commit."""
        self._inbox.apply(self._actions, self._charge)

    def give_up(self) -> None:
        """End the listeners of the notified channels, after a commit whose outcome is unknown."""
        self._inbox.doubt(dict.fromkeys(channel for kind, channel, _ in self._actions if kind == "notify"))


class HasPendingNotifies(Protocol):
    """A transaction that can hold LISTEN, UNLISTEN and NOTIFY actions until it commits."""

    pending_notifies: PendingNotifies | None


def _notify(context: CatalogContext, channel: str | None, payload: str | None) -> str:
    context.info.backend.inbox.notify(channel or "", payload or "")
    return ""


def _channels(context: CatalogContext) -> list[tuple[str]]:
    return [(channel,) for channel in context.info.backend.inbox.channels]


def notification_functions() -> Iterator[CatalogFunction]:
    yield CatalogFunction(
        "pg_notify", (TEXT, TEXT), VOID, _notify, strict=False, reads_catalog=False, volatility="v"
    )
    yield CatalogFunction(
        "pg_listening_channels", (), TEXT, _channels, columns=((TEXT, "pg_listening_channels"),)
    )
