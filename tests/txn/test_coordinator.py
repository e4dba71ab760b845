"""Tests of the transaction coordinator against scripted leaseholders.

A prefix such as `M7` is the id of a rule in `docs/architecture`. The anchor is the key whose range records the
transaction's outcome. A lock token identifies the transaction's entry in the lock table of a range.
"""

from __future__ import annotations

import asyncio

import pytest

from tests.support.txn.fakes import START_US, FakeGateway, Lease, as_large_commits, at, descriptor, run
from txndb.clock import Clock
from txndb.exceptions import DiskFullError, LimitError, OutcomeUnknownError, RetryError, UnavailableError
from txndb.primitives.ids import RangeId, Timestamp
from txndb.ranges import api
from txndb.sim.broken import without
from txndb.txn.api import Lock
from txndb.txn.coordinator import Transaction
from txndb.txn.reads.snapshots import SnapshotReads

ABORTED = api.Outcome(api.OutcomeStatus.ABORTED, Timestamp(0), [])
WOUNDED = api.Wounded("its locks were lost")


def committed(micros: int) -> api.Outcome:
    return api.Outcome(api.OutcomeStatus.COMMITTED, at(micros), [])


def prepared_at(gateway: FakeGateway, micros: int) -> api.Prepared:
    """Return a prepare's response with this bound, and move the clock past it."""
    gateway.time.now_us = START_US + micros + 1
    return api.Prepared(at(micros))


def test_M2_transaction_within_one_range_commits_in_one_phase() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await txn.get([b"b"], Lock.EXCLUSIVE)
        txn.put(b"b", b"1")
        assert await txn.commit() > 0

    gateway = run(scenario)
    assert gateway.holders.log == ["Get r1 b", "OnePhase r1 b"]
    assert not gateway.living


def test_M2_writing_one_range_and_reading_another_requires_two_phase_commit() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await txn.get([b"b"], Lock.EXCLUSIVE)
        await txn.get([b"p"])
        txn.put(b"b", b"1")
        await txn.commit()

    log = run(scenario).holders.log
    assert log[:5] == ["Get r1 b", "Get r2 p", "Prepare r1 b", "Validate r2 p", "Decide r1"]
    assert log[5:] == ["Release r2", "ForgetMany r1"], (
        "the decision resolves the anchor's writes, so only Release and ForgetMany may follow"
    )


def test_M1_transaction_record_is_stored_with_a_key_that_the_transaction_wrote() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await txn.get([b"a"])
        txn.put(b"c", b"1")
        txn.put(b"q", b"1")
        await txn.commit()

    anchors = {r.anchor for _, r in run(scenario).holders.requests if isinstance(r, api.Prepare | api.Decide)}
    assert anchors == {b"c"}


def test_M1_commit_without_writes_only_validates_and_releases_its_read_locks() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await txn.get([b"b", b"p"])
        assert await txn.commit() == 0

    log = run(scenario).holders.log
    assert sorted(log[2:]) == ["Release r1", "Release r2", "Validate r1 b", "Validate r2 p"]


@as_large_commits
def test_K2_every_key_written_is_locked_exclusively_before_commit_starts() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await txn.get([b"b"])
        txn.put(b"b", b"1")
        txn.delete(b"c")
        await txn.commit()

    requests = [r for _, r in run(scenario).holders.requests]
    lock = requests[1]
    assert isinstance(lock, api.Get) and lock.mode == 2 and lock.keys == [b"b", b"c"] and lock.token == b"t1"
    assert isinstance(requests[2], api.OnePhase)


def test_K1_later_requests_to_a_range_carry_the_lock_token_from_its_first_response() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await txn.get([b"b"])
        await txn.get([b"c"])
        async for _ in txn.scan(b"d", b"f"):
            pass

    tokens = [r.token for _, r in run(scenario).holders.requests if isinstance(r, api.Get | api.Scan)]
    assert tokens == [b"", b"t1", b"t1"]


