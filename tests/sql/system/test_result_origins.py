"""A result column is described as a column of the relation that the statement names, as in PostgreSQL.

Drivers look this relation up to report a column's table and nullability, and to write to updatable result sets.
"""

from __future__ import annotations

import asyncio

import pytest

from tests.support.sql.sample_schema import make_session, value

SCHEMA = (
    "CREATE TABLE t (id int PRIMARY KEY, name text)",
    "CREATE VIEW v AS SELECT name, id, id + 1 AS next FROM t",
    "CREATE VIEW twice AS SELECT id, id AS again FROM v",
    "CREATE SEQUENCE s",
)
ORIGINS = {
    "SELECT * FROM v": ["v 1", "v 2", "v 3"],
    "SELECT * FROM twice": ["twice 1", "twice 2"],
    "SELECT t.id, v.id, v.id + 1 FROM t, v": ["t 1", "v 2", "- 0"],
    "WITH w AS MATERIALIZED (SELECT id FROM v) SELECT * FROM w": ["v 2"],
    "UPDATE v SET name = 'a' RETURNING name, id": ["v 1", "v 2"],
    "INSERT INTO v (id) VALUES (1) RETURNING id": ["v 2"],
    "SELECT is_called FROM s": ["s 3"],
    "SELECT relname, oid FROM pg_class": ["pg_class 2", "pg_class 1"],
    "SELECT table_name FROM information_schema.tables": ["information_schema.tables 3"],
}


@pytest.mark.parametrize("sql", ORIGINS)
def test_result_columns_come_from_the_named_relation(sql: str) -> None:
    async def origins() -> list[str | None]:
        session = await make_session(*SCHEMA)
        result = await session.execute(sql)
        return [
            await value(session, f"{column.table_oid}::regclass || ' {column.column_no}'")
            for column in result.columns or ()
        ]

    assert asyncio.run(origins()) == ORIGINS[sql]
