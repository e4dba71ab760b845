"""Runs calls on a node in this process, and measures their memory and their longest turn on the event loop.

Most calls are cheap, and arguments of 64 MB are not. So every call starts with shorter ones, and gets the next length
only if its cost, scaled to the greatest length, would exceed a limit. Only a limit that is really exceeded is a fault.
"""

from __future__ import annotations

import asyncio
import re
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import NamedTuple
from unittest import mock

from tests.fuzz.large_arguments.calls import Call
from tests.fuzz.large_arguments.values import Shape, small_value
from tests.support.sql.harness import Database
from tests.support.timing import duration_s
from txndb.exceptions import TxndbError
from txndb.memory.budget import MemoryBudget
from txndb.memory.shortage import Owner
from txndb.primitives.datum import Datum
from txndb.sql.large_values import estimated_bytes
from txndb.sql.types.text.strings import TEXT_CHARACTERS_MAX

MB = 1024 * 1024
LENGTHS = (MB // 8, MB, 8 * MB, TEXT_CHARACTERS_MAX)
TURN_STEPS_MAX = 20_000_000
"""About a second, in steps of the reference loop."""
UNCHARGED_BYTES_MAX = 16 * MB
NOISE_BYTES = MB // 4


class Cost(NamedTuple):
    turn_s: float
    uncharged_bytes: int
    """The most memory that the call used beyond what it had charged by then, and one copy of its arguments."""
    error: str
    """An error that no statement should get."""


def _status_bytes(field: str) -> int:
    return 1024 * int(re.findall(rf"{field}:\s+(\d+)", Path("/proc/self/status").read_text())[0])


class _Memory:
    """Compares the process's peak memory with what the budget has admitted, just before each new charge."""

    def __init__(self, budget: MemoryBudget) -> None:
        Path("/proc/self/clear_refs").write_text("5")  # This resets the peak.
        self._budget = budget
        self._start_bytes = _status_bytes("VmRSS")
        self._charged_bytes = 0
        self.uncharged_bytes = 0

    def compare(self) -> None:
        # The budget's figures are estimates, which may be too low by a third.
        allowed_bytes = self._start_bytes + self._charged_bytes * 3 // 2
        self.uncharged_bytes = max(self.uncharged_bytes, _status_bytes("VmHWM") - allowed_bytes)

    def admit(self, owner: Owner, more_bytes: int) -> None:
        self.compare()
        MemoryBudget.admit(self._budget, owner, more_bytes)
        self._charged_bytes = max(self._charged_bytes, self._budget.bytes + more_bytes)


@contextmanager
def _interrupted_after(limit_s: float) -> Iterator[None]:
    def interrupt(*_: object) -> None:
        raise RuntimeError("the call does not yield")

    signal.signal(signal.SIGPROF, interrupt)
    signal.setitimer(signal.ITIMER_PROF, limit_s)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_PROF, 0)


@cache
def _large_value(shape: Shape, length: int) -> Datum:
    return shape(length)


class Tester:
    def __init__(self, database: Database, patience: float, length_max: int) -> None:
        """A call that yields is canceled after `patience` times the limit of one turn."""
        self._database = database
        self._lengths = [length for length in LENGTHS if length <= length_max]
        self._turn_s_max = duration_s(TURN_STEPS_MAX)
        self._cancel_after_s = patience * self._turn_s_max

    async def fault_of(self, call: Call) -> str:
        """Describe the first limit that a call exceeds, or return ""."""
        for length in self._lengths:
            cost = await self._cost(call, length)
            if self._fault(cost):  # The machine may have become slower, or a module may have been imported.
                self._turn_s_max = duration_s(TURN_STEPS_MAX)
                cost = await self._cost(call, length)
            if fault := self._fault(cost):
                return f"at length {length:,}, {fault}"
            if (
                cost.turn_s * self._lengths[-1] / length < self._turn_s_max
                and cost.uncharged_bytes < NOISE_BYTES
            ):
                break
        return ""

    def _fault(self, cost: Cost) -> str:
        if cost.turn_s > self._turn_s_max:
            return f"a turn takes {cost.turn_s:.1f} s"
        if cost.uncharged_bytes > UNCHARGED_BYTES_MAX:
            return f"{cost.uncharged_bytes // MB} MB are not charged"
        return cost.error

    async def _cost(self, call: Call, length: int) -> Cost:
        pairs = zip(call.types, call.shapes, strict=True)
        values = [_large_value(shape[1], length) if shape else small_value(type_) for type_, shape in pairs]
        session = await self._database.session()
        try:
            prepared = await session.prepare("", call.sql, [type_.oid for type_ in call.types])
        except TxndbError as error:  # The types do not fit, as where a function needs an enum.
            await session.close()
            return Cost(0, 0, "" if error.code[:2] in ("42", "0A") else error.message)
        budget = session.context.results.budget
        budget.release_values()
        memory = _Memory(budget)
        longest_s = 0.0
        total_s = 0.0
        with (
            mock.patch.object(budget, "admit", memory.admit),
            _interrupted_after(self._cancel_after_s + 1.5 * self._turn_s_max),
        ):
            running = asyncio.create_task(session.run_prepared(prepared, values))
            while not running.done():
                began_s = time.thread_time()
                await asyncio.sleep(0)
                turn_s = time.thread_time() - began_s
                longest_s = max(longest_s, turn_s)
                total_s += turn_s
                if total_s > self._cancel_after_s:
                    session.cancel()
        memory.compare()
        await session.close()
        copies_bytes = sum(map(estimated_bytes, values))
        return Cost(longest_s, memory.uncharged_bytes - copies_bytes, _unexpected(running.exception()))


def _unexpected(error: BaseException | None) -> str:
    if error is None or (isinstance(error, TxndbError) and not error.code.startswith("XX")):
        return ""
    if "unrecognized object class" in str(error):  # PostgreSQL reports this with XX000 too.
        return ""
    return f"it raises {str(error)[:100]!r}"
