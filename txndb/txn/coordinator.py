"""The transaction coordinator at a gateway: reads under locks, buffered writes, one- and two-phase commit, snapshots.

Corbett et al., "Spanner" (OSDI 2012), §4.1–4.2; Gray and Lamport, "Consensus on Transaction Commit" (2006) for 2PC over
replicated participants. Rules K1, K2, K4, K7, M1–M5, M7, R5, T5, T6 and D1 are followed here.

An attempt reads under locks, buffers its writes, and at commit locks what it will
write, prepares or commits in one phase, validates what it only read at the final c, decides at the anchor, and resolves
in the background.

Invariants:
1. Every span read or locked is remembered with the token it was locked under (K1, R3).
2. The anchor is a key actually written, fixed when commit starts (M1).
3. Once a 1PC or a decision was sent, the caller learns nothing but the recorded outcome (M7).
4. After a lost token the attempt is dead: nothing but `rollback` does anything (K7).

A coordinator is used by one task at a time. Driven by SQL sessions through `txndb.txn.api`.
"""

from __future__ import annotations

import asyncio
import sys
from bisect import bisect_left
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from itertools import chain, filterfalse, repeat
from typing import Any, Final

from msgspec.structs import replace

from txndb.errors import (
    AnswerTooLargeError,
    LimitError,
    LockTimeoutError,
    RetryError,
    TxndbError,
    UnavailableError,
)
from txndb.ids import TIMESTAMP_MAX, Timestamp, Token, make_attempt_id
from txndb.limits import CHECKED_LOCKS_MAX, DEADLOCK_TIMEOUT_US, GET_KEYS_MAX, LOCKED_SPANS_MAX
from txndb.ranges import api
from txndb.ranges.descriptor import RangeDescriptor
from txndb.ranges.lockitems import (
    EXCLUSIVE,
    FREE_ONLY,
    SHARED,
    existence_key_of,
    group_with_existence_keys,
    without_existence_keys,
)
from txndb.storage.history import Period
from txndb.storage.mvcc import ScanReducer
from txndb.txn import optimistic_scan
from txndb.txn.api import Claim, KeyValue, Lock, LockMark, ScanOptions, Span, SpanBatch, Validity
from txndb.txn.commit import Commit, key_exists
from txndb.txn.gateway import Gateway, must_be_bounded
from txndb.txn.gather import gather
from txndb.txn.multispan import MultiSpanScan, one_by_one
from txndb.txn.readahead import read_ahead
from txndb.txn.refilter import is_expression_error, refiltered
from txndb.txn.routing import Sender
from txndb.txn.unlocking import Locks, pop_after, spans_to_release
from txndb.txn.upgrades import Upgrading
from txndb.txn.write_buffer import WriteBuffer
from txndb.versions import Since

ENDING_S: Final = 0.2
"""The longest that SKIP LOCKED waits for ended transactions to release their locks."""
BATCH_WAIT_US: Final = 20_000
"""How long a READ COMMITTED transaction waits for several keys to be free at once. Then it locks them in halves: other
transactions do not queue behind it, so that moment may never come."""
BACKGROUND_TIMEOUT_US = 600_000_000

Read = Callable[[bytes, api.SnapshotGet | api.SnapshotScan, int], Awaitable[api.Response]]
"""A function with the signature of `Sender.send`."""


class Reads:
    """The base of snapshots and transactions, which groups keys and spans by range."""

    _gateway: Gateway
    _sender: Sender

    def can_push_down(self, start: bytes, end: bytes, since: int = Since.PUSHDOWN) -> bool:
        """Whether a program that reduces rows may run over this span."""
        return self._gateway.version_in_use >= since

    def snapshot_of(self, start: bytes, end: bytes) -> Timestamp | None:
        """A transaction's own reads take locks."""
        return None

    def has_writes_in(self, start: bytes, end: bytes) -> bool:
        """Whether buffered writes must be overlaid on the span."""
        return False

    def _refiltered(
        self, error: TxndbError, pages: AsyncIterator[list[KeyValue]], program: bytes, limit: int
    ) -> AsyncIterator[list[KeyValue]]:
        """Continue a scan whose program has failed, filtering at the gateway. Any other error is raised."""
        if not program or not is_expression_error(error):
            raise error
        return refiltered(pages, self._gateway.compile_program(program), limit)

    async def by_range(
        self, keys: Sequence[bytes], deadline_us: int
    ) -> Sequence[tuple[RangeDescriptor, Sequence[bytes]]]:
        """Group keys by the range that holds them, in order of first appearance."""
        if 0 < len(keys) <= CHECKED_LOCKS_MAX and (sole := self._sender.sole_range(keys)) is not None:
            return [(sole, keys)]
        groups: dict[int, tuple[RangeDescriptor, list[bytes]]] = {}
        for first in range(0, len(keys), CHECKED_LOCKS_MAX):
            if first:
                await asyncio.sleep(0)
            page = keys[first : first + CHECKED_LOCKS_MAX]
            descriptor = await self._sender.route(page[0], deadline_us)
            if descriptor.start <= min(page) and max(page) < descriptor.end:
                groups.setdefault(descriptor.range_id, (descriptor, []))[1].extend(page)
                continue
            for key in page:
                if not descriptor.start <= key < descriptor.end:  # usually the range of the previous key
                    descriptor = await self._sender.route(key, deadline_us)
                groups.setdefault(descriptor.range_id, (descriptor, []))[1].append(key)
        return list(groups.values())


