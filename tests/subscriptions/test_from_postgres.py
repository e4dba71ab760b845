"""Tests of a real node that subscribes to PostgreSQL, and to itself over TLS."""

from contextlib import ExitStack
from itertools import count

import psycopg
import pytest
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from tests.support.migrations import on_newest_postgres, require_locale, sql
from tests.support.postgres.server import OLDEST_PEER_VERSION, REFERENCE_VERSION, find_postgres
from tests.support.sql.dumps import run
from tests.support.waiting import wait_until
from txndb.testing.cluster import free_port
from txndb.tools.keyring import Keyring
from txndb.tools.localcluster import LocalNode

NUMBERS = count()


@pytest.fixture(scope="module")
def node(tmp_path_factory, start_peer):
    directory = tmp_path_factory.mktemp("subscriber")
    address = f"127.0.0.1:{free_port()}"
    urls = [
        start_peer(version) for version in (OLDEST_PEER_VERSION, REFERENCE_VERSION) if find_postgres(version)
    ]
    publishers = [address, *(f"127.0.0.1:{conninfo_to_dict(url)['port']}" for url in urls)]
    options = ["--publishers", ",".join(publishers)]
    options += ["--limit", "message_bytes=1MB", "--limit", "write_buffer_bytes=256kB"]
    node = LocalNode(1, directory / "node", options, sql=address, keyring=Keyring(directory / "keys"))
    node.spawn()
    try:
        node.wait_ready()
        yield node
    finally:
        node.kill()


@pytest.fixture
def sides(peer_url, node):
    """Connections to a new database of PostgreSQL, and to one of txndb."""
    name = f"subscribed_{next(NUMBERS)}"
    with ExitStack() as stack:
        connections = []
        for url in (peer_url, node.url):
            with psycopg.connect(url, autocommit=True) as admin:
                admin.execute(f"CREATE DATABASE {name}")
            connections.append(stack.enter_context(psycopg.connect(url, dbname=name, autocommit=True)))
            connections[-1].execute("CREATE TABLE marker (n int)")
        yield connections
        connections[1].execute("DROP SUBSCRIPTION IF EXISTS s")


def status(sub, columns):
    return sub.execute(f"SELECT {columns} FROM txndb_internal.subscriptions").fetchone()


def catch_up(pub, sub):
    number = next(NUMBERS)
    pub.execute(f"INSERT INTO marker VALUES ({number})")
    wait_until(
        lambda: status(sub, f"error IS NOT NULL OR tables_copied = tables AND {number} IN (TABLE marker)")[0]
    )
    assert status(sub, "error, error_detail") == (None, None)


def url_of(pub):
    return f"postgresql://root:sesame@127.0.0.1:{pub.info.port}/{pub.info.dbname}"


def subscribe(pub, sub, tables="ALL TABLES"):
    pub.execute(f"CREATE PUBLICATION p FOR {tables}")
    sub.execute(f"CREATE SUBSCRIPTION s CONNECTION '{url_of(pub)}' PUBLICATION p")
    catch_up(pub, sub)


def contents(side, source="t"):
    return sorted(side.execute(f"SELECT r::text FROM {source} r"))


FULL = "ALTER TABLE t REPLICA IDENTITY FULL"
DUPLICATES = """INSERT INTO t VALUES (1, NULL), (1, NULL), (1, NULL), (2, 1.0), (2, 1.00), (NULL, 3);
    UPDATE t SET v = 7 WHERE ctid = '(0,1)'; UPDATE t SET v = 8 WHERE v = 7;
    DELETE FROM t WHERE ctid IN ('(0,2)', '(0,5)') OR k IS NULL"""
SWAPS = """INSERT INTO t VALUES (1, 1), (2, 2); UPDATE t SET v = 0 WHERE k = 1; UPDATE t SET v = 1 WHERE k = 2;
    UPDATE t SET v = 2 WHERE k = 1; UPDATE t SET k = 3 WHERE k = 1; UPDATE t SET k = 1 WHERE k = 2;
    UPDATE t SET v = v + 10; INSERT INTO t VALUES (2, 0), (4, 1); DELETE FROM t WHERE k = 3;
    INSERT INTO t VALUES (5, 12)"""
INTERLEAVED = """INSERT INTO t VALUES (1, 1), (1, 1); DELETE FROM t WHERE ctid = '(0,1)'; INSERT INTO t VALUES (2, 2);
    UPDATE t SET v = 3 WHERE k = 2; INSERT INTO t VALUES (2, 3); UPDATE t SET v = 4 WHERE k = 2;
    INSERT INTO t VALUES (3, NULL); DELETE FROM t WHERE ctid = '(0,6)' OR k = 3; INSERT INTO t VALUES (1, 1)"""
