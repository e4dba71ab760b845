"""A full disk can be emptied: DROP and TRUNCATE use its reserve, and a superuser can purge the dropped data."""

from __future__ import annotations

import msgspec
import pytest

from tests.support.cluster.disk_space import set_free_space
from tests.support.cluster.lease_world import LeaseWorld
from txndb.cluster.policy import ClusterSettings, Policy
from txndb.encoding.keys import KEY_MAX, TABLES, data_span
from txndb.exceptions import DiskFullError, SnapshotTooOldError, TxndbError
from txndb.resources.limits import LOG_ROOM_BYTES_MIN
from txndb.sim.machine import process
from txndb.sql.backup.protected_timestamps import ProtectedTimestamp, ProtectedTimestamps
from txndb.sql.session.shared import disk_reserve

pytestmark = pytest.mark.slow

PURGE = "VACUUM (PURGE_DROPPED)"
JUNK_BYTES = 400_000


@pytest.fixture(autouse=True)
def long_history(monkeypatch):
    limits = msgspec.structs.replace(
        process._SHORT_LIMITS, versions_us=3_600_000_000, backup_hold_us=3_600_000_000
    )
    monkeypatch.setattr(process, "_SHORT_LIMITS", limits)


def _world(**options) -> LeaseWorld:
    """Return a cluster in which the table `junk` lies between two others in one range."""
    world = LeaseWorld(**options)
    world.at(
        1,
        "CREATE TABLE lower (k int PRIMARY KEY)",
        "CREATE TABLE junk (k serial PRIMARY KEY, v text)",
        "CREATE TABLE upper (k int PRIMARY KEY)",
        "INSERT INTO lower VALUES (1)",
        "INSERT INTO upper VALUES (1)",
        f"INSERT INTO junk (v) SELECT repeat('x', {JUNK_BYTES // 4}) FROM generate_series(1, 4)",
    )
    return world


def _fill_disks(world: LeaseWorld, free_bytes: int = LOG_ROOM_BYTES_MIN - 1) -> None:
    for number in (1, 2, 3):
        set_free_space(world, number, free_bytes)
    world.wait(3)


def _holds_junk(world: LeaseWorld) -> list[bool]:
    world.wait(0.5)
    engines = [world.node(number).engine for number in (1, 2, 3)]
    return [
        sum(len(v) for _, v in engine.iterate(*data_span(TABLES, KEY_MAX))) >= JUNK_BYTES
        for engine in engines
    ]


def _as_of_now(world: LeaseWorld) -> str:
    ((now,),) = world.at(1, "SELECT clock_timestamp()::text")
    world.wait(0.01)
    return f"BEGIN AS OF SYSTEM TIME '{now}'"


