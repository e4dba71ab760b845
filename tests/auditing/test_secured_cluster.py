"""An auditor's questions on three real nodes with TLS and logins, whose files are searched for an erased value."""

import asyncio
import json
import re

import asyncpg
import psycopg
import pytest

from tests.support.server.security import Secured
from tests.support.waiting import wait_until
from txndb.tools.keyring import Keyring
from txndb.tools.localcluster import LocalCluster, wait_replicated

pytestmark = pytest.mark.slow

MARK = "qZ7vK0marked3Xw2Lp9"
FORGED = '"}\n2027-01-01T00:00:00.000Z audit: {"user":"forged"}\u2028\x1b[2K'


def files_with_mark(cluster):
    paths = (path for path in cluster.directory.rglob("*") if path.is_file())
    return [path for path in paths if MARK.encode() in contents(path)]


def contents(path):
    try:
        return path.read_bytes()
    except FileNotFoundError:  # A running node has deleted it.
        return b""


async def read_in_parts(url):
    connection = await asyncpg.connect(url.replace("&connect_timeout=20", ""))
    async with connection.transaction():
        assert len([row async for row in connection.cursor("SELECT id FROM people LIMIT 5", prefetch=2)]) == 5
    await connection.close()


def test_records_name_the_reader_and_an_erased_value_is_in_no_file(tmp_path):
    with LocalCluster(tmp_path, 3, keyring=Keyring(tmp_path / "certs")) as cluster:
        wait_replicated(cluster.nodes)
        first, second, _ = map(Secured, cluster.nodes)
        first.run(
            "CREATE TABLE people (id int PRIMARY KEY, email text UNIQUE, notes text)"
            " WITH (audit = 'read');"
            "CREATE USER ann PASSWORD 'sesame'; GRANT SELECT ON people TO ann; GRANT pg_read_history TO ann;"
            "ALTER ROLE ann SET pgaudit.log_parameter = on"
        )
        with psycopg.connect(second.url(), autocommit=True) as ann:
            (since,) = ann.execute("SELECT clock_timestamp()").fetchone()
            first.run("INSERT INTO people SELECT n, 'a' || n FROM generate_series(1, 500) n")
            first.run(f"INSERT INTO people VALUES (777, 'z{MARK}', '{MARK}'); ANALYZE people")
            ann.execute("SELECT FROM people WHERE email = %s", [FORGED])
            changes = "SELECT operation FROM txndb_history(ROW(777, NULL, NULL)::people, %s)"
            assert ann.execute(changes, [since]).fetchall() == [("INSERT",)]
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                ann.execute("DELETE FROM people")
            pid = ann.info.backend_pid
        asyncio.run(read_in_parts(second.url()))
        log = second.log()
        records = list(map(json.loads, re.findall(r"^\S+ audit: (\{.*)$", log, re.MULTILINE)))
        assert [(record["outcome"], record["rows"]) for record in records] == [
            ("ok", 0),
            ("ok", 1),
            ("refused", None),
            ("started", None),
            ("ok", 5),
        ]
        assert (records[0]["pid"], records[0]["host"], records[0]["parameters"]) == (
            pid,
            "127.0.0.1",
            [FORGED],
        )
        assert re.search(rf'audit: login .*user="ann".* pid={pid}\b', log)

        # A start moves the rows from RocksDB's write-ahead log into a data file.
        engine = cluster.nodes[2].directory / "data/engine"
        wait_until(lambda: engine in [path.parent for path in files_with_mark(cluster)])
        cluster.nodes[2].stop()
        cluster.restart(cluster.nodes[2])
        with psycopg.connect(first.node.url, autocommit=True, options="-c txndb.columnar=on") as root:
            root.execute("SELECT count(notes), max(email) FROM people")
            assert root.execute("SELECT FROM txndb_internal.columnar_copies WHERE state = 'ready'").fetchall()
        first.run("DELETE FROM people WHERE id = 777")
        kinds = {path.suffix or path.name.partition("-")[0] for path in files_with_mark(cluster)}
        assert kinds >= {".log", ".sst", "MANIFEST"}
        with psycopg.connect(first.node.url, autocommit=True) as root:
            notices = []
            root.add_notice_handler(lambda notice: notices.append(notice.severity))
            root.execute("VACUUM (PURGE_HISTORY) people")
            assert "WARNING" not in notices
            assert files_with_mark(cluster) == []
            assert root.execute("SELECT count(*) FROM people").fetchall() == [(500,)]
        cluster.kill()
