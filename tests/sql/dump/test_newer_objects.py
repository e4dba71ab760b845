"""The objects of PostgreSQL 16 to 18 in psql 18, in dumps and in backups."""

import pytest

from tests.support.migrations import sql
from tests.support.postgres.server import REFERENCE_VERSION
from tests.support.sql.dumps import SCRIPTS, Client, rows
from txndb.tools.localcluster import LocalCluster

pytestmark = [pytest.mark.process, pytest.mark.live_postgres]

CLIENT = Client(REFERENCE_VERSION)
SAME_OUTPUT = """d+ lines, d+ letters, d+ parcels, d+ prices, d+ offers, d+ visits, d+ visits_1, d+ words,
    d lines_pkey, d+ scratch, d+ readings, d+ published, d tickets, d z_place, dD+ code, dO+, dp lines, dp prices,
    dp offers, ddp, drg, dRp+, dX, dx, df+ z_double, dn+, dP, dt, di, dv, dm, ds, dE, dd, db, dy, des, dew, deu, det,
    dc, dconfig work_mem"""
NO_ERROR = """du+, dRs+, df+, da, dT+, dP+, dt+, dl, drds, dL, dC, do, dF+, dFp, dFd, dFt, dA+, dAc, dAf, dAo+, dAp, l+,
    dx+"""
STATISTICS = """SELECT attname, null_frac, n_distinct, most_common_vals::text, most_common_freqs,
    histogram_bounds::text, reltuples FROM pg_stats, pg_class WHERE tablename = 't' AND relname = 't' ORDER BY 1"""


@pytest.fixture(scope="module")
def node_url(tmp_path_factory):
    with LocalCluster(tmp_path_factory.mktemp("newer"), 1) as cluster:
        yield cluster.nodes[0].url


@pytest.fixture(scope="module")
def ours(node_url):
    return CLIENT.restored(node_url, "newer", SCRIPTS[REFERENCE_VERSION])


@pytest.fixture(scope="module")
def theirs(start_model):
    server = start_model(REFERENCE_VERSION)
    yield CLIENT.restored(server, "newer", SCRIPTS[REFERENCE_VERSION])
    sql(server, "DROP DATABASE newer WITH (FORCE)")


def backslash_commands(url, commands):
    script = "".join(f"\\{command.strip()}\n" for command in commands.split(","))
    return CLIENT.run("psql", url, "-XAaq", given=script.encode()).decode().splitlines()


def test_psql_describes_objects_as_on_postgres(ours, theirs):
    assert backslash_commands(ours, SAME_OUTPUT) == backslash_commands(theirs, SAME_OUTPUT)
    assert "List of databases" in backslash_commands(ours, NO_ERROR)


def test_dump_of_postgres_18_loads(ours, theirs):
    url = CLIENT.restored(ours, "loaded", CLIENT.run("pg_dump", theirs, "--statistics"))
    for table in ("lines", "letters", "offers", "document_items", "document_parts", "shouted_words"):
        query = f"SELECT r::text FROM {table} r ORDER BY 1"
        assert sql(url, query) == sql(theirs, query)


def test_statistics_are_dumped_and_restored_in_both_directions(node_url, theirs):
    script = b"""CREATE TABLE t AS SELECT i AS k, 'v' || i % 3 AS v FROM generate_series(1, 50) i;
        CREATE INDEX ON t (upper(v), (k + 1)); ANALYZE t"""
    source = CLIENT.restored(node_url, "analyzed", script)
    there = CLIENT.restored(theirs, "analyzed", CLIENT.run("pg_dump", source, "--statistics"))
    here = CLIENT.restored(node_url, "analyzed_again", CLIENT.run("pg_dump", there, "--statistics", "-Fc"))
    assert len(expected := sql(source, STATISTICS)) == 2
    assert sql(there, STATISTICS) == sql(here, STATISTICS) == expected


def test_pg_dumpall_keeps_memberships_and_the_locales_of_databases(ours, theirs, tmp_path):
    def newer_statements(url):
        dump = CLIENT.run("pg_dumpall", url, "--exclude-database=[^l]*|lo*").decode()
        return [
            line
            for line in dump.splitlines()
            if any(name in line for name in ("crew", "deputy", "DATABASE l_"))
        ]

    for url in (ours, theirs):
        for name, options in (
            ("l_builtin", "LOCALE_PROVIDER builtin BUILTIN_LOCALE 'C.UTF-8'"),
            ("l_icu", "LOCALE_PROVIDER icu ICU_LOCALE 'und' ICU_RULES '&a < g'"),
        ):
            sql(url, f"CREATE DATABASE {name} TEMPLATE template0 LOCALE 'C' {options}")
    statements = newer_statements(theirs)
    assert "GRANT crew TO deputy WITH INHERIT FALSE GRANTED BY root;" in statements
    assert newer_statements(ours) == statements
    with LocalCluster(tmp_path, 1) as cluster:
        CLIENT.run("psql", cluster.nodes[0].url, "-X", given="\n".join(statements).encode())
        assert newer_statements(cluster.nodes[0].url) == statements


def test_objects_survive_backup_and_restore(ours, tmp_path):
    sql(ours, f"BACKUP INTO '{tmp_path}/backup'")
    with LocalCluster(tmp_path / "nodes", 1) as cluster:
        url = cluster.nodes[0].url
        sql(url, "CREATE TABLE shifts_the_ids (); DROP TABLE shifts_the_ids")
        sql(url, f"RESTORE FROM '{tmp_path}/backup'")
        copy = f"{url.rpartition('/')[0]}/newer"
        assert CLIENT.definitions(copy) == CLIENT.definitions(ours)
        assert rows(copy) == rows(ours)
        assert backslash_commands(copy, "drg") == backslash_commands(ours, "drg")
