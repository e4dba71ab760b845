"""Runs a function in a transaction of its own, and retries it after conflicts."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar

from txndb.exceptions import RetryError
from txndb.primitives.ids import Timestamp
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
    """Call `work` with a new transaction, retry it on `RetryError`, and return its result.

    `work` must commit as its last step. If it does not, the transaction is rolled back.

    Each retry keeps the age (the priority in lock conflicts) of the first try, or the given `age`, so that it
    eventually wins (rule K3). After `attempts_max` tries (0: no limit), `RetryError` is raised, with
    `exhausted_message` if that is given. Every other error is raised at once, including `OutcomeUnknownError` and
    `UnavailableError`, because only the caller knows whether the work may be done twice, or can wait.
    """
    attempts = 0
    while True:
        txn = kv.begin(age)
        age = txn.age
        # A DDL may wait for this transaction (D2, D6), and deadlock probes do not follow that wait.
        txn.waits.grace_us = 0
        try:
            return await work(txn)
        except RetryError as error:
            attempts += 1
            if attempts == attempts_max:
                if exhausted_message:
                    raise RetryError(exhausted_message).with_cause(error.cause) from None
                raise
        finally:
            await txn.rollback()  # otherwise it would hold its locks forever
