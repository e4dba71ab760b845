"""What a restore does with the roles and objects whose names exist already."""

import pytest

from tests.support.backup.databases import code, rows
from tests.support.backup.databases import one as one
from tests.support.backup.databases import other as other

pytestmark = pytest.mark.slow

ROLES = (
    "SELECT rolname, rolcanlogin, rolcreatedb, rolpassword FROM pg_authid WHERE rolname !~ '^pg_' ORDER BY 1"
)


def test_existing_roles_get_their_passwords_attributes_and_memberships(one, other, tmp_path):
    one.execute("ALTER ROLE root PASSWORD 'x'; ALTER ROLE postgres NOLOGIN")
    one.execute("CREATE ROLE staff; CREATE USER ann CREATEDB PASSWORD 'old' IN ROLE staff")
    one.execute(f"BACKUP INTO '{tmp_path}'")
    other.execute("CREATE ROLE visitors; CREATE ROLE ann PASSWORD 'new' IN ROLE visitors")
    ann, *_, visitors = rows(other, ROLES)
    other.execute(f"RESTORE FROM '{tmp_path}'")
    assert rows(other, ROLES) == [("ann", True, True, ann[3]), *rows(one, ROLES)[1:], visitors]
    groups = "SELECT roleid::regrole::text FROM pg_auth_members WHERE member = 'ann'::regrole ORDER BY 1"
    assert rows(other, groups) == [("staff",), ("visitors",)]
    assert rows(other, "SELECT count(*) = count(DISTINCT oid) FROM pg_auth_members") == [(True,)]


def test_restore_neither_locks_out_its_role_nor_makes_a_cycle(one, other, tmp_path):
    one.execute("CREATE ROLE a; CREATE ROLE b IN ROLE a")
    one.execute(f"BACKUP INTO '{tmp_path}'")
    other.execute("CREATE USER b SUPERUSER; CREATE ROLE a IN ROLE b")
    assert code(other, f"RESTORE FROM '{tmp_path}'") == "0LP01"
    other.execute("REVOKE b FROM a; SET ROLE b")
    other.execute(f"RESTORE FROM '{tmp_path}'")
    assert rows(other, "SELECT rolsuper, rolcanlogin FROM pg_roles WHERE rolname = 'b'") == [(True, True)]


@pytest.mark.parametrize(
    ("name", "definition", "column"),
    [
        ("FUNCTION f()", "RETURNS int RETURN 1", "int DEFAULT f()"),
        ("SEQUENCE s", "", "int DEFAULT nextval('s')"),
        ("DOMAIN d", "AS int", "d"),
    ],
)
def test_a_table_is_not_bound_to_another_roles_namesake(one, tmp_path, name, definition, column):
    one.execute(f"CREATE {name} {definition}; CREATE TABLE t (k {column}); CREATE ROLE eve")
    one.execute(f"BACKUP TABLE t INTO '{tmp_path}'")
    one.execute(f"DROP TABLE t; DROP {name}; CREATE {name} {definition}; ALTER {name} OWNER TO eve")
    assert code(one, f"RESTORE TABLE t FROM '{tmp_path}'") == "42710"
    one.execute(f"ALTER {name} OWNER TO root")
    one.execute(f"RESTORE TABLE t FROM '{tmp_path}'")


def test_a_unique_index_stays_invalid_only_on_request(one, other, tmp_path):
    one.execute(
        "CREATE TABLE t (c regclass); CREATE TABLE needed AS SELECT 1 AS n; INSERT INTO t VALUES ('t');"
        "CREATE FUNCTION f(c regclass) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT n FROM public.needed';"
        "CREATE UNIQUE INDEX i ON t (f(c))"
    )
    one.execute(f"BACKUP TABLE t INTO '{tmp_path}'")
    assert code(other, f"RESTORE TABLE t FROM '{tmp_path}'") == "42P01"
    other.execute(f"RESTORE TABLE t FROM '{tmp_path}' WITH skip_failed_indexes")
    assert rows(other, "SELECT indisvalid FROM pg_index WHERE indexrelid = 'i'::regclass") == [(False,)]


@pytest.mark.quick
def test_a_copy_from_the_clusters_own_backup_revives_no_grant(one, tmp_path):
    one.execute("CREATE TABLE t AS SELECT 1 AS k; CREATE ROLE ann; GRANT SELECT ON t TO ann")
    one.execute(f"BACKUP TABLE t INTO '{tmp_path}'")
    one.execute("REVOKE SELECT ON t FROM ann; CREATE ROLE bob; GRANT SELECT ON t TO bob")
    one.execute(
        "ALTER TABLE t ENABLE ROW LEVEL SECURITY; ALTER TABLE t ADD w bool; CREATE POLICY p ON t USING (w)"
    )
    one.execute(f"RESTORE TABLE t FROM '{tmp_path}' WITH new_table_name = 'copied'")
    assert 'policy "p" is not restored' in "".join(one.notices)
    assert code(one, "SET ROLE ann; TABLE copied") == "42501"
    one.execute("SET ROLE bob")
    assert rows(one, "TABLE copied") == []
