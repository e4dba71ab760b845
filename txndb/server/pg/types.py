"""Connects the pgwire server to the text and binary formats of the SQL types in `txndb.sql.types`.

All sessions share the encoders and decoders, so these use an evaluation context that belongs to no session, with one
context cached per time zone and output style (such as DateStyle). A text parameter such as 'now' reads the node's wall
clock, since no transaction has begun when a Bind is decoded.
"""

from __future__ import annotations

import time
from typing import Final

from txndb.server.pg.contract import Decoder, Encoder
from txndb.sql.types.binio import binary_decoder, binary_encoder
from txndb.sql.types.context import DEFAULT_CONTEXT, EvalContext, Semantics, Styles
from txndb.sql.types.core import TEXT, find_type, reads_names
from txndb.sql.types.textio import text_decoder, text_encoder
from txndb.sql.types.zones import session_zone

_EPOCH_2000_US: Final = 946_684_800 * 1_000_000
_CONTEXTS_MAX: Final = 256


def _wall_clock_us() -> int:
    return time.time_ns() // 1000 - _EPOCH_2000_US


class SqlTypeIO:
    """The `TypeIO` for txndb's SQL types. A type with an unknown oid is treated as text."""

    __slots__ = ("_contexts",)

    def __init__(self) -> None:
        self._contexts: dict[tuple[str, Styles, Semantics], EvalContext] = {}

    def _context(self, time_zone: str, env: EvalContext) -> EvalContext:
        styles = env.styles
        context = self._contexts.get((time_zone, styles, env.semantics))
        if context is None:
            if len(self._contexts) >= _CONTEXTS_MAX:
                self._contexts.clear()
            context = EvalContext(
                zone=session_zone(time_zone), clock_us=_wall_clock_us, semantics=env.semantics
            )
            context.styles = styles
            self._contexts[time_zone, styles, env.semantics] = context
        return context

    def bound(self, type_oid: int) -> bool:
        """Return whether values may contain names from the session's catalog, as reg* types, enums and rows do."""
        sql_type = find_type(type_oid)
        return sql_type is not None and reads_names(sql_type)

    def encoder(
        self, type_oid: int, typmod: int, wire_format: int, time_zone: str, env: EvalContext
    ) -> Encoder:
        """Return the function that encodes values of a result column.

        `typmod` is ignored, because a modifier such as the scale of numeric(10,2) was applied when the value was
        computed.
        """
        sql_type = find_type(type_oid) or TEXT
        if wire_format:
            return binary_encoder(sql_type, env if self.bound(type_oid) else DEFAULT_CONTEXT)
        return text_encoder(sql_type, env if self.bound(type_oid) else self._context(time_zone, env))

    def decoder(self, type_oid: int, wire_format: int, time_zone: str, env: EvalContext) -> Decoder:
        """The decoder of a parameter."""
        sql_type = find_type(type_oid) or TEXT
        context = env if self.bound(type_oid) else self._context(time_zone, env)
        return binary_decoder(sql_type, context) if wire_format else text_decoder(sql_type, context)
