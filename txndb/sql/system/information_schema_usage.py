"""The views of information_schema that show the dependency graph: what views, routines and columns use."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Any, Final

from txndb.sql.catalog.dependencies import edges_of
from txndb.sql.catalog.descriptors import FunctionDesc, SequenceDesc, TableDesc, TypeDesc, ViewDesc
from txndb.sql.system.objects import qualified_name, specific_name
from txndb.sql.system.relations import Maker, Row, View


def _usage(of_routines: bool, kind: str, view: View) -> Iterator[Row]:
    """Yield the rows of a usage view such as view_table_usage, which lists the objects that each view uses.

    With `of_routines`, it lists those that each routine uses instead. `kind` is the kind of the used objects: "table",
    "column", "routine" or "sequence". As in PostgreSQL, a row is shown only to the owner of the used object.
    """
    catalog = view.catalog
    here = view.info.database_id
    may = view.info.acl_checker(view.catalog)
    wanted = {"routine": (FunctionDesc,), "sequence": (SequenceDesc,)}.get(kind, (TableDesc, ViewDesc))
    users: list[Any] = [*catalog.functions(here)] if of_routines else [*catalog.views(here)]
    for user in users:
        targets = [edge.target for edge in edges_of(user) if of_routines or edge.source.part == "rule"]
        columns = [(one.object_id, one.key) for one in targets if one.part == "column"]
        for object_id, position in dict.fromkeys(
            columns if kind == "column" else [(t[0], None) for t in targets]
        ):
            used: Any = catalog.by_id(object_id)
            if (
                not isinstance(used, wanted)
                or not may.owns(used)
                or (isinstance(used, TableDesc) and used.query)
            ):
                continue
            row = dict(qualified_name(view, "table" if kind == "routine" else "view", user))
            if of_routines:
                row = {**specific_name(view, "specific", user), **qualified_name(view, "routine", user)}
            if isinstance(used, FunctionDesc):
                row |= specific_name(view, "routine" if of_routines else "specific", used)
            else:
                row |= qualified_name(view, "sequence" if kind == "sequence" else "table", used)
            names = {one.position: one.name for one in getattr(used, "columns", ())}
            yield row | {"column_name": names[position]} if kind == "column" else row


def _generated_columns(view: View) -> Iterator[Row]:
    may = view.info.acl_checker(view.catalog)
    for table in filter(may.owns, view.catalog.tables(view.info.database_id)):
        for source, target, _ in edges_of(table):
            if source.part == target.part == "column" and target.object_id == table.id:
                used, dependent = (table.column_at(one.key).name for one in (target, source))
                yield qualified_name(view, "table", table) | {
                    "column_name": used,
                    "dependent_column": dependent,
                }


def _routines_of_checks(view: View) -> Iterator[Row]:
    here = view.info.database_id
    may = view.info.acl_checker(view.catalog)
    owners: list[TableDesc | TypeDesc] = [*view.catalog.tables(here), *view.catalog.types(here)]
    for owner in owners:
        for source, target, _ in dict.fromkeys(edges_of(owner)):
            used = view.catalog.by_id(target.object_id)
            if source.part == "check" and isinstance(used, FunctionDesc) and may.owns(used):
                yield qualified_name(view, "constraint", owner, source.key) | specific_name(
                    view, "specific", used
                )


MAKERS: Final[dict[str, Maker]] = {
    **{f"view_{kind}_usage": partial(_usage, False, kind) for kind in ("table", "column", "routine")},
    **{
        f"routine_{kind}_usage": partial(_usage, True, kind)
        for kind in ("table", "column", "routine", "sequence")
    },
    "column_column_usage": _generated_columns,
    "check_constraint_routine_usage": _routines_of_checks,
}
