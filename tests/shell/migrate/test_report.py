"""What a modern dump needs carries over, and the report names whatever would be lost or would fail later."""

import subprocess

import pytest

from tests.support.migrations import migrate, on_newest_postgres, require_locale, sql

pytestmark = pytest.mark.process


@on_newest_postgres
def test_memberships_and_privileges_of_postgresql_18_carry_over_or_are_reported(databases):
    source, target = databases
    sql(
        source,
        """CREATE ROLE app; CREATE ROLE readers; CREATE ROLE auditor NOINHERIT; CREATE ROLE guest;
        GRANT readers TO app; GRANT readers TO auditor WITH ADMIN TRUE; GRANT readers TO guest WITH SET FALSE;
        CREATE TABLE orders (id int CONSTRAINT has_id NOT NULL, price int, tax int GENERATED ALWAYS AS (price / 5),
            PRIMARY KEY (id));
        CREATE TABLE paid_orders (NOT NULL price, PRIMARY KEY (id)) INHERITS (orders);
        GRANT SELECT, MAINTAIN ON orders TO readers; GRANT SELECT ON paid_orders TO pg_checkpoint""",
    )
    roles = subprocess.check_output(["pg_dumpall", "--roles-only", "-d", source])
    subprocess.run(["psql", "-Xq", target], input=roles, capture_output=True, check=True)
    output = migrate(source, target, "--yes", "--no-follow")
    assert [line[4:] for line in output.splitlines() if line.startswith("  - ")] == [
        "GRANT SELECT ON TABLE public.paid_orders TO pg_checkpoint",
    ]
    rights = """SELECT rolname, has_table_privilege(oid, 'orders', 'SELECT'),
            pg_has_role(oid, 'readers', 'MEMBER WITH ADMIN OPTION')
        FROM pg_roles WHERE rolname IN ('app', 'auditor') ORDER BY 1"""
    assert sql(target, rights) == sql(source, rights) == [("app", True, False), ("auditor", False, True)]


def test_report_names_the_routines_that_cannot_run_on_the_target(databases):
    source, target = databases
    sql(
        source,
        """CREATE FUNCTION typed() RETURNS int LANGUAGE plpgsql AS 'DECLARE n numeric(9, 2); BEGIN RETURN n; END';
        CREATE TABLE pages (id serial PRIMARY KEY, title text);
        CREATE FUNCTION fine() RETURNS bigint LANGUAGE sql AS $$SELECT nextval('pages_id_seq') FROM pages$$;
        CREATE FUNCTION render() RETURNS trigger LANGUAGE plpgsql AS
            'BEGIN NEW.title = xmlelement(name h1, NEW.title); RETURN NEW; END';
        CREATE PROCEDURE attach() LANGUAGE plpgsql AS 'BEGIN PERFORM pg_switch_wal (), xmlcomment(NULL); END'""",
    )
    output = migrate(source, target, "--check")
    assert "These routines will fail on the target when they are called:" in output
    assert [line[4:] for line in output.splitlines() if line.startswith("  - ")] == [
        "public.render: XMLELEMENT is not supported yet",
        "public.attach: the target has no function pg_switch_wal",
        "public.attach: the target has no function xmlcomment",
    ]


@on_newest_postgres
def test_check_fails_if_the_source_has_values_that_the_target_cannot_store(databases):
    require_locale("ja_JP.UTF-8")
    source, target = databases
    sql(
        source,
        """CREATE TYPE term AS (ends timestamp, length interval);
        CREATE TABLE plans (id int PRIMARY KEY, pauses interval[], term term, price money);
        INSERT INTO plans VALUES (1, '{1 day, -infinity}', '(infinity, 1 day)');
        CREATE TABLE files (id int PRIMARY KEY, body text); INSERT INTO files VALUES (1, repeat('x', 9000000));
        ALTER DATABASE db SET lc_monetary = 'ja_JP.UTF-8'""",
    )
    obstacles = migrate(source, target, "--check", exit_code=1).partition("cannot replicate")[2]
    assert "infinite interval" not in obstacles
    assert "The money values of public.plans have 0 decimal places" in obstacles
    assert "public.files has a row of more than 8 MB" in obstacles


@on_newest_postgres
def test_check_fails_if_row_security_hides_rows_from_the_sources_user(databases):
    source, target = databases
    sql(
        source,
        """CREATE ROLE mover LOGIN REPLICATION; GRANT CREATE ON DATABASE db TO mover; CREATE TABLE notes (id int);
        ALTER TABLE notes OWNER TO mover, ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY""",
    )
    output = migrate(f"{source}?user=mover", target, "--check", exit_code=1)
    assert "cannot read all rows of public.notes" in output


@on_newest_postgres
def test_check_tries_the_connection_that_the_subscription_will_use(databases):
    source, target = databases
    output = migrate(source, target, "--check", "--source-address", f"{source}_misspelled", exit_code=1)
    assert "give --source-address" in output
    sql(source, "CREATE TABLE orders AS SELECT 1 AS id")
    migrate(f"{source}?target_session_attrs=read-write&sslmode=allow", target, "--yes", "--no-follow")
    assert sql(target, "TABLE orders") == [(1,)]


@on_newest_postgres
def test_target_gets_the_sources_stems_and_the_report_names_what_it_computes_differently(databases):
    source, target = databases
    sql(source, "CREATE DATABASE db_c TEMPLATE template0 ENCODING 'UTF8' LOCALE 'C'")
    source += "_c"
    sql(
        source,
        """CREATE FUNCTION shout(text) RETURNS text IMMUTABLE RETURN upper($1);
        CREATE TABLE empty ("Name" text PRIMARY KEY, slug text GENERATED ALWAYS AS (lower("Name")) STORED);
        CREATE TABLE towns (name text PRIMARY KEY, words tsvector, pause interval,
            loud text GENERATED ALWAYS AS (shout(name)) STORED,
            tiny numeric GENERATED ALWAYS AS (0.001 ^ (length(name) % 9)) STORED);
        INSERT INTO towns VALUES ('Orléans', to_tsvector('english', 'added'), 'infinity')""",
    )
    sql(target, "ALTER DATABASE db FUNCTION_VERSION 15 STEMMER_VERSION 15")
    output = migrate(source, target, "--check")
    assert sql(target, "SHOW txndb.stemmer_version") == [("15",)]
    assert [
        line[4:] for line in output.partition("not carry over")[2].splitlines() if line.startswith("  - ")
    ] == [
        "some matches of text search in public.towns.words, until its lexemes are computed again on the target",
        "the values of public.empty.slug, which the target computes differently",
        "the values of public.towns.loud, which the target computes differently",
    ]
    migrate(source, target, "--yes", "--no-follow")
    found = "SELECT pause::text, tiny FROM towns WHERE words @@ to_tsquery('english', 'added')"
    assert sql(target, found) == sql(source, found) != []
