"""After `--compare`, a cutover reads only what can have changed, and still notices every difference."""

import re
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import psycopg
import pytest

from tests.support.migrations import LEFTOVERS, migrate, on_newest_postgres, sql
from tests.support.postgres.server import OLDEST_PEER_VERSION, REFERENCE_VERSION
from tests.support.waiting import wait_until
from txndb.migrate import changed_rows
from txndb.migrate.live_comparison import _LiveComparison

pytestmark = pytest.mark.process

PLAIN = "CREATE TABLE {t} (id int PRIMARY KEY, v int); INSERT INTO {t} VALUES (1, 1), (2, 2)"
KEYLESS = "CREATE TABLE {t} (id int, v int); INSERT INTO {t} VALUES (1, 1), (2, 2)"
UPDATE = "UPDATE {t} SET v = 9 WHERE id = 1"
BY_ENUM = """CREATE TYPE {t}_kind AS ENUM ('a', 'b');
    CREATE TABLE {t} (id {t}_kind PRIMARY KEY, v int); INSERT INTO {t} VALUES ('a', 1), ('b', 2)"""
SWAP_LABELS = """ALTER TYPE {t}_kind RENAME VALUE 'a' TO 'c'; ALTER TYPE {t}_kind RENAME VALUE 'b' TO 'a';
    ALTER TYPE {t}_kind RENAME VALUE 'c' TO 'b'"""
LONG_KEY = "(SELECT string_agg(md5(g::text), '') FROM generate_series(1, 75) g)"


def keyed_by(type_name, value):
    return f"CREATE TABLE {{t}} (id {type_name} PRIMARY KEY, v int); INSERT INTO {{t}} VALUES ({value}, 1)"


LOOKED_UP = {
    "updated": (PLAIN, UPDATE),
    "inserted": (PLAIN, "INSERT INTO {t} VALUES (3, 3)"),
    "deleted": (PLAIN, "DELETE FROM {t} WHERE id = 1"),
    "new_key": (PLAIN, "UPDATE {t} SET id = 3 WHERE id = 1"),
    "long_key": (keyed_by("text", LONG_KEY), "UPDATE {t} SET v = 9"),
    "odd_key": (keyed_by("text", r"E'it''s\n\t\\n é %s v[integer]:1 '"), "UPDATE {t} SET v = 9"),
    "numeric_key": (keyed_by("numeric", "10.50"), "UPDATE {t} SET id = 10.5"),
    "time_key": (keyed_by("timestamptz", "'2026-03-04 05:06:07.8+09'"), "UPDATE {t} SET v = 9"),
    "enum_key": (BY_ENUM, "UPDATE {t} SET v = 9 WHERE id = 'a'"),
    "wide_key": (
        """CREATE TABLE {t} ("A ""b"" [c]:" char(3), "order" bool, d bytea, v int[],
            PRIMARY KEY ("order", d, "A ""b"" [c]:") INCLUDE (v));
        INSERT INTO {t} VALUES ('x', true, '\\x00ff', ARRAY[1])""",
        "UPDATE {t} SET v = NULL",
    ),
}
"""For each table, the statements that create it, and those that change it on the target without another trace."""
READ_IN_FULL = {
    "keyless": (KEYLESS, UPDATE),
    "keyless_deleted": (KEYLESS, "DELETE FROM {t} WHERE id = 1"),
    "float_key": (keyed_by("float8", "0.1"), "UPDATE {t} SET v = 9"),
    "truncated": (PLAIN, "TRUNCATE {t}"),
    "rewritten": (PLAIN, "ALTER TABLE {t} ALTER v TYPE int USING v + 1"),
    "column_replaced": (PLAIN, "ALTER TABLE {t} DROP v", "ALTER TABLE {t} ADD v int DEFAULT 1"),
    "columns_swapped": (
        "CREATE TABLE {t} (id int PRIMARY KEY, v int, w int); INSERT INTO {t} VALUES (1, 2, 3)",
        "ALTER TABLE {t} RENAME v TO x; ALTER TABLE {t} RENAME w TO v; ALTER TABLE {t} RENAME x TO w",
    ),
    "regenerated": (
        "CREATE TABLE {t} (id int PRIMARY KEY, g int GENERATED ALWAYS AS (id) STORED); INSERT INTO {t} VALUES (1)",
        "ALTER TABLE {t} DROP g; ALTER TABLE {t} ADD g int GENERATED ALWAYS AS (-id) STORED",
    ),
    "unlogged": (PLAIN, "ALTER TABLE {t} SET UNLOGGED", UPDATE, "ALTER TABLE {t} SET LOGGED"),
    "renamed": (
        PLAIN,
        "ALTER TABLE {t} RENAME TO away",
        "UPDATE away SET v = 9",
        "ALTER TABLE away RENAME TO {t}",
    ),
    "moved.t": (
        f"CREATE SCHEMA moved; {PLAIN}",
        "ALTER SCHEMA moved RENAME TO away",
        "UPDATE away.t SET v = 9",
        "ALTER SCHEMA away RENAME TO moved",
    ),
    "identity": (
        PLAIN,
        "ALTER TABLE {t} REPLICA IDENTITY NOTHING",
        "UPDATE {t} SET id = 3 WHERE id = 1",
        "DELETE FROM {t} WHERE id = 3",
        "ALTER TABLE {t} REPLICA IDENTITY DEFAULT",
    ),
    "relabeled": (BY_ENUM, SWAP_LABELS, "UPDATE {t} SET v = 9 WHERE id = 'a'", SWAP_LABELS),
    "nested": (
        """CREATE TYPE pair AS (a int, b int); CREATE TABLE {t} (id int PRIMARY KEY, v pair[]);
        INSERT INTO {t} VALUES (1, ARRAY[(1, 2)::pair])""",
        "ALTER TYPE pair DROP ATTRIBUTE b",
    ),
    "part": (
        """CREATE TABLE whole (id int PRIMARY KEY, v int) PARTITION BY LIST (id);
        CREATE TABLE {t} PARTITION OF whole DEFAULT; INSERT INTO whole VALUES (1, 1)""",
        "ALTER TABLE whole DETACH PARTITION {t}",
        "ALTER TABLE {t} ALTER v TYPE int USING 9",
        "ALTER TABLE whole ATTACH PARTITION {t} DEFAULT",
    ),
}
PAIRS = (
    (REFERENCE_VERSION, "to txndb"),
    (REFERENCE_VERSION, "to postgres"),
    (OLDEST_PEER_VERSION, "to txndb"),
    (OLDEST_PEER_VERSION, "to postgres"),
    (REFERENCE_VERSION, "within txndb"),
)
both_directions = pytest.mark.parametrize("direction", ["to txndb", "to postgres"])


