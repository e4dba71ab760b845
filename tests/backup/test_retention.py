"""Retention on random locations, compared with a model that knows every backup."""

import asyncio
from contextlib import closing
from random import Random

import pytest

from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.ids import make_timestamp
from txndb.sim.machine.bucket import Bucket
from txndb.sql.backup.archive import (
    DONE,
    MANIFEST,
    MANIFESTS_AT_ONCE,
    STARTED,
    Archive,
    BackupTarget,
    BackupWriter,
    Manifest,
    RefusedFileError,
)
from txndb.sql.backup.chains import usable_chain
from txndb.sql.backup.encryption import Keyring
from txndb.sql.backup.links import name_prefix
from txndb.sql.backup.retention import delete_expired
from txndb.sql.catalog.activity import CopyProgress

SCHEDULE = 7


class CountingBucket(Bucket):
    def __init__(self, writes_summaries=True):
        super().__init__("b")
        self.writes_summaries = writes_summaries
        self.refused = set()
        self.manifests_read = []
        self.reads = 0
        self.reads_max = 0

    async def read(self, name):
        self.manifests_read += [name] * name.endswith(MANIFEST)
        self.reads += 1
        self.reads_max = max(self.reads_max, self.reads)
        try:
            if name in self.refused:
                raise RefusedFileError(SqlState.IO_ERROR, f"{name} is refused")
            return await super().read(name)
        finally:
            self.reads -= 1

    async def run_blocking(self, work):
        await asyncio.sleep(0)
        return work()

    def archive(self):
        return Archive(self, CopyProgress("verify"), Keyring())

    async def add(self, at_us, base=None, schedule=SCHEDULE):
        at = make_timestamp(at_us)
        backup = Manifest(
            cluster_version=22,
            cluster="c",
            name=f"{name_prefix(at)}-00000000",
            base=base.name if base else "",
            target=BackupTarget(),
            since=base.at if base else at,
            at=at,
            schedule=schedule,
        )
        if base is not None and self.writes_summaries:
            archive = self.archive()
            await archive.names()
            backup.earlier = (await usable_chain(archive, base)).summary
            self.manifests_read.clear()
        self.files[backup.name + STARTED] = backup.started_text
        await BackupWriter(self.archive(), backup, 1, bytes).write_manifest()
        return backup

    async def apply_retention(self, newest, cutoff_us, in_use=()):
        """Return the names of the backups of which any file was deleted."""

        async def fence():
            return list(in_use)

        before = set(self.files)
        await delete_expired(self.archive(), newest, make_timestamp(cutoff_us), fence)
        return {name[: len(newest.name)] for name in before - set(self.files)}


def spoil(bucket, name, rng):
    """Make a file unreadable, in one of three ways."""
    way = rng.choice(
        ["refused", "damaged", "lost"] if name.endswith(MANIFEST) else ["refused", "damaged", "empty"]
    )
    if way == "refused":
        bucket.refused.add(name)
    elif way == "lost":
        del bucket.files[name]
    else:
        bucket.files[name] = bucket.files[name] + b"0" if way == "damaged" else b""


def needed_by(backups, kept):
    """Return the names in `kept`, and those of all that they build on."""
    needed = set(kept)
    for backup in reversed(backups):
        if backup.name in needed:
            needed.add(backup.base)
    return needed


def expired_in_model(backups, cutoff_us, in_use, unreadable=frozenset()):
    own = [backup for backup in backups if backup.schedule == SCHEDULE and backup.name not in unreadable]
    old = {backup.name for backup in [one for one in own if one.at <= make_timestamp(cutoff_us)][:-1]}
    return old - needed_by(backups, {backup.name for backup in backups} - old | set(in_use))


async def check_random_location(rng):
    """Return whether any backup was deleted, and whether fewer were than if all manifests had been readable."""
    bucket = CountingBucket(writes_summaries=rng.random() < 0.5)
    backups = []
    count = rng.choice([3, 10, 45])
    for at_us in range(1, count):
        base = rng.choices([None, backups[-1], rng.choice(backups)], [6, 12, 1])[0] if backups else None
        backups.append(await bucket.add(at_us, base, rng.choices([SCHEDULE, 0, 8], [12, 1, 1])[0]))
    unreadable = {backup.name for backup in rng.sample(backups, rng.choice([0, 0, 1, 2]))}
    unknown = {name for name in sorted(unreadable) if rng.random() < 0.4}
    for name in sorted({name + MANIFEST for name in unreadable} | {name + DONE for name in unknown}):
        spoil(bucket, name, rng)
    in_use = [backup.name for backup in rng.sample(backups, rng.choice([0, 0, 1]))]
    backups.append(await bucket.add(count))
    cutoff_us = rng.randrange(count + 1)

    deleted = await bucket.apply_retention(backups[-1], cutoff_us, in_use)

    possible_bases = [backup.name for backup in backups if backup.name < max(unknown, default="")]
    assert deleted == expired_in_model(backups, cutoff_us, in_use + possible_bases, unreadable)
    if_all_were_readable = expired_in_model(backups, cutoff_us, in_use)
    assert deleted <= if_all_were_readable
    assert deleted.isdisjoint(needed_by(backups, {backup.name for backup in backups} - deleted))
    assert len(bucket.manifests_read) == len(set(bucket.manifests_read))
    return bool(deleted), deleted < if_all_were_readable


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_retention_deletes_what_reading_everything_would_unless_an_unreadable_backup_may_need_it(seed):
    rng = Random(seed)
    with closing(asyncio.Runner()) as runner:
        outcomes = {runner.run(check_random_location(rng)) for _ in range(100)}
    assert len(outcomes) == 4


def test_retention_reads_newer_manifests_only_before_it_deletes_and_then_several_at_once():
    async def run():
        bucket = CountingBucket()
        backups = []
        for at_us in range(100):
            backups.append(await bucket.add(at_us, backups[-1] if at_us % 10 else None))
        newest = await bucket.add(100)
        assert await bucket.apply_retention(newest, 9) == set()
        assert len(bucket.manifests_read) == 1
        assert await bucket.apply_retention(newest, 10) == {backup.name for backup in backups[:10]}
        assert bucket.reads_max == MANIFESTS_AT_ONCE

    asyncio.run(run())


def test_retention_keeps_the_base_of_a_backup_that_is_completed_after_the_listing():
    async def run():
        bucket = CountingBucket()
        base = await bucket.add(1)
        newest = await bucket.add(3)

        async def fence():
            if not bucket.manifests_read:
                return [base.name]
            await bucket.add(2, base, schedule=0)
            return []

        await delete_expired(bucket.archive(), newest, newest.at, fence)
        assert base.name + MANIFEST in bucket.files

    asyncio.run(run())
