"""A dump of PostgreSQL 15, or of txndb 0.22, restores although PostgreSQL 18 would refuse some of its objects."""

from pathlib import Path

import pytest

from tests.support.sql.harness import Database, error_of, rows, run_async
from txndb.migrate.schema import split_dump
from txndb.sql.ddl.acl import memberships

DUMP = Path(__file__).with_name("release_0_22.sql").read_text("utf-8")
GRANTOR = "SELECT grantor::regrole::text FROM pg_auth_members WHERE roleid = 'team'::regrole"


@pytest.mark.slow
def test_dump_of_release_0_22_restores_whole():
    async def scenario():
        database = Database()
        loader = await database.session()
        for statement in split_dump(DUMP):
            await loader.execute(statement)
        session = await database.session()
        for sql, expected in (
            ("INSERT INTO child (a) VALUES (5) RETURNING b", [(6,)]),
            ("SELECT a, b FROM plain ORDER BY a", [(1, 2), (5, 6)]),
            ("INSERT INTO own_identity (a) VALUES (1) RETURNING id > 100, b", [(True, 2)]),
            ("INSERT INTO parted (a) VALUES (1) RETURNING id < 100", [(True,)]),
            ("SELECT count(*) FROM parted", [(4,)]),
            ("INSERT INTO clash VALUES (1, 1, 1) RETURNING v", [(2,)]),
            ("TABLE locales", [("defaultdb", None)]),
            (GRANTOR, [("root",)]),
        ):
            assert await rows(session, sql) == expected, sql
        assert (await error_of(session, "INSERT INTO words VALUES ('A')")).code == "23505"
        assert await rows(await database.session(user="provisioner"), "SHOW is_superuser") == [("off",)]

    run_async(scenario())


def test_only_a_superuser_may_name_a_grantor_without_the_admin_option():
    async def scenario():
        database = Database()
        root = await database.session()
        for sql in ("CREATE ROLE team", "CREATE ROLE other", "CREATE USER kim IN ROLE other"):
            await root.execute(sql)
        await root.execute("GRANT team TO kim WITH ADMIN OPTION")
        kim = await database.session(user="kim")
        assert (await error_of(kim, "GRANT team TO other GRANTED BY other")).code == "42501"

    run_async(scenario())


def test_root_stands_for_a_stored_grantor_without_the_admin_option(monkeypatch):
    """pg_dumpall 18 fails if it cannot grant ADMIN to each grantor first."""

    async def scenario():
        session = await Database().session()
        for sql in ("CREATE ROLE team", "CREATE ROLE kim", "CREATE ROLE provisioner CREATEROLE"):
            await session.execute(sql)
        with monkeypatch.context() as patch:  # Release 0.22 recorded any role with CREATEROLE.
            patch.setattr(memberships, "_grantor", lambda c, role, node: c.catalog.role("provisioner").id)
            await session.execute("GRANT team TO kim")
        await session.execute("DROP OWNED BY provisioner")
        assert await rows(session, GRANTOR) == [("root",)]
        await session.execute("DROP ROLE provisioner")
        await session.execute("REVOKE team FROM kim")
        assert await rows(session, GRANTOR) == []

    run_async(scenario())
