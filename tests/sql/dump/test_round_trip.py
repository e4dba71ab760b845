"""pg_dump output restores from txndb into PostgreSQL and back again with the same rows.

Definitions are compared on PostgreSQL: the schema restored from txndb must equal the schema that the original script
creates there.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.postgres.server import REFERENCE_VERSION
from tests.support.sql.dumps import SCRIPT, SCRIPTS, Client, definitions, restored, rows, run
from txndb.tools.localcluster import LocalCluster

pytestmark = pytest.mark.slow


@pytest.fixture
def txndb_url(tmp_path: Path) -> Iterator[str]:
    with LocalCluster(tmp_path, 1) as cluster:
        yield cluster.nodes[0].url


@pytest.mark.process
def test_dump_round_trips_between_txndb_and_postgres(postgres_url: str, txndb_url: str) -> None:
    first = restored(txndb_url, "first", SCRIPTS[REFERENCE_VERSION])
    expected = rows(first)
    model = definitions(restored(postgres_url, "dump_model", SCRIPTS[REFERENCE_VERSION]))
    here = first
    for form in ("plain", "custom"):  # The second round dumps what the first one restored.
        there = restored(postgres_url, f"dump_{form}", run("pg_dump", here, f"--format={form}"))
        assert definitions(there) == model
        assert rows(there) == expected
        here = restored(txndb_url, form, run("pg_dump", there, f"--format={form}"))
        assert rows(here) == expected
    # --clean drops the indexes of partitions one by one, which PostgreSQL rejects too.
    for url in (first, here):
        run("psql", url, "-Xqc", "DROP TABLE alarms, readings, visits")
    expected = rows(first)
    run(
        "pg_restore",
        here,
        "--clean",
        "--single-transaction",
        given=run("pg_dump", first, "--format=custom"),
    )
    assert rows(here) == expected
    run(
        "psql",
        here,
        "-Xc",
        """INSERT INTO people (boss) VALUES (1); INSERT INTO "Other side"."Orders" DEFAULT VALUES""",
    )


@pytest.mark.process
def test_pg_dump_and_pg_restore_work_with_parallel_jobs(txndb_url: str, tmp_path: Path) -> None:
    script = b"""CREATE TABLE p (id serial PRIMARY KEY); CREATE TABLE c (p int REFERENCES p); CREATE INDEX ON c (p);
        INSERT INTO p SELECT FROM generate_series(1, 50); INSERT INTO c TABLE p"""
    source, copy = restored(txndb_url, "source", script), restored(txndb_url, "copy", b"")
    folder = str(tmp_path / "dump")
    run("pg_dump", source, "--format=directory", "--jobs=3", "--file", folder)
    run("pg_restore", copy, "--jobs=3", folder)
    assert (rows(copy), definitions(copy)) == (rows(source), definitions(source))
    run("psql", copy, "-Xqc", "TRUNCATE p, c")
    run("pg_restore", copy, "--data-only", "--disable-triggers", "--table=c", folder)
    assert rows(copy)["public.c"] == rows(source)["public.c"]


@pytest.mark.process
def test_hash_sharded_indexes_survive_dump_and_restore(txndb_url: str) -> None:
    """Hash-sharded indexes are dumped from txndb and restored into txndb, because PostgreSQL does not have them."""
    script = b"""CREATE TABLE t (id serial PRIMARY KEY USING HASH, u int UNIQUE WITH (bucket_count = 2));
        CREATE INDEX ON t (u DESC) USING HASH WITH (bucket_count = 3); INSERT INTO t (u) VALUES (5), (6)"""
    source = restored(txndb_url, "source", script)
    copy = restored(txndb_url, "copy", run("pg_dump", source))
    assert (rows(copy), definitions(copy)) == (rows(source), definitions(source))
    assert sum("bucket_count" in line for line in definitions(copy)) == 3


@pytest.mark.process
def test_a_dump_of_a_group_loads_into_txndb_and_into_postgres(postgres_url: str, txndb_url: str) -> None:
    script = b"""SET client_min_messages = warning;
        CREATE TABLESPACE g WITH (bucket_count = 3); CREATE TABLE p (id int PRIMARY KEY) TABLESPACE g;
        CREATE TABLE c (p int, n int UNIQUE, PRIMARY KEY (p, n)) INTERLEAVE IN PARENT p; CREATE INDEX ON c (p, (-n));
        INSERT INTO p SELECT generate_series(1, 20); INSERT INTO c SELECT id, -id FROM p"""
    source = restored(txndb_url, "source", script)
    expected = rows(source), definitions(source)
    assert (
        rows(restored(postgres_url, "dump_group", run("pg_dump", source, "--no-tablespaces"))) == expected[0]
    )
    groups, tables = run("pg_dumpall", source, "--tablespaces-only"), run("pg_dump", source)
    run("psql", txndb_url, "-Xc", "DROP DATABASE source", "-c", "DROP TABLESPACE g")
    copy = restored(txndb_url, "copy", groups + tables)
    assert (rows(copy), definitions(copy)) == expected
    assert (
        run("psql", copy, "-XAtc", "SELECT spcoptions FROM pg_tablespace WHERE spcname = 'g'")
        == b"{bucket_count=3}\n"
    )


@pytest.mark.process
def test_dumps_keep_reference_tables(txndb_url: str) -> None:
    tablespaces = ("pg_dumpall", txndb_url, "--tablespaces-only", "--clean")
    assert b"txndb_reference" not in run(*tablespaces)
    script = b"""CREATE TABLE products (id int PRIMARY KEY, code text UNIQUE) TABLESPACE txndb_reference;
        CREATE TABLE sales (product int REFERENCES products);
        INSERT INTO products VALUES (1, 'a'); INSERT INTO sales VALUES (1);"""
    first = restored(txndb_url, "first", script)
    expected = rows(first)
    shared, dump = run(*tablespaces), run("pg_dump", first)
    assert b"CREATE TABLESPACE txndb_reference" in shared
    run("psql", txndb_url, "-Xc", "DROP DATABASE first")
    run("psql", txndb_url, "-X", given=b"SET client_min_messages = warning;\n" + shared)
    second = restored(txndb_url, "second", dump)
    assert rows(second) == expected
    places = "SELECT tablename, tablespace FROM pg_tables WHERE schemaname = 'public' ORDER BY 1"
    assert run("psql", second, "-XAtc", places).split() == [b"products|txndb_reference", b"sales|"]


@pytest.mark.process
def test_large_objects_round_trip_and_a_template_copy_dumps_alike(postgres_url: str, txndb_url: str) -> None:
    script = b"""SELECT lo_from_bytea(7, repeat('ab', 20000)::bytea), lo_create(8); COMMENT ON LARGE OBJECT 7 IS 'note';
        GRANT SELECT ON LARGE OBJECT 7 TO PUBLIC"""
    query = "SELECT oid, lomacl, md5(lo_get(oid)), obj_description(oid, 'pg_largeobject') FROM pg_largeobject_metadata"
    here = restored(txndb_url, "objects", script)
    expected = run("psql", here, "-XAtc", query)
    for form in ("plain", "custom"):
        there = restored(postgres_url, f"objects_{form}", run("pg_dump", here, f"--format={form}"))
        here = restored(txndb_url, form, run("pg_dump", there, f"--format={form}"))
        assert run("psql", here, "-XAtc", query) == expected
    template = restored(txndb_url, "everything", SCRIPT)
    run("psql", txndb_url, "-Xc", "CREATE DATABASE copied TEMPLATE everything")
    copy = template.replace("/everything", "/copied")
    model = definitions(template), rows(template)
    run("psql", txndb_url, "-Xc", "DROP DATABASE everything")
    assert (definitions(copy), rows(copy)) == model


@pytest.mark.process
def test_what_is_restored_from_the_history_has_the_same_dump(txndb_url: str) -> None:
    url = restored(txndb_url, "lost", SCRIPTS[REFERENCE_VERSION])
    expected = definitions(url), rows(url)
    undo = b"""SELECT restore_statement FROM txndb_internal.dropped_objects
        WHERE coalesce(table_name, 'alarms') = 'alarms' ORDER BY dropped_at DESC LIMIT 1 \\gexec"""
    for where, mistake in ((url, b"DROP TABLE alarms;"), (txndb_url, b"DROP DATABASE lost;")):
        run("psql", where, "-Xq", "-vON_ERROR_STOP=1", given=mistake + undo)
        assert (definitions(url), rows(url)) == expected


XML_AND_CROSSTAB = """
CREATE EXTENSION tablefunc;
CREATE TABLE resumes (id int PRIMARY KEY, body xml DEFAULT '<cv/>' CHECK (body IS DOCUMENT), notes xml[]);
CREATE TRIGGER unchanged BEFORE UPDATE ON resumes FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger();
CLUSTER resumes USING resumes_pkey;
INSERT INTO resumes VALUES (1, '<cv xmlns="urn:cv">é &amp; b</cv>', '{a<b/>,NULL}');
CREATE VIEW resume_texts AS SELECT (xpath('/n:cv/text()', body, '{{n,urn:cv}}'))[1]::varchar AS said,
    XMLSERIALIZE(CONTENT XMLPARSE(DOCUMENT body::text) AS varchar(99)) AS whole FROM resumes;
