"""LISTEN and NOTIFY: short texts from session to session, over all nodes.

| part | one per | holds |
|---|---|---|
| `Notifications` | node | who listens to what; `broadcast` carries on what is sent here |
| `Inbox` | session | its channels, and what has come for it |
| `PendingNotifies` | transaction | what LISTEN, UNLISTEN and NOTIFY asked for in it |

Invariants:
1. Wishes come true when their transaction has committed, in the order in which they were made: whoever is told of a
   change can read it. What was rolled back, to a savepoint too, is forgotten.
2. Equal texts of one transaction on one channel are sent once.
3. A session is given what has come between its transactions only.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Final, Literal, NamedTuple, Protocol

from txndb.errors import FeatureNotSupportedError, sql_error
from txndb.sql.catalog.virtual import CatalogContext, CatalogFunction, SessionInfo, VirtualColumn
from txndb.sql.types.core import TEXT
from txndb.versions import Since

PAYLOAD_BYTES_MAX: Final = 7_999
CHANNEL_BYTES_MAX: Final = 63
WISHES_MAX: Final = 1_000_000
"""Of one transaction."""
WAITING_MAX: Final = 1_000_000
"""What a session may leave unread, in notifications; those after them are lost to it, and it is told so."""
NO_DATABASE: Final = 0
"""Where the node's own parts tell each other something; sessions cannot listen there."""

_VOID: Final = 2278


class Notification(NamedTuple):
    """One text, and the process id of the session that sent it."""

    process_id: int
    channel: str
    payload: str


class HasVersion(Protocol):
    """Who knows the cluster's version."""

    @property
    def version_in_use(self) -> int:
        """The newest version whose messages all members understand."""


class Listener(Protocol):
    """Who listens."""

    def take(self, one: Notification) -> None:
        """One has come. It must not end or begin to listen here."""


class Notifications:
    """One node's."""

    def __init__(self, cluster: HasVersion) -> None:
        self._cluster = cluster
        self._listeners: dict[tuple[int, str], dict[Listener, None]] = {}
        self.broadcast: Callable[[int, list[Notification]], None] = lambda database_id, sent: None
        """Carries them to the other nodes."""

    def must_reach_all(self, what: str) -> None:
        """0A000 while a member runs a program that would not pass notifications on."""
        if self._cluster.version_in_use < Since.NOTIFY:
            raise FeatureNotSupportedError(
                f"{what} cannot be used before all members of the cluster run this release",
                hint="See txndb_cluster_version in /metrics.",
            )

    def begin(self, database_id: int, channel: str, listener: Listener) -> None:
        """LISTEN."""
        self._listeners.setdefault((database_id, channel), {})[listener] = None

    def end(self, database_id: int, channel: str, listener: Listener) -> None:
        """UNLISTEN."""
        listeners = self._listeners.get((database_id, channel), {})
        listeners.pop(listener, None)
        if not listeners:
            self._listeners.pop((database_id, channel), None)

    def send(self, database_id: int, sent: list[Notification]) -> None:
        """To everybody who listens in that database, on every node."""
        self.deliver(database_id, sent)
        self.broadcast(database_id, sent)

    def deliver(self, database_id: int, sent: Iterable[Notification]) -> None:
        """To the sessions of this node."""
        if not self._listeners:
            return
        for one in sent:
            for listener in self._listeners.get((database_id, one.channel), ()):
                listener.take(one)


