"""Chooses the protocol of a commit, and takes the attempt through its phases (`txndb.txn.state`).

See Corbett et al., "Spanner" (OSDI 2012), §4.2.1, Gray and Lamport, "Consensus on Transaction Commit" (2006), and for
parallel commits Taft et al., "CockroachDB" (SIGMOD 2020), §3.1.1.

A small commit does not lock its written keys in advance, but lets its one-phase commit (1PC) or its prepares take the
missing locks. If a lock is not free, the request is declined, and the attempt is recorded as aborted so that no delayed
duplicate can commit it. A new attempt, the *successor*, then takes over the locks, waits for the missing ones before it
prepares anything, and commits.

Each request has a deadline. The commit as a whole has none, because a large one takes minutes.

Invariant: once a request that may commit the attempt was sent, the caller learns only the recorded outcome (rule M7),
or that all prepares of a parallel commit are applied (rule M8).
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from operator import itemgetter

from msgspec.structs import replace

from txndb.exceptions import OutcomeUnknownError, TxndbError, UnavailableError, reasons
from txndb.primitives.ids import Timestamp, attempt_start, physical_us
from txndb.ranges import api
from txndb.ranges.descriptor import RangeDescriptor
from txndb.ranges.lockitems import is_existence_key_of_any
from txndb.resources.limits import CHECKED_LOCKS_MAX, FUTURE_US_MAX, OUTCOME_TTL_US
from txndb.txn import recovery
from txndb.txn.api import Lock
from txndb.txn.attempt import Attempt
from txndb.txn.commit.anchor import AnchorClient
from txndb.txn.commit.cleanup import Cleanup
from txndb.txn.commit.participants import Participants
from txndb.txn.commit.presplit import split_ranges_for
from txndb.txn.commit.signals import AlreadyCommitted, LocksNotTaken, key_exists
from txndb.txn.commit.write_set import WriteSet
from txndb.txn.dispatch import RangeMoved
from txndb.txn.footprint import LockedSpan
from txndb.txn.gateway import Gateway, must_be_bounded, new_attempt_id
from txndb.txn.locks import held_locks
from txndb.txn.locks.locking import Locker, StoredValues
from txndb.txn.reads import optimistic_scan
from txndb.txn.state import CommitProtocol, Phase

RENEWED_AFTER_US = OUTCOME_TTL_US // 10
"""A transaction that is older than this, or than half the TTL of outcomes, commits under a new attempt id."""
CLOCK_CHECKS = 50
CLOCK_CHECK_S = 0.02
"""A prepared commit waits this often and this long for other nodes to confirm a clock that has stepped (rule T8)."""

_without_token = itemgetter(0, 1)


async def commit(locker: Locker, *, is_batch: bool) -> Timestamp:
    """Commit the locker's attempt. Return the commit timestamp, or 0 if the attempt wrote nothing."""
    gateway = locker.gateway
    attempt = locker.attempt
    buffer = attempt.buffer
    footprint = attempt.footprint
    attempt.check_not_wounded()
    commit_ts = Timestamp(0)
    if buffer.has_writes:
        write_set = await _collect_writes(gateway, attempt)
        commit_ts = await Committer(locker, write_set, is_batch=is_batch).run()
    elif footprint.spans or footprint.optimistic_pages or buffer.expected_absent:
        await _commit_read_only(locker)
    else:
        attempt.check_catalog_lease(gateway.clock.latest())
        attempt.state.enter(Phase.COMMITTED, CommitProtocol.READ_ONLY)
        gateway.unregister(attempt)
    if footprint.stray_keys:
        gateway.spawn(held_locks.release_strays(gateway.sender, attempt), "release")
    return commit_ts


async def _collect_writes(gateway: Gateway, attempt: Attempt) -> WriteSet:
    try:
        must_be_bounded(gateway)
        if attempt.buffer.has_spilled:
            await attempt.buffer.enforce_limits()
        return WriteSet(attempt.buffer, attempt.footprint.contended_key)
    except (TxndbError, asyncio.CancelledError):
        _end_unprepared(gateway, attempt, Phase.ABORTED)
        raise


