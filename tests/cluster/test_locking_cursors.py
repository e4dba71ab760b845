"""A cursor with a locking clause locks each row when it is fetched, beside the transactions of another node."""

import pytest

from tests.support.cluster.clients import OK, POSTGRES_18, WAITS, Client
from tests.support.cluster.lease_world import LeaseWorld, dispose_worlds

pytestmark = pytest.mark.slow

JOB_COUNT = 300
QUEUE = "SELECT id, state FROM jobs WHERE state <> 'done' ORDER BY id"
TABLES = {
    "plain": ["CREATE TABLE jobs (id int PRIMARY KEY, state text, code int UNIQUE)"],
    "without a key": ["CREATE TABLE jobs (id int, state text, code int)"],
    "partitioned": [
        "CREATE TABLE jobs (id int PRIMARY KEY, state text, code int) PARTITION BY HASH (id)",
        "CREATE TABLE even PARTITION OF jobs FOR VALUES WITH (MODULUS 2, REMAINDER 0)",
        "CREATE TABLE odd PARTITION OF jobs FOR VALUES WITH (MODULUS 2, REMAINDER 1)",
    ],
    "partitioned without a key": [
        "CREATE TABLE jobs (id int, state text, code int) PARTITION BY RANGE (id)",
        "CREATE TABLE rest PARTITION OF jobs DEFAULT",
    ],
    "co-located": [
        "CREATE TABLESPACE together WITH (bucket_count = 4)",
        "CREATE TABLE jobs (id int PRIMARY KEY, state text, code int) TABLESPACE together",
    ],
    "hash-sharded": ["CREATE TABLE jobs (id int PRIMARY KEY USING HASH, state text, code int)"],
}


def make_world(table="plain"):
    world = LeaseWorld()
    rows = f"INSERT INTO jobs SELECT id, 'new', id FROM generate_series(1, {JOB_COUNT}) id"
    world.at(1, *TABLES[table], rows, POSTGRES_18)
    return world


@pytest.fixture(autouse=True)
def _dispose():
    yield
    dispose_worlds()


def locked_ids(world):
    free = {id_ for (id_,) in world.at(3, "SELECT id FROM jobs FOR UPDATE SKIP LOCKED")}
    return [id_ for (id_,) in world.at(3, "SELECT id FROM jobs ORDER BY id") if id_ not in free]


def declare(world, query, level="READ COMMITTED"):
    return Client(world, 2, f"BEGIN ISOLATION LEVEL {level}", f"DECLARE c CURSOR FOR {query}")


@pytest.mark.parametrize(
    ("level", "clause"),
    [
        ("READ COMMITTED", "FOR UPDATE"),
        ("READ COMMITTED", "LIMIT 50 FOR SHARE NOWAIT"),
        ("READ COMMITTED", "FOR KEY SHARE"),
        ("READ COMMITTED", "FOR UPDATE SKIP LOCKED"),
        ("REPEATABLE READ", "LIMIT 50 FOR NO KEY UPDATE"),
        ("SERIALIZABLE", "FOR UPDATE SKIP LOCKED"),
    ],
)
def test_only_fetched_rows_are_locked(level, clause):
    world = make_world()
    worker = declare(world, f"{QUEUE} {clause}", level)
    assert locked_ids(world) == []
    assert worker.do("FETCH c") == [(1, "new")]
    worker.do("UPDATE jobs SET state = 'done' WHERE CURRENT OF c")
    assert locked_ids(world) == [1]
    assert worker.do("MOVE c", "FETCH 2 c") == [(3, "new"), (4, "new")]
    assert locked_ids(world) == [1, 2, 3, 4]
    worker.do("COMMIT")


@pytest.mark.parametrize("table", TABLES)
def test_fetch_waits_and_returns_the_newest_version_if_it_still_matches(table):
    world = make_world(table)
    worker = declare(world, f"{QUEUE} LIMIT 3 FOR UPDATE")
    other = Client(
        world, 3, "BEGIN", "UPDATE jobs SET state = 'done' WHERE id = 2", "DELETE FROM jobs WHERE id = 3"
    )
    other.do("UPDATE jobs SET state = 'urgent' WHERE id = 4", "INSERT INTO jobs VALUES (0, 'late')")
    assert worker.do("FETCH c") == [(1, "new")]
    assert worker.send("FETCH ALL c") == WAITS
    other.do("COMMIT")
    assert (worker.outcome(), worker.rows) == (OK, [(4, "urgent"), (5, "new")])
    assert locked_ids(world) == [1, 2, 4, 5]


@pytest.mark.parametrize("level", ["READ COMMITTED", "SERIALIZABLE"])
@pytest.mark.parametrize("limit", ["", "LIMIT 2"])
def test_skip_locked_passes_the_rows_that_others_have_taken_since(level, limit):
    world = make_world()
    worker = declare(world, f"{QUEUE} {limit} FOR UPDATE SKIP LOCKED", level)
    worker.do("UPDATE jobs SET code = NULL WHERE id = 300")
    world.at(3, "UPDATE jobs SET state = CASE id WHEN 1 THEN 'done' ELSE 'urgent' END WHERE id IN (1, 250)")
    Client(world, 3, "BEGIN", "SELECT FROM jobs WHERE id BETWEEN 2 AND 249 FOR UPDATE")
    free = [(250, "urgent"), (251, "new"), (252, "new"), (253, "new")]
    if level == "SERIALIZABLE":
        del free[0]
    assert worker.do("FETCH 2 c") == free[:2]
    assert worker.do("FETCH c") == ([] if limit else [free[2]])


