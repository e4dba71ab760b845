"""Resolves an attempt's prepared writes and releases its locks in the background, after its client has the outcome.

If a range does not answer, the gateway unregisters the attempt anyway. The leaseholders then recover it (rule M7).
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Final

from txndb.encoding.keys import TABLES
from txndb.exceptions import UnavailableError
from txndb.primitives.ids import Timestamp
from txndb.ranges import api
from txndb.txn import recovery
from txndb.txn.attempt import Attempt
from txndb.txn.commit.participants import Participants
from txndb.txn.commit.write_set import WriteSet
from txndb.txn.dispatch import expect, send_to_key
from txndb.txn.finishing import Unfinished
from txndb.txn.gateway import Gateway
from txndb.txn.gather import gather
from txndb.txn.locks import held_locks
from txndb.txn.state import CommitProtocol

TIMEOUT_US: Final = 600_000_000


class Cleanup:
    """Finishes a two-phase commit in the background: it commits or drops the prepared writes, and releases
    the locks.
    """

    def __init__(
        self, gateway: Gateway, attempt: Attempt, write_set: WriteSet, participants: Participants
    ) -> None:
        self._gateway = gateway
        self._sender = gateway.sender
        self._attempt = attempt
        self._write_set = write_set
        self._participants = participants

    def after_recorded_commit(self, outcome: api.Outcome) -> None:
        """Start making the prepared writes visible and releasing the locks, after the outcome COMMITTED was
        recorded.
        """
        self._attempt.cleanup = self._gateway.spawn(self._resolve_and_release(outcome), "resolve")

    def after_implicit_commit(self, commit_ts: Timestamp) -> None:
        """Start finishing a parallel commit whose prepares have all succeeded: record its outcome, then resolve it."""
        attempt = self._attempt
        unfinished = Unfinished(
            attempt=attempt.meta.attempt,
            anchor=self._write_set.anchor,
            commit_ts=commit_ts,
            spans=self._participants.prepared,
            is_urgent=bool(attempt.footprint.contended_key),
            may_wait=self._may_wait_for_round(),
            on_finished=partial(self._gateway.unregister, attempt),
            finish_alone=partial(self._record_and_resolve, commit_ts),
        )
        self._gateway.finisher.finish(unfinished)

    def _may_wait_for_round(self) -> bool:
        """Return whether nobody is likely to need the written keys soon. All nodes read the system's keys (rule M9)."""
        return not self._attempt.is_awaited and self._write_set.keys[0] >= TABLES

    def after_abort(self) -> None:
        """Start recording the abort and dropping the prepared writes. Other locks are released without waiting for
        that.
        """
        self._attempt.cleanup = self._gateway.spawn(self._drop_and_release(), "abort")

    @contextmanager
    def _unregister_afterwards(self) -> Iterator[None]:
        try:
            with suppress(UnavailableError):
                yield
        finally:
            self._gateway.unregister(self._attempt)

    async def _resolve_and_release(self, outcome: api.Outcome) -> None:
        with self._unregister_afterwards():
            steps = [self._resolve(outcome, self._sender.deadline_us(TIMEOUT_US))]
            # A parallel commit has no locks outside its participants.
            if self._attempt.state.protocol is not CommitProtocol.PARALLEL:
                steps.append(self._release_elsewhere())
            await gather(steps)

    async def _release_elsewhere(self) -> None:
        """Release the locks in the ranges that were sent no prepare."""
        sent_keys = sorted(recovery.flatten(self._participants.sent))
        await held_locks.release(self._sender, self._attempt, sent_keys)

    async def _record_and_resolve(self, commit_ts: Timestamp) -> None:
        """Record a parallel commit as COMMITTED, and then make its writes visible.

        The order matters: resolving removes prepare records, and recovery aborts an unrecorded parallel commit if one
        of them is missing (rule M8).
        """
        deadline_us = self._sender.deadline_us(TIMEOUT_US)
        with self._unregister_afterwards():
            request = self._participants.decision(commit_ts)
            outcome = expect(
                await send_to_key(self._sender, request.anchor, request, deadline_us), api.Outcome
            )
            if outcome.status == api.OutcomeStatus.COMMITTED:
                await self._resolve(outcome, deadline_us)

    async def _resolve(self, outcome: api.Outcome, deadline_us: int) -> None:
        attempt_id = self._attempt.meta.attempt
        resolved = (outcome.start, outcome.end)
        await recovery.resolve(
            self._sender,
            attempt_id,
            outcome.at,
            self._participants.sent,
            resolved,
            deadline_us,
            is_from_gateway=True,
        )
        self._gateway.finisher.forget(attempt_id, self._write_set.anchor)

    async def _drop_and_release(self) -> None:
        with self._unregister_afterwards():
            await gather([self._drop_prepared(), self._release_elsewhere()])

    async def _drop_prepared(self) -> None:
        deadline_us = self._sender.deadline_us(TIMEOUT_US)
        attempt_id = self._attempt.meta.attempt
        outcome = await recovery.ask_outcome(
            self._sender, attempt_id, self._write_set.anchor, deadline_us, is_from_gateway=True
        )
        if outcome.status == api.OutcomeStatus.ABORTED:
            await recovery.drop_prepared(
                self._sender, attempt_id, self._participants.sent, deadline_us, is_from_gateway=True
            )
