"""Tests reference tables: it changes prices and removes products, while other nodes read them and take orders.

Each change raises all prices in a reference table by one. In the same transaction it records the new price in an
ordinary table, with the number of orders so far. Rule N9 then requires that:

- a reader finds the last recorded price in every row and index, and none below a price acknowledged before it began;
- the orders at lower prices are exactly those that a change has counted;
- no pick refers to a product that was removed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from random import Random
from typing import Final

from txndb.exceptions import TxndbError
from txndb.exceptions.sqlstate import SqlState
from txndb.sim.clients import Client, ConnectionLostError, GaveUpError
from txndb.sim.trace import Trace

PRODUCTS: Final = 4
"""The products from 1 to this one always exist. Product 0 comes and goes."""
ROUNDS: Final = 6
_READ_COMMITTED: Final = "BEGIN ISOLATION LEVEL READ COMMITTED"
_SCHEMA: Final = (
    "CREATE SCHEMA priced",
    "CREATE TABLE priced.products (id int PRIMARY KEY, price int NOT NULL) TABLESPACE txndb_reference",
    "CREATE INDEX ON priced.products (price)",
    "CREATE TABLE priced.changes (price int PRIMARY KEY, orders bigint NOT NULL)",
    "CREATE TABLE priced.orders (product int REFERENCES priced.products, price int NOT NULL)",
    "CREATE TABLE priced.picks (product int REFERENCES priced.products ON DELETE CASCADE)",
    f"INSERT INTO priced.products SELECT generate_series(1, {PRODUCTS}), 1",
    "INSERT INTO priced.changes VALUES (1, 0)",
)
_RAISE: Final = """
    WITH raised AS (UPDATE priced.products SET price = price + 1 WHERE id > 0 RETURNING price)
    INSERT INTO priced.changes SELECT max(price), (SELECT count(*) FROM priced.orders) FROM raised RETURNING price"""
_TOGGLES: Final = (
    "DELETE FROM priced.products WHERE id = 0",
    "INSERT INTO priced.products VALUES (0, 0) ON CONFLICT DO NOTHING",
)
_ORDER: Final = "INSERT INTO priced.orders SELECT * FROM priced.products WHERE id = $1"
_RECORDED: Final = "SELECT max(price) FROM priced.changes"
_PRICES: Final = (
    "SELECT price FROM priced.products WHERE id = 2",
    "SELECT min(price) FROM priced.products WHERE price > 0",
    "SELECT max(price) FROM priced.products WHERE id IN (1, 3)",
)
_MISCOUNTED: Final = """
    SELECT price FROM priced.changes c WHERE orders <> (SELECT count(*) FROM priced.orders o WHERE o.price < c.price)"""
_ORPHANS: Final = "SELECT product FROM priced.picks WHERE product NOT IN (SELECT id FROM priced.products)"


class ReferenceActor:
    """Writes to a reference table, and checks what concurrent transactions read from it."""

    def __init__(
        self, client: Callable[[int], Client], number: int, trace: Trace, problem: Callable[[str], None]
    ) -> None:
        self._client = client
        self._number = number
        self._trace = trace
        self._problem = problem
        self._acknowledged_price = 1

    async def set_up(self, client: Client) -> None:
        for statement in _SCHEMA:
            await client.single(statement, writes=True)

    async def act(self, rng: Random) -> None:
        """Run a writer, a buyer and two readers at once, each with a gateway of its own."""
        steps = (self._write, self._buy, self._read, self._read)
        await asyncio.gather(*[self._repeat(step, Random(rng.getrandbits(64))) for step in steps])

    async def _repeat(self, step: Callable[[Client, Random], Awaitable[None]], rng: Random) -> None:
        self._number += 1
        client = self._client(self._number)
        try:
            # A writer that waits for an older user of the table keeps its locks until that user's grace period ends.
            await client.single(f"SET deadlock_timeout = {rng.choice((5, 20, 100))}")
            for _ in range(ROUNDS):
                await step(client, rng)
                await asyncio.sleep(rng.random() * 0.05)
        except (TxndbError, ConnectionLostError, GaveUpError) as error:
            if isinstance(error, TxndbError) and error.code.startswith(("XX", "23", "42")):
                self._problem(f"reference tables: {error.code} {error.message} {error.detail}")
        finally:
            client.close()

    async def _write(self, client: Client, rng: Random) -> None:
        draw = rng.random()
        if draw < 0.5:
            [(price,)] = (await client.single(_RAISE, writes=True)).rows
            self._acknowledged_price = max(self._acknowledged_price, price)
        elif draw < 0.9:
            toggle = rng.choice(_TOGGLES)
            await client.transaction(lambda: client.statement(toggle), rng.choice(("BEGIN", _READ_COMMITTED)))
        else:
            # The table also returns in this way after the test of groups has moved it.
            for tablespace in ("pg_default", "txndb_reference")[rng.randrange(2) :]:
                await client.single(f"ALTER TABLE priced.products SET TABLESPACE {tablespace}", writes=True)
        self._trace.counts["reference_writes"] += 1

    async def _buy(self, client: Client, rng: Random) -> None:
        await client.single(_ORDER, (rng.randint(1, PRODUCTS),), writes=True)
        try:
            await client.transaction(
                lambda: client.statement("INSERT INTO priced.picks VALUES (0)"),
                rng.choice(("BEGIN", _READ_COMMITTED)),
            )
        except TxndbError as error:
            if error.code != SqlState.FOREIGN_KEY_VIOLATION:
                raise

    async def _read(self, client: Client, rng: Random) -> None:
        # A client that locks all its reads does so because clock errors may reorder transactions in this run.
        floor = 0 if client.locking else self._acknowledged_price
        queries = rng.sample((_RECORDED, *_PRICES), len(_PRICES) + 1)
        begin = rng.choice(("BEGIN", "BEGIN READ ONLY", _READ_COMMITTED, ""))
        if begin in (_READ_COMMITTED, ""):
            queries = ["SELECT " + ", ".join(f"({query})" for query in queries)]

        async def read_prices() -> list[int]:
            return [price for query in queries for price in (await client.statement(query)).rows[0]]

        found = (
            await client.transaction(read_prices, begin)
            if begin
            else (await client.single(queries[0])).rows[0]
        )
        if len(set(found)) > 1 or min(found) < floor:
            self._problem(f"reference tables: {queries} returned {found} after the price was {floor}")
        self._trace.counts["reference_reads"] += 1

    async def check(self, client: Client) -> list[str]:
        """Return the problems with the orders and picks that were committed."""
        checks = {_MISCOUNTED: "orders were taken at an outdated price", _ORPHANS: "picks have no product"}
        return [
            f"reference tables: {problem}: {found}"
            for query, problem in checks.items()
            if (found := (await client.single(query)).rows)
        ]
