"""Every SQL function, operator, cast and aggregate under hostile arguments gives a value or an error of SQL, and soon.

An exception of another kind would end the client's connection; a long call would stop the node, whose core is one
thread. The arguments are the ends of every type's range, empty and long texts, and templates that ask for much.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from random import Random
from typing import Final

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.fuzz.budget import budget
from tests.sql.types.cases import Argument, Case, evaluate
from txndb.sql.functions.registry import AGGREGATES, FUNCTIONS, OPERATORS
from txndb.sql.types.casts import all_casts
from txndb.sql.types.core import type_by_oid

pytestmark = pytest.mark.fuzz

LONG: Final = "a" * 20_000
_INTS: Final = ("0", "1", "-1", "2", "7", "100000")
_TEXTS: Final = (
    *(
        "",
        "a",
        "%",
        "\\",
        "a\\",
        LONG,
        LONG + "!",
        "(",
        "ä💥",
        "{1,2}",
        " " * 30_000 + "x",
        "1" * 30_000 + "!",
    ),
    *("[[:alpha:]]", "%s %I %L %1$s", "%99999999999s", "%2147483647s", "%1$-5s", "9" * 50, "999.99EEEE"),
    *("FM9990V99", "V" + "9" * 400, "RN", "PR", "YYYY-MM-DD HH24:MI:SS.US TZ", "J IYYY-IW-ID DDD Q", "Month"),
    *(
        "Europe/Berlin",
        "+99",
        "hex",
        "base64",
        "escape",
        "UTF8",
        "NFKD",
        "year",
        "century",
        "epoch",
        "julian",
    ),
    *(
        "week",
        "timezone",
        "2020-01-01",
        "99999999999",
        "-1",
        "%a" * 12 + "%b",
        "a%" * 40,
        "%_" * 300,
        "g",
        "i",
    ),
)
_SLOW_PATTERNS: Final = ("(a+)+b", "(a|aa)+[^a]", "(.*)(.*)(.*)(.*)[^a]")
_FLOATS: Final = ("0", "-0", "nan", "inf", "-inf", "-1", "0.5", "171", "90")
_STAMPS: Final = ("infinity", "-infinity", "2020-02-29 12:00+00")
VALUES: Final[dict[str, tuple[str, ...]]] = {
    "bool": ("true", "false"),
    "char": ("", "a", "ä"),
    "bytea": ("\\x", "\\x00ff", "\\\\" * 50),
    "int2": ("0", "1", "-1", "-32768", "32767"),
    "int4": (*_INTS, "-2147483648", "2147483647"),
    "int8": (*_INTS, "-9223372036854775808", "9223372036854775807", "32177"),
    "tid": ("(0,1)", "(4294967295,65535)"),
    "oid": ("0", "4294967295", "1259"),
    "xid": ("0", "4294967295"),
    "text": _TEXTS + _SLOW_PATTERNS,
    "name": ("a", LONG, "UTF8"),
    "bpchar": ("a", "a  ", LONG),
    "varchar": ("a", LONG),
    "float4": (*_FLOATS, "3.4e38", "-3.4e38", "1e-45"),
    "float8": (*_FLOATS, "1e308", "-1e308", "5e-324", "1e17", "1e10"),
    "numeric": (
        *("0", "nan", "inf", "-inf", "0.5", "-1", "2", "1", "10", "1000000000000", "-7.25", "1.0000001"),
        *("1e131071", "-1e131071", "1e-16383", "9" * 2000, "0." + "9" * 2000, "-2147483649", "2147483647"),
    ),
    "date": ("4713-01-01 BC", "0001-01-01 BC", "5874897-12-31", "infinity", "-infinity", "2020-02-29"),
    "timestamp": (*_STAMPS, "294276-12-31 23:59:59.999999", "4713-01-01 BC"),
    "timestamptz": (*_STAMPS, "294276-12-31 23:59:59+00", "4713-01-02 BC"),
    "interval": (
        *(
            "0",
            "178000000 years",
            "-178000000 years",
            "2147483647 days",
            "-2147483648 days",
            "1 us",
            "13 mons",
        ),
        *("1 month -30 days 1 us", "2562047788:00:54.775807", "-2562047788:00:54.775807", "-3:30", "1 day"),
    ),
    "uuid": ("00000000-0000-0000-0000-000000000000",),
    "json": (
        "null",
        "{}",
        '[1, "a"]',
        '{"a": {"b": [1, 2.50]}, "a": null}',
        "[" * 50 + "]" * 50,
        '"\\u00e4"',
    ),
    "jsonb": ("null", "{}", "[]", '[1, "a", null]', '{"a": {"b": [1, 2.50]}, "c": "x"}', "1e400", "true"),
    "jsonpath": ("$", "$.a", "strict $[*] ? (@ > 1)", "lax $.**", "$.a.b[last]"),
    "time": ("00:00", "24:00", "12:30:45.999999"),
    "timetz": ("00:00+15", "24:00-15", "12:30+02"),
    "inet": ("0.0.0.0/0", "192.168.1.5/24", "::1", "ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff"),
    "cidr": ("0.0.0.0/0", "10.0.0.0/8", "::/0"),
    "bit": ("", "1", "0101", "1" * 70),
    "varbit": ("", "1", "0101", "1" * 70),
    "int4range": ("empty", "(,)", "[1,5)", "[-2147483648,2147483647)"),
    **{f"{name}multirange": ("{}", "{(,)}", "{(,1],[3,5)}") for name in ("int4", "int8", "num")},
    **{f"{name}multirange": ("{}", "{(,)}", "{[2020-01-01,infinity]}") for name in ("date", "ts", "tstz")},
    "tsvector": ("", "a b", "a:1A,16383 'b c':2"),
    "tsquery": ("", "!a", "a:*A <16384> (b | !c)", "a & b"),
    "regconfig": ("simple", "english"),
    "citext": ("", "Ab", "(", "\\", "İß"),
    "aclitem": ("=r/root", "root=arw*/root", ""),
    "hstore": ("", "a=>1, b=>NULL", "é=>t"),
    "vector": ("[0]", "[1,-2]", "[3e38,1e-45]"),
    "halfvec": ("[1,2]", "[0,0]", "[65504,-6e-8]", "[1]"),
    "regdictionary": ("unaccent", "simple"),
    "money": ("0", "-92233720368547758.08", "$1,234.50"),
    "macaddr": ("08:00:2b:01:02:03", "ffffffffffff"),
    "macaddr8": ("08:00:2b:01:02:03", "ffffffffffffffff"),
    "int8range": ("empty", "(,)", "[1,5)"),
    "numrange": ("empty", "(,)", "[1.5,nan)", "(-1,1]"),
    "daterange": ("empty", "(,)", "[2020-01-01,infinity)"),
    "tsrange": ("empty", "(,)", "[2020-01-01,2020-01-02)"),
    "tstzrange": ("empty", "(,)", "[2020-01-01 00:00+00,)"),
}
_POLYMORPHIC: Final = {2276: 25, 2277: 1007, 2283: 23, 2776: 25, 5077: 1700, 5078: 1231}
_TEXT: Final = 25
_PSEUDO: Final = (2249, 3500)
"""Records and enumerated values have no literal without a type of the catalog's."""


