"""An index method's record alone decides its row in pg_am and the clauses that DDL accepts."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from tests.support.sql.harness import Database, error_of, rows, run_async
from txndb.sql.types.index_methods import INDEX_METHODS, IndexMethod, Storage

TOY = IndexMethod("toy", oid=14299, storage=Storage.ORDERED)
STATEMENTS = {
    "can_order": "CREATE INDEX ON t USING toy (a DESC)",
    "can_unique": "CREATE UNIQUE INDEX ON t USING toy (a)",
    "can_multi_col": "CREATE INDEX ON t USING toy (a, b)",
    "can_exclude": "ALTER TABLE t ADD EXCLUDE USING toy (a WITH =)",
    "can_include": "CREATE INDEX ON t USING toy (a) INCLUDE (b)",
    "clusterable": "ALTER TABLE t CLUSTER ON plain",
}
"""A statement that needs each flag."""


def test_indexes_and_constraints_of_a_new_method_are_listed_with_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(INDEX_METHODS, TOY.name, replace(TOY, can_exclude=True))
    statements = ("CREATE INDEX ON t USING toy (a)", STATEMENTS["can_exclude"])

    async def scenario() -> None:
        session = await Database().session()
        await session.execute("CREATE TABLE t (a int)")
        for statement in statements:
            await session.execute(statement)
        listed = (
            "SELECT amname, count(*) FROM pg_class JOIN pg_am m ON m.oid = relam WHERE relam = $1 GROUP BY 1"
        )
        assert await rows(session, listed, TOY.oid) == [("toy", 2)]

    run_async(scenario())


def test_flag_decides_both_what_ddl_accepts_and_what_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(INDEX_METHODS, TOY.name, TOY)
    reported = "SELECT coalesce(pg_indexam_has_property($1, $2), pg_index_has_property('plain', $2))"

    async def scenario() -> None:
        session = await Database().session()
        await session.execute("CREATE TABLE t (a int, b int)")
        await session.execute("CREATE INDEX plain ON t USING toy (a)")
        for flag, statement in STATEMENTS.items():
            assert await rows(session, reported, TOY.oid, flag) == [(False,)], flag
            assert (await error_of(session, statement)).code == "0A000", flag
            with monkeypatch.context() as patch:
                patch.setitem(INDEX_METHODS, TOY.name, replace(TOY, **{flag: True}))
                assert await rows(session, reported, TOY.oid, flag) == [(True,)], flag
                await session.execute(statement)

    run_async(scenario())
