"""A job queue: workers take jobs with SKIP LOCKED, at both isolation levels. Every job is taken exactly once."""

from __future__ import annotations

from itertools import count
from random import Random
from typing import Final

from txndb.checkers import queues
from txndb.checkers.history import History
from txndb.workloads.api import READ_COMMITTED, RefusedError, SqlClient, meet
from txndb.workloads.verdicts import findings

_NEXT: Final = "SELECT id FROM jobs WHERE worker IS NULL ORDER BY id LIMIT 1 FOR {} SKIP LOCKED"


class Queue:
    """The job queue workload. A job that is taken keeps its row, with the number of the operation that took it."""

    model = "total-queue"

    def __init__(self, rng: Random) -> None:
        self.indexed = rng.random() < 0.5
        self.splits = rng.randrange(3)
        self._numbers = count(1)
        self._answered: set[int] = set()
        """The numbers of the dequeue operations whose client received its job, as opposed to failing or timing out."""

    async def set_up(self, client: SqlClient) -> None:
        await client.single("CREATE TABLE jobs (id INT PRIMARY KEY, worker INT)")
        if self.indexed:
            await client.single("CREATE INDEX ON jobs (worker, id)")
        for part in range(self.splits):
            await client.single(f"ALTER TABLE jobs SPLIT AT VALUES ({20 * part + 5})")

    async def operate(self, client: SqlClient) -> None:
        await meet(client, 0.6)
        number = next(self._numbers)
        if client.rng.random() < 0.5:
            await self._dequeue(client, number)
            return

        async def enqueue() -> int:
            await client.single("INSERT INTO jobs (id) VALUES ($1)", (number,), writes=True)
            return number

        await client.operation("enqueue", None, number, enqueue)

    async def _dequeue(self, client: SqlClient, number: int) -> None:
        rng = client.rng
        query = _NEXT.format(rng.choice(("UPDATE", "NO KEY UPDATE")))
        at_once = rng.random() < 0.3
        begin = rng.choice(("BEGIN", READ_COMMITTED))

        async def take() -> int:
            if at_once:
                sql = f"UPDATE jobs SET worker = $1 WHERE id = ({query}) RETURNING id"
                rows = (await client.statement(sql, (number,))).rows
            elif rows := (await client.statement(query)).rows:
                await client.statement("UPDATE jobs SET worker = $1 WHERE id = $2", (number, rows[0][0]))
            return int(rows[0][0]) if rows else 0

        async def perform() -> int:
            if not (job := await client.transaction(take, begin)):
                raise RefusedError("the queue has no job available to claim")
            self._answered.add(number)
            return job

        await client.operation("dequeue", None, None, perform)

    async def read_all(self, client: SqlClient) -> None:
        """Drain the unclaimed jobs, and the claimed ones whose worker never got the result."""

        async def drain() -> list[int]:
            rows = (await client.single("SELECT id, worker FROM jobs")).rows
            return [int(job) for job, worker in rows if worker not in self._answered]

        await client.operation("drain", None, None, drain)

    def split_statement(self, rng: Random) -> str:
        return f"ALTER TABLE jobs SPLIT AT VALUES ({rng.randrange(200)})"

    def check(self, history: History, *, real_time: bool = True) -> list[str]:
        return findings(queues.check(history.ops))
