"""A cutover calls two databases equal only if they are, and says where they differ."""

import pytest

from tests.support.migrations import migrate, on_newest_postgres, sql
from tests.support.waiting import wait_until

pytestmark = pytest.mark.process


def accepting(*names):
    return [part for name in names for part in ("--accept-difference", name)]


def test_cutover_names_each_table_partition_column_and_type_that_differs(databases):
    source, target = databases
    sql(
        source,
        """CREATE TYPE mood AS ENUM ('good'); CREATE EXTENSION citext; CREATE DOMAIN amount AS numeric(9, 2);
        CREATE TABLE events (day date, mood mood[], tag citext, paid amount) PARTITION BY RANGE (day);
        CREATE TABLE dropped PARTITION OF events FOR VALUES FROM (MINVALUE) TO ('2026-02-01');
        CREATE TABLE detached PARTITION OF events FOR VALUES FROM ('2026-02-01') TO ('2026-03-01');
        CREATE TABLE moved PARTITION OF events FOR VALUES FROM ('2026-03-01') TO ('2026-04-01');
        CREATE TABLE prices (price numeric(9, 2), old int);
        INSERT INTO events VALUES ('2026-01-01'), ('2026-02-01')""",
    )
    assert "differences" not in migrate(source, target, "--yes", "--no-follow")
    sql(
        source,
        """DROP TABLE dropped; ALTER TABLE events DETACH PARTITION detached; ALTER TABLE events DETACH PARTITION moved;
        ALTER TABLE events ATTACH PARTITION moved DEFAULT; ALTER TYPE mood ADD VALUE 'bad';
        ALTER TABLE prices ALTER price TYPE numeric(12, 4), DROP old, ADD new int""",
    )
    output = migrate(source, target, "--yes", "--cutover", exit_code=1)
    assert sorted(line[4:] for line in output.splitlines() if line.startswith("  - ")) == [
        "public.detached is a table of its own on the source, "
        "but a partition of public.events FOR VALUES FROM ('2026-02-01') TO ('2026-03-01') on the target",
        "public.dropped exists only on the target",
        "public.moved is a partition of public.events DEFAULT on the source, "
        "but a partition of public.events FOR VALUES FROM ('2026-03-01') TO ('2026-04-01') on the target",
        "public.prices lacks the column new on the target",
        "public.prices lacks the column old on the source",
        "the column price of public.prices is numeric(12,4) on the source, but numeric(9,2) on the target",
        "the enum public.mood has other labels on the target",
    ]
    sql(target, "DROP TABLE dropped; ALTER TABLE events DETACH PARTITION detached")
    output = migrate(
        source, target, "--yes", "--cutover", *accepting("public.moved", "public.prices", "public.mood")
    )
    assert "are equal, apart from that." in output


@on_newest_postgres
def test_cutover_names_a_differing_row_and_accepts_only_the_named_differences(databases):
    source, target = databases
    sql(source, "CREATE DATABASE db_c TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C'")
    source += "_c"  # Its text search leaves the case of other letters than those of ASCII.
    sql(
        source,
        """CREATE TABLE accounts (id int PRIMARY KEY, note text, balance numeric, "system_user" bool);
        INSERT INTO accounts SELECT g, '', g, true FROM generate_series(1, 300) g;
        CREATE SCHEMA "system_user"; CREATE TABLE "system_user".log (line text);
        INSERT INTO "system_user".log VALUES ('a'), ('a'), ('b');
        CREATE TABLE posts (body text, words tsvector GENERATED ALWAYS AS (to_tsvector('english', body)) STORED);
        INSERT INTO posts VALUES ('We added a page on Évian.')""",
    )
    migrate(source, target, "--yes", "--no-follow")
    sql(
        target,
        """UPDATE accounts SET note = '!' WHERE id = 7; UPDATE accounts SET balance = 0 WHERE id = 123;
        DELETE FROM "system_user".log WHERE line = 'b'""",
    )
    cutover = source, target, "--yes", "--cutover"
    output = migrate(*cutover, exit_code=1)
    assert "public.accounts has different values in the column note, for example at (id)=(7)" in output
    assert (
        "log has 3 rows on the source and 2 on the target, for example at (line)=(b), which the target lacks"
        in output
    )
    accepted = accepting("public.accounts.note", '"system_user".log')
    output = migrate(*cutover, *accepted, exit_code=1)
    assert [line for line in output.splitlines() if line.startswith("  - ")] == [
        "  - public.accounts has different values in the column balance, for example at (id)=(123)"
    ]
    sql(source, "UPDATE accounts SET balance = 5 WHERE id = 123")
    wait_until(lambda: sql(target, "SELECT balance FROM accounts WHERE id = 123") == [(5,)])
    output = migrate(*cutover, *accepted)
    assert (
        "These differences are accepted:\n  - public.accounts has different values in the column note"
        in output
    )
    assert "match its own text search:\n  - public.posts.words" in output
    assert sql(target, "SELECT count(*) FROM posts WHERE words @@ to_tsquery('english', 'added')") == [(1,)]


@on_newest_postgres
def test_table_that_was_created_anew_on_the_source_must_be_copied_again(databases):
    source, target = databases
    sql(source, "CREATE TABLE rates (id int PRIMARY KEY)")
    migrate(source, target, "--yes", "--no-follow")
    replacing = "DROP TABLE rates; CREATE TABLE rates (id int PRIMARY KEY)"
    sql(source, replacing)
    assert "no longer published: public.rates" in migrate(source, target, "--yes", "--cutover", exit_code=1)
    sql(source, "INSERT INTO rates VALUES (1)")
    sql(target, replacing)
    migrate(source, target, "--yes", "--no-follow")
    assert sql(target, "TABLE rates") == [(1,)]
