"""Tests of how a transaction is aborted or finished after its gateway has abandoned it.

Recovery is started by a range that still holds the transaction's prepared writes.
"""

from __future__ import annotations

import pytest

from tests.support.txn.fakes import FakeGateway, at, descriptor, run
from txndb.exceptions import UnavailableError
from txndb.primitives.ids import AttemptId, RangeId, Timestamp
from txndb.ranges import api
from txndb.txn import recovery

ATTEMPT = AttemptId(b"an old attempt..")


async def recover(gateway: FakeGateway) -> api.Outcome:
    deadline_us = gateway.sender.deadline_us()
    return await recovery.recover(gateway.sender, ATTEMPT, b"b", (b"p", b"q"), deadline_us)


def resolves(gateway: FakeGateway) -> list[tuple[int, Timestamp, bytes]]:
    found = gateway.holders.requests
    return [(where, r.at, r.keys[0]) for where, r in found if isinstance(r, api.Resolve)]


def test_M7_recovery_aborts_a_transaction_without_a_recorded_outcome() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        assert (await recover(gateway)).status == api.OutcomeStatus.ABORTED

    gateway = run(scenario)
    assert gateway.holders.log[0] == "Recover r1" and resolves(gateway) == [(2, 0, b"p")]


def test_M5_recovery_resolves_all_participants_before_deleting_the_commit_record() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        participants = [b"b", b"c", b"p", b"q"]
        gateway.holders.script(api.Recover, 1, api.Outcome(api.OutcomeStatus.COMMITTED, at(50), participants))
        await recover(gateway)

    gateway = run(scenario)
    assert resolves(gateway) == [(1, at(50), b"b"), (2, at(50), b"p")]
    assert gateway.holders.log[-1] == "Forget r1"


def test_M5_commit_record_is_kept_while_a_participant_is_unavailable() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        gateway.holders.script(
            api.Recover, 1, api.Outcome(api.OutcomeStatus.COMMITTED, at(50), [b"b", b"c", b"p", b"q"])
        )
        gateway.time_out_next(api.Resolve, 2)
        with pytest.raises(UnavailableError):
            await recover(gateway)

    assert "Forget r1" not in run(scenario).holders.log


def test_M5_unavailable_participant_does_not_block_resolving_the_others() -> None:
    """If one range of a committed transaction is unavailable, recovery still finalizes the writes in the other
    ranges, so that their keys are unlocked.
    """

    async def scenario(gateway: FakeGateway) -> None:
        gateway.holders.script(
            api.Recover, 1, api.Outcome(api.OutcomeStatus.COMMITTED, at(50), [b"b", b"c", b"p", b"q"])
        )
        gateway.time_out_next(api.Resolve, 1)
        with pytest.raises(UnavailableError):
            await recover(gateway)

    assert (2, at(50), b"p") in resolves(run(scenario))


def test_M6_prepared_writes_are_aborted_if_the_outcome_is_too_old_to_know() -> None:
    """A commit record is kept until all its writes are resolved, so an old prepared transaction without one never
    committed. Recovery must abort it, or its keys would stay locked forever.
    """

    async def scenario(gateway: FakeGateway) -> None:
        gateway.holders.script(
            api.Recover, 1, api.Outcome(api.OutcomeStatus.UNKNOWN_TOO_OLD, Timestamp(0), [])
        )
        assert (await recover(gateway)).status == api.OutcomeStatus.UNKNOWN_TOO_OLD

    assert resolves(run(scenario)) == [(2, 0, b"p")]


def test_R5_recovery_finds_the_transaction_record_in_its_new_range_after_a_split() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        gateway.holders.ranges[RangeId(1)] = descriptor(1, b"a", b"aa", 2)
        gateway.holders.ranges[RangeId(3)] = descriptor(3, b"aa", b"m", 2)
        await recover(gateway)

    assert run(scenario).holders.log[:2] == ["Recover r1", "Recover r3"]
