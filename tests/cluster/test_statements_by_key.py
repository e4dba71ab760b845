"""Statements by key (rule B8) behave as in the general executor, which `txndb.batch_statements = off` selects."""

from __future__ import annotations

from random import Random

import pytest

from tests.support.cluster.lease_world import LeaseWorld
from txndb.exceptions import RetryError, TxndbError
from txndb.sql import bridge
from txndb.sql.executor.by_key.access import LockedRow
from txndb.sql.executor.by_key.run import KeyedRun
from txndb.sql.executor.by_key.writes import KeyedWrites
from txndb.txn.routing import Sender

pytestmark = pytest.mark.slow

LEASEHOLDER, OTHER_NODE = 1, 2
SCHEMA = (
    "CREATE TABLE kinds (id int PRIMARY KEY, label text UNIQUE)",
    "CREATE TABLE owners (id int PRIMARY KEY, name text UNIQUE, note text)",
    """CREATE TABLE items (
        owner int REFERENCES owners, id int, kind int REFERENCES kinds, code text,
        amount int DEFAULT 1 CHECK (amount < 9), serial_no serial,
        twice int GENERATED ALWAYS AS (2 * amount) STORED, tags int[],
        PRIMARY KEY (owner, id), UNIQUE (owner, code))""",
    "CREATE INDEX ON items (owner, amount) WHERE amount > 1",
    "CREATE INDEX ON items (owner, lower(code))",
    """CREATE TABLE links (
        id int PRIMARY KEY, next int REFERENCES links, owner int REFERENCES owners DEFERRABLE INITIALLY DEFERRED,
        tags int[])""",
    "CREATE INDEX ON links USING gin (tags)",
    "INSERT INTO kinds VALUES (0, '0'), (1, '1'), (2, '2')",
    "INSERT INTO owners VALUES (0, '0'), (1, '1'), (2, '2')",
)
LAYOUTS = {
    "one range": (),
    "split": ("ALTER TABLE items SPLIT AT VALUES (1)", "ALTER TABLE owners SPLIT AT VALUES (2)"),
    "co-located": (
        "CREATE TABLESPACE g WITH (bucket_count = 2)",
        "ALTER TABLE owners SET TABLESPACE g",
        "ALTER TABLE items SET TABLESPACE g",
        "ALTER TABLE kinds SET TABLESPACE txndb_reference",
    ),
}
STATEMENTS = (
    "SELECT * FROM items WHERE owner = ? AND id = ?",
    "SELECT 6 / (amount - ?) FROM items WHERE owner = ? AND code = ?::text",
    "SELECT id FROM items WHERE owner = ? AND id = ? AND amount > ? FOR UPDATE",
    "SELECT id FROM items WHERE owner = ? AND id = ? FOR SHARE",
    "SELECT id FROM owners WHERE id = ? FOR KEY SHARE",
    "SELECT id, amount FROM items WHERE owner = ? AND id >= ? ORDER BY id LIMIT 2",
    "SELECT id, amount FROM items WHERE owner = ? ORDER BY id DESC LIMIT 2 OFFSET 1",
    "SELECT name FROM owners WHERE id IN (?, ?, ?) ORDER BY id",
    "SELECT label FROM kinds WHERE id = ?",
    "SELECT id FROM kinds WHERE label = ?::text",
    "INSERT INTO owners VALUES (?, ?::text, repeat('x', 400 * ?))",
    "INSERT INTO items (owner, id, kind, code) VALUES (?, ?, ?, ?::text) RETURNING serial_no, twice",
    "INSERT INTO items (owner, id, amount) VALUES (?, ?, 3 * ?), (?, ?, DEFAULT)",
    "INSERT INTO items (owner, id, code) VALUES (?, ?, ?::text) ON CONFLICT DO NOTHING RETURNING id",
    """INSERT INTO items (owner, id, kind) VALUES (?, ?, ?), (?, ?, 0) ON CONFLICT (owner, id)
        DO UPDATE SET amount = items.amount + 2, kind = excluded.kind WHERE items.amount < 6
        RETURNING amount, xmax = 0""",
    """INSERT INTO items (owner, id, code) VALUES (?, ?, ?::text) ON CONFLICT (owner, code)
        DO UPDATE SET id = excluded.id RETURNING id""",
    "INSERT INTO links VALUES (?, ?, ?, ARRAY[?, ?]::int[])",
    "UPDATE items SET amount = amount + ? WHERE owner = ? AND id = ? RETURNING twice",
    "UPDATE items SET code = ?::text, kind = ? WHERE owner = ? AND id = ? AND amount < 4",
    "UPDATE items SET owner = ?, id = ? WHERE owner = ? AND id = ?",
    "UPDATE items SET amount = ? WHERE owner = ? AND code = ?::text RETURNING id",
    "UPDATE owners SET name = ?::text, note = repeat('y', 400 * ?) WHERE id = ? RETURNING length(note)",
    "UPDATE links SET next = ?, owner = ?, tags = ARRAY[?]::int[] WHERE id = ?",
    "DELETE FROM items WHERE owner = ? AND id = ? RETURNING code",
    "DELETE FROM items WHERE owner = ? AND code = ?::text AND amount > 1",
    "DELETE FROM links WHERE id = ?",
    "DELETE FROM owners WHERE id = ? + 2",
)
STEPS = ("SAVEPOINT s", "ROLLBACK TO s", "SET CONSTRAINTS ALL IMMEDIATE")
CONTENTS = (
    "SELECT * FROM owners ORDER BY id",
    "SELECT * FROM items ORDER BY owner, id",
    "SELECT * FROM links ORDER BY id",
    "SET enable_seqscan = off",
    "SELECT owner, amount FROM items WHERE amount > 1 AND owner = 1 ORDER BY owner, amount",
    "SELECT id FROM items WHERE owner = 1 AND lower(code) > '' ORDER BY id",
    "SELECT id FROM links WHERE tags && '{0, 2}' ORDER BY id",
)


