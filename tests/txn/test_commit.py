"""Tests of how the transaction coordinator handles failures during a commit, using fake leaseholders.

Prepared writes must always be resolved (applied or discarded), and a committed transaction must never be reported as
aborted. In these tests, "anchor" means the written key whose range stores the record of the transaction's outcome.
"""

from __future__ import annotations

import asyncio

import pytest

from tests.support.txn.fakes import FakeGateway, Lease, as_large_commits, at, run
from txndb.exceptions import DiskFullError, OutcomeUnknownError, RetryError, UnavailableError
from txndb.primitives.ids import Timestamp
from txndb.ranges import api
from txndb.txn import coordinator
from txndb.txn.api import Lock
from txndb.txn.commit import write_set
from txndb.txn.locks import locking

FULL = api.Refused("53100", "the node's disk is full")
WOUNDED = api.Wounded("its locks were lost")
TOO_OLD = api.Outcome(api.OutcomeStatus.UNKNOWN_TOO_OLD, Timestamp(0), [])


async def write(gateway: FakeGateway, *keys: bytes) -> coordinator.Transaction:
    """Begin a transaction that locks and writes these keys."""
    txn = gateway.begin()
    await txn.get(list(keys), Lock.EXCLUSIVE)
    for key in keys:
        txn.put(key, b"1")
    return txn


