"""Runs one transaction without retries, and keeps a record of its statements for the checker."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any, Final

import msgspec

from txndb.exceptions import TxndbError
from txndb.workloads.api import ConnectionLostError
from txndb.workloads.recording import OpenConnection, RecordingClient

CONNECT: Final = "(connect)"
"""Stands for the statement in the step of a login."""


class Step(msgspec.Struct, frozen=True):
    """A statement that has ended."""

    sql: str
    params: tuple[Any, ...]
    began_s: float
    ended_s: float


class Record(msgspec.Struct):
    """What a client saw of one transaction."""

    kind: str
    machine: int = 0
    is_migration: bool = False
    steps: list[Step] = []
    error: str = ""
    """The SQLSTATE, message and detail with which the last step failed. A lost connection has "closed" as its code."""
    wrong: str = ""
    """What was wrong about a result."""

    @property
    def began_s(self) -> float:
        return self.steps[0].began_s

    @property
    def ended_s(self) -> float:
        return self.steps[-1].ended_s

    def describe(self) -> str:
        lines = [f"  {self.kind} on n{self.machine}:"]
        for step in self.steps:
            lines.append(
                f"    {step.began_s:.3f} to {step.ended_s:.3f} s: {step.sql} {step.params or ''}".rstrip()
            )
        return "\n".join([*lines, f"    {self.error}"] if self.error else lines)


class Transaction:
    """The statements of one block, or a single autocommit statement, of one client."""

    def __init__(self, client: RecordingClient, record: Record, think_s: float) -> None:
        self.rng = client.rng
        self.record = record
        self._client = client
        self._think_s = think_s

    async def connect(self) -> OpenConnection:
        """Return the client's connection, after logging in if it has none."""
        with self._recorded(CONNECT, ()):
            return await self._client.connection()

    @asynccontextmanager
    async def block(self) -> AsyncIterator[None]:
        """Run the body between BEGIN and COMMIT. After an error, the client disconnects, which rolls back."""
        await self._execute("BEGIN ISOLATION LEVEL READ COMMITTED", ())
        yield
        await self.commit("COMMIT")

    async def ask(self, sql: str, *params: Any) -> list[tuple[Any, ...]]:
        """Run a statement that commits nothing, and think about its rows."""
        rows = await self._execute(sql, params)
        await asyncio.sleep(self.rng.uniform(0, 2 * self._think_s))
        return rows

    async def commit(self, sql: str, *params: Any) -> None:
        """Run COMMIT, or an autocommit statement that writes."""
        self._client.note_commit()
        await self._execute(sql, params)

    async def _execute(self, sql: str, params: tuple[Any, ...]) -> list[tuple[Any, ...]]:
        with self._recorded(sql, params):
            return (await self._client.statement(sql, params)).rows

    @contextmanager
    def _recorded(self, sql: str, params: tuple[Any, ...]) -> Iterator[None]:
        now_s = asyncio.get_running_loop().time
        began_s = now_s()
        try:
            yield
        except TxndbError as error:
            self.record.error = f"{error.code}: {error.message} {error.detail}".rstrip()
            raise
        except ConnectionLostError as error:
            self.record.error = f"closed: {error}"
            raise
        finally:
            self.record.machine = self._client.machine
            self.record.steps.append(Step(sql, params, began_s, now_s()))