def draw_statement(rng):
    sql = rng.choice(STATEMENTS)
    params = []
    has_params = rng.random() < 0.5
    while "?" in sql:
        value = rng.choice((0, 0, 0, 1, 1, 1, 1, 2, 2, 2, 3, None))
        if has_params:
            params.append(value)
        text = f"${len(params)}::int" if has_params else "NULL::int" if value is None else str(value)
        sql = sql.replace("?", text, 1)
    return sql, tuple(params)


def draw_script(seed, transactions):
    rng = Random(seed)
    for _ in range(transactions):
        if rng.random() < 0.3:
            yield draw_statement(rng)
            continue
        level = rng.choice(("READ COMMITTED", "SERIALIZABLE", "REPEATABLE READ"))
        yield f"BEGIN ISOLATION LEVEL {level}" + ", READ ONLY" * (rng.random() < 0.1), ()
        yield "SAVEPOINT s", ()
        for _ in range(rng.randint(1, 8)):
            yield (rng.choice(STEPS), ()) if rng.random() < 0.1 else draw_statement(rng)
        yield rng.choice(("COMMIT", "COMMIT", "COMMIT", "ROLLBACK")), ()
    for sql in CONTENTS:
        yield sql, ()


def connect(layout, gateway, setting="on", *, has_snapshot_isolation=False):
    world = LeaseWorld()
    world.at(LEASEHOLDER, *SCHEMA, *LAYOUTS[layout])
    if has_snapshot_isolation:
        world.at(LEASEHOLDER, "ALTER ROLE root SET txndb.compatibility = postgres18")
    world.wait(1)
    connection = world.connect(gateway)
    world.execute(connection, f"SET txndb.batch_statements = {setting}")
    return world, connection


async def reply(connection, sql, params):
    """Return a statement's reply, with the locks that its transaction then holds."""
    try:
        result = await connection.execute(sql, params)
    except TxndbError as error:
        if connection.in_transaction:
            await connection.execute("ROLLBACK TO s")
        return sql, params, error.code, error.message, error.detail
    block = connection._node_session.transactions.current
    txn = block and block.txn
    return sql, params, result.tag, list(result.rows), txn and sorted(txn.attempt.footprint.exclusive)


def replies(script, layout, gateway, setting):
    """Run a script on a new cluster."""
    world, connection = connect(layout, gateway, setting)
    return [world.run(reply(connection, *step)) for step in script]


@pytest.fixture
def outcomes(monkeypatch):
    """Collect the outcomes of the functions that return outside a batch."""
    collected = []
    call = KeyedRun.call

    def collecting_call(run):
        outcome = call(run)
        if outcome is not None:
            collected.append(outcome)
        return outcome

    monkeypatch.setattr(KeyedRun, "call", collecting_call)
    return collected