def test_K1_changed_lock_token_aborts_the_transaction() -> None:
    """A lock token identifies a transaction's entry in a range's lock table. If the range returns a different token,
    it has lost the transaction's earlier locks.
    """

    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await txn.get([b"b"])
        gateway.holders.script(api.Get, 1, api.Values(b"other", [None], Timestamp(0)))
        with pytest.raises(RetryError):
            await txn.get([b"c"])
        with pytest.raises(RetryError):
            await txn.commit()
        await txn.rollback()

    run(scenario)


def test_K1_span_lock_keeps_its_token_on_both_sides_of_a_split() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        async for _ in txn.scan(b"b", b"k"):
            pass
        gateway.holders.split(1, b"f", 3)
        await txn.get([b"g"])
        await txn.check()

    gateway = run(scenario)
    tokens = {(where, r.token) for where, r in gateway.holders.requests if isinstance(r, api.Validate)}
    assert tokens == {(1, b"t1"), (3, b"t1")}
    gets = [(where, r.token) for where, r in gateway.holders.requests if isinstance(r, api.Get)]
    assert gets == [(1, b"t1"), (3, b"t1")], "the resend to the new range must carry the span's token"


def test_K4_lock_check_raises_40001_if_any_range_lost_the_transactions_locks() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await txn.get([b"b", b"p"])
        await txn.check()
        gateway.holders.script(api.Validate, 2, WOUNDED)
        with pytest.raises(RetryError) as caught:
            await txn.check()
        assert caught.value.code == "40001" and "its locks were lost" in caught.value.detail

    run(scenario)


def test_K4_lock_check_is_repeated_at_the_new_range_after_a_split() -> None:
    """After a split, a transaction that checks whether it still holds its locks must ask the new range too.

    That range may have lost the locks even though the original range still holds its own.
    """

    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await txn.get([b"b", b"k"])
        gateway.holders.split(1, b"f", 3)
        await txn.check()
        gateway.holders.script(api.Validate, 3, WOUNDED)
        with pytest.raises(RetryError):
            await txn.check()

    run(scenario)


def test_K7_wounded_transaction_accepts_only_rollback() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await txn.get([b"b"])
        txn.attempt.on_wound("an older transaction needed its locks")
        for attempted in (txn.get([b"c"]), txn.lock([b"c"]), txn.check(), txn.commit()):
            with pytest.raises(RetryError):
                await attempted
        with pytest.raises(RetryError):
            await anext(txn.scan(b"a", b"b"))
        await txn.rollback()

    assert run(scenario).holders.log == ["Get r1 b", "Release r1"]


def test_K7_a_rollback_to_a_savepoint_does_not_revive_a_wounded_transaction() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await txn.get([b"b"])
        mark = txn.savepoint()
        txn.put(b"b", b"1")
        txn.attempt.on_wound("an older transaction needed its locks")
        with pytest.raises(RetryError) as caught:
            txn.rollback_to(mark)
        assert caught.value.code == "40001" and "an older transaction" in caught.value.detail
        assert list(txn.attempt.buffer.pages()) == [{b"b": b"1"}]
        await txn.rollback()

    run(scenario)


def test_K7_with_the_rule_disabled_a_rollback_to_a_savepoint_revives_a_wounded_transaction() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        mark = txn.savepoint()
        txn.attempt.on_wound("an older transaction needed its locks")
        txn.rollback_to(mark)
        await txn.get([b"c"])

    with without(["K7"]):
        run(scenario)


def test_K7_spans_read_before_a_rollback_to_a_savepoint_are_validated() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        mark = txn.savepoint()
        await txn.get([b"p"], Lock.EXCLUSIVE)
        txn.put(b"p", b"1")
        txn.rollback_to(mark)
        txn.put(b"b", b"1")
        await txn.commit()

    assert "Validate r2 p" in run(scenario).holders.log


def test_T5_commit_timestamp_is_above_every_version_read() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        gateway.holders.script(api.Get, 1, api.Values(b"t1", [b"0"], at(500_000)))
        await txn.get([b"b"], Lock.EXCLUSIVE)
        txn.put(b"b", b"1")
        assert await txn.commit() > at(500_000)

    run(scenario)


