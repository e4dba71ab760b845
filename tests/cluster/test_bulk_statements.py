"""ADD PRIMARY KEY, ADD FOREIGN KEY and DELETE work on pages, and give the results that single rows would."""

from __future__ import annotations

from hashlib import md5
from random import Random

import pytest

from tests.support.cluster.lease_world import LeaseWorld, dispose_worlds
from txndb.exceptions import SqlError
from txndb.sql.ddl.index_data import backfill
from txndb.sql.ddl.integrity import distinct_rows
from txndb.sql.ddl.integrity.distinct_rows import DistinctRows
from txndb.txn.buffer import sorter
from txndb.txn.buffer.key_set import KeySet
from txndb.txn.commit import write_set

pytestmark = pytest.mark.slow

ROWS = 600
PARENTS = 20
VALUES = {
    "int": "{}",
    "text": "repeat('k', {})",
    "char(5)": "{}::text",
    "uuid": "md5({}::text)::uuid",
    "bytea": "decode(md5({}::text), 'hex')",
    "numeric": "{} / 4.0",
    "date": "date '2020-01-01' + {}",
}
LAYOUTS = {"plain": "", "partitioned": "PARTITION BY HASH (tenant)", "co-located": "TABLESPACE shop"}


@pytest.fixture
def world(monkeypatch):
    """A cluster in which some hundred rows spill, and are committed in parts."""
    monkeypatch.setattr(write_set, "ENTRY_WRITES_MAX", 100)
    monkeypatch.setattr(backfill, "PAGE_ROWS", 100)
    cluster = LeaseWorld()
    cluster.node(1).memory.write_buffer_bytes = 8000
    yield cluster
    dispose_worlds()


def error_of(world, statement):
    try:
        world.at(1, statement)
    except SqlError as error:
        return error.code, error.detail
    return None


def as_values(rows):
    return "VALUES " + ", ".join(map(str, rows)).replace("None", "NULL")


@pytest.mark.parametrize("order", ["ascending", "late start", "shuffled"])
def test_add_primary_key_finds_a_duplicate_or_keeps_every_row(world, order):
    rng = Random(order)
    ids = sorted(rng.sample(range(-ROWS, ROWS), ROWS))
    ids = {"ascending": ids, "late start": ids[300:] + ids[:300], "shuffled": rng.sample(ids, ROWS)}[order]
    rows = [(key, rng.choice((None, "a", "b"))) for key in ids]
    world.at(1, "CREATE TABLE t (id int, note text)", f"INSERT INTO t {as_values(rows)}")
    for key in (ids[0], ids[-1], rng.choice(ids)):
        world.at(1, f"INSERT INTO t VALUES ({key}, 'twin')")
        assert error_of(world, "ALTER TABLE t ADD PRIMARY KEY (id)") == (
            "23505",
            f"Key (id)=({key}) is duplicated.",
        )
        world.at(1, "DELETE FROM t WHERE note = 'twin'")
    world.at(1, "ALTER TABLE t ADD PRIMARY KEY (id)")
    assert world.at(2, "SELECT * FROM t ORDER BY id") == sorted(rows)


def load_family(world, rows, type_, layout):
    world.at(1, "CREATE TABLESPACE shop WITH (bucket_count = 4)")
    for table, columns in (
        ("parent", f"tenant int, k {type_}, PRIMARY KEY (tenant, k)"),
        ("child", f"id int, gone text, k {type_}, tenant int, PRIMARY KEY (tenant, id)"),
    ):
        world.at(1, f"CREATE TABLE {table} ({columns}) {LAYOUTS[layout]}")
        for part in (0, 1) if layout == "partitioned" else ():
            world.at(
                1,
                f"CREATE TABLE {table}{part} PARTITION OF {table} FOR VALUES WITH (MODULUS 2, REMAINDER {part})",
            )
    value = VALUES[type_].format("n")
    world.at(
        1,
        f"INSERT INTO parent SELECT t, {value} FROM generate_series(0, 2) t, generate_series(0, {PARENTS}) n",
        f"INSERT INTO child SELECT id, 'x', {value}, t FROM ({as_values(rows)}) v (id, t, n)",
        "ALTER TABLE child DROP gone",
        "CREATE INDEX ON child (tenant, k)",
    )


