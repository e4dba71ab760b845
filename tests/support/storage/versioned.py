"""Creates storage engines that store current rows separately from their MVCC history, as in a new cluster."""

from __future__ import annotations

from txndb.storage.engine import Engine
from txndb.storage.versioned import VersionedEngine


def migrated(physical: Engine) -> VersionedEngine:
    engine = VersionedEngine(physical)
    while not engine.is_migrated:
        engine.migrate(1000)
    return engine
