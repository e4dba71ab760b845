"""Runs DDL concurrently with any workload: it adds and drops indexes, columns, triggers and views on its tables.

The added objects are named `extra_…`, so they cannot clash with the workload's. Added columns come last and have
defaults, so statements that name their columns are unaffected. The DDL may succeed or fail: the test is that the
workload's history stays valid while plans and row formats change. At the end of the run, `check` compares the remaining
indexes with their tables.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from random import Random
from typing import Final

from txndb.exceptions import TxndbError
from txndb.sim.clients import Client, ConnectionLostError, GaveUpError
from txndb.sim.trace import Trace

_COLUMNS: Final = (
    "SELECT table_name, column_name FROM information_schema.columns "
    "WHERE table_schema = 'public' ORDER BY table_name, ordinal_position"
)
_INDEXES: Final = "SELECT indexname FROM pg_indexes WHERE indexname LIKE 'extra%'"
_VALUES_MAX: Final = 40
_OBJECTS: Final = (
    "CREATE FUNCTION extra.f{n}() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN coalesce(NEW, OLD); END'; "
    "CREATE TRIGGER extra_{n} {timing} INSERT OR UPDATE OR DELETE ON {table} "
    "FOR EACH ROW EXECUTE FUNCTION extra.f{n}()",
    "CREATE FUNCTION extra.f{n}(anyelement) RETURNS bool LANGUAGE sql AS 'SELECT true'; "
    "ALTER TABLE {table} ADD CHECK (extra.f{n}({column}))",
    "CREATE TYPE extra.t{n} AS (a int, b int4range); ALTER TABLE {table} ADD extra_{n} extra.t{n} DEFAULT '(1,empty)'",
    "CREATE TYPE extra.t{n} AS ENUM ('a'); ALTER TABLE {table} ADD extra_{n} extra.t{n} DEFAULT 'a'",
    "CREATE DOMAIN extra.t{n} AS int DEFAULT 1 CHECK (VALUE > 0); ALTER TABLE {table} ADD extra_{n} extra.t{n}",
    "CREATE SEQUENCE extra.s{n}; ALTER TABLE {table} ADD extra_{n} bigint DEFAULT nextval('extra.s{n}')",
    "CREATE VIEW extra.v{n} AS SELECT {column} FROM {table}; CREATE MATERIALIZED VIEW extra.m{n} AS TABLE extra.v{n}",
    "CREATE TEMPORARY TABLE extra_{n} AS SELECT {column} FROM {table}",
    "CREATE TABLE extra.c{n} () INHERITS ({table})",
    "ALTER TABLE {table} ADD extra_{n} bigserial; ALTER TABLE {table} ADD EXCLUDE (extra_{n} WITH =)",
    "CREATE FUNCTION extra.f{n}(bigint) RETURNS bigint RETURN $1 + 1; "
    "CREATE AGGREGATE extra.a{n}(*) (SFUNC = extra.f{n}, STYPE = bigint, INITCOND = '0'); "
    "CREATE MATERIALIZED VIEW extra.m{n} AS SELECT extra.a{n}(*) FROM {table}",
    "CREATE STATISTICS extra_{n} ON ({column} IS NULL) FROM {table}",
    "DROP SCHEMA extra CASCADE",
)
"""Templates of DDL for triggers, types, views and other objects. None of it changes the workload's results."""
_OBJECTS_SHARE: Final = 0.4


class SchemaActor:
    """Changes the schema, with one statement per action."""

    def __init__(
        self, client: Callable[[int], Client], number: int, trace: Trace, problem: Callable[[str], None]
    ) -> None:
        self._client = client
        self._problem = problem
        self._number = number
        self._trace = trace
        self._acts = 0

    async def act(self, rng: Random) -> None:
        """Make one random change to the existing tables."""
        self._acts += 1
        client = self._client(self._number + self._acts)
        try:
            statement = self._statement(rng, (await client.single(_COLUMNS)).rows)
            if statement:
                await client.single(statement, writes=True)
                self._trace.counts[f"schema_{statement.split()[0].lower()}"] += 1
        except (TxndbError, ConnectionLostError, GaveUpError) as error:
            self._trace.counts["schema_refused"] += 1
            if isinstance(error, TxndbError) and error.code.startswith("XX"):
                self._problem(f"schema: {error.code} {error.message} {error.detail}")
        finally:
            client.close()

    def _statement(self, rng: Random, columns: list[tuple[str, str]]) -> str:
        if not columns:
            return ""
        table, column = columns[rng.randrange(len(columns))]
        extra = [name for of, name in columns if of == table and name.startswith("extra_")]
        if rng.random() < _OBJECTS_SHARE:
            timing = rng.choice(("BEFORE", "AFTER"))
            steps = rng.choice(_OBJECTS).format(n=self._acts, table=table, column=column, timing=timing)
            return f"DO $$ BEGIN CREATE SCHEMA IF NOT EXISTS extra; {steps}; END $$"
        draw = rng.random()
        index = f"extra_{table}_{column}"
        if draw < 0.35:
            return f"CREATE INDEX IF NOT EXISTS {index} ON {table} ({column})"
        if draw < 0.6:
            return f"DROP INDEX IF EXISTS {index}"
        if draw < 0.8 or not extra:
            return f"ALTER TABLE {table} ADD COLUMN extra_{self._acts} BIGINT DEFAULT {self._acts}"
        return f"ALTER TABLE {table} DROP COLUMN {rng.choice(extra)}"

    async def check(self, client: Client) -> list[str]:
        """Check that an index finds each value exactly as often as a full scan does."""
        problems: list[str] = []
        columns = [tuple(row) for row in (await client.single(_COLUMNS)).rows]
        indexes = {name for (name,) in (await client.single(_INDEXES)).rows}
        for table, column in columns:
            if f"extra_{table}_{column}" in indexes:
                position = [name for of, name in columns if of == table].index(column)
                problems += await self._check_index(client, table, column, position)
        return problems

    async def _check_index(self, client: Client, table: str, column: str, position: int) -> list[str]:
        self._trace.counts["indexes_checked"] += 1
        rows = (await client.single(f"SELECT * FROM {table}")).rows
        counted = Counter(row[position] for row in rows if isinstance(row[position], int | str))
        problems = []
        for value, count in sorted(counted.items(), key=repr)[:_VALUES_MAX]:
            found = await client.single(f"SELECT count(*) FROM {table} WHERE {column} = $1", (value,))
            if found.rows != [(count,)]:
                problems.append(
                    f"{table}.{column} = {value!r}: a full scan finds {count} rows, but the index finds {found.rows}"
                )
        return problems
