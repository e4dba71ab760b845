"""Privileges are enforced across sessions, in historical reads and in txndb-specific statements, and errors do not
leak hidden data.
"""

from contextlib import ExitStack

import psycopg
import pytest

from txndb.tools.localcluster import LocalCluster


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    with LocalCluster(tmp_path_factory.mktemp("rights"), 1) as cluster:
        yield cluster.nodes[0].url


@pytest.fixture
def connect(url):
    with ExitStack() as stack:
        yield lambda user, **more: stack.enter_context(
            psycopg.connect(url, user=user, autocommit=True, **more)
        )


@pytest.fixture
def root(connect):
    conn = connect("root")
    conn.execute(
        "CREATE USER ann; CREATE USER keeper; CREATE SCHEMA AUTHORIZATION ann; GRANT CREATE ON SCHEMA public TO keeper"
    )
    yield conn
    conn.execute("DROP OWNED BY ann, keeper CASCADE; DROP USER ann, keeper")


@pytest.fixture
def keeper(root, connect):
    conn = connect("keeper")
    conn.execute(
        "CREATE TABLE t (k int PRIMARY KEY, who text, v varchar CHECK (lower(v) <> 'bad'));"
        "INSERT INTO t VALUES (1, 'ann', '1'), (2, 'bob', 'secret'); GRANT ALL ON t TO ann"
    )
    return conn


@pytest.fixture
def ann(keeper, connect):
    return connect("ann")


pytestmark = [pytest.mark.process, pytest.mark.slow]
ENABLE_POLICY = "ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON t USING ({})"


def rows(conn, sql):
    return conn.execute(sql).fetchall()


def error(conn, sql):
    with pytest.raises(psycopg.Error) as raised:
        conn.execute(sql)
    return raised.value.diag


def is_denied(conn, sql):
    return error(conn, sql).sqlstate == "42501"


def test_revoke_applies_to_already_prepared_statements(keeper, ann):
    keeper.execute("CREATE SEQUENCE s; GRANT USAGE ON s TO ann")
    ann.execute("CREATE FUNCTION f() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN max(k) FROM t; END'")
    ann.execute("PREPARE q (int) AS SELECT $1")
    statements = (
        "EXECUTE q (nextval('s'))",
        "SELECT v FROM t WHERE k = 1",
        "SELECT f()",
        "SELECT nextval('s')",
    )
    for sql in statements:
        assert ann.execute(sql, prepare=True).rowcount == 1
    keeper.execute("REVOKE ALL ON t, s FROM ann")
    assert all(is_denied(ann, sql) for sql in statements)


def test_historical_reads_use_current_privileges_and_policies(root, keeper, ann):
    keeper.execute("CREATE VIEW w AS TABLE t; CREATE TABLE gone (k int); GRANT SELECT ON w, gone TO ann")
    then = f"AS OF SYSTEM TIME '{rows(root, 'SELECT now()')[0][0]}'"
    assert rows(ann, f"SELECT k FROM t {then}") == [(1,), (2,)]
    keeper.execute("DROP TABLE gone; CREATE OR REPLACE VIEW w AS SELECT * FROM t WHERE k = 1")
    keeper.execute(ENABLE_POLICY.format("who = current_user"))
    assert rows(ann, f"SELECT k FROM t {then}") == [(1,)]
    for name in ("w", "gone"):
        assert is_denied(ann, f"SELECT k FROM {name} {then}")
    assert rows(root, f"SELECT k FROM gone {then}") == []
    keeper.execute("ALTER POLICY p ON t USING (k IN (SELECT k FROM w))")
    assert "cannot be applied to a historical read" in error(ann, f"SELECT k FROM t {then}").message_primary


def test_superuser_view_or_function_does_not_expose_a_replaced_view_to_historical_reads(root, keeper, ann):
    keeper.execute("CREATE VIEW w AS TABLE t")
    root.execute(
        "CREATE VIEW ann.above AS TABLE w; CREATE VIEW ann.beside AS TABLE t;"
        "GRANT SELECT ON ann.above, ann.beside TO ann;"
        "CREATE FUNCTION ann.f() RETURNS SETOF t SECURITY DEFINER LANGUAGE sql AS 'TABLE ann.ABOVE';"
        "CREATE FUNCTION ann.g() RETURNS SETOF t SECURITY DEFINER LANGUAGE plpgsql"
        " AS $$ BEGIN RETURN QUERY EXECUTE 'TABLE ann.ab' || 'ove'; END $$"
    )
    then = f"AS OF SYSTEM TIME '{rows(root, 'SELECT now()')[0][0]}'"
    keeper.execute("CREATE OR REPLACE VIEW w AS SELECT * FROM t WHERE k = 1")
    assert rows(ann, f"SELECT k FROM beside {then}") == [(1,), (2,)]
    for name in ("above", "f()", "g()"):
        assert is_denied(ann, f"SELECT v FROM {name} {then}")


