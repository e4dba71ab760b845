"""A connection's state for one prepared statement.

It keeps the parameter decoders and the row encoder of the last Bind, since the next Bind usually asks for the same
formats.
"""

from __future__ import annotations

from collections.abc import Sequence
from operator import call
from typing import Final

from txndb.pgwire import frontend
from txndb.primitives.datum import Datum
from txndb.server.pg.contract import Decoder
from txndb.server.pg.shapes import CodecCache, Shape, expand_formats
from txndb.sql.large_values import LONG_INPUT_LENGTH, must_be_interruptible
from txndb.sql.session.queries.prepared import PreparedStatement
from txndb.sql.session.session import Session

_ELEMENT_OID: Final = slice(8, 12)
"""Where the binary form of an array names the type of its elements."""
RECENT_STATEMENTS_MAX: Final = 32
RECENT_CHARS_MAX: Final = 2048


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
        self.reads_names = bool(prepared.constrained) or codecs.any_reads_names(prepared.param_oids)
        """Whether decoding a parameter needs the catalog, as an enum or a domain does."""
        self._codecs = codecs
        self._decoders: tuple[Decoder, ...] = ()
        self._shape: Shape | None = None
        self._decoders_key: object = None
        self._shape_key: object = None

    def parameters(self, bind: frontend.Bind, session: Session) -> list[Datum]:
        """Decode the parameters of a Bind. Raise `CannotWaitError` if that has to be done on a greenlet."""
        raw: Sequence[bytes | None] = bind.params
        key = bind.param_formats, len(raw), session.context.settings_version
        if key != self._decoders_key or self.reads_names:
            self._decoders = self._codecs.decoders(self.prepared.param_oids, key[0], len(raw), session)
            self._decoders_key = key
            if self.prepared.constrained:
                raw = self._with_base_elements(bind)
        has_null = False
        for value in raw:
            if value is None:
                has_null = True
            elif len(value) > LONG_INPUT_LENGTH:
                must_be_interruptible()
        if not has_null:
            return list(map(call, self._decoders, raw))  # type: ignore[arg-type]
        return [
            None if value is None else decode(value)
            for decode, value in zip(self._decoders, raw, strict=True)
        ]

    def try_bind(self, bind: frontend.Bind, session: Session) -> tuple[list[Datum], Shape | None] | None:
        """Return the parameters and the shape of a Bind, or None if either fails.

        The caller must then leave the message to the regular handlers, which make the same calls and report the error.
        """
        try:
            return self.parameters(bind, session), self.shape(bind.result_formats, session)
        except Exception:  # noqa: BLE001 - see the docstring
            return None

    def _with_base_elements(self, bind: frontend.Bind) -> list[bytes | None]:
        """Return the parameters of a Bind, with the base type in the header of each binary array of a domain."""
        raw = list(bind.params)
        formats = expand_formats(bind.param_formats, len(raw))
        for position, oid, _ in self.prepared.constrained:
            value = raw[position]
            base_oid = self.prepared.param_types[position].element
            if formats[position] and base_oid and value and value[_ELEMENT_OID] == (oid - 1).to_bytes(4):
                raw[position] = (
                    value[: _ELEMENT_OID.start] + base_oid.to_bytes(4) + value[_ELEMENT_OID.stop :]
                )
        return raw

    def shape(self, formats: tuple[int, ...], session: Session) -> Shape | None:
        """Return the RowDescription and row encoder for these format codes, or None if the statement
        returns no rows.
        """
        columns = self.prepared.columns
        if columns is None:
            return None
        key = formats, session.context.settings_version, columns
        if key != self._shape_key:
            self._shape = self._codecs.shape(columns, formats, session)
            self._shape_key = None if self._shape.reads_names else key
        return self._shape


class RecentStatements(dict[frontend.Parse, Statement]):
    """A connection's latest unnamed statements by key. Many drivers send the Parse message again for each execution."""

    def remember(self, statement: Statement, session: Session) -> None:
        """Keep a statement if it is short and runs by key. Its memory counts for the session."""
        self.pop(statement.parse, None)
        if statement.prepared.keyed_plan is None or len(statement.parse.sql) > RECENT_CHARS_MAX:
            return
        if len(self) >= RECENT_STATEMENTS_MAX:
            del self[next(iter(self))]
        statement.prepared.count_in(session.holdings, session.services.syntax_charges)
        self[statement.parse] = statement
