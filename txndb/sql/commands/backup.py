"""The statements BACKUP, RESTORE and SHOW BACKUPS.

Each returns a row for every backup that it wrote or read. With the `detached` option it runs in the background, and
returns the id of its job.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import groupby
from typing import Final

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.primitives.ids import make_timestamp, physical_us
from txndb.sql.backup.archive import CONFIGURATION_SINCE, MANIFEST, Archive, BadFileError, Manifest
from txndb.sql.backup.encryption import KEY_OPTION, PASSPHRASE_OPTION, Derivation, Keyring
from txndb.sql.backup.links import name_prefix
from txndb.sql.backup.request import RestoreRequest
from txndb.sql.backup.targets import TargetName, TargetNames
from txndb.sql.catalog.activity import CopyProgress
from txndb.sql.commands.jobs import require_writable
from txndb.sql.job_types.backup_job import BackupDetails, start_backup
from txndb.sql.job_types.restore_job import RestoreDetails, find_covering_backup, start_restore
from txndb.sql.job_types.standby import following
from txndb.sql.parse.ast.backups import BackupStatement, RestoreFromHistory
from txndb.sql.session.api import ColumnInfo, Result, text_columns
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.planning.asof import as_of_timestamp, as_of_wall_us, time_parameters
from txndb.sql.session.planning.source import Source
from txndb.sql.session.session import Session
from txndb.sql.types.core import INT8, TIMESTAMPTZ
from txndb.sql.types.datetime.calendar import UNIX_EPOCH_US
from txndb.sql.types.text.strings import quote_literal

_COLUMNS: Final = (
    *text_columns("name", "kind", "target"),
    *(ColumnInfo(name, TIMESTAMPTZ.oid, type_len=8) for name in ("start_time", "end_time")),
    ColumnInfo("bytes", INT8.oid, type_len=8),
)
_JOB_COLUMNS: Final = (ColumnInfo("job_id", INT8.oid, type_len=8),)
_ALL_STATEMENTS: Final = ("BACKUP", "RESTORE", "SHOW")
_OPTIONS: Final[dict[str, tuple[tuple[str, ...], bool]]] = {
    "no_hold": (("BACKUP",), False),
    "allow_other_cluster": (("BACKUP",), False),
    "unencrypted": (("BACKUP",), False),
    "detached": (("BACKUP", "RESTORE"), False),
    "follow": (("RESTORE CLUSTER",), False),
    "details": (("SHOW",), False),
    "check_files": (("SHOW",), False),
    "new_db_name": (("RESTORE DATABASE",), True),
    "new_table_name": (("RESTORE TABLE",), True),
    "cluster_configuration": (("RESTORE CLUSTER",), False),
    "skip_failed_indexes": (("RESTORE",), False),
    "skip_unmatched_localities": (("RESTORE",), False),
    "into_db": (("RESTORE TABLE",), True),
    "skip_missing_foreign_keys": (("RESTORE TABLE",), False),
    PASSPHRASE_OPTION: (_ALL_STATEMENTS, True),
    KEY_OPTION: (_ALL_STATEMENTS, True),
}
"""For each option: the statements that accept it, and whether it takes a value."""
_RESTORE_ANOTHER: Final = (
    "Put the file back from a copy, or restore a backup that does not need it: SHOW BACKUPS (txndb backup list) has "
    "the times for AS OF SYSTEM TIME (--at)."
)
_REPLACE: Final = "Put the file back from a copy, or take a full backup and then delete the older ones."


async def run(
    session: Session, node: BackupStatement, source: Source, params: Sequence[Datum], _b: Block | None
) -> Result:
    """Run BACKUP, RESTORE or SHOW BACKUPS."""
    archive = await open_archive(session, node)
    params = time_parameters(params, source.param_types, session.env)
    found: list[Manifest] | int
    session.context.info.copying = archive.progress
    try:
        if node.verb == "BACKUP":
            found = await _backup(session, node, archive, params)
        elif "follow" in dict(node.options):
            found = await _follow(session, node, archive)
        elif node.verb == "RESTORE":
            found = await _restore(session, node, archive, params)
        else:
            found = await archive.survey()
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
        session.notice("WARNING", SqlState.UNDEFINED_FILE, f'backup "{name}" has no manifest', hint)
    if isinstance(found, int):
        return Result(node.verb, _JOB_COLUMNS, [(found,)])
    has_foreign_backups = any(backup.cluster != session.services.admin.cluster_name for backup in found)
    if has_foreign_backups and "details" not in dict(node.options):
        for cluster, some in groupby(found, key=lambda backup: backup.cluster):
            session.notice(
                "NOTICE",
                SqlState.SUCCESSFUL_COMPLETION,
                f'the backups from "{next(some).name}" onward were taken by cluster {cluster}',
            )
    shown = columns(node)
    return Result(node.verb, shown, [_row(backup)[: len(shown)] for backup in found])


def columns(node: BackupStatement) -> tuple[ColumnInfo, ...]:
    """The columns of the statement's result."""
    if dict(node.options).keys() & {"detached", "follow"}:
        return _JOB_COLUMNS
    return (*_COLUMNS, *text_columns("cluster_id")) if "details" in dict(node.options) else _COLUMNS