def test_historical_transaction_does_not_restore_revoked_superuser_status(root, ann):
    root.execute("ALTER USER ann SUPERUSER")
    ((then,),) = rows(root, "SELECT now()")
    root.execute("ALTER USER ann NOSUPERUSER; REVOKE ALL ON t FROM ann")
    for sql in ("TABLE t", "TABLE pg_authid", "SET ROLE root", "SHOW RANGES FROM TABLE t"):
        ann.execute(f"BEGIN AS OF SYSTEM TIME '{then}'")
        assert is_denied(ann, sql)
        ann.execute("ROLLBACK")


@pytest.mark.parametrize("family", [False, True])
@pytest.mark.parametrize(
    "policy",
    ["NULLIF(who, 'bob') = current_user", "who = current_setting('my.name')", "who IN (SELECT current_user)"],
)
def test_user_expressions_are_never_evaluated_on_rows_hidden_by_a_policy_or_security_barrier(
    keeper, ann, policy, family
):
    keeper.execute(ENABLE_POLICY.format(policy) + "; CREATE TABLE c (PRIMARY KEY (k)) INHERITS (t)" * family)
    keeper.execute(
        f"CREATE VIEW w WITH (security_barrier) AS SELECT * FROM t WHERE {policy}; GRANT ALL ON w TO ann"
    )
    ann.execute("SET my.name = ann")
    for name in ("t", "w"):
        for sql in (
            "SELECT FROM {} WHERE v::int = 1",
            "SELECT sum(v::int) FROM {} WHERE v::int = 1 GROUP BY v::int",
            "SELECT FROM {} WHERE v::int = 1 FOR UPDATE SKIP LOCKED",
            "SELECT FROM (VALUES (1), (2)) x (n) JOIN {} ON k = n AND v::int = n",
            "SELECT FROM (VALUES (1), (2)) x (n) WHERE EXISTS (SELECT FROM {} WHERE v::int = n)",
            "SELECT FROM {} WHERE v <> 'secret' OR current_setting('my.name')::int = 1",
            "UPDATE {} SET v = v::int WHERE v::int = 1",
        ):
            for level in ("serializable", "read committed"):
                ann.execute(f"SET default_transaction_isolation = '{level}'")
                assert ann.execute(sql.format(name)).rowcount == 1, sql
    assert is_denied(
        ann, "INSERT INTO t VALUES (2, 'ann') ON CONFLICT (k) DO UPDATE SET v = '' WHERE t.v::int = 1"
    )


def test_index_conditions_are_still_used_under_row_level_security(keeper, ann):
    keeper.execute(ENABLE_POLICY.format("who = current_user") + "; CREATE INDEX ON t (v); ANALYZE t")
    for one in (keeper, ann):
        one.execute("SET enable_seqscan = off")  # With statistics, two rows are cheaper to scan.
    for where in (
        "k = 1",
        "k IN (1, 2)",
        "k = ANY ('{1}')",
        "v = 'a'",
        "k = 1::int8",
        "k = pg_backend_pid()",
    ):
        plans = [
            [line.strip() for (line,) in rows(one, f"EXPLAIN SELECT * FROM t WHERE {where}")]
            for one in (keeper, ann)
        ]
        bounds = [[line for line in plan if line.startswith("Index Cond")] for plan in plans]
        assert bounds[0] == bounds[1] != [], where


def test_error_details_omit_values_that_the_user_cannot_read(root, keeper, ann):
    keeper.execute("ALTER TABLE t ALTER who SET NOT NULL")
    change = "UPDATE t SET who = NULL WHERE k = 2"
    assert "secret" in error(ann, change).message_detail
    keeper.execute("REVOKE SELECT ON t FROM ann; GRANT SELECT (k) ON t TO ann")
    assert error(ann, change).message_detail is None
    assert error(root, f"SET LOCAL ROLE ann; {change}").message_detail is None
    caught = f"""DO $$ DECLARE d text; BEGIN {change};
        EXCEPTION WHEN OTHERS THEN GET STACKED DIAGNOSTICS d = PG_EXCEPTION_DETAIL; RAISE '<%>', d; END $$"""
    assert error(ann, caught).message_primary == "<>"
    assert error(ann, "UPDATE t SET k = 2").message_detail == "Key (k)=(2) already exists."
    keeper.execute(ENABLE_POLICY.format("true"))
    assert error(ann, "UPDATE t SET k = 2").message_detail is None


