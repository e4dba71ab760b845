"""Draws what runs for many rows at once: nested subqueries, loops, triggers, and functions in queries and policies."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from tests.fuzz.differential.tree import Statement, sql
from tests.fuzz.differential.trial import Trial
from tests.support.sql import nested_subqueries, routine_scripts

ROUNDS: Final = 4
ROLE: Final = "pg_read_all_data"
"""A role that both servers have, and to which policies apply."""
_LEVELS: Final = ("SERIALIZABLE", "REPEATABLE READ", "READ COMMITTED")


class RoutineTrial(Trial):
    def _run(self) -> None:
        rng = self.rng
        layout = rng.choice(sorted(routine_scripts.ITEM_LAYOUTS))
        self._send((*routine_scripts.TABLES, *routine_scripts.ITEM_LAYOUTS[layout]))
        self._send(
            text.format(t=name)
            for name in "ab"
            for text in (*nested_subqueries.LAYOUTS[layout], nested_subqueries.ROWS)
        )
        for _ in range(ROUNDS):
            self._write(routine_scripts.draw_loop(rng))
            self._write(routine_scripts.draw_triggers(rng, in_any_order=True))
            self._send(routine_scripts.draw_calls(rng, ROLE))
            query = Statement(sql(nested_subqueries.draw_query(rng, may_fail=False)), reads_only=True)
            self._check(query)
            self._check(self._steered(query))

    def _send(self, texts: Iterable[str]) -> None:
        for text in texts:
            self._check(Statement(sql(text)))

    def _write(self, texts: Iterable[str]) -> None:
        """Run the definitions, and then each other statement in a transaction of its own."""
        for text in texts:
            in_block = not text.startswith("CREATE") and self.rng.random() < 0.5
            begin = f"BEGIN ISOLATION LEVEL {self.rng.choice(_LEVELS)}"
            self._send((begin, text, "COMMIT") if in_block else (text,))
        self._send(routine_scripts.CONTENTS)