CREATE VIEW pivoted AS SELECT * FROM crosstab('SELECT 1, 2, 3', 'VALUES (2)') AS c(id int, "2" numeric(4, 1));
""".encode()


@pytest.mark.process
def test_xml_and_crosstab_round_trip(postgres_url: str, txndb_url: str) -> None:
    model = restored(postgres_url, "xml_model", XML_AND_CROSSTAB)
    first = restored(txndb_url, "first", XML_AND_CROSSTAB)
    there = restored(postgres_url, "xml_there", run("pg_dump", first))
    here = restored(txndb_url, "here", run("pg_dump", there))
    assert definitions(there) == definitions(model)
    query = "SELECT * FROM resumes, resume_texts, pivoted"
    assert run("psql", here, "-Xc", query) == run("psql", model, "-Xc", query)


@pytest.mark.process
@pytest.mark.parametrize("version", [15, 16, 17])
@pytest.mark.parametrize("form", ["plain", "custom"])
def test_dump_of_an_older_postgres_restores(start_model, txndb_url: str, version: int, form: str) -> None:
    client = Client(version)
    source = client.restored(start_model(version), f"dump_older_{form}", b"")
    client.outputs(
        "psql", source, "-X", given=SCRIPT
    )  # A server that was built without ICU refuses a few objects.
    _, messages = client.outputs(
        "psql", txndb_url, "-X", given=client.run("pg_dumpall", source, "--roles-only")
    )
    assert all("already exists" in line for line in messages.splitlines())
    expected = rows(client.restored(source, f"dump_older_{form}_copy", client.run("pg_dump", source)))
    assert (
        rows(client.restored(txndb_url, form, client.run("pg_dump", source, f"--format={form}"))) == expected
    )
