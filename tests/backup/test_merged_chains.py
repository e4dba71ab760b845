"""Readers of a continuous schedule's backups get the source's history, however these are merged (rules J17 and J18)."""

from itertools import pairwise
from random import Random

import pytest
from msgspec.structs import replace

from tests.support.backup.continuous import (  # noqa: F401
    SCHEDULE,
    archive_of,
    catch_up,
    collect,
    fulls,
    links,
    now,
    short_periods,
    until,
)
from tests.support.backup.jobs import KEY, files
from tests.support.cluster.lease_world import LeaseWorld
from txndb.exceptions import SqlError
from txndb.primitives.ids import physical_us
from txndb.sim.machine.bucket import Bucket
from txndb.sql.backup import archive as archive_module
from txndb.sql.backup import merges, restore
from txndb.sql.backup.archive import CATALOG_INDEX, MANIFEST, decode_page
from txndb.sql.backup.coverage import increments_after
from txndb.sql.backup.links import Link, path_back, reach
from txndb.sql.backup.restore import Restore, RestoreCheckpoint
from txndb.sql.catalog.descriptors import DatabaseDesc, SequenceDesc, TableDesc, encode_descriptor
from txndb.sql.catalog.store import (
    NEXT_ID_KEY,
    ROWID_KEY,
    descriptor_key,
    is_descriptor_key,
    load_catalog,
    sequence_key,
)
from txndb.sql.catalog.temporary import temporary_schema_of
from txndb.sql.job_types.restore_job import find_covering_backup
from txndb.txn.api import scan_each

pytestmark = pytest.mark.usefixtures("short_periods")
SECRET = {"encryption_key": "ab" * 32}
STATEMENTS = {
    "INSERT INTO {t} (v) SELECT {n} FROM generate_series(1, 4)": 6,
    "UPDATE {t} SET v = v + 1 WHERE k % 2 = {n} % 2": 5,
    "DELETE FROM {t} WHERE k % 3 = {n} % 3": 3,
    "CREATE TABLE {t} (k serial PRIMARY KEY, v int); INSERT INTO {t} (v) VALUES ({n})": 3,
    "CREATE TABLE {t} (k serial PRIMARY KEY, v int) TABLESPACE g": 2,
    "BEGIN; CREATE TABLE x (k serial); INSERT INTO x DEFAULT VALUES; CREATE INDEX ON {t} (v); ROLLBACK": 1,
    "BEGIN; CREATE INDEX ON {t} (v, k); ALTER SEQUENCE {t}_k_seq RESTART {n}00; SELECT pg_sleep(1.2); COMMIT": 1,
    "CREATE INDEX CONCURRENTLY {t}_v ON {t} (v)": 1,
    "DROP INDEX {t}_v": 1,
    "DROP TABLE {t}": 1,
    "TRUNCATE {t} RESTART IDENTITY": 1,
    "ALTER TABLE {t} ALTER v TYPE bigint USING v + 1": 1,
    "ALTER TABLE {t} SET TABLESPACE g": 1,
    "CREATE TEMP TABLE temp_{t} (k serial, v text); INSERT INTO temp_{t} (v) VALUES ('temporary')": 2,
    "INSERT INTO temp_{t} (v) SELECT 'temporary' FROM generate_series(1, 40)": 1,
    "DROP TABLE temp_{t}": 1,
    "BEGIN; INSERT INTO {t} VALUES (-1, 1); DELETE FROM {t} WHERE k = -1; COMMIT": 1,
    "SELECT lo_from_bytea(0, 'large')": 1,
    "CREATE ROLE role_{t}": 1,
    "DROP ROLE role_{t}": 1,
    "SELECT pg_sleep(0.9)": 10,
}


