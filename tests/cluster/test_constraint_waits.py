"""The checks of constraints make a writer wait only for those with which it can conflict (rule K13)."""

from itertools import permutations

import pytest

from tests.support.cluster.clients import OK, POSTGRES_18, WAITS, Client
from tests.support.cluster.lease_world import dispose_worlds, leased
from txndb.primitives.ids import make_timestamp

pytestmark = pytest.mark.slow

LEVELS = ("READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE")
STAY = "CREATE TABLE stay (room int, days numrange, {})"
PER_ROOM = STAY.format("EXCLUDE USING gist (room WITH =, days WITH &&)")
TEMPORAL = STAY.format("PRIMARY KEY (room, days WITHOUT OVERLAPS)")
BOOKINGS = {
    "per room": [PER_ROOM],
    "room last": [STAY.format("EXCLUDE USING gist (days WITH &&, room WITH =)")],
    "no equality": [STAY.format("EXCLUDE USING gist (days WITH &&)")],
    "temporal": [TEMPORAL],
    "partitioned": [TEMPORAL + " PARTITION BY LIST (room)", "CREATE TABLE rest PARTITION OF stay DEFAULT"],
    "colocated": [
        "CREATE TABLESPACE rooms WITH (bucket_count = 4)",
        STAY.format("id serial, PRIMARY KEY (room, id), EXCLUDE USING gist (room WITH =, days WITH &&)")
        + " TABLESPACE rooms",
    ],
}
PARENTS = ("CREATE TABLE p (a int, b int, PRIMARY KEY (a, b))", "INSERT INTO p VALUES (0, 1), (0, 2)")
CHILD = "CREATE TABLE c (id int, a int, b int, v int, PRIMARY KEY ({}), FOREIGN KEY (a, b) REFERENCES p ON DELETE {})"
CHILDREN = {
    "no index": [CHILD.format("id", "CASCADE")],
    "part of the primary key": [CHILD.format("a, id", "CASCADE")],
    "part of an index": [CHILD.format("id", "SET NULL"), "CREATE INDEX ON c (a)"],
}
TWO_CHILDREN = "INSERT INTO c VALUES (1, 0, 1), (2, 0, 2)"
TAGS = ("CREATE TABLE tag (id serial PRIMARY KEY, n int UNIQUE)", "INSERT INTO tag (n) VALUES (1)")


@pytest.fixture(autouse=True)
def _dispose():
    yield
    dispose_worlds()


def world_with(*schema, **options):
    world = leased(**options)
    world.at(1, *schema, POSTGRES_18)
    return world


def begin(world, levels=(LEVELS[0], LEVELS[0])):
    """Return one transaction on the leaseholder's node, and one on another."""
    return [Client(world, node, f"BEGIN ISOLATION LEVEL {level}") for node, level in enumerate(levels, 1)]


def book(days, room=1):
    return f"INSERT INTO stay VALUES ({room}, '{days}')"


def outcome_behind(one, other, sql, end="COMMIT"):
    """Return the outcome of a statement that has to wait until the first transaction ends."""
    assert other.send(sql) == WAITS
    one.do(end)
    return other.outcome()


@pytest.mark.parametrize("schema", BOOKINGS)
def test_bookings_wait_only_if_they_overlap(schema):
    one, other = begin(world_with(*BOOKINGS[schema]))
    one.do(book("[1,5)"))
    other.do(book("[10,15)", 2), book("[5,9)"))
    one.do(book("[15,20)", 2))
    assert outcome_behind(one, other, book("(,1]")) == "23P01"


