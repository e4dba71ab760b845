"""The interface of an output plugin, which turns row changes into messages, and what the plugins share."""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Mapping, Sequence
from typing import Final, Protocol

from txndb.exceptions import FeatureNotSupportedError, SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql import types
from txndb.sql.catalog.descriptors import TableDesc
from txndb.sql.catalog.names import CatalogNames
from txndb.sql.catalog.replacements import Truncation
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import CatalogContext, SessionEvalContext
from txndb.sql.executor.table import Row
from txndb.sql.types.core import BOOL
from txndb.sql.types.encodings import UTF8, Encoding, encode

INSERT: Final = "insert"
UPDATE: Final = "update"
DELETE: Final = "delete"
TRUNCATE: Final = "truncate"

Message = tuple[bool, bytes]
"""Whether a message is a change, and so has an LSN of its own, and its content."""


class Options:
    """The options of a plugin or of a replication command."""

    def __init__(self, given: Sequence[tuple[str, str | None]]) -> None:
        self.values = dict(given)
        if len(self.values) < len(given):
            raise sql_error(SqlState.SYNTAX_ERROR, "conflicting or redundant options")

    def check_known(self, owner: str, names: Collection[str]) -> None:
        for name in self.values:
            if name not in names:
                raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f"unrecognized {owner} option: {name}")

    def flag(self, name: str, *, default: bool = False) -> bool:
        if name not in self.values:
            return default
        value = self.values[name]
        try:
            return value is None or bool(types.parse_text(BOOL, value))
        except SqlError:
            raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f"{name} requires a Boolean value") from None

    def refuse_flags(self, *names: str) -> None:
        for name in names:
            if self.flag(name):
                raise FeatureNotSupportedError(f'the option "{name}" is not supported')


class PluginContext:
    """The text formats of a session, with the catalog as of the commit that is being decoded (rule X13)."""

    def __init__(self, env: SessionEvalContext, encoding: Encoding = UTF8) -> None:
        session = env.session
        self.session = CatalogContext(session.catalog, session.info, virtual=session.virtual)
        self.env = dataclasses.replace(env, session=self.session, names=CatalogNames(self.session))
        self.database_id = session.info.database_id
        self.encoding = encoding

    @property
    def catalog(self) -> Catalog:
        return self.session.catalog

    def encode(self, text: str) -> bytes:
        return encode(text, self.encoding)

    def schema_name(self, schema_id: int) -> str:
        schema = self.catalog.by_id(schema_id)
        assert schema is not None
        return schema.name


class TableWriter(Protocol):
    """Encodes the changes of one table, under one catalog version."""

    def messages(self, action: str, old: Row | None, new: Row | None) -> list[Message]:
        """Encode a change. An update that had to be split lacks one of its rows (rule X12)."""


class Plugin(Protocol):
    """An output plugin. Commit times are in microseconds since 2000-01-01."""

    is_binary: bool
    publication_names: Sequence[str]

    def tables(self, catalog: Catalog) -> list[TableDesc]:
        """Return the tables whose changes are wanted."""

    def writer(self, table: TableDesc) -> TableWriter:
        """Return the writer for one of those tables, or for an earlier layout of it."""

    def truncate(self, tables: Sequence[TableDesc], truncations: Mapping[int, Truncation]) -> list[Message]:
        """Encode the truncation of `tables`. `truncations` has the ids of these, and of the partitioned tables."""

    def begin(self, commit_us: int, commit_time: int) -> bytes: ...

    def commit(self, commit_us: int, commit_time: int) -> bytes: ...

    def forget_descriptions(self) -> None:
        """Describe each table again before its next change, because some messages were not sent."""


def common_options(tables: Sequence[TableDesc], truncations: Mapping[int, Truncation]) -> Truncation:
    """Return the options that all of a transaction's TRUNCATE statements on these tables had."""
    own = [truncations[table.id] for table in tables]
    return Truncation(
        cascade=all(truncation.cascade for truncation in own),
        restart_identity=all(truncation.restart_identity for truncation in own),
    )
