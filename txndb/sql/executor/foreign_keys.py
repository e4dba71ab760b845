"""The checks and actions of foreign keys.

A transaction that adds a child takes a shared lock on the *existence key* of the parent's key
(`lockitems.existence_key_of`), and then reads the parent without a lock: the parent may change, but it cannot
disappear. At SERIALIZABLE a missing parent is a read like any other (rule K8), so its key is locked and read again. A
transaction that deletes a parent or changes its key locks the existence key exclusively. It then searches for children,
through an index that begins with the foreign key's columns or in the whole table. The searched span stays locked.

Invariants:
1. Values are compared as keys: both sides are encoded as the parent's index encodes them.
2. An action writes through `RowWriter`, so its writes get their own checks and actions.
3. A transaction that has switched the foreign key off still locks the existence keys, because the reads of others rely
   on that.
4. Until a foreign key is committed, its checks lock the parent's key itself. Other transactions do not know the
   constraint yet, and so may remove the key without locking its existence key (rule D11).
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, cast

import msgspec

from txndb.datum import Datum
from txndb.encoding.keys import keys_encoder, prefix_end
from txndb.errors import InternalError, LockTimeoutError, SqlError, sql_error
from txndb.limits import KEY_BYTES_MAX
from txndb.sql import types
from txndb.sql.binder.scope import BindContext
from txndb.sql.catalog.descriptors import (
    ROOT_ROLE_ID,
    ForeignKeyDesc,
    SchemaDesc,
    TableDesc,
    column_type,
    table_fields,
)
from txndb.sql.catalog.inheritance import children_of, reshaper
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import session_of
from txndb.sql.executor.build import Builder
from txndb.sql.executor.codegen import Codegen, Row
from txndb.sql.executor.context import ExecContext
from txndb.sql.executor.deferred import PendingCheck
from txndb.sql.executor.modify.modify_table import ModifyTable
from txndb.sql.executor.modify.state import modified_by_trigger
from txndb.sql.executor.operators.base import Rows, rebatched
from txndb.sql.executor.referenced_partition import StoredKey, stored_key
from txndb.sql.executor.scan_spec import make_program
from txndb.sql.executor.sizes import rows_bytes
from txndb.sql.executor.spool import Spool
from txndb.sql.executor.table import IndexCodec, TableCodec, has_nulls, table_codec
from txndb.sql.executor.transactions import PointTxn, full_txn
from txndb.sql.executor.writer import PREFETCHED_ROWS_MAX, RowWriter, in_turns, txn_of, value_text
from txndb.sql.optimizer.planner import plan_statement
from txndb.sql.parse import ast
from txndb.sql.plan.expr import Col, InList, Param
from txndb.sql.plan.physical import DeletePlan, UpdatePlan
from txndb.sql.types.context import DEFAULT_CONTEXT, SEQUENTIAL, EvalContext
from txndb.sql.types.core import BOOL, CITEXT, MONEY
from txndb.sql.types.ordering import key_form
from txndb.sqlstate import SqlState
from txndb.txn.api import Lock, ScanOptions, Txn, existence_key_of
from txndb.txn.coordinator import Transaction

KEYS_AT_ONCE = 2048
FILTERED_KEYS_MAX: Final = 1024
REMEMBERED_ROWS_MIN = PREFETCHED_ROWS_MAX + 1
"""A check of this many rows remembers their parents, because the statement probably has further batches."""
REMEMBERED_KEY_BYTES: Final = 128
PROBED_PREFIXES_MIN: Final = 16
SEARCH_WORK: Final = 64
"""The cost of one search for children, counted in rows of an ordinary operator."""
Filter = Callable[[Sequence[Datum], EvalContext], bytes]
Search = Callable[[], Awaitable[list[bytes | None]]]
Gone = dict[bytes, Row]
"""The referenced keys that a statement deleted or changed, each mapped to the parent row that had it."""


class Reference:
    """A compiled foreign key. `child` is the referencing table and `parent` the referenced one."""

    def __init__(self, catalog: Catalog, child: TableDesc, parent: TableDesc, desc: ForeignKeyDesc) -> None:
        index = parent.referenced_index(desc.referenced)
        if index is None:
            raise InternalError(f"the index that foreign key {desc.name} references does not exist")
        self.desc = desc
        self.child = table_codec(catalog, child)
        self.parent = table_codec(catalog, parent)
        self.key: IndexCodec = self.parent.index_codec(index.id)
        partner = dict(zip(desc.referenced, desc.columns, strict=True))
        self.columns = tuple(partner[p] for p in self.key.columns)
        """The child's columns in the order of the key."""
        self._partner = {ours: theirs for theirs, ours in partner.items()}
        self._convert = [
            _conversion(
                column_type(child.column_at(ours)).with_typmod(-1),
                column_type(parent.column_at(theirs)).with_typmod(-1),
            )
            for ours, theirs in zip(self.columns, self.key.columns, strict=True)
        ]
        self._alike = not any(self._convert)
        pads = [p in self.child.pads or padded for p, padded in zip(self.columns, self.key.pads, strict=True)]
        self._encode = keys_encoder(
            self.key.kinds,
            self.key.descending,
            self.key.prefix,
            positions=self.columns if self._alike else range(len(self.columns)),
            padded=pads,
            forms=self.key.forms,
            sharding=self.key.sharding,
        )
        ours = [_equality(self.child, p) for p in self.columns]
        theirs = [_equality(self.parent, p) for p in self.key.columns]
        self._same_equality = ours == theirs
        """Whether the child's columns have the same notion of equality as the parent's."""
        findable = all(own == other or not other for own, other in zip(ours, theirs, strict=True))
        self._path, self._depth = self._best_path() if self._alike and findable else (None, 0)
        self._setters: dict[tuple[str, ...], ModifyTable] = {}
        self._filters: dict[int, Filter | None] = {}
        """Pushed-down filters on the first column of the foreign key, by their number of values."""

    def _best_path(self) -> tuple[IndexCodec | None, int]:
        """Return the child's best index for finding rows by foreign key, and how many of its columns the key
        provides."""
        best: tuple[IndexCodec | None, int] = (None, 0)
        for index in (self.child.primary, *self.child.secondary):
            if index.where >= 0 or not index.index.valid:
                continue
            depth = 0
            while depth < len(index.columns) and index.columns[depth] in self.columns:
                depth += 1
            if depth > best[1]:
                best = (index, depth)
        return best

    # --- keys

    def keys_of(self, rows: Rows) -> list[bytes]:
        """Return the parent keys that these child rows refer to. No key column may be NULL."""
        if self._alike:
            return self._encode(rows)
        converted = [
            tuple(
                row[p] if convert is None else convert(row[p])
                for p, convert in zip(self.columns, self._convert, strict=True)
            )
            for row in rows
        ]
        return self._encode(converted)

    def place_of(self, key: bytes, row: Row, catalog: Catalog, *, of_child: bool) -> StoredKey:
        """Return the table, index and key under which the parent row for `key` is stored.

        For a partitioned parent that is in a partition, although the existence key that checks lock belongs to the
        partitioned table. The key's values come from `row`, which is a child row if `of_child`, and otherwise a parent
        row.
        """
        table = self.parent.table
        own = StoredKey(self.parent, self.key, key)
        if not table.strategy:
            return own
        values = {}
        for ours, theirs, convert in zip(self.columns, self.key.columns, self._convert, strict=True):
            value = row[ours if of_child else theirs]
            if of_child and ours in self.child.pads:
                value = value.rstrip(" ")
            values[table.column_at(theirs).name] = convert(value) if of_child and convert else value
        return stored_key(catalog, table, values) or own

    def refers(self, row: Row) -> bool:
        """Return whether a child row refers to a parent; raise 23503 for a partly NULL key under MATCH FULL."""
        nulls = [row[p] is None for p in self.columns]
        if True not in nulls:
            return True
        if self.desc.match == "f" and False in nulls:
            raise self._violation("MATCH FULL does not allow mixing of null and nonnull key values.")
        return False

    def rows_to_check(self, old: Rows, new: Rows) -> Rows:
        """Return the new child rows that refer to a parent, except those whose previous version in `old` did so too."""
        columns = self.columns
        if old:
            new = [
                after
                for before, after in zip(old, new, strict=True)
                if any(before[p] != after[p] for p in columns)
            ]
        return list(filter(self.refers, new)) if has_nulls(new, columns) else new

    def places_of(self, rows_by_key: dict[bytes, Row], catalog: Catalog) -> list[bytes]:
        """Return the keys under which the parents of these child rows are stored (see `place_of`)."""
        if not self.parent.table.strategy:
            return list(rows_by_key)
        return [self.place_of(key, row, catalog, of_child=True).key for key, row in rows_by_key.items()]

    def unprotected(self, keys: list[bytes], places: list[bytes], txn: PointTxn) -> dict[bytes, bytes]:
        """Return the parent keys that need a check, with their places.

        A row that the transaction has written or locked needs none, because no other can remove it or lock it FOR
        UPDATE. That lock is older than the child, so no rollback to a savepoint releases it and keeps the child.
        """
        own_writes = txn.buffered(places)
        unprotected = {}
        for key, place in zip(keys, places, strict=True):
            if place in own_writes:
                is_protected = own_writes[place] is not None
            else:
                is_protected = key == place and self.key.primary and txn.has_locked_row(place)
            if not is_protected:
                unprotected[key] = place
        return unprotected

    # --- errors

    def _violation(self, detail: str) -> SqlError:
        table = self.child.table
        return sql_error(
            SqlState.FOREIGN_KEY_VIOLATION,
            f'insert or update on table "{table.name}" violates foreign key constraint "{self.desc.name}"',
            detail=detail,
            **table_fields(table),
            constraint=self.desc.name,
        )

    def missing(self, row: Row, env: EvalContext) -> SqlError:
        """Return the error for a child row whose parent does not exist."""
        names, values = _named(self.child, self.desc.columns, row, env)
        return self._violation(
            f'Key ({names})=({values}) is not present in table "{self.parent.table.name}".'
        ).restrict_detail_to(self.child.table, self.desc.columns)

    def _referenced(self, row: Row, env: EvalContext) -> SqlError:
        names, values = _named(self.parent, self.desc.referenced, row, env)
        child = self.child.table.name
        parent = self.parent.table.name
        return sql_error(
            SqlState.FOREIGN_KEY_VIOLATION,
            f'update or delete on table "{parent}" violates foreign key constraint "{self.desc.name}" '
            f'on table "{child}"',
            detail=f'Key ({names})=({values}) is still referenced from table "{child}".',
            **table_fields(self.child.table),
            constraint=self.desc.name,
        ).restrict_detail_to(self.parent.table, self.desc.referenced)

    # --- the child's side

    async def check_rows(self, keys: Sequence[bytes], x: ExecContext) -> None:
        """Check the current versions of the child rows with these primary keys; raise 23503 for a missing parent."""
        txn = txn_of(x)
        for first in range(0, len(keys), KEYS_AT_ONCE):
            found = await txn.get(keys[first : first + KEYS_AT_ONCE], Lock.SHARED)
            await check_children((self,), [], [self.child.decode(v) for v in found if v is not None], x)

    # --- the parent's side

    async def lock_removed_keys(self, old: Rows, new: Rows, x: ExecContext) -> tuple[Gone, dict[bytes, Row]]:
        """Exclusively lock the existence key of each referenced key that was deleted or changed in these parent rows.

        This conflicts with the shared lock of a transaction that adds a child. Return two dicts by removed key: the old
        parent rows and, for an UPDATE, the new ones.
        """
        gone: Gone = {}
        successor: dict[bytes, Row] = {}
        columns = self.key.columns
        async for piece in in_turns(len(old)):
            whole = [i for i in piece if None not in [old[i][p] for p in columns]]
            if new:
                whole = [i for i in whole if any(old[i][p] is not new[i][p] for p in columns)]
            for i, key in zip(whole, self.key.unique_keys([old[i] for i in whole]), strict=True):
                if new:
                    if self._keeps_key(old[i], new[i], key):
                        continue
                    successor[key] = new[i]
                gone[key] = old[i]
        if existence_keys := [existence_key_of(key) for key in gone]:
            await txn_of(x).lock(existence_keys)
        # A transaction that later locks a deleted existence key reads at or after this commit, even if clocks are
        # wrong (rule T5).
        txn_of(x).put_all(dict.fromkeys(existence_keys))
        return gone, successor

    async def parents_changed(self, old: Rows, new: Rows, x: ExecContext) -> None:
        """Apply the foreign key's action to parent rows that were deleted, or updated to `new`."""
        gone, successor = await self.lock_removed_keys(old, new, x)
        if not gone:
            return
        action = self.desc.on_update if new else self.desc.on_delete
        if action == "a" and x.deferred.is_deferred(self.desc.id, self.desc.deferral):
            x.deferred.waiting.append(
                PendingCheck(
                    self.desc.id, self.child.table.id, (), tuple(gone.values()), self.parent.table.id
                ),
                x.budget,
            )
        elif action in "ar":
            await self.check_unreferenced(gone, x, restrict=action == "r")
        elif action == "c" and not new:
            delete = (
                (await self._begin_action((), (), x)).run_referential_action
                if self.child.table.triggers or self.child.table.strategy
                else RowWriter(x.catalog, self.child).delete
            )
            async for rows in self._children(gone, x, Lock.EXCLUSIVE):
                await delete(rows, x)
        elif action == "c":
            await self._follow(gone, successor, x)
        else:
            await self._set(gone, x, "NULL" if action == "n" else "DEFAULT", deleted=not new)

    def _keeps_key(self, old: Row, new: Row, key: bytes) -> bool:
        """Whether an update left the parent's key exactly the same. Changing a CITEXT 'bob' to 'Bob' counts as a
        change.
        """
        columns = self.key.columns
        if None in [new[p] for p in columns] or self.key.unique_key(new) != key:
            return False
        return all(
            value_text(self.parent, p, old[p], DEFAULT_CONTEXT)
            == value_text(self.parent, p, new[p], DEFAULT_CONTEXT)
            for p in columns
            if old[p] is not new[p]
        )

    async def check_unreferenced(self, gone: Gone, x: ExecContext, *, restrict: bool = False) -> None:
        """Raise 23503 if a child row still refers to one of the removed parent keys.

        Under NO ACTION, unlike RESTRICT, a key is exempt if another parent row has it by then.
        """
        if not restrict:
            places = [self.place_of(key, row, x.catalog, of_child=False).key for key, row in gone.items()]
            found = await txn_of(x).get(places, Lock.SHARED)
            gone = {key: row for (key, row), value in zip(gone.items(), found, strict=True) if value is None}
        if not gone:
            return
        async for rows in self._children(gone, x, Lock.SHARED, one=True):
            raise self._referenced(gone[self.keys_of(rows[:1])[0]], x.env)

    async def _children(
        self, gone: Gone, x: ExecContext, lock: Lock, *, one: bool = False, may_be_stale: bool = False
    ) -> AsyncIterator[Rows]:
        """Yield the child rows that refer to these keys. With `one`, finding one is enough.

        With `may_be_stale`, the caller handles rows that triggers have changed since they were read.
        """
        batches = self._search_children(gone, x, lock, one=one, may_be_stale=may_be_stale)
        if one or (self._path is not None and not self.child.table.strategy):
            async for rows in batches:
                yield rows
            return
        # All rows are read first, because the action may move them to a later key or partition.
        spooled: Spool[Rows] = Spool(rows_bytes)
        async for rows in rebatched(batches):
            spooled.append(rows, x.budget)
        async for rows in self._replay(spooled, x, may_be_stale=may_be_stale):
            yield rows

    async def _replay(
        self, batches: Spool[Rows], x: ExecContext, *, may_be_stale: bool
    ) -> AsyncIterator[Rows]:
        """Yield locked child rows. Unless `may_be_stale`, raise 27000 if an earlier batch's triggers changed one."""
        for number, rows in enumerate(batches):
            if number:
                await asyncio.sleep(0)
                if not may_be_stale and not self._are_unchanged(rows, x):
                    raise modified_by_trigger("updated or deleted")
            yield rows

    async def _search_children(
        self, gone: Gone, x: ExecContext, lock: Lock, *, one: bool, may_be_stale: bool = False
    ) -> AsyncIterator[Rows]:
        if self.child.table.strategy:
            async for rows in self._in_partitions(gone, x, lock, one=one):
                yield rows
            return
        txn = full_txn(txn_of(x))
        index = self._path
        if index is None:
            x.env.scans[self.child.table.id, SEQUENTIAL] += 1
            primary = self.child.primary
            async for batch in txn.scan(
                primary.start, primary.end, lock=Lock.SHARED, program=self._program(gone, x)
            ):
                if rows := self._referring_rows([self.child.decode(value) for _, value in batch], gone):
                    yield await self._locked(rows, x, lock)
            return
        x.env.scans[self.child.table.id, index.id] += len(gone)
        encode = index.prefixes_encoder(self._depth)
        columns = index.columns[: self._depth]
        values_of = ([row[self._partner[p]] for p in columns] for row in gone.values())
        prefixes = list(dict.fromkeys(prefix for one in values_of for prefix in encode(index.normalize(one))))
        if index.unique and self._depth == len(index.columns):
            for first in range(0, len(prefixes), KEYS_AT_ONCE):
                search = partial(txn.get, prefixes[first : first + KEYS_AT_ONCE], lock)
                if rows := await self._search(index, search, gone, txn, lock):
                    yield rows
            return
        page_size = 1 if one and self._same_equality and self._depth == len(self.columns) else KEYS_AT_ONCE
        if len(prefixes) >= PROBED_PREFIXES_MIN and not txn.no_wound:
            prefixes = await _prefixes_in_use(txn, prefixes)
        for prefix in prefixes:
            pages = _PrefixPages(txn, prefix, page_size)
            spooled: Spool[Rows] = Spool(rows_bytes)
            while pages.advance() and not (one and spooled):
                if rows := await self._search(index, pages.read, gone, txn, lock):
                    spooled.append(await self._locked(rows, x, lock), x.budget)
                await x.yield_to_loop(SEARCH_WORK + len(rows))
            async for rows in self._replay(spooled, x, may_be_stale=may_be_stale):
                yield rows

    async def _locked(self, rows: Rows, x: ExecContext, lock: Lock) -> Rows:
        """Lock child rows exclusively if `lock` asks for that, and return them.

        The search took only a shared lock on its span, and a foreign key action must lock rows before it writes them
        (rule K2).
        """
        if lock is Lock.EXCLUSIVE:
            async for piece in in_turns(len(rows)):
                await txn_of(x).lock([self.child.key_of(rows[i]) for i in piece])
        return rows

    async def _in_partitions(
        self, gone: Gone, x: ExecContext, lock: Lock, *, one: bool
    ) -> AsyncIterator[Rows]:
        """Yield the referencing rows of a partitioned table, in the root table's column layout (`modify.routing`)."""
        table = self.child.table
        for part in children_of(x.catalog, table):
            desc = next(key for key in part.foreign_keys if key.parent_id == self.desc.id)
            reshape = reshaper(part, table)
            async for rows in reference_of(x.catalog, part, desc)._search_children(gone, x, lock, one=one):
                yield [reshape(row) + (row[-2:] if part.strategy else (part.id, row)) for row in rows]

    def _program(self, gone: Gone, x: ExecContext) -> bytes:
        """Return a filter program for a full scan of the child table, or b"" if none can be made.

        With it, leaseholders return only the rows whose first foreign key column matches one of the removed keys.
        """
        position = self.columns[0]
        type_ = self.child.types[position]
        is_plain = not _equality(self.child, position) and not _equality(self.parent, self._partner[position])
        if not self._alike or type_ is None or not is_plain or len(gone) > FILTERED_KEYS_MAX:
            return b""
        values = list({row[self._partner[position]] for row in gone.values()})
        count = 1 << (len(values) - 1).bit_length()
        if count not in self._filters:
            items = tuple(Param(type_, at) for at in range(count))
            wanted = InList(BOOL, Col(type_, position), items)
            self._filters[count] = make_program(
                self.child, self.child.primary, {position: position}, (wanted,), Codegen({}, count)
            )
        program = self._filters[count]
        return b"" if program is None else program(values + values[-1:] * (count - len(values)), x.env)

    async def _search(self, index: IndexCodec, search: Search, gone: Gone, txn: Txn, lock: Lock) -> Rows:
        """Return the child rows that refer to these keys, among those that `search` finds in one of their indexes."""
        values = await (search() if index.primary else self._follow_entries(index, search, txn, lock))
        rows: Rows = []
        async for piece in in_turns(len(values)):
            stored = filter(None, values[piece.start : piece.stop])
            rows += self._referring_rows(list(map(self.child.decode, stored)), gone)
        return rows

    async def _follow_entries(
        self, index: IndexCodec, search: Search, txn: Txn, lock: Lock
    ) -> list[bytes | None]:
        """Call `search` to lock and read secondary index entries, then lock and return the stored rows that they point
        to.

        A transaction that holds a row's lock needs the row's index entries in order to commit. To avoid a deadlock at
        READ COMMITTED, the entries are released while waiting for a row, and the search is then repeated.
        """
        while True:
            mark = txn.lock_mark()
            entries = list(filter(None, await search()))
            keys: list[bytes] = []
            async for piece in in_turns(len(entries)):
                keys += [self.child.row_key(index, entries[at]) for at in piece]
            if not (keys and txn.no_wound):
                return await txn.get(keys, lock)
            try:
                with txn.nowait_scope():
                    return await txn.get(keys, lock)
            except LockTimeoutError:
                await txn.downgrade_locks(mark)
            await txn.get(keys, lock)

    def _referring_rows(self, rows: Rows, gone: Gone) -> Rows:
        rows = [row for row in rows if None not in [row[p] for p in self.columns]]
        return [row for row, key in zip(rows, self.keys_of(rows), strict=True) if key in gone]

    # --- actions

    async def _follow(self, gone: Gone, successor: dict[bytes, Row], x: ExecContext) -> None:
        """Apply ON UPDATE CASCADE: give the child rows the new keys of their parents."""
        values = tuple(ast.Param(index=at) for at in range(1, len(self.columns) + 1))
        names = tuple(self.child.table.column_at(p).name for p in self.columns)
        setter = await self._begin_action(names, values, x)
        assigned_keys: set[bytes] = set()
        finished_keys: set[bytes] = set()
        async for rows in self._children(gone, x, Lock.EXCLUSIVE, may_be_stale=True):
            groups: dict[bytes, Rows] = {}
            for row, key in zip(rows, self.keys_of(rows), strict=True):
                if key not in finished_keys:
                    groups.setdefault(key, []).append(row)
            for key, group in groups.items():
                new = successor[key]
                given = x.with_params([new[p] for p in self.key.columns])
                if not setter.row_at_a_time or self._are_unchanged(group, x):
                    await setter.run_referential_action(group, given)
                elif key in assigned_keys:  # A new search would also find the children of another parent.
                    raise modified_by_trigger("updated")
                else:
                    async for again in self._children({key: gone[key]}, x, Lock.EXCLUSIVE):
                        await setter.run_referential_action(again, given)
                    finished_keys.add(key)
                if setter.row_at_a_time and None not in given.params:
                    assigned_keys.add(self.key.unique_key(new))

    def _are_unchanged(self, rows: Rows, x: ExecContext) -> bool:
        """Whether the child rows are still as they were read. A trigger that fired for an earlier row may have
        changed them.
        """
        stored_rows: dict[bytes, tuple[TableCodec, Row]] = {}
        for row in rows:
            codec = self.child
            own = row
            if codec.table.strategy:
                codec = table_codec(x.catalog, cast(TableDesc, x.catalog.by_id(row[-2])))
                own = row[-1]
            stored_rows[codec.key_of(own)] = (codec, own)
        for key, now in txn_of(x).buffered(list(stored_rows)).items():
            codec, own = stored_rows[key]
            if now is None or codec.encode(codec.decode(now)) != codec.encode(own):
                return False
        return True

    async def _set(self, gone: Gone, x: ExecContext, what: str, *, deleted: bool) -> None:
        """Apply SET NULL or SET DEFAULT to the child rows that refer to the removed keys."""
        columns = self.desc.delete_columns if deleted and self.desc.delete_columns else self.desc.columns
        names = tuple(self.child.table.column_at(p).name for p in columns)
        value: ast.Expr = ast.Default() if what == "DEFAULT" else ast.Literal("null", None)
        setter = await self._begin_action(names, (value,) * len(names), x)
        async for rows in self._children(gone, x, Lock.EXCLUSIVE):
            await setter.run_referential_action(rows, x)
        if what == "DEFAULT":  # the default may be the very key that was removed
            await self.check_unreferenced(gone, x)

    async def _begin_action(
        self, names: tuple[str, ...], values: tuple[ast.Expr, ...], x: ExecContext
    ) -> ModifyTable:
        """Return the UPDATE or DELETE that carries out a foreign key action, and fire its statement triggers, which
        run even if no row refers to the parent.
        """
        setter = self._setter(names, values, x)
        if self.child.table.triggers:
            await setter.run_referential_action([], x)
        return setter

    def _setter(self, names: tuple[str, ...], values: tuple[ast.Expr, ...], x: ExecContext) -> ModifyTable:
        """Return the cached UPDATE that sets these columns of the child table, or a DELETE if `names` is empty.

        It does not scan the table: the caller passes it the rows to modify.
        """
        known = (*(type(value).__name__ for value in values), *names)
        made = self._setters.get(known)
        if made is None:
            table = self.child.table
            session = session_of(x.env)
            schema = x.catalog.by_id(table.schema_id)
            assert isinstance(schema, SchemaDesc)
            node = ast.Update(
                table=ast.Name((schema.name, table.name), only=not table.strategy),
                alias=None,
                assignments=tuple(
                    ast.Assignment((name,), value) for name, value in zip(names, values, strict=True)
                ),
            )
            given = [t for t in map(self.parent.types.__getitem__, self.key.columns) if t is not None]
            # Foreign key actions bypass privileges and policies.
            owner = msgspec.structs.replace(session.info, role_id=table.owner_id)
            statement = BindContext(x.catalog, owner, session.virtual, list(given), x.env)
            statement.required_privileges.acl_checker = statement.required_privileges.user.of(ROOT_ROLE_ID)
            node = msgspec.structs.replace(node, table=ast.Name((table.name,), node.table.only, table.id))
            plan = plan_statement(statement, node if names else ast.Delete(node.table, None))
            builder = Builder(x.catalog, len(plan.param_types))
            root = plan.root
            assert isinstance(root, UpdatePlan | DeletePlan)
            row_at_a_time = plan.calls or not names or root.inheritance is not None
            made = self._setters[known] = ModifyTable(builder, root, row_at_a_time)
        return made


