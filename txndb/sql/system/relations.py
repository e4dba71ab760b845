"""The definitions of system relations, and the conversion of rows from mappings to tuples.

`relations.tables` has the name, type and nullability of each column of each system catalog and view. A row generator
(`maker`) yields mappings with only the meaningful columns. The others are NULL, or the type's zero value (0, false, '')
in a NOT NULL column.

Those are the relations of PostgreSQL 15. `relations18.tables` has what differs in 18. Each relation has one virtual
table for each version. A session uses those of its own version, and a stored definition those that it was created with.

Invariant: a mapping names only columns that the relation has in some version, which is checked when the row is built.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from decimal import Decimal
from functools import cache, lru_cache
from pathlib import Path
from typing import Final, TypeVar

import msgspec
from msgspec.structs import replace

from txndb.errors import InternalError
from txndb.primitives.datum import Datum
from txndb.sql.catalog.descriptors import Descriptor
from txndb.sql.catalog.extensions import unlisted_extensions
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import SessionInfo, VirtualColumn
from txndb.sql.types.core import all_types, type_by_oid
from txndb.sql.types.postgres_versions import POSTGRES_15, POSTGRES_18, PostgresVersion

D = TypeVar("D", bound=Descriptor)

FIRST_SYSTEM_ROW_TYPE: Final = 12_000
"""The row types of the system relations have the oids from this one on."""
CONDITIONS: Final = "(conditions)"
"""The entry of a row that holds the conditions of `sections.shown_if`. It is not a column."""
_NOTHING: Final[dict[str, Datum]] = {
    "int": 0,
    "bool": False,
    "str": "",
    "float": 0.0,
    "decimal": Decimal(0),
    "array": [],
}


class Relation(msgspec.Struct, frozen=True):
    """The definition of a system catalog or system view. `kind` is its pg_class.relkind."""

    schema: str
    name: str
    kind: str
    oid: int
    columns: tuple[VirtualColumn, ...]
    extension: str = ""
    other_names: tuple[tuple[str, str | None], ...] = ()
    """The columns that only other versions have. Each comes with its name in this version, or None if it has none."""


class View(msgspec.Struct, frozen=True, eq=False):
    """The argument of every function that generates the rows of a system relation. It is not a SQL view.

    It holds the statement's catalog, the session and the definitions of all system relations. For rows that are cached,
    the session is a stand-in that has only the database and the version.
    """

    catalog: Catalog
    info: SessionInfo
    defined: tuple[Relation, ...]
    postgres: PostgresVersion = POSTGRES_15
    """The version whose rows are wanted. It differs from the session's inside a view that another session created."""
    candidates: list[Descriptor] | None = None
    """The only objects whose rows a scan by key needs, or None for all."""

    def wanted(self, kind: type[D]) -> list[D]:
        """Return the database's objects of one kind, without those that the scan's keys rule out."""
        if self.candidates is None:
            return self.catalog.objects(self.info.database_id, kind)
        return [found for found in self.candidates if isinstance(found, kind)]

    @property
    def relations(self) -> tuple[Relation, ...]:
        """Return the system relations, without those of extensions that are not installed."""
        here = self.info.database_id
        return tuple(
            one for one in self.defined if not one.extension or self.catalog.extension(here, one.extension)
        )

    @property
    def unlisted(self) -> set[str]:
        """Return the extensions whose types, functions and operators are left out of this database's system
        catalogs.
        """
        return unlisted_extensions(self.catalog, self.info.database_id)


Row = Mapping[str, Datum]
Maker = Callable[[View], Iterable[Row]]


def read_relations(major: int = POSTGRES_15.major) -> tuple[Relation, ...]:
    """Return the definitions of the system relations of a version of PostgreSQL. Those of extensions come last."""
    return _read_all_relations()[major]


@cache
def _read_all_relations() -> dict[int, tuple[Relation, ...]]:
    types = {t.name: t.oid for t in all_types()}
    older = {head[0]: _relation(head, words, types) for head, words in _entries("relations.tables")}
    newer = dict(older)
    for head, words in _entries("relations18.tables"):
        name = head[0]
        if name in older:
            older[name], newer[name] = _both_forms(older[name], words, types)
        else:
            newer[name] = _relation(head, words, types)
    return {
        POSTGRES_15.major: tuple(older.values()),
        POSTGRES_18.major: tuple(sorted(newer.values(), key=lambda relation: bool(relation.extension))),
    }


