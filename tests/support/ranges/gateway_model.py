"""A small model of the transaction coordinator (the gateway, `txndb.txn`), for testing leaseholders.

It runs read-write transactions, snapshot reads and the recovery of abandoned transactions. Each is a generator that
yields a key and a request for that key's leaseholder, and receives the response. If the range splits before the request
arrives, the response is `Moved`, and the model groups the remaining keys by range again and resends them (rule R5). The
module `leaseholder_world` decides when and how often each request is delivered.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable
from random import Random
from typing import Protocol, TypeVar

from tests.support.ranges.lock_script import make_txn
from txndb.clock import Clock
from txndb.primitives.ids import TIMESTAMP_MAX, AttemptId, Timestamp
from txndb.ranges import api
from txndb.ranges.descriptor import RangeDescriptor
from txndb.ranges.lockitems import EXCLUSIVE, SHARED
from txndb.txn.recovery import SpanPair, flatten, unflatten

KEYS = [bytes([letter]) for letter in b"bcdefghijk"]
PART_KEYS_MAX = 3
EMPTY_SPAN = (b"", b"")

KeyedRequest = tuple[bytes, api.Request]
Result = TypeVar("Result")
Procedure = Generator[KeyedRequest, api.Response, Result]

WRITTEN = EXCLUSIVE
"""The mode in which a transaction must lock a key before it writes that key (rule K2)."""

Redirect = api.Moved | api.NotLeaseholder
"""The responses after which a gateway looks up the key's range again and resends the request."""


class AttemptAborted(Exception):
    """Raised when a transaction attempt has lost its locks or was abandoned by its coordinator (the gateway)."""


class GatewayEnvironment(Protocol):
    """The clock, random generator and range lookup that the model transaction coordinator (gateway) uses."""

    rng: Random
    clock: Clock

    def descriptor_of(self, key: bytes) -> RangeDescriptor:
        """Return the descriptor of the range that contains `key`."""


class Transaction:
    """The reads, writes and outcome of a transaction, recorded to check atomicity and serializability after the run."""

    def __init__(self, number: int, world: GatewayEnvironment) -> None:
        self.name = f"T{number}"
        self.world = world
        self.reads: list[tuple[bytes, bytes | None]] = []
        self.writes: dict[bytes, bytes | None] = {}
        self.reported_outcome: api.Outcome | None = None
        """The outcome that was reported to the client, or None if there is none yet."""

    def record_reads(self, keys: Iterable[bytes], values: Iterable[bytes | None]) -> None:
        """Record the values that were read."""
        self.reads += zip(keys, values, strict=True)


class Snapshot(Transaction):
    """A read-only transaction that reads some or all keys at one timestamp (rule S1)."""

    def run(self) -> Procedure[None]:
        """Read a random sample of keys at one timestamp, sending a request to each range that contains some of them."""
        world = self.world
        at = world.clock.latest()
        todo = world.rng.sample(KEYS, world.rng.choice((3, 6, len(KEYS))))
        while todo:
            here = world.descriptor_of(todo[0])
            part = [key for key in todo if here.contains(key)]
            response = yield part[0], api.SnapshotGet(at, part)
            if isinstance(response, api.Values):
                self.record_reads(part, response.values)
                todo = [key for key in todo if key not in part]
        self.reported_outcome = api.Outcome(api.OutcomeStatus.COMMITTED, at, [])