CASES = {
    "interleaved changes without a key": (f"(k int, v int); {FULL}", INTERLEAVED),
    "interleaved changes with an exclusion constraint": (
        f"(k int, v int, EXCLUDE ((k + v) WITH =) WHERE (k > 2)); {FULL}",
        INTERLEAVED,
    ),
    "unchanged large value": (
        "(k int PRIMARY KEY, v text)",
        "INSERT INTO t SELECT 1, string_agg(md5(g::text), '') FROM generate_series(1, 999) g; UPDATE t SET k = 2",
    ),
    "duplicates": (f"(k int, v numeric); {FULL}", DUPLICATES),
    "duplicates with an index": (f"(k int, v numeric); CREATE INDEX ON t (k); {FULL}", DUPLICATES),
    "unique values": ("(k int PRIMARY KEY, v int UNIQUE)", SWAPS),
    "expression index": ("(k int PRIMARY KEY, v int); CREATE UNIQUE INDEX ON t (abs(v)) WHERE v <> 2", SWAPS),
    "exclusion constraint": ("(k int PRIMARY KEY, v int, EXCLUDE (v WITH =))", SWAPS),
    "truncate after deferrable checks": (
        "(k int PRIMARY KEY, v int UNIQUE DEFERRABLE)",
        "INSERT INTO t VALUES (1, 1), (2, 2); UPDATE t SET v = 3 - v; TRUNCATE t; INSERT INTO t VALUES (1, 5)",
    ),
    "spilled transaction": (
        "(k int PRIMARY KEY, v text)",
        "INSERT INTO t SELECT generate_series(1, 2000), repeat('x', 500); UPDATE t SET k = -k WHERE k < 999",
    ),
}


@pytest.mark.parametrize("case", CASES)
def test_subscriber_has_the_same_rows_as_postgresql_after_a_replicated_transaction(sides, case):
    pub, sub = sides
    definition, changes = CASES[case]
    for side in sides:
        side.execute(f"CREATE TABLE t {definition}")
    subscribe(pub, sub)
    pub.execute(changes)
    catch_up(pub, sub)
    assert contents(sub) == contents(pub)


@pytest.mark.parametrize("key", ["k", "v"])
def test_filtered_rows_and_columns_are_routed_to_local_partitions(sides, key):
    pub, sub = sides
    pub.execute("CREATE TABLE t (k int PRIMARY KEY, v int, secret int); INSERT INTO t VALUES (9, 9), (-1, 7)")
    sub.execute(f"""CREATE TABLE t (own text DEFAULT 'own', v bigint, k int) PARTITION BY LIST ({key});
        CREATE TABLE one (k int, own text, v bigint); ALTER TABLE t ATTACH PARTITION one FOR VALUES IN (1);
        CREATE TABLE rest PARTITION OF t DEFAULT""")
    subscribe(pub, sub, "TABLE marker, t (k, v) WHERE (k > 0)")
    pub.execute(SWAPS)
    catch_up(pub, sub)
    assert contents(sub) == contents(pub, "(SELECT 'own', v, k FROM t WHERE k > 0)")


@pytest.mark.parametrize("peer_version", [OLDEST_PEER_VERSION])  # Version 18 refuses the DELETE.
def test_subscription_stops_with_an_error_if_the_replica_identity_matches_several_rows(sides):
    pub, sub = sides
    for side in sides:
        side.execute(
            "CREATE TABLE t (k int, v int, g int GENERATED ALWAYS AS (-v) STORED, PRIMARY KEY (k, g))"
        )
    pub.execute("INSERT INTO t VALUES (1, 1), (1, 2)")
    subscribe(pub, sub)
    pub.execute("DELETE FROM t WHERE v = 1")
    wait_until(lambda: status(sub, "error IS NOT NULL OR (SELECT count(*) < 2 FROM t)")[0])
    assert status(sub, "error_code, error_key") == ("55000", "(k)=(1)")