async def source_state(kv, at, temporary_keys):
    """Return the system rows and the entries of each index that a backup must restore. Note the keys it must omit."""
    view = kv.snapshot(at)
    catalog = await load_catalog(view, 0)
    system, indexes, counter_keys = {}, {}, [NEXT_ID_KEY, ROWID_KEY]
    for found in catalog.descriptors.values():
        if temporary_schema_of(catalog, found):
            temporary_keys |= {descriptor_key(found.id), sequence_key(found.id)}
            continue
        system[descriptor_key(found.id)] = encode_descriptor(found)
        if isinstance(found, SequenceDesc):
            counter_keys.append(sequence_key(found.storage_id))
        locations = found.locations if isinstance(found, TableDesc) else []
        for index in [found.large_object_location] if isinstance(found, DatabaseDesc) else locations:
            indexes[index] = {
                key: value async for page in scan_each(view, index.spans) for key, value in page
            }
    counters = dict(zip(counter_keys, await view.get(counter_keys), strict=True))
    return system | counters, indexes


class StoppedError(Exception):
    pass


class Target:
    """Receives the rows of a restore, which it interrupts after a number of checkpoints."""

    def __init__(self, indexes, checkpoints_left):
        self.moved = {index: index for index in indexes}
        self.rows = {}
        self.checkpoint = RestoreCheckpoint()
        self.checkpoints_left = checkpoints_left

    async def ingest(self, pages):
        self.rows |= {key: value for page in pages for key, value in page}

    async def save(self, checkpoint):
        self.checkpoints_left -= 1
        if self.checkpoints_left == -1:
            raise StoppedError
        self.checkpoint = checkpoint

    async def copy(self, restoring):
        try:
            await restoring.copy(self.moved, self.ingest, self.checkpoint, self.save)
        except StoppedError:
            return False
        return True


async def open_restore(archive, at):
    last, found_at = await find_covering_backup(archive, physical_us(at))
    assert found_at == at
    return Restore(archive, await archive.chain(last, at), at)


async def check(restoring, target, system, indexes):
    rows, is_whole = await restoring.system_changes()
    assert is_whole and {key: rows.get(key) for key in system} == system
    assert all(key in system for key, value in rows.items() if value and is_descriptor_key(key))
    target.checkpoints_left = -1
    await target.copy(restoring)
    expected = {key: value for entries in indexes.values() for key, value in entries.items()}
    assert {key: value for key, value in target.rows.items() if value is not None} == expected


def run_random_statements(world, rng, session, count, on_moment):
    for number in range(count):
        (statement,) = rng.choices(list(STATEMENTS), STATEMENTS.values())
        try:
            world.execute(session, statement.format(t=rng.choice("abc"), n=number + 1))
        except SqlError:
            world.execute(session, "ROLLBACK")
        if rng.random() < 0.15:
            on_moment()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_every_moment_of_a_merged_chain_equals_the_source(seed, monkeypatch):
    """Each moment is restored with the chain that was listed soon after it, resumed on a new one, and restored anew."""
    rng = Random(seed)
    monkeypatch.setattr("txndb.storage.history.PAIRS_MAX", rng.choice([3, 2048]))
    monkeypatch.setattr(archive_module, "INLINE_BYTES_MAX", rng.choice([300, 1 << 19]))
    monkeypatch.setattr(merges, "MERGED_BYTES_MAX", rng.choice([4000, 1 << 22]))
    monkeypatch.setattr(restore, "COMBINED_BYTES_MAX", rng.choice([100, 1 << 24]))
    monkeypatch.setattr(restore, "SMALL_INCREMENT_BYTES", rng.choice([1000, 1 << 23]))
    world = LeaseWorld(started=1, machines=1)
    session = world.connect(1)
    world.execute(
        session,
        "CREATE TABLESPACE g WITH (bucket_count = 3)",
        "CREATE PUBLICATION p FOR ALL TABLES",
        "CREATE TABLE a (k serial PRIMARY KEY, v int)",
        "CREATE TEMP TABLE temp_a (k serial, v text)",
        SCHEDULE.replace("'b'", f"'b' WITH {KEY}" if seed % 2 else "'b'") + " FULL BACKUP '11 seconds'",
    )
    catch_up(world)
    archive = archive_of(world, **SECRET if seed % 2 else {})
    moments, begun, temporary_keys = {}, [], set()

    def note_moment():
        at = now(world)
        moments[at] = world.run(source_state(world.node(1), at, temporary_keys))

    for _ in range(3):
        run_random_statements(world, rng, session, 25, note_moment)
        note_moment()
        at = catch_up(world) and max(moments)
        for checkpoint_count in (1, 2 + rng.randrange(12)):
            restoring, target = world.run(open_restore(archive, at)), Target(moments[at][1], checkpoint_count)
            world.run(target.copy(restoring))
            begun.append((at, restoring if checkpoint_count == 1 else None, target))
    names = {link.name for link in links(world)}
    until(world, lambda: not names <= {link.name for link in links(world)})
    for at, restoring, target in [*begun, *((at, None, Target(moments[at][1], 0)) for at in moments)]:
        world.run(check(restoring or world.run(open_restore(archive, at)), target, *moments[at]))

    world.execute(session, "PAUSE SCHEDULE c")
    until(world, lambda: not world.node(1).sql.services.jobs.claims)
    backups = world.run(archive.survey())
    world.run(archive.verify(backups))
    assert not archive.faults and max(link.at - link.since for link in links(world)) > 3_000_000 << 12
    for backup in backups:
        pages = collect(
            world, archive.pages(backup, {index for file in backup.files for index in file.indexes})
        )
        assert {index for index, _ in pages} <= {CATALOG_INDEX, *backup.whole, *backup.continued}
        versions = [version for _, page in pages for version in decode_page(page)]
        assert not any(key in temporary_keys or b"temporary" in (value or b"") for key, _, value in versions)
        check_order(versions)