def test_M4_reads_are_validated_at_the_commit_timestamp_before_the_commit_decision() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await txn.get([b"b", b"p"], Lock.EXCLUSIVE)
        async for _ in txn.scan(b"c", b"e"):
            pass
        txn.put(b"b", b"1")
        txn.put(b"p", b"1")
        gateway.holders.script(api.Prepare, 2, lambda _: prepared_at(gateway, 900_000))
        assert await txn.commit() == at(900_000)

    gateway = run(scenario)
    validations = [r for _, r in gateway.holders.requests if isinstance(r, api.Validate)]
    assert [(r.at, r.locks) for r in validations] == [(at(900_000), [(b"c", b"e")])]
    log = gateway.holders.log
    assert log.index("Validate r1 c..e") < log.index("Decide r1")


def test_M4_commit_is_aborted_if_the_gateway_cannot_wait_for_its_timestamp() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await txn.get([b"b"])
        txn.put(b"p", b"1")
        gateway.holders.script(api.Prepare, 2, api.Prepared(at(60_000_000)))
        with pytest.raises(UnavailableError, match="clock"):
            await txn.commit()

    log = run(scenario).holders.log
    assert "Decide r2" not in log and "Recover r2" in log


def test_M4_transaction_that_lost_a_read_lock_is_recorded_as_aborted() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await txn.get([b"b"], Lock.EXCLUSIVE)
        await txn.get([b"p"])
        txn.put(b"b", b"1")
        gateway.holders.script(api.Validate, 2, WOUNDED)
        with pytest.raises(RetryError):
            await txn.commit()

    gateway = run(scenario)
    assert gateway.holders.log[3:] == ["Validate r2 p", "Recover r1", "Resolve r1 b", "Release r2"]
    assert not gateway.living


def test_M7_gateway_looks_up_the_outcome_if_the_commit_response_is_lost() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await txn.get([b"b"], Lock.EXCLUSIVE)
        txn.put(b"b", b"1")
        lost = api.NotLeaseholder(RangeId(1), descriptor(1, b"a", b"m").replicas[0], True)
        gateway.holders.script(api.OnePhase, 1, lost, WOUNDED)
        gateway.holders.script(api.Recover, 1, committed(77))
        assert await txn.commit() == at(77)

    run(scenario)


def test_M7_commit_raises_a_retry_error_if_the_transaction_was_aborted() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await txn.get([b"b"], Lock.EXCLUSIVE)
        txn.put(b"b", b"1")
        gateway.holders.script(api.OnePhase, 1, ABORTED)
        with pytest.raises(RetryError):
            await txn.commit()

    assert not run(scenario).living


def test_M7_gateway_looks_up_the_outcome_if_a_resent_commit_is_rejected() -> None:
    """If a resent commit request is rejected, the original may still have committed, so the gateway must look up
    the outcome.
    """

    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await txn.get([b"b"], Lock.EXCLUSIVE)
        txn.put(b"b", b"1")
        lost = api.NotLeaseholder(RangeId(1), descriptor(1, b"a", b"m").replicas[0], True)
        gateway.holders.script(api.OnePhase, 1, lost, api.Refused("53100", "the disk is full"))
        gateway.holders.script(api.Recover, 1, committed(77))
        assert await txn.commit() == at(77)

    run(scenario)


def test_M7_rejected_commit_that_was_sent_once_fails_and_releases_its_locks() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await txn.get([b"b"], Lock.EXCLUSIVE)
        txn.put(b"b", b"1")
        gateway.holders.script(api.OnePhase, 1, api.Refused("53100", "the disk is full"))
        with pytest.raises(DiskFullError):
            await txn.commit()

    gateway = run(scenario)
    assert gateway.holders.log[-1] == "Release r1", "the locks must be released immediately"
    assert not gateway.living


def test_M7_cancelled_commit_still_returns_the_recorded_outcome() -> None:
    """The committing task is cancelled twice: first during the commit request, and again while it looks up whether
    the transaction committed.
    """

    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await txn.get([b"b"], Lock.EXCLUSIVE)
        txn.put(b"b", b"1")
        holders = gateway.holders
        answers: list[asyncio.Future[api.Response]] = []
        asked = asyncio.Event()
        plain = holders.call_local

        def slow(
            range_id: RangeId, request: api.Request, waiter: asyncio.Future[api.Response]
        ) -> api.Response | None:
            plain(range_id, request, waiter)
            answers.append(waiter)
            asked.set()
            return None

        holders.call_local = slow  # type: ignore[method-assign]
        commit = asyncio.ensure_future(txn.commit())
        await asked.wait()
        for _ in range(2):
            commit.cancel()
            for _ in range(5):
                await asyncio.sleep(0)
        assert not commit.done() and holders.log[-1] == "Recover r1"
        answers[-1].set_result(committed(77))
        assert await commit == at(77)

    run(scenario)


