"""Session parameters for SET, SHOW and RESET, named as in PostgreSQL. Its server-level parameters are read-only."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

import msgspec

from txndb.errors import sql_error
from txndb.sql.parse.keywords import words
from txndb.sql.types.context import Styles
from txndb.sql.types.encodings import find_encoding
from txndb.sql.types.search.words import CONFIGURATIONS
from txndb.sql.types.zones import fixed_zone, session_zone

_DURATION = re.compile(
    r"\s*+([-+]?(?:0[xX][0-9a-fA-F]++|(?:\d++(?>\.\d*+)?+|\.\d++)(?:[eE][-+]?\d++)?))\s*+([A-Za-z]*+)\s*+\Z",
    re.ASCII,
)
_UNIT_MS: Final = {"us": 0.001, "ms": 1, "s": 1000, "min": 60_000, "h": 3_600_000, "d": 86_400_000}
_UNIT_NAMES: Final = '"us", "ms", "s", "min", "h", and "d"'


def _bool(name: str, value: str) -> str:
    text = value.lower()
    if text in ("on", "true", "yes", "1", "t", "y"):
        return "on"
    if text in ("off", "false", "no", "0", "f", "n"):
        return "off"
    raise sql_error("22023", f'parameter "{name}" requires a Boolean value')


def _any(name: str, value: str) -> str:
    return value


def _integer(name: str, value: str) -> str:
    try:
        return str(int(value))
    except ValueError:
        raise sql_error("22023", f'invalid value for parameter "{name}": "{value}"') from None


def _number(name: str, value: str) -> str:
    try:
        return f"{float(value):g}"
    except ValueError:
        raise sql_error("22023", f'invalid value for parameter "{name}": "{value}"') from None


def _float_digits(name: str, value: str) -> str:
    digits = int(_integer(name, value))
    if not -15 <= digits <= 3:
        raise sql_error("22023", f'{value} is outside the valid range for parameter "{name}" (-15 .. 3)')
    return str(digits)


def _only(*supported: str) -> Callable[[str, str], str]:
    """Return a parser that accepts only these values."""

    def read(name: str, value: str) -> str:
        if value.lower() not in supported:
            raise sql_error("0A000", f'{name} "{value}" is not supported')
        return value.lower()

    return read


def _duration(name: str, value: str) -> str:
    """Parse a number, with or without a unit, into milliseconds, rounding as PostgreSQL does."""
    found = _DURATION.match(value)
    unit = (found[2] or "ms") if found is not None else ""
    if found is None or unit not in _UNIT_MS:
        hint = f"Valid units for this parameter are {_UNIT_NAMES}." if found is not None else ""
        raise sql_error("22023", f'invalid value for parameter "{name}": "{value}"', hint=hint)
    number = found[1]
    milliseconds = float(min(int(number, 16), 2**63) if "x" in number.lower() else number) * _UNIT_MS[unit]
    if abs(milliseconds) > 2**31 - 1:
        hint = "Value exceeds integer range."
        raise sql_error("22023", f'invalid value for parameter "{name}": "{value}"', hint=hint)
    if milliseconds < 0:
        text = f'{round(milliseconds)} ms is outside the valid range for parameter "{name}" (0 .. 2147483647)'
        raise sql_error("22023", text)
    return str(round(milliseconds))


def duration_text(milliseconds: int) -> str:
    """Format a duration as SHOW does, with the largest whole unit."""
    if milliseconds == 0:
        return "0"
    for unit in ("d", "h", "min", "s"):
        size = int(_UNIT_MS[unit])
        if milliseconds % size == 0:
            return f"{milliseconds // size}{unit}"
    return f"{milliseconds}ms"


_HOURS: Final = re.compile(r"\s*[+-]?(\d+(\.\d*)?|\.\d+)\s*\Z", re.ASCII)


def _zone(name: str, value: str) -> str:
    if _HOURS.match(value):  # a number means hours east, unlike the offset in a zone's name
        seconds = round(float(value) * 3600)
        if abs(seconds) <= 168 * 3600:
            return fixed_zone(seconds).name
    return session_zone(value).name


def _encoding(name: str, value: str) -> str:
    if re.sub(r"[^a-z0-9]", "", value.lower()) == "sqlascii":
        return "SQL_ASCII"
    found = find_encoding(value)
    if found is None:
        raise sql_error("22023", f'invalid value for parameter "client_encoding": "{value}"')
    if not found.codec:
        raise sql_error("0A000", f"client_encoding {found.name} is not supported", hint="Use UTF8.")
    return found.name


_DATE_STYLES: Final = {"iso": "ISO", "sql": "SQL", "postgres": "Postgres", "german": "German"}
_DATE_ORDERS: Final = {
    "ymd": "YMD",
    **dict.fromkeys(("dmy", "euro", "european"), "DMY"),
    **dict.fromkeys(("mdy", "us", "noneuro", "noneuropean"), "MDY"),
}


def _date_style(value: str, before: str) -> str:
    """Parse a date style and field order. A part that is not given keeps its value from `before`."""
    given = {word.strip().lower() for word in value.split(",")}
    styles = {_DATE_STYLES[word] for word in given if word in _DATE_STYLES}
    orders = {_DATE_ORDERS[word] for word in given if word in _DATE_ORDERS}
    if len(styles) > 1 or len(orders) > 1 or given - {"default", *_DATE_STYLES, *_DATE_ORDERS}:
        raise sql_error("22023", f'invalid value for parameter "DateStyle": "{value}"')
    style, order = ("ISO, MDY" if "default" in given else before).split(", ")
    return f"{min(styles, default=style)}, {min(orders, default='DMY' if 'German' in styles else order)}"


MESSAGE_LEVELS: Final = {
    name: at
    for at, name in enumerate(
        ("debug5", "debug4", "debug3", "debug2", "debug1", "log", "info", "notice", "warning", "error")
    )
}
"""Message levels from least to most severe. `info` is always sent."""


def _level(name: str, value: str) -> str:
    text = {"debug": "debug2"}.get(value.lower(), value.lower())
    if text not in MESSAGE_LEVELS or text == "info":
        hint = "Available values: debug5, debug4, debug3, debug2, debug1, log, notice, warning, error."
        raise sql_error("22023", f'invalid value for parameter "{name}": "{value}"', hint=hint)
    return text


def _search_configuration(name: str, value: str) -> str:
    return "pg_catalog." + _only(*CONFIGURATIONS.values())(name, value.removeprefix("pg_catalog."))


def _isolation(name: str, value: str) -> str:
    text = value.lower()
    if text not in ("serializable", "repeatable read", "read committed", "read uncommitted"):
        raise sql_error("22023", f'invalid value for parameter "{name}": "{value}"')
    return text


class Parameter(msgspec.Struct, frozen=True):
    """One parameter: display name, default, how a value is read, whether clients are told of changes."""

    name: str
    default: str
    read: Callable[[str, str], str] = _any
    reported: bool = False
    fixed: bool = False


_LIST: Final = (
    Parameter("application_name", "", _any, True),
    Parameter("backslash_quote", "safe_encoding"),
    Parameter("bytea_output", "hex", _only("hex", "escape")),
    Parameter("check_function_bodies", "on", _bool),
    Parameter("session_replication_role", "origin", _only("origin", "replica", "local")),
    Parameter("client_encoding", "UTF8", _encoding, True),
    Parameter("client_min_messages", "notice", _level),
    Parameter("DateStyle", "ISO, MDY", reported=True),
    Parameter("default_table_access_method", "heap"),
    Parameter("default_tablespace", "", _only("", "pg_default")),
    Parameter("default_text_search_config", "pg_catalog.english", _search_configuration),
    Parameter("default_transaction_isolation", "serializable", _isolation),
    Parameter("default_transaction_read_only", "off", _bool, True),
    Parameter("default_transaction_deferrable", "off", _bool),
    Parameter("escape_string_warning", "on", _bool),
    Parameter("extra_float_digits", "1", _float_digits),
    Parameter("idle_in_transaction_session_timeout", "0", _duration),
    Parameter("idle_session_timeout", "0", _duration),
    Parameter("in_hot_standby", "off", _bool, True, True),
    Parameter("integer_datetimes", "on", _bool, True, True),
    Parameter("IntervalStyle", "postgres", _only("postgres", "postgres_verbose", "iso_8601"), True),
    Parameter("jit", "off", _bool),
    Parameter("lc_collate", "C", fixed=True),
    Parameter("lc_ctype", "C.UTF-8", fixed=True),
    Parameter("lc_messages", "C"),
    Parameter("lc_monetary", "C"),
    Parameter("lc_numeric", "C"),
    Parameter("lc_time", "C"),
    Parameter("lock_timeout", "0", _duration),
    Parameter("max_identifier_length", "63", fixed=True),
    Parameter("max_index_keys", "32", fixed=True),
    Parameter("pg_trgm.similarity_threshold", "0.3", _number),
    Parameter("max_prepared_transactions", "0", fixed=True),
    Parameter("password_encryption", "scram-sha-256"),
    Parameter("role", "none"),
    Parameter("row_security", "on", _bool),
    Parameter("search_path", '"$user", public'),
    Parameter("server_encoding", "UTF8", reported=True, fixed=True),
    Parameter("server_version", "15.0", reported=True, fixed=True),
    Parameter("server_version_num", "150000", fixed=True),
    Parameter("session_authorization", "", reported=True),
    Parameter("is_superuser", "on", reported=True, fixed=True),
    Parameter("standard_conforming_strings", "on", _bool, True),
    Parameter("statement_timeout", "0", _duration),
    Parameter("synchronize_seqscans", "on", _bool),
    Parameter("synchronous_commit", "on"),
    Parameter("TimeZone", "UTC", _zone, True),
    Parameter("transaction_deferrable", "off", _bool),
    Parameter("transaction_isolation", "serializable", _isolation),
    Parameter("transaction_read_only", "off", _bool),
    Parameter("transaction_timeout", "0", _duration),
    Parameter("work_mem", "4MB"),
    Parameter("xmloption", "content"),
)
_PLANNER_SWITCHES: Final = words(
    """async_append bitmapscan gathermerge hashagg hashjoin incremental_sort indexonlyscan indexscan material memoize
    mergejoin nestloop parallel_append parallel_hash partition_pruning seqscan sort tidscan"""
)
_PLANNER: Final = (
    *(Parameter(f"enable_{name}", "on", _bool) for name in sorted(_PLANNER_SWITCHES)),
    Parameter("enable_partitionwise_aggregate", "off", _bool),
    Parameter("enable_partitionwise_join", "off", _bool),
    Parameter("cpu_index_tuple_cost", "0.005", _number),
    Parameter("cpu_operator_cost", "0.0025", _number),
    Parameter("cpu_tuple_cost", "0.01", _number),
    Parameter("default_statistics_target", "100", _integer),
    Parameter("effective_cache_size", "4GB"),
    Parameter("from_collapse_limit", "8", _integer),
    Parameter("geqo", "on", _bool),
    Parameter("join_collapse_limit", "8", _integer),
    Parameter("maintenance_work_mem", "64MB"),
    Parameter("max_parallel_workers_per_gather", "2", _integer),
    Parameter("random_page_cost", "4", _number),
    Parameter("seq_page_cost", "1", _number),
    Parameter("constraint_exclusion", "partition"),
    Parameter("cursor_tuple_fraction", "0.1", _number),
    Parameter("default_toast_compression", "pglz"),
    Parameter("effective_io_concurrency", "1", _integer),
    Parameter("force_parallel_mode", "off"),
    Parameter("geqo_threshold", "12", _integer),
    Parameter("hash_mem_multiplier", "2", _number),
    Parameter("jit_above_cost", "100000", _number),
    Parameter("max_parallel_maintenance_workers", "2", _integer),
    Parameter("max_parallel_workers", "8", _integer),
    Parameter("min_parallel_index_scan_size", "512kB"),
    Parameter("min_parallel_table_scan_size", "8MB"),
    Parameter("parallel_leader_participation", "on", _bool),
    Parameter("parallel_setup_cost", "1000", _number),
    Parameter("parallel_tuple_cost", "0.1", _number),
    Parameter("plan_cache_mode", "auto"),
    Parameter("temp_buffers", "8MB"),
    Parameter("vacuum_cost_delay", "0", _duration),
)
"""PostgreSQL's planner parameters. They are accepted but have no effect, because no result depends on them."""

