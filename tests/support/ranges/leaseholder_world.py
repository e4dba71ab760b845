"""A randomized test harness that runs transactions against leaseholders while injecting faults.

Model gateways (`gateway_model`) run the transactions while ranges split, leases are transferred, leaders change and
lose their last proposals, replicas change, and gateways crash. Messages are delayed, duplicated, or delivered after
they were resent. The seed determines the whole run.

Checked after every event:

1. Every leaseholder, lock table and replicated state passes its own `validate()`.
2. A serving leaseholder locks all prepared writes exclusively, so that no key has two writers (L1, R4).
3. No request is answered twice.

Checked at the end, after the faults have stopped and all messages are delivered:

4. Progress: every transaction ends, and no lock, prepare record or unfinished decision is left.
5. Atomicity: the engine holds all writes of the committed transactions, and no others.
6. Serializability: running the transactions and snapshots serially in timestamp order gives the same reads.

Real-time order is not checked, because there is only one clock.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import accumulate
from random import Random

from tests.support.golden import parse_command
from tests.support.ranges.gateway_model import (
    KEYS,
    KeyedRequest,
    Procedure,
    Snapshot,
    Transaction,
    Writer,
    finish,
    recover,
)
from tests.support.ranges.range_script import (
    RangeScript,
    ScriptRange,
    format_response,
    format_stamp,
    prepared_writes,
)
from txndb.exceptions import TxndbError
from txndb.primitives.ids import TIMESTAMP_MAX, AttemptId, RangeId, ReplicaId, Timestamp
from txndb.ranges import api, keys
from txndb.ranges.descriptor import RangeDescriptor
from txndb.ranges.lockitems import EXCLUSIVE
from txndb.ranges.locks import EntryState, LockEntry
from txndb.storage import mvcc
from txndb.txn.recovery import unflatten

TRANSACTIONS = 8
CONCURRENT_MAX = 4
RANGES_MAX = 5
STEPS_MAX = 3000
SETTLING_ROUNDS_MAX = 200
LINES_SHOWN = 60


class Violation(AssertionError):
    """Raised when a run violates a checked property, such as atomicity, serializability or progress."""


class GatewayTask:
    """A transaction, or the recovery of an abandoned transaction, that a model coordinator (gateway) is running."""

    def __init__(self, procedure: Procedure[None]) -> None:
        self._procedure = procedure
        self.next_request: KeyedRequest | None = next(procedure)
        """The next request to deliver."""
        self.pending_response: api.Response | None = None
        """The response that has arrived and is not processed yet."""

    def advance(self) -> bool:
        """Resume the task's generator with the pending response, if any. Return False if the generator has finished."""
        if self.pending_response is not None:
            pending_response, self.pending_response = self.pending_response, None
            try:
                self.next_request = self._procedure.send(pending_response)
            except StopIteration:
                return False
        return True


