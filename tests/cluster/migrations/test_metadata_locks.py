"""Migrations and no-wound transactions wait for each other, and neither aborts the other (rules Y5, Y6 and Y8)."""

import pytest
from msgspec.structs import replace

from tests.support.cluster.clients import OK, WAITS, Client
from tests.support.cluster.lease_world import leased

pytestmark = pytest.mark.slow

WRITE = "UPDATE t SET v = v + 1 WHERE k = 1"
OTHER_WRITE = "UPDATE t SET v = v + 1 WHERE k = 2"
ADD_COLUMN = "ALTER TABLE t ADD w int"
INDEX = "CREATE INDEX ON t (v)"
REWRITE = "ALTER TABLE t ALTER v TYPE numeric"
LOCKING_ALL_ROWS = [
    [INDEX],
    [REWRITE],
    ["ALTER TABLE t ADD CHECK (v > 0)"],
    ["ALTER TABLE t ALTER v SET NOT NULL"],
    ["ALTER TABLE u ADD FOREIGN KEY (k) REFERENCES t"],
    [ADD_COLUMN, "UPDATE t SET w = v"],
    [INDEX, ADD_COLUMN],
    ["TRUNCATE t CASCADE", "INSERT INTO t VALUES (1, 1), (2, 2)"],
    ["LOCK TABLE t IN SHARE MODE"],
    ["LOCK TABLE t", ADD_COLUMN],
]


@pytest.mark.parametrize("level", ["READ COMMITTED", "SERIALIZABLE"])
@pytest.mark.parametrize("statements", [[ADD_COLUMN], *LOCKING_ALL_ROWS], ids="; ".join)
def test_migration_waits_for_a_younger_writer(world, statements, level):
    migration = Client(world, 1, f"BEGIN ISOLATION LEVEL {level}", "SELECT 1")
    writer = Client(world, 2, "BEGIN", WRITE)
    assert migration.send(*statements, "COMMIT", within_s=2.5) == WAITS
    writer.do(OTHER_WRITE, "COMMIT")
    assert migration.outcome() == OK


@pytest.mark.parametrize("statements", LOCKING_ALL_ROWS, ids="; ".join)
def test_older_transactions_that_read_and_then_write_wait_for_a_migration(world, statements):
    transactions = [
        ["TABLE t", WRITE],
        ["INSERT INTO child (t) VALUES (2)", OTHER_WRITE],
        ["DECLARE c CURSOR FOR TABLE t", "FETCH c", WRITE, "FETCH c"],
        [f"DO $$ DECLARE r t%ROWTYPE; BEGIN SELECT * INTO r FROM t; {WRITE}; END $$"],
        ["CREATE TEMPORARY TABLE copied AS TABLE t", WRITE],
        ["SELECT FROM t WHERE k = 1 FOR UPDATE"],
    ]
    writers = [Client(world, 2, "BEGIN", "SELECT 1") for _ in transactions]
    migration = Client(world, 1, "BEGIN", *statements)
    for writer, steps in zip(writers, transactions, strict=True):
        assert writer.send(*steps, "COMMIT") == WAITS
    assert len(Client(world, 3).do("BEGIN", "SELECT k FROM t", "COMMIT", "TABLE t")) == 3
    migration.do("COMMIT")
    assert [writer.outcome() for writer in writers] == [OK] * len(writers)
    assert migration.do("INSPECT DATABASE defaultdb") == []


def test_migration_of_two_tables_shuts_out_the_writers_of_both(world):
    migration = Client(world, 1, "BEGIN", "ALTER TABLE u ADD w int", INDEX)
    writer = Client(world, 2, "BEGIN")
    assert writer.send("UPDATE u SET v = 0", WRITE, "COMMIT") == WAITS
    migration.do("COMMIT")
    assert writer.outcome() == OK


def test_change_of_the_catalog_alone_blocks_nobody_before_its_commit(world):
    migration = Client(world, 1, "BEGIN", ADD_COLUMN, "INSERT INTO u VALUES (2)", "TABLE u")
    Client(world, 2, WRITE, "BEGIN", OTHER_WRITE, "COMMIT")
    migration.do("COMMIT")