def _row(backup: Manifest) -> tuple[Datum, ...]:
    times = (wall_us - UNIX_EPOCH_US for wall_us in backup.wall_times_us)
    kind = "full" if backup.is_full else "incremental"
    size = sum(file.size for file in backup.files)
    return backup.name, kind, backup.target.text, *times, size, backup.cluster


def check_options(node: BackupStatement) -> None:
    for name, value in node.options:
        statements, valued = _OPTIONS.get(name, ((), False))
        lacks_backup = isinstance(node, RestoreFromHistory) and name not in RestoreRequest._fields
        if lacks_backup or not f"{node.verb} {node.kind}".startswith(statements):
            raise sql_error(SqlState.SYNTAX_ERROR, f'this statement has no option "{name}"')
        if valued != bool(value):
            raise sql_error(
                SqlState.SYNTAX_ERROR, f'option "{name}" {"needs a" if valued else "takes no"} value'
            )
    if sum(name in (PASSPHRASE_OPTION, KEY_OPTION) for name, _ in node.options) > 1:
        raise sql_error(SqlState.SYNTAX_ERROR, f"give only one {PASSPHRASE_OPTION} or {KEY_OPTION}")
    if "unencrypted" in dict(node.options) and dict(node.options).keys() & {PASSPHRASE_OPTION, KEY_OPTION}:
        raise sql_error(
            SqlState.SYNTAX_ERROR, 'option "unencrypted" cannot be given with a passphrase or key'
        )


async def open_archive(session: Session, node: BackupStatement) -> Archive:
    """Check a statement's options, and open its location."""
    check_options(node)
    keyring = Keyring.from_options(dict(node.options))
    progress = CopyProgress(node.verb.lower().replace("show", "verify"))
    location = await session.services.admin.open_location(node.location)
    return Archive(location, progress, keyring)


def describe(node: BackupStatement, archive: Archive, backup_time: str = "") -> str:
    """Return a statement's text for the record of its job, without its passphrase or key."""
    words = [node.verb, *([node.kind, ", ".join(map(str, node.names))] if node.names else [])]
    words += ["FROM" if node.verb == "RESTORE" else "INTO LATEST IN" if node.latest else "INTO"]
    words += [quote_literal(archive.location.address)]
    if backup_time:
        words += ["AS OF SYSTEM TIME", quote_literal(backup_time)]
    options = [
        f"{name} = {quote_literal('redacted' if name in (PASSPHRASE_OPTION, KEY_OPTION) else value)}"
        if value
        else name
        for name, value in node.options
    ]
    return " ".join(words + (["WITH", ", ".join(options)] if options else []))


def _target_names(session: Session, node: BackupStatement) -> TargetNames:
    info = session.context.info
    names = tuple(TargetName(name.parts, name.pos) for name in node.names)
    return TargetNames(node.kind, names, info.database, info.search_path)


