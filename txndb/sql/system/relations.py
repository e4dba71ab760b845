"""The definitions of system relations, and the conversion of rows from mappings to tuples.

`relations.tables` has the name, type and nullability of each column of each system catalog and view. A row generator
(`maker`) yields mappings with only the meaningful columns. The others are NULL, or the type's zero value (0, false, '')
in a NOT NULL column.

The columns that PostgreSQL has dropped or renamed since version 15 can still be read by name, which older clients and
stored views do. They are hidden from `*` and from pg_attribute.

Invariant: a mapping names only columns that the relation has, which is checked when the row is built.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from decimal import Decimal
from functools import cache, lru_cache
from pathlib import Path
from typing import Final, TypeVar

import msgspec
from msgspec.structs import replace

from txndb.exceptions import InternalError
from txndb.primitives.datum import Datum
from txndb.sql.catalog.descriptors import Descriptor
from txndb.sql.catalog.extensions import unlisted_extensions
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import SessionInfo, VirtualColumn
from txndb.sql.types.core import all_types, type_by_oid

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
    former_columns: tuple[VirtualColumn, ...] = ()
    renamed: tuple[tuple[str, str], ...] = ()
    """The former and the present name of each renamed column."""


class View(msgspec.Struct, frozen=True, eq=False):
    """The argument of every function that generates the rows of a system relation. It is not a SQL view.

    It holds the statement's catalog, the session and the definitions of all system relations. For rows that are cached,
    the session is a stand-in that has only the database.
    """

    catalog: Catalog
    info: SessionInfo
    defined: tuple[Relation, ...]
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


@cache
def read_relations() -> tuple[Relation, ...]:
    """Return the definitions of the system relations. Those of extensions come last."""
    types = {t.name: t.oid for t in all_types()}
    lines = Path(__file__).with_suffix(".tables").read_text("utf-8").splitlines()
    words = [line.split() for line in lines if not line.startswith("#")]
    return tuple(_relation(*entry, types) for entry in zip(words[::2], words[1::2], strict=True))


def _relation(head: list[str], words: list[str], types: Mapping[str, int]) -> Relation:
    schema, name = head[0].split(".")
    columns = {one.name: one for one in (_column(word, types) for word in words if word[0] != "-")}
    former_columns = []
    renamed = []
    for word in (word[1:] for word in words if word[0] == "-"):
        former, _, present = word.partition("=")
        column = replace(columns[present], name=former) if present else _column(word, types)
        former_columns.append(replace(column, hidden=True))
        if present:
            renamed.append((former, present))
    return Relation(
        schema,
        name,
        head[1],
        int(head[2]),
        tuple(columns.values()),
        "".join(head[3:]),
        tuple(former_columns),
        tuple(renamed),
    )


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
    template = {column.name: _default(column) for column in (*relation.columns, *relation.former_columns)}
    if relation.kind == "r":
        template["tableoid"] = relation.oid
    width = len(template)
    template[CONDITIONS] = None
    renamed = relation.renamed

    def pack(row: Row) -> tuple[Datum, ...]:
        values = {**template, **row}
        if len(values) > len(template):
            unknown = min(row.keys() - template.keys())
            raise InternalError(f"{relation.schema}.{relation.name} has no column {unknown}")
        for former, present in renamed:
            values[former] = values[present]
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
