"""Continuous backups and standbys: deliberately broken variants that tests must detect."""

from __future__ import annotations

from collections.abc import AsyncIterator, Collection
from contextlib import suppress
from typing import Any, Final

from txndb.cluster.catalogleases import shares
from txndb.encoding.locations import IndexLocation
from txndb.exceptions import TxndbError
from txndb.sim.broken.variants import Variant
from txndb.sql.backup.archive import Archive, BadFileError, Manifest
from txndb.sql.backup.backup import BackupCopy
from txndb.sql.backup.coverage import increments_after
from txndb.sql.backup.links import HistoryName, links_among
from txndb.sql.backup.parts import Position
from txndb.sql.job_types.standby import steps
from txndb.sql.job_types.standby.changed_rows import ChangedRows
from txndb.sql.job_types.standby.promotion import _Promotion
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.shared.site_role import SiteRole
from txndb.sql.session.transactions import Transactions
from txndb.storage.history import HistoryPage
from txndb.txn.api import Txn
from txndb.txn.run import run

_read_page = BackupCopy._read_page
_catch_up = _Promotion._catch_up
_new_block = Transactions.new_block


async def _read_only_changes(
    self: BackupCopy, known: Collection[IndexLocation], start: Position, end: bytes
) -> HistoryPage:
    """Break rule J18: an increment has only the changes of an index that enters the catalog."""
    is_increment = self._backup.since < self._backup.at
    return await _read_page(self, [start.index] if is_increment else known, start, end)


async def _commit_rows_alone(self: ChangedRows) -> None:
    """Break rule J19: a step's rows commit before its position."""

    async def write(txn: Txn) -> None:
        txn.put_all(self._writes)
        await txn.commit()

    await run(self._block.services.kv, write)
    self._writes, self._table_ids = {}, {}


async def _skip_damaged(archive: Archive, history: HistoryName, position: int) -> AsyncIterator[Manifest]:
    """Break rule J20: a standby goes on with the increment after one that it cannot read."""
    try:
        async for backup in increments_after(archive, history, position):
            position = backup.at
            yield backup
    except BadFileError:
        later = [link for link in links_among(await archive.names(), history) if link.since > position]
        if not later:
            raise
        yield await archive.manifest(later[0].name)


async def _try_to_catch_up(self: _Promotion, *arguments: Any) -> None:
    """Break rule J21: a plain promotion goes on although it could not read the location."""
    with suppress(TxndbError):
        await _catch_up(self, *arguments)


def _writable_block(self: Transactions, **options: Any) -> Block:
    """Break rule J22: a client's transaction may write on a standby, as a step does."""
    return _new_block(self, **options | {"writes_on_standby": True})


VARIANTS: Final[dict[str, list[Variant]]] = {
    "J18": [Variant(BackupCopy, "_read_page", _read_only_changes)],
    "J19": [Variant(ChangedRows, "_flush", _commit_rows_alone)],
    "J20": [Variant(steps, "increments_after", _skip_damaged)],
    "J21": [Variant(_Promotion, "_catch_up", _try_to_catch_up)],
    "J22": [
        Variant(Transactions, "new_block", _writable_block),
        Variant(SiteRole, "on_catalog", lambda self, catalog: None),
    ],
    "J23": [Variant(shares, "ALL_WRITERS", "nobody")],
}
