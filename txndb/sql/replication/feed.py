"""The interface through which a stream reads row changes. `txndb.cluster.feed` implements it."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple, Protocol

from txndb.primitives.ids import RangeId, Timestamp
from txndb.storage.changes import Change
from txndb.txn.api import Span


class IdleSpan(NamedTuple):
    """Keys that have no version above `newest` and up to a window's end, and never will (rule X4)."""

    start: bytes
    end: bytes
    newest: Timestamp


@dataclass
class Window:
    """One step of a stream's resolved timestamp."""

    end: Timestamp
    """The timestamp up to which changes are read. It may be lowered meanwhile."""
    idle_spans: Sequence[IdleSpan] = ()
    awaited_ranges: list[RangeId] = field(default_factory=list)
    """The ranges that have not answered yet, the slowest first."""
    wanted_bytes: int = sys.maxsize
    """The window is shortened if it has more changes than this."""


class ChangeFeed(Protocol):
    """A node's access to the row changes of the whole cluster."""

    async def next_window(self, index_spans: Sequence[Span], since: Timestamp, sleep_s: float = 0) -> Window:
        """Wait briefly, and return a window that ends with a recent microsecond.

        While neither the spans nor the catalog change, the wait may last `sleep_s`.
        """

    async def read(
        self,
        index_spans: Sequence[Span],
        since: Timestamp,
        window: Window,
        receive: Callable[[list[Change]], None],
    ) -> None:
        """Pass all changes above `since` and up to the window's end to `receive`, in no particular order."""

    async def changed_spans(self, span: Span, since: Timestamp, window: Window) -> list[Span]:
        """Return the parts of a span that may have changes above `since` in the window, cut at the ends of ranges."""
