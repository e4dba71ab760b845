"""Rows that are stored ahead of their commit reach incremental backups and slots, also under snapshot isolation."""

from collections import Counter

import psycopg
import pytest

from txndb.sql.ddl.index_data.backfill import BUFFERED_ROWS_MAX
from txndb.tools.localcluster import LocalCluster

pytestmark = [pytest.mark.process, pytest.mark.slow]
ROWS = BUFFERED_ROWS_MAX + 500
CHANGES = "SELECT data FROM pg_logical_slot_get_changes('s', NULL, NULL) WHERE data LIKE 'table%'"


def test_backup_and_slot_that_pass_an_open_bulk_load_get_its_rows_after_the_commit(tmp_path):
    backups = tmp_path / "backups"
    with (
        LocalCluster(tmp_path, 1, ["--set=txndb.compatibility=postgres18"]) as cluster,
        psycopg.connect(cluster.nodes[0].url, autocommit=True) as writer,
        psycopg.connect(cluster.nodes[0].url, autocommit=True) as operator,
    ):
        writer.execute("CREATE TABLE emptied (k int PRIMARY KEY); INSERT INTO emptied VALUES (-1)")
        writer.execute(f"CREATE TABLE rewritten AS SELECT generate_series(1, {ROWS}) AS k")
        operator.execute("SELECT pg_create_logical_replication_slot('s', 'test_decoding')")
        operator.execute(f"BACKUP DATABASE defaultdb INTO '{backups}'")
        writer.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT FROM emptied")
        # This backup is later than the snapshot, and earlier than the writes.
        operator.execute(f"BACKUP DATABASE defaultdb INTO LATEST IN '{backups}'")
        writer.execute("CREATE TABLE created (k int PRIMARY KEY); TRUNCATE emptied")
        for table in ("created", "emptied"):
            with writer.cursor().copy(f"COPY {table} FROM STDIN") as copy:
                copy.write("".join(f"{k}\n" for k in range(1, ROWS + 1)))
        writer.execute("ALTER TABLE rewritten ADD PRIMARY KEY (k)")
        operator.execute(f"BACKUP DATABASE defaultdb INTO LATEST IN '{backups}'")
        assert operator.execute(CHANGES).fetchall() == []
        writer.execute("COMMIT")

        assert Counter(line.rpartition(": ")[0] for (line,) in operator.execute(CHANGES)) == {
            "table public.created: INSERT": ROWS,
            "table public.emptied: TRUNCATE": 1,
            "table public.emptied: INSERT": ROWS,
        }
        operator.execute(f"BACKUP DATABASE defaultdb INTO LATEST IN '{backups}'")
        operator.execute("DROP TABLE created, emptied, rewritten")
        operator.execute(f"RESTORE TABLE created, emptied, rewritten FROM '{backups}'")
        for table in ("created", "emptied", "rewritten"):
            summary = operator.execute(f"SELECT count(*), min(k), max(k) FROM {table}").fetchone()
            assert summary == (ROWS, 1, ROWS)
