"""Old versions are kept for the next increment. Simulated nodes keep versions for 3 s, and holds for 6 s."""

import pytest

from tests.support.cluster.lease_world import dispose_worlds, leased
from txndb.errors import SqlError


@pytest.fixture
def world():
    yield leased()
    dispose_worlds()


def delete_and_wait(world, seconds):
    world.at(2, "DELETE FROM t")
    world.wait(seconds)
    world.at(3, "BACKUP INTO LATEST IN 'b'")


def test_a_deletion_is_kept_for_the_increment(world):
    world.at(1, "BACKUP INTO 'b'")
    delete_and_wait(world, 5)
    assert world.at(1, "DROP TABLE t", "RESTORE FROM 'b'", "TABLE t") == []


@pytest.mark.parametrize(("option", "seconds"), [("", 8), ("WITH no_hold", 5)])
def test_without_a_hold_the_increment_is_refused(world, option, seconds):
    world.at(1, f"BACKUP INTO 'b' {option}")
    with pytest.raises(SqlError, match="would miss deletions"):
        delete_and_wait(world, seconds)
    assert len(world.at(1, "SHOW BACKUPS IN 'b'")) == 1
