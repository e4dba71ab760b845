"""Seeded fault injection for one Raft group, with checks of Raft's safety properties.

Messages are dropped, duplicated, reordered and blocked in one direction. Disks are slow, and members crash and lose
their unpersisted state. Logs are compacted, leadership is transferred, voters change and the group quiesces. The seed
determines the whole run.

These properties are checked after every event (see figure 3 of the Raft paper):
1. Election safety: at most one leader per term.
2. Leader completeness: a leader's log holds every entry applied anywhere in an earlier term.
3. State machine safety: all members apply the same entry at an index. Log matching is checked at the end.
4. Linearizable reads: while its lease lasts, a leaseholder has committed every write acknowledged before.
5. Leases: one holder at a time, though clocks run at different rates.
At the end all faults are healed. A write must then commit, and all voters must reach the same state.
"""

from __future__ import annotations

import random

from tests.support.raft.cluster import Cluster, Member
from txndb.exceptions import TxndbError
from txndb.primitives.ids import ReplicaId
from txndb.raft import Config, Entry, Message, Options, Role

LATENCY_MAX_US = 30_000


class Violation(AssertionError):
    """Raised when a run violates one of Raft's correctness properties."""


class ChaosCluster(Cluster):
    """A simulated Raft group that injects random faults and records events to check Raft's safety properties."""

    def __init__(self, seed: int, size: int, stress_elections: bool) -> None:
        self.stress_elections = stress_elections
        self.loss = 0.2 if stress_elections else 0.05
        self.late = 0.2 if stress_elections else 0.03
        self.rng = random.Random(seed)
        self.size = size
        self.term_leaders: dict[int, int] = {}
        self.applied: dict[int, Entry] = {}
        """The entry applied at each log index, by whichever replica got there first. All others must apply the same."""
        self.acknowledged_index = 0
        """The highest index of a write that was acknowledged to a client."""
        self.leases_checked = 0
        self.quiescent_leases_checked = 0
        """How often a leader had a lease that only node heartbeats can have given it."""
        self.counter = 0
        self.due: list[tuple[int, int, Message]] = []
        self.clocks = {
            number: (self.rng.randint(950, 1050), self.rng.randrange(10**9)) for number in range(1, size + 1)
        }
        """Each replica's clock as (rate, offset in microseconds), where a rate of 1000 is true speed.

        The rates stay within the drift that Raft's option `lease_drift_percent` allows.
        """
        super().__init__(
            range(1, size + 1),
            lambda replica: Options(
                replica,
                append_bytes_max=1 if stress_elections else 40,
                inflight_appends_max=1 if stress_elections else 4,
                inflight_bytes_max=60,
                election_max_us=520_000 if stress_elections else 1_000_000,
                gather_us=50_000 * (seed % 2),
                bulk_us=40_000 * (seed % 3),
                deferred_bytes_max=10 * (seed % 5),
            ),
            lambda replica: random.Random(seed * 31 + replica).randrange,
        )

    def clock_us(self, number: int) -> int:
        rate, offset_us = self.clocks[number]
        return self.now_us * rate // 1000 + offset_us

    def due_us(self, member: Member) -> int:
        """Return when the replica's next Raft timer fires, converted from its skewed clock to simulation time."""
        rate, offset_us = self.clocks[member.id]
        return (member.up.deadline_us - offset_us) * 1000 // rate + 1

    # -- the network -------------------------------------------------------------------------------------------------

    def send(self, message: Message) -> None:
        roll = self.rng.random()
        if roll < self.loss:
            return
        for _ in range(2 if roll > 0.97 else 1):
            delay_us = self.rng.randrange(LATENCY_MAX_US)
            if self.rng.random() < self.late:
                delay_us *= 40
            self.counter += 1
            self.due.append((self.now_us + delay_us, self.counter, message))

    def on_snapshot_wanted(self, leader: Member, replica: ReplicaId) -> None:
        if self.rng.random() < 0.3:
            leader.up.report_snapshot(replica, False, 0)
        else:
            self.send_snapshot(leader, replica)

    # -- safety checks -----------------------------------------------------------------------------------------------

    def on_applied(self, member: Member, entry: Entry) -> None:
        first = self.applied.setdefault(entry.index, entry)
        if first != entry:
            raise Violation(f"member {member.id} applied {entry}, but another member applied {first}")
        if member.raft is not None and member.raft.role is Role.LEADER:
            self.acknowledged_index = max(self.acknowledged_index, entry.index)

    def check_leaders_and_leases(self) -> None:
        holders = 0
        for member in self.leaders():
            raft = member.up
            term = raft.term
            if self.term_leaders.setdefault(term, member.id) != member.id:
                raise Violation(f"term {term} has leaders {self.term_leaders[term]} and {member.id}")
            if raft.quiesced:
                raft.renew_lease(member.now_us)
            if raft.lease_until_us > member.now_us:
                if term < max(self.term_leaders):
                    raise Violation(f"member {member.id} has a lease in term {term}, after a later election")
                self.quiescent_leases_checked += raft.quiesced and member.now_us > raft.quiesced_us + 500_000
                self.leases_checked += 1
                holders += 1
                if holders > 1:
                    raise Violation(f"member {member.id} and another member hold the lease at the same time")
                if raft.commit < self.acknowledged_index:
                    raise Violation(
                        f"leaseholder {member.id} has commit index {raft.commit}, "
                        f"but index {self.acknowledged_index} was acknowledged"
                    )

    def check_leader_completeness(self, member: Member) -> None:
        raft = member.up
        log = member.log
        for index, entry in self.applied.items():
            if entry.term >= raft.term or index < log.first_index():
                continue
            if raft.last_index < index or raft._term_at(index) != entry.term:
                raise Violation(f"leader {member.id} of term {raft.term} lacks the committed {entry}")

    def check_log_matching(self) -> None:
        """Check that two Raft logs with the same term at an index also have the same terms at all earlier indexes."""
        logs = [m.log for m in self.members.values()]
        for one in logs:
            for other in logs:
                low = max(one.first_index(), other.first_index())
                high = min(one.last_index(), other.last_index())
                agreed = False
                for index in range(high, low - 1, -1):
                    same = one.term(index) == other.term(index)
                    if agreed and not same:
                        raise Violation(f"logs differ at {index} and agree after it")
                    agreed = agreed or same

    # -- fault injection ---------------------------------------------------------------------------------------------

    def next_event_us(self) -> int:
        times = [at for at, _, _ in self.due]
        times += [self.due_us(m) for m in self.members.values() if m.raft is not None]
        return min(times, default=self.now_us + 1000)

    def step_time(self) -> None:
        """Advance simulated time toward the next event, then deliver the messages and fire the timers that are due."""
        stride_us = 10_000 if self.stress_elections else 0
        self.now_us = max(self.now_us + stride_us, min(self.next_event_us(), self.now_us + 20_000))
        arrived = sorted(item for item in self.due if item[0] <= self.now_us)
        if arrived:
            self.due = [item for item in self.due if item[0] > self.now_us]
            for _, _, message in arrived:
                self.deliver_and_check(message)
        for member in list(self.members.values()):
            if member.raft is not None and member.raft.deadline_us <= member.now_us:
                member.raft.tick(member.now_us)
                member.raft.validate()
        self.work_disks()

    def deliver_and_check(self, message: Message) -> None:
        member = self.members.get(message.to)
        if member is None or member.raft is None or (message.sender, message.to) in self.cut:
            return
        was_leader = member.raft.role is Role.LEADER
        member.step(message)
        if member.raft.role is Role.LEADER and not was_leader:
            self.check_leader_completeness(member)
        self.check_leaders_and_leases()

    def work_disks(self, slow: float = 0.3) -> None:
        """Persist each member's `Ready` batches. With probability `slow`, a disk write is delayed to a later step."""
        for member in list(self.members.values()):
            if member.raft is None:
                continue
            while member.take() is not None and self.rng.random() >= slow:
                member.finish()
            self.check_leaders_and_leases()

    def run_random_action(self) -> None:
        """Inject one random fault or make one random request."""
        rng = self.rng
        members = list(self.members.values())
        member = rng.choice(members)
        action = rng.choices(
            (
                self.write,
                self.crash_or_restart,
                self.cut_or_heal,
                self.maintain,
                self.change_membership,
                self.power_cycle,
                self.transfer_leadership,
            ),
            (8, 0, 1, 0, 0, 8, 4) if self.stress_elections else (10, 2, 2, 2, 1, 0, 0),
        )[0]
        action(member)

    def write(self, member: Member) -> None:
        for leader in self.leaders():
            self.counter += 1
            self.attempt(lambda to=leader: to.up.propose(b"w%d" % self.counter, to.now_us))
            if self.counter % 7 == 0:
                leader.up.hurry()

    def crash_or_restart(self, member: Member) -> None:
        if member.raft is None:
            member.restart()
        elif sum(m.raft is None for m in self.members.values()) < self.size or self.rng.random() < 0.3:
            member.crash()

    def power_cycle(self, member: Member) -> None:
        if member.raft is not None:
            member.crash()
        member.restart()

    def transfer_leadership(self, member: Member) -> None:
        for leader in self.leaders():
            self.attempt(lambda to=leader: to.up.transfer(member.id, to.now_us))

    def cut_or_heal(self, member: Member) -> None:
        kind = self.rng.randrange(4)
        if kind == 0:
            self.heal()
        elif kind == 1:
            self.isolate(member.id)
        else:
            other = self.rng.choice(list(self.members))
            self.cut.add((member.id, other))

    def maintain(self, member: Member) -> None:
        raft = member.raft
        if raft is None:
            return
        kind = self.rng.randrange(4)
        if kind == 0 and member.outstanding is None and member.image.index >= member.log.first_index():
            if raft._restoring is None:
                member.compact(self.rng.randint(member.log.first_index(), member.image.index))
        elif kind == 1:
            raft.quiesce()
        elif kind == 2:
            raft.unquiesce(member.now_us)
        else:
            target = ReplicaId(self.rng.randint(1, self.size))
            self.attempt(lambda: raft.transfer(target, member.now_us))

    def change_membership(self, member: Member) -> None:
        for leader in self.leaders():
            now = leader.up.config
            voters = set(now.voters) ^ {ReplicaId(self.rng.randint(1, self.size))}
            joint = bool(now.learners) or self.rng.random() < 0.5
            if joint:
                voters = set(self.rng.sample(now.members, self.rng.randint(1, len(now.members))))
            others = [ReplicaId(n) for n in self.members if n not in voters and n not in now.voters]
            if voters:
                config = Config(tuple(sorted(voters)), now.voters if joint else (), tuple(others))
                self.attempt(lambda to=leader, new=config: to.up.propose_config(new, to.now_us))

    def attempt(self, call: object) -> bool:
        """Make a request that Raft may reject, and return whether it was accepted."""
        assert callable(call)
        try:
            call()
        except TxndbError:
            return False
        return True

    def heal_and_check_progress(self) -> None:
        """Heal all faults, then check that a write commits and that all voters reach the same state."""
        self.heal()
        self.loss = self.late = 0.0
        for member in self.members.values():
            if member.raft is None:
                member.restart()
        end_us = self.now_us + 10_000_000
        marker = b"final"
        while self.now_us < end_us:
            for leader in self.leaders():
                if not any(data == marker for _, data in leader.image.data):
                    self.attempt(lambda to=leader: to.up.propose(marker, to.now_us))
            self.step_time()
            self.check_leaders_and_leases()
            for member in self.members.values():
                if member.raft is not None:
                    member.raft.unquiesce(member.now_us)
            if self.is_finished(marker):
                return
        raise Violation(f"no progress: {[m.up.status() for m in self.members.values()]}")

    def is_finished(self, marker: bytes) -> bool:
        leaders = [m for m in self.leaders() if any(data == marker for _, data in m.image.data)]
        if not leaders:
            return False
        leader = max(leaders, key=lambda m: m.up.term)
        group = [self.members[voter] for voter in leader.up.config.voters]
        return all(m.image.index == leader.image.index and m.image.data == leader.image.data for m in group)


