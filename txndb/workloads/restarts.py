"""The restarts workload: clients on all nodes call nextval() on one sequence, while setval() and RESTART move it.

Each move takes the sequence to an unused interval of a million values, called an *epoch*. No value may be returned
twice. A nextval() that begins after a move was acknowledged must not return a value from an earlier epoch. That would
mean that a node was still using the block of values that it had cached before the move.
"""

from __future__ import annotations

from itertools import count
from random import Random
from typing import Final

from txndb.checkers import uniqueids
from txndb.checkers.history import History
from txndb.workloads.api import SqlClient, meet, wander
from txndb.workloads.verdicts import findings

_EPOCH: Final = 1_000_000
_SETVAL: Final = f"SELECT setval('drawn', nextval('epochs') * {_EPOCH})"
"""Moves the sequence to a new epoch with an even number. If the server retries it, it starts yet another epoch."""


class Restarts:
    """The sequence restart workload. `generate` returns a number from the sequence, and `move` the new epoch."""

    model = "unique-ids"

    def __init__(self, rng: Random) -> None:
        self.moves = rng.choice((0.05, 0.2))
        self._moves_due = 2.0
        """How many more setval() or RESTART operations may run. Each successful nextval() adds a fraction of one.

        Without this limit, they would starve all clients in runs where a commit takes seconds.
        """
        self._odd_epochs = count(1, 2)

    async def set_up(self, client: SqlClient) -> None:
        await client.single("CREATE SEQUENCE drawn")
        await client.single("CREATE SEQUENCE epochs START 2 INCREMENT 2")
        await client.single("CREATE TABLE draws (id BIGINT, k INT)")

    async def operate(self, client: SqlClient) -> None:
        await wander(client, 0.3)
        await meet(client, 0.5)
        roll = client.rng.random()

        async def restart() -> int:
            epoch = next(self._odd_epochs)
            await client.statement(f"ALTER SEQUENCE drawn RESTART WITH {epoch * _EPOCH}")
            await client.statement("INSERT INTO draws (id) VALUES (nextval('drawn'))")
            return epoch

        async def move() -> int:
            if roll < 0.1:
                return await client.transaction(restart)
            return int((await client.single(_SETVAL, writes=True)).rows[0][0]) // _EPOCH

        async def draw() -> int:
            insert = "INSERT INTO draws (id) VALUES (nextval('drawn')) RETURNING id"
            sql = insert if roll < 0.7 else "SELECT nextval('drawn')"
            return int((await client.single(sql, writes=True)).rows[0][0])

        if roll < 0.3 and self._moves_due >= 1:
            self._moves_due -= 1
            await client.operation("move", None, None, move)
        elif await client.operation("generate", None, None, draw):
            self._moves_due += self.moves

    async def read_all(self, client: SqlClient) -> None:
        """Query for duplicate sequence values in the stored rows. There must be none."""

        async def perform() -> list[int]:
            rows = (await client.single("SELECT id FROM draws GROUP BY id HAVING count(*) > 1")).rows
            return [int(row[0]) for row in rows]

        await client.operation("read", None, None, perform)

    def split_statement(self, rng: Random) -> str:
        return f"ALTER TABLE draws SPLIT AT VALUES ({rng.randrange(3000)})"

    def check(self, history: History, *, real_time: bool = True) -> list[str]:
        reads = [op.value for op in history.ops if op.f == "read" and op.type == "ok"]
        problems = [f"restarts: two rows have the number {number}" for numbers in reads for number in numbers]
        problems += findings(uniqueids.check([op for op in history.ops if op.f == "generate"]))
        return problems + (_stale_draws(history) if real_time else [])


def _stale_draws(history: History) -> list[str]:
    calls = [(call, call.returned) for call in history.calls() if call.returned is not None]
    moves = [(call, ended) for call, ended in calls if call.f == "move"]
    began_by = {0: -1} | {call.result: ended for call, ended in moves}
    return [
        f"restarts: {draw.result} was drawn after the sequence had been moved to epoch {move.result}"
        for draw, _ in calls
        if draw.f == "generate" and draw.result // _EPOCH in began_by
        for move, ended in moves
        if began_by[draw.result // _EPOCH] < move.invoked and ended < draw.invoked
    ]
