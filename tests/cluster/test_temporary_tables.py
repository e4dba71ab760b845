"""DDL on temporary objects involves no other node, and other DDL still sees it (rule D12)."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support.cluster.lease_world import LeaseWorld, dispose_worlds, leased
from txndb.exceptions import RetryError, TxndbError
from txndb.sim.clients import SimConnection

pytestmark = pytest.mark.slow

TEMPORARY_TABLES = "SELECT relname FROM pg_class WHERE relpersistence = 't' AND relkind = 'r'"


@pytest.fixture(autouse=True)
def _disposed() -> Iterator[None]:
    yield
    dispose_worlds()


def code_of(world: LeaseWorld, connection: SimConnection, sql: str) -> str:
    with pytest.raises(TxndbError) as raised:
        world.execute(connection, sql)
    return raised.value.code


def test_temporary_objects_need_no_message_to_another_lease_holder(monkeypatch: pytest.MonkeyPatch) -> None:
    world = leased()
    session = world.connect(1)
    leases = world.node(2).sql.leases
    messages = []
    on_message = leases.on_message
    monkeypatch.setattr(
        leases, "on_message", lambda *message: (messages.append(message), on_message(*message))
    )
    world.execute(
        session,
        "CREATE TEMP TABLE a (k serial PRIMARY KEY, v int)",
        "INSERT INTO a (v) VALUES (7)",
        "CREATE INDEX ON a (v)",
        "CREATE TEMP VIEW b AS SELECT a.v FROM a JOIN t USING (k)",
        "ALTER TABLE a ADD w int DEFAULT 3",
        "CREATE TEMP TABLE c ON COMMIT DROP AS TABLE b",
    )
    assert world.execute(session, "SELECT w FROM a WHERE v = 7") == [(3,)]
    world.execute(session, "TRUNCATE a", "DROP VIEW b", "DISCARD TEMP")
    assert world.execute(session, TEMPORARY_TABLES) == []
    assert not messages


def test_temporary_tables_wait_neither_for_a_killed_node_nor_for_the_own_node_s_last_process() -> None:
    world = leased()
    world.at(2, "CREATE TEMP TABLE orphan (k int)")
    world.restart(2)
    world.hosts[2].kill()
    world.at(1, "UPDATE t SET v = 1")
    began_us = world.loop.now_us
    assert world.at(2, "CREATE TEMP TABLE a (k int)", TEMPORARY_TABLES) == [("a",)]
    assert world.loop.now_us - began_us < 500_000


def test_ddl_on_another_node_sees_the_temporary_objects_that_depend_on_its_table() -> None:
    world = leased()
    owner, other = world.connect(1), world.connect(2)
    world.execute(owner, "CREATE TEMP VIEW v AS TABLE t")
    world.execute(other, "BEGIN")
    assert code_of(world, other, "DROP TABLE t") == "2BP01"
    world.execute(owner, "DROP VIEW v")
    world.execute(other, "ROLLBACK", "BEGIN", "DROP TABLE t", "COMMIT")


@pytest.mark.quick
def test_uncommitted_drop_fails_if_a_temporary_view_of_its_table_appears_on_another_node() -> None:
    world = leased()
    owner, other = world.connect(1), world.connect(2)
    world.execute(other, "BEGIN", "DROP TABLE t")
    world.execute(owner, "CREATE TEMP VIEW v AS TABLE t")
    with pytest.raises(RetryError):
        world.execute(other, "COMMIT")
    assert world.execute(owner, "TABLE v") == [(1, 10)]


def test_change_of_a_temporary_object_that_a_permanent_one_uses_reaches_all_nodes_at_once() -> None:
    world = leased()
    owner, other = world.connect(1), world.connect(2)
    world.execute(
        owner,
        "CREATE FUNCTION pg_temp.inner_value() RETURNS int RETURN 1",
        "CREATE FUNCTION pg_temp.outer_value() RETURNS int RETURN pg_temp.inner_value()",
        "ALTER TABLE t ALTER v SET DEFAULT pg_temp.outer_value()",
    )
    assert world.execute(other, "INSERT INTO t VALUES (2) RETURNING v") == [(1,)]
    world.execute(owner, "CREATE OR REPLACE FUNCTION pg_temp.inner_value() RETURNS int RETURN 2")
    assert world.execute(other, "INSERT INTO t VALUES (3) RETURNING v") == [(2,)]


def test_superuser_may_drop_but_not_use_the_temporary_table_of_another_session() -> None:
    world = leased()
    owner, other = world.connect(1), world.connect(2)
    [(schema,)] = world.execute(owner, "CREATE TEMP TABLE a (k int)", "SELECT (current_schemas(true))[1]")
    world.execute(other, "CREATE TABLE u ()")
    for sql in ("TABLE {}.a", "INSERT INTO {}.a VALUES (1)", "COPY {}.a TO STDOUT"):
        assert code_of(world, other, sql.format(schema)) == "0A000"
    world.execute(other, f"DROP TABLE {schema}.a")
    assert code_of(world, owner, "TABLE a") == "42P01"
