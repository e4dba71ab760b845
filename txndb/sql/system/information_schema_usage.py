"""The views of information_schema that show the dependency graph: what views, routines and columns use."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Any, Final

from txndb.sql.catalog.acl.checker import AclChecker
from txndb.sql.catalog.dependencies import edges_of
from txndb.sql.catalog.descriptors import FunctionDesc, SequenceDesc, TableDesc, TypeDesc, ViewDesc
from txndb.sql.system.objects import qualified_name, specific_name
from txndb.sql.system.relations import Maker, Row, View
from txndb.sql.system.sections import each, shown_if


def _usage(kind: str, view: View, user: ViewDesc | FunctionDesc) -> Iterator[Row]:
    """List the objects that a view or a routine uses, for a usage view such as view_table_usage.

    `kind` is the kind of the used objects: "table", "column", "routine" or "sequence". As in PostgreSQL, a row is shown
    only to the owner of the used object.
    """
    is_routine = isinstance(user, FunctionDesc)
    wanted = {"routine": (FunctionDesc,), "sequence": (SequenceDesc,)}.get(kind, (TableDesc, ViewDesc))
    targets = [edge.target for edge in edges_of(user) if is_routine or edge.source.part == "rule"]
    columns = [(one.object_id, one.key) for one in targets if one.part == "column"]
    for object_id, position in dict.fromkeys(
        columns if kind == "column" else [(t[0], None) for t in targets]
    ):
        used: Any = view.catalog.by_id(object_id)
        if not isinstance(used, wanted) or (isinstance(used, TableDesc) and used.query):
            continue
        row = qualified_name(view, "table" if kind == "routine" else "view", user)
        if isinstance(user, FunctionDesc):
            row = specific_name(view, "specific", user) | qualified_name(view, "routine", user)
        if isinstance(used, FunctionDesc):
            row |= specific_name(view, "routine" if is_routine else "specific", used)
        else:
            row |= qualified_name(view, "sequence" if kind == "sequence" else "table", used)
        names = {one.position: one.name for one in getattr(used, "columns", ())}
        yield shown_if(
            row | {"column_name": names[position]} if kind == "column" else row, AclChecker.owns, used
        )


@each(TableDesc)
def _generated_columns(view: View, table: TableDesc) -> Iterator[Row]:
    for source, target, _ in edges_of(table):
        if source.part == target.part == "column" and target.object_id == table.id:
            used, dependent = (table.column_at(one.key).name for one in (target, source))
            row = qualified_name(view, "table", table) | {"column_name": used, "dependent_column": dependent}
            yield shown_if(row, AclChecker.owns, table)


@each(TableDesc, TypeDesc)
def _routines_of_checks(view: View, owner: TableDesc | TypeDesc) -> Iterator[Row]:
    for source, target, _ in dict.fromkeys(edges_of(owner)):
        used = view.catalog.by_id(target.object_id)
        if source.part == "check" and isinstance(used, FunctionDesc):
            row = qualified_name(view, "constraint", owner, source.key) | specific_name(
                view, "specific", used
            )
            yield shown_if(row, AclChecker.owns, used)


MAKERS: Final[dict[str, Maker]] = {
    **{
        f"view_{kind}_usage": each(ViewDesc)(partial(_usage, kind)) for kind in ("table", "column", "routine")
    },
    **{
        f"routine_{kind}_usage": each(FunctionDesc)(partial(_usage, kind))
        for kind in ("table", "column", "routine", "sequence")
    },
    "column_column_usage": _generated_columns,
    "check_constraint_routine_usage": _routines_of_checks,
}
