"""A transaction conflicts with a schema change if the catalog entries that it looked up (its read set) overlap those
that the schema change modifies (the write set). See rule D9.
"""

from __future__ import annotations

import msgspec
import pytest

import txndb
from tests.support.sql.harness import Database, run_async
from txndb.sql.catalog.definitions import Definition, Reference, node
from txndb.sql.catalog.descriptors import (
    DEFAULTDB_ID,
    PUBLIC_SCHEMA_ID,
    IndexDesc,
    RoleDesc,
    TableDesc,
    ViewDesc,
    decode_descriptor,
    encode_descriptor,
)
from txndb.sql.catalog.readset import (
    SHARED_OBJECTS,
    LookupKey,
    attributes_of,
    dependents_of,
    members_of,
    named,
    relations_of,
)
from txndb.sql.catalog.snapshot import Catalog, write_set
from txndb.sql.executor.sequences.functions import sequence_functions

PUBLIC = (DEFAULTDB_ID, PUBLIC_SCHEMA_ID)
RELATION_LIST = relations_of(DEFAULTDB_ID)


def _table(table_id: int, name: str) -> TableDesc:
    primary = IndexDesc(table_id + 1, f"{name}_pkey", (0,), (False,), True, True)
    return TableDesc(table_id, *PUBLIC, name, (), 0, primary, True)


def _reloaded(catalog: Catalog) -> Catalog:
    """Copy a catalog by encoding and decoding each descriptor."""
    found = [decode_descriptor(encode_descriptor(d)) for d in catalog.descriptors.values()]
    return Catalog(catalog.version + 1, found)


def test_write_set_contains_every_lookup_key_of_a_changed_object() -> None:
    t, other = _table(100, "t"), _table(200, "other")
    before = Catalog(1, [t, other])
    renamed = msgspec.structs.replace(t, name="u")
    assert write_set(before, _reloaded(before)) == frozenset()
    lookup_keys = {100, 101, (*PUBLIC, "t"), (*PUBLIC, "t_pkey"), RELATION_LIST}
    edges = {members_of(*PUBLIC), dependents_of(t.owner_id)}
    assert write_set(before, before.with_changes([], [100])) == lookup_keys | edges
    assert write_set(before.with_changes([], [100]), before) == lookup_keys | edges
    assert write_set(before, before.with_changes([renamed], [])) == lookup_keys | {(*PUBLIC, "u")}
    assert write_set(before, before.with_changes([RoleDesc(7, "ann")], [])) == {
        7,
        named("role", "ann"),
        attributes_of(7),
        SHARED_OBJECTS,
    }


def test_lookup_of_dependent_objects_is_up_to_date_and_conflicts_only_with_related_ddl() -> None:
    t, other = _table(1000, "t"), _table(2000, "other")
    v, w = (
        ViewDesc(
            n, *PUBLIC, f"v{n}", (), Definition(node("relation", t.id, False), (Reference(t.id),)), (), ()
        )
        for n in (3000, 4000)
    )
    before = Catalog(1, [w, t, other])
    after = before.with_changes([v], [])
    assert (before.dependents(t.id), after.dependents(t.id)) == ([w], [v, w])
    assert after.with_changes([], [w.id]).dependents(t.id) == [v]
    assert after.in_schema(*PUBLIC) == after.dependents(t.owner_id) == [t, other, v, w]

    def conflicts(object_id, put, dropped=()):
        noted = set()
        before.tracking(noted).dependents(object_id)
        return not noted.isdisjoint(write_set(before, before.with_changes(put, dropped)))

    assert conflicts(t.id, [v])
    assert conflicts(t.id, [], [w.id])
    assert conflicts(t.id, [msgspec.structs.replace(w, name="renamed")])
    assert not conflicts(other.id, [v])


def test_rebase_applies_uncommitted_ddl_to_a_newer_catalog() -> None:
    before = Catalog(1, [_table(100, "t"), _table(200, "other")])
    own = before.with_changes([_table(300, "mine")], [100])
    after = Catalog(2, [_table(100, "t"), _table(400, "new")])
    rebased = own.rebased(before, after)
    assert [d.name for d in rebased.descriptors.values()] == ["mine", "new"]
    assert before.rebased(before, after) is after


