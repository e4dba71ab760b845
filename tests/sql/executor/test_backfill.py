"""Index backfills obey the same size limits and uniqueness rules as INSERT."""

from __future__ import annotations

from random import Random

import msgspec
import pytest

from tests.support.cluster.lease_world import LeaseWorld, dispose_worlds
from tests.support.sql.harness import Database, error_of, rows, run_async
from txndb.sql.catalog.descriptors import ColumnDesc, IndexDesc, TableDesc
from txndb.sql.executor.table import TableCodec

pytestmark = pytest.mark.slow

TRANSACTION_BYTES = 1_000_000


@pytest.mark.parametrize("statement", ["ALTER TABLE t ADD PRIMARY KEY (id)", "CREATE INDEX ON t (v)"])
def test_backfill_of_wide_rows_is_split_across_transactions(statement: str) -> None:
    """Building an index must succeed even though it writes at least 1.5 MB and one transaction may write only 1 MB."""
    world = LeaseWorld()
    try:
        node = world.node(1)
        node.limits = msgspec.structs.replace(node.limits, transaction_bytes=TRANSACTION_BYTES)
        session = world.connect(1)
        world.execute(session, "CREATE TABLE t (id int, v text)")
        for first in (0, 100, 200):
            world.execute(
                session,
                f"INSERT INTO t SELECT g + {first}, repeat('x', 5000) FROM generate_series(1, 100) g",
            )
        world.execute(session, statement)
        assert world.execute(session, "SELECT count(*), min(id), max(id) FROM t") == [(300, 1, 300)]
        assert world.execute(session, "SELECT length(v) FROM t WHERE id = 77") == [(5000,)]
    finally:
        dispose_worlds()


@pytest.mark.parametrize(
    "statement",
    ["CREATE INDEX ON t (v)", "ALTER TABLE t ADD UNIQUE (v)", "ALTER TABLE t ADD PRIMARY KEY (v)"],
)
def test_backfill_rejects_an_oversized_index_key(statement: str) -> None:
    async def run() -> None:
        session = await Database().session()
        await session.execute("CREATE TABLE t (v text)")
        await session.execute("INSERT INTO t VALUES (repeat('x', 20000))")
        assert (await error_of(session, statement)).code == "54000"
        assert await rows(session, "SELECT length(v) FROM t") == [(20000,)]
        await session.execute("UPDATE t SET v = v || 'y'")

    run_async(run())


def _random_rows(random: Random, count: int) -> list[tuple[object, ...]]:
    ints = (None, 0, -1, 1023, 1024, 65_535, 65_536, 2**24 - 1, 2**24, 2**32 - 1, 2**32, 2**62, -(2**40))
    texts = (None, "", "a", "a ", "a\x01b", "ä" * 9)
    return [(at, random.choice(ints), random.choice(texts), random.choice(ints)) for at in range(count)]


@pytest.mark.quick
@pytest.mark.parametrize("seed", range(8))
def test_batch_encoding_of_index_entries_matches_row_by_row_encoding(seed: int) -> None:
    random = Random(seed)
    columns = [
        ColumnDesc(position=at, name=f"c{at}", type_oid=oid, typmod=typmod)
        for at, (oid, typmod) in enumerate(((20, -1), (20, -1), (random.choice((25, 1042)), -1), (20, -1)))
    ]
    indexed = random.choice(((1,), (2,), (1, 2), (2, 3, 1), (0, 1)))
    index = IndexDesc(
        id=2,
        name="i",
        columns=indexed,
        descending=tuple(random.random() < 0.5 for _ in indexed),
        unique=random.random() < 0.5,
    )
    primary = IndexDesc(id=1, name="p", columns=(0,), descending=(False,), unique=True)
    table = TableDesc(100, 1, 1, "t", tuple(columns), 4, primary, has_primary_key=True, indexes=(index,))
    codec = TableCodec(table)
    some = _random_rows(random, 50)
    for given in (some, [row for row in some if None not in row]):
        wanted = [codec.entry(codec.secondary[0], row) for row in given]
        assert codec.entries(codec.secondary[0], given) == wanted


def test_unique_index_backfill_reports_a_duplicate_key() -> None:
    async def run() -> None:
        session = await Database().session()
        await session.execute("CREATE TABLE t (id int PRIMARY KEY, v int)")
        await session.execute("INSERT INTO t SELECT g, nullif(g % 3700, 5) FROM generate_series(1, 3705) g")
        error = await error_of(session, "CREATE UNIQUE INDEX ON t (v)")
        assert (error.code, error.detail) == ("23505", "Key (v)=(1) is duplicated.")
        await session.execute("DELETE FROM t WHERE id <= 4")
        await session.execute("CREATE UNIQUE INDEX ON t (v)")  # NULLs are not duplicates.
        assert await rows(session, "SELECT id FROM t WHERE v = 3") == [(3703,)]

    run_async(run())
