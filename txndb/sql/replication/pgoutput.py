"""The output plugin `pgoutput`. See the PostgreSQL 15 documentation, 55.9 "Logical Replication Message Formats"."""

from __future__ import annotations

import re
import struct
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cached_property
from itertools import chain
from typing import Final

from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.catalog.descriptors import (
    ColumnDesc,
    PublicationDesc,
    TableDesc,
    TypeDesc,
    ViewDesc,
    column_type,
)
from txndb.sql.catalog.inheritance import positions_in
from txndb.sql.catalog.publications import published_as, with_replica_identity
from txndb.sql.catalog.replacements import Truncation
from txndb.sql.catalog.signatures import argument_oid
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.executor.table import Row
from txndb.sql.parse.tokens import fold, truncate_identifier
from txndb.sql.replication.plugin import TRUNCATE, Message, Options, PluginContext, common_options
from txndb.sql.replication.positions import commit_lsn, end_lsn, xid_of
from txndb.sql.replication.published import (
    Publishing,
    identity_columns,
    is_publishable,
    only_truncates_roots,
    publishing,
    replica_identity,
    row_filter,
    stored_columns,
)
from txndb.sql.types.binio import binary_encoder
from txndb.sql.types.core import USER_TYPES, type_by_oid, type_owner
from txndb.sql.types.encodings import UTF8
from txndb.sql.types.textio import text_encoder

PROTOCOL_VERSIONS: Final = ("1", "2", "3", "4")
FIRST_DESCRIBED_OID: Final = 10_000
"""Types with lower oids are built in, and get no Type message."""
_OPTIONS: Final = (
    "proto_version",
    "publication_names",
    "binary",
    "messages",
    "streaming",
    "two_phase",
    "origin",
)
_LISTED_NAME: Final = re.compile(r'\s*(?:"((?:[^"]|"")+)"|([^\s,"]+))\s*,')
_NULL: Final = b"n"


def _parse_names(text: str | None) -> list[str]:
    if not text:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "publication_names parameter missing")
    text += ","
    names = []
    position = 0
    while position < len(text):
        match = _LISTED_NAME.match(text, position)
        if match is None:
            raise sql_error(SqlState.INVALID_NAME, "invalid publication_names syntax")
        names.append(truncate_identifier(match[1].replace('""', '"') if match[1] else fold(match[2])))
        position = match.end()
    return names


def _check_origin(origin: str) -> None:
    if origin.lower() == "none":
        raise FeatureNotSupportedError(
            "origin = none is not supported, because changes do not record their origin",
            hint="Use origin = any.",
        )
    if origin.lower() != "any":
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f'unrecognized origin value: "{origin}"')


class PgOutput:
    """Encodes the changes of some publications. See `Plugin`."""

    is_binary = True

    def __init__(self, context: PluginContext, options: Options) -> None:
        options.check_known("pgoutput", _OPTIONS)
        options.refuse_flags("two_phase")
        if options.values.get("proto_version") not in PROTOCOL_VERSIONS:
            raise FeatureNotSupportedError("proto_version must be 1, 2, 3 or 4")
        _check_origin(options.values.get("origin", "any") or "")
        # These only permit kinds of messages that never occur here.
        if options.values.get("streaming") != "parallel":
            options.flag("streaming")
        options.flag("messages")
        self.publication_names: Sequence[str] = _parse_names(options.values.get("publication_names"))
        self.has_binary_values = options.flag("binary")
        self.context = context
        self._descriptions: dict[int, list[Message]] = {}

    def _publications(self, catalog: Catalog) -> list[PublicationDesc]:
        found = (catalog.publication(self.context.database_id, name) for name in self.publication_names)
        return [publication for publication in found if publication is not None]

    def tables(self, catalog: Catalog) -> list[TableDesc]:
        publications = self._publications(catalog)
        return [
            table
            for table in catalog.tables(self.context.database_id)
            if is_publishable(catalog, table)
            and any(published_as(catalog, publication, table) for publication in publications)
        ]

    def writer(self, table: TableDesc) -> RelationWriter:
        catalog = self.context.catalog
        published = publishing(catalog, self._publications(catalog), table)
        assert published is not None
        return RelationWriter(self, table, published)

    def truncate(self, tables: Sequence[TableDesc], truncations: Mapping[int, Truncation]) -> list[Message]:
        """As in PostgreSQL, a partition that is published via its root counts only if the root was truncated."""
        messages = []
        relations = {}
        for writer in chain(map(self.writer, tables), self._root_writers(tables)):
            relation = writer.published.relation
            if TRUNCATE in writer.published.actions and relation.id in truncations:
                messages += self.describe(writer)
                relations[relation.id] = relation
        if relations:
            options = common_options(list(relations.values()), truncations)
            flags = options.cascade + 2 * options.restart_identity
            messages.append(
                (True, struct.pack(f"!cIB{len(relations)}I", b"T", len(relations), flags, *relations))
            )
        return messages

    def _root_writers(self, tables: Sequence[TableDesc]) -> Iterator[RelationWriter]:
        catalog = self.context.catalog
        for publication in filter(only_truncates_roots, self._publications(catalog)):
            for table in tables:
                if (published := publishing(catalog, [publication], table)) is not None:
                    yield RelationWriter(self, table, published)

    def begin(self, commit_us: int, commit_time: int) -> bytes:
        return struct.pack("!cQqI", b"B", commit_lsn(commit_us), commit_time, xid_of(commit_us))

    def commit(self, commit_us: int, commit_time: int) -> bytes:
        return struct.pack("!cBQQq", b"C", 0, commit_lsn(commit_us), end_lsn(commit_us), commit_time)

    def describe(self, writer: RelationWriter) -> list[Message]:
        """Return the Type and Relation messages of a relation, unless the consumer already knows this shape."""
        relation_id = writer.published.relation.id
        if self._descriptions.get(relation_id) == writer.description:
            return []
        self._descriptions[relation_id] = writer.description
        return writer.description

    def forget_descriptions(self) -> None:
        self._descriptions.clear()