@pytest.mark.long(reason="The test above has other seeds.")
@pytest.mark.parametrize("seed", range(6, 24))
def test_merged_chains_with_further_seeds(seed, monkeypatch):
    test_every_moment_of_a_merged_chain_equals_the_source(seed, monkeypatch)


def check_order(versions):
    """Check rule J10."""
    ended = set()
    for (key, at, _), (next_key, next_at, _) in pairwise(versions):
        assert next_key not in ended and (next_key != key or next_at < at)
        ended |= {key} - {next_key}


@pytest.mark.slow
def test_restore_keeps_its_full_backup_if_a_newer_one_is_completed_before_it_resumes():
    world = LeaseWorld(started=1, machines=1)
    world.at(1, "CREATE TABLE t AS SELECT 1", f"{SCHEDULE} FULL BACKUP '2 seconds'")
    catch_up(world)
    world.at(1, "DELETE FROM t")
    until(world, lambda: len(fulls(world)) == 2)
    at, archive, newer = catch_up(world), archive_of(world), fulls(world)[1].name + MANIFEST
    world.at(1, "PAUSE SCHEDULE c")
    state = world.run(source_state(world.node(1), at, set()))
    manifest = files(world).pop(newer)
    del files(world)[newer.replace(MANIFEST, "/done")]
    target = Target(state[1], 1)
    assert not world.run(target.copy(world.run(open_restore(archive, at)))) and any(target.rows.values())
    files(world)[newer] = manifest
    world.run(check(world.run(open_restore(archive, at)), target, *state))


def test_restore_resumes_from_a_checkpoint_that_has_only_the_number_of_its_backup():
    world = LeaseWorld(started=1, machines=1)
    world.at(
        1,
        "CREATE TABLE t AS SELECT 1 k",
        "BACKUP INTO 'b'",
        "UPDATE t SET k = 2",
        "BACKUP INTO LATEST IN 'b'",
    )
    world.at(1, "INSERT INTO t VALUES (3)", "BACKUP INTO LATEST IN 'b'")
    archive = archive_of(world)
    _, at = world.run(find_covering_backup(archive, None))
    state = world.run(source_state(world.node(1), at, set()))
    target = Target(state[1], 2)
    assert not world.run(target.copy(world.run(open_restore(archive, at))))
    target.checkpoint = replace(target.checkpoint, name="", through=0)
    assert target.checkpoint.backup == 1
    world.run(check(world.run(open_restore(archive, at)), target, *state))
    assert target.checkpoints_left == -2


