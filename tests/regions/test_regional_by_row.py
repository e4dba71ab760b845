"""A regional table stores each row in its home, and otherwise acts like any table (rules O1, O2, O5 to O9, O12)."""

import random

import pytest

import txndb
from tests.regions.support import AP, EU, LEVELS, LOCALITIES, SHOP, US, code_of, homes_of, regional_shop
from tests.support.regions import REGIONS, store_regions_through
from txndb.cluster.node import Node
from txndb.encoding.keys import REGIONS_ID, encode_int, group_prefix
from txndb.exceptions import TxndbError
from txndb.sql.executor.homes import claims

pytestmark = pytest.mark.slow

STATEMENTS = (
    "INSERT INTO users VALUES ({k}, {e})",
    "INSERT INTO users VALUES ({k}, {e}), ({k}, {e}) ON CONFLICT DO NOTHING",
    "INSERT INTO users VALUES ({k}, {e}) ON CONFLICT (email) DO UPDATE SET visits = users.visits + 1 RETURNING *",
    "INSERT INTO users VALUES ({k}, {e}), ({k}, {e}) ON CONFLICT (id) DO UPDATE SET email = excluded.email",
    "INSERT INTO orders VALUES ({k}, {k}, {e}, {k})",
    "INSERT INTO orders VALUES ({k}, {k}, {e}, {k}) ON CONFLICT (id) DO UPDATE SET user_id = excluded.user_id",
    "INSERT INTO lines VALUES ({k}, {k}, {e})",
    "UPDATE users SET id = {k} WHERE id = {k}",
    "UPDATE users SET email = {e} WHERE id = {k}",
    "UPDATE users SET visits = {k} WHERE email = {e}",
    "UPDATE orders SET user_id = {k} WHERE id = {k}",
    "UPDATE orders SET total = total + 1 WHERE user_id = {k}",
    "DELETE FROM users WHERE id = {k} AND visits > 1",
    "MERGE INTO orders o USING (VALUES ({k}, {k})) v (i, u) ON o.id = i WHEN MATCHED THEN UPDATE SET user_id = u"
    " WHEN NOT MATCHED THEN INSERT VALUES (i, u, NULL, 0)",
    "SELECT * FROM users WHERE id = {k}",
    "SELECT * FROM users WHERE email = {e} FOR UPDATE",
    "SELECT * FROM users WHERE id IN ({k}, {k}) ORDER BY id DESC",
    "SELECT id FROM users WHERE email IS NULL ORDER BY 1",
    "SELECT * FROM users ORDER BY id LIMIT 2 FOR UPDATE SKIP LOCKED",
    "SELECT min(email) FROM users",
    "SELECT * FROM orders WHERE user_id = {k} ORDER BY code, id",
    "SELECT count(*), max(id) FROM orders WHERE user_id IN ({k}, {k})",
    "SELECT id, (SELECT count(*) FROM orders WHERE user_id = u.id) FROM users u ORDER BY 1",
    "SELECT * FROM users u JOIN orders o ON user_id = u.id LEFT JOIN lines l ON order_id = o.id ORDER BY o.id, l.id",
)


class _Values(dict):
    def __init__(self, rng):
        self._rng = rng

    def __missing__(self, kind):
        return self._rng.choice(range(1, 7) if kind == "k" else ("'a'", "'A'", "'b'", "'c'", "NULL"))


def connect():
    return txndb.connect(":memory:", autocommit=True, options="-c txndb.compatibility=postgres18")


def outcome(connection, statement):
    try:
        cursor = connection.execute(statement)
    except txndb.Error as error:
        return error.sqlstate
    return cursor.fetchall() if cursor.description else cursor.rowcount


def test_random_homes_change_no_result():
    rng = random.Random(1)
    with (
        connect() as plain,
        connect() as regional,
    ):
        store_regions_through(regional)
        index = "CREATE UNIQUE INDEX ON users (lower(email)) WHERE visits < 3"
        for connection, statements in ((plain, (*SHOP, index)), (regional, (*SHOP, index, *LOCALITIES))):
            for statement in statements:
                connection.execute(statement)
        homes = set()
        for _ in range(120):
            statements = [rng.choice(STATEMENTS).format_map(_Values(rng)) for _ in range(rng.randint(1, 3))]
            if rng.random() < 0.5:
                statements = [f"BEGIN ISOLATION LEVEL {rng.choice(LEVELS)}", *statements, "COMMIT"]
            for statement in statements:
                assert outcome(regional, statement) == outcome(plain, statement), statement
                move = (
                    f"UPDATE users SET txndb_region = '{rng.choice(REGIONS)}' WHERE id = {rng.randint(1, 6)}"
                )
                assert outcome(regional, move) in (0, 1, "25P02")
            homes.update(outcome(regional, "SELECT txndb_region FROM lines"))
        assert len(homes) == 3
        assert outcome(regional, "INSPECT DATABASE") == []


