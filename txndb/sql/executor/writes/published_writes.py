"""The duties of a statement that writes to a published table (rules X9, X11)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.descriptors import PublicationDesc, TableDesc
from txndb.sql.catalog.inheritance import positions_in
from txndb.sql.catalog.publications import identity_columns, publications_of, published_as, replica_identity
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.executor.codegen import Rows
from txndb.sql.executor.table import TableCodec
from txndb.sql.executor.writes import transient_rows
from txndb.txn.api import Txn
from txndb.txn.coordinator import Transaction

_VERBS: Final = {"UPDATE": "update", "DELETE": "delete from"}


class _Refusal(NamedTuple):
    code: str
    message: str
    detail: str = ""
    hint: str = ""


class PublishedWrites:
    """Checks and records the changes of one published table."""

    def __init__(self, catalog: Catalog, codec: TableCodec, publications: Sequence[PublicationDesc]) -> None:
        self._codec = codec
        self._refusals = {event: _refusal(catalog, codec.table, publications, event) for event in _VERBS}

    def check_identity(self, event: str) -> None:
        """Raise 55000 or 42P10 if a subscriber could not find the rows of an UPDATE or DELETE (rule X9)."""
        if (refusal := self._refusals.get(event)) is not None:
            raise sql_error(refusal.code, refusal.message, detail=refusal.detail, hint=refusal.hint)

    def refuses(self, event: str) -> bool:
        """Whether `check_identity` raises an error for this event."""
        return self._refusals.get(event) is not None

    def on_written(self, txn: Txn, old: Rows, new: Rows) -> None:
        """Handle inserted rows (`old` is empty), deleted rows (`new` is empty) or updated rows."""
        if old:
            self.check_identity("UPDATE" if new else "DELETE")
        assert isinstance(txn, Transaction)
        if old and new:
            transient_rows.note_updated(txn, self._codec, old, new)
        elif new:
            transient_rows.note_inserted(txn, self._codec, new)
        elif old:
            transient_rows.write_images(txn, self._codec, old)


def published_writes(catalog: Catalog, codec: TableCodec) -> PublishedWrites | None:
    """Return None for a view, and for a table that is not published."""
    table = catalog.descriptors.get(codec.table.id)
    publications = publications_of(catalog, table) if isinstance(table, TableDesc) else ()
    return PublishedWrites(catalog, codec, publications) if publications else None


def _refusal(
    catalog: Catalog, table: TableDesc, publications: Sequence[PublicationDesc], event: str
) -> _Refusal | None:
    action = event.lower()
    senders = [publication for publication in publications if action in publication.actions]
    message = f'cannot {_VERBS[event]} table "{table.name}"'
    for publication in senders:
        if detail := _identity_mismatch(catalog, table, publication):
            return _Refusal(SqlState.INVALID_COLUMN_REFERENCE, message, detail)
    if senders and not identity_columns(table) and replica_identity(table) != "f":
        return _Refusal(
            SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE,
            f"{message} because it does not have a replica identity and publishes {action}s",
            hint="Add a primary key, or set REPLICA IDENTITY using ALTER TABLE.",
        )
    return None


def _identity_mismatch(catalog: Catalog, table: TableDesc, publication: PublicationDesc) -> str:
    """Explain why a row filter or column list does not fit the table's replica identity, or return ""."""
    relation = published_as(catalog, publication, table)
    assert relation is not None
    member = publication.member(relation.id)
    if member is None:
        return ""
    identity = set(identity_columns(table))
    if member.row_filter and not identity.issuperset(
        positions_in(table, relation, member.row_filter.own_columns)
    ):
        return (
            f'The row filter of publication "{publication.name}" uses a column outside the replica identity.'
        )
    listed = positions_in(table, relation, member.columns)
    if listed and (replica_identity(table) == "f" or not identity.issubset(listed)):
        return f'The column list of publication "{publication.name}" does not cover the replica identity.'
    return ""
