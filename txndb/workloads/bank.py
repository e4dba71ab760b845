"""The bank workload: clients transfer money between accounts in several ranges. `txndb.checkers.bank` checks the
history.

The seed determines the number of accounts and ranges, and the contention. A transfer changes a balance in one of three
ways: with UPDATE … RETURNING, with SELECT FOR UPDATE and then UPDATE, or with a plain SELECT and then UPDATE. Some
transfers find their accounts without an index, and some first make a change and roll it back to a savepoint. In a third
of the seeds, transfers that lock the rows they read run under READ COMMITTED. A quarter of the transfers send
both updates in one pipeline.

A read fetches all accounts in a single statement, a read-only transaction or a read-write transaction.
"""

from __future__ import annotations

from random import Random
from typing import Any

from txndb.checkers.bank import check_bank
from txndb.checkers.history import History
from txndb.exceptions import TxndbError
from txndb.exceptions.sqlstate import SqlState
from txndb.workloads.api import SqlClient, wander

Row = tuple[int, int, int]
_READ_COMMITTED = "BEGIN ISOLATION LEVEL READ COMMITTED"
_TURNS = 8


class Bank:
    """The bank workload. `money` is each account's initial balance."""

    model = "bank"

    def __init__(self, rng: Random) -> None:
        self.accounts = rng.choice((4, 10, 30))
        self.ranges = rng.choice((1, 2, 3, 4))
        self.money = rng.choice((5, 100, 1000))
        self.hot = rng.random() < 0.3
        self.weak = self.money == 100
        self._transfers = 0

    async def set_up(self, client: SqlClient) -> None:
        await client.single(
            "CREATE TABLE accounts (id INT PRIMARY KEY, balance BIGINT NOT NULL CHECK (balance >= 0), "
            "version BIGINT NOT NULL DEFAULT 0)"
        )
        rows = ", ".join(f"({i}, {self.money})" for i in range(self.accounts))
        await client.single(f"INSERT INTO accounts (id, balance) VALUES {rows}", writes=True)
        for i in range(1, self.ranges):
            at = i * self.accounts // self.ranges
            await client.single(f"ALTER TABLE accounts SPLIT AT VALUES ({at})")

    async def operate(self, client: SqlClient) -> None:
        await wander(client, 0.1)
        if client.rng.random() < 0.3:
            await self._read(client, client.rng.randrange(3))
        else:
            await self._transfer(client)

    async def read_all(self, client: SqlClient) -> None:
        await self._read(client, 0)

    def split_statement(self, rng: Random) -> str:
        return f"ALTER TABLE accounts SPLIT AT VALUES ({rng.randrange(self.accounts)})"

    def check(self, history: History, *, real_time: bool = True) -> list[str]:
        problems = check_bank(history.calls(), self.accounts, self.accounts * self.money)
        return problems if real_time else [text for text in problems if not text.startswith("5:")]

    async def _read(self, client: SqlClient, style: int) -> None:
        sql = "SELECT id, balance, version FROM accounts ORDER BY id"

        async def everything() -> list[Row]:
            return (await client.statement(sql)).rows

        async def in_two_halves() -> list[Row]:
            middle = self.accounts // 2
            low = await client.statement(
                "SELECT id, balance, version FROM accounts WHERE id < $1 ORDER BY id", (middle,)
            )
            high = await client.statement(
                "SELECT id, balance, version FROM accounts WHERE id >= $1 ORDER BY id", (middle,)
            )
            return low.rows + high.rows

        async def perform() -> list[Row]:
            if style == 0:
                return (await client.single(sql)).rows
            if style == 1:
                return await client.transaction(in_two_halves, "BEGIN READ ONLY")
            return await client.transaction(everything)

        await client.operation("read", None, None, perform)

    async def _transfer(self, client: SqlClient) -> None:
        rng = client.rng
        limit = min(self.accounts, 3) if self.hot else self.accounts
        source = rng.randrange(limit)
        target = (source + 1 + rng.randrange(limit - 1)) % limit
        amount = 1 + rng.randrange(self.money)
        style = rng.randrange(3)
        self._transfers += 1
        turn = self._transfers % _TURNS
        key = "id + 0" if turn in (1, 2) else "id"  # "id + 0" cannot use the index
        begin = _READ_COMMITTED if self.weak and style < 2 and turn != 1 else "BEGIN"

        async def update(account: int, change: int) -> Row | None:
            """Change one balance and return the new row, or None if the balance would become negative."""
            if style == 0:
                result = await client.statement(
                    "UPDATE accounts SET balance = balance + $2, version = version + 1 "
                    f"WHERE {key} = $1 AND balance + $2 >= 0 RETURNING id, balance, version",
                    (account, change),
                )
                return result.rows[0] if result.rows else None
            lock = " FOR UPDATE" if style == 1 else ""
            read = await client.statement(
                f"SELECT balance, version FROM accounts WHERE {key} = $1{lock}", (account,)
            )
            balance = read.rows[0][0] + change
            version = read.rows[0][1] + 1
            if balance < 0:
                return None
            await client.statement(
                "UPDATE accounts SET balance = $2, version = $3 WHERE id = $1", (account, balance, version)
            )
            return account, balance, version

        async def both() -> Any:
            if turn in (4, 5):
                return await _in_one_pipeline(client, [(source, -amount), (target, amount)])
            if turn == 3:
                await client.statement("SAVEPOINT s")
                await update(target, amount)
                await client.statement("ROLLBACK TO s")
            taken = await update(source, -amount)
            if taken is None:
                return None
            given = await update(target, amount)
            assert given is not None
            return taken, given

        await client.operation(
            "transfer", None, (source, target, amount), lambda: client.transaction(both, begin)
        )


async def _in_one_pipeline(client: SqlClient, changes: list[tuple[int, int]]) -> tuple[Row, ...] | None:
    """Add amounts to accounts and return the new rows, or None if a balance would become negative."""
    await client.statement("SAVEPOINT s")
    try:
        results = await client.pipeline(
            "UPDATE accounts SET balance = balance + $2, version = version + 1 WHERE id = $1 "
            "RETURNING id, balance, version",
            changes,
        )
    except TxndbError as error:
        if error.code != SqlState.CHECK_VIOLATION:
            raise
        await client.statement("ROLLBACK TO s")
        return None
    return tuple(result.rows[0] for result in results)
