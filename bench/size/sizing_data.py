"""The table that `sizing.py` loads, and the sums by which it checks it."""

from __future__ import annotations

import json
from collections.abc import Iterator
from random import Random
from typing import NamedTuple
from uuid import UUID

TABLE = "CREATE TABLE events (id bigint PRIMARY KEY, customer int, token uuid, at timestamptz, amount int, body jsonb)"
SUMS = "SELECT count(*), sum(id), sum(customer), sum(amount), sum(length(body::text)) FROM {table}"
DISTINCT_ROWS = 20_000
"""Apart from their keys, the rows repeat after so many. That is too far apart for any compression to notice."""
CHUNK_ROWS = 1000
CUSTOMERS = 1_000_003
KEY_BYTES = 16


class Sums(NamedTuple):
    rows: int
    ids: int
    customers: int
    amounts: int
    body_lengths: int


class Events:
    """Rows of about 500 bytes, most of which are a JSON document with invented words."""

    def __init__(self, gigabytes: float) -> None:
        random = Random(1)
        words = [
            "".join(random.choices("eeettaaooiinnsshrdlcumwfgypbvk", k=random.randint(2, 9)))
            for _ in range(5000)
        ]
        self._tails: list[bytes] = []
        body_lengths = 0
        for number in range(DISTINCT_ROWS):
            text = " ".join(random.choices(words, k=random.randint(30, 80)))
            body = json.dumps({"session": random.randbytes(8).hex(), "ms": number, "text": text})
            body_lengths += len(body)
            at = f"2026-{number % 12 + 1:02}-{number % 28 + 1:02} 10:{number % 60:02}:00+00"
            self._tails.append(f"{UUID(bytes=random.randbytes(16))}\t{at}\t{number}\t{body}\n".encode())
        cycle_bytes = sum(map(len, self._tails)) + KEY_BYTES * DISTINCT_ROWS
        cycles = max(1, round(gigabytes * 1e9 / cycle_bytes))
        count = cycles * DISTINCT_ROWS
        self.gigabytes = cycles * cycle_bytes / 1e9
        self.sums = Sums(
            rows=count,
            ids=sum(range(count)),
            customers=sum(map(_customer, range(count))),
            amounts=cycles * sum(range(DISTINCT_ROWS)),
            body_lengths=cycles * body_lengths,
        )

    def chunks(self) -> Iterator[bytes]:
        """Yield the rows in COPY's text format, in the order of their keys."""
        for first in range(0, self.sums.rows, CHUNK_ROWS):
            tails = self._tails[first % DISTINCT_ROWS :][:CHUNK_ROWS]
            yield b"".join(
                [b"%d\t%d\t%s" % (key, _customer(key), tail) for key, tail in enumerate(tails, first)]
            )


def _customer(key: int) -> int:
    return key * 7919 % CUSTOMERS
