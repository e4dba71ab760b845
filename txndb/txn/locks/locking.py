"""Acquires locks for an attempt (one try of a transaction), and records them in its `LockFootprint`.

An attempt has only one request in flight that may wait, because deadlock detection follows that request (rule K9).
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from functools import partial
from itertools import repeat
from typing import Final

from txndb.exceptions import (
    AnswerTooLargeError,
    LimitError,
    LockTimeoutError,
    TxndbError,
    UnavailableError,
    reasons,
)
from txndb.primitives.ids import Timestamp, Token
from txndb.ranges import api
from txndb.ranges.descriptor import RangeDescriptor
from txndb.ranges.leaseholder import at_once
from txndb.ranges.lockitems import EXCLUSIVE, RUN_MIN, SHARED, existence_key_of, without_existence_keys
from txndb.resources.limits import GET_KEYS_MAX
from txndb.txn.api import Lock, Span
from txndb.txn.attempt import Attempt
from txndb.txn.buffer.memtable import bytes_of
from txndb.txn.dispatch import RangeMoved, send_to_first_range, split_and_send, split_keys
from txndb.txn.gateway import Gateway
from txndb.txn.locked_values import READ_KEYS_MAX
from txndb.txn.locks import withdrawal, yielding
from txndb.txn.locks.escalation import limit_locks, uncounted_records
from txndb.txn.locks.held_locks import recheck_loss

MANY_KEYS_WAIT_US: Final = 20_000
"""How long a READ COMMITTED transaction waits to lock several keys in one request, before it tries each half
separately.

Other transactions do not queue behind the waiting request, so its keys might never all be free at the same time.
"""

StoredValues = dict[bytes, bytes | None]


def lock_mode(lock: Lock) -> int:
    """Return the lock table's mode for a row that is read with `lock`."""
    return EXCLUSIVE if lock >= Lock.EXCLUSIVE else SHARED


def with_existence_keys(keys: Iterable[bytes]) -> list[bytes]:
    """Return the row keys, each followed by its existence key, whose lock protects the row's existence but not its
    value.
    """
    return [locked_key for key in keys for locked_key in (key, existence_key_of(key))]