async def _prefixes_in_use(txn: Txn, prefixes: list[bytes]) -> list[bytes]:
    """Return the prefixes that have an index entry, and lock the spans of the others, with few requests.

    This does not serve READ COMMITTED, which locks one span at a time (see `Reference._follow_entries`).
    """
    spans = [(prefix, prefix_end(prefix)) for prefix in prefixes]
    batches = txn.scan_spans(spans, ScanOptions(Lock.SHARED, limit=1))
    return [prefixes[number] async for numbers, _ in batches for number in numbers]


class _PrefixPages:
    """Locks and reads the index entries that have a prefix, page by page. A page can be read repeatedly."""

    def __init__(self, txn: Txn, prefix: bytes, page_size: int) -> None:
        self._txn = txn
        self._page_size = page_size
        self._start = prefix
        self._next_start = prefix
        self._end = prefix_end(prefix)

    def advance(self) -> bool:
        """Move to the next page, or at first to the first one, and return whether there is any."""
        self._start = self._next_start
        return self._start < self._end

    async def read(self) -> list[bytes | None]:
        batches = self._txn.scan(self._start, self._end, lock=Lock.SHARED, limit=self._page_size)
        pairs = [pair async for batch in batches for pair in batch]
        self._next_start = pairs[-1][0] + b"\0" if len(pairs) == self._page_size else self._end
        return [value for _, value in pairs]


