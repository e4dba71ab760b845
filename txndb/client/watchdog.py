"""Decides when a connection leaves a node that is frozen, or cut off from the majority.

Such a node keeps its connections open, and its silence looks like a long statement. So the driver pings it
(`txndb.pgwire.ping`) while it waits.

Invariants:
1. A connection stays unless its node says that it cannot serve, or leaves `PINGS` pings in a row unanswered. A refused
   ping is no reason to leave, because a node that has stopped listening may still be finishing transactions.
2. It also stays unless another host answers that it can serve. So sessions outlast an outage of the whole cluster.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Sequence
from typing import Final, Generic, NamedTuple, TypeVar

from txndb.exceptions.sqlstate import SqlState
from txndb.pgwire import backend
from txndb.pgwire.ping import NEW_SESSION

PING_TIMEOUT_S: Final = 3.0
PINGS: Final = 2
ANSWER_BYTES: Final = 4096

Host = TypeVar("Host")


class NodeState(enum.Enum):
    SERVING = enum.auto()
    UNAVAILABLE = enum.auto()
    SILENT = enum.auto()
    NOT_LISTENING = enum.auto()


class PingResult(NamedTuple):
    state: NodeState
    reason: str = ""


def read_answer(receive: Callable[[], bytes]) -> PingResult:
    """Read the answer to a ping. `receive` raises `OSError` at a timeout and at the end of the input."""
    parser = backend.BackendParser()
    while not (messages := parser.feed(receive())):
        pass
    answer = messages[0]
    if isinstance(answer, backend.ErrorResponse) and answer.fields.get("C") == SqlState.CANNOT_CONNECT_NOW:
        return PingResult(NodeState.UNAVAILABLE, answer.fields.get("M", "the node cannot serve"))
    return PingResult(NodeState.SERVING)


class Watchdog(Generic[Host]):
    """Checks the node of one connection.

    `ping` takes a host and a process id, blocks, and may raise `OSError`. `avoid` is told the hosts that have failed,
    so that the next connection tries them last.
    """

    def __init__(
        self,
        own: Host,
        others: Sequence[Host],
        ping: Callable[[Host, int], PingResult],
        avoid: Callable[[Host], None],
    ) -> None:
        self._own = own
        self._others = others
        self._ping = ping
        self._avoid = avoid

    def find_reason_to_leave(self, process_id: int) -> str:
        """Return why the session should leave its node, or "" if it should stay."""
        for _ in range(PINGS):
            state, reason = self._try_ping(self._own, process_id)
            if state is not NodeState.SILENT:
                break
        if not reason:
            return ""
        for index, other in enumerate(self._others):
            if self._try_ping(other, NEW_SESSION).state is NodeState.SERVING:
                for failed in (self._own, *self._others[:index]):
                    self._avoid(failed)
                return reason
        return ""

    def _try_ping(self, host: Host, process_id: int) -> PingResult:
        try:
            return self._ping(host, process_id)
        except TimeoutError:
            return PingResult(NodeState.SILENT, "the node does not answer, and may be frozen")
        except OSError:
            return PingResult(NodeState.NOT_LISTENING)
