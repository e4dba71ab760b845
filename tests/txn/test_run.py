"""Tests of `run`, the transaction retry loop: it limits the number of attempts, keeps the transaction's age (its
priority in lock conflicts) across retries, and rolls back uncommitted writes.
"""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from tests.support.sql.harness import Database
from txndb.exceptions import RetryError, UnavailableError
from txndb.txn.api import Txn
from txndb.txn.run import run


@pytest.fixture
def runner():
    with asyncio.Runner() as runner:
        yield runner


@pytest.fixture
def kv(runner):
    async def start():
        return await Database().start()

    return runner.run(start()).kv


def test_retried_transaction_keeps_the_lock_priority_of_its_first_attempt(runner, kv) -> None:
    ages = []
    kv.commits_to_fail = 2

    async def work(txn: Txn) -> str:
        ages.append(txn.age)
        txn.put(b"k", b"%d" % len(ages))
        await txn.commit()
        return "done"

    assert runner.run(run(kv, work)) == "done"
    assert len(ages) == 3 and len(set(ages)) == 1
    assert runner.run(kv.snapshot().get([b"k"])) == [b"3"]


@pytest.mark.parametrize(
    ("exhausted_message", "words"), [("", "lost its locks"), ("the row is busy", "the row is busy")]
)
def test_retry_error_is_raised_after_the_last_attempt(runner, kv, exhausted_message: str, words: str) -> None:
    kv.commits_to_fail = 9

    async def work(txn: Txn) -> None:
        txn.put(b"k", b"v")
        await txn.commit()

    with pytest.raises(RetryError, match=words):
        runner.run(run(kv, work, attempts_max=3, exhausted_message=exhausted_message))
    assert kv.commits_to_fail == 6


def test_non_retry_errors_propagate_and_uncommitted_writes_are_rolled_back(runner, kv) -> None:
    seen = list[Any]()

    async def work(txn: Txn) -> None:
        seen.append(txn)
        txn.put(b"k", b"v")
        if len(seen) == 1:
            raise UnavailableError("nobody answers")

    with pytest.raises(UnavailableError):
        runner.run(run(kv, work))
    runner.run(run(kv, work))
    assert [txn.attempt.state.has_ended for txn in seen] == [True, True]
    assert runner.run(kv.snapshot().get([b"k"])) == [None]