def test_M7_cancelled_commit_that_aborted_raises_cancellation_not_a_retry_error() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await txn.get([b"b"], Lock.EXCLUSIVE)
        txn.put(b"b", b"1")

        def cancelled_on_its_way(range_id, request, waiter):
            if isinstance(request, api.OnePhase):
                commit.cancel()
                return None
            return ABORTED

        gateway.holders.call_local = cancelled_on_its_way
        commit = asyncio.ensure_future(txn.commit())
        await asyncio.wait([commit])
        assert commit.cancelled() and not gateway.living

    run(scenario)


def test_M7_commit_cancelled_after_a_lost_response_still_returns_the_recorded_outcome() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await txn.get([b"b"], Lock.EXCLUSIVE)
        txn.put(b"b", b"1")
        holders = gateway.holders
        asked: asyncio.Future[asyncio.Future[api.Response]] = asyncio.get_running_loop().create_future()
        plain = holders.call_local

        def lossy(
            range_id: RangeId, request: api.Request, waiter: asyncio.Future[api.Response]
        ) -> api.Response | None:
            if isinstance(request, api.OnePhase):
                holders.time.now_us += 100_000_000  # Move past the deadline for resending.
                raise UnavailableError("the answer was lost")
            if not isinstance(request, api.Recover):
                return plain(range_id, request, waiter)
            asked.set_result(waiter)
            return None

        holders.call_local = lossy  # type: ignore[method-assign]
        commit = asyncio.ensure_future(txn.commit())
        answer = await asked
        commit.cancel()
        await asyncio.sleep(0)
        answer.set_result(committed(77))
        assert await commit == at(77)

    run(scenario)


def test_M7_commit_without_a_quorum_reports_an_unknown_outcome_instead_of_an_abort() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await txn.get([b"b"], Lock.EXCLUSIVE)
        txn.put(b"b", b"1")
        holders = gateway.holders

        def dead(*_: object) -> api.Response:
            holders.time.now_us += 100_000_000
            raise UnavailableError("no answer")

        holders.call_local = dead  # type: ignore[method-assign, assignment]
        with pytest.raises(OutcomeUnknownError):
            await txn.commit()

    assert not run(scenario).living


def test_M7_commit_succeeds_if_the_transaction_is_wounded_after_the_request_was_sent() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await txn.get([b"b"], Lock.EXCLUSIVE)
        txn.put(b"b", b"1")

        def wounding(request: api.OnePhase) -> api.Response:
            txn.attempt.on_wound("an older transaction needed its locks")
            return committed(77)

        gateway.holders.script(api.OnePhase, 1, wounding)
        assert await txn.commit() == at(77)

    run(scenario)


@as_large_commits
def test_R5_one_phase_commit_falls_back_to_two_phases_after_a_split() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await txn.get([b"b", b"g"], Lock.EXCLUSIVE)
        txn.put(b"b", b"1")
        txn.put(b"g", b"1")
        gateway.holders.split(1, b"f", 3)
        await txn.commit()

    gateway = run(scenario)
    assert gateway.holders.log[1:] == [
        "OnePhase r1 b,g",
        "Prepare r1 b",
        "Prepare r3 g",
        "Decide r1",
        "Resolve r3 g",
        "ForgetMany r1",
    ]
    prepares = [r for _, r in gateway.holders.requests if isinstance(r, api.Prepare)]
    assert {r.txn.attempt for r in prepares} == {prepares[0].txn.attempt} and {r.token for r in prepares} == {
        b"t1"
    }