async def backup_details(session: Session, node: BackupStatement, archive: Archive) -> BackupDetails:
    options = dict(node.options)
    function = archive.keyring.function
    derivation = Derivation(function, session.services.admin.cluster_name) if function else None
    return BackupDetails(
        location=archive.location.address,
        key=await archive.key_for("", derivation),
        target=_target_names(session, node),
        is_incremental=node.latest,
        no_hold="no_hold" in options,
        allow_other_cluster="allow_other_cluster" in options,
        unencrypted="unencrypted" in options,
    )


async def _backup(
    session: Session, node: BackupStatement, archive: Archive, params: Sequence[Datum]
) -> list[Manifest] | int:
    services = session.services
    details = await backup_details(session, node, archive)
    read_ts = None
    time_text = ""
    if node.as_of is not None:
        read_ts = make_timestamp(physical_us(as_of_timestamp(services, session.env, node.as_of, params)))
        time_text = name_prefix(make_timestamp(physical_us(read_ts) - services.kv.clock.time.offset_us))
    description = describe(node, archive, time_text)
    return await start_backup(
        session, archive, details, description, read_ts, detached="detached" in dict(node.options)
    )


def restore_request(session: Session, node: BackupStatement) -> RestoreRequest:
    options = dict(node.options)
    return RestoreRequest(
        target=_target_names(session, node),
        new_db_name=options.get("new_db_name") or "",
        new_table_name=options.get("new_table_name") or "",
        into_db=options.get("into_db") or "",
        skip_missing_foreign_keys="skip_missing_foreign_keys" in options,
        skip_failed_indexes="skip_failed_indexes" in options,
    )


async def _follow(session: Session, node: BackupStatement, archive: Archive) -> int:
    require_writable(session, "RESTORE")
    options = dict(node.options)
    for name in sorted(options.keys() - {"follow", "detached", PASSPHRASE_OPTION, KEY_OPTION}):
        raise sql_error(SqlState.SYNTAX_ERROR, f'option "{name}" cannot be given with follow')
    if node.as_of is not None:
        raise sql_error(SqlState.SYNTAX_ERROR, "AS OF SYSTEM TIME cannot be given with follow")
    job_id = await following.start_following(session, archive, describe(node, archive))
    if "detached" not in options:
        await following.wait_for_first_step(session.services)
    return job_id


async def _restore(
    session: Session, node: BackupStatement, archive: Archive, params: Sequence[Datum]
) -> list[Manifest] | int:
    require_writable(session, "RESTORE")
    wall_us = as_of_wall_us(session.services, session.env, node.as_of, params) if node.as_of else None
    last, at = await find_covering_backup(archive, wall_us)
    options = dict(node.options)
    # A backup names the version that its node has promised, although the cluster may never get to use that one. Its
    # contents are then older, or else all members of that cluster have made the same promise.
    kv = session.services.kv
    is_own = last.cluster == session.services.admin.cluster_name
    if last.cluster_version > (kv.promised_version if is_own else kv.version_in_use):
        raise sql_error(
            SqlState.FEATURE_NOT_SUPPORTED, f"the backup needs cluster version {last.cluster_version}"
        )
    if "cluster_configuration" in options and not last.has_configuration:
        raise sql_error(
            SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
            f'backup "{last.name}" has no default zone, cluster settings or schedules',
            detail=f"Only backups of a whole cluster have them, since cluster version {CONFIGURATION_SINCE}.",
        )
    details = RestoreDetails(
        location=archive.location.address,
        marker=last.name + MANIFEST,
        key=await archive.key_for(last.name, last.encryption),
        backup=last.name,
        at=at,
        applies_configuration="cluster_configuration" in options,
        skips_unmatched_localities="skip_unmatched_localities" in options,
        **restore_request(session, node)._asdict(),
    )
    description = describe(node, archive, name_prefix(make_timestamp(wall_us)) if wall_us else "")
    return await start_restore(session, archive, last, details, description, detached="detached" in options)
