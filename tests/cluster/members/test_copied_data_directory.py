"""Only one process may use a node id: a node refuses to start on a copy of a data directory (rule P7)."""

from __future__ import annotations

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.exceptions import StoreError
from txndb.sim.machine.host import SimHost
from txndb.sim.machine.network import NetworkOptions


def _startup_error(world: LeaseWorld, copy: SimHost) -> str:
    """Start a node that is expected to fail, and return its error message."""
    errors: list[BaseException] = []
    copy.on_fatal = lambda host, error: errors.append(error)
    copy.start()
    for _ in range(500):
        if errors or copy.ready:
            break
        world.wait(0.01)
    assert errors, "the node started on a copied data directory"
    assert isinstance(errors[0], StoreError)
    return errors[0].message


def test_p7_copied_data_directory_is_refused_while_the_original_node_runs() -> None:
    world = LeaseWorld()
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY)")
    copy = world.hosts[1].duplicate()
    for _ in range(3):
        assert "another process runs as node 2" in _startup_error(world, copy)
    assert world.at(2, "INSERT INTO t VALUES (1) RETURNING k") == [(1,)]


@pytest.mark.slow
@pytest.mark.parametrize("original_runs", [True, False])
def test_p7_outdated_copy_of_a_data_directory_is_refused(original_runs: bool) -> None:
    """A node restarts after its data directory was copied. Its peers can then tell that the copy is outdated, even
    while the original node is down.
    """
    world = LeaseWorld()
    copy = world.hosts[1].duplicate()
    world.restart(2)
    world.wait(1.0)
    if not original_runs:
        world.hosts[1].kill()
    for _ in range(3):
        assert (
            "another process" in (text := _startup_error(world, copy)) or "after this data directory" in text
        )


@pytest.mark.slow
def test_p7_copied_data_directory_is_refused_despite_corrupted_messages() -> None:
    """A starting node checks whether another process already uses its node id.

    A corrupted reply shows that some process answered, so the node must repeat the check.
    """
    world = LeaseWorld()
    copy = world.hosts[1].duplicate()
    world.network.options = NetworkOptions(corrupt=0.02)
    for _ in range(20):
        assert "another process runs as node 2" in _startup_error(world, copy)
    assert world.network.trace.counts["call_corrupt"] > 10 < world.network.trace.counts["answer_corrupt"]


def test_node_may_restart_while_all_its_peers_are_down() -> None:
    world = LeaseWorld()
    for host in world.hosts:
        host.power_off()
    world.hosts[1].start()
    world.wait(2.0)
    assert world.hosts[1].alive
