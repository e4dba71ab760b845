"""libpq's environment variables, such as PGHOST and PGSSLMODE, which fill in what a connection string leaves out.

As in libpq, the connection string overrides the service file, which overrides the variables. A variable whose value the
driver cannot honor is an error. The parameter `libpq_env=0`, whose default is TXNDB_LIBPQ_ENV, turns them all off.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from typing import Final

from txndb.client.errors import InterfaceError
from txndb.client.keywords import read_parameter

_KEYWORDS: Final = {
    "PGHOST": "host",
    "PGHOSTADDR": "hostaddr",
    "PGPORT": "port",
    "PGDATABASE": "dbname",
    "PGUSER": "user",
    "PGPASSFILE": "passfile",
    "PGCONNECT_TIMEOUT": "connect_timeout",
    "PGTARGETSESSIONATTRS": "target_session_attrs",
    "PGLOADBALANCEHOSTS": "load_balance_hosts",
    "PGMINPROTOCOLVERSION": "min_protocol_version",
    "PGMAXPROTOCOLVERSION": "max_protocol_version",
    "PGSSLMODE": "sslmode",
    "PGSSLNEGOTIATION": "sslnegotiation",
    "PGSSLROOTCERT": "sslrootcert",
    "PGSSLCRL": "sslcrl",
    "PGSSLCRLDIR": "sslcrldir",
    "PGSSLCERT": "sslcert",
    "PGSSLKEY": "sslkey",
    "PGSSLCERTMODE": "sslcertmode",
    "PGSSLSNI": "sslsni",
    "PGSSLMINPROTOCOLVERSION": "ssl_min_protocol_version",
    "PGSSLMAXPROTOCOLVERSION": "ssl_max_protocol_version",
    "PGCHANNELBINDING": "channel_binding",
    "PGREQUIREAUTH": "require_auth",
    "PGGSSENCMODE": "gssencmode",
}
_SETTINGS: Final = {"PGOPTIONS": "options", "PGAPPNAME": "application_name", "PGTZ": "TimeZone"}
_DATE_ORDERS: Final = {
    **{order: order for order in ("DMY", "MDY", "YMD")},
    **dict.fromkeys(("EURO", "EUROPEAN"), "DMY"),
    **dict.fromkeys(("US", "NONEURO", "NONEUROPEAN"), "MDY"),
}


class VariableError(InterfaceError):
    """An environment variable has a value that the driver cannot honor."""


def are_enabled(given: Mapping[str, str]) -> bool:
    """Return whether the variables count for a connection with the parameters `given`."""
    return (given.get("libpq_env") or _read_variable("TXNDB_LIBPQ_ENV", "libpq_env")) != "0"


def read_variables(given: Mapping[str, str]) -> dict[str, str]:
    """Return the connection parameters that the variables add to those `given`."""
    skipped = set(given)
    if given.get("ssl") == "true" or given.get("requiressl") == "1":
        skipped.add("sslmode")
    if "host" in given:  # The address of another server must not replace a host that the program has named.
        skipped.add("hostaddr")
    added = {
        keyword: value
        for name, keyword in _KEYWORDS.items()
        if keyword not in skipped and (value := _read_variable(name, keyword))
    }
    if os.environ.get("PGREQUIRESSL", "").startswith("1") and "sslmode" not in skipped:
        added.setdefault("sslmode", "require")
    return added


def check_required_peer() -> None:
    """Refuse PGREQUIREPEER, which concerns only connections through a Unix socket."""
    _read_variable("PGREQUIREPEER", "requirepeer")


def read_settings() -> dict[str, str]:
    """Return the session settings that the variables ask for."""
    settings = {setting: value for name, setting in _SETTINGS.items() if (value := os.environ.get(name))}
    if order := _date_order(os.environ.get("PGDATESTYLE", "")):
        settings["DateStyle"] = f"ISO, {order}"  # The driver can read dates only in the ISO format.
    return settings


def _date_order(style: str) -> str:
    words = re.findall(r"\w+", style.upper())
    implied = "DMY" if "GERMAN" in words else ""
    return next((_DATE_ORDERS[word] for word in words if word in _DATE_ORDERS), implied)


def _read_variable(name: str, keyword: str) -> str:
    value = os.environ.get(name, "")
    try:
        return value and read_parameter(keyword, value)
    except InterfaceError as error:
        raise VariableError(f"{name}: {error.message}") from None
