"""Caches the encoders of results and the decoders of parameters, so that they are not rebuilt for every execution.

A `Shape` holds a result's RowDescription message and the function that encodes its rows. Both depend only on the
columns, not on the rows. Statements with the same result columns share a shape.

Invariants:
1. Both caches hold at most CACHE_ENTRIES_MAX entries. A full cache is cleared, which only costs rebuilding.
2. A shape is reused only for the same columns, formats, time zone and client encoding. Encoders and decoders that
   depend on a session's catalog, such as those of enums, are never cached.
3. A value that cannot be encoded as its column's type fails its statement (XX000), but not the connection.
"""

from __future__ import annotations

import struct
from collections.abc import Hashable, Iterable, Sequence
from typing import Final

from txndb.exceptions import InternalError, ProtocolError
from txndb.pgwire import backend
from txndb.primitives.datum import Datum
from txndb.server.pg.clienttext import decoder_for, encoder_for, is_text, transcoding_for
from txndb.server.pg.contract import Decoder, TypeIO
from txndb.sql.executor.spill.sizes import value_bytes
from txndb.sql.session.api import ColumnInfo
from txndb.sql.session.session import Session
from txndb.sql.types.core import HSTORE, RECORD, find_type

CACHE_ENTRIES_MAX: Final = 1024
QUICK_ROWS_MAX: Final = 32
QUICK_BYTES_MAX: Final = 32 * 1024
"""More or larger rows with arrays or records are encoded with yield points."""
_UNSENDABLE: Final = (ArithmeticError, AttributeError, LookupError, TypeError, ValueError, struct.error)
"""Encoders raise these for a value that is not of their type."""


class Shape:
    """The RowDescription and the row encoder for one list of columns and formats."""

    __slots__ = ("_encode", "description", "has_structure", "reads_names")

    def __init__(
        self, description: bytes, encode: backend.RowsEncoder, reads_names: bool, *, has_structure: bool
    ) -> None:
        self.has_structure = has_structure
        """Whether a column is encoded part by part, which may take long enough to need yield points."""
        self.reads_names = reads_names
        self.description = description
        self._encode = encode

    def is_quick(self, rows: Sequence[Sequence[Datum]]) -> bool:
        """Return whether a few rows can be encoded without yield points."""
        if not self.has_structure:
            return True
        return len(rows) <= QUICK_ROWS_MAX and sum(map(value_bytes, rows)) <= QUICK_BYTES_MAX

    def encode(self, rows: Sequence[Sequence[Datum]]) -> bytes:
        """Return the DataRow messages of rows. Raise `InternalError` for a value that is not of its column's type."""
        try:
            return self._encode(rows)
        except _UNSENDABLE as error:
            raise InternalError(
                "a value of the result cannot be sent as its column's type",
                detail=f"{type(error).__name__}: {error}",
            ) from error


def _has_structure(column: ColumnInfo) -> bool:
    type_ = find_type(column.type_oid)
    return type_ is not None and (bool(type_.element) or type_.oid in (HSTORE.oid, RECORD.oid))


def expand_formats(formats: tuple[int, ...], count: int) -> tuple[int, ...]:
    """Expand the format codes of a Bind message to one code for each of `count` parameters or columns.

    No codes mean that all are text, and a single code applies to all.
    """
    if not formats:
        return (0,) * count
    if len(formats) == 1:
        return formats * count
    if len(formats) != count:
        raise ProtocolError(
            f"bind message has {len(formats)} format codes for {count} parameters or result columns"
        )
    return formats


class CodecCache:
    """A server's caches of row encoders (`Shape`) and parameter decoders, which all its connections share."""

    __slots__ = ("_decoders", "_shapes", "_types")

    def __init__(self, types: TypeIO) -> None:
        self._types = types
        self._shapes: dict[Hashable, Shape] = {}
        self._decoders: dict[
            tuple[Sequence[int], tuple[int, ...], str, str, object], tuple[Decoder, ...]
        ] = {}

    def any_reads_names(self, oids: Iterable[int]) -> bool:
        """Return whether the text form of any of these types depends on the session's catalog, as an enum's does."""
        return any(map(self._types.bound, oids))

    def shape(self, columns: Sequence[ColumnInfo], formats: tuple[int, ...], session: Session) -> Shape:
        """Return the RowDescription and row encoder for these columns and format codes."""
        parameters = session.parameters
        key = (*columns, formats, parameters["TimeZone"], parameters["client_encoding"], session.env.styles)
        shape = self._shapes.get(key)
        if shape is None:
            shape = self._make(columns, formats, session)
            if not shape.reads_names:
                if len(self._shapes) >= CACHE_ENTRIES_MAX:
                    self._shapes.clear()
                self._shapes[key] = shape
        return shape

    def _make(self, columns: Sequence[ColumnInfo], formats: tuple[int, ...], session: Session) -> Shape:
        time_zone = session.parameters["TimeZone"]
        encoding = transcoding_for(session.parameters["client_encoding"])
        wide = expand_formats(formats, len(columns))
        described = [
            backend.Column(c.name, c.table_oid, c.column_no, c.type_oid, c.type_len, c.typmod, code)
            for c, code in zip(columns, wide, strict=True)
        ]
        encoders = [
            self._types.encoder(c.type_oid, c.typmod, code, time_zone, session.env)
            for c, code in zip(columns, wide, strict=True)
        ]
        if encoding is not None:
            encoders = [
                encoder_for(encoding, encoder) if is_text(c.type_oid, code) else encoder
                for c, code, encoder in zip(columns, wide, encoders, strict=True)
            ]
        reads_names = self.any_reads_names(column.type_oid for column in columns)
        return Shape(
            backend.row_description(described),
            backend.row_encoder(encoders),
            reads_names,
            has_structure=any(map(_has_structure, columns)),
        )

    def decoders(
        self, oids: Sequence[int], formats: tuple[int, ...], count: int, session: Session
    ) -> tuple[Decoder, ...]:
        """Return the decoders for a Bind with `count` parameters."""
        if count != len(oids):
            text = f"bind message supplies {count} parameters, but prepared statement requires {len(oids)}"
            raise ProtocolError(text)
        if not count:
            return ()
        parameters = session.parameters
        time_zone = parameters["TimeZone"]
        client_encoding = parameters["client_encoding"]
        key = (tuple(oids), formats, time_zone, client_encoding, (session.env.styles, session.env.semantics))
        decoders = self._decoders.get(key)
        if decoders is None:
            wide = expand_formats(formats, len(oids))
            env = session.env
            made = [
                self._types.decoder(oid, code, time_zone, env) for oid, code in zip(oids, wide, strict=True)
            ]
            encoding = transcoding_for(client_encoding)
            if encoding is not None:
                made = [
                    decoder_for(encoding, decoder) if is_text(oid, code) else decoder
                    for oid, code, decoder in zip(oids, wide, made, strict=True)
                ]
            decoders = tuple(made)
            if not self.any_reads_names(oids):
                if len(self._decoders) >= CACHE_ENTRIES_MAX:
                    self._decoders.clear()
                self._decoders[key] = decoders
        return decoders
