"""Subscribes one database of the cluster to another, and checks the copy under faults (rules X19 to X23).

Each transfer updates two accounts, and appends to a ledger without a key, in which a repeated change would show. The
subscriber must always show whole transfers, stand still while it is disabled, and equal the publisher in the end.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import closing
from random import Random
from typing import Any, Final

from txndb.exceptions import TxndbError
from txndb.exceptions.sqlstate import SqlState
from txndb.pgwire import frontend
from txndb.pgwire.framing import HEADER_BYTES
from txndb.primitives.datum import Datum
from txndb.sim.clients import ConnectionLostError, SimConnection
from txndb.sim.machine.host import SimHost
from txndb.sim.machine.sockets import host_name_of
from txndb.sim.trace import Trace

ACCOUNTS: Final = 6
TIMEOUT_US: Final = 20_000_000
CATCH_UP_S: Final = 120.0
LATE_COPY_SHARE: Final = 0.35
"""The share of runs that copy the tables under faults. These often leave no time to stream under faults too."""
_SOURCE: Final = "publishing"
_COPY: Final = "subscribing"
_LARGE: Final = "a large value"
_LARGE_CELL: Final = b"t" + len(_LARGE).to_bytes(4) + _LARGE.encode()
_PAYLOAD_OFFSET: Final = HEADER_BYTES + 25
_TABLES: Final = (
    "CREATE TABLE accounts (id int PRIMARY KEY, balance int, uses int, body text)",
    "CREATE TABLE ledger (number int)",
)
_SUMS: Final = f"""
    SELECT sum(balance), sum(uses) - 2 * (SELECT count(*) FROM ledger), count(body) - {ACCOUNTS},
        (SELECT count(*) - count(DISTINCT number) FROM ledger) FROM accounts"""
_CONTENTS: Final = "SELECT a::text FROM accounts a UNION ALL SELECT l::text FROM ledger l ORDER BY 1"
_STATUS: Final = "SELECT error_code, error, held_back_by FROM txndb_internal.subscriptions"
_IS_READY: Final = "SELECT bool_and(srsubstate = 'r') FROM pg_subscription_rel"
_WRONG_ERRORS: Final = (
    SqlState.INTERNAL_ERROR,
    SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
    SqlState.PROTOCOL_VIOLATION,
    "42",
    "22",
    "23",
)

Rows = list[tuple[Datum, ...]]


def _omit_large_values(message: bytes) -> bytes:
    """Mark the accounts' bodies as unchanged in an Update, as PostgreSQL does for values in TOAST."""
    if not (message.startswith(b"d") and message.startswith(b"U", _PAYLOAD_OFFSET)):
        return message
    return frontend.copy_data(message[HEADER_BYTES:].replace(_LARGE_CELL, b"u"))