def in_parts_of_two(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(write_set, "ENTRY_WRITES_MAX", 2)


# -- failures during a commit -----------------------------------------------------------------------------------


@as_large_commits
def test_R5_failed_commit_aborts_every_participant_that_was_sent_a_prepare() -> None:
    """After a failed commit, the gateway must discard the prepared writes even in a range that answered with an error.

    That range may have accepted an earlier copy of the prepare request, whose response was lost.
    """

    async def scenario(gateway: FakeGateway) -> None:
        txn = await write(gateway, b"b", b"p")
        gateway.holders.script(api.Prepare, 2, FULL)
        with pytest.raises(DiskFullError):
            await txn.commit()

    log = run(scenario).holders.log
    assert log[log.index("Recover r1") :] == ["Recover r1", "Resolve r1 b", "Resolve r2 p"]


@pytest.mark.parametrize("status", [api.OutcomeStatus.COMMITTED, api.OutcomeStatus.UNKNOWN_TOO_OLD])
@as_large_commits
def test_M7_prepared_writes_are_kept_unless_the_transaction_record_says_aborted(status: int) -> None:
    """Prepared writes may be discarded only if the range that records the outcome (the anchor) reports an abort.

    Otherwise a committed transaction could lose writes.
    """

    async def scenario(gateway: FakeGateway) -> None:
        txn = await write(gateway, b"b", b"p")
        gateway.holders.script(api.Prepare, 2, WOUNDED)
        gateway.holders.script(api.Recover, 1, api.Outcome(status, at(5), []))
        with pytest.raises(RetryError):
            await txn.commit()

    log = run(scenario).holders.log
    assert log[-1] == "Recover r1"


def test_M7_commit_outcome_is_unknown_if_the_recovery_request_fails() -> None:
    """If the request to look up a commit's outcome is rejected, the commit may still have succeeded."""

    async def scenario(gateway: FakeGateway) -> None:
        txn = await write(gateway, b"b")
        gateway.holders.script(api.OnePhase, 1, UnavailableError("the answer was lost"), FULL)
        gateway.holders.script(api.Recover, 1, FULL)
        with pytest.raises(OutcomeUnknownError):
            await txn.commit()

    gateway = run(scenario)
    assert not gateway.living and "Release r1" not in gateway.holders.log


@as_large_commits
def test_M7_commit_succeeds_if_a_prepare_request_finds_the_transaction_already_committed() -> None:
    """A one-phase commit request is rejected because the range's boundaries changed, but a duplicate of it commits.

    The gateway learns of the commit when it falls back to two-phase commit, and must report success instead of a
    serialization failure (40001).
    """

    async def scenario(gateway: FakeGateway) -> None:
        txn = await write(gateway, b"b", b"c")
        gateway.holders.script(api.OnePhase, 1, api.Moved([]))
        gateway.holders.script(api.Prepare, 1, api.Outcome(api.OutcomeStatus.COMMITTED, at(5), []))
        assert await txn.commit() == at(5)

    assert run(scenario).holders.log == ["Get r1 b,c", "OnePhase r1 b,c", "Prepare r1 b,c"]


def test_M6_commit_sent_once_and_rejected_as_too_old_is_a_retry_error() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = await write(gateway, b"b")
        gateway.holders.script(api.OnePhase, 1, TOO_OLD)
        with pytest.raises(RetryError) as caught:
            await txn.commit()
        assert caught.value.detail == "Reason: it lasted longer than outcomes are kept."

    assert run(scenario).holders.log[-1] == "Release r1"


@as_large_commits
def test_M6_commit_decision_that_finds_no_prepare_record_on_first_send_raises_a_retry_error() -> None:
    """The request that decides a two-phase commit finds that the transaction's prepared writes are gone.

    Recovery had aborted the transaction, and the record of that abort has since been garbage-collected. The request was
    sent only once, so no earlier copy can have committed, and the client can safely retry.
    """

    async def scenario(gateway: FakeGateway) -> None:
        txn = await write(gateway, b"b", b"p")
        gateway.holders.script(api.Decide, 1, api.Wounded("its prepare record at the anchor is gone"))
        gateway.holders.script(api.Recover, 1, TOO_OLD)
        with pytest.raises(RetryError):
            await txn.commit()

    assert not run(scenario).living


@pytest.mark.parametrize(
    ("kind", "keys", "answer"), [(api.OnePhase, [b"b"], TOO_OLD), (api.Decide, [b"b", b"p"], WOUNDED)]
)
@as_large_commits
def test_M6_resent_commit_rejected_as_too_old_has_an_unknown_outcome(
    kind: type, keys: list[bytes], answer: api.Response
) -> None:
    """A resent commit request is rejected because the range keeps no outcome records that old.

    The original request may have committed, and its record may since have been deleted, so the outcome is unknown.
    """

    async def scenario(gateway: FakeGateway) -> None:
        txn = await write(gateway, *keys)
        gateway.holders.script(kind, 1, UnavailableError("the answer was lost"), answer)
        gateway.holders.script(api.Recover, 1, TOO_OLD)
        with pytest.raises(OutcomeUnknownError):
            await txn.commit()

    run(scenario)


# -- parts -----------------------------------------------------------------------------------------------------


def test_K5_abort_releases_read_locks_even_if_the_transaction_record_is_unreachable() -> None:
    """An aborting transaction that never sent a commit decision releases its read locks at once.

    Otherwise they would block writers for up to ten minutes while the range with the transaction record has no
    quorum.
    """

    async def scenario(gateway: FakeGateway) -> None:
        gateway.holders.split(2, b"s", 3)
        for each in gateway.holders.ranges.values():
            gateway.sender.cache.insert(each)
        txn = gateway.begin()
        await txn.get([b"t"])
        await txn.get([b"b", b"p"], Lock.EXCLUSIVE)
        txn.put(b"b", b"1")
        txn.put(b"p", b"1")
        gateway.holders.script(api.Prepare, 2, api.Wounded("its locks were lost"))
        gateway.time_out_next(api.Recover, 1)
        with pytest.raises(RetryError):
            await txn.commit()

    assert "Release r3" in run(scenario).holders.log


def test_a_transaction_too_large_for_one_raft_entry_is_prepared_in_parts(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    in_parts_of_two(monkeypatch)

    async def scenario(gateway: FakeGateway) -> None:
        await (await write(gateway, b"b", b"c", b"d")).commit()

    log = run(scenario).holders.log
    assert log[1:5] == ["Prepare r1 b,c", "Prepare r1 d", "FixBound r1", "Decide r1"]


def test_prepare_requests_respect_the_raft_entry_size_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    """When writes are divided among prepare requests, every write counts toward its request's size limit.

    That includes the write that starts a new request. Otherwise a resend could divide the keys differently.
    """
    monkeypatch.setattr(write_set, "ENTRY_WRITE_BYTES_MAX", 3)

    async def scenario(gateway: FakeGateway) -> None:
        await (await write(gateway, b"b", b"c", b"d", b"e")).commit()

    prepares = [line for line in run(scenario).holders.log if line.startswith("Prepare")]
    assert prepares == ["Prepare r1 b", "Prepare r1 c", "Prepare r1 d", "Prepare r1 e"]


def test_R5_unprepared_writes_are_regrouped_by_range_after_a_split(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """After a split, the writes that are not yet prepared must be regrouped by range, or the transaction could
    commit without some of them.
    """
    in_parts_of_two(monkeypatch)

    async def scenario(gateway: FakeGateway) -> None:
        txn = await write(gateway, b"b", b"c", b"g", b"h", b"k")
        gateway.holders.split(1, b"c", 3)
        await txn.commit()

    log = run(scenario).holders.log
    prepares = [line for line in log if line.startswith("Prepare")]
    assert prepares == ["Prepare r1 b,c", "Prepare r1 b", "Prepare r3 c,g", "Prepare r3 h,k"]


# -- transactions that wrote nothing ---------------------------------------------------------------------------


def test_D1_transaction_without_writes_fails_if_its_catalog_lease_expired() -> None:
    """A transaction that only read must also fail once its catalog lease expires, because the schema may have
    changed.
    """

    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await txn.get([b"b"])
        txn.commit_within(Lease(Timestamp(0), at(-500_000)))
        with pytest.raises(RetryError):
            await txn.commit()

    assert not [line for line in run(scenario).holders.log if line.startswith("Validate")]


def test_D4_commit_without_writes_advances_the_gateway_clock() -> None:
    """A transaction without writes skips commit wait, but must still advance the gateway's clock past its timestamp.

    The gateway takes the time at which it releases its catalog lease from that clock, and DDL commits after that time
    (rule D4).
    """

    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await txn.get([b"b"])
        txn.commit_within(Lease(at(900_000), at(2_000_000)))
        await txn.commit()
        assert gateway.clock.now() > at(900_000)

    run(scenario)


# -- tokens, pages, savepoints ---------------------------------------------------------------------------------


def test_K1_lock_token_follows_the_locked_keys_after_a_split() -> None:
    """A request carries a lock token, which identifies the transaction's entry in the range's lock table.

    After a split moves the only locked key to the right-hand range, requests to that range must carry the token, and
    requests to the left-hand range must carry none.
    """

    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await txn.get([b"k"])
        gateway.holders.split(1, b"f", 3)
        await txn.get([b"j"])
        await txn.get([b"b"])
        await txn.rollback()

    requests = [(where, r.token) for where, r in run(scenario).holders.requests if isinstance(r, api.Get)]
    assert requests == [(1, b""), (1, b"t1"), (3, b"t1"), (1, b"")]


def test_K4_span_lock_is_validated_at_its_new_range_after_a_split() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        async for _ in txn.scan(b"b", b"k"):
            pass
        gateway.holders.split(1, b"f", 3)
        gateway.holders.script(api.Validate, 3, WOUNDED)
        with pytest.raises(RetryError):
            await txn.check()
        await txn.rollback()

    run(scenario)


def test_bulk_lock_request_is_paged_and_yields_to_the_event_loop_between_pages(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(locking, "GET_KEYS_MAX", 2)

    async def scenario(gateway: FakeGateway) -> None:
        turns: list[int] = []

        async def other() -> None:
            while True:
                turns.append(len(gateway.holders.log))
                await asyncio.sleep(0)

        other_task = asyncio.ensure_future(other())
        await asyncio.sleep(0)
        txn = gateway.begin()
        await txn.get([b"a", b"b", b"c", b"d", b"e"], Lock.EXCLUSIVE)
        other_task.cancel()
        assert turns == [0, 1, 2]
        await txn.rollback()

    assert run(scenario).holders.log[:3] == ["Get r1 a,b", "Get r1 c,d", "Get r1 e"]


def test_keys_are_grouped_by_range_regardless_of_their_order() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await txn.get([b"b", b"c", b"p", b"d", b"q"])
        await txn.rollback()

    assert run(scenario).holders.log[:2] == ["Get r1 b,c,d", "Get r2 p,q"]


def test_rollback_to_a_savepoint_undoes_only_later_writes() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        txn.put(b"b", b"before")
        outer = txn.savepoint()
        txn.put(b"b", b"outer")
        txn.put(b"c", b"outer")
        inner = txn.savepoint()
        txn.put(b"b", b"inner")
        txn.delete(b"c")
        txn.rollback_to(inner)
        assert next(txn.attempt.buffer.pages()) == {b"b": b"outer", b"c": b"outer"}
        txn.put(b"d", b"again")
        txn.rollback_to(outer)
        assert next(txn.attempt.buffer.pages()) == {b"b": b"before"}
        await txn.rollback()

    run(scenario)


# -- parallel commits ------------------------------------------------------------------------------------------


def test_M8_parallel_commit_waits_until_the_clock_passes_the_highest_prepare_timestamp() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = await write(gateway, b"b", b"p")
        gateway.holders.script(api.Prepare, 2, api.Prepared(at(900)))
        committing = asyncio.ensure_future(txn.commit())
        for _ in range(20):
            await asyncio.sleep(0)
        assert gateway.holders.log[-2:] == ["Prepare r1 b", "Prepare r2 p"] and not committing.done()
        gateway.time.now_us += 1000
        assert await committing == at(900)

    log = run(scenario).holders.log
    assert log[log.index("Settle r1") :] == ["Settle r1", "Decide r1", "Resolve r2 p", "ForgetMany r1"]


def test_M8_gateway_with_an_untrusted_clock_leaves_commit_wait_to_the_range_that_stores_the_outcome() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = await write(gateway, b"b", b"p")

        def distrust_clock(request: api.Prepare) -> api.Response:
            gateway.clock.contradicted = True
            return api.Prepared(at(5))

        gateway.holders.script(api.Prepare, 2, distrust_clock)
        gateway.holders.script(api.Recover, 1, api.Outcome(api.OutcomeStatus.COMMITTED, at(5), []))
        assert await txn.commit() == at(5)

    (asked,) = [request for _, request in run(scenario).holders.requests if isinstance(request, api.Recover)]
    assert not asked.force


def test_M8_transaction_record_is_stored_with_the_contended_key() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        gateway.holders.script(api.Get, 2, api.Values(b"t2", [None], Timestamp(0), waited=True))
        await (await write(gateway, b"b", b"p")).commit()

    prepares = [request for _, request in run(scenario).holders.requests if isinstance(request, api.Prepare)]
    assert [(one.anchor, one.listed_keys) for one in prepares] == [(b"p", []), (b"p", [b"b", b"p"])]
