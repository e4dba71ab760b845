"""The ways in which a READ COMMITTED transaction relies on a look-up, and the changes that each way survives (rule Y7).

Other transactions conflict with any change of what they have looked up. This one holds *qualified* keys instead, which
combine a look-up key with a `Use`. DDL adds to its write set the qualified keys of the uses that it disturbs, so a
conflict is still a shared key. A change disturbs every use, unless this module lists it as an exception.
"""

from __future__ import annotations

import asyncio
import enum
from collections.abc import Collection, Iterable, Iterator
from functools import lru_cache
from typing import Any, Final, cast

import msgspec

from txndb.sql.catalog.descriptors import (
    DatabaseDesc,
    Descriptor,
    FunctionDesc,
    PublicationDesc,
    RoleDesc,
    SequenceDesc,
    TableDesc,
    TypeDesc,
    ViewDesc,
)
from txndb.sql.catalog.readset import (
    LookupKey,
    attributes_of,
    is_writers_key,
    lookup_keys,
    referrers_of,
    role_attributes,
    writers_of,
)
from txndb.sql.catalog.snapshot import CHANGES_PER_TURN, Catalog, Change, affected_relatives, write_set

Keys = frozenset[LookupKey]
NO_KEYS: Final[Keys] = frozenset()


class Use(enum.StrEnum):
    """Who relies on a look-up. Nodes send these spellings to each other."""

    RUNNING = "running"
    """A running statement or an open cursor."""
    BEFORE_WRITE = "before write"
    """One of those that may still be there when its transaction waits to write. A plain query never is."""
    WRITTEN = "written"
    """A statement whose rows or row locks the transaction still has."""
    FINISHED = "finished"
    """Any earlier statement. DDL waits for it out of courtesy, and no safety depends on that."""


_CHANGED_KEYS: Final = "changed keys"
_ALL_USES: Final = (Use.RUNNING, Use.WRITTEN, Use.FINISHED)
_USES_OF_LOCK: Final = (Use.RUNNING, Use.BEFORE_WRITE)

_HARMLESS: Final = frozenset({"acl", "comment", "part_oids", "statistics"})
"""The fields, at any depth, that concern no statement which has begun. Nor does it matter that a part becomes valid."""
_HARMLESS_OF_DATABASE: Final = frozenset(
    {"default_acls", "public_acl", "public_comment", "recorded", "settings"}
)
_CONCERN_NO_QUERY: Final = frozenset({"disabled_key_ids", "recorded", "triggers"})
_MAY_GROW: Final = ("checks", "foreign_keys", "indexes")
"""A running query does without the parts that are appended to these fields of a table."""
_CONCERN_NO_OTHER_TABLE: Final = _CONCERN_NO_QUERY | {
    "checks",
    "columns",
    "forces_row_security",
    "name",
    "next_position",
    "owner_id",
    "policies",
    "row_security",
}
"""The fields of a table that leave its keys and rows in place, and so the rows of other tables valid."""
_REFERENCED_INDEX: Final = "referenced index"
"""This counts as a field of a table, although it follows from the order and the validity of the indexes."""
_FUNCTION_IDENTITY: Final = frozenset({"arguments", "result", "returns_set"})


@lru_cache(maxsize=256)
def qualified(keys: Keys, use: Use) -> Keys:
    """Return the keys for one use of some look-ups. Keys that name their use stay as they are."""
    return frozenset(key if _names_use(key) and use is not Use.FINISHED else f"{use}: {key}" for key in keys)


def _names_use(key: LookupKey) -> bool:
    return is_writers_key(key) or (isinstance(key, str) and key.partition(": ")[0] in _USES_OF_LOCK)


def table_lock_keys(relation_id: int) -> list[LookupKey]:
    """Return the keys with which LOCK TABLE keeps a relation as it is, as an open cursor would."""
    return [f"{use}: {relation_id}" for use in _USES_OF_LOCK]


@lru_cache(maxsize=256)
def counter_keys(sequence_id: int) -> Keys:
    """Return the keys of a statement that uses a sequence's counter."""
    return frozenset((writers_of(sequence_id),))


