"""Delays the acquisition of catalog leases, so that DDL revokes leases that are still being acquired (rule D5).

In production, a lost response or a large catalog causes such a delay. In a simulated run without this patch, a lease is
nearly always installed before the next DDL can revoke it.
"""

from __future__ import annotations

import asyncio
from typing import Final

from txndb.cluster.catalogleases.installer import Installer
from txndb.cluster.catalogleases.rows import LeaseRow
from txndb.primitives.ids import Timestamp
from txndb.sim.broken.variants import Variant

_DELAY_S: Final = 0.3
_install = Installer.install


async def _install_late(self: Installer, row: LeaseRow, version: int, at: Timestamp) -> None:
    """Delay every third catalog lease acquisition on each node, staggered by node id."""
    if (row.number + self._node.node) % 3 == 0:
        await asyncio.sleep(_DELAY_S)
    await _install(self, row, version, at)


SLOW_LEASES: Final = (Variant(Installer, "install", _install_late),)