class RelationWriter:
    """Encodes the rows of one table, as rows of the relation under which it is published."""

    def __init__(self, plugin: PgOutput, table: TableDesc, published: Publishing) -> None:
        self._plugin = plugin
        self._context = context = plugin.context
        self.published = published
        relation = published.relation
        self._table = table
        stored = stored_columns(context.catalog, table, relation)
        self._columns = [stored[column.position] for column in published.columns if column.position in stored]
        self._identity, key_positions = _identity_of(context.catalog, table, published)
        self._is_key = [column.position in key_positions for column in self._columns]
        self._identifies_rows = self._identity == "f" or 0 < len(key_positions) == sum(self._is_key)
        self._encoders = [(column.position, *self._encoder(column)) for column in self._columns]
        self._key_encoders = [
            encoder for encoder, is_key in zip(self._encoders, self._is_key, strict=True) if is_key
        ]
        self._oid = relation.id.to_bytes(4, "big")
        self._column_count = len(self._columns).to_bytes(2, "big")
        session = context.session
        self._filters = {
            action: row_filter(
                context.catalog, published, table, action, session.info, session.virtual, context.env
            )
            for action in published.actions - {TRUNCATE}
        }
        self.description = self._describe(relation)

    @cached_property
    def _whole_row_writer(self) -> RelationWriter:
        """The writer for rows whose replica identity has a generated column, or was removed before the commit."""
        return self._plugin.writer(with_replica_identity(self._table, "f"))

    def _encoder(self, column: ColumnDesc) -> tuple[bytes, Callable[[Datum], bytes]]:
        """Return the letter of a column's format, and the function that encodes its values."""
        context = self._context
        as_text = text_encoder(column_type(column), context.env)
        if context.encoding is not UTF8:
            return b"t", lambda value: context.encode(as_text(value).decode())
        if self._plugin.has_binary_values:
            return b"b", binary_encoder(column_type(column), context.env)
        return b"t", as_text

    def _describe(self, relation: TableDesc) -> list[Message]:
        context = self._context
        messages = []
        names = context.encode(
            f"{context.schema_name(relation.schema_id)}\0{relation.name}\0{self._identity}"
        )
        parts = [b"R", self._oid, names, self._column_count]
        for column, is_key in zip(self._columns, self._is_key, strict=True):
            oid = argument_oid(context.catalog, column)
            typmod = -1 if column.domain_id else column.typmod
            parts += [bytes([is_key]), context.encode(column.name), struct.pack("!xIi", oid, typmod)]
            if oid >= FIRST_DESCRIBED_OID:
                messages.append((False, b"Y" + oid.to_bytes(4, "big") + self._type_name(column.type_oid)))
        return [*messages, (False, b"".join(parts))]

    def _type_name(self, oid: int) -> bytes:
        context = self._context
        stored = context.catalog.by_id(type_owner(oid)) if oid >= USER_TYPES else None
        if isinstance(stored, TypeDesc | TableDesc | ViewDesc):
            array_prefix = "_" * (oid % 2)
            return context.encode(f"{context.schema_name(stored.schema_id)}\0{array_prefix}{stored.name}\0")
        return context.encode(f"\0{type_by_oid(oid).name}\0")

    def messages(self, action: str, old: Row | None, new: Row | None) -> list[Message]:
        if action not in self._filters:
            return []
        if old is not None and not self._identifies_rows:
            return self._whole_row_writer.messages(action, old, new)
        if (matches := self._filters[action]) is not None:
            old = old if old is not None and matches(old) else None
            new = new if new is not None and matches(new) else None
        if new is None:
            if old is None:
                return []
            change = b"D" + self._oid + self._old_tuple(old)
        elif old is None:
            change = b"I" + self._oid + self._tuple(b"N", new)
        else:
            needs_old = self._identity == "f" or _cells(self._key_encoders, old) != _cells(
                self._key_encoders, new
            )
            change = b"U" + self._oid + (self._old_tuple(old) if needs_old else b"") + self._tuple(b"N", new)
        return [*self._plugin.describe(self), (True, change)]

    def _tuple(self, kind: bytes, row: Row) -> bytes:
        return b"".join([kind, self._column_count, *_cells(self._encoders, row)])

    def _old_tuple(self, row: Row) -> bytes:
        key_cells = iter(_cells(self._key_encoders, row))
        cells = [next(key_cells) if is_key else _NULL for is_key in self._is_key]
        return b"".join([b"O" if self._identity == "f" else b"K", self._column_count, *cells])


def _identity_of(catalog: Catalog, table: TableDesc, published: Publishing) -> tuple[str, tuple[int, ...]]:
    """Return the replica identity to send, and its positions in `table`. An ancestor's fits only the current layout."""
    relation = published.relation
    positions = identity_columns(relation)
    is_sent = {column.position for column in published.columns}.issuperset(positions)
    if positions and is_sent and table == catalog.by_id(table.id):
        return replica_identity(relation), positions_in(table, relation, positions)
    return replica_identity(table), identity_columns(table)


def _cells(encoders: Sequence[tuple[int, bytes, Callable[[Datum], bytes]]], row: Row) -> list[bytes]:
    cells = []
    for position, letter, encode in encoders:
        if (value := row[position]) is None:
            cells.append(_NULL)
        else:
            data = encode(value)
            cells.append(letter + len(data).to_bytes(4, "big") + data)
    return cells