@on_newest_postgres
@pytest.mark.parametrize(
    "published", ["marker, t WITH (publish_generated_columns = stored)", "marker, t (k, price, total, own)"]
)
def test_published_generated_columns_are_copied_and_streamed_unless_the_subscriber_generates_them(
    sides, published
):
    pub, sub = sides
    own = "own int GENERATED ALWAYS AS (-price) STORED"
    pub.execute(f"""CREATE TABLE t (k int PRIMARY KEY, {own}, price int,
        total int GENERATED ALWAYS AS (2 * price) STORED, unsent int GENERATED ALWAYS AS (k) VIRTUAL)""")
    sub.execute(f"CREATE TABLE t (k int PRIMARY KEY, price int, total int, {own})")
    pub.execute("INSERT INTO t (k, price) VALUES (1, 5), (2, 6)")
    subscribe(pub, sub, f"TABLE {published}")
    pub.execute("INSERT INTO t (k, price) VALUES (3, 7); UPDATE t SET price = 8 WHERE k = 2")
    catch_up(pub, sub)
    assert contents(sub) == [("(1,5,10,-5)",), ("(2,8,16,-8)",), ("(3,7,14,-7)",)]


@on_newest_postgres
def test_published_value_is_not_discarded_for_a_column_that_only_the_subscriber_generates(sides):
    pub, sub = sides
    pub.execute("CREATE TABLE t (k int PRIMARY KEY, total int)")
    sub.execute("CREATE TABLE t (k int PRIMARY KEY, total int GENERATED ALWAYS AS (k) STORED)")
    pub.execute("CREATE PUBLICATION p FOR TABLE t")
    sub.execute(f"CREATE SUBSCRIPTION s CONNECTION '{url_of(pub)}' PUBLICATION p WITH (copy_data = false)")
    pub.execute("INSERT INTO t VALUES (1, 2)")
    wait_until(lambda: status(sub, "error")[0])
    assert 'is missing replicated columns: "total"' in status(sub, "error")[0]


def test_update_beside_a_large_value_is_applied_if_only_the_published_root_has_a_full_identity(sides):
    pub, sub = sides
    for side in sides:
        side.execute("CREATE TABLE t (k int PRIMARY KEY, v int, body text) PARTITION BY RANGE (k)")
        side.execute("CREATE TABLE part PARTITION OF t DEFAULT")
    pub.execute(
        f"{FULL}; INSERT INTO t SELECT 1, 0, string_agg(md5(g::text), '') FROM generate_series(1, 999) g"
    )
    subscribe(pub, sub, "TABLE marker, t WITH (publish_via_partition_root)")
    pub.execute("UPDATE t SET v = 1; UPDATE t SET k = 2")
    catch_up(pub, sub)
    assert contents(sub) == contents(pub)


@on_newest_postgres
def test_publishers_timeouts_and_currency_format_do_not_stop_the_copy(sides, peer_url):
    require_locale("en_GB.UTF-8")
    pub, sub = sides
    for side in sides:
        side.execute("CREATE TABLE t (amount money)")
    pub.execute("INSERT INTO t VALUES (1234.5)")
    pub.execute("CREATE PUBLICATION p FOR TABLE t")
    for setting in ("lc_monetary = 'en_GB.UTF-8'", "lock_timeout = 100", "transaction_timeout = 500"):
        pub.execute(f"ALTER DATABASE {pub.info.dbname} SET {setting}")
    sub.execute(f"CREATE SUBSCRIPTION s CONNECTION '{url_of(pub)}' PUBLICATION p WITH (enabled = false)")
    has_waited = f"""SELECT pid FROM pg_stat_activity WHERE datname = '{pub.info.dbname}'
        AND wait_event_type = 'Lock' AND clock_timestamp() - query_start > '600ms'"""
    with pub.transaction():
        pub.execute("SELECT txid_current()")  # The copy's snapshot waits for this transaction.
        sub.execute("ALTER SUBSCRIPTION s ENABLE")
        wait_until(lambda: status(sub, "error")[0] or sql(peer_url, has_waited))
        assert status(sub, "error") == (None,)
    wait_until(lambda: status(sub, "error IS NOT NULL OR tables_copied = 1")[0])
    assert sub.execute("SELECT amount::numeric::text FROM t").fetchall() == [("1234.50",)]


@on_newest_postgres
def test_money_without_cents_stops_the_copy_instead_of_changing_its_value(sides):
    require_locale("ja_JP.UTF-8")
    pub, sub = sides
    for side in sides:
        side.execute("CREATE TABLE t (amount money)")
    pub.execute(f"ALTER DATABASE {pub.info.dbname} SET lc_monetary = 'ja_JP.UTF-8'")
    pub.execute(
        "SET lc_monetary = 'ja_JP.UTF-8'; INSERT INTO t VALUES (1234); CREATE PUBLICATION p FOR TABLE t"
    )
    sub.execute(f"CREATE SUBSCRIPTION s CONNECTION '{url_of(pub)}' PUBLICATION p")
    wait_until(lambda: status(sub, "error IS NOT NULL OR tables_copied = 1")[0])
    assert status(sub, "error_code") == ("22P02",)