@pytest.mark.parametrize("levels", [*permutations(LEVELS, 2), (LEVELS[2], LEVELS[2])], ids=" and ".join)
def test_overlapping_booking_waits_at_every_level(levels):
    one, other = begin(world_with(PER_ROOM), levels)
    one.do(book("[1,5)"))
    assert outcome_behind(one, other, book("[4,6)")) == "23P01"


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("INSERT INTO stay SELECT 1, numrange(g, g + 1) FROM generate_series(1, 70) g", book("[70,71)")),
        (book(f"[1.{'1' * 300}1,1.{'1' * 300}3)"), book(f"[1.{'1' * 300}2,2)")),
    ],
    ids=["many rows", "long bounds"],
)
def test_widened_guard_covers_its_rows(first, second):
    one, other = begin(world_with(PER_ROOM))
    one.do(first)
    assert outcome_behind(one, other, second) == "23P01"


@pytest.mark.parametrize(
    ("schema", "first", "second", "code"),
    [
        ([PER_ROOM], book("[1,5)"), book("[4,6)"), "23P01"),
        ([*PARENTS, CHILD.format("id", "NO ACTION")], TWO_CHILDREN, "DELETE FROM p", "23503"),
    ],
    ids=["booking", "child"],
)
def test_check_sees_the_former_holder_although_its_clock_is_behind(monkeypatch, schema, first, second, code):
    world = world_with(*schema)
    one, other = begin(world)
    clock = world.node(2).clock
    stale_ts = clock.snapshot_ts() + make_timestamp(1000)
    monkeypatch.setattr(type(clock), "snapshot_ts", lambda _: stale_ts)
    one.do(first)
    assert outcome_behind(one, other, second) == code


@pytest.mark.parametrize(("end", "outcome"), [("COMMIT", "23505"), ("ROLLBACK", OK)])
def test_duplicate_under_a_deferrable_constraint_waits(end, outcome):
    one, other = begin(world_with(STAY.format("UNIQUE (room) DEFERRABLE")))
    one.do(book("empty"))
    other.do(book("empty", 2))
    assert outcome_behind(one, other, book("empty"), end) == outcome


def test_skipped_booking_keeps_no_guard():
    world = world_with(PER_ROOM)
    one, other = begin(world)
    one.do(book("[1,5)"))
    assert outcome_behind(one, other, book("[4,9)") + " ON CONFLICT DO NOTHING") == OK
    one.do(book("[6,7)"))
    assert other.do("COMMIT", "SELECT count(*) FROM stay") == [(2,)]


VISIT = "CREATE TABLE visit (room int, days numrange, FOREIGN KEY (room, PERIOD days) REFERENCES stay)"


def test_child_with_a_period_does_not_block_new_parents():
    clients = begin(world_with(TEMPORAL, VISIT, book("[1,5)")))
    for client in clients:
        client.do("INSERT INTO visit VALUES (1, '[2,3)')")
    for client, days in zip(clients, ("[5,6)", "[6,7)"), strict=True):
        client.do(book(days), "COMMIT")


def visit(days):
    return f"INSERT INTO visit VALUES (1, '{days}')"


@pytest.mark.parametrize(
    "schema",
    [
        [TEMPORAL, VISIT, "CREATE INDEX ON visit (room)"],
        [
            STAY.format("UNIQUE (room, days WITHOUT OVERLAPS)"),
            VISIT.replace("stay", "stay (room, PERIOD days)"),
        ],
        [
            *BOOKINGS["partitioned"],
            VISIT + " PARTITION BY LIST (room)",
            "CREATE TABLE visits (days numrange, room int)",
            "ALTER TABLE visit ATTACH PARTITION visits DEFAULT",
        ],
    ],
    ids=["indexed", "unique", "partitioned"],
)
def test_child_keeps_only_the_periods_that_it_overlaps(schema):
    one, other = begin(world_with(*schema, *map(book, ("[1,5.0)", "[5,6)", "[6,7)")), visit("[1,2)")))
    one.do("UPDATE visit SET days = '[2,5)'")
    other.do(visit("[1,3)"), "DELETE FROM stay WHERE days = '[5,6)'")
    one.do("DELETE FROM stay WHERE days = '[6,7)'")
    assert outcome_behind(one, other, "UPDATE stay SET days = '[1,4)' WHERE days = '[1,5)'") == "23503"


