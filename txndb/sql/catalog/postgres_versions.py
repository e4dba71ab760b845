"""The versions of PostgreSQL that a session can behave as. The setting `txndb.compatibility` selects one at login."""

from __future__ import annotations

from typing import Final

import msgspec

COMPATIBILITY: Final = "txndb.compatibility"


class PostgresVersion(msgspec.Struct, frozen=True):
    major: int
    defaults: dict[str, str]
    """The defaults that replace those of `settings.tables`. A value that is set anywhere else overrides them."""
    has_snapshot_isolation: bool
    """Whether REPEATABLE READ is snapshot isolation, instead of serializable."""


POSTGRES_15: Final = PostgresVersion(major=15, defaults={}, has_snapshot_isolation=False)
POSTGRES_18: Final = PostgresVersion(
    major=18,
    defaults={
        "default_transaction_isolation": "read committed",
        "effective_io_concurrency": "16",
        "server_version": "18.0",
        "server_version_num": "180000",
        "txndb.reader_yield_after": "100",
    },
    has_snapshot_isolation=True,
)
POSTGRES_VERSIONS: Final = {"postgres15": POSTGRES_15, "postgres18": POSTGRES_18}
"""The versions, by their value of the setting."""
BY_MAJOR: Final = {version.major: version for version in POSTGRES_VERSIONS.values()}
