"""What a statement keeps when the server runs it again (rule Y12), and a query that never needs that."""

import pytest

from tests.support.cluster.lease_world import leased

pytestmark = pytest.mark.slow

SCHEMA = (
    "CREATE SEQUENCE numbers",
    "CREATE TABLE log (id bigint DEFAULT nextval('numbers'), k int PRIMARY KEY)",
    "CREATE FUNCTION slowly() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_sleep(1); RETURN NEW; END $$",
    "CREATE TRIGGER slowly AFTER INSERT OR UPDATE ON log FOR EACH ROW EXECUTE FUNCTION slowly()",
)


def restart(statement, *meanwhile, node=1, before=()):
    """Run a statement that writes row 1 of `log`, and abort it once with an older transaction that runs `meanwhile`."""
    world = leased()
    world.at(1, *SCHEMA, "SELECT nextval('numbers')")
    older = world.connect(1)
    world.execute(older, "SET deadlock_timeout = '1ms'", "BEGIN", "UPDATE t SET v = 0")
    retries = world.node(node).sql.services.statements
    retry_count = retries.retry_count
    session = world.connect(node)
    for earlier in before:
        world.execute(session, earlier)
    running = world.start(session.execute(statement))
    world.wait(0.5)
    world.execute(older, "SELECT FROM log FOR UPDATE", *meanwhile, "COMMIT")
    world.finish(running)
    assert retries.retry_count > retry_count
    return world.at(1, "SELECT id FROM log WHERE k = 1")[0][0], world.at(1, "SELECT nextval('numbers')")[0][0]


@pytest.mark.parametrize("node", [1, 2], ids=["on the source", "on another node"])
def test_plain_insert_keeps_its_id_although_others_have_drawn_since(node):
    assert restart("INSERT INTO log (k) VALUES (1)", "SELECT nextval('numbers')", node=node) == (2, 4)


def test_statement_that_reads_first_keeps_its_id_if_nobody_has_drawn_since():
    assert restart(
        "INSERT INTO log (k) SELECT k FROM generate_series(1, 1) k WHERE NOT EXISTS (TABLE log)"
    ) == (2, 3)


@pytest.mark.parametrize(
    "statement",
    [
        "INSERT INTO log (k) SELECT k FROM generate_series(1, 1) k WHERE NOT EXISTS (TABLE log)",
        "DO $$ BEGIN PERFORM pg_advisory_xact_lock(1); INSERT INTO log (k) VALUES (1); END $$",
    ],
    ids=["read", "advisory lock"],
)
def test_id_that_follows_a_read_or_a_lock_is_drawn_anew_after_a_later_one(statement):
    assert restart(statement, "SELECT nextval('numbers')") == (4, 5)


def test_kept_id_is_dropped_if_the_counter_has_been_set_back():
    statement = "INSERT INTO log (k) SELECT k FROM generate_series(1, 1) k WHERE NOT EXISTS (TABLE log)"
    assert restart(statement, "SELECT setval('numbers', 1)", "SELECT nextval('numbers')") == (3, 4)


def test_statement_that_sets_the_counter_draws_after_that():
    statement = "DO $$ BEGIN PERFORM setval('numbers', 10); INSERT INTO log (k) VALUES (1); END $$"
    assert restart(statement) == (11, 12)


@pytest.mark.parametrize("begin", ["SELECT 1", "BEGIN READ ONLY", "BEGIN"])
def test_query_that_reads_no_table_outlasts_its_catalog_lease(begin):
    world = leased()
    session = world.connect(2)
    world.execute(session, begin)
    running = world.start(session.execute("SELECT repeat('x', 1), pg_sleep(20)"))
    world.wait(0.5)
    world.at(1, "CREATE TABLE other (k int)")
    assert len(world.finish(running).rows) == 1
    assert world.loop.now_us < 35_000_000  # It has run only once.


@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"])
def test_table_from_a_delete_gets_the_row_that_it_has_waited_for(level):
    world = leased()
    writer, mover = world.connect(2), world.connect(3)
    world.execute(writer, "BEGIN", "UPDATE t SET v = 11")
    world.execute(mover, f"BEGIN ISOLATION LEVEL {level}")
    moving = world.start(mover.execute("CREATE TABLE moved AS WITH m AS (DELETE FROM t RETURNING v) TABLE m"))
    world.wait(0.5)
    world.execute(writer, "COMMIT")
    world.finish(moving)
    assert world.execute(mover, "COMMIT", "SELECT v, (SELECT count(*) FROM t) FROM moved") == [(11, 0)]


def test_id_that_a_trigger_draws_for_a_locked_row_is_drawn_anew_after_a_later_one():
    world = leased()
    world.at(
        1,
        *SCHEMA,
        "CREATE FUNCTION stamp() RETURNS trigger LANGUAGE plpgsql "
        "AS $$ BEGIN NEW.id := nextval('numbers'); RETURN NEW; END $$",
        "CREATE TRIGGER stamp BEFORE UPDATE ON log FOR EACH ROW EXECUTE FUNCTION stamp()",
        "INSERT INTO log (k) VALUES (1)",
    )
    older = world.connect(1)
    world.execute(older, "SET deadlock_timeout = '1ms'", "BEGIN", "UPDATE t SET v = 0")
    upsert = "INSERT INTO log VALUES (0, 1) ON CONFLICT (k) DO UPDATE SET k = 1 RETURNING id"
    running = world.start(world.connect(1).execute(upsert))
    world.wait(0.5)
    assert world.execute(older, "UPDATE log SET k = 1 RETURNING id") == [(3,)]
    world.execute(older, "COMMIT")
    assert world.finish(running).rows == [(4,)]


@pytest.mark.quick
def test_value_that_an_after_trigger_draws_is_drawn_anew_after_a_later_one():
    trigger = (
        "CREATE FUNCTION draw() RETURNS trigger LANGUAGE plpgsql "
        "AS $$ DECLARE id bigint := nextval('numbers'); BEGIN RETURN NULL; END $$",
        "CREATE TRIGGER draw AFTER INSERT ON log FOR EACH ROW EXECUTE FUNCTION draw()",
    )
    assert restart("INSERT INTO log (k) VALUES (1)", "SELECT nextval('numbers')", before=trigger) == (2, 6)


@pytest.mark.parametrize("current", ["currval('numbers')", "lastval()"])
def test_second_run_finds_the_current_value_from_before_the_statement(current):
    statement = f"INSERT INTO log VALUES ({current} * 100 + nextval('numbers'), 1)"
    assert restart(statement, before=["SELECT nextval('numbers')"]) == (203, 4)
