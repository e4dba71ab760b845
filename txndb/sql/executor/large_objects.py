"""The SQL functions of large objects, which drivers also call with the FunctionCall message.

They read through the view of their statement, and write in its transaction. `catalog.large_objects` has the storage.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterator
from itertools import count
from typing import Any, Final

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.memory.budget import MemoryKind
from txndb.primitives.datum import Datum
from txndb.sql.bridge import wait
from txndb.sql.catalog.acl.lists import SELECT, UPDATE, acl_of, common, new_acl
from txndb.sql.catalog.descriptors import FIRST_USER_ID
from txndb.sql.catalog.large_objects import LargeObject, LargeObjectStore, undefined_large_object
from txndb.sql.catalog.open_objects import OpenObject
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.executor.routine_runtime import routines_of
from txndb.sql.functions.definition import CatalogFunction, added
from txndb.sql.large_values import pause
from txndb.sql.types.core import BYTEA, INT4, INT8, OID, VOID, SqlType
from txndb.txn.api import ReadView, Txn

INV_WRITE: Final = 0x20000
INV_READ: Final = 0x40000
SEEK_SET, SEEK_CUR, SEEK_END = range(3)
INT4_MAX: Final = 2**31 - 1
SIZE_MAX: Final = INT4_MAX * 2048
"""The largest size of an object, as in PostgreSQL."""
READ_BYTES_MAX: Final = 2**30 - 5
DESCRIPTOR_BYTES: Final = 1024
"""The memory of an open descriptor, with the view that it keeps."""
OIDS_SKIPPED_MAX: Final = 4096
CALL_STEPS: Final = 64
"""The work of one call, in the steps that `pause` counts."""


class LargeObjectCall:
    """One call of a function in a session's transaction."""

    def __init__(self, context: CatalogContext) -> None:
        block = context.info.running
        if block is None:
            raise FeatureNotSupportedError("large objects cannot be used here")
        self._context = context
        self._info = context.info
        self._block = block
        self._store = LargeObjectStore.of(context.catalog, context.info.database_id)

    # --- views and privileges

    def _statement_view(self) -> ReadView:
        return routines_of(self._info.backend.env).call_stack.view or self._block.statement_view()

    def _view_of(self, oid: int, view: ReadView | None = None) -> ReadView:
        """Return the view through which to read an object: `view`, or by default that of the statement.

        An object that the transaction has changed is read as it is now, since its changes build on the newest version.
        """
        txn = self._block.txn
        if txn is not None and txn.buffered([self._store.key(oid)]):
            return txn
        return view or self._statement_view()

    async def find(self, oid: int) -> LargeObject | None:
        large_object = await self._store.find(self._view_of(oid), oid)
        return large_object and await self._with_present_privileges(large_object)

    async def _with_present_privileges(self, large_object: LargeObject) -> LargeObject:
        """Give an object that a historical read has found only the privileges that it has today too (rule S2).

        Only superusers may read one that is gone. That also holds if its owner has changed, because any role can create
        an object with the oid of a deleted one.
        """
        view = routines_of(self._info.backend.env).call_stack.present_view()
        if view is None:
            return large_object
        today = await self._store.find(view, large_object.oid)
        if today is None or today.owner_id != large_object.owner_id:
            return replace(large_object, acl=())
        if today.acl == large_object.acl:
            return large_object
        return replace(large_object, acl=common(acl_of(today), acl_of(large_object)))

    async def _existing(self, view: ReadView, oid: int) -> LargeObject:
        large_object = await self._store.find(view, oid)
        if large_object is None:
            raise undefined_large_object(oid)
        return large_object

    def _show(self, setting: str) -> str:
        assert self._info.parameters is not None
        return self._info.parameters.show(setting)

    @property
    def checks_privileges(self) -> bool:
        return self._show("lo_compat_privileges") == "off"

    async def _must_have(self, large_object: LargeObject, all_of: str) -> None:
        if self.checks_privileges:
            checker = self._info.acl_checker(self._context.catalog)
            large_object = await self._with_present_privileges(large_object)
            for privilege in all_of:
                checker.must_have(large_object, privilege)

    # --- whole objects

    async def create(self, oid: int) -> int:
        return (await self._create(self._block.write_txn("lo_create()"), oid)).oid

    async def create_any(self, _mode: int) -> int:
        return await self.create(0)

    async def from_bytes(self, oid: int, data: bytes) -> int:
        txn = self._block.write_txn("lo_from_bytea()")
        large_object = await self._create(txn, oid)
        await self._store.write(txn, large_object, 0, data)
        return large_object.oid

    async def _create(self, txn: Txn, oid: int) -> LargeObject:
        if self._context.catalog.role_or_database(self._info.role_id) is None:
            raise sql_error(SqlState.UNDEFINED_OBJECT, f'role "{self._info.user}" does not exist')
        if oid and await self._store.lock_if_exists(txn, oid) is not None:
            raise sql_error(SqlState.UNIQUE_VIOLATION, f"large object {oid} already exists")
        large_object = LargeObject(oid or await self._free_oid(txn), self._info.role_id)
        large_object = replace(large_object, acl=new_acl(self._store.database, large_object))
        self._store.put(txn, large_object)
        return large_object

    async def _free_oid(self, txn: Txn) -> int:
        """Lock and return an unused oid. Oids come from the counter of row ids, of which each node has a block.

        A restored dump may have taken a long run of them, so the steps grow while they meet existing objects.
        """
        step = 1
        while True:
            rowid = self._context.sequences.next_rowids(step, 0)[-1]
            oid = FIRST_USER_ID + rowid % (INT4_MAX - FIRST_USER_ID)
            if await self._store.lock_if_exists(txn, oid) is None:
                return oid
            step = min(2 * step, OIDS_SKIPPED_MAX)

    async def unlink(self, oid: int) -> int:
        txn = self._block.write_txn("lo_unlink()")
        large_object = await self._store.lock(txn, oid)
        if self.checks_privileges:
            self._info.acl_checker(self._context.catalog).must_own(large_object)
        opened = self._block.open_objects
        self._block.open_objects = opened.updated({n: None for n in opened if opened[n].oid == oid})
        await self._store.delete(txn, large_object)
        return 1

    async def get(self, oid: int, start: int = 0, length: int | None = None) -> bytes:
        if length is not None and length < 0:
            raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "requested length cannot be negative")
        view = self._view_of(oid)
        large_object = await self._existing(view, oid)
        await self._must_have(large_object, SELECT)
        return await self._read(view, large_object, _position(start), SIZE_MAX if length is None else length)

    async def _read(self, view: ReadView, large_object: LargeObject, start: int, length: int) -> bytes:
        if min(length, large_object.size - start) > READ_BYTES_MAX:
            raise sql_error(SqlState.PROGRAM_LIMIT_EXCEEDED, "large object read request is too large")
        return await self._store.read(view, large_object, start, length)

    async def put(self, oid: int, start: int, data: bytes) -> str:
        txn = self._block.write_txn("lo_put()")
        large_object = await self._store.lock(txn, oid)
        await self._must_have(large_object, SELECT + UPDATE)
        await self._write(txn, large_object, _position(start), data)
        return ""

    async def _write(self, txn: Txn, large_object: LargeObject, start: int, data: bytes) -> None:
        if start + len(data) > SIZE_MAX:
            message = f"invalid large object write request size: {len(data)}"
            raise sql_error(SqlState.INVALID_PARAMETER_VALUE, message)
        await self._store.write(txn, large_object, start, data)

    # --- descriptors

    async def open(self, oid: int, mode: int) -> int:
        may_write = bool(mode & INV_WRITE)
        if not (may_write or mode & INV_READ):
            message = f"invalid flags for opening a large object: {mode}"
            raise sql_error(SqlState.INVALID_PARAMETER_VALUE, message)
        if may_write and self._show("transaction_read_only") == "on":
            message = "cannot execute lo_open(INV_WRITE) in a read-only transaction"
            raise sql_error(SqlState.READ_ONLY_SQL_TRANSACTION, message)
        view = self._statement_view()
        await self._must_have(
            await self._existing(self._view_of(oid, view), oid), SELECT + UPDATE * may_write
        )
        opened = self._block.open_objects
        number = len(opened)
        if number in opened:
            number = next(free for free in count() if free not in opened)
        charge = self._info.backend.holdings.charge(MemoryKind.LARGE_OBJECTS, DESCRIPTOR_BYTES)
        self._set(number, OpenObject(oid, None if may_write else view, charge))
        return number

    def _descriptor(self, number: int) -> OpenObject:
        if number not in self._block.open_objects:
            raise sql_error(SqlState.UNDEFINED_OBJECT, f"invalid large-object descriptor: {number}")
        return self._block.open_objects[number]

    def _set(self, number: int, descriptor: OpenObject | None) -> None:
        self._block.open_objects = self._block.open_objects.updated({number: descriptor})

    def _writable(self, number: int) -> OpenObject:
        descriptor = self._descriptor(number)
        if descriptor.view is not None:
            message = f"large object descriptor {number} was not opened for writing"
            raise sql_error(SqlState.OBJECT_NOT_IN_PREREQUISITE_STATE, message)
        return descriptor

    async def close(self, number: int) -> int:
        self._descriptor(number)
        self._set(number, None)
        return 0

    async def read(self, number: int, length: int) -> bytes:
        descriptor = self._descriptor(number)
        view = self._view_of(descriptor.oid, descriptor.view)
        data = await self._read(view, await self._existing(view, descriptor.oid), descriptor.position, length)
        self._set(number, descriptor._replace(position=descriptor.position + len(data)))
        return data

    async def write(self, number: int, data: bytes) -> int:
        txn = self._block.write_txn("lowrite()")
        descriptor = self._writable(number)
        await self._write(txn, await self._store.lock(txn, descriptor.oid), descriptor.position, data)
        self._set(number, descriptor._replace(position=descriptor.position + len(data)))
        return len(data)

    async def seek(self, number: int, offset: int, whence: int) -> int:
        descriptor = self._descriptor(number)
        if whence == SEEK_CUR:
            offset += descriptor.position
        elif whence == SEEK_END:
            view = self._view_of(descriptor.oid, descriptor.view)
            offset += (await self._existing(view, descriptor.oid)).size
        elif whence != SEEK_SET:
            raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f"invalid whence setting: {whence}")
        self._set(number, descriptor._replace(position=_position(offset)))
        return offset

    async def short_seek(self, number: int, offset: int, whence: int) -> int:
        return _as_int4("lo_lseek", number, await self.seek(number, offset, whence))

    async def tell(self, number: int) -> int:
        return self._descriptor(number).position

    async def short_tell(self, number: int) -> int:
        return _as_int4("lo_tell", number, await self.tell(number))

    async def truncate(self, number: int, size: int) -> int:
        txn = self._block.write_txn("lo_truncate()")
        descriptor = self._writable(number)
        if not 0 <= size <= SIZE_MAX:
            message = f"invalid large object truncation target: {size}"
            raise sql_error(SqlState.INVALID_PARAMETER_VALUE, message)
        await self._store.resize(txn, await self._store.lock(txn, descriptor.oid), size)
        return 0


