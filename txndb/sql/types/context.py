"""The session and transaction state that conversions and functions may need besides their arguments.

A function or cast whose definition sets `needs` receives an `EvalContext` as its first argument. The executor creates
one context per session, and sets its start times for each transaction and statement. Nothing here reads a clock or
draws a random number by itself. All times are microseconds since 2000-01-01 00:00 UTC, like TIMESTAMPTZ values.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple, Protocol

from txndb.exceptions import FeatureNotSupportedError, InternalError
from txndb.primitives.datum import Datum
from txndb.sql.types.postgres_versions import BY_MAJOR, POSTGRES_15, PostgresVersion
from txndb.sql.types.random_draws import RandomDraws
from txndb.sql.types.tid import Ctids
from txndb.sql.types.zones import UTC, Zone


class Names(Protocol):
    """The catalog look-ups needed to parse and format values of reg*, enum and composite types.

    Where a method takes `kind`, it is the name of the reg* type, such as "regclass", "regtype" or "regproc".
    """

    def may_hide_built_ins(self) -> bool:
        """Whether the search path lists pg_catalog after another schema."""

    def oid_of(self, kind: str, name: str) -> int:
        """The OID of a name; raises the SQL error for an unknown one."""

    def name_of(self, kind: str, oid: int) -> str | None:
        """The name of an OID, quoted and qualified where needed; None when it is unknown."""

    def fields(self, oid: int) -> tuple[tuple[str, Any], ...]:
        """The names and types of a composite type's attributes."""

    def field_oids(self, oid: int) -> list[tuple[int, int]]:
        """The base type and the declared type of each attribute of a composite type. A dropped type has none."""

    def range_subtype(self, oid: int) -> Any:
        """The type of the bounds of a user's range or multirange type, with the range's collation."""

    def enum_number(self, oid: int, label: str) -> int:
        """Return the integer that represents an enum label internally. Raise 22P02 for an unknown label."""

    def enum_numbers(self, oid: int) -> list[int]:
        """Return the integers that represent the labels of an enum type, in the type's order."""

    def enum_label(self, oid: int, number: int) -> str:
        """Return the enum label that the integer `number` represents."""


class RoutineCalls(Protocol):
    """The interface through which compiled expressions run user-defined functions and their subqueries.

    The arguments `call` and `query` are objects that the binder created, and are opaque to this layer.
    """

    trigger_depth: int

    def call(self, call: Any, values: Sequence[Any]) -> Any: ...
    def sharing_calls(
        self, evaluate: Callable[[Any], Any], rows: Sequence[Any], *, has_several: bool
    ) -> Any: ...
    def query(self, sql: str) -> tuple[Sequence[Any], Sequence[tuple[Datum, ...]]]: ...
    def subquery(self, query: Any, params: Sequence[Any], outer: tuple[Any, ...]) -> Any: ...


class Locales(NamedTuple):
    """The session's locales, each without its encoding, or empty for C. Only the C locale's formats are implemented.

    Each method raises 0A000 if the locale has, or may have, another format for its subject.
    """

    lc_monetary: str = ""
    lc_numeric: str = ""
    lc_time: str = ""

    def check_money(self) -> None:
        self._refuse_unless(self.lc_monetary == "en_US", "lc_monetary", "the type money")

    def check_currency_symbol(self) -> None:
        self._refuse_unless(False, "lc_monetary", "L in a template")

    def check_separators(self) -> None:
        self._refuse_unless(self.lc_numeric in ("en_US", "en_GB"), "lc_numeric", "D or G in a template")

    def check_names_of_days_and_months(self) -> None:
        self._refuse_unless(self.lc_time.startswith("en_"), "lc_time", "TM in a template")

    def _refuse_unless(self, is_like_c: bool, setting: str, what: str) -> None:
        if (locale := getattr(self, setting)) and not is_like_c:
            raise FeatureNotSupportedError(
                f"{what} is not supported with {setting} = {locale}",
                hint=f"Set {setting} to C, and convert such values in the application.",
            )


class Styles(NamedTuple):
    """The settings other than the time zone that affect the text form of values."""

    date: str = "ISO"
    order: str = "MDY"
    interval: str = "postgres"
    bytea: str = "hex"
    float_digits: int = 1
    """The `extra_float_digits` setting. If it is below 1, floats are rounded for output and may lose precision."""
    locales: Locales = Locales()


USUAL_STYLES = Styles()


