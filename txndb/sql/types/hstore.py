"""The `hstore` type. A value is a JSON object of strings and nulls, with keys sorted by length and then by bytes."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from operator import itemgetter
from typing import Final

import msgspec

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.large_values import (
    CACHED_LENGTH_MAX,
    COPIED_BYTES_PER_STEP,
    ESCAPED_PARTS,
    PART_BYTES,
    Progress,
    check_escapes,
    joined,
    paced,
    paced_sort,
    pause,
    substituted,
)
from txndb.sql.types.context import EvalContext
from txndb.sql.types.json import text as jsontext
from txndb.sql.types.quoting import quote_element
from txndb.sql.types.representations import (
    Representation,
    ValueKind,
    bad_binary,
    decode_text,
    parse_text_value,
)
from txndb.sql.types.whitespace import BLANKS
from txndb.text.deferred_pattern import DeferredPattern

Pairs = dict[str, str | None]
_QUOTED: Final = rf'"((?>[^"\\]++|\\.){ESCAPED_PARTS}|)"'
_PAIR: Final = DeferredPattern(
    rf'\s*+(?:{_QUOTED}|(?!")((?>[^\s=\\]++|\\.){ESCAPED_PARTS}))\s*+=>'
    rf'\s*+(?:{_QUOTED}|(?!")((?>[^\s\\]|\\.)(?>(?>[^\s,\\]++|\\.){ESCAPED_PARTS}|)))\s*+(?:,|\Z)',
    re.DOTALL | re.ASCII,
)
_ESCAPE: Final = re.compile(r"\\(.)", re.DOTALL)


def load(value: str) -> Pairs:
    pairs: Pairs = msgspec.json.decode(value) if len(value) < CACHED_LENGTH_MAX else jsontext.load(value)
    return pairs


def make(pairs: Iterable[tuple[str | None, str | None]]) -> str:
    """Build an hstore from pairs. If a key is repeated, its first pair is kept."""
    found: Pairs = {}
    progress = Progress()
    for key, value in pairs:
        if key is None:
            raise sql_error(SqlState.NULL_VALUE_NOT_ALLOWED, "null value not allowed for hstore key")
        progress.add(3 * PART_BYTES + 2 * len(key) + 2 * len(value or ""))
        found.setdefault(key, value)
    keys = paced_sort(found, lambda key: (len(key.encode()), key))
    if progress.bytes:  # Only a large value has been counted.
        return "{" + joined(",", (f"{jsontext.quote(key)}:{jsontext.dump(found[key])}" for key in keys)) + "}"
    return msgspec.json.encode({key: found[key] for key in paced(keys)}).decode()


def of_array(items: list[Datum]) -> str:
    """Convert an array in which keys and values alternate, or an array of pairs."""
    if items and isinstance(items[0], list):
        if len(items[0]) != 2 or isinstance(items[0][0], list):
            raise sql_error(SqlState.ARRAY_SUBSCRIPT_ERROR, "array must have two columns")
        return make(items)
    if len(items) % 2:
        raise sql_error(SqlState.ARRAY_SUBSCRIPT_ERROR, "array must have even number of elements")
    return make(zip(items[::2], items[1::2], strict=True))


def to_json(value: str) -> str:
    return msgspec.json.format(value, indent=0)


def _parse(text: str, ctx: EvalContext) -> str:
    return make(_pairs(parse_text_value(text, ctx)))


def _pairs(text: str) -> Iterator[tuple[str, str | None]]:
    at = 0
    end = len(text.rstrip(BLANKS))
    pause(end // COPIED_BYTES_PER_STEP)
    while at < end:
        found = _PAIR.match(text, at)
        if found is None:
            pause(end // COPIED_BYTES_PER_STEP)
            check_escapes(text)
            raise sql_error(SqlState.SYNTAX_ERROR, f"syntax error in hstore, in the pair at position {at}")
        key = _unescape(found[1] or found[2] or "")
        value = _unescape(found[3] or found[4] or "")
        yield key, None if found[4] and value[:5].lower() == "null" else value
        at = found.end()


def _unescape(text: str) -> str:
    return substituted(_ESCAPE, itemgetter(1), text) if "\\" in text else text


def _quote(text: str | None) -> str:
    return "NULL" if text is None else quote_element(text)


def _format(value: str) -> str:
    return joined(", ", (f"{_quote(key)}=>{_quote(item)}" for key, item in load(value).items()))


def _encode(value: str) -> bytes:
    pairs = load(value)
    parts = [len(pairs).to_bytes(4)]
    for text in (text for pair in paced(pairs.items(), 2 * PART_BYTES) for text in pair):
        parts.append(b"\xff" * 4 if text is None else len(data := text.encode()).to_bytes(4) + data)
    return b"".join(parts)


def _decode(data: bytes) -> str:
    texts = []
    at = 4
    progress = Progress()
    while at < len(data):
        progress.add(PART_BYTES)
        size = int.from_bytes(data[at : at + 4], signed=True)
        texts.append(None if size < 0 else decode_text(data[at + 4 : at + 4 + size]))
        at += 4 + max(size, 0)
    if at != len(data) or len(texts) != 2 * int.from_bytes(data[:4]):
        bad_binary("hstore")
    return of_array(texts)


VALUES: Final = Representation(ValueKind.STR, -1, _parse, _format, _encode, _decode)
