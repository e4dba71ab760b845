"""The statements BACKUP, RESTORE and SHOW BACKUPS. Each returns the backups that it wrote or read."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from itertools import groupby
from typing import Any, Final

from txndb.errors import DiskFullError, SnapshotTooOldError, TxndbError, sql_error
from txndb.ids import Timestamp, make_timestamp, physical_us
from txndb.sql.backup.archive import Archive, BackupTarget, BadFileError, Manifest
from txndb.sql.backup.backup import BackupJob, is_copied
from txndb.sql.backup.protected_timestamps import ProtectedTimestamp, ProtectedTimestamps
from txndb.sql.backup.restore import RestoreJob
from txndb.sql.backup.selection import Selection
from txndb.sql.catalog.activity import CopyProgress
from txndb.sql.catalog.descriptors import DatabaseDesc, SequenceDesc, TableDesc
from txndb.sql.catalog.inheritance import hierarchy_of
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.store import load_catalog
from txndb.sql.commands.concurrent_index import ddl_context
from txndb.sql.ddl.recursion.clones import follow_parents
from txndb.sql.parse import ast
from txndb.sql.parse.backuptree import BackupStatement
from txndb.sql.session.api import ColumnInfo, Result, text_columns
from txndb.sql.session.block import Block, reading
from txndb.sql.session.planning.asof import as_of_timestamp
from txndb.sql.session.planning.source import Source
from txndb.sql.session.session import Session
from txndb.sql.types.core import INT8, TIMESTAMPTZ
from txndb.sql.types.datetime.calendar import UNIX_EPOCH_US
from txndb.sql.types.representations import NAME_BYTES_MAX
from txndb.versions import Since

_COLUMNS: Final = (
    *text_columns("name", "kind", "target"),
    *(ColumnInfo(name, TIMESTAMPTZ.oid, type_len=8) for name in ("start_time", "end_time")),
    ColumnInfo("bytes", INT8.oid, type_len=8),
)
_OPTIONS: Final = {
    "no_hold": ("BACKUP", False),
    "allow_other_cluster": ("BACKUP", False),
    "details": ("SHOW", False),
    "check_files": ("SHOW", False),
    "new_db_name": ("RESTORE DATABASE", True),
    "into_db": ("RESTORE TABLE", True),
    "skip_missing_foreign_keys": ("RESTORE TABLE", False),
}
"""For each option: the statement that accepts it, and whether it takes a value."""
_TAKE_FULL: Final = "Take a full backup: BACKUP … INTO without LATEST IN."
_RESTORE_ANOTHER: Final = (
    "Put the file back from a copy, or restore a backup that does not need it: SHOW BACKUPS (txndb backup list) has "
    "the times for AS OF SYSTEM TIME (--at)."
)
_REPLACE: Final = "Put the file back from a copy, or take a full backup and then delete the older ones."


async def run(session: Session, node: BackupStatement, _s: Source, params: Any, _b: Block | None) -> Result:
    """Run BACKUP, RESTORE or SHOW BACKUPS."""
    for name, value in node.options:
        statement, valued = _OPTIONS.get(name, ("none", False))
        if not f"{node.verb} {node.kind}".startswith(statement):
            raise sql_error("42601", f'this statement has no option "{name}"')
        if valued != bool(value):
            raise sql_error("42601", f'option "{name}" {"needs a" if valued else "takes no"} value')
    if node.verb != "SHOW" and session.services.kv.version_in_use < Since.BACKUPS:
        raise sql_error("0A000", f"{node.verb} needs all members of the cluster to run this release")
    progress = session.context.info.copying = CopyProgress(node.verb.lower().replace("show", "verify"))
    try:
        archive = Archive(await session.services.admin.open_location(node.location), progress)
        if node.verb == "BACKUP":
            found = [await _back_up(session, node, archive)]
        elif node.verb == "RESTORE":
            found = await _restore(session, node, archive, params)
        else:
            found = [backup async for backup in archive.intact(await _require_names(archive))]
            await archive.note_broken_chains(found)
            if "check_files" in dict(node.options) or not found:
                await archive.verify(found)
    except BadFileError as bad:
        bad.hint = _RESTORE_ANOTHER if node.verb == "RESTORE" else _REPLACE
        raise
    finally:
        session.context.info.copying = None
    for name, error in archive.faults.items():
        session.notice("WARNING", error.code, f'backup "{name}" cannot be used: {error.message}')
    for name in archive.unfinished if node.verb != "BACKUP" else ():
        hint = "It is still running, or it failed, or an earlier release wrote it and the manifest was lost."
        session.notice("WARNING", "58P01", f'backup "{name}" has no manifest', hint)
    if node.verb != "BACKUP" and "details" not in dict(node.options):
        for cluster, some in groupby(found, key=lambda backup: backup.cluster):
            session.notice(
                "NOTICE", "00000", f'the backups from "{next(some).name}" on are of cluster {cluster}'
            )
    shown = columns(node)
    return Result(node.verb, shown, [_row(backup)[: len(shown)] for backup in found])


def columns(node: BackupStatement) -> tuple[ColumnInfo, ...]:
    """The columns of the statement's result."""
    return (*_COLUMNS, *text_columns("cluster_id")) if "details" in dict(node.options) else _COLUMNS


