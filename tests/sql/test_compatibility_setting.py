"""`txndb.compatibility` can be set for a node, a database, a role or a connection, and is fixed at login."""

import pytest

import txndb
from tests.support.sql.harness import Database, error_of, rows, run_async
from txndb.server.config import parse_settings

SHOW = """SELECT current_setting('default_transaction_isolation'), current_setting('txndb.reader_yield_after'),
    current_setting('server_version_num'), split_part(version(), ' ', 2)"""
POSTGRES_15 = [("serializable", "0", "150000", "15.0")]
POSTGRES_18 = [("read committed", "100ms", "180000", "18.0")]


@pytest.mark.parametrize("owner", ["DATABASE defaultdb", "ROLE root", "ROLE root IN DATABASE defaultdb"])
def test_stored_setting_applies_to_later_logins_unless_their_options_override_it(owner):
    async def scenario():
        database = Database()
        earlier = await database.session()
        await rows(earlier, f"ALTER {owner} SET txndb.compatibility = postgres18")
        assert await rows(earlier, SHOW) == POSTGRES_15
        later = await database.session()
        await rows(later, "DISCARD ALL")
        assert await rows(later, SHOW) == POSTGRES_18
        assert later.parameters["server_version"].startswith("18.0 (txndb ")
        opted_out = await database.kv.new_session("root", "defaultdb", {"txndb.compatibility": "postgres15"})
        assert await rows(opted_out, SHOW) == POSTGRES_15

    run_async(scenario())


def test_explicit_setting_overrides_it_even_if_that_is_less_specific():
    async def scenario():
        database = Database()
        database.services.settings |= parse_settings(["default_transaction_isolation=serializable"])
        await rows(await database.session(), "ALTER ROLE root SET txndb.compatibility = postgres18")
        assert await rows(await database.session(), SHOW) == [("serializable", "100ms", "180000", "18.0")]

    run_async(scenario())


def test_node_can_have_the_setting_and_a_session_cannot_change_it():
    async def scenario():
        database = Database()
        database.services.settings |= parse_settings(["txndb.compatibility=postgres18"])
        session = await database.session()
        for sql in (
            "SET txndb.compatibility = postgres15",
            "RESET txndb.compatibility",
            "SELECT set_config('txndb.compatibility', 'postgres15', true)",
        ):
            assert (await error_of(session, sql)).code == "55P02"
        assert (await error_of(session, "ALTER ROLE root SET txndb.compatibility = mysql")).code == "22023"
        assert await rows(session, SHOW) == POSTGRES_18

    run_async(scenario())


def test_driver_takes_the_setting_as_an_argument():
    with txndb.connect(compatibility="postgres18") as connection:
        assert connection.execute(SHOW).fetchall() == POSTGRES_18