@pytest.fixture
def pair(databases, direction):
    """The URLs of the source and the target."""
    postgres, txndb = databases
    if direction == "within txndb":
        sql(txndb, "CREATE DATABASE other")
        return txndb, f"{txndb.rpartition('/')[0]}/other"
    return (postgres, txndb) if direction == "to txndb" else (txndb, postgres)


def listed(output, heading):
    """Return the tables in a list of the output."""
    lines = re.search(rf"{heading}.*\n((?:\s.*\n)*)", output)[1]
    return {name.removeprefix("public.") for name in re.findall(r"^  - ([\w.]+)", lines, re.MULTILINE)}


def rows_read(output):
    return int(re.search(r"^Read ([\d,]+) row", output, re.MULTILINE)[1].replace(",", ""))


def start_and_compare(source, target, *options):
    migrate(source, target, "--yes", "--no-follow")
    return migrate(source, target, "--compare", *options)


@pytest.mark.parametrize(("peer_version", "direction"), PAIRS[:2])
def test_every_kind_of_change_after_a_comparison_refuses_the_cutover(pair):
    source, target = pair
    cases = LOOKED_UP | READ_IN_FULL
    setups = {name: case[0] for name, case in cases.items()}
    setups |= {"unpublished": PLAIN, "source_rewritten": PLAIN, "idle": PLAIN, "idle_keyless": KEYLESS}
    sql(source, "; ".join(setup.format(t=name) for name, setup in setups.items()))
    start_and_compare(source, target)
    for name, (_, *changes) in cases.items():
        for change in changes:
            sql(target, change.format(t=name))
    [(publication,)] = sql(source, "SELECT pubname FROM pg_publication")
    sql(source, f"ALTER PUBLICATION {publication} DROP TABLE unpublished")
    sql(source, UPDATE.format(t="unpublished"))
    sql(source, f"ALTER PUBLICATION {publication} ADD TABLE unpublished")
    sql(source, "ALTER TABLE source_rewritten ALTER v TYPE int USING v + 1")
    differing = {*cases, "unpublished", "source_rewritten"}

    output = migrate(source, target, "--cutover", "--yes", exit_code=1)
    assert listed(output, "the databases differ") == differing
    assert listed(output, "compared in full") == {*READ_IN_FULL, "source_rewritten"}
    migrate(source, target, "--abandon", "--yes")
    assert sql(source, LEFTOVERS) == sql(target, LEFTOVERS) == []


