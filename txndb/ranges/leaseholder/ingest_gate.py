"""Keeps a leaseholder's pending ingests few, and has them stored before a command that needs them is proposed (Z8).

Such a command would be correct without this. But it would stop the range from applying entries until the ingests are
stored, and other clients' writes would wait.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from txndb.clock import TimeSource
from txndb.exceptions import UnavailableError
from txndb.ranges.command import FinishIngestCommand
from txndb.ranges.leaseholder.proposals import Proposals
from txndb.ranges.outputs import IngestsPending, Outbox
from txndb.ranges.state import RangeState
from txndb.storage import version_files

POLL_US: Final = 10_000
"""How often a waiter should ask again."""
CLOSED_US: Final = 5 * POLL_US
"""After each question, no ingests are accepted for this long. Otherwise a running load would keep some pending."""


def pending_bytes_max() -> int:
    """Return how much a range may have pending. That allows a load to go on while one of its files is built."""
    return 4 * version_files.FILE_BYTES


class IngestGate:
    """Decides when a range accepts further ingests, and when those that it has are out of the way."""

    def __init__(self, state: RangeState, proposals: Proposals, time: TimeSource, out: Outbox) -> None:
        self._state = state
        self._proposals = proposals
        self._time = time
        self._out = out
        self._closed_until_us = 0

    @property
    def is_open(self) -> bool:
        has_room = self._state.pending_ingests.size_bytes < pending_bytes_max()
        return has_room and self._closed_until_us <= self._time.monotonic_us()

    def is_nearly_stored(self, start: bytes, end: bytes) -> bool:
        """Like `is_stored`, but ignore as much as can be stored in a moment."""
        queues = self._state.pending_ingests.overlapping(start, end)
        is_small = sum(queue.size_bytes for queue in queues) <= version_files.FILE_BYTES // 32
        return is_small or self.is_stored(start, end)

    def is_stored(self, start: bytes, end: bytes, *, may_propose: bool = True) -> bool:
        """Return whether this replica has stored all ingests in a span. If not, ask all replicas to do so.

        Without `may_propose`, only this one is asked.
        """
        pending = self._state.pending_ingests
        queues = pending.overlapping(start, end)
        if not queues:
            return True
        self._closed_until_us = self._time.monotonic_us() + CLOSED_US
        if may_propose and not all(queue.is_hurried for queue in queues):
            generation = self._state.descriptor.generation
            hint = FinishIngestCommand(self._proposals.term, generation, start, end, waits=False)
            with suppress(UnavailableError):  # The followers then begin only at the command that waits.
                self._proposals.propose(hint, None)
        pending.hurry(start, end)
        self._out.append(IngestsPending())
        return False
