"""SQL templates for the functions, operators and casts that the differential fuzzer generates.

The templates are grouped by the type family of their result, such as `int` for all integer types (see `values.py`). In
`length(<text>)`, `<text>` stands for an argument of the family `text`.

A *total* call succeeds for all arguments, and may appear anywhere. A *partial* call, such as a division, fails for some
arguments. SQL does not specify whether a condition or subquery is evaluated for a row that is later discarded, so
partial calls appear only where evaluation is certain: at the top level of a select list or an assigned value.
"""

from __future__ import annotations

import re
from collections import defaultdict
from typing import Final, NamedTuple

from tests.fuzz.differential.values import COMPARABLE, FAMILIES

WORDS: Final = {
    "small": ("1", "2", "0", "-1", "3", "5"),
    "key": ("a", "s", "b", "x"),
    "path": ("{a}", "{b,0}", "{a,a}", "{0}", "{}", "{x}", "{-1}"),
    "jsonpath": ("$.a", "$[*]", "$.b[*] ? (@ > 1)", "$.a == 1", "$.*", "$.type()", "strict $.s", "$.size()"),
    "like": ("a%", "%b", "_", "a_b", "%", "", "A%", "%a%", "a\\%", "a", "a ", "%abc%"),
    "regex": ("^a", "b$", "a.", "^$", "a|b", "(a)(b)?", "\\s+", "[[:upper:]]"),
    "similar": ("a%", "(a|b)_?", "[ab]+", "%"),
    "unit": ("year", "quarter", "month", "day", "hour", "minute", "second"),
    "field": ("year", "month", "day", "hour", "second", "epoch", "dow", "doy", "week", "century", "timezone"),
    "zone": ("UTC", "America/New_York", "Asia/Kolkata"),
}
"""The choices for template arguments that are always constants, such as a LIKE pattern for `<like>`.

The values of `<small>` are written as integers. The others are untyped literals, whose type the server infers.
"""