class Locker:
    """Acquires key and span locks for one try of a transaction, and records the locks that were granted."""

    __slots__ = ("attempt", "former_holders_ts", "gateway", "newest_locked")

    def __init__(self, gateway: Gateway, attempt: Attempt) -> None:
        self.gateway = gateway
        self.attempt = attempt
        attempt.footprint.check_above_count = uncounted_records(gateway.memory)
        self.newest_locked = Timestamp(0)
        """The newest commit timestamp among the values that `lock_keys` has locked and read."""
        self.former_holders_ts = Timestamp(0)
        """No former holder of a lock that was requested without a read has committed above this (rule K13)."""

    async def lock_for_write(self, keys: Sequence[bytes]) -> None:
        """Lock keys exclusively without reading them."""
        attempt = self.attempt
        attempt.check_not_wounded()
        attempt.upgrades.note_writes(keys)
        for first in range(0, len(keys), GET_KEYS_MAX):
            if first:
                await asyncio.sleep(0)
            if missing_keys := attempt.footprint.not_exclusive(keys[first : first + GET_KEYS_MAX]):
                await self.lock_keys(missing_keys, Lock.EXCLUSIVE)

    async def lock_keys(
        self, keys: Sequence[bytes], lock: Lock, *, read_into: StoredValues | None = None
    ) -> None:
        """Lock keys, and add their stored values to `read_into` if that is given.

        The keys are sent in pages, because one request for a whole bulk load would delay the leaseholder's heartbeats.
        """
        footprint = self.attempt.footprint
        keys = list(dict.fromkeys(keys))
        if footprint.escalated_indexes:
            keys.sort()  # Most pages then lie in one index, and can be locked as a span.
        if lock is Lock.UPDATE:
            keys = with_existence_keys(keys)
        if read_into is not None and footprint.cache.values and self._read_cached(keys, lock, read_into):
            return
        sender = self.gateway.sender
        deadline_us = sender.deadline_us()
        send = partial(self._lock_in_range, lock, read_into, deadline_us)
        for first in range(0, len(keys), GET_KEYS_MAX):
            if first:
                await asyncio.sleep(0)
            page = keys[first : first + GET_KEYS_MAX]
            await split_and_send(sender, page, split_keys, send, deadline_us=deadline_us)
            await self.limit_locks()

    def lock_at_once(
        self, keys: list[bytes], lock: Lock, parents: Sequence[bytes], only_if: at_once.RowTest | None
    ) -> list[bytes | None] | None:
        """Lock and read distinct keys without a request, or return None. See `Txn.get_at_once`."""
        attempt = self.attempt
        footprint = attempt.footprint
        cache = footprint.cache
        locked_keys = with_existence_keys(keys) if lock is Lock.UPDATE else keys
        existence_keys = (
            [existence_key_of(key) for key in parents if key not in cache.parents] if parents else []
        )
        if not (keys or existence_keys):
            return []
        if not existence_keys and keys[0] in cache.values:
            cached: StoredValues = {}
            if self._read_cached(locked_keys, lock, cached):
                return list(map(cached.__getitem__, keys))
        sender = self.gateway.sender
        descriptor = sender.local_range((keys or existence_keys)[0])
        if descriptor is None or footprint.record_count >= footprint.check_above_count:
            return None
        mode = lock_mode(lock)
        token = footprint.token_for(descriptor)
        granted = sender.client.serve_at_once(
            descriptor.range_id,
            at_once.lock,
            locked_keys,
            mode,
            existence_keys,
            attempt.meta,
            token,
            attempt.waits,
            only_if,
        )
        if granted is None:
            return None
        self.record_spans(descriptor, granted.token, zip(keys + existence_keys, repeat(None)))
        self.record_mode(granted.token, locked_keys, mode)
        if granted.newest > self.newest_locked:
            self.record_version(granted.newest)
        cache.add(zip(locked_keys, granted.values, strict=True), granted.newest)
        if existence_keys:
            self.record_mode(granted.token, existence_keys, SHARED)
            cache.add_parents(granted.present)
        return granted.values[::2] if lock is Lock.UPDATE else granted.values

    def _read_cached(self, keys: Sequence[bytes], lock: Lock, read_into: StoredValues) -> bool:
        """Read keys without a request if all are locked strongly enough and cached, and return whether they are."""
        footprint = self.attempt.footprint
        cached = footprint.cache.values
        if not all(map(cached.__contains__, keys)) or (
            lock >= Lock.EXCLUSIVE and footprint.not_exclusive(keys)
        ):
            return False
        if 0 < self.attempt.bounds.snapshot_ts < footprint.cache.newest:
            return False  # Snapshot isolation needs the exact timestamps of these keys (rule I1).
        read_into.update(zip(keys, map(cached.__getitem__, keys), strict=True))
        self.record_version(footprint.cache.newest)
        return True

    async def lock_if_matching(
        self, key: bytes, lock: Lock, at: Timestamp, program: bytes
    ) -> api.Values | None:
        """Implement `Txn.lock_if_matching`."""
        attempt = self.attempt
        footprint = attempt.footprint
        waits = attempt.waits
        sender = self.gateway.sender
        attempt.check_not_wounded()
        keys = [key, existence_key_of(key)] if lock is Lock.UPDATE else [key]
        if key in footprint.cache.values or attempt.buffer.values_at(None, (key,)):
            return None
        if (descriptor := sender.sole_range(keys)) is None:
            return None
        request = api.Get(
            txn=attempt.meta,
            token=footprint.token_for(descriptor),
            keys=keys,
            mode=lock_mode(lock),
            wait_us=waits.timeout_us,
            no_wound=waits.no_wound,
            wait_policy=waits.policy,
            grace_us=waits.grace_us,
            at=at,
            program=program,
            statement_id=waits.statement_id,
        )
        try:
            response = attempt.expect(await self.send(key, request, sender.deadline_us()), api.Values)
        except RangeMoved:
            return None
        if response.token:
            self._record_grant(descriptor, request, response, [key])
            await self.limit_locks()
        return response

    async def limit_locks(self) -> None:
        """Escalate the attempt's locks if it has too many (rule W2). No lock request may be in flight."""
        footprint = self.attempt.footprint
        if footprint.record_count > footprint.check_above_count:
            await limit_locks(self.gateway, self.attempt)

    async def _lock_in_range(
        self,
        lock: Lock,
        read_into: StoredValues | None,
        deadline_us: int,
        descriptor: RangeDescriptor,
        keys: Sequence[bytes],
    ) -> None:
        attempt = self.attempt
        waits = attempt.waits
        row_keys = without_existence_keys(keys) if lock is Lock.UPDATE else keys
        waits_briefly = waits.no_wound and len(row_keys) > 1 and waits.policy == api.WaitPolicy.BLOCK
        mode = lock_mode(lock)
        request = api.Get(
            txn=attempt.meta,
            token=attempt.footprint.token_for(descriptor),
            keys=list(keys),
            mode=mode,
            want_values=read_into is not None,
            wait_us=MANY_KEYS_WAIT_US if waits_briefly else waits.timeout_us,
            no_wound=waits.no_wound,
            wait_policy=waits.policy,
            grace_us=waits.grace_us,
            yield_policy=waits.yield_policy,
            statement_id=waits.statement_id,
            escalate=len(keys) >= RUN_MIN and attempt.footprint.has_escalated(min(keys), max(keys), mode),
        )
        try:
            response = attempt.expect(await self.send(keys[0], request, deadline_us), api.Values)
        except (AnswerTooLargeError, LockTimeoutError) as error:
            if len(row_keys) == 1 or not (waits_briefly or isinstance(error, AnswerTooLargeError)):
                raise
            sender = self.gateway.sender
            middle = keys.index(row_keys[len(row_keys) // 2])
            for half in (keys[:middle], keys[middle:]):
                send = partial(self._lock_in_range, lock, read_into, sender.deadline_us())
                await split_and_send(sender, half, split_keys, send)
                if read_into and isinstance(error, AnswerTooLargeError):
                    # A thousand wide rows may be more than the node has room for.
                    self.gateway.memory.admit(attempt.meta.attempt, bytes_of(read_into))
                    await asyncio.sleep(0)
            return
        self._record_grant(descriptor, request, response, row_keys)
        if read_into is not None:
            read_into.update(zip(keys, response.values, strict=True))

    def _record_grant(
        self, descriptor: RangeDescriptor, request: api.Get, response: api.Values, row_keys: Sequence[bytes]
    ) -> None:
        footprint = self.attempt.footprint
        keys = request.keys
        mode = request.mode
        if response.is_escalated:
            self.record_escalated(descriptor, response.token, (min(keys), max(keys) + b"\0"), mode)
        else:
            # `exclusive` lists all keys that are locked without a read, so two of them suffice to locate the locks.
            recorded_keys = row_keys if request.want_values else dict.fromkeys((keys[0], keys[-1]))
            self.record_spans(descriptor, response.token, zip(recorded_keys, repeat(None)))
            self.record_mode(response.token, keys, mode)
        if response.waited:
            footprint.contended_key = keys[0]
        if request.want_values:
            self.record_version(response.newest)
            if len(keys) <= READ_KEYS_MAX:
                footprint.cache.add(zip(keys, response.values, strict=True), response.newest)
        elif response.newest > self.former_holders_ts:
            self.former_holders_ts = response.newest

    async def lock_span(self, start: bytes, end: bytes) -> None:
        """Lock [start, end) exclusively, range by range."""
        while start < end:
            start = await send_to_first_range(self.gateway.sender, (start, end), self._lock_span_in_range)
        await self.limit_locks()

    async def _lock_span_in_range(self, descriptor: RangeDescriptor, start: bytes, end: bytes) -> bytes:
        """Lock a span that lies in one range, and return its end."""
        attempt = self.attempt
        attempt.check_not_wounded()
        request = api.LockSpan(
            txn=attempt.meta,
            token=attempt.footprint.token_for(descriptor),
            start=start,
            end=end,
            wait_us=attempt.waits.timeout_us,
            wait_policy=attempt.waits.policy,
            grace_us=attempt.waits.grace_us,
            statement_id=attempt.waits.statement_id,
            no_wound=attempt.waits.no_wound,
        )
        response = await self.send(start, request, self.gateway.sender.deadline_us())
        granted = attempt.expect(response, api.Values)
        self.former_holders_ts = max(self.former_holders_ts, granted.newest)
        self.record_spans(descriptor, granted.token, [(start, end)])
        self.record_mode(granted.token, [(start, end)], EXCLUSIVE)
        return end

    async def send(self, key: bytes, request: api.LockingRequest, deadline_us: int) -> api.Response:
        """Send a lock request to the leaseholder of `key`, and note it as pending for deadlock detection.

        If the request is canceled or gets no usable answer, the leaseholder may still queue or grant it, so it is
        withdrawn (rule K14).

        If the attempt has yielded, the answer comes from its snapshot. The caller must record granted locks before it
        awaits anything else, because only the recorded ones are validated or reclaimed (rules K10, Y3).
        """
        gateway = self.gateway
        if self.attempt.yielding.read_ts:
            return await yielding.read(gateway, self.attempt, key, request)
        waits = self.attempt.waits
        waits.request_count += 1
        waits.pending_request = waits.request_count
        waits.pending_key = key
        try:
            response = await gateway.sender.send(key, request, deadline_us)
            if type(response) is api.Wounded:
                response = await recheck_loss(gateway.sender, self.attempt, key, request.token, response)
            if not self.attempt.yielding.read_ts:
                return response
        except (asyncio.CancelledError, UnavailableError):
            withdrawal.abandon(gateway, self.attempt, key, withdrawal.span_of(request))
            raise
        except AnswerTooLargeError:  # The caller asks for the same locks again, in parts.
            self.attempt.footprint.add_stray(key)
            raise
        except TxndbError:
            if not self.attempt.yielding.read_ts:
                raise
        finally:
            waits.pending_request = 0
        return await yielding.read_again(gateway, self.attempt, key, request)

    def record_spans(self, descriptor: RangeDescriptor, token: bytes, spans: Iterable[api.Span]) -> None:
        """Record the spans that a range has locked, and raise `LimitError` if the transaction holds too many locks.

        `token` identifies the transaction's entry in the range's lock table. If it differs from the token seen before,
        the range has lost the earlier locks, and the transaction must retry (rule K1).
        """
        if self.attempt.yielding.read_ts:
            if token:
                raise self.attempt.fail(reasons.YIELD_DURING_READ)
            return
        footprint = self.attempt.footprint
        earlier_token = footprint.token_for(descriptor)
        if earlier_token and earlier_token != token:
            raise self.attempt.fail(reasons.TOKEN_CHANGED)
        footprint.add(descriptor, Token(token), spans)
        locks_max = self.attempt.buffer.limits.transaction_locks
        if len(footprint.spans) > locks_max:
            raise LimitError(
                f"a transaction may hold at most {locks_max} locks",
                hint="Split it into several transactions, or read with BEGIN READ ONLY, which locks nothing.",
            )

    def record_mode(self, token: bytes, locks: Sequence[bytes | Span], mode: int) -> None:
        """Record the mode of granted locks, so that they are not requested again and a savepoint can release them."""
        attempt = self.attempt
        if mode == EXCLUSIVE:
            attempt.footprint.exclusive.update(dict.fromkeys(locks, Token(token)))
        elif attempt.waits.no_wound:
            attempt.footprint.shared.update(dict.fromkeys(locks, Token(token)))

    def record_escalated(self, descriptor: RangeDescriptor, token: bytes, span: Span, mode: int) -> None:
        """Record a span that a range has locked in place of the requested keys (rule W2)."""
        self.record_spans(descriptor, token, [span])
        self.record_mode(token, [span], mode)
        self.attempt.footprint.add_escalated(span, mode)

    def record_version(self, version: Timestamp) -> None:
        """Note the commit timestamp of a value that was locked and read, so that this transaction commits above it."""
        if version > self.newest_locked:
            self.newest_locked = version
            self.attempt.bounds.observe(version)
