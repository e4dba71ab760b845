"""A shortcut that gives a statement up does not change which random values the statement gets."""

from contextlib import suppress
from random import Random

import pytest

import txndb
from txndb.sql.types.random_draws import RandomDraws

pytestmark = pytest.mark.slow

TOSSES = 300
SIDES = ("random()", "get_byte(uuid_send(gen_random_uuid()), 0) / 256.0")
INSERT = "INSERT INTO coins VALUES (%s, {})"


@pytest.fixture
def conn():
    with txndb.connect(":memory:", autocommit=True) as conn:
        conn.execute("CREATE TABLE coins (id int PRIMARY KEY, side float8 CHECK (side < 0.5))")
        yield conn


def toss_in_statements(conn, side):
    for number in range(TOSSES):
        with suppress(txndb.IntegrityError):
            conn.execute(INSERT.format(side), (number,))


def toss_in_blocks(conn, side):
    conn.execute("BEGIN")
    for number in range(TOSSES):
        conn.execute("SAVEPOINT s")
        try:
            conn.execute(INSERT.format(side), (number,))
        except txndb.IntegrityError:
            conn.execute("ROLLBACK TO s")
    conn.execute("COMMIT")


def toss_in_loop(conn, side):
    conn.execute(
        f"""DO $$ BEGIN FOR n IN 1..{TOSSES} LOOP
        BEGIN INSERT INTO coins VALUES (n, {side}); EXCEPTION WHEN check_violation THEN END; END LOOP; END $$"""
    )


TOSSING = pytest.mark.parametrize("toss", [toss_in_statements, toss_in_blocks, toss_in_loop])


@TOSSING
@pytest.mark.parametrize("side", SIDES)
def test_half_of_the_random_rows_violate_a_check(conn, toss, side):
    """The bounds are six standard deviations from the mean. A second draw would store three quarters of the rows."""
    toss(conn, side)
    ((stored,),) = conn.execute("SELECT count(*) FROM coins")
    assert abs(stored - TOSSES / 2) <= 52


@TOSSING
def test_seeded_numbers_are_the_same_with_and_without_shortcuts(conn, toss):
    results = []
    for shortcuts in ("on", "off"):
        conn.execute(f"SET txndb.batch_statements = {shortcuts}; DELETE FROM coins; SELECT setseed(0.3)")
        toss(conn, "random()")
        results.append(conn.execute("SELECT id, side, random() FROM coins ORDER BY id").fetchall())
    assert results[0] == results[1]


@pytest.mark.quick
def test_values_that_are_put_back_come_again_once_and_in_order():
    source = Random(1)
    draws = RandomDraws(source.random, source.randbytes)

    def draw():
        return [draws.next_number(), draws.next_bytes(4), draws.next_number()]

    recording = draws.record()
    first = draw()
    draws.put_back(recording)
    assert draw() == first
    draws.stop_recording()
    assert set(draw()).isdisjoint(first)
    assert recording == first
