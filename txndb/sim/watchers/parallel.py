"""Checks the parallel commit protocol (rule M8) across all machines, while the simulation runs.

In a parallel commit, a transaction is committed as soon as all its written keys are prepared, and the decision is
recorded afterwards, in the range of one of those keys (the anchor). A client would notice a protocol bug only if its
gateway died within one round of consensus. Watching what every replica applies reveals it in any commit or recovery.
The checks are:

1. The decision is recorded only when all the transaction's keys are prepared. Its timestamp is the highest of the lower
   bounds that the prepares chose.
2. No range resolves its prepared writes before the decision is recorded.
3. If all of a transaction's keys are prepared at any time, even later, the anchor's range must not abort it after
   preparing it, unless the transaction's own gateway asked for the abort.
4. A gateway asks for the decision to be recorded ("settles" it) only after true time has passed the commit timestamp.
   The gateway answers its client at that moment, and the anchor's range does not repeat the commit wait.
"""

from __future__ import annotations

from collections.abc import Callable

from txndb.primitives.ids import AttemptId, Timestamp
from txndb.ranges import api
from txndb.ranges.command import Command, OnePhaseCommand, PrepareCommand, ResolveCommand, SettleCommand
from txndb.ranges.state import PreparedAttempt, RangeState


class Observed:
    """The observed state of one parallel commit."""

    def __init__(self, gateway: int) -> None:
        self.gateway = gateway
        self.listed_keys: list[bytes] = []
        self.bounds: dict[bytes, Timestamp] = {}
        """For each prepared key, the lower bound on the commit timestamp that its first prepare chose."""
        self.decided = self.aborted = False

    def is_prepared(self) -> bool:
        return bool(self.listed_keys) and all(key in self.bounds for key in self.listed_keys)


class ParallelCommits:
    """Observes the requests and Raft commands of all replicas, and reports violations of the parallel
    commit protocol.
    """

    def __init__(self, problem: Callable[[str], None], is_early: Callable[[Timestamp], bool]) -> None:
        """Report violations to `problem`. `is_early` returns whether true time has not yet passed a timestamp."""
        self._problem = problem
        self._is_early = is_early
        self._attempts: dict[bytes, Observed] = {}
        self._forced: set[tuple[bytes, int]] = set()
        """The (transaction attempt id, node) pairs for which the node has demanded an abort.

        They are kept separately because such a request may arrive before the transaction's first prepare.
        """

    def knows(self, attempt: bytes) -> bool:
        return attempt in self._attempts

    def on_request(self, sender: int, request: api.Request) -> None:
        """Record a request from node `sender` if it forces an abort."""
        if isinstance(request, api.Recover) and request.force:
            self._forced.add((request.attempt, sender))

    def on_proposal(self, name: str, command: Command) -> None:
        """Check a command that a replica on node `name` proposes to Raft.

        It must not resolve the writes of a parallel commit whose decision is unrecorded, nor record a decision whose
        timestamp is still in the future.
        """
        if isinstance(command, PrepareCommand) and command.parallel:
            self._attempts.setdefault(command.txn.attempt, Observed(command.txn.gateway))
        elif isinstance(command, OnePhaseCommand):  # a late copy, which may commit the attempt by itself
            self._attempts.pop(command.attempt, None)
        elif isinstance(command, ResolveCommand) and command.at:
            self._on_resolve(name, command.attempt)
        elif isinstance(command, SettleCommand):
            for one in command.settlements:
                if not one.participants:
                    self._on_resolve(name, one.attempt)
                elif self._is_early(one.at):
                    self._report(name, one.attempt, f"is settled at {one.at}, which is still in the future")

    def _on_resolve(self, name: str, attempt: bytes) -> None:
        seen = self._attempts.get(attempt)
        if seen is not None and not seen.decided:
            self._report(name, attempt, "is resolved before its decision is recorded")

    def on_applied(self, name: str, state: RangeState, before: dict[bytes, PreparedAttempt]) -> None:
        """Check the decisions and aborts that a replica has applied. `before` holds its earlier prepare records."""
        for attempt, record in {**before, **state.prepares}.items():
            seen = self._attempts.get(attempt)
            if seen is None or seen.decided:
                continue
            seen.listed_keys = seen.listed_keys or record.listed_keys
            for key in record.known_keys():
                seen.bounds.setdefault(key, record.bound)
            if attempt not in state.prepares and state.descriptor.contains(record.anchor):
                outcome = state.outcome(AttemptId(attempt), record.anchor)
                seen.aborted |= outcome is not None and outcome.status == api.OutcomeStatus.ABORTED
            if seen.aborted and (attempt, seen.gateway) not in self._forced and seen.is_prepared():
                self._report(name, attempt, "is aborted by recovery although all its keys were prepared")
        for attempt, decision in state.decisions.items():
            seen = self._attempts.get(attempt)
            if seen is not None and not seen.decided:
                seen.decided = True
                if not seen.is_prepared() or decision.at != max(seen.bounds.values()):
                    self._report(
                        name,
                        attempt,
                        f"is decided at {decision.at}, which is not the highest bound of a complete set of prepares: "
                        f"{seen.bounds}",
                    )

    def _report(self, name: str, attempt: bytes, what: str) -> None:
        self._problem(f"promises: on {name}, the parallel commit {attempt.hex()} {what}")
