"""Copies the database as a template while money is being transferred in it, and checks the copies.

Beside the accounts of the bank workload, it has a ledger of its own. Each of its transfers changes two balances, takes
a number from a sequence, and writes the new balances to both ends of the accounts' large objects. A copy is one
snapshot, so all of these must agree in it. They must also agree for a reader of the original.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from random import Random
from typing import Final

from txndb.exceptions import TxndbError
from txndb.exceptions.sqlstate import SqlState
from txndb.sim.clients import Client, ConnectionLostError, GaveUpError, SimConnection
from txndb.sim.machine.host import SimHost
from txndb.sim.trace import Trace
from txndb.sql.catalog.large_objects import CHUNK_BYTES

ACCOUNTS: Final = 4
COPIES_MAX: Final = 4
ROUNDS: Final = 5
_TIMEOUT_US: Final = 30_000_000
_SCHEMA: Final = (
    "CREATE SCHEMA ledger",
    "CREATE TABLE ledger.balances (id int PRIMARY KEY, balance int NOT NULL)",
    "CREATE INDEX ON ledger.balances (balance)",
    "CREATE TABLE ledger.moves (id serial PRIMARY KEY, target int NOT NULL, source int NOT NULL, logged regclass)",
    f"INSERT INTO ledger.balances SELECT lo_create(id)::int, 0 FROM generate_series(1, {ACCOUNTS}) id",
    f"SELECT lo_put(id, at, md5(0::text)::bytea) FROM ledger.balances, unnest(ARRAY[0, {CHUNK_BYTES}]) at",
    "ALTER TABLE ledger.balances SPLIT AT VALUES (3)",
)
_ADD: Final = "UPDATE ledger.balances SET balance = balance + $2 WHERE id = $1"
_RECORD: Final = f"""
    SELECT lo_put(id, at, md5(balance::text)::bytea) FROM ledger.balances, unnest(ARRAY[0, {CHUNK_BYTES}]) at
    WHERE id = $1"""
_WRONG_BALANCES: Final = f"""
    SELECT id FROM ledger.balances b
    WHERE balance <> (SELECT sum((target = b.id)::int - (source = b.id)::int) FROM ledger.moves)
        OR lo_get(id, 0, 32) <> md5(balance::text)::bytea OR lo_get(id, {CHUNK_BYTES}, 32) <> md5(balance::text)::bytea
        OR NOT EXISTS (SELECT FROM ledger.balances i WHERE i.balance = b.balance)"""
_TOTALS: Final = """
    SELECT (SELECT sum(balance) FROM accounts), (SELECT count(*) FROM ledger.balances), count(*),
        count(*) FILTER (WHERE logged <> 'ledger.moves'::regclass),
        coalesce(max(id), 0) < nextval('ledger.moves_id_seq')
    FROM ledger.moves"""
_BEGINS: Final = ("BEGIN", "BEGIN ISOLATION LEVEL READ COMMITTED")


class TemplateActor:
    """Each `act` makes one copy, beside two writers and a reader of the ledger."""

    def __init__(
        self,
        hosts: list[SimHost],
        client: Callable[[int], Client],
        number: int,
        trace: Trace,
        problem: Callable[[str], None],
    ) -> None:
        self._hosts = hosts
        self._client = client
        self._number = number
        self._trace = trace
        self._problem = problem
        self._money = 0
        self._acknowledged_moves = 0
        self._unchecked: dict[str, int] = {}
        """The copies that may exist, each with the number of transfers that were acknowledged before it began."""

    async def set_up(self, client: Client) -> None:
        for statement in _SCHEMA:
            await client.single(statement, writes=True)
        [(self._money,)] = (await client.single("SELECT sum(balance) FROM accounts")).rows

    async def act(self, rng: Random) -> None:
        steps = (self._copy, self._transfer, self._transfer, self._read)
        await asyncio.gather(*[self._run(step, Random(rng.getrandbits(64))) for step in steps])

    async def check(self) -> None:
        """Check the copies whose statement or check was interrupted. Each must be whole, or not exist."""
        for name in list(self._unchecked):
            with self._tolerating_faults():
                await self._check_copy(name, Random(0))

    @contextmanager
    def _tolerating_faults(self) -> Iterator[None]:
        try:
            yield
        except (TxndbError, ConnectionLostError, GaveUpError) as error:
            if isinstance(error, TxndbError) and error.code.startswith(("XX", "23", "42", "0A")):
                self._problem(f"template copies: {error.code} {error.message} {error.detail}")

    async def _run(self, step: Callable[[Client, Random], Awaitable[None]], rng: Random) -> None:
        self._number += 1
        client = self._client(self._number)
        with self._tolerating_faults():
            try:
                await step(client, rng)
            finally:
                client.close()

    async def _transfer(self, client: Client, rng: Random) -> None:
        async def move() -> None:
            target, source = rng.sample(range(1, ACCOUNTS + 1), 2)
            await client.statement(
                "INSERT INTO ledger.moves VALUES (DEFAULT, $1, $2, 'ledger.moves')", (target, source)
            )
            for account, amount in sorted(((target, 1), (source, -1))):
                await client.statement(_ADD, (account, amount))
                await client.statement(_RECORD, (account,))

        for _ in range(ROUNDS):
            await client.transaction(move, rng.choice(_BEGINS))
            self._acknowledged_moves += 1

    async def _read(self, client: Client, rng: Random) -> None:
        for _ in range(ROUNDS):
            begin = rng.choice((*_BEGINS, "BEGIN READ ONLY"))
            if wrong := (await client.transaction(lambda: client.statement(_WRONG_BALANCES), begin)).rows:
                self._problem(
                    f"large objects: after {begin}, the accounts {wrong} disagree with their objects"
                )
            await asyncio.sleep(rng.random() * 0.05)

    async def _copy(self, client: Client, rng: Random) -> None:
        if self._trace.counts["template_copies"] + len(self._unchecked) >= COPIES_MAX:
            return
        name = f"copy_of_client_{self._number}"
        await asyncio.sleep(rng.random() * 0.1)
        self._unchecked[name] = self._acknowledged_moves
        await client.single(f"CREATE DATABASE {name} TEMPLATE defaultdb", writes=True)
        await self._check_copy(name, rng, must_exist=True)
        await client.single(f"DROP DATABASE IF EXISTS {name} WITH (FORCE)", writes=True)

    async def _check_copy(self, name: str, rng: Random, *, must_exist: bool = False) -> None:
        ready = [host for host in self._hosts if host.ready]
        if not ready:
            raise ConnectionLostError("no node is ready")
        connection = SimConnection(rng.choice(ready), _TIMEOUT_US)
        try:
            await connection.open(name)
            wrong = (await connection.execute(_WRONG_BALANCES)).rows
            [(money, accounts, moves, *rest)] = (await connection.execute(_TOTALS)).rows
        except TxndbError as error:
            if must_exist and error.code == SqlState.INVALID_CATALOG_NAME:
                self._problem(f"template copies: {name} was created, but does not exist")
            raise
        finally:
            connection.close()
        moves_min = self._unchecked.pop(name)
        self._trace.counts["template_copies"] += 1
        if wrong or moves < moves_min or (money, accounts, rest) != (self._money, ACCOUNTS, [0, True]):
            self._problem(
                f"template copies: {name} has the wrong balances {wrong}, {money} of {self._money} in the bank, "
                f"{accounts} accounts, {moves} of at least {moves_min} transfers, and the checks {rest}"
            )