def _entries(file_name: str) -> Iterator[tuple[list[str], list[str]]]:
    """Yield the words of each relation's two lines in a file."""
    lines = Path(__file__).with_name(file_name).read_text("utf-8").splitlines()
    words = [line.split() for line in lines if not line.startswith("#")]
    return zip(words[::2], words[1::2], strict=True)


def _relation(head: list[str], words: list[str], types: Mapping[str, int]) -> Relation:
    schema, name = head[0].split(".")
    columns = tuple(_column(word, types) for word in words)
    return Relation(schema, name, head[1], int(head[2]), columns, extension="".join(head[3:]))


def _both_forms(older: Relation, changes: list[str], types: Mapping[str, int]) -> tuple[Relation, Relation]:
    """Apply a line of `relations18.tables`. Return the older and the newer form, which know each other's names."""
    columns = list(older.columns)
    new_names: dict[str, str] = {}
    place: int | None = None
    for change in changes:
        names = [column.name for column in columns]
        if change.startswith("@"):
            place = names.index(change[1:]) + 1 if change[1:] else 0
        elif change.startswith("+"):
            place = len(columns) if place is None else place
            columns.insert(place, _column(change[1:], types))
            place += 1
        elif change.startswith("-"):
            del columns[names.index(change[1:])]
        elif ">" in change:
            old_name, new_name = change.split(">")
            new_names[old_name] = new_name
            at = names.index(old_name)
            columns[at] = replace(columns[at], name=new_name)
        else:
            retyped = _column(change, types)
            columns[names.index(retyped.name)] = retyped
    old_names = {new: old for old, new in new_names.items()}
    before = {column.name for column in older.columns}
    after = {column.name for column in columns}
    added = tuple((name, old_names.get(name)) for name in sorted(after - before))
    dropped = tuple((name, new_names.get(name)) for name in sorted(before - after))
    return replace(older, other_names=added), replace(older, columns=tuple(columns), other_names=dropped)


@lru_cache(maxsize=256)
def catalog_oid(name: str) -> int:
    """Return the oid of a relation of pg_catalog, or 0 if there is none."""
    return next((one.oid for one in read_relations() if (one.schema, one.name) == ("pg_catalog", name)), 0)


def _column(word: str, types: Mapping[str, int]) -> VirtualColumn:
    name, type_name = word.rstrip("!").split(":")
    return VirtualColumn(name, types[type_name], word.endswith("!"))


def _default(column: VirtualColumn) -> Datum:
    return _NOTHING.get(type_by_oid(column.type_oid).kind) if column.not_null else None


def packer(relation: Relation) -> Callable[[Row], tuple[Datum, ...]]:
    """Return a function that converts a mapping to the relation's tuple."""
    template = {column.name: _default(column) for column in relation.columns}
    if relation.kind == "r":
        template["tableoid"] = relation.oid
    width = len(template)
    template |= dict.fromkeys((CONDITIONS, *(other for other, _ in relation.other_names)))
    renamed = [(other, name) for other, name in relation.other_names if name]

    def pack(row: Row) -> tuple[Datum, ...]:
        values = {**template, **row}
        if len(values) > len(template):
            unknown = min(row.keys() - template.keys())
            raise InternalError(f"{relation.schema}.{relation.name} has no column {unknown}")
        for other, name in renamed:
            if other in row:
                values[name] = row[other]
        return tuple(values.values())[:width]

    return pack


def no_rows(catalog: Catalog, info: SessionInfo) -> Iterable[tuple[Datum, ...]]:
    return ()


def handle(kind: str, object_id: int, key: int) -> str:
    """Return the placeholder that txndb shows in a pg_node_tree column, such as `{DEFAULT 16384 2}` in
    pg_attrdef.adbin.

    It identifies an expression in the catalog, which pg_get_expr then looks up and prints as SQL.
    """
    return f"{{{kind} {object_id} {key}}}"