@pytest.mark.parametrize(
    ("statements", "write"),
    [
        ([ADD_COLUMN, "UPDATE t SET w = 1 WHERE k = 1"], WRITE),
        ([ADD_COLUMN, "SELECT FROM t WHERE k = 1"], WRITE),
        ([ADD_COLUMN, "INSERT INTO t VALUES (4)"], "INSERT INTO t VALUES (4) ON CONFLICT DO NOTHING"),
        ([ADD_COLUMN, "UPDATE u SET v = 0 WHERE k = 1"], "UPDATE u SET v = 1"),
        (
            ["CREATE TABLE c (k int REFERENCES t ON DELETE CASCADE)", "INSERT INTO c VALUES (1)"],
            "DELETE FROM t",
        ),
    ],
    ids=["update", "read", "insert", "other table", "new child"],
)
def test_migration_shuts_out_writers_before_it_locks_a_row(world, statements, write):
    migration, writer = Client(world, 1, "BEGIN", *statements), Client(world, 2, "BEGIN")
    assert writer.send(OTHER_WRITE, write, "COMMIT") == WAITS
    migration.do("COMMIT")
    assert writer.outcome() == OK


def test_idle_migration_that_has_locked_single_rows_lets_its_programs_other_connection_write(world):
    migration = Client(
        world, 1, "BEGIN", ADD_COLUMN, "UPDATE t SET w = 1 WHERE k = 3", "ALTER TABLE u ADD w int"
    )
    writer = Client(world, 2)
    assert writer.send("UPDATE u SET v = 1", WRITE) == WAITS
    assert writer.outcome(within_s=4) == OK
    migration.do("CREATE INDEX ON t (w)")
    assert writer.send("BEGIN", OTHER_WRITE, "COMMIT", within_s=5) == WAITS
    migration.do("COMMIT")
    assert writer.outcome() == OK


def test_backfill_waits_for_the_writers_of_its_source_before_it_shuts_out_any(world):
    migration, writer = Client(world, 1, "BEGIN", ADD_COLUMN), Client(world, 2, "BEGIN", "UPDATE u SET v = 1")
    assert migration.send("UPDATE t SET w = (SELECT sum(v) FROM u)", "COMMIT") == WAITS
    writer.do(WRITE, "COMMIT")
    assert migration.outcome() == OK


@pytest.mark.quick
def test_index_build_lets_children_be_inserted(world):
    migration = Client(world, 1, "BEGIN", INDEX)
    writer = Client(world, 2, "BEGIN", "INSERT INTO child (t) VALUES (1)")
    migration.do("COMMIT")
    assert writer.send("COMMIT") == OK


@pytest.mark.parametrize(
    ("constraint", "violation"),
    [("CHECK (v < 30)", "23514"), ("FOREIGN KEY (k) REFERENCES u", "23503")],
)
def test_validation_of_a_committed_constraint_neither_waits_nor_blocks(world, constraint, violation):
    validate = "ALTER TABLE t VALIDATE CONSTRAINT c"
    migration = Client(world, 1, f"ALTER TABLE t ADD CONSTRAINT c {constraint} NOT VALID")
    writer = Client(world, 2, "INSERT INTO u VALUES (2)", "BEGIN", WRITE)
    assert migration.send(validate) == violation
    migration.do("BEGIN", "DELETE FROM t WHERE k = 3", validate)
    writer.do(OTHER_WRITE)
    migration.do("COMMIT")
    writer.do("COMMIT")


