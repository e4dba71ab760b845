"""A CPU-bound statement does not block other sessions, and can be cancelled."""

from __future__ import annotations

import threading

import pytest

import txndb.client as driver


@pytest.mark.parametrize(
    "sql",
    [
        "SELECT count(*) FROM j a, j b, j c, j d",
        "SELECT count(*) FROM j a LEFT JOIN j b ON a.id <> b.id JOIN j c ON b.id <> c.id, j d",
        "SELECT count(*) FROM j a JOIN j b ON a.one = b.one JOIN j c ON a.one = c.one JOIN j d ON a.one = d.one",
        "SELECT count(*) FROM generate_series(1, 3000000000) a WHERE a % 3 = 0",
    ],
)
def test_long_query_can_be_cancelled_and_does_not_block_other_sessions(sql: str) -> None:
    caught: list[driver.Error] = []

    def run(conn: driver.Connection) -> None:
        try:
            conn.execute(sql)
        except driver.Error as error:
            caught.append(error)

    with driver.connect(autocommit=True) as long, long.clone() as other:
        long.execute("CREATE TABLE j (id INT PRIMARY KEY, one INT)")
        long.execute("INSERT INTO j SELECT g, 1 FROM generate_series(1, 400) g")
        thread = threading.Thread(target=run, args=(long,))
        thread.start()
        while thread.is_alive():  # repeat, because a cancel before the statement starts is ignored
            assert other.execute("SELECT 1").fetchone() == (1,)
            long.cancel()
        assert [error.sqlstate for error in caught] == ["57014"]
