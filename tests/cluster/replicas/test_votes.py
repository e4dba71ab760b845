"""Fuzz test: a replica votes once per term under any order of elections, splits, snapshots, restarts and I/O."""

from __future__ import annotations

from collections.abc import Callable
from itertools import pairwise
from random import Random

import pytest

from tests.support.cluster.store_world import FIRST, ME, TERM, THIRD, ManualIo, StoreWorld, descriptor, split
from tests.support.fuzz.budget import seeds
from txndb.primitives.ids import RangeId
from txndb.raft.types import KIND_NORMAL, Append, Entry
from txndb.ranges.command import encode_command
from txndb.ranges.state import RAFT_INITIAL_INDEX, RAFT_INITIAL_TERM
from txndb.resources.limits import ELECTION_MAX_US

WHOLE = descriptor(1, b"a", b"z")
LEFT, RIGHT = descriptor(1, b"a", b"m", 2), descriptor(2, b"m", b"z", 2)
STEPS = 120
TERMS = 2
LOG = [
    Entry(RAFT_INITIAL_INDEX + 1, TERM, KIND_NORMAL, b""),
    Entry(RAFT_INITIAL_INDEX + 2, TERM, KIND_NORMAL, encode_command(split(b"m", 2))),
]


class Storm:
    """Applies random Raft messages, I/O completions and restarts to a store, checking invariants after each."""

    def __init__(self, seed: int) -> None:
        self.rng = Random(seed)
        self.world = StoreWorld(WHOLE)
        self.applied: dict[int, int] = {}

    def vote(self) -> None:
        """Send a vote request to the split's right-hand range. This may happen before, during or after the split."""
        self.world.ask_vote(2, self.rng.choice([FIRST, THIRD]), TERM + self.rng.randrange(TERMS))

    def append(self) -> None:
        """Send range 1 a Raft append message that contains a random prefix of `LOG`."""
        entries = LOG[: self.rng.randrange(3)]
        commit = RAFT_INITIAL_INDEX + self.rng.randrange(len(entries) + 1)
        self.world.step(1, Append(ME, FIRST, TERM, RAFT_INITIAL_INDEX, RAFT_INITIAL_TERM, entries, commit, 0))

    def snapshot(self) -> None:
        """Offer a snapshot of the left-hand or right-hand range, from a peer that has applied the split."""
        self.world.offer(self.rng.choice([LEFT, RIGHT]), RAFT_INITIAL_INDEX + 2 + self.rng.randrange(9))

    def log(self) -> None:
        self._finish(self.world.log_calls)

    def engine(self) -> None:
        self._finish(self.world.engine_calls)

    def _finish(self, io: ManualIo) -> None:
        if io.waiting:
            io.finish()

    def turn(self) -> None:
        self.world.turn()

    def wait(self) -> None:
        self.world.wait_us(self.rng.randrange(ELECTION_MAX_US))

    def restart(self) -> None:
        self.world.turn()
        self.world.restart()

    def run(self) -> None:
        steps: list[tuple[Callable[[], None], int]] = [
            (self.vote, 8),
            (self.append, 3),
            (self.snapshot, 3),
            (self.log, 6),
            (self.engine, 2),
            (self.turn, 4),
            (self.wait, 3),
            (self.restart, 1),
        ]
        choices, weights = [step for step, _ in steps], [weight for _, weight in steps]
        for step in self.rng.choices(choices, weights, k=STEPS):
            step()
            self.check()
        self.world.settle()
        self.check()

    def check(self) -> None:
        world = self.world
        assert not world.failures and not world.loop.problems
        world.store.validate()
        candidates: dict[tuple[RangeId, int], int] = {}
        for range_id, term, candidate in world.granted:
            assert candidates.setdefault((range_id, term), candidate) == candidate, "two votes in one term"
        spans = sorted((d.start, d.end) for d in world.store.descriptors())
        assert all(left[1] <= right[0] for left, right in pairwise(spans))
        for number in [number for number, slot in world.store.slots.items() if slot.installing is None]:
            assert world.applied(number) >= self.applied.get(number, 0), "the applied index went backwards"
            self.applied[number] = world.applied(number)


@pytest.mark.fuzz
def test_replica_never_votes_for_two_candidates_in_one_term() -> None:
    for seed in seeds(20):
        Storm(seed).run()
