"""The view `txndb_internal.dropped_objects`: the tables and databases that were recently dropped or truncated.

Nothing is stored for it. It compares the old versions of descriptors, so it ends where the history does.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Final

from txndb.primitives.datum import Datum
from txndb.primitives.ids import Timestamp, physical_us
from txndb.sql.catalog.descriptors import DatabaseDesc, RoleDesc, SchemaDesc, TableDesc
from txndb.sql.catalog.history import DescriptorVersion, descriptor_versions, history_start
from txndb.sql.catalog.replacements import Truncation, read_replacement
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.temporary import PREFIX
from txndb.sql.catalog.virtual import INTERNAL, SessionInfo, VirtualColumn, VirtualTable
from txndb.sql.types.core import TEXT, TIMESTAMPTZ
from txndb.sql.types.datetime.calendar import UNIX_EPOCH_US
from txndb.sql.types.text.strings import quote_ident
from txndb.txn.api import KV

_COLUMNS: Final = {
    "action": TEXT,
    "database_name": TEXT,
    "schema_name": TEXT,
    "table_name": TEXT,
    "owner": TEXT,
    "dropped_at": TIMESTAMPTZ,
    "restore_time": TEXT,
    "restore_statement": TEXT,
}
Row = tuple[Datum, ...]


def dropped_objects_table(kv: KV) -> VirtualTable:
    columns = tuple(VirtualColumn(name, type_.oid) for name, type_ in _COLUMNS.items())
    return VirtualTable(
        "dropped_objects",
        INTERNAL,
        columns,
        lambda *_: (),
        stored_rows=partial(_rows, kv),
        checks_privileges=True,
    )


class _Names:
    """The names that databases, permanent schemas and roles have had."""

    def __init__(self) -> None:
        self._by_id: dict[int, list[tuple[Timestamp | None, str]]] = {}

    def note(self, version: DescriptorVersion) -> None:
        named = version.descriptor
        if isinstance(named, SchemaDesc) and named.name.startswith(PREFIX):
            return
        is_last_with_name = version.successor is None or version.successor.name != named.name
        if isinstance(named, DatabaseDesc | SchemaDesc | RoleDesc) and is_last_with_name:
            self._by_id.setdefault(named.id, []).append((version.until, named.name))

    def at(self, object_id: int, timestamp: int) -> str:
        """Return an object's name at a timestamp, or "" if it had been dropped."""
        oldest_first = reversed(self._by_id.get(object_id, ()))
        return next((name for until, name in oldest_first if until is None or timestamp < until), "")


async def _rows(kv: KV, catalog: Catalog, info: SessionInfo, *_: object) -> AsyncIterator[list[Row]]:
    """Yield the rows for the objects that the user owned."""
    view = kv.snapshot()
    since = await history_start(kv, view.fix())
    names = _Names()
    async for version in descriptor_versions(view, since):
        names.note(version)
    checker = info.acl_checker(catalog)
    async for version in descriptor_versions(view, since):
        lost, until = version.descriptor, version.until
        if (
            until is None
            or not isinstance(lost, TableDesc | DatabaseDesc)
            or not checker.acts_for(lost.owner_id)
        ):
            continue
        if action := await _action(kv, version, until, names):
            yield [_row(action, lost, until, names, kv.clock.time.offset_us)]


async def _action(kv: KV, version: DescriptorVersion, until: Timestamp, names: _Names) -> str:
    """Return the command that ended a state of a table or database, or "" if the view does not list it."""
    lost, successor = version.descriptor, version.successor
    if not isinstance(lost, TableDesc):
        return "" if successor else "DROP DATABASE"
    if not (names.at(lost.schema_id, until - 1) and names.at(lost.database_id, until)):
        return ""  # It was temporary, or went with its database.
    if not isinstance(successor, TableDesc):
        return "DROP MATERIALIZED VIEW" if lost.query else "DROP TABLE"
    if successor.primary.id == lost.primary.id:
        return ""
    return (
        "TRUNCATE"
        if isinstance(await read_replacement(kv.snapshot(until), lost.row_location), Truncation)
        else ""
    )


def restore_time(timestamp: Timestamp, offset_us: int) -> str:
    """Return a timestamp as text for AS OF SYSTEM TIME. `offset_us` is the offset of database time (rule T9)."""
    moment = datetime(1970, 1, 1, tzinfo=UTC) + timedelta(microseconds=physical_us(timestamp) - offset_us)
    return f"{moment:%Y-%m-%d %H:%M:%S.%f}+00"


def _row(action: str, lost: TableDesc | DatabaseDesc, until: Timestamp, names: _Names, offset_us: int) -> Row:
    before = Timestamp(until - 1)
    time = restore_time(before, offset_us)
    path: list[str | None] = [lost.name, None, None]
    if isinstance(lost, TableDesc):
        path = [names.at(lost.database_id, before), names.at(lost.schema_id, before), lost.name]
    target = f"{lost.KIND.name.upper()} {'.'.join(quote_ident(part) for part in path if part)}"
    return (
        action,
        *path,
        names.at(lost.owner_id, before) or None,
        physical_us(until) - offset_us - UNIX_EPOCH_US,
        time,
        f"RESTORE {target} AS OF SYSTEM TIME '{time}'",
    )
