"""The cluster version: nodes of two releases work together, and the version rises once all are upgraded."""

from __future__ import annotations

import msgspec
import pytest

from tests.support.breadth import only_in_gate
from tests.support.cluster.lease_world import LeaseWorld
from txndb.cluster.identity import IDENTITY_KEY
from txndb.errors import SqlError, StoreError
from txndb.primitives.ids import NodeId
from txndb.releases.versions import BINARY_VERSION, Since
from txndb.sim.machine.host import SimHost
from txndb.sql import compat
from txndb.sql.ddl.compat import needs_migration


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
    assert in_use(releases(2, 2, 2)) == [2, 2, 2]


def test_cluster_version_rises_when_the_last_node_is_upgraded() -> None:
    world = releases(1, 1, 1)
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY)")
    for number in (1, 2, 3):
        world.wait(3)
        assert in_use(world) == [1, 1, 1]
        world.hosts[number - 1].binary_version = 2
        world.restart(number)
        assert world.at(number, f"INSERT INTO t VALUES ({number}) RETURNING k") == [(number,)]
    world.wait(5)
    assert in_use(world) == [2, 2, 2]
    world.restart(2)
    assert in_use(world) == [2, 2, 2]


def test_nodes_can_be_downgraded_until_the_cluster_version_rises() -> None:
    world = releases(1, 1, 1)
    for number, binary_version in ((1, 2), (2, 2), (1, 1), (2, 1)):
        world.hosts[number - 1].binary_version = binary_version
        world.restart(number)
        world.wait(3)
    assert in_use(world) == [1, 1, 1]


def test_stopped_node_keeps_the_cluster_version_from_rising() -> None:
    world = releases(1, 1, 1)
    world.hosts[2].kill()
    for number in (1, 2):
        world.hosts[number - 1].binary_version = 2
        world.restart(number)
    world.wait(10)
    assert [world.node(number).version.in_use for number in (1, 2)] == [1, 1]


def test_old_binary_refuses_a_store_with_a_newer_cluster_version() -> None:
    world = releases(2, 2, 2)
    host = world.hosts[2]
    host.kill()
    host.binary_version = 1
    assert startup_error(world, host) == "the data directory needs cluster version 2; this release supports 1"


def test_identity_record_of_a_newer_data_directory_is_unreadable_by_the_first_release() -> None:
    """The first release of txndb has no version check, but must not open a newer data directory.

    At cluster version 2, the node's identity record therefore starts with a string instead of bytes, which the first
    release fails to decode.
    """
    world = releases(2, 2, 2)
    value = world.node(1).engine.get(IDENTITY_KEY)
    assert value is not None
    assert msgspec.msgpack.decode(value)[0] == "cluster version 2"
    world = releases(1, 1, 1)
    value = world.node(1).engine.get(IDENTITY_KEY)
    assert value is not None
    assert isinstance(msgspec.msgpack.decode(value)[0], bytes)


def test_old_binary_cannot_join_a_newer_cluster() -> None:
    world = releases(2, 2, 1, joined=2)
    assert "at version 2, but the joining node's release supports only versions up to 1" in startup_error(
        world, world.hosts[2]
    )


def test_cluster_version_upgrade_fails_if_a_node_joined_meanwhile(monkeypatch: pytest.MonkeyPatch) -> None:
    """If a node joins after the members' binary versions were checked, the cluster version must not rise.

    The new node might be unable to decode the new version's messages.
    """
    world = releases(1, 1, 1)
    first = world.node(1)
    members = first.all_members()
    monkeypatch.setattr(first, "all_members", lambda: [m for m in members if m.node != NodeId(3)])
    with pytest.raises(Exception, match="node 3 joined while the cluster version was being raised"):
        world.run(first.version._raise(1))


@pytest.mark.parametrize(
    "delay_us",
    only_in_gate(
        [2_000, 7_000], [0, 2_000, 4_000, 7_000, 12_000], reason="The gate cuts the power at two times."
    ),
)
def test_power_loss_during_catalog_migration_preserves_views_and_indexes(monkeypatch, delay_us):
    world, begun, migrate = releases(4, 4, 4), [], compat.migrate
    monkeypatch.setattr(compat, "migrate", lambda c: (begun.append(world.loop.now_us), migrate(c)))
    world.at(
        1,
        "CREATE EXTENSION citext",
        "CREATE TABLE t (k serial PRIMARY KEY, v citext CHECK (v <> ''))",
        "CREATE UNIQUE INDEX ON t (length(v)) WHERE k > 0",
        "CREATE VIEW v AS SELECT k FROM t WHERE v = 'ONE'",
        "INSERT INTO t (v) VALUES ('one')",
    )
    for number in (1, 2, 3):
        world.hosts[number - 1].binary_version = BINARY_VERSION
        world.restart(number)
    deadline_us = world.loop.now_us + 120_000_000
    while not begun and world.loop.now_us < deadline_us:
        world.loop.run_until_us(world.loop.now_us + 1000)
    world.loop.run_until_us(begun[0] + delay_us)
    for host in world.hosts:
        host.power_off()
    for host in world.hosts:
        host.start()
    world.wait(60)
    for number in (1, 2, 3):
        assert world.at(number, "TABLE v") == [(1,)]
        assert not needs_migration(world.node(number).sql.leases.cached(None).catalog)
    with pytest.raises(SqlError, match="duplicate key"):
        world.at(2, "INSERT INTO t (v) VALUES ('two')")


def test_storage_migration_starts_after_the_cluster_version_rises_and_resumes_after_a_restart() -> None:
    world = releases(Since.LIVE_ROWS - 1, BINARY_VERSION, BINARY_VERSION)
    world.at(1, "CREATE TABLE t (k int PRIMARY KEY, v int)")
    world.at(1, "INSERT INTO t SELECT g, 0 FROM generate_series(1, 2000) g")
    world.wait(2)
    assert not any(world.node(number).engine.migrated_end for number in (1, 2, 3))
    world.hosts[0].binary_version = BINARY_VERSION
    world.restart(1)
    restarts = 0
    for turn in range(1, 16):
        world.wait(1)
        if world.node(2).engine.migrated_end and not world.node(2).engine.is_migrated and restarts < 2:
            world.restart(2)
            restarts += 1
        world.at(3, f"DELETE FROM t WHERE k % 100 = {turn}")
        world.at(3, "UPDATE t SET v = v + 1 WHERE k % 100 = 0")
        assert world.at(3, "SELECT count(*), sum(v) FROM t") == [(2000 - 20 * turn, 20 * turn)]
    assert restarts and all(world.node(number).engine.is_migrated for number in (1, 2, 3))
