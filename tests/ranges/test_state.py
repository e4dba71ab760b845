"""Applying the same Raft entries to a range stores identical bytes, however the entries are batched or replayed."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.ranges.range_script import prepared_writes
from tests.support.ranges.state import REPLICA, TERM, attempt, bootstrap_engine, entry, load, meta
from txndb.cluster.clocks.offset import highest_applied
from txndb.encoding.keys import DATA, RANGE_LOCAL
from txndb.exceptions import InternalError
from txndb.primitives.ids import NodeId, RangeId, Timestamp
from txndb.raft.types import KIND_CONFIG, KIND_NORMAL, Config, Entry
from txndb.ranges import keys
from txndb.ranges.api import OutcomeStatus
from txndb.ranges.command import (
    AbortCommand,
    Command,
    DecideCommand,
    ForgetCommand,
    FreezeCommand,
    GcCommand,
    IngestCommand,
    OnePhaseCommand,
    OutcomeGcCommand,
    PrepareCommand,
    ResolveCommand,
    SplitCommand,
    decode_command,
    encode_command,
)
from txndb.ranges.descriptor import RangeDescriptor, make_replica_id
from txndb.ranges.state import RAFT_INITIAL_INDEX, RangeState, Verdict, apply_entries, bootstrap_batch
from txndb.sim.broken import without
from txndb.storage import mvcc
from txndb.storage.engine import WriteBatch
from txndb.storage.memory import MemoryEngine
from txndb.storage.versioned import DATA_END, VersionedEngine

LETTERS = [bytes([letter]) for letter in b"bcdefgh"]


def apply(state: RangeState, entries: Sequence[Entry]) -> list[Verdict]:
    effects = apply_entries(state, entries)
    return [effect.verdict for effect in effects]


def outcomes(state: RangeState, number: int, anchor: bytes) -> int:
    record = state.outcome(attempt(number), anchor)
    return record.status if record is not None else 0


# -- batching and replay --------------------------------------------------------------------------------------

terms = st.sampled_from([TERM] * 9 + [TERM - 1])
generations = st.sampled_from([1, 1, 1, 2, 2, 3])
numbers = st.integers(1, 6)
stamps = st.integers(1, 40).map(Timestamp)
key = st.sampled_from(LETTERS)
value = st.one_of(st.none(), st.sampled_from([b"", b"x", b"yy"]))
writes = st.dictionaries(key, value, min_size=1, max_size=3).map(lambda found: sorted(found.items()))
ids = numbers.map(attempt)
commands: st.SearchStrategy[Command] = st.one_of(
    st.builds(OnePhaseCommand, terms, generations, ids, stamps, key, writes),
    st.builds(PrepareCommand, terms, generations, numbers.map(meta), stamps, key, writes),
    st.builds(DecideCommand, terms, generations, ids, stamps, key, st.lists(key, min_size=2, max_size=2)),
    st.builds(AbortCommand, terms, generations, ids, key),
    st.builds(ResolveCommand, terms, generations, ids, st.one_of(st.just(Timestamp(0)), stamps)),
    st.builds(ForgetCommand, terms, generations, ids, key),
    st.builds(SplitCommand, terms, generations, key, st.integers(2, 4).map(RangeId), st.just((REPLICA,))),
    st.builds(GcCommand, terms, generations, stamps, st.just(b"a"), st.just(b"z"), st.just(2)),
    st.builds(OutcomeGcCommand, terms, generations, stamps, st.just(b"a"), st.just(b"z"), st.integers(1, 9)),
)


def has_fresh_range_id(command: Command, seen_ids: list[int]) -> bool:
    """Return False for a split that reuses a range id, since ids are allocated only once."""
    if isinstance(command, SplitCommand):
        if command.right_id in seen_ids:
            return False
        seen_ids.append(command.right_id)
    return True


def image(engine: VersionedEngine) -> list[tuple[bytes, bytes]]:
    """Return all key-value pairs of the underlying physical engine."""
    return list(engine.physical.iterate(b"", b"\xff"))


def from_image(pairs: list[tuple[bytes, bytes]]) -> VersionedEngine:
    engine, batch = MemoryEngine(), WriteBatch()
    for key, value in pairs:
        batch.put(key, value)
    engine.write(batch)
    return VersionedEngine(engine)


def run_once(entries: list[Entry]) -> tuple[VersionedEngine, list[Verdict]]:
    engine = bootstrap_engine()
    state = load(engine)
    verdicts = [verdict for each in entries for verdict in apply(state, [each])]
    state.validate()
    return engine, verdicts


def keys_are_in_range(state: RangeState, command: Command) -> bool:
    """Return whether all keys of the command lie within the range. A leader proposes only such commands (rule R3)."""
    descriptor = state.descriptor
    named: list[bytes] = [k for k, _ in getattr(command, "writes", [])]
    named += [command.anchor] if isinstance(command, OnePhaseCommand | DecideCommand | AbortCommand) else []
    return all(descriptor.contains(k) for k in named)


def replaces_version(engine: VersionedEngine, candidate: Entry) -> bool:
    """Return whether an entry would give a stored version another value.

    Locks prevent that, because the next writer of a key commits at a later timestamp.
    """
    trial = from_image(image(engine))
    apply(load(trial), [candidate])
    return any(trial.get(version) not in (None, stored) for version, stored in engine.iterate(DATA, DATA_END))


def make_log(drawn: list[Command]) -> list[Entry]:
    """Build a Raft log from random commands, leaving out commands that no leader could have proposed."""
    engine = bootstrap_engine()
    state = load(engine)
    entries: list[Entry] = []
    seen: list[int] = []
    for command in drawn:
        current = command.generation == state.descriptor.generation and command.term == TERM
        if current and (not keys_are_in_range(state, command) or not has_fresh_range_id(command, seen)):
            continue
        candidate = entry(len(entries), command)
        if not replaces_version(engine, candidate):
            entries.append(candidate)
            apply(state, [candidate])
    return entries


def test_random_log_never_commits_two_values_of_a_key_at_one_timestamp() -> None:
    prepare = PrepareCommand(TERM, 1, meta(2), 1, b"b", [(b"b", b"")])
    delete = OnePhaseCommand(TERM, 1, attempt(1), 1, b"b", [(b"b", None)])
    for commit_ts, length in ((1, 2), (2, 3)):
        decide = DecideCommand(TERM, 1, attempt(2), commit_ts, b"b", [b"b", b"b"])
        entries = make_log([prepare, delete, decide])
        engine = bootstrap_engine()
        apply(load(engine), entries)
        assert image(engine) == image(run_once(entries)[0])
        assert len(entries) == length


@pytest.mark.slow
@settings(max_examples=60)
@given(st.lists(commands, max_size=25), st.data())
def test_stored_state_is_independent_of_batching_and_log_replay(
    drawn: list[Command], data: st.DataObject
) -> None:
    """After a crash, a replica replays the Raft log from its applied index, and may batch the entries differently."""
    entries = make_log(drawn)
    reference, verdicts = run_once(entries)
    engine = bootstrap_engine()
    images = [image(engine)]
    state = load(engine)
    position = 0
    found: list[Verdict] = []
    while position < len(entries):
        size = data.draw(st.integers(1, len(entries) - position), label="batch")
        found += apply(state, entries[position : position + size])
        state.validate()
        position += size
        images.append(image(engine))
    assert found == verdicts
    assert image(engine) == image(reference)
    crashed = from_image(data.draw(st.sampled_from(images), label="what the crash left"))
    state = load(crashed)
    while (done := state.applied_index - RAFT_INITIAL_INDEX) < len(entries):
        apply(state, entries[done : done + data.draw(st.integers(1, len(entries)), label="replayed")])
    assert image(crashed) == image(reference)


@pytest.mark.slow
@settings(max_examples=60)
@given(st.lists(commands, max_size=25))
def test_transaction_outcomes_never_change_and_no_version_is_newer_than_max_applied_ts(
    drawn: list[Command],
) -> None:
    """A transaction that is recorded as committed or aborted stays so (rules M5 and M7), and no MVCC version is newer
    than the range's `max_applied_ts` (rule T4).
    """
    state = load(bootstrap_engine())
    decided: dict[tuple[int, bytes], int] = {}
    for each in make_log([c for c in drawn if not isinstance(c, OutcomeGcCommand)]):
        apply(state, [each])
        for number in range(1, 7):
            for anchor in LETTERS:
                status = outcomes(state, number, anchor)
                assert decided.setdefault((number, anchor), status) in (0, status)
                decided[number, anchor] = status
        newest = mvcc.scan(state.engine, b"a", b"z").max_version_ts
        assert newest <= state.max_applied_ts or state.descriptor.generation > 1


# -- rule by rule --------------------------------------------------------------------------------------------


def test_C1_command_proposed_before_a_split_is_rejected_if_applied_after_the_split() -> None:
    """If a command validated before a split could apply after it, a one-phase commit could write keys of the
    right-hand range through the left-hand range's log.
    """
    split = SplitCommand(TERM, 1, b"m", RangeId(2), (REPLICA,))
    commit = OnePhaseCommand(TERM, 1, attempt(1), Timestamp(5), b"b", [(b"b", b"1"), (b"p", b"1")])
    state = load(bootstrap_engine())
    assert apply(state, [entry(0, split), entry(1, commit)]) == [Verdict.APPLIED, Verdict.OTHER_GENERATION]
    assert mvcc.get(state.engine, b"p") == (None, 0)
    with without(["C1"]), pytest.raises(InternalError, match="outside the range's boundaries"):
        apply(load(bootstrap_engine()), [entry(0, split), entry(1, commit)])


def test_C1_command_from_another_raft_term_is_rejected() -> None:
    commit = OnePhaseCommand(TERM - 1, 1, attempt(1), Timestamp(5), b"b", [(b"b", b"1")])
    state = load(bootstrap_engine())
    assert apply(state, [entry(0, commit)]) == [Verdict.OTHER_TERM]
    assert mvcc.get(state.engine, b"b") == (None, 0)
    with without(["C1"]):
        assert apply(load(bootstrap_engine()), [entry(0, commit)]) == [Verdict.APPLIED]


def test_C1_command_proposed_before_a_membership_change_is_rejected_if_applied_after_the_change() -> None:
    state = load(bootstrap_engine())
    added = make_replica_id(NodeId(2), 2)
    config = Entry(RAFT_INITIAL_INDEX + 1, TERM, KIND_CONFIG, Config((REPLICA, added)).encode())
    commit = OnePhaseCommand(TERM, 1, attempt(1), Timestamp(5), b"b", [(b"b", b"1")])
    assert apply(state, [config, entry(1, commit)]) == [Verdict.APPLIED, Verdict.OTHER_GENERATION]


def test_M5_commit_decision_without_a_prepare_record_is_rejected() -> None:
    decide = DecideCommand(TERM, 1, attempt(1), Timestamp(9), b"b", [b"b", b"b", b"x", b"x"])
    state = load(bootstrap_engine())
    assert apply(state, [entry(0, decide)]) == [Verdict.NO_RECORD]
    assert outcomes(state, 1, b"b") == 0


def test_M7_earlier_log_entry_wins_when_abort_and_commit_race() -> None:
    prepare = PrepareCommand(TERM, 1, meta(1), Timestamp(5), b"b", [(b"b", b"1")])
    abort = AbortCommand(TERM, 1, attempt(1), b"b")
    decide = DecideCommand(TERM, 1, attempt(1), Timestamp(9), b"b", [b"b", b"b"])
    state = load(bootstrap_engine())
    assert apply(state, [entry(0, prepare), entry(1, abort), entry(2, decide)])[2] is Verdict.OUTCOME_EXISTS
    assert outcomes(state, 1, b"b") == OutcomeStatus.ABORTED and mvcc.get(state.engine, b"b") == (None, 0)
    other = load(bootstrap_engine())
    assert apply(other, [entry(0, prepare), entry(1, decide), entry(2, abort)])[2] is Verdict.OUTCOME_EXISTS
    assert outcomes(other, 1, b"b") == OutcomeStatus.COMMITTED and mvcc.get(other.engine, b"b") == (b"1", 9)


def test_M6_late_command_is_rejected_after_its_transaction_record_was_garbage_collected() -> None:
    """A range must reject the commands of transactions that are older than the outcome records that it keeps.

    Otherwise a delayed duplicate of an aborted one-phase commit would succeed once the record of the abort is gone.
    """
    abort = AbortCommand(TERM, 1, attempt(3), b"b")
    collect = OutcomeGcCommand(TERM, 1, Timestamp(10), b"a", b"z", 10)
    commit = OnePhaseCommand(TERM, 1, attempt(3), Timestamp(9), b"b", [(b"b", b"1")])
    prepare = PrepareCommand(TERM, 1, meta(3), Timestamp(9), b"b", [(b"b", b"1")])
    state = load(bootstrap_engine())
    log = [entry(0, abort), entry(1, collect), entry(2, commit), entry(3, prepare)]
    assert apply(state, log)[2:] == [Verdict.TOO_OLD, Verdict.TOO_OLD]
    assert mvcc.get(state.engine, b"b") == (None, 0) and not state.prepares


def test_M7_transaction_record_is_kept_until_the_gc_threshold_passes_its_commit_timestamp() -> None:
    """The record of a commit is kept for a period measured from its commit timestamp, not from the transaction's start.

    If the response to the commit is lost, the gateway needs that record, even if the transaction began long before.
    """
    commit = OnePhaseCommand(TERM, 1, attempt(3), Timestamp(9), b"b", [(b"b", b"1")])
    state = load(bootstrap_engine())
    apply(state, [entry(0, commit), entry(1, OutcomeGcCommand(TERM, 1, Timestamp(9), b"a", b"z", 10))])
    assert outcomes(state, 3, b"b") == OutcomeStatus.COMMITTED
    apply(state, [entry(2, OutcomeGcCommand(TERM, 1, Timestamp(10), b"a", b"z", 10))])
    assert outcomes(state, 3, b"b") == 0


def test_M5_transaction_record_is_not_garbage_collected_until_all_participants_are_resolved() -> None:
    prepare = PrepareCommand(TERM, 1, meta(3), Timestamp(5), b"b", [(b"b", b"1")])
    decide = DecideCommand(TERM, 1, attempt(3), Timestamp(9), b"b", [b"b", b"b", b"x", b"x"])
    collect = OutcomeGcCommand(TERM, 1, Timestamp(10), b"a", b"z", 10)
    forget = ForgetCommand(TERM, 1, attempt(3), b"b")
    state = load(bootstrap_engine())
    apply(state, [entry(0, prepare), entry(1, decide), entry(2, collect)])
    assert outcomes(state, 3, b"b") == OutcomeStatus.COMMITTED
    apply(state, [entry(3, forget), entry(4, collect)])
    assert outcomes(state, 3, b"b") == 0


def test_R1_range_split_divides_prepared_writes_and_transaction_records_by_key() -> None:
    """After a split, each range has the prepared writes and outcome records for its own keys, and inherits both GC
    thresholds and `max_applied_ts`.
    """
    both = PrepareCommand(TERM, 1, meta(1), Timestamp(5), b"p", [(b"b", b"1"), (b"p", b"1")])
    left_only = PrepareCommand(TERM, 1, meta(2), Timestamp(6), b"p", [(b"c", b"1")])
    done = OnePhaseCommand(TERM, 1, attempt(4), Timestamp(30), b"q", [(b"q", b"1")])
    collect = OutcomeGcCommand(TERM, 1, Timestamp(1), b"a", b"z", 10)
    gc = GcCommand(TERM, 1, Timestamp(2), b"a", b"z", 10)
    split = SplitCommand(TERM, 1, b"m", RangeId(2), (REPLICA,))
    engine = bootstrap_engine()
    state = load(engine)
    log: list[Command] = [both, left_only, done, collect, gc, split]
    apply(state, [entry(index, command) for index, command in enumerate(log)])
    right = RangeState.load(engine, RangeId(2))
    assert right is not None
    assert {a: prepared_writes(state, r) for a, r in state.prepares.items()} == {
        attempt(1): [(b"b", b"1")],
        attempt(2): [(b"c", b"1")],
    }
    assert {a: prepared_writes(right, r) for a, r in right.prepares.items()} == {attempt(1): [(b"p", b"1")]}
    assert right.prepares[attempt(1)].bound == 5 and right.prepares[attempt(1)].anchor == b"p"
    assert right.max_applied_ts == state.max_applied_ts == 30
    assert right.outcome_gc_ts == 1 and right.gc_threshold == 2
    assert outcomes(right, 4, b"q") == OutcomeStatus.COMMITTED
    assert right.descriptor.generation == state.descriptor.generation == 2
    assert engine.get(keys.applied_key(RangeId(2))) is not None


def test_R1_replica_added_after_a_split_keeps_only_the_left_half() -> None:
    """A new replica starts from a snapshot taken before a split, and then applies the split.

    It discards the right-hand range's data, because its node has no replica of that range.
    """
    elsewhere = make_replica_id(NodeId(2), 1)
    prepare = PrepareCommand(TERM, 1, meta(1), Timestamp(5), b"b", [(b"b", b"1"), (b"p", b"1")])
    commit = OnePhaseCommand(TERM, 1, attempt(2), Timestamp(6), b"q", [(b"q", b"1")])
    split = SplitCommand(TERM, 1, b"m", RangeId(2), (elsewhere,))
    engine = bootstrap_engine()
    state = load(engine)
    entries = [entry(0, prepare), entry(1, commit), entry(2, split)]
    effects = apply_entries(state, entries)
    assert effects[2].verdict is Verdict.APPLIED and effects[2].right is None, "unexpected right replica"
    assert RangeState.load(engine, RangeId(2)) is None
    assert state.descriptor.end == b"m" and prepared_writes(state, state.prepares[attempt(1)]) == [
        (b"b", b"1")
    ]
    assert mvcc.get(engine, b"q") == (None, 0) and outcomes(state, 2, b"q") == 0
    assert {key[1:9] for key, _ in image(engine) if key[:1] == RANGE_LOCAL} == {(1).to_bytes(8, "big")}


# -- garbage collection of outcomes --------------------------------------------------------------------------------


class CountingEngine(VersionedEngine):
    """A storage engine that counts the key-value pairs that its iterators yield."""

    def __init__(self) -> None:
        super().__init__(MemoryEngine())
        self.given = 0

    def iterate(self, start: bytes, end: bytes, *, reverse: bool = False) -> Iterator[tuple[bytes, bytes]]:
        for pair in super().iterate(start, end, reverse=reverse):
            self.given += 1
            yield pair


def collect_all(
    state: RangeState, index: int, before: int, records_max: int, batches_max: int
) -> tuple[list[int], int]:
    """Garbage-collect the transaction records older than `before`, in as many batches as needed.

    Return the number of records that each batch examined, and the next Raft log index.
    """
    engine = state.engine
    assert isinstance(engine, CountingEngine)
    command = OutcomeGcCommand(TERM, 1, Timestamp(before), b"a", b"z", records_max)
    examined_counts: list[int] = []
    while True:
        assert len(examined_counts) < batches_max, "outcome GC did not terminate"
        engine.given = 0
        (effect,) = apply_entries(state, [entry(index, command)])
        examined_counts.append(engine.given)
        index += 1
        if not effect.resume:
            return examined_counts, index
        command = msgspec.structs.replace(command, start=effect.resume, after=effect.resume_after)


def range_with_aborts(anchors: Sequence[bytes]) -> RangeState:
    """Return the state of a range that stores one record of an aborted transaction under each key in `anchors`.

    The transactions are numbered from 1, in the order of the keys.
    """
    engine = CountingEngine()
    batch = WriteBatch()
    bootstrap_batch(batch, RangeDescriptor(RangeId(1), b"a", b"z", (REPLICA,), 1, 2), REPLICA, Timestamp(0))
    engine.write(batch)
    state = load(engine)
    aborts = [AbortCommand(TERM, 1, attempt(n + 1), anchor) for n, anchor in enumerate(anchors)]
    apply(state, [entry(i, abort) for i, abort in enumerate(aborts)])
    return state


def test_gc_batch_is_bounded_even_if_all_transaction_records_share_one_key() -> None:
    """Garbage collection of transaction outcome records must work in limited batches, even within one key.

    A million records can be stored under one frequently written key, too many to delete in one Raft log entry.
    """
    state = range_with_aborts([b"hot"] * 200)
    examined_counts, _ = collect_all(state, 200, 101, 10, 50)
    assert max(examined_counts) <= 12 and sum(examined_counts) <= 130
    assert [n for n in range(1, 201) if outcomes(state, n, b"hot")] == list(range(101, 201))


def test_gc_seeks_past_the_recent_transaction_records_of_a_hot_key() -> None:
    """GC seeks past the recent transaction outcomes recorded under a hot key.

    The seek must not skip neighboring keys that share its prefix or contain a zero byte.
    """
    others = [b"ho", b"hot\0", b"hot\0\xff", b"hot\x01", b"hou"]
    state = range_with_aborts([*others, *[b"hot"] * 200, *others])
    examined_counts, _ = collect_all(state, 210, 6, 1000, 1)
    assert sum(examined_counts) <= 2 + 2 * len(others) + 1
    assert not any(outcomes(state, n + 1, anchor) for n, anchor in enumerate(others))
    assert all(outcomes(state, n + 206, anchor) for n, anchor in enumerate(others))


def test_M5_gc_of_transaction_records_makes_progress_past_unresolved_commits() -> None:
    """One key has more unresolved commit records than a GC batch examines, so each batch must resume where the
    previous one stopped.
    """
    state = range_with_aborts([])
    log: list[Command] = []
    for n in range(1, 31):
        log.append(PrepareCommand(TERM, 1, meta(n), Timestamp(n), b"b", [(b"b", b"1")]))
        if n <= 20:
            log.append(DecideCommand(TERM, 1, attempt(n), Timestamp(n), b"b", [b"b", b"b", b"x", b"x"]))
        else:
            log.append(AbortCommand(TERM, 1, attempt(n), b"b"))
    assert set(apply(state, [entry(i, c) for i, c in enumerate(log)])) == {Verdict.APPLIED}
    _, following = collect_all(state, len(log), 40, 3, 12)
    assert [n for n in range(1, 31) if outcomes(state, n, b"b")] == list(range(1, 21))
    forgets = [ForgetCommand(TERM, 1, attempt(n), b"b") for n in range(1, 21)]
    assert set(apply(state, [entry(following + i, c) for i, c in enumerate(forgets)])) == {Verdict.APPLIED}
    collect_all(state, following + len(forgets), 40, 3, 12)
    assert not any(outcomes(state, n, b"b") for n in range(1, 31))


@pytest.mark.slow
@given(
    st.lists(st.sampled_from([b"b", b"b\0", b"b\x01", b"c"]), max_size=30),
    st.integers(1, 32),
    st.integers(1, 6),
)
def test_batched_gc_removes_exactly_the_transaction_records_below_the_threshold(
    anchors: list[bytes], before: int, records_max: int
) -> None:
    state = range_with_aborts(anchors)
    examined_counts, _ = collect_all(state, len(anchors), before, records_max, 2 * len(anchors) + 2)
    assert max(examined_counts) <= records_max
    for n, anchor in enumerate(anchors, 1):
        assert bool(outcomes(state, n, anchor)) == (n >= before)


def test_old_format_of_the_transaction_record_gc_command_is_still_decoded() -> None:
    """An `OutcomeGcCommand` from an older release lacks the field `after`, which says where among a key's records to
    resume.

    It must decode with the default, which starts at the key's first record.
    """
    old = msgspec.msgpack.encode([9, TERM, 1, 4, b"a", b"z", 10])
    assert decode_command(old) == OutcomeGcCommand(TERM, 1, Timestamp(4), b"a", b"z", 10)


def test_old_and_new_formats_of_the_ingest_command_store_the_same_data() -> None:
    """An `IngestCommand`, which bulk-loads rows, must store the same data in either of its formats.

    The old format holds plain key-value pairs, and the new format holds encoded MVCC versions.
    """
    writes = [(b"b\x00", b"\x00one"), (b"c", b"two")]
    old = msgspec.msgpack.encode([10, TERM, 1, 4, writes])
    command = IngestCommand(TERM, 1, Timestamp(4), [], mvcc.versions(writes, 4), b"b\x00", b"c")
    pairs = []
    for data in (old, encode_command(command)):
        engine = bootstrap_engine()
        state = load(engine)
        assert apply(state, [Entry(RAFT_INITIAL_INDEX + 1, TERM, KIND_NORMAL, data)]) == [Verdict.APPLIED]
        assert (state.max_applied_ts, mvcc.get(engine, b"b\x00")) == (4, (b"\x00one", 4))
        pairs.append(list(engine.iterate(b"", b"\xff")))
    assert pairs[0] == pairs[1]


def test_logged_ingest_command_is_refused_at_the_gc_threshold() -> None:
    engine = bootstrap_engine()
    state = load(engine)
    state.gc_threshold = Timestamp(4)
    command = IngestCommand(TERM, 1, Timestamp(4), [], mvcc.versions([(b"c", b"1")], 4), b"c", b"c")
    entry = Entry(RAFT_INITIAL_INDEX + 1, TERM, KIND_NORMAL, encode_command(command))
    assert apply(state, [entry]) == [Verdict.TOO_OLD]
    assert list(engine.iterate(*state.spans()[-1])) == []


def test_restarted_and_running_replicas_store_identical_prepare_records_after_a_split() -> None:
    def part(generation: int, key: bytes) -> PrepareCommand:
        return PrepareCommand(TERM, generation, meta(1), Timestamp(5), b"b", [(key, b"v")])

    commands = [part(1, b"b"), part(1, b"x"), SplitCommand(TERM, 1, b"m", RangeId(2), (REPLICA,))]
    engine = bootstrap_engine()
    running = load(bootstrap_engine())
    for state in (running, load(engine)):
        apply(state, [entry(index, command) for index, command in enumerate(commands)])
    restarted = load(engine)
    for state in (running, restarted):
        apply(state, [entry(3, part(2, b"c"))])
    assert list(running.pairs()) == list(restarted.pairs())


@pytest.mark.parametrize(("mergeable", "sequence"), [(True, 2), (False, 4001)])
def test_repeated_range_splits_do_not_exhaust_replica_ids(mergeable: bool, sequence: int) -> None:
    """Each range numbers its replicas from a limited counter, which repeated splits must not use up.

    A split with the `mergeable` flag restarts the counter in the new right-hand range. Without the flag, the new range
    continues from the old range's value.
    """
    moved = Config((REPLICA, make_replica_id(NodeId(2), 4000)))
    split = SplitCommand(TERM, 2, b"m", RangeId(2), (REPLICA, make_replica_id(NodeId(2), 1)), mergeable)
    entries = [Entry(RAFT_INITIAL_INDEX + 1, TERM, KIND_CONFIG, moved.encode()), entry(1, split)]
    right = apply_entries(load(bootstrap_engine()), entries)[-1].right
    assert right is not None and right.next_sequence == sequence


def test_t9_read_timestamp_of_a_frozen_range_counts_as_stored() -> None:
    left = load(bootstrap_engine())
    assert apply(left, [entry(0, SplitCommand(TERM, 1, b"m", RangeId(2), (REPLICA,)))]) == [Verdict.APPLIED]
    right = RangeState.load(left.engine, RangeId(2))
    freeze = FreezeCommand(TERM, right.descriptor.generation, left.descriptor, Timestamp(77))
    assert apply(right, [entry(0, freeze)]) == [Verdict.APPLIED]
    assert highest_applied(right) == 77