def test_request_behind_an_idle_transaction_is_withdrawn_after_a_second(world):
    idle, migration, newcomer = Client(world, 2, "BEGIN", WRITE), Client(world, 1), Client(world, 3)
    assert migration.send(ADD_COLUMN, within_s=0.2) == WAITS
    assert newcomer.send(OTHER_WRITE, within_s=0.5) == WAITS
    assert newcomer.outcome() == OK
    world.wait(5)
    newcomer.do("BEGIN", OTHER_WRITE)
    idle.do("COMMIT")
    world.wait(0.1)
    assert idle.send(WRITE, within_s=1.5) == WAITS  # The second try lasts two seconds.
    newcomer.do("COMMIT")
    assert (migration.outcome(), idle.outcome()) == (OK, OK)


def test_waiter_that_blocks_a_present_user_passes_the_request(world):
    present, other = Client(world, 2, "BEGIN", WRITE), Client(world, 3, "BEGIN", "UPDATE u SET v = 1")
    migration = Client(world, 1)
    assert present.send("UPDATE u SET v = 2", "COMMIT") == WAITS
    assert migration.send(ADD_COLUMN, within_s=0.1) == WAITS
    assert other.send(OTHER_WRITE, "COMMIT", within_s=0.5) == OK
    assert (present.outcome(), migration.outcome()) == (OK, OK)


@pytest.mark.parametrize("second", ["CREATE INDEX ON u (v)", "UPDATE u SET v = 2"])
@pytest.mark.parametrize("level", ["READ COMMITTED", "SERIALIZABLE"])
def test_true_deadlock_fails_the_migration(world, second, level):
    writer = Client(world, 2, "BEGIN", "UPDATE u SET v = 1")
    migration = Client(world, 1, f"BEGIN ISOLATION LEVEL {level}", INDEX)
    assert writer.send(WRITE, "COMMIT") == WAITS
    assert migration.send(second, within_s=3) == "40P01"
    assert writer.outcome() == OK


def test_deadlock_of_two_table_locks_fails_the_younger(world):
    older = Client(world, 1, "BEGIN", "LOCK TABLE t")
    younger = Client(world, 2, "BEGIN", "LOCK TABLE u")
    assert older.send("UPDATE u SET v = 1", "COMMIT") == WAITS
    assert younger.send(WRITE, within_s=3) == "40P01"
    assert older.outcome() == OK


def test_writer_under_snapshot_isolation_fails_if_it_and_the_migration_wait_for_each_other(world):
    migration = Client(world, 1, "BEGIN", INDEX)
    writer = Client(world, 2, "BEGIN ISOLATION LEVEL REPEATABLE READ", "TABLE t")
    assert writer.send(WRITE) == WAITS
    migration.do("COMMIT")
    assert writer.outcome() == "40001"


def test_table_locks_queue_and_a_waiting_writer_keeps_its_place(world):
    lock = "LOCK TABLE t IN EXCLUSIVE MODE"
    first, writer, second = Client(world, 1, "BEGIN", lock), Client(world, 2), Client(world, 3, "BEGIN")
    assert writer.send("UPDATE t SET v = 2 * v WHERE k = 1") == WAITS
    assert second.send(lock, "SELECT v FROM t WHERE k = 1", within_s=0.1) == WAITS
    first.do(WRITE, "COMMIT")
    assert (writer.outcome(), second.outcome(), second.rows) == (OK, OK, [(22,)])


def test_share_locks_coexist_and_nowait_fails_at_once(world):
    holders = [Client(world, node, "BEGIN", "SAVEPOINT s", "LOCK t IN SHARE MODE NOWAIT") for node in (1, 2)]
    other = Client(world, 3)
    assert other.send("BEGIN", "LOCK t IN ROW EXCLUSIVE MODE NOWAIT", within_s=0.1) == "55P03"
    assert other.send("ROLLBACK", "BEGIN", "SAVEPOINT s", WRITE) == WAITS
    for holder in holders:
        holder.do("ROLLBACK TO s")
    assert other.outcome() == OK
    assert holders[0].send("LOCK t IN SHARE MODE NOWAIT", within_s=0.1) == "55P03"
    other.do("ROLLBACK TO s")
    holders[1].do("LOCK t IN SHARE MODE NOWAIT")


