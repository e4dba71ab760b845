"""Tests of what DDL options and settings do, and when they produce warnings.

These tests do not compare txndb with PostgreSQL.
"""

from __future__ import annotations

import pytest

from tests.support.sql.harness import Database, error_of, rows, run_async
from txndb.exceptions import SqlError


async def warnings_of(session, sql):
    session.notices.clear()
    await session.execute(sql)
    return [notice.message for notice in session.notices if notice.severity == "WARNING"]


async def connect_error_code(db, name, user):
    with pytest.raises(SqlError) as caught:
        await db.session(name, user)
    return caught.value.code


def test_database_connection_limits_are_enforced():
    async def run():
        db = Database()
        root = await db.session()
        await root.execute("CREATE USER ann")
        await root.execute("CREATE DATABASE x ALLOW_CONNECTIONS false CONNECTION LIMIT 1")
        assert await connect_error_code(db, "x", "root") == "55000"
        ann = await db.session("defaultdb", "ann")
        assert (await error_of(ann, "ALTER DATABASE x ALLOW_CONNECTIONS true")).code == "42501"
        await root.execute("ALTER DATABASE x ALLOW_CONNECTIONS true")
        first = await db.session("x", "ann")
        assert await connect_error_code(db, "x", "ann") == "53300"
        await (await db.session("x", "root")).close()
        await first.close()
        await db.session("x", "ann")

    run_async(run())


@pytest.mark.parametrize(
    ("sql", "reason"),
    [
        ("CREATE DATABASE x TEMPLATE template0 ENCODING 'LATIN1'", "every database uses UTF8"),
        ("CREATE DATABASE x OID 20000", "the database gets the next free oid"),
        ("CREATE DATABASE x ENCODING 'UTF8' LOCALE 'C.UTF-8'", ""),
    ],
)
def test_accepted_but_ignored_option_produces_a_warning(sql, reason):
    async def run():
        found = await warnings_of(await Database().session(), sql)
        assert [f"has no effect: {reason}" in message for message in found] == [True] * bool(reason)

    run_async(run())


def test_show_returns_the_effective_value_of_a_setting():
    async def run():
        db = Database()
        session = await db.session()
        assert len(await warnings_of(session, "SET password_encryption = md5")) == 1
        assert await rows(session, "SHOW password_encryption") == [("scram-sha-256",)]
        assert await rows(session, "SHOW max_connections") == [(str(db.kv.limits.connections),)]

    run_async(run())


def test_role_settings_can_disable_function_body_checks_and_asserts():
    async def run():
        db = Database()
        root = await db.session()
        await root.execute("ALTER ROLE root SET check_function_bodies = off")
        await root.execute("ALTER ROLE root SET plpgsql.check_asserts = off")
        sql = "CREATE FUNCTION f() RETURNS int LANGUAGE sql AS 'SELECT a FROM nosuch'"
        assert (await error_of(root, sql)).code == "42P01"
        session = await db.session()
        await session.execute(sql)
        await session.execute("DO $$ BEGIN ASSERT false; END $$")

    run_async(run())


def test_plpgsql_stays_installed_when_an_old_dump_tries_to_drop_it():
    async def run():
        session = await Database().session()
        assert (await error_of(session, "DROP EXTENSION plpgsql")).code == "0A000"
        assert await warnings_of(session, "DROP EXTENSION IF EXISTS plpgsql") == [
            "the extension plpgsql cannot be dropped, skipping"
        ]
        assert (await error_of(session, "CREATE EXTENSION plpgsql")).code == "42710"

    run_async(run())