@pytest.mark.slow
@pytest.mark.parametrize(
    ("sql", "used", "unused"),
    [
        ("SELECT k FROM t", {(*PUBLIC, "t")}, {RELATION_LIST, (*PUBLIC, "other")}),
        ("SELECT 1", set(), {RELATION_LIST, (*PUBLIC, "t")}),
        ("SELECT nextval('s_k_seq')", {(*PUBLIC, "s_k_seq")}, {RELATION_LIST}),
        ("SELECT to_regclass('nothing')", set(), {RELATION_LIST, (*PUBLIC, "nothing")}),
        ("SELECT count(*) FROM pg_class", set(), {RELATION_LIST}),
        (
            "SELECT count(*) FROM pg_class WHERE relname = 'nothing'",
            set(),
            {RELATION_LIST, (*PUBLIC, "nothing")},
        ),
        ("SELECT count(*) FROM pg_database", set(), {RELATION_LIST, SHARED_OBJECTS}),
        ("SHOW TABLES", {RELATION_LIST}, set()),
        ("SHOW COLUMNS FROM t", {(*PUBLIC, "t")}, {RELATION_LIST}),
    ],
)
@pytest.mark.parametrize("again", [False, True])
def test_transaction_records_its_catalog_lookups(
    sql: str, used: set[LookupKey], unused: set[LookupKey], again: bool
) -> None:
    """A statement's catalog lookups enter the read set whether it is planned anew or uses a cached plan."""

    async def run() -> tuple[bool, bool]:
        database = Database()
        for function in sequence_functions():
            database.services.virtual.register_function(function)
        session = await database.session()
        for statement in (
            "CREATE TABLE t (k int)",
            "CREATE TABLE other (k int)",
            "CREATE TABLE s (k serial)",
        ):
            await session.execute(statement)
        if again:
            await session.execute(sql)
        await session.execute("BEGIN")
        await session.execute(sql)
        block = session.transactions.current
        assert block is not None and block.catalog_use.lease is not None
        lease = block.catalog_use.lease
        return all(lease.uses((use,)) for use in used), lease.uses(unused)

    assert run_async(run()) == (True, False)


def test_lookup_of_a_missing_table_is_recorded_in_the_catalog_read_set() -> None:
    async def run() -> bool:
        session = await Database().session()
        await session.execute("BEGIN")
        await session.execute("SAVEPOINT s")
        with pytest.raises(Exception, match='"nothing" does not exist'):
            await session.execute("SELECT * FROM nothing")
        block = session.transactions.current
        assert block is not None and block.catalog_use.lease is not None
        return block.catalog_use.lease.uses(((*PUBLIC, "nothing"),))

    assert run_async(run())


def test_reattaching_a_partition_with_a_new_bound_puts_its_parent_in_the_catalog_write_set():
    async def run():
        database = Database()
        session = await database.session()
        await session.execute("CREATE TABLE p (k int) PARTITION BY LIST (k)")
        await session.execute("CREATE TABLE p1 PARTITION OF p FOR VALUES IN (1)")
        await session.execute("CREATE TABLE rest PARTITION OF p DEFAULT")
        before = await database.catalog()
        await session.execute("BEGIN")
        await session.execute("ALTER TABLE p DETACH PARTITION p1")
        await session.execute("ALTER TABLE p ATTACH PARTITION p1 FOR VALUES IN (2)")
        await session.execute("COMMIT")
        assert before.table(DEFAULTDB_ID, "p").id in write_set(before, await database.catalog())

    run_async(run())


@pytest.mark.slow
def test_new_role_can_be_used_by_the_session_that_switched_to_it_while_creating_it():
    with txndb.connect(":memory:", autocommit=True) as conn:
        conn.execute("CREATE TABLE t (k int); GRANT SELECT ON t TO PUBLIC")
        conn.execute("TABLE t")
        conn.execute("CREATE ROLE ann; SET ROLE ann")
        assert conn.execute("TABLE t").fetchall() == []
