"""A copy of the bank that is fed by pgoutput's messages. It shares no code with the product's encoder or parser."""

from __future__ import annotations

from io import BytesIO
from typing import NamedTuple

Row = tuple[int | None, ...]
"""The values of k, v and u."""
Tables = dict[str, dict[int | None, Row]]


class StreamViolationError(Exception):
    """The stream is wrong."""


def require(condition: object, problem: str) -> None:
    if not condition:
        raise StreamViolationError(problem)


class Change(NamedTuple):
    """A changed row, or the truncation of a table if it has neither image."""

    lsn: int
    table: str
    old: Row | None
    new: Row | None


def _number(data: BytesIO, size: int) -> int:
    return int.from_bytes(data.read(size), "big")


class Decoder:
    """Decodes the messages of one connection."""

    def __init__(self) -> None:
        self._relations: dict[int, tuple[str, int]] = {}

    def decode(self, lsn: int, message: bytes) -> list[Change]:
        data = BytesIO(message)
        kind = data.read(1)
        if kind == b"R":
            _, name, rest = message[5:].split(b"\0", 2)
            self._relations[_number(data, 4)] = name.decode(), int.from_bytes(rest[1:3], "big")
            return []
        if kind == b"T":
            count = _number(data, 4)
            data.read(1)
            return [Change(lsn, self._relation(data)[0], None, None) for _ in range(count)]
        table, width = self._relation(data)
        rows = {}
        while image := data.read(1):
            require(_number(data, 2) == width, f"a row of {table} does not have the described columns")
            values = [
                None if data.read(1) == b"n" else int(data.read(_number(data, 4))) for _ in range(width)
            ]
            rows[image] = tuple(values[:3])
        return [Change(lsn, table, rows.get(b"O"), rows.get(b"N"))]

    def _relation(self, data: BytesIO) -> tuple[str, int]:
        oid = _number(data, 4)
        require(oid in self._relations, f"relation {oid} was not described")
        return self._relations[oid]


class Mirror:
    """The tables as the stream has left them."""

    def __init__(self, tables: Tables) -> None:
        self.tables = tables
        self.events: set[int | None] = set()

    def apply(self, changes: list[Change]) -> None:
        """Apply a transaction row by row, as a subscriber with the same constraints would."""
        for change in changes:
            self._apply(change)
        total = sum(balance or 0 for _, balance, _ in self.tables["accounts"].values())
        require(total == 0, f"the bank's total is {total} after {changes}")

    def _apply(self, change: Change) -> None:
        _, table, old, new = change
        rows = self.tables.setdefault(table, {})
        if old is None and new is None:
            require(table == "loaded", f"{table} was never truncated")
            rows.clear()
        if old is not None:
            known = rows.pop(old[0], None)
            require(known == old, f"{change} does not start from {known}")
        if new is not None:
            key, value, unique = new
            is_taken = key in rows or (unique is not None and any(row[2] == unique for row in rows.values()))
            require(not is_taken, f"{change} violates a unique constraint")
            rows[key] = new
            if table == "outbox":
                self.events.add(key)
            if table == "counter" and old is not None:
                require(value == (old[1] or 0) + 1, f"{change} skips a commit")

    def compare(self, stored: Tables) -> None:
        mirrored = {name: rows for name, rows in self.tables.items() if rows}
        require(mirrored == stored, f"the stream gives {mirrored}, but the tables had {stored}")
