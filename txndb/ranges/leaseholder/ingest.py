"""Bulk writes to keys that no reader can see yet, such as those of a new index. They bypass the commit protocol.

A request carries its own timestamp, so a late duplicate writes the same versions again and cannot undo later writes.
"""

from __future__ import annotations

from txndb.primitives.ids import Timestamp
from txndb.ranges import api, compat
from txndb.ranges.command import IngestCommand
from txndb.ranges.leaseholder.boundaries import Boundaries
from txndb.ranges.leaseholder.locking import Locking
from txndb.ranges.leaseholder.proposals import Proposal, Proposals
from txndb.ranges.leaseholder.replies import DEFERRED, Reply
from txndb.ranges.leaseholder.throttle import WriteThrottle
from txndb.ranges.leaseholder.timestamps import Timestamps
from txndb.ranges.leaseholder.waits import Waits
from txndb.ranges.locks import LockTable
from txndb.ranges.outputs import Handle
from txndb.ranges.state import Effect, RangeState, Verdict
from txndb.storage import mvcc


class Ingestion:
    """The leaseholder's side of bulk loading: it checks and proposes `Ingest` requests."""

    def __init__(
        self,
        *,
        state: RangeState,
        locks: LockTable,
        locking: Locking,
        boundaries: Boundaries,
        timestamps: Timestamps,
        waits: Waits,
        proposals: Proposals,
        throttle: WriteThrottle,
    ) -> None:
        self._state = state
        self._locks = locks
        self._locking = locking
        self._boundaries = boundaries
        self._timestamps = timestamps
        self._waits = waits
        self._proposals = proposals
        self._throttle = throttle

    def on_ingest(self, request: api.Ingest, handle: Handle) -> Reply:
        keys = [key for key, _ in request.writes]
        lowest = min(keys)
        highest = max(keys)
        if (moved := self._boundaries.check_keys([lowest, highest])) is not None:
            return moved
        if compat.ingest_lacks_locks(request, self._locks):
            return self._locking.explain_loss(request.txn.attempt, keys[0])
        if self._boundaries.pending_split is not None:
            return self._waits.for_split(handle, request)
        at = request.at or self._timestamps.choose_bound(Timestamp(0))
        if self._timestamps.park_if_future(at, handle, request) or self._throttle.park_if_paused(
            handle, request
        ):
            return DEFERRED
        term = self._proposals.term
        generation = self._state.descriptor.generation
        command = compat.unencoded_ingest_command(request, term, generation, at)
        if command is None:
            versions = mvcc.versions(request.writes, at)
            command = IngestCommand(
                term, generation, at, writes=[], versions=versions, lowest=lowest, highest=highest
            )
        self._proposals.propose(command, handle, self._complete)
        return DEFERRED

    def _complete(self, proposal: Proposal, effect: Effect) -> None:
        assert isinstance(proposal.command, IngestCommand)
        if effect.verdict is Verdict.TOO_OLD:
            self._proposals.respond(proposal, api.Wounded("it lasted longer than versions are kept"))
        else:
            self._proposals.respond(proposal, api.Prepared(proposal.command.at))