@pytest.mark.parametrize("level", LEVELS[::2])
def test_child_locks_the_period_that_replaces_its_parent_while_it_waits(level):
    one, other = begin(world_with(TEMPORAL, VISIT, book("[1,5)")), (LEVELS[0], level))
    one.do("UPDATE stay SET days = '[1,4)'")
    assert outcome_behind(one, other, visit("[2,3)")) == OK
    assert outcome_behind(other, one, "DELETE FROM stay") == "23503"


def test_removal_of_a_period_waits_for_the_deletion_of_its_child():
    one, other = begin(world_with(TEMPORAL, VISIT, book("[1,5)"), visit("[2,3)")))
    one.do("DELETE FROM visit")
    assert outcome_behind(one, other, "DELETE FROM stay") == OK


def test_uncommitted_foreign_key_with_a_period_keeps_its_parents():
    world = world_with(TEMPORAL, book("[1,5)"))
    one = Client(world, 1, "BEGIN", VISIT, "INSERT INTO visit VALUES (1, '[2,3)')")
    other = Client(world, 2)
    assert other.send("DELETE FROM stay") == WAITS
    assert (one.send("COMMIT", within_s=5), other.outcome(5)) == (OK, "23503")


def test_pipeline_of_do_nothing_keeps_only_the_locks_of_its_new_rows():
    world = world_with(*TAGS)
    one, other = begin(world)
    ensure = "INSERT INTO tag (n) VALUES ($1) ON CONFLICT DO NOTHING"
    world.run(other.connection.pipeline(ensure, [(n % 5,) for n in range(2, 22)]))
    assert other.do("SELECT n FROM tag ORDER BY id") == [(1,), (2,), (3,), (4,), (0,)]
    one.do("DELETE FROM tag")
    assert outcome_behind(other, one, "INSERT INTO tag (n) VALUES (3)") == "23505"


@pytest.mark.parametrize("level", LEVELS[:2])
@pytest.mark.parametrize("rows", ["VALUES (1)", "VALUES (1), ({})", "SELECT unnest(ARRAY[{}, 1, 1])"])
def test_do_nothing_keeps_no_lock_on_an_existing_key(rows, level):
    world = world_with(*TAGS)
    for new, client in enumerate(begin(world, (level, level)), 2):
        client.do(f"INSERT INTO tag (n) {rows.format(new)} ON CONFLICT DO NOTHING")
    Client(world, 3, "DELETE FROM tag")


@pytest.mark.parametrize(
    ("first", "inserted"),
    [("INSERT INTO tag (n) VALUES (1), (2) ON CONFLICT DO NOTHING", [3]), ("DELETE FROM tag", [1, 2, 3])],
)
def test_do_nothing_waits_for_a_key_that_is_being_taken_or_freed(first, inserted):
    one, other = begin(world_with(*TAGS))
    one.do(first)
    ensure = "INSERT INTO tag (n) VALUES (1), (2), (3) ON CONFLICT (n) DO NOTHING RETURNING n"
    assert outcome_behind(one, other, ensure) == OK
    assert [n for (n,) in other.rows] == inserted
    assert outcome_behind(other, one, "INSERT INTO tag (n) VALUES (3)") == "23505"


@pytest.mark.parametrize("is_older", [True, False])
def test_do_nothing_skips_a_locked_row_instead_of_deadlocking(is_older):
    world = world_with("CREATE TABLE job (id int PRIMARY KEY)", "INSERT INTO job VALUES (1), (2)")
    clients = list(begin(world))
    inserter, other = clients if is_older else reversed(clients)
    inserter.do("SELECT FROM job WHERE id = 1 FOR UPDATE")
    other.do("SELECT FROM job WHERE id = 2 FOR UPDATE")
    assert other.send("DELETE FROM job WHERE id = 1") == WAITS
    assert (
        inserter.send("INSERT INTO job VALUES (2), (3) ON CONFLICT DO NOTHING RETURNING id", within_s=4) == OK
    )
    assert inserter.rows == [(3,)]
    inserter.do("COMMIT")
    assert other.outcome() == OK
    assert other.do("COMMIT", "DELETE FROM job RETURNING id") == [(2,), (3,)]


