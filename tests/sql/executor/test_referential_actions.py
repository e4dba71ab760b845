"""The sets and caches that speed up foreign keys change no result, and keep the number of searches small."""

from __future__ import annotations

from contextlib import nullcontext
from random import Random

import pytest

from tests.fuzz.differential.graphs import Graph, GraphChanges
from tests.fuzz.differential.tree import POSTGRES
from tests.support.sql.harness import Database, error_of, new_session, outcome, rows, run_async
from txndb.sql.executor.constraints import child_search, constraint_queue
from txndb.sql.executor.constraints.lookahead import NO_LOOKAHEAD

pytestmark = pytest.mark.slow

PARENTS = 300


async def outcomes_in_graph(seed, *, memory_bytes=None):
    """Return the outcomes of random changes to a random graph of foreign keys, and the rows after each."""
    database = Database()
    session = await database.session()
    if memory_bytes:
        database.kv.memory.statement_bytes = database.kv.memory.write_buffer_bytes = memory_bytes
    graph = Graph(Random(seed))
    for statement in graph.definitions():
        if statement.only_on != POSTGRES:
            assert not (await outcome(session, str(statement.node))).error
    tables = [f"SELECT {table.name}::text FROM {table.name}" for table in graph.tables]
    state = " UNION ALL ".join([*tables, "SELECT string_agg(line, ', ' ORDER BY n) FROM log"])
    outcomes = []
    for _ in range(12):
        change = GraphChanges(graph).change().node
        result = await outcome(session, f"BEGIN; {change}; SET CONSTRAINTS ALL IMMEDIATE; {state}")
        outcomes.append((str(change), result.error[:2], result.rows))
        await session.execute("ROLLBACK")
    return outcomes


@pytest.mark.parametrize("seed", range(6))
def test_sets_and_caches_give_the_results_of_running_each_row_alone(seed, monkeypatch):
    usual = run_async(outcomes_in_graph(seed))
    short_of_memory = run_async(outcomes_in_graph(seed, memory_bytes=2000))
    monkeypatch.setattr(constraint_queue, "looking_ahead", lambda *_: nullcontext(NO_LOOKAHEAD))
    monkeypatch.setattr(constraint_queue._QueueRun, "_run_as_sets", constraint_queue._QueueRun._run_in_order)
    assert usual == short_of_memory == run_async(outcomes_in_graph(seed))
    assert any(not error for _, error, _ in usual)


@pytest.fixture
def scanned_key_counts(monkeypatch):
    """The number of parent keys in each scan of a whole child table."""
    counts = []
    scan_table = child_search.TableSearch._scan_table

    def counted(self, removed, *arguments):
        counts.append(len(removed))
        return scan_table(self, removed, *arguments)

    monkeypatch.setattr(child_search.TableSearch, "_scan_table", counted)
    return counts


async def family(author, editor, *, memory_bytes=None):
    """Return a session with parents, each of which has two children through each of two unindexed foreign keys."""
    database = Database()
    session = await database.session()
    result = await outcome(
        session,
        f"""CREATE TABLE parent (id int PRIMARY KEY);
        CREATE TABLE child (id int PRIMARY KEY, author int REFERENCES parent {author},
            editor int REFERENCES parent {editor});
        INSERT INTO parent SELECT generate_series(1, {PARENTS});
        INSERT INTO child SELECT g, g % {PARENTS} + 1, g * 7 % {PARENTS} + 1
            FROM generate_series(1, 2 * {PARENTS}) g""",
    )
    assert not result.error
    if memory_bytes:
        database.kv.memory.statement_bytes = memory_bytes
    return session


@pytest.mark.parametrize(("memory_bytes", "scans_max"), [(None, 2), (200_000, 60)])
def test_shifting_keys_scans_an_unindexed_child_once_for_many_parents(
    scanned_key_counts, memory_bytes, scans_max
):
    async def scenario():
        session = await family("ON UPDATE CASCADE", "ON UPDATE CASCADE", memory_bytes=memory_bytes)
        await session.execute("UPDATE parent SET id = id - 1")
        return await rows(
            session,
            f"SELECT count(*) FROM child WHERE (author, editor) = (id % {PARENTS}, id * 7 % {PARENTS})",
        )

    assert run_async(scenario()) == [(2 * PARENTS,)]
    assert len(scanned_key_counts) <= scans_max
    assert (min(scanned_key_counts) < PARENTS) == bool(memory_bytes)


def test_deletes_whose_order_matters_scan_an_unindexed_child_once_for_each_foreign_key(scanned_key_counts):
    async def scenario():
        session = await family("ON DELETE CASCADE", "ON DELETE SET NULL")
        await session.execute("DELETE FROM parent")
        return await rows(session, "SELECT count(*) FROM child")

    assert run_async(scenario()) == [(0,)]
    assert scanned_key_counts == [PARENTS, PARENTS]


