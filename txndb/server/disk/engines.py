"""Chooses the storage engine of a data directory, and records that choice in the directory's entry `engine`.

With RocksDB, `engine` is the directory of its files. With any other engine, it is a file that holds the engine's name,
and the data is in a directory of that name. A release that knows only RocksDB cannot create its directory in place of
that file, so it refuses to start before it has changed anything.
"""

from __future__ import annotations

import sys
from enum import StrEnum
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from txndb.exceptions import StoreError
from txndb.host.platform import MACOS
from txndb.host.wheels import is_left_out

RECORD: Final = "engine"


class DiskEngine(StrEnum):
    """The engines that store data on disk, by their names in `--store`."""

    ROCKSDB = "rocksdb"
    SQLITE = "sqlite"

    @property
    def directory_name(self) -> str:
        return RECORD if self is DiskEngine.ROCKSDB else self.value


def choose_engine(path: Path, requested: str | None = None) -> DiskEngine:
    """Return the engine that the data directory `path` has, or that it gets if it is new.

    Raise `StoreError` if that is not the `requested` one, or is not installed. The advice is part of the message,
    because the traceback of a program with an embedded database may show no hint.
    """
    try:
        engine = _recorded_engine(path)
    except OSError as error:
        raise StoreError(f"cannot use the data directory {path}: {error.strerror}") from None
    if engine is None:
        # On macOS, RocksDB's binding may sync only as far as the drive's cache, which a power loss empties.
        default = DiskEngine.SQLITE if MACOS or is_left_out("rocksdict") else DiskEngine.ROCKSDB
        engine = DiskEngine(requested or default)
    elif requested not in (None, engine):
        raise StoreError(
            f"the data directory {path} was created with --store {engine}, and cannot be opened with --store "
            f"{requested}. Leave out --store. To change the engine, replace the node by a new one, or restore a backup"
        )
    if problem := _why_unavailable(engine):
        raise StoreError(f"cannot open the data directory {path}: {problem}")
    return engine


def _recorded_engine(path: Path) -> DiskEngine | None:
    record = path / RECORD
    if record.is_dir():
        return DiskEngine.ROCKSDB
    if not record.exists():
        is_record_lost = (path / "log").is_dir() and (path / DiskEngine.SQLITE.directory_name).is_dir()
        return DiskEngine.SQLITE if is_record_lost else None
    name = record.read_text("ascii", "replace").strip()
    if name != DiskEngine.SQLITE:
        raise StoreError(
            f"cannot open the data directory {path}: the file {record} names the unknown storage engine {name[:40]!r}. "
            "If a later release of txndb created the directory, use that release"
        )
    return DiskEngine.SQLITE


def _why_unavailable(engine: DiskEngine) -> str:
    """Return why an engine cannot be used and what to do about it, or "" if it can."""
    if engine is DiskEngine.SQLITE:
        if find_spec("apsw") is not None:
            return ""
        return "its engine, SQLite, needs the package apsw-sqlite3mc. Install it with `pip install 'txndb[sqlite]'`"
    if find_spec("rocksdict") is not None:
        return ""
    if not is_left_out("rocksdict"):
        return "its engine, RocksDB, needs the package rocksdict. Install it with `pip install rocksdict`"
    return (
        f"its engine, RocksDB, needs the package rocksdict, which has no wheel for Python {sys.version_info.major}."
        f"{sys.version_info.minor}. Use Python 3.11 to 3.14: create an environment with `python3.14 -m venv DIR` or "
        "`uv venv --seed --python 3.14 DIR`, and install txndb there. A new directory can use SQLite instead, and "
        "takes over existing data by joining the cluster or by restoring a backup"
    )
