"""Views of the cluster's session activity: pg_stat_activity, pg_locks, and those of progress."""

from __future__ import annotations

from collections.abc import Iterator
from decimal import Decimal

from txndb.sql.catalog.activity import AdvisoryLock, IndexProgress, SessionState
from txndb.sql.catalog.descriptors import READ_ALL_STATS_ID, TableDesc
from txndb.sql.catalog.oids import oid_of
from txndb.sql.catalog.snapshot import Relation
from txndb.sql.system.relations import Row, View
from txndb.sql.types.datetime.calendar import UNIX_EPOCH_US


def _time(unix_us: int) -> int | None:
    return unix_us - UNIX_EPOCH_US if unix_us else None


def _who(one: SessionState) -> dict[str, object]:
    return {"pid": one.process_id, "datid": one.database_id, "datname": one.database}


def _may_watch(view: View, one: SessionState) -> bool:
    may = view.info.acl_checker(view.catalog)
    return may.acts_for(one.role_id) or may.acts_for(READ_ALL_STATS_ID)


def pg_stat_activity(view: View) -> Iterator[Row]:
    blocking = view.info.survey.blocking()
    awaiting_metadata = view.info.survey.awaiting_metadata()
    for one in view.info.survey.sessions:
        known = _who(one) | {
            "usesysid": one.role_id,
            "usename": one.user,
            "application_name": one.application,
        }
        if not _may_watch(view, one):
            yield known | {"query": "<insufficient privilege>"}
            continue
        wait: tuple[str | None, str | None] = (None, None)
        if one.state != "active":
            wait = ("Client", "ClientRead")
        elif one.is_queued:
            wait = ("LWLock", "Admission")
        elif one.process_id in awaiting_metadata:
            wait = ("Lock", "relation")
        elif blocking[one.process_id]:
            wait = ("Lock", "tuple" if one.wants is None else "advisory")
        address, port = one.client or (None, -1)
        yield known | {
            "client_addr": address,
            "client_port": port,
            "backend_start": _time(one.opened_us),
            "xact_start": _time(one.transaction_us),
            "query_start": _time(one.query_us),
            "state_change": _time(one.changed_us),
            "wait_event_type": wait[0],
            "wait_event": wait[1],
            "state": one.state,
            "query": one.query,
            "backend_type": "walsender" if one.is_walsender else "client backend",
        }


def pg_stat_ssl(view: View) -> Iterator[Row]:
    for one in view.info.survey.sessions:
        if _may_watch(view, one):
            serial = one.tls.get("client_serial")
            yield {"pid": one.process_id, **one.tls, "client_serial": serial and Decimal(serial)}


def pg_locks(view: View) -> Iterator[Row]:
    """List advisory and metadata locks, the tables in which each transaction holds locks, and its waits."""
    survey = view.info.survey
    for one in survey.sessions:
        yield from (_advisory(one, held, granted=True) for held in one.advisory)
        if one.wants is not None:
            yield _advisory(one, one.wants, granted=False)
    owners = survey.by_attempt()
    yield from _metadata_locks(view, owners)
    for lock in dict.fromkeys(survey.locks):
        owner = owners.get(lock.attempt)
        if owner is None or (lock.blockers and not owner.asking):
            continue
        modes = ("ShareLock", "ExclusiveLock") if lock.blockers else ("AccessShareLock", "RowExclusiveLock")
        yield _holder(owner) | {
            "locktype": "tuple" if lock.blockers else "relation",
            "relation": lock.table_id or None,
            "mode": modes[lock.exclusive],
            "granted": not lock.blockers,
        }


