"""Two simulated clusters that share a location for backups."""

from __future__ import annotations

from typing import Any

from tests.support.cluster.lease_world import LeaseWorld
from txndb.primitives.ids import Timestamp
from txndb.sim.standby.comparison import read_stored, stored_difference
from txndb.sim.standby.site import FaultyBucket, second_site
from txndb.sql.jobs.standby_state import StandbyState, read_standby_state

FOLLOW = "RESTORE FROM LATEST IN 'b' WITH follow"
SCHEDULE = "CREATE SCHEDULE continuous FOR BACKUP INTO 'b' RECURRING '1 second'"
INCREMENT = "BACKUP INTO LATEST IN 'b'"


class SecondSite(LeaseWorld):
    """A new cluster in the event loop of `first`. It reaches the location 'b' through `bucket`."""

    def __init__(self, first: LeaseWorld, nodes: int = 1) -> None:
        self.first = first
        self.loop = first.loop
        shared = first.hosts[0].shared
        self.files = shared.buckets["b"].files
        self.bucket = FaultyBucket("b", self.files)
        first.site_count = getattr(first, "site_count", 1) + 1
        self.hosts = second_site(shared, nodes, {"b": self.bucket}, first.site_count)
        self.network = self.hosts[0].shared.network
        for number in range(1, nodes + 1):
            self.join(number)

    @property
    def state(self) -> StandbyState:
        return self.read(lambda kv: read_standby_state(kv.snapshot()))

    def read(self, work: Any) -> Any:
        """Call a coroutine function with the key space of a running node."""
        return _read(self, work)

    def until(self, is_reached: Any) -> StandbyState:
        """Wait until the standby's state passes a test, and return that state."""
        for _ in range(300):
            if is_reached(state := self.state):
                return state
            self.wait(0.1)
        raise AssertionError(f"the standby's state is still {state}")

    def follow_schedule(self) -> None:
        """Follow a continuous schedule once it has finished its first full backup."""
        self._until(lambda: any(name.endswith("/done") for name in self.files))
        self.at(1, FOLLOW)

    def catch_up(self) -> None:
        """Wait until the standby has all commits of a first site that takes continuous backups."""
        wanted_ts = self.first.node(1).snapshot().fix()
        self.until(lambda state: state.position >= wanted_ts)

    def apply_increment(self) -> None:
        """Take an incremental backup at the first site, and wait until the standby has applied it."""
        wanted_ts = self.first.node(1).snapshot().fix()
        self.first.at(1, INCREMENT)
        self.until(lambda state: state.position >= wanted_ts)

    def difference(self, source_ts: Timestamp | None = None) -> str:
        """Compare the present data of both sites, or that of the first site as of a timestamp."""
        expected = _read(self.first, lambda kv: read_stored(kv, source_ts, has_temporary=True))
        found = _read(self, lambda kv: read_stored(kv, None, has_temporary=False))
        return stored_difference(expected, found, is_promoted=bool(self.state.promoted_us))


def _read(world: LeaseWorld, work: Any) -> Any:
    connection = world.connect(next(host.machine for host in world.hosts if host.ready))
    try:
        return world.run(connection.run(lambda session: work(session.services.kv)))
    finally:
        connection.close()


def bank(*statements: str, nodes: int = 1) -> LeaseWorld:
    """Return a first site with the table `t`, after running further statements."""
    first = LeaseWorld(started=nodes, machines=nodes)
    first.hosts[0].shared.buckets["b"] = FaultyBucket("b", {})
    first.at(
        1, "CREATE TABLE t (k serial PRIMARY KEY, v int)", "INSERT INTO t (v) VALUES (1), (2)", *statements
    )
    return first


def following_by_hand(*statements: str, nodes: int = 1) -> SecondSite:
    """Return a standby of a `bank` whose increments the test takes itself."""
    standby = SecondSite(bank(*statements, "BACKUP INTO 'b'"), nodes)
    standby.at(1, FOLLOW)
    return standby


def following(*statements: str, nodes: int = 1) -> SecondSite:
    """Return a standby of a `bank` with a continuous schedule."""
    standby = SecondSite(bank(*statements, SCHEDULE), nodes)
    standby.follow_schedule()
    return standby
