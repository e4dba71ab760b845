"""Runs a function in a transaction of its own, and retries it after conflicts."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar

from txndb.errors import RetryError
from txndb.ids import Timestamp
from txndb.txn.api import KV, Txn

T = TypeVar("T")


async def run(
    kv: KV,
    work: Callable[[Txn], Awaitable[T]],
    *,
    age: tuple[Timestamp, bytes] | None = None,
    attempts_max: int = 0,
    exhausted_message: str = "",
) -> T:
    """Run `work` and return its result. It must commit as its last step, and whatever it leaves is rolled back.

    Each retry has the age of the first attempt (or the given `age`), so that it eventually wins (rule K3). After
    `attempts_max` attempts (0: no limit), `RetryError` is raised, with `exhausted_message` if that is given. Every
    other error is raised at once, including `OutcomeUnknownError` and `UnavailableError`: only the caller knows whether
    the work may be done twice, or can wait.
    """
    attempts = 0
    while True:
        txn = kv.begin(age)
        age = txn.age
        # A DDL may wait for this transaction (D2, D6), and deadlock probes do not follow that wait.
        txn.waits.grace_us = 0
        try:
            return await work(txn)
        except RetryError:
            attempts += 1
            if attempts == attempts_max:
                if exhausted_message:
                    raise RetryError(exhausted_message) from None
                raise
        finally:
            await txn.rollback()  # otherwise it would hold its locks forever