def signatures() -> Iterator[tuple[str, str, tuple[int, ...], int | None]]:
    """Kind, name, argument types and the repeated last one's type of every row of both tables."""
    for name, functions in FUNCTIONS.items():
        for function in functions:
            if not set(_PSEUDO) & set(function.args):
                yield "fn", name, function.args, function.variadic and function.variadic.oid
    for name, operators in OPERATORS.items():
        for operator in operators:
            if operator.args[0] not in _PSEUDO:
                yield "op", name, operator.args, None
    for name, aggregates in AGGREGATES.items():
        for aggregate in aggregates:
            if aggregate.args and not aggregate.prepare and not set(_PSEUDO) & set(aggregate.args):
                yield "agg", name, aggregate.args, None
    for source, target, _, _ in all_casts():
        if type_by_oid(source).name in VALUES and type_by_oid(target).name in VALUES:
            yield "cast", f'"{type_by_oid(target).name}"', (source,), None
    for name in (
        "numeric(5,2)",
        "numeric(3,-2)",
        "varchar(3)",
        "char(3)",
        "timestamp(0)",
        "interval(2)",
        "date",
        "uuid",
    ):
        yield "cast", name, (_TEXT,), None


def argument(rng: Random, oid: int) -> Argument:
    """A hostile literal of a type."""
    wanted = type_by_oid(_POLYMORPHIC.get(oid, oid))
    if rng.random() < 0.06:
        return Argument(f'"{wanted.name}"', (None,))
    if not wanted.element:
        return Argument(f'"{wanted.name}"', (rng.choice(VALUES[wanted.name]),))
    if wanted.oid in (22, 30):
        return Argument(wanted.name, (rng.choice(("", "1", "1 2 3")),))
    items = [text for text in VALUES[type_by_oid(wanted.element).name] if len(text) < 50]
    one, two = ('"' + re.sub(r'(["\\])', r"\\\1", rng.choice(items)) + '"' for _ in range(2))
    shapes = (
        "{}",
        "{NULL}",
        f"{{{one}}}",
        f"{{{one},{two}}}",
        f"{{{{{one}}},{{{two}}}}}",
        f"{{{{{one},{two}}}}}",
    )
    return Argument(wanted.name, (rng.choice((*shapes, f"[-1:0]={{{one},{two}}}")),))


def rows(rng: Random, oid: int) -> Argument:
    """Some rows for an aggregate."""
    several = [argument(rng, oid) for _ in range(3)]
    return Argument(several[0].type_name, tuple(one.literals[0] for one in several))


def call(rng: Random, signature: tuple[str, str, tuple[int, ...], int | None]) -> Case:
    """A call of one overload."""
    kind, name, oids, repeated = signature
    if kind == "agg":
        return Case(kind, name, tuple(rows(rng, oid) for oid in oids))
    if repeated is not None:
        oids += (repeated,) * rng.randrange(1, 4)
    return Case(kind, name, tuple(argument(rng, oid) for oid in oids))


SIGNATURES: Final = tuple(signatures())


@budget(3)
@given(st.integers(0, 2**32))
def test_calls(seed: int) -> None:
    """Each function and operator once a seed. `evaluate` lets every exception through that is no SQL error, and raises
    one for an expression that takes long."""
    rng = Random(seed)
    for signature in SIGNATURES:
        case = call(rng, signature)
        try:
            answer = evaluate(case, "Europe/Berlin")
        except Exception as error:
            error.add_note(case.sql[:300])
            raise
        assert not answer.startswith("error XX"), f"{answer}: {case.sql[:300]}"
