"""DDL that removes a sequence's counter waits for an older serializable transaction, which can still draw values."""

import pytest

from tests.support.cluster.lease_world import LeaseWorld

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("ddl", ["ALTER SEQUENCE s RESTART WITH 500", "DROP SEQUENCE s"])
@pytest.mark.parametrize(
    "use", ["SELECT nextval('s') FROM generate_series(1, 300)", "SELECT setval('s', 900)"]
)
def test_older_user_of_a_sequence_does_not_deadlock_with_the_commit_that_waits_for_it(ddl, use):
    world = LeaseWorld()
    world.at(1, "CREATE SEQUENCE s")
    user, migration = world.connect(2), world.connect(3)
    world.execute(user, "BEGIN ISOLATION LEVEL SERIALIZABLE", "SELECT nextval('s')")
    world.execute(migration, "BEGIN ISOLATION LEVEL SERIALIZABLE", ddl)
    committing = world.start(migration.execute("COMMIT"))
    world.wait(0.5)
    assert not committing.done()
    world.run(user.execute(use), bound_s=5)
    world.execute(user, "COMMIT")
    world.finish(committing, bound_s=5)
    if ddl.startswith("ALTER"):
        assert world.at(1, "SELECT nextval('s')") == [(500,)]
