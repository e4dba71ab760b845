"""PostgreSQL's own subscribers, of both versions, replicate from a node that behaves as PostgreSQL 18."""

import psycopg
import pytest

from tests.support.migrations import sql
from tests.support.postgres.reference import empty_database
from tests.support.postgres.server import POSTGRES_ISOLATION, REFERENCE_VERSION
from tests.support.sql.dumps import Client
from tests.support.waiting import wait_until
from txndb.tools.localcluster import LocalCluster

pytestmark = [pytest.mark.process, pytest.mark.slow]

COMMON_TABLES = """CREATE TABLE parts (k int PRIMARY KEY) PARTITION BY RANGE (k);
    CREATE TABLE part PARTITION OF parts DEFAULT; CREATE TABLE whole (k int, v int)"""
PUBLISHED = """CREATE TABLE t (k int PRIMARY KEY, gone int, twice int GENERATED ALWAYS AS (2 * k) VIRTUAL, v int,
        kept int GENERATED ALWAYS AS (-v) STORED);
    ALTER TABLE t DROP gone;
    ALTER TABLE whole ADD negated int GENERATED ALWAYS AS (-k) VIRTUAL;
    CREATE PUBLICATION filtered FOR TABLE t WHERE (twice > 2) WITH (publish = 'insert', publish_generated_columns = {});
    CREATE PUBLICATION roots FOR TABLE parts WITH (publish_via_partition_root);
    CREATE PUBLICATION others FOR TABLE whole WITH (publish = 'insert');
    INSERT INTO t (k, v) VALUES (1, 1), (2, 2); INSERT INTO parts VALUES (1); INSERT INTO whole VALUES (1, 2)"""
CHANGES = (
    """INSERT INTO t (k, v) VALUES (0, 0), (3, 3); UPDATE parts SET k = 2; INSERT INTO whole VALUES (3, 4)"""
)
COPYING = "SELECT 1 FROM pg_subscription_rel WHERE srsubstate <> 'r'"


@pytest.fixture(scope="module")
def node_url(tmp_path_factory):
    with LocalCluster(tmp_path_factory.mktemp("publisher"), 1, POSTGRES_ISOLATION) as cluster:
        yield cluster.nodes[0].url


def test_subscriber_copies_and_follows_tables_with_generated_columns(peer_url, peer_version, node_url):
    sends_generated = peer_version == REFERENCE_VERSION
    with empty_database(node_url, "published") as ours, empty_database(peer_url, "subscribed") as theirs:
        sql(ours, f"{COMMON_TABLES}; {PUBLISHED.format('stored' if sends_generated else 'none')}")
        sql(theirs, f"{COMMON_TABLES}; CREATE TABLE t (k int PRIMARY KEY, v int, kept int)")
        publications = "filtered, roots, others"
        if peer_version == REFERENCE_VERSION:  # Version 15 would copy the partition a second time.
            sql(ours, "CREATE PUBLICATION leaves FOR TABLE part")
            publications += ", leaves"
        sql(theirs, f"CREATE SUBSCRIPTION s CONNECTION '{ours}' PUBLICATION {publications}")
        try:
            wait_until(lambda: not sql(theirs, COPYING))
            sql(ours, CHANGES)
            wait_until(lambda: sql(theirs, "TABLE whole ORDER BY k") == [(1, 2), (3, 4)])
            expected = [(k, k, -k if sends_generated else None) for k in (2, 3)]
            assert sql(theirs, "TABLE t ORDER BY k") == expected
            assert sql(theirs, "TABLE parts") == [(2,)]
            assert sql(ours, "SELECT failover, synced FROM pg_replication_slots WHERE slot_name = 's'") == [
                (False, False)
            ]
        finally:
            sql(theirs, "DROP SUBSCRIPTION s")


def test_txndb_subscribes_with_the_newer_options(node_url, tmp_path):
    """The subscriber is a second node, because a node may connect only to the publishers that it was given."""
    options = ["--publishers", node_url.partition("@")[2].partition("/")[0], *POSTGRES_ISOLATION]
    with LocalCluster(tmp_path, 1, options) as cluster, empty_database(node_url, "published") as publisher:
        subscriber = cluster.nodes[0].url
        sql(publisher, f"{COMMON_TABLES}; {PUBLISHED.format('stored')}")
        sql(
            subscriber,
            "CREATE TABLE t (k int PRIMARY KEY, v int, kept int, own int GENERATED ALWAYS AS (k + v))",
        )
        create = f"CREATE SUBSCRIPTION s CONNECTION '{publisher}' PUBLICATION filtered WITH"
        for refused in ("origin = none", "failover"):
            with pytest.raises(psycopg.errors.FeatureNotSupported):
                sql(subscriber, f"{create} ({refused})")
        sql(
            subscriber,
            f"{create} (streaming = parallel, origin = any, run_as_owner, password_required = false)",
        )
        wait_until(lambda: sql(subscriber, "TABLE t"))
        sql(publisher, CHANGES)
        wait_until(lambda: sql(subscriber, "TABLE t ORDER BY k") == [(2, 2, -2, 4), (3, 3, -3, 6)])
        try:
            dump = Client(REFERENCE_VERSION).run("pg_dump", subscriber, "--section=post-data")
        finally:  # Without pg_dump the test is skipped here, and the slot must not keep its database in use.
            sql(subscriber, "DROP SUBSCRIPTION s")
        (statement,) = [line for line in dump.decode().splitlines() if line.startswith("CREATE SUBSCRIPTION")]
        sql(subscriber, statement)
        assert sql(subscriber, "SELECT subpublications, suborigin FROM pg_subscription") == [
            (["filtered"], "any")
        ]