class LeaseholderWorld(RangeScript):
    """One randomized run of transactions against real leaseholders, with injected faults and delayed messages.

    A random generator seeded with `seed` picks each next event, so the run is reproducible.
    """

    def __init__(self, seed: int) -> None:
        super().__init__()
        self.rng = Random(seed)
        self._command(f"range E={self.rng.choice((0, 0, 50))}")
        self._command("time 1000")
        self.begun: list[Transaction] = []
        self.gateway_tasks: dict[bytes, GatewayTask] = {}
        """The running transactions by attempt id, and the running snapshot reads by name."""
        self.recoveries: dict[bytes, GatewayTask] = {}
        """The running recoveries of abandoned transactions, by attempt id."""
        self._waiting_tasks: dict[int, GatewayTask | None] = {}
        """The task that waits for each request's response, or None if the response will be ignored."""
        self._late: list[KeyedRequest] = []
        self._next_range = 2
        self._lines_checked = 0
        self._lateness = self.rng.choice((0.3, 0.6, 0.9))
        fault_rate = self.rng.choice((0, 0.3, 1))
        events: dict[Callable[[], None], float] = {
            self._deliver: 50,
            self._apply_some: 10,
            self._pass_time: 8,
            self._begin_transaction: 5,
            self._deliver_late: 25,
            self._recover_abandoned: 1,
            self._split: 2 * fault_rate,
            self._transfer: 0.6 * fault_rate,
            self._lose_term: 0.6 * fault_rate,
            self._change_replicas: 0.5 * fault_rate,
            self._lose_gateway: 0.2 * fault_rate,
        }
        self._events, self._weights = list(events), list(accumulate(events.values()))

    # -- main loop -----------------------------------------------------------------------------------------

    def run(self) -> None:
        """Run transactions under random faults, let them finish without faults, and check their reads and writes."""
        for _ in range(self.rng.randint(0, 2)):
            self._split()
            self._apply_to(len(self.at.log))
        for _ in range(STEPS_MAX):
            self.rng.choices(self._events, cum_weights=self._weights)[0]()
            self._process_responses()
            self._check_invariants()
            if len(self.begun) == TRANSACTIONS and not self.gateway_tasks:
                break
        self._settle()
        self._check_history()

    def count_committed(self) -> int:
        """Count the read-write transactions that were reported as committed."""
        reported = [
            each.reported_outcome for each in self.begun if each.writes and each.reported_outcome is not None
        ]
        return sum(outcome.status == api.OutcomeStatus.COMMITTED for outcome in reported)

    def trace_tail(self) -> str:
        """Return the last lines of the trace."""
        return "\n".join(self.lines[-LINES_SHOWN:])

    def _settle(self) -> None:
        """Run without faults until all transactions and recoveries have finished."""
        for _ in range(SETTLING_ROUNDS_MAX):
            while self._late:
                self._deliver_late()
            self._lateness = 0
            self._deliver()
            for each in list(self.ranges.values()):
                self.at = each
                self._apply_to(len(each.log))
            self._recover_abandoned()
            self._command("time 1000")
            self._process_responses()
            self._check_invariants()
            if not self.gateway_tasks and not self.recoveries and all(map(is_at_rest, self.ranges.values())):
                return
        raise Violation(
            f"the ranges did not become idle; still running: {[*self.gateway_tasks, *self.recoveries]}"
        )

    def _command(self, line: str) -> None:
        """Run one command in the syntax of the golden scripts."""
        self.say(line)
        command = parse_command(line, len(self.lines))
        getattr(self, f"_do_{command.name}")(command)

    # -- messages ------------------------------------------------------------------------------------------

    def descriptor_of(self, key: bytes) -> RangeDescriptor:
        """Return the descriptor of the range that contains `key`."""
        return self._holder_of(key).state.descriptor

    def _holder_of(self, key: bytes) -> ScriptRange:
        return next(each for each in self.ranges.values() if each.state.descriptor.contains(key))

    def on_answer(self, handle: int, response: api.Response) -> None:
        """Pass a response to the task that waits for it."""
        self.say(f"#{handle} {format_response(response)}")
        if handle not in self._waiting_tasks:
            raise Violation(f"request {handle} was answered twice")
        gateway_task = self._waiting_tasks.pop(handle)
        if gateway_task is not None:
            gateway_task.pending_response = response

    def _send_to_leaseholder(self, asked: KeyedRequest, gateway_task: GatewayTask | None) -> None:
        key, request = asked
        self.requests += 1
        handle = self.requests
        self._waiting_tasks[handle] = gateway_task
        holder = self._holder_of(key)
        self.say(f"#{handle} to r{holder.state.range_id}: {format_request(request)}")
        response = holder.leaseholder.handle(request, handle)
        holder.carry_out()
        if response is not None:
            self.on_answer(handle, response)

    def _deliver(self) -> None:
        """Deliver one request. It may also be duplicated, or delayed until after its sender has timed out."""
        under_way = [*self.gateway_tasks.values(), *self.recoveries.values()]
        ready = [each for each in under_way if each.next_request is not None]
        if ready:
            gateway_task = self.rng.choice(ready)
            asked, gateway_task.next_request = gateway_task.next_request, None
            assert asked is not None
            again = self.rng.random() < self._lateness
            if again:
                self._late.append(asked)
            if again and self.rng.random() < 0.5:
                self.say(f"late: {format_request(asked[1])}")
                gateway_task.pending_response = api.NotLeaseholder(RangeId(0), ReplicaId(0), True)
            else:
                self._send_to_leaseholder(asked, gateway_task)

    def _process_responses(self) -> None:
        for gateway_tasks in (self.gateway_tasks, self.recoveries):
            for attempt in [name for name, each in gateway_tasks.items() if not each.advance()]:
                del gateway_tasks[attempt]

    def _deliver_late(self) -> None:
        if self._late:
            self._send_to_leaseholder(self._late.pop(self.rng.randrange(len(self._late))), None)

    # -- gateways ------------------------------------------------------------------------------------------

    def _begin_transaction(self) -> None:
        if len(self.begun) == TRANSACTIONS or len(self.gateway_tasks) == CONCURRENT_MAX:
            return
        number = len(self.begun) + 1
        if self.rng.random() < 0.3:
            snapshot = Snapshot(number, self)
            self.begun.append(snapshot)
            self.gateway_tasks[snapshot.name.encode()] = GatewayTask(snapshot.run())
        else:
            writer = Writer(number, self)
            self.begun.append(writer)
            self.gateway_tasks[writer.txn.attempt] = GatewayTask(writer.run())

    def _lose_gateway(self) -> None:
        """Abandon a random running transaction, as if its gateway had crashed."""
        if self.gateway_tasks:
            attempt = self.rng.choice(list(self.gateway_tasks))
            dead = self.gateway_tasks.pop(attempt)
            self.say(f"lost: {attempt!r}")
            for handle, gateway_task in self._waiting_tasks.items():
                if gateway_task is dead:
                    self._waiting_tasks[handle] = None

    def _recover_abandoned(self) -> None:
        """Start cleaning up after the transactions whose coordinator (gateway) is gone.

        A transaction that was still active loses its locks (rule K5). For a prepared one, a recovery task determines
        the outcome (rule M7). For a committed one, a task resolves the remaining prepared writes (rule M5).
        """
        for each in self.ranges.values():
            holder = each.leaseholder
            if not holder.serving:
                continue
            for entry in list(holder.locks.entries.values()):
                if entry.state not in (EntryState.ACTIVE, EntryState.PREPARED):
                    continue
                if entry.attempt in self.gateway_tasks or entry.attempt in self.recoveries:
                    continue
                record = holder.drop_dead(entry.attempt)
                each.carry_out()
                if record is not None:
                    own = record.first_key(), record.last_key()
                    self._recover(entry.attempt, recover(entry.attempt, record.anchor, own))
            for decision in each.state.decisions.values():
                spans = unflatten(decision.participants)
                self._recover(decision.attempt, finish(decision.attempt, decision.anchor, decision.at, spans))

    def _recover(self, attempt: AttemptId, procedure: Procedure[None]) -> None:
        if attempt not in self.gateway_tasks and attempt not in self.recoveries:
            self.recoveries[attempt] = GatewayTask(procedure)

    # -- ranges --------------------------------------------------------------------------------------------

    def _choose_range(self) -> ScriptRange:
        self.at = self.rng.choice(list(self.ranges.values()))
        return self.at

    def _apply_some(self) -> None:
        at = self._choose_range()
        self._apply_to(self.rng.randint(0, len(at.log)))

    def _apply_to(self, count: int) -> None:
        if count:
            self._command(f"on {self.at.state.range_id}")
            self._command(f"apply {count}")
            self._start_new_ranges()

    def _start_new_ranges(self) -> None:
        """Start a leaseholder for each range that a split has created.

        A random choice decides whether it inherits its locks from the range that was split (rule R1), or starts without
        that handover.
        """
        for number in range(2, self._next_range):
            if number not in self.ranges and self.engine.get(keys.settings_key(RangeId(number))) is not None:
                handed = number in self.handovers and self.rng.random() < 0.6
                self._command(f"birth {number}" + ("" if handed else " handover=no"))

    def _split(self) -> None:
        here = self._choose_range().state.descriptor
        cuts = [key for key in KEYS if here.start < key < here.end]
        if cuts and len(self.ranges) < RANGES_MAX:
            self._waiting_tasks[self.requests + 1] = None
            self._command(f"splitat {self.rng.choice(cuts).decode()} {self._next_range}")
            self._next_range += 1

    def _transfer(self) -> None:
        if self._choose_range().leaseholder.serving:
            self._command(f"on {self.at.state.range_id}")
            self._command("transfer")
            self._start_new_ranges()

    def _lose_term(self) -> None:
        lost = self.rng.randint(0, len(self._choose_range().log))
        self._command(f"on {self.at.state.range_id}")
        self._command(f"newterm lost={lost}")
        self._start_new_ranges()

    def _change_replicas(self) -> None:
        self._choose_range()
        self._command(f"replicas {self.rng.choice(('1', '1 2'))}")

    def _pass_time(self) -> None:
        self._command(f"time {self.rng.choice((10, 100, 1000))}")

    # -- checks ---------------------------------------------------------------------------------------------

    def _check_invariants(self) -> None:
        if len(self.lines) == self._lines_checked:
            return  # nothing happened
        self._lines_checked = len(self.lines)
        for each in self.ranges.values():
            each.leaseholder.validate()
            each.state.validate()
            if each.leaseholder.serving:
                self._check_prepared_locks(each)

    @staticmethod
    def _check_prepared_locks(each: ScriptRange) -> None:
        for attempt, record in each.state.prepares.items():
            entry = each.leaseholder.locks.entries.get(attempt)
            if entry is not None and entry.state is not EntryState.ACTIVE:
                if all(_is_exclusive(entry, key) for key, _ in prepared_writes(each.state, record)):
                    continue
            where = f"range {each.state.range_id}"
            raise Violation(f"{where}: {attempt!r} is prepared without its locks: {entry}")

    def _check_history(self) -> None:
        outcomes = [(self._outcome_of(each), each) for each in self.begun]
        committed = [(o.at, not each.writes, each) for o, each in outcomes if o is not None and o.at]
        committed.sort(key=lambda each: each[:2])
        versions = {(key, at): value for at, _, each in committed for key, value in each.writes.items()}
        found = {(key, at): value for key in KEYS for at, value in self._versions_of(key)}
        if versions != found:
            wrong = sorted(versions.items() ^ found.items(), key=lambda item: item[0])
            summary = " ".join(f"{each.name}:{format_stamp(at)}" for at, _, each in committed)
            raise Violation(f"lost or uncommitted writes: {wrong}; committed: {summary}")
        state: dict[bytes, bytes | None] = {}
        for at, _, each in committed:
            for key, value in each.reads:
                if state.get(key) != value:
                    before = f"but the serial order gives {state.get(key)!r}"
                    raise Violation(f"{each.name} at {format_stamp(at)} read {value!r} of {key!r}, {before}")
            state.update(each.writes)

    def _outcome_of(self, each: Transaction) -> api.Outcome | None:
        """Return a transaction's outcome as reported to the client, or else as stored in its transaction record."""
        if each.reported_outcome is not None or not isinstance(each, Writer):
            return each.reported_outcome
        record = self._holder_of(each.anchor).state.outcome(each.txn.attempt, each.anchor)
        return None if record is None else api.Outcome(record.status, record.at, [])

    def _versions_of(self, key: bytes) -> list[tuple[Timestamp, bytes | None]]:
        found = []
        value, at = mvcc.get(self.engine, key, TIMESTAMP_MAX)
        while at:
            found.append((Timestamp(at), value))
            value, at = mvcc.get(self.engine, key, at - 1)
        return found


