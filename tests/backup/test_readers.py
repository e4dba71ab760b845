"""Tests of backups that read several ranges at once, on three simulated nodes that share the leases."""

import asyncio
import zlib
from itertools import groupby
from random import Random

import msgspec
import pytest

from tests.support.backup.jobs import files, outcome, until
from tests.support.cluster.lease_world import dispose_worlds
from tests.support.cluster.placement_world import PlaceWorld
from txndb.encoding.keys import TABLES
from txndb.exceptions import TxndbError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.memory.budget import MemoryKind, Reservation
from txndb.ranges.descriptor import node_of
from txndb.resources.scheduler import TENANT
from txndb.sql.backup import readers
from txndb.sql.backup.archive import Manifest, decode_page
from txndb.sql.backup.memory import READ_BYTES
from txndb.sql.jobs import claims
from txndb.txn.reads.snapshots import SnapshotReads

pytestmark = pytest.mark.slow

MB = 1024 * 1024
ROWS = "SELECT * FROM t ORDER BY k"


@pytest.fixture(autouse=True)
def small_pages(monkeypatch):
    monkeypatch.setattr("txndb.storage.history.PAIRS_MAX", 5)
    yield
    dispose_worlds()


class Reads:
    """Watches the reads of table data that backups make."""

    def __init__(self, monkeypatch):
        self.in_flight = {}
        """The leaseholder of each read, by its start key."""
        self.moments = []
        """A copy of `in_flight` from the beginning of each read."""
        self.before_read = lambda: asyncio.sleep(0)
        history_page = SnapshotReads.history_page

        async def watched(snapshot, start, end, period):
            if start < TABLES:
                return await history_page(snapshot, start, end, period)
            route = snapshot._sender.cache.find(start)
            self.in_flight[start] = node_of(route.leader) if route else 0
            self.moments.append(dict(self.in_flight))
            try:
                await self.before_read()
                return await history_page(snapshot, start, end, period)
            finally:
                self.in_flight.pop(start, None)

        monkeypatch.setattr(SnapshotReads, "history_page", watched)

    def most(self):
        """Return the most reads that were in flight at once since the last call."""
        moments, self.moments = self.moments, []
        return max(map(len, moments))


@pytest.fixture
def reads(monkeypatch):
    return Reads(monkeypatch)


@pytest.fixture
def checkpoints(monkeypatch):
    saved, save = [], claims.Claim.save_checkpoint

    async def recorded(claim, checkpoint, number=0):
        await save(claim, checkpoint, number)
        saved.append(checkpoint)

    monkeypatch.setattr(claims.Claim, "save_checkpoint", recorded)
    return saved


def spread_world(file_bytes=2000, **settings):
    """Return a cluster in which every node has leases of the nine ranges of table `t`."""
    world = PlaceWorld(ranges=9, **settings)
    world.until(lambda: min(world.leases()) >= 3)
    set_file_bytes(world, file_bytes)
    return world


def set_file_bytes(world, size):
    for node in world.running():
        node.memory.limits = msgspec.structs.replace(node.memory.limits, backup_file_bytes=size)


def versions_in(world, address):
    """Return the row versions of each backup at a location, and check that those of each key are consecutive."""
    stored, backups = files(world, address), []
    for name in sorted(name for name in stored if name.endswith(".manifest")):
        manifest = msgspec.json.decode(stored[name].partition(b"\n")[2], type=Manifest)
        pages = [
            page
            for file in manifest.file_names
            for page in msgspec.msgpack.decode(zlib.decompress(stored[file]))
        ]
        versions = [version for _, page in pages for version in decode_page(page) if version[0] >= TABLES]
        runs = [(key, [at for _, at, _ in run]) for key, run in groupby(versions, lambda version: version[0])]
        assert len(runs) == len(dict(runs))
        assert all(times == sorted(set(times), reverse=True) for _, times in runs)
        backups.append(versions)
    return backups


def change_rows(world, rng, count):
    """Change random rows. A few get more versions than a page holds."""
    for number in range(count):
        some = f"k % {rng.randrange(3, 9)} = {rng.randrange(3)}"
        world.sql(
            rng.choice(
                [f"DELETE FROM t WHERE {some} AND k % 2 = 1", f"UPDATE t SET v = 'a{number}' WHERE {some}"]
            ),
            f"INSERT INTO t SELECT k, '{rng.random()}' FROM unnest(ARRAY[11, 40, 99, {rng.randrange(41, 99)}]) k "
            "ON CONFLICT (k) DO UPDATE SET v = excluded.v",
        )


def restored(world, address, clause=""):
    return world.at(1, "DROP TABLE t", f"RESTORE FROM '{address}' {clause}", ROWS)


def backup_bytes(world, number=1):
    return world.node(number).memory.bytes_by_kind[MemoryKind.BACKUP]