@pytest.mark.parametrize("hidden", [False, True])
def test_serialization_failure_omits_the_key_under_row_level_security(keeper, ann, hidden):
    if hidden:
        keeper.execute(ENABLE_POLICY.format("true"))
    keeper.execute("BEGIN; SELECT FROM t WHERE k = 1")
    ann.execute("BEGIN; UPDATE t SET v = '' WHERE k = 2")
    keeper.execute("UPDATE t SET v = '' WHERE k = 2; COMMIT")
    lost = error(ann, "COMMIT")
    assert (lost.sqlstate, "(k)=(2)" in lost.message_detail) == ("40001", not hidden)


def test_creating_an_object_of_the_same_name_cannot_hijack_another_users_object(keeper, ann):
    keeper.execute(
        "CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN new; END';"
        "CREATE TRIGGER g AFTER DELETE ON t EXECUTE FUNCTION f(); CREATE TABLE n (k serial);"
        "CREATE FUNCTION size() RETURNS bigint SECURITY DEFINER RETURN (SELECT count(*) FROM t)"
    )
    ann.execute("CREATE TABLE t (); DROP TABLE t, t")  # Both names resolve to ann.t, as in PostgreSQL.
    assert rows(keeper, "SELECT count(*) FROM t") == [(2,)]
    # The index hides the table, as in PostgreSQL.
    assert (
        error(ann, "CREATE TABLE u (k int); CREATE INDEX t ON u (k); DROP TRIGGER g ON t").sqlstate == "42809"
    )
    ann.execute("CREATE SEQUENCE n_k_seq; ALTER SEQUENCE n_k_seq RENAME TO other")
    assert rows(keeper, "INSERT INTO n DEFAULT VALUES RETURNING k") == [(1,)]
    ann.execute(
        "SET search_path = public; CREATE FUNCTION ann.lower(varchar) RETURNS text RETURN ''; RESET ALL"
    )
    assert error(ann, "UPDATE t SET v = 'bad'").sqlstate == "23514"
    ann.execute("CREATE TEMP TABLE t ()")
    assert rows(ann, "SELECT size()") == [(2,)]
    ann.execute("DISCARD TEMP; GRANT USAGE ON SCHEMA ann TO keeper")
    keeper.execute("SET search_path = ann, public; CREATE VIEW public.w AS SELECT k FROM t")
    ann.execute("CREATE TABLE t (k int)")
    assert rows(keeper, "TABLE w") == [(1,), (2,)]


@pytest.mark.quick
def test_stored_definition_requires_usage_on_the_schemas_it_references(keeper, ann):
    ann.execute("CREATE FUNCTION f(int = 1) RETURNS int IMMUTABLE RETURN 1")
    for sql in (
        "ALTER TABLE t ALTER k SET DEFAULT ann.f()",
        "ALTER TABLE t ADD n int DEFAULT ann.f()",
        "ALTER TABLE t ADD CHECK (ann.f() = 1)",
        "CREATE TABLE n (k int GENERATED ALWAYS AS (ann.f()) STORED)",
        "CREATE DOMAIN n int DEFAULT ann.f()",
        "CREATE DOMAIN n int CHECK (ann.f() = 1)",
        "CREATE VIEW n AS SELECT ann.f()",
        "CREATE POLICY n ON t USING (ann.f() = 1)",
        "CREATE AGGREGATE n(*) (SFUNC = ann.f, STYPE = int, INITCOND = 1)",
    ):
        assert is_denied(keeper, sql), sql


def test_index_build_and_view_refresh_run_functions_as_the_owner_of_the_relation(root, ann):
    ann.execute(
        "CREATE FUNCTION f(int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT count(*) FROM pg_authid';"
        "CREATE TABLE u AS SELECT 1 AS k; CREATE MATERIALIZED VIEW m AS SELECT f(1) WITH NO DATA"
    )
    for sql in ("CREATE INDEX", "CREATE INDEX CONCURRENTLY"):
        assert is_denied(root, f"{sql} ON ann.u (ann.f(k))")
    assert is_denied(root, "REFRESH MATERIALIZED VIEW ann.m")
    assert rows(root, "SELECT current_user") == [("root",)]


