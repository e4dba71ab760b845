"""The format of the SQLite engine's database file, and how to connect to it.

Plain SQLite has no checksums, and returns the contents of a damaged page as data. The engine therefore uses SQLite3
Multiple Ciphers, which authenticates each page together with its number. That detects changed, zeroed and misplaced
pages, in the database and in its write-ahead log. The key is a constant, so it does not keep the data secret.

The tables are:
- `pairs` has all keys. About one row in every `SAMPLE_BYTES` has a `weight`, which is the size of the rows that it
  stands for. The index `samples` lists those rows, so the size of a span can be estimated without reading it.
- `large_values` has the values that would not fit into a page of `pairs`, where they are NULL instead. A search in
  `pairs` would otherwise load every large value whose key it compares.
- `deleted_spans` lists the spans whose rows have been deleted, but not yet removed from the other tables.

The header's `user_version` is the format, and its `application_id` is the number of the last commit (`copies`).
"""

from __future__ import annotations

import errno
import os
import threading
from pathlib import Path
from typing import Final

import apsw

from txndb.exceptions import CorruptionError, StoreError, TxndbError
from txndb.host.platform import sync_directory

DATABASE_NAME: Final = "store.db"
FORMAT: Final = 1
PAGE_BYTES: Final = 8192
INLINE_BYTES_MAX: Final = 1990
"""A page of `pairs` holds a row entirely if its key and value have at most this size."""
SAMPLE_BYTES: Final = 16 * 1024

_HOOKS_LOCK: Final = threading.Lock()
_CIPHER: Final = {"cipher": "aegis", "algorithm": "aegis-256", "key": "raw:" + "00" * 31 + "01"}
_SETTINGS: Final = """
    PRAGMA synchronous = NORMAL;
    PRAGMA fullfsync = ON;
    PRAGMA checkpoint_fullfsync = ON;
    PRAGMA secure_delete = OFF;
    PRAGMA temp_store = MEMORY;
    PRAGMA wal_autocheckpoint = 0;
"""
_SCHEMA: Final = f"""
    PRAGMA page_size = {PAGE_BYTES};
    PRAGMA auto_vacuum = FULL;
    BEGIN;
    PRAGMA user_version = {FORMAT};
    CREATE TABLE pairs (key BLOB PRIMARY KEY, value BLOB, weight INTEGER) WITHOUT ROWID;
    CREATE INDEX samples ON pairs (key, weight) WHERE weight IS NOT NULL;
    CREATE TABLE large_values (key BLOB UNIQUE, value BLOB);
    CREATE TABLE deleted_spans (start_key BLOB, end_key BLOB);
    COMMIT;
"""


def connect(path: Path) -> apsw.Connection:
    """Open the existing database file `path`."""
    connection = _open(path)
    try:
        connection.execute(_SETTINGS).fetchall()
        if (stored_format := connection.pragma("user_version")) != FORMAT:
            raise StoreError(
                f"cannot open the store in {path.parent}: it has format {stored_format}, and this release of txndb "
                f"reads only format {FORMAT}",
                hint="Use the release that wrote it, or a later one.",
            )
    except BaseException:
        connection.close()
        raise
    return connection


def create(path: Path) -> None:
    """Create the database file `path`, atomically and durably."""
    unfinished = _unfinished_path(path)
    for leftover in [*path.parent.glob(log_path(path).name), *path.parent.glob(f"{unfinished.name}*")]:
        leftover.unlink()
    copy_record_path(path).unlink(missing_ok=True)
    unfinished.touch(0o600)  # SQLite gives its other files the mode of this one.
    connection = _open(unfinished)
    try:
        connection.execute(_SCHEMA).fetchall()
        connection.pragma("journal_mode", "wal")
    finally:
        connection.close()
    log_path(path).touch(0o600)
    sync_directory(path.parent)
    os.replace(unfinished, path)
    sync_directory(path.parent)


def exists(path: Path) -> bool:
    """Return whether the database file `path` has been created. Raise `CorruptionError` if it or its log is lost.

    The log is never deleted. SQLite would take a missing one for empty, and so forget the commits in it.
    """
    if path.exists() == log_path(path).exists():
        return path.exists()
    if not path.exists() and _unfinished_path(path).exists():
        return False
    raise damaged(path.parent, f"{log_path(path) if path.exists() else path} is missing")


def log_path(path: Path) -> Path:
    """Return the write-ahead log of the database file `path`."""
    return path.with_name(f"{path.name}-wal")


def copy_record_path(path: Path) -> Path:
    """Return the file that says how far the log of the database file `path` has been copied."""
    return path.with_name(f"{path.name}-copied")


def _unfinished_path(path: Path) -> Path:
    return path.with_name(f"{path.name}.new")


def _open_without_hooks(path: Path) -> apsw.Connection:
    """Open a connection without the program's `apsw.connection_hooks`, which would read the file before its key is set,
    and change its settings. Connections that other threads open meanwhile still get them.
    """
    own_thread = threading.get_ident()

    def run_hooks_elsewhere(connection: apsw.Connection) -> None:
        if threading.get_ident() != own_thread:
            for hook in hooks:
                hook(connection)

    with _HOOKS_LOCK:
        hooks = apsw.connection_hooks
        apsw.connection_hooks = [run_hooks_elsewhere] if hooks else hooks
        try:
            return apsw.Connection(str(path), flags=apsw.SQLITE_OPEN_READWRITE)
        finally:
            apsw.connection_hooks = hooks


def _open(path: Path) -> apsw.Connection:
    connection = _open_without_hooks(path)
    # SQLite would ignore an error in that checkpoint, and would also run it after a failed sync (rule P1).
    connection.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)
    for name, value in _CIPHER.items():
        if connection.pragma(name, value) is None:
            connection.close()
            raise StoreError(
                f"cannot open the store in {path.parent}: the module apsw cannot detect damaged pages, because "
                "another package has replaced that of apsw-sqlite3mc. "
                "Run `pip install --force-reinstall apsw-sqlite3mc`"
            )
    return connection


def convert_error(error: apsw.Error | OSError, directory: Path, failure: str) -> TxndbError:
    """Return a `CorruptionError` if the store is damaged, or else a `StoreError` that begins with `failure`."""
    if isinstance(error, apsw.CorruptError | apsw.NotADBError):
        return damaged(directory, f"{error} in {directory / DATABASE_NAME}")
    return StoreError(f"{failure}: {describe(error)}")


def describe(error: BaseException) -> str:
    """Return an error's message. A full disk gets the system's words, as in the node's other messages."""
    return os.strerror(errno.ENOSPC) if isinstance(error, apsw.FullError) else str(error)


def damaged(directory: Path, damage: str) -> CorruptionError:
    return CorruptionError(
        f"the store in {directory} is damaged: Corruption: {damage}",
        hint="Replace this node by a new one; its ranges have other replicas.",
    )