@pytest.mark.parametrize(
    ("level", "clause", "error"),
    [
        ("REPEATABLE READ", "FOR UPDATE", "40001"),
        ("REPEATABLE READ", "FOR SHARE SKIP LOCKED", "40001"),
        ("READ COMMITTED", "FOR UPDATE NOWAIT", "55P03"),
    ],
)
def test_only_the_fetch_of_a_conflicting_row_fails(level, clause, error):
    world = make_world()
    worker = declare(world, f"{QUEUE} {clause}", level)
    other = Client(world, 3, "BEGIN", "UPDATE jobs SET state = 'urgent' WHERE id = 2")
    if error == "40001":
        other.do("COMMIT")
    assert worker.do("FETCH c") == [(1, "new")]
    assert worker.send("FETCH c") == error


def test_changed_row_of_a_join_gives_each_of_its_results_once():
    world = make_world()
    world.at(
        1, "CREATE TABLE steps AS SELECT job, step FROM generate_series(1, 2) job, generate_series(1, 2) step"
    )
    query = "SELECT id, state, step FROM jobs JOIN steps ON job = id ORDER BY id, step FOR UPDATE OF jobs"
    worker = declare(world, query)
    world.at(3, "UPDATE jobs SET state = 'urgent' WHERE id = 1")
    rows = [row for _ in range(5) for row in worker.do("FETCH c")]
    assert rows == [(1, "urgent", 1), (1, "urgent", 2), (2, "new", 1), (2, "new", 2)]


def test_fetched_row_blocks_the_children_of_its_unique_key():
    world = make_world()
    world.at(1, "CREATE TABLE notes (code int REFERENCES jobs (code))")
    declare(world, f"{QUEUE} FOR UPDATE").do("FETCH c")
    assert Client(world, 3).send("INSERT INTO notes VALUES (2)") == OK
    assert Client(world, 3).send("INSERT INTO notes VALUES (1)") == WAITS


@pytest.mark.parametrize(
    ("loop", "locked_count"),
    [
        (f"FOR job IN {QUEUE} FOR UPDATE SKIP LOCKED LOOP EXIT; END LOOP", 10),
        (f"FOR job IN EXECUTE $q${QUEUE} FOR UPDATE$q$ LOOP EXIT WHEN job.id = 11; END LOOP", 60),
        ("FOR job IN queue LOOP EXIT WHEN job.id = 2; END LOOP", 2),
        ("OPEN queue; FETCH queue INTO job", 1),
    ],
    ids=["query", "dynamic query", "cursor", "fetch"],
)
def test_loop_locks_as_many_rows_as_in_postgresql(loop, locked_count):
    world = make_world()
    Client(
        world,
        2,
        "BEGIN",
        f"DO $$ DECLARE job record; queue CURSOR FOR {QUEUE} FOR UPDATE; BEGIN {loop}; END $$",
    )
    assert locked_ids(world) == list(range(1, locked_count + 1))


@pytest.mark.parametrize("wait", ["", "NOWAIT"])
def test_with_ties_locks_only_its_rows(wait):
    world = make_world()
    query = f"SELECT id FROM jobs ORDER BY id / 3 OFFSET 1 FETCH FIRST 2 ROWS WITH TIES FOR UPDATE {wait}"
    assert len(Client(world, 2, "BEGIN").do(query)) == 4
    assert locked_ids(world) == [1, 2, 3, 4, 5]


@pytest.mark.parametrize(
    "query",
    [
        "SELECT id FROM jobs WHERE id % 2 = 1 OR id IN (TABLE ready)",
        "SELECT id FROM jobs WHERE id % 2 = 1 OR id = (SELECT min(id) FROM ready)",
        "SELECT id FROM jobs WHERE id % 2 = 1 OR is_ready(id)",
        "WITH r AS MATERIALIZED (TABLE ready) SELECT id FROM jobs WHERE id % 2 = 1 OR id IN (TABLE r)",
    ],
)
def test_cursor_with_limit_does_not_see_later_writes_to_other_tables(query):
    world = make_world()
    is_ready = "CREATE FUNCTION is_ready(int) RETURNS bool STABLE RETURN $1 IN (TABLE ready)"
    world.at(1, "CREATE TABLE ready (id int)", is_ready)
    worker = declare(world, f"{query} ORDER BY id LIMIT 3 FOR UPDATE SKIP LOCKED")
    Client(world, 3, "BEGIN", "SELECT FROM jobs WHERE id = 3 FOR UPDATE")
    assert worker.do("FETCH c") == [(1,)]
    assert worker.do("INSERT INTO ready VALUES (2)", "FETCH ALL c") == [(5,), (7,)]


@pytest.mark.quick
def test_serializable_cursor_skips_a_row_whose_place_in_the_order_has_changed():
    world = make_world()
    query = "SELECT id FROM jobs ORDER BY code + 0 LIMIT 3 FOR UPDATE SKIP LOCKED"
    worker = declare(world, query, "SERIALIZABLE")
    assert worker.do("FETCH c") == [(1,)]
    world.at(3, "UPDATE jobs SET code = 1000 WHERE id = 2")
    assert worker.do("FETCH ALL c") == [(3,), (4,)]
