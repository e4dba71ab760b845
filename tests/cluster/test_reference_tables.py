"""Reference tables on a simulated cluster: the requests that readers save, and their order with writers (rule N9)."""

from __future__ import annotations

import asyncio

import pytest

from tests.support.cluster.lease_world import LEASE_US, LeaseWorld
from txndb.encoding.keys import TABLES, decode_table_prefix
from txndb.exceptions import TxndbError
from txndb.ranges import api
from txndb.resources.limits import NodeLimits
from txndb.sim.machine import process
from txndb.sql.session.blocks import reference_tables
from txndb.txn.routing import Sender

pytestmark = pytest.mark.slow

READ_COMMITTED = "BEGIN ISOLATION LEVEL READ COMMITTED"
READ_ONLY = "BEGIN READ ONLY"
both_levels = pytest.mark.parametrize("begin", ["BEGIN", READ_COMMITTED])
PRICE = "SELECT price FROM products WHERE id = 1"
RAISE = "UPDATE products SET price = price + 1 WHERE id = 1"
ORDER = "INSERT INTO lines VALUES (7, 1, 1)"


def shop(*canaries):
    """Return a cluster in which every node has cached `products`, and a session on each node."""
    world = LeaseWorld(*canaries)
    world.at(
        1,
        "CREATE TABLE products (id int PRIMARY KEY, code text UNIQUE, price int)",
        "INSERT INTO products SELECT i, 'c' || i, 10 FROM generate_series(1, 20) i",
        "CREATE TABLESPACE shop WITH (bucket_count = 2)",
        """CREATE TABLE lines (tenant int, n int, product int REFERENCES products, PRIMARY KEY (tenant, n))
            TABLESPACE shop""",
        "CREATE TABLE log (k int PRIMARY KEY, v int)",
        "INSERT INTO log VALUES (1, 10)",
        "ALTER TABLE products SET TABLESPACE txndb_reference",
    )
    sessions = [world.connect(number) for number in (1, 2, 3)]
    for session in sessions:
        world.execute(session, "TABLE lines", PRICE)
    return world, *sessions


def sqlstate_of(world, session, *statements):
    with pytest.raises(TxndbError) as raised:
        world.execute(session, *statements)
    return raised.value.code


@pytest.fixture
def requests(monkeypatch):
    """Return the list of node 2's requests for tables, as pairs of a table id and a class of request."""
    send = Sender.send
    sent = []

    async def recorded_send(self, key, request, *arguments):
        if self.client.node == 2 and key >= TABLES and (ids := decode_table_prefix(key)):
            sent.append((ids[0], type(request)))
        return await send(self, key, request, *arguments)

    monkeypatch.setattr(Sender, "send", recorded_send)
    return sent


def test_an_order_sends_no_request_for_its_products_and_commits_in_one_phase(requests):
    world, _, session, _ = shop()
    [(products,)] = world.execute(session, "SELECT 'products'::regclass::int")
    world.execute(session, "ANALYZE")
    reads = (
        "SELECT id, price FROM products WHERE id IN (3, 4, 99)",
        "SELECT sum(price) FROM products WHERE id > 5",
    )

    def order(number, begin):
        insert = f"INSERT INTO lines VALUES (7, {number}, 3), (7, -{number}, 4)"
        requests.clear()
        world.execute(session, *([begin, *reads, insert, "COMMIT"] if begin else [*reads, PRICE, insert]))
        return [kind for _, kind in requests]

    # The second autocommit statement has a cached plan, and so could be batched.
    for number, begin in enumerate((READ_COMMITTED, "BEGIN", "", ""), start=1):
        kinds = order(number, begin)
        assert products not in dict(requests)
        assert kinds.count(api.OnePhase) == 1
        assert api.Prepare not in kinds

    requests.clear()
    world.execute(session, READ_ONLY, *reads, "COMMIT")
    assert sqlstate_of(world, session, "INSERT INTO lines VALUES (7, 9, 99)") == "23503"
    assert products not in dict(requests)

    world.execute(session, "ALTER TABLE products SET TABLESPACE pg_default")
    assert api.Prepare in order(5, READ_COMMITTED)


@pytest.mark.parametrize("canaries", [(), ("N9",)])
def test_every_node_reads_an_acknowledged_write(canaries):
    world, *sessions = shop(*canaries)
    world.execute(sessions[0], RAISE)
    for session, begin in zip(sessions, ("BEGIN", READ_ONLY, READ_COMMITTED), strict=True):
        assert world.execute(session, begin, PRICE) == [(10 if canaries else 11,)]