class SnapshotReads(Reads):
    """A read-only transaction at one timestamp."""

    def __init__(self, gateway: Gateway, at: Timestamp | None, read: Read | None = None) -> None:
        self._gateway = gateway
        self._sender = gateway.sender
        self._read: Read = read or self._sender.send
        self._at = at

    @property
    def timestamp(self) -> Timestamp | None:
        """The snapshot's timestamp; None until the first read fixed it."""
        return self._at

    def fix(self) -> Timestamp:
        """Return the timestamp, choosing it now if no read has."""
        at = self._at
        if at is None:
            must_be_bounded(self._gateway)
            clock = self._gateway.clock
            at = self._at = max(clock.latest(), clock.now())  # above every commit that was acknowledged (T6)
        return at

    def snapshot_of(self, start: bytes, end: bytes) -> Timestamp | None:
        return None if self.has_writes_in(start, end) else self.fix()

    async def get(self, keys: Sequence[bytes], lock: Lock = Lock.NONE) -> list[bytes | None]:
        """Values at `keys`, as of the snapshot's timestamp."""
        at = self.fix()
        deadline_us = self._sender.deadline_us()
        if len(keys) == 1 or (keys and self._sender.sole_range(keys)):
            return await self._get_from(list(keys), at, deadline_us)
        groups = await self.by_range(sorted(keys), deadline_us)
        if len(groups) == 1:
            return await self._get_from(list(keys), at, deadline_us)
        if any(self._sender.may_be_remote(descriptor) for descriptor, _ in groups):
            found = await gather([self._get_from(list(part), at, deadline_us) for _, part in groups])
        else:
            found = [await self._get_from(list(part), at, deadline_us) for _, part in groups]
        values = dict(zip(chain(*[part for _, part in groups]), chain(*found), strict=True))
        return list(map(values.__getitem__, keys))

    def scan_spans(self, spans: Sequence[Span], options: ScanOptions) -> AsyncIterator[SpanBatch]:
        """Scan many spans, in several ranges at once."""
        if self._gateway.version_in_use < Since.MULTI_SPAN_SCANS:
            return one_by_one(self.scan, spans, options)
        return MultiSpanScan(self, self._sender, spans, options, parallel=True).batches()

    async def first_pages(
        self, descriptor: RangeDescriptor, spans: list[Span], options: ScanOptions
    ) -> list[api.Rows]:
        """Return the first pages of some leading spans, or nothing if the range has moved."""
        (start, end) = spans[0]
        (_, limit, reverse, program) = options
        request = api.SnapshotScan(self.fix(), start, end, limit, reverse, program, more=tuple(spans[1:]))
        response = await self._read(start, request, self._sender.deadline_us())
        if isinstance(response, api.Moved):
            return []
        if not isinstance(response, api.Rows):
            raise UnavailableError(f"a leaseholder answered {type(response).__name__} to a scan")
        return [response, *response.more]

    async def history(self, start: bytes, end: bytes, period: Period) -> AsyncIterator[bytes]:
        """The versions of [start, end) up to the snapshot, in pages."""
        at = self.fix()
        while start < end:
            deadline_us = self._sender.deadline_us()
            high = min(end, (await self._sender.route(start, deadline_us)).end)
            request = api.SnapshotScan(at, start, high, 0, False, b"", period=period)
            response = await self._sender.send(start, request, deadline_us)
            if isinstance(response, api.Moved):
                continue
            if not isinstance(response, api.Rows):
                raise UnavailableError(f"a leaseholder answered {type(response).__name__} to a scan")
            start = response.resume or high
            period = Period(period.since, period.whole, response.newest)
            if response.versions:
                yield response.versions
            await asyncio.sleep(0)

    async def _get_from(self, keys: list[bytes], at: Timestamp, deadline_us: int) -> list[bytes | None]:
        while True:
            try:
                response = await self._read(keys[0], api.SnapshotGet(at, keys), deadline_us)
            except AnswerTooLargeError:
                if len(keys) == 1:
                    raise
                middle = len(keys) // 2
                first = await self._get_from(keys[:middle], at, deadline_us)
                return first + await self._get_from(keys[middle:], at, deadline_us)
            if isinstance(response, api.Values):
                return response.values
            if not isinstance(response, api.Moved):
                raise UnavailableError(f"a leaseholder answered {type(response).__name__} to a read")
            groups = await self.by_range(keys, deadline_us)
            if len(groups) > 1:
                return await self.get(keys)

    async def scan(
        self,
        start: bytes,
        end: bytes,
        *,
        lock: Lock = Lock.NONE,
        limit: int = 0,
        reverse: bool = False,
        program: bytes = b"",
    ) -> AsyncIterator[list[KeyValue]]:
        """Pairs in [start, end) that pass `program`, as of the snapshot's timestamp, in batches."""
        at = self.fix()
        left = limit
        is_long = False

        def read(low: bytes, high: bytes) -> Awaitable[api.Response]:
            return self._read(
                low, api.SnapshotScan(at, low, high, 0, False, program), self._sender.deadline_us()
            )

        while start < end:
            if is_long:
                async for pages, reached in read_ahead(self._gateway, read, start, end):
                    start = reached
                    for rows in filter(None, pages):
                        yield rows
                if start >= end:
                    return
            deadline_us = self._sender.deadline_us()
            descriptor = await route_end(self._sender, start, end, reverse, deadline_us)
            low = max(start, descriptor.start)
            high = min(end, descriptor.end)
            request = api.SnapshotScan(at, low, high, left, reverse, program)
            try:
                response = await self._read(low, request, deadline_us)
            except TxndbError as error:
                async for rows in self._refiltered(
                    error, self.scan(start, end, reverse=reverse), program, left
                ):
                    yield rows
                return
            if isinstance(response, api.Moved):
                continue
            if not isinstance(response, api.Rows):
                raise UnavailableError(f"a leaseholder answered {type(response).__name__} to a scan")
            start, end = advance(start, end, low, high, response.resume, reverse)
            if response.rows:
                yield response.rows
                if limit:
                    left -= len(response.rows)
                    if left <= 0:
                        return
            if start < end:
                is_long = not (limit or reverse) and self._sender.may_be_remote(descriptor)
                await asyncio.sleep(0)  # a local page never suspends, so yield between pages, even empty ones


async def route_end(
    sender: Sender, start: bytes, end: bytes, reverse: bool, deadline_us: int
) -> RangeDescriptor:
    """The range at which a scan of [start, end) begins: that of `start`, or in reverse the one just below `end`."""
    if not reverse:
        return await sender.route(start, deadline_us)
    descriptor = await sender.route(start, deadline_us)
    while descriptor.end < end:
        descriptor = await sender.route(descriptor.end, deadline_us)
    return descriptor


def advance(
    start: bytes, end: bytes, low: bytes, high: bytes, resume: bytes, reverse: bool
) -> tuple[bytes, bytes]:
    """Return the rest of [start, end) after a page of [low, high) that stopped at `resume` (b"": it did not)."""
    if reverse:
        return start, (resume or low)
    return (resume or high), end


def _mode(lock: Lock) -> int:
    """The mode in which a leaseholder locks a row that is read with `lock`."""
    return EXCLUSIVE if lock >= Lock.EXCLUSIVE else SHARED


def _hull(spans: list[api.Span]) -> tuple[bytes, bytes]:
    """Return the smallest [start, end) that contains these points and spans."""
    return min(start for start, _ in spans), max(end or start + b"\0" for start, end in spans)


