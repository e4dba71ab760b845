"""Prepares an attempt's writes at the ranges that contain them, which is the first phase of two-phase commit.

Each participant returns a bound, which is the lowest commit timestamp that it accepts (rule M3).
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Container, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Final

from txndb.encoding.keys import KEY_MAX
from txndb.exceptions import reasons
from txndb.primitives.ids import Timestamp
from txndb.ranges import api
from txndb.ranges.descriptor import RangeDescriptor
from txndb.ranges.lockitems import is_existence_key_of_any
from txndb.resources.scheduler import for_same_tenant
from txndb.txn import recovery
from txndb.txn.api import Span
from txndb.txn.attempt import Attempt, ResponseT
from txndb.txn.commit.signals import AlreadyCommitted, LocksNotTaken, key_exists
from txndb.txn.commit.write_set import WriteSet
from txndb.txn.dispatch import Parts, RangeMoved, always, send_to_key, split_and_send, split_keys
from txndb.txn.gather import gather
from txndb.txn.locks.held_locks import recheck_loss
from txndb.txn.recovery import SpanPair
from txndb.txn.routing import Sender, Transmissions, raise_refusal
from txndb.txn.state import CommitProtocol

STAGED_RANGES_MAX: Final = 4
"""The most ranges that stage parts of one transaction at a time. Each takes a few megabytes at the gateway."""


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
        """Return whether the writes have spilled, or those of some range need more than one log entry."""
        if self._attempt.buffer.has_spilled:
            return True
        parts_by_range = (
            self._write_set.parts(*span, by_index=False) for span in await self._written_spans()
        )
        return any(len(list(islice(parts, 2))) > 1 for parts in parts_by_range)

    async def _written_spans(self) -> list[Span]:
        """Return a span for each range with writes, from its first written key to its end."""
        spans: list[Span] = []
        end = b""
        while (key := self._attempt.buffer.first_key(end, KEY_MAX)) is not None:
            end = (await self._sender.route(key, self._sender.deadline_us())).end
            spans.append((key, end))
            await asyncio.sleep(0)
        return spans

    async def prepare(self, candidate_ts: Timestamp) -> Timestamp:
        """Prepare the writes at all ranges concurrently, and return the lowest commit timestamp that they
        all accept.
        """
        if self._write_set.fits_one_entry:
            send = partial(self._prepare_in_range, candidate_ts)
            await split_and_send(self._sender, self._write_set.keys, self._split, send, concurrent_if=always)
            return self._highest_bound
        is_staged = self._attempt.state.protocol is CommitProtocol.STAGED
        spans = deque(await self._written_spans())
        task_count = min(len(spans), STAGED_RANGES_MAX) if is_staged else len(spans)
        work = partial(self._prepare_spans, candidate_ts, spans)
        if task_count == 1:
            await work()
        else:
            await gather([for_same_tenant(work, holds_locks=True) for _ in range(task_count)])
        return await self._fix_bounds(candidate_ts) if is_staged else self._highest_bound

    async def _split(self, sender: Sender, keys: Sequence[bytes], deadline_us: int) -> Parts[bytes]:
        """Group keys by range. The whole write set is sorted, so a binary search can cut it."""
        if keys is self._write_set.keys and (parts := sender.group(keys)):
            return parts
        return await split_keys(sender, keys, deadline_us)

    async def _prepare_in_range(
        self, candidate_ts: Timestamp, descriptor: RangeDescriptor, keys: Sequence[bytes]
    ) -> None:
        span = (keys[0], keys[-1])
        self.sent.append(span)
        await self._send(descriptor, self._write_set.writes_of(keys), candidate_ts)
        self.prepared.append(span)

    async def _prepare_spans(self, candidate_ts: Timestamp, spans: deque[Span]) -> None:
        """Prepare the writes in the spans of a queue, which other tasks share. A failure stops them all."""
        try:
            while spans:
                start, end = spans.popleft()
                while (key := self._attempt.buffer.first_key(start, end)) is not None:
                    start = await self._prepare_in_first_range(candidate_ts, key, end)
        finally:
            spans.clear()

    async def _prepare_in_first_range(self, candidate_ts: Timestamp, start: bytes, end: bytes) -> bytes:
        """Prepare the writes from the written key `start` to `end`, part by part, for as long as one range takes them.

        Return the key from which the writes are not prepared yet.
        """
        descriptor = await self._sender.route(start, self._sender.deadline_us())
        is_staged = self._attempt.state.protocol is CommitProtocol.STAGED
        position = len(self.sent)
        self.sent.append((start, start))
        last_prepared_key = None
        with suppress(RangeMoved):
            for part in self._write_set.parts(start, min(end, descriptor.end), by_index=is_staged):
                last_key, _ = part[-1]
                self.sent[position] = (start, last_key)
                await self._send(descriptor, part, candidate_ts)
                last_prepared_key = last_key
                await asyncio.sleep(0)  # Admission control may run other work first (W4).
        if last_prepared_key is None:
            return start
        self.prepared.append((start, last_prepared_key))
        return last_prepared_key + b"\0"

    async def _send(
        self, descriptor: RangeDescriptor, writes: list[api.Write], candidate_ts: Timestamp
    ) -> None:
        sender = self._sender
        request = self._make_request(descriptor, writes, candidate_ts)
        response = await sender.send(writes[0][0], request, sender.deadline_us(), self._transmissions)
        if type(response) is api.Wounded:
            response = await recheck_loss(sender, self._attempt, writes[0][0], request.token, response)
        self._highest_bound = max(self._highest_bound, self._expect(response, api.Prepared).bound)

    def _make_request(
        self, descriptor: RangeDescriptor, writes: list[api.Write], candidate_ts: Timestamp
    ) -> api.Prepare:
        attempt = self._attempt
        write_set = self._write_set
        is_in_request = dict(writes if write_set.is_small else ()).__contains__
        is_parallel = attempt.state.protocol is CommitProtocol.PARALLEL
        carries_locks = is_parallel and write_set.carried_locks
        return api.Prepare(
            txn=attempt.meta,
            token=attempt.footprint.token_for(descriptor),
            locks=self._carried_locks(descriptor, dict(writes)) if carries_locks else [],
            writes=writes,
            anchor=write_set.anchor,
            candidate=candidate_ts,
            staged=attempt.state.protocol is CommitProtocol.STAGED,
            unlocked=list(filter(is_in_request, write_set.unlocked_keys)),
            absent=list(filter(is_in_request, write_set.absent_keys)),
            parallel=is_parallel,
            not_after=attempt.bounds.not_after,
            listed_keys=list(write_set.keys) if is_parallel and is_in_request(write_set.anchor) else [],
        )

    def _carried_locks(self, descriptor: RangeDescriptor, written: Container[bytes]) -> list[api.Span]:
        """Return the locks that one range's prepare record must carry, or restart the commit if it cannot (rule M8)."""
        keys = [key for key in self._write_set.carried_locks if is_existence_key_of_any(key, written)]
        if descriptor.end in keys:
            self._write_set.may_carry_locks = False
            raise LocksNotTaken
        return [(key, None) for key in keys]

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
            raise self._attempt.fail(reasons.RECOVERED)
        return self._attempt.expect(response, expected)

    def decision(self, commit_ts: Timestamp) -> api.Decide:
        """Return the `Decide` request that records the commit and lists all prepared key spans (rule M5)."""
        return api.Decide(
            self._attempt.meta,
            self._write_set.anchor,
            commit_ts,
            recovery.flatten(self.prepared),
            is_from_gateway=True,
        )
