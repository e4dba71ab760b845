"""Touches the dependencies that the other tests of `make lowest-versions` leave out, each through its feature."""

from urllib.request import urlopen

import pytest

import txndb
from txndb.tools.localcluster import LocalCluster


@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        ("to_tsvector('english', 'running')::text", "'run':1"),
        ("regexp_replace('a1', '[[:digit:]]', 'b')", "ab"),
        ("(timestamptz '2026-01-01 00:00+00' AT TIME ZONE 'Asia/Tokyo')::text", "2026-01-01 09:00:00"),
        ("length(crypt('secret', gen_salt('bf', 4)))", 60),
    ],
    ids=["snowballstemmer", "regex", "tzdata", "bcrypt"],
)
def test_function_works_through_its_library(expression, expected):
    with txndb.connect() as connection:
        connection.execute("CREATE EXTENSION pgcrypto")
        assert connection.execute(f"SELECT {expression}").fetchone() == (expected,)


@pytest.mark.slow
@pytest.mark.process
def test_node_serves_http_makes_backups_and_keeps_columnar_copies(tmp_path):
    with LocalCluster(tmp_path / "cluster", 1) as cluster:
        (node,) = cluster.nodes
        with txndb.connect(node.url, autocommit=True) as connection:
            connection.execute(
                "CREATE TABLE t (k int PRIMARY KEY); INSERT INTO t SELECT generate_series(1, 10)"
            )
            connection.execute(f"BACKUP DATABASE defaultdb INTO '{tmp_path / 'backups'}'")
            connection.execute("SET txndb.columnar = on")
            assert connection.execute("SELECT sum(k) FROM t").fetchone() == (55,)
        with urlopen(f"http://{node.info.http}/metrics") as answer:
            assert b"txndb_leases" in answer.read()