@pytest.mark.slow
def test_database_and_table_are_restored_as_of_a_moment_inside_a_merged_increment():
    world = LeaseWorld(started=1, machines=1)
    world.at(1, SCHEDULE)
    catch_up(world)
    world.at(1, "CREATE TABLE t (k serial, v int)", "INSERT INTO t (v) VALUES (1)", "SELECT pg_sleep(1)")
    ((moment,),) = world.at(1, "UPDATE t SET v = 2", "SELECT pg_sleep(0.1)", "SELECT now()::text")
    world.at(1, "SELECT pg_sleep(0.1)", "UPDATE t SET v = 3", "DROP TABLE t")
    part = catch_up(world) and links(world)[-1]
    until(world, lambda: part not in links(world))
    source = f"FROM LATEST IN 'b' AS OF SYSTEM TIME '{moment}'"
    world.at(1, f"RESTORE DATABASE defaultdb {source} WITH new_db_name = 'copy'", f"RESTORE TABLE t {source}")
    for session in (world.connect(1), world.connect(1, "copy")):
        assert world.execute(session, "SELECT v, nextval('t_k_seq') > k FROM t") == [(2, True)]


def test_follower_lists_once_when_idle_and_again_when_a_merge_is_in_its_way(monkeypatch):
    monkeypatch.setattr(merges, "PERIODS_US", (1 << 40,))
    world = LeaseWorld(started=1, machines=1)
    world.at(1, SCHEDULE)
    until(world, lambda: len(links(world)) == 5)
    world.at(1, "PAUSE SCHEDULE c")
    archive = archive_of(world)
    first, second, third = (world.run(archive.manifest(link.name)) for link in links(world)[2:5])
    merged = replace(
        second, since=first.since, name=f"{second.name[:-7]}{physical_us(second.at - first.since)}"
    )
    calls, hidden, after_listing = [], [], []
    names_after, read = Bucket.names_after, Bucket.read

    async def list_names(self, start):
        calls.append("list")
        missed = hidden.pop() if hidden else ""
        names = [name for name in await names_after(self, start) if name != missed + MANIFEST]
        while after_listing:
            await after_listing.pop()()
        return names

    async def merge():
        await archive_module.BackupWriter(archive, merged, 1, bytes).write_manifest()
        del files(world)[second.name + MANIFEST]

    def follow(position):
        calls.clear()
        return [
            backup.name for backup in collect(world, increments_after(archive, first.history_name, position))
        ]

    monkeypatch.setattr(Bucket, "names_after", list_names)
    monkeypatch.setattr(Bucket, "read", lambda self, name: calls.append("read") or read(self, name))
    assert (follow(third.at), calls) == ([], ["list"])
    hidden += [second.name] * 2
    assert follow(first.at) == [second.name, third.name]
    after_listing.append(merge)
    assert follow(first.at) == [merged.name, third.name]
    files(world)[first.name + MANIFEST] = b"rot"
    assert follow(first.since) == [merged.name, third.name]


def test_follower_passes_through_ordinary_increments_and_stops_at_their_next_full_backup():
    world = LeaseWorld(started=1, machines=1)
    names = [world.at(1, f"BACKUP INTO {into} 'b'")[0][0] for into in ("", "LATEST IN", "LATEST IN", "")]
    archive = archive_of(world)
    full, followed = world.run(archive.manifest(names[0])), []

    async def follow():
        async for backup in increments_after(archive, full.history_name, full.at):
            followed.append(backup.name)

    with pytest.raises(SqlError, match=f'leads to backup "{names[3]}"'):
        world.run(follow())
    assert followed == names[1:3]


def test_path_covers_all_that_is_reachable_and_prefers_exact_links():
    rng = Random(1)
    for _ in range(300):
        spans = [sorted(rng.sample(range(14), 2)) for _ in range(rng.randrange(7))]
        candidates = [Link(at, since, "", str(number)) for number, (since, at) in enumerate(spans)]
        start = end = rng.randrange(14)
        while any(link.since <= end < link.at for link in candidates):
            end += 1
        assert reach(candidates, start) == end
        for link in reversed(path_back(candidates, start, end)):
            assert link.since < end <= link.at
            assert link.at == end or all(other.at != end for other in candidates)
            end = link.since
        assert end <= start