@pytest.mark.quick
def test_cluster_administration_requires_a_superuser(keeper, tmp_path):
    for sql in (
        f"BACKUP TABLE t INTO '{tmp_path}'",
        f"RESTORE FROM '{tmp_path}'",
        f"SHOW BACKUPS IN '{tmp_path}'",
        "ALTER TABLE t SPLIT AT VALUES (1)",
        "DO 'BEGIN ALTER TABLE t SPLIT AT VALUES (1); END'",
        "EXPLAIN (ANALYZE, TRACE) TABLE t",
        "SET SESSION AUTHORIZATION root",
    ):
        assert is_denied(keeper, sql), sql


def test_viewing_or_signaling_another_users_session_requires_privileges(root, keeper, ann, connect):
    pid = keeper.info.backend_pid
    keeper.execute("ALTER ROLE keeper PASSWORD 'secret'")
    watch = f"SELECT state, query FROM pg_stat_activity WHERE pid = {pid}"
    assert rows(ann, watch) == [(None, "<insufficient privilege>")]
    assert is_denied(ann, f"SELECT pg_terminate_backend({pid})")
    assert rows(connect("keeper", password="secret"), f"SELECT pg_cancel_backend({pid})") == [(True,)]
    root.execute("GRANT pg_monitor, pg_signal_backend TO ann")
    assert rows(ann, watch) == [("idle", "ALTER ROLE keeper PASSWORD ?")]
    assert rows(ann, f"SELECT pg_cancel_backend({pid})") == [(True,)]
    assert is_denied(ann, f"SELECT pg_cancel_backend({root.info.backend_pid})")


def test_login_enforces_connection_limits_and_privileges(root, ann, connect):
    root.execute("ALTER USER ann CONNECTION LIMIT 1; REVOKE CONNECT ON DATABASE postgres FROM PUBLIC")
    for user, more, said in (
        ("ann", {}, "too many connections"),
        ("pg_monitor", {}, "not permitted to log in"),
        ("keeper", {"dbname": "postgres"}, "permission denied for database"),
        ("keeper", {"options": "-c role=root"}, "permission denied to set"),
        ("keeper", {"options": "-c Session_Authorization=root"}, "permission denied to set"),
    ):
        with pytest.raises(psycopg.OperationalError, match=said):
            connect(user, **more)
    root.execute("ALTER USER keeper SET role = ann")
    assert rows(connect("keeper"), "SELECT current_user") == [("keeper",)]
    root.execute("GRANT ann TO keeper")
    assert rows(connect("keeper"), "SELECT current_user") == [("ann",)]


@pytest.mark.quick
def test_session_of_a_dropped_role_does_not_become_a_new_role_of_the_same_name(root, ann):
    root.execute("DROP OWNED BY ann; DROP USER ann; CREATE USER ann SUPERUSER; GRANT ALL ON t TO PUBLIC")
    assert is_denied(ann, "TABLE public.t")
    assert is_denied(ann, "SET ROLE ann")


def test_objects_of_another_database_are_not_accessible_by_oid(root, ann, connect):
    root.execute("CREATE DATABASE other")
    with connect("root", dbname="other") as other:
        other.execute(
            "CREATE SEQUENCE s; GRANT ALL ON s TO PUBLIC; CREATE FUNCTION f() RETURNS int RETURN 1;"
            "CREATE VIEW w AS SELECT 1 AS k; COMMENT ON COLUMN w.k IS 'secret'"
        )
        ((s, w, f),) = rows(other, "SELECT 's'::regclass::oid, 'w'::regclass::oid, 'f'::regproc::oid")
        assert rows(other, "SELECT 2200::regnamespace::text") == [("public",)]
    for call in (f"pg_get_viewdef({w})", f"pg_get_functiondef({f})", f"col_description({w}, 1)"):
        assert rows(ann, f"SELECT {call}") == [(None,)]
    assert error(ann, f"SELECT setval({s}, 9)").sqlstate == "42P01"


def test_revoke_names_the_grantor_whose_grant_is_missing(root):
    notices = []
    root.add_notice_handler(lambda notice: notices.append(notice.message_primary))
    root.execute("REVOKE keeper FROM ann")
    assert notices == ['role "ann" has not been granted membership in role "keeper" by role "root"']
