"""Catalog bootstrap, descriptor encoding, immutable catalog versions and id allocation."""

from __future__ import annotations

from itertools import pairwise

from tests.support.sql.harness import Database, error_of, outcome, rows, run_async
from txndb.sql.catalog.descriptors import (
    DEFAULTDB_ID,
    PUBLIC_SCHEMA_ID,
    ColumnDesc,
    IndexDesc,
    RoleDesc,
    TableDesc,
    decode_descriptor,
    encode_descriptor,
)
from txndb.sql.catalog.id_allocator import IdAllocator
from txndb.sql.catalog.leases import DirectLeases
from txndb.sql.catalog.snapshot import Catalog


def _table(name: str = "t", object_id: int = 20000) -> TableDesc:
    primary = IndexDesc(object_id + 1, f"{name}_pkey", (0,), (False,), True, True)
    columns = (ColumnDesc(0, "a", 23, not_null=True), ColumnDesc(2, "b", 25, missing="x"))
    return TableDesc(object_id, DEFAULTDB_ID, PUBLIC_SCHEMA_ID, name, columns, 3, primary, True)


def test_bootstrap_creates_the_default_databases_roles_and_schema() -> None:
    async def run() -> Catalog:
        kv = (await Database().start()).kv
        catalog = (await DirectLeases().acquire(None, kv.snapshot())).catalog
        assert catalog.version == kv.options.first_counters.catalog_version
        return catalog

    catalog = run_async(run())
    assert [d.name for d in catalog.databases()] == ["defaultdb", "postgres"]
    assert sorted(r.name for r in catalog.roles()) == ["postgres", "root"]
    assert catalog.schema("public", 0) is not None


def test_table_descriptor_is_unchanged_by_encoding_and_decoding() -> None:
    assert decode_descriptor(encode_descriptor(_table())) == _table()


def test_changing_a_catalog_returns_a_new_catalog_and_leaves_the_old_one_unchanged() -> None:
    old = Catalog(7, [_table()])
    new = old.with_changes([_table("u", 30000)], [20000])
    assert (old.table(DEFAULTDB_ID, "t"), new.table(DEFAULTDB_ID, "t")) == (_table(), None)
    assert new.table(DEFAULTDB_ID, "u") is not None
    assert new.name_taken(DEFAULTDB_ID, PUBLIC_SCHEMA_ID, "u_pkey")


def test_object_ids_are_unique_and_increasing_across_nodes() -> None:
    async def run() -> list[int]:
        kv = (await Database().start()).kv
        nodes, catalog, ids = [IdAllocator(kv), IdAllocator(kv)], Catalog(1, ()), []
        for node in "0000100011101":
            first, _, _ = await nodes[int(node)].allocate(catalog, 3)
            ids.append(first)
            catalog = catalog.with_changes([RoleDesc(first, f"r{first}")], ())
        return ids

    ids = run_async(run())
    assert ids[:4] == [ids[0] + n for n in (0, 3, 6, 9)]
    assert all(later >= earlier + 3 for earlier, later in pairwise(ids))


def test_column_dropped_and_added_again_shows_its_initial_default_in_existing_rows() -> None:
    """A new column never reuses the storage position of a dropped column, so the dropped values cannot reappear.

    A later SET DEFAULT does not affect existing rows (rule D8).
    """

    async def run() -> list[list[str | None]]:
        session = await Database().session()
        for text in (
            "CREATE TABLE t (a int PRIMARY KEY, b int)",
            "INSERT INTO t VALUES (1, 10)",
            "ALTER TABLE t DROP COLUMN b",
            "ALTER TABLE t ADD COLUMN b int DEFAULT 5",
            "ALTER TABLE t ALTER COLUMN b SET DEFAULT 6",
            "INSERT INTO t (a) VALUES (2)",
        ):
            assert not (await outcome(session, text)).error, text
        found = await outcome(session, "SELECT a, b FROM t ORDER BY a")
        return found.rows or []

    assert run_async(run()) == [["1", "5"], ["2", "6"]]


def test_second_concurrent_create_table_of_the_same_name_fails_at_commit() -> None:
    async def run() -> tuple[str, str]:
        db = Database()
        one, two = await db.session(), await db.session()
        await one.execute("BEGIN")
        await two.execute("BEGIN")
        await one.execute("CREATE TABLE t (a int)")
        await two.execute("CREATE TABLE t (a int)")
        await one.execute("COMMIT")
        return (await error_of(two, "COMMIT")).code, (await error_of(one, "CREATE TABLE t (a int)")).code

    assert run_async(run()) == ("40001", "42P07")


def test_uncommitted_type_rename_appears_only_in_error_messages_of_the_renaming_session():
    async def run():
        database = Database()
        one, other = await database.session(), await database.session()
        await rows(one, "CREATE TYPE mood AS ENUM ('sad')")
        await rows(one, "CREATE TABLE t (m mood)")
        wrong = "SELECT m + 1 FROM t"
        await outcome(one, "BEGIN; ALTER TYPE mood RENAME TO x")
        messages = [(await outcome(session, wrong)).message for session in (other, one)]
        await outcome(one, "ROLLBACK")
        return [*messages, (await outcome(one, wrong)).message]

    assert run_async(run()) == [
        f"operator does not exist: {name} + integer" for name in ("mood", "x", "mood")
    ]
