"""Makes sure that a gateway cannot reclaim locks, before the leaseholder takes them away (rule Y2).

The leaseholder first *recalls* the entry, which the gateway acknowledges. If the gateway is silent or slow, the
leaseholder *revokes* all its tokens in this range through the log. Until then the entry stays as it is, and its
transaction may still commit.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from txndb.clock import TimeSource
from txndb.exceptions import UnavailableError
from txndb.primitives.ids import AttemptId, NodeId
from txndb.ranges.command import RevokeLocksCommand
from txndb.ranges.leaseholder.proposals import Proposals
from txndb.ranges.leaseholder.waits import Waits
from txndb.ranges.locks import LockEntry, LockTable
from txndb.ranges.outputs import Outbox, RecallLocks
from txndb.ranges.readers import ASK_AGAIN_US
from txndb.ranges.state import RangeState

RECALL_WAIT_US: Final = 500_000


class Purpose(enum.Enum):
    """Why an entry is recalled."""

    WOUND = enum.auto()
    DROP = enum.auto()
    """Its gateway has died or forgotten it."""
    REQUEST = enum.auto()
    """A request that would end it is parked."""
    LEFT_OUT = enum.auto()
    """A new leader has not put it into its table."""


@dataclass
class _Recall:
    revoke_us: int
    ask_us: int = 0
    continuations: dict[Purpose, Callable[[], None]] = field(default_factory=dict)


class Recalls:
    """The recalls and revocations that one leaseholder has under way. All times are monotonic."""

    def __init__(
        self,
        *,
        state: RangeState,
        locks: LockTable,
        proposals: Proposals,
        waits: Waits,
        time: TimeSource,
        out: Outbox,
    ) -> None:
        self._state = state
        self._locks = locks
        self._proposals = proposals
        self._waits = waits
        self._time = time
        self._out = out
        self._pending: dict[LockEntry, _Recall] = {}
        self._spared: tuple[NodeId, ...] | None = None
        """Set until the tokens of all other nodes have been revoked."""
        self._is_proposed = False
        self._acknowledged: set[AttemptId] = set()

    @property
    def is_revoking_all(self) -> bool:
        return self._spared is not None

    def recall(self, entry: LockEntry, purpose: Purpose, then: Callable[[], None]) -> None:
        """Call `then` once the entry may be taken, unless it has left the table by that time."""
        if entry not in self._pending:
            now_us = self._time.monotonic_us()
            self._pending[entry] = _Recall(now_us + RECALL_WAIT_US)
            self._ask(entry, now_us)
            self._waits.add_deadline(now_us + ASK_AGAIN_US)
        self._pending[entry].continuations[purpose] = then

    def _ask(self, entry: LockEntry, now_us: int) -> None:
        self._pending[entry].ask_us = now_us + ASK_AGAIN_US
        self._out.append(RecallLocks(entry.txn))

    def revoke_all_but(self, spared: Collection[NodeId]) -> None:
        """Start to revoke the tokens of all other nodes."""
        self._spared = tuple(sorted(spared))
        self._propose()
        if not self._is_proposed:
            self._waits.add_deadline(self._time.monotonic_us() + ASK_AGAIN_US)

    def on_acknowledged(self, attempt: AttemptId) -> None:
        """Handle a gateway's promise never to report this attempt or its successors."""
        self._acknowledged.add(attempt)
        # Each round of wounds goes through all holders, so the answers of many are handled together.
        if 2 * len(self._acknowledged) >= len(self._pending):
            self._continue()
        else:
            self._waits.add_deadline(self._time.monotonic_us())

    def on_silent(self, gateway: NodeId) -> None:
        """Stop waiting for a gateway's acknowledgements."""
        if self._is_proposed:
            return  # If that revocation does not suffice, the recall's repetition brings the same news.
        for entry, recall in self._pending.items():
            if entry.txn.gateway == gateway:
                recall.revoke_us = 0
        self._propose()

    def on_revocation(self, command: RevokeLocksCommand, *, is_applied: bool) -> None:
        """Handle the log entry of a revocation, which a new descriptor may have rejected."""
        self._is_proposed = False
        self._locks.epochs = self._state.lock_epochs
        if is_applied and command.revokes_others:
            self._spared = None
        if due_us := self.on_time(self._time.monotonic_us()):
            self._waits.add_deadline(due_us)

    def on_time(self, now_us: int) -> int:
        """Repeat recalls, and revoke those that are overdue. Return when to call again, or 0."""
        self._continue()
        for entry, recall in list(self._pending.items()):
            if self._is_obsolete(entry, recall):
                del self._pending[entry]
            elif now_us >= recall.ask_us:
                self._ask(entry, now_us)
        self._propose()
        return now_us + ASK_AGAIN_US if self._pending or self.is_revoking_all else 0

    def _is_obsolete(self, entry: LockEntry, recall: _Recall) -> bool:
        return (
            self._locks.entries.get(entry.attempt) is not entry
            and Purpose.LEFT_OUT not in recall.continuations
        )

    def _continue(self) -> None:
        for entry in self._pending:
            entry.is_recalled |= entry.attempt in self._acknowledged
        self._acknowledged.clear()
        finished = [
            (entry, self._pending.pop(entry)) for entry in list(self._pending) if self._locks.may_take(entry)
        ]
        for entry, recall in finished:
            for then in recall.continuations.values():
                if not self._is_obsolete(entry, recall):
                    then()

    def _propose(self) -> None:
        now_us = self._time.monotonic_us()
        overdue = {entry.txn.gateway for entry, recall in self._pending.items() if now_us >= recall.revoke_us}
        if self._is_proposed or not (overdue or self.is_revoking_all):
            return
        command = RevokeLocksCommand(
            term=self._proposals.term,
            generation=self._state.descriptor.generation,
            gateways=tuple(sorted(overdue)) if self._spared is None else self._spared,
            revokes_others=self.is_revoking_all,
        )
        with suppress(UnavailableError):  # A lease transfer has begun. If it fails, `on_time` tries again.
            self._proposals.propose(command, None)
            self._is_proposed = True