def test_R5_gateway_looks_up_the_outcome_of_an_ambiguous_one_phase_commit_after_a_split() -> None:
    """The response to a one-phase commit is lost, and the range then splits.

    The gateway must look up the outcome. Falling back to two-phase commit could commit the transaction twice.
    """

    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await txn.get([b"b", b"g"], Lock.EXCLUSIVE)
        txn.put(b"b", b"1")
        txn.put(b"g", b"1")

        def lost(request: api.OnePhase) -> api.Response:
            gateway.holders.split(1, b"f", 3)
            return api.NotLeaseholder(RangeId(1), descriptor(1, b"a", b"m").replicas[0], True)

        gateway.holders.script(api.OnePhase, 1, lost)
        gateway.holders.script(api.Recover, 1, committed(77))
        assert await txn.commit() == at(77)

    assert not any(line.startswith("Prepare") for line in run(scenario).holders.log)


@as_large_commits
def test_R5_writes_are_regrouped_if_their_range_splits_between_locking_and_preparing() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await txn.get([b"b", b"g", b"p"], Lock.EXCLUSIVE)
        for key in (b"b", b"g", b"p"):
            txn.put(key, b"1")
        gateway.holders.split(1, b"f", 3)
        await txn.commit()

    log = run(scenario).holders.log
    assert [line for line in log if line.startswith("Prepare")] == [
        "Prepare r1 b,g",
        "Prepare r2 p",
        "Prepare r1 b",
        "Prepare r3 g",
    ]


def test_R5_reads_are_validated_at_the_new_ranges_after_a_split_during_commit() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await txn.get([b"p"], Lock.EXCLUSIVE)
        async for _ in txn.scan(b"c", b"k"):
            pass
        txn.put(b"p", b"1")

        def split_and_respond(request: api.Prepare) -> api.Response:
            gateway.holders.split(1, b"f", 3)
            gateway.holders.split(2, b"o", 4)
            return prepared_at(gateway, 900_000)

        gateway.holders.script(api.Prepare, 2, split_and_respond)
        assert await txn.commit() == at(900_000)

    log = run(scenario).holders.log
    assert log[3:] == [
        "Validate r1 c..k",
        "Validate r1 c..f",
        "Validate r3 f..k",
        "Decide r4",
        "Release r1",
        "Release r3",
        "ForgetMany r4",
    ]


def test_R5_transaction_that_lost_a_lock_after_a_range_split_is_recorded_as_aborted() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await txn.get([b"p"], Lock.EXCLUSIVE)
        await txn.get([b"c", b"k"])
        txn.put(b"p", b"1")
        gateway.holders.split(1, b"f", 3)
        gateway.holders.script(api.Validate, 3, WOUNDED)
        with pytest.raises(RetryError):
            await txn.commit()

    assert "Recover r2" in run(scenario).holders.log


@as_large_commits
def test_R3_prepared_writes_are_resolved_in_both_halves_of_a_split_range() -> None:
    """A participant range splits after it has prepared.

    The writes in both resulting ranges must be resolved before the commit record may be deleted.
    """

    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        keys = [b"b", b"p", b"t", b"y"]
        await txn.get(keys, Lock.EXCLUSIVE)
        for key in keys:
            txn.put(key, b"1")

        def split_and_respond(request: api.Decide) -> api.Response:
            gateway.holders.split(2, b"s", 3)
            return api.Outcome(api.OutcomeStatus.COMMITTED, request.at, request.participants, b"a", b"m")

        gateway.holders.script(api.Decide, 1, split_and_respond)
        await txn.commit()

    log = run(scenario).holders.log
    assert log[log.index("Decide r1") + 1 :] == [
        "Resolve r2 p",
        "Resolve r2 s",
        "Resolve r3 s",
        "ForgetMany r1",
    ]


@as_large_commits
def test_D1_transaction_aborts_if_its_catalog_lease_ends_before_its_commit_timestamp() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await txn.get([b"b", b"p"], Lock.EXCLUSIVE)
        txn.put(b"b", b"1")
        txn.put(b"p", b"1")
        txn.commit_within(Lease(Timestamp(0), at(500_000)))
        gateway.holders.script(api.Prepare, 2, lambda _: prepared_at(gateway, 900_000))
        with pytest.raises(RetryError):
            await txn.commit()

    log = run(scenario).holders.log
    assert "Decide r1" not in log and "Recover r1" in log


