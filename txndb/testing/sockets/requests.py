"""Follows the messages of one connection, to tell whether its client is waiting for an answer.

A *request* ends with a message after which a client waits: Startup, Query, Sync, Flush or FunctionCall.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from txndb.pgwire.frontend import CancelRequest
from txndb.tools.retryfilter import MessageSplitter

_ANSWERS: Final = {
    "P": "1",
    "B": "2",
    "C": "3",
    "D": "Tn",
    "E": "CIs",
    "S": "Z",
    "Q": "Z",
    "F": "Z",
    "H": "",
    "c": "",
    "f": "",
}
"""By the type of a client's message, the types of the server's messages that complete its answer."""
_ENDS_OF_REQUESTS: Final = "SQFH"
_REPLIES: Final = "pcf"
"""The messages with which a client gives what the server has asked for: a password, or the end of a COPY."""
_AUTHENTICATIONS_WITHOUT_REPLY: Final = (0, 12)
"""AuthenticationOk and AuthenticationSASLFinal."""


class Requests:
    """The unanswered messages of a connection that has sent its startup packet."""

    def __init__(self) -> None:
        self._from_client = MessageSplitter()
        self._from_server = MessageSplitter()
        self._unanswered = deque("Q")  # The answer to a startup packet ends like that to a query.
        self._request_count = 1
        self._is_skipping = False
        """After an error, the server ignores all messages until a Sync."""
        self._needs_reply = False
        self.has_terminated = False
        self.cancel_request: CancelRequest | None = None
        """The message that would cancel this connection's statement."""

    @property
    def is_waiting(self) -> bool:
        """Whether the client has sent a whole request, and the next move is the server's."""
        return self._request_count > 0 and not self._needs_reply

    def on_client_data(self, data: bytes) -> None:
        for code, _ in self._from_client.feed(data):
            kind = chr(code)
            if kind == "X":
                self.has_terminated = True
            elif kind in _REPLIES and self._needs_reply:
                self._needs_reply = False
            elif kind in _ANSWERS and (kind == "S" or not self._is_skipping):
                self._is_skipping = False
                self._unanswered.append(kind)
                self._request_count += kind in _ENDS_OF_REQUESTS
                self._drop_those_without_answer()

    def on_server_data(self, data: bytes) -> bool:
        """Return whether the data completes the answer to a request."""
        request_count = self._request_count
        for code, message in self._from_server.feed(data):
            if self._unanswered:
                self._on_server_message(chr(code), message)
                self._drop_those_without_answer()
        return self._request_count < request_count

    def _on_server_message(self, kind: str, message: bytes) -> None:
        oldest = self._unanswered[0]
        if kind in _ANSWERS[oldest]:
            self._drop_oldest()
        elif kind == "R":
            self._needs_reply = int.from_bytes(message[5:9]) not in _AUTHENTICATIONS_WITHOUT_REPLY
        elif kind == "K":
            self.cancel_request = CancelRequest(int.from_bytes(message[5:9]), int.from_bytes(message[9:]))
        elif kind == "G":
            self._on_start_of_copy()
        elif kind == "E":
            self._needs_reply = False
            if oldest not in _ENDS_OF_REQUESTS:
                while self._unanswered and self._unanswered[0] != "S":
                    self._drop_oldest()
                self._is_skipping = not self._unanswered

    def _on_start_of_copy(self) -> None:
        unanswered = self._unanswered
        while len(unanswered) > 1 and unanswered[1] in "SH":  # The server ignores these during a COPY.
            del unanswered[1]
            self._request_count -= 1
        if len(unanswered) > 1 and unanswered[1] in _REPLIES:  # The client has not waited to be asked.
            del unanswered[1]
        else:
            self._needs_reply = True

    def _drop_those_without_answer(self) -> None:
        while self._unanswered and not _ANSWERS[self._unanswered[0]]:
            self._drop_oldest()

    def _drop_oldest(self) -> None:
        self._request_count -= self._unanswered.popleft() in _ENDS_OF_REQUESTS