_TOTAL = """
int: (<int> % 1000 + <int> % 1000); (<int> % 1000 - <small>); (<int> % 100 * 3); (<int> / 2); (<int> % 3)
int: (<int> & <int>); (<int> # <int>); (~ <int>); <int>::bigint; <bool>::int; num_nulls(<int>, <text>)
int: length(<text>); length(<char>); octet_length(<char>); strpos(<text>, <text>); strpos(<citext>, <citext>)
int: ascii(<text>); length(<bytea>); length(<bit>); scale(<num>); min_scale(<num>); masklen(<inet>); family(<inet>)
int: lower(<range>); upper(<range>); upper(<multirange>); lower(<int8range>); length(<tsvector>); numnode(<tsquery>)
num: (<num> + <num>); (<num> - <int>); (<num> * <num>); (<num> / 3); (<num> % 7); (- <num>); abs(<num>); sign(<num>)
num: round(<num>, <small>); trunc(<num>, <small>); ceil(<num>); <int>::numeric; <float>::numeric; <money>::numeric
num: (<pair>).n; lower(<numrange>); upper(<numrange>); extract(epoch FROM <interval>); extract(year FROM <date>)
num: extract(day FROM <timestamptz>); extract(epoch FROM <timestamp>); extract(second FROM <time>)
float: <int>::float8; <num>::float8; <int>::real; (- <float>); abs(<float>); round(<float>); floor(<float>)
float: (<float>::float8 + <float>); (<float>::float8 * <small>); sign(<float>); date_part(<unit>, <timestamp>)
money: (<money> + <money>); (<money> * <small>); (<money> / 3)
text: (<text> || <text>); (<text> || <int>); (<text> || <char>); upper(<text>); lower(<text>); initcap(<text>)
text: substr(<text>, <small>); left(<text>, <small>); right(<text>, <small>); trim(<text>); rtrim(<text>, <text>)
text: replace(<text>, <text>, <text>); <text>::varchar(2); reverse(<text>); lpad(<text>, <small>, <text>)
text: concat(<char>, <num>, <bool>); concat_ws(<text>, <text>, <int>); translate(<text>, <text>, <text>); md5(<text>)
text: split_part(<text>, <text>, 2); substring(<text>, <regex>::text); regexp_replace(<text>, <regex>, 'x', 'g')
text: quote_literal(<text>); quote_nullable(<num>); quote_ident(<text>); format('%s-%L', <text>, <float>)
text: (<jsonb> ->> <key>::text); (<jsonb> ->> <small>); (<jsonb> #>> <path>); jsonb_typeof(<jsonb>)
text: (<json> ->> <key>::text); (<json> ->> <small>); (<json> #>> <path>); json_typeof(<json>)
text: encode(<bytea>, 'hex'); host(<inet>); abbrev(<inet>); to_char(<timestamptz>, 'YYYY-MM-DD HH24:MI TZ')
char: <text>::char(3); <char>::char(1); <citext>::bpchar
citext: <text>::citext; <char>::citext; (<pair>).s
bool: (<text> LIKE <like>); (<char> LIKE <like>); (<citext> LIKE <like>); (<text> NOT ILIKE <like>)
bool: (<text> ~ <regex>); (<char> ~* <regex>); (<citext> !~ <regex>); (<text> SIMILAR TO <similar>)
bool: starts_with(<text>, <text>); isfinite(<date>); isfinite(<timestamptz>); (<int> % 2)::int::boolean
bool: (<jsonb> @> <jsonb>); (<jsonb> <@ <jsonb>); (<jsonb> ? <key>); (<jsonb> ?| <texts>); (<jsonb> ?& <texts>)
bool: (<jsonb> @? <jsonpath>); (<jsonb> @@ <jsonpath>); (<tsvector> @@ <tsquery>)
bool: (<inet> << <inet>); (<inet> >>= <inet>); (<inet> && <inet>); (<range> @> <small>); (<numrange> @> <num>)
bool: (<multirange> @> <range>); (<multirange> && <multirange>); (<daterange> @> <date>)
bool: ((<date>, <date>) OVERLAPS (<date>, <date>))
date: (<date> + <small>); <timestamp>::date; <timestamptz>::date; lower(<daterange>)
timestamp: (<timestamp> + <interval>); (<date> - <interval>); (<date> + <time>); date_trunc(<unit>, <timestamp>)
timestamp: <date>::timestamp; <timestamptz>::timestamp; (<timestamptz> AT TIME ZONE <zone>); upper(<tsrange>)
timestamptz: <date>::timestamptz; <timestamp>::timestamptz; (<timestamptz> + <interval>); lower(<tstzrange>)
timestamptz: date_trunc(<unit>, <timestamptz>); (<timestamp> AT TIME ZONE <zone>)
timestamptz: date_trunc(<unit>, <timestamptz>, <zone>)
time: (<time> + <interval>); <timestamp>::time; <timetz>::time; <interval>::time
timetz: (<timetz> + <interval>); <timestamptz>::timetz
interval: (<interval> + <interval>); (- <interval>); (<interval> * <small>); (<interval> / 7); (<time> - <time>)
interval: justify_hours(<interval>); justify_days(<interval>); date_trunc(<unit>, <interval>)
bytea: (<bytea> || <bytea>); substr(<bytea>, <small>); convert_to(<text>, 'UTF8')
json: (<json> -> <key>::text); (<json> -> <small>); (<json> #> <path>); <jsonb>::json; json_build_array(<num>, <json>)
jsonb: (<jsonb> -> <key>::text); (<jsonb> -> <small>); (<jsonb> #> <path>); (<jsonb> || <jsonb>); <json>::jsonb
jsonb: jsonb_build_object('a', <num>, 's', <text>); jsonb_strip_nulls(<jsonb>); (<jsonb>)['a']
jsonb: jsonb_path_query_first(<jsonb>, <jsonpath>, '{{}}', true)
inet: network(<inet>); broadcast(<inet>); (~ <inet>); set_masklen(<inet>, 8)
mac: trunc(<mac>::macaddr); (~ <mac>::macaddr)
text: trunc(<mac>)::text; (~ <mac>)::text
bit: (<bit> || <bit>); (~ <bit>); (<bit> << <small>); <bit>::bit(3); <small>::bit(4)
pair: ROW(<num>, <citext>)::pair
range: (<range> * <range>); range_merge(<range>, <range>); range_merge(<multirange>)
numrange: (<numrange> * <numrange>); numrange(<num>, NULL)
multirange: (<multirange> + <multirange>); (<multirange> - <multirange>); multirange(<range>)
tsvector: (<tsvector> || <tsvector>); strip(<tsvector>); setweight(<tsvector>, 'B')
tsquery: (<tsquery> && <tsquery>); (!! <tsquery>)
texts: string_to_array(<text>, <text>); regexp_match(<text>, <regex>); <chars>::text[]; <ints>::text[]
nums: <ints>::numeric[]
"""
_PARTIAL = """
int: (<int> + <int>); (<int> - <int>); (<int> * <int>); (<int> / <int>); (<int> % <int>); (- <int>); abs(<int>)
int: gcd(<int>, <int>); (<int> << <small>); (<date> - <date>); jsonb_array_length(<jsonb>); get_byte(<bytea>, <small>)
int: <num>::int; <float>::bigint; <int>::smallint; <jsonb>::int; <int>::positive; <bit>::bit(3)::int; (<inet> - <inet>)
int: (<jsonb> ->> <key>::text)::int; width_bucket(<num>, 0, 3, <small>); json_array_length(<json>)
num: (<num> / <num>); (<num> % <num>); div(<num>, <num>); sqrt(<num>); ln(<num>); power(<num>, <small>)
num: <num>::numeric(4,1); <jsonb>::numeric; <num>::amount; extract(hour FROM <date>); log(<num>)
float: (<float> + <float>); (<float> * <float>); (<float> / <float>); (<float> - <num>); sqrt(<float>); exp(<float>)
float: power(<float>, <float>); <float>::real; date_part(<field>, <timestamptz>); date_part(<field>, <interval>)
float: date_part(<field>, <timetz>); date_part(<field>, <date>); (<money> / <money>)
money: <num>::numeric(12,3)::money; (<money> / <small>)
text: substr(<text>, <small>, <small>); split_part(<text>, <text>, <small>); chr(<small>); <text>::word
text: overlay(<text> PLACING <text> FROM <small>); convert_from(<bytea>, 'UTF8'); to_char(<num>, '990.99')
bool: <jsonb>::boolean; (<text> LIKE <text>); jsonb_path_exists(<jsonb>, <jsonpath>)
date: make_date(2020, <small>, <small>)
timestamp: date_bin(<interval>, <timestamp>, '2001-01-01')
interval: (<timestamp> - <timestamp>); (<timestamptz> - <timestamptz>); (<interval> / <small>); (<interval> * <float>)
jsonb: (<jsonb> - <key>::text); (<jsonb> - <small>); (<jsonb> #- <path>); jsonb_set(<jsonb>, <path>, <jsonb>)
jsonb: jsonb_insert(<jsonb>, <path>, <jsonb>); jsonb_build_object(<text>, <int>); jsonb_object(<texts>)
jsonb: jsonb_path_query_array(<jsonb>, <jsonpath>)
inet: (<inet> + <small>); (<inet> & <inet>); inet_merge(<inet>, <inet>)
bit: (<bit> & <bit>); set_bit(<bit>, <small>, 1)
pair: jsonb_populate_record(<pair>, <jsonb>)
range: (<range> + <range>); (<range> - <range>); int4range(<small>, <small>, '[]')
numrange: numrange(<num>, <num>); (<numrange> + <numrange>); (<numrange> - <numrange>)
daterange: daterange(<date>, <date>, '(]')
ints: <nums>::int[]; <ints>::positive[]; array_fill(<small>, ARRAY[<small>])
"""
_ARRAY_TOTAL = """
ELEMENT: (<ARRAY>)[<small>]; (<ARRAY>)[<small>][<small>]; ((<ARRAY>)[<small>:])[<small>]
ARRAY: (<ARRAY>)[<small>:<small>]; array_replace(<ARRAY>, <ELEMENT>, <ELEMENT>); ARRAY[<ELEMENT>, <ELEMENT>]
int: cardinality(<ARRAY>); array_length(<ARRAY>, <small>); array_lower(<ARRAY>, 1); array_ndims(<ARRAY>)
text: array_to_string(<ARRAY>, ',', '*'); array_dims(<ARRAY>)
bool: (<ARRAY> @> <ARRAY>); (<ARRAY> <@ <ARRAY>); (<ARRAY> && <ARRAY>)
bool: (<ELEMENT> = ANY (<ARRAY>)); (<ELEMENT> <> ALL (<ARRAY>)); (<ELEMENT> < ANY (<ARRAY>))
"""
_ARRAY_PARTIAL = """
ARRAY: (<ARRAY> || <ARRAY>); array_append(<ARRAY>, <ELEMENT>); array_prepend(<ELEMENT>, <ARRAY>)
ARRAY: array_remove(<ARRAY>, <ELEMENT>); ARRAY[<ARRAY>, <ARRAY>]; trim_array(<ARRAY>, <small>)
int: array_position(<ARRAY>, <ELEMENT>)
ints: array_positions(<ARRAY>, <ELEMENT>)
"""
_RANGE_TOTAL = """
bool: (<RANGE> && <RANGE>); (<RANGE> @> <RANGE>); (<RANGE> -|- <RANGE>); (<RANGE> << <RANGE>); isempty(<RANGE>)
bool: (<RANGE> &< <RANGE>); upper_inc(<RANGE>); lower_inf(<RANGE>)
"""
_ARGUMENT: Final = re.compile(r"<([a-z0-9]+)>")