@as_large_commits
def test_D3_commit_succeeds_if_the_catalog_lease_is_renewed_while_preparing() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        lease = Lease(Timestamp(0), at(500_000))

        def renew(request: api.Prepare) -> api.Response:
            lease.not_after = at(1_000_000)
            return prepared_at(gateway, 900_000)

        txn = gateway.begin()
        await txn.get([b"b", b"p"], Lock.EXCLUSIVE)
        txn.put(b"b", b"1")
        txn.put(b"p", b"1")
        txn.commit_within(lease)
        gateway.holders.script(api.Prepare, 2, renew)
        assert await txn.commit() == at(900_000)

    assert "Decide r1" in run(scenario).holders.log


def test_T6_snapshot_timestamp_covers_clock_uncertainty_and_observed_timestamps() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        gateway.clock = Clock(gateway.time, 250)
        snapshot = gateway.snapshot()
        await snapshot.get([b"b"])
        assert snapshot.timestamp is not None and snapshot.timestamp >= at(250)
        gateway.clock.observe(at(900_000))
        later = gateway.snapshot()
        await later.get([b"b", b"p"])
        assert later.timestamp is not None and later.timestamp > at(900_000)

    sent = [r.at for _, r in run(scenario).holders.requests if isinstance(r, api.SnapshotGet)]
    assert len(sent) == 3 and sent[1] == sent[2]


def test_scan_sees_the_buffered_writes_of_its_own_transaction() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        rows: list[tuple[bytes, bytes]] = [(b"b", b"old"), (b"d", b"old")]
        for reverse in (False, True):
            txn = gateway.begin()
            txn.put(b"c", b"new")
            txn.delete(b"d")
            txn.put(b"p", b"new")
            gateway.holders.script(
                api.Scan, 1, api.Rows(b"t1", rows[:: -1 if reverse else 1], Timestamp(0), b"")
            )
            found = [pair async for page in txn.scan(b"a", b"z", reverse=reverse) for pair in page]
            assert found == sorted([(b"b", b"old"), (b"c", b"new"), (b"p", b"new")], reverse=reverse)
            await txn.rollback()

    run(scenario)


async def cancel_lock_request(gateway: FakeGateway, txn: Transaction, key: bytes) -> None:
    """Request a lock, and cancel the request while it waits at the leaseholder."""
    gateway.holders.script(api.Get, 2, lambda request: None)
    asking = asyncio.ensure_future(txn.get([key], Lock.EXCLUSIVE))
    await asyncio.sleep(0)
    asking.cancel()
    with pytest.raises(asyncio.CancelledError):
        await asking


def test_rollback_releases_the_locks_of_a_cancelled_request() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await cancel_lock_request(gateway, txn, b"p")
        await txn.rollback()

    gateway = run(scenario)
    assert gateway.holders.log == ["Get r2 p", "Release r2"]
    assert not gateway.living


def test_commit_in_another_range_releases_the_locks_of_a_cancelled_request() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await cancel_lock_request(gateway, txn, b"p")
        await txn.get([b"b"], Lock.EXCLUSIVE)
        txn.put(b"b", b"1")
        await txn.commit()

    assert run(scenario).holders.log == ["Get r2 p", "Get r1 b", "OnePhase r1 b", "Release r2"]


def test_commit_without_writes_releases_the_locks_of_a_cancelled_request() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await cancel_lock_request(gateway, txn, b"p")
        await txn.commit()

    assert run(scenario).holders.log == ["Get r2 p", "Release r2"]


# -- responses that exceed a frame ----------------------------------------------------------------------------


FIVE = [b"b", b"c", b"d", b"e", b"f"]


def echo(request: api.Get | api.SnapshotGet) -> api.Response | None:
    """Respond with each key as its own value, or with `ANSWER_TOO_LARGE` for more than two keys."""
    if len(request.keys) > 2:
        return api.ANSWER_TOO_LARGE
    return api.Values(b"t1", list(request.keys), Timestamp(0))


