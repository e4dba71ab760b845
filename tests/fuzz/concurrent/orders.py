"""Searches for an order of a run's statements in which PostgreSQL gives the same replies as txndb did.

An order must respect real time: if one statement ended before another began in txndb, it must do so in PostgreSQL too.
This catches a statement that should have waited for a lock in txndb but did not, even if its result is right.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from tests.fuzz.concurrent.oracle import Oracle
from tests.fuzz.concurrent.script import REPLY_DELAY_US, Event, Script

REPLAYS_MAX: Final = 400
_EARLY_UNITS_MAX: Final = 3


class TooManyOrdersError(Exception):
    """The search for a statement order that reproduces txndb's replies reached its limit of attempts."""


@dataclass(frozen=True, eq=False)
class Unit:
    """Statements of one session that are replayed together on PostgreSQL, as if between `start_us` and `end_us`."""

    events: Sequence[Event]
    start_us: int
    end_us: int

    @property
    def session(self) -> str:
        return self.events[0].step.session


@dataclass(frozen=True)
class Mismatch:
    position: int
    """The index, in the replayed order, of the statement group (`Unit`) at which PostgreSQL diverged from txndb."""
    description: str


def replay(oracle: Oracle, script: Script, order: Sequence[Unit]) -> Mismatch | None:
    """Run the statements on PostgreSQL in `order`, and return the first difference from txndb's replies, or None."""
    attempt = _Replay(oracle, script)
    if mismatch := attempt.send(order):
        return mismatch
    for unit, position in attempt.early_violations.items():
        for command in ("COMMIT", "ROLLBACK"):
            check = _Replay(oracle, script)
            check.send(order[: order.index(unit)])
            oracle.end_other_transactions(unit.session, command)
            if check.send([unit]):
                sql = unit.events[-1].step.sql
                return Mismatch(position, f"PostgreSQL waits, and after a {command} it accepts {sql}")
    return None


class _Replay:
    def __init__(self, oracle: Oracle, script: Script) -> None:
        oracle.reset(script)
        self._oracle = oracle
        self._latest: dict[str, Unit] = {}
        self.early_violations: dict[Unit, int] = {}
        """The statement groups that hit a constraint in txndb without waiting, but that wait for a lock in PostgreSQL.

        Each maps to the position in the replayed order at which its wait was canceled. Not waiting is correct only if
        the violation occurs whether the other open transactions commit or roll back, which `replay` checks afterward.
        """

    def send(self, order: Sequence[Unit]) -> Mismatch | None:
        for position, unit in enumerate(order):
            for event in unit.events:
                if difference := self._send_event(position, unit, event):
                    return Mismatch(position, difference)
        return None

    def _send_event(self, position: int, unit: Unit, event: Event) -> str | None:
        oracle = self._oracle
        replies = []
        for blocked in self._overdue(unit):
            if blocked.session in oracle.waiting and blocked.events[-1].hit_constraint:
                self.early_violations[blocked] = position
                replies += oracle.cancel(blocked.session)
        if overdue := self._overdue(unit):
            step = oracle.waiting[overdue[0].session].step
            return f"PostgreSQL still waits in {step.session}: {step.sql}"
        if unit not in self.early_violations:
            self._latest[unit.session] = unit
            replies += oracle.send(event)
        for answered, reply in replies:
            if not reply.agrees_with(answered.reply):
                return f"PostgreSQL answers {reply} to {answered.step.session}: {answered.step.sql}"
        return None

    def _overdue(self, unit: Unit) -> list[Unit]:
        """Return the statement groups that must finish before `unit` starts, but are still blocked in PostgreSQL.

        A group must finish first if it belongs to the same session, or if it ended in txndb before `unit` began.
        """
        blocked = [self._latest[session] for session in self._oracle.waiting]
        return [other for other in blocked if other.session == unit.session or other.end_us < unit.start_us]


def search(oracle: Oracle, script: Script, units: Sequence[Unit]) -> Mismatch | None:
    """Search for a statement order in which PostgreSQL gives txndb's replies, and return None if there is one.

    Otherwise return the mismatch of the order that matched longest. The first attempt sorts `units` by end time. An
    order is skipped if it begins with a sequence that has already caused a mismatch.
    """
    failed: set[tuple[Unit, ...]] = set()
    mismatches = []
    by_end = sorted(units, key=lambda unit: unit.end_us)
    for order in itertools.chain(_likely_orders(by_end), _orders((), by_end, failed)):
        if any(order[: last + 1] in failed for last in range(len(order))):
            continue
        if len(mismatches) == REPLAYS_MAX:
            raise TooManyOrdersError
        mismatch = replay(oracle, script, order)
        if mismatch is None:
            return None
        mismatches.append(mismatch)
        failed.update(order[: last + 1] for last in range(mismatch.position, len(order)))
    return max(mismatches, key=lambda mismatch: mismatch.position)


def _likely_orders(units: list[Unit]) -> Iterator[tuple[Unit, ...]]:
    """Yield the orders of the statement groups that are most likely to reproduce txndb's replies.

    The first order sorts the groups by end time. A group that had to wait in txndb may instead have taken effect when
    it started, so the later orders move each combination of up to `_EARLY_UNITS_MAX` such groups to their start times.
    A ROLLBACK is always at its start time, because a statement that waited for it may get its reply first.
    """
    waited = [unit for unit in units if unit.end_us - unit.start_us > REPLY_DELAY_US]
    rollbacks = tuple(unit for unit in units if unit.events[0].step.sql == "ROLLBACK")
    for count in range(_EARLY_UNITS_MAX + 1):
        for early in itertools.combinations(waited, count):
            moments = {unit: unit.start_us if unit in early + rollbacks else unit.end_us for unit in units}
            yield tuple(sorted(units, key=moments.get))


def _orders(
    prefix: tuple[Unit, ...], rest: list[Unit], failed: set[tuple[Unit, ...]]
) -> Iterator[tuple[Unit, ...]]:
    if not rest:
        yield prefix
    next_units: dict[str, Unit] = {}
    for unit in rest:
        next_units.setdefault(unit.session, unit)
    for unit in next_units.values():
        if prefix not in failed and unit.start_us <= rest[0].end_us:
            yield from _orders((*prefix, unit), [other for other in rest if other is not unit], failed)