@pytest.mark.long(reason="The test above has both directions.")
@pytest.mark.parametrize(("peer_version", "direction"), PAIRS[2:])
def test_change_refuses_the_cutover_between_further_servers(pair):
    test_every_kind_of_change_after_a_comparison_refuses_the_cutover(pair)


@contextmanager
def busy_writer(url):
    """Change keys, delete and insert among the first 50 accounts, until the block ends."""
    has_written = threading.Event()
    must_stop = threading.Event()

    def write():
        with psycopg.connect(url, autocommit=True) as conn:
            number = 0
            while not must_stop.wait(0.01):  # The pause only bounds the load.
                number += 1
                conn.execute(
                    f"""UPDATE accounts SET id = -id, balance = balance + 1 WHERE abs(id) = {number % 50 + 1};
                    DELETE FROM accounts WHERE id = {10_000 + number - 1};
                    INSERT INTO accounts VALUES ({10_000 + number}, 0)"""
                )
                has_written.set()

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            wait_until(lambda: has_written.is_set() or writer.done())
            yield
        finally:
            must_stop.set()
        writer.result()


@pytest.mark.parametrize(("peer_version", "direction"), PAIRS[:2])
def test_comparison_beside_a_writer_finds_only_real_differences_and_the_cutover_reads_only_changes(
    pair, monkeypatch
):
    monkeypatch.setattr(changed_rows, "KEYS_PER_LOOKUP", 7)
    source, target = pair
    sql(source, "CREATE TABLE accounts (id int PRIMARY KEY, balance int)")
    sql(source, "INSERT INTO accounts SELECT g, 0 FROM generate_series(1, 500) g")
    migrate(source, target, "--yes", "--no-follow")
    sql(target, "UPDATE accounts SET balance = 1 WHERE id = 400")
    with busy_writer(source):
        output = migrate(source, target, "--compare", exit_code=1)
        assert "different values in the column balance, for example at (id)=(400)" in output
        sql(target, "UPDATE accounts SET balance = 0 WHERE id = 400")
        assert rows_read(migrate(source, target, "--compare")) >= 450
        assert rows_read(migrate(source, target, "--compare")) <= 51
    migrate(source, target, "--compare")
    sql(source, "UPDATE accounts SET balance = 5 WHERE id BETWEEN 101 AND 120")
    assert rows_read(migrate(source, target, "--cutover", "--yes")) == 20
    assert sql(source, LEFTOVERS) == sql(target, LEFTOVERS) == []


@pytest.mark.long(reason="The test above has both directions.")
@pytest.mark.parametrize(("peer_version", "direction"), PAIRS[2:])
def test_comparison_beside_a_writer_between_further_servers(pair, monkeypatch):
    test_comparison_beside_a_writer_finds_only_real_differences_and_the_cutover_reads_only_changes(
        pair, monkeypatch
    )


@on_newest_postgres
def test_row_in_flight_during_one_comparison_is_read_by_the_next(databases, monkeypatch):
    source, target = databases
    sql(source, f"{PLAIN.format(t='t')}; {KEYLESS.format(t='log')}")
    migrate(source, target, "--yes", "--no-follow")

    def write_before_the_snapshots(comparison, settle=_LiveComparison._settled_positions):
        positions = settle(comparison)
        sql(target, f"{UPDATE.format(t='t')}; {UPDATE.format(t='log')}")
        return positions

    with monkeypatch.context() as patch:
        patch.setattr(_LiveComparison, "_settled_positions", write_before_the_snapshots)
        output = migrate(source, target, "--compare")
    assert rows_read(output) == 1
    assert listed(output, "were not compared") == {"log"}
    for step in ("--cutover", "--compare", "--cutover"):
        assert listed(migrate(source, target, step, "--yes", exit_code=1), "databases differ") == {"t", "log"}


