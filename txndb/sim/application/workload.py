"""Assigns the application's requests and migrations to clients, and checks the totals.

Unlike those in `txndb.workloads`, this workload has a checker that must be told of the faults.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from random import Random

from txndb.checkers.history import History
from txndb.sim.application import checker, schema
from txndb.sim.application.conditions import Conditions
from txndb.sim.application.migrations import MIGRATIONS, Migration
from txndb.sim.application.requests import REQUESTS
from txndb.sim.application.transaction import Record, Transaction
from txndb.workloads.api import SqlClient, wander
from txndb.workloads.recording import OpenConnection, RecordingClient


class Application:
    """The application workload. A scene may replace its public parameters."""

    model = "application"

    def __init__(self, rng: Random) -> None:
        self.migrators = rng.choice((1, 2))
        self.think_s = rng.choice((0.005, 0.03, 0.08))
        """The mean pause after a statement."""
        self.migrations = " ".join(MIGRATIONS)
        self.requests = " ".join(request.__name__ for request in REQUESTS)
        self.conditions = Conditions()
        self.records: list[Record] = []
        self._numbers: dict[RecordingClient, int] = {}
        self._configured: dict[RecordingClient, OpenConnection] = {}
        self._running: list[Migration] = []
        self._migrations_begun = 0
        self._stored: dict[str, int] = {}
        self._problems: list[str] = []

    async def set_up(self, client: SqlClient) -> None:
        for sql in schema.SET_UP:
            await client.single(sql)

    async def operate(self, client: SqlClient) -> None:
        assert isinstance(client, RecordingClient)
        await wander(client, 0.03)
        if self._numbers.setdefault(client, len(self._numbers)) < self.migrators:
            await asyncio.sleep(client.rng.uniform(0, 0.4))
            name = client.rng.choice(self.migrations.split())
            if not self._running or not any(one.runs_alone for one in (MIGRATIONS[name], *self._running)):
                await self._migrate(client, name)
                return
        allowed = [request for request in REQUESTS if request.__name__ in self.requests.split()]
        [request] = client.rng.choices(allowed, [REQUESTS[one] for one in allowed])
        await self._run(client, request.__name__, request)

    async def _migrate(self, client: RecordingClient, name: str) -> None:
        migration = MIGRATIONS[name]
        self._migrations_begun += 1
        self._running.append(migration)
        for statements in migration.draw(client.rng, self._migrations_begun):
            if not await self._run(client, name, partial(_apply, migration, statements)):
                break
            await asyncio.sleep(client.rng.uniform(0, 0.2))
        self._running.remove(migration)

    async def _run(
        self, client: RecordingClient, kind: str, body: Callable[[Transaction], Awaitable[None]]
    ) -> bool:
        async def perform() -> None:
            record = Record(kind, is_migration=kind in MIGRATIONS)
            self.records.append(record)
            txn = Transaction(client, record, self.think_s)
            connection = await txn.connect()
            if self._configured.get(client) is not connection:
                self._configured[client] = connection
                for sql in schema.SESSION_SETTINGS:
                    await txn.ask(sql)
            await body(txn)

        return await client.operation(kind, None, None, perform)

    async def read_all(self, client: SqlClient) -> None:
        await client.single("SET search_path = shop")
        for kind, sql in schema.COMMITS_STORED.items():
            self._stored[kind] = int((await client.single(sql)).rows[0][0])
        for problem, sql in schema.MUST_BE_EMPTY.items():
            if rows := (await client.single(sql)).rows:
                self._problems.append(f"application: {problem}: {rows[:5]}")

    def split_statement(self, rng: Random) -> str:
        table = rng.choice(("accounts", "customers", "orders", "lines", "posts", "comments", "events"))
        return f"ALTER TABLE shop.{table} SPLIT AT VALUES ({rng.randrange(schema.ROWS)})"

    def check(self, history: History, *, real_time: bool = True) -> list[str]:
        return [*self._problems, *self._miscounts(history), *checker.check(self.records, self.conditions)]

    def _miscounts(self, history: History) -> Iterator[str]:
        outcomes = Counter((op.f, op.type) for op in history.ops)
        for kind, stored in self._stored.items():
            known = outcomes[kind, "ok"]
            unknown = outcomes[kind, "info"]
            if not known <= stored <= known + unknown:
                yield f"application: {stored} commits of {kind} are stored, for {known} known and {unknown} unknown"


async def _apply(migration: Migration, statements: list[str], txn: Transaction) -> None:
    """Run one transaction of a migration, by itself or in a block that also records it, as frameworks do."""
    if len(statements) == 1 and (not migration.allows_block or txn.rng.random() < 0.5):
        await txn.commit(statements[0])
        return
    async with txn.block():
        for sql in (*statements, "INSERT INTO migrations DEFAULT VALUES"):
            await txn.ask(sql)
