"""A table that is REGIONAL BY TABLE keeps its region and its zone in copies, and its values out of statistics."""

import pytest

from tests.support.backup.databases import code, one, other, rows  # noqa: F401
from tests.support.cluster.lease_world import dispose_worlds
from tests.support.console import ConsoleWorld
from tests.support.regions import REGIONS, region_statements, regions_without_nodes, store_regions_through
from tests.support.second_site import following_by_hand

INVOICES = (
    "CREATE TABLE invoices AS SELECT g AS id FROM generate_series(1, 9) g",
    "ANALYZE invoices",
    "ALTER TABLE invoices SET LOCALITY REGIONAL BY TABLE IN us",
)
LOCALITY = [("public", "invoices", "REGIONAL BY TABLE IN us")]


@pytest.fixture(autouse=True)
def worlds():
    yield
    dispose_worlds()


def test_restore_needs_the_region_of_the_table(one, other, tmp_path):  # noqa: F811
    store_regions_through(one)
    for sql in (*INVOICES, f"BACKUP INTO '{tmp_path}'"):
        one.execute(sql)
    restore = f"RESTORE TABLE invoices FROM LATEST IN '{tmp_path}'"
    assert code(other, restore) == "55000"
    store_regions_through(other, ["us"])
    other.execute(restore)
    assert rows(other, "SHOW LOCALITIES") == LOCALITY


@pytest.mark.slow
def test_standby_without_nodes_in_the_region_uses_its_default_zone():
    standby = following_by_hand()
    with regions_without_nodes():
        standby.first.at(1, *region_statements(), *INVOICES)
    standby.apply_increment()
    assert standby.at(1, "SHOW LOCALITIES") == LOCALITY
    policy = standby.node(1).policy
    assert policy.homes.regions == ("", "", "") and not policy.tables


@pytest.mark.slow
def test_earlier_statistics_lose_their_values_when_a_table_gets_a_home():
    world = ConsoleWorld(6, localities=[f"region={name}" for name in REGIONS[:2]] * 3)
    world.sql(*region_statements(REGIONS[:2]), "ALTER CLUSTER SURVIVE ZONE FAILURE", *INVOICES[:2])
    bounds = "SELECT histogram_bounds IS NULL FROM pg_stats WHERE tablename = 'invoices'"
    assert world.sql(bounds) == [(False,)]
    world.sql(INVOICES[2])
    assert "not in place" in world.text("ranges")
    world.wait(30)
    assert world.at(2, bounds) == world.at(2, "ANALYZE", bounds) == [(True,)]
    page = world.text("ranges")
    assert "us | added | 2, 4, 6 | 2 | in place" in page and "REGIONAL BY TABLE IN us" in page
