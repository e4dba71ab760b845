"""Measures the restore of a day's merged chain: `python bench/standby/long_chain.py`.

One node takes the full backup of a continuous schedule. A day of increments is then made up, one for every two seconds,
and given to the real writer and merger. Each has some transfers, which update two random accounts and add a row to the
history. A second location gets the same full backup, and all those versions in one increment.

The two are restored in turn, each on a new node. The figure is the node's processor time. The benchmark needs Linux,
and fails if the two restores give different rows.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import shutil
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random
from statistics import geometric_mean
from typing import TypeVar, cast

import msgspec
import psycopg
from msgspec.structs import replace

from bench.support.clusters import pids_of, temporary_cluster
from bench.support.processor import processor_ms, settle
from bench.support.rounds import alternate, positive, ratio_of
from txndb.encoding.keys import encode_int
from txndb.encoding.locations import IndexLocation
from txndb.memory.budget import MemoryBudget, MemoryKind
from txndb.primitives.ids import make_timestamp
from txndb.resources.limits import NodeLimits
from txndb.server.backup_locations.locations import DirectoryLocation
from txndb.sim.machine.bucket import Bucket
from txndb.sql.backup import merges
from txndb.sql.backup.archive import Archive, BackupWriter, Location, Manifest, Pages, decode_page
from txndb.sql.backup.encryption import Keyring
from txndb.sql.backup.links import link_name, links_among
from txndb.sql.backup.memory import BackupMemory
from txndb.sql.catalog.activity import CopyProgress
from txndb.storage.history import Version
from txndb.txn.api import KV

T = TypeVar("T")
RATIO_MAX = 1.5
INTERVAL_US = 2_000_000
TABLES = """
    CREATE TABLE accounts (id int PRIMARY KEY, balance int, note text);
    CREATE TABLE history (id int PRIMARY KEY, source int, target int, amount int);
    INSERT INTO accounts SELECT g, g, md5(g::text) FROM generate_series(1, {}) g;
    INSERT INTO history VALUES (0, 1, 2, 3)"""
FULL_BACKUPS = "SELECT count(*) FROM txndb_internal.jobs WHERE job_type = 'BACKUP' AND status = 'succeeded'"
CHECK = "SELECT sum(id::bigint * balance), (SELECT count(*) FROM history) FROM accounts"


class MemoryLocation(Bucket):
    """Holds the increments while they are written and merged, which would otherwise wait for the disk."""

    async def run_blocking(self, work: Callable[[], T]) -> T:
        return work()

    def copy_to(self, directory: Path) -> None:
        for name, data in self.files.items():
            (directory / name).parent.mkdir(exist_ok=True)
            (directory / name).write_bytes(data)


def archive_at(location: Location) -> Archive:
    return Archive(location, CopyProgress("backup"), Keyring())


def take_full_backup(directory: Path, accounts: int) -> None:
    with (
        temporary_cluster(1) as cluster,
        psycopg.connect(cluster.nodes[0].url, autocommit=True) as connection,
    ):
        connection.execute(TABLES.format(accounts))
        connection.execute(f"CREATE SCHEDULE s FOR BACKUP INTO '{directory}' RECURRING '59 seconds'")
        while connection.execute(FULL_BACKUPS).fetchall() == [(0,)]:
            time.sleep(0.2)
        connection.execute("DROP SCHEDULE s")


def transfers(rows: dict[IndexLocation, list[Version]], start: int, count: int) -> Iterator[Pages]:
    """Yield the pages of one increment after the other. An account's new value is another account's first one."""
    rng = Random(1)
    history, accounts = sorted(rows, key=lambda index: len(rows[index]))
    number = 0
    while True:
        updated: list[Version] = []
        inserted: list[Version] = []
        for _ in range(count):
            number += 1
            at = start + number * make_timestamp(INTERVAL_US // count)
            updated += [(key, at, rng.choice(rows[accounts])[2]) for key, *_ in rng.sample(rows[accounts], 2)]
            inserted.append((history.prefixes[0] + encode_int(number), at, rows[history][0][2]))
        updated.sort(key=lambda version: (version[0], -version[1]))
        yield [(accounts, msgspec.msgpack.encode(updated)), (history, msgspec.msgpack.encode(inserted))]


async def write_increment(archive: Archive, full: Manifest, since: int, at: int, pages: Pages) -> Manifest:
    name = link_name(full.history_name, since, at, os.urandom(4))
    indexes = sorted({index for index, _ in pages})
    backup = replace(full, name=name, since=since, at=at, whole=[], continued=indexes, files=[])
    writer = BackupWriter(archive, backup, 1, os.urandom)
    for number, (index, page) in enumerate(pages, 1):
        writer.add(index, page)
        if writer.pending_bytes >= NodeLimits().backup_file_bytes or number == len(pages):
            file, upload = await writer.end_file()
            await upload
            backup.files.append(file)
    await writer.write_manifest()
    return backup


async def write_day(chain: Path, single: Path, increments: int, count: int) -> int:
    """Add the increments to both directories, and return how many are left of the merged ones."""
    stored = archive_at(DirectoryLocation(chain))
    full = await stored.manifest(
        next(link.name for link in links_among(await stored.names()) if link.is_full)
    )
    rows: dict[IndexLocation, list[Version]] = {}
    async for index, page in stored.pages(full, full.whole):
        rows.setdefault(index, []).extend(decode_page(page))
    many, one = MemoryLocation("chain"), MemoryLocation("single")
    archive = archive_at(many)
    memory = BackupMemory(MemoryBudget().open(MemoryKind.BACKUP, None))
    merger = merges.Merger(cast(KV, None), archive, memory, os.urandom, lambda: asyncio.sleep(0))
    parts: list[Pages] = []
    last = full
    for pages in transfers(rows, full.at, count):
        parts.append(pages)
        last = await write_increment(archive, full, last.at, last.at + make_timestamp(INTERVAL_US), pages)
        if len(parts) % (merges.PERIODS_US[0] // INTERVAL_US) == 0:
            await archive.names()
            await merger.run(last)
        if len(parts) == increments:
            break
    await write_increment(archive_at(one), full, full.at, last.at, merges.merge_pages(parts))
    many.copy_to(chain)
    one.copy_to(single)
    return len(await archive.names())


def restore(directory: Path, _round: int) -> tuple[float, object]:
    """Return the processor time of a restore in seconds, and a summary of its rows."""
    with (
        temporary_cluster(1) as cluster,
        psycopg.connect(cluster.nodes[0].url, autocommit=True) as connection,
    ):
        pids = pids_of(cluster.nodes)
        before_ms = processor_ms(pids)
        connection.execute(f"RESTORE FROM LATEST IN '{directory}'")
        settle(pids, quiet_s=1)
        return (processor_ms(pids) - before_ms) / 1000, connection.execute(CHECK).fetchall()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--accounts", type=positive, default=100_000)
    parser.add_argument("--increments", type=positive, default=43_200)
    parser.add_argument("--transfers", type=positive, default=10, help="their number in each increment")
    parser.add_argument("--rounds", type=positive, default=4)
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="txndb-bench-") as directory:
        chain, single = Path(directory, "chain"), Path(directory, "single")
        take_full_backup(chain, arguments.accounts)
        shutil.copytree(chain, single)
        link_count = asyncio.run(write_day(chain, single, arguments.increments, arguments.transfers))
        results = alternate((chain, single), arguments.rounds, restore)
    assert all(rows == results[0][0][1] for side in results for _, rows in side), results
    chain_s, single_s = ([seconds for seconds, _ in side] for side in results)
    print("| Increments | After merges | Transfers | Chain, s | One increment, s | Ratio | Goal |")
    print("|---" * 7 + "|")
    print(
        f"| {arguments.increments:,} | {link_count} | {arguments.increments * arguments.transfers:,} "
        f"| {geometric_mean(chain_s):.2f} | {geometric_mean(single_s):.2f} | {ratio_of(chain_s, single_s):.2f} "
        f"| {RATIO_MAX} |"
    )


if __name__ == "__main__":
    main()