@on_newest_postgres
@both_directions
def test_lost_or_moved_slot_and_the_option_lead_to_the_full_comparison(pair):
    source, target = pair
    sql(source, PLAIN.format(t="t"))
    migrate(source, target, "--yes", "--no-follow")
    dropping = "pg_drop_replication_slot(slot_name)"
    for url, action in (
        (target, dropping),
        (target, "pg_replication_slot_advance(slot_name, pg_current_wal_lsn())"),
        (source, dropping),
    ):
        assert rows_read(migrate(source, target, "--compare")) == 2
        sql(target, UPDATE.format(t="t"))
        sql(url, f"SELECT {action} FROM pg_replication_slots WHERE plugin = 'test_decoding'")
        output = migrate(source, target, "--cutover", "--yes", exit_code=1)
        assert "was lost or moved" in output
        assert listed(output, "databases differ") == {"t"}
        sql(target, "UPDATE t SET v = id")
    migrate(source, target, "--compare")
    assert rows_read(migrate(source, target, "--compare")) == 0
    assert rows_read(migrate(source, target, "--compare", "--full-comparison")) == 2
    assert "1 table with 2 rows are equal" in migrate(
        source, target, "--cutover", "--yes", "--full-comparison"
    )


@on_newest_postgres
def test_difference_that_a_comparison_accepted_must_be_accepted_again(databases):
    source, target = databases
    sql(source, f"{PLAIN.format(t='t')}; {PLAIN.format(t='shifted')}")
    migrate(source, target, "--yes", "--no-follow")
    sql(target, f"{UPDATE.format(t='t')}; UPDATE shifted SET v = 3 - v")
    accepted = "--accept-difference", "public.t.v", "--accept-difference", "public.shifted.id"
    migrate(source, target, "--compare", *accepted)
    cutover = source, target, "--cutover", "--yes"
    assert listed(migrate(*cutover, exit_code=1), "databases differ") == {"t", "shifted"}
    sql(source, "UPDATE shifted SET v = 7 WHERE id = 1")
    assert listed(migrate(*cutover, *accepted, exit_code=1), "databases differ") == {"shifted"}
    sql(source, "UPDATE shifted SET v = 7")
    assert "public.t had different values in the column v at an earlier" in migrate(*cutover, *accepted)


@on_newest_postgres
@both_directions
def test_tables_that_change_without_a_trace_or_were_created_anew_are_compared_in_full(pair):
    source, target = pair
    sql(
        source,
        f"""{PLAIN.format(t="cache")}; {PLAIN.format(t="anew")}; {BY_ENUM.format(t="kinds")};
        CREATE TABLE named (id int PRIMARY KEY, v regclass)""",
    )
    migrate(source, target, "--yes", "--no-follow")
    sql(target, "ALTER TABLE cache SET UNLOGGED")
    sql(target, "ALTER TYPE kinds_kind ADD VALUE 'z'")
    accepted = "--accept-difference", "public.kinds_kind"
    assert listed(migrate(source, target, "--compare", *accepted), "were not compared") == {"cache", "named"}
    sql(target, f"{UPDATE.format(t='cache')}; INSERT INTO kinds VALUES ('z', 0)")
    sql(target, "DROP TABLE anew; CREATE TABLE anew (id int PRIMARY KEY, v int)")
    migrate(source, target, "--yes", "--no-follow")
    sql(target, "TRUNCATE anew")
    output = migrate(source, target, "--cutover", "--yes", *accepted, exit_code=1)
    assert listed(output, "databases differ") == {"cache", "anew", "kinds"}


@on_newest_postgres
def test_way_back_has_its_own_checkpoint_and_virtual_columns_have_none(databases):
    old, new = databases
    sql(new, "ALTER DATABASE db SET txndb.compatibility = postgres18")
    sql(
        old,
        f"{PLAIN.format(t='t')}; CREATE TABLE virtual (id int PRIMARY KEY, g int GENERATED ALWAYS AS (id))",
    )
    assert listed(start_and_compare(old, new), "were not compared") == {"virtual"}
    assert rows_read(migrate(old, new, "--cutover", "--yes", "--way-back")) == 0
    assert rows_read(migrate(new, old, "--compare")) == 2
    sql(new, UPDATE.format(t="t"))
    assert rows_read(migrate(new, old, "--cutover", "--yes")) == 1
    assert sql(old, LEFTOVERS) == sql(new, LEFTOVERS) == []
