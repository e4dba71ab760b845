"""VACUUM (PURGE_HISTORY) removes a deleted row from every node, spares other history, and names what is left."""

import pytest

import txndb
from tests.support.regions import store_regions_through
from txndb.encoding.keys import KEY_MAX
from txndb.testing.world import SimulatedCluster

pytestmark = pytest.mark.slow

MARK = "qZ7-marked-Xw2"
PURGE = "VACUUM (PURGE_HISTORY) people"
COLUMNS = "id int PRIMARY KEY, email text UNIQUE, notes text"
LAYOUTS = {
    "plain": [f"CREATE TABLE people ({COLUMNS})"],
    "partitioned": [
        "CREATE TABLE people (id int PRIMARY KEY, email text, notes text) PARTITION BY HASH (id)",
        "CREATE TABLE people0 PARTITION OF people FOR VALUES WITH (MODULUS 2, REMAINDER 0)",
        "CREATE TABLE people1 PARTITION OF people FOR VALUES WITH (MODULUS 2, REMAINDER 1)",
    ],
    "regional": [f"CREATE TABLE people ({COLUMNS})", "ALTER TABLE people SET LOCALITY REGIONAL BY ROW"],
}


class Site:
    def __init__(self, cluster, layout="plain"):
        self.cluster = cluster
        self.root = cluster.connect(1, autocommit=True)
        if layout == "regional":
            store_regions_through(self.root)
        for statement in (
            *LAYOUTS[layout],
            "CREATE TABLE others (id int PRIMARY KEY); INSERT INTO others VALUES (1)",
            "INSERT INTO people SELECT n, 'user' || n FROM generate_series(1, 20) n",
            f"INSERT INTO people VALUES (77, '{MARK}', repeat('{MARK}', 300))",
            "ANALYZE",
        ):
            self.root.execute(statement)
        self.before = self.root.execute("SELECT clock_timestamp()").fetchone()[0]

    def purge(self, statement=PURGE):
        """Run a purge, and return its warnings."""
        self.root.notices.clear()
        self.root.execute(statement)
        return [
            notice.split("\n")[0][9:].strip() for notice in self.root.notices if notice.startswith("WARNING")
        ]

    def places(self, value=None):
        """Return the nodes whose engines or Raft logs have a value, by default the marked one."""
        places = set()
        for host in self.cluster._hosts:
            if host.ready:
                store = host.core.node.store
                disk = store.log.disk
                data = [key + value for key, value in store.engine.physical.iterate(b"", KEY_MAX)]
                data += [disk.open(name).pread(1 << 26, 0) for name in disk.list() if name.endswith(".log")]
                places |= {host.machine for part in data if (value or MARK).encode() in part}
        return places


@pytest.fixture
def cluster():
    with SimulatedCluster(limits={"versions": "4h"}) as cluster:
        yield cluster


@pytest.mark.parametrize("layout", LAYOUTS)
def test_the_row_is_gone_and_other_tables_keep_their_history(cluster, layout):
    site = Site(cluster, layout)
    site.root.execute("CREATE INDEX by_email ON people (lower(email), email)")
    site.root.execute("ALTER TABLE people ALTER notes TYPE varchar USING notes || ''")
    site.root.execute("DELETE FROM people WHERE id = 77; DELETE FROM others")
    assert site.places() == {1, 2, 3}
    assert site.purge() == []
    assert site.places() == set()
    assert site.root.execute(f"SELECT * FROM others AS OF SYSTEM TIME '{site.before}'").fetchall() == [(1,)]
    with pytest.raises(txndb.Error) as raised:
        site.root.execute(f"SELECT * FROM people AS OF SYSTEM TIME '{site.before}'")
    assert raised.value.sqlstate == "72000"
    for node in cluster.nodes:
        cluster.crash(node)
    cluster.heal()
    root = cluster.connect(2, autocommit=True)
    assert root.execute("SELECT count(*) FROM people").fetchall() == [(20,)]
    assert root.execute("INSPECT TABLE people").fetchall() == []
    cluster.validate()


