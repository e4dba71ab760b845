"""A client in us pays no more round trips than the table in docs/architecture/catalog.md allows."""

from itertools import count

import pytest

from tests.support.regions import RegionalCluster

pytestmark = pytest.mark.slow

L = 70
"""The round trip from us to eu, which has the catalog, the sequences and the distant row."""
R = 110
"""The round trip from us to the farthest region."""
LOCAL_WORK_MS = 45
"""Local requests, disks and commit wait together stay below any round trip between regions."""

SCHEMA = (
    "CREATE TABLE users (id int PRIMARY KEY, email text UNIQUE, visits int DEFAULT 0)",
    "CREATE TABLE orders (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), user_id int NOT NULL REFERENCES users,"
    " total int)",
    "CREATE INDEX ON orders (user_id)",
    "CREATE TABLE lines (id uuid PRIMARY KEY DEFAULT uuidv7(), order_id uuid NOT NULL REFERENCES orders)",
    "CREATE INDEX ON lines (order_id)",
    "CREATE TABLE notes (id uuid PRIMARY KEY DEFAULT gen_random_uuid())",
    *(f"CREATE TABLE {name} (id bigserial PRIMARY KEY)" for name in ("serials", "generated", "cached")),
    *(
        f"ALTER TABLE {name} SET LOCALITY REGIONAL BY ROW"
        for name in ("users", "notes", "serials", "generated", "cached")
    ),
    "ALTER TABLE orders SET LOCALITY REGIONAL BY ROW IN PARENT users (user_id)",
    "ALTER TABLE lines SET LOCALITY REGIONAL BY ROW IN PARENT orders (order_id)",
    "ALTER TABLE generated ALTER id SET GENERATED ONLY",
    "ALTER TABLE cached ALTER id SET GENERATED ONLY",
    "ALTER SEQUENCE cached_id_seq CACHE 1000",
    *(f"INSERT INTO {name} SELECT FROM generate_series(1, 10)" for name in ("serials", "generated")),
    "INSERT INTO users (id, email, txndb_region) VALUES (1, 'near', 'us'), (2, 'far', 'eu')",
)
CLIENT_UUID = "INSERT INTO notes VALUES (md5('{n}')::uuid)"


def of_an_orm(user_id):
    return (
        "BEGIN",
        f"SELECT id, email FROM users WHERE id = {user_id}",
        f"INSERT INTO orders (user_id, total) VALUES ({user_id}, 0) RETURNING id",
        "INSERT INTO lines (order_id) VALUES ('{id}')",
        "UPDATE orders SET total = 5 WHERE id = '{id}'",
        f"UPDATE users SET visits = visits + 1 WHERE id = {user_id}",
        "COMMIT",
    )


GOALS_MS = {
    ("SELECT visits FROM users WHERE id = 1",): 0,
    ("SELECT visits FROM users WHERE email = 'near'",): 0,
    ("SELECT total FROM orders WHERE user_id = 1",): 0,
    ("SELECT total, l.id FROM orders o JOIN lines l ON l.order_id = o.id WHERE user_id = 1",): 0,
    ("INSERT INTO users VALUES (1, 'near') ON CONFLICT (email) DO UPDATE SET visits = 1",): 0,
    ("SELECT visits FROM users WHERE email = 'far'",): 2 * L,
    ("SELECT visits FROM users WHERE email = 'unused'",): R,
    ("INSERT INTO notes DEFAULT VALUES",): 0,
    ("INSERT INTO serials DEFAULT VALUES",): L + 2 * R,
    ("INSERT INTO generated DEFAULT VALUES",): L,
    ("INSERT INTO cached DEFAULT VALUES",): 0,
    ("BEGIN", CLIENT_UUID, CLIENT_UUID, CLIENT_UUID, "COMMIT"): 4 * R,
    ("BEGIN", "INSERT INTO users (id, email) VALUES ({n}, 'new {n}')", "COMMIT"): 2 * R,
    of_an_orm(1): 0,
    of_an_orm(2): 11 * L,
}


def test_round_trips_stay_within_the_goals_after_splits_and_idle_periods():
    numbers = count(10)

    def elapsed_ms(statements):
        began_s = cluster.now_s
        returned = None
        for statement in statements:
            cursor = client.execute(statement.format(n=next(numbers), id=returned))
            if "RETURNING" in statement:
                (returned,) = cursor.fetchone()
        return round(1000 * (cluster.now_s - began_s))

    def missed_goals():
        for name in ("serials", "generated"):  # The busiest node becomes the source of a sequence (rule Y11).
            admin.execute(f"INSERT INTO {name} SELECT FROM generate_series(1, 3)")
        measured = {statements: elapsed_ms(statements) for statements in GOALS_MS}
        return {work: ms for work, ms in measured.items() if ms > GOALS_MS[work] + LOCAL_WORK_MS}

    with RegionalCluster(9, has_latencies=True) as cluster:
        cluster.add_regions("ZONE")
        admin = cluster.connect_in("eu")
        for statement in SCHEMA:
            admin.execute(statement)
        cluster.wait_for_placement()
        client = cluster.connect_in("us")
        missed_goals()  # The node loads the catalog and finds the ranges.
        assert missed_goals() == {}
        admin.execute("ALTER TABLE users SPLIT AT VALUES (2)")
        admin.execute(f"ALTER TABLE orders SPLIT AT VALUES ('{'8' * 32}')")
        cluster.wait(40)
        missed_goals()  # The new ranges' leases have moved within their regions, which costs one redirection each.
        assert missed_goals() == {}
        cluster.wait(40)
        assert missed_goals() == {}