PARAMETERS: Final = {p.name.lower(): p for p in (*_LIST, *_PLANNER)}
_DURATIONS: Final = frozenset(name for name, p in PARAMETERS.items() if p.read is _duration)
ROLE: Final = "role"
AUTHORIZATION: Final = "session_authorization"
GUARDED: Final = (ROLE, AUTHORIZATION, "session_replication_role")
"""The parameters that need a permission check."""


class Settings:
    """The values of one session. `Transactions` undoes what was set in a transaction that failed, and SET LOCAL."""

    def __init__(self, overrides: dict[str, str]) -> None:
        self.values: dict[str, str] = {}
        self.defaults: dict[str, str] = dict(overrides)
        self.replaced: dict[str, str | None] = {}
        """The values that SET LOCAL replaced, which are restored at the end of the transaction."""
        self.permit: Callable[[str, str | None], None] = lambda key, value: None
        """Raises unless the session may set a `GUARDED` parameter."""

    def get(self, name: str) -> str:
        """Return a parameter's value, or raise 42704 if it does not exist."""
        key = name.lower()
        value = self.values.get(key)
        if value is not None:
            return value
        if key in self.defaults:
            return self.defaults[key]
        found = PARAMETERS.get(key)
        if found is None:
            raise sql_error("42704", f'unrecognized configuration parameter "{name}"')
        return found.default

    def show(self, name: str) -> str:
        """Return a parameter's value as SHOW prints it."""
        value = self.get(name)
        return duration_text(int(value)) if name.lower() in _DURATIONS else value

    def check(self, name: str, value: str) -> str:
        """Validate and normalize a value, raising the errors that SET would."""
        key = name.lower()
        found = PARAMETERS.get(key)
        if found is None:
            if "." in key:
                return value  # a customised parameter, as PostgreSQL allows
            raise sql_error("42704", f'unrecognized configuration parameter "{name}"')
        if found.fixed:
            raise sql_error("55P02", f'parameter "{found.name}" cannot be changed')
        if key == "standard_conforming_strings" and _bool(name, value) == "off":
            raise sql_error("0A000", "standard_conforming_strings = off is not supported")
        if key == "datestyle":
            return _date_style(value, self.get(key))
        return found.read(found.name, value)

    def styles(self) -> Styles:
        """Return the output formats for values."""
        date, order = self.get("datestyle").split(", ")
        digits = int(self.get("extra_float_digits"))
        return Styles(date, order, self.get("intervalstyle"), self.get("bytea_output"), min(digits, 1))

    def set(self, name: str, value: str | None) -> None:
        """Set, or with None reset to the default."""
        key = name.lower()
        if key in GUARDED:
            self.permit(key, value)
        if value is None:
            if key not in PARAMETERS and "." not in key:
                raise sql_error("42704", f'unrecognized configuration parameter "{name}"')
            self.values.pop(key, None)
        else:
            self.values[key] = self.check(name, value)

    def set_for(self, name: str, value: str | None, *, local: bool) -> None:
        """Set a parameter for the transaction (SET LOCAL) or for the session."""
        key = name.lower()
        before = self.values.get(key)
        self.set(name, value)
        if local:
            self.replaced.setdefault(key, before)
        else:
            self.replaced.pop(key, None)
        if key == AUTHORIZATION:
            self.set_for(ROLE, None if value is None else "none", local=local)

    def put_back(self, key: str, value: str | None, *, local: bool) -> None:
        """Restore the value from before a function's SET clause."""
        self.values.pop(key, None)
        if value is not None:
            self.values[key] = value
        if not local:
            self.replaced.pop(key, None)

    def end_local(self) -> None:
        """Restore the values that SET LOCAL replaced, at the end of the transaction."""
        for key, value in self.replaced.items():
            if value is None:
                self.values.pop(key, None)
            else:
                self.values[key] = value
        self.replaced = {}

    def reset_all(self) -> None:
        """Run RESET ALL, which preserves the role and the session authorization."""
        self.values = {key: value for key, value in self.values.items() if key in (ROLE, AUTHORIZATION)}
        self.replaced = {key: value for key, value in self.replaced.items() if key in (ROLE, AUTHORIZATION)}

    def reported(self) -> dict[str, str]:
        """Return the parameters that are reported to the client, by display name."""
        return {p.name: self.get(p.name) for p in _LIST if p.reported}

    def all(self) -> list[tuple[str, str]]:
        """Every parameter, by name (SHOW ALL)."""
        return [(p.name, self.show(p.name)) for p in sorted(_LIST, key=lambda p: p.name.lower())]


def display_name(name: str) -> str:
    """A parameter's name as SHOW heads its column."""
    found = PARAMETERS.get(name.lower())
    return found.name if found is not None else name