def test_rows_begin_in_the_gateways_region_and_tools_see_an_ordinary_table():
    world = regional_shop()
    assert world.at(AP, "INSERT INTO users VALUES (3, 'cy') RETURNING txndb_region, *") == [
        ("ap", 3, "cy", 0)
    ]
    world.at(AP, "INSERT INTO users (id, txndb_region) VALUES (4, 'us')")
    assert homes_of(world, "users") == {1: "eu", 2: "us", 3: "ap", 4: "us"}
    assert world.at(EU, "SELECT id FROM users WHERE txndb_region = 'us' ORDER BY 1") == [(2,), (4,)]
    columns = (
        "SELECT attname FROM pg_attribute WHERE attrelid = 'users'::regclass AND attnum > 0 ORDER BY attnum"
    )
    assert world.at(EU, columns) == [("id",), ("email",), ("visits",)]
    assert world.at(EU, "SELECT pg_get_indexdef('users_email_key'::regclass)")[0][0].endswith("(email)")
    assert world.at(EU, "SELECT txndb_region FROM users, (SELECT 7 AS txndb_region) own WHERE id = 1") == [
        (7,)
    ]
    world.at(EU, "CREATE ROLE clerk", "GRANT SELECT (id), UPDATE (visits) ON users TO clerk")
    for code, statement in (
        ("42704", "UPDATE users SET txndb_region = 'moon'"),
        ("23502", "UPDATE users SET txndb_region = NULL"),
        ("428C9", "UPDATE orders SET txndb_region = 'us'"),
        ("42702", "SELECT txndb_region FROM users, orders"),
        ("0A000", "CREATE VIEW v AS SELECT txndb_region FROM users"),
        ("42501", "SET ROLE clerk; UPDATE users SET txndb_region = 'us'"),
        ("42501", "SET ROLE clerk; SELECT txndb_region FROM users"),
    ):
        assert code_of(world, EU, *statement.split("; ")) == code, statement


def test_a_column_may_name_the_home():
    world = regional_shop()
    world.at(
        EU,
        "CREATE TABLE offices (id int PRIMARY KEY, region text, UNIQUE (region, id))",
        "INSERT INTO offices VALUES (1, 'ap')",
        "ALTER TABLE offices SET LOCALITY REGIONAL BY ROW AS region",
        "INSERT INTO offices VALUES (2, 'us'), (3, 'us')",
        "UPDATE offices SET region = 'eu' WHERE id = 3",
    )
    assert homes_of(world, "offices") == {1: "ap", 2: "us", 3: "eu"}
    assert world.at(EU, "SELECT id FROM offices WHERE region IN ('us', 'moon')") == [(2,)]
    for code, statement in (
        ("42704", "INSERT INTO offices VALUES (4, 'moon')"),
        ("23502", "INSERT INTO offices VALUES (4, NULL)"),
        ("23505", "INSERT INTO offices VALUES (1, 'us')"),
        ("0A000", "ALTER TABLE offices ALTER region TYPE text USING 'us'"),
        ("0A000", "ALTER TABLE offices DROP region"),
    ):
        assert code_of(world, EU, statement) == code, statement
    world.at(EU, "ALTER TABLE offices SET LOCALITY GLOBAL", "INSERT INTO offices VALUES (4, 'moon')")
    assert world.at(US, "SELECT count(*) FROM offices") == [(4,)]


def test_unfit_tables_are_refused():
    world = regional_shop()
    convert = "ALTER TABLE t SET LOCALITY REGIONAL BY ROW"
    for statements in (
        ("CREATE TABLE t (a int)", convert),
        ("CREATE TEMP TABLE t (a int PRIMARY KEY)", convert),
        ("CREATE TABLE t (a int PRIMARY KEY) PARTITION BY HASH (a)", convert),
        ("CREATE TABLE t (a int PRIMARY KEY USING HASH)", convert),
        ("CREATE TABLE t (a int PRIMARY KEY, txndb_region text)", convert),
        ("CREATE TABLE t () INHERITS (users)",),
        ("ALTER TABLE users ADD UNIQUE (visits) DEFERRABLE",),
        ("ALTER TABLE users ADD tags jsonb", "CREATE INDEX ON users USING gin (tags)"),
        ("ALTER TABLE users ADD stay int4range", "ALTER TABLE users ADD EXCLUDE USING gist (stay WITH &&)"),
        ("ALTER TABLE lines DROP CONSTRAINT lines_pkey",),
        ("ALTER TABLE lines SET TABLESPACE txndb_reference",),
    ):
        assert code_of(world, EU, "BEGIN", *statements) == "0A000", statements


