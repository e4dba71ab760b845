"""Fast conversion of COPY fields from text to values, a whole column at a time.

Texts in a type's usual form, such as `2024-01-31` for a date, are converted in bulk. A bulk parser returns the same
values as the type's input function. If any text has another form it returns None, and the column is converted field by
field.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from itertools import takewhile
from typing import Annotated, Final

import msgspec

from txndb.primitives.datum import Datum
from txndb.sql import types
from txndb.sql.copy.fields import Column
from txndb.sql.types.core import BPCHAR, NUMERIC, TEXT_OIDS, VARCHAR
from txndb.sql.types.datetime.calendar import EPOCH_ORDINAL
from txndb.sql.types.json import text as jsontext
from txndb.sql.types.numeric.decimals import numeric_precision_scale
from txndb.sql.types.representations import Parser
from txndb.sql.types.typmods import character_length

ColumnParser = Callable[[Column, types.EvalContext], Sequence[Datum]]
BulkParser = Callable[[list[str]], list[Datum] | None]


def column_parser(column_type: types.SqlType, parse: Parser) -> ColumnParser:
    """Return a function that converts a whole column as `parse`, the type's input function, would."""
    if column_type.oid in TEXT_OIDS and column_type.typmod < 0:
        return lambda column, env: column
    bulk = _BULK.get(column_type.oid) if column_type.typmod < 0 else None
    if column_type.typmod >= 0 and column_type.oid == NUMERIC.oid:
        bulk = _numerics(*numeric_precision_scale(column_type.typmod))
    elif column_type.typmod >= 0 and column_type.oid in (BPCHAR.oid, VARCHAR.oid):
        bulk = _strings(character_length(column_type.typmod), padded=column_type.oid == BPCHAR.oid)

    def parse_column(column: Column, env: types.EvalContext) -> Sequence[Datum]:
        values = bulk and _converted(bulk, column)
        return values or [None if field is None else parse(field, env) for field in column]

    return parse_column


def _converted(bulk: BulkParser, column: Column) -> list[Datum] | None:
    values = bulk([field for field in column if field is not None])
    if values is None or len(values) == len(column):
        return values
    given = iter(values)
    return [None if field is None else next(given) for field in column]


def _documents(texts: list[str]) -> list[Datum] | None:
    """Parse small JSONB values in bulk. Larger ones must count towards the memory budget."""
    values: list[Datum] = list(takewhile(bool, map(jsontext.canonical_if_small, texts)))
    return values if len(values) == len(texts) else None


def _uuids(texts: list[str]) -> list[Datum] | None:
    """Parse UUIDs in bulk. Return None unless each has its four usual hyphens."""
    joined = "".join(texts)
    hyphens = "-" * len(texts)
    if set(map(len, texts)) != {36} or any(joined[at::36] != hyphens for at in (8, 13, 18, 23)):
        return None
    try:
        data = bytes.fromhex(joined.replace("-", ""))
    except ValueError:
        return None
    # Blanks and further hyphens would have been skipped.
    return [data[at : at + 16] for at in range(0, len(data), 16)] if len(data) == 16 * len(texts) else None


def _integers(bits: int) -> BulkParser:
    """Return a bulk parser for `bits`-bit integers. It decodes the texts as one JSON array, which msgspec does several
    times as fast as calling `int` on each.
    """
    bounds = msgspec.Meta(ge=-(1 << bits - 1), le=(1 << bits - 1) - 1)
    decode = msgspec.json.Decoder(list[Annotated[int, bounds]]).decode

    def parse(texts: list[str]) -> list[Datum] | None:
        try:
            values: list[int] = decode(f"[{','.join(texts)}]")
        except msgspec.DecodeError:
            return None
        return values if len(values) == len(texts) else None  # a text may hold a comma

    return parse