async def _commit_read_only(locker: Locker) -> None:
    gateway = locker.gateway
    attempt = locker.attempt
    attempt.state.enter(Phase.LOCKING)
    try:
        must_be_bounded(gateway)
        if attempt.buffer.expected_absent:
            await _check_absent(locker, attempt.buffer.expected_absent)
            attempt.check_not_wounded()
        read_ts = _candidate_timestamp(gateway, attempt)
        attempt.check_catalog_lease(read_ts)
        # There is no commit wait, but this node's later timestamps must still be higher (D4).
        gateway.clock.observe(read_ts)
        attempt.state.enter(Phase.VALIDATING, CommitProtocol.READ_ONLY)
        await _validate_reads(gateway, attempt, await held_locks.list_reads(attempt), read_ts)
    except (TxndbError, asyncio.CancelledError):
        _end_unprepared(gateway, attempt, Phase.ABORTED)
        raise
    _end_unprepared(gateway, attempt, Phase.COMMITTED)


def _end_unprepared(gateway: Gateway, attempt: Attempt, phase: Phase) -> None:
    attempt.state.enter(phase)
    held_locks.release_in_background(gateway, attempt)


async def _check_absent(locker: Locker, keys: Sequence[bytes]) -> None:
    """Lock keys exclusively, and raise `KeyExistsError` if one has a stored value."""
    stored_values: StoredValues = {}
    await locker.lock_keys(keys, Lock.EXCLUSIVE, read_into=stored_values)
    if any(value is not None for value in stored_values.values()):
        raise key_exists()


def _candidate_timestamp(gateway: Gateway, attempt: Attempt) -> Timestamp:
    """Return the lowest commit timestamp to propose: at least the current time, and above every version that was read.

    The gateway must ensure the latter, because each range knows only its own versions (rule T5).
    """
    clock = gateway.clock
    bounds = attempt.bounds
    return max(clock.latest(), clock.now(), Timestamp(bounds.newest_seen + 1), bounds.not_before)


async def _validate_reads(
    gateway: Gateway, attempt: Attempt, read_spans: list[LockedSpan], commit_ts: Timestamp
) -> None:
    await held_locks.validate_reads(gateway.sender, attempt, read_spans, commit_ts)
    await optimistic_scan.validate(gateway.sender, attempt, commit_ts)