def test_multi_key_read_is_divided_when_its_response_is_too_large() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        gateway.holders.script(api.Get, 1, *[echo] * 5)
        txn = gateway.begin()
        assert await txn.get(FIVE) == FIVE
        await txn.rollback()
        await gateway.wait_for_background()

    log = run(scenario).holders.log
    assert log[:5] == ["Get r1 b,c,d,e,f", "Get r1 b,c", "Get r1 d,e,f", "Get r1 d", "Get r1 e,f"]
    assert set(log[5:]) == {"Release r1"}


def test_multi_key_snapshot_read_is_divided_when_its_response_is_too_large() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        gateway.holders.script(api.SnapshotGet, 1, *[echo] * 5)
        assert await gateway.snapshot().get(FIVE) == FIVE

    assert len(run(scenario).holders.log) == 5


def test_reading_an_oversized_value_fails_and_rollback_releases_its_lock() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        gateway.holders.script(api.Get, 1, api.ANSWER_TOO_LARGE)
        txn = gateway.begin()
        with pytest.raises(LimitError, match="answer of more than"):
            await txn.get([b"b"])
        await txn.rollback()
        await gateway.wait_for_background()

    assert run(scenario).holders.log == ["Get r1 b", "Release r1"]


def test_multi_key_read_is_not_divided_when_too_many_requests_are_waiting() -> None:
    """The error for too many waiting requests has the same SQLSTATE as an oversized response, but splitting the
    request would not help.
    """

    async def scenario(gateway: FakeGateway) -> None:
        gateway.holders.script(api.Get, 1, api.Refused("54000", "too many requests wait"))
        with pytest.raises(LimitError, match="wait"):
            await gateway.begin().get(FIVE)

    assert run(scenario).holders.log == ["Get r1 b,c,d,e,f"]


def test_K5_unavailable_range_does_not_block_releasing_locks_elsewhere() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await txn.get([b"b", b"p"])
        gateway.time_out_next(api.Release, 1)
        await txn.rollback()

    released = [
        where for where, request in run(scenario).holders.requests if isinstance(request, api.Release)
    ]
    assert released == [1, 2]


@pytest.mark.parametrize("locked", [False, True])
def test_scan_yields_to_the_event_loop_between_empty_pages(locked: bool) -> None:
    """Reading a page from a local replica never suspends the task.

    Without explicit yields, filtering a large table could make the node miss its heartbeats.
    """

    async def scenario(gateway: FakeGateway) -> None:
        seen: list[bytes] = []
        turns: list[int] = []

        def page(request: api.Request) -> api.Response:
            assert isinstance(request, api.Scan | api.SnapshotScan)
            seen.append(request.start)
            asyncio.get_running_loop().call_soon(turns.append, len(seen))
            resume = bytes([request.start[0] + 1])
            return api.Rows(b"t1" if locked else b"", [], Timestamp(0), resume if resume < b"e" else b"")

        kind = api.Scan if locked else api.SnapshotScan
        gateway.holders.script(kind, 1, *[page] * 4)
        view = gateway.begin() if locked else SnapshotReads(gateway, None)
        async for _ in view.scan(b"a", b"m"):
            raise AssertionError("the scan must return no rows")
        assert seen == [b"a", b"b", b"c", b"d"]
        assert turns == [1, 2, 3]

    run(scenario)


def test_pushdown_requires_no_buffered_writes_in_the_span() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        txn.put(b"c", b"1")
        views = (SnapshotReads(gateway, None), txn)
        assert [view.can_push_down(b"a", b"c") for view in views] == [True, True]
        assert [view.can_push_down(b"a", b"d") for view in views] == [True, False]

    run(scenario)


def test_retried_transaction_locks_a_key_exclusively_if_its_lock_upgrade_failed_before() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        first = gateway.begin()
        await first.get([b"b", b"c"])
        gateway.holders.script(api.Get, 1, api.Wounded("an older transaction needed its locks"))
        with pytest.raises(RetryError):
            await first.get([b"b"], Lock.EXCLUSIVE)
        await first.rollback()
        retry = type(first)(gateway, first.age)
        for key in (b"b", b"c"):
            await retry.get([key])
        await retry.rollback()

    gets = [request for _, request in run(scenario).holders.requests if isinstance(request, api.Get)]
    assert [(get.keys, get.mode) for get in gets[2:]] == [([b"b"], 2), ([b"c"], 1)]