def test_do_nothing_sees_a_deletion_that_commits_after_it_has_given_way():
    world = world_with("CREATE TABLE job (id int PRIMARY KEY)", "INSERT INTO job VALUES (1), (2)")
    inserter, other = begin(world)
    ensure = "INSERT INTO job VALUES (2) ON CONFLICT DO NOTHING RETURNING id"
    inserter.do("SELECT pg_advisory_lock(1)")
    assert other.send("DELETE FROM job WHERE id = 2", "SELECT pg_advisory_lock(1)", "COMMIT") == WAITS
    assert (inserter.send(ensure, within_s=4), inserter.rows) == (OK, [])
    inserter.do("SELECT pg_advisory_unlock(1)")
    assert other.outcome() == OK
    assert inserter.do(ensure, "COMMIT", "TABLE job") == [(1,), (2,)]


@pytest.mark.parametrize("schema", CHILDREN)
def test_deleting_a_parent_locks_only_its_own_children(schema):
    one, other = begin(world_with(*PARENTS, *CHILDREN[schema], TWO_CHILDREN))
    other.do("UPDATE c SET v = 1 WHERE id = 2")
    one.do("DELETE FROM p WHERE b = 1")
    other.do("DELETE FROM p WHERE b = 2")
    assert outcome_behind(one, other, "INSERT INTO c VALUES (3, 0, 1)") == "23503"


@pytest.mark.parametrize("schema", CHILDREN)
@pytest.mark.parametrize(("change", "left"), [("id = 0", [2]), ("b = 2", [2, 2])])
def test_action_follows_a_child_that_changes_while_it_waits(schema, change, left):
    one, other = begin(world_with(*PARENTS, *CHILDREN[schema], TWO_CHILDREN))
    one.do(f"UPDATE c SET {change} WHERE id = 1")
    assert outcome_behind(one, other, "DELETE FROM p WHERE b = 1") == OK
    assert [b for (b,) in other.do("COMMIT", "SELECT b FROM c WHERE b > 0")] == left


def test_action_follows_a_child_into_another_partition():
    world = world_with(
        *PARENTS,
        CHILD.format("id", "CASCADE") + " PARTITION BY LIST (id)",
        "CREATE TABLE c0 PARTITION OF c FOR VALUES IN (0)",
        "CREATE TABLE c1 PARTITION OF c DEFAULT",
        TWO_CHILDREN,
    )
    one, other = begin(world)
    one.do("UPDATE c SET id = 0 WHERE id = 1")
    assert outcome_behind(one, other, "DELETE FROM p WHERE b = 1") == OK
    assert other.do("COMMIT", "SELECT b FROM c") == [(2,)]


@pytest.mark.parametrize("is_partitioned", [False, True])
def test_merge_locks_only_the_rows_that_it_matches(is_partitioned):
    table = "CREATE TABLE m (k int, v int)"
    schema = [table + " PARTITION BY LIST (k)", "CREATE TABLE rest PARTITION OF m DEFAULT"]
    one, other = begin(
        world_with(*(schema if is_partitioned else [table]), "INSERT INTO m VALUES (1, 0), (2, 0)")
    )
    merge = """MERGE INTO m USING unnest(ARRAY[{}]) s ON k = s
        WHEN MATCHED THEN UPDATE SET v = v + 1 WHEN NOT MATCHED THEN INSERT VALUES (s, 0)"""
    one.do(merge.format("1, 3"))
    other.do(merge.format("2"))
    assert outcome_behind(one, other, merge.format("1")) == OK
    assert other.do("SELECT v FROM m ORDER BY k") == [(2,), (1,), (0,)]


