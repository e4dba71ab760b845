"""The rows of a table that is IN PARENT are always in their parents' homes (rules O10 to O12)."""

import pytest

from tests.regions.support import AP, EU, US, code_of, homes_of, regional_shop

pytestmark = pytest.mark.slow


def test_one_update_moves_a_tenant_without_firing_the_childrens_triggers():
    world = regional_shop()
    world.at(
        EU,
        "CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE division_by_zero; END'",
        "CREATE TRIGGER before BEFORE UPDATE ON orders FOR EACH ROW EXECUTE FUNCTION refuse()",
        "CREATE TRIGGER after AFTER UPDATE ON lines EXECUTE FUNCTION refuse()",
        "CREATE INDEX ON orders (upper(code))",
        "ALTER TABLE orders ENABLE ROW LEVEL SECURITY",
        "CREATE ROLE clerk",
        "GRANT ALL ON users TO clerk",
    )
    world.at(AP, "INSERT INTO orders VALUES (20, 2, 'b')")
    world.at(US, "SET ROLE clerk", "UPDATE users SET txndb_region = 'ap'")
    assert (homes_of(world, "orders"), homes_of(world, "lines")) == ({10: "ap", 20: "ap"}, {100: "ap"})
    assert world.at(EU, "INSPECT DATABASE") == []


def test_a_child_follows_its_new_parent():
    world = regional_shop()
    world.at(AP, "UPDATE orders SET user_id = 2 WHERE id = 10")
    assert homes_of(world, "lines") == {100: "us"}
    world.at(AP, "UPDATE users SET id = 3, txndb_region = 'ap' WHERE id = 2")
    assert world.at(EU, "SELECT user_id, txndb_region FROM orders") == [(3, "ap")]
    assert homes_of(world, "lines") == {100: "ap"}


def test_nothing_defers_or_disables_the_foreign_key():
    world = regional_shop()
    for switch in (
        "SET CONSTRAINTS ALL DEFERRED",
        "SET session_replication_role = replica",
        "ALTER TABLE orders DISABLE TRIGGER ALL; ALTER TABLE users DISABLE TRIGGER ALL",
    ):
        opening = ("BEGIN", *switch.split("; "))
        assert code_of(world, US, *opening, "INSERT INTO orders VALUES (20, 9)") == "23503"
        assert code_of(world, US, *opening, "UPDATE orders SET id = 11") == "23503"
        session = world.connect(US)
        moved = ("UPDATE users SET txndb_region = 'ap'", "SELECT txndb_region FROM lines")
        assert world.execute(session, *opening, *moved) == [("ap",)]
        world.execute(session, "ROLLBACK")


def test_a_parent_cannot_be_replaced_by_one_elsewhere():
    world = regional_shop()
    world.at(
        EU,
        "CREATE TABLE cards (id int PRIMARY KEY, user_id int NOT NULL REFERENCES users)",
        "ALTER TABLE cards SET LOCALITY REGIONAL BY ROW IN PARENT users (user_id)",
        "INSERT INTO cards VALUES (1, 2)",
    )
    replace = (
        "WITH gone AS (DELETE FROM users WHERE id = 2 RETURNING id) INSERT INTO users SELECT id FROM gone"
    )
    assert code_of(world, AP, replace) == "23503"
    world.at(US, replace)


def test_a_trigger_finds_the_children_before_they_have_moved():
    world = regional_shop()
    world.at(
        EU,
        "CREATE FUNCTION count_orders() RETURNS trigger LANGUAGE plpgsql AS"
        " 'BEGIN ASSERT (SELECT count(*) FROM orders WHERE user_id = NEW.id) = 1; RETURN NULL; END'",
        'CREATE TRIGGER "A" AFTER UPDATE ON users FOR EACH ROW EXECUTE FUNCTION count_orders()',
    )
    before = world.at(US, "SELECT clock_timestamp()::text")[0][0]
    world.at(US, "UPDATE users SET txndb_region = 'us' WHERE id = 1")
    past = f"SELECT txndb_region FROM orders AS OF SYSTEM TIME '{before}' WHERE user_id = 1"
    assert world.at(US, past) == [("eu",)]


