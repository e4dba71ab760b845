"""Raft under seeded random faults, and scenarios that show the damage when one safety rule is disabled."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.fuzz.budget import seeds
from tests.support.raft.chaos import Violation, run_chaos
from tests.support.raft.cluster import Cluster
from txndb.primitives.ids import ReplicaId
from txndb.raft import Options, Role
from txndb.sim.broken import without

SEED_COUNT = 50


@pytest.mark.fuzz
def test_raft_stays_safe_under_random_faults() -> None:
    chosen = seeds(SEED_COUNT)
    applied = leases_checked = 0
    for seed in chosen:
        cluster = run_chaos(seed)
        applied += len(cluster.applied)
        leases_checked += cluster.leases_checked
    assert min(applied, leases_checked) > len(chosen)


@pytest.mark.fuzz
def test_raft_stays_safe_under_frequent_elections() -> None:
    chosen = seeds(SEED_COUNT)
    clusters = (run_chaos(seed, size=3, stress_elections=True) for seed in chosen)
    assert sum(len(cluster.term_leaders) for cluster in clusters) > len(chosen)


@pytest.mark.fuzz
def test_z2_no_quiescent_leader_has_a_lease_after_another_is_elected() -> None:
    chosen = seeds(SEED_COUNT // 2)
    clusters = [run_chaos(seed, size=3 + seed % 3, quiescent=True) for seed in chosen]
    assert sum(cluster.quiescent_leases_checked for cluster in clusters) > len(chosen)
    assert sum(len(cluster.term_leaders) for cluster in clusters) > len(chosen)


def test_same_seed_gives_the_same_run() -> None:
    one, other = run_chaos(7), run_chaos(7)
    assert one.applied == other.applied
    assert one.now_us == other.now_us and one.counter == other.counter


def test_random_faults_expose_a_replica_that_acknowledges_entries_before_persisting_them() -> None:
    with without({"ack-before-persist"}), pytest.raises(Violation):
        for seed in range(5):
            run_chaos(seed, events=400)


@pytest.fixture
def broken(request: pytest.FixtureRequest) -> Iterator[None]:
    """Disable the Raft safety rule named by the fixture's parameter for one test. The empty string disables no rule."""
    with without({request.param}):
        yield


def make_group(append_bytes_max: int = 1 << 20) -> Cluster:
    """Create a Raft group of three members with fixed election timeouts."""
    return Cluster(
        (1, 2, 3),
        lambda replica: Options(replica, append_bytes_max=append_bytes_max),
        lambda replica: lambda stop: (replica - 1) * 100_000 % stop,
    )


@pytest.mark.parametrize(("broken", "holders"), [("", [2]), ("stale-lease", [1, 2])], indirect=["broken"])
def test_leader_leases_never_overlap(broken: None, holders: list[int]) -> None:
    """An isolated leader's lease expires before another leader can be elected. Reference: rule L3."""
    cluster = make_group()
    cluster.advance_to(500_000)
    cluster.isolate(1)
    cluster.advance_to(1_150_000)  # Member 2 campaigned at 1,100 ms.
    assert [m.id for m in cluster.leaders()] == [1, 2]
    assert [m.id for m in cluster.leaders() if m.up.lease_until_us > m.now_us] == holders


def transfer_leadership(cluster: Cluster, target: int, cut: tuple[int, int]) -> None:
    """Transfer leadership to member `target` while the network link `cut` is blocked, and drop the new leader's first
    append messages.
    """
    cluster.leaders()[0].up.transfer(ReplicaId(target), cluster.now_us)
    cluster.pump_all()
    late, cluster.network = cluster.network, []
    cluster.advance_to(cluster.now_us + 100_000)  # one more heartbeat is answered before TimeoutNow arrives
    cluster.cut.add(cut)
    cluster.network = late
    for _ in range(3):  # TimeoutNow, votes, answers
        in_flight, cluster.network = cluster.network, []
        for message in in_flight:
            cluster.deliver(message)
    assert cluster.members[target].up.role is Role.LEADER
    cluster.network.clear()


