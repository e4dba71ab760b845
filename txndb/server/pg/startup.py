"""Parses start-up parameters, and builds the start-up response, errors and notices."""

from __future__ import annotations

import socket
from typing import Final

from txndb.exceptions import PLAN_CHANGED, TxndbError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.host.silence import keep_probing
from txndb.pgwire import backend
from txndb.pgwire.options import PROTOCOL_OPTION_PREFIX, malformed_options, startup_settings
from txndb.sql.replication.commands import physical_replication_error
from txndb.sql.replication.plugin import Options
from txndb.sql.session.api import Notice
from txndb.text.session_state import REPORT_OPTION

DEFAULT_DATABASE: Final = "defaultdb"

NEWEST_PROTOCOL_MINOR: Final = 2
LONG_KEY_BITS: Final = 256
"""The size of a cancel key in protocol 3.2."""
BASE_PARAMETERS: Final = {
    "application_name": "",
    "client_encoding": "UTF8",
    "DateStyle": "ISO, MDY",
    "default_transaction_read_only": "off",
    "in_hot_standby": "off",
    "integer_datetimes": "on",
    "IntervalStyle": "postgres",
    "is_superuser": "on",
    "server_encoding": "UTF8",
    "server_version": "18.0",
    "standard_conforming_strings": "on",
    "TimeZone": "UTC",
}
"""The parameters that PostgreSQL reports at start-up. The session's own values override them."""


def tune_socket(sock: socket.socket | None) -> None:
    """Disable Nagle's algorithm and enable detection of dead clients. Sockets other than TCP are left alone."""
    if sock is None or sock.family not in (socket.AF_INET, socket.AF_INET6):
        return
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    keep_probing(sock, unanswered_max=6)


def too_many_clients() -> TxndbError:
    return sql_error(SqlState.TOO_MANY_CONNECTIONS, "sorry, too many clients already")


def session_options(parameters: dict[str, str]) -> tuple[str, dict[str, str], list[str]]:
    """Return a start-up packet's database, its session settings, and its unrecognized protocol options."""
    unknown = [
        name for name in parameters if name.startswith(PROTOCOL_OPTION_PREFIX) and name != REPORT_OPTION
    ]
    return parameters.get("database") or DEFAULT_DATABASE, startup_settings(parameters), unknown


def check_options(parameters: dict[str, str]) -> None:
    """Raise 42601 if a part of the start-up parameter `options` sets nothing."""
    if malformed := malformed_options(parameters.get("options", "")):
        raise sql_error(
            SqlState.SYNTAX_ERROR,
            f"invalid start-up options: {malformed}",
            hint="Write -c name=value for each parameter, with a backslash before each space in a value.",
        )


def wants_replication(parameters: dict[str, str]) -> bool:
    """Return whether a start-up packet asks for a logical replication connection. Raise 0A000 for a physical one."""
    if parameters.get("replication") == "database":
        return True
    if Options(list(parameters.items())).flag("replication"):
        raise physical_replication_error()
    return False


def greeting(user: str, reported: dict[str, str], process_id: int, secret: int) -> bytes:
    """Build the messages between the last authentication step and the first ReadyForQuery."""
    values = {**BASE_PARAMETERS, "session_authorization": user, **reported}
    parts = [backend.AUTHENTICATION_OK]
    parts += [backend.parameter_status(name, value) for name, value in values.items()]
    parts.append(backend.backend_key_data(process_id, secret))
    return b"".join(parts)


_PREPARE_AGAIN: Final = "RevalidateCachedQuery"
"""Drivers recognize by this routine name that they must prepare a statement again."""


def error_response(error: TxndbError, severity: str = "ERROR", *, routine: str = "") -> bytes:
    """Build an ErrorResponse with every field that the error has."""
    return backend.response(
        b"E",
        (
            ("S", severity),
            ("V", severity),
            ("C", error.code),
            ("M", error.message or type(error).__name__),
            ("D", error.detail),
            ("H", error.hint),
            ("P", str(error.position) if error.position else ""),
            ("W", error.context),
            ("s", error.schema),
            ("t", error.table),
            ("c", error.column),
            ("d", error.datatype),
            ("n", error.constraint),
            ("R", _PREPARE_AGAIN if error.message == PLAN_CHANGED else routine),
        ),
    )


def notice_response(notice: Notice) -> bytes:
    return backend.response(
        b"N",
        (
            ("S", notice.severity),
            ("V", notice.severity),
            ("C", notice.sqlstate),
            ("M", notice.message),
            ("D", notice.detail),
            ("H", notice.hint),
        ),
    )
