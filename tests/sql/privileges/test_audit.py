"""The audit log and statement statistics, including the redaction of passwords."""

import pytest

from tests.support.sql.harness import Database, error_of, outcome, run_async
from txndb.sql.catalog.virtual import VirtualTable
from txndb.sql.session.shared.redaction import fingerprint, for_log
from txndb.sql.session.shared.statement_stats import KINDS_MAX, Statements


@pytest.mark.parametrize(
    "rest",
    [
        "PASSWORD 'it''s secret'",
        "PASSWORD 'cut off secret",
        "PASSWORD E'a'\n'\\' secret'",
        "PASSWORD $x$ $$ secret $x$",
        "/* /* */ ' */ PASSWORD 'secret'",
        "-- '\rPASSWORD 'a\nsecret'",
        "IN ROLE a$$ PASSWORD '$$ secret'",
        'PASSWORD "secret"',
        "PASSWORD 1secret",
        "PASSWORD 'unescaped'secret'",
    ],
)
def test_password_is_redacted_from_the_log_in_every_quoting_style(rest):
    line = for_log(f"CREATE USER u {rest}")
    assert "secret" not in line
    assert line.startswith("CREATE USER u") and line.endswith("PASSWORD ?")


@pytest.mark.parametrize(
    "statement",
    [
        "SET app.key = secret",
        'set local "app"."key" TO "a;secret", secret',
        "SELECT 1; /* x */ SET\nSESSION app.key=/* y */secret;",
        "ALTER ROLE ann IN DATABASE d SET app.key TO secret",
        'ALTER USER "set;" SET app.key = secret',
        "ALTER DATABASE d SET app.key = secret",
    ],
)
def test_unquoted_value_of_a_setting_is_masked(statement):
    for shown in (for_log(statement), fingerprint(statement)):
        assert "secret" not in shown and "key" in shown


@pytest.mark.parametrize(
    "statement",
    ["UPDATE t SET a = b", "SET ROLE ann", "SET work_mem TO DEFAULT", "ALTER TABLE t SET SCHEMA s"],
)
def test_statement_without_the_value_of_a_setting_keeps_its_names(statement):
    assert for_log(statement) == fingerprint(statement) == statement


def test_statements_that_differ_only_in_constants_share_statistics():
    statements = Statements(slow_us=9)
    for number in range(2 * KINDS_MAX):
        statements.count(10, 100, f"SET my.tenant = {number}", None, 1, failed=False)
    assert {key.text: one.calls for key, one in statements.by_key.items()} == {
        "SET my.tenant = $1": 2 * KINDS_MAX
    }


def test_ddl_is_written_to_the_audit_log_only_on_commit():
    async def work():
        db, lines = Database(), []
        db.services.statements.log = lines.append
        root = await db.session()
        await outcome(root, "BEGIN; CREATE ROLE never; ROLLBACK")
        await outcome(
            root, "BEGIN; CREATE ROLE \"a\nb\" SUPERUSER PASSWORD 'secret'; SAVEPOINT s; DROP ROLE postgres"
        )
        assert lines == []
        await outcome(
            root, 'ROLLBACK TO s; SET ROLE "a\nb"; CREATE TABLE t (k int DEFAULT 7); TABLE t; COMMIT'
        )
        ((pid,),) = (await root.execute("SELECT pg_backend_pid()")).rows
        assert [line.replace(f' database="defaultdb" pid={pid}', "") for line in lines] == [
            'audit: user="root" role="root" statement: CREATE ROLE "a b" SUPERUSER PASSWORD ?',
            'audit: user="root" role="a\\nb" statement: CREATE TABLE t (k int DEFAULT ?)',
        ]
        assert not any("secret" in key.text for key in db.services.statements.by_key)

    run_async(work())


def test_txndb_system_tables_require_a_superuser():
    async def work():
        db = Database()
        db.services.virtual.register(VirtualTable("any", "own", (), lambda *_: [()]))
        root = await db.session()
        assert (await outcome(root, "CREATE USER u; SELECT count(*) FROM own.any")).rows == [["1"]]
        assert (await error_of(await db.session(user="u"), "SELECT count(*) FROM own.any")).code == "42501"

    run_async(work())
