"""The queries that a session has open: portals and cursors."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import TypeVar

from txndb.exceptions import FeatureNotSupportedError
from txndb.sql.executor.key_changes import KeyChanges, KeyLog
from txndb.sql.executor.read_committed import StatementView
from txndb.sql.executor.spill.accounts import LastingAccount
from txndb.sql.plan.row_sources import RowKey, RowSource, StoredKeys
from txndb.sql.session.api import Result
from txndb.sql.session.blocks.block import Block
from txndb.sql.session.queries.cursors import Cursor, find
from txndb.sql.session.queries.portals import Portal
from txndb.sql.session.queries.prepared import PreparedStatement
from txndb.txn.api import ReadView

Q = TypeVar("Q", Portal, Cursor)


class OpenQueries:
    """Portals and cursors. They end with their transaction, except for cursors WITH HOLD."""

    def __init__(self, new_account: Callable[[], LastingAccount]) -> None:
        self._new_account = new_account
        self.portals: dict[str, Portal] = {}
        self.cursors: dict[str, Cursor] = {}
        self.finished: tuple[PreparedStatement, Result | None] | None = None
        """The last statement that ran on the fast path, which creates no unnamed portal, and its result (None if it
        failed). `portal` builds the portal from this if the client refers to it.
        """

    def portal(self, name: str) -> Portal | None:
        """Return a portal. If the fast path skipped the unnamed portal, create it now from the finished statement."""
        if not name and name not in self.portals and self.finished is not None:
            (prepared, result) = self.finished
            self.finished = None
            portal = self.portals[name] = Portal(name, prepared, (), self._new_account, done=True)
            if result is not None and result.columns is not None:
                portal.hold(result)
                portal.buffer = []
        return self.portals.get(name)

    def has_moved_older_cursor(self, moment: int) -> bool:
        """Return whether a cursor that was open at a moment (`next_moment`) has been moved since."""
        return any(cursor.opened_at < moment < cursor.moved_at for cursor in self.cursors.values())

    @property
    def any_unfinished(self) -> bool:
        """Whether a cursor or a readable portal is open. Its query may have locked rows that it has not
        returned yet.
        """
        return bool(self.cursors) or any(portal.readable for portal in self.portals.values())

    @property
    def any_running(self) -> bool:
        """Whether the query of a cursor or a portal may still read rows."""
        return any(not cursor.persisted for cursor in self.cursors.values()) or any(
            portal.stream is not None and not portal.done for portal in self.portals.values()
        )

    def follow_rows(self, cursor: Cursor, sources: Sequence[RowSource], view: ReadView | None) -> None:
        """Prepare a new cursor, whose rows from `view` end with the keys of `sources`, for WHERE CURRENT OF."""
        if sources:
            cursor.key_log = KeyLog(sources, self._new_account)
            self.key_changes_of(cursor.block)
            if isinstance(view, StatementView) and view.txn.snapshot is None and not sources[0].is_locked:
                cursor.unlocked_read_ts = view.snapshot.fix()

    def key_changes_of(self, block: Block) -> KeyChanges:
        """Return what tells the cursors of a transaction about its writes, and start it if necessary."""
        block.key_changes = block.key_changes or KeyChanges(self._key_logs)
        return block.key_changes

    def _key_logs(self) -> Iterator[KeyLog]:
        for cursor in self.cursors.values():
            if cursor.key_log and not cursor.persisted and cursor.block.key_changes:
                yield cursor.key_log

    def current_row_key(self, name: str, table_name: str, keys: StoredKeys) -> RowKey:
        """Return the key of the row that WHERE CURRENT OF names, or () if there is none."""
        if name in self.portals:
            raise FeatureNotSupportedError(
                "WHERE CURRENT OF is not supported for a portal", hint="Use DECLARE."
            )
        return find(self.cursors, name).current_key(name, table_name, keys)

    def close_portal(self, name: str) -> None:
        """Close the portal or cursor with this name, if there is one."""
        if not name:
            self.finished = None
        cursor = self.cursors.pop(name, None)
        if cursor is not None and cursor.persisted:
            cursor.block.release()
        if (portal := self.portals.pop(name, None)) is not None and portal.on_end is not None:
            portal.end_statement()

    def rows(self) -> Iterator[tuple[str, str, bool, bool, bool, int]]:
        """Yield the rows of pg_cursors."""
        for name, cursor in self.cursors.items():
            yield name, cursor.text, cursor.hold, cursor.binary, cursor.scroll, cursor.created_us
        for name, portal in self.portals.items():
            yield name, portal.prepared.text, False, False, False, portal.prepared.created_us

    def end(self) -> None:
        """Drop the portals and cursors that end with the transaction."""
        self.finished = None
        for name in list(self.portals):
            self.close_portal(name)
        self.cursors = {name: cursor for name, cursor in self.cursors.items() if cursor.persisted}

    async def persist_holdable_cursors(self) -> None:
        """Materialize WITH HOLD cursors before the transaction commits."""
        for cursor in self.cursors.values():
            if cursor.hold and not cursor.persisted and not cursor.broken:
                await cursor.persist()

    def drop_cursors_of(self, block: Block) -> None:
        """Drop the cursors of a transaction whose commit has failed, including those WITH HOLD."""
        self.cursors = {name: cursor for name, cursor in self.cursors.items() if cursor.block is not block}

    async def close_cursors(self) -> None:
        """Close all cursors."""
        while self.cursors:
            await self.cursors.popitem()[1].close()

    async def materialize(self, block: Block) -> None:
        """Materialize partly read queries before `block` writes, so that they do not see the write."""
        for cursor in self.cursors.values():
            if not cursor.broken and not cursor.persisted:
                await cursor.materialize()
        for portal in self.portals.values():
            if portal.block is block:
                await portal.materialize()

    def release_to_depth(self, depth: int) -> None:
        """Move queries opened after a released savepoint to the enclosing level."""
        for cursor in self.cursors.values():
            cursor.depth = min(cursor.depth, depth)
        for portal in self.portals.values():
            portal.depth = min(portal.depth, depth)

    async def drop_after(self, depth: int) -> None:
        """Close the queries opened under more than `depth` savepoints, for ROLLBACK TO."""
        self.finished = None
        await _drop_after(self.cursors, depth)
        await _drop_after(self.portals, depth)


async def _drop_after(queries: dict[str, Q], depth: int) -> None:
    for name in [n for n, query in queries.items() if query.depth > depth]:
        await queries.pop(name).close()
