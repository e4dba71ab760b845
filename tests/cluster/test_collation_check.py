"""A node detects that its ICU library differs from the one that built an index, or from another node's."""

from __future__ import annotations

import pytest

from tests.support.cluster.collated_indexes import (
    fingerprints,
    restart_all,
    world_with_index,
)
from tests.support.cluster.lease_world import LeaseWorld
from tests.support.sql.other_icu import change_finnish_keys
from txndb.cluster.collations import REPORT, CollationReport
from txndb.exceptions import TxndbError
from txndb.sql.collation_check import SAMPLE_WAIT_S, CollationCheck

pytestmark = pytest.mark.slow


def assert_insert_is_refused(world: LeaseWorld, text: str, code: str) -> None:
    with pytest.raises(TxndbError) as raised:
        world.at(3, f"INSERT INTO t VALUES (0, '{text}')")
    assert raised.value.code == code


@pytest.mark.parametrize("is_old", [True, False])
def test_collation_mismatch_is_reported_until_the_database_is_reindexed(monkeypatch, is_old):
    world = world_with_index(is_old=is_old)
    change_finnish_keys(monkeypatch)
    restart_all(world)
    assert_insert_is_refused(world, "1001", "55000")
    assert world.at(3, "SELECT k FROM t WHERE s = '1001'") == [(1,)]
    world.wait(8)
    idle = world.node(2).health
    assert '"t_s_key" in database "defaultdb"' in idle.troubles["collations"]
    assert idle.warnings()
    assert not idle.why_not_serving()
    world.at(1, "REINDEX DATABASE defaultdb")
    assert_insert_is_refused(world, "1001", "23505")
    world.wait(8)
    assert not idle.warnings()


def test_index_without_a_recorded_collation_version_is_scanned_for_outdated_keys(monkeypatch):
    world = world_with_index(is_old=True, row_count=600)
    change_finnish_keys(monkeypatch, only="1300")
    restart_all(world)
    world.wait(15)
    assert_insert_is_refused(world, "1300", "55000")


def test_valid_old_indexes_get_collation_fingerprints_after_the_upgrade():
    world = world_with_index(
        "INSERT INTO t VALUES (2, NULL), (3, 'Ä')",
        "CREATE UNIQUE INDEX ON t (lower(s) DESC) INCLUDE (s) WHERE k > 1",
        "CREATE INDEX ON t ((s::char(9)), (ARRAY[s])) WITH (bucket_count = 2)",
        is_old=True,
    )
    restart_all(world)
    world.wait(20)
    assert all(fingerprints(world))
    assert not world.node(1).health.warnings()


@pytest.mark.quick
def test_node_whose_icu_mismatches_an_index_is_unhealthy_if_a_peer_has_the_matching_icu(monkeypatch):
    async def report(_):
        return CollationReport("ICU 1.0", outdated_count=0)

    world = world_with_index()
    world.node(1).member_calls.answer(REPORT, report)  # Simulated nodes share one library.
    change_finnish_keys(monkeypatch)
    world.restart(2)
    world.wait(8)
    assert "node 1 has ICU 1.0" in world.node(2).health.troubles["icu"]
    assert "REINDEX" in world.node(2).health.why_not_serving()


def test_collation_checks_of_unreadable_indexes_share_one_timeout():
    world = world_with_index("CREATE INDEX ON t (s, k)", "CREATE INDEX ON t (k, s)", is_old=True)
    sql = world.node(1).sql
    check = CollationCheck(sql.services, print)
    check.observe(sql.leases.current_catalog())
    assert len(check.pending()) == 3
    world.isolate(1)
    world.wait(10)
    world.run(check.check_samples(), bound_s=SAMPLE_WAIT_S + 1)