class Committer:
    """Commits an attempt that has writes."""

    def __init__(self, locker: Locker, write_set: WriteSet, *, is_batch: bool) -> None:
        self._locker = locker
        self._gateway = locker.gateway
        self._attempt = locker.attempt
        self._state = locker.attempt.state
        self._write_set = write_set
        self._is_batch = is_batch
        self._attempt.anchor = write_set.anchor
        self._begin()

    def _begin(self) -> None:
        """Set up the state for a commit, at first and again after a restart."""
        self._state.enter(Phase.LOCKING, CommitProtocol.UNCHOSEN)
        self._anchor = AnchorClient(self._gateway, self._attempt, self._write_set.anchor)
        self._participants = Participants(
            self._gateway.sender, self._attempt, self._write_set, self._anchor.transmissions
        )

    async def run(self) -> Timestamp:
        """Return the commit timestamp, or raise. In both cases the attempt has ended."""
        try:
            if self._write_set.is_small:
                await self._defer_locks()
            else:
                await self._take_locks()
            outcome = None
            while outcome is None:
                try:
                    outcome = await self._run_protocol()
                except LocksNotTaken:
                    outcome = await self._restart()
        except OutcomeUnknownError:
            raise
        except (TxndbError, asyncio.CancelledError) as error:
            if self._state.is_in_doubt and self._anchor.transmissions.copies:
                self._anchor.defer_cancellation(error)
                outcome = await self._anchor.ask_outcome()
                if not self._anchor.proves_abort(outcome):
                    return self._report(outcome)
            self._give_up(error)
            if not isinstance(error, asyncio.CancelledError):
                self._anchor.raise_deferred_cancellation()
            raise
        return self._report(outcome)

    # --- locking

    async def _take_locks(self) -> None:
        """Lock all written keys before anything is prepared, so that no prepared attempt waits (rule K2)."""
        self._write_set.unlocked_keys = []
        self._write_set.absent_keys = []
        if expected_absent := self._attempt.buffer.expected_absent:
            await _check_absent(self._locker, expected_absent)
        for page in self._attempt.buffer.pages():
            await self._locker.lock_for_write(sorted(page))
            if not self._write_set.fits_one_entry:
                await asyncio.sleep(0)

    async def _defer_locks(self) -> None:
        """Note which written keys are not locked yet, so that the commit requests lock them without an extra round
        trip.
        """
        buffer = self._attempt.buffer
        write_set = self._write_set
        if buffer.expected_absent:
            write_set.absent_keys = list(filter(write_set.values.__contains__, buffer.expected_absent))
            if len(write_set.absent_keys) < len(buffer.expected_absent):  # The other keys count as reads.
                await _check_absent(
                    self._locker, [key for key in buffer.expected_absent if key not in write_set.values]
                )
        write_set.unlocked_keys = self._attempt.footprint.not_exclusive(write_set.keys)

    async def _restart(self) -> api.Outcome | None:
        """Get ready to commit again under a new attempt id, after a commit request was declined.

        The old attempt is aborted first, and its locks pass to the new one. If a delayed duplicate has committed the
        old attempt after all, its outcome is returned instead.
        """
        sender = self._gateway.sender
        attempt = self._attempt
        self._state.enter(Phase.DECLINED)
        successor = await self._name_successor()
        outcome = await self._anchor.ask_outcome()
        if not self._anchor.proves_abort(outcome):
            return outcome

        self._state.enter(Phase.RESTARTING)
        self._anchor.raise_deferred_cancellation()
        spans = self._participants.sent or [(key, key) for key in self._write_set.keys]
        await recovery.drop_prepared(
            sender, attempt.meta.attempt, spans, sender.deadline_us(), is_from_gateway=True
        )
        await held_locks.release(sender, attempt, self._write_set.keys)

        self._continue_as(successor)
        self._begin()
        await self._take_locks()
        return None

    async def _renew(self) -> None:
        """Continue under a new attempt id, at any age (rule Z5).

        A range in which it took its first lock late, or has none yet, would refuse the old id as too old (rule M6). The
        old attempt has sent no request that could commit it, so it needs no outcome.
        """
        # Each range passes the locks on at the successor's first request, or when it finds the old attempt gone.
        successor = await self._name_successor()
        # A leaseholder would recall an entry without a successor, which ends all reclaiming (Y2).
        await held_locks.release_strays(self._gateway.sender, self._attempt)
        self._continue_as(successor)

    async def _name_successor(self) -> api.TxnMeta:
        """Choose the id of the attempt that inherits this one's locks, and tell the leaseholders."""
        gateway = self._gateway
        attempt = self._attempt
        successor = replace(attempt.meta, attempt=new_attempt_id(gateway, gateway.clock.now()))
        attempt.successor = successor
        attempt.other_ids += (attempt.meta.attempt, successor.attempt)
        try:
            await held_locks.transfer(gateway.sender, attempt, successor)
        except BaseException:
            attempt.reclaims_locks = False  # An abort releases the locks in the ranges that were not told.
            raise
        return successor

    def _continue_as(self, successor: api.TxnMeta) -> None:
        attempt = self._attempt
        self._gateway.unregister(attempt)
        attempt.meta = successor
        attempt.successor = None
        attempt.footprint.forget_empty_entries()  # Only the entries with locks have passed to the successor.
        self._gateway.register(attempt)

    # --- the protocols

    async def _run_protocol(self) -> api.Outcome:
        """Run the cheapest protocol that the attempt allows."""
        gateway = self._gateway
        candidate_ts = _candidate_timestamp(gateway, self._attempt)
        age_us = physical_us(candidate_ts) - physical_us(attempt_start(self._attempt.meta.attempt))
        if age_us > RENEWED_AFTER_US or 2 * age_us > gateway.outcome_ttl_us:
            await self._renew()
            candidate_ts = _candidate_timestamp(gateway, self._attempt)
        # A leaseholder checks this too, but might first wait for the timestamp with the locks held (T2).
        self._attempt.check_catalog_lease(candidate_ts)
        if (descriptor := await self._range_for_one_phase()) is not None:
            try:
                return await self._one_phase(descriptor, candidate_ts)
            except RangeMoved:
                if self._write_set.unlocked_keys:
                    raise LocksNotTaken from None
                self._state.enter(Phase.LOCKING, CommitProtocol.UNCHOSEN)
        try:
            if self._can_be_parallel():
                return await self._parallel()
            return await self._two_phase()
        except AlreadyCommitted as committed:
            return committed.outcome

    async def _range_for_one_phase(self) -> RangeDescriptor | None:
        """Return the range that can commit the attempt with one log entry, if there is one (rule M2)."""
        footprint = self._attempt.footprint
        write_set = self._write_set
        keys = write_set.keys
        sender = self._gateway.sender
        if (
            not write_set.fits_one_entry
            or len(footprint.spans) > CHECKED_LOCKS_MAX
            or footprint.optimistic_pages
            or self._attempt.companion is not None
        ):
            return None
        descriptor = sender.cached(keys[0]) or await sender.route(keys[0], sender.deadline_us())
        if keys[-1] >= descriptor.end or not footprint.lies_within(descriptor):
            return None
        return descriptor

    async def _one_phase(self, descriptor: RangeDescriptor, candidate_ts: Timestamp) -> api.Outcome:
        attempt = self._attempt
        write_set = self._write_set
        request = api.OnePhase(
            txn=attempt.meta,
            token=attempt.footprint.token_for(descriptor),
            locks=list(map(_without_token, attempt.footprint.spans)),
            writes=write_set.writes_of(write_set.keys),
            anchor=write_set.anchor,
            candidate=candidate_ts,
            not_before=attempt.bounds.not_before,
            not_after=attempt.bounds.not_after,
            unlocked=write_set.unlocked_keys,
            absent=write_set.absent_keys,
            is_batch=self._is_batch,
        )
        attempt.check_not_wounded()
        # Without a token that the attempt could lose, nothing stops a delayed duplicate of a refused request.
        self._state.enter(Phase.DECIDING if request.token else Phase.IN_DOUBT, CommitProtocol.ONE_PHASE)
        return await self._anchor.commit_in_one_phase(request)

    def _can_be_parallel(self) -> bool:
        """Return whether the commit is small, and its prepare records can hold all its locks, so that it needs no
        validation. If so, note which locks they must carry besides those of the writes (rule M8).
        """
        write_set = self._write_set
        footprint = self._attempt.footprint
        if not write_set.is_small or footprint.optimistic_pages or self._attempt.companion is not None:
            return False
        unwritten_keys = footprint.unwritten_keys(write_set.values)
        if unwritten_keys is None:
            return False
        if unwritten_keys and not (
            write_set.may_carry_locks
            and all(is_existence_key_of_any(key, write_set.values) for key in unwritten_keys)
        ):
            return False
        write_set.carried_locks = unwritten_keys
        return True

    async def _parallel(self) -> api.Outcome:
        self._attempt.check_not_wounded()
        self._state.enter(Phase.IN_DOUBT, CommitProtocol.PARALLEL)
        commit_ts = await self._participants.prepare(_candidate_timestamp(self._gateway, self._attempt))
        self._state.enter(Phase.COMMIT_WAIT)
        return await self._commit_wait(commit_ts)

    async def _commit_wait(self, commit_ts: Timestamp) -> api.Outcome:
        """Wait until `commit_ts` has passed on every clock (rule T3), and return the outcome.

        If this node's clock is unreliable or far behind, ask the range that records the outcome, which waits instead.
        """
        if await self._wait_until_past(commit_ts):
            return api.Outcome(api.OutcomeStatus.COMMITTED, commit_ts, [])
        return await self._anchor.ask_outcome()

    async def _wait_until_past(self, commit_ts: Timestamp) -> bool:
        """Wait until `commit_ts` has passed. Return False if this node's clock is unreliable or far behind."""
        clock = self._gateway.clock
        while clock.within_bound() and (wait_us := clock.wait_us_until_past(commit_ts)) <= FUTURE_US_MAX:
            if wait_us <= 0:
                return True
            self._attempt.commit_wait_us += wait_us
            await asyncio.sleep(wait_us / 1e6)
        return False

    async def _two_phase(self) -> api.Outcome:
        attempt = self._attempt
        is_staged = not self._write_set.fits_one_entry and await self._participants.needs_staging()
        if is_staged:
            await split_ranges_for(self._gateway, attempt.buffer)
        candidate_ts = _candidate_timestamp(self._gateway, attempt)
        self._state.enter(Phase.PREPARING, CommitProtocol.STAGED if is_staged else CommitProtocol.TWO_PHASE)
        commit_ts = max(await self._participants.prepare(candidate_ts), attempt.bounds.not_before)

        self._state.enter(Phase.VALIDATING)
        read_spans = await held_locks.list_reads(attempt)
        if read_spans or attempt.companion is not None:
            await self._wait_before_validation(commit_ts)
        await _validate_reads(self._gateway, attempt, read_spans, commit_ts)
        if (companion := attempt.companion) is not None:
            companion.check_not_wounded()
            await held_locks.validate_reads(
                self._gateway.sender, companion, companion.footprint.spans, commit_ts
            )
        attempt.check_catalog_lease(commit_ts)
        attempt.check_not_wounded()

        self._state.enter(Phase.DECIDING)
        return await self._anchor.decide(self._participants.decision(commit_ts))

    async def _wait_before_validation(self, commit_ts: Timestamp) -> None:
        """Wait until `commit_ts` has passed, or raise `UnavailableError` if the clock stays unreliable.

        A transaction can lose a read lock right after validating it. The next holder's snapshots must then be above
        `commit_ts`, or they would miss this commit (rule M4).
        """
        for _ in range(CLOCK_CHECKS):
            if await self._wait_until_past(commit_ts):
                return
            await asyncio.sleep(CLOCK_CHECK_S)
        raise UnavailableError(
            "this node's clock is unreliable or far behind, so the transaction was not committed",
            hint="Use another node until its clock is synchronized.",
        )

    # --- ending

    def _give_up(self, error: BaseException) -> None:
        """End the attempt after an error, and start to drop its prepared writes and to release its locks."""
        # Once the deciding request has left, only the shutdown of the node lets a cancellation through.
        is_interrupted = (
            self._state.phase is Phase.DECIDING
            and self._anchor.transmissions.copies > 0
            and isinstance(error, asyncio.CancelledError)
        )
        final_phase = Phase.UNKNOWN if is_interrupted else Phase.ABORTED
        if self._participants.sent:
            self._state.enter(final_phase)
            self._cleanup().after_abort()
        else:
            _end_unprepared(self._gateway, self._attempt, final_phase)

    def _report(self, outcome: api.Outcome) -> Timestamp:
        """End the attempt with its outcome, and start the cleanup."""
        state = self._state
        has_participants = bool(self._participants.prepared) or state.protocol is CommitProtocol.PARALLEL
        if outcome.status == api.OutcomeStatus.COMMITTED:
            is_implicit = state.phase is Phase.COMMIT_WAIT
            state.enter(Phase.COMMITTED)
            self._gateway.clock.observe(outcome.at)
            self._attempt.commit_wait_us += outcome.commit_wait_us
            self._attempt.committed_range_count = (
                1 if state.protocol is CommitProtocol.ONE_PHASE else self._count_ranges()
            )
            if is_implicit:
                self._cleanup().after_implicit_commit(outcome.at)
            elif has_participants:
                self._cleanup().after_recorded_commit(outcome)
            else:
                self._gateway.unregister(self._attempt)
            return outcome.at
        if outcome.status == api.OutcomeStatus.ABORTED:
            state.enter(Phase.ABORTED)
            self._gateway.unregister(self._attempt)
            if has_participants:
                self._cleanup().after_abort()
            self._anchor.raise_deferred_cancellation()
            raise self._attempt.fail(reasons.ABORTED_IN_DOUBT)
        state.enter(Phase.UNKNOWN)
        self._gateway.unregister(self._attempt)
        raise OutcomeUnknownError("the commit's outcome is unknown: its record has been garbage-collected")

    def _count_ranges(self) -> int:
        written = (self._gateway.sender.cached(first_key) for first_key, _ in self._participants.sent)
        return len(
            {*self._attempt.footprint.range_ids, *(route.range_id for route in written if route is not None)}
        )

    def _cleanup(self) -> Cleanup:
        return Cleanup(self._gateway, self._attempt, self._write_set, self._participants)
