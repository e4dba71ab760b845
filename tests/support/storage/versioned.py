"""Creates storage engines that keep live rows apart, as those of a new cluster do."""

from __future__ import annotations

from txndb.storage.engine import Engine
from txndb.storage.versioned import VersionedEngine


def migrated(physical: Engine) -> VersionedEngine:
    engine = VersionedEngine(physical)
    while not engine.is_migrated:
        engine.migrate(1000)
    return engine
