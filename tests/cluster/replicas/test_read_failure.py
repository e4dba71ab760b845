"""A node stops if it cannot read a Raft log entry, because Raft cannot continue without it (rules P1 and P6)."""

from __future__ import annotations

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.exceptions import CorruptionError, StoreError
from txndb.primitives.ids import RangeId
from txndb.sim.machine import rot
from txndb.sim.machine.loop import ProcessEnded


@pytest.mark.parametrize("fault", ["rot", "read"])
def test_p6_node_stops_if_it_cannot_read_an_old_raft_log_entry(fault: str) -> None:
    """Inject an I/O error or corruption into a Raft log entry that is not cached in memory, and then read the entry.

    A leader reads such entries to catch up a lagging follower. The node must stop.
    """
    world = LeaseWorld()
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY)", "INSERT INTO t VALUES (1), (2), (3)")
    world.restart(2)  # After a restart, the entries are only on disk.
    world.wait(1.0)
    host = world.hosts[1]
    errors: list[BaseException] = []
    host.on_fatal = lambda host, error: errors.append(error)
    if fault == "read":
        host.disk.fail_next("read")
    else:
        known = rot.attested(host.disk)
        assert known is not None
        for name, start, end in known.spans:
            host.disk.rot(name, start, end - start)
    log = world.node(2).store.slots[RangeId(1)].log
    with pytest.raises(ProcessEnded):
        log.entries(log.first_index(), log.first_index() + 1)
    assert not host.alive
    assert isinstance(errors[0], StoreError if fault == "read" else CorruptionError)
