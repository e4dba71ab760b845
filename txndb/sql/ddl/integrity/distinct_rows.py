"""Drops repeated values from the pages of a scan, before any work is spent on their rows."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import filterfalse, repeat
from operator import attrgetter
from typing import Any, Final

from txndb.encoding.rows import pack_row, part_decoder
from txndb.sql.executor.table import Row, TableCodec

REMEMBERED_BYTES_MAX = 4 * 1024 * 1024
VALUE_BYTES: Final = 100
"""The memory of a remembered value, apart from its contents."""
_EXACT_KINDS: Final = frozenset(("int", "bool", "str", "bytes", "uuid"))
"""The kinds whose stored values need no conversion, and are equal only if they are the same."""


class DistinctRows:
    """Decodes pages for a check that depends only on the columns at `positions`."""

    def __init__(self, codec: TableCodec, positions: Sequence[int]) -> None:
        self._codec = codec
        self._positions = positions
        is_exact = all(codec.kinds[position] in _EXACT_KINDS for position in positions)
        defaults = [value if position in positions else None for position, value in enumerate(codec.missing)]
        self._decode = part_decoder(codec.kinds, defaults, positions) if is_exact else None
        self._values_of = attrgetter(*(f"c{position}" for position in positions))
        self._seen: set[Any] = set()
        self._seen_bytes = 0

    def decode_page(self, page: bytes) -> list[Row]:
        """Return a page's rows. Those that repeat earlier values may be left out, and other columns may be NULL."""
        if self._decode is None:
            return self._codec.decode_page(page)
        values = list(filterfalse(self._seen.__contains__, map(self._values_of, self._decode(page))))
        if not values:
            return []
        if self._seen_bytes < REMEMBERED_BYTES_MAX:
            values = list(dict.fromkeys(values))
            self._seen.update(values)
            self._seen_bytes += len(pack_row(values)) + VALUE_BYTES * len(values) * len(self._positions)
        columns = [values] if len(self._positions) == 1 else list(zip(*values, strict=True))
        by_position = dict(zip(self._positions, columns, strict=True))
        return list(
            zip(*(by_position.get(at, repeat(None)) for at in range(self._codec.width)), strict=False)
        )
