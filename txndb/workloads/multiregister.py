"""The multi-register workload: transactions read and write a group of registers, which must be linearizable as a whole.

The registers of a group lie in three tables, and so in several ranges. The checker searches for an order of the
transactions that respects real time and explains every read. It looks for commits that a reader sees in one range but
not in another, for stale reads at one of several leaseholders, and for lost updates.

Each group is retired after a number of transactions, because the search slows down as more of them overlap.
"""

from __future__ import annotations

from random import Random
from typing import Final

from txndb.checkers import multiregister
from txndb.checkers.elle.judge import check_rw
from txndb.checkers.history import History
from txndb.workloads.api import SqlClient, meet, wander
from txndb.workloads.cells import REGISTERS, make, split_somewhere
from txndb.workloads.micro import Micro, MicroOpRunner
from txndb.workloads.verdicts import findings

_REGISTERS: Final = 3
_GROUPS_LIVE: Final = 3
_TRANSACTIONS_PER_GROUP: Final = 60
_FINAL_GROUPS_MAX: Final = 100


class MultiRegister:
    """The multi-register workload. Register i of group g has the key 3g + i and lies in table i."""

    model = "multi-register"

    def __init__(self, rng: Random) -> None:
        self.splits = rng.randrange(3)
        kinds = [rng.choice(REGISTERS) for _ in range(_REGISTERS)]
        self.performer = MicroOpRunner([kind(f"multi{i}") for i, kind in enumerate(kinds)])
        self.reads = rng.choice((0.3, 0.5))
        self._invoked = 0
        self._values = 0

    async def set_up(self, client: SqlClient) -> None:
        await make(client, self.performer.tables, self.splits)

    async def operate(self, client: SqlClient) -> None:
        await wander(client, 0.2)
        await meet(client, 0.3)
        rng = client.rng
        self._invoked += 1
        generation = self._invoked // (_GROUPS_LIVE * _TRANSACTIONS_PER_GROUP)
        group = generation * _GROUPS_LIVE + rng.randrange(_GROUPS_LIVE)
        chosen = sorted(rng.sample(range(_REGISTERS), 1 + rng.randrange(_REGISTERS)))
        micros: list[Micro] = []
        mixed = rng.random() < 0.3
        reads = rng.random() < self.reads
        for i in range(_REGISTERS) if reads and not mixed else chosen:
            if rng.random() < 0.5 if mixed else reads:
                micros.append(["r", _REGISTERS * group + i, None])
            else:
                self._values += 1
                micros.append(["w", _REGISTERS * group + i, self._values])
        await self._transact(client, group, micros)

    async def read_all(self, client: SqlClient) -> None:
        groups = (self._invoked // (_GROUPS_LIVE * _TRANSACTIONS_PER_GROUP) + 1) * _GROUPS_LIVE
        for group in range(max(0, groups - _FINAL_GROUPS_MAX), groups):
            await self._transact(
                client, group, [["r", _REGISTERS * group + i, None] for i in range(_REGISTERS)]
            )

    def split_statement(self, rng: Random) -> str:
        return split_somewhere(self.performer.tables, rng, 4 * _GROUPS_LIVE)

    def check(self, history: History, *, real_time: bool = True) -> list[str]:
        problems = self.performer.found(history)
        return problems + findings(multiregister.check(history.ops) if real_time else check_rw(history.ops))

    async def _transact(self, client: SqlClient, group: int, micros: list[Micro]) -> None:
        style = client.rng.random()

        async def perform() -> list[Micro]:
            if len(micros) == 1 and style < 0.5:
                return await self.performer.alone(client, micros[0])
            if style < 0.5 and all(micro[0] == "r" for micro in micros):
                return await self.performer.together(client, micros, "BEGIN READ ONLY")
            return await self.performer.together(client, micros)

        await client.operation("txn", group, micros, perform)