def changed_keys(before: Catalog, after: Catalog) -> Keys:
    """Return the plain and the qualified keys whose holders conflict with a change of the catalog."""
    known: Any = after.derived.get(_CHANGED_KEYS)
    if known is None or known[0] is not before.stamp:
        keys = frozenset(_keys_of(before, after, after.changes_since(before)))
        known = after.derived[_CHANGED_KEYS] = before.stamp, keys
    return cast(Keys, known[1])


async def prepare_changed_keys(before: Catalog, after: Catalog) -> None:
    """If a change is large, compute its `changed_keys` while other tasks run, so that the next call is quick."""
    changes = after.changes_since(before)
    if len(changes) > CHANGES_PER_TURN:
        keys: set[LookupKey] = set()
        for start in range(0, len(changes), CHANGES_PER_TURN):
            keys |= _keys_of(before, after, changes[start : start + CHANGES_PER_TURN])
            await asyncio.sleep(0)
        after.derived[_CHANGED_KEYS] = before.stamp, frozenset(keys)


def _keys_of(before: Catalog, after: Catalog, changes: list[Change]) -> set[LookupKey]:
    keys = set(write_set(before, after, changes))
    for lookups, uses in _disturbed(changes, after):
        for use in uses:
            keys |= qualified(frozenset(lookups), use)
    return keys


def keys_against_writers(
    changes: Iterable[Change], after: Catalog, replaced: Iterable[TableDesc] = ()
) -> Keys:
    """Return the keys that a migration must lock once writers wait for it, given its changes so far (rule Y5).

    A transaction could otherwise keep such a look-up while it waits, and deadlock with the migration's commit. Plain
    queries hold none of these keys. `replaced` has the tables that the migration is about to rewrite.
    """
    disturbed = [*_disturbed(changes, after), *((lookup_keys(table), _ALL_USES) for table in replaced)]
    keys: set[LookupKey] = set()
    for lookups, uses in disturbed:
        if Use.RUNNING in uses:
            keys |= qualified(frozenset(lookups), Use.BEFORE_WRITE)
        if Use.WRITTEN in uses or Use.FINISHED in uses:
            keys |= qualified(frozenset(lookups), Use.WRITTEN)
    return frozenset(keys)


def locked_relations(keys: Keys) -> dict[int, bool]:
    """Map the ids of the objects that a metadata lock concerns to whether it also shuts out their queries."""
    rests = {key.partition(": ")[2] for key in keys if isinstance(key, str)}
    object_ids = sorted(map(int, filter(str.isascii, filter(str.isdigit, rests))))
    return {object_id: f"{Use.RUNNING}: {object_id}" in keys for object_id in object_ids}


def _disturbed(
    changes: Iterable[Change], after: Catalog
) -> Iterator[tuple[list[LookupKey], Collection[Use]]]:
    """Yield look-ups, each time with the uses of them that do not survive the change."""
    for was, now in changes:
        if is_harmless(was, now):
            continue
        if isinstance(now, PublicationDesc):
            yield lookup_keys(now), (Use.WRITTEN,)
        if isinstance(now, TableDesc):
            known = was.foreign_keys if isinstance(was, TableDesc) else ()
            added = [key for key in now.foreign_keys if not any(is_harmless(old, key) for old in known)]
            yield [referrers_of(key.table_id) for key in added], (Use.WRITTEN,)
        if was is None:
            continue
        uses = disturbed_uses(was, now)
        yield lookup_keys(was), uses
        if role_attributes(was) != role_attributes(now):
            yield [attributes_of(was.id)], uses
        if isinstance(was, TableDesc | SequenceDesc):
            yield [writers_of(was.id)], (Use.WRITTEN,)
        if isinstance(was, TableDesc) and isinstance(now, TableDesc):
            for relative in affected_relatives(after, was, now):
                yield lookup_keys(relative), _ALL_USES


