"""Statements ask the source of an ordered sequence once for many rows, keep their shortcuts, and leave no gaps."""

from __future__ import annotations

import pytest

from tests.support.cluster.ordered_sequences import NEXT, OrderedWorld
from txndb.exceptions import TxndbError

pytestmark = pytest.mark.slow

INSERT = "INSERT INTO t (v) VALUES ($1) RETURNING id"


@pytest.fixture
def world():
    made = OrderedWorld()
    made.at(1, "CREATE TABLE t (id int PRIMARY KEY DEFAULT nextval('s'), v text)")
    return made


def assert_drawn(world: OrderedWorld, count: int, requests_max: int = 1) -> None:
    assert 1 <= world.requests(2) <= requests_max
    assert world.draw(1) == [count + 2]


@pytest.mark.parametrize(
    ("sql", "count", "requests_max"),
    [
        ("INSERT INTO t (v) VALUES ('a'), ('b'), ('c')", 3, 1),
        ("INSERT INTO t VALUES (DEFAULT, 'a'), (-1, 'b'), (nextval('s'), 'c')", 2, 1),
        ("INSERT INTO t (v) VALUES " + ", ".join(["('a')"] * 500), 500, 2),
        ("INSERT INTO t VALUES (-1, 'a'), " + ", ".join(["(DEFAULT, 'a')"] * 500), 500, 2),
        ("INSERT INTO t (v) SELECT 'a' FROM generate_series(1, 3000)", 3000, 8),
        ("INSERT INTO t SELECT nextval('s'), 'a' FROM generate_series(1, 50) g WHERE g > 10", 40, 1),
        ("INSERT INTO t (v) SELECT 'a' FROM generate_series(1, 50) LIMIT 5", 5, 1),
        ("INSERT INTO t SELECT nextval('s'), repeat('a', 200000 + g) FROM generate_series(1, 30) g", 30, 1),
        (
            "INSERT INTO t SELECT CASE WHEN g < 3 THEN nextval('s') ELSE -g END FROM generate_series(1, 9) g",
            2,
            2,
        ),
        ("INSERT INTO t VALUES " + ", ".join(["(nextval('s'), 'a')"] * 500), 500, 2),
        ("SELECT nextval('s') FROM generate_series(1, 50) LIMIT 2", 2, 2),
        ("INSERT INTO t SELECT generate_series(1, 50); ALTER TABLE t ADD n int DEFAULT nextval('s')", 50, 1),
    ],
    ids=lambda value: str(value)[:70],
)
def test_statement_asks_for_exactly_the_values_of_its_rows(world, sql, count, requests_max):
    world.at(2, *sql.split("; "))
    assert_drawn(world, count, requests_max)


@pytest.mark.quick
def test_copy_asks_once(world):
    async def copy(session):
        stream = (await session.execute("COPY t (v) FROM STDIN")).copy
        await stream.write(b"a\n" * 50)
        await stream.finish()

    world.run(world.connect(2).run(copy))
    assert_drawn(world, 50)


@pytest.mark.parametrize("sql", [INSERT, "INSERT INTO t (v) VALUES ($1) ON CONFLICT DO NOTHING RETURNING id"])
def test_pipeline_asks_once(world, sql):
    session = world.connect(2)
    world.execute(session, "BEGIN")
    world.run(session.execute(sql, ("a",)))
    results = world.run(session.pipeline(sql, [("a",)] * 20))
    assert [result.rows[0][0] for result in results] == list(range(3, 23))
    assert_drawn(world, 21, 2)


def test_concurrent_inserts_share_a_request_and_stay_batched(world):
    sessions = [world.connect(2) for _ in range(8)]
    for session in sessions:
        world.run(session.execute(INSERT, ("a",)))
    metrics = world.node(2).sql.services.statements.metrics
    before = metrics()["txndb_statements_batched_total"]
    for insert in [world.start(session.execute(INSERT, ("a",))) for session in sessions]:
        world.finish(insert)
    assert metrics()["txndb_statements_batched_total"] == before + 8
    assert_drawn(world, 16, 9)


@pytest.mark.parametrize("begin", [[], ["BEGIN"]])
def test_rows_with_two_sequences_stay_in_their_shortcut(world, begin):
    world.at(
        3, "ALTER TABLE t ADD n int GENERATED ALWAYS AS IDENTITY (START 101)", "SELECT nextval('t_n_seq')"
    )
    session = world.connect(2)
    world.execute(session, *begin)
    sql = "INSERT INTO t (v) VALUES ($1), ($1), ($1) RETURNING id, n"
    rows = [row for _ in range(4) for row in world.run(session.execute(sql, ("a",))).rows]
    assert rows == [(number, 100 + number) for number in range(2, 14)]
    assert world.execute(session, "SELECT currval('s'), lastval()") == [(13, 113)]
    assert not any(world.node(2).sql.services.statements.shortcut_exits.values())
    assert_drawn(world, 12, 8)


@pytest.mark.parametrize("begin", [[], ["BEGIN"]])
def test_returning_draws_after_the_row(world, begin):
    session = world.connect(2)
    world.execute(session, *begin)
    for number in (2, 4, 6):
        assert world.run(session.execute(f"{INSERT}, nextval('s')", ("a",))).rows == [(number, number + 1)]


def test_failed_statement_keeps_no_value_for_the_next(world):
    session = world.connect(2)
    for divisor in (1, 1, 0):
        insert = world.start(session.execute("INSERT INTO t (v) VALUES (1 / $1), (2), (3)", (divisor,)))
        world.wait(0.1)
    assert "division by zero" in str(insert.exception())
    [last] = world.draw(1)
    assert world.execute(session, NEXT) == [(last + 1,)]


def test_insert_draws_anew_if_its_table_was_locked_while_it_waited_for_the_source(world):
    session = world.connect(2)
    for _ in range(2):
        world.run(session.execute(INSERT, ("a",)))
    world.network.clog([(3, 2)], 250_000)
    insert = world.start(session.execute(INSERT, ("b",)))
    world.at(1, "BEGIN", "LOCK TABLE t IN EXCLUSIVE MODE", "INSERT INTO t (v) VALUES ('c')", "COMMIT")
    assert not insert.done()
    world.finish(insert)
    assert world.at(1, "SELECT id, v FROM t WHERE id > 3 ORDER BY id") == [(5, "c"), (6, "b")]


def test_batched_insert_can_time_out_while_it_waits_for_the_source(world):
    session = world.connect(2)
    world.execute(session, "SET statement_timeout = 100")
    for _ in range(2):
        world.run(session.execute(INSERT, ("a",)))
    world.pause(3)
    with pytest.raises(TxndbError, match="statement timeout"):
        world.run(session.execute(INSERT, ("b",)), bound_s=0.2)
    world.resume(3)
    world.run(session.execute(INSERT, ("c",)))
    assert world.at(1, "SELECT string_agg(v, '' ORDER BY id) FROM t") == [("aac",)]
