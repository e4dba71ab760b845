"""pg_stat_progress_copy shows a COPY while it runs, and only then."""

import psycopg
import pytest

from tests.support.waiting import wait_until
from txndb.tools.localcluster import LocalCluster

pytestmark = [pytest.mark.process, pytest.mark.slow]
PROGRESS = """SELECT pid, relid::regclass::text, command, type, bytes_processed, tuples_processed, tuples_excluded
    FROM pg_stat_progress_copy"""


def test_copy_is_shown_to_another_session_until_it_ends_or_fails(tmp_path):
    with (
        LocalCluster(tmp_path, 1) as cluster,
        psycopg.connect(cluster.nodes[0].url, autocommit=True) as copier,
        psycopg.connect(cluster.nodes[0].url, autocommit=True) as watcher,
    ):

        def progress():
            return watcher.execute(PROGRESS).fetchall()

        pid = copier.info.backend_pid
        copier.execute("CREATE TABLE t (k int PRIMARY KEY, v text)")
        lines = "".join(f"{key}\tx\n" for key in range(1000))
        with copier.cursor().copy("COPY t FROM STDIN WHERE k % 4 > 0") as copy:
            copy.write(lines)
            copier.pgconn.flush()
            wait_until(lambda: progress() == [(pid, "t", "COPY FROM", "PIPE", len(lines), 750, 250)], 10)
        assert progress() == []

        with pytest.raises(psycopg.errors.UniqueViolation), copier.cursor().copy("COPY t FROM STDIN") as copy:
            copy.write(lines)
        assert progress() == []

        query = "SELECT repeat('x', 10000) FROM generate_series(1, 2000)"  # It exceeds the sockets' buffers.
        with copier.cursor().copy(f"COPY ({query}) TO STDOUT") as copy:
            copy.read()
            [(_, table, command, _, size, count, _)] = progress()
            assert (table, command, size) == ("-", "COPY TO", count * 10001) and count > 0
            list(copy)
        assert progress() == []