def _floats(texts: list[str]) -> list[Datum] | None:
    """Parse floats in bulk. Return None if a text has an exponent, is a name such as NaN, or may be out of range."""
    if not texts or not _PLAIN_NUMBERS.fullmatch("".join(texts)) or max(map(len, texts)) > _FLOAT_DIGITS_SAFE:
        return None
    try:
        return list(map(float, texts))
    except ValueError:
        return None


def _strings(length: int, *, padded: bool) -> BulkParser:
    """Return a bulk parser for CHAR(n) and VARCHAR(n) texts that fit the length."""

    def parse(texts: list[str]) -> list[Datum] | None:
        if max(map(len, texts), default=0) > length:
            return None
        return [text.ljust(length) for text in texts] if padded else texts

    return parse


def _numerics(precision: int, scale: int) -> BulkParser:
    """Return a bulk parser for NUMERIC texts that have exactly the type's scale and fit its precision."""
    if not 0 <= scale < precision:
        return lambda texts: None
    places = rf"\.[0-9]{{{scale}}}" if scale else ""
    fitting = re.compile(rf"(?>-?[0-9]{{1,{precision - scale}}}{places}\n)*+")

    def parse(texts: list[str]) -> list[Datum] | None:
        # NUMERIC has no negative zero
        return (
            list(map(Decimal, texts)) if _all_match(fitting, texts) and "-0" not in "\n".join(texts) else None
        )

    return parse


def _all_match(lines: re.Pattern[str], texts: list[str]) -> bool:
    """Whether every text has the expected form, tested with one regex call. `lines` must match any number of such
    texts, each followed by a newline.
    """
    joined = "\n".join([*texts, ""])
    return lines.fullmatch(joined) is not None and joined.count("\n") == len(texts)


def _dates(texts: list[str]) -> list[Datum] | None:
    """Parse dates like 2024-01-31 in bulk. Return None if any text has another form."""
    if not _all_match(_DATES, texts):
        return None
    try:
        return [date.fromisoformat(text).toordinal() - EPOCH_ORDINAL for text in texts]
    except ValueError:
        return None


def _timestamps(lines: re.Pattern[str], epoch: datetime) -> BulkParser:
    """Return a bulk parser for texts like 2024-01-31 10:11:12.5, with an offset if the type has a time zone."""

    def parse(texts: list[str]) -> list[Datum] | None:
        if not _all_match(lines, texts):
            return None
        try:
            return [(datetime.fromisoformat(text) - epoch) // _MICROSECOND for text in texts]
        except ValueError:
            return None

    return parse


_DAY: Final = "[0-9]{4}-[0-9]{2}-[0-9]{2}"
_TIME: Final = r"[0-9]{2}:[0-9]{2}:[0-9]{2}(?:\.[0-9]{1,6})?"
_OFFSET: Final = "[+-](?:0[0-9]|1[0-4])(?::[0-5][0-9])?"
_DATES: Final = re.compile(f"(?>{_DAY}\n)*+")
_STAMPS: Final = re.compile(f"(?>{_DAY} {_TIME}\n)*+")
_STAMPS_WITH_OFFSET: Final = re.compile(f"(?>{_DAY} {_TIME}{_OFFSET}\n)*+")
_MICROSECOND: Final = timedelta(microseconds=1)


_PLAIN_NUMBERS: Final = re.compile(r"[0-9.\-]*")
_FLOAT_DIGITS_SAFE: Final = 300
_BULK: Final[dict[int, BulkParser]] = {
    20: _integers(64),
    21: _integers(16),
    23: _integers(32),
    114: lambda texts: list(map(jsontext.check, texts)),
    701: _floats,
    1082: _dates,
    1114: _timestamps(_STAMPS, datetime(2000, 1, 1)),
    1184: _timestamps(_STAMPS_WITH_OFFSET, datetime(2000, 1, 1, tzinfo=UTC)),
    2950: _uuids,
    3802: _documents,
}
"""The bulk parsers of types without a modifier, by OID."""
