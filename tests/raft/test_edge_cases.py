"""Edge cases of the Raft core: encodings, invalid requests, limits, restarts and malformed messages."""

from __future__ import annotations

import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.support.raft.cluster import MemoryLog
from tests.support.raft.rig import FIVE, LATE_US, ONE, THREE, TWO, Rig, entry
from txndb.exceptions import CorruptionError, InternalError, ProtocolError
from txndb.primitives.ids import ReplicaId
from txndb.raft import (
    KIND_CONFIG,
    Append,
    AppendResponse,
    Config,
    ConfigRefused,
    Entry,
    HardState,
    Heartbeat,
    HeartbeatResponse,
    Message,
    Options,
    PreVote,
    PreVoteResponse,
    ProposalDropped,
    Raft,
    Role,
    SnapshotMessage,
    TimeoutNow,
    Vote,
    VoteResponse,
    decode_message,
    encode_message,
)
from txndb.raft.types import NO_REPLICA

small = st.integers(0, 6)
replicas = st.integers(0, 4).map(ReplicaId)
entries = st.builds(
    Entry, small, small, st.integers(0, 2), st.sampled_from([b"", b"x", Config((ONE, TWO)).encode()])
)
configs = st.builds(Config, st.lists(replicas, max_size=4).map(tuple))
head = {"to": st.just(ONE), "sender": replicas, "term": small}
times = st.integers(-1, 20_000_000)
messages = st.one_of(
    st.builds(PreVote, **head, last_index=small, last_term=small),
    st.builds(PreVoteResponse, **head, granted=st.booleans()),
    st.builds(Vote, **head, last_index=small, last_term=small, forced=st.booleans()),
    st.builds(VoteResponse, **head, granted=st.booleans()),
    st.builds(
        Append,
        **head,
        prev_index=small,
        prev_term=small,
        entries=st.lists(entries, max_size=3),
        commit=small,
        sent_us=times,
    ),
    st.builds(
        AppendResponse,
        **head,
        index=small,
        sent_us=times,
        rejected=st.booleans(),
        hint_index=small,
        hint_term=small,
    ),
    st.builds(Heartbeat, **head, commit=small, sent_us=times, quiescence=small, quiesce=st.booleans()),
    st.builds(HeartbeatResponse, **head, sent_us=times, quiescence=small),
    st.builds(SnapshotMessage, **head, index=small, index_term=small, config=configs),
    st.builds(TimeoutNow, **head),
)


@pytest.mark.slow
@given(messages)
def test_message_encoding_round_trips(message: Message) -> None:
    assert decode_message(encode_message(message)) == message


@pytest.mark.slow
@given(st.binary(max_size=40))
def test_decoding_arbitrary_bytes_gives_a_message_or_a_protocol_error(data: bytes) -> None:
    try:
        message = decode_message(data)
    except ProtocolError:
        return
    assert isinstance(message, Message)


@pytest.mark.slow
@settings(max_examples=150)
@given(st.lists(messages, max_size=25), st.booleans())
def test_arbitrary_messages_do_not_break_invariants(incoming: list[Message], leads: bool) -> None:
    """`validate()` passes after any sequence of messages, even when several arrive between two `Ready` batches."""
    rig = Rig(terms=(1, 1, 2), term=2)
    if leads:
        rig.elect()
        rig.accept(TWO)
    log = rig.log
    now_us = LATE_US
    for number, message in enumerate(incoming):
        now_us += 50_000
        rig.raft.step(message, now_us)
        rig.raft.tick(now_us)
        rig.raft.validate()
        if number % 2:
            while rig.raft.has_ready():
                ready = rig.raft.ready()
                if ready.snapshot is not None:
                    log.reset(ready.snapshot.index, ready.snapshot.term)
                rig.raft.advance(ready.number)
                rig.raft.validate()


