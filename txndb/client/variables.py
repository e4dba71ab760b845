"""libpq's environment variables for security, such as PGSSLMODE.

A program may have set them for another server, so by default they change nothing, and a connection that falls short of
them causes a warning. The parameter `libpq_env`, whose default is TXNDB_LIBPQ_ENV, enforces them if it is 1 and ignores
them if it is 0. As in libpq, a parameter of the connection string overrides its variable.
"""

from __future__ import annotations

import os
import ssl
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple

from txndb.client.errors import InterfaceError, warn
from txndb.client.keywords import read_parameter
from txndb.client.passwords import Login
from txndb.client.tls_options import DEFAULT_FILES, TlsOptions
from txndb.text.connection_strings import allowed_auth_methods

_KEYWORDS: Final = {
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
    "PGREQUIREPEER": "requirepeer",
    "PGGSSENCMODE": "gssencmode",
}


class VariableError(InterfaceError):
    """An environment variable has a value that the driver cannot enforce."""


class Variable(NamedTuple):
    """An environment variable that is set, and the connection parameter that it stands for."""

    name: str
    keyword: str
    value: str

    def checked_value(self) -> str:
        try:
            return read_parameter(self.keyword, self.value)
        except InterfaceError as error:
            raise VariableError(f"{self.name}: {error.message}") from None


def read_variables(
    given: Mapping[str, str], *, has_unix_socket: bool
) -> tuple[dict[str, str], tuple[Variable, ...]]:
    """Return the parameters that enforced variables add to those `given`, and the variables that only warn."""
    switch = Variable("TXNDB_LIBPQ_ENV", "libpq_env", os.environ.get("TXNDB_LIBPQ_ENV", ""))
    mode = given.get("libpq_env") or (switch.value and switch.checked_value())
    if mode == "0":
        return {}, ()
    variables = [Variable(name, keyword, os.environ.get(name, "")) for name, keyword in _KEYWORDS.items()]
    if os.environ.get("PGREQUIRESSL", "").startswith("1") and not os.environ.get("PGSSLMODE"):
        variables.append(Variable("PGREQUIRESSL", "sslmode", "require"))
    skipped = set(given)
    if given.get("ssl") == "true" or given.get("requiressl") == "1":
        skipped.add("sslmode")
    if not has_unix_socket:
        skipped.add("requirepeer")
    variables = [variable for variable in variables if variable.value and variable.keyword not in skipped]
    if mode == "1":
        return {variable.keyword: variable.checked_value() for variable in variables}, ()
    return {}, tuple(variables)


class Protection(NamedTuple):
    """The security that an established connection has. `session` is None without TLS."""

    options: TlsOptions
    session: ssl.SSLObject | None
    login: Login
    is_unix_socket: bool

    def unmet(self, variables: tuple[Variable, ...]) -> list[str]:
        """Return the names of the variables that ask for more than the connection has."""
        return [variable.name for variable in variables if not self._meets(variable)]

    def warn_of_unmet(self, variables: tuple[Variable, ...], where: str) -> None:
        """Issue one warning that names all unmet variables."""
        if names := self.unmet(variables):
            warn(
                f"the connection to {where} does not meet {' and '.join(names)}: "
                "set TXNDB_LIBPQ_ENV=1 to enforce libpq's variables, or TXNDB_LIBPQ_ENV=0 to ignore them"
            )

    def _meets(self, variable: Variable) -> bool:
        try:
            value = variable.checked_value()
        except VariableError:
            return False
        if variable.keyword == "require_auth":
            return self.login.method in allowed_auth_methods(value)
        if variable.keyword == "channel_binding":
            return value != "require" or self.login.is_bound
        if self.is_unix_socket or self.options.sslmode == "disable":  # libpq would not use TLS either.
            return True
        return self._meets_tls_parameter(variable.keyword, value)

    def _meets_tls_parameter(self, keyword: str, value: str) -> bool:
        session = self.session
        match keyword, value:
            case "sslmode", "require":
                return session is not None
            case "sslmode", "verify-ca":
                return session is not None and session.context.verify_mode == ssl.CERT_REQUIRED
            case "sslmode", "verify-full":
                return session is not None and session.context.check_hostname
            case "ssl_min_protocol_version", _:
                return session is not None and (session.version() or "") >= value
            case "sslcrldir", _:
                return False
        if keyword in DEFAULT_FILES:
            used = self.options.find_file("", DEFAULT_FILES[keyword])
            return session is not None and used == Path(os.path.expanduser(value))
        return True  # The other parameters and values do not ask for more security than the defaults.