def _row(backup: Manifest) -> tuple[Any, ...]:
    times = (physical_us(Timestamp(at)) - UNIX_EPOCH_US for at in (backup.since, backup.at))
    kind, size = "incremental" if backup.base else "full", sum(file.size for file in backup.files)
    return backup.name, kind, backup.target.text, *times, size, backup.cluster


async def _require_names(archive: Archive) -> list[str]:
    names = await archive.names()
    if not names:
        raise sql_error("58P01", f"there is no backup in {archive.location.address}")
    return names


def _name_prefix(at: int) -> str:
    """Return the prefix of the name of a backup taken at time `at`."""
    when = datetime(1970, 1, 1, tzinfo=UTC) + timedelta(microseconds=physical_us(Timestamp(at)))
    return f"{when:%Y%m%dT%H%M%S.%f}Z"


def _find_table(catalog: Catalog, database: str, path: Sequence[str], name: ast.Name) -> TableDesc | None:
    """Look up a table by [[database.]schema.]table."""
    found = catalog.database(name.parts[0] if len(name.parts) > 2 else database)
    for schema_name in name.parts[-2:-1] or [one for one in path if not one.startswith("pg_temp")]:
        schema = found and catalog.schema(schema_name, found.id)
        if found and schema and (table := catalog.table(found.id, name.name, schema.id)):
            return table
    return None


# --- BACKUP


def _target(session: Session, node: BackupStatement, catalog: Catalog, base: Manifest | None) -> BackupTarget:
    """Resolve the target. An incremental backup covers the objects of its base, even if dropped, and those named
    now."""
    info, before = session.context.info, base.target if base else BackupTarget()
    databases, tables = set(before.databases), set(before.tables)
    for name in node.names:
        if node.kind == "DATABASE" and (database := catalog.database(str(name))):
            databases.add(database.id)
        elif node.kind == "TABLE" and (table := _find_table(catalog, info.database, info.search_path, name)):
            databases.add(table.database_id)
            tables.update(one.id for one in hierarchy_of(catalog, table))
        elif base is None:
            code = "3D000" if node.kind == "DATABASE" else "42P01"
            raise sql_error(code, f'{node.kind.lower()} "{name}" does not exist', position=name.pos)
    text = f"{node.kind} {', '.join(sorted(map(str, node.names)))}".strip()
    return BackupTarget(text, tuple(sorted(databases)), tuple(sorted(tables)))


