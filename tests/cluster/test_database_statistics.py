"""Tests of the views that monitoring tools poll, such as pg_stat_database."""

import pytest

from tests.support.cluster.lease_world import leased
from txndb.errors import TxndbError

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


def test_monitoring_tools_find_one_row_of_server_statistics_and_a_description_of_each_setting():
    world = leased(tables=("t",))
    assert world.at(2, "SELECT buffers_alloc, stats_reset <= now() FROM pg_stat_bgwriter") == [(0, True)]
    assert world.at(2, "SELECT archived_count FROM pg_stat_archiver") == [(0,)]
    assert world.at(2, "SELECT bool_and(coalesce(short_desc, '') LIKE '%.') FROM pg_settings") == [(True,)]
