"""The cluster version: nodes of two releases work together, and the version rises once all are upgraded."""

from __future__ import annotations

import msgspec
import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.cluster.identity import IDENTITY_KEY, load_identity
from txndb.exceptions import StoreError
from txndb.primitives.ids import NodeId
from txndb.releases.versions import BINARY_VERSION, PREVIOUS_VERSION
from txndb.sim.machine.host import SimHost

OLD = PREVIOUS_VERSION
NEW = BINARY_VERSION


def releases(*versions: int, joined: int = 3) -> LeaseWorld:
    """Return a cluster whose nodes run releases that support the given cluster versions, one version per node.

    Only the first `joined` nodes are started.
    """
    world = LeaseWorld(started=0)
    for host, version in zip(world.hosts, versions, strict=True):
        host.binary_version = version
    for number in range(1, joined + 1):
        world.join(number)
    return world


def in_use(world: LeaseWorld) -> list[int]:
    return [world.node(number).version.in_use for number in (1, 2, 3)]


def startup_error(world: LeaseWorld, host: SimHost) -> str:
    """Start a node that is expected to fail, and return its error message."""
    errors: list[BaseException] = []
    host.on_fatal = lambda host, error: errors.append(error)
    host.start()
    for _ in range(500):
        if errors or host.ready:
            break
        world.wait(0.01)
    assert len(errors) == 1 and isinstance(errors[0], StoreError)
    return errors[0].message


def test_new_cluster_starts_at_the_binary_version_of_its_first_node() -> None:
    assert in_use(releases(NEW, NEW, NEW)) == [NEW] * 3


@pytest.mark.slow
def test_cluster_version_rises_when_the_last_node_is_upgraded() -> None:
    world = releases(OLD, OLD, OLD)
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY)")
    for number in (1, 2, 3):
        world.wait(3)
        assert in_use(world) == [OLD] * 3
        world.hosts[number - 1].binary_version = NEW
        world.restart(number)
        assert world.at(number, f"INSERT INTO t VALUES ({number}) RETURNING k") == [(number,)]
    world.wait(5)
    assert in_use(world) == [NEW] * 3
    world.restart(2)
    assert in_use(world) == [NEW] * 3


@pytest.mark.slow
def test_nodes_can_be_downgraded_until_the_cluster_version_rises() -> None:
    world = releases(OLD, OLD, OLD)
    for number, binary_version in ((1, NEW), (2, NEW), (1, OLD), (2, OLD)):
        world.hosts[number - 1].binary_version = binary_version
        world.restart(number)
        world.wait(3)
    assert in_use(world) == [OLD] * 3


@pytest.mark.slow
def test_stopped_node_keeps_the_cluster_version_from_rising() -> None:
    world = releases(OLD, OLD, OLD)
    world.hosts[2].kill()
    for number in (1, 2):
        world.hosts[number - 1].binary_version = NEW
        world.restart(number)
    world.wait(10)
    assert [world.node(number).version.in_use for number in (1, 2)] == [OLD] * 2


def test_old_binary_refuses_a_store_with_a_newer_cluster_version() -> None:
    world = releases(NEW, NEW, NEW)
    host = world.hosts[2]
    host.kill()
    host.binary_version = OLD
    assert (
        startup_error(world, host)
        == f"the data directory needs cluster version {NEW}; this release supports {OLD}"
    )


def test_identity_record_of_a_newer_data_directory_is_unreadable_by_the_first_release() -> None:
    """The first release of txndb has no version check, but must not open a newer data directory.

    The node's identity record therefore starts with a string instead of bytes, which the first
    release fails to decode.
    """
    world = releases(NEW, NEW, NEW)
    value = world.node(1).engine.get(IDENTITY_KEY)
    assert value is not None
    assert msgspec.msgpack.decode(value)[0] == f"cluster version {NEW}"


def test_old_binary_cannot_join_a_newer_cluster() -> None:
    world = releases(NEW, NEW, OLD, joined=2)
    assert (
        f"at version {NEW}, but the joining node's release supports only versions up to {OLD}"
        in startup_error(world, world.hosts[2])
    )


def test_cluster_version_upgrade_fails_if_a_node_joined_meanwhile(monkeypatch: pytest.MonkeyPatch) -> None:
    """If a node joins after the members' binary versions were checked, the cluster version must not rise.

    The new node might be unable to decode the new version's messages.
    """
    world = releases(OLD, OLD, OLD)
    first = world.node(1)
    members = first.all_members()
    monkeypatch.setattr(first, "all_members", lambda: [m for m in members if m.node != NodeId(3)])
    with pytest.raises(Exception, match="node 3 joined while the cluster version was being raised"):
        world.run(first.version._raise(OLD))


def stopped_at_an_old_version() -> LeaseWorld:
    """Return a cluster whose nodes were all killed, and whose stores say that they are at an old cluster version."""
    world = releases(OLD, OLD, OLD)
    world.at(1, "CREATE TABLE t AS SELECT 1")
    for number in (1, 2, 3):
        node = world.node(number)
        world.run(node.remember(msgspec.structs.replace(node.identity, version=9, promised_version=9)))
    for host in world.hosts:
        host.power_off()
        host.binary_version = NEW
    return world


@pytest.mark.slow
def test_old_cluster_serves_at_the_previous_version_while_a_member_is_missing() -> None:
    world = stopped_at_an_old_version()
    for host in world.hosts[:2]:
        host.start()
    world.wait(20)
    assert world.at(2, "TABLE t") == [(1,)]
    identities = [load_identity(world.node(number).engine) for number in (1, 2)]
    assert {(identity.version, identity.promised_version) for identity in identities} == {(OLD, NEW)}
    world.hosts[2].start()
    world.wait(20)
    assert in_use(world) == [NEW] * 3


@pytest.mark.slow
def test_old_cluster_cannot_be_held_for_a_rollback() -> None:
    world = stopped_at_an_old_version()
    world.hosts[0].binary_version = OLD
    assert "at cluster version 9, which this release cannot hold" in startup_error(world, world.hosts[0])
