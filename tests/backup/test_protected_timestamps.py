"""A protected timestamp keeps the MVCC versions that the next incremental backup needs.

On simulated nodes, the GC TTL is 3 s and a protected timestamp lasts 6 s.
"""

import pytest

from tests.support.cluster.lease_world import dispose_worlds, leased
from txndb.exceptions import SqlError


@pytest.fixture
def world():
    yield leased()
    dispose_worlds()


def delete_wait_and_back_up(world, seconds):
    world.at(2, "DELETE FROM t")
    world.wait(seconds)
    world.at(3, "BACKUP INTO LATEST IN 'b'")


def test_protected_timestamp_keeps_deletions_for_the_next_incremental_backup(world):
    world.at(1, "BACKUP INTO 'b'")
    delete_wait_and_back_up(world, 5)
    assert world.at(1, "DROP TABLE t", "RESTORE FROM 'b'", "TABLE t") == []


@pytest.mark.slow
@pytest.mark.parametrize(("option", "seconds"), [("", 8), ("WITH no_hold", 5)])
def test_incremental_backup_fails_if_the_protected_timestamp_is_missing_or_expired(world, option, seconds):
    world.at(1, f"BACKUP INTO 'b' {option}")
    with pytest.raises(SqlError, match="would miss deletions"):
        delete_wait_and_back_up(world, seconds)
    assert len(world.at(1, "SHOW BACKUPS IN 'b'")) == 1