class QuiescentChaosCluster(ChaosCluster):
    """A group that is mostly quiescent, and keeps its lease through node heartbeats (rule Z2)."""

    def step_time(self) -> None:
        for member in self.members.values():
            if member.raft is not None and member.raft.role is Role.LEADER:
                member.send_node_heartbeats(100_000)
        super().step_time()

    def next_event_us(self) -> int:
        return max(super().next_event_us(), self.now_us + 10_000)

    def run_random_action(self) -> None:
        member = self.rng.choice(list(self.members.values()))
        raft = member.raft
        roll = self.rng.random()
        if raft is None or roll < 0.05:
            super().run_random_action()
        elif roll < 0.1:
            self.power_cycle(member)
            member.up.rest()
        elif roll < 0.2:
            self.rebel(member)
        elif roll < 0.23:
            self.heal()
        else:
            for leader in self.leaders():
                if roll > 0.97:
                    leader.up.unquiesce(leader.now_us)
                leader.up.quiesce([other for other in self.members if (leader.id, other) in self.cut])

    def rebel(self, rival: Member) -> None:
        """Let a member campaign without the leader's knowledge, while the other followers' nodes still answer it."""
        for leader in self.leaders():
            self.cut |= {(rival.id, leader.id), (leader.id, rival.id)}
        for member in self.members.values():
            if member.raft is not None and member.raft.quiesced:
                member.raft.rest()
        rival.up.unquiesce(rival.now_us)


def run_chaos(
    seed: int,
    size: int = 0,
    events: int = 250,
    stress_elections: bool = False,
    quiescent: bool = False,
) -> ChaosCluster:
    """Run a Raft group under random faults. Raise `Violation` or `AssertionError` if Raft behaves incorrectly.

    With `stress_elections`, candidates collide, messages are delayed by more than an election timeout, crashes are
    frequent, and each append carries one entry.
    """
    size = size or (1, 2, 3, 3, 3, 4, 5, 5)[seed % 8]
    cluster = (QuiescentChaosCluster if quiescent else ChaosCluster)(seed, size, stress_elections)
    rate = cluster.rng.choice((0.05, 0.15, 0.4))
    for _ in range(events):
        cluster.step_time()
        cluster.check_leaders_and_leases()
        if cluster.rng.random() < rate:
            cluster.run_random_action()
            cluster.check_leaders_and_leases()
    cluster.check_log_matching()
    cluster.heal_and_check_progress()
    cluster.check_log_matching()
    return cluster