@both_levels
def test_a_write_waits_for_an_older_user(begin):
    world, writer, older, other = shop()
    world.execute(older, begin, ORDER)
    deleting = world.start(writer.execute("DELETE FROM products WHERE id = 1"))
    world.wait(1)
    assert not deleting.done()
    assert world.execute(other, PRICE) == world.execute(older, PRICE) == [(10,)]
    world.execute(older, "COMMIT")
    with pytest.raises(TxndbError) as raised:
        world.finish(deleting)
    assert raised.value.code == "23503"


@both_levels
def test_a_write_aborts_a_younger_serializable_user(begin):
    world, writer, younger, _ = shop()
    world.execute(writer, begin, RAISE)
    world.execute(younger, "BEGIN", ORDER)
    world.execute(writer, "COMMIT")
    assert sqlstate_of(world, younger, "COMMIT") == "40001"


@both_levels
def test_a_child_cannot_commit_while_its_parent_is_being_deleted(begin):
    world, writer, younger, _ = shop()
    world.execute(writer, begin, "DELETE FROM products WHERE id = 1")
    world.execute(younger, begin)

    async def order():
        await younger.execute(ORDER)
        await younger.execute("COMMIT")

    ordering = world.start(order())
    world.wait(0.5)
    world.execute(writer, "COMMIT")
    with pytest.raises(TxndbError):
        world.finish(ordering)
    assert world.at(3, "TABLE lines") == []


@both_levels
@pytest.mark.parametrize("removal", ["DELETE FROM products", "UPDATE products SET id = 99"])
def test_removing_a_key_does_not_deadlock_with_a_new_child_of_another(begin, removal):
    world, writer, buyer, _ = shop()
    world.execute(writer, begin, f"{removal} WHERE id = 2")
    world.execute(buyer, READ_COMMITTED)
    ordering = world.start(buyer.execute(ORDER))
    world.wait(0.5)
    world.execute(writer, "COMMIT")
    world.finish(ordering)
    world.execute(buyer, "COMMIT")
    assert world.at(3, "TABLE lines") == [(7, 1, 1)]


def test_a_delete_that_began_before_a_foreign_key_existed_leaves_no_orphan():
    world, migration, deleter, buyer = shop()
    world.execute(migration, "BEGIN", "CREATE TABLE picks (product int REFERENCES products)")
    world.execute(deleter, READ_COMMITTED, "DELETE FROM products WHERE id = 1")
    migrating = world.start(migration.execute("COMMIT"))
    world.wait(0.5)
    assert not migrating.done()
    deleting = world.start(deleter.execute("COMMIT"))
    world.wait(5)
    is_deleted = deleting.exception() is None
    assert is_deleted != (migrating.exception() is None)
    assert world.execute(buyer, "SELECT to_regclass('picks') IS NULL, count(*) = 19 FROM products") == [
        (is_deleted,) * 2
    ]


@pytest.mark.parametrize("begin", ["BEGIN", READ_ONLY])
def test_a_snapshot_and_a_reader_that_yields_keep_their_prices(begin):
    world, writer, reader, _ = shop()
    world.execute(writer, "BEGIN", RAISE)
    assert world.execute(reader, begin, "SELECT v FROM log", PRICE) == [(10,)]
    world.execute(writer, "UPDATE log SET v = 11", "COMMIT")
    assert world.at(2, PRICE) == [(11,)]
    assert world.execute(reader, "SELECT price, v FROM products, log WHERE code = 'c1'") == [(10, 10)]
    world.execute(reader, "COMMIT")
    assert world.execute(reader, "SELECT price FROM products WHERE code = 'c1'") == [(11,)]


def test_a_historical_read_bypasses_the_cache():
    world, writer, reader, _ = shop()
    world.wait(2)
    world.execute(writer, RAISE)
    assert world.execute(reader, PRICE) == [(11,)]
    assert world.execute(reader, "SELECT price FROM products AS OF SYSTEM TIME '-1s' WHERE id = 1") == [(10,)]
    assert world.execute(reader, PRICE) == [(11,)]


