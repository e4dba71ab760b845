"""Runs a fuzzer script, checks its history against PostgreSQL, and minimizes the script if the check fails."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from tests.fuzz.concurrent.cluster import run_script
from tests.fuzz.concurrent.judge import judge
from tests.fuzz.concurrent.oracle import Oracle
from tests.fuzz.concurrent.script import CLIENTS, Script, Step

TRIES_MAX: Final = 100


class Trial:
    def __init__(self, oracle: Oracle, script: Script, canaries: Sequence[str] = ()) -> None:
        self._oracle = oracle
        self._canaries = canaries
        self.script = script
        self.history = run_script(script, canaries)
        self.verdict = judge(oracle, script, self.history)

    def shrunk(self, tries: int = TRIES_MAX) -> Trial:
        """Minimize the failing script in at most `tries` runs. Return the smallest run that fails in the same way."""
        kind = self.verdict.failure.partition(":")[0]
        smallest = self
        previous = None
        while smallest is not previous:
            previous = smallest
            for part in _removable_parts(previous.script):
                script = _without(smallest.script, part)
                if script == smallest.script:
                    continue
                if not tries:
                    return smallest
                tries -= 1
                trial = Trial(self._oracle, script, self._canaries)
                if trial.verdict.failure.partition(":")[0] == kind:
                    smallest = trial
        return smallest

    def __str__(self) -> str:
        script = self.script
        nodes = ", ".join(
            f"{client} on node {node} at {script.level_of(client)}"
            for client, node in zip(CLIENTS, script.nodes, strict=False)
        )
        lines = [
            self.verdict.failure or self.verdict.kind,
            f"-- The sessions are {nodes}.",
            f"SET txndb.reader_yield_after = {script.reader_yield_ms};",
        ]
        lines += [f"{sql};" for sql in (*script.tables, *script.extras, *script.splits, *script.pauses)]
        return "\n".join([*lines, str(self.history)])


def _removable_parts(script: Script) -> Iterator[Sequence[Step | str]]:
    """Yield the parts to try removing from a failing script: sessions, transactions, statements, and then setup.

    A transaction with DDL is only removed whole. txndb guarantees that it misses no concurrent write (rule D11) only
    for the statements after its DDL, so removing single statements could produce a false failure.
    """
    steps = script.steps
    for session in dict.fromkeys(step.session for step in steps):
        yield [step for step in steps if step.session == session]
    for number in dict.fromkeys(step.transaction for step in reversed(steps)):
        yield [step for step in steps if step.transaction == number]
    migrations = {step.transaction for step in steps if step.is_ddl}
    for step in reversed(steps):
        if step.transaction not in migrations and step.sql not in ("BEGIN", "COMMIT", "ROLLBACK"):
            yield [step]
    for sql in reversed((*script.extras, *script.splits)):
        yield [sql]


def _without(script: Script, part: Sequence[Step | str]) -> Script:
    return replace(
        script,
        steps=tuple(step for step in script.steps if step not in part),
        extras=tuple(sql for sql in script.extras if sql not in part),
        splits=tuple(sql for sql in script.splits if sql not in part),
    )
