"""The SQL types and sample values from which the differential fuzzer builds columns and constants.

A *family* is a set of types that are interchangeable in an expression, such as smallint, int and bigint. The first four
values of each family are chosen most often, so that joins and foreign keys find matches. They include equal values that
print differently, such as 1.0 and 1.00.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

USER_TYPES: Final = {
    "mood": "CREATE TYPE mood AS ENUM ('sad', 'ok', 'glad', '')",
    "pair": "CREATE TYPE pair AS (n numeric, s citext)",
    "positive": "CREATE DOMAIN positive AS int CHECK (VALUE > 0)",
    "word": "CREATE DOMAIN word AS varchar(5) NOT NULL DEFAULT 'a'",
    "amount": "CREATE DOMAIN amount AS numeric CHECK (VALUE <> 2)",
}


@dataclass(frozen=True, slots=True)
class Family:
    """A set of SQL types that are interchangeable in an expression, with sample values as text.

    Generated constants are cast to the first of `types`. `canonical` is a SQL template that makes equal values, such as
    1.0 and 1.00, print identically. It is applied wherever a server may return any of several equal values: after
    DISTINCT, GROUP BY, set operations, min and max, and among the ties of ORDER BY.
    """

    types: tuple[str, ...]
    values: tuple[str, ...]
    canonical: str = "{}"
    ordered: bool = True
    """Whether the values can be compared and sorted, in the same order on txndb and PostgreSQL. It is False
    for json.
    """
    min_max: bool = False
    element: str = ""
    """For array types, the name of the elements' type family, such as "int". Otherwise empty."""


def _family(types: str, values: str, canonical: str = "{}", **options: bool | str) -> Family:
    return Family(tuple(types.split("; ")), tuple(values.split("¦")), canonical, **options)  # type: ignore[arg-type]


def _array(element: str, types: str, values: str, canonical: str = "{}") -> Family:
    return _family(types, values, canonical, min_max=True, element=element)


