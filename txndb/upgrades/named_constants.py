"""Makes the constants that were stored before cluster version 19 follow a rename, as newer ones do.

Such a constant has only the name of its index, role or schema, as in `'i'::regclass`. The rename adds the oid. Doing
that during the upgrade would make the upgrade wait for the users of every such definition.

The search path was not stored, so a name may fit indexes in several schemas. The constant then gets None as its oid,
and keeps its name for good. Otherwise it would follow whichever of those indexes is renamed last.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from txndb.exceptions import SqlError
from txndb.sql.catalog.definitions import Definition, Node, node, transformed
from txndb.sql.catalog.dependencies import STORED_WITHOUT_OID, with_definitions
from txndb.sql.catalog.descriptors import Descriptor, TableDesc
from txndb.sql.catalog.names import CatalogNames, split_name
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.temporary import temporary_schema_of
from txndb.sql.catalog.virtual import CatalogContext, SessionInfo
from txndb.sql.ddl.context import DdlContext
from txndb.sql.types.core import type_by_oid


class _Constant(NamedTuple):
    database_id: int
    type_name: str
    text: str


def follow_renames(c: DdlContext, before: Catalog) -> None:
    """Store the oid in each constant that has none, if the statement has changed what its name refers to."""
    owners = c.catalog.tracking(None).dependents(STORED_WITHOUT_OID)
    if not owners:
        return
    if not any(_is_renamed(was, now) for was, now in c.changes_since(before) if was and now):
        return
    renames = _Renames(c, before)
    for owner in owners:
        if temporary_schema_of(c.catalog.tracking(None), owner) not in ("", c.info.temporary):
            continue  # Only its own session may change it (rule D12).
        changed = with_definitions(owner, partial(renames.with_oids, owner))
        if changed != owner and c.catalog.by_id(owner.id):  # The look-up puts the owner in the read set.
            c.apply([changed])


def _is_renamed(was: Descriptor, now: Descriptor) -> bool:
    """Return whether an object or one of its indexes has a new name or schema."""
    if was.name != now.name or getattr(was, "schema_id", 0) != getattr(now, "schema_id", 0):
        return True
    if not isinstance(was, TableDesc) or not isinstance(now, TableDesc):
        return False
    names = {index.oid: index.name for index in was.named_indexes}
    return any(names.get(index.oid, index.name) != index.name for index in now.named_indexes)


class _Renames:
    """Compares what the names in constants refer to before and after a statement."""

    def __init__(self, c: DdlContext, before: Catalog) -> None:
        self._c = c
        self._before = before.tracking(None)
        self._after = c.catalog.tracking(None)
        self._renamed: dict[_Constant, set[int]] = {}

    def with_oids(self, owner: Any, _part: object, _field: str, definition: Definition) -> Definition:
        if definition.tree is None or not definition.has_constant_without_oid:
            return definition
        tree = transformed(definition.tree, partial(self._with_oid, owner))
        return Definition(tree, definition.references, definition.text)

    def _with_oid(self, owner: Any, tree: Node) -> Node:
        match tree:
            case Node("constant", (Node("type", (int(type_oid), *_)), Node("by name", (str(text),)))):
                oids = self._candidates(_Constant(owner.database_id, type_by_oid(type_oid).name, text))
                if len(oids) > 1:
                    self._c.warn(
                        f"""constant '{text}' in "{owner.name}" keeps that name until its definition is replaced,"""
                        " because an older release did not store which schema's index it means"
                    )
                if oids:
                    oid = min(oids) if len(oids) == 1 else None
                    return node("constant", tree.fields[0], node("by name", text, oid))
        return tree

    def _candidates(self, constant: _Constant) -> set[int]:
        """Return the oids that the constant may have meant, or none if the statement has renamed none of them."""
        if constant not in self._renamed:
            meanings = self._meanings(self._before, constant)
            is_unchanged = meanings.items() <= self._meanings(self._after, constant).items()
            self._renamed[constant] = set() if is_unchanged else set(meanings.values())
        return self._renamed[constant]

    def _meanings(self, catalog: Catalog, constant: _Constant) -> dict[str, int]:
        """Return what the constant refers to under each search path that matters."""
        database = catalog.descriptors[constant.database_id]
        schemas = ["pg_catalog"]
        if constant.type_name == "regclass" and len(split_name(constant.text)) == 1:
            schemas = [
                one.name for one in catalog.schemas(database.id) if not temporary_schema_of(catalog, one)
            ]
        meanings = {}
        for schema in schemas:
            info = SessionInfo("root", database.name, database.id, (schema,))
            names = CatalogNames(CatalogContext(catalog, info, virtual=self._c.virtual))
            with suppress(SqlError):
                oid = names.oid_of(constant.type_name, constant.text)
                if constant.type_name != "regclass" or catalog.index_by_id(oid):  # Tables were stored by id.
                    meanings[schema] = oid
        return meanings
