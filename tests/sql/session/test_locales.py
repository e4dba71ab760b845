"""A conversion that would depend on a locale of the session is refused, because only the C locale's is implemented."""

import pytest

from tests.support.sql.harness import Database, error_of, outcome, rows, run_async

DEPENDENT = {
    "lc_monetary": [
        "SELECT '12,50'::money",
        "SELECT t::money FROM amounts",
        "SELECT m::text FROM amounts",
        "SELECT m || '' FROM amounts",
        "SELECT quote_literal(m) FROM amounts",
        "SELECT m::numeric FROM amounts",
        "SELECT ARRAY[m]::text FROM amounts",
        "SELECT to_json(m) FROM amounts",
        "INSERT INTO amounts (m) VALUES (12)",
        "SELECT parsed('12,50')",
        "SELECT to_char(12, 'L99')",
    ],
    "lc_numeric": ["SELECT to_number('12,50', '99D99')", "SELECT to_char(1234, number) FROM amounts"],
    "lc_time": ["SELECT to_char(current_date, 'TMMonth')", "SELECT to_date('May', 'TMMonth')"],
}
SETUP = """CREATE TABLE amounts AS SELECT '12,50' AS t, 1::money AS m, '9g999' AS number;
    CREATE FUNCTION parsed(t text) RETURNS bool LANGUAGE plpgsql AS 'DECLARE m money := t; BEGIN RETURN true; END'"""


@pytest.mark.slow
@pytest.mark.parametrize("setting", DEPENDENT)
def test_conversion_is_refused_under_a_foreign_locale_even_if_its_plan_is_cached(setting):
    async def check():
        session = await Database().session()
        assert not (await outcome(session, SETUP)).error
        for statement in DEPENDENT[setting]:
            await rows(session, statement)
            await rows(session, f"SET {setting} = 'de_DE.UTF-8'")
            error = await error_of(session, statement)
            assert (error.code, f"{setting} = de_DE" in error.message) == ("0A000", True), statement
            await rows(session, f"RESET {setting}")

    run_async(check())


def test_conversions_that_the_locale_does_not_change_work():
    async def check():
        session = await Database().session()
        for setting in DEPENDENT:
            await rows(session, f"SET {setting} = 'de_DE.UTF-8'")
        plain = """SELECT to_char(-1234.5, 'SG9,999.9"D"'), to_char(date '2020-05-01', 'DD Mon "TM"')"""
        assert await rows(session, plain) == [("-1,234.5D", "01 May TM")]
        for setting in DEPENDENT:
            await rows(session, f"SET {setting} = 'en_US.UTF-8'")
        alike = (
            "SELECT '1,234.5'::money::text, to_char(1.5, 'FM9D9'), to_char(date '2020-05-01', 'FMTMMonth')"
        )
        assert await rows(session, alike) == [("$1,234.50", "1.5", "May")]

    run_async(check())
