"""Finds a password where libpq does: in PGPASSWORD, or else in the password file.

A line of the file is `host:port:database:user:password`, and the first one that matches counts. Each of the first four
fields may be `*`, and a backslash escapes the next character. The file is read at every login, so that a connection
pool picks up a changed password.
"""

from __future__ import annotations

import os
import re
import stat
from typing import Final, NamedTuple

from txndb.client.errors import warn
from txndb.client.target import Target
from txndb.host.platform import WINDOWS
from txndb.text.deferred_pattern import DeferredPattern
from txndb.text.files import decode

_FIELD: Final = r"((?:\\.?|[^:\\])*+)"
_ENTRY: Final = DeferredPattern(":".join([_FIELD] * 5))
_ESCAPE: Final = re.compile(r"\\(.)")
_DEFAULT_SOCKET_DIRECTORIES: Final = ("/tmp", "/run/postgresql", "/var/run/postgresql")
"""The defaults of libpq's common builds, which the host `localhost` also stands for."""


class StoredPassword(NamedTuple):
    password: str = ""
    source: str = ""
    """The variable or the file that has the password."""


def find_password(target: Target, index: int) -> StoredPassword:
    """Return the stored password for the target's host at `index`. It is empty if there is none."""
    if target.uses_variables and (password := os.environ.get("PGPASSWORD")):
        return StoredPassword(password, "PGPASSWORD")
    return find_in_file(target, index)


def find_in_file(target: Target, index: int) -> StoredPassword:
    """Like `find_password`, but look only in the password file."""
    path = os.path.expanduser(target.passfile or _default_path())
    entries = _read_entries(path)
    for host, port in target.advertised_by or (target.passfile_host(index),):
        hosts = (host, "localhost") if host in _DEFAULT_SOCKET_DIRECTORIES else (host,)
        wanted = (hosts, (str(port),), (target.database,), (target.user,))
        for *fields, password in entries:
            if all(map(_matches, fields, wanted)):
                return StoredPassword(_ESCAPE.sub(r"\1", password), f'the file "{path}"')
    return StoredPassword()


def _matches(field: str, values: tuple[str, ...]) -> bool:
    return field == "*" or _ESCAPE.sub(r"\1", field) in values


def _default_path() -> str:
    if WINDOWS:
        return os.path.join(os.environ.get("APPDATA", "~"), "postgresql", "pgpass.conf")
    return "~/.pgpass"


def _read_entries(path: str) -> list[tuple[str, ...]]:
    """Return the five fields of each entry, still escaped. As in libpq, a file that cannot be read has no entries."""
    try:
        mode = os.stat(path).st_mode
        if not stat.S_ISREG(mode):
            warn(f'the password file "{path}" is ignored, because it is not a plain file')
            return []
        if mode & (stat.S_IRWXG | stat.S_IRWXO) and not WINDOWS:
            warn(
                f'the password file "{path}" is ignored, because other users have access: set its mode to 0600'
            )
            return []
        with open(path, "rb") as file:
            text = decode(file.read(), "surrogateescape")
    except (OSError, ValueError):  # ValueError: the path contains a NUL character.
        return []
    lines = [line.rstrip("\r") for line in text.split("\n") if not line.startswith("#")]
    return [entry.groups() for line in lines if (entry := _ENTRY.match(line))]
