"""A seeded storm around the leaseholders of one key space, and what must hold through it.

Gateways run transactions (`gateway_stories`) while ranges split, leases are transferred, terms end and take
their last proposals along, replicas change, and gateways die. Messages wait, come twice, or so late that they were
sent again meanwhile. One seed, one story.

Checked after every event:
1. `validate()` of every leaseholder, lock table and replicated state.
2. What is prepared is locked exclusively while its leaseholder serves (L1, R4). Else: two holders of one key.
3. No request is answered twice.
After the storm everything is delivered, and:
4. Progress: every story ends, and no lock, prepare record or unfinished decision is left.
5. Atomicity: the versions in the engine are those of the transactions that committed, each with all of its writes.
6. Serializability: replayed one by one in order of their timestamps, they read what they had read, snapshots too.

It does not look for real-time order: there is one clock.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import accumulate
from random import Random

from tests.support.golden import parse_command
from tests.support.ranges.gateway_stories import (
    KEYS,
    Asked,
    Snapshot,
    Story,
    Transaction,
    Writer,
    finish,
    recover,
)
from tests.support.ranges.range_script import RangeScript, ScriptRange, format_response, format_stamp
from txndb.errors import TxndbError
from txndb.ids import TIMESTAMP_MAX, AttemptId, RangeId, ReplicaId, Timestamp
from txndb.ranges import api, keys
from txndb.ranges.descriptor import RangeDescriptor
from txndb.ranges.lockitems import EXCLUSIVE
from txndb.ranges.locks import EntryState, LockEntry
from txndb.storage import mvcc
from txndb.txn.recovery import unflatten

TRANSACTIONS = 8
LIVING_MAX = 4
RANGES_MAX = 5
STEPS_MAX = 3000
SETTLING_ROUNDS_MAX = 200
LINES_SHOWN = 60


class Violation(AssertionError):
    """Something that leaseholders promise together does not hold."""


class Errand:
    """A story under way."""

    def __init__(self, story: Story[None]) -> None:
        self._story = story
        self.asks: Asked | None = next(story)
        """What it wants to have delivered next."""
        self.heard: api.Response | None = None
        """The answer with which it can go on."""

    def goes_on(self) -> bool:
        """Take the answer in, if there is one; False: that was its end."""
        if self.heard is not None:
            heard, self.heard = self.heard, None
            try:
                self.asks = self._story.send(heard)
            except StopIteration:
                return False
        return True


class LeaseholderWorld(RangeScript):
    """Leaseholders, gateways and a network, all moved by one random sequence."""

    def __init__(self, seed: int) -> None:
        super().__init__()
        self.rng = Random(seed)
        self._command(f"range E={self.rng.choice((0, 0, 50))}")
        self._command("time 1000")
        self.begun: list[Transaction] = []
        self.errands: dict[bytes, Errand] = {}
        """By attempt (snapshots: by name), what gateways are about."""
        self.recoveries: dict[bytes, Errand] = {}
        """By attempt, what leaseholders have done for dead ones."""
        self._asking: dict[int, Errand | None] = {}
        """By request, who waits for its answer; None: nobody any more."""
        self._late: list[Asked] = []
        self._next_range = 2
        self._lines_judged = 0
        self._lateness = self.rng.choice((0.3, 0.6, 0.9))
        unrest = self.rng.choice((0, 0.3, 1))
        events: dict[Callable[[], None], float] = {
            self._deliver: 50,
            self._apply_some: 10,
            self._pass_time: 8,
            self._begin_transaction: 5,
            self._deliver_late: 25,
            self._look_after_the_dead: 1,
            self._split: 2 * unrest,
            self._transfer: 0.6 * unrest,
            self._lose_term: 0.6 * unrest,
            self._change_replicas: 0.5 * unrest,
            self._lose_gateway: 0.2 * unrest,
        }
        self._events, self._weights = list(events), list(accumulate(events.values()))

    # -- the story -----------------------------------------------------------------------------------------

    def run(self) -> None:
        """The storm, the calm after it, and the judgement."""
        for _ in range(self.rng.randint(0, 2)):
            self._split()
            self._apply_to(len(self.at.log))
        for _ in range(STEPS_MAX):
            self.rng.choices(self._events, cum_weights=self._weights)[0]()
            self._take_answers_in()
            self._judge_now()
            if len(self.begun) == TRANSACTIONS and not self.errands:
                break
        self._settle()
        self._judge_history()

    def count_committed(self) -> int:
        """How many read-write transactions were told that they committed."""
        told = [each.told for each in self.begun if each.writes and each.told is not None]
        return sum(outcome.status == api.OutcomeStatus.COMMITTED for outcome in told)

    def tell(self) -> str:
        """The last that happened."""
        return "\n".join(self.lines[-LINES_SHOWN:])

    def _settle(self) -> None:
        """Nothing disturbs any more; whatever is under way ends."""
        for _ in range(SETTLING_ROUNDS_MAX):
            while self._late:
                self._deliver_late()
            self._lateness = 0
            self._deliver()
            for each in list(self.ranges.values()):
                self.at = each
                self._apply_to(len(each.log))
            self._look_after_the_dead()
            self._command("time 1000")
            self._take_answers_in()
            self._judge_now()
            if not self.errands and not self.recoveries and all(map(is_at_rest, self.ranges.values())):
                return
        raise Violation(f"it does not come to rest: {[*self.errands, *self.recoveries]}")

    def _command(self, line: str) -> None:
        """Do what a line of a golden script says."""
        self.say(line)
        command = parse_command(line, len(self.lines))
        getattr(self, f"_do_{command.name}")(command)

    # -- messages ------------------------------------------------------------------------------------------

    def descriptor_of(self, key: bytes) -> RangeDescriptor:
        """The range that holds a key."""
        return self._holder_of(key).state.descriptor

    def _holder_of(self, key: bytes) -> ScriptRange:
        return next(each for each in self.ranges.values() if each.state.descriptor.contains(key))

    def on_answer(self, handle: int, response: api.Response) -> None:
        """An answer reaches its gateway."""
        self.say(f"#{handle} {format_response(response)}")
        if handle not in self._asking:
            raise Violation(f"request {handle} was answered twice")
        errand = self._asking.pop(handle)
        if errand is not None:
            errand.heard = response

    def _hand_over(self, asked: Asked, errand: Errand | None) -> None:
        key, request = asked
        self.requests += 1
        handle = self.requests
        self._asking[handle] = errand
        holder = self._holder_of(key)
        self.say(f"#{handle} to r{holder.state.range_id}: {format_request(request)}")
        response = holder.leaseholder.handle(request, handle)
        holder.carry_out()
        if response is not None:
            self.on_answer(handle, response)

    def _deliver(self) -> None:
        """One message arrives: at once, twice, or not before it was given up."""
        under_way = [*self.errands.values(), *self.recoveries.values()]
        ready = [each for each in under_way if each.asks is not None]
        if ready:
            errand = self.rng.choice(ready)
            asked, errand.asks = errand.asks, None
            assert asked is not None
            again = self.rng.random() < self._lateness
            if again:
                self._late.append(asked)
            if again and self.rng.random() < 0.5:
                self.say(f"late: {format_request(asked[1])}")
                errand.heard = api.NotLeaseholder(RangeId(0), ReplicaId(0), True)
            else:
                self._hand_over(asked, errand)

    def _take_answers_in(self) -> None:
        for errands in (self.errands, self.recoveries):
            for attempt in [name for name, each in errands.items() if not each.goes_on()]:
                del errands[attempt]

    def _deliver_late(self) -> None:
        if self._late:
            self._hand_over(self._late.pop(self.rng.randrange(len(self._late))), None)

    # -- gateways ------------------------------------------------------------------------------------------

    def _begin_transaction(self) -> None:
        if len(self.begun) == TRANSACTIONS or len(self.errands) == LIVING_MAX:
            return
        number = len(self.begun) + 1
        if self.rng.random() < 0.3:
            snapshot = Snapshot(number, self)
            self.begun.append(snapshot)
            self.errands[snapshot.name.encode()] = Errand(snapshot.story())
        else:
            writer = Writer(number, self)
            self.begun.append(writer)
            self.errands[writer.txn.attempt] = Errand(writer.story())

    def _lose_gateway(self) -> None:
        """Somebody dies with what it was about."""
        if self.errands:
            attempt = self.rng.choice(list(self.errands))
            dead = self.errands.pop(attempt)
            self.say(f"lost: {attempt!r}")
            for handle, errand in self._asking.items():
                if errand is dead:
                    self._asking[handle] = None

    def _look_after_the_dead(self) -> None:
        """K5, M5, M7: what a leaseholder does when it hears of an attempt that no gateway knows it."""
        for each in self.ranges.values():
            holder = each.leaseholder
            if not holder.serving:
                continue
            for entry in list(holder.locks.entries.values()):
                if entry.state not in (EntryState.ACTIVE, EntryState.PREPARED):
                    continue
                if entry.attempt in self.errands or entry.attempt in self.recoveries:
                    continue
                record = holder.drop_dead(entry.attempt)
                each.carry_out()
                if record is not None:
                    own = record.writes[0][0], record.writes[-1][0]
                    self._recover(entry.attempt, recover(entry.attempt, record.anchor, own))
            for decision in each.state.decisions.values():
                spans = unflatten(decision.participants)
                self._recover(decision.attempt, finish(decision.attempt, decision.anchor, decision.at, spans))

    def _recover(self, attempt: AttemptId, story: Story[None]) -> None:
        if attempt not in self.errands and attempt not in self.recoveries:
            self.recoveries[attempt] = Errand(story)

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
            self._begin_what_was_born()

    def _begin_what_was_born(self) -> None:
        """The right halves of splits that have applied are led from now on, with or without a hand-over (R1)."""
        for number in range(2, self._next_range):
            if number not in self.ranges and self.engine.get(keys.settings_key(RangeId(number))) is not None:
                handed = number in self.handovers and self.rng.random() < 0.6
                self._command(f"birth {number}" + ("" if handed else " handover=no"))

    def _split(self) -> None:
        here = self._choose_range().state.descriptor
        cuts = [key for key in KEYS if here.start < key < here.end]
        if cuts and len(self.ranges) < RANGES_MAX:
            self._asking[self.requests + 1] = None
            self._command(f"splitat {self.rng.choice(cuts).decode()} {self._next_range}")
            self._next_range += 1

    def _transfer(self) -> None:
        if self._choose_range().leaseholder.serving:
            self._command(f"on {self.at.state.range_id}")
            self._command("transfer")
            self._begin_what_was_born()

    def _lose_term(self) -> None:
        lost = self.rng.randint(0, len(self._choose_range().log))
        self._command(f"on {self.at.state.range_id}")
        self._command(f"newterm lost={lost}")
        self._begin_what_was_born()

    def _change_replicas(self) -> None:
        self._choose_range()
        self._command(f"replicas {self.rng.choice(('1', '1 2'))}")

    def _pass_time(self) -> None:
        self._command(f"time {self.rng.choice((10, 100, 1000))}")

    # -- judgement -----------------------------------------------------------------------------------------

    def _judge_now(self) -> None:
        if len(self.lines) == self._lines_judged:
            return  # nothing happened
        self._lines_judged = len(self.lines)
        for each in self.ranges.values():
            each.leaseholder.validate()
            each.state.validate()
            if each.leaseholder.serving:
                self._judge_locks(each)

    @staticmethod
    def _judge_locks(each: ScriptRange) -> None:
        for attempt, record in each.state.prepares.items():
            entry = each.leaseholder.locks.entries.get(attempt)
            if entry is not None and entry.state is not EntryState.ACTIVE:
                if all(_is_exclusive(entry, key) for key, _ in record.writes):
                    continue
            where = f"range {each.state.range_id}"
            raise Violation(f"{where}: {attempt!r} is prepared without its locks: {entry}")

    def _judge_history(self) -> None:
        outcomes = [(self._outcome_of(each), each) for each in self.begun]
        committed = [(o.at, not each.writes, each) for o, each in outcomes if o is not None and o.at]
        committed.sort(key=lambda each: each[:2])
        versions = {(key, at): value for at, _, each in committed for key, value in each.writes.items()}
        found = {(key, at): value for key in KEYS for at, value in self._versions_of(key)}
        if versions != found:
            wrong = sorted(versions.items() ^ found.items(), key=lambda item: item[0])
            told = " ".join(f"{each.name}:{format_stamp(at)}" for at, _, each in committed)
            raise Violation(f"lost writes, or writes of nobody: {wrong}; committed: {told}")
        state: dict[bytes, bytes | None] = {}
        for at, _, each in committed:
            for key, value in each.reads:
                if state.get(key) != value:
                    before = f"where {state.get(key)!r} stands before it"
                    raise Violation(f"{each.name} at {format_stamp(at)} read {value!r} of {key!r}, {before}")
            state.update(each.writes)

    def _outcome_of(self, each: Transaction) -> api.Outcome | None:
        """What its client was told; where it died before that, what it would be told."""
        if each.told is not None or not isinstance(each, Writer):
            return each.told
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
    """Found here, so that it holds where the product's own check is switched off (K2)."""
    return entry.points.get(key) == EXCLUSIVE or entry.spans.covers(key, None, EXCLUSIVE)


def is_at_rest(each: ScriptRange) -> bool:
    """Whether a range holds no lock, no prepare record and no unfinished decision."""
    return each.leaseholder.is_at_rest() and not each.state.prepares and not each.state.decisions


def format_request(request: api.Request) -> str:
    """What a failure shows of a request."""
    txn = getattr(request, "txn", None)
    attempt = txn.attempt if txn is not None else getattr(request, "attempt", b"")
    named = getattr(request, "keys", None) or [key for key, _ in getattr(request, "writes", [])]
    words = [type(request).__name__, attempt.rstrip(b".").decode(), b",".join(named).decode()]
    if isinstance(request, api.Decide | api.Resolve | api.Validate):
        words.append(f"at={format_stamp(request.at)}")
    return " ".join(words)


def run_storm(seed: int) -> LeaseholderWorld:
    """One story; what fails says from which seed, and what happened last."""
    world = LeaseholderWorld(seed)
    try:
        world.run()
    except (AssertionError, LookupError, TxndbError) as error:
        error.add_note(f"{world.tell()}\nseed {seed}")
        raise
    return world
