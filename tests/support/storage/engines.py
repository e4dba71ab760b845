"""Opens the storage engines by name. Each is imported on demand, so that the others are tested where it is missing."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

from tests.support.skips import Capability, is_available
from txndb.storage.engine import Engine, WriteBatch

DISK_ENGINES = ["rocks", "sqlite"]


def installed_disk_engines() -> list[str]:
    return DISK_ENGINES if is_available(Capability.ROCKSDICT) else ["sqlite"]


def open_engine(
    name: str, path: Path, on_read_failure: Callable[[BaseException], None] = lambda error: None
) -> Engine:
    if name == "rocks":
        from txndb.storage.rocks.engine import RocksEngine

        return RocksEngine(str(path), on_read_failure)
    if name == "sqlite":
        from txndb.storage.sqlite.engine import SqliteEngine

        return SqliteEngine(str(path), on_read_failure)
    from txndb.storage.memory import MemoryEngine

    assert name == "memory"
    return MemoryEngine()


def write(engine: Engine, *ops: tuple[Any, ...]) -> None:
    """Write one batch of ("put", key, value), ("delete", key) and ("delete_range", start, end) operations."""
    batch = WriteBatch()
    for name, *arguments in ops:
        getattr(batch, name)(*arguments)
    engine.write(batch)