@pytest.mark.parametrize(
    ("query", "locked"),
    [
        ("SELECT v FROM t JOIN unnest(ARRAY[2]) s ON k + 0 = s FOR UPDATE OF t", [2]),
        ("SELECT b.v FROM t a, t b WHERE a.k * 2 = b.k + 4 AND a.k > b.k FOR SHARE", [2, 3]),
        (
            "SELECT b.v FROM t a, t b WHERE a.k * 2 = b.k + 4 AND a.k > b.k FOR SHARE OF a FOR UPDATE OF b",
            [2, 3],
        ),
        ("SELECT v FROM (SELECT v, k - 2 AS d FROM t) s ORDER BY abs(d) LIMIT 1 FOR UPDATE", [2]),
        (
            "MERGE INTO t USING (SELECT) s ON true WHEN MATCHED AND k = 1 THEN DO NOTHING "
            "WHEN MATCHED AND 1 / (k - 1) = 1 THEN UPDATE SET v = v RETURNING v",
            [2],
        ),
        ("SELECT v FROM t WHERE k + 0 IN (SELECT min(k) + 1 FROM t) FOR UPDATE", [2]),
        ("SELECT v FROM t ORDER BY abs(k - 2) LIMIT 1 FOR UPDATE", [2]),
        ("SELECT v FROM (SELECT * FROM t ORDER BY v FOR UPDATE) s WHERE k = 2", [2]),
        ("SELECT v FROM t ORDER BY k + 0 LIMIT 1 OFFSET 1 FOR UPDATE", [1, 2]),
        (
            "UPDATE t SET v = v WHERE k = (SELECT k FROM t ORDER BY abs(k - 2) LIMIT 1 FOR UPDATE) RETURNING v",
            [2],
        ),
        ("SELECT v FROM (SELECT * FROM t FOR UPDATE) s ORDER BY abs(k - 2) LIMIT 1 FOR UPDATE", [1, 2, 3, 4]),
    ],
)
def test_locking_clause_locks_the_rows_that_remain_after_joins_and_sorts(query, locked):
    one, other = begin(world_with("INSERT INTO t VALUES (2, 20), (3, 30), (4, 40)"))
    one.do("UPDATE t SET v = 21 WHERE k = 2")
    assert outcome_behind(one, other, query) == OK
    assert other.rows == [(21,)]
    free = one.do("SELECT k FROM t FOR UPDATE SKIP LOCKED")
    assert [k for k in range(1, 5) if (k,) not in free] == locked


def test_for_update_blocks_references_only_to_the_rows_that_it_returns():
    one, other = begin(
        world_with(*TAGS, "INSERT INTO tag (n) VALUES (2)", "CREATE TABLE c (n int REFERENCES tag (n))")
    )
    one.do("SELECT FROM tag WHERE n > 0 ORDER BY -n LIMIT 1 FOR UPDATE")
    other.do("INSERT INTO c VALUES (1)")
    assert outcome_behind(one, other, "INSERT INTO c VALUES (2)") == OK


@pytest.mark.quick
def test_upsert_waits_for_another_unique_key_only_if_it_inserts():
    one, other = begin(world_with(*TAGS))
    one.do("INSERT INTO tag VALUES (2, 2)")
    upsert = "INSERT INTO tag VALUES {} ON CONFLICT (id) DO UPDATE SET id = tag.id + 10"
    other.do(upsert.format("(1, 2)"))
    assert outcome_behind(one, other, upsert.format("(11, 3), (11, 2)")) == "23505"


@pytest.mark.parametrize("levels", [*permutations((LEVELS[0], LEVELS[2]))], ids=" and ".join)
def test_checks_that_read_only_neighbors_wait_for_each_other(levels):
    earlier = [book(f"[{day},{day + 1})") for day in range(6)]
    one, other = begin(world_with(PER_ROOM, *earlier), levels)
    one.do(book("[10,15)"))
    assert outcome_behind(one, other, book("[12,13)")) == "23P01"