@pytest.mark.parametrize("gateway", [LEASEHOLDER, OTHER_NODE], ids=["local", "remote"])
@pytest.mark.parametrize(("layout", "timeout"), [*((name, "0") for name in LAYOUTS), ("split", "1h")])
def test_random_statements_give_the_replies_and_locks_of_the_general_executor(
    layout, timeout, gateway, outcomes
):
    script = [(f"SET transaction_timeout = '{timeout}'", ()), *draw_script(f"{layout} {gateway}", 80)]
    expected = replies(script, layout, gateway, "off")
    setup_count = len(outcomes)
    outcomes.clear()
    for by_key, general in zip(replies(script, layout, gateway, "on"), expected, strict=True):
        assert by_key == general
    assert len(outcomes) > 100 + setup_count


RIVAL_STATEMENTS = (
    "DELETE FROM items WHERE owner = {0}",
    "DELETE FROM links",
    "INSERT INTO owners VALUES ({0}, '{0}')",
    "UPDATE items SET amount = amount WHERE id = {0}",
    "UPDATE owners SET note = note WHERE id = {0}",
    "WITH gone AS (DELETE FROM owners WHERE id = {0} RETURNING *) INSERT INTO owners TABLE gone",
)


def replies_under_snapshot_isolation(seed, layout, gateway, setting):
    """Run random transactions, with the commits of a rival between each snapshot and its statements."""
    world, connection = connect(layout, gateway, setting, has_snapshot_isolation=True)
    rival = world.connect(LEASEHOLDER)
    rng = Random(seed)
    answers = []
    for _ in range(40):
        world.execute(connection, "BEGIN ISOLATION LEVEL REPEATABLE READ", "TABLE links")
        for _ in range(rng.randint(0, 5)):
            change = rng.choice(RIVAL_STATEMENTS).format(rng.randrange(4)), ()
            answers.append(world.run(reply(rival, *rng.choice((change, draw_statement(rng))))))
        for _ in range(rng.randint(1, 10)):
            world.execute(connection, "SAVEPOINT s")
            answers.append(world.run(reply(connection, *draw_statement(rng))))
        answers.append(world.run(reply(connection, "COMMIT", ())))
    return answers + [world.execute(connection, sql) for sql in CONTENTS]


@pytest.mark.parametrize(
    "gateway",
    [LEASEHOLDER, OTHER_NODE],
    ids=["local", "remote"],
)
@pytest.mark.parametrize("layout", LAYOUTS)
def test_random_writes_under_snapshot_isolation_meet_the_conflicts_of_the_general_executor(
    layout, gateway, outcomes
):
    seed = f"{layout} {gateway}"
    expected = replies_under_snapshot_isolation(seed, layout, gateway, "off")
    outcomes.clear()
    for by_key, general in zip(
        replies_under_snapshot_isolation(seed, layout, gateway, "on"), expected, strict=True
    ):
        assert by_key == general
    assert any("40001" in answer for answer in expected)
    assert sum(bool(outcome.writes) for outcome in outcomes) > 20


INSERT_CHILD = "INSERT INTO items (owner, id) VALUES ({}, 1)"
REPLACE_OWNER = ("DELETE FROM owners WHERE id = 1", "INSERT INTO owners VALUES (1, '1')")


@pytest.mark.parametrize("gateway", [LEASEHOLDER, OTHER_NODE], ids=["local", "remote"])
@pytest.mark.parametrize(
    ("changes", "sql", "expected"),
    [
        (["UPDATE owners SET note = note"], "UPDATE owners SET note = 'a' WHERE id = 1", "40001"),
        (["INSERT INTO owners VALUES (7)"], "UPDATE owners SET note = 'a' WHERE id = 7", "UPDATE 0"),
        (["INSERT INTO owners VALUES (7)"], "INSERT INTO owners VALUES (7)", "23505"),
        (["INSERT INTO owners VALUES (7)"], "INSERT INTO owners VALUES (7) ON CONFLICT DO NOTHING", "40001"),
        (["DELETE FROM owners"], "INSERT INTO owners VALUES (1)", "40001"),
        (["DELETE FROM owners"], "INSERT INTO owners VALUES (1) ON CONFLICT DO NOTHING", "40001"),
        (["DELETE FROM owners"], "INSERT INTO owners VALUES (7)", "INSERT 0 1"),
        (["INSERT INTO owners VALUES (7)"], INSERT_CHILD.format(7), "23503"),
        (REPLACE_OWNER, INSERT_CHILD.format(1), "40001"),
        (["UPDATE owners SET note = 'a'"], INSERT_CHILD.format(1), "INSERT 0 1"),
        (["TRUNCATE links"], "DELETE FROM links WHERE id = 1", "40001"),
    ],
)
def test_write_after_a_change_since_the_snapshot(gateway, changes, sql, expected):
    world, connection = connect("one range", gateway, has_snapshot_isolation=True)
    world.execute(connection, "BEGIN ISOLATION LEVEL REPEATABLE READ", "TABLE kinds", "SAVEPOINT s")
    world.at(LEASEHOLDER, *changes)
    for _ in range(2):  # The second execution finds its plan cached.
        assert expected in world.run(reply(connection, sql, ()))
        world.execute(connection, "ROLLBACK TO s")


