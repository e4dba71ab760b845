"""A join on an OR of equalities does not compare all pairs of rows."""

from contextlib import closing

import pytest

import txndb

JOIN = "SELECT m.id, l.id FROM members m LEFT JOIN letters l ON l.sender = m.id OR l.receiver = m.id"


@pytest.mark.parametrize("placement", ["", "USING HASH"])
def test_join_hashes_many_rows_and_searches_both_indexes_for_few(placement):
    with closing(txndb.connect(":memory:", autocommit=True)) as connection:
        connection.execute(f"""
            CREATE TABLE members (id int PRIMARY KEY {placement});
            CREATE TABLE letters (id int PRIMARY KEY {placement}, sender int, receiver int);
            CREATE INDEX by_sender ON letters (sender);
            CREATE INDEX by_receiver ON letters (receiver);
            INSERT INTO members SELECT generate_series(1, 3000);
            INSERT INTO letters SELECT g, g, g * 7 % 3000 + 1 FROM generate_series(1, 3000) g""")
        connection.execute("ANALYZE")
        pairs = sorted({(member, g) for g in range(1, 3001) for member in (g, g * 7 % 3000 + 1)})
        for last, steps in ((3000, ["Hash Cond"]), (3, ["Batched Cond", "by_sender", "by_receiver"])):
            query = f"{JOIN} WHERE m.id <= {last} ORDER BY 1, 2"
            plan = str(connection.execute(f"EXPLAIN ANALYZE {query}").fetchall())
            assert all(step in plan for step in steps), plan
            assert connection.execute(query).fetchall() == [pair for pair in pairs if pair[0] <= last]
