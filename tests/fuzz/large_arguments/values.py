"""Small and large arguments of each type, in the executor's representation."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from decimal import Decimal
from functools import lru_cache

from txndb.exceptions import SqlError
from txndb.primitives.datum import Datum
from txndb.sql.types import SqlType, element_of, parse_text

Shape = Callable[[int], Datum]
"""Builds a value whose text has about the given length."""


def _repeated(part: str, before: str = "", after: str = "") -> Shape:
    return lambda length: before + part * ((length - 16) // len(part)) + after


def _numbered(part: str, separator: str, before: str = "", after: str = "") -> Shape:
    """Return a shape whose parts have ascending numbers in place of "#"."""

    def build(length: int) -> str:
        block = separator.join(part.replace("#", f"#{number:02}") for number in range(100))
        count = length // len(block.replace("#", "100000") + separator)
        return before + separator.join(block.replace("#", str(100_000 + n)) for n in range(count)) + after

    return build


_TEXT = {
    "letters": _repeated("a"),
    "words": _numbered("w#", " "),
    "digits": _repeated("9"),
    "accents": _repeated("É ß"),
    "escapes": _repeated("\x01\\\\'\"%_,.", after="😀"),
}
_JSON = {
    "numbers": _repeated("1, ", "[", "1]"),
    "keys": _numbered('"#": "a"', ", ", "{", "}"),
    "objects": _repeated('{"a": [null]}, ', "[", "{}]"),
    "string": _repeated("\\n", '{"a": "', '"}'),
}
_BITS = {"bits": _repeated("10")}
_RANGES = {"ranges": _numbered("[#0,#5)", " ")}
TEXTS: dict[str, dict[str, Shape]] = {
    "text": _TEXT,
    "citext": {"accents": _TEXT["accents"]},
    "bpchar": {"blanks": _repeated(" ", "é")},
    "json": _JSON,
    "jsonb": _JSON,
    "bit": _BITS,
    "varbit": _BITS,
    "int4multirange": _RANGES,
    "hstore": {"keys": _numbered('"#":"a"', ",", "{", "}"), "string": _repeated('\\"', '{"a":"', '"}')},
    "jsonpath": {"string": _repeated("\\n", '$."', '"'), "subscripts": _repeated("0,", "$[", "0]")},
    "tsvector": {"lexemes": _numbered("'#':1", " ")},
    "tsquery": {"terms": lambda length: " | ".join(["(" + "a & " * (length // 8000) + "a)"] * 200)},
    "ltree": {"labels": _repeated("a.", after="a")},
    "lquery": {"labels": _repeated("*.a.", after="b"), "choices": _repeated("b|", after="b")},
    "ltxtquery": {"terms": _repeated("b | ", after="b")},
    "vector": {"numbers": _repeated("1,", "[", "1]")},
    "cube": {"numbers": _repeated("1,", "(", "1)")},
    "xml": {"elements": _repeated("<a/>", "<a>", "</a>"), "text": _repeated("a", "<a>", "</a>")},
}
"""The values that are held as text, by the name of their type. For the types in `_BOUNDED`, these are input."""
_BOUNDED = ("jsonpath", "tsvector", "tsquery", "ltree", "lquery", "ltxtquery", "vector", "cube")
"""The types that refuse very long input. Their large values are shortened until they are accepted."""
_BOUNDED_LENGTH_MAX = 1024 * 1024
INPUTS: dict[str, dict[str, Shape]] = TEXTS | {
    "hstore": {"keys": _numbered('"#"=>"a"', ", "), "string": _repeated('\\"\x01', '"a"=>"', '"')},
    "int4multirange": {"ranges": _numbered("[#0,#5)", ",", "{", "}")},
    "_text": {"elements": _repeated("ab,", "{", "a}"), "string": _repeated('\\"', '{"', '"}')},
    "bytea": {"hex": _repeated("ab ", "\\x"), "octal": _repeated("\\001")},
    "int4range": {"quoted": _repeated("\\ ", '["1', '",2)')},
    "interval": {"fields": _repeated("1 day ")},
}
"""The texts that are cast to a type, in addition to the shapes of `text`."""
_OTHERS: dict[str, dict[str, Shape]] = {
    "bytea": {"letters": lambda length: b"a" * length, "binary": lambda length: b"\xc3\xa9" * (length // 2)},
    "int4": {"count": lambda length: length, "maximum": lambda _: 2**31 - 1, "minimum": lambda _: -(2**31)},
    "int8": {"maximum": lambda _: 2**63 - 1},
    "numeric": {
        "digits": lambda _: Decimal("7" * 131_000),
        "fraction": lambda _: Decimal("1." + "7" * 16_000),
    },
    "_text": {
        "elements": lambda length: list(map(str, range(length // 16))),
        "shared": lambda length: ["a\\" * 2048] * (length // 512),
    },
}
_SMALL_TEXTS = {
    "text": "a",
    "char": "a",
    "json": '{"a": 1}',
    "jsonb": '{"a": 1}',
    "jsonpath": "$.**",
    "regconfig": "english",
    "regdictionary": "simple",
}
_OTHER_SMALL_TEXTS = (
    "1",
    "a",
    "[1,2)",
    "{[1,2)}",
    "2000-01-01 10:00",
    "a=>1",
    "[1]",
    "(1,1)",
    "10.0.0.1",
    "0/1",
    "0" * 32,
    "empty",
    "{}",
)


def small_value(type_: SqlType) -> Datum:
    """Return an ordinary value of a type, or NULL if none is known."""
    if (element := element_of(type_)) is not None:
        return [small_value(element)]
    for text in (_SMALL_TEXTS.get(type_.name, "1"), *_OTHER_SMALL_TEXTS):
        with suppress(SqlError):
            return parse_text(type_, text)
    return None


@lru_cache
def shapes_of(type_: SqlType) -> dict[str, Shape]:
    """Return the shapes of a type's large values, by name. A type of a fixed, small size has none."""
    if type_.name in _BOUNDED:
        return {name: _longest_accepted(type_, shape) for name, shape in TEXTS[type_.name].items()}
    if shapes := TEXTS.get(type_.name) or _OTHERS.get(type_.name):
        return shapes
    return {"elements": lambda length: small_value(type_) * (length // 16)} if type_.element else {}


def _longest_accepted(type_: SqlType, shape: Shape) -> Shape:
    @lru_cache
    def build(length: int) -> Datum:
        assert length > 0, f"{type_} accepts no value of this shape"
        try:
            return parse_text(type_, shape(length))
        except (SqlError, RecursionError):
            return build(length // 2)

    return lambda length: build(min(length, _BOUNDED_LENGTH_MAX))
