"""A harness for unit tests of one `Raft` instance, in which the test supplies every message from the peers."""

from __future__ import annotations

from typing import TypeVar

from tests.support.raft.cluster import MemoryLog
from txndb.primitives.ids import ReplicaId
from txndb.raft import (
    AppendResponse,
    Config,
    Entry,
    HardState,
    Message,
    Options,
    PreVoteResponse,
    Raft,
    Ready,
    Role,
    VoteResponse,
)

M = TypeVar("M", bound=Message)
ONE, TWO, THREE = ReplicaId(1), ReplicaId(2), ReplicaId(3)
FIVE = tuple(ReplicaId(i) for i in range(1, 6))
LATE_US = 10_000_000
"""A time late enough that every timeout that started at time 0, such as the election timeout, has expired."""


class Rig:
    """One Raft instance with its log, and a record of the messages it sent and the entries it applied."""

    def __init__(
        self,
        terms: tuple[int, ...] = (),
        term: int = 0,
        voters: tuple[ReplicaId, ...] = (ONE, TWO, THREE),
        vote: ReplicaId = ReplicaId(0),
        replica: ReplicaId = ONE,
    ) -> None:
        self.log = MemoryLog()
        for index, entry_term in enumerate(terms, 1):
            self.log.append([Entry(index, entry_term, 0, b"%d" % index)])
        self.sent: list[Message] = []
        self.applied: list[Entry] = []
        self.hard_state = HardState(max((*terms, term)), vote, 0)
        self.raft = Raft(
            Options(replica), self.log, self.hard_state, Config(voters), 0, 0, lambda stop: stop // 2
        )
        self.run()

    def run(self) -> list[Ready]:
        """Process all pending batches of Raft output (`Ready`), and return the batches."""
        done = []
        while self.raft.has_ready():
            ready = self.raft.ready()
            self.hard_state = ready.hard_state or self.hard_state
            self.sent += ready.messages
            self.applied += ready.committed
            self.raft.advance(ready.number)
            self.raft.validate()
            done.append(ready)
        return done

    def step(self, message: Message, now_us: int = LATE_US) -> list[Ready]:
        self.raft.step(message, now_us)
        self.raft.validate()
        return self.run()

    def take_sent(self, kind: type[M]) -> list[M]:
        """Return the sent messages of this type, and clear the record of all sent messages."""
        found = [message for message in self.sent if isinstance(message, kind)]
        self.sent.clear()
        return found

    def elect(self, now_us: int = LATE_US) -> Raft:
        """Make this Raft instance the leader by delivering votes from all its peers."""
        raft = self.raft
        raft.campaign(now_us)
        self.run()
        others = [voter for voter in raft.config.voters if voter != raft.id]
        for other in others:
            self.step(PreVoteResponse(raft.id, other, raft.term + 1, True), now_us)
        for other in others:
            self.step(VoteResponse(raft.id, other, raft.term, True), now_us)
        assert raft.role is Role.LEADER
        return raft

    def accept(self, *others: ReplicaId, index: int | None = None, now_us: int = LATE_US) -> None:
        """Deliver append responses in which `others` acknowledge the log up to `index` (by default, all of it)."""
        raft = self.raft
        for other in others:
            self.step(
                AppendResponse(ONE, other, raft.term, raft.last_index if index is None else index, now_us)
            )


def entry(index: int, term: int, data: bytes = b"x") -> Entry:
    return Entry(index, term, 0, data)
