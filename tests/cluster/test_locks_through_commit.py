"""Every lock lasts until its transaction's commit timestamp, also one that is not written (rules M4 and M8).

Node 1 leads all ranges at first. The transaction under test runs on node 2, and its rivals on node 3.
"""

import pytest

from tests.support.cluster.clients import OK, POSTGRES_18, WAITS, Client
from tests.support.cluster.lease_world import LeaseWorld, dispose_worlds
from txndb.exceptions import RetryError
from txndb.ranges import api
from txndb.ranges.lockitems import existence_key_of
from txndb.txn.commit import write_set
from txndb.txn.state import CommitProtocol

pytestmark = pytest.mark.slow

CLOSE = (
    "BEGIN",
    "SELECT FROM parent WHERE k = 1 FOR UPDATE",
    "UPDATE parent SET is_open = false WHERE k = 1",
)
ADD_CHILD = "INSERT INTO child SELECT k FROM parent WHERE k = 1 AND is_open FOR KEY SHARE"
LAST_KEY = b"\xf0"
SMALL_WRITE = "INSERT INTO archive VALUES (1, 'x')"


def make_world():
    world = LeaseWorld(watched=True)
    world.at(
        1,
        "CREATE TABLE parent (k int PRIMARY KEY, is_open bool)",
        "INSERT INTO parent SELECT k, true FROM generate_series(1, 3) k",
        "CREATE TABLE child (k int REFERENCES parent)",
        "CREATE TABLE archive (k int PRIMARY KEY, body text)",
        "ALTER TABLE archive SPLIT AT VALUES (0)",
        POSTGRES_18,
    )
    return world


@pytest.fixture(autouse=True)
def _dispose():
    yield
    dispose_worlds()


def open_attempt(world):
    (attempt,) = (attempt for attempt in world.node(2).transactions.values() if attempt.buffer.has_writes)
    return attempt


def writes_archive(request):
    return isinstance(request, api.Prepare) and request.anchor not in dict(request.writes)


def lose_unprepared_locks(world):
    world.forbid_reclaim()
    world.hosts[0].kill()
    world.wait(2.5)


def test_small_commit_blocks_children_until_its_timestamp():
    world = make_world()
    world.run(
        world.node(3).sender.send(
            LAST_KEY, api.TransferLease(LAST_KEY, 3), world.node(3).sender.deadline_us()
        )
    )
    closer = Client(world, 2, *CLOSE, SMALL_WRITE)
    child = Client(world, 3, "BEGIN", "SELECT FROM child")
    protocol = open_attempt(world).state
    late_prepare = world.hold_requests(2, writes_archive)
    assert closer.send("COMMIT", within_s=0.1) == WAITS
    lose_unprepared_locks(world)
    assert child.send("INSERT INTO child VALUES (1)", "COMMIT") == WAITS
    world.at(3, "TABLE archive")  # The read pushes the commit timestamp.
    late_prepare.set()
    assert (closer.outcome(5), child.outcome(5)) == (OK, OK)
    assert world.promises.locks.violations() == []
    assert protocol.protocol is CommitProtocol.PARALLEL


def test_large_commit_fails_if_a_child_has_passed_it(monkeypatch):
    world = make_world()
    monkeypatch.setattr(write_set, "ENTRY_WRITES_MAX", 8)
    closer = Client(world, 2, *CLOSE, "INSERT INTO archive SELECT generate_series(1, 20)")
    child = Client(world, 3, "SELECT FROM child")
    late_bound = world.hold_requests(2, lambda request: isinstance(request, api.FixBound))
    assert closer.send("COMMIT", within_s=0.1) == WAITS
    lose_unprepared_locks(world)
    assert child.send(ADD_CHILD, within_s=2) == OK
    late_bound.set()
    outcome = closer.outcome(5)
    assert world.promises.locks.violations() == []
    assert outcome == "40001"
    assert world.at(3, "SELECT is_open FROM parent JOIN child USING (k)") == [(True,)]


@pytest.mark.parametrize("other_keys", [[], [LAST_KEY]], ids=["one range", "two ranges"])
def test_lock_between_two_written_keys_is_validated(other_keys):
    """The middle key of a request that only locks ends up in another range, which then loses the lock."""
    world = make_world()
    node = world.node(2)
    first, last, unwritten = (b"\x80" + name for name in (b"a", b"b", b"z"))

    async def commit_after_loss():
        await node.split_range(b"\x81")
        txn = node.begin()
        await txn.lock([first, unwritten, last])
        for key in (first, last, *other_keys):
            txn.put(key, b"value")
        await node.split_range(unwritten)
        await node.sender.send(
            unwritten, api.Release(txn.attempt.meta, b"", unwritten), node.sender.deadline_us()
        )
        await txn.commit()

    with pytest.raises(RetryError):
        world.run(commit_after_loss())


def test_commit_that_locks_and_writes_a_parent_stays_parallel():
    world = make_world()
    world.at(1, "CREATE SEQUENCE numbers")
    for lock in ("SELECT FROM parent WHERE k = 1 FOR UPDATE", "INSERT INTO child VALUES (1)"):
        client = Client(world, 2, "BEGIN", lock, "UPDATE parent SET is_open = true WHERE k = 1")
        client.do("INSERT INTO archive VALUES (nextval('numbers'))")
        state = open_attempt(world).state
        client.do("COMMIT")
        assert state.protocol is CommitProtocol.PARALLEL


@pytest.mark.quick
def test_lock_beyond_the_end_of_its_rows_range_is_validated_instead():
    world = make_world()
    closer = Client(world, 2, *CLOSE, SMALL_WRITE)
    attempt = open_attempt(world)
    row_key = min(attempt.footprint.exclusive)
    world.run(world.node(1).split_range(existence_key_of(row_key)))
    closer.do("COMMIT")
    assert attempt.state.protocol is CommitProtocol.TWO_PHASE
    assert world.at(3, "SELECT is_open FROM parent WHERE k = 1") == [(False,)]


def test_successor_is_not_taken_for_dead_while_the_prepared_writes_are_dropped():
    world = make_world()
    world.at(1, "CREATE INDEX ON archive (body)", "INSERT INTO archive VALUES (1, 'old')")
    reader = Client(world, 3, "BEGIN ISOLATION LEVEL SERIALIZABLE", "SET txndb.reader_yield_after = -1")
    reader.do("SELECT k FROM archive WHERE body = 'new'")
    writer = Client(world, 2, *CLOSE, "UPDATE archive SET body = 'new' WHERE k = 1")
    slow_drop = world.hold_requests(2, lambda request: isinstance(request, api.Resolve))
    assert writer.send("COMMIT", within_s=4) == WAITS
    assert open_attempt(world).successor is not None
    slow_drop.set()
    reader.do("COMMIT")
    assert writer.outcome(5) == OK, writer.error.detail
