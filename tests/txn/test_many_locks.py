"""A transaction with many locks validates and releases them in batches.

Processing them all at once would block the event loop and delay the node's heartbeats.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from tests.support.txn.fakes import FakeGateway, run
from txndb.ranges import api
from txndb.resources.limits import CHECKED_LOCKS_MAX
from txndb.txn.coordinator import Transaction
from txndb.txn.locks import escalation, held_locks

PAGES = 5
KEYS = [b"b%06d" % number for number in range(PAGES * CHECKED_LOCKS_MAX)]


@pytest.fixture(autouse=True)
def locks_never_escalate(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(escalation, "records_max", lambda budget: escalation.HOPELESS_RECORDS)


async def count_yields(work: Awaitable[object]) -> int:
    """Count how often another task runs while `work` is awaited."""
    turns, over = 0, False

    async def other() -> None:
        nonlocal turns
        while not over:
            turns += 1
            await asyncio.sleep(0)

    running = asyncio.create_task(other())
    await work
    over = True
    await running
    return turns


async def write_and_commit(txn: Transaction) -> None:
    txn.put(b"c", b"1")
    await txn.commit()


@pytest.mark.slow
@pytest.mark.parametrize("end", [Transaction.check, Transaction.commit, write_and_commit])
def test_many_locks_are_validated_in_batches_of_limited_size(
    end: Callable[[Transaction], Awaitable[object]],
) -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await txn.get(KEYS)
        assert await count_yields(end(txn)) > PAGES
        await txn.rollback()

    named = [r.locks for _, r in run(scenario).holders.requests if isinstance(r, api.Validate | api.OnePhase)]
    assert max(len(locks) for locks in named) <= CHECKED_LOCKS_MAX
    assert sorted(start for locks in named for start, _ in locks) == KEYS


def test_releasing_many_locks_yields_to_the_event_loop() -> None:
    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await txn.get(KEYS)
        assert await count_yields(held_locks.release(gateway.sender, txn.attempt)) >= PAGES

    run(scenario)


@pytest.mark.slow
def test_lock_validation_regroups_its_batches_by_range_after_a_split() -> None:
    """If a range splits between two batches of lock validation, all locks are validated again at their new ranges."""

    async def scenario(gateway: FakeGateway) -> None:
        txn = gateway.begin()
        await txn.get(KEYS)

        def split(_: api.Validate) -> api.Response:
            gateway.holders.split(1, KEYS[len(KEYS) // 2], 3)
            return api.Ok()

        gateway.holders.script(api.Validate, 1, split)
        await txn.check()
        await txn.rollback()

    checked = [(r, v.locks) for r, v in run(scenario).holders.requests if isinstance(v, api.Validate)]
    left = {start for number, locks in checked[1:] if number == 1 for start, _ in locks}
    right = {start for number, locks in checked if number == 3 for start, _ in locks}
    assert left >= set(KEYS[: len(KEYS) // 2]) and right == set(KEYS[len(KEYS) // 2 :])