def _with_existence_keys(keys: Sequence[bytes]) -> list[bytes]:
    return [one for key in keys for one in (key, existence_key_of(key))]


class Transaction(Reads, Upgrading):
    """One attempt of a read-write transaction (`txndb.txn.api.Txn`)."""

    # What most attempts never change has its initial value here, which makes an attempt cheaper to begin.
    contended = b""
    newest = Timestamp(0)
    """The newest version read or overwritten (T5)."""
    newest_locked = Timestamp(0)
    not_before = Timestamp(0)
    sealed = over = no_wound = is_batch = False
    finishing: asyncio.Task[Any] | None = None
    grace_us = DEADLOCK_TIMEOUT_US
    asking = 0
    asked_key = b""
    _requests = 0
    _validity: Validity | None = None
    _wound = ""
    _wound_key = _winner = b""
    _wait_policy = api.WaitPolicy.BLOCK

    def __init__(self, gateway: Gateway, age: tuple[Timestamp, bytes] | None) -> None:
        self._gateway = gateway
        self._sender = gateway.sender
        start = self._start = gateway.clock.now()
        attempt = self.attempt = make_attempt_id(
            start, gateway.node, gateway.incarnation, gateway.next_counter()
        )
        self._age = age if age is not None else (start, attempt)
        self.meta = api.TxnMeta(attempt, self._age[0], self._age[1], gateway.node, gateway.incarnation)
        self._tokens: dict[int, tuple[int, Token]] = {}
        """By range id: (generation, token) as last found; the truth is in `spans` (K1)."""
        self.spans: list[tuple[bytes, bytes | None, Token]] = []
        self._unanswered: dict[bytes, None] = {}
        """The keys of abandoned lock requests, which may still be granted under a token that the gateway never
        learns."""
        self._exclusive: Locks = {}
        """The keys known to be locked EXCLUSIVE. Not a set, which Python's garbage collector would scan."""
        self._shared: Locks = {}
        """The keys and spans that a READ COMMITTED transaction has locked SHARED."""
        self.buffer = WriteBuffer(gateway.limits)
        self.writes = self.buffer.writes
        self.put = self.buffer.put
        self.absent: list[bytes] = []
        """The keys that must have no stored value at the commit."""
        self.optimistic_pages: list[optimistic_scan.OptimisticPage] = []
        self.lock_wait_us = gateway.limits.lock_wait_us
        """How long a request waits for its locks; 0: no limit."""
        self.is_retry = age is not None
        if age is not None and age[1] in gateway.lost_upgrades:
            self._foreseen = gateway.lost_upgrades.pop(age[1])
        gateway.register(self)

    # -- what a session sees -------------------------------------------------------------------------------

    @property
    def start(self) -> Timestamp:
        """The attempt's start timestamp."""
        return self._start

    @property
    def age(self) -> tuple[Timestamp, bytes]:
        """(first start timestamp, id), unchanged across retries (K3)."""
        return self._age

    def delete(self, key: bytes) -> None:
        """Buffer a deletion."""
        self.put(key, None)

    def savepoint(self) -> int:
        """Open a savepoint in the write buffer."""
        return self.buffer.savepoint()

    def rollback_to(self, savepoint: int) -> None:
        """Undo buffered writes after the mark; locks and read spans are kept (K2). A dead attempt stays dead (K7)."""
        self._check_not_wounded()
        self.buffer.rollback_to(savepoint)

    def release_savepoint(self, savepoint: int) -> None:
        """End a savepoint and all later ones."""
        self.buffer.release(savepoint)

    def lock_mark(self) -> LockMark:
        """Return a mark in the sequence of its locks."""
        return LockMark(len(self._exclusive), len(self._shared), len(self.spans))

    async def downgrade_locks(self, mark: LockMark) -> None:
        """Downgrade keys locked EXCLUSIVE since the mark to SHARED. At READ COMMITTED, release all locks since then."""
        if self._gateway.version_in_use < Since.LOCK_DOWNGRADES:
            return
        undone = {
            EXCLUSIVE: pop_after(self._exclusive, mark.exclusive),
            SHARED: pop_after(self._shared, mark.shared),
        }
        keys = [one for locks in undone.values() for one in locks if isinstance(one, bytes)]
        try:
            await self._downgrade_locks(
                [(key, None) for key in dict.fromkeys(keys) if key not in self._exclusive], 0
            )
            if self.no_wound and self._gateway.version_in_use >= Since.WAIT_POLICIES:
                for mode, kept in ((EXCLUSIVE, self._exclusive), (SHARED, self._shared)):
                    await self._downgrade_locks(spans_to_release(undone[mode], kept), mode)
        except BaseException:
            self.dead("a rollback to a savepoint was cut short")  # it might free locks taken later
            raise
        if self.no_wound:
            del self.spans[mark.spans :]

    async def _downgrade_locks(self, locks: Sequence[api.Span], mode: int) -> None:
        """Downgrade or release points, and release spans of `mode`."""
        unnamed = [(start, end, Token(b"")) for start, end in locks]
        for descriptor, _, here in await self.by_token(unnamed, self._sender.deadline_us()):
            if self.no_wound:  # its entry may be left without a lock
                self._unanswered[here[0][0]] = None
            for first in range(0, len(here), GET_KEYS_MAX):
                self._requests += 1
                request = api.DowngradeLocks(
                    self.meta, self.token_for(descriptor), self._requests, [], [], []
                )
                for start, end in here[first : first + GET_KEYS_MAX]:
                    if end is not None:
                        request.spans.append((start, end, mode))
                    elif self.no_wound and start not in self._shared:
                        request.freed.append(start)
                    else:
                        request.shared.append(start)
                await self._sender.send(here[0][0], request, self._sender.deadline_us())
                await asyncio.sleep(0)

    @contextmanager
    def nowait_scope(self) -> Iterator[None]:
        """NOWAIT. Earlier cluster versions only know a very short wait, in which a younger holder is wounded."""
        before = self._wait_policy, self.lock_wait_us
        if self._gateway.version_in_use >= Since.WAIT_POLICIES:
            self._wait_policy = api.WaitPolicy.NOWAIT
        else:
            self.lock_wait_us = 1
        try:
            yield
        finally:
            self._wait_policy, self.lock_wait_us = before

    def commit_within(self, validity: Validity) -> None:
        """Require that c lies within a catalog lease (D1), whose end moves while it is renewed (D3)."""
        self.not_before = max(self.not_before, validity.not_before)
        self._validity = validity

    @property
    def not_after(self) -> Timestamp:
        """The highest timestamp it may commit at."""
        return TIMESTAMP_MAX if self._validity is None else self._validity.not_after

    def lift_lease_deadline(self, not_before: Timestamp) -> None:
        """Let a DDL, which holds the catalog exclusively, commit beyond its own lease (D2). Only `not_before`
        applies."""
        self.not_before = not_before
        self._validity = None

    def on_wound(self, reason: str, key: bytes = b"", winner: bytes = b"") -> None:
        """Record a wound notice. The next request fails at once, unless the attempt is sealed (M7)."""
        if not self.over and not self.sealed and not self._wound:
            self._wound = reason
            self._wound_key = key
            self._winner = winner

    @property
    def is_dead(self) -> bool:
        """Whether the attempt has lost and can only be rolled back (K7)."""
        return bool(self._wound)

    def seal(self) -> None:
        """Note that the 1PC or the decision is about to be sent. From now on only the recorded outcome counts (M7)."""
        self._check_not_wounded()
        self.sealed = True

    # -- reads under locks ---------------------------------------------------------------------------------

    async def get(self, keys: Sequence[bytes], lock: Lock = Lock.SHARED) -> list[bytes | None]:
        """Newest values at `keys`, locked; own writes are seen."""
        if self._wound:
            raise self.dead(self._wound)
        writes = self.writes
        wanted = list(filterfalse(writes.__contains__, keys))
        values: dict[bytes, bytes | None] = {}
        if lock < Lock.EXCLUSIVE:
            self.note_read(wanted)
        elif self._read_by:
            self._note_upgrades(wanted)
        if wanted:
            foreseen = self._foreseen and lock < Lock.EXCLUSIVE and not self._foreseen.isdisjoint(wanted)
            await self._lock_points(wanted, Lock.EXCLUSIVE if foreseen else lock, values)
        if not writes:
            return list(map(values.__getitem__, keys))
        if lock is Lock.UPDATE:
            await self.lock([existence_key_of(key) for key in keys if key in writes])
        return list(map(writes.get, keys, map(values.get, keys)))

    async def lock(self, keys: Sequence[bytes]) -> None:
        """Lock keys EXCLUSIVE without reading them."""
        self._check_not_wounded()
        if self._read_by:
            self._note_upgrades(keys)
        held = self._exclusive
        for first in range(0, len(keys), GET_KEYS_MAX):
            if first:
                await asyncio.sleep(0)
            missing = [key for key in keys[first : first + GET_KEYS_MAX] if key not in held]
            if missing:
                await self._lock_points(missing, Lock.EXCLUSIVE, None)

    async def try_lock(self, keys: Sequence[bytes]) -> bool:
        """Like `lock`, but return False instead of waiting for a running transaction."""
        try:
            with self.nowait_scope():
                await self.lock(keys)
        except LockTimeoutError:
            return False
        return True

    def unlocked_view(self, *, at_once: bool = False) -> UnlockedRead:
        """Return a view of current data that takes no locks."""
        made = UnlockedRead(self._gateway, self)
        if at_once:
            self._check_not_wounded()
            self.follow(made.fix())
        return made

    def follow(self, seen: Timestamp) -> None:
        """Commit above this timestamp."""
        if seen > self.newest:
            self.newest = seen

    async def claim(self, keys: Sequence[bytes], lock: Lock, since: Timestamp) -> list[Claim]:
        """Lock the free keys, and report which have changed since an unlocked read. This first waits for transactions
        that have ended on this node: their clients know that, so their locks must not count as taken."""
        if ending := self._gateway.finishing():
            await asyncio.wait(ending, timeout=ENDING_S)
        if self._gateway.version_in_use < Since.WAIT_POLICIES:
            lock = Lock.EXCLUSIVE
        elif lock is Lock.KEY_SHARE:
            if self.no_wound:
                return await self._claim_existence_keys(keys, since)
            lock = Lock.SHARED
        asked = list(dict.fromkeys(_with_existence_keys(keys) if lock is Lock.UPDATE else keys))
        claims: dict[bytes, Claim] = {key: Claim.OWN for key in asked if key in self.writes}
        await self._claim([key for key in asked if key not in claims], _mode(lock), since, claims)
        return [min(claims[key], claims.get(existence_key_of(key), Claim.OWN)) for key in keys]

    async def get_free(self, keys: Sequence[bytes], lock: Lock) -> dict[bytes, bytes | None]:
        """Lock and read the keys on which no running transaction has a conflicting lock."""
        values: dict[bytes, bytes | None] = {}
        for descriptor, part in await self.by_range(keys, self._sender.deadline_us()):
            response = await self._lock_free_keys(descriptor, list(part), _mode(lock))
            if response is None:
                values |= await self.get_free(part, lock)
                continue
            values.update(zip(part, response.values or [None] * len(part), strict=True))
            for key in response.skipped:
                del values[key]
        return values

    def expect_absent(self, keys: Sequence[bytes]) -> None:
        """Commit only if these keys have no stored value."""
        self.absent += keys

    async def check_absent(self, keys: list[bytes]) -> None:
        """Lock keys EXCLUSIVE, and raise `KeyExistsError` if one has a stored value."""
        stored: dict[bytes, bytes | None] = {}
        await self._lock_points(keys, Lock.EXCLUSIVE, stored)
        if any(value is not None for value in stored.values()):
            raise key_exists()

    def unlocked(self, keys: Sequence[bytes]) -> list[bytes]:
        """Return those of the keys that are not known to be locked EXCLUSIVE."""
        return list(filterfalse(self._exclusive.__contains__, keys))

    async def _claim_existence_keys(self, keys: Sequence[bytes], since: Timestamp) -> list[Claim]:
        """Lock for FOR KEY SHARE. The rows stay unlocked, so a second read checks that they are unchanged."""
        claims = await self.claim([existence_key_of(key) for key in keys], Lock.SHARED, since)
        then = await UnlockedRead(self._gateway, self, since).get(keys)
        now = await self.unlocked_view(at_once=True).get(keys)
        return [
            min(one, Claim.OWN if a == b else Claim.CHANGED)
            for one, a, b in zip(claims, then, now, strict=True)
        ]

    async def _claim(
        self, keys: list[bytes], mode: int, since: Timestamp, claims: dict[bytes, Claim]
    ) -> None:
        for descriptor, part in await self.by_range(keys, self._sender.deadline_us()):
            response = await self._lock_free_keys(descriptor, list(part), mode)
            if response is None:
                await self._claim(list(part), mode, since, claims)
                continue
            claims.update(dict.fromkeys(response.skipped, Claim.TAKEN))
            held = group_with_existence_keys(key for key in part if key not in claims)
            for group in held:
                if response.newest > since and len(held) > 1:  # which of them has changed?
                    await self._claim(group, mode, since, claims)
                else:
                    claims.update(
                        dict.fromkeys(group, Claim.CHANGED if response.newest > since else Claim.OWN)
                    )

    async def _lock_free_keys(
        self, descriptor: RangeDescriptor, keys: list[bytes], mode: int
    ) -> api.Values | None:
        """Send one request with SKIP_LOCKED, as far as the cluster version allows. Returns None if the range moved."""
        self._check_not_wounded()
        version = self._gateway.version_in_use
        asked = mode
        wait_us = self.lock_wait_us
        policy = api.WaitPolicy.BLOCK
        if version >= Since.WAIT_POLICIES:
            policy = api.WaitPolicy.SKIP_LOCKED
        elif version >= Since.SKIP_LOCKED:
            asked = FREE_ONLY
        else:
            wait_us = 1
        request = api.Get(
            self.meta,
            self.token_for(descriptor),
            keys,
            asked,
            True,
            wait_us,
            self.no_wound,
            policy,
            self._grace_us(),
        )
        try:
            response = await self._request_locks(keys[0], request, self._sender.deadline_us())
        except LockTimeoutError:
            return api.Values(b"", [], Timestamp(0), tuple(keys))
        if isinstance(response, api.Moved):
            return None
        if not isinstance(response, api.Values):
            raise self.lost(response)
        skipped = response.skipped
        if policy == api.WaitPolicy.BLOCK:
            skipped = tuple(key for key, value in zip(keys, response.values, strict=True) if value is None)
        held = list(filterfalse(set(skipped).__contains__, keys)) if skipped else keys
        self._remember(descriptor, response.token, zip(without_existence_keys(held), repeat(None)))
        if response.waited and held:
            self.contended = held[0]
        if not held:  # the leaseholder has opened an entry for it all the same
            self._unanswered[keys[0]] = None
        self._note(held, mode)
        self._found(response.newest)
        return api.Values(response.token, response.values, response.newest, skipped)

    def _lock_points(
        self, keys: list[bytes], lock: Lock, values: dict[bytes, bytes | None] | None
    ) -> Awaitable[None]:
        """Lock keys page by page: one request for a whole bulk load would delay its leaseholder's heartbeats."""
        wanted = list(dict.fromkeys(keys))
        if lock is Lock.UPDATE:
            wanted = _with_existence_keys(wanted)
        locking = self._lock_page if len(wanted) <= GET_KEYS_MAX else self._lock_pages
        return locking(wanted, lock, values, self._sender.deadline_us())

    async def _lock_pages(
        self, todo: list[bytes], lock: Lock, values: dict[bytes, bytes | None] | None, deadline_us: int
    ) -> None:
        for first in range(0, len(todo), GET_KEYS_MAX):
            if first:
                await asyncio.sleep(0)
            await self._lock_page(todo[first : first + GET_KEYS_MAX], lock, values, deadline_us)

    async def _lock_page(
        self, todo: list[bytes], lock: Lock, values: dict[bytes, bytes | None] | None, deadline_us: int
    ) -> None:
        mode = EXCLUSIVE if lock >= Lock.EXCLUSIVE else SHARED
        while todo:
            if (sole := self._sender.sole_range(todo)) is not None:
                groups = [(sole, todo)]
            else:
                groups = [(d, list(keys)) for d, keys in await self.by_range(todo, deadline_us)]
            todo = []
            for descriptor, part in groups:
                rows = without_existence_keys(part) if lock is Lock.UPDATE else part
                briefly = self.no_wound and len(rows) > 1 and self._wait_policy == api.WaitPolicy.BLOCK
                waits = BATCH_WAIT_US if briefly else self.lock_wait_us, self.no_wound, self._wait_policy
                request = api.Get(
                    self.meta,
                    self.token_for(descriptor),
                    part,
                    mode,
                    values is not None,
                    *waits,
                    self._grace_us(),
                )
                try:
                    response = await self._request_locks(part[0], request, deadline_us)
                except (AnswerTooLargeError, LockTimeoutError) as error:
                    if len(rows) == 1 or not (briefly or isinstance(error, AnswerTooLargeError)):
                        raise
                    middle = part.index(rows[len(rows) // 2])
                    for half in (part[:middle], part[middle:]):
                        await self._lock_page(half, lock, values, self._sender.deadline_us())
                    continue
                if isinstance(response, api.Moved):
                    todo += part
                    continue
                if not isinstance(response, api.Values):
                    raise self.lost(response)
                # Keys that are only written are checked at prepare, so two of them suffice to locate the locks.
                held = rows if values is not None else {part[0]: None, part[-1]: None}
                self._remember(descriptor, response.token, zip(held, repeat(None)))
                self._note(part, mode)
                if response.waited:
                    self.contended = part[0]
                if values is not None:
                    self._found(response.newest)
                    values.update(zip(part, response.values, strict=True))

    def _note(self, locks: Sequence[bytes | tuple[bytes, bytes]], mode: int) -> None:
        """Record granted locks, so that they are not asked for again and a savepoint can release them."""
        if mode == EXCLUSIVE:
            self._exclusive.update(dict.fromkeys(locks))
        elif self.no_wound:
            self._shared.update(dict.fromkeys(locks))

    def _found(self, version: Timestamp) -> None:
        """Record the newest version among some keys that were locked."""
        if version > self.newest_locked:
            self.newest_locked, self.newest = version, max(version, self.newest)

    async def prepare_ingest(self, start: bytes, end: bytes) -> bool:
        """Prepare to write in a span with `ingest`. Members of version 2 want all of it locked."""
        if self._gateway.version_in_use == Since.INGEST:
            await self.lock_span(start, end)
        return self._gateway.version_in_use >= Since.INGEST

    async def lock_span(self, start: bytes, end: bytes) -> None:
        """Lock a span exclusively, range by range."""
        while start < end:
            self._check_not_wounded()
            deadline_us = self._sender.deadline_us()
            descriptor = await self._sender.route(start, deadline_us)
            high = min(end, descriptor.end)
            token = self.token_for(descriptor)
            request = api.LockSpan(
                self.meta, token, start, high, self.lock_wait_us, self._wait_policy, self._grace_us()
            )
            response = await self._request_locks(start, request, deadline_us)
            if isinstance(response, api.Moved):
                continue
            if not isinstance(response, api.Values):
                raise self.lost(response)
            self._remember(descriptor, response.token, [(start, high)])
            self._note([(start, high)], EXCLUSIVE)
            start = high

    async def ingest(self, writes: Sequence[api.Write], at: Timestamp | None = None) -> None:
        """Immediately write keys that no other transaction can see. The commit is ordered after that (T5)."""
        self._check_not_wounded()
        must_be_bounded(self._gateway)
        at = at or (
            self._gateway.clock.now()
            if self._gateway.version_in_use >= Since.UNLOCKED_INGEST
            else Timestamp(0)
        )
        deadline_us = self._sender.deadline_us()
        todo: list[api.Write] = list(writes)
        while todo:
            groups = [(await self._sender.route(todo[0][0], deadline_us), todo)]
            keys = [key for key, _ in todo]
            if min(keys) < groups[0][0].start or max(keys) >= groups[0][0].end:
                values = dict(todo)
                found = await self.by_range(keys, deadline_us)
                groups = [(descriptor, [(key, values[key]) for key in its]) for descriptor, its in found]
            todo = []
            for descriptor, pairs in groups:
                request = api.Ingest(self.meta, b"" if at else self.token_for(descriptor), pairs, at)
                response = await self._sender.send(pairs[0][0], request, deadline_us)
                if isinstance(response, api.Moved):
                    todo += pairs
                elif isinstance(response, api.Prepared):
                    self.newest = max(self.newest, response.bound)
                else:
                    raise self.lost(response)

    def _grace_us(self) -> int:
        """Return the grace of a request. Without probes, every deadlock would last that long (K9)."""
        return self.grace_us if self._gateway.version_in_use >= Since.WOUND_AFTER_GRACE else 0

    async def _request_locks(
        self, key: bytes, request: api.Get | api.Scan | api.LockSpan, deadline_us: int
    ) -> api.Response:
        """Send a lock request. If it is abandoned, it may stay in the leaseholder's queue or be granted."""
        self.asking = self._requests = self._requests + 1
        self.asked_key = key
        try:
            return await self._sender.send(key, request, deadline_us)
        except (asyncio.CancelledError, UnavailableError, AnswerTooLargeError):
            self._unanswered[key] = None
            raise
        finally:
            self.asking = 0

    async def scan(
        self,
        start: bytes,
        end: bytes,
        *,
        lock: Lock = Lock.SHARED,
        limit: int = 0,
        reverse: bool = False,
        program: bytes = b"",
    ) -> AsyncIterator[list[KeyValue]]:
        """Newest pairs in [start, end), the spans read locked SHARED (rows EXCLUSIVE with `lock`); own writes seen."""
        left = limit
        mode = _mode(lock)
        while start < end:
            self._check_not_wounded()
            deadline_us = self._sender.deadline_us()
            descriptor = await route_end(self._sender, start, end, reverse, deadline_us)
            low = max(start, descriptor.start)
            high = min(end, descriptor.end)
            overlay = self.buffer.keys_between(low, high)
            page_limit = left + len(overlay) if left else 0
            token = self.token_for(descriptor)
            optimistic = mode == EXCLUSIVE and bool(program) and self._may_scan_optimistically()
            waits = self.lock_wait_us, self.no_wound, optimistic, self._wait_policy, (), self._grace_us()
            request = api.Scan(self.meta, token, low, high, mode, page_limit, reverse, program, *waits)
            try:
                response = await self._request_locks(low, request, deadline_us)
            except TxndbError as error:
                async for rows in self._refiltered(
                    error, self.scan(start, end, reverse=reverse), program, left
                ):
                    if mode == EXCLUSIVE:
                        keys = [key for key, _ in rows]
                        await self.lock(_with_existence_keys(keys) if lock is Lock.UPDATE else keys)
                    yield rows
                return
            if isinstance(response, api.Moved):
                continue
            if not isinstance(response, api.Rows):
                raise self.lost(response)
            covered = response.covered(low, high, reverse)
            self._remember_page(descriptor, response, covered, request)
            start, end = advance(start, end, low, high, response.resume, reverse)
            rows = response.rows
            if overlay:
                rows = self.overlaid(rows, covered, reverse, program)
            if left:
                rows = rows[:left]
                left -= len(rows)
            if rows:
                if lock is Lock.UPDATE:
                    await self.lock([existence_key_of(key) for key, _ in rows])
                yield rows
            if limit and left <= 0:
                return
            if start < end:
                await asyncio.sleep(0)

    def scan_spans(self, spans: Sequence[Span], options: ScanOptions) -> AsyncIterator[SpanBatch]:
        """Scan many spans, one range at a time, because deadlock detection follows one request of a transaction. Scans
        that may be optimistic, or would wait for all spans at once without an age, get a request for each span."""
        apart = self.no_wound or (options.program and _mode(options.lock) == EXCLUSIVE)
        if apart or self._gateway.version_in_use < Since.MULTI_SPAN_SCANS:
            return one_by_one(self.scan, spans, options)
        return MultiSpanScan(self, self._sender, spans, options, parallel=False).batches()

    async def first_pages(
        self, descriptor: RangeDescriptor, spans: list[Span], options: ScanOptions
    ) -> list[api.Rows]:
        """Lock and return the first pages of some leading spans, or nothing if the range has moved."""
        self._check_not_wounded()
        (start, end) = spans[0]
        (lock, limit, reverse, program) = options
        waits = self.lock_wait_us, self.no_wound, False, self._wait_policy
        token = self.token_for(descriptor)
        more = tuple(spans[1:LOCKED_SPANS_MAX])
        request = api.Scan(
            self.meta, token, start, end, _mode(lock), limit, reverse, program, *waits, more, self._grace_us()
        )
        response = await self._request_locks(start, request, self._sender.deadline_us())
        if isinstance(response, api.Moved):
            return []
        if not isinstance(response, api.Rows):
            raise self.lost(response)
        pages = [response, *(replace(page, token=response.token) for page in response.more)]
        for span, page in zip(spans, pages, strict=False):
            self._remember_page(descriptor, page, page.covered(*span, reverse), request)
        if lock is Lock.UPDATE:
            await self.lock([existence_key_of(key) for page in pages for key, _ in page.rows])
        return pages

    def has_writes_in(self, start: bytes, end: bytes) -> bool:
        return bool(self.writes and self.buffer.keys_between(start, end))

    def _may_scan_optimistically(self) -> bool:
        if self.is_retry or self.no_wound or self._gateway.version_in_use < Since.OPTIMISTIC_SCANS:
            return False
        return len(self.optimistic_pages) < optimistic_scan.PAGES_MAX

    def _remember_page(
        self, descriptor: RangeDescriptor, page: api.Rows, covered: KeyValue, request: api.Scan
    ) -> None:
        """Record what a scan has locked. For a page that was scanned optimistically, that is only the rows."""
        self.follow(page.newest)
        if request.mode == EXCLUSIVE:  # they share the span's entry, and are lost only with it (K1)
            self._note([key for key, _ in page.rows], EXCLUSIVE)
        if not page.is_optimistic:
            self._remember(descriptor, page.token, [covered])
            self._note([covered], SHARED)
            return
        self.optimistic_pages.append(
            optimistic_scan.OptimisticPage(*covered, request.program, frozenset(key for key, _ in page.rows))
        )
        if page.rows:
            self._remember(descriptor, page.token, [(key, None) for key, _ in page.rows])
        else:  # the leaseholder has opened an entry for it all the same
            self._unanswered[covered[0]] = None

    async def validate_optimistic(self, at: Timestamp) -> None:
        """Raise `RetryError` if an optimistically scanned page has another matching row at this timestamp."""
        for page in self.optimistic_pages:
            if not await optimistic_scan.is_unchanged(self._sender, self.attempt, page, at):
                raise self.dead("another transaction wrote a row that it would have chosen", page.start)

    def can_push_down(self, start: bytes, end: bytes, since: int = Since.PUSHDOWN) -> bool:
        """Allow pushdown only without buffered writes in the span, because those must be overlaid on rows."""
        return super().can_push_down(start, end, since) and not self.buffer.keys_between(start, end)

    def overlaid(
        self,
        rows: list[KeyValue],
        covered: tuple[bytes, bytes],
        reverse: bool,
        program: bytes,
        savepoint: int | None = None,
    ) -> list[KeyValue]:
        """Overlay the write buffer on a page, as it is now or as it was at a savepoint."""
        predicate = self._gateway.compile_program(program) if program else None
        assert not isinstance(predicate, ScanReducer)
        merged = dict(rows)
        for key, value in self.buffer.values_at(savepoint, self.buffer.keys_between(*covered)).items():
            if value is None or (predicate is not None and not predicate(value)):
                merged.pop(key, None)
            else:
                merged[key] = value
        return sorted(merged.items(), reverse=reverse)

    # -- tokens --------------------------------------------------------------------------------------------

    def token_for(self, descriptor: RangeDescriptor) -> Token:
        """The token to name at a range: that of any span held in it (R3); b"" before the first request."""
        cached = self._tokens.get(descriptor.range_id)
        if cached is not None and cached[0] == descriptor.generation:
            return cached[1]
        for start, end, held in self.spans:
            if start < descriptor.end and (
                start >= descriptor.start if end is None else end > descriptor.start
            ):
                self._tokens[descriptor.range_id] = (descriptor.generation, held)
                return held
        return Token(b"")

    def _remember(self, descriptor: RangeDescriptor, token: bytes, spans: Iterable[api.Span]) -> None:
        held = self.token_for(descriptor)
        if held and held != token:  # two entries of one attempt (K1)
            raise self.dead("its locks in one range were lost")
        new = Token(token)
        self._tokens[descriptor.range_id] = (descriptor.generation, new)
        for start, end in spans:
            self.spans.append((start, end, new))
        locks_max = self._gateway.limits.transaction_locks
        if len(self.spans) > locks_max:
            raise LimitError(
                f"a transaction may hold at most {locks_max} locks",
                hint="Split it into several transactions, or read with BEGIN READ ONLY, which locks nothing.",
            )

    def _check_not_wounded(self) -> None:
        if self._wound:
            raise self.dead(self._wound)

    def dead(self, reason: str, key: bytes = b"", winner: bytes = b"") -> RetryError:
        """Mark the attempt as dead and return its error. Everything after this fails with the first reason (K7)."""
        if not self._wound:
            self._wound = reason
            self._wound_key = key
            self._winner = winner
        self._note_loss(self._gateway.lost_upgrades, self._age[1])
        detail = f"Reason: {self._wound}."
        if self._winner:
            detail += f" The other transaction: {self._winner.hex()}."
        error = RetryError(
            "could not serialize access: the transaction lost its locks",
            detail=detail,
            hint="Replay the whole transaction.",
        )
        error.key = self._wound_key
        return error

    def lost(self, response: api.Response) -> RetryError | UnavailableError:
        if isinstance(response, api.Wounded):
            return self.dead(response.reason, response.key, response.winner)
        return UnavailableError(f"a leaseholder answered {type(response).__name__}")

    async def by_token(
        self, spans: Sequence[tuple[bytes, bytes | None, Token]], deadline_us: int
    ) -> list[tuple[RangeDescriptor, Token, list[api.Span]]]:
        """Clip spans at the boundaries of the current ranges and group them by (range, token)."""
        groups: dict[tuple[int, Token], tuple[RangeDescriptor, Token, list[api.Span]]] = {}
        descriptor: RangeDescriptor | None = None
        for count, (start, end, token) in enumerate(spans, 1):
            if count % CHECKED_LOCKS_MAX == 0:
                await asyncio.sleep(0)
            at = start
            while True:
                if descriptor is None or not descriptor.contains(
                    at
                ):  # usually the range of the previous span
                    descriptor = await self._sender.route(at, deadline_us)
                group = groups.setdefault((descriptor.range_id, token), (descriptor, token, []))[2]
                if end is None or end <= descriptor.end:
                    group.append((at, end))
                    break
                group.append((at, descriptor.end))
                at = descriptor.end
        return list(groups.values())

    async def check(self) -> None:
        """Raise `RetryError` if any token was lost, at any range that holds a part of what was locked under it (K4)."""
        self._check_not_wounded()
        deadline_us = self._sender.deadline_us()
        todo = list(self.spans)
        while todo:
            groups = await self.by_token(todo, deadline_us)
            todo = []
            for _, token, spans in groups:
                if not await self.validate(token, spans, Timestamp(0), deadline_us):
                    todo += [(start, end, token) for start, end in spans]
        if self.optimistic_pages:
            await self.validate_optimistic(self.unlocked_view().fix())

    async def validate(self, token: Token, spans: list[api.Span], at: Timestamp, deadline_us: int) -> bool:
        """Have one range check, page by page, that it still holds these locks, and that nothing is written there up to
        `at` (M4). Returns False if some have moved to another range, and raises if one was lost."""
        for first in range(0, len(spans), CHECKED_LOCKS_MAX):
            if first:
                await asyncio.sleep(0)
            page = spans[first : first + CHECKED_LOCKS_MAX]
            request = api.Validate(self.meta, token, page, at)
            response = await self._sender.send(page[0][0], request, deadline_us)
            if isinstance(response, api.Moved):
                return False
            if not isinstance(response, api.Ok):
                raise self.lost(response)
        return True

    # -- ending --------------------------------------------------------------------------------------------

    async def rollback(self) -> None:
        """Drop the attempt and its locks, in the background; idempotent."""
        if self.over:
            return
        self.over = True
        if not (self.spans or self._unanswered):
            self._gateway.unregister(self)
            return
        self.finishing = self._gateway.spawn(self._release_all(), "release")

    async def released(self, timeout_s: float) -> None:
        """Wait for the background task that releases the locks, if there is one."""
        if self.finishing is not None:
            await asyncio.wait([self.finishing], timeout=timeout_s)

    async def _release_all(self) -> None:
        try:
            await self.release()
        except UnavailableError:
            return  # the leaseholder asks about the attempt and drops it (K5)
        finally:
            self._gateway.unregister(self)

    async def release(self, written: Sequence[bytes] = ()) -> None:
        """Release every lock, except in ranges of the sorted `written` keys, where a resolve ends the attempt. If a
        range does not answer, `UnavailableError` is raised after the others have."""
        deadline_us = self._sender.deadline_us()
        held: list[tuple[bytes, Token]] = []
        for descriptor, token, spans in await self.by_token(self.spans, deadline_us):
            position = bisect_left(written, descriptor.start)
            if position == len(written) or written[position] >= descriptor.end:
                held.append((spans[0][0], token))
        held += [(key, Token(b"")) for key in self._unanswered]
        await gather(
            [self._sender.send(key, api.Release(self.meta, token, key), deadline_us) for key, token in held]
        )

    async def transfer_locks(self) -> api.TxnMeta:
        """Make the id of another attempt, and name it the successor wherever this one holds locks."""
        gateway = self._gateway
        deadline_us = self._sender.deadline_us()
        attempt = make_attempt_id(
            gateway.clock.now(), gateway.node, gateway.incarnation, gateway.next_counter()
        )
        successor = replace(self.meta, attempt=attempt)
        todo = self.spans
        while todo:
            groups = await self.by_token(todo, deadline_us)
            requests = [
                api.TransferLocks(self.attempt, token, *_hull(spans), successor) for _, token, spans in groups
            ]
            answers = await gather([self._sender.send(one.start, one, deadline_us) for one in requests])
            todo = [
                (start, end, token)
                for (_, token, spans), answer in zip(groups, answers, strict=True)
                if isinstance(answer, api.Moved)
                for start, end in spans
            ]
        return successor

    def become(self, successor: api.TxnMeta) -> None:
        """Go on as the successor, after this attempt was aborted. Tokens stay valid where the locks have passed to
        it."""
        self._gateway.unregister(self)
        self.meta = successor
        self.attempt = successor.attempt
        self.sealed = False
        self._gateway.register(self)
        self._tokens.clear()  # an entry without locks has no successor

    async def _release_unanswered(self, deadline_us: int) -> None:
        for key in self._unanswered:
            await self._sender.send(key, api.Release(self.meta, Token(b""), key), deadline_us)

    async def commit(self) -> Timestamp:
        """Commit; c, or 0 if nothing was written. Errors as `txndb.txn.api.Txn.commit`."""
        self._check_not_wounded()
        if not (self.spans or self.writes or self.optimistic_pages or self.absent):
            if (
                self._gateway.clock.latest() > self.not_after
            ):  # the catalog objects that it bound may have changed since (D1)
                raise self.dead("its catalog lease ended before its commit timestamp")
            self.over = True
            self._gateway.unregister(self)
            at = Timestamp(0)
        else:
            at = await Commit(self, self._gateway).run()
        if self._unanswered:
            self._gateway.spawn(self._release_unanswered(self._sender.deadline_us()), "release")
        return at


class UnlockedRead(SnapshotReads):
    """A view of current data with a transaction's own writes overlaid. It takes no locks, so the data may change."""

    savepoint: int | None = None

    def __init__(self, gateway: Gateway, txn: Transaction, at: Timestamp | None = None) -> None:
        super().__init__(gateway, at)
        self._txn = txn

    def fix(self) -> Timestamp:
        """Fix the timestamp, not below the newest version that the transaction has seen, whatever the clock says
        (T5)."""
        if self._at is None:
            self._at = max(super().fix(), self._txn.newest)
        return self._at

    def can_push_down(self, start: bytes, end: bytes, since: int = Since.PUSHDOWN) -> bool:
        return self._txn.can_push_down(start, end, since)

    def has_writes_in(self, start: bytes, end: bytes) -> bool:
        return self._txn.has_writes_in(start, end)

    async def get(self, keys: Sequence[bytes], lock: Lock = Lock.NONE) -> list[bytes | None]:
        writes = self._txn.writes
        if self.savepoint is not None:
            writes = self._txn.buffer.values_at(self.savepoint, keys)
        return [writes.get(k, v) for k, v in zip(keys, await super().get(keys), strict=True)]

    async def scan(
        self,
        start: bytes,
        end: bytes,
        *,
        lock: Lock = Lock.NONE,
        limit: int = 0,
        reverse: bool = False,
        program: bytes = b"",
    ) -> AsyncIterator[list[KeyValue]]:
        own = self._txn.buffer.keys_between(start, end)
        if not own:
            async for rows in super().scan(start, end, limit=limit, reverse=reverse, program=program):
                yield rows
            return
        low = start
        high = end
        left = limit or sys.maxsize
        async for rows in super().scan(start, end, reverse=reverse, program=program):
            low, high = (rows[-1][0], high) if reverse else (low, rows[-1][0] + b"\0")
            rows = self._txn.overlaid(rows, (low, high), reverse, program, self.savepoint)[:left]
            left -= len(rows)
            if rows:
                yield rows
            if not left:
                return
            low, high = (start, low) if reverse else (high, end)
        if rest := self._txn.overlaid([], (low, high), reverse, program, self.savepoint)[:left]:
            yield rest