@pytest.mark.quick
def test_violation_by_the_last_of_many_parents_is_found_with_few_scans(scanned_key_counts):
    async def scenario():
        session = await family("", "")
        await session.execute("DELETE FROM child")
        await session.execute(f"INSERT INTO child VALUES (1, NULL, {PARENTS})")
        return await error_of(session, "DELETE FROM parent")

    assert f"({PARENTS})" in run_async(scenario()).detail
    assert len(scanned_key_counts) <= 4


def test_deferred_checks_between_deferred_triggers_share_one_scan(scanned_key_counts):
    async def scenario():
        session = await family("INITIALLY DEFERRED", "INITIALLY DEFERRED")
        return await outcome(
            session,
            """CREATE FUNCTION nothing() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN NULL; END $$;
            CREATE CONSTRAINT TRIGGER late AFTER DELETE ON parent INITIALLY DEFERRED
                FOR EACH ROW EXECUTE FUNCTION nothing();
            DELETE FROM parent; DELETE FROM child""",
        )

    assert not run_async(scenario()).error
    assert scanned_key_counts == [PARENTS, PARENTS]


def test_failing_deferred_check_among_deferred_triggers_needs_few_scans(scanned_key_counts):
    async def scenario():
        session = await family("INITIALLY DEFERRED", "INITIALLY DEFERRED")
        return await outcome(
            session,
            f"""CREATE FUNCTION nothing() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN NULL; END $$;
            CREATE CONSTRAINT TRIGGER late AFTER DELETE ON parent INITIALLY DEFERRED
                FOR EACH ROW EXECUTE FUNCTION nothing();
            DELETE FROM child WHERE author < {PARENTS}; UPDATE child SET editor = NULL; DELETE FROM parent""",
        )

    assert run_async(scenario()).error == "23503"
    assert len(scanned_key_counts) <= 3


def test_unrelated_ddl_in_a_trigger_does_not_make_a_cascade_scan_again(scanned_key_counts):
    async def scenario():
        session = await family("ON DELETE CASCADE", "ON DELETE CASCADE")
        return await outcome(
            session,
            """CREATE TABLE scratch (n int);
            CREATE FUNCTION clear() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN TRUNCATE scratch; RETURN NULL; END $$;
            CREATE TRIGGER clear AFTER DELETE ON parent FOR EACH ROW EXECUTE FUNCTION clear();
            DELETE FROM parent WHERE id <= 20; SELECT count(*) FROM child WHERE least(author, editor) <= 20""",
        )

    assert run_async(scenario()).rows == [["0"]]
    assert scanned_key_counts == [20, 20]


COLLATED_PARENT = """CREATE TABLE town (name text); CREATE UNIQUE INDEX ON town (name COLLATE "sv-x-icu")"""
COLLATED_CHILD = "CREATE TABLE stop (town text REFERENCES town (name))"


@pytest.mark.parametrize(
    "new_type", ["text COLLATE caseless", "citext", "char(9)", "varchar(9)", "int USING 1"]
)
def test_foreign_key_to_an_index_with_a_collation_holds_after_the_column_is_altered(new_type):
    async def scenario():
        session = await new_session()
        set_up = f"""CREATE EXTENSION citext;
            CREATE COLLATION caseless (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
            {COLLATED_PARENT}; {COLLATED_CHILD}; INSERT INTO town VALUES ('Lund'); INSERT INTO stop VALUES ('Lund')"""
        assert not (await outcome(session, set_up)).error
        assert (await outcome(session, f"ALTER TABLE town ALTER name TYPE {new_type}")).error != "XX000"
        statements = (
            "INSERT INTO stop VALUES ('Lund')",
            "INSERT INTO stop VALUES ('Oslo')",
            "DELETE FROM town",
        )
        return [(await outcome(session, statement)).error for statement in statements]

    assert run_async(scenario()) == ["", "23503", "23503"]


@pytest.mark.parametrize("level", ["SERIALIZABLE", "READ COMMITTED"])
@pytest.mark.parametrize(
    "change", ["DELETE FROM town", "UPDATE town SET name = 'Åre'", "TABLE town FOR UPDATE"]
)
def test_new_child_locks_its_parent_through_an_index_with_a_collation(level, change):
    async def scenario():
        database = Database()
        writer = await database.session()
        await outcome(writer, f"{COLLATED_PARENT}; {COLLATED_CHILD}; INSERT INTO town VALUES ('Lund')")
        await outcome(writer, f"BEGIN ISOLATION LEVEL {level}; INSERT INTO stop VALUES ('Lund')")
        other = await database.session()
        return await outcome(other, f"SET lock_timeout = '20ms'; BEGIN ISOLATION LEVEL {level}; {change}")

    assert run_async(scenario()).error == "55P03"