def _position(offset: int) -> int:
    if not 0 <= offset <= SIZE_MAX:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, f"invalid large object seek target: {offset}")
    return offset


def _as_int4(function: str, number: int, position: int) -> int:
    if position > INT4_MAX:
        message = f"{function} result out of range for large-object descriptor {number}"
        raise sql_error(SqlState.NUMERIC_VALUE_OUT_OF_RANGE, message)
    return position


def _declare(
    name: str,
    arg_types: tuple[SqlType, ...],
    result: SqlType,
    method: Callable[..., Coroutine[Any, Any, Datum]],
    *,
    writes: bool = False,
) -> CatalogFunction:
    def call(context: CatalogContext, *args: Datum) -> Datum:
        pause(CALL_STEPS)  # On the leaseholder's node, a call may never have to wait.
        return wait(method(LargeObjectCall(context), *args))

    return CatalogFunction(
        name, arg_types, result, call, volatility="v", writes=writes, uses_large_objects=True
    )


def large_object_functions() -> Iterator[CatalogFunction]:
    yield from added(
        15,
        _declare("lo_create", (OID,), OID, LargeObjectCall.create, writes=True),
        _declare("lo_creat", (INT4,), OID, LargeObjectCall.create_any, writes=True),
        _declare("lo_from_bytea", (OID, BYTEA), OID, LargeObjectCall.from_bytes, writes=True),
        _declare("lo_unlink", (OID,), INT4, LargeObjectCall.unlink, writes=True),
        _declare("lo_get", (OID,), BYTEA, LargeObjectCall.get),
        _declare("lo_get", (OID, INT8, INT4), BYTEA, LargeObjectCall.get),
        _declare("lo_put", (OID, INT8, BYTEA), VOID, LargeObjectCall.put, writes=True),
        _declare("lo_open", (OID, INT4), INT4, LargeObjectCall.open),
        _declare("lo_close", (INT4,), INT4, LargeObjectCall.close),
        _declare("loread", (INT4, INT4), BYTEA, LargeObjectCall.read),
        _declare("lowrite", (INT4, BYTEA), INT4, LargeObjectCall.write, writes=True),
        _declare("lo_lseek", (INT4, INT4, INT4), INT4, LargeObjectCall.short_seek),
        _declare("lo_lseek64", (INT4, INT8, INT4), INT8, LargeObjectCall.seek),
        _declare("lo_tell", (INT4,), INT4, LargeObjectCall.short_tell),
        _declare("lo_tell64", (INT4,), INT8, LargeObjectCall.tell),
        _declare("lo_truncate", (INT4, INT4), INT4, LargeObjectCall.truncate, writes=True),
        _declare("lo_truncate64", (INT4, INT8), INT4, LargeObjectCall.truncate, writes=True),
    )