@pytest.mark.parametrize("checks_version", [True, False])
def test_a_function_reads_the_prices_of_its_statements_snapshot(checks_version, monkeypatch):
    """The transaction moves to the new version while its statement waits, because it has not used the table yet."""
    if not checks_version:
        monkeypatch.setattr(reference_tables, "is_in_force_at", lambda lease, snapshot_ts: True)
    world, writer, reader, _ = shop()
    world.execute(
        writer,
        f"""CREATE FUNCTION late_price() RETURNS int LANGUAGE plpgsql STABLE
            AS 'DECLARE p int; BEGIN PERFORM pg_sleep(1); EXECUTE ''{PRICE}'' INTO p; RETURN p; END'""",
    )
    world.execute(reader, READ_COMMITTED)
    reading = world.start(reader.execute("SELECT v, late_price() FROM log"))
    world.wait(0.2)
    world.execute(writer, "BEGIN", RAISE, "UPDATE log SET v = 11", "COMMIT")
    assert world.at(2, PRICE) == [(11,)]
    assert world.finish(reading).rows == [(10, 10 if checks_version else 11)]


@pytest.mark.parametrize("reads_present", [False, True])
def test_a_paused_node_caches_no_new_rows_under_an_old_version(reads_present, monkeypatch):
    monkeypatch.setattr(
        process, "_SHORT_LIMITS", NodeLimits()
    )  # The snapshot outlasts the simulator's history.
    if reads_present:
        monkeypatch.setattr(
            reference_tables, "miss_timestamp", lambda services, lease: services.kv.snapshot().fix()
        )
    world, writer, late, _ = shop()
    by_code = "SELECT count(*) FROM products WHERE code = 'new'"
    snapshot = world.connect(2)
    world.execute(snapshot, "SET enable_seqscan = off", READ_ONLY, PRICE)
    world.execute(late, "SET enable_seqscan = off", "BEGIN", ORDER)
    world.pause(2)
    began_us = world.loop.now_us
    world.execute(writer, "UPDATE products SET code = 'new', price = 11 WHERE id = 1")
    assert world.loop.now_us - began_us > LEASE_US // 4
    world.resume(2)
    assert sqlstate_of(world, late, by_code) == "40001"
    assert world.execute(snapshot, by_code) == [(int(reads_present),)]
    assert world.at(2, PRICE) == [(11,)]


def test_a_renewal_moves_the_timestamp_of_misses():
    world, _, session, _ = shop()
    world.execute(session, "BEGIN", ORDER)
    lease = world.node(2).sql.leases.cached(None)
    world.wait(2 * LEASE_US / 1e6)
    assert lease.confirmed_ts > lease.not_before
    assert world.execute(session, "SELECT price FROM products WHERE code = 'c1'") == [(10,)]
    world.execute(session, "COMMIT")


@pytest.mark.quick
def test_a_reader_may_write_after_a_younger_writer_at_read_committed():
    world, older, younger, _ = shop()
    world.execute(older, READ_COMMITTED, PRICE)
    world.execute(younger, READ_COMMITTED, RAISE)
    committing = world.start(younger.execute("COMMIT"))
    world.execute(older, RAISE, "COMMIT")
    world.finish(committing)
    assert world.at(3, PRICE) == [(12,)]


def test_a_deadlock_through_the_commit_of_a_write_is_found():
    world, older, younger, _ = shop()
    world.execute(older, READ_COMMITTED, ORDER, "SELECT pg_advisory_xact_lock(2)")
    world.execute(younger, READ_COMMITTED, "SELECT pg_advisory_xact_lock(1)", RAISE)
    committing = world.start(younger.execute("COMMIT"))
    world.execute(older, "SELECT pg_advisory_xact_lock(1)", "COMMIT")
    assert committing.exception().code == "40P01"
    assert world.at(3, PRICE) == [(10,)]


def test_moving_a_table_in_and_out_under_writes_neither_stalls_nor_fails_its_users():
    world, *sessions = shop()
    durations_us = []

    async def repeat(session, *transactions):
        for statement in transactions * 6:
            began_us = world.loop.now_us
            for sql in (READ_COMMITTED, statement, "COMMIT"):
                await session.execute(sql)
                await asyncio.sleep(0.01)
            durations_us.append(world.loop.now_us - began_us)

    moves = [f"ALTER TABLE products SET TABLESPACE {name}" for name in ("pg_default", "txndb_reference")]
    tasks = [world.start(repeat(world.connect(2), *moves))]
    tasks += [world.start(repeat(session, RAISE, PRICE)) for session in sessions]
    for task in tasks:
        world.finish(task)
    assert max(durations_us) < 500_000
    assert world.at(1, PRICE) == [(10 + 18,)]