class Writer(Transaction):
    """A model of a read-write transaction on random keys, which is not retried if it aborts.

    It locks its keys in random order, and then runs a one-phase or two-phase commit.
    """

    def __init__(self, number: int, world: GatewayEnvironment) -> None:
        super().__init__(number, world)
        rng = world.rng
        # A fifth of the attempts act as retries, which keep an older age (K3).
        age = number + (10 if rng.random() < 0.8 else 0)
        self.txn = make_txn(self.name, age)
        for key in sorted(rng.sample(KEYS, rng.randint(1, 6))):
            self.writes[key] = self.name.encode() if rng.random() < 0.9 else None
        self.anchor = min(self.writes)
        self.spans: list[tuple[bytes, bytes | None, bytes]] = []
        """The keys and key spans that the transaction has locked, as (start, end, token). `end` is None for one key.

        The token identifies the transaction's entry in the range's lock table, and reveals lost locks (rule K1).
        """
        self.newest = Timestamp(0)
        self.asked: list[SpanPair] = []
        self.prepared: list[SpanPair] = []

    def run(self) -> Procedure[None]:
        """Run the transaction: take its locks, try to commit, resolve its prepared writes and release the locks."""
        try:
            yield from self._lock_everything()
            outcome = yield from self._one_phase()
            if outcome is None:
                outcome = yield from self._two_phases()
        except AttemptAborted:
            outcome = api.Outcome(api.OutcomeStatus.ABORTED, Timestamp(0), [])
            if self.asked:
                outcome = yield from ask_outcome(self.txn.attempt, self.anchor)
        self.reported_outcome = outcome
        done = (outcome.start, outcome.end)
        if outcome.status == api.OutcomeStatus.COMMITTED:
            yield from finish(self.txn.attempt, self.anchor, outcome.at, self.prepared, done)
        else:
            yield from resolve(self.txn.attempt, Timestamp(0), self.asked, done)
        yield from self._release()

    def _release(self) -> Procedure[None]:
        """Send a request to release the transaction's locks to every range.

        This includes ranges with no known locks, because the response that granted a lock may have been lost.
        """
        key = KEYS[0]
        while key <= KEYS[-1]:
            yield key, api.Release(self.txn, self._token_at(key), key)
            key = self.world.descriptor_of(key).end

    # -- locks ---------------------------------------------------------------------------------------------

    def _lock_everything(self) -> Procedure[None]:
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

    def _get(self, todo: list[bytes], mode: int) -> Procedure[None]:
        while todo:
            part = self._first_part(todo)
            response = yield part[0], api.Get(self.txn, self._token_at(part[0]), part, mode)
            if isinstance(response, api.Values):
                self._locked([(key, None) for key in part], response)
                self.record_reads(part, response.values)
                todo = [key for key in todo if key not in part]
            else:
                require_redirect(response)

    def _first_part(self, todo: list[bytes]) -> list[bytes]:
        """Choose the keys for the next request: up to `PART_KEYS_MAX` keys of `todo`, all in its first key's range."""
        here = self.world.descriptor_of(todo[0])
        return [key for key in todo if here.contains(key)][: self.world.rng.randint(1, PART_KEYS_MAX)]

    def _scan(self, start: bytes, end: bytes) -> Procedure[None]:
        while start < end:
            high = min(end, self.world.descriptor_of(start).end)
            token = self._token_at(start)
            response = yield start, api.Scan(self.txn, token, start, high, SHARED, 0, False, b"")
            if isinstance(response, api.Rows):
                self._locked([(start, high)], response)
                rows, within = dict(response.rows), [key for key in KEYS if start <= key < high]
                self.record_reads(within, [rows.get(key) for key in within])
                start = high
            else:
                require_redirect(response)

    def _token_at(self, key: bytes) -> bytes:
        """Return the id (token) of this transaction's lock table entry in the range that contains `key`.

        Return b"" if the transaction has no locks in that range. The lookup uses the range's current bounds, because a
        request must stay within one range (rule R3).
        """
        here = self.world.descriptor_of(key)
        for start, end, token in self.spans:
            if start < here.end and (start >= here.start if end is None else end > here.start):
                return token
        return b""

    def _locked(self, spans: list[api.Span], response: api.Values | api.Rows) -> None:
        if self._token_at(spans[0][0]) not in (b"", response.token):
            raise AttemptAborted  # A new token means that the earlier locks were lost (K1).
        self.spans += [(start, end, response.token) for start, end in spans]
        self.newest = max(self.newest, response.newest)

    # -- commit --------------------------------------------------------------------------------------------

    def _candidate(self) -> Timestamp:
        return max(self.world.clock.latest(), Timestamp(self.newest + 1))  # above every version read (T5)

    def _one_phase(self) -> Procedure[api.Outcome | None]:
        """Try to commit with a single request to one range (one-phase commit, rule M2), and return the outcome.

        Return None if the caller must use two-phase commit instead, for example because the locks span several ranges.
        """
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
            elif ambiguous:  # An earlier request may have committed (M7).
                return (yield from ask_outcome(self.txn.attempt, self.anchor))
            else:
                require_redirect(response)
                return None

    def _two_phases(self) -> Procedure[api.Outcome]:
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
                return response  # A late duplicate of the one-phase request has committed.
            else:
                require_redirect(response)
            if rng.random() < 0.04:
                raise AttemptAborted  # Simulate a client that disconnects.
        yield from self._validate(at)
        while True:
            response = yield self.anchor, api.Decide(self.txn, self.anchor, at, flatten(self.prepared))
            if isinstance(response, api.Outcome):
                return response
            if not isinstance(response, Redirect):
                return (yield from ask_outcome(self.txn.attempt, self.anchor))

    def _validate(self, at: Timestamp) -> Procedure[None]:
        """Check that the transaction's read locks are still held at the commit timestamp `at` (rule M4).

        Each request goes to the range that currently contains the locked keys.
        """
        todo = [span for span in self.spans if span[1] is not None or span[0] not in self.writes]
        while todo:
            start, end, token = todo.pop()
            here = self.world.descriptor_of(start)
            if end is not None and end > here.end:
                todo.append((here.end, end, token))
                end = here.end
            response = yield start, api.Validate(self.txn, token, [(start, end)], at)
            if not isinstance(response, api.Ok):
                require_redirect(response)
                todo.append((start, end, token))


