"""The server-side cursor behind a named cursor of either driver.

The rows that have been fetched ahead wait in the cursor's `Results`, and every way to read takes those first.
"""

from __future__ import annotations

from typing import Final

from txndb.client.errors import NotSupportedError, ProgrammingError
from txndb.client.placeholders import Parameters
from txndb.client.protocol_session import ProtocolSession
from txndb.client.queries import Query, query_text
from txndb.client.wire import RawResult
from txndb.exceptions.sqlstate import SqlState

ITERATION_ROWS: Final = 100
"""The default of `itersize`."""
_NAME_BYTES_MAX: Final = 63
"""The server cuts a longer name."""


class DeclaredCursor:
    """Sends DECLARE, FETCH, MOVE and CLOSE for one name. Its coroutines must run in the connection's turn."""

    def __init__(
        self, session: ProtocolSession, name: str, *, scrollable: bool | None, withhold: bool
    ) -> None:
        if not isinstance(name, str):
            raise ProgrammingError("a cursor's name must be a str: to change the rows, pass row_factory=")
        self._session = session
        self.name = name
        self.scrollable = scrollable
        self.withhold = withhold
        self._quoted = '"' + name.replace('"', '""') + '"'
        self._is_declared = False
        self.position = 0
        """The number of rows before the next one that the server will send."""

    async def declare(self, sql: Query, parameters: Parameters | None) -> list[RawResult]:
        """Declare the cursor in place of its earlier query. Return a result that has its columns and no rows."""
        await self.close()
        scroll = {None: "", True: "SCROLL ", False: "NO SCROLL "}[self.scrollable]
        hold = "WITH HOLD " if self.withhold else ""
        name = self._quoted if parameters is None else self._session.escape_percent(self._quoted)
        await self._session.run(f"DECLARE {name} {scroll}CURSOR {hold}FOR {query_text(sql)}", parameters)
        self._is_declared = True
        self.position = 0
        return [await self._fetch("0")]

    async def fetch(self, count: int | None) -> RawResult:
        """Fetch `count` rows, or all. The cursor may also be one that a function has opened under this name."""
        answer = await self._fetch("ALL" if count is None else f"{count:d}")
        self._is_declared = True
        self.position += len(answer.rows)
        return answer

    async def _fetch(self, count: str) -> RawResult:
        [answer] = await self._session.run_without_begin(f"FETCH FORWARD {count} FROM {self._quoted}")
        return answer

    async def move(self, value: int, mode: str, unread_count: int) -> int:
        """Move as `scroll` does, if `unread_count` fetched rows are unread. Return how many of those to discard."""
        if mode not in ("relative", "absolute"):
            raise ValueError(f"the mode {mode!r} is neither 'relative' nor 'absolute'")
        current = self.position - unread_count
        target = value if mode == "absolute" else current + value
        if current <= target <= self.position:
            return target - current
        if target < 0:
            raise IndexError(f"a cursor cannot move to the row {target}")
        await self._session.run_without_begin(f"MOVE ABSOLUTE {target:d} FROM {self._quoted}")
        self.position = target
        return unread_count

    async def close(self) -> None:
        """Close the server's cursor if it still exists. A failed CLOSE would fail the open transaction."""
        session = self._session
        may_exist = self._is_declared and (session.status == "T" or (session.status == "I" and self.withhold))
        self._is_declared = False
        if not may_exist or session.closed or session.wire.closed:
            return
        [names] = await session.run_without_begin("SELECT name FROM pg_catalog.pg_cursors")
        if (self.name.encode()[:_NAME_BYTES_MAX].decode(errors="ignore").encode(),) in names.rows:
            await session.run_without_begin(f"CLOSE {self._quoted}")


def not_for_named_cursors(method: str) -> NotSupportedError:
    return NotSupportedError(
        f"a named cursor runs only queries: call {method}() on a cursor without a name",
        sqlstate=SqlState.FEATURE_NOT_SUPPORTED,
    )
