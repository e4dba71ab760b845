"""A connection's state for one prepared statement.

It keeps the parameter decoders and the row encoder of the last Bind, since the next Bind usually asks for the same
formats.
"""

from __future__ import annotations

from txndb.datum import Datum
from txndb.pgwire import frontend
from txndb.server.pg.contract import Decoder
from txndb.server.pg.shapes import CodecCache, Shape
from txndb.sql.large_values import (
    LONG_INPUT_LENGTH,
    must_be_interruptible,
)
from txndb.sql.session.queries.prepared import PreparedStatement
from txndb.sql.session.session import Session


class Statement:
    """A prepared statement with its cached parameter decoders and row encoder, which are rebuilt when
    settings change.
    """

    __slots__ = (
        "_codecs",
        "_decoders",
        "_decoders_key",
        "_shape",
        "_shape_key",
        "parse",
        "prepared",
        "reads_names",
    )

    def __init__(self, parse: frontend.Parse, prepared: PreparedStatement, codecs: CodecCache) -> None:
        self.parse = parse
        self.prepared = prepared
        self.reads_names = codecs.any_reads_names(prepared.param_oids)
        """Whether decoding a parameter needs the catalog, as an enum does."""
        self._codecs = codecs
        self._decoders: tuple[Decoder, ...] = ()
        self._shape: Shape | None = None
        self._decoders_key: object = None
        self._shape_key: object = None

    def parameters(self, bind: frontend.Bind, session: Session) -> list[Datum]:
        """Decode the parameters of a Bind. Raise `CannotWaitError` if that has to be done on a greenlet."""
        raw = bind.params
        key = bind.param_formats, len(raw), session.settings_version
        if key != self._decoders_key or self.reads_names:
            self._decoders = self._codecs.decoders(self.prepared.param_oids, key[0], len(raw), session)
            self._decoders_key = key
        values = []
        for decode, value in zip(self._decoders, raw, strict=True):
            if value is not None and len(value) > LONG_INPUT_LENGTH:
                must_be_interruptible()
            values.append(None if value is None else decode(value))
        return values

    def shape(self, formats: tuple[int, ...], session: Session) -> Shape | None:
        """Return the RowDescription and row encoder for these format codes, or None if the statement
        returns no rows.
        """
        columns = self.prepared.columns
        if columns is None:
            return None
        key = formats, session.settings_version, columns
        if key != self._shape_key:
            self._shape = self._codecs.shape(columns, formats, session)
            self._shape_key = None if self._shape.reads_names else key
        return self._shape