@pytest.mark.parametrize(
    "message",
    [
        Append(ONE, TWO, 5, 0, 0, [entry(2, 5)], 0, 0),
        Append(ONE, TWO, 5, 0, 0, [entry(1, 5), entry(1, 5)], 0, 0),
        Append(ONE, TWO, 5, 0, 0, [entry(1, 6)], 0, 0),
        Append(ONE, TWO, 5, 0, 0, [entry(1, 5), entry(2, 4)], 0, 0),
        Append(ONE, TWO, 5, 0, 9, [], 0, 0),
        Append(ONE, TWO, 5, 0, 0, [Entry(1, 5, KIND_CONFIG, b"\xff")], 0, 0),
        Append(ONE, TWO, 5, 0, 0, [Entry(1, 5, 7, b"")], 0, 0),
        Heartbeat(ONE, TWO, 5, 9, 0, 0),
        SnapshotMessage(ONE, TWO, 5, 9, 6, Config((ONE,))),
        SnapshotMessage(ONE, TWO, 5, 9, 5, Config((TWO, ONE))),
        Vote(TWO, THREE, 5, 0, 0),
        Vote(ONE, ONE, 5, 0, 0),
        Heartbeat(ONE, NO_REPLICA, 5, 0, 0, 0),
    ],
)
def test_malformed_message_is_counted_and_ignored(message: Message) -> None:
    rig = Rig()
    rig.step(message)
    status = rig.raft.status()
    assert status.malformed_count == 1
    assert (status.last_index, status.commit, status.config) == (0, 0, Config((ONE, TWO, THREE)))


def test_append_from_a_second_leader_of_the_same_term_is_ignored() -> None:
    rig = Rig()
    rig.step(Heartbeat(ONE, TWO, 5, 0, 0, 0))
    rig.step(Append(ONE, THREE, 5, 0, 0, [entry(1, 5)], 0, 0))
    assert rig.raft.leader == TWO and rig.raft.last_index == 0
    leader = Rig()
    raft = leader.elect()
    leader.step(Append(ONE, TWO, raft.term, 0, 0, [entry(1, raft.term)], 0, 0))
    assert raft.role is Role.LEADER and raft.status().malformed_count == 1


def test_heartbeat_response_with_a_future_send_time_does_not_extend_the_lease() -> None:
    rig = Rig()
    raft = rig.elect()
    rig.accept(TWO)
    until_us = raft.lease_until_us
    assert until_us == LATE_US + 450_000
    rig.step(HeartbeatResponse(ONE, TWO, raft.term, LATE_US + 10_000_000, 0))
    assert raft.lease_until_us == until_us


def test_append_response_beyond_the_last_index_commits_nothing() -> None:
    rig = Rig()
    raft = rig.elect()
    rig.step(AppendResponse(ONE, TWO, raft.term, 99, LATE_US))
    assert raft.commit == 0 and raft.status().malformed_count == 1


def test_config_round_trips_and_invalid_encodings_are_rejected() -> None:
    config = Config((ONE, TWO, ReplicaId(900)))
    assert Config.decode(config.encode()) == config
    for data in (
        b"",
        b"\x00",
        Config((TWO, ONE)).encode(),
        Config((ONE, ONE)).encode(),
        Config((ReplicaId(0),)).encode(),
    ):
        with pytest.raises(CorruptionError):
            Config.decode(data)


def test_append_with_one_entry_has_at_most_40_bytes_of_overhead() -> None:
    """The encoding overhead of an append message matters because it is added to every replicated write."""
    append = Append(ONE, TWO, 3, 70_000, 3, [Entry(70_001, 3, 0, b"d" * 100)], 70_000, 1_800_000_000)
    assert len(encode_message(append)) - 100 <= 40


def test_proposals_over_the_uncommitted_size_limit_are_dropped_until_entries_commit() -> None:
    log = MemoryLog()
    raft = Raft(
        Options(ONE, uncommitted_bytes_max=10), log, HardState(), Config((ONE,)), 0, 0, lambda stop: 0
    )
    raft.propose(b"x" * 50, 0)  # The first uncommitted proposal may exceed the limit.
    with pytest.raises(ProposalDropped):
        raft.propose(b"y", 0)
    while raft.has_ready():
        raft.advance(raft.ready().number)
    assert raft.status().uncommitted_bytes == 0 and raft.commit == 2
    raft.propose(b"y" * 10, 0)
    assert raft.status().uncommitted_bytes == 10


