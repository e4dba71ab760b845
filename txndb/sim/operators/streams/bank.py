"""The published tables, and the transactions and schema changes that run on them.

Every table has the integer columns k, v and u, of which k and u are unique.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from random import Random
from typing import Final

from txndb.exceptions import TxndbError
from txndb.exceptions.sqlstate import SqlState
from txndb.sim.clients import Client, ConnectionLostError, SimConnection
from txndb.sim.machine.host import SimHost

ACCOUNTS: Final = 6
TABLES: Final = ("quiet", "accounts", "counter", "outbox", "loaded")
TIMEOUT_US: Final = 5_000_000
PAUSE_S_MAX: Final = 0.12
SCHEMA_CHANGE_SHARE: Final = 0.15
_SCHEMA_CHANGES: Final = (
    "ALTER TABLE streamed.accounts ADD c{number} int DEFAULT {number}",
    "ALTER TABLE streamed.accounts ADD c{number} serial",
    "ALTER TABLE streamed.accounts ALTER v TYPE numeric USING v + 0",
    "ALTER TABLE streamed.accounts ALTER v TYPE int USING v + 0",
    "TRUNCATE streamed.loaded; INSERT INTO streamed.loaded SELECT k, {number} FROM generate_series(1, 3) k",
    "TRUNCATE streamed.loaded; INSERT INTO streamed.loaded VALUES (1, 1); "
    "ALTER TABLE streamed.loaded ADD c{number} serial",
    "CREATE TABLE streamed.new{number} AS SELECT 1 AS k, {number} AS v, 1 AS u",
)


class Bank:
    """Writes to the published tables, and remembers what was acknowledged."""

    def __init__(self, hosts: list[SimHost]) -> None:
        self._hosts = hosts
        self._number = 0
        self.is_recording = False
        self.events: set[int] = set()
        """The acknowledged events of the outbox that were begun while `is_recording` was set."""

    async def set_up(self, client: Client) -> None:
        tables = "".join(
            f"CREATE TABLE streamed.{name} (k int PRIMARY KEY, v int, u int {'UNIQUE' * (name == 'accounts')}); "
            f"ALTER TABLE streamed.{name} REPLICA IDENTITY FULL; "
            for name in TABLES
        )
        await client.single(
            f"DO $$ BEGIN CREATE SCHEMA streamed; {tables} CREATE PUBLICATION bank FOR TABLES IN SCHEMA streamed; "
            f"INSERT INTO streamed.accounts SELECT k, 0, k FROM generate_series(0, {ACCOUNTS - 1}) k; "
            "INSERT INTO streamed.counter VALUES (0, 0); END $$"
        )
        await client.single("ALTER TABLE streamed.quiet SPLIT AT VALUES (0), (1000000)")
        await client.single(f"ALTER TABLE streamed.accounts SPLIT AT VALUES ({ACCOUNTS // 2})")

    async def keep_writing(self, rng: Random) -> None:
        actions = (
            *[self._transfer] * 4,
            self._swap,
            self._count,
            self._emit_event,
            self._write_rarely,
            self._split,
        )
        while True:
            await asyncio.sleep(rng.random() * PAUSE_S_MAX)
            self._number += 1
            await rng.choice(actions)(rng.choice(self._hosts), rng)

    async def _transfer(self, host: SimHost, rng: Random) -> None:
        amount = rng.randrange(1, 100)
        debit, credit = (
            f"UPDATE streamed.accounts SET v = v {sign} {amount} WHERE k = {account}"
            for sign, account in zip("-+", rng.sample(range(ACCOUNTS), 2), strict=True)
        )
        between = []
        if rng.random() < SCHEMA_CHANGE_SHARE:
            between = rng.choice(_SCHEMA_CHANGES).format(number=self._number).split("; ")
        await _run(host, "BEGIN", debit, *between, credit, "COMMIT")

    async def _swap(self, host: SimHost, rng: Random) -> None:
        first, second = rng.sample(range(ACCOUNTS), 2)
        moves = ((first, -1), (second, first), (-1, second))
        updates = (f"UPDATE streamed.accounts SET u = {new} WHERE u = {old}" for old, new in moves)
        await _run(host, "BEGIN", *updates, "COMMIT")

    async def _count(self, host: SimHost, rng: Random) -> None:
        """Increment one row from several sessions at once, so that the statements are batched."""
        await asyncio.gather(
            *[_run(host, "UPDATE streamed.counter SET v = v + 1 WHERE k = 0") for _ in range(4)]
        )

    async def _emit_event(self, host: SimHost, rng: Random) -> None:
        event = self._number
        is_recorded = self.is_recording
        steps = (
            f"INSERT INTO streamed.outbox VALUES ({event})",
            f"DELETE FROM streamed.outbox WHERE k = {event}",
        )
        if await _run(host, "BEGIN", *steps, "COMMIT") and is_recorded:
            self.events.add(event)

    async def _write_rarely(self, host: SimHost, rng: Random) -> None:
        await _run(host, f"INSERT INTO streamed.quiet VALUES ({self._number})")

    async def _split(self, host: SimHost, rng: Random) -> None:
        action = rng.choice((f"SPLIT AT VALUES ({rng.randrange(ACCOUNTS)})", "UNSPLIT ALL"))
        await _run(host, f"ALTER TABLE streamed.accounts {action}")


async def _run(host: SimHost, *statements: str) -> bool:
    """Run statements in a new session, and return whether all were acknowledged."""
    if not host.ready:
        return False
    connection = SimConnection(host, TIMEOUT_US)
    try:
        with suppress(ConnectionLostError):
            await connection.open()
            for statement in statements:
                await connection.execute(statement)
            return True
    except TxndbError as error:
        if error.code.startswith((SqlState.INTERNAL_ERROR, "42", "23")):
            raise
    finally:
        connection.close()
    return False