@pytest.mark.parametrize("begin", ["SELECT", "BEGIN", "BEGIN ISOLATION LEVEL READ COMMITTED"])
def test_remote_or_batched_statement_starts_its_function_once(begin, monkeypatch):
    world, connection = connect("one range", OTHER_NODE)
    starts = []
    update = KeyedWrites.update
    monkeypatch.setattr(KeyedWrites, "update", lambda *args: starts.append(args) or update(*args))
    sql = "UPDATE items SET code = 'a', kind = 1 WHERE owner = {} AND id = 1 RETURNING id"
    world.execute(connection, INSERT_CHILD.format(1), sql.format(2), begin)
    starts.clear()
    assert world.execute(connection, sql.format(1)) == [(1,)]
    assert len(starts) == 1


def test_batched_statement_starts_again_if_another_changes_its_row_while_it_pauses():
    world, first = connect("one range", OTHER_NODE)
    second = world.connect(OTHER_NODE)
    pausing = "UPDATE items SET amount = amount + 1, code = 'a' WHERE owner = 1 AND id = 1 RETURNING amount"
    plain = "UPDATE items SET amount = amount + 2 WHERE owner = 1 AND id = 1 RETURNING amount"
    world.execute(first, pausing, plain, INSERT_CHILD.format(1))
    sessions = first._node_session, second._node_session
    running = [world.start(one.execute(sql)) for one, sql in zip(sessions, (pausing, plain), strict=True)]
    assert [world.finish(one).rows for one in running] == [[(4,)], [(3,)]]


@pytest.mark.parametrize("level", ["READ COMMITTED", "SERIALIZABLE"])
@pytest.mark.parametrize(
    ("gateway", "requests"), [(LEASEHOLDER, 0), (OTHER_NODE, 1)], ids=["local", "remote"]
)
def test_statement_needs_one_request_only_if_its_lease_is_remote(gateway, requests, level, monkeypatch):
    world, connection = connect("one range", gateway)
    statements = (
        "SELECT note FROM owners WHERE id = 0",
        "UPDATE owners SET note = 'a' WHERE id = 1",
        "INSERT INTO items (owner, id, kind, code) VALUES (2, 1, 1, 'a')",
        "INSERT INTO links VALUES (1) ON CONFLICT (id) DO UPDATE SET tags = '{}'",
        "DELETE FROM notes WHERE id = 0",
    )
    world.execute(connection, "CREATE TABLE notes (id int PRIMARY KEY)", "INSERT INTO notes VALUES (0)")
    world.execute(connection, "BEGIN", *statements, "ROLLBACK", f"BEGIN ISOLATION LEVEL {level}")
    sent = []
    send = Sender.send
    monkeypatch.setattr(Sender, "send", lambda *args, **options: sent.append(args) or send(*args, **options))
    for sql in statements:
        sent.clear()
        world.execute(connection, sql)
        assert len(sent) == requests, sql


def test_statement_that_waits_for_a_lock_sees_the_committed_row_and_obeys_its_timeout():
    world, connection = connect("one range", LEASEHOLDER)
    append = "UPDATE owners SET note = concat(note, 'x') WHERE id = 1 RETURNING note"
    holder = world.connect(LEASEHOLDER)
    world.execute(holder, append, "BEGIN", append)
    world.execute(
        connection, "BEGIN ISOLATION LEVEL READ COMMITTED", "SAVEPOINT s", "SET statement_timeout = 100"
    )
    with pytest.raises(TxndbError, match="statement timeout"):
        world.execute(connection, append)
    world.execute(connection, "ROLLBACK TO s")
    waiting = world.start(connection.execute(append))
    world.wait(0.2)
    assert not waiting.done()
    world.execute(holder, "COMMIT")
    assert world.finish(waiting).rows == [("xxx",)]


