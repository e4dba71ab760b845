"""The retry loop `run`: the limit on attempts, the transaction's age across retries, and cleanup."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from tests.support.sql.fakekv import FakeKV
from txndb.errors import RetryError, UnavailableError
from txndb.txn.api import Txn
from txndb.txn.run import run


def test_retried_transaction_keeps_the_age_of_its_first_attempt() -> None:
    kv, ages = FakeKV(), []
    kv.fail_commits = 2

    async def work(txn: Txn) -> str:
        ages.append(txn.age)
        txn.put(b"k", b"%d" % len(ages))
        await txn.commit()
        return "done"

    assert asyncio.run(run(kv, work)) == "done"
    assert len(ages) == 3 and len(set(ages)) == 1
    assert kv.read(b"k", kv.tick()) == b"3"


@pytest.mark.parametrize(
    ("exhausted_message", "words"), [("", "told to fail"), ("the row is busy", "the row is busy")]
)
def test_retry_error_is_raised_after_the_last_attempt(exhausted_message: str, words: str) -> None:
    kv = FakeKV()
    kv.fail_commits = 9

    async def work(txn: Txn) -> None:
        txn.put(b"k", b"v")
        await txn.commit()

    with pytest.raises(RetryError, match=words):
        asyncio.run(run(kv, work, attempts_max=3, exhausted_message=exhausted_message))
    assert kv.fail_commits == 6


def test_other_errors_propagate_and_uncommitted_writes_are_rolled_back() -> None:
    kv, seen = FakeKV(), list[Any]()

    async def work(txn: Txn) -> None:
        seen.append(txn)
        txn.put(b"k", b"v")
        if len(seen) == 1:
            raise UnavailableError("nobody answers")

    with pytest.raises(UnavailableError):
        asyncio.run(run(kv, work))
    asyncio.run(run(kv, work))
    assert [txn.done for txn in seen] == [True, True]
    assert kv.read(b"k", kv.tick()) is None
