"""Rewrites the ids in descriptors. A field's name determines whether it holds ids or type oids."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, TypeVar

import msgspec

from txndb.sql.catalog.definitions import Definition, renumbered_oid
from txndb.sql.catalog.descriptors import FIRST_USER_ID, ColumnDesc, Descriptor
from txndb.sql.types.core import SEARCH_OIDS, names_objects, type_by_oid

T = TypeVar("T")
_IDS: Final = ("id", "uses")


def holds_ids(field: str) -> bool:
    return field in _IDS or field.endswith(("_id", "_ids", "_oid"))


def holds_object_names(column: ColumnDesc) -> bool:
    """Whether a column's values contain ids of objects, because they are or include a type such as `regclass`."""
    return names_objects(type_by_oid(column.type_oid)) or any(map(holds_object_names, column.fields))


def holds_object_ids(column: ColumnDesc) -> bool:
    """Like `holds_object_names`, but also true for the types of text search, whose values are mostly built in."""
    type_ = type_by_oid(column.type_oid)
    is_search_type = (type_.element or type_.oid) in SEARCH_OIDS
    return is_search_type or names_objects(type_) or any(map(holds_object_ids, column.fields))


def renumbered(value: T, new_id: Callable[[int], int], field: str = "") -> T:
    """Return a descriptor, or one of its fields, with the ids mapped by `new_id`."""
    made: Any = value
    if isinstance(value, msgspec.Struct):
        fields = {name: renumbered(getattr(value, name), new_id, name) for name in value.__struct_fields__}
        made = msgspec.structs.replace(value, **fields)
    elif isinstance(value, Definition):
        made = value.renumbered(new_id)
    elif isinstance(value, tuple):
        made = tuple(renumbered(item, new_id, field) for item in value)
    elif isinstance(value, int) and value > 0 and holds_ids(field):
        made = renumbered_oid(value, new_id) if field.endswith("_oid") else new_id(value)
    return made  # type: ignore[no-any-return]


def ids_in(descriptor: Descriptor) -> list[int]:
    """Return the ids of the descriptor, its parts and the objects it references, except built-in ones."""
    found = set()

    def note(one: int) -> int:
        found.add(one)
        return one

    renumbered(descriptor, note)
    return sorted(one for one in found if one >= FIRST_USER_ID)
