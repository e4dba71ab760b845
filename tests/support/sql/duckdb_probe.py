"""Records the queries that embedded nodes send to DuckDB, and reruns them with other optimizer passes."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from txndb.storage.duck import OPTIMIZER_PASSES, DuckConnection, DuckDatabase, Statement


class DuckProbe:
    """A test's access to the DuckDB database that a node opened most recently.

    `answered` lists the queries that DuckDB ran successfully. The test can run them again with other optimizer passes.
    """

    def __init__(self) -> None:
        self.database: DuckDatabase
        self.answered: list[Statement] = []

    @contextmanager
    def with_passes(self, passes: frozenset[str]) -> Iterator[None]:
        self.database._allow_passes(passes)
        try:
            yield
        finally:
            self.database._allow_passes(OPTIMIZER_PASSES)

    def execute(self, statement: Statement) -> list[tuple]:
        return self.database._connection.execute(*statement).fetchall()


@contextmanager
def probing() -> Iterator[DuckProbe]:
    """Yield a `DuckProbe` that records DuckDB's queries. DuckDB's settings stay unlocked so tests can change them."""
    probe = DuckProbe()
    query = DuckConnection.query

    def recording_query(connection, statement, *arguments):
        result = query(connection, statement, *arguments)
        probe.answered.append(statement)
        return result

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(
            DuckDatabase, "_lock_configuration", lambda database: setattr(probe, "database", database)
        )
        patch.setattr(DuckConnection, "query", recording_query)
        yield probe
