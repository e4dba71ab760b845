"""A subscriber that checks its constraints after every row can apply each transaction (rules X11, X12 and X14)."""

import random
import re
from contextlib import closing, suppress

import pytest

import txndb
from tests.support.cluster.lease_world import LeaseWorld
from tests.support.replication.consumer import CREATE_SLOT, changes
from txndb.sql.replication import epochs, sorting
from txndb.storage import changes as stored_changes

CONSTRAINTS = {
    "two unique columns": "CREATE UNIQUE INDEX ON {0} (a); CREATE UNIQUE INDEX ON {0} (b)",
    "expression and predicate": "CREATE UNIQUE INDEX ON {0} ((a / 2)); CREATE UNIQUE INDEX ON {0} (b) WHERE a > 2",
    "exclusion": "ALTER TABLE {0} ADD EXCLUDE USING gist (int4range(a, a + 2) WITH &&)",
}
WRITES = (
    "INSERT INTO t VALUES ({k}, {a}, {b})",
    "INSERT INTO t VALUES ({k}, {a}, {b}); DELETE FROM t WHERE k = {k}",
    *["UPDATE t SET a = {a} WHERE k = {k}", "UPDATE t SET b = {b} WHERE k = {k}"] * 3,
    "UPDATE t SET k = {b} WHERE k = {k}",
    "DELETE FROM t WHERE k = {k} AND b < {b}",
)
RARE = ("TRUNCATE t", "REINDEX TABLE t", "ALTER TABLE t ALTER b TYPE int USING b + 0")


def write_randomly(connection, draw):
    connection.execute("BEGIN")
    for _ in range(25):
        template = draw.choice(RARE if draw.random() < 0.02 else WRITES)
        connection.execute("SAVEPOINT s")
        with suppress(txndb.IntegrityError):
            connection.execute(template.format(k=draw.randrange(4), a=draw.randrange(9), b=draw.randrange(5)))
            continue
        connection.execute("ROLLBACK TO s")
    connection.execute("COMMIT")


def apply(connection, line):
    action = line.split(": ")[1]
    values = [int(value) for value in re.findall(r"\]:(\d+)", line)]
    if action == "TRUNCATE":
        connection.execute("DELETE FROM copy")
    if action in ("UPDATE", "DELETE"):
        assert connection.execute("DELETE FROM copy WHERE k = %s", values[:1]).rowcount == 1
    if action in ("UPDATE", "INSERT"):
        connection.execute("INSERT INTO copy VALUES (%s, %s, %s)", values)


@pytest.mark.slow
@pytest.mark.parametrize("constraints", CONSTRAINTS)
def test_decoded_changes_of_random_transactions_apply_row_by_row_without_violating_constraints(
    constraints, seed=1
):
    draw = random.Random(seed)
    with closing(txndb.connect(":memory:", autocommit=True)) as connection:
        for kind, name in (("", "t"), ("UNLOGGED", "copy")):
            connection.execute(f"CREATE {kind} TABLE {name} (k int PRIMARY KEY, a int, b int)")
            connection.execute(CONSTRAINTS[constraints].format(name))
        connection.execute(f"CREATE PUBLICATION p FOR TABLE t; {CREATE_SLOT}")
        for _ in range(25):
            write_randomly(connection, draw)
            lines = connection.execute(
                "SELECT data FROM pg_logical_slot_get_changes('s', NULL, NULL)"
            ).fetchall()
            for (line,) in lines[1:-1]:
                apply(connection, line)
            assert (
                connection.execute("TABLE copy ORDER BY k").fetchall()
                == connection.execute("TABLE t ORDER BY k").fetchall()
            )


@pytest.mark.slow
def test_decoding_orders_a_long_chain_of_unique_value_updates_on_disk_and_keeps_each_as_one_update():
    world = LeaseWorld(memory_share_bytes=20_000)
    world.at(
        1,
        "CREATE TABLE t (k int PRIMARY KEY, u int UNIQUE)",
        "INSERT INTO t SELECT k, k FROM generate_series(1, 1200) k",
        CREATE_SLOT,
        *("BEGIN", "UPDATE t SET u = -u", "UPDATE t SET u = 1 - u", "COMMIT"),
    )
    assert changes(world)[1:-1] == [f"t: UPDATE: k:{k} u:{k + 1}" for k in range(1200, 0, -1)]
    assert world.node(2).memory.spills


def test_decoded_changes_do_not_depend_on_page_and_buffer_sizes(monkeypatch):
    world = LeaseWorld()
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY, v int)", "ALTER TABLE t SPLIT AT VALUES (3)", CREATE_SLOT)
    for k in range(6):
        world.at(1, f"INSERT INTO t VALUES ({k})", f"UPDATE t SET v = {k}", f"CREATE TABLE t{k} AS TABLE t")
    expected = changes(world, verb="peek")
    assert expected.count("COMMIT") == 18
    monkeypatch.setattr(stored_changes, "PAGE_CHANGES_MAX", 2)
    monkeypatch.setattr(sorting, "WINDOW_BYTES", 200)
    monkeypatch.setattr(epochs, "EPOCHS_MAX", 2)
    assert changes(world, verb="peek") == expected
    for extent in world.node(1).engine.extents:
        extent.changes.forget_oldest(len(extent.changes.keys))
    assert changes(world, verb="peek") == changes(world) == expected
