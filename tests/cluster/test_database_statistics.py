"""Tests of the views that monitoring tools poll, such as pg_stat_database."""

from collections import Counter

import pytest

from tests.support.cluster.lease_world import leased
from txndb.exceptions import TxndbError
from txndb.sql.statistics import refresh

pytestmark = pytest.mark.slow

COUNTERS = "SELECT numbackends, xact_commit, xact_rollback FROM pg_stat_database WHERE datname = 'shop'"


def test_pg_stat_database_counts_the_sessions_and_transactions_of_all_nodes():
    world = leased(tables=("t",))
    world.at(1, "CREATE DATABASE shop")
    first, second = world.connect(2, "shop"), world.connect(3, "shop")
    world.execute(first, "CREATE TABLE item (k int PRIMARY KEY)")
    ((_, commits, rollbacks),) = world.at(1, COUNTERS)
    for key in range(5):  # The later statements run in batches.
        world.execute(first, f"INSERT INTO item VALUES ({key})")
        world.execute(second, f"SELECT k FROM item WHERE k = {key}")
    world.execute(second, "BEGIN", "DELETE FROM item WHERE k = 0", "SELECT count(*) FROM item", "COMMIT")
    world.execute(second, "BEGIN", "DELETE FROM item", "ROLLBACK")
    world.execute(second, "BEGIN", "SET TRANSACTION READ ONLY", "SELECT 1", "COMMIT")
    world.execute(second, "WITH none AS (DELETE FROM item WHERE k < 0) SELECT 1")
    world.execute(second, "DECLARE held CURSOR WITH HOLD FOR SELECT 1", "FETCH 1 FROM held", "CLOSE held")
    with pytest.raises(TxndbError):
        world.execute(first, "INSERT INTO item VALUES (1)")
    assert world.at(1, COUNTERS) == [(2, commits + 14, rollbacks + 2)]
    world.wait(15)  # The nodes exchange their counts of rows.
    rows = "SELECT tup_inserted, tup_updated, tup_deleted FROM pg_stat_database WHERE datname = 'shop'"
    assert world.at(1, rows) == [(5, 0, 1)]


@pytest.mark.quick
def test_monitoring_tools_find_one_row_of_server_statistics_and_a_description_of_each_setting():
    world = leased(tables=("t",))
    assert world.at(2, "SELECT buffers_alloc, stats_reset <= now() FROM pg_stat_bgwriter") == [(0, True)]
    assert world.at(2, "SELECT archived_count FROM pg_stat_archiver") == [(0,)]
    assert world.at(2, "SELECT bool_and(coalesce(short_desc, '') LIKE '%.') FROM pg_settings") == [(True,)]


def scan_counts(world):
    """Return the sequential scans of each table and the scans of each index, leaving out zeros."""
    query = """SELECT relname, seq_scan FROM pg_stat_user_tables WHERE seq_scan > 0
        UNION ALL SELECT indexrelname, idx_scan FROM pg_stat_user_indexes WHERE idx_scan > 0"""
    return Counter(dict(world.at(1, query)))


SCANS = {
    "SELECT v FROM item WHERE k = 1": {"item_pkey": 1},
    "UPDATE item SET v = 0 WHERE k = 2": {"item_pkey": 1},
    "BEGIN ISOLATION LEVEL READ COMMITTED; UPDATE item SET v = 1 WHERE k = 2; COMMIT": {"item_pkey": 1},
    "SELECT * FROM item ORDER BY k LIMIT 2 OFFSET 3": {"item_pkey": 1},
    "SELECT * FROM item": {"item": 1},
    "SELECT v FROM item WHERE v = 3": {"item": 1},
    "SELECT sum(v) FROM item": {"item": 1},
    "SELECT v FROM item WHERE a = 3": {"by_a": 1},
    "SELECT v FROM item WHERE a = 3 OR k = 9": {"by_a": 1, "item_pkey": 1},
    "SELECT v FROM item WHERE tags @> '{5}'": {"by_tags": 1},
    "SELECT v FROM item JOIN (VALUES (1), (2), (3)) wanted (a) USING (a)": {"by_a": 3},
    "SELECT v FROM item WHERE false": {},
    "INSERT INTO part VALUES (1, 1)": {},
    "DELETE FROM item WHERE k = 500": {"item_pkey": 1, "by_item": 1, "part": 1},
}


def test_statistics_views_count_each_kind_of_scan_on_other_nodes():
    world = leased()
    session = world.connect(2)
    world.execute(
        session,
        "CREATE TABLE item (k int PRIMARY KEY, a int, v int, tags int[])",
        "INSERT INTO item SELECT n, n, n, ARRAY[n] FROM generate_series(1, 1000) n",
        "CREATE INDEX by_a ON item (a)",
        "CREATE INDEX by_tags ON item USING gin (tags)",
        "CREATE TABLE part (indexed int REFERENCES item, unindexed int REFERENCES item)",
        "CREATE INDEX by_item ON part (indexed)",
        "ANALYZE item",
    )
    counted = {}
    for sql in SCANS:
        before = scan_counts(world)
        world.execute(session, *sql.split("; "))
        counted[sql] = scan_counts(world) - before
    assert counted == SCANS
    before = scan_counts(world)
    for key in range(5):  # The later statements run in batches.
        world.execute(session, f"SELECT v FROM item WHERE k = {key}")
    assert scan_counts(world) - before == {"item_pkey": 5}


def test_scan_counts_of_dropped_objects_are_forgotten(monkeypatch):
    monkeypatch.setattr(refresh, "SCAN_COUNTS_MIN", 2)
    world = leased(tables=("t",))
    session = world.connect(2)
    world.execute(session, "SELECT * FROM t")
    for _ in range(5):
        world.execute(session, "CREATE TEMP TABLE scratch (k int)", "TABLE scratch", "DROP TABLE scratch")
    world.wait(3)
    assert len(world.node(2).sql.services.statements.scans) <= 4
    assert scan_counts(world) == {"t": 3}  # The setup has scanned it twice.
