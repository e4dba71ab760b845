"""Finds and drops what a test has created in a cluster, so that each seed of an exploration begins alike."""

from __future__ import annotations

from typing import Final

from txndb.client.connection import Connection

_USER_SCHEMAS: Final = "SELECT oid, nspname FROM pg_namespace WHERE nspname !~ '^(pg_|information_schema$)'"
_TOP_LEVEL: Final = {
    "DATABASE": "SELECT datname FROM pg_database WHERE datname !~ '^(defaultdb|postgres|template[01])$'",
    "PUBLICATION": "SELECT pubname FROM pg_publication",
    "EXTENSION": "SELECT extname FROM pg_extension WHERE extname <> 'plpgsql'",
    "SCHEMA": f"SELECT nspname FROM ({_USER_SCHEMAS}) s",
    "TABLESPACE": "SELECT spcname FROM pg_tablespace WHERE spcname !~ '^pg_'",
    "ROLE": "SELECT rolname FROM pg_roles WHERE rolname !~ '^(pg_|root$|postgres$)'",
}
"""The queries for the objects that contain all others, in an order in which they can be dropped."""
_IN_PUBLIC: Final = {
    "RELATION": "SELECT relname FROM pg_class WHERE relnamespace = to_regnamespace('public') AND relkind <> 'i'",
    "FUNCTION": "SELECT proname FROM pg_proc WHERE pronamespace = to_regnamespace('public')",
    "TYPE": "SELECT typname FROM pg_type WHERE typnamespace = to_regnamespace('public')",
}


def describe_any_object(connection: Connection) -> str:
    """Name an object that a new cluster lacks, or return "" if there is none."""
    for kind, query in (_TOP_LEVEL | _IN_PUBLIC).items():
        for (name,) in connection.execute(query).fetchall():
            if (kind, name) != ("SCHEMA", "public"):
                return f'{kind.lower()} "{name}"'
    return ""


def drop_all_objects(connection: Connection) -> None:
    """Drop everything that `describe_any_object` could name. The connection must be in autocommit mode."""
    for kind, query in _TOP_LEVEL.items():
        for (name,) in connection.execute(
            f"SELECT quote_ident(name) FROM ({query}) objects (name)"
        ).fetchall():
            if kind == "ROLE":
                connection.execute(f"DROP OWNED BY {name}")
            cascade = "CASCADE" if kind in ("EXTENSION", "SCHEMA") else ""
            connection.execute(f"DROP {kind} IF EXISTS {name} {cascade}")
    connection.execute("CREATE SCHEMA public; GRANT USAGE ON SCHEMA public TO PUBLIC")