@pytest.mark.parametrize("free_bytes", [LOG_ROOM_BYTES_MIN - 1, LOG_ROOM_BYTES_MIN // 4])
def test_full_disks_accept_only_the_statements_that_help_to_empty_them(free_bytes: int) -> None:
    world = _world()
    world.at(
        1, "CREATE ROLE filler LOGIN", "GRANT ALL ON junk TO filler", "ANALYZE", "CREATE INDEX i ON junk (k)"
    )
    _fill_disks(world, free_bytes)
    world.restart(2)
    world.wait(2)
    for refused in ("INSERT INTO lower VALUES (2)", "CREATE TABLE t (k int)", "GRANT ALL ON lower TO filler"):
        with pytest.raises(DiskFullError):
            world.at(2, refused)
    world.at(
        2,
        "CREATE TABLE IF NOT EXISTS lower (k int)",
        "ALTER ROLE filler NOLOGIN",
        "REVOKE ALL ON junk FROM filler",
        "DROP INDEX i",
        "TRUNCATE junk, lower RESTART IDENTITY",
        "DROP TABLE upper",
        "DROP ROLE filler",
    )
    world.wait(2)  # The collector finds that it cannot delete the rows of the small tables.
    assert _holds_junk(world) == [True] * 3
    world.at(3, PURGE)
    assert _holds_junk(world) == [False] * 3
    assert world.at(1, "SELECT count(*) FROM junk") == [(0,)]


def test_ordinary_role_cannot_use_up_the_reserve(monkeypatch) -> None:
    monkeypatch.setattr(disk_reserve, "SHARE_BYTES", 3 * disk_reserve.WRITE_BYTES)
    world = _world()
    world.at(1, "CREATE ROLE filler", "ALTER TABLE junk OWNER TO filler")
    _fill_disks(world)
    session = world.connect(1)
    world.execute(session, "SET SESSION AUTHORIZATION filler", "TRUNCATE junk")
    with pytest.raises(DiskFullError, match="its share"):
        world.execute(session, "TRUNCATE junk", "TRUNCATE junk")
    with pytest.raises(TxndbError, match="must be superuser"):
        world.execute(session, PURGE)
    world.execute(session, "DROP TABLE junk")


@pytest.mark.parametrize("repeated", ["ALTER ROLE filler PASSWORD '{}'", "DROP INDEX i{}"])
def test_share_of_the_reserve_counts_the_size_of_rewritten_definitions(repeated: str, monkeypatch) -> None:
    monkeypatch.setattr(disk_reserve, "SHARE_BYTES", 250_000)
    world = _world()
    world.at(1, "CREATE ROLE filler", *(f"CREATE INDEX i{number} ON lower (k)" for number in range(3)))
    large = "x" * 100_000
    world.at(1, f"ALTER ROLE filler SET app.x = '{large}'", f"ALTER TABLE lower ADD v text DEFAULT '{large}'")
    world.at(1, "ALTER TABLE lower OWNER TO filler")
    _fill_disks(world)
    session = world.connect(1)
    world.execute(session, "SET SESSION AUTHORIZATION filler")
    with pytest.raises(DiskFullError, match="its share"):
        world.execute(session, *map(repeated.format, range(3)))
    world.execute(session, "DROP TABLE lower")
    world.at(1, "ALTER ROLE filler NOLOGIN")


def test_advisory_locks_count_toward_the_share_of_the_reserve(monkeypatch) -> None:
    monkeypatch.setattr(disk_reserve, "SHARE_BYTES", 2 * disk_reserve.WRITE_BYTES)
    world = _world()
    world.at(1, "CREATE ROLE filler", "CREATE ROLE boss SUPERUSER")
    locks = [f"SELECT pg_advisory_lock({number}), pg_advisory_unlock({number})" for number in range(3)]
    session = world.connect(1)
    world.execute(session, "SET SESSION AUTHORIZATION filler", *locks, "SELECT pg_advisory_lock(7)")
    _fill_disks(world)
    world.execute(session, *locks[:2])
    with pytest.raises(DiskFullError, match="its share"):
        world.execute(session, locks[2])
    assert world.execute(session, "SELECT pg_advisory_unlock(7)") == [(True,)]
    world.at(1, "SET SESSION AUTHORIZATION boss", *locks)
    _fill_disks(world, 4 * LOG_ROOM_BYTES_MIN)
    world.execute(session, *locks)


@pytest.mark.parametrize(
    "statements",
    [["DROP TABLE junk"], ["TRUNCATE junk"], ["DELETE FROM junk", "DROP TABLE junk"]],
)
def test_purged_history_is_refused_and_other_tables_keep_theirs(statements: list[str]) -> None:
    world = _world(policy=Policy(settings=ClusterSettings(rebalance=False, range_merge_after=1)))
    in_the_past = _as_of_now(world)
    world.at(1, "DELETE FROM lower", "DELETE FROM upper", *statements)
    world.wait(2)
    assert world.at(2, in_the_past, "SELECT count(*) FROM junk") == [(4,)]
    world.at(2, PURGE)
    assert _holds_junk(world) == [False] * 3
    world.wait(8)  # The empty ranges would be merged by now.
    with pytest.raises(SnapshotTooOldError):
        world.at(2, in_the_past, "SELECT count(*) FROM junk")
    assert world.at(3, in_the_past, "SELECT * FROM lower, upper") == [(1, 1)]


@pytest.mark.parametrize("protector", ["backup", "slot", "snapshot"])
def test_purge_keeps_protected_data_unless_told_otherwise(protector: str) -> None:
    world = _world()
    if protector == "backup":
        node = world.node(1)
        protected = ProtectedTimestamp(node.clock.now(), ())
        world.run(world.connect(1).run(lambda _: ProtectedTimestamps(node, "location").add(protected)))
    elif protector == "snapshot":
        world.execute(world.connect(2), "BEGIN READ ONLY", "SELECT pg_export_snapshot()")
    else:
        world.at(1, "CREATE PUBLICATION p FOR ALL TABLES")
        world.at(1, "SELECT pg_create_logical_replication_slot('s', 'pgoutput')", "UPDATE junk SET v = ''")
    world.at(1, "DROP TABLE junk", PURGE)
    assert _holds_junk(world) == [True] * 3
    world.at(1, "VACUUM (PURGE_DROPPED, IGNORE_PROTECTION)")
    assert _holds_junk(world) == [False] * 3
    if protector == "slot":
        changes = "pg_logical_slot_get_binary_changes('s', NULL, NULL, 'proto_version', '1', 'publication_names', 'p')"
        with pytest.raises(TxndbError) as caught:
            world.at(1, f"SELECT count(*) FROM {changes}")
        assert caught.value.code == "55000"


@pytest.mark.quick
def test_purge_spares_a_table_whose_drop_has_not_committed() -> None:
    world = _world()
    dropping = world.connect(1)
    world.execute(dropping, "BEGIN", "DROP TABLE junk")
    world.at(2, PURGE)
    world.execute(dropping, "ROLLBACK")
    assert world.at(3, "SELECT count(*) FROM junk") == [(4,)]