@pytest.mark.parametrize("timeout_s", [0.2, 0.8], ids=["short", "longer than a batch"])
@pytest.mark.parametrize("begin", ["SELECT", "BEGIN ISOLATION LEVEL READ COMMITTED"])
def test_waiting_statement_ends_at_its_transaction_timeout(begin, timeout_s):
    world, connection = connect("one range", LEASEHOLDER)
    append = "UPDATE owners SET note = concat(note, 'x') WHERE id = 1"
    holder = world.connect(LEASEHOLDER)
    world.execute(holder, append, "BEGIN", append)
    world.execute(connection, f"SET transaction_timeout = '{timeout_s}s'", begin)
    began_s = world.loop.time()
    with pytest.raises(TxndbError, match="transaction timeout"):
        world.execute(connection, append)
    assert world.loop.time() - began_s == pytest.approx(timeout_s, abs=0.05)
    assert world.execute(holder, "COMMIT", "SELECT note FROM owners WHERE id = 1") == [("xx",)]


@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"])
@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        (["SET LOCAL ROLE clerk"], "42501"),
        (["SELECT set_config('role', 'clerk', true)"], "42501"),
        (["SET LOCAL search_path = nowhere"], "42P01"),
        (["SET TRANSACTION READ ONLY"], "25006"),
        (["ALTER TABLE owners ADD CHECK (length(note) < 4)"], "23514"),
        (["COMMIT", "BEGIN READ ONLY", "SAVEPOINT s"], "25006"),
        (["ROLLBACK TO s"], [("x",)]),
    ],
)
def test_repeated_statement_follows_changes_in_its_transaction(level, changes, expected):
    world, connection = connect("one range", LEASEHOLDER, has_snapshot_isolation=True)
    append = "UPDATE owners SET note = concat(note, 'x') WHERE id = 1 RETURNING note"
    world.execute(
        connection, "CREATE ROLE clerk", f"BEGIN ISOLATION LEVEL {level}", "SAVEPOINT s", *[append] * 3
    )
    assert connection._node_session.guard.admitted_plans
    world.execute(connection, *changes)
    assert expected in world.run(reply(connection, append, ()))


@pytest.mark.parametrize(
    ("level", "change"),
    [
        ("READ COMMITTED", "ALTER TABLE owners ADD extra int DEFAULT 7"),
        ("READ COMMITTED", "ALTER TABLE owners RENAME TO others"),
        ("READ COMMITTED", "UPDATE owners SET note = 'new'"),
        ("SERIALIZABLE", "CREATE TABLE unrelated ()"),
    ],
)
def test_repeated_query_follows_changes_on_another_node(level, change):
    query = "SELECT *, statement_timestamp() > now() + '1s' FROM owners WHERE id = 1"
    answers = []
    for setting in ("on", "off"):
        world, connection = connect("one range", LEASEHOLDER, setting)
        before = world.execute(connection, f"BEGIN ISOLATION LEVEL {level}", "SAVEPOINT s", *[query] * 3)
        assert bool(connection._node_session.guard.admitted_plans) == (setting == "on")
        changing = world.start(world.connect(OTHER_NODE).execute(change))
        world.wait(1)
        during = world.run(reply(connection, query, ()))
        assert before not in during
        world.execute(connection, "COMMIT")
        world.finish(changing)
        world.execute(connection, "BEGIN", "SAVEPOINT s")
        answers.append((during, world.run(reply(connection, query, ()))))
    assert answers[0] == answers[1]


@pytest.mark.parametrize(
    "sql", ["UPDATE owners SET note = 'a' WHERE id = 1", "SELECT note FROM owners WHERE id = 2"]
)
def test_repeated_statement_fails_after_a_wound(sql):
    world, connection = connect("one range", LEASEHOLDER)
    older = world.connect(OTHER_NODE)
    world.execute(older, "BEGIN", "SET deadlock_timeout = 1", "INSERT INTO kinds VALUES (9)")
    world.execute(connection, "BEGIN", "UPDATE owners SET note = '' WHERE id = 0", *[sql] * 3)
    world.execute(older, "UPDATE owners SET note = 'b'", "COMMIT")
    with pytest.raises(RetryError):
        world.execute(connection, sql)