def test_full_and_incremental_backups_read_from_all_leaseholders_at_once(reads):
    world = spread_world()
    for sql in ("BACKUP TABLE t INTO 'b'", "BACKUP TABLE t INTO LATEST IN 'b'"):
        world.sql("UPDATE t SET v = v || 'y'", sql)
        assert any(set(moment.values()) == {1, 2, 3} for moment in reads.moments[:3])
        assert 3 < reads.most() <= 3 * readers.LEASEHOLDER_READS_MAX


def test_tables_and_buckets_of_a_group_are_read_at_once(reads):
    world = PlaceWorld()
    world.sql(
        "CREATE TABLESPACE shop WITH (bucket_count = 6)",
        "CREATE TABLE a (k int PRIMARY KEY) TABLESPACE shop",
        "CREATE TABLE b (k int, n int, PRIMARY KEY (k, n)) INTERLEAVE IN PARENT a",
        "INSERT INTO a SELECT generate_series(1, 30)",
        "INSERT INTO b SELECT k, n FROM a, generate_series(1, 3) n",
    )
    world.until(lambda: min(world.leases()) >= 2)
    joined = "SELECT * FROM t JOIN a USING (k) JOIN b USING (k) ORDER BY k, n"
    before = world.sql(joined)
    world.sql("BACKUP TABLE t, a, b INTO 'b'")
    assert any(set(moment.values()) == {1, 2, 3} for moment in reads.moments)
    assert world.sql("DROP TABLE t, b, a", "RESTORE FROM 'b'", joined) == before


@pytest.mark.parametrize("seed", range(3))
def test_several_readers_copy_the_same_versions_as_one(seed, reads, monkeypatch):
    rng = Random(seed)
    world = spread_world(file_bytes=rng.choice((1500, 4000, 20_000)))
    world.sql("CREATE INDEX ON t (v)")

    def back_up(into):
        world.sql(f"BACKUP TABLE t {into} 'several'")
        assert reads.most() > 3
        with monkeypatch.context() as patch:
            patch.setattr(readers, "READS_MAX", 1)
            world.sql(f"BACKUP TABLE t {into} 'one'")
        assert reads.most() == 1

    change_rows(world, rng, 2)
    back_up("INTO")
    change_rows(world, rng, 4)
    ((then,),), rows_then = world.sql("SELECT now()::text"), world.sql(ROWS)
    change_rows(world, rng, 4)
    rows_now = world.sql(ROWS)
    back_up("INTO LATEST IN")
    several, one = versions_in(world, "several"), versions_in(world, "one")
    assert several != one
    assert list(map(set, several)) == list(map(set, one))
    for address in ("several", "one"):
        assert restored(world, address, f"AS OF SYSTEM TIME '{then}'") == rows_then
        assert restored(world, address) == rows_now


@pytest.fixture
def reserved(monkeypatch):
    """Record each size of a backup's reservation."""
    sizes, resize = [], Reservation.resize

    def recorded(reservation, size):
        if reservation.kind is MemoryKind.BACKUP:
            sizes.append(size)
        return resize(reservation, size)

    monkeypatch.setattr(Reservation, "resize", recorded)
    return sizes


def test_reads_fit_into_the_share_of_a_statement(reads, reserved):
    world = spread_world()
    budget = world.node(1).memory
    for count in (4, 2, 1):
        budget.statement_bytes = count * READ_BYTES + MB
        reserved.clear()
        world.sql(f"BACKUP TABLE t INTO 'b{count}'")
        assert reads.most() == count
        assert count * READ_BYTES <= max(reserved) <= budget.statement_bytes
        assert backup_bytes(world) == 0


def test_backup_reads_one_page_at_a_time_while_others_hold_the_memory(reads):
    world = spread_world(file_bytes=500)
    before, budget = world.sql(ROWS), world.node(1).memory
    task = world.start(world.session.execute("BACKUP TABLE t INTO 'b'"))
    until(world, lambda: len(reads.moments) > 5)
    other = budget.open(MemoryKind.QUERY, None)
    other.resize(budget.spill_above_bytes)
    until(world, lambda: not reads.in_flight)
    assert reads.most() > 3
    until(world, lambda: len(reads.moments) > 3)
    assert reads.most() == 1
    other.close()
    world.finish(task)
    assert reads.most() > 1
    assert restored(world, "b") == before


def test_huge_rows_stay_within_the_budget(reads, reserved):
    world = spread_world(file_bytes=2 * MB)
    world.sql(*(f"UPDATE t SET v = repeat('{k % 10}', 2 * {MB}) WHERE k = {k}" for k in range(0, 100, 12)))
    digest = "SELECT k, md5(v) FROM t ORDER BY k"
    before, budget = world.sql(digest), world.node(1).memory
    budget.statement_bytes = 6 * MB + 4 * READ_BYTES
    world.sql("BACKUP TABLE t INTO 'b'")
    assert max(reserved) <= budget.statement_bytes
    assert min(map(len, reads.moments[4:])) == 1 < reads.most()
    assert world.sql("DROP TABLE t", "RESTORE FROM 'b'", digest) == before


