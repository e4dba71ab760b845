"""A statement that a test cluster has seen on a connection, and the texts that show it in a report."""

from __future__ import annotations

import re
import struct
from typing import Final

import msgspec

from txndb.pgwire import frontend

ROWS_SHOWN: Final = 3
_VALUE_BYTES_SHOWN: Final = 40
_PLACEHOLDER_OR_STRING: Final = re.compile(r"\$(\d{1,5})|'[^']*'")
_NUMBER: Final = re.compile(rb"-?\d+(\.\d+)?")
_BINARY_LAYOUTS: Final = {16: "!?", 20: "!q", 21: "!h", 23: "!i", 700: "!f", 701: "!d"}
"""The binary formats of booleans, integers and floats, by the type's oid."""


class Statement(msgspec.Struct):
    """A Query or an Execute message, with the answer so far."""

    sql: str
    commits: bool
    actor: str = ""
    rows: list[list[bytes | None]] = []
    tag: str = ""
    error: str = ""

    @property
    def has_committed(self) -> bool:
        return self.commits and self.tag not in ("", "ROLLBACK")

    def describe_result(self) -> str:
        if self.error:
            return self.error
        if not self.rows:
            return "no rows" if self.tag == "SELECT 0" else self.tag
        shown = ", ".join(f"({', '.join(map(_literal, row))})" for row in self.rows[:ROWS_SHOWN])
        return shown if len(self.rows) <= ROWS_SHOWN else f"{shown}, … {self.tag}"


def with_parameters(parse: frontend.Parse, bind: frontend.Bind) -> str:
    """Return a prepared statement's text with the values in place of the placeholders."""
    oids = dict(enumerate(parse.param_oids))
    formats = dict(enumerate(bind.param_formats))

    def replace(match: re.Match[str]) -> str:
        index = int(match[1] or 0) - 1
        if not 0 <= index < len(bind.params):
            return match[0]
        value = bind.params[index]
        if value is None or not formats.get(index, formats.get(0)):
            return _literal(value)
        layout = _BINARY_LAYOUTS.get(oids.get(index, 0))
        if layout and struct.calcsize(layout) == len(value):
            return str(struct.unpack(layout, value)[0])
        return _literal(b"\\x" + value[:_VALUE_BYTES_SHOWN].hex().encode())

    return _PLACEHOLDER_OR_STRING.sub(replace, parse.sql)


def _literal(value: bytes | None) -> str:
    if value is None:
        return "NULL"
    text = value[:_VALUE_BYTES_SHOWN].decode(errors="replace") + "…" * (len(value) > _VALUE_BYTES_SHOWN)
    return text if _NUMBER.fullmatch(value) else "'" + text.replace("'", "''") + "'"
