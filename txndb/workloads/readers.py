"""The readers workload: the bank's transfers run beside slow transactions that yield their locks (rule K10).

A reader begins an ordinary transaction, and reads the accounts in parts with pauses. Whenever it yields, the parts must
still add up to one state of the bank. It then reads a table that other clients keep rewriting, which would look empty
under a catalog that is newer than the reader's snapshot.
"""

from __future__ import annotations

import asyncio
from random import Random
from typing import Final

from txndb.checkers.history import History
from txndb.workloads.api import SqlClient
from txndb.workloads.bank import Bank, Row

_ACCOUNTS: Final = "SELECT id, balance, version FROM accounts"
_PARTS: Final = (
    _ACCOUNTS + " WHERE id >= {start} AND id < {end}",
    _ACCOUNTS + " WHERE id >= {start} AND id < {end} ORDER BY id DESC",
    _ACCOUNTS + " WHERE id IN ({ids})",
)
_FETCH: Final = "FETCH {count} FROM rest"
_PAUSES_S: Final = (0.0, 0.005, 0.03, 0.15)


class Readers(Bank):
    """The readers workload. Its operations `read` and `transfer` have the same format as those of `bank`."""

    def __init__(self, rng: Random) -> None:
        super().__init__(rng)
        self.rewrite_share = rng.choice((0.0, 0.05, 0.1))
        self._problems: list[str] = []

    async def set_up(self, client: SqlClient) -> None:
        await super().set_up(client)
        await client.single("CREATE TABLE branches (id INT PRIMARY KEY)")
        await client.single("INSERT INTO branches VALUES (1)", writes=True)

    async def operate(self, client: SqlClient) -> None:
        draw = client.rng.random()
        if draw < self.rewrite_share:
            await client.operation(
                "rewrite", None, None, lambda: client.transaction(lambda: _rewrite(client))
            )
        elif draw < 0.4:
            await client.operation(
                "read", None, None, lambda: client.transaction(lambda: self._report(client))
            )
        else:
            await super().operate(client)

    async def _report(self, client: SqlClient) -> list[Row]:
        rng = client.rng
        if not client.locking:
            await client.statement(f"SET LOCAL txndb.reader_yield_after = {rng.choice((0, 1, 1, 20))}")
        template = rng.choice((*_PARTS, _FETCH))
        if template == _FETCH:
            await client.statement(f"DECLARE rest CURSOR FOR {_ACCOUNTS}")
        rows: list[Row] = []
        count = self.accounts // 3
        for start in range(0, self.accounts, count):
            end = start + count
            ids = ", ".join(map(str, range(start, end)))
            rows += (await client.statement(template.format(start=start, end=end, ids=ids, count=count))).rows
            await asyncio.sleep(rng.choice(_PAUSES_S))
        branches = (await client.statement("SELECT id FROM branches")).rows
        if len(branches) != 1:
            self._problems.append(f"a rewritten table shows {len(branches)} rows instead of one")
        return sorted(rows)

    def check(self, history: History, *, real_time: bool = True) -> list[str]:
        return self._problems + super().check(history, real_time=real_time)


async def _rewrite(client: SqlClient) -> None:
    await client.statement("TRUNCATE branches")
    await client.statement("INSERT INTO branches (id) VALUES (1)")
