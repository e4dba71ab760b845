"""Regional tables in publications and subscriptions (rules O12 and O14)."""

import pytest

from tests.support.regions import regions_without_nodes, store_regions_through
from tests.support.replication.pair import CREATE, Pair
from txndb.testing.world import SimulatedCluster

pytestmark = pytest.mark.slow

REGIONAL = "ALTER TABLE users SET LOCALITY REGIONAL BY ROW"
SCATTER = "UPDATE users SET txndb_region = (ARRAY['eu', 'us', 'ap'])[1 + id % 3]"
IN_PARENT = "ALTER TABLE orders SET LOCALITY REGIONAL BY ROW IN PARENT users (user_id)"


@pytest.fixture
def pair():
    with SimulatedCluster(nodes=1) as world:
        store_regions_through(world.connect(autocommit=True))
        pair = Pair(world)
        pair.both("CREATE TABLE users (id int PRIMARY KEY, email text NOT NULL UNIQUE, visits int)")
        pair.pub("INSERT INTO users SELECT g, g FROM generate_series(0, 8) g")
        yield pair


@pytest.mark.parametrize("identity", ["DEFAULT", "USING INDEX users_email_key", "FULL"])
@pytest.mark.parametrize("index", ["", "CREATE INDEX ON users (id)"], ids=["unique", "narrowing"])
def test_subscriber_finds_rows_in_any_home_and_leaves_them_there(pair, identity, index):
    pair.pub(f"ALTER TABLE users REPLICA IDENTITY {identity}; CREATE PUBLICATION p FOR TABLE users")
    if index:
        pair.sub("ALTER TABLE users DROP CONSTRAINT users_pkey, DROP CONSTRAINT users_email_key")
        pair.sub(f"ALTER TABLE users ADD own serial PRIMARY KEY; {index}")
    pair.sub(REGIONAL)
    pair.subscribe()
    pair.sub(SCATTER)
    pair.pub("UPDATE users SET visits = id")
    pair.pub("UPDATE users SET email = 'new' WHERE id = 1; DELETE FROM users WHERE id = 2")
    pair.pub("INSERT INTO users VALUES (2, '1'); UPDATE users SET visits = 0 WHERE id = 5")
    pair.catch_up()
    query = "SELECT id, email, visits FROM users ORDER BY id"
    assert pair.sub(query) == pair.pub(query)
    homes = pair.sub("SELECT txndb_region FROM users WHERE id IN (1, 2, 5) ORDER BY id")
    assert homes == [("us",), ("eu",), ("ap",)]
    assert pair.sub("INSPECT TABLE users") == []


@pytest.mark.parametrize("table", ["users", "orders"])
def test_subscription_refuses_parents_and_children_even_if_they_become_so_later(pair, table):
    pair.both("CREATE TABLE orders (id int PRIMARY KEY, user_id int NOT NULL REFERENCES users)")
    pair.pub(f"CREATE PUBLICATION p FOR TABLE {table}")
    pair.sub(f"{REGIONAL}; {IN_PARENT}")
    assert pair.refusal(CREATE) == "0A000"
    pair.sub("ALTER TABLE orders SET LOCALITY REGIONAL BY ROW; INSERT INTO users VALUES (1, '1')")
    pair.sub("DELETE FROM users" if table == "users" else "SELECT")
    pair.subscribe()
    change = "INSERT INTO orders VALUES ({0}, 1); UPDATE users SET visits = {0}"
    pair.pub(change.format(1))
    pair.assert_same(table)
    pair.sub(IN_PARENT)
    pair.pub(change.format(2))
    pair.until("error_code = '0A000'")
    pair.sub("ALTER TABLE orders SET LOCALITY REGIONAL BY ROW")
    pair.assert_same(table)


@pytest.mark.parametrize("is_regional", [False, True])
def test_moves_and_values_that_change_regions_reach_the_subscriber_in_a_valid_order(pair, is_regional):
    pair.pub(f"{REGIONAL}; {SCATTER}; CREATE PUBLICATION p FOR TABLE users")
    if is_regional:
        pair.sub(REGIONAL)
    pair.subscribe()
    move = "UPDATE users SET txndb_region = '{}' WHERE id = {}".format
    rename = "UPDATE users SET email = '{}' WHERE id = {}".format
    for commit in (
        [move("ap", 3)],
        [rename("free", 1), rename("1", 0)],  # The row that takes the value has the lower key.
        [rename("x", 0), rename("1", 1), rename("free", 0)],
        [move("us", 6), move("eu", 6)],
        [move("eu", 7), move("ap", 7), rename("y", 7), rename("7", 8)],
        ["DELETE FROM users WHERE id = 5", "INSERT INTO users VALUES (5, '5', 5)"],
        [
            rename("z", 4),
            "INSERT INTO users VALUES (9, '4')",
            "DELETE FROM users WHERE id = 9",
            rename("4", 4),
        ],
    ):
        pair.pub("; ".join(commit))
        pair.assert_same("users")


def test_lagging_stream_follows_conversions_and_new_regions(pair):
    pair.pub("CREATE PUBLICATION p FOR TABLE users")
    pair.subscribe()
    pair.sub("ALTER SUBSCRIPTION s DISABLE")
    with regions_without_nodes():
        for step, change in enumerate(
            (
                f"UPDATE users SET visits = 7; {REGIONAL}; {SCATTER}",
                "ALTER CLUSTER ADD REGION sa",
                "UPDATE users SET txndb_region = 'sa' WHERE id < 4",
                "ALTER TABLE users SET LOCALITY REGIONAL BY TABLE",
                REGIONAL,
                f"{SCATTER}; ALTER TABLE users ALTER visits TYPE bigint",
            )
        ):
            pair.pub(change)
            pair.pub(f"UPDATE users SET email = email || '{step}x'; DELETE FROM users WHERE id = {step}")
    pair.sub("ALTER SUBSCRIPTION s ENABLE")
    pair.assert_same("users")
    assert pair.status("missing_updates, missing_deletes") == (0, 0)
    pair.sub(REGIONAL)
    pair.pub("TRUNCATE users; INSERT INTO users (id, email, txndb_region) VALUES (1, 'a', 'sa')")
    pair.assert_same("users")


@pytest.mark.quick
def test_subscriber_moves_a_row_whose_region_column_changes(pair):
    pair.both("ALTER TABLE users ADD site text NOT NULL DEFAULT 'us'")
    pair.pub("CREATE PUBLICATION p FOR TABLE users")
    pair.sub(f"{REGIONAL} AS site")
    pair.subscribe()
    pair.pub("UPDATE users SET site = 'ap' WHERE id < 3")
    pair.pub("UPDATE users SET site = 'eu' WHERE id < 2; INSERT INTO users VALUES (9, '9', 0, 'ap')")
    pair.assert_same("users")
    assert (
        pair.sub("SELECT id FROM users WHERE txndb_region <> site") == pair.sub("INSPECT TABLE users") == []
    )
