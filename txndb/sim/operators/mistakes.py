"""Loses the rows of a table by DELETE, TRUNCATE or DROP, and brings them back from the cluster's history.

The simulated history lasts only seconds, so a repair races garbage collection as well as faults. It may fail, but the
table must then have none of its rows. Otherwise it must have all of them, with its index, sequence and foreign key.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from random import Random
from typing import Final

from txndb.exceptions import TxndbError
from txndb.exceptions.sqlstate import SqlState
from txndb.sim.clients import Client, ConnectionLostError, GaveUpError
from txndb.sim.trace import Trace

ROUNDS_MAX: Final = 8
ROWS: Final = 20
_SCHEMA: Final = (
    "CREATE SCHEMA mistakes",
    "CREATE TABLE mistakes.parent (id int PRIMARY KEY)",
    f"INSERT INTO mistakes.parent SELECT generate_series(1, {ROWS})",
)
_CREATE: Final = "CREATE TABLE {table} (k serial PRIMARY KEY, v int UNIQUE REFERENCES mistakes.parent)"
_INSERT: Final = "INSERT INTO {table} SELECT * FROM {table} AS OF SYSTEM TIME {time}"
_RESTORE: Final = "RESTORE TABLE {table} AS OF SYSTEM TIME {time}"
_CREATE_AS: Final = "CREATE TABLE {table} AS SELECT * FROM {table} AS OF SYSTEM TIME {time}"
_CASES: Final = (
    ("DELETE FROM {table}", _INSERT),
    ("TRUNCATE {table}", _INSERT),
    ("TRUNCATE {table} RESTART IDENTITY", _RESTORE),
    ("DROP TABLE {table}", _RESTORE),
    ("DROP TABLE {table}", _CREATE_AS),
    (
        "DROP TABLE {table}",
        "BACKUP TABLE {table} INTO '{table}' AS OF SYSTEM TIME {time} WITH no_hold",
        "RESTORE TABLE {table} FROM '{table}'",
    ),
    (
        "DROP TABLE {table}",
        "RESTORE DATABASE defaultdb AS OF SYSTEM TIME {time} WITH new_db_name = '{name}'",
        "DROP DATABASE {name}",
        "RESTORE TABLE {name}.{table} AS OF SYSTEM TIME {time} WITH into_db = 'defaultdb'",
    ),
)
"""Each is a mistake, followed by the statements that repair it."""
_LISTED: Final = """
    SELECT quote_literal(restore_time) FROM txndb_internal.dropped_objects
    WHERE coalesce(table_name, database_name) = '{name}' ORDER BY dropped_at DESC"""
_IS_INTACT: Final = """
    SELECT nextval('{table}_k_seq') > (SELECT max(k) FROM {table}), EXISTS (SELECT FROM {table} WHERE v = 1),
        EXISTS (SELECT FROM pg_constraint WHERE conrelid = '{table}'::regclass AND contype = 'f')"""


class MistakeActor:
    """Each `act` makes and repairs one mistake, on a table of its own."""

    def __init__(
        self, client: Callable[[int], Client], number: int, trace: Trace, problem: Callable[[str], None]
    ) -> None:
        self._client = client
        self._number = number
        self._trace = trace
        self._problem = problem
        self._rounds = 0
        self._is_repaired: dict[str, bool] = {}
        """For each table that was filled, whether its repair was acknowledged."""

    async def set_up(self, client: Client) -> None:
        for statement in _SCHEMA:
            await client.single(statement, writes=True)

    async def act(self, rng: Random) -> None:
        if self._rounds < ROUNDS_MAX:
            self._rounds += 1
            with self._tolerating_faults(), closing(self._client(self._number + self._rounds)) as client:
                await self._lose_and_repair(client, f"lost_{self._rounds}", rng)

    async def check(self, client: Client) -> None:
        for table in self._is_repaired:
            with self._tolerating_faults():
                await self._check_rows(client, table)

    @contextmanager
    def _tolerating_faults(self) -> Iterator[None]:
        try:
            yield
        except (ConnectionLostError, GaveUpError):
            self._trace.counts["mistakes_lost"] += 1
        except TxndbError as error:
            self._trace.counts[f"mistakes_{error.code}"] += 1
            if error.code.startswith(("XX", "23", "42", "0A", "2B", "3D")):
                self._problem(f"mistakes: {error.code} {error.message} {error.detail}")

    async def _lose_and_repair(self, client: Client, name: str, rng: Random) -> None:
        table = f"mistakes.{name}"
        await client.single(_CREATE.format(table=table), writes=True)
        await client.single(f"INSERT INTO {table} (v) TABLE mistakes.parent", writes=True)
        self._is_repaired[table] = False
        time = (await client.single("SELECT as_of FROM txndb_partitions('mistakes.parent')")).rows[0][0]
        case = rng.choice(_CASES)
        for statement in case:
            await client.single(statement.format(table=table, name=name, time=time), writes=True)
            if statement.startswith(("DROP", "TRUNCATE")):
                listed = (await client.single(_LISTED.format(name=name))).rows
                if not listed:  # A fault has outlasted the history.
                    return
                time = listed[0][0]
            await asyncio.sleep(rng.choice((0.01, 0.01, 0.01, 3.0)) * rng.random())
        self._is_repaired[table] = True
        self._trace.counts["mistakes_repaired"] += 1
        await self._check_rows(client, table)
        if _CREATE_AS not in case:
            [facts] = (await client.single(_IS_INTACT.format(table=table), writes=True)).rows
            if not all(facts):
                self._problem(
                    f"mistakes: after {case}, the sequence, index and foreign key of {table} gave {facts}"
                )

    async def _check_rows(self, client: Client, table: str) -> None:
        try:
            values = [row[1] for row in (await client.single(f"SELECT * FROM {table}")).rows]
        except TxndbError as error:
            if error.code != SqlState.UNDEFINED_TABLE:
                raise
            values = []
        if sorted(values) != list(range(1, ROWS + 1)) and (values or self._is_repaired[table]):
            self._problem(f"mistakes: {table} should have the values 1 to {ROWS}, but has {values}")
