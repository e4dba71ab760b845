"""WHERE CURRENT OF beside another node's writers and DDL, and the limit on the changes that a cursor follows."""

from unittest.mock import Mock

import psycopg
import pytest

from tests.support.postgres.reference import empty_database
from tests.support.sql.two_sessions import Client, clients
from txndb.sql.executor import key_changes
from txndb.sql.plan.row_sources import RowSource, StoredKey
from txndb.testing.world import SimulatedCluster

pytestmark = pytest.mark.slow

TABLE = "DROP TABLE IF EXISTS t; CREATE TABLE t (k int PRIMARY KEY, v int) {}; INSERT INTO t VALUES (1, 0), (2, 0)"
LAYOUTS = {
    "plain": "",
    "co-located": "TABLESPACE together",
    "partitioned": "PARTITION BY LIST (k); CREATE TABLE part PARTITION OF t DEFAULT;"
    "CREATE TABLE other PARTITION OF t FOR VALUES IN (3)",
}
INCREMENT = "UPDATE t SET v = v + 1 WHERE CURRENT OF c RETURNING v"
REPLACE = "DELETE FROM t WHERE k = 1; INSERT INTO t VALUES (1, 50)"
WRITES = ("UPDATE t SET v = 10 WHERE k = 1", "DELETE FROM t WHERE k = 1")


@pytest.fixture(scope="module")
def world():
    with SimulatedCluster() as made:
        with clients(made, 1) as (client,):
            client.prepare("CREATE TABLESPACE together WITH (bucket_count = 4)")
            client.prepare("ALTER DATABASE defaultdb SET txndb.compatibility = postgres18")
        yield made


@pytest.fixture
def pair(world):
    with clients(world, 2, 3) as made:
        yield made


def overlap(pair, level: str, lock: str, other: str, layout: str = ""):
    """Return the outcomes of `other`, which runs while a cursor is on a row, and of the update of that row."""
    owner, rival = pair
    owner.prepare(TABLE.format(layout))
    owner.prepare(
        f"BEGIN ISOLATION LEVEL {level}", f"DECLARE c CURSOR FOR SELECT v FROM t WHERE k = 1 {lock}", "MOVE c"
    )
    outcomes = [rival(other), owner(INCREMENT)]
    owner("ROLLBACK")
    return outcomes


@pytest.mark.parametrize("layout", LAYOUTS)
def test_concurrent_writes_have_the_outcomes_of_postgres(pair, postgres_records, layout):
    cases = [
        (level, lock, write)
        for level in ("READ COMMITTED", "REPEATABLE READ")
        for lock in ("", "FOR UPDATE")
        for write in WRITES
    ]

    def ask(url):
        with (
            empty_database(url) as database,
            psycopg.connect(database, autocommit=True) as first,
            psycopg.connect(database, autocommit=True) as second,
        ):
            return [overlap((Client(first), Client(second)), *case) for case in cases]

    expected = postgres_records.answers("row_locks/current_of", cases, ask, setup=(TABLE,))
    for case, outcomes in zip(cases, expected, strict=True):
        if case[:2] != ("READ COMMITTED", ""):
            assert overlap(pair, *case, LAYOUTS[layout]) == outcomes


@pytest.mark.parametrize("layout", LAYOUTS)
def test_unlocked_row_that_another_transaction_has_changed_is_refused(pair, layout):
    for write in (*WRITES, REPLACE, "UPDATE t SET k = 3 WHERE k = 1"):
        assert overlap(pair, "READ COMMITTED", "", write, LAYOUTS[layout]) == [None, "40001"]
    assert overlap(pair, "READ COMMITTED", "", "DELETE FROM t WHERE k = 2", LAYOUTS[layout]) == [None, [1]]


@pytest.mark.quick
def test_cursor_of_a_routine_does_not_write_a_replaced_row(pair):
    opening = "DO $$ DECLARE c refcursor = 'c'; BEGIN OPEN c FOR TABLE t; MOVE c; END $$"
    owner, rival = pair
    owner.prepare(TABLE.format(""), "BEGIN", opening)
    assert rival(REPLACE) is None
    assert owner(INCREMENT) == "40001"


