"""The batches workload: clients run autocommit statements at the same moment, so that gateways batch them.

Each row is a register that must be linearizable. The statements look up rows by the primary key and by a unique index,
in a table with a foreign key. Some fail after they have written, and some time out. Meanwhile, explicit transactions
keep rows locked and rebuild the index. Clients soon move on to new keys, so that their inserts race.

It tests the ordering and atomicity of batched statements (rules B1 to B4), and commit requests that acquire their own
locks.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from random import Random
from typing import Final

from txndb.checkers.history import History
from txndb.checkers.register import check_registers
from txndb.exceptions import TxndbError
from txndb.exceptions.sqlstate import SqlState
from txndb.workloads.api import RefusedError, SqlClient, meet, wander
from txndb.workloads.register import check_unordered

_KEYS_LIVE: Final = 3
_BURSTS: Final = (1, 4, 12)
"""How many statements a client runs without a pause. They queue behind a running batch, and so form the next."""
_SETTINGS: Final = (
    "SET default_transaction_isolation = 'read committed'",
    "SET statement_timeout = 1",
    "SET statement_timeout = 5",
    "SET lock_timeout = 20",
    "SET transaction_timeout = '1h'",
    "RESET ALL",
)
_RECONNECTS_MAX: Final = 10
_GATEWAY: Final = "SELECT pg_backend_pid() >> 20"
"""The upper bits of a session's pid are the id of its node."""
_INDEX: Final = "CREATE UNIQUE INDEX batched_name ON batched (name)"
_INSERT: Final = "INSERT INTO batched VALUES ($1, $1 + 1000000, $2, $1 % 2)"


class Batches:
    """The batches workload. Its histories have the same format as those of `register`."""

    model = "register"

    def __init__(self, rng: Random) -> None:
        self.splits = rng.randrange(3)
        self.operations_per_key = rng.choice((4, 12, 40))
        self.gathers = rng.random() < 0.7
        """Whether the clients try to use one gateway. Otherwise few batches have several statements."""
        self._gateway = 0
        self._values = self._invoked = 0
        self._last: dict[int, int] = {}

    async def set_up(self, client: SqlClient) -> None:
        await client.single("CREATE TABLE batched_parent (id INT PRIMARY KEY)")
        await client.single("INSERT INTO batched_parent VALUES (0), (1)", writes=True)
        await client.single(
            "CREATE TABLE batched (k INT PRIMARY KEY, name INT, v BIGINT, parent INT REFERENCES batched_parent)"
        )
        await client.single(_INDEX)
        await client.single("CREATE INDEX ON batched (v)")
        for part in range(self.splits):
            await client.single(f"ALTER TABLE batched SPLIT AT VALUES ({8 * part})")

    async def operate(self, client: SqlClient) -> None:
        await wander(client, 0.03)
        if self.gathers:
            await self._seek_common_gateway(client)
        await meet(client, 0.8)
        for _ in range(client.rng.choice(_BURSTS)):
            await self._run_statement(client)

    async def _seek_common_gateway(self, client: SqlClient) -> None:
        """Reconnect a few times, until the client has the gateway that the last one has settled for."""

        async def perform() -> None:
            for _ in range(_RECONNECTS_MAX):
                ((gateway,),) = (await client.single(_GATEWAY)).rows
                if self._gateway in (0, gateway):
                    break
                await client.leave()
            self._gateway = gateway
            raise RefusedError("this operation only changed the gateway, so it is recorded as a failed read")

        await client.operation("read", 0, None, perform)

    async def _run_statement(self, client: SqlClient) -> None:
        rng = client.rng
        self._invoked += 1
        key = self._invoked // (self.operations_per_key * _KEYS_LIVE) * _KEYS_LIVE + rng.randrange(_KEYS_LIVE)
        where = ("k = $1", "name = $1 + 1000000")[rng.random() < 0.3]
        if rng.random() < 0.01:
            await self._replace_index(client)
        elif rng.random() < 0.35:
            await self._read(client, key, where)
        else:
            await self._change(client, key, where)

    async def _change(self, client: SqlClient, key: int, where: str) -> None:
        rng = client.rng
        old = self._last.get(key, 0)
        self._values = self._values + 1
        new = self._values
        update = f"UPDATE batched SET v = $2 WHERE {where} AND v = $3"

        async def insert() -> bool:
            try:
                await client.single(_INSERT, (key, new), writes=True)
            except TxndbError as error:
                if error.code != SqlState.UNIQUE_VIOLATION:
                    raise
                return False
            return True

        async def upsert() -> int:
            await client.single(
                f"{_INSERT} ON CONFLICT (k) DO UPDATE SET v = excluded.v", (key, new), writes=True
            )
            return new

        async def fail_after_writing() -> None:
            try:
                await client.single(f"UPDATE batched SET v = $2, parent = 2 WHERE {where}", (key, new))
            except TxndbError as error:
                if error.code != SqlState.FOREIGN_KEY_VIOLATION:
                    raise
            raise RefusedError("the update had no effect: it violated the foreign key or matched no row")

        async def compare_and_set() -> bool:
            return (await client.single(update, (key, new, old), writes=True)).tag == "UPDATE 1"

        async def in_block() -> bool:
            return (await client.statement(update, (key, new, old))).tag == "UPDATE 1"

        changes: tuple[tuple[str, object, Callable[[], Awaitable[object]]], ...] = (
            ("cas", (None, new), insert),
            ("write", new, upsert),
            ("write", new, fail_after_writing),
            ("cas", (old, new), compare_and_set),
            ("cas", (old, new), lambda: client.transaction(in_block)),
        )
        f, argument, change = rng.choice(changes)

        async def perform() -> object:
            if rng.random() < 0.1 and not client.locking:
                await client.single(rng.choice(_SETTINGS))
            if done := await change():
                self._last[key] = new
            return done

        await client.operation(f, key, argument, perform)

    async def _replace_index(self, client: SqlClient) -> None:
        """Drop and recreate the index on `name`. A write that wrongly used the old catalog would be missing from the
        new one.
        """

        async def replace() -> None:
            await client.statement("DROP INDEX batched_name")
            await client.statement(_INDEX)

        async def perform() -> None:
            await client.transaction(replace)
            raise RefusedError(
                "this operation only rebuilt an index, so it is recorded as a failed read, which the "
                "checker ignores"
            )

        await client.operation("read", 0, None, perform)

    async def _read(self, client: SqlClient, key: int, where: str) -> None:
        async def perform() -> int | None:
            rows = (await client.single(f"SELECT v FROM batched WHERE {where}", (key,))).rows
            return int(rows[0][0]) if rows else None

        await client.operation("read", key, None, perform)

    async def read_all(self, client: SqlClient) -> None:
        for key in sorted(self._last):
            await self._read(client, key, "name = $1 + 1000000")

    def split_statement(self, rng: Random) -> str:
        return f"ALTER TABLE batched SPLIT AT VALUES ({rng.randrange(max(self._last, default=0) + 6)})"

    def check(self, history: History, *, real_time: bool = True) -> list[str]:
        return check_registers(history.calls()) if real_time else check_unordered(history.calls())
