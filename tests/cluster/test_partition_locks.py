"""Foreign keys to a partitioned table lock in the partition (rule K15)."""

import pytest

from tests.support.cluster.clients import OK, POSTGRES_18, WAITS, Client
from tests.support.cluster.lease_world import dispose_worlds, leased
from txndb.encoding.keys import table_prefix

pytestmark = pytest.mark.slow

BEGIN = "BEGIN ISOLATION LEVEL READ COMMITTED"
KEYS = {
    "primary key": ("PRIMARY KEY (region, id)", "id"),
    "unique key": ("UNIQUE (region, id)", "id"),
    "temporal key": ("UNIQUE (region, id, days WITHOUT OVERLAPS)", "id, PERIOD days"),
}
INSERT = "INSERT INTO carts VALUES (1, 1, '[2,3)')"
REMOVALS = ("DELETE FROM people WHERE id = 1", "UPDATE people SET region = 2 WHERE id = 1")


@pytest.fixture(autouse=True)
def _dispose():
    yield
    dispose_worlds()


def world_with(key):
    constraint, columns = KEYS[key]
    world = leased()
    world.at(
        1,
        f"CREATE TABLE people (region int, id int, days int4range, {constraint}) PARTITION BY LIST (region)",
        "CREATE TABLE people_1 (days int4range, id int, region int, " + constraint + ")",
        "ALTER TABLE people ATTACH PARTITION people_1 FOR VALUES IN (1)",
        "CREATE TABLE people_2 PARTITION OF people FOR VALUES IN (2)",
        "CREATE TABLE carts (region int, id int, days int4range, "
        f"FOREIGN KEY (region, {columns}) REFERENCES people (region, {columns}))",
        "INSERT INTO people VALUES (1, 1, '[1,5)')",
        POSTGRES_18,
    )
    return world


@pytest.mark.parametrize("key", KEYS)
def test_check_and_removal_wait_for_each_other(key):
    world = world_with(key)
    child, parent = Client(world, 1), Client(world, 2)
    removals = REMOVALS if key == "temporal key" else (*REMOVALS, "SELECT FROM people FOR UPDATE")
    for removal in removals:
        for (first, held), (second, wanted) in (
            ((child, INSERT), (parent, removal)),
            ((parent, removal), (child, INSERT)),
        ):
            first.do(BEGIN, held)
            assert second.send(BEGIN, wanted, within_s=0.1) == WAITS, held
            first.do("ROLLBACK")
            assert second.outcome() == OK
            second.do("ROLLBACK")


@pytest.mark.parametrize("key", KEYS)
def test_partitioned_table_is_not_locked_for_a_foreign_key(key):
    world = world_with(key)
    [(people_id,)] = world.at(1, "SELECT 'people'::regclass::int")
    client = Client(world, 2)

    def locks_of_people(*statements):
        client.do(*statements)
        attempts = world.node(2).transactions.values()
        spans = [lock[0] for attempt in attempts for lock in attempt.footprint.all_locks()]
        client.do("ROLLBACK")
        return [start for start in spans if start.startswith(table_prefix(people_id))]

    for statement in (INSERT, *REMOVALS):
        assert not locks_of_people(BEGIN, statement)