def test_changes_from_before_a_change_of_type_arrive_intact_after_another_table_is_copied(sides):
    pub, sub = sides
    pub.execute("CREATE TABLE t (k int PRIMARY KEY, v int)")
    sub.execute("CREATE TABLE t (k int PRIMARY KEY, v text)")
    subscribe(pub, sub)
    sub.execute("ALTER SUBSCRIPTION s DISABLE")
    pub.execute("INSERT INTO t VALUES (1, 100)")
    pub.execute("ALTER TABLE t ALTER v TYPE text")
    for side in sides:
        side.execute("CREATE TABLE late (k int)")
    sub.execute("ALTER SUBSCRIPTION s REFRESH PUBLICATION")
    sub.execute("ALTER SUBSCRIPTION s ENABLE")
    catch_up(pub, sub)
    assert contents(sub) == [("(1,100)",)]


def test_oversized_message_stops_the_subscription_and_can_be_skipped(sides):
    pub, sub = sides
    for side in sides:
        side.execute("CREATE TABLE t (v text)")
    subscribe(pub, sub)
    pub.execute("INSERT INTO t VALUES ('before'), (repeat('x', 2000000))")
    pub.execute("INSERT INTO t VALUES ('after')")
    wait_until(lambda: status(sub, "error_code") == ("54000",))
    sub.execute(f"ALTER SUBSCRIPTION s SKIP (lsn = '{status(sub, 'error_lsn')[0]}')")
    wait_until(lambda: contents(sub))
    assert contents(sub) == [("(after)",)]


def test_psql_and_pg_dump_show_a_subscription_without_its_password(sides, node):
    pub, sub = sides
    subscribe(pub, sub)
    url = make_conninfo(node.url, dbname=sub.info.dbname)
    connection = f"host=127.0.0.1 port={pub.info.port} dbname={pub.info.dbname} user=root"
    assert (
        run("psql", url, "-XAtc", r"\dRs+").decode()
        == f"s|root|t|{{p}}|f|off|d|f|any|t|t|f|on|{connection}|0/0\n"
    )
    (statement,) = [
        line for line in run("pg_dump", url).decode().splitlines() if "CREATE SUBSCRIPTION" in line
    ]
    sub.execute("DROP SUBSCRIPTION s")
    sub.execute(statement)
    assert sub.execute("SELECT subconninfo FROM pg_subscription").fetchall() == [(connection,)]


def test_subscription_verifies_the_publishers_address_certificate_password_and_system_identifier(
    sides, node, tmp_path
):
    pub, sub = sides
    subscribe(pub, sub)
    sub.execute("DROP ROLE IF EXISTS reader; CREATE ROLE reader LOGIN REPLICATION PASSWORD 'sésame'")
    own = conninfo_to_dict(node.url)
    good = f"host=127.0.0.1 port={own['port']} dbname=postgres user=reader password=sésame sslmode=verify-ca"
    good += f" channel_binding=require sslrootcert={own['sslrootcert']}"
    for change, message in {
        "password=wrong": "password authentication failed",
        f"sslrootcert={Keyring(tmp_path).parameters['sslrootcert']}": "certificate verify failed",
        "sslmode=verify-full host=other hostaddr=127.0.0.1": "Hostname mismatch",
        f"port={pub.info.port}": "the server has no TLS",
        "target_session_attrs=standby": "does not meet target_session_attrs=standby",
        f"port={node.info.http.rpartition(':')[2]}": "may not connect",
    }.items():
        with pytest.raises(psycopg.Error, match=message):
            sub.execute(f"CREATE SUBSCRIPTION other CONNECTION '{good} {change}' PUBLICATION p")
    for change in ("sslnegotiation=direct sslsni=0", "sslmode=allow", "target_session_attrs=prefer-standby"):
        options = "enabled = false, create_slot = false, slot_name = NONE"
        sub.execute(f"CREATE SUBSCRIPTION other CONNECTION '{good} {change}' PUBLICATION p WITH ({options})")
        sub.execute("DROP SUBSCRIPTION other")
    sub.execute(f"ALTER SUBSCRIPTION s CONNECTION '{good}'")
    wait_until(lambda: status(sub, "error")[0])
    assert "another system identifier" in status(sub, "error")[0]
    with pytest.raises(psycopg.Error, match="another system identifier"):
        sub.execute("DROP SUBSCRIPTION s")
    sub.execute(
        f"ALTER SUBSCRIPTION s CONNECTION 'postgres://root@127.0.0.1:{pub.info.port}/{pub.info.dbname}'"
    )