def are_alike(child: types.SqlType, parent: types.SqlType) -> bool:
    """Return whether equal values of the types have one representation, as integers, texts, and INET and CIDR do."""
    same_kind = child.kind == parent.kind and child.category == parent.category
    plain = {child.oid, parent.oid}.isdisjoint((MONEY.oid, CITEXT.oid))
    return child.oid == parent.oid or (
        same_kind and (child.category == "I" or (plain and child.category in "NS"))
    )


def _equality(codec: TableCodec, position: int) -> object:
    """Return a value that identifies the column's notion of equality, or None if it is plain equality.

    For example, CHAR ignores trailing spaces and CITEXT ignores case. Columns with equal results compare alike.
    """
    type_ = cast(types.SqlType, codec.types[position])
    if type_.is_nondeterministic:
        return type_.oid, type_.ordering
    return type_.oid if key_form(type_.with_collation(None)) else None


def _conversion(child: types.SqlType, parent: types.SqlType) -> Callable[[Datum], Datum] | None:
    """Return the cast from the referencing column's type to the referenced column's type, or None if none is needed."""
    if are_alike(child, parent):
        return None
    found = types.find_cast(child, parent, "implicit")
    return None if found is None else found.fn


def _named(codec: TableCodec, positions: Sequence[int], row: Row, env: EvalContext) -> tuple[str, str]:
    names = ", ".join(codec.table.column_at(p).name for p in positions)
    return names, ", ".join(value_text(codec, p, row[p], env) for p in positions)


