"""The grammar of sizes and durations in a node's options, its limits, cluster settings and zone options.

It includes all units of PostgreSQL's settings. Both readers raise `ValueError` for invalid text.
"""

from __future__ import annotations

import re
from decimal import Decimal
from typing import Final

from txndb.exceptions import TxndbError
from txndb.sql import types
from txndb.sql.types.core import INTERVAL
from txndb.sql.types.datetime.interval import infinite_sign, sort_key

TIME_UNITS: Final = {
    "d": 86_400_000_000,
    "h": 3_600_000_000,
    "min": 60_000_000,
    "s": 1_000_000,
    "ms": 1_000,
    "us": 1,
}
SIZE_UNITS: Final = {"GB": 1 << 30, "MB": 1 << 20, "kB": 1 << 10, "B": 1}
"""The units in which values are shown, from the largest."""


def read_duration(text: str) -> int:
    """Parse the text of an interval, such as '7d' or '5 minutes', into microseconds."""
    try:
        span = types.parse_text(INTERVAL, text)
    except TxndbError as error:
        raise ValueError(text) from error
    if infinite_sign(span):
        raise ValueError(text)
    return sort_key(span)


def read_size(text: str) -> int:
    """Parse a size, such as '512MB' or '1.5 GiB', into bytes. Every unit is a power of 1024."""
    match = re.fullmatch(r"(\d+(?:\.\d+)?)\s*(?:([kmgt])i?)?b?", text.strip().lower())
    if match is None:
        raise ValueError(text)
    return int(Decimal(match[1]) * 1024 ** " kmgt".index(match[2] or " "))
