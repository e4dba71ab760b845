"""Gets a transaction's outcome from the range of its *anchor*, the written key under which the outcome is recorded.

Invariant: once a request that may commit the attempt has left the gateway, the caller learns only the recorded outcome,
or that the request certainly had no effect. A cancellation is deferred until then (rule M7).
"""

from __future__ import annotations

import asyncio

from txndb.exceptions import OutcomeUnknownError, TxndbError, UnavailableError, reasons
from txndb.ranges import api
from txndb.txn import recovery
from txndb.txn.attempt import Attempt
from txndb.txn.commit.signals import LocksNotTaken, key_exists
from txndb.txn.dispatch import RangeMoved, send_to_key
from txndb.txn.gateway import Gateway
from txndb.txn.routing import Transmissions, raise_refusal
from txndb.txn.state import CommitProtocol, Phase


class AnchorClient:
    """Sends the request that commits a transaction (`OnePhase` or `Decide`) to the range that records its outcome.

    If the response is lost or inconclusive, it asks that range whether the transaction committed.
    """

    __slots__ = ("_attempt", "_cancel_deferred", "_gateway", "_key", "transmissions")

    def __init__(self, gateway: Gateway, attempt: Attempt, key: bytes) -> None:
        self._gateway = gateway
        self._attempt = attempt
        self._key = key
        self.transmissions = Transmissions()
        self._cancel_deferred = False
        """Whether the caller was cancelled while the outcome was open."""

    async def commit_in_one_phase(self, request: api.OnePhase) -> api.Outcome:
        """Send the 1PC and return its outcome. `RangeMoved` means that it was certainly not proposed (rule R5)."""
        sender = self._gateway.sender
        try:
            response = await sender.send(self._key, request, sender.deadline_us(), self.transmissions)
        except (UnavailableError, asyncio.CancelledError) as error:
            if not self.transmissions.copies:
                raise
            self.defer_cancellation(error)
            return await self.ask_outcome()
        if isinstance(response, api.Declined):
            if not response.exists:
                raise LocksNotTaken
            self._attempt.state.enter(Phase.DECLINED)
            raise key_exists()
        if not self.transmissions.ambiguous:
            if isinstance(response, api.Moved):
                raise RangeMoved
            if isinstance(response, api.Wounded):
                raise self._attempt.fail(response.reason, response.key, response.winner)
        elif isinstance(response, api.Moved):
            raise LocksNotTaken  # Unless an earlier copy has committed the attempt, a successor can.
        return await self._outcome_after(response)

    async def decide(self, request: api.Decide) -> api.Outcome:
        """Send the decision of a two-phase commit, and return the recorded outcome."""
        sender = self._gateway.sender
        self.transmissions.ambiguous = False  # None of the prepares could commit the attempt.
        try:
            response = await send_to_key(sender, self._key, request, transmissions=self.transmissions)
        except (UnavailableError, asyncio.CancelledError) as error:
            self.defer_cancellation(error)
            return await self.ask_outcome()
        return await self._outcome_after(response)

    async def _outcome_after(self, response: api.Response) -> api.Outcome:
        """Return the outcome that a response to `OnePhase` or `Decide` implies, asking for it if that is
        inconclusive.
        """
        if self.transmissions.ambiguous:
            # An earlier copy may have committed the attempt, so a refusal of this one proves nothing.
            outcome = response if isinstance(response, api.Outcome) else await self.ask_outcome()
            if isinstance(response, api.Wounded) and outcome.status == api.OutcomeStatus.ABORTED:
                self._attempt.fail(
                    response.reason, response.key, response.winner
                )  # The error will name this cause.
            return outcome
        if isinstance(response, api.Outcome):
            if response.status == api.OutcomeStatus.UNKNOWN_TOO_OLD:  # The only copy had no effect (M6).
                raise self._attempt.fail(reasons.OUTLIVED_RETENTION)
            return response
        if isinstance(response, api.Refused):
            raise_refusal(response)
        outcome = await self.ask_outcome()
        if isinstance(response, api.Wounded) and outcome.status == api.OutcomeStatus.UNKNOWN_TOO_OLD:
            raise self._attempt.fail(
                response.reason
            )  # The anchor's prepare record is gone for good (M5, M6).
        return outcome

    def defer_cancellation(self, error: BaseException) -> None:
        """If `error` is a cancellation, remember it, so that it can be raised once the commit's outcome is known."""
        if isinstance(error, asyncio.CancelledError):
            self._cancel_deferred = True

    def raise_deferred_cancellation(self) -> None:
        """Raise `CancelledError` if the caller was canceled while the commit's outcome was unknown.

        Call this once the attempt has aborted. Any other error might make the caller retry the canceled transaction.
        """
        if self._cancel_deferred:
            raise asyncio.CancelledError

    def proves_abort(self, outcome: api.Outcome) -> bool:
        """Return whether this outcome, after a failed request, means that the attempt never commits."""
        if outcome.status == api.OutcomeStatus.UNKNOWN_TOO_OLD:
            # Late copies are now refused (M6). That suffices if every earlier copy was answered.
            return not (self.transmissions.ambiguous or self._cancel_deferred)
        return outcome.status == api.OutcomeStatus.ABORTED

    async def ask_outcome(self) -> api.Outcome:
        """Ask the anchor key's range whether the attempt committed. If that is still undecided, the range aborts it.

        A cancellation of the caller is deferred, and only a shutdown of the node interrupts the wait.
        """
        caller = asyncio.current_task()
        query = self._gateway.spawn(self._query(), "ask outcome")
        while True:
            if caller is not None:
                caller.uncancel()
            try:
                outcome: api.Outcome = await asyncio.shield(query)
                return outcome
            except asyncio.CancelledError:
                if query.cancelled():
                    raise
                self._cancel_deferred = True

    async def _query(self) -> api.Outcome:
        sender = self._gateway.sender
        attempt = self._attempt
        state = attempt.state
        if attempt.successor is None:
            attempt.reclaims_locks = False  # The abort releases them (Y3).
        # The gateway may abort a parallel commit until it has seen all prepares succeed (M8).
        force = state.protocol is CommitProtocol.PARALLEL and state.phase is not Phase.COMMIT_WAIT
        try:
            return await recovery.ask_outcome(
                sender,
                attempt.meta.attempt,
                self._key,
                sender.deadline_us(),
                force=force,
                is_from_gateway=True,
            )
        except TxndbError as error:
            state.enter(Phase.UNKNOWN)
            self._gateway.unregister(attempt)
            raise OutcomeUnknownError(
                "the commit was sent, but its outcome is unknown because no quorum answers",
                detail=error.message,
            ) from error
