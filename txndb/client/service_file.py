"""Reads a named group of connection parameters from libpq's service file, for the parameter `service` and PGSERVICE.

The user's file is searched first, and then `pg_service.conf` in PGSYSCONFDIR. A group begins with `[name]`, and has a
`keyword=value` on each line.
"""

from __future__ import annotations

import os
from collections.abc import Mapping

from txndb.client.errors import InterfaceError
from txndb.host.platform import WINDOWS
from txndb.text.files import decode


def read_service(name: str, *, uses_variables: bool) -> list[tuple[str, str]]:
    """Return the service's (keyword, value) pairs. Raise `InterfaceError` if no file defines it."""
    variables: Mapping[str, str] = os.environ if uses_variables else {}
    paths = [variables.get("PGSERVICEFILE") or _default_path()]
    if directory := variables.get("PGSYSCONFDIR"):
        paths.append(os.path.join(directory, "pg_service.conf"))
    for path in paths:
        if (pairs := _read_group(path, name)) is not None:
            return pairs
    raise InterfaceError(f'the service "{name}" is not defined in {" or ".join(paths)}')


def _default_path() -> str:
    if WINDOWS:
        return os.path.join(os.environ.get("APPDATA", ""), "postgresql", ".pg_service.conf")
    return os.path.expanduser("~/.pg_service.conf")


def _read_group(path: str, name: str) -> list[tuple[str, str]] | None:
    try:
        with open(path, "rb") as file:
            lines = [line.strip() for line in decode(file.read()).split("\n")]
    except FileNotFoundError:
        return None
    except (OSError, UnicodeError) as error:
        raise InterfaceError(f'cannot read the service file "{path}": {error}') from None
    if f"[{name}]" not in lines:
        return None
    first = lines.index(f"[{name}]") + 1
    values: dict[str, str] = {}
    for number, line in enumerate(lines[first:], first + 1):
        if line.startswith("["):
            break
        if not line or line.startswith("#"):
            continue
        keyword, sign, value = line.partition("=")
        if not sign or not keyword.isidentifier() or keyword == "service":
            raise InterfaceError(f'syntax error in the service file "{path}", line {number}')
        values.setdefault(keyword, value)
    return list(values.items())
