"""What a node knows of whether its cluster is a standby (rule J22).

This only decides whether a new transaction begins as a snapshot, and what sessions report. It may be out of date while
the node has no catalog lease. No safety depends on it, because a read-write transaction gets no lease on a standby's
catalog (`CatalogUse`).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from txndb.sql.catalog.snapshot import Catalog

SITE_ROLE_CHANNEL: Final = "site role"
"""Tells idle nodes of a demotion or a promotion. Its notifications belong to no database."""


class SiteRole:
    """Follows the newest catalog that the node has read."""

    def __init__(self, on_change: Callable[[bool], None]) -> None:
        """`on_change` is called with `is_standby` after a demotion or a promotion."""
        self.is_standby = False
        self._version = 0
        self._on_change = on_change

    def on_catalog(self, catalog: Catalog) -> None:
        """Take note of a committed catalog of any version."""
        if catalog.version <= self._version:
            return
        self._version = catalog.version
        if self.is_standby != (catalog.standby is not None):
            self.is_standby = not self.is_standby
            self._on_change(self.is_standby)
