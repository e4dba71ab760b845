"""Prepares an attempt's writes at the ranges that contain them, which is the first phase of two-phase commit.

Each participant returns a bound, which is the lowest commit timestamp that it accepts (rule M3).
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from txndb.ids import Timestamp
from txndb.ranges import api
from txndb.ranges.descriptor import RangeDescriptor
from txndb.txn import recovery
from txndb.txn.attempt import Attempt, ResponseT
from txndb.txn.commit.signals import AlreadyCommitted, LocksNotTaken, key_exists
from txndb.txn.commit.write_set import WriteSet
from txndb.txn.dispatch import Parts, RangeMoved, always, send_to_key, split_and_send, split_keys
from txndb.txn.gather import gather
from txndb.txn.recovery import SpanPair
from txndb.txn.routing import Sender, Transmissions, raise_refusal
from txndb.txn.state import CommitProtocol


class Participants:
    """Sends a transaction's prepares, and tracks which key spans have been sent and which are known to be prepared."""

    __slots__ = ("_attempt", "_highest_bound", "_sender", "_transmissions", "_write_set", "prepared", "sent")

    def __init__(
        self, sender: Sender, attempt: Attempt, write_set: WriteSet, transmissions: Transmissions
    ) -> None:
        self._sender = sender
        self._attempt = attempt
        self._write_set = write_set
        self._transmissions = transmissions
        self._highest_bound = Timestamp(0)
        self.sent: list[SpanPair] = []
        self.prepared: list[SpanPair] = []

    async def needs_staging(self) -> bool:
        """Return whether the writes of some range need more than one log entry."""
        parts = await self._split(self._sender, self._write_set.keys, self._sender.deadline_us())
        return not all(self._write_set.fits_one_entry(keys) for _, keys in parts)

    async def prepare(self, candidate_ts: Timestamp) -> Timestamp:
        """Prepare the writes at all ranges concurrently, and return the lowest commit timestamp that they
        all accept.
        """
        send = partial(self._prepare_in_range, candidate_ts)
        await split_and_send(self._sender, self._write_set.keys, self._split, send, concurrent_if=always)
        if self._attempt.state.protocol is CommitProtocol.STAGED:
            return await self._fix_bounds(candidate_ts)
        return self._highest_bound

    async def _split(self, sender: Sender, keys: Sequence[bytes], deadline_us: int) -> Parts[bytes]:
        """Group keys by range. The whole write set is sorted, so a binary search can cut it."""
        if keys is self._write_set.keys and (parts := sender.group(keys)):
            return parts
        return await split_keys(sender, keys, deadline_us)

    async def _prepare_in_range(
        self, candidate_ts: Timestamp, descriptor: RangeDescriptor, keys: Sequence[bytes]
    ) -> None:
        sender = self._sender
        completed_count = 0
        for part in (keys,) if self._write_set.is_small else self._write_set.split_into_entries(keys):
            span = (part[0], part[-1])
            self.sent.append(span)
            request = self._make_request(descriptor, part, candidate_ts)
            response = await sender.send(part[0], request, sender.deadline_us(), self._transmissions)
            try:
                bound = self._expect(response, api.Prepared).bound
            except RangeMoved as moved:
                moved.completed_count = completed_count
                raise
            self._highest_bound = max(self._highest_bound, bound)
            self.prepared.append(span)
            completed_count += len(part)

    def _make_request(
        self, descriptor: RangeDescriptor, keys: Sequence[bytes], candidate_ts: Timestamp
    ) -> api.Prepare:
        attempt = self._attempt
        write_set = self._write_set
        is_in_request = set(keys).__contains__
        is_parallel = attempt.state.protocol is CommitProtocol.PARALLEL
        return api.Prepare(
            txn=attempt.meta,
            token=attempt.footprint.token_for(descriptor),
            locks=[],
            writes=write_set.writes_of(keys),
            anchor=write_set.anchor,
            candidate=candidate_ts,
            staged=attempt.state.protocol is CommitProtocol.STAGED,
            unlocked=list(filter(is_in_request, write_set.unlocked_keys)),
            absent=list(filter(is_in_request, write_set.absent_keys)),
            parallel=is_parallel,
            not_after=attempt.bounds.not_after,
            listed_keys=list(write_set.keys) if is_parallel and is_in_request(write_set.anchor) else [],
        )

    async def _fix_bounds(self, candidate_ts: Timestamp) -> Timestamp:
        """Send `FixBound` to every range that holds prepared writes of a large commit, now that all are prepared.

        Return the lowest commit timestamp that all of those ranges accept.
        """
        sender = self._sender
        bounds: list[Timestamp] = []

        async def fix_bound(key: bytes) -> SpanPair:
            request = api.FixBound(self._attempt.meta, key, self._write_set.anchor, candidate_ts)
            response = self._expect(await send_to_key(sender, key, request), api.BoundFixed)
            bounds.append(response.bound)
            return response.start, response.end

        groups = await recovery.group_by_range(sender, self.prepared, sender.deadline_us())
        await gather([recovery.cover_spans(spans, [], fix_bound) for spans in groups])
        return max(bounds)

    def _expect(self, response: api.Response, expected: type[ResponseT]) -> ResponseT:
        if isinstance(response, expected):
            return response
        if isinstance(response, api.Refused):
            raise_refusal(response)
        if isinstance(response, api.Declined):
            raise key_exists() if response.exists else LocksNotTaken
        if isinstance(response, api.Outcome):
            if response.status == api.OutcomeStatus.COMMITTED:
                raise AlreadyCommitted(response)
            raise self._attempt.fail("it was aborted by recovery")
        return self._attempt.expect(response, expected)

    def decision(self, commit_ts: Timestamp) -> api.Decide:
        """Return the `Decide` request that records the commit and lists all prepared key spans (rule M5)."""
        return api.Decide(
            self._attempt.meta, self._write_set.anchor, commit_ts, recovery.flatten(self.prepared)
        )
