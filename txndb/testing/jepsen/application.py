"""Runs the simulator's application without retries against real nodes (rule Y10).

Its checker excuses an error only by a matching fault. Here, the faults come from the nemesis's journal.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from random import Random
from typing import Final

from txndb.checkers.history import History
from txndb.sim.application.conditions import Condition, Conditions
from txndb.sim.application.transaction import CONNECT, Record
from txndb.sim.application.workload import Application
from txndb.testing.jepsen.nemesis import JournalEntry
from txndb.workloads.api import SqlClient

_MARGIN_S: Final = 0.1


class JournalConditions(Conditions):
    """The conditions that follow from a journal, whose times count from `began_s` on the monotonic clock."""

    def __init__(self, entries: Sequence[JournalEntry], began_s: float) -> None:
        super().__init__()
        self._entries = entries
        self._began_s = began_s

    def held(self, condition: Condition, from_s: float, to_s: float, machine: int = 0) -> bool:
        return any(
            _causes(entry, condition, machine)
            for entry in self._entries
            if entry.from_s <= to_s - self._began_s + _MARGIN_S
            and from_s - self._began_s - _MARGIN_S <= entry.to_s
        )


def _causes(entry: JournalEntry, condition: Condition, node: int) -> bool:
    if condition is Condition.ENDED:
        return node in entry.ended
    if condition is Condition.SILENT:
        return node in entry.silent
    return condition is Condition.FAULT and entry.kind != "note"


class RealApplication(Application):
    """The application workload for a cluster of processes."""

    def __init__(self, rng: Random, conditions: Conditions) -> None:
        super().__init__(rng)
        self.conditions = conditions

    async def read_all(self, client: SqlClient) -> None:
        await client.operation("read", None, None, partial(super().read_all, client))

    def check(self, history: History, *, real_time: bool = True) -> list[str]:
        self.records = [one for one in self.records if one.steps and not self._could_not_reach_node(one)]
        return super().check(history, real_time=real_time)

    def _could_not_reach_node(self, record: Record) -> bool:
        """Return whether a login found no node at all, or timed out at one that was frozen or cut off."""
        condition = Condition.SILENT if record.machine else Condition.FAULT
        return record.steps[-1].sql == CONNECT and self.conditions.held(
            condition, record.began_s, record.ended_s, record.machine
        )
