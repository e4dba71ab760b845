"""Parses version 1 of `pgoutput`, with values as text.

See the PostgreSQL 15 documentation, 55.9 "Logical Replication Message Formats".
"""

from __future__ import annotations

import enum
import struct
from collections.abc import Callable
from typing import Final, NamedTuple

import msgspec

from txndb.exceptions import ProtocolError

ROW_EVENTS: Final = {b"I": "INSERT", b"U": "UPDATE", b"D": "DELETE"}
_TEXT, _NULL, _UNCHANGED = b"tnu"
_unpack_u16: Final = struct.Struct("!H").unpack_from
_unpack_u32: Final = struct.Struct("!I").unpack_from


class Marker(enum.Enum):
    UNCHANGED = "unchanged"
    """A large value that an UPDATE left alone, and that PostgreSQL therefore does not send."""


UNCHANGED: Final = Marker.UNCHANGED
Cells = list[str | Marker | None]


class Begin(NamedTuple):
    commit_lsn: int
    commit_time_us: int


class Commit(NamedTuple):
    commit_lsn: int
    end_lsn: int


class Relation(msgspec.Struct, frozen=True, eq=False):
    oid: int
    schema: str
    name: str
    columns: tuple[str, ...]
    identity: tuple[str, ...] = ()
    """The columns of the replica identity."""

    def __str__(self) -> str:
        return f"{self.schema}.{self.name}"


class RowChange(msgspec.Struct, frozen=True):
    event: str
    oid: int
    old: Cells | None
    """The old replica identity. An UPDATE that does not change it may omit it."""
    new: Cells | None


class Truncate(NamedTuple):
    oids: tuple[int, ...]
    restart_identity: bool


Message = Begin | Commit | Relation | RowChange | Truncate


def parse_message(payload: bytes) -> Message | None:
    """Parse a message, or raise 08P01. Return None for Type and Origin, which a subscriber does not need."""
    try:
        return _PARSERS[payload[:1]](payload)
    except (LookupError, ValueError, struct.error):
        raise ProtocolError(
            f"invalid pgoutput message of type 0x{payload[:1].hex()} and length {len(payload)}"
        ) from None


def changed_oid(payload: bytes) -> int:
    """Return the relation of an Insert, Update or Delete without parsing its values."""
    return int.from_bytes(payload[1:5])


def _expect(condition: bool) -> None:
    if not condition:
        raise ValueError


def _read_name(payload: bytes, position: int) -> tuple[str, int]:
    end = payload.index(0, position)
    return payload[position:end].decode(), end + 1


def _parse_relation(payload: bytes) -> Relation:
    schema, position = _read_name(payload, 5)
    name, position = _read_name(payload, position)
    (count,) = _unpack_u16(payload, position + 1)
    position += 3
    is_key = {}
    for _ in range(count):
        flags = payload[position]
        column, position = _read_name(payload, position + 1)
        is_key[column] = flags & 1
        position += 8  # The type's oid and modifier mean nothing in this database.
    _expect(position == len(payload) and len(is_key) == count)
    identity = tuple(filter(is_key.get, is_key))
    return Relation(changed_oid(payload), schema or "pg_catalog", name, tuple(is_key), identity)


def _read_cells(payload: bytes, position: int) -> tuple[Cells, int]:
    (count,) = _unpack_u16(payload, position)
    position += 2
    cells: Cells = []
    for _ in range(count):
        kind = payload[position]
        if kind == _TEXT:
            start = position + 5
            position = start + _unpack_u32(payload, position + 1)[0]
            text = payload[start:position].decode()
            if "\0" in text:
                raise ValueError
            cells.append(text)
        else:
            _expect(kind in (_NULL, _UNCHANGED))
            cells.append(None if kind == _NULL else UNCHANGED)
            position += 1
    return cells, position


def _parse_change(payload: bytes) -> RowChange:
    event = ROW_EVENTS[payload[:1]]
    old = None
    new = None
    position = 5
    if event != "INSERT" and payload[position] in b"KO":
        old, position = _read_cells(payload, position + 1)
    if event != "DELETE":
        _expect(payload[position] in b"N")
        new, position = _read_cells(payload, position + 1)
    _expect(position == len(payload))
    return RowChange(event, changed_oid(payload), old, new)


def _parse_truncate(payload: bytes) -> Truncate:
    count, flags = struct.unpack_from("!xIB", payload)
    return Truncate(struct.unpack(f"!6x{count}I", payload), restart_identity=bool(flags & 2))


_PARSERS: Final[dict[bytes, Callable[[bytes], Message | None]]] = {
    b"B": lambda payload: Begin(*struct.unpack("!xQq4x", payload)),
    b"C": lambda payload: Commit(*struct.unpack("!2xQQ8x", payload)),
    b"R": _parse_relation,
    b"T": _parse_truncate,
    **dict.fromkeys(ROW_EVENTS, _parse_change),
    **dict.fromkeys((b"Y", b"O"), lambda payload: None),
}