def test_another_node_fills_the_gaps_after_a_kill(checkpoints):
    world = spread_world(file_bytes=500)
    before = world.sql(ROWS)
    task = world.start(world.connect(2).execute("BACKUP TABLE t INTO 'b'"))
    until(world, lambda: len(checkpoints) > 5 and len(checkpoints[-1].gaps) > 1)
    (job_id,) = world.node(2).sql.services.jobs.claims
    task.cancel()
    world.hosts[1].kill()
    world.sql("UPDATE t SET v = 'later'")
    assert outcome(world, job_id) == ("succeeded", 2)
    assert len(versions_in(world, "b")[0]) == len(before)
    assert restored(world, "b") == before


def test_ranges_may_merge_while_a_backup_is_paused_and_split_while_it_runs(checkpoints):
    world = spread_world(file_bytes=500, range_merge_after=1_000_000)
    before = world.sql(ROWS)
    ((job_id,),) = world.sql("BACKUP TABLE t INTO 'b' WITH detached")
    until(world, lambda: checkpoints and len(checkpoints[-1].gaps) > 1)
    world.sql(f"PAUSE JOB {job_id}", "ALTER TABLE t UNSPLIT ALL")
    world.until(lambda: len(world.ranges()) < 4, seconds=120)
    assert not any(backup_bytes(world, number) for number in (1, 2, 3))
    count = len(checkpoints)
    world.sql(f"RESUME JOB {job_id}")
    until(world, lambda: len(checkpoints) > count)
    world.sql("ALTER TABLE t SPLIT AT VALUES (18), (63), (93)")
    assert world.sql(f"SHOW JOB {job_id}")[0][4] == "running"
    assert outcome(world, job_id) == ("succeeded", 2)
    assert len(versions_in(world, "b")[0]) == len(before)
    assert restored(world, "b") == before


def test_backup_resumes_from_every_checkpoint_even_inside_a_key_in_a_gap(checkpoints, monkeypatch):
    async def save_and_stop(claim, *arguments):
        await save(claim, *arguments)
        if claim.run % 2 or len(checkpoints) % 4 == 0:
            stops.append(checkpoints[-1])
            await claim.release()
            raise claims.ClaimLostError

    world, save, stops = spread_world(), claims.Claim.save_checkpoint, []
    world.sql("BACKUP TABLE t INTO 'b'")
    for number in range(12):
        world.sql(f"UPDATE t SET v = '{number}' WHERE k IN (1, 2, 30, 60, 90)")
    before = world.sql(ROWS)
    set_file_bytes(world, 1)
    with monkeypatch.context() as patch:
        patch.setattr(claims.Claim, "save_checkpoint", save_and_stop)
        world.sql("BACKUP TABLE t INTO LATEST IN 'b'")
    assert any(gap.start.is_inside_key for checkpoint in stops for gap in checkpoint.gaps)
    assert len(versions_in(world, "b")[1]) == 12 * 5
    assert restored(world, "b") == before


@pytest.mark.parametrize("code", [SqlState.IO_ERROR, SqlState.QUERY_CANCELED])
def test_a_failed_read_or_a_cancel_stops_all_reads_and_frees_their_memory(code, reads):
    async def hang_or_fail():
        if code == SqlState.IO_ERROR and len(reads.in_flight) == 4:
            raise sql_error(code, "the read has failed")
        await asyncio.Event().wait()

    world = spread_world()
    reads.before_read = hang_or_fail
    task = world.start(world.session.execute("BACKUP TABLE t INTO 'b'"))
    until(world, lambda: len(reads.moments) >= 4)
    if code == SqlState.QUERY_CANCELED:
        ((size,),) = world.at(2, "SELECT bytes FROM txndb_internal.memory WHERE kind = 'backup' AND pid > 0")
        assert size == len(reads.in_flight) * READ_BYTES
        world.at(2, "SELECT pg_cancel_backend(pid) FROM pg_stat_progress_basebackup")
    with pytest.raises(TxndbError) as caught:
        world.finish(task)
    assert (caught.value.code, reads.in_flight, backup_bytes(world)) == (code, {}, 0)
    assert world.sql("SHOW JOBS")[0][4] == ("failed" if code == SqlState.IO_ERROR else "canceled")


@pytest.mark.quick
def test_reads_wait_for_the_processor_limit_of_the_backups_role(reads):
    async def use_up_allowance():
        tenant = TENANT.get()
        tenant.allowed_us = tenant.scheduler.now_us() + 500_000
        reads.before_read = lambda: asyncio.sleep(0)

    world = spread_world(file_bytes=MB)
    world.sql("ALTER ROLE root SET txndb.cpu_limit = 50")
    reads.before_read = use_up_allowance
    task = world.start(world.connect(1).execute("BACKUP TABLE t INTO 'b'"))
    until(world, lambda: reads.moments)
    world.wait(0.4)
    assert (len(reads.moments), world.node(1).scheduler.waiting_count > 1) == (1, True)
    world.finish(task)