def _is_exclusive(entry: LockEntry, key: bytes) -> bool:
    """Return whether the transaction with this lock table entry holds an exclusive lock on `key`.

    The lock table has its own check for this, but some tests disable that check on purpose (rule K2, lock before
    writing), and the harness must still notice the missing lock.
    """
    return entry.points.get(key) == EXCLUSIVE or entry.spans.covers(key, None, EXCLUSIVE)


def is_at_rest(each: ScriptRange) -> bool:
    """Return whether a range has no locks, no prepared transactions and no commits that await resolution."""
    return each.leaseholder.is_at_rest() and not each.state.prepares and not each.state.decisions


def format_request(request: api.Request) -> str:
    """Format a request for the trace that a failure prints."""
    txn = getattr(request, "txn", None)
    attempt = txn.attempt if txn is not None else getattr(request, "attempt", b"")
    named = getattr(request, "keys", None) or [key for key, _ in getattr(request, "writes", [])]
    words = [type(request).__name__, attempt.rstrip(b".").decode(), b",".join(named).decode()]
    if isinstance(request, api.Decide | api.Resolve | api.Validate):
        words.append(f"at={format_stamp(request.at)}")
    return " ".join(words)


def run_random_faults(seed: int) -> LeaseholderWorld:
    """Run transactions under random faults. On failure, add the seed and the last trace lines to the exception."""
    world = LeaseholderWorld(seed)
    try:
        world.run()
    except (AssertionError, LookupError, TxndbError) as error:
        error.add_note(f"{world.trace_tail()}\nseed {seed}")
        raise
    return world
