"""The callbacks and codecs that a pgwire server is constructed with."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Protocol

from txndb.datum import Datum
from txndb.errors import TxndbError
from txndb.sql.executor.operators.columnar import ArrowRows
from txndb.sql.session.session import Session
from txndb.sql.types.context import EvalContext

WireTimeout = tuple[float, TxndbError]
"""The seconds for which the client may stay silent, and the error to raise after that."""


HandOver = Callable[[ArrowRows, Callable[[Sequence[Sequence[Datum]]], bytes]], None]
"""Gives a client in this process the `ArrowRows` of a result, and the function that makes DataRows of them."""


NewSession = Callable[[str, str, dict[str, str]], Awaitable[Session] | Session]

Encoder = Callable[[Datum], bytes]
Decoder = Callable[[bytes], Datum]


class TypeIO(Protocol):
    """Encoders and decoders of values; `wire_format` is 0 for text or 1 for binary.

    Sessions with the same time zone share them, except for types that are `bound` to their session because their text
    is a name in its catalog. `env` is the session's evaluation context.
    """

    def bound(self, type_oid: int) -> bool: ...
    def encoder(
        self, type_oid: int, typmod: int, wire_format: int, time_zone: str, env: EvalContext
    ) -> Encoder: ...
    def decoder(self, type_oid: int, wire_format: int, time_zone: str, env: EvalContext) -> Decoder: ...