class Call(NamedTuple):
    """A SQL template for a function call, operator or cast. `text` has `{}` for each argument."""

    family: str
    text: str
    arguments: tuple[str, ...]


def _for_arrays(table: str) -> str:
    """Instantiate templates that use the placeholders ARRAY and ELEMENT once for each array type.

    Each element argument gets a cast to the element type, so that the call does not change the array's type.
    """
    lines = []
    for name, family in FAMILIES.items():
        if family.element:
            cast = f"::{FAMILIES[family.element].types[0]}"
            element = "(<int> % 100)" if family.element == "int" else f"<{family.element}>"
            text = table.replace("<ELEMENT>", element + cast).replace("ELEMENT:", f"{family.element}:")
            lines.append(text.replace("<ARRAY>", f"<{name}>").replace("ARRAY:", f"{name}:"))
    return "".join(lines)


def _read(*tables: str) -> dict[str, list[Call]]:
    calls = defaultdict(list)
    for line in filter(None, "\n".join(tables).splitlines()):
        family, texts = line.split(": ", 1)
        for text in texts.split("; "):
            calls[family].append(Call(family, _ARGUMENT.sub("{}", text), tuple(_ARGUMENT.findall(text))))
    return calls


TOTAL: Final = _read(
    _TOTAL,
    _for_arrays(_ARRAY_TOTAL),
    *(_RANGE_TOTAL.replace("RANGE", name) for name in FAMILIES if name.endswith("range")),
    *(f"text: <{name}>::text\njsonb: to_jsonb(<{name}>)\njson: to_json(<{name}>)" for name in FAMILIES),
)
PARTIAL: Final = _read(
    _PARTIAL,
    _for_arrays(_ARRAY_PARTIAL),
    *(f"{name}: <{name}>::text::{type_}" for name, family in FAMILIES.items() for type_ in family.types),
    *(f"{name}: <text>::{family.types[0]}" for name, family in FAMILIES.items()),
    *(
        f"{a}: <{b}>::{type_}"
        for group in COMPARABLE
        for a in group
        for b in group
        for type_ in FAMILIES[a].types
    ),
)
