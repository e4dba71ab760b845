"""The session and transaction state that conversions and functions may need besides their arguments.

Functions that declare `needs` get an `EvalContext` as their first argument. The executor makes one for a session and
sets the times per transaction and statement; nothing here reads a clock or draws a random number by itself. Invariant:
times are microseconds since 2000-01-01 00:00 UTC (the representation of TIMESTAMPTZ).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Protocol

from txndb.errors import InternalError
from txndb.sql.types.tid import Ctids
from txndb.sql.types.zones import UTC, Zone


class Names(Protocol):
    """The catalog's names, for reg* types. `kind` is the type's name: regclass, regtype, regproc, …"""

    def oid_of(self, kind: str, name: str) -> int:
        """The OID of a name; raises the SQL error for an unknown one."""

    def name_of(self, kind: str, oid: int) -> str | None:
        """The name of an OID, quoted and qualified where needed; None when it is unknown."""

    def fields(self, oid: int) -> tuple[tuple[str, Any], ...]:
        """The names and types of a composite type's attributes."""

    def enum_number(self, oid: int, label: str) -> int:
        """Return the value of an enum label; raises 22P02 for an unknown label."""

    def enum_numbers(self, oid: int) -> list[int]:
        """All values of an enumerated type, in order."""

    def enum_label(self, oid: int, number: int) -> str:
        """The label of a value."""


class RoutineCalls(Protocol):
    """The calls that compiled expressions make for user-defined functions. The binder made `call` and `query`."""

    trigger_depth: int

    def call(self, call: Any, values: Sequence[Any]) -> Any: ...
    def subquery(self, query: Any, params: Sequence[Any], outer: tuple[Any, ...]) -> Any: ...


class Styles(NamedTuple):
    """The settings other than the time zone that affect the text form of values."""

    date: str = "ISO"
    order: str = "MDY"
    interval: str = "postgres"
    bytea: str = "hex"
    float_digits: int = 1
    """extra_float_digits: below 1 floats lose digits."""


USUAL_STYLES = Styles()


def _no_clock() -> int:
    raise InternalError("this evaluation context has no clock")


def _no_random() -> float:
    raise InternalError("this evaluation context has no source of randomness")


def _no_random_bytes(count: int) -> bytes:
    raise InternalError(f"this evaluation context has no source of randomness ({count} bytes asked)")


@dataclass(slots=True, eq=False, kw_only=True)
class EvalContext:
    """The session and transaction state that an expression can read. The executor sets the attributes."""

    zone: Zone = UTC
    styles: Styles = USUAL_STYLES
    search_configuration: str = "english"
    similarity_threshold: float = 0.3
    is_replica: bool = False
    """Whether `session_replication_role` is `replica`, which switches off foreign keys and ordinary triggers."""
    hnsw_ef_search: int = 40
    ivfflat_probes: int = 1
    txn_time_us: int | None = None
    statement_time_us: int | None = None
    clock_us: Callable[[], int] = _no_clock
    random: Callable[[], float] = _no_random
    random_bytes: Callable[[int], bytes] = _no_random_bytes
    names: Names | None = None
    user: str = ""
    database: str = ""
    schema: str = "public"
    ctids: Ctids = field(default_factory=Ctids)
    routines: RoutineCalls | None = None

    def now_us(self) -> int:
        """The start of the transaction: what now() and 'now' give."""
        return self.clock_us() if self.txn_time_us is None else self.txn_time_us


DEFAULT_CONTEXT = EvalContext()
"""UTC and no clock: for conversions that need no session. Never written to."""
