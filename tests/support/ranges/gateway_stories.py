"""What gateways ask of leaseholders, as stories: read-write transactions, snapshots, recoveries (`txndb.txn` in small).

A story yields a key and what to ask whoever holds it, and is sent the answer. Requests are made for the ranges as they
are, and delivered later: a split in between answers "moved", and what is left is asked anew, in parts cut elsewhere
(R5). Who delivers, and when, and how often, is `tests.support.ranges.leaseholder_world`'s business.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable
from random import Random
from typing import Protocol, TypeVar

from tests.support.ranges.lock_script import make_txn
from txndb.clock import Clock
from txndb.ids import TIMESTAMP_MAX, AttemptId, Timestamp
from txndb.ranges import api
from txndb.ranges.descriptor import RangeDescriptor
from txndb.ranges.lockitems import EXCLUSIVE, SHARED
from txndb.txn.recovery import SpanPair, flatten, unflatten

KEYS = [bytes([letter]) for letter in b"bcdefghijk"]
PART_KEYS_MAX = 3
NOWHERE = (b"", b"")

Asked = tuple[bytes, api.Request]
Result = TypeVar("Result")
Story = Generator[Asked, api.Response, Result]

WRITTEN = EXCLUSIVE
"""How keys are locked that are to be written (K2)."""

Again = api.Moved | api.NotLeaseholder
"""Answers after which a gateway looks where the key is now, and asks anew."""


class Lost(Exception):
    """The attempt lost its locks, or its gateway gave it up."""


class Surroundings(Protocol):
    """What a gateway knows."""

    rng: Random
    clock: Clock

    def descriptor_of(self, key: bytes) -> RangeDescriptor:
        """The range that holds a key."""


class Transaction:
    """What a story leaves behind for the judge."""

    def __init__(self, number: int, world: Surroundings) -> None:
        self.name = f"T{number}"
        self.world = world
        self.reads: list[tuple[bytes, bytes | None]] = []
        self.writes: dict[bytes, bytes | None] = {}
        self.told: api.Outcome | None = None
        """What its client was told; None: nothing yet."""

    def remember(self, keys: Iterable[bytes], values: Iterable[bytes | None]) -> None:
        """Note what was read."""
        self.reads += zip(keys, values, strict=True)


class Snapshot(Transaction):
    """A read-only transaction: some keys, or all, as of one timestamp (S1)."""

    def story(self) -> Story[None]:
        """Ask range by range until every key is read."""
        world = self.world
        at = world.clock.latest()
        todo = world.rng.sample(KEYS, world.rng.choice((3, 6, len(KEYS))))
        while todo:
            here = world.descriptor_of(todo[0])
            part = [key for key in todo if here.contains(key)]
            response = yield part[0], api.SnapshotGet(at, part)
            if isinstance(response, api.Values):
                self.remember(part, response.values)
                todo = [key for key in todo if key not in part]
        self.told = api.Outcome(api.OutcomeStatus.COMMITTED, at, [])


class Writer(Transaction):
    """One attempt of a read-write transaction: locks in any order, then a commit in one phase or two."""

    def __init__(self, number: int, world: Surroundings) -> None:
        super().__init__(number, world)
        rng = world.rng
        age = number + (10 if rng.random() < 0.8 else 0)  # K3: the others are retries, which keep theirs
        self.txn = make_txn(self.name, age)
        for key in sorted(rng.sample(KEYS, rng.randint(1, 6))):
            self.writes[key] = self.name.encode() if rng.random() < 0.9 else None
        self.anchor = min(self.writes)
        self.spans: list[tuple[bytes, bytes | None, bytes]] = []
        """What it locked, each under which token (K1)."""
        self.newest = Timestamp(0)
        self.asked: list[SpanPair] = []
        self.prepared: list[SpanPair] = []

    def story(self) -> Story[None]:
        """From the first lock to the last message after the commit."""
        try:
            yield from self._lock_everything()
            outcome = yield from self._one_phase()
            if outcome is None:
                outcome = yield from self._two_phases()
        except Lost:
            outcome = api.Outcome(api.OutcomeStatus.ABORTED, Timestamp(0), [])
            if self.asked:
                outcome = yield from ask_outcome(self.txn.attempt, self.anchor)
        self.told = outcome
        done = (outcome.start, outcome.end)
        if outcome.status == api.OutcomeStatus.COMMITTED:
            yield from finish(self.txn.attempt, self.anchor, outcome.at, self.prepared, done)
        else:
            yield from resolve(self.txn.attempt, Timestamp(0), self.asked, done)
        yield from self._release()

    def _release(self) -> Story[None]:
        """Wherever it may hold a lock, known or not."""
        key = KEYS[0]
        while key <= KEYS[-1]:
            yield key, api.Release(self.txn, self._token_at(key), key)
            key = self.world.descriptor_of(key).end

    # -- locks ---------------------------------------------------------------------------------------------

    def _lock_everything(self) -> Story[None]:
        rng = self.world.rng
        written = rng.sample(list(self.writes), len(self.writes))
        read = [key for key in KEYS if key not in self.writes and rng.random() < 0.2]
        if rng.random() < 0.2:
            yield from self._scan(*sorted(rng.sample(KEYS, 2)))
        if rng.random() < 0.5:
            yield from self._get(read, SHARED)
            read = []
        yield from self._get(written, WRITTEN)
        yield from self._get(read, SHARED)

    def _get(self, todo: list[bytes], mode: int) -> Story[None]:
        while todo:
            part = self._first_part(todo)
            response = yield part[0], api.Get(self.txn, self._token_at(part[0]), part, mode)
            if isinstance(response, api.Values):
                self._locked([(key, None) for key in part], response)
                self.remember(part, response.values)
                todo = [key for key in todo if key not in part]
            else:
                must_ask_again(response)

    def _first_part(self, todo: list[bytes]) -> list[bytes]:
        """Some keys of one range; how many differs from time to time."""
        here = self.world.descriptor_of(todo[0])
        return [key for key in todo if here.contains(key)][: self.world.rng.randint(1, PART_KEYS_MAX)]

    def _scan(self, start: bytes, end: bytes) -> Story[None]:
        while start < end:
            high = min(end, self.world.descriptor_of(start).end)
            token = self._token_at(start)
            response = yield start, api.Scan(self.txn, token, start, high, SHARED, 0, False, b"")
            if isinstance(response, api.Rows):
                self._locked([(start, high)], response)
                rows, within = dict(response.rows), [key for key in KEYS if start <= key < high]
                self.remember(within, [rows.get(key) for key in within])
                start = high
            else:
                must_ask_again(response)

    def _token_at(self, key: bytes) -> bytes:
        """That of any span held in the range of the key (R3); b"" before the first."""
        here = self.world.descriptor_of(key)
        for start, end, token in self.spans:
            if start < here.end and (start >= here.start if end is None else end > here.start):
                return token
        return b""

    def _locked(self, spans: list[api.Span], response: api.Values | api.Rows) -> None:
        if self._token_at(spans[0][0]) not in (b"", response.token):
            raise Lost  # K1: two entries of one attempt
        self.spans += [(start, end, response.token) for start, end in spans]
        self.newest = max(self.newest, response.newest)

    # -- commit --------------------------------------------------------------------------------------------

    def _candidate(self) -> Timestamp:
        return max(self.world.clock.latest(), Timestamp(self.newest + 1))  # T5

    def _one_phase(self) -> Story[api.Outcome | None]:
        """M2. None: its locks do not lie in one range, or no longer."""
        here = self.world.descriptor_of(self.anchor)
        if any(start < here.start or (end or start + b"\0") > here.end for start, end, _ in self.spans):
            return None
        if self.world.rng.random() < 0.5:
            return None  # as if its writes did not fit one entry
        request = api.OnePhase(
            self.txn,
            self._token_at(self.anchor),
            [(start, end) for start, end, _ in self.spans],
            list(self.writes.items()),
            self.anchor,
            self._candidate(),
            Timestamp(0),
            TIMESTAMP_MAX,
        )
        ambiguous = False
        while True:
            response = yield self.anchor, request
            if isinstance(response, api.Outcome):
                return response
            if isinstance(response, api.NotLeaseholder):
                ambiguous = ambiguous or response.unknown
            elif ambiguous:  # M7
                return (yield from ask_outcome(self.txn.attempt, self.anchor))
            else:
                must_ask_again(response)
                return None

    def _two_phases(self) -> Story[api.Outcome]:
        rng = self.world.rng
        at, candidate, todo = Timestamp(0), self._candidate(), list(self.writes)
        while todo:
            part = self._first_part(todo)
            self.asked.append((part[0], part[-1]))
            writes = [(key, self.writes[key]) for key in part]
            locks: list[api.Span] = [(key, None) for key in part]
            token = self._token_at(part[0])
            response = yield part[0], api.Prepare(self.txn, token, locks, writes, self.anchor, candidate)
            if isinstance(response, api.Prepared):
                at = max(at, response.bound)
                self.prepared.append((part[0], part[-1]))
                todo = todo[len(part) :]
            elif isinstance(response, api.Outcome) and response.status == api.OutcomeStatus.COMMITTED:
                return response  # in one phase, by a message that came again after its answer
            else:
                must_ask_again(response)
            if rng.random() < 0.04:
                raise Lost  # its client is gone
        yield from self._validate(at)
        while True:
            response = yield self.anchor, api.Decide(self.txn, self.anchor, at, flatten(self.prepared))
            if isinstance(response, api.Outcome):
                return response
            if not isinstance(response, Again):
                return (yield from ask_outcome(self.txn.attempt, self.anchor))

    def _validate(self, at: Timestamp) -> Story[None]:
        """M4: what was read and is not written, at the final c, wherever it is now."""
        todo = [span for span in self.spans if span[1] is not None or span[0] not in self.writes]
        while todo:
            start, end, token = todo.pop()
            here = self.world.descriptor_of(start)
            if end is not None and end > here.end:
                todo.append((here.end, end, token))
                end = here.end
            response = yield start, api.Validate(self.txn, token, [(start, end)], at)
            if not isinstance(response, api.Ok):
                must_ask_again(response)
                todo.append((start, end, token))


def must_ask_again(response: api.Response) -> None:
    """Whatever else was answered says that the attempt lost."""
    if not isinstance(response, Again):
        raise Lost


# -- what also a stranger may do for an attempt ----------------------------------------------------------------


def ask_outcome(attempt: AttemptId, anchor: bytes) -> Story[api.Outcome]:
    """M7: the recorded outcome, or ABORTED, recorded now."""
    while True:
        response = yield anchor, api.Recover(attempt, anchor)
        if isinstance(response, api.Outcome):
            return response


def resolve(
    attempt: AttemptId, at: Timestamp, spans: list[SpanPair], done: SpanPair = NOWHERE
) -> Story[None]:
    """R3, R5: by key, until the intervals that the answers name cover every span."""
    covered = [done]
    for first, last in spans:
        key = first
        while key <= last:
            end = next((end for start, end in covered if start <= key < end), None)
            if end is not None:
                key = end
                continue
            response = yield key, api.Resolve(attempt, at, [key])
            if isinstance(response, api.Resolved):
                covered.append((response.start, response.end))


def finish(
    attempt: AttemptId, anchor: bytes, at: Timestamp, spans: list[SpanPair], done: SpanPair = NOWHERE
) -> Story[None]:
    """M5: resolve every participant of a committed attempt, then let the record lose them."""
    yield from resolve(attempt, at, spans, done)
    while not isinstance((yield anchor, api.Forget(attempt, anchor)), api.Ok):
        pass


def recover(attempt: AttemptId, anchor: bytes, own: SpanPair) -> Story[None]:
    """M7: end what a dead gateway left prepared, seen from the participant that holds `own`."""
    outcome = yield from ask_outcome(attempt, anchor)
    if outcome.status == api.OutcomeStatus.COMMITTED:
        yield from finish(attempt, anchor, outcome.at, unflatten(outcome.participants) or [own])
    else:
        yield from resolve(attempt, Timestamp(0), [own])