async def _latest(archive: Archive, node: BackupStatement, cluster: str) -> Manifest | None:
    """The latest backup that is intact, after checking that this cluster may write the next one."""
    names = await (_require_names(archive) if node.latest else archive.names())
    async for last in archive.intact(names[::-1]):
        if last.cluster != cluster and (node.latest or "allow_other_cluster" not in dict(node.options)):
            raise sql_error(
                "55000",
                f"the latest backup in {archive.location.address} is of cluster {last.cluster}, "
                f"and this is cluster {cluster}",
                hint="A new backup would be restored in its place. Choose another location, or take a full backup "
                "WITH allow_other_cluster (txndb backup create --allow-other-cluster).",
            )
        if not node.latest or await archive.is_restorable(last):
            return last
    if node.latest:
        raise sql_error("58030", f"no backup in {archive.location.address} is intact", hint=_TAKE_FULL)
    return None


async def _back_up(session: Session, node: BackupStatement, archive: Archive) -> Manifest:
    services, kv = session.services, session.services.kv
    last = await _latest(archive, node, services.admin.cluster_name)
    base = last if node.latest else None
    with reading(services, None) as block:
        known = (await block.current_catalog()).descriptors.values()
    with suppress(DiskFullError):  # the restored sequences then have a gap
        await services.sequences.return_blocks([one for one in known if isinstance(one, SequenceDesc)])
    now = kv.snapshot()
    catalog = await load_catalog(now, 0)
    # A whole microsecond, so that the time which is shown names exactly this state.
    at = make_timestamp(physical_us(Timestamp(max(now.timestamp or 0, base.at if base else 0))) + 1)
    backup = Manifest(
        cluster_version=kv.version_in_use,
        cluster=services.admin.cluster_name,
        name=f"{_name_prefix(at)}-{services.random_bytes(4).hex()}",
        base=base.name if base else "",
        target=_target(session, node, catalog, base),
        since=base.at if base else at,
        at=at,
    )
    if last is not None and last.target.text != backup.target.text:
        message = f"{archive.location.address} has backups of {last.target.text}, not of {backup.target.text}"
        raise sql_error("55000", message, hint="Give each target a location of its own.")
    holds = ProtectedTimestamps(kv, archive.location.address)
    tables = [one for one in catalog.descriptors.values() if isinstance(one, TableDesc)]
    await _write_unless_disk_full(
        session,
        holds.add(ProtectedTimestamp(at, tuple(t.id for t in tables if not is_copied(backup.target, t)))),
    )
    try:
        await BackupJob(kv, archive, backup).run(base, services.admin.ranges)
    except (TxndbError, asyncio.CancelledError) as error:
        services.host.spawn(_release(holds, at, at), "hold of a failed backup")
        if isinstance(error, SnapshotTooOldError) and base is not None:
            message = "versions since the latest backup were collected: an increment would miss deletions"
            raise sql_error("72000", message, hint=_TAKE_FULL) from None
        raise
    session.guard.defer_interrupts()
    expired = make_timestamp(max(0, physical_us(at) - kv.limits.backup_hold_us))
    await _release(holds, 0, at if "no_hold" in dict(node.options) else at - 1, expired)
    return backup


async def _write_unless_disk_full(session: Session, write: Awaitable[None]) -> None:
    """Await a write, but only warn if the disk is full: a full disk must not prevent a backup."""
    try:
        await write
    except TxndbError as error:
        if error.code != "53100":
            raise
        session.notice(
            "WARNING", error.code, "the disk is full: old versions are not held for the next increment"
        )


async def _release(holds: ProtectedTimestamps, first: int, last: int, expired: int = 0) -> None:
    with suppress(TxndbError):  # they also expire on their own
        await holds.release(first, last, expired=expired)


# --- RESTORE


async def _find_covering_backup(archive: Archive, at: int | None) -> Manifest:
    names = await _require_names(archive)
    if at is None:
        return await archive.manifest(names[-1])  # do not fall back to an earlier backup, which lacks commits
    async for found in archive.intact([name for name in names if name >= _name_prefix(at)]):
        if found.since <= at:
            return found
    for error in archive.faults.values():
        raise error
    hint = "SHOW BACKUPS lists the times that are covered. A full backup covers its own time only."
    raise sql_error("22023", "no backup covers that time", hint=hint)