class Subscriber:
    def __init__(
        self, hosts: list[SimHost], rng: Random, trace: Trace, problem: Callable[[str], None]
    ) -> None:
        self._hosts = hosts
        self._sockets = hosts[0].shared.sockets
        self._rng = rng
        self._trace = trace
        self._problem = problem
        self._transfer_count = 0
        self._copies_under_faults = rng.random() < LATE_COPY_SHARE

    async def _run(self, database: str, *statements: str) -> Rows:
        """Run statements at any node, and return the rows of the last one."""
        ready = [host for host in self._hosts if host.ready]
        if not ready:
            raise ConnectionLostError("no node is ready")
        with closing(SimConnection(self._rng.choice(ready), TIMEOUT_US)) as connection:
            await connection.open(database)
            return [await connection.execute(statement) for statement in statements][-1].rows

    async def _try(self, database: str, *statements: str) -> Rows | None:
        try:
            return await self._run(database, *statements)
        except ConnectionLostError:
            return None
        except TxndbError as error:
            if error.code.startswith(_WRONG_ERRORS):
                self._problem(f"subscription: {statements} failed with {error.code}: {error.message}")
            return None

    async def _repeat_until(self, expected: Rows, *statements: str) -> None:
        while True:
            if await self._try(_COPY, *statements) == expected:
                return
            await asyncio.sleep(0.2)

    def _connection(self) -> str:
        names = [host_name_of(host.machine) for host in self._hosts]
        self._rng.shuffle(names)
        return f"CONNECTION 'host={','.join(names)} dbname={_SOURCE} user=root connect_timeout=2'"

    async def set_up(self, *, copies_under_faults: bool = False) -> None:
        self._copies_under_faults |= copies_under_faults
        self._sockets.rewrite = _omit_large_values
        await self._run("defaultdb", f"CREATE DATABASE {_SOURCE}", f"CREATE DATABASE {_COPY}")
        fill = f"INSERT INTO accounts SELECT generate_series(1, {ACCOUNTS}), 0, 0, '{_LARGE}'"
        await self._run(_SOURCE, *_TABLES, fill, "CREATE PUBLICATION bank FOR ALL TABLES")
        subscribe = f"CREATE SUBSCRIPTION copy {self._connection()} PUBLICATION bank WITH (enabled = false)"
        await self._run(_COPY, *_TABLES, subscribe)
        if not self._copies_under_faults:
            await self._enable()
            async with asyncio.timeout(CATCH_UP_S):
                await self._repeat_until([(True,)], _IS_READY)

    def activities(self) -> list[Coroutine[Any, Any, None]]:
        """Return the work that runs during the faults, until it is canceled."""
        return [self._keep_writing(), self._keep_writing(), self._keep_reading(), self._keep_disturbing()]

    async def _keep_writing(self) -> None:
        while True:
            await asyncio.sleep(self._rng.random() * 0.15)
            self._transfer_count += 1
            number = self._transfer_count
            updates = [
                f"UPDATE accounts SET balance = balance {sign} {number}, uses = uses + 1 WHERE id = {account + 1}"
                for sign, account in zip("-+", self._rng.sample(range(ACCOUNTS), 2), strict=True)
            ]
            await self._try(_SOURCE, "BEGIN", *updates, f"INSERT INTO ledger VALUES ({number})", "COMMIT")

    async def _keep_reading(self) -> None:
        await self._repeat_until([(True,)], _IS_READY)
        while True:
            await asyncio.sleep(self._rng.random() * 0.1)
            if sums := await self._try(_COPY, _SUMS):
                self._trace.counts["subscriber_reads"] += 1
                if any(sums[0]):
                    self._problem(
                        f"subscription: the balances, uses, bodies and duplicates are off by {sums[0]}"
                    )

    async def _keep_disturbing(self) -> None:
        if self._copies_under_faults:
            await self._enable()
        while True:
            await asyncio.sleep(self._rng.random() * 2.5)
            await self._check_status()
            await self._rng.choice((self._cut, self._cut, self._disable, self._alter_table))()

    async def _enable(self) -> None:
        await self._repeat_until([], "ALTER SUBSCRIPTION copy ENABLE")

    async def _cut(self) -> None:
        for socket in list(self._sockets.open):
            socket.reset()

    async def _alter_table(self) -> None:
        action = self._rng.choice(("ALTER uses TYPE int USING uses + 0", "SPLIT AT VALUES (4)"))
        await self._try(_COPY, f"ALTER TABLE accounts {action}")

    async def _disable(self) -> None:
        before = await self._try(_COPY, "ALTER SUBSCRIPTION copy DISABLE", _CONTENTS)
        await asyncio.sleep(self._rng.random() * 0.6)
        after = await self._try(_COPY, _CONTENTS)
        # An ENABLE that timed out may commit late.
        is_disabled = await self._try(_COPY, "SELECT subenabled FROM pg_subscription") == [(False,)]
        if is_disabled and before is not None and after not in (None, before):
            self._problem("subscription: changes were applied after DISABLE")
        await self._enable()

    async def _check_status(self) -> Rows | None:
        status = await self._try(_COPY, _STATUS)
        if status and (status[0][0] or "").startswith(_WRONG_ERRORS):
            self._problem(f"subscription: its job has failed: {status[0][:2]}")
        return status

    async def check_and_drop(self) -> None:
        """Wait until the copy equals its source, and then until the subscription and its slots are gone."""
        status = None
        try:
            async with asyncio.timeout(CATCH_UP_S):
                await self._repeat_until([], f"ALTER SUBSCRIPTION copy {self._connection()}")
                await self._enable()
                while (
                    not (rows := await self._try(_SOURCE, _CONTENTS))
                    or await self._try(_COPY, _CONTENTS) != rows
                ):
                    await asyncio.sleep(0.5)
                    status = await self._check_status()
                self._trace.counts["subscribed_rows"] += len(rows)
                slots = f"SELECT FROM pg_replication_slots WHERE database = '{_SOURCE}' AND NOT temporary"
                await self._repeat_until([], "DROP SUBSCRIPTION IF EXISTS copy", slots)
        except TimeoutError:
            self._problem(f"subscription: it did not catch up, or could not be dropped: {status}")