def _metadata_locks(view: View, owners: dict[bytes, SessionState]) -> Iterator[Row]:
    """Yield the locks of migrations, and the requests of the statements that wait for them."""
    survey = view.info.survey
    locks = [
        (
            lock.attempt,
            lock.object_id,
            "AccessExclusiveLock" if lock.blocks_queries else "ShareLock",
            lock.is_granted,
        )
        for lock in survey.metadata_locks
    ]
    locks += [
        (wait.attempt, wait.object_id, "RowExclusiveLock" if wait.writes else "AccessShareLock", False)
        for wait in survey.metadata_waits
        if not wait.is_request
    ]
    # Committing DDL that waits for a serializable transaction has not requested its lock yet.
    waiting = {process_id for process_id, _ in survey.catalog_waits()}
    locks += [
        (attempt, 0, "AccessExclusiveLock" if one.defining else "AccessShareLock", False)
        for attempt, one in owners.items()
        if one.process_id in waiting
    ]
    for attempt, object_id, mode, is_granted in dict.fromkeys(locks):
        found = view.catalog.descriptors.get(object_id)
        if attempt in owners and (found is not None or not object_id):
            place = {"locktype": "relation", "relation": object_id}
            if not isinstance(found, Relation):
                place = {"locktype": "object", "objid": object_id or None}
            yield _holder(owners[attempt]) | place | {"mode": mode, "granted": is_granted}


def _holder(one: SessionState) -> dict[str, object]:
    transaction = f"{one.process_id}/{one.transaction_us}"
    return {
        "database": one.database_id,
        "pid": one.process_id,
        "virtualtransaction": transaction,
        "fastpath": False,
    }


def _advisory(one: SessionState, lock: AdvisoryLock, *, granted: bool) -> Row:
    """Return the pg_locks row of an advisory lock.

    The lock's keys are decoded from its binary name: one byte for the number of keys, then eight bytes for the database
    and for each key.
    """
    name, shared = lock
    return _holder(one) | {
        "locktype": "advisory",
        "classid": int.from_bytes(name[-8:-4] if name[0] == 1 else name[-12:-8], "big"),
        "objid": int.from_bytes(name[-4:], "big"),
        "objsubid": name[0],
        "mode": "ShareLock" if shared else "ExclusiveLock",
        "granted": granted,
    }


def pg_stat_progress_create_index(view: View) -> Iterator[Row]:
    for one in view.info.survey.sessions:
        if one.progress is not None and _may_watch(view, one):
            yield _who(one) | {
                "relid": one.progress.table_id,
                "index_relid": _index_oid(view, one.progress),
                "command": "CREATE INDEX CONCURRENTLY",
                "phase": one.progress.phase,
                "tuples_total": one.progress.rows_total,
                "tuples_done": one.progress.rows_done,
            }


def pg_stat_progress_copy(view: View) -> Iterator[Row]:
    for one in view.info.survey.sessions:
        if (copy := one.copy_statement) is not None and _may_watch(view, one):
            yield _who(one) | {
                "relid": copy.table_id,
                "command": copy.command,
                "type": "PIPE",
                "bytes_processed": copy.bytes_processed,
                "bytes_total": 0,
                "tuples_processed": copy.tuples_processed,
                "tuples_excluded": copy.tuples_excluded,
                "tuples_skipped": copy.tuples_skipped,
            }


def pg_stat_progress_basebackup(view: View) -> Iterator[Row]:
    """List the backups that are being written, restored or verified."""
    for one in view.info.survey.sessions:
        if one.copying is not None and _may_watch(view, one):
            yield {
                "pid": one.process_id,
                "phase": one.copying.phase,
                "backup_total": one.copying.bytes_total or None,
                "backup_streamed": one.copying.bytes_done,
                "tablespaces_total": one.copying.parts_total,
                "tablespaces_streamed": one.copying.parts_done,
            }


def _index_oid(view: View, progress: IndexProgress) -> int:
    table = view.catalog.descriptors.get(progress.table_id)
    indexes = table.indexes if isinstance(table, TableDesc) else ()
    return next((index.oid for index in indexes if index.id == progress.index_id), oid_of(progress.index_id))