def reference_of(catalog: Catalog, child: TableDesc, desc: ForeignKeyDesc) -> Reference:
    """Return a table's foreign key, which is compiled once per catalog version."""
    found = catalog.derived.get(("reference", desc.id))
    if not isinstance(found, Reference):
        parent = catalog.by_id(desc.table_id)
        assert isinstance(parent, TableDesc)
        found = catalog.derived["reference", desc.id] = Reference(catalog, child, parent, desc)
    return found


def references_to(catalog: Catalog, table: TableDesc) -> list[Reference]:
    """Return the foreign keys that reference a table, in the order in which their checks and actions run."""
    found: list[Reference] = []
    for child in catalog.referencing(table.id):
        keys = [desc for desc in child.foreign_keys if desc.table_id == table.id and not desc.parent_id]
        found += [reference_of(catalog, child, desc) for desc in keys]
    return sorted(found, key=lambda reference: reference.desc.id)


def parents_to_prefetch(table: TableDesc, rows: Rows, x: ExecContext) -> list[bytes]:
    """Return the parents that the end of the statement will check for these new rows."""
    parents: list[bytes] = []
    if x.env.is_replica or not isinstance(x.txn, Transaction):
        return parents
    for desc in table.foreign_keys:
        is_checked = desc.id not in table.disabled_key_ids and not x.deferred.is_deferred(
            desc.id, desc.deferral
        )
        if is_checked and not x.work.block.is_uncommitted(table, desc):
            reference = reference_of(x.catalog, table, desc)
            if not reference.parent.table.strategy:
                with suppress(SqlError):  # The check itself reports it, in its turn.
                    keys = reference.keys_of(reference.rows_to_check([], rows))
                    parents += reference.unprotected(keys, keys, x.txn)
    return [key for key in parents if len(key) <= KEY_BYTES_MAX]