def disturbed_uses(was: Descriptor, now: Descriptor | None) -> Collection[Use]:
    """Return the uses of an object that a change disturbs, besides those of its own writers."""
    match was, now:
        case (SequenceDesc(), _) | (RoleDesc(), RoleDesc()):
            return ()
        case DatabaseDesc(), DatabaseDesc() if _changed_fields(was, now) <= _HARMLESS_OF_DATABASE:
            return ()
        case FunctionDesc(), FunctionDesc() if _changed_fields(was, now).isdisjoint(_FUNCTION_IDENTITY):
            return (Use.RUNNING,)
        case TypeDesc(), TypeDesc() if _changed_fields(was, now) == {"labels"} and _keeps_labels(was, now):
            return (Use.RUNNING,)
        case TableDesc(), TableDesc():
            return _disturbed_uses_of_table(was, now)
        case ViewDesc(), _:
            return Use.RUNNING, Use.FINISHED
        case TableDesc(), None:
            return _ALL_USES
    return Use.RUNNING, Use.WRITTEN


def _disturbed_uses_of_table(was: TableDesc, now: TableDesc) -> Collection[Use]:
    changed = _changed_fields(was, now)
    if changed == {"reference_version"}:
        return Use.RUNNING, Use.WRITTEN
    for field in _MAY_GROW:
        parts = getattr(was, field)
        if is_harmless(parts, getattr(now, field)[: len(parts)]):
            changed.discard(field)
    if _are_read_alike(was, now):
        changed.discard("columns")
    if changed <= _CONCERN_NO_QUERY:
        return ()
    if was.query is not None:  # No row depends on a materialized view.
        return (Use.RUNNING,)
    keys = [index for index in was.indexes if index.unique or index.temporal_key]
    if all(any(is_harmless(key, index) for index in now.indexes) for key in keys):
        changed.discard("indexes")
    return (Use.RUNNING, Use.FINISHED) if changed <= _CONCERN_NO_OTHER_TABLE else _ALL_USES


def _are_read_alike(was: TableDesc, now: TableDesc) -> bool:
    """Return whether the columns differ only in their defaults and options, and in new NOT NULL constraints."""
    return len(was.columns) == len(now.columns) and all(
        _changed_fields(old, new) <= {"default", "not_null", "not_null_constraint", "recorded", "sequence_id"}
        and old.not_null <= new.not_null
        for old, new in zip(was.columns, now.columns, strict=True)
    )


def _keeps_labels(was: TypeDesc, now: TypeDesc) -> bool:
    return set(was.labels) <= set(now.labels)


def is_harmless(was: object, now: object) -> bool:
    """Return whether two descriptors, or parts of them, differ only in what concerns no statement that has begun."""
    if was is now or was == now:
        return True
    if isinstance(was, tuple) and isinstance(now, tuple):
        return len(was) == len(now) and all(map(is_harmless, was, now))
    return isinstance(was, msgspec.Struct) and type(was) is type(now) and not _changed_fields(was, now)


def _changed_fields(was: msgspec.Struct, now: object) -> set[str]:
    changed = {
        field
        for field in was.__struct_fields__
        if field not in _HARMLESS
        and not (field == "valid" and getattr(now, field))
        and not is_harmless(getattr(was, field), getattr(now, field))
    }
    if isinstance(was, TableDesc) and isinstance(now, TableDesc) and moves_referenced_keys(was, now):
        changed.add(_REFERENCED_INDEX)
    return changed


def moves_referenced_keys(was: TableDesc, now: TableDesc) -> bool:
    """Return whether a foreign key to the table would use another index after a change (rule K16).

    Checks and removals lock keys of that index, so those from before the change would not meet those from after it.
    """
    if was.indexes == now.indexes and was.primary == now.primary:
        return False
    for index in (index for index in was.named_indexes if index.unique or index.temporal_key):
        columns = was.referenced_columns(index)
        before, after = (table.referenced_index(columns, bool(index.temporal_key)) for table in (was, now))
        if before is not None and (after is None or after.id != before.id):
            return True
    return False