def test_statement_is_refused_once_its_privilege_is_revoked_and_obeys_a_new_policy():
    world, connection = connect("one range", LEASEHOLDER)
    world.at(OTHER_NODE, "CREATE ROLE clerk", "GRANT SELECT, UPDATE ON owners TO clerk")
    block = ("BEGIN", "UPDATE owners SET note = 'a' WHERE id = 1 RETURNING id")
    world.execute(connection, "SET ROLE clerk", *block, "COMMIT")
    assert world.execute(connection, *block) == [(1,)]
    world.execute(connection, "COMMIT")
    world.at(
        OTHER_NODE,
        "ALTER TABLE owners ENABLE ROW LEVEL SECURITY",
        "CREATE POLICY p ON owners USING (name = '2')",
    )
    for _ in range(2):
        assert world.execute(connection, *block) == []
        world.execute(connection, "COMMIT")
    world.at(OTHER_NODE, "REVOKE UPDATE ON owners FROM clerk")
    with pytest.raises(TxndbError, match="permission denied"):
        world.execute(connection, *block)


@pytest.mark.parametrize(
    "sql",
    [
        "INSERT INTO notes VALUES (1) ON CONFLICT (id) DO UPDATE SET name = 'a' WHERE nextval('s') > 0",
        "UPDATE notes SET name = 'a' WHERE id = 1 AND nextval('s') > 0",
        "UPDATE notes SET name = nextval('s') WHERE id = 1",
        "INSERT INTO notes VALUES (9, nextval('s'))",
    ],
)
def test_statement_that_needs_several_requests_draws_from_a_sequence_once(sql):
    world, connection = connect("one range", OTHER_NODE)
    world.execute(
        connection, "CREATE TABLE notes (id int PRIMARY KEY, name text UNIQUE)", "CREATE SEQUENCE s"
    )
    world.execute(connection, "INSERT INTO notes VALUES (nextval('s'))")
    for count in (2, 3):
        assert world.execute(connection, "BEGIN", sql, "ROLLBACK", "SELECT currval('s')") == [(count,)]


def test_slow_filter_of_a_remote_row_lets_other_work_run(monkeypatch):
    world, connection = connect("one range", OTHER_NODE)
    update = (
        "UPDATE owners SET note = '' WHERE name = '1' AND length(regexp_replace(note, 'a', 'b', 'g')) = 5"
    )
    world.execute(connection, "UPDATE owners SET note = repeat('a', 100000) WHERE id = 1")
    turns = []
    switch = bridge._switch_to_parent
    monkeypatch.setattr(bridge, "_switch_to_parent", lambda value: turns.append(value) or switch(value))
    finished = []
    rows_of = LockedRow.rows_of

    def checked_rows_of(*args):
        rows = rows_of(*args)
        finished.append(rows)
        return rows

    monkeypatch.setattr(LockedRow, "rows_of", checked_rows_of)
    world.execute(connection, "BEGIN ISOLATION LEVEL READ COMMITTED", update, update)
    assert None in turns
    assert not finished, "the function has evaluated the filter without a pause"


def test_pipeline_after_an_uncommitted_foreign_key_locks_the_referenced_key():
    world, connection = connect("one range", LEASEHOLDER)
    world.execute(
        connection, "CREATE TABLE notes (id int PRIMARY KEY, name text)", "INSERT INTO notes VALUES (1), (2)"
    )
    world.execute(connection, "BEGIN", "ALTER TABLE notes ADD FOREIGN KEY (name) REFERENCES owners (name)")
    for name in ("1", "2"):
        world.run(connection.pipeline("UPDATE notes SET name = $1 WHERE id = $2", [(name, 1), (name, 2)]))
    with pytest.raises(TxndbError, match="lock timeout"):
        world.at(OTHER_NODE, "SET lock_timeout = 100", "UPDATE owners SET name = 'other' WHERE id = 2")


@pytest.mark.quick
def test_pipeline_with_an_unusual_execution_runs_one_by_one():
    world, connection = connect("one range", LEASEHOLDER)
    insert = "INSERT INTO owners SELECT $1::int LIMIT $2::int ON CONFLICT DO NOTHING"
    world.execute(connection, "BEGIN")
    results = world.run(connection.pipeline(insert, [(7, 1), (8, 0), (9, 1)]))
    assert [result.tag for result in results] == ["INSERT 0 1", "INSERT 0 0", "INSERT 0 1"]