def require_redirect(response: api.Response) -> None:
    """Raise `AttemptAborted` unless the response is a `Redirect`, which means that the request can be retried."""
    if not isinstance(response, Redirect):
        raise AttemptAborted


# -- steps shared by gateways and recovery ----------------------------------------------------------------------


def ask_outcome(attempt: AttemptId, anchor: bytes) -> Procedure[api.Outcome]:
    """Ask whether a transaction attempt committed, and abort it if it is undecided (rule M7).

    The request goes to the range that stores the transaction record, which contains the key `anchor`.
    """
    while True:
        response = yield anchor, api.Recover(attempt, anchor)
        if isinstance(response, api.Outcome):
            return response


def resolve(
    attempt: AttemptId, at: Timestamp, spans: list[SpanPair], done: SpanPair = EMPTY_SPAN
) -> Procedure[None]:
    """Commit a transaction's prepared writes at timestamp `at`, or abort them if `at` is zero.

    `spans` lists the first and last key of each group of prepared writes, and `done` is a key interval to skip. A split
    may have spread a span over several ranges (rules R3 and R5). Each response therefore names the interval that it
    resolved, and the next request starts after that interval.
    """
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
    attempt: AttemptId, anchor: bytes, at: Timestamp, spans: list[SpanPair], done: SpanPair = EMPTY_SPAN
) -> Procedure[None]:
    """Clean up after a committed transaction (rule M5).

    First commit its prepared writes in `spans`. Then tell the range that stores the transaction record, which contains
    the key `anchor`, that it no longer needs to keep the list of participants.
    """
    yield from resolve(attempt, at, spans, done)
    while not isinstance((yield anchor, api.Forget(attempt, anchor)), api.Ok):
        pass


def recover(attempt: AttemptId, anchor: bytes, own: SpanPair) -> Procedure[None]:
    """Determine the outcome of a transaction whose coordinator crashed, and resolve its prepared writes (rule M7).

    `own` is the key span of the prepared writes in the range that starts the recovery.
    """
    outcome = yield from ask_outcome(attempt, anchor)
    if outcome.status == api.OutcomeStatus.COMMITTED:
        yield from finish(attempt, anchor, outcome.at, unflatten(outcome.participants) or [own])
    else:
        yield from resolve(attempt, Timestamp(0), [own])
