"""Sends the notices of a statement that is still running, so that a long procedure can report its progress.

A notice first waits for `DELAY_S`. Most statements end or are retried sooner, and their clients get only the notices
of the last attempt, together with the result. Nothing is sent to a client that does not read. Its notices stay in the
session, where they count against the memory budget.
"""

from __future__ import annotations

import asyncio
from typing import Final

from txndb.server.pg.startup import notice_response
from txndb.server.pg.stream import PgStream
from txndb.sql.session.notices import Notices

DELAY_S: Final = 0.5
BYTES_PER_TURN: Final = 256 * 1024


class EarlyNotices:
    """The timer for the notices of one statement."""

    def __init__(self, stream: PgStream, notices: Notices) -> None:
        self._stream = stream
        self._notices = notices
        self._timer: asyncio.Handle | None = None

    def schedule(self) -> None:
        """Send the waiting notices after a delay, unless that is already planned."""
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(DELAY_S, self._send)

    def close(self) -> None:
        """Note that the statement will not run again, and leave its remaining notices to the connection."""
        if self._timer is not None:
            self._timer.cancel()
        self._notices.forget_sent()

    def _send(self) -> None:
        self._timer = None
        if self._stream.gone or not self._notices:
            return
        if self._stream.writing_paused or self._notices.is_withheld:
            self.schedule()
            return
        self._stream.out.extend(map(notice_response, self._notices.take_early(BYTES_PER_TURN)))
        self._stream.flush()
        if self._notices:
            self._timer = asyncio.get_running_loop().call_soon(self._send)