def test_sole_voter_leads_at_once_unless_its_config_is_uncommitted() -> None:
    """The only voter of a Raft group normally becomes leader at once.

    If the configuration change that removed the previous leader is uncommitted, it waits for an election timeout first,
    because that leader may still hold a lease (rule L3).
    """
    alone = Raft(Options(ONE), MemoryLog(), HardState(3, ONE, 0), Config((ONE,)), 0, 0, lambda stop: 0)
    assert alone.role is Role.LEADER and alone.term == 4
    log = MemoryLog()
    log.append([Entry(1, 2, KIND_CONFIG, Config((ONE,)).encode())])
    left = Raft(Options(ONE), log, HardState(2, TWO, 0), Config((ONE, TWO)), 0, 0, lambda stop: 0)
    assert left.status().role is Role.FOLLOWER and left.deadline_us == 500_000
    left.tick(500_000)
    assert left.role is Role.LEADER


def test_restarted_replica_uses_the_latest_membership_configuration_in_its_log() -> None:
    log = MemoryLog()
    larger = Config(FIVE[:4])
    log.append([entry(1, 1), Entry(2, 1, KIND_CONFIG, larger.encode()), entry(3, 1)])
    raft = Raft(Options(ONE), log, HardState(1, ONE, 1), Config(FIVE[:3]), 1, 0, lambda stop: 0)
    assert raft.config == larger and raft.commit == 1
    raft.validate()


@pytest.mark.parametrize(("commit", "applied"), [(4, 0), (0, 4)])
def test_a_log_shorter_than_its_commit_index_is_corruption(commit: int, applied: int) -> None:
    log = MemoryLog()
    log.append([entry(1, 1)])
    with pytest.raises(CorruptionError):
        Raft(Options(ONE), log, HardState(1, ONE, commit), Config((ONE, TWO)), applied, 0, lambda stop: 0)


def test_only_one_ready_batch_may_be_outstanding() -> None:
    rig = Rig()
    rig.raft.campaign(LATE_US)
    ready = rig.raft.ready()
    with pytest.raises(InternalError):
        rig.raft.ready()
    with pytest.raises(InternalError):
        rig.raft.advance(ready.number + 1)
    rig.raft.advance(ready.number)
    with pytest.raises(InternalError):
        rig.raft.advance(ready.number)


def test_idle_leader_has_no_pending_work() -> None:
    rig = Rig()
    raft = rig.elect()
    rig.accept(TWO, THREE)
    rig.run()
    assert not raft.has_ready()
    raft.tick(LATE_US + 1)
    assert not raft.has_ready()


def test_advancing_only_the_commit_index_needs_no_fsync() -> None:
    rig = Rig()
    rig.elect()
    rig.raft.step(AppendResponse(ONE, TWO, rig.raft.term, 1, LATE_US), LATE_US)
    ready = rig.raft.ready()
    assert [e.index for e in ready.committed] == [1]
    assert not ready.must_persist and ready.hard_state is None


def test_commit_index_is_persisted_together_with_new_entries() -> None:
    rig = Rig()
    rig.elect()
    rig.accept(TWO)
    rig.raft.propose(b"x", LATE_US)
    ready = rig.raft.ready()
    assert ready.must_persist and ready.hard_state == HardState(rig.raft.term, ONE, 1)


def test_leader_keeps_its_lease_if_the_transfer_target_never_catches_up() -> None:
    rig = Rig()
    raft = rig.elect()
    rig.accept(TWO)
    raft.transfer(THREE, LATE_US)  # Member 3 has not acknowledged any entry yet.
    with pytest.raises(ProposalDropped):
        raft.transfer(TWO, LATE_US)
    end_us = LATE_US + 1_000_000
    for now_us in range(LATE_US + 100_000, end_us + 1, 100_000):
        raft.tick(now_us)
        rig.run()
        rig.step(HeartbeatResponse(ONE, TWO, raft.term, now_us, 0), now_us)
    assert raft.role is Role.LEADER and raft.lease_until_us > end_us
    raft.propose(b"x", end_us)


def test_invalid_membership_changes_are_rejected() -> None:
    rig = Rig()
    raft = rig.elect()
    rig.accept(TWO)
    for voters in ((), (ONE,), (ONE, TWO, THREE), (ONE, TWO, ReplicaId(4)), (TWO, ONE)):
        with pytest.raises(ConfigRefused):
            raft.propose_config(Config(voters), LATE_US)