async def _doubtful_parents(places: dict[bytes, bytes], txn: PointTxn) -> dict[bytes, bytes]:
    """Try to lock and find the parents in one round, and return those that this has not shown to exist."""
    deleted = txn.buffered(list(places))
    keys = [key for key, place in places.items() if key == place and key not in deleted]
    present = await txn.lock_parents(keys) if keys else ()
    return {key: place for key, place in places.items() if key not in present}


async def _read_parents(places: dict[bytes, bytes], txn: PointTxn) -> dict[bytes, bytes | None]:
    """Lock the existence keys of referenced keys shared, and then read the parents without locking them.

    `places` maps each referenced key to the key under which it is stored. The parents can then be updated, but not
    removed, until the transaction ends.
    """
    await txn.get(list(map(existence_key_of, places)), Lock.SHARED)
    now = txn.unlocked_view()
    parents = dict(zip(places, await now.get(list(places.values())), strict=True))
    if now.timestamp is not None:
        full_txn(txn).follow(now.timestamp)
    if None in parents.values() and not txn.no_wound:
        missing_keys = [key for key, value in parents.items() if value is None]
        values = await _read_missing([places[key] for key in missing_keys], txn)
        parents.update(zip(missing_keys, values, strict=True))
    return parents


async def _read_unknown_parents(places: dict[bytes, bytes], x: ExecContext) -> dict[bytes, bytes | None]:
    """Like `_read_parents`, but leave out those that an earlier batch of the statement has found.

    Their existence is locked, so only the transaction's own writes can have removed them.
    """
    txn = txn_of(x)
    known_keys = x.work.locked_parents
    if known_keys is None or len(known_keys) * REMEMBERED_KEY_BYTES > x.budget.write_buffer_bytes:
        known_keys = x.work.locked_parents = set()
    own_writes = txn.buffered(list(places.values()))
    unknown = {key: place for key, place in places.items() if key not in known_keys or place in own_writes}
    parents = await _read_parents(unknown, txn)
    known_keys.update(
        key for key, place in unknown.items() if parents[key] is not None and place not in own_writes
    )
    return parents