@pytest.mark.parametrize(
    ("broken", "elected_again"), [("", False), ("vote-forgotten", True)], indirect=["broken"]
)
def test_a_vote_survives_a_restart(broken: None, elected_again: bool) -> None:
    """A vote that is lost in a restart allows two leaders in one term.

    Member 1 transfers leadership to 2 and receives nothing more from it. Member 3 votes for 2 and restarts. When the
    transfer times out, member 1 campaigns for the same term and asks 3 for its vote.
    """
    cluster = make_group()
    cluster.advance_to(500_000)
    transfer_leadership(cluster, target=2, cut=(2, 1))
    term = cluster.members[2].up.term
    cluster.isolate(2)
    cluster.members[3].crash()
    cluster.members[3].restart()
    cluster.cut -= {(1, 3), (3, 1)}
    cluster.now_us += 900_000  # The transfer has timed out, but check-quorum has not.
    cluster.members[1].up.tick(cluster.now_us)
    cluster.settle()
    both = [m.id for m in cluster.leaders() if m.up.term == term]
    assert (both == [1, 2]) is elected_again


@pytest.mark.parametrize(
    ("broken", "diverges"), [("", False), ("commit-old-term-by-counting", True)], indirect=["broken"]
)
def test_entry_of_an_old_term_is_not_committed_by_counting_replicas(broken: None, diverges: bool) -> None:
    """An entry of an old term reaches a majority, and is still overwritten by a later leader.

    A leader must therefore not treat such an entry as committed merely because a majority stores it. This is figure 8
    of the Raft paper (§5.4.2), with three servers.
    """
    cluster = make_group(append_bytes_max=1)  # Each append carries one entry.
    members = cluster.members
    cluster.advance_to(500_000)
    cluster.isolate(1)
    members[1].up.propose(b"old", cluster.now_us)  # (a) index 2 of term 1, on member 1 only
    cluster.pump_all()
    cluster.network.clear()
    elect(cluster, 2)  # (b) member 3 votes for it; its no-op, index 2 of term 2, is not replicated
    cluster.network.clear()
    cluster.heal()
    cluster.isolate(2)
    elect(cluster, 1)  # (c) term 3 replicates index 2 of term 1 to 3, then stops before its own no-op
    deliver_until(
        cluster, lambda: members[3].up.last_index == 2 and members[1].up.status().peers[1].match == 2
    )
    applied = dict(members[1].image.data)
    members[1].crash()
    cluster.network.clear()
    cluster.heal()
    elect(cluster, 2)  # (d) member 2 has the later term at the end of its log
    cluster.settle()
    assert members[2].image.index >= 2
    assert (applied.get(2) == b"old" and 2 not in dict(members[2].image.data)) is diverges


@pytest.mark.parametrize(
    ("broken", "diverges"), [("", False), ("append-unchecked", True)], indirect=["broken"]
)
def test_follower_appends_only_after_an_entry_that_matches_the_leaders_log(
    broken: None, diverges: bool
) -> None:
    """A former leader holds unreplicated entries. Two terms later it receives an append message. Its log has an entry
    at the message's `prev_index`, but from a different term, so it must reject the message.

    Reference: Raft paper §5.3, figure 7 (f).
    """
    cluster = make_group()
    members = cluster.members
    cluster.advance_to(500_000)
    cluster.isolate(1)
    for data in (b"lost", b"lost too", b"lost as well"):
        members[1].up.propose(data, cluster.now_us)
    cluster.pump_all()
    cluster.network.clear()
    elect(cluster, 2)
    for data in (b"kept", b"kept too"):
        members[2].up.propose(data, cluster.now_us)
    cluster.settle()
    elect(cluster, 3)
    cluster.settle()
    cluster.heal()
    members[3].up.propose(b"next", cluster.now_us)
    cluster.advance_to(cluster.now_us + 500_000)
    logs = [dict(members[number].image.data) for number in (1, 3)]
    assert logs[0][6] == logs[1][6] == b"next"
    assert (logs[0] != logs[1]) is diverges


def elect(cluster: Cluster, number: int) -> None:
    """Make member `number` the leader of a new term, and leave its first append messages undelivered."""
    cluster.now_us += 1_100_000
    candidate = cluster.members[number].up
    candidate.tick(cluster.now_us)  # A leader without contact to a quorum steps down.
    cluster.network.clear()
    for _ in range(2):  # The first campaign may only discover the current term.
        candidate.campaign(cluster.now_us)
        cluster.pump_all()
        while cluster.network and candidate.role is not Role.LEADER:
            cluster.deliver(cluster.network.pop(0))
    assert candidate.role is Role.LEADER


def deliver_until(cluster: Cluster, reached: object) -> None:
    """Deliver one message after the other until the condition holds."""
    assert callable(reached)
    while not reached():
        assert cluster.network, "all messages were delivered before the condition became true"
        cluster.deliver(cluster.network.pop(0))