@pytest.mark.parametrize("level", LEVELS)
def test_two_regions_never_take_one_value(level):
    world = regional_shop()
    first, second = world.connect(US), world.connect(AP)
    for session in (first, second):
        world.execute(session, f"BEGIN ISOLATION LEVEL {level}")
    world.execute(first, "INSERT INTO users VALUES (3, 'cy')")
    waiting = world.start(second.execute("UPDATE users SET email = 'cy' WHERE id = 1"))
    world.wait(0.2)
    assert not waiting.done()
    world.execute(first, "COMMIT")
    with pytest.raises(TxndbError) as raised:
        world.finish(waiting)
    assert raised.value.code == "23505"


def test_a_waiting_update_follows_a_moved_row_and_a_check_its_parent():
    world = regional_shop()
    world.at(EU, "CREATE TABLE notes (user_id int REFERENCES users)")
    mover = world.connect(EU)
    world.execute(mover, "BEGIN", "UPDATE users SET txndb_region = 'ap' WHERE id = 2")
    waiting = [
        world.start(world.connect(US).execute(statement))
        for statement in (
            "UPDATE users SET visits = 1 WHERE id = 2",
            "INSERT INTO notes VALUES (2)",
            "INSERT INTO orders VALUES (20, 2)",
        )
    ]
    world.wait(0.2)
    assert not any(task.done() for task in waiting)
    world.execute(mover, "COMMIT")
    for task in waiting:
        world.finish(task)
    assert world.at(US, "SELECT visits FROM users WHERE id = 2") == [(1,)]
    assert homes_of(world, "orders")[20] == "ap"
    assert code_of(world, EU, "DELETE FROM users WHERE id = 2") == "23503"


def test_only_three_kinds_of_keys_skip_the_global_check():
    world = regional_shop()
    world.at(
        EU,
        "CREATE TABLE t (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), n serial UNIQUE)",
        "ALTER TABLE t SET LOCALITY REGIONAL BY ROW",
        "CREATE FUNCTION seen(uuid) RETURNS bool LANGUAGE plpgsql AS 'BEGIN RETURN true; END'",
        "CREATE FUNCTION same() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'",
    )

    def checked(*statements):
        session = world.connect(US)
        plan = world.execute(session, "BEGIN", *statements[:-1], f"EXPLAIN {statements[-1]}")
        world.execute(session, "ROLLBACK")
        return "".join(line.partition("Unique Checks in All Regions: ")[2] for (line,) in plan)

    insert = "INSERT INTO t DEFAULT VALUES"
    assert checked(insert) == "t_n_key"
    assert checked("ALTER TABLE t ALTER n SET GENERATED ONLY", insert) == ""
    assert checked("INSERT INTO t (id) SELECT id FROM t") == "t_pkey, t_n_key"
    assert checked("ALTER TABLE t ADD CHECK (seen(id))", insert) == "t_pkey, t_n_key"
    trigger = "CREATE TRIGGER same BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION same()"
    assert checked(trigger, insert) == "t_pkey, t_n_key"
    assert checked("INSERT INTO orders VALUES (11, 1, 'b')") == "orders_pkey"
    assert checked("UPDATE users SET txndb_region = 'us', visits = 1") == ""
    first = world.connect(US)
    ((generated,),) = world.execute(first, "BEGIN", f"{insert} RETURNING id::text")
    copying = world.start(world.connect(AP).execute(f"INSERT INTO t (id) VALUES ('{generated}')"))
    world.wait(0.2)
    world.execute(first, "COMMIT")
    with pytest.raises(TxndbError, match="t_pkey"):
        world.finish(copying)


def test_explain_and_the_statistics_show_what_leaves_the_region():
    world = regional_shop()
    for statement, regions in (
        ("SELECT * FROM users WHERE email = 'bob'", "local, and all after a miss"),
        ("SELECT * FROM users WHERE txndb_region = 'us'", "those named"),
        ("SELECT * FROM orders WHERE user_id = 2", "that of the parent"),
        ("SELECT * FROM users WHERE visits = 1", "all"),
    ):
        assert f"Regions: {regions}" in [line.strip() for (line,) in world.at(US, f"EXPLAIN {statement}")]
        world.at(US, statement)
    world.at(US, "SELECT * FROM users WHERE email = 'ada'")
    distant = (
        "SELECT split_part(query, 'WHERE ', 2), calls, distant_calls FROM txndb_internal.distant_statements"
    )
    assert world.at(US, f"{distant} WHERE query ^@ 'SELECT' ORDER BY 1") == [
        ("email = $1", 2, 1),
        ("visits = $1", 1, 1),
    ]