async def _read_missing(places: list[bytes], txn: PointTxn) -> list[bytes | None]:
    """Read missing parents again under a lock. A transaction that catches the error has observed their absence, so
    that counts as a read (rule K8).
    """
    return await txn.get(places, Lock.SHARED)


async def check_children(
    references: Sequence[Reference], old: Rows, new: Rows, x: ExecContext, *, catalog: Catalog | None = None
) -> None:
    """Check the foreign keys of new child rows, and raise 23503 for the first row whose parent is missing.

    For an UPDATE, `old` holds the previous rows, and unchanged keys are skipped. DDL that validates a constraint passes
    its `catalog`. The parent rows themselves are then locked, instead of only their existence keys.
    """
    txn = txn_of(x)
    locks_keys = catalog is not None
    for reference in references:
        locks_keys = locks_keys or x.work.block.is_uncommitted(reference.child.table, reference.desc)
    places: dict[bytes, bytes] = {}
    children: list[dict[bytes, Row]] = []
    for reference in references:
        rows = reference.rows_to_check(old, new)
        rows_by_key = dict(zip(reference.keys_of(rows), rows, strict=True))
        children.append(rows_by_key)
        own_places = reference.places_of(rows_by_key, catalog or x.catalog)
        if locks_keys or len(new) >= REMEMBERED_ROWS_MIN:
            places.update(zip(rows_by_key, own_places, strict=True))
        else:
            places.update(reference.unprotected(list(rows_by_key), own_places, txn))
    if not places:
        return
    if locks_keys:
        parents = dict(zip(places, await txn.get(list(places.values()), Lock.SHARED), strict=True))
    elif len(new) >= REMEMBERED_ROWS_MIN:
        parents = await _read_unknown_parents(places, x)
    else:
        places = await _doubtful_parents(places, txn)
        parents = await _read_parents(places, txn) if places else {}
    if None in parents.values():
        missing_keys = {key for key, value in parents.items() if value is None}
        raise _first_violation(references, old, new, missing_keys, x.env)
    if locks_keys and catalog is None:
        # FOR UPDATE must conflict with the check, and without the constraint it locks only the row and the row's
        # existence key.
        existence_keys = []
        for reference, rows_by_key in zip(references, children, strict=True):
            for key, row in rows_by_key.items():
                table, index, _ = reference.place_of(key, row, x.catalog, of_child=True)
                if not index.primary and (entry := parents[key]) is not None:
                    existence_keys.append(existence_key_of(table.row_key(index, entry)))
        await txn.get(existence_keys, Lock.SHARED)


def _first_violation(
    references: Sequence[Reference], old: Rows, new: Rows, missing_keys: set[bytes], env: EvalContext
) -> SqlError:
    """Return the error for the first row that refers to one of the missing keys."""
    return next(
        reference.missing(row, env)
        for position, row in enumerate(new)
        for reference in references
        if missing_keys.intersection(
            reference.keys_of(reference.rows_to_check(old[position : position + 1], [row]))
        )
    )
