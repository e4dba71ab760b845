"""`txndb_internal.object_versions` reveals each change of a definition, and nothing else."""

from tests.support.backup.databases import one as one
from tests.support.backup.databases import rows

VERSION = (
    "SELECT version FROM txndb_internal.object_versions WHERE catalog = 'pg_class' AND oid = 't'::regclass"
)


def test_version_rises_with_an_undone_change_but_not_with_rows_or_other_tables(one):
    one.execute("CREATE TABLE t (k int PRIMARY KEY); CREATE ROLE reader")
    first = rows(one, VERSION)
    for statement in ("INSERT INTO t VALUES (1)", "ANALYZE t", "CREATE TABLE other (k int)"):
        one.execute(statement)
    assert rows(one, VERSION) == first
    one.execute("ALTER TABLE t RENAME TO away")
    one.execute("ALTER TABLE away RENAME TO t")
    one.execute("SET ROLE reader")
    assert rows(one, VERSION) > first
