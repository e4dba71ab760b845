"""The commands that a leaseholder has proposed to Raft and that have not applied yet.

Every command that a request waits for goes through `Proposals.propose`, and becomes one log entry.
"""

from __future__ import annotations

from typing import Protocol

import msgspec

from txndb.exceptions import InternalError
from txndb.primitives.ids import AttemptId, ReplicaId
from txndb.ranges import api
from txndb.ranges.command import Command
from txndb.ranges.locks import LockEntry
from txndb.ranges.outputs import Handle, Outbox, SendResponse
from txndb.ranges.state import HANDLERS, Effect, Verdict


class Leadership(Protocol):
    """The synchronous calls that a leaseholder makes to its range's Raft group."""

    def propose(self, command: Command) -> int:
        """Append to the log and return the entry's index. Raises a `TxndbError` if this replica is not the leader."""

    def hurry_followers(self) -> None:
        """Make the followers get and apply the entries that exist so far without delay (B9)."""

    def config_index(self) -> int:
        """Return the log index of the last configuration, which may not have applied yet."""

    def lease_valid(self) -> bool:
        """Whether the leader lease holds, by a fresh reading of the clock (L2)."""

    def clock_trusted(self) -> bool:
        """Whether the clock is known to be within its error bound. Nothing is served otherwise (T1)."""

    def leader_hint(self) -> ReplicaId:
        """Return the leader, or 0 if it is unknown or is this replica."""


class Proposal(msgspec.Struct, eq=False):
    """The command proposed at one log index, and the requests that wait for it."""

    command: Command
    handles: list[Handle]
    attempts: tuple[AttemptId, ...]
    """The transaction attempts that this command concerns. No other command is proposed for them until it applies."""
    entry: LockEntry | None
    """The lock entry that the attempt had when the command was proposed, if the command affects it."""


class Proposals:
    """Tracks the commands that are proposed but not yet applied, by log index and by transaction attempt.

    Callers may read `by_index` and `by_attempt`, but must not change them.
    """

    def __init__(self, leadership: Leadership, term: int, out: Outbox) -> None:
        self.term = term
        self.by_index: dict[int, Proposal] = {}
        self.by_attempt: dict[bytes, Proposal] = {}
        self._leadership = leadership
        self._out = out

    def propose(
        self,
        command: Command,
        handle: Handle,
        *,
        attempts: tuple[AttemptId, ...] = (),
        entry: LockEntry | None = None,
    ) -> Proposal:
        """Append a command to the log. When it has applied, its entry in `dispatch.COMPLETIONS` answers the request.

        Raises a `TxndbError`, and records nothing, if the replica cannot propose now.
        """
        index = self._leadership.propose(command)
        handles = [] if handle is None else [handle]
        proposal = Proposal(command, handles, attempts, entry)
        self.by_index[index] = proposal
        for attempt in attempts:
            self.by_attempt[attempt] = proposal
        return proposal

    def respond(self, proposal: Proposal, response: api.Response) -> None:
        """Answer all requests that wait for a proposal."""
        for handle in proposal.handles:
            self._out.append(SendResponse(handle, response))

    def take_applied(self, effect: Effect) -> Proposal | None:
        """Remove and return the proposal of an applied log entry, or None if the entry was not proposed here."""
        proposal = self.by_index.pop(effect.index, None)
        if proposal is None:
            return None
        for attempt in proposal.attempts:
            if self.by_attempt.get(attempt) is proposal:
                del self.by_attempt[attempt]
        if effect.term != self.term or effect.verdict is Verdict.OTHER_TERM:
            raise InternalError("a leader's proposed log entry was overwritten during its own term")
        return proposal

    def all_keep(self, generation: int) -> bool:
        """Return whether all commands were checked under this descriptor generation, and none outdates its locks."""
        return all(
            proposal.command.generation == generation and not HANDLERS[type(proposal.command)].outdates_locks
            for proposal in self.by_index.values()
        )

    def handles(self) -> list[Handle]:
        """Return the reply handles of all requests that wait for a proposed command to apply."""
        return [handle for proposal in self.by_index.values() for handle in proposal.handles]

    def clear(self) -> None:
        """Forget all proposals, because the term is over."""
        self.by_index = {}
        self.by_attempt = {}
