"""Loops, triggers and functions that share their requests have the effects of running one by one."""

from random import Random

import pytest

import txndb
from tests.support.cluster.lease_world import LeaseWorld
from tests.support.fuzz.budget import seeds
from tests.support.sql import routine_scripts as scripts
from tests.support.sql.harness import Database, run_async
from txndb.exceptions import TxndbError
from txndb.ranges import api

pytestmark = pytest.mark.slow

LEVELS = ("SERIALIZABLE", "READ COMMITTED", "REPEATABLE READ")


def draw_script(rng):
    layout = rng.choice(sorted(scripts.ITEM_LAYOUTS))
    script = ["CREATE ROLE reader", *scripts.TABLES, *scripts.ITEM_LAYOUTS[layout]]
    for level in LEVELS:
        script.append(f"SET default_transaction_isolation = '{level}'")
        for _ in range(3):
            script += [*scripts.draw_loop(rng), *scripts.draw_triggers(rng, in_any_order=False)]
            script += [f"{query} ORDER BY id" for query in scripts.CONTENTS]
        script += scripts.draw_calls(rng, "reader")
    return script


async def transcript(script, sharing):
    session = await Database().session()
    await session.execute(f"SET txndb.batch_statements = {sharing}")
    lines = []
    for sql in script:
        try:
            result = await session.execute(sql)
            outcome = result.tag, list(result.rows)
        except TxndbError as error:
            assert error.code[:2] in ("22", "23"), (sql, error)
            outcome = error.code, error.message, error.detail, error.context
        lines.append((sql, outcome, session.notices.take(10**6)))
    return lines


@pytest.mark.parametrize("seed", seeds(2))
def test_random_routines_have_the_same_rows_errors_and_notices_with_and_without_sharing(seed):
    script = draw_script(Random(seed))
    shared, plain = (run_async(transcript(script, sharing)) for sharing in ("on", "off"))
    for one, other in zip(shared, plain, strict=True):
        assert one == other


SCHEMA = (
    "CREATE TABLE stock AS SELECT g AS id, 0 AS amount FROM generate_series(1, 200) g",
    "ALTER TABLE stock ADD PRIMARY KEY (id)",
    "CREATE TABLE likes (id int PRIMARY KEY, item int REFERENCES stock, code int UNIQUE)",
    "CREATE TABLE audit (id serial PRIMARY KEY, who text DEFAULT current_user, item int REFERENCES stock)",
    """CREATE FUNCTION count_like() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path = public AS $$
    BEGIN UPDATE stock SET amount = amount + 1 WHERE id = coalesce(NEW.item, OLD.item);
        INSERT INTO audit (item) VALUES (NEW.item); RETURN NULL; END $$""",
    "CREATE TRIGGER counted AFTER INSERT OR DELETE ON likes FOR EACH ROW EXECUTE FUNCTION count_like()",
    """CREATE FUNCTION amount_of(item int) RETURNS int LANGUAGE sql STABLE SECURITY DEFINER
    AS 'SELECT amount FROM stock WHERE id = item'""",
    "CREATE TABLE codes (id int PRIMARY KEY, code int UNIQUE, n int)",
    "INSERT INTO codes SELECT g, g FROM generate_series(1, 3000) g",
    "ANALYZE",
)
FIRST_AMOUNT = """CREATE FUNCTION first_amount() RETURNS int LANGUAGE sql STABLE SECURITY DEFINER
    AS 'SELECT amount FROM stock WHERE id = 1'"""
LOOP = "DO $$ BEGIN FOR i IN 1..{} LOOP {} END LOOP; END $$"
TREE = """WITH RECURSIVE tree AS (SELECT 1 AS id UNION ALL
    SELECT c.id FROM tree, generate_series(0, 1) k, codes c
    WHERE c.id = 2 * tree.id + k AND tree.id < 128) TABLE tree"""
TAKE = "UPDATE stock SET amount = amount - 1 WHERE id = i;"


def test_statements_for_200_rows_need_few_requests(monkeypatch):
    world = LeaseWorld()
    world.at(1, *SCHEMA)
    session = world.connect(2)
    world.execute(
        session,
        "SET default_transaction_isolation = 'read committed'",
        "SELECT count(*) FROM stock, codes WHERE false",
    )
    requests = []
    call = world.node(2).call
    monkeypatch.setattr(world.node(2), "call", lambda *request: requests.append(request) or call(*request))
    guarded = "BEGIN INSERT INTO stock VALUES (200 + i % 150, 0); EXCEPTION WHEN unique_violation THEN END;"
    for sql, most in (
        (LOOP.format(200, TAKE + "ASSERT FOUND;"), 5),
        ("INSERT INTO likes SELECT g, g, g FROM generate_series(1, 200) g", 20),
        ("DELETE FROM likes", 20),
        (LOOP.format(150, guarded), 15),
        (
            "MERGE INTO stock USING generate_series(1, 200) g ON id = g + 1000 * (g % 2) "
            "WHEN MATCHED THEN UPDATE SET amount = 5 WHEN NOT MATCHED THEN INSERT VALUES (g + 1000, 0)",
            12,
        ),
        (
            "INSERT INTO codes SELECT -g, g FROM generate_series(1, 200) g ON CONFLICT (code) DO UPDATE SET n = 1",
            8,
        ),
        ("UPDATE stock SET amount = 7 WHERE id IN (SELECT id FROM stock LIMIT 50 FOR UPDATE SKIP LOCKED)", 5),
        (
            "SELECT n FROM codes WHERE "
            + " OR ".join(f"(id = {n} AND n = {n}) OR code = {n}" for n in range(8)),
            4,
        ),
        (TREE, 8),
        ("SELECT amount_of(g) FROM generate_series(1, 200) g", 2),
        ("SELECT sum(amount_of(g)) FILTER (WHERE g > 1) FROM generate_series(1, 200) g GROUP BY g % 2", 2),
        ("SELECT amount_of(amount_of(2) + g + amount_of(g)) FROM generate_series(1, 200) g", 4),
    ):
        requests.clear()
        world.execute(session, sql)
        assert 0 < len(requests) <= most, sql
    assert world.at(1, "SELECT count(*), max(id) FROM audit") == [(400, 400)]