def test_follower_queues_a_bounded_number_of_responses_while_its_disk_is_stalled() -> None:
    """While a follower waits for a `Ready` batch to be written to disk, it queues only one append response and one
    heartbeat response.
    """
    rig = Rig()
    raft = rig.raft
    raft.step(Append(ONE, TWO, 2, 0, 0, [entry(1, 2)], 0, 0), LATE_US)
    stuck = raft.ready()
    for number in range(1000):
        raft.step(Append(ONE, TWO, 2, 1, 2, [], 0, number), LATE_US)
        raft.step(Heartbeat(ONE, TWO, 2, 0, number, 0), LATE_US)
    raft.advance(stuck.number)
    ready = raft.ready()
    assert [type(message) for message in ready.messages] == [AppendResponse, HeartbeatResponse]
    answer = ready.messages[1]
    assert isinstance(answer, HeartbeatResponse) and answer.sent_us == 999


def test_conflict_hint_is_found_by_binary_search() -> None:
    """A follower that rejects an append tells the leader where their logs may match.

    Finding that index takes a logarithmic number of log reads.
    """
    reads = 0

    class CountingLog(MemoryLog):
        def term(self, index: int) -> int:
            nonlocal reads
            reads += 1
            return super().term(index)

    log = CountingLog()
    log.append([entry(index, 1 + index // 1000) for index in range(1, 10_001)])
    raft = Raft(Options(ONE), log, HardState(20), Config((ONE, TWO)), 0, 0, lambda stop: 0)
    reads = 0
    raft.step(Append(ONE, TWO, 20, 10_000, 5, [], 0, 0), LATE_US)
    (answer,) = raft.ready().messages
    assert isinstance(answer, AppendResponse)
    assert (answer.rejected, answer.hint_index, answer.hint_term) == (True, 4999, 5)
    assert reads < 40


def test_election_deadlines_depend_only_on_the_supplied_random_source() -> None:
    """Two Raft instances whose random number generators have the same seed choose the same election deadlines."""
    runs = []
    for _ in range(2):
        rig_random = random.Random(5)
        raft = Raft(Options(ONE), MemoryLog(), HardState(), Config((ONE, TWO)), 0, 0, rig_random.randrange)
        deadlines = []
        for _ in range(5):
            deadlines.append(raft.deadline_us)
            raft.tick(raft.deadline_us)
        runs.append(deadlines)
    assert runs[0] == runs[1] and len(set(runs[0])) == 5


def test_candidate_steps_down_when_a_majority_rejects_it() -> None:
    rig = Rig(voters=FIVE, term=1)
    rig.raft.campaign(LATE_US)
    rig.run()
    for voter in FIVE[1:3]:
        rig.step(PreVoteResponse(ONE, voter, 1, False))
    assert rig.raft.status().role is Role.PRE_CANDIDATE
    rig.step(PreVoteResponse(ONE, FIVE[3], 1, False))
    assert rig.raft.status().role is Role.FOLLOWER
    rig.step(TimeoutNow(ONE, TWO, 1))
    for voter in FIVE[1:4]:
        rig.step(VoteResponse(ONE, voter, 2, False))
    assert rig.raft.status().role is Role.FOLLOWER and rig.raft.term == 2


def test_pre_candidate_adopts_the_higher_term_of_a_rejection() -> None:
    rig = Rig()
    rig.raft.campaign(LATE_US)
    rig.run()
    rig.step(PreVoteResponse(ONE, TWO, 8, False))
    assert (rig.raft.role, rig.raft.term) == (Role.FOLLOWER, 8)


def test_unquiesced_leader_keeps_its_lease_and_sends_heartbeats_at_once() -> None:
    rig = Rig()
    raft = rig.elect()
    rig.accept(TWO, THREE)
    assert raft.quiesce() and raft.lease_until_us == LATE_US + 450_000
    rig.run()
    rig.sent.clear()
    raft.unquiesce(LATE_US + 5)
    rig.run()
    assert not raft.status().quiesced
    assert [message.sent_us for message in rig.take_sent(Heartbeat)] == [LATE_US + 5] * 2
    assert raft.lease_until_us == LATE_US + 450_000
    rig.step(HeartbeatResponse(ONE, TWO, raft.term, LATE_US + 5, 0), LATE_US + 6)
    assert raft.lease_until_us == LATE_US + 5 + 450_000


def test_only_a_leader_with_a_fully_replicated_log_quiesces() -> None:
    rig = Rig()
    assert not rig.raft.quiesce()
    raft = rig.elect()
    rig.accept(TWO)
    assert not raft.quiesce(), "member 3 has not acknowledged the whole log"
    rig.accept(THREE)
    raft.propose(b"x", LATE_US)
    assert not raft.quiesce(), "an entry is not committed"


def test_replication_resumes_when_a_follower_catches_up_before_its_snapshot_is_reported_as_delivered() -> (
    None
):
    """The leader resumes sending entries as soon as a follower's append response shows that the follower no longer
    needs a snapshot. The leader does not wait for the call to `report_snapshot`.
    """
    rig = Rig(terms=(1, 1, 1), term=1)
    raft = rig.elect()
    rig.accept(TWO)
    rig.log.truncate(3)
    wanted = rig.step(AppendResponse(ONE, THREE, raft.term, 3, -1, True, 0, 0))
    assert [replica for ready in wanted for replica in ready.snapshots_wanted] == [THREE]
    # Index 1 is below the leader's truncation point, so the snapshot is still needed.
    rig.step(AppendResponse(ONE, THREE, raft.term, 1, -1))
    assert [peer.state for peer in raft.status().peers] == ["replicate", "snapshot"]
    rig.sent.clear()
    rig.step(AppendResponse(ONE, THREE, raft.term, 3, -1))
    assert [peer.state for peer in raft.status().peers] == ["replicate", "replicate"]
    assert [append.prev_index for append in rig.take_sent(Append)] == [3]
    raft.report_snapshot(THREE, True, 3)  # The late report has no effect.
    assert [peer.match for peer in raft.status().peers] == [4, 3]


def test_message_of_an_unknown_type_is_counted_as_malformed() -> None:
    rig = Rig()
    rig.step(Message(ONE, TWO, 0))
    assert rig.raft.status().malformed_count == 1


def test_unresponsive_peer_does_not_cause_extra_heartbeats() -> None:
    """A leader announces a new commit index with an extra heartbeat after 10 ms, unless an append announces it first.

    Under load, appends always come first. A peer that is down must not make the leader send the extra heartbeat anyway.
    """
    rig = Rig()
    raft = rig.elect()
    rig.accept(TWO)  # member 3 has never answered
    assert raft.deadline_us == LATE_US + 10_000
    for number in range(3):
        now_us = LATE_US + number * 1000
        raft.propose(b"x", now_us)
        rig.run()
        assert raft.deadline_us == LATE_US + 100_000
        rig.accept(TWO, now_us=now_us)
        assert raft.deadline_us == now_us + 10_000


def test_follower_delays_its_election_while_the_silent_leaders_node_is_reachable() -> None:
    """A follower that stops hearing from its leader postpones its election by up to two seconds, provided that the
    leader's node has stayed reachable the whole time.
    """

    def follower() -> Rig:
        rig = Rig(terms=(1,), term=1)
        rig.step(Heartbeat(ONE, TWO, 1, 1, 0, 0))
        return rig

    def campaigns_after(rig: Rig, silence_us: int, reachable_us: int) -> bool:
        for passed_us in range(0, silence_us + 1, 50_000):
            now_us = LATE_US + passed_us
            for silent in rig.raft.silent(now_us):
                rig.raft.excuse(silent, now_us, reachable_us)
            rig.raft.tick(now_us)
        return rig.raft.role is Role.PRE_CANDIDATE

    long_us = 60_000_000
    assert campaigns_after(follower(), 1_000_000, 0)
    # The leader's node reconnected after its last message, so it is presumed to have lost leadership.
    assert campaigns_after(follower(), 1_000_000, 300_000)
    assert not campaigns_after(follower(), 1_900_000, long_us)
    assert campaigns_after(follower(), 3_000_000, long_us)


def test_leader_delays_stepping_down_while_its_silent_peers_are_reachable() -> None:
    def leads_after(silence_us: int, reachable_us: int) -> bool:
        rig = Rig()
        rig.elect()
        rig.accept(TWO, THREE)
        for passed_us in range(0, silence_us + 1, 50_000):
            now_us = LATE_US + passed_us
            for silent in rig.raft.silent(now_us):
                rig.raft.excuse(silent, now_us, reachable_us)
            rig.raft.tick(now_us)
            rig.run()
        if rig.raft.role is Role.LEADER:
            assert rig.raft.lease_until_us < now_us  # Reachability alone does not extend the lease (L3).
        return rig.raft.role is Role.LEADER

    assert not leads_after(1_500_000, 0)
    assert leads_after(1_900_000, 60_000_000)
    assert not leads_after(3_500_000, 60_000_000)