def test_lock_timeout_applies_to_both_sides(world):
    writer = Client(world, 2, "SET lock_timeout = 200", "BEGIN", WRITE)
    migration = Client(world, 1, "SET lock_timeout = 200")
    assert migration.send(ADD_COLUMN) == "55P03"
    writer.do("COMMIT")
    migration.do("BEGIN", INDEX)
    assert writer.send(WRITE) == "55P03"


def set_node_limit(world):
    for node in map(world.node, (1, 2, 3)):
        node.limits = replace(node.limits, lock_wait_us=60_000_000)


@pytest.mark.parametrize("statement", [ADD_COLUMN, INDEX])
def test_migration_that_reaches_the_nodes_limit_wounds_younger_users(world, statement):
    set_node_limit(world)
    migration = Client(world, 1, "BEGIN", "SELECT 1")
    writer = Client(world, 2, "BEGIN", WRITE)
    assert migration.send(statement, "COMMIT", within_s=59) == WAITS
    assert migration.outcome(4) == OK
    assert writer.send("COMMIT") == "40001"


def test_nodes_limit_counts_only_the_time_in_which_the_migration_is_idle(world):
    set_node_limit(world)
    migration, writer, second = Client(world, 1, "BEGIN", INDEX), Client(world, 2), Client(world, 3)
    migration.send("SELECT pg_sleep(65)")
    assert second.send(ADD_COLUMN) == WAITS
    assert writer.send(WRITE, within_s=110) == second.outcome() == WAITS
    assert writer.outcome(20) == second.outcome() == "55P03"


def test_lock_of_a_dead_node_expires(world):
    Client(world, 3, "BEGIN", INDEX)
    writer = Client(world, 2)
    assert writer.send(WRITE, within_s=5) == WAITS
    world.hosts[2].kill()
    assert writer.outcome(5) == OK


@pytest.mark.parametrize("restarts", [False, True])
def test_migration_blocks_nobody_while_it_waits_out_the_lease_of_a_dead_process(world, restarts):
    migration, writer = Client(world, 1), Client(world, 2)
    Client(world, 3, "CREATE TABLE renews_all_leases ()", "TABLE t")
    if restarts:
        world.restart(3)
        world.at(3, "TABLE t")
    else:
        world.hosts[2].kill()
        world._until(
            lambda: 3 not in world.hosts[1].env.transport.peers
        )  # LOCK TABLE asks each connected node.
    assert migration.send(INDEX) == WAITS
    writer.do("TABLE t", WRITE, "BEGIN", "LOCK TABLE u", "COMMIT")
    assert migration.outcome(5) == OK


@pytest.mark.parametrize("statement", ["TABLE t", "SELECT pg_sleep(1) FROM u", "COMMIT"])
def test_transaction_waits_for_the_renewal_of_an_expired_lease(world, statement):
    reader = Client(world, 2, "BEGIN", "TABLE t")
    if "sleep" in statement:
        assert reader.send(statement) == WAITS
    world.pause(2)
    if "sleep" not in statement:
        reader.send(statement)
    world.wait(6)
    world.at(1, ADD_COLUMN)
    world.resume(2)
    assert reader.outcome(5) == OK
    assert reader.do("SELECT count(w) FROM t") == [(0,)]


@pytest.mark.parametrize(
    "statements",
    [
        ["SELECT nextval('child_k_seq')"],
        ["SET default_transaction_isolation = 'repeatable read'", "SELECT nextval('child_k_seq')"],
        ["BEGIN", "SELECT min(nextval(pg_get_serial_sequence('child', 'k'))) FROM t"],
        ["INSERT INTO child DEFAULT VALUES RETURNING k"],
        ["INSERT INTO u VALUES (nextval('child_k_seq') + 1) RETURNING k - 1"],
    ],
    ids="; ".join,
)
def test_nextval_waits_for_an_uncommitted_restart(world, statements):
    caller = Client(world, 2, *statements, "COMMIT", *statements, "COMMIT")
    migration = Client(world, 1, "BEGIN", "ALTER SEQUENCE child_k_seq RESTART 500")
    assert caller.send(*statements) == WAITS
    migration.do("COMMIT")
    assert (caller.outcome(), caller.rows) == (OK, [(500,)])
    caller.do("COMMIT")


