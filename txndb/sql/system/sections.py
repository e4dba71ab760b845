"""Divides the rows of a system relation into sections, so that they can be built for one object at a time.

A section is either built as a *whole*, or for *each* stored object of one kind, in the order of their ids:

    pg_class = whole(_system_classes) + each(TableDesc)(_table_classes) + …

All sessions of a database share these rows, so the functions that build them cannot see the session. They leave what
depends on it to the reader: a column's value can be `Later` SQL text, and `shown_if` hides a row from some roles.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any

import msgspec

from txndb.sql.catalog.descriptors import Descriptor, RoleDesc, SchemaDesc
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.system.relations import CONDITIONS, Maker, Row, View


class Later(msgspec.Struct, frozen=True, eq=False, gc=False):
    """A call that is made when a row is read, with a first argument that describes the reader.

    For a column's value, that is a `CatalogContext`. For a condition, it is an `AclChecker`.
    """

    function: Callable[..., Any]
    arguments: tuple[Any, ...]

    def __call__(self, reader: object) -> Any:
        return self.function(reader, *self.arguments)


def later(function: Callable[..., Any], *arguments: Any) -> Later:
    return Later(function, arguments)


def shown_if(row: Row, condition: Callable[..., object], *arguments: Any) -> Row:
    """Return a row that only superusers see, and the roles for which `condition(checker, *arguments)` is true."""
    return {**row, CONDITIONS: (*row.get(CONDITIONS, ()), Later(condition, arguments))}


class Section(msgspec.Struct, frozen=True, eq=False):
    """Consecutive rows of a relation. With a `kind` of descriptor, `make` also takes one object of that kind."""

    make: Callable[..., Iterable[Row]]
    kind: Any = None

    def objects(self, catalog: Catalog, database_id: int) -> list[Any]:
        """Return the objects whose rows make up the section."""
        if self.kind is RoleDesc:
            return catalog.roles()
        if self.kind is SchemaDesc:
            return catalog.schemas(database_id)
        return catalog.objects(database_id, self.kind)

    def among(self, objects: list[Descriptor]) -> list[Any]:
        """Return those of a database's objects whose rows are in the section."""
        return [found for found in objects if isinstance(found, self.kind)]


class Sections(msgspec.Struct, frozen=True, eq=False):
    """The sections of a relation. Calling it builds all rows from scratch, like any other `Maker`."""

    parts: tuple[Section, ...]

    def __add__(self, other: Sections) -> Sections:
        return Sections(self.parts + other.parts)

    def __call__(self, view: View) -> Iterator[Row]:
        for section in self.parts:
            if section.kind is None:
                yield from section.make(view)
                continue
            for found in section.objects(view.catalog, view.info.database_id):
                yield from section.make(view, found)

    def mapped(self, change: Callable[[View, Row], Row | None]) -> Sections:
        """Return sections in which each row is passed through `change`, which drops a row by returning None."""
        return Sections(tuple(Section(partial(_changed, change, one.make), one.kind) for one in self.parts))


def _changed(
    change: Callable[[View, Row], Row | None], make: Callable[..., Iterable[Row]], view: View, *found: Any
) -> Iterable[Row]:
    return filter(None, (change(view, row) for row in make(view, *found)))


def whole(make: Maker) -> Sections:
    """Return a section that is built all at once. This suits built-in objects, and those of which there are few."""
    return make if isinstance(make, Sections) else Sections((Section(make),))


def each(*kinds: Any) -> Callable[[Callable[[View, Any], Iterable[Row]]], Sections]:
    """Return a decorator that makes a section for each of these kinds, from a function for the rows of one object."""
    return lambda make: Sections(tuple(Section(make, kind) for kind in kinds))