def test_builds_and_inspect_compare_the_buckets(monkeypatch):
    world = regional_shop()
    for statement in (
        "CREATE UNIQUE INDEX ON users (visits)",
        "CREATE UNIQUE INDEX CONCURRENTLY ON users (visits)",
        "ALTER TABLE users ALTER email TYPE text USING 'same'",
    ):
        assert code_of(world, EU, statement) == "23505", statement
    world.at(
        EU,
        "DROP INDEX IF EXISTS users_visits_idx",
        "CREATE UNIQUE INDEX CONCURRENTLY ON users (upper(email))",
    )
    assert world.at(EU, "INSPECT TABLE users") == []
    monkeypatch.setattr(claims, "globally_checked", lambda *_: [])
    world.at(AP, "INSERT INTO users VALUES (3, 'ada')")
    problems = {(row[1], row[2]) for row in world.at(EU, "INSPECT TABLE users")}
    assert problems == {
        (name, "key is duplicated in another region") for name in ("users_email_key", "users_upper_idx")
    }


def test_the_home_is_no_ordinary_column_and_stays_secret_in_a_key():
    world = regional_shop()
    assert code_of(world, EU, "UPDATE users SET txndb_region[1] = 'us'") == "42804"
    assert code_of(world, EU, "CREATE SEQUENCE s OWNED BY users.txndb_region") == "42703"
    world.at(EU, "CREATE ROLE clerk", "GRANT SELECT (id) ON users TO clerk")
    for name in ("txndb_region", "txndb_key"):
        assert code_of(world, EU, "SET ROLE clerk", f"SELECT {name} FROM users") == "42501"


@pytest.mark.quick
def test_a_move_is_no_redundant_update():
    world = regional_shop()
    move = "UPDATE users SET txndb_region = 'us' RETURNING id"
    trigger = "BEFORE UPDATE ON users FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()"
    assert world.at(EU, f"CREATE TRIGGER quiet {trigger}", move) == [(1,)]


@pytest.mark.parametrize("change", ["txndb_region = 'us'", "id = id + 10"])
def test_a_new_key_does_not_check_an_old_row_against_a_deferred_key_that_is_not_valid(change):
    world = regional_shop()
    world.at(
        EU,
        "CREATE TABLE notes (id int PRIMARY KEY, user_id int)",
        "INSERT INTO notes VALUES (1, 9)",
        "ALTER TABLE notes ADD FOREIGN KEY (user_id) REFERENCES users INITIALLY DEFERRED NOT VALID",
        "ALTER TABLE notes SET LOCALITY REGIONAL BY ROW",
        f"UPDATE notes SET {change}",
    )
    orphan = "INSERT INTO notes VALUES (2, 9)"
    assert code_of(world, EU, "BEGIN", orphan, f"UPDATE notes SET {change} WHERE id = 2", "COMMIT") == "23503"


@pytest.mark.parametrize("key", ["id", "id + 0"])
def test_a_reader_that_has_lost_a_lock_does_not_report_a_moved_row_as_missing(key, monkeypatch):
    monkeypatch.setattr(Node, "wound_notice", lambda *_: None)  # The network loses the notices.
    world = regional_shop()
    mover, reader = world.connect(AP), world.connect(EU)
    world.execute(
        mover, "BEGIN ISOLATION LEVEL SERIALIZABLE", "SET deadlock_timeout = 1", "SELECT FROM lines"
    )
    world.execute(reader, "BEGIN ISOLATION LEVEL SERIALIZABLE", "INSERT INTO orders VALUES (11, 1)")
    second_bucket = group_prefix(REGIONS_ID) + encode_int(1)

    def reads_second_bucket(request):
        keys = getattr(request, "keys", None) or [getattr(request, "start", b"")]
        return keys[0].startswith(second_bucket)

    released = world.hold_requests(EU, reads_second_bucket)
    reading = world.start(reader.execute(f"SELECT email FROM users WHERE {key} = 2"))
    world.wait(0.2)
    world.execute(mover, "UPDATE users SET txndb_region = 'eu' WHERE id = 2", "COMMIT")
    released.set()
    with pytest.raises(TxndbError) as raised:
        world.finish(reading)
    assert raised.value.code == "40001"
