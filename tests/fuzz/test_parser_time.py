"""The hand-written parsers return a value or a SQL error in linear time when any part of a valid input is repeated."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Iterator
from functools import partial
from random import Random

import pytest

from tests.support.fuzz.budget import seeds
from tests.support.fuzz.growth import Pumped, is_superlinear
from tests.support.fuzz.values import VALUES
from tests.support.sql.harness import new_session
from txndb.client.placeholders import convert
from txndb.exceptions import TxndbError
from txndb.sql.parse import normalize, parse, scan, tokenize
from txndb.sql.session.shared.redaction import fingerprint
from txndb.sql.types.numeric.templates import number_to_char
from txndb.sql.types.text.identifiers import parse_ident
from txndb.sql.types.zones import find_zone
from txndb.text.statements import spans

pytestmark = pytest.mark.fuzz

STATEMENTS = (
    "SELECT 'a''b' -- c\n'd', E'\\n', U&'\\0041', x'1f', $a$b$a$, \"q\" /* /* c */ */ FROM t WHERE a <= -1.5e3;",
    "INSERT INTO s.t (a) VALUES (1e1),($1::int[]),(a[1].b),(f(x)+1) RETURNING a IN (1,2) OR NOT b, 1::float(2)",
)
READERS = {
    "parser": parse,
    "normalizer": normalize,
    "editor": lambda text: list(scan(text)),
    "redaction": fingerprint,
    "shell": spans,
    "driver": lambda text: convert.__wrapped__(text, "qmark"),
}
INPUTS = {
    **{
        f'SELECT {{}}::"{name}"': [text for text in texts if len(text) < 50] for name, texts in VALUES.items()
    },
    "SELECT {}::text[]": ('[1:1][2:3]={{a b, "c\\""}}',),
    "SELECT {}::pair": ('(1,"a""\\b")',),
    "SELECT {}::interval": ("P1Y2M3DT4H5.5S", "P0001-02-03T04:05:06", "@ 1-2 3 4:05 ago"),
    "SELECT {}::timestamptz": ("Jan 8 1999 4:05:06.7 PM Europe/Berlin", "J2451187", "19990108T040506Z"),
    "SELECT {}::jsonpath": ('$."a\\u{41}"[1 to 2].**{1} ? (!(@ like_regex "a") && -1.5e1 + $x < 2).size()',),
    "SELECT {}::regclass": ('pg_catalog . "pg_class"', "1259"),
    "SELECT {}::regtype": ("numeric(5, 2)[1]", "23"),
    "SELECT {}::regprocedure": ("left(text, int)", "1"),
    "SELECT parse_ident({})": ('a . "b""c"',),
    "SELECT to_tsvector({})": ("a-b <i x='1'> u@x.org/p 1.5",),
    "SELECT to_tsquery({})": ("x:*A <2> (b | !'c d')",),
    "SELECT websearch_to_tsquery({})": ('"x y" or -z',),
    "SELECT to_char(now(), {})": ('FMDDth "a" YYYY',),
    "SELECT to_char(1.5, {})": ('S9,990.9"a"',),
    "SELECT to_timestamp({}, 'YYYY Mon DD')": ("2020 Jan 01",),
    "SELECT to_number({}, '9G999D9')": ("1,234.5",),
    "SELECT to_number({0}, {0})": ("99.99",),
    "SELECT format({}, 1, 2)": ("%1$-5s %% %*2$L",),
    "SELECT 'a' ~ {}": ("(?i)(a|[b-c[:digit:]]){1,2}\\1\\x41",),
    "SELECT 'a' SIMILAR TO {}": ("(a|[b])%_\\%",),
    "SELECT 'a' ILIKE {}": ("a%_\\%",),
    "SELECT now() AT TIME ZONE {}": ("EST5EDT,M3.2.0/2,M11.1.0", "<+03>-3:30", "Europe/Berlin"),
    "SELECT pg_size_bytes({})": ("1.5e1 kB",),
    "SELECT set_config('lock_timeout', {}, true)": ("1.5e1 s",),
    "SELECT set_config('search_path', {}, true)": ('a, "b"',),
    "DO {}": ("<<l>> DECLARE a int; BEGIN RETURN; FOR i IN 1..2 LOOP a:=(1); RAISE '%',a; END LOOP; END",),
}
"""Maps SQL templates that make the server parse a string, such as `SELECT {}::interval`, to valid strings for `{}`."""
MARKS = " \n09a.,:-+*/\\'\"([{<!$é²٣"


def _families(texts: list[str]) -> Iterator[Pumped]:
    for seed in seeds(2):
        random = Random(f"{seed} {texts}")
        text = random.choice(texts)
        at = random.randint(0, len(text))
        middle = text[at : at + random.choice((0, 1, 1, 2, 3, 4, 5, 7))] or random.choice(MARKS)
        yield Pumped(text[:at], middle, random.choice((text[at:], text[at:], "", "!")))


def _attempt(read: Callable[[str], object], text: str) -> None:
    try:
        read(text)
    except TxndbError as error:
        assert not error.code.startswith("XX"), text


def _check(read: Callable[[str], object], texts: list[str]) -> None:
    attempt = partial(_attempt, read)
    for family in _families(texts):
        assert not is_superlinear(attempt, family, 2000 // len(family.middle)), family
        attempt(family.text(1))
        attempt(family.text(20))
    for text in texts:
        for number in re.finditer("[0-9]+", text):
            for digits in ("9" * 25, "0" * 5000 + "1"):  # Python converts at most 4,300 digits to an integer.
                attempt(text[: number.start()] + digits + text[number.end() :])


@pytest.fixture(scope="module")
def execute() -> Iterator[Callable[[str, str], object]]:
    with asyncio.Runner() as runner:
        session = runner.run(new_session())
        for extension in ("citext", "hstore", "vector"):
            runner.run(session.execute(f"CREATE EXTENSION {extension}"))
        runner.run(session.execute("CREATE TYPE pair AS (n int, t text)"))

        def run(statement: str, text: str) -> None:
            literal = "'" + text.replace("'", "''") + "'"
            runner.run(session.execute(statement.format(literal)))

        yield run


@pytest.mark.parametrize("name", READERS)
def test_sql_scanners_and_parsers_take_linear_time(name):
    _check(READERS[name], STATEMENTS)


@pytest.mark.parametrize("statement", INPUTS)
def test_parsing_sql_values_takes_time_linear_in_the_input_length(statement, execute):
    _check(partial(execute, statement), INPUTS[statement])


@pytest.mark.parametrize(
    ("read", "family", "repeats"),
    [
        (tokenize, Pumped("1", "+", "1"), 1000),
        (normalize, Pumped("VALUES ", "(1,", ""), 1500),
        (partial(number_to_char, 1), Pumped("", "9", ""), 1500),
        (parse_ident, Pumped("", "a" * 60 + ".", "a"), 2000),
        (find_zone, Pumped("", "E", "5EDT"), 50_000),
    ],
    ids=["signs", "parentheses", "to_char", "parse_ident", "time zone"],
)
def test_parsing_many_repetitions_of_a_token_takes_linear_time(read, family, repeats):
    assert not is_superlinear(read, family, repeats)
