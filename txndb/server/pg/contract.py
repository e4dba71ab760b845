"""The callbacks and codecs that a pgwire server is constructed with."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Protocol

from txndb.exceptions import TxndbError
from txndb.primitives.datum import Datum
from txndb.sql.executor.operators.columnar import ArrowRows
from txndb.sql.session.session import Session
from txndb.sql.types.context import EvalContext

WireTimeout = tuple[float, TxndbError]
"""The seconds for which the client may stay silent, and the error to raise after that."""


HandOver = Callable[[ArrowRows, Callable[[Sequence[Sequence[Datum]]], bytes]], None]
"""A callback that passes a result's Arrow data directly to an embedded client, instead of over the socket.

Its second argument encodes rows as DataRow messages, in case the client needs the wire format.
"""


NewSession = Callable[[str, str, dict[str, str]], Awaitable[Session] | Session]

Encoder = Callable[[Datum], bytes]
Decoder = Callable[[bytes], Datum]


class TypeIO(Protocol):
    """Provides the functions that convert SQL values to and from pgwire bytes. `wire_format` is 0 for text or 1 for
    binary.

    Sessions with the same time zone share these functions. The exceptions are types such as enums and regclass, whose
    values are shown as names from the session's catalog; `bound` returns True for those. `env` is the session's
    evaluation context.
    """

    def bound(self, type_oid: int) -> bool: ...
    def encoder(
        self, type_oid: int, typmod: int, wire_format: int, time_zone: str, env: EvalContext
    ) -> Encoder: ...
    def decoder(self, type_oid: int, wire_format: int, time_zone: str, env: EvalContext) -> Decoder: ...
