"""A real node survives clients that fill its disk as fast as they can."""

from __future__ import annotations

import os
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import psycopg
import pytest

from tests.support.skips import Capability, require
from txndb.resources.limits import LOG_ROOM_BYTES_MIN
from txndb.testing.jepsen.disk import SmallDisk
from txndb.tools.localcluster import LocalNode

pytestmark = pytest.mark.slow


def insert_until_refused(url):
    """Return the number of rows that were committed."""
    count = 0
    with psycopg.connect(url, autocommit=True) as connection:
        while True:
            try:
                connection.execute("INSERT INTO junk VALUES (%s)", (os.urandom(1_000_000),))
            except psycopg.errors.DiskFull:
                return count
            count += 1


@pytest.mark.process
@pytest.mark.parametrize(
    "store",
    ["rocksdb", "sqlite"],
)
def test_fast_writers_are_refused_while_the_node_still_has_space_to_run(tmp_path, store):
    require(Capability.MOUNTS)
    with ExitStack() as stack:
        disk = stack.enter_context(closing(SmallDisk(tmp_path / "data", 100 * 1024 * 1024)))
        node = LocalNode(1, tmp_path, ["--store", store])
        stack.callback(node.kill)
        node.spawn()
        node.wait_ready()
        url = f"postgresql://root@{node.ready.sql}/defaultdb"
        connection = stack.enter_context(psycopg.connect(url, autocommit=True))
        connection.execute("CREATE TABLE junk (v bytea)")
        with ThreadPoolExecutor(4) as pool:
            committed = sum(pool.map(insert_until_refused, [url] * 4))
        assert committed > 0
        assert connection.execute("SELECT count(*) FROM junk").fetchone() == (committed,)
        assert shutil.disk_usage(disk.directory).free > LOG_ROOM_BYTES_MIN // 2
        connection.execute("DROP TABLE junk")