_TRIMMED: Final = r"regexp_replace(lower(({})::text), '\.0+(?!\d)|(\.\d*[1-9])0+(?!\d)', '\1', 'g')"
_WORDS: Final = "a¦a ¦A¦b¦¦ab¦abc¦B¦ a¦a%¦a_b¦é¦É¦1¦1.0¦it's¦a,b¦a\\b¦x y z¦abcdefgh"
_DAYS: Final = "2020-01-01¦2020-01-02¦2020-02-29¦1999-12-31¦infinity¦-infinity¦0001-01-01 BC¦9999-12-31"
_MOMENTS: Final = (
    f"{_DAYS}¦2020-01-01 12:30:00.5¦2020-01-31 23:59:59.999999¦2023-03-12 02:30¦2023-11-05 01:30"
)
_JSON: Final = (
    '{"a": 1}¦{"a": 1.0}¦{"s": "a", "b": [1, 2]}¦{}¦1¦1.00¦null¦"a"¦true¦[]¦[1, "a", null]¦[1.0, [2]]¦{"a": null}¦'
    '{"b": 2,  "a": {"a": "1"}}¦{"a": 1, "a": 2}¦-0.5¦["a", "b"]¦"é\\n"¦{"s": ""}'
)
FAMILIES: Final = {
    "int": _family(
        "int; int; smallint; bigint; positive",
        "1¦2¦0¦3¦-1¦4¦5¦-2¦7¦100¦32767¦-32768¦2147483647¦-2147483648¦9007199254740993¦9223372036854775807",
        min_max=True,
    ),
    "num": _family(
        "numeric; numeric; numeric(12,2); numeric(4,0); amount",
        "1.0¦1.00¦2¦0.0¦1¦1.5¦1.50¦-1.5¦2.5¦0.1¦0.005¦100¦1e3¦NaN¦Infinity¦-Infinity¦12345678901234567890.123",
        "trim_scale({})",
        min_max=True,
    ),
    "float": _family(
        "float8; real",
        "1¦0¦-0¦2¦1.5¦-1.5¦2.5¦0.1¦NaN¦Infinity¦-Infinity¦1e-7¦1e15¦16777217¦9007199254740992¦3e38",
        "({} + 0::real)",
        min_max=True,
    ),
    "money": _family("money", "1¦1.00¦2¦0¦-1.5¦1000.25", min_max=True),
    "text": _family("text; text; varchar; varchar(3); word", _WORDS, min_max=True),
    "char": _family("bpchar; char(3); char(5)", _WORDS, "({})::text::bpchar", min_max=True),
    "citext": _family("citext", _WORDS, "lower(({})::text)::citext", min_max=True),
    "bool": _family("boolean", "true¦false"),
    "date": _family("date", _DAYS, min_max=True),
    "timestamp": _family("timestamp; timestamp(0)", _MOMENTS, min_max=True),
    "timestamptz": _family(
        "timestamptz", f"{_MOMENTS}¦2023-11-05 05:30+00¦2023-11-05 06:30+00¦2020-01-01 01:00+01", min_max=True
    ),
    "time": _family("time; time(0)", "00:00¦12:00¦24:00¦12:30:00.5¦23:59:59.999999", min_max=True),
    "timetz": _family("timetz", "12:00+00¦13:00+01¦00:00+00¦24:00-08¦12:30:00.5+05:30", min_max=True),
    "interval": _family(
        "interval; interval; interval(0)",
        "1 day¦24 hours¦1 mon¦30 days¦0¦1 day -24 hours¦-1 day¦1 year¦360 days¦1.5 sec¦-1 mon 3 days 04:05:06",
        "justify_interval({})",
        min_max=True,
    ),
    "bytea": _family("bytea", "\\x61¦\\x¦\\x00¦\\x0001¦\\xff¦\\x6162¦\\x6100"),
    "uuid": _family("uuid", "¦".join(digit * 32 for digit in "01fF7")),
    "json": _family("json", _JSON, ordered=False),
    "jsonb": _family("jsonb", _JSON, f"{_TRIMMED}::jsonb"),
    "inet": _family(
        "inet; inet; cidr",
        "10.0.0.1¦10.0.0.1/32¦10.0.0.0/8¦10.0.0.0/24¦10.0.0.1/8¦0.0.0.0/0¦::1¦::ffff:10.0.0.1¦2001:db8::/32",
        min_max=True,
    ),
    "mac": _family("macaddr; macaddr8", "08:00:2b:01:02:03¦08002B010203¦00:00:00:00:00:00¦ff:ff:ff:ff:ff:ff"),
    "bit": _family("varbit; varbit(4); bit(3)", "101¦000¦1¦10¦¦0¦1010¦111111111"),
    "mood": _family("mood", "ok¦sad¦glad¦", min_max=True),
    "pair": _family("pair", '(1.0,a)¦(1.00,A)¦(2,b)¦(,)¦(1,)¦(,a)¦(NaN,"")¦(0,"a b")', f"{_TRIMMED}::pair"),
    "range": _family("int4range", "[1,3)¦[1,2]¦(0,3)¦[3,5)¦empty¦[2,2)¦(,)¦(,2]¦[2,)"),
    "numrange": _family(
        "numrange", "[1.0,2)¦[1.00,2.0)¦[2,3]¦(1,2]¦empty¦(,1.5)¦[1,1]¦[1,Infinity]", f"{_TRIMMED}::numrange"
    ),
    "int8range": _family("int8range", "[1,3)¦[1,2]¦empty¦(,0)¦[4294967296,)"),
    "daterange": _family(
        "daterange", "[2020-01-01,2020-01-03)¦[2020-01-01,2020-01-02]¦empty¦[2020-01-02,infinity]"
    ),
    "tsrange": _family("tsrange", "[2020-01-01,2020-01-02)¦[2020-01-02,)¦empty¦[-infinity,2020-01-01]"),
    "tstzrange": _family("tstzrange", "[2020-01-01,2020-01-02)¦[2020-01-02,)¦empty¦(,2020-01-01 01:00+01]"),
    "multirange": _family("int4multirange", "{[1,3)}¦{[1,2), [2,3)}¦{}¦{[1,2), [4,6)}¦{(,)}¦{[3,)}"),
    "tsvector": _family("tsvector", "a b¦b a a¦a:1 b:2¦¦ab:1A c:3¦c", ordered=False),
    "tsquery": _family("tsquery", "a¦a & b¦a | c¦!a¦a <-> b¦a:*¦ab:A¦!a & !c", ordered=False),
    "ints": _array(
        "int",
        "int[]; int[]; positive[]",
        "{1}¦{1,2}¦{}¦{2,1}¦{1,NULL}¦{NULL}¦{1,1,3}¦[0:1]={1,2}¦{{1,2},{3,4}}¦{0,-1}",
    ),
    "nums": _array(
        "num",
        "numeric[]; numeric(6,1)[]",
        "{1.0}¦{1.00}¦{1,2}¦{}¦{NaN}¦{1.50,NULL}",
        f"{_TRIMMED}::numeric[]",
    ),
    "floats": _array(
        "float", "float8[]", "{0}¦{-0}¦{1,2}¦{NaN}¦{}¦{NaN,NULL,1.5}", "({})::numeric[]::float8[]"
    ),
    "texts": _array("text", "text[]", '{a}¦{a,b}¦{"a "}¦{}¦{A,NULL}¦{""}¦{"NULL"}¦{{a},{b}}¦{"a,b",s}'),
    "chars": _array("char", "bpchar[]; char(3)[]", '{a}¦{"a "}¦{a,b}¦{}¦{NULL,A}', "({})::text[]::bpchar[]"),
    "citexts": _array("citext", "citext[]", "{a}¦{A}¦{a,B}¦{A,b}¦{}¦{NULL}", f"{_TRIMMED}::citext[]"),
    "intervals": _array(
        "interval",
        "interval[]",
        "{1 day}¦{24 hours}¦{1 mon,0}¦{30 days,0}¦{}¦{NULL}",
        "ARRAY[justify_interval(({})[1])]",
    ),
    "jsonbs": _array("jsonb", "jsonb[]", '{1}¦{1.0}¦{"[1]",true}¦{}¦{NULL,"null"}', f"{_TRIMMED}::jsonb[]"),
    "moods": _array("mood", "mood[]", "{ok}¦{sad,glad}¦{}¦{NULL,ok}"),
    "pairs": _array("pair", "pair[]", '{"(1.0,a)"}¦{"(1.00,A)"}¦{}¦{"(,)",NULL}', f"{_TRIMMED}::pair[]"),
}
COMPARABLE: Final = (
    ("int", "num", "float"),
    ("text", "char", "citext"),
    ("date", "timestamp", "timestamptz"),
)
COMMON: Final = ("int", "int", "num", "float", "text", "char", "citext", "jsonb", "timestamptz", "interval")
"""The type families (keys of `FAMILIES`) that the fuzzer picks for table columns more often than the others."""
TIME_ZONES: Final = ("UTC", "UTC", "America/New_York", "Asia/Kolkata")


def comparable_with(family: str) -> tuple[str, ...]:
    """Return the type families whose values SQL can compare with values of `family`, including `family` itself."""
    return next((group for group in COMPARABLE if family in group), (family,))