@pytest.mark.parametrize("level", LEVELS[:2])
def test_loop_that_meets_a_lock_waits_without_holding_the_rows_of_later_rounds(level):
    world = LeaseWorld()
    world.at(1, *SCHEMA[:2])
    holder = world.connect(3)
    world.execute(holder, "BEGIN", "UPDATE stock SET amount = 50 WHERE id = 5")
    looping = world.connect(2)
    world.execute(looping, f"SET default_transaction_isolation = '{level}'")
    loop = world.start(looping.execute(LOOP.format(9, TAKE)))
    world.wait(0.2)
    world.execute(holder, "SELECT FROM stock WHERE id = 6 FOR UPDATE NOWAIT", "COMMIT")
    world.finish(loop)
    assert world.at(1, "SELECT sum(amount) FROM stock") == [(41,)]


def test_sequence_value_is_drawn_after_the_locks_of_earlier_statements():
    world = LeaseWorld()
    world.at(1, *SCHEMA[:2], "CREATE TABLE ledger (id serial PRIMARY KEY, item int, node int)")
    booking = TAKE + "INSERT INTO ledger (item, node) VALUES (i, {});"
    session = world.connect(2)
    gate = world.hold_requests(2, lambda request: isinstance(request, api.Prefetch))
    later = world.start(session.execute(LOOP.format(5, booking.format(2))))
    world.wait(0.2)
    world.at(3, LOOP.format(1, booking.format(3)))
    gate.set()
    world.finish(later)
    assert world.at(1, "SELECT node FROM ledger WHERE item = 1 ORDER BY id") == [(3,), (2,)]


@pytest.mark.parametrize(
    "expression",
    [
        "coalesce(amount_of(g), amount_of(g + 100))",
        "first_amount() = 0 OR amount_of(g + 100) = 0",
        "amount_of(g + coalesce(amount_of(g), 100))",
    ],
)
def test_call_that_depends_on_the_result_of_another_does_not_wait_for_rows_that_it_never_reads(expression):
    world = LeaseWorld()
    world.at(1, *SCHEMA[:2], SCHEMA[6], FIRST_AMOUNT)
    world.execute(world.connect(3), "BEGIN", "UPDATE stock SET amount = 50 WHERE id = 105")
    session = world.connect(2)
    world.execute(session, "SET lock_timeout = '1s'", "BEGIN", "UPDATE stock SET amount = 0 WHERE id = 1")
    assert len(world.execute(session, f"SELECT {expression} FROM generate_series(1, 9) g")) == 9


@pytest.mark.quick
def test_returning_is_evaluated_for_each_row_with_a_trigger_before_the_next_row():
    with txndb.connect(":memory:", autocommit=True) as connection:
        connection.execute("""
            CREATE TABLE t (id serial PRIMARY KEY, n int UNIQUE);
            INSERT INTO t (n) VALUES (1), (2), (3);
            CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
            CREATE TRIGGER kept BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION keep()""")
        drawn = connection.execute("UPDATE t SET n = nextval('t_id_seq') RETURNING n, nextval('t_id_seq')")
        assert drawn.fetchall() == [(4, 5), (6, 7), (8, 9)]
        with pytest.raises(txndb.DataError, match="division by zero"):
            connection.execute("UPDATE t SET n = 0 RETURNING 1 / n")


@pytest.mark.quick
def test_copy_names_the_line_of_a_duplicate_among_rows_with_triggers():
    with txndb.connect(":memory:", autocommit=True) as connection:
        for sql in SCHEMA[:6]:
            connection.execute(sql)
        with (
            pytest.raises(txndb.IntegrityError) as error,
            connection.cursor().copy("COPY likes FROM STDIN") as copy,
        ):
            copy.write("1\t1\t1\n2\t1\t2\n3\t1\t1\n4\t1\t4\n")
        assert "line 3" in error.value.diag.context


@pytest.mark.quick
def test_error_of_a_write_ends_a_loop_that_would_otherwise_compute_forever():
    async def run():
        session = await Database().session()
        await session.execute("CREATE TABLE t (id int PRIMARY KEY)")
        with pytest.raises(TxndbError, match="duplicate key"):
            await session.execute(LOOP.format(9, "INSERT INTO t VALUES (i / 2); WHILE i = 4 LOOP END LOOP;"))

    run_async(run())


def test_volatile_check_of_a_domain_runs_once_for_each_assignment():
    with txndb.connect(":memory:", autocommit=True) as connection:
        connection.execute("""
            CREATE TABLE t (id int PRIMARY KEY);
            CREATE SEQUENCE checks;
            CREATE DOMAIN counted AS int CHECK (nextval('checks') > 0)""")
        connection.execute(LOOP.format(5, "DECLARE n counted := i; BEGIN PERFORM FROM t; END;"))
        assert connection.execute("SELECT currval('checks')").fetchall() == [(5,)]