def test_the_statistics_of_an_emptied_table_are_erased(cluster):
    site = Site(cluster)
    site.root.execute("DELETE FROM people")
    site.purge()
    assert site.places() == set()
    assert site.root.execute("SELECT FROM pg_stats WHERE tablename = 'people'").fetchall() == []


@pytest.mark.parametrize("change", ["DROP TABLESPACE shop", "ALTER TABLESPACE shop SET (bucket_count = 2)"])
def test_a_former_copy_is_erased_from_a_bucket_that_no_longer_exists(cluster, change):
    site = Site(cluster)
    site.root.execute("CREATE TABLESPACE shop WITH (bucket_count = 4)")
    for tablespace in ("shop", "pg_default"):
        site.root.execute(f"ALTER TABLE people SET TABLESPACE {tablespace}")
    site.root.execute(change)
    site.root.execute("DELETE FROM people WHERE id = 77")
    assert site.purge() == []
    assert site.places(MARK * 2) == set()


def test_the_values_of_a_dropped_column_are_named_until_their_rows_are_updated(cluster):
    site = Site(cluster)
    site.root.execute("ALTER TABLE people DROP email, DROP notes")
    assert site.purge() == ["rows still have the values of dropped columns in: people"]
    site.root.execute("UPDATE people SET id = id")
    assert site.purge() == []
    assert site.places() == set()


def test_an_old_reader_and_a_slot_hold_the_history_unless_that_is_ignored(cluster):
    site = Site(cluster)
    site.root.execute("SELECT pg_create_logical_replication_slot('feed', 'pgoutput')")
    reader = cluster.connect(2, autocommit=True)
    reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; TABLE others")
    (pid,) = reader.execute("SELECT pg_backend_pid()").fetchone()
    site.root.execute("DELETE FROM people WHERE id = 77")
    held, copies = site.purge()
    assert f"session {pid}" in held and "slot" in held and copies.endswith(": feed")
    assert reader.execute("SELECT email FROM people WHERE id = 77").fetchall() == [(MARK,)]
    assert site.purge("VACUUM (PURGE_HISTORY, IGNORE_PROTECTION) people")[:1] in ([], [copies])
    assert site.places() == set()


def test_a_node_that_is_down_is_named_and_erased_by_the_next_statement(cluster):
    site = Site(cluster)
    site.root.execute("DELETE FROM people WHERE id = 77")
    cluster.kill(3)
    assert site.purge() == ["node 3 may still have the data: it has not answered"]
    cluster.restart(3)
    assert site.places() == {3}
    assert site.purge() == []
    assert site.places() == set()


def test_boundaries_at_erased_keys_are_removed_or_named(cluster, monkeypatch):
    monkeypatch.setattr("txndb.storage.extent_map.EXTENT_BYTES", 64)
    site = Site(cluster)
    site.root.execute(f"INSERT INTO people SELECT n, 'z{MARK}' || n FROM generate_series(100, 200) n")
    cluster.wait(10)
    assert any(MARK.encode() in extent.start for extent in cluster._hosts[0].core.node.engine.extents)
    site.root.execute("ALTER TABLE people SPLIT AT VALUES (150)")
    site.root.execute("DELETE FROM people WHERE id > 20")
    (warning,) = site.purge()
    assert warning.startswith("a range begins at a key that no row has")
    assert site.places() == set()


@pytest.mark.quick
def test_only_a_superuser_may_purge_and_only_whole_tables(cluster):
    site = Site(cluster)
    site.root.execute("CREATE USER ann; ALTER TABLE people OWNER TO ann")
    for connection, statement, code in (
        (cluster.connect(2, autocommit=True, user="ann"), PURGE, "42501"),
        (site.root, "VACUUM (PURGE_HISTORY)", "0A000"),
        (site.root, "VACUUM (PURGE_HISTORY, ANALYZE) people (email)", "0A000"),
        (site.root, "VACUUM (PURGE_HISTORY) nobody", "42P01"),
        (site.root, f"BEGIN; {PURGE}", "25001"),
    ):
        with pytest.raises(txndb.Error) as raised:
            connection.execute(statement)
        assert raised.value.sqlstate == code