async def _restore(session: Session, node: BackupStatement, archive: Archive, params: Any) -> list[Manifest]:
    if session.context.reads_only:
        raise sql_error("25006", "cannot execute RESTORE in a read-only transaction")
    at = as_of_timestamp(session.services, session.env, node.as_of, params) if node.as_of else None
    last = await _find_covering_backup(archive, at)
    if last.cluster_version > session.services.kv.version_in_use:
        raise sql_error("0A000", f"the backup needs cluster version {last.cluster_version}")
    chain = await archive.chain(last)
    job = RestoreJob(archive, chain, at or last.at)
    source = await job.read_catalog(session.services.virtual)

    async def work(block: Block) -> None:
        c = await ddl_context(session, block, "RESTORE")
        selection = Selection(source, c.catalog)
        if node.kind == "TABLE" or (node.kind == "CLUSTER" and last.target.tables):
            _select_tables(selection, node, _tables(session, node, source, last.target), source, c.catalog)
        else:
            _select_databases(selection, node, source, last.target)
        before = c.catalog
        await job.run(c, selection)
        await follow_parents(c, before, node, cascade=False)  # some tables have lost their parents
        block.set_catalog(c.catalog)

    await session.transactions.autocommit(work)
    return chain


def _select_databases(
    selection: Selection, node: BackupStatement, source: Catalog, target: BackupTarget
) -> None:
    new_name = dict(node.options).get("new_db_name")
    if new_name and (len(node.names) > 1 or len(new_name.encode()) > NAME_BYTES_MAX):
        raise sql_error(
            "42601", f"new_db_name is the name of one database, of at most {NAME_BYTES_MAX} bytes"
        )
    if not node.names and not target.databases:
        selection.add_roles()
    for name in list(map(str, node.names)) or [one.name for one in source.databases()]:
        database = source.database(name)
        if database is None or target.tables:
            raise sql_error("3D000", f'database "{name}" is not in the backup, which is of {target.text}')
        selection.add_database(database, new_name or name)


def _tables(
    session: Session, node: BackupStatement, source: Catalog, target: BackupTarget
) -> list[TableDesc]:
    if not node.names:
        return _with_children(
            source, target, [one for one in map(source.by_id, target.tables) if isinstance(one, TableDesc)]
        )
    info, databases, found = session.context.info, source.databases(), []
    for name in node.names:
        table = _find_table(
            source, databases[0].name if len(databases) == 1 else info.database, info.search_path, name
        )
        if table is None or not is_copied(target, table):
            raise sql_error("42P01", f'table "{name}" is not in the backup', position=name.pos)
        found.append(table)
    return _with_children(source, target, found)


def _with_children(source: Catalog, target: BackupTarget, tables: list[TableDesc]) -> list[TableDesc]:
    found = {one.id: one for table in tables for one in hierarchy_of(source, table)}
    for table in found.values():
        if not is_copied(target, table):
            raise sql_error("42P01", f'table "{table.name}" is not in the backup')
    return list(found.values())


def _select_tables(
    selection: Selection, node: BackupStatement, tables: list[TableDesc], source: Catalog, here: Catalog
) -> None:
    if len({table.database_id for table in tables}) != 1:
        raise sql_error("22023", "RESTORE needs tables that are in the backup, all of one database")
    options, database = dict(node.options), source.by_id(tables[0].database_id)
    assert isinstance(database, DatabaseDesc)
    name = options.get("into_db") or database.name
    into = here.database(name)
    if into is None:
        hint = "Create it, or name another: WITH into_db = '…'."
        raise sql_error("3D000", f'database "{name}" does not exist', hint=hint)
    selection.add_tables(tables, into, skip_foreign_keys="skip_missing_foreign_keys" in options)