@pytest.mark.parametrize(
    ("type_", "layout"),
    [*((type_, "plain") for type_ in VALUES), ("text", "partitioned"), ("int", "co-located")],
)
def test_add_foreign_key_and_a_cascading_delete_match_single_rows(world, monkeypatch, type_, layout):
    rng = Random(type_ + layout)
    monkeypatch.setattr(distinct_rows, "REMEMBERED_BYTES_MAX", rng.choice((0, 1, 1 << 20)))
    rows = [(number, rng.randrange(3), rng.choice((None, *range(PARENTS)))) for number in range(ROWS)]
    orphans = [(ROWS, 2, PARENTS + 1), (ROWS + 1, 3, 0)]
    load_family(world, [*rows, rng.choice(orphans)], type_, layout)
    add = "ALTER TABLE child ADD FOREIGN KEY (tenant, k) REFERENCES parent"
    for statement in (add, f"{add} MATCH FULL"):
        with monkeypatch.context() as plain:
            plain.setattr(DistinctRows, "decode_page", lambda self, page: self._codec.decode_page(page))
            expected = error_of(world, statement)
        assert expected[0] == "23503"
        assert error_of(world, statement) == expected
    world.at(
        1,
        f"DELETE FROM child WHERE id >= {ROWS}",
        f"{add} ON DELETE CASCADE",
        "CREATE TABLE log (id int)",
        "CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS "
        "'BEGIN INSERT INTO log VALUES (old.id); RETURN NULL; END'",
        "CREATE TRIGGER note AFTER DELETE ON child FOR EACH ROW EXECUTE FUNCTION note()",
    )
    earlier = world.connect(2)
    world.execute(earlier, "BEGIN READ ONLY", "TABLE log")
    world.at(1, "DELETE FROM parent WHERE tenant < 2")
    everything = {(number,) for number in range(ROWS)}
    deleted = {(number,) for number, tenant, key in rows if tenant < 2 and key is not None}
    assert sorted(world.at(3, "TABLE log")) == sorted(deleted)
    assert sorted(world.at(3, "SELECT id FROM child")) == sorted(everything - deleted)
    assert sorted(world.execute(earlier, "SELECT id FROM child")) == sorted(everything)


@pytest.mark.quick
def test_add_foreign_key_checks_the_default_of_rows_that_are_older_than_the_column(world):
    world.at(
        1, "CREATE TABLE parent (k bigint PRIMARY KEY)", "CREATE TABLE child AS SELECT ARRAY[1.5] AS other"
    )
    world.at(1, "ALTER TABLE child ADD k int DEFAULT 7")
    add = "ALTER TABLE child ADD FOREIGN KEY (k) REFERENCES parent"
    assert error_of(world, add) == ("23503", 'Key (k)=(7) is not present in table "parent".')
    world.at(1, "INSERT INTO parent VALUES (7)", add)


def test_unique_index_on_random_values_looks_no_key_up_once_they_have_spilled(world, monkeypatch):
    world.at(
        1,
        "CREATE TABLE t (id int PRIMARY KEY, token text)",
        f"INSERT INTO t SELECT g, CASE WHEN g % 7 > 0 THEN md5(g::text) END FROM generate_series(1, {ROWS}) g",
        f"INSERT INTO t VALUES ({ROWS + 1}, md5('400')), ({ROWS + 2}, md5('401')), ({ROWS + 3}, md5('1'))",
    )
    add_distinct = KeySet.add_distinct
    counts = []
    monkeypatch.setattr(
        KeySet, "add_distinct", lambda self, keys: counts.append(len(keys)) or add_distinct(self, keys)
    )
    for last, twin in ((0, None), (1, 400), (3, 400)):
        statement = f"CREATE UNIQUE INDEX ON t (token) WHERE id <= {ROWS + last}"
        detail = f"Key (token)=({md5(str(twin).encode()).hexdigest()}) is duplicated."
        assert error_of(world, statement) == (twin and ("23505", detail))
    assert error_of(world, f"CREATE UNIQUE INDEX ON t (token) WHERE id NOT IN ({ROWS + 1}, {ROWS + 2})") == (
        "23505",
        f"Key (token)=({md5(b'1').hexdigest()}) is duplicated.",
    )
    assert sum(counts) <= 4 * backfill.PAGE_ROWS


@pytest.mark.parametrize(
    ("key", "is_written_at_once"),
    [("id", True), ("id - id % 97 / 96 * 90", True), ("-id", False), ("id * 389 % 601", False)],
)
def test_only_ascending_entries_are_written_before_the_scan_has_ended(
    world, monkeypatch, key, is_written_at_once
):
    monkeypatch.setattr(backfill, "BUFFERED_ROWS_MAX", 100)
    monkeypatch.setattr(backfill, "SORTED_ROWS", 100)
    monkeypatch.setattr(sorter, "RUN_WRITES_MAX", 50)
    world.at(
        1,
        "CREATE TABLE t (id int PRIMARY KEY, v int)",
        f"INSERT INTO t SELECT id, {key} FROM generate_series(1, {ROWS}) id",
    )
    sorted_counts = []
    add = sorter.Sorter.add

    async def counted(self, writes):
        sorted_counts.append(len(writes))
        await add(self, writes)

    monkeypatch.setattr(sorter.Sorter, "add", counted)
    world.at(1, "CREATE INDEX ON t (v)")
    assert sum(sorted_counts) < 10 if is_written_at_once else sum(sorted_counts) == ROWS
    assert world.at(2, "INSPECT TABLE t") == []
