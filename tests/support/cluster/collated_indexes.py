"""Simulated clusters with an index whose keys depend on the ICU library."""

from __future__ import annotations

from contextlib import contextmanager, nullcontext
from unittest import mock

from tests.support.cluster.lease_world import LeaseWorld
from txndb.cluster.collations import CollationMonitor
from txndb.sql.catalog import key_versions


@contextmanager
def without_fingerprints():
    """Build indexes as releases before 0.10 did. They cannot be frozen, because their keys depend on the library."""
    with (
        mock.patch.object(key_versions, "local_fingerprint", return_value=""),
        mock.patch.object(CollationMonitor, "has_work", return_value=False),
        mock.patch.object(CollationMonitor, "before_session"),
    ):
        yield


def world_with_index(*statements: str, is_old: bool = False, row_count: int = 1) -> LeaseWorld:
    with without_fingerprints() if is_old else nullcontext():
        world = LeaseWorld()
        world.at(
            1,
            'CREATE TABLE t (k int PRIMARY KEY, s text COLLATE "fi-x-icu" UNIQUE)',
            f"INSERT INTO t SELECT i, 1000 + i FROM generate_series(1, {row_count}) i",
            *statements,
        )
        assert any(fingerprints(world)) != is_old
    return world


def restart_all(world: LeaseWorld) -> None:
    for host in world.hosts:
        host.kill()
    for host in world.hosts:
        host.start()
    world._until(lambda: all(host.ready for host in world.hosts))


def fingerprints(world: LeaseWorld) -> list[str]:
    world.at(1, "TABLE t")
    catalog = world.node(1).sql.leases.current_catalog()
    return [
        index.collation_fingerprint for index in catalog.table(catalog.database("defaultdb").id, "t").indexes
    ]