def test_row_without_a_primary_key_is_followed_through_a_concurrent_update(pair):
    layout = "; ALTER TABLE t DROP CONSTRAINT t_pkey"
    assert overlap(pair, "READ COMMITTED", "", WRITES[0], layout) == [None, [11]]
    assert overlap(pair, "READ COMMITTED", "", REPLACE, layout) == [None, []]


def test_reuse_of_a_key_does_not_take_quadratic_time():
    comparisons = []

    class Write(int):
        def __gt__(self, other):
            comparisons.append(other)
            return int(self) > int(other)

    log = key_changes.KeyLog([RowSource({1: StoredKey(1, (0,), 1)}, 1, 0, 1, may_repeat=False)], Mock)
    for write in range(1000):
        log.note(Write(write + 1), 1, [(write % 2,)], [(1 - write % 2,)])
    assert log.follow((1, 0), 1) == (1, 0)
    assert len(comparisons) < 20_000


@pytest.mark.parametrize("write", WRITES)
def test_serializable_cursor_loses_no_update(pair, write):
    assert overlap(pair, "SERIALIZABLE", "FOR UPDATE", write) == ["55P03", [1]]
    assert overlap(pair, "SERIALIZABLE", "", write) in (["55P03", [1]], [None, "40001"])


@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"])
def test_concurrent_ddl_waits_or_aborts_the_cursor(pair, level):
    ddl = "TRUNCATE t; INSERT INTO t VALUES (1, 50)"
    assert overlap(pair, level, "", ddl) in (["55P03", [1]], [None, "40001"])


@pytest.mark.quick
def test_row_of_a_truncated_table_is_not_mistaken_for_a_new_one(pair):
    client = pair[0]
    client.prepare(TABLE.format(""), "BEGIN", "DECLARE c CURSOR FOR TABLE t", "MOVE c")
    assert client("TRUNCATE t", "INSERT INTO t VALUES (1, 50)", INCREMENT) in ("55006", "24000")


@pytest.mark.quick
def test_only_changes_ahead_of_the_cursor_count_against_the_limit(pair, monkeypatch):
    monkeypatch.setattr(key_changes, "CHANGES_MAX", 10)
    client = pair[0]
    client.prepare(TABLE.format(""), "INSERT INTO t SELECT generate_series(3, 20)")
    client.prepare("BEGIN", "DECLARE c SCROLL CURSOR FOR TABLE t")
    client.prepare(*("MOVE c", "DELETE FROM t WHERE CURRENT OF c") * 20)
    assert client("MOVE PRIOR c", INCREMENT) == "54000"
    client("ROLLBACK")
    client.prepare("BEGIN", "DECLARE c CURSOR FOR TABLE t", "MOVE c", "DELETE FROM t")
    assert client(INCREMENT) == "54000"


def test_cursor_needs_no_privilege_on_the_key(pair):
    client = pair[0]
    client.prepare(TABLE.format(""), "BEGIN", "CREATE ROLE ann; GRANT SELECT (v), UPDATE (v) ON t TO ann")
    assert client("SET ROLE ann", "DECLARE c CURSOR FOR SELECT v FROM t", "MOVE c", INCREMENT) == [1]
    assert client("DELETE FROM t WHERE CURRENT OF c") == "42501"


@pytest.mark.parametrize(
    "layout",
    [
        "; CREATE TABLE child () INHERITS (t)",
        f"{LAYOUTS['partitioned']}; ALTER TABLE t DROP CONSTRAINT t_pkey",
    ],
    ids=["inheritance", "partitions"],
)
def test_hierarchy_without_a_shared_key_is_not_scanned(pair, layout):
    client = pair[0]
    client.prepare("BEGIN", TABLE.format(layout), "DECLARE c CURSOR FOR TABLE t", "MOVE c")
    assert "Seq Scan" not in "".join(client(f"EXPLAIN {INCREMENT}"))
    assert client(INCREMENT) == [1]
