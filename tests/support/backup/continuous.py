"""Helpers for continuous schedules in a simulated cluster."""

import pytest

from tests.support.backup.jobs import files
from tests.support.cluster.lease_world import dispose_worlds
from txndb.primitives.ids import make_timestamp, physical_us
from txndb.resources.limits import NodeLimits
from txndb.sim.machine import process
from txndb.sql.backup import merges
from txndb.sql.backup.archive import MANIFEST, Archive
from txndb.sql.backup.encryption import Keyring
from txndb.sql.backup.links import links_among
from txndb.sql.catalog.activity import CopyProgress
from txndb.sql.job_types import continuous_fulls

SCHEDULE = "CREATE SCHEDULE c FOR BACKUP INTO 'b' RECURRING '1 second'"


@pytest.fixture
def short_periods(monkeypatch):
    """Merge after seconds instead of minutes, and keep row versions for long enough to survive a failover."""
    monkeypatch.setattr(merges, "PERIODS_US", (2_000_000, 4_000_000, 8_000_000))
    monkeypatch.setattr(merges, "DELAY_US", 500_000)
    monkeypatch.setattr(merges, "LEFTOVER_US", 2_000_000)
    monkeypatch.setattr(continuous_fulls, "RETRY_US", 1_000_000)
    limits = NodeLimits(versions_us=3_000_000, backup_hold_us=12_000_000, job_claim_us=2_000_000)
    monkeypatch.setattr(process, "_SHORT_LIMITS", limits)
    yield
    dispose_worlds()


def until(world, is_reached):
    for _ in range(400):
        if is_reached():
            return
        world.wait(0.1)
    raise AssertionError("the condition did not become true within 40 s")


def archive_of(world, **options):
    return Archive(world.hosts[0].shared.buckets["b"], CopyProgress("verify"), Keyring.from_options(options))


def links(world):
    return links_among(name.removesuffix(MANIFEST) for name in files(world) if name.endswith(MANIFEST))


def fulls(world):
    return [link for link in links(world) if link.is_full]


def now(world, node=1):
    """Return a whole microsecond after all commits so far."""
    return make_timestamp(physical_us(world.node(node).snapshot().fix()) + 1)


def catch_up(world, node=1):
    """Wait until the location covers the present, and return that time."""
    at = now(world, node)
    until(world, lambda: fulls(world) and links(world)[-1].at >= at)
    return at


def collect(world, backups):
    async def read():
        return [backup async for backup in backups]

    return world.run(read())
