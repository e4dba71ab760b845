"""The commit of one attempt, in one phase or two: from locking what it writes to answering its outcome.

Corbett et al., "Spanner" (OSDI 2012), §4.2.1, and Taft et al., "CockroachDB" (SIGMOD 2020), §3.1.1 for parallel
commits; rules K2, M1–M5, M7, M8, R5, T5 and D1. After the outcome is known the client is answered; participants resolve
in the background (`txndb.txn.finishing`).

A small commit is first tried *at once*: its 1PC or its prepares take the missing locks where they are free. If one is
declined, the attempt is recorded as ABORTED, so that no late copy can commit it. The transaction then goes on as a new
attempt, which inherits the locks, and waits for the missing ones with nothing prepared.

Invariants:
1. The anchor is a key actually written, fixed when commit starts (M1).
2. Once a request was sent that may commit the attempt, the caller learns nothing but the recorded outcome (M7), or
   that all prepares of a parallel commit are applied (M8).
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from functools import partial
from operator import itemgetter

from txndb.errors import KeyExistsError, OutcomeUnknownError, TxndbError, UnavailableError
from txndb.ids import RangeId, Timestamp, Token
from txndb.limits import (
    CHECKED_LOCKS_MAX,
    ENTRY_WRITE_BYTES_MAX,
    ENTRY_WRITES_MAX,
    FUTURE_US_MAX,
)
from txndb.ranges import api
from txndb.ranges.descriptor import RangeDescriptor
from txndb.txn import recovery
from txndb.txn.finishing import Unfinished
from txndb.txn.gateway import Attempt, Gateway, must_be_bounded
from txndb.txn.gather import gather
from txndb.txn.routing import Transmissions, raise_refusal, raise_refused
from txndb.versions import Since

BACKGROUND_TIMEOUT_US = 600_000_000
SMALL_KEYS_MAX = 1024
"""The most writes of a commit that takes its own locks, or is parallel. They must also fit one log entry."""
_span_of = itemgetter(0, 1)


class _Decided(Exception):
    """A prepare found that the attempt already has an outcome."""

    def __init__(self, outcome: api.Outcome) -> None:
        super().__init__()
        self.outcome = outcome


class _Busy(Exception):
    """A request that should have taken its locks at once did not."""


def key_exists() -> KeyExistsError:
    """Return the error for a key of `Txn.expect_absent` that has a value."""
    return KeyExistsError("a key that was expected to be absent exists")


class Commit:
    """The commit of one attempt: from locking what it writes to answering its outcome."""

    def __init__(self, txn: Attempt, gateway: Gateway) -> None:
        self._txn = txn
        self._gateway = gateway
        self._sender = gateway.sender
        self._writes = txn.writes
        self._keys: Sequence[bytes] = ()
        """The keys that the attempt writes, ascending."""
        self._anchor = b""
        self._cancelled = False
        """Whether a cancellation was put off until the outcome is known."""
        self._reset()

    def _reset(self) -> None:
        """Forget what belongs to one attempt."""
        self._unlocked: list[bytes] = []
        """The written keys that the 1PC or the prepares have to lock."""
        self._absent: list[bytes] = []
        """The written keys that they have to find absent."""
        self._prepared: list[recovery.SpanPair] = []
        self._asked: list[recovery.SpanPair] = []
        """Every part that a prepare was sent for."""
        self._parallel = False
        self._undecided = False
        """Whether the attempt is committed by its prepares, and the anchor has yet to record that (M8)."""
        self._in_doubt = False
        """Whether the attempt may commit although a request fails, so that only the anchor can tell."""
        self._sending = Transmissions()

    @property
    def _deadline_us(self) -> int:
        """The deadline of a request sent now. The commit itself has no limit, as a large one takes minutes."""
        return self._sender.deadline_us()

    async def run(self) -> Timestamp:
        """Run the commit. Every path ends the attempt."""
        txn = self._txn
        try:
            must_be_bounded(self._gateway)
            keys = self._keys = (
                sorted(self._writes)
                if len(self._writes) <= SMALL_KEYS_MAX
                else await txn.buffer.sorted_keys()
            )
            if keys:  # the anchor's locks are freed first, one round before the others
                self._anchor = txn.contended if txn.contended in self._writes else keys[0]
            small = 0 < len(keys) <= SMALL_KEYS_MAX and self._fit_one_entry(keys)
            try:
                outcome = await self._commit(small, at_once=small)
            except _Busy:
                outcome = await self._start_over() or await self._commit(small, at_once=False)
        except OutcomeUnknownError:
            raise
        except (TxndbError, asyncio.CancelledError) as error:
            if self._in_doubt and self._sending.copies:
                self._cancelled |= isinstance(error, asyncio.CancelledError)
                if (outcome := await self._unless_aborted()) is not None:
                    return self._conclude(outcome)
            await self._give_up()
            if self._cancelled and not isinstance(error, asyncio.CancelledError):
                raise asyncio.CancelledError from error  # another error might make the cancelled caller retry
            raise
        return Timestamp(0) if outcome is None else self._conclude(outcome)

    async def _commit(self, small: bool, *, at_once: bool) -> api.Outcome | None:
        """Commit the present attempt. Returns None if it writes nothing."""
        txn = self._txn
        keys = self._keys
        if at_once and self._gateway.version_in_use >= Since.LOCKS_WITH_COMMIT:
            if txn.absent:
                self._absent = list(filter(self._writes.__contains__, txn.absent))
                if len(self._absent) < len(txn.absent):  # the others are reads, which are validated
                    await txn.check_absent([key for key in txn.absent if key not in self._writes])
            self._unlocked = txn.unlocked(keys)
        else:
            if txn.absent:
                await txn.check_absent(txn.absent)
            await txn.lock(keys)  # all of them before anything is prepared (K2)
        at = self._candidate()
        if at > txn.not_after:  # D1; a leaseholder would wait for the time first (T2), and hold the locks
            raise txn.dead("its catalog lease ended before its commit timestamp")
        if not keys:
            # There is no commit wait; later timestamps here exceed it all the same (D4).
            self._gateway.clock.observe(at)
            await self._validate(at)
            await txn.rollback()
            return None
        return await self._one_phase(at, small) or await self._two_phase(small)

    async def _unless_aborted(self) -> api.Outcome | None:
        """End the doubt after a request has failed. Returns None if the attempt has not committed and never will."""
        outcome = await self._ask_uncancellable()
        self._in_doubt = False
        unsure = self._sending.ambiguous or self._cancelled
        refused = (
            outcome.status == api.OutcomeStatus.UNKNOWN_TOO_OLD and not unsure
        )  # by apply, and for good (M6)
        return None if refused or outcome.status == api.OutcomeStatus.ABORTED else outcome

    async def _start_over(self) -> api.Outcome | None:
        """Abort the attempt and go on as its successor. Returns the outcome instead if a late copy has committed it."""
        txn = self._txn
        self._in_doubt = True
        successor = await txn.transfer_locks()
        if (outcome := await self._unless_aborted()) is not None:
            return outcome
        if self._cancelled:
            raise asyncio.CancelledError
        spans = self._asked or [(key, key) for key in self._keys]
        await recovery.resolve(self._sender, txn.attempt, Timestamp(0), spans, (b"", b""), self._deadline_us)
        await txn.release(self._keys)
        txn.become(successor)
        self._reset()
        return None

    def _candidate(self) -> Timestamp:
        """Propose a timestamp above everything that was read: each range knows only its own versions (T5)."""
        clock = self._gateway.clock
        return max(clock.latest(), clock.now(), Timestamp(self._txn.newest + 1), self._txn.not_before)

    def _conclude(self, outcome: api.Outcome) -> Timestamp:
        """Report the recorded outcome, and nothing else, to the caller (M7)."""
        txn = self._txn
        txn.over = True
        if outcome.status == api.OutcomeStatus.COMMITTED:
            self._gateway.clock.observe(outcome.at)
            if self._undecided:
                done = partial(self._gateway.unregister, txn)
                alone = partial(self._finish, outcome)
                self._gateway.finisher.finish(
                    Unfinished(
                        txn.attempt,
                        self._anchor,
                        outcome.at,
                        self._prepared,
                        bool(txn.contended),
                        done,
                        alone,
                    )
                )
            elif self._prepared or self._parallel:
                txn.finishing = self._gateway.spawn(self._finish(outcome), "resolve")
            else:
                self._gateway.unregister(txn)
            return outcome.at
        self._gateway.unregister(txn)
        if outcome.status == api.OutcomeStatus.ABORTED:
            if self._prepared or self._parallel:
                txn.finishing = self._gateway.spawn(self._abort(), "abort")
            error = txn.dead("it was aborted while its commit was under way")
            if self._cancelled:  # a retry error would make the cancelled caller retry
                raise asyncio.CancelledError from error
            raise error
        raise OutcomeUnknownError("the outcome of the commit is no longer recorded")

    async def _give_up(self) -> None:
        """Release the locks, or abort what was prepared. The attempt cannot commit any more."""
        if not self._asked:
            await self._txn.rollback()
            return
        self._txn.over = True
        self._txn.finishing = self._gateway.spawn(self._abort(), "abort")

    # -- one phase -----------------------------------------------------------------------------------------

    async def _one_phase(self, candidate: Timestamp, small: bool) -> api.Outcome | None:
        """Commit in one phase if all locks lie in one range (M2). Returns None if they do not, or are too many."""
        txn = self._txn
        keys = self._keys
        if len(txn.spans) > CHECKED_LOCKS_MAX or txn.optimistic_pages:
            return None
        descriptor = self._sender.cached(keys[0]) or await self._sender.route(keys[0], self._deadline_us)
        if not self._all_inside(descriptor) or not (small or self._fit_one_entry(keys)):
            return None
        request = api.OnePhase(
            txn.meta,
            txn.token_for(descriptor),
            list(map(_span_of, txn.spans)),
            list(zip(keys, map(self._writes.__getitem__, keys), strict=True)),
            self._anchor,
            candidate,
            txn.not_before,
            txn.not_after,
            self._unlocked,
            self._absent,
            txn.is_batch,
        )
        txn.seal()
        self._in_doubt = not request.token  # no lost token stops a late copy
        outcome = await self._decided(request, one_phase=True)
        if outcome is None:
            if self._unlocked:
                raise _Busy
            txn.sealed = False
        return outcome

    def _all_inside(self, descriptor: RangeDescriptor) -> bool:
        if self._keys[0] < descriptor.start or self._keys[-1] >= descriptor.end:
            return False
        for start, end, _ in self._txn.spans:
            if start < descriptor.start or (start >= descriptor.end if end is None else end > descriptor.end):
                return False
        return True

    async def _decided(self, request: api.OnePhase | api.Decide, *, one_phase: bool) -> api.Outcome | None:
        """Send the 1PC or the decision until there is an outcome (M7). A cancellation no longer cuts this short."""
        sending = self._sending
        sending.ambiguous = False  # of earlier requests, none could commit the attempt
        while True:
            try:
                response = await self._sender.send(self._anchor, request, self._sender.deadline_us(), sending)
            except (UnavailableError, asyncio.CancelledError) as error:
                if one_phase and not sending.copies:
                    raise
                self._cancelled = isinstance(error, asyncio.CancelledError)
                return await self._ask_uncancellable()
            if isinstance(response, api.Outcome):
                if response.status == api.OutcomeStatus.UNKNOWN_TOO_OLD and not sending.ambiguous:
                    raise self._txn.dead(
                        api.OUTLIVED_RETENTION
                    )  # apply refused it, and it was sent once (M6)
                return response
            if isinstance(response, api.Declined):
                self._in_doubt = True
                raise key_exists() if response.exists else _Busy
            if isinstance(response, api.Moved):
                if one_phase and not sending.ambiguous:
                    return None  # certainly not proposed: 2PC of the same attempt (R5)
                if one_phase:
                    return await self._ask_uncancellable()
                continue
            if isinstance(response, api.Wounded) and one_phase and not sending.ambiguous:
                raise self._txn.dead(response.reason, response.key, response.winner)
            if isinstance(response, api.Refused) and not sending.ambiguous:
                raise_refusal(response)  # certainly not proposed
            outcome = await self._ask_uncancellable()
            if (
                outcome.status == api.OutcomeStatus.UNKNOWN_TOO_OLD
                and isinstance(response, api.Wounded)
                and not sending.ambiguous
            ):
                raise self._txn.dead(response.reason)  # it was refused, and the reason is permanent (M5, M6)
            return outcome

    async def _ask_uncancellable(self) -> api.Outcome:
        """Ask for the outcome, deferring cancellation, which must not report an abort now. Only the node's shutdown
        ends the wait (M7)."""
        caller = asyncio.current_task()
        asking = self._gateway.spawn(self._ask(), "ask outcome")
        while True:
            if caller is not None:
                caller.uncancel()
            try:
                outcome: api.Outcome = await asyncio.shield(asking)
                return outcome
            except asyncio.CancelledError:
                if asking.cancelled():
                    raise
                self._cancelled = True

    async def _ask(self) -> api.Outcome:
        """Learn the definite outcome from the anchor."""
        deadline_us = self._sender.deadline_us()
        force = self._parallel and not self._undecided  # the client has not been answered (M8)
        try:
            return await recovery.ask_outcome(
                self._sender, self._txn.attempt, self._anchor, deadline_us, force=force
            )
        except TxndbError as error:
            self._txn.over = True
            self._gateway.unregister(self._txn)
            raise OutcomeUnknownError(
                "the commit was sent, and no quorum answers what became of it", detail=error.message
            ) from error

    # -- two phases ----------------------------------------------------------------------------------------

    async def _two_phase(self, small: bool) -> api.Outcome:
        if small and self._gateway.version_in_use >= Since.PARALLEL_COMMITS and not self._needs_validation():
            self._txn.seal()
            self._parallel = self._in_doubt = True
        try:
            bounds = await self._prepare_all(small)
        except _Decided as decided:
            return decided.outcome
        at = max(bounds)
        if self._parallel:
            return await self._after_commit_wait(at)
        if at < self._txn.not_before:
            at = self._txn.not_before
        await self._validate(at)
        if at > self._txn.not_after:  # its timestamp is final here (D1)
            raise self._txn.dead("its catalog lease ended before its commit timestamp")
        self._txn.seal()
        outcome = await self._decided(self._decision(at), one_phase=False)
        assert outcome is not None
        return outcome

    def _needs_validation(self) -> bool:
        """Whether the attempt has read something that it does not write (M4)."""
        writes = self._writes
        for start, end, _ in self._txn.spans:
            if end is not None or start not in writes:
                return True
        return bool(self._txn.optimistic_pages)

    async def _after_commit_wait(self, at: Timestamp) -> api.Outcome:
        """Return the outcome of a parallel commit once its timestamp has passed (M8, T3). If this node's clock cannot
        tell when that is, the anchor waits."""
        clock = self._gateway.clock
        self._undecided = True
        while clock.within_bound() and (wait_us := clock.wait_us_until_past(at)) <= FUTURE_US_MAX:
            if wait_us <= 0:
                return api.Outcome(api.OutcomeStatus.COMMITTED, at, [])
            await asyncio.sleep(wait_us / 1e6)
        return await self._ask_uncancellable()

    def _decision(self, at: Timestamp) -> api.Decide:
        return api.Decide(self._txn.meta, self._anchor, at, recovery.flatten(self._prepared))

    async def _prepare_all(self, small: bool) -> list[Timestamp]:
        """Prepare at every participant in parallel. The keys of a range that moved are grouped again (R5)."""
        bounds: list[Timestamp] = []
        todo = self._keys
        candidate = self._candidate()
        staged = False if small else None
        while todo:
            cached = self._sender.group(todo) if todo is self._keys else None
            groups = cached or await self._txn.by_range(todo, self._deadline_us)
            if staged is None:
                many = not all(self._fit_one_entry(keys) for _, keys in groups)
                staged = many and self._gateway.version_in_use >= Since.STAGED_COMMITS
            moved: list[Sequence[bytes]] = await gather(
                [self._prepare_parts(d, keys, candidate, bounds, staged) for d, keys in groups]
            )
            todo = [key for keys in moved for key in keys]
        return await self._bound_all(candidate) if staged else bounds

    async def _bound_all(self, candidate: Timestamp) -> list[Timestamp]:
        """Fix the bound at every participant after all parts are staged, so that readers wait only briefly (M3)."""
        ranges: dict[RangeId, list[recovery.SpanPair]] = {}
        for span in self._prepared:
            descriptor = await self._sender.route(span[0], self._deadline_us)
            ranges.setdefault(descriptor.range_id, []).append(span)
        found: list[list[Timestamp]] = await gather(
            [self._bound(spans, candidate) for spans in ranges.values()]
        )
        return [bound for bounds in found for bound in bounds]

    async def _bound(self, spans: list[recovery.SpanPair], candidate: Timestamp) -> list[Timestamp]:
        """Fix and return the bounds wherever the parts of one range now lie."""
        bounds: list[Timestamp] = []

        async def ask(key: bytes) -> recovery.SpanPair | None:
            request = api.FixBound(self._txn.meta, key, self._anchor, candidate)
            response = await self._sender.send(key, request, self._deadline_us)
            if isinstance(response, api.Moved):
                return None
            if not isinstance(response, api.BoundFixed):
                raise self._prepare_error(response)
            bounds.append(response.bound)
            return response.start, response.end

        await recovery.walk(spans, [], ask)
        return bounds

    async def _prepare_parts(
        self,
        descriptor: RangeDescriptor,
        keys: Sequence[bytes],
        candidate: Timestamp,
        bounds: list[Timestamp],
        staged: bool,
    ) -> Sequence[bytes]:
        """Prepare one range, part by part, and return the keys that have moved to another range."""
        for part in (keys,) if self._parallel else self._parts(keys):
            self._asked.append((part[0], part[-1]))
            bound = await self._prepare(descriptor, part, candidate, staged)
            if bound is None:
                return keys[keys.index(part[0]) :]
            bounds.append(bound)
            self._prepared.append((part[0], part[-1]))
        return []

    def _fit_one_entry(self, keys: Sequence[bytes]) -> bool:
        if len(keys) > ENTRY_WRITES_MAX:
            return False
        values = filter(None, map(self._writes.__getitem__, keys))
        return len(keys) == 1 or sum(map(len, keys)) + sum(map(len, values)) <= ENTRY_WRITE_BYTES_MAX

    def _parts(self, keys: Sequence[bytes]) -> Iterator[Sequence[bytes]]:
        """Yield parts of the keys whose writes fit one log entry. They are cut lazily, because cutting a whole large
        transaction would block the loop."""
        for first in range(0, len(keys), ENTRY_WRITES_MAX):
            part = keys[first : first + ENTRY_WRITES_MAX]
            if self._fit_one_entry(part):
                yield part
            else:
                yield from self._parts_by_size(part)

    def _parts_by_size(self, keys: Sequence[bytes]) -> Iterator[Sequence[bytes]]:
        part: list[bytes] = []
        size = 0
        for key in keys:
            value = self._writes[key]
            write_bytes = len(key) + (len(value) if value is not None else 0)
            size += write_bytes
            if part and size > ENTRY_WRITE_BYTES_MAX:
                yield part
                part = []
                size = write_bytes
            part.append(key)
        yield part

    async def _prepare(
        self, descriptor: RangeDescriptor, keys: Sequence[bytes], candidate: Timestamp, staged: bool
    ) -> Timestamp | None:
        txn = self._txn
        here = set(keys).__contains__
        request = api.Prepare(
            txn.meta,
            txn.token_for(descriptor),
            [],
            list(zip(keys, map(self._writes.__getitem__, keys), strict=True)),
            self._anchor,
            candidate,
            staged,
            list(filter(here, self._unlocked)),
            list(filter(here, self._absent)),
            self._parallel,
            txn.not_after,
            list(self._keys) if self._parallel and here(self._anchor) else [],
        )
        response = await self._sender.send(keys[0], request, self._deadline_us, self._sending)
        if isinstance(response, api.Prepared):
            return response.bound
        if isinstance(response, api.Moved):
            return None
        raise self._prepare_error(response)

    def _prepare_error(self, response: api.Response) -> Exception:
        """Return the error for a response that carries no bound."""
        raise_refused(response)
        if isinstance(response, api.Declined):
            return key_exists() if response.exists else _Busy()
        if isinstance(response, api.Outcome):
            if response.status == api.OutcomeStatus.COMMITTED:
                return _Decided(response)  # by a duplicate of its 1PC request, or by recovery (M8)
            return self._txn.dead("it was aborted by recovery")
        return self._txn.lost(response)

    async def _validate(self, at: Timestamp) -> None:
        """Everything read and not written is validated at the final c, at the ranges that hold it now (M4)."""
        todo: list[tuple[bytes, bytes | None, Token]] = []
        spans = self._txn.spans
        writes = self._writes
        for first in range(0, len(spans), CHECKED_LOCKS_MAX):
            if first:
                await asyncio.sleep(0)  # a bulk load has hundreds of thousands of locks
            part = spans[first : first + CHECKED_LOCKS_MAX]
            todo += [(s, e, t) for s, e, t in part if e is not None or s not in writes]
        while todo:
            parts = await self._txn.by_token(todo, self._deadline_us)
            answers = await gather(
                [self._txn.validate(token, spans, at, self._deadline_us) for _, token, spans in parts]
            )
            todo = [
                (start, end, token)
                for (_, token, spans), valid in zip(parts, answers, strict=True)
                if not valid
                for start, end in spans
            ]
        if self._txn.optimistic_pages:
            await self._txn.validate_optimistic(at)

    # -- afterwards ----------------------------------------------------------------------------------------

    async def _finish(self, outcome: api.Outcome) -> None:
        """Resolve the participants of a committed attempt, release what was only read."""
        deadline_us = self._sender.deadline_us(BACKGROUND_TIMEOUT_US)
        txn = self._txn
        try:
            if self._parallel:  # it has read only what it writes
                await self._resolve(outcome, deadline_us)
            else:
                await gather([self._resolve(outcome, deadline_us), txn.release(self._keys)])
        except UnavailableError:
            return  # recovery by the leaseholders goes on: the gateway no longer vouches for the attempt
        finally:
            self._gateway.unregister(txn)

    async def _resolve(self, outcome: api.Outcome, deadline_us: int) -> None:
        if self._undecided:
            outcome = await self._record(outcome.at, deadline_us)
        sender = self._sender
        attempt = self._txn.attempt
        done = (outcome.start, outcome.end)
        if self._gateway.version_in_use < Since.PARALLEL_COMMITS:
            await recovery.finish_decided(
                sender, attempt, self._anchor, outcome.at, self._asked, done, deadline_us
            )
        else:
            await recovery.resolve(sender, attempt, outcome.at, self._asked, done, deadline_us)
            self._gateway.finisher.forget(attempt, self._anchor)

    async def _record(self, at: Timestamp, deadline_us: int) -> api.Outcome:
        """Record a parallel commit at its anchor. No participant may resolve earlier: recovery would take the missing
        prepare record for a reason to abort (M8)."""
        while True:
            response = await self._sender.send(self._anchor, self._decision(at), deadline_us)
            if isinstance(response, api.Outcome) and response.status == api.OutcomeStatus.COMMITTED:
                return response
            if not isinstance(response, api.Moved):
                raise UnavailableError(f"the anchor answered {type(response).__name__} to a decision")

    async def _abort(self) -> None:
        """Record ABORTED at the anchor, drop what was prepared; release the rest whether the anchor answers or not."""
        txn = self._txn
        deadline_us = self._sender.deadline_us(BACKGROUND_TIMEOUT_US)
        try:
            await gather([self._drop_prepared(deadline_us), txn.release(self._keys)])
        except UnavailableError:
            return
        finally:
            self._gateway.unregister(txn)

    async def _drop_prepared(self, deadline_us: int) -> None:
        attempt = self._txn.attempt
        outcome = await recovery.ask_outcome(self._sender, attempt, self._anchor, deadline_us)
        if outcome.status == api.OutcomeStatus.ABORTED:
            await recovery.resolve(self._sender, attempt, Timestamp(0), self._asked, (b"", b""), deadline_us)