class Semantics(NamedTuple):
    """The rules for the functions and conversions that differ between versions of PostgreSQL."""

    major: int = POSTGRES_15.major
    """A session has 18. The default serves code without a session, which must accept all input that was ever stored."""
    is_stored: bool = False
    """Whether the running code counts as a stored definition. `major` is then the database's, not the session's."""

    @property
    def postgres(self) -> PostgresVersion:
        return BY_MAJOR[self.major]

    @property
    def keeps_older_input(self) -> bool:
        """Whether input is read as before cluster version 17.

        Infinite intervals and rare spellings then stay invalid, because an index may hold what an error handler made of
        them.
        """
        return self.is_stored and self.postgres is POSTGRES_15


ScanTarget = tuple[int, int]
"""A table's id, and the id of the index that a scan uses, or `SEQUENTIAL`."""
SEQUENTIAL: Final = 0
ScanCounts = defaultdict[ScanTarget, int]


def _no_clock() -> int:
    raise InternalError("this evaluation context has no clock")


@dataclass(slots=True, eq=False, kw_only=True)
class EvalContext:
    """The session and transaction state that an expression can read. The executor sets the attributes."""

    zone: Zone = UTC
    cron_zone: Zone = UTC
    """The node's `cron.timezone`."""
    styles: Styles = USUAL_STYLES
    semantics: Semantics = field(default_factory=Semantics)
    on_semantics_change: Callable[[Semantics], None] = lambda semantics: None
    """Tells the session, whose cached plans depend on them."""
    search_configuration: str = "english"
    similarity_threshold: float = 0.3
    word_similarity_threshold: float = 0.6
    strict_word_similarity_threshold: float = 0.5
    is_replica: bool = False
    """Whether `session_replication_role` is `replica`, which switches off foreign keys and ordinary triggers."""
    wants_xml_documents: bool = False
    """Whether `xmloption` is `document`."""
    hnsw_ef_search: int = 40
    ivfflat_probes: int = 1
    txn_time_us: int | None = None
    statement_time_us: int | None = None
    clock_us: Callable[[], int] = _no_clock
    random: RandomDraws = field(default_factory=RandomDraws)
    last_uuid_ticks: int = 0
    """The time in the last result of uuidv7()."""
    names: Names | None = None
    process_id: int | None = None
    """The session to which the memory of its statements is attributed."""
    user: str = ""
    database: str = ""
    ctids: Ctids = field(default_factory=Ctids)
    routines: RoutineCalls | None = None
    volatile_count: int = 0
    """A counter that increases whenever a routine runs a statement or an expression that is volatile."""
    calling_role_id: Callable[[], int] | None = None
    """Returns the role that has called the running SECURITY DEFINER function."""
    check_index: Callable[[int], None] | None = None
    """Verifies the index with this oid, for the extension amcheck."""
    current_row_key: Callable[..., tuple[Datum, ...]] | None = None
    """The method of that name of the session's `OpenQueries`, for WHERE CURRENT OF."""
    scans: ScanCounts = field(default_factory=lambda: defaultdict(int))
    """The node's counts, to which the executor adds each scan that it starts."""

    def use_semantics(self, semantics: Semantics) -> None:
        self.semantics = semantics
        self.on_semantics_change(semantics)

    @property
    def abbreviation_zone(self) -> Zone:
        """The zone whose abbreviations take precedence in input."""
        return self.zone if self.semantics.postgres.prefers_session_zone_abbreviations else UTC

    def now_us(self) -> int:
        """Return the start time of the transaction, which is the value of now() and 'now'. If it is not set, read the
        clock.
        """
        return self.clock_us() if self.txn_time_us is None else self.txn_time_us


def call_as_stored(major: int, fn: Callable[..., Datum], ctx: EvalContext, *args: Datum) -> Datum:
    """Call `fn(ctx, *args)` as part of a stored definition, in a database with the FUNCTION_VERSION `major`."""
    outer = ctx.semantics
    if outer.is_stored:
        return fn(ctx, *args)
    if ctx is DEFAULT_CONTEXT:
        ctx = EvalContext()
    ctx.use_semantics(Semantics(major, is_stored=True))
    try:
        return fn(ctx, *args)
    finally:
        ctx.use_semantics(outer)


DEFAULT_CONTEXT = EvalContext()
"""A shared context with the UTC zone and no clock, for conversions that need no session. It must not be modified."""
