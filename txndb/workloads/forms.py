"""Tests that indexes preserve the representation of values that compare equal, such as 1.0 and 1.000, or 0 and -0.

The `ddl` workload runs this alongside its own tables. Updates only ever replace a value with an equal one that is
written differently. A query through an index must return exactly the same text as a scan of the table.
"""

from __future__ import annotations

from random import Random
from typing import Final

from txndb.workloads.api import SqlClient

_ROWS: Final = 4
_NUMBERS: Final = ("1", "1.0", "1.000", "1.00000")
_FLOATS: Final = ("0", "-0")
_CHANGES: Final = (
    "UPDATE forms SET n = $2::text::numeric, f = $3::text::float8 WHERE k = $1",
    "UPDATE forms SET n = $2::text::numeric, f = $3::text::float8 WHERE n = 1 AND k = $1",
    "INSERT INTO forms VALUES ($1, $2::text::numeric, $3::text::float8) "
    "ON CONFLICT (k) DO UPDATE SET n = excluded.n, f = excluded.f",
)
_BY_KEY: Final = "SELECT k, n::text, f::text FROM forms ORDER BY k"
_BY_NUMBER: Final = "SELECT k, n::text FROM forms WHERE n = 1 ORDER BY k"
_BY_FLOAT: Final = "SELECT k, f::text FROM forms WHERE f = 0 ORDER BY k"


class Forms:
    """The operations and checks on the table `forms`. They draw from their own random number generator."""

    def __init__(self, rng: Random) -> None:
        self.rng = rng
        self.problems: list[str] = []

    async def set_up(self, client: SqlClient) -> None:
        await client.single("CREATE TABLE forms (k INT PRIMARY KEY, n NUMERIC NOT NULL, f FLOAT8 NOT NULL)")
        await client.single("CREATE INDEX forms_n ON forms (n)")
        await client.single("CREATE INDEX forms_f ON forms (f)")
        rows = ", ".join(f"({k}, 1, 0)" for k in range(_ROWS))
        await client.single(f"INSERT INTO forms VALUES {rows}", writes=True)

    async def change(self, client: SqlClient) -> None:
        """Overwrite a random row with equal values that may be written differently, such as 1.000 for 1.0."""
        rng = self.rng
        sql = rng.choice(_CHANGES)
        values = (rng.randrange(_ROWS), rng.choice(_NUMBERS), rng.choice(_FLOATS))

        async def perform() -> None:
            await client.single(sql, values, writes=True)

        await client.operation("form", None, values, perform)

    async def compare(self, client: SqlClient) -> None:
        """Check in one transaction that the indexes return the same representations as the table."""

        async def read() -> tuple[list[tuple[int, str, str]], list[tuple[int, str]], list[tuple[int, str]]]:
            return (
                (await client.statement(_BY_KEY)).rows,
                (await client.statement(_BY_NUMBER)).rows,
                (await client.statement(_BY_FLOAT)).rows,
            )

        async def perform() -> None:
            rows, by_number, by_float = await client.transaction(read, "BEGIN READ ONLY")
            if by_number != [(k, n) for k, n, _ in rows] or by_float != [(k, f) for k, _, f in rows]:
                self.problems.append(
                    f"table forms holds {rows}, but its indexes return {by_number} and {by_float}"
                )

        await client.operation("forms", None, None, perform)
