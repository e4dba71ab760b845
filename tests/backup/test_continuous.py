"""Tests of continuous schedules in a simulated cluster (rules J17 and J18)."""

import pytest

from tests.support.backup.jobs import KEY
from tests.support.cluster.lease_world import dispose_worlds, leased

CREATE = "CREATE SCHEDULE c FOR BACKUP INTO 'b' {} RECURRING '2 seconds' {}"


@pytest.fixture
def world():
    yield leased()
    dispose_worlds()


def test_merged_chain_restores_the_latest_state(world):
    world.at(1, CREATE.format(f"WITH {KEY}", ""))
    for n in range(2, 30):
        world.at(2, f"INSERT INTO t VALUES ({n}, {n})")
        if n == 10:
            world.at(2, "CREATE TABLE u (k serial PRIMARY KEY)", "INSERT INTO u DEFAULT VALUES")
        world.wait(3)
    world.at(1, f"SHOW BACKUPS IN 'b' WITH check_files, {KEY}")
    world.at(1, "PAUSE SCHEDULE c", "DROP TABLE t, u", f"RESTORE FROM LATEST IN 'b' WITH {KEY}")
    assert world.at(1, "SELECT count(*), (SELECT count(*) FROM u), nextval('u_k_seq') > 1 FROM t") == [
        (29, 1, True)
    ]
