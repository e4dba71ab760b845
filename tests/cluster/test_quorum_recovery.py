"""Loss-of-quorum recovery (rule G13): it reports the affected ranges, and ids are never reused afterwards."""

import pytest

from tests.support.cluster.placement_world import PlaceWorld
from txndb.cluster.members.membership import NEXT_NODE_KEY, NEXT_RANGE_KEY
from txndb.cluster.quorum_recovery import QuorumRecovery
from txndb.sql.catalog.store import NEXT_ID_KEY, ROWID_KEY, decode_counter
from txndb.storage import mvcc

pytestmark = pytest.mark.slow


def delete_id_counter(world, key):
    async def lose():
        txn = world.node(1).begin()
        txn.delete(key)
        await txn.commit()

    world.finish(world.hosts[0].incarnation.spawn(lose()))


@pytest.mark.parametrize("merged", [False, True], ids=["living", "merged"])
def test_range_ids_are_not_reused_after_their_counter_is_lost(merged):
    world = PlaceWorld(3, 2, range_merge_after=1)
    world.sql(*["ALTER TABLE t UNSPLIT ALL"] * merged)
    world.until(lambda: len(world.ranges()) == 2 - merged)
    delete_id_counter(world, NEXT_RANGE_KEY)
    world.sql("ALTER TABLE t SPLIT AT VALUES (25)")
    assert world.ranges()[1].range_id == 4
    world.assert_consistent()


@pytest.mark.quick
def test_node_ids_are_not_reused_after_their_counter_is_lost():
    world = PlaceWorld(spare=1)
    delete_id_counter(world, NEXT_NODE_KEY)
    world.join(4)
    assert world.node(4).node == 4


def test_loss_of_quorum_recovery_reports_ranges_whose_local_replica_is_uninitialized():
    world = PlaceWorld(3, 2)
    node = world.node(3)
    world.until(lambda: not world.node(1).background_tasks.index.due, 3)
    world.wait(0.2)
    world.isolate(3)
    node.store.lifecycle.uninitialize(node.store.slots[3])
    world.pause(3)
    recovery = QuorumRecovery(node.env, node.engine, [1, 2])
    assert [one.descriptor.range_id for one in recovery.findings()] == [1, 2]
    assert [one.range_id for one in recovery.ranges_without_state()] == [3]


def test_loss_of_quorum_recovery_advances_the_object_id_and_row_id_counters():
    world = PlaceWorld(3, 2)
    world.isolate(3)
    world.sql("CREATE TABLE unheard_of (a INT)", "INSERT INTO unheard_of VALUES (1)")
    world.pause(3)
    survivor = world.node(3)
    assert 1 in QuorumRecovery(survivor.env, survivor.engine, [1, 2]).recover()
    for key in (NEXT_ID_KEY, ROWID_KEY):
        lost, kept = (decode_counter(mvcc.get(world.node(n).engine, key)[0]) for n in (1, 3))
        assert kept > lost


def test_loss_of_quorum_recovery_escapes_control_characters_in_table_names():
    world = PlaceWorld(3, 2)
    world.sql('ALTER TABLE t RENAME TO "é\n\x1b[2J"')
    world.wait(0.2)
    world.pause(3)
    node = world.node(3)
    names = QuorumRecovery(node.env, node.engine, [1, 2]).table_names
    assert list(names.values()) == ["defaultdb.public.é\\n\\x1b[2J"]
