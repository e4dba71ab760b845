"""Indexes from before cluster version 22 agree with their rows, although XML functions and unaccent were corrected."""

import pytest

from tests.support.sql.harness import Database, error_of, outcome, rows, run_async
from txndb.releases.versions import Since

LETTER = """'<!DOCTYPE a [<!ENTITY % p ""> %p; <!ENTITY e "x">]><a>1&e;2</a>'"""
CALLS = {
    "xpath": ("(xpath('string(/a)', xmlparse(document {})))[1]::text", LETTER, "12", "1x2"),
    "names": ("xml_is_well_formed_document({})::text", "'<preț/>'", "false", "true"),
}
WRAPPERS = {
    "call": "",
    "sql": "LANGUAGE sql AS $f$ SELECT {} $f$",
    "execute": "LANGUAGE plpgsql AS $f$ DECLARE r text; "
    "BEGIN EXECUTE $q$ SELECT {} $q$ INTO r USING $1; RETURN r; END $f$",
}


@pytest.mark.parametrize("wrapper", WRAPPERS)
@pytest.mark.parametrize("function", CALLS)
def test_an_older_definition_keeps_its_xml_results(function, wrapper):
    call, document, older, corrected = CALLS[function]

    async def define(session, name):
        expression = call.format("body")
        if WRAPPERS[wrapper]:
            body = WRAPPERS[wrapper].format(call.format("$1"))
            await session.execute(f"CREATE FUNCTION {name}(text) RETURNS text IMMUTABLE {body}")
            expression = f"{name}(body)"
        await session.execute(
            f"CREATE TABLE {name} (body text, v text GENERATED ALWAYS AS ({expression}) STORED)"
        )
        await session.execute(f"CREATE INDEX ON {name} (({expression}))")
        await session.execute(f"INSERT INTO {name} VALUES ({document})")

    async def run():
        database = Database(Since.CORRECTED_XML - 1)
        session = await database.session()
        await define(session, "early")
        await database.upgrade(Since.CORRECTED_XML)
        await define(session, "late")
        await session.execute(f"INSERT INTO early VALUES ({document})")
        assert await rows(session, "SELECT v FROM early UNION ALL SELECT v FROM late") == [
            (older,),
            (older,),
            (corrected,),
        ]
        await session.execute("SET enable_seqscan = off")
        assert await rows(
            session, f"SELECT count(*) FROM early WHERE {call.format('body')} = '{corrected}'"
        ) == [(2,)]
        assert await rows(session, "INSPECT DATABASE") == []

    run_async(run())


def test_parameter_entities_cannot_expand_without_bound():
    levels = "".join(f"""<!ENTITY % p{level + 1} "{f"&#37;p{level};" * 10}">""" for level in range(9))
    document = f"""<!DOCTYPE a [<!ENTITY % p0 "<!-- -->">{levels}%p9;]><a/>"""

    async def run():
        error = await error_of(await Database().session(), f"SELECT xpath('/a', '{document}')")
        assert "expand to more than" in error.detail

    run_async(run())


def test_an_older_database_keeps_its_rules_of_unaccent():
    async def half(database, name):
        session = await database.session(name)
        return (await outcome(session, "CREATE EXTENSION IF NOT EXISTS unaccent; SELECT unaccent('1½')")).rows

    async def run():
        database = Database(Since.REVISED_UNACCENT - 1)
        session = await database.postgres18_session()
        await session.execute("CREATE DATABASE early")
        assert (await error_of(session, "CREATE DATABASE d UNACCENT_VERSION 18")).code == "0A000"
        await database.upgrade(Since.REVISED_UNACCENT)
        await session.execute("CREATE DATABASE late")
        await session.execute("CREATE DATABASE chosen UNACCENT_VERSION 15")
        await session.execute("ALTER DATABASE early STEMMER_VERSION 18")
        assert await half(database, "early") == await half(database, "chosen") == [["11/2"]]
        assert await half(database, "late") == [["1 1/2"]]

    run_async(run())
