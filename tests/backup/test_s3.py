"""Every kind of object, from one real node through an S3 server to another. pg_dump is the judge."""

import asyncio
from urllib.request import Request, urlopen

import psycopg
import pytest

from tests.sql.dump.test_round_trip import SCRIPT, definitions, restored, rows
from txndb.errors import SqlError
from txndb.server.disk.locations import open_location
from txndb.tools.localcluster import LocalCluster


@pytest.fixture
def bucket(monkeypatch):
    from moto.server import ThreadedMotoServer

    server = ThreadedMotoServer("127.0.0.1", 0, verbose=False)
    server.start()
    endpoint = f"http://127.0.0.1:{server.get_host_and_port()[1]}"
    monkeypatch.setenv("AWS_ENDPOINT_URL", endpoint)
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "test")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "test")
    urlopen(Request(f"{endpoint}/backups", method="PUT")).close()
    yield "s3://backups"
    server.stop()


def test_a_missing_object_is_reported_like_a_missing_file(bucket):
    with pytest.raises(SqlError) as caught:
        asyncio.run(open_location(bucket).read("gone"))
    assert caught.value.message == f"could not read {bucket}/gone: No such file or directory"


@pytest.mark.process
def test_a_cluster_is_restored_into_a_new_one(bucket, tmp_path):
    with LocalCluster(tmp_path / "old", 1) as old, LocalCluster(tmp_path / "new", 1) as new:
        with psycopg.connect(old.nodes[0].url, autocommit=True) as conn:
            conn.execute(
                "CREATE TABLE gone (k serial); DROP TABLE gone; ALTER ROLE root SET work_mem = '7MB'"
            )
            conn.execute(f"BACKUP INTO '{bucket}/all'")
            first = restored(old.nodes[0].url, "first", SCRIPT)
            conn.execute(f"BACKUP INTO LATEST IN '{bucket}/all'")
            with pytest.raises(psycopg.OperationalError, match="NoSuchBucket"):
                conn.execute("BACKUP INTO 's3://missing'")
        with psycopg.connect(new.nodes[0].url, autocommit=True) as conn:
            conn.execute(f"RESTORE FROM LATEST IN '{bucket}/all'")
        copy = new.nodes[0].url.replace("defaultdb", "first")
        assert (definitions(copy), rows(copy)) == (definitions(first), rows(first))
        with psycopg.connect(copy) as conn:
            assert conn.execute("SHOW work_mem").fetchone() == ("7MB",)
