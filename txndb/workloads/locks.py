"""The locks workload: clients increment counters that only an explicit lock protects from lost updates.

A client takes the lock, reads the counter at READ COMMITTED, and writes back the next number. If two clients held the
lock at once, they would produce the same number. Each counter has its own kind of lock: an advisory lock of the
transaction, one of either level, a row lock, a table lock, or FOR UPDATE on a parent row whose children are counted.
Half of the transactions first take the lock under a savepoint, and roll back to it.
"""

from __future__ import annotations

from contextlib import suppress
from random import Random
from typing import Final

from txndb.checkers import uniqueids
from txndb.checkers.history import History
from txndb.exceptions import TxndbError
from txndb.exceptions.sqlstate import SqlState
from txndb.workloads.api import (
    READ_COMMITTED,
    ConnectionLostError,
    GaveUpError,
    RefusedError,
    SqlClient,
    meet,
)
from txndb.workloads.sets import by_key
from txndb.workloads.verdicts import findings

_ROW: Final = "SELECT true FROM counter{k} WHERE k = 0 FOR "
_SESSION: Final = ("SELECT pg_advisory_lock({k})", "SELECT pg_try_advisory_lock({k})")
_CHILDREN: Final = (_ROW + "UPDATE", _ROW + "UPDATE SKIP LOCKED")
_TRANSACTION: Final = ("SELECT pg_advisory_xact_lock({k})", "SELECT pg_try_advisory_xact_lock({k})")
_KINDS: Final = (
    (
        *_TRANSACTION,
        "SELECT count(pg_advisory_xact_lock(id)) FROM unnest(ARRAY[100, {k}, 101]) id",
        "SELECT pg_try_advisory_xact_lock_shared({k}) AND pg_try_advisory_xact_lock({k})",
    ),
    (*_TRANSACTION, *_SESSION),
    (
        _ROW + "UPDATE",
        _ROW + "NO KEY UPDATE NOWAIT",
        _ROW + "UPDATE SKIP LOCKED",
        _ROW + "SHARE",
        _ROW + "SHARE NOWAIT",
    ),
    ("LOCK counter{k}", "LOCK counter{k} IN SHARE MODE", "LOCK counter{k} IN EXCLUSIVE MODE NOWAIT"),
    _CHILDREN,
)
"""For each counter, the alternative statements that lock it.

A shared lock is enough: if two holders both try to write, they deadlock and one of them aborts.
"""


class Locks:
    """The locks workload. Each key is a counter, and the value of an operation is the number that it wrote."""

    model = "unique-ids"

    def __init__(self, rng: Random) -> None:
        self.keys = rng.sample(range(len(_KINDS)), rng.choice((1, 2, len(_KINDS))))

    async def set_up(self, client: SqlClient) -> None:
        for key in self.keys:
            await client.single(f"CREATE TABLE counter{key} (k INT PRIMARY KEY, n INT)")
            await client.single(f"INSERT INTO counter{key} (k, n) VALUES (0, 0)", writes=True)
            if _KINDS[key] is _CHILDREN:
                await client.single(f"CREATE TABLE counted (k INT REFERENCES counter{key})")
            await client.single(f"ALTER TABLE counter{key} SPLIT AT VALUES (0)")

    async def operate(self, client: SqlClient) -> None:
        await meet(client, 0.5)
        key = client.rng.choice(self.keys)
        template = client.rng.choice(_KINDS[key])
        lock = template.format(k=key)
        is_of_session = template in _SESSION
        undone = client.rng.random() < 0.5

        async def take() -> bool:
            # A transaction that always queued behind nine others would outlast the simulator's short limits.
            await client.statement(f"SET LOCAL lock_timeout = {client.rng.choice((100, 500, 5000))}")
            if undone and not is_of_session:
                for sql in ("SAVEPOINT early", lock, "ROLLBACK TO SAVEPOINT early"):
                    await client.statement(sql)
            return await _take(client, lock)

        async def increment() -> int:
            return await _increment(client, key) if await take() else 0

        async def perform() -> int:
            try:
                if is_of_session and not await client.transaction(take, READ_COMMITTED):
                    raise RefusedError("could not acquire the lock: it is already held")
                number = await client.transaction(
                    increment_if_held if is_of_session else increment, READ_COMMITTED
                )
            except TxndbError as error:
                if error.code not in (SqlState.LOCK_NOT_AVAILABLE, SqlState.DEADLOCK_DETECTED):
                    raise
                await client.leave()
                raise RefusedError(error.message) from None
            if not number:
                raise RefusedError("could not acquire the lock: it is already held")
            return number

        async def increment_if_held() -> int:
            """Reacquire the lock before incrementing, because the client may have reconnected and lost it."""
            return await _increment(client, key) if await _take(client, _SESSION[1].format(k=key)) else 0

        await client.operation("generate", key, None, perform)
        if is_of_session:
            await _unlock(client)

    async def read_all(self, client: SqlClient) -> None:
        """Increment every counter once more. This blocks forever if a lock was leaked."""
        for key in self.keys:

            async def increment(key: int = key) -> int:
                await _take(client, _KINDS[key][0].format(k=key))
                return await _increment(client, key)

            await client.operation(
                "generate", key, None, lambda: client.transaction(increment, READ_COMMITTED)
            )

    def split_statement(self, rng: Random) -> str:
        return f"ALTER TABLE counter{rng.choice(self.keys)} SPLIT AT VALUES ({rng.randrange(-2, 3)})"

    def check(self, history: History, *, real_time: bool = True) -> list[str]:
        return [
            one
            for key, ops in by_key(history).items()
            for one in findings(uniqueids.check(ops), f"of key {key}")
        ]


async def _take(client: SqlClient, lock: str) -> bool:
    """Run the statement `lock`, and return whether it acquired its lock."""
    result = await client.statement(lock)
    return lock.startswith("LOCK") or result.rows not in ([], [(False,)])


async def _increment(client: SqlClient, key: int) -> int:
    if _KINDS[key] is _CHILDREN:
        ((count,),) = (await client.statement("SELECT count(*) FROM counted")).rows
        await client.statement("INSERT INTO counted (k) VALUES (0)")
    else:
        ((count,),) = (await client.statement(f"SELECT n FROM counter{key} WHERE k = 0")).rows
        await client.statement(f"UPDATE counter{key} SET n = $1 WHERE k = 0", (count + 1,))
    return int(count) + 1


async def _unlock(client: SqlClient) -> None:
    """Release the session's locks, by a function call or by disconnecting."""
    with suppress(TxndbError, ConnectionLostError, GaveUpError):
        if client.rng.random() < 0.7:
            await client.single("SELECT pg_advisory_unlock_all()")
            return
    await client.leave()