class Inbox:
    """One session's."""

    def __init__(self, notifications: Notifications, info: SessionInfo) -> None:
        self.info = info
        self.channels: dict[str, None] = {}
        self.waiting: list[Notification] = []
        """What has come, for the caller to take out."""
        self.lost = 0
        """How many had no room in `waiting`."""
        self.on_arrival: Callable[[], None] | None = None
        """Told when `waiting` is not empty any more."""
        self._notifications = notifications

    def take(self, one: Notification) -> None:
        """One has come."""
        if len(self.waiting) >= WAITING_MAX:
            self.lost += 1
            return
        self.waiting.append(one)
        if len(self.waiting) == 1 and self.on_arrival is not None:
            self.on_arrival()

    def wish(self, wish: Wish, block: HasWishes | None) -> None:
        """LISTEN, UNLISTEN or NOTIFY in a transaction, or outside any."""
        if wish[0] != "unlisten":
            self._notifications.must_reach_all(wish[0].upper())
        if block is None:
            own = PendingNotifies(self)
            own.add(wish)
            own.grant()
            return
        if block.wishes is None:
            block.wishes = PendingNotifies(self)
        block.wishes.add(wish)

    def notify(self, channel: str, payload: str) -> None:
        """NOTIFY, and pg_notify() in the transaction that runs."""
        if not channel:
            raise sql_error("22023", "channel name cannot be empty")
        if len(channel.encode()) > CHANNEL_BYTES_MAX:
            raise sql_error("22023", "channel name too long")
        if len(payload.encode()) > PAYLOAD_BYTES_MAX:
            raise sql_error("22023", "payload string too long")
        self.wish(("notify", channel, payload), self.info.running)

    def grant(self, wishes: Iterable[Wish]) -> None:
        """Their transaction has committed."""
        sent: list[Notification] = []
        for kind, channel, payload in wishes:
            if kind == "notify":
                sent.append(Notification(self.info.backend_pid, channel, payload))
            elif kind == "listen":
                self.channels[channel] = None
                self._notifications.begin(self.info.database_id, channel, self)
            else:
                for ended in [channel] if channel else list(self.channels):
                    self.channels.pop(ended, None)
                    self._notifications.end(self.info.database_id, ended, self)
        if sent:
            self._notifications.send(self.info.database_id, sent)

    def close(self) -> None:
        """The session is over."""
        self.on_arrival = None
        self.grant([("unlisten", "", "")])


Wish = tuple[Literal["listen", "unlisten", "notify"], str, str]
"""What is asked for, the channel ("" for all), the text."""


class PendingNotifies:
    """One transaction's."""

    __slots__ = ("_inbox", "_made", "_sent")

    def __init__(self, inbox: Inbox) -> None:
        self._inbox = inbox
        self._made: list[Wish] = []
        self._sent: set[Wish] = set()

    def __len__(self) -> int:
        return len(self._made)

    def add(self, wish: Wish) -> None:
        """One more; a text that is sent already is not sent twice."""
        if len(self._made) >= WISHES_MAX:
            raise sql_error("54000", "too many notifications in one transaction")
        if wish[0] == "notify":
            if wish in self._sent:
                return
            self._sent.add(wish)
        self._made.append(wish)

    def back_to(self, count: int) -> None:
        """ROLLBACK TO SAVEPOINT."""
        self._sent.difference_update(self._made[count:])
        del self._made[count:]

    def grant(self) -> None:
        """The transaction has committed. Its own channels count from its beginning."""
        self._inbox.grant(sorted(self._made, key=lambda wish: wish[0] == "notify"))


class HasWishes(Protocol):
    """A transaction."""

    wishes: PendingNotifies | None


def _notify(context: CatalogContext, channel: str | None, payload: str | None) -> str:
    inbox: Any = context.info.inbox
    inbox.notify(channel or "", payload or "")
    return ""


def _channels(context: CatalogContext) -> list[tuple[str]]:
    inbox: Any = context.info.inbox
    return [(channel,) for channel in inbox.channels]


def notification_functions() -> list[CatalogFunction]:
    """pg_notify(channel, payload) and pg_listening_channels()."""
    named = (VirtualColumn("pg_listening_channels", TEXT.oid),)
    return [
        CatalogFunction("pg_notify", (TEXT.oid, TEXT.oid), _VOID, _notify, strict=False),
        CatalogFunction("pg_listening_channels", (), TEXT.oid, _channels, columns=named),
    ]
