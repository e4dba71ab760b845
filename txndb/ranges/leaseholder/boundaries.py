"""Checks that the keys of a request belong to this range.

A request for a key outside the descriptor is answered `Moved` with the descriptor (R3). From the moment a split is
proposed, the keys of its right half are refused too (R1), but without a descriptor, because the new ones do not exist
yet.
"""

from __future__ import annotations

from txndb.ranges import api
from txndb.ranges.command import SplitCommand
from txndb.ranges.leaseholder.proposals import Proposal
from txndb.ranges.state import RangeState


class Boundaries:
    """The keys that the range serves, given its descriptor and any proposed change. Callers only read the fields."""

    def __init__(self, state: RangeState) -> None:
        self.pending_split: Proposal | None = None
        self.pending_merge: Proposal | None = None
        """A freeze or a merge that has not applied yet. No request is served meanwhile."""
        self._state = state

    def begin_split(self, proposal: Proposal) -> None:
        self.pending_split = proposal

    def end_split(self) -> None:
        self.pending_split = None

    def begin_merge(self, proposal: Proposal) -> None:
        self.pending_merge = proposal

    def end_merge(self) -> None:
        self.pending_merge = None

    def split_key(self) -> bytes | None:
        """Return the key at which the pending split divides the range, if there is such a split."""
        if self.pending_split is None:
            return None
        assert isinstance(self.pending_split.command, SplitCommand)
        return self.pending_split.command.cut

    def check_keys(self, keys: list[bytes]) -> api.Moved | None:
        """Return `Moved` unless the range serves all of the keys."""
        if not keys:
            return None
        if len(keys) == 1:
            lowest = highest = keys[0]
        else:
            lowest = min(keys)
            highest = max(keys)
        descriptor = self._state.descriptor
        if lowest < descriptor.start or highest >= descriptor.end:
            return api.Moved([descriptor])
        cut = None if self.pending_split is None else self.split_key()
        return api.Moved([]) if cut is not None and highest >= cut else None

    def check_span(self, start: bytes, end: bytes) -> api.Moved | None:
        """Return `Moved` unless the range serves all of [start, end)."""
        descriptor = self._state.descriptor
        if start < descriptor.start or end > descriptor.end:
            return api.Moved([descriptor])
        cut = None if self.pending_split is None else self.split_key()
        return api.Moved([]) if cut is not None and end > cut else None

    def check_locked_spans(self, locks: list[api.Span]) -> api.Moved | None:
        """Return `Moved` unless the range serves all spans among `locks`. Single keys are left to `check_keys`."""
        for start, end in locks:
            if end is not None and (moved := self.check_span(start, end)) is not None:
                return moved
        return None