@pytest.mark.quick
def test_a_serializable_scan_of_children_keeps_the_parent_in_place_but_not_unchanged():
    world = regional_shop()
    reader = world.connect(US)
    scan = "SELECT id FROM orders WHERE user_id = 1"
    assert world.execute(
        reader, "BEGIN ISOLATION LEVEL SERIALIZABLE", "INSERT INTO users VALUES (3)", scan
    ) == [(10,)]
    world.at(EU, "SET lock_timeout = 100", "UPDATE users SET visits = 1 WHERE id = 1")
    assert (
        code_of(world, EU, "SET lock_timeout = 100", "UPDATE users SET txndb_region = 'us' WHERE id = 1")
        == "55P03"
    )
    world.execute(reader, "COMMIT")


def test_no_ddl_separates_children_from_their_parents():
    world = regional_shop()
    for statement in (
        "ALTER TABLE orders DROP CONSTRAINT orders_user_id_fkey",
        "ALTER TABLE orders ALTER CONSTRAINT orders_user_id_fkey NOT ENFORCED",
        "ALTER TABLE orders ALTER user_id DROP NOT NULL",
        "ALTER TABLE orders ALTER user_id TYPE int USING 2",
        "ALTER TABLE users ALTER id TYPE int USING 3 - id",
        "ALTER TABLE users SET LOCALITY GLOBAL",
        "ALTER TABLE users SET LOCALITY REGIONAL BY ROW AS email",
        "ALTER TABLE lines SET LOCALITY REGIONAL BY ROW IN PARENT users (email)",
        "DROP TABLE users CASCADE",
        "CREATE TABLE tree (id int PRIMARY KEY, above int NOT NULL REFERENCES tree);"
        " ALTER TABLE tree SET LOCALITY REGIONAL BY ROW IN PARENT tree (above)",
    ):
        assert code_of(world, EU, *statement.split("; ")) == "0A000", statement
    world.at(
        EU, "ALTER TABLE orders ALTER user_id TYPE bigint", "ALTER TABLE orders ADD at float DEFAULT random()"
    )
    world.at(EU, "ALTER TABLE orders SET LOCALITY REGIONAL BY ROW", "UPDATE orders SET txndb_region = 'ap'")
    assert (homes_of(world, "users")[1], homes_of(world, "lines")) == ("eu", {100: "ap"})
    assert world.at(EU, "INSPECT DATABASE") == []


@pytest.mark.parametrize("mode", ["SERIALIZABLE READ ONLY", "REPEATABLE READ"])
@pytest.mark.parametrize(
    "rewrite", ["ALTER TABLE users ADD at float DEFAULT random()", "REINDEX TABLE users"]
)
def test_a_snapshot_from_before_a_rewrite_of_the_parent_misses_no_child(mode, rewrite):
    world = regional_shop()
    scan = "SELECT id FROM orders WHERE user_id = 1"
    world.at(EU, "CREATE TABLE other (n int)")
    reader = world.connect(US)
    world.execute(reader, scan, f"BEGIN ISOLATION LEVEL {mode}", "SELECT FROM other")
    world.at(EU, rewrite)
    assert world.execute(reader, scan) == [(10,)]


def test_children_move_although_their_link_is_a_generated_column():
    world = regional_shop()
    world.at(
        EU,
        "CREATE TABLE cards (id int PRIMARY KEY, user_id int NOT NULL GENERATED ALWAYS AS (id / 10) STORED"
        " REFERENCES users)",
        "ALTER TABLE cards SET LOCALITY REGIONAL BY ROW IN PARENT users (user_id)",
        "INSERT INTO cards VALUES (11), (21)",
        "UPDATE users SET txndb_region = 'ap' WHERE id = 1",
    )
    assert homes_of(world, "cards") == {11: "ap", 21: "us"}


@pytest.mark.parametrize(("action", "link"), [("CASCADE", "1.00"), ("NO ACTION", "1.0")])
def test_children_follow_a_parent_that_also_gets_an_equal_key(action, link):
    world = regional_shop()
    world.at(
        EU,
        "CREATE TABLE p (id numeric PRIMARY KEY)",
        f"CREATE TABLE c (id int PRIMARY KEY, p numeric NOT NULL REFERENCES p ON UPDATE {action})",
        "INSERT INTO p VALUES (1.0), (2.0), (3.0)",
        "INSERT INTO c SELECT id, id FROM p",
        "ALTER TABLE p SET LOCALITY REGIONAL BY ROW",
        "ALTER TABLE c SET LOCALITY REGIONAL BY ROW IN PARENT p (p)",
        "UPDATE p SET id = round(id, 2), txndb_region = 'us'",
    )
    assert homes_of(world, "c") == {1: "us", 2: "us", 3: "us"}
    assert world.at(EU, "SELECT p::text FROM c WHERE p = 1") == [(link,)]
