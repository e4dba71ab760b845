"""The storage of large objects, which are transactional data and have no descriptors.

Each database has one hidden index, whose location follows from its descriptor. So no DDL precedes the first object,
and backups, copies and garbage collection treat the objects like the rows of a table.

    prefix, 0, oid          the `LargeObject`: its owner, privileges and size
    prefix, 1, oid          its comment, if it has one
    prefix, 2, oid, number  a chunk of its data

Invariants:
1. Every change of an object's data locks and rewrites its `LargeObject`. That one key therefore decides all conflicts,
   at every isolation level.
2. No chunk has bytes beyond the object's size. Bytes that no chunk holds read as zeros if the object has holes.
   Otherwise they were lost with their range, and reading them fails.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Container, Iterator
from typing import ClassVar, Final

import msgspec
from msgspec.structs import replace

from txndb.encoding.keys import decode_element, encode_int, prefix_end
from txndb.exceptions import SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.catalog.descriptors import Acl, DatabaseDesc, ObjectKind
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.templates import database_or_template
from txndb.sql.large_values import check_room, tracked
from txndb.txn.api import Lock, ReadView, Span, Txn

CHUNK_BYTES: Final = 16 * 1024
"""The size of a chunk. It is part of the stored format."""
CHUNKS_AT_ONCE: Final = 64


class LargeObject(msgspec.Struct, frozen=True, omit_defaults=True):
    """The properties of a large object."""

    KIND: ClassVar[ObjectKind] = ObjectKind("large object", "pg_largeobject", "rw")
    id: ClassVar[int] = 0
    """A large object has no id in the catalog. Its oid may equal that of any other object."""
    oid: int
    owner_id: int
    acl: Acl | None = None
    size: int = 0
    has_holes: bool = False

    @property
    def name(self) -> str:
        return str(self.oid)

    @property
    def role_ids(self) -> set[int]:
        """The ids of the owner, and of the roles in the ACL."""
        return {self.owner_id}.union(*((item.grantee_id, item.grantor_id) for item in self.acl or ()))


_decode: Final = msgspec.msgpack.Decoder(LargeObject).decode


def undefined_large_object(oid: int) -> SqlError:
    return sql_error(SqlState.UNDEFINED_OBJECT, f"large object {oid} does not exist")


def has_large_object_comments(catalog: Catalog, database_id: int) -> bool:
    """Whether a database may have comments on large objects. The look-up causes no conflict with DDL."""
    database = catalog.tracking(None).by_id(database_id)
    return isinstance(database, DatabaseDesc) and database.has_large_object_comments


def _chunk_numbers(start: int, end: int) -> range:
    """Return the numbers of the chunks that hold the bytes from `start` to before `end`."""
    return range(start // CHUNK_BYTES, (end + CHUNK_BYTES - 1) // CHUNK_BYTES if start < end else 0)


def _in_groups(numbers: range) -> Iterator[range]:
    return (numbers[at : at + CHUNKS_AT_ONCE] for at in range(0, len(numbers), CHUNKS_AT_ONCE))


def _span(prefix: bytes, oid: int | None) -> Span:
    if oid is not None:
        prefix += encode_int(oid)
    return prefix, prefix_end(prefix)


class LargeObjectStore:
    """Reads and writes the large objects of one database. Whoever changes an object must have it from `lock`."""

    def __init__(self, database: DatabaseDesc) -> None:
        self.database = database
        (prefix,) = database.large_object_location.prefixes
        self._objects, self._comments, self._chunks = (prefix + encode_int(part) for part in range(3))

    @classmethod
    def of(cls, catalog: Catalog, database_id: int) -> LargeObjectStore:
        """Return the store of a session's database. Raise 3D000 if another session has dropped that."""
        database = database_or_template(catalog, database_id)  # A standby cannot store template1.
        if database is None:
            raise sql_error(SqlState.INVALID_CATALOG_NAME, "the current database has been dropped")
        return cls(database)

    def key(self, oid: int) -> bytes:
        return self._objects + encode_int(oid)

    def _chunk_key(self, oid: int, number: int) -> bytes:
        return self._chunks + encode_int(oid) + encode_int(number)

    # --- objects

    async def find(self, view: ReadView, oid: int) -> LargeObject | None:
        (row,) = await view.get([self.key(oid)])
        return None if row is None else _decode(row)

    async def lock_if_exists(self, txn: Txn, oid: int) -> LargeObject | None:
        """Lock an oid, and return its newest object. Under snapshot isolation, that must be the snapshot's too."""
        keys = [self.key(oid)]
        (row,) = await txn.get(keys, Lock.EXCLUSIVE)
        if txn.snapshot is not None:
            await txn.snapshot.require_unchanged(keys)
        return None if row is None else _decode(row)

    async def lock(self, txn: Txn, oid: int) -> LargeObject:
        """Like `lock_if_exists`, but raise 42704 if there is no such object."""
        large_object = await self.lock_if_exists(txn, oid)
        if large_object is None:
            raise undefined_large_object(oid)
        return large_object

    def put(self, txn: Txn, large_object: LargeObject) -> None:
        txn.put(self.key(large_object.oid), msgspec.msgpack.encode(large_object))

    async def delete(self, txn: Txn, large_object: LargeObject) -> None:
        await self._delete_chunks(txn, large_object, 0)
        txn.delete(self.key(large_object.oid))
        if self.database.has_large_object_comments:
            self.set_comment(txn, large_object, "")

    async def is_empty(self, view: ReadView) -> bool:
        return not [page async for page in view.scan(*_span(self._objects, None), limit=1) if page]

    async def objects(self, view: ReadView, oid: int | None = None) -> AsyncIterator[list[LargeObject]]:
        """Yield all objects in batches, or only the one with this oid."""
        async for page in view.scan(*_span(self._objects, oid)):
            yield [_decode(row) for _, row in page]

    async def naming_roles(self, view: ReadView, role_ids: Container[int]) -> AsyncIterator[LargeObject]:
        """Yield the objects that one of these roles owns, or on which it has or has granted privileges."""
        async for batch in self.objects(view):
            for large_object in batch:
                if any(role_id in role_ids for role_id in large_object.role_ids):
                    yield large_object

    # --- comments

    def set_comment(self, txn: Txn, large_object: LargeObject, text: str) -> None:
        txn.put_all({self._comments + encode_int(large_object.oid): text.encode() or None})

    async def comments(self, view: ReadView, oid: int | None = None) -> AsyncIterator[list[tuple[int, str]]]:
        """Yield the oids and texts of all comments in batches, or only of that on the object `oid`."""
        async for page in view.scan(*_span(self._comments, oid)):
            yield [(decode_element(key, len(self._comments))[0], text.decode()) for key, text in page]

    # --- data

    async def chunks(self, view: ReadView, oid: int | None) -> AsyncIterator[list[tuple[int, int, bytes]]]:
        """Yield the oid, offset and data of all chunks in batches, or only of those of the object `oid`."""
        async for page in view.scan(*_span(self._chunks, oid)):
            batch = []
            for key, data in page:
                own_oid, at = decode_element(key, len(self._chunks))
                batch.append((own_oid, decode_element(key, at)[0] * CHUNK_BYTES, data))
            yield batch

    async def _read_chunks(self, view: ReadView, large_object: LargeObject, numbers: range) -> list[bytes]:
        """Return chunks that begin within the object, with zeros in place of its holes."""
        values = await view.get([self._chunk_key(large_object.oid, number) for number in numbers])
        chunks = []
        for number, value in zip(numbers, values, strict=True):
            length = min(CHUNK_BYTES, large_object.size - number * CHUNK_BYTES)
            if len(value or b"") < length and not large_object.has_holes:
                raise sql_error(SqlState.DATA_CORRUPTED, f"large object {large_object.oid} has lost data")
            chunks.append((value or b"").ljust(length, b"\0"))
        return chunks

    async def read(self, view: ReadView, large_object: LargeObject, start: int, length: int) -> bytes:
        """Return up to `length` bytes from the offset `start` on."""
        end = min(start + length, large_object.size)
        check_room(2 * (end - start))
        parts: list[bytes] = []
        for numbers in _in_groups(_chunk_numbers(start, end)):
            if parts:
                await asyncio.sleep(0)
            offset = numbers[0] * CHUNK_BYTES
            data = b"".join(await self._read_chunks(view, large_object, numbers))
            part = data[max(0, start - offset) : end - offset]
            parts.append(tracked(part, len(part)))
        return tracked(b"".join(parts), end - start) if len(parts) > 1 else b"".join(parts)

    async def write(self, txn: Txn, large_object: LargeObject, start: int, data: bytes) -> None:
        """Overwrite or append bytes from the offset `start` on."""
        if not data:
            return
        end = start + len(data)
        for count, number in enumerate(_chunk_numbers(start, end), 1):
            offset = number * CHUNK_BYTES
            chunk = data[max(0, offset - start) : offset + CHUNK_BYTES - start]
            if len(chunk) < CHUNK_BYTES:
                old = b""
                if offset < large_object.size:
                    (old,) = await self._read_chunks(txn, large_object, range(number, number + 1))
                at = max(0, start - offset)
                chunk = old[:at].ljust(at, b"\0") + chunk + old[at + len(chunk) :]
            txn.put(self._chunk_key(large_object.oid, number), chunk)
            if count % CHUNKS_AT_ONCE == 0:
                await asyncio.sleep(0)
        has_holes = large_object.has_holes or start > large_object.size
        self.put(txn, replace(large_object, size=max(end, large_object.size), has_holes=has_holes))

    async def resize(self, txn: Txn, large_object: LargeObject, size: int) -> None:
        """Cut an object to `size` bytes, or extend it with zeros."""
        if size < large_object.size:
            number, rest = divmod(size, CHUNK_BYTES)
            if rest:
                (last,) = await self._read_chunks(txn, large_object, range(number, number + 1))
                txn.put(self._chunk_key(large_object.oid, number), last[:rest])
            await self._delete_chunks(txn, large_object, number + bool(rest))
        has_holes = size > large_object.size or (large_object.has_holes and size > 0)
        self.put(txn, replace(large_object, size=size, has_holes=has_holes))

    async def _delete_chunks(self, txn: Txn, large_object: LargeObject, first_number: int) -> None:
        oid = large_object.oid
        if large_object.has_holes:  # It may be terabytes long, and have few chunks.
            async for page in txn.scan(self._chunk_key(oid, first_number), _span(self._chunks, oid)[1]):
                txn.put_all({key: None for key, _ in page})
            return
        for numbers in _in_groups(_chunk_numbers(first_number * CHUNK_BYTES, large_object.size)):
            txn.put_all({self._chunk_key(oid, number): None for number in numbers})
            await asyncio.sleep(0)