def test_insert_that_waits_for_a_table_lock_draws_its_key_afterwards(world):
    insert = "INSERT INTO child (other) VALUES (1) RETURNING k"
    waiter = Client(world, 2, insert, insert)
    holder = Client(world, 2, "BEGIN", "LOCK TABLE child IN EXCLUSIVE MODE")
    assert waiter.send(insert) == WAITS
    earlier = holder.do(insert)
    holder.do("COMMIT")
    assert waiter.outcome() == OK
    assert waiter.rows > earlier


def test_metadata_locks_and_their_waits_are_shown(world):
    reader, writer = Client(world, 2, "BEGIN", "TABLE u"), Client(world, 3)
    holder, requester = Client(world, 1, "BEGIN", INDEX), Client(world, 1)
    assert writer.send(WRITE) == requester.send("DROP TABLE u") == WAITS
    locks = (
        "SELECT pid, relation::regclass::text, mode, granted FROM pg_locks WHERE mode <> 'AccessShareLock'"
    )
    assert set(world.at(2, locks)) == {
        (holder.pid, "t", "ShareLock", True),
        (writer.pid, "t", "RowExclusiveLock", False),
        (requester.pid, "u", "AccessExclusiveLock", False),
    }
    waits = "SELECT pid, unnest(pg_blocking_pids(pid)) FROM pg_stat_activity WHERE wait_event = 'relation'"
    assert dict(world.at(2, waits)) == {writer.pid: holder.pid, requester.pid: reader.pid}


@pytest.mark.parametrize(
    "statement",
    ["SELECT total(k) FROM u", "INSERT INTO child (other) SELECT total(k) FROM u RETURNING other"],
)
def test_statement_starts_again_if_its_function_has_waited_for_a_rewrite(world, statement):
    body = "BEGIN RETURN (SELECT sum(v) FROM t); END"
    caller = Client(world, 2, f"CREATE FUNCTION total(int) RETURNS int STABLE LANGUAGE plpgsql AS '{body}'")
    reader, migration = Client(world, 3, "BEGIN", "TABLE t"), Client(world, 1)
    assert migration.send(REWRITE, within_s=0.2) == caller.send("BEGIN", statement, within_s=0.2) == WAITS
    reader.do("COMMIT")
    assert (migration.outcome(), caller.outcome(), caller.rows) == (OK, OK, [(60,)])


def test_idle_reader_does_not_keep_the_writers_of_a_rewritten_table_waiting(world):
    reader, migration, writer = Client(world, 2, "BEGIN", "TABLE t"), Client(world, 1), Client(world, 3)
    assert migration.send(REWRITE) == WAITS
    assert writer.send(WRITE, within_s=1) == migration.outcome() == OK
    assert reader.do("SELECT sum(v) FROM t") == [(61,)]


@pytest.mark.parametrize("level", ["READ COMMITTED", "SERIALIZABLE"])
@pytest.mark.parametrize("away", ["RENAME TO old", "SET SCHEMA archive"])
def test_write_during_a_swap_of_tables_lands_in_the_new_table(away, level):
    world = leased()
    world.at(1, "CREATE TABLE new (LIKE t INCLUDING ALL)", "CREATE SCHEMA archive")
    migration, writer = world.connect(1), world.connect(2)
    world.execute(migration, "BEGIN ISOLATION LEVEL READ COMMITTED", f"ALTER TABLE t {away}")
    world.execute(writer, f"SET default_transaction_isolation = '{level}'")
    inserting = world.start(writer.execute("INSERT INTO t VALUES (2, 20)"))
    world.wait(3)
    assert not inserting.done()
    world.execute(migration, "ALTER TABLE new RENAME TO t", "COMMIT")
    world.finish(inserting)
    assert world.at(3, "TABLE t") == [(2, 20)]
