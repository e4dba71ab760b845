"""The oids of the parts that have no id in their own descriptor, such as CHECK constraints and enum labels.

Their object lists them in `part_oids`, sorted by a key that begins with the part's system catalog (`ddl.part_oids`).
An object from before cluster version 19 has no such list until its parts change. Their oids are computed as then.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from operator import attrgetter
from typing import Final
from zlib import crc32

from txndb.sql.catalog.descriptors import Membership, PartOid, RoleDesc, TableDesc, TypeDesc, ViewDesc

HasParts = TableDesc | ViewDesc | TypeDesc | RoleDesc

COLLISION_DISTANCE: Final = 1 << 15
"""The computed oids of two objects can only be equal if their ids differ by at least this much."""
_CONSTRAINTS: Final = 1 << 31
_DEFAULTS: Final = 3 << 30
_PLACES: Final = 2048


def _computed(base: int, owner: HasParts, place: int) -> int:
    return base | (owner.id * _PLACES + place) % (1 << 30)


def _part(owner: HasParts, key: str, computed_oid: int) -> PartOid:
    at = bisect_left(owner.part_oids, key, key=attrgetter("key"))
    is_stored = at < len(owner.part_oids) and owner.part_oids[at].key == key
    return owner.part_oids[at] if is_stored else PartOid(key, computed_oid)


def check_part(owner: TableDesc | TypeDesc, place: int) -> PartOid:
    """`place` is the index in `owner.checks`."""
    return _part(owner, f"constraint check {owner.checks[place].name}", _computed(_CONSTRAINTS, owner, place))


def not_null_parts(owner: TableDesc | TypeDesc) -> Iterator[PartOid]:
    """Yield the NOT NULL constraint of a domain, or those of a table in the order of its columns."""
    if isinstance(owner, TypeDesc):
        positions = [0] * owner.not_null
    else:
        positions = [
            column.position for column in owner.columns if column.refuses_nulls and not column.hidden
        ]
    for place, position in enumerate(positions):
        yield _part(owner, f"constraint {position}", _computed(_CONSTRAINTS, owner, _PLACES - 1 - place))


def default_part(relation: TableDesc | ViewDesc, position: int) -> PartOid:
    return _part(relation, f"attrdef {position}", _computed(_DEFAULTS, relation, position))


def disabled_key_part(table: TableDesc, place: int) -> PartOid:
    """Return the trigger that stands for the foreign key with this index in `table.disabled_key_ids`."""
    return _part(table, f"trigger {table.disabled_key_ids[place]}", _computed(_CONSTRAINTS, table, place))


def label_part(enum: TypeDesc, place: int) -> PartOid:
    """`place` is the index in `enum.labels`."""
    return _part(enum, f"enum {enum.labels[place].number}", enum.oid + (place + 1 << 16))


def membership_part(member: RoleDesc, grant: Membership) -> PartOid:
    computed_oid = 1 << 31 | crc32(f"{grant.role_id} {member.id} {grant.grantor_id}".encode())
    return _part(member, f"auth_members {grant.role_id} {grant.grantor_id}", computed_oid)


def parts_of(owner: HasParts) -> Iterator[PartOid]:
    """Yield all of an object's parts of these kinds, with their present oids."""
    if isinstance(owner, RoleDesc):
        yield from (membership_part(owner, grant) for grant in owner.memberships)
    if isinstance(owner, TableDesc | TypeDesc):
        yield from (check_part(owner, place) for place in range(len(owner.checks)))
        yield from not_null_parts(owner)
    if isinstance(owner, TableDesc | ViewDesc):
        for column in owner.columns:
            if (column.default or column.generated) and not column.hidden:
                yield default_part(owner, column.position)
    if isinstance(owner, TableDesc):
        yield from (disabled_key_part(owner, place) for place in range(len(owner.disabled_key_ids)))
    if isinstance(owner, TypeDesc):
        yield from (label_part(owner, place) for place in range(len(owner.labels)))
