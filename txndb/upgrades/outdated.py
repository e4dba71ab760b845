"""Finds the definitions on which stored values rely, and which still have a meaning that was corrected later.

The binder decides that: a definition is outdated if, while it is bound, an expression is denied a correction
(`txndb.sql.binder.scalar.corrections`). The text of a routine is bound only as it runs, so it is judged by its words.
A routine that may read a view counts as outdated too.

Views, policies, defaults and the like do not appear here, because they are always bound with every correction. So are
checks, but one that is not marked as corrected has not been tested against the stored rows yet.
"""

from __future__ import annotations

import asyncio
import enum
import re
from collections.abc import Callable, Iterator
from functools import lru_cache, partial
from typing import Final, NamedTuple

from txndb.exceptions import SqlError, best_effort
from txndb.sql.binder.definitions.restorer import restore
from txndb.sql.binder.scope import BindContext
from txndb.sql.catalog.definitions import Definition
from txndb.sql.catalog.descriptors import (
    CheckDesc,
    ColumnDesc,
    Descriptor,
    FunctionDesc,
    IndexDesc,
    TableDesc,
    TypeDesc,
    holds_index_expression,
    recorded,
)
from txndb.sql.catalog.routine_calls import RoutineCalls
from txndb.sql.catalog.snapshot import Catalog
from txndb.sql.catalog.virtual import VirtualSchemas
from txndb.sql.ddl.expressions.definitions import (
    define,
    define_argument_default,
    define_check,
    define_generated,
    define_over,
)
from txndb.sql.optimizer.routine_bodies import plan_sql_body
from txndb.sql.parse import ast
from txndb.sql.types.context import EvalContext
from txndb.sql.types.corrections import Correction
from txndb.sql.types.postgres_versions import POSTGRES_18
from txndb.upgrades.maintenance import as_root_in

_JSON_PATHS: Final = re.compile(r"jsonb_path|json_(exists|query|table|value)|@[?@]")
WORDS: Final = {
    Correction.EXPRESSIONS: re.compile("."),
    Correction.ROWS_AND_XML: re.compile(r"between|\)\s*(is\b|isnull|notnull)|xpath|xml_is_well|execute"),
    Correction.COLLATIONS_AND_PATHS: re.compile("."),
    Correction.RESULTS_OF_18: re.compile(
        r'\^|\bpow|quarter|qtr|\.\s*extract|"extract"|date_part|ts_headline|execute'
        f"|{_JSON_PATHS.pattern}"
    ),
}
"""For each correction, what the text of a routine contains in lower case if its results may change."""


class Kind(enum.StrEnum):
    INDEX = "index"
    CHECK = "check"
    ROUTINE = "routine"
    GENERATED_COLUMN = "generated column"
    PARTITION_KEY = "partition key"


KEPT: Final = (Kind.GENERATED_COLUMN, Kind.PARTITION_KEY)
"""Correcting these would change users' values or move their rows, so they keep their meaning."""


class Outdated(NamedTuple):
    """An outdated routine, or an outdated part of a table or domain."""

    kind: Kind
    database_id: int
    object_id: int
    name: str = ""
    """The name of the index, check or column."""

    def describe(self, catalog: Catalog) -> str:
        owner = f'"{catalog.descriptors[self.object_id].name}"'
        part = f' "{self.name}"' if self.name else ""
        what = f"routine {owner}" if self.kind is Kind.ROUTINE else f"{self.kind}{part} of {owner}"
        return f'{what} in database "{catalog.descriptors[self.database_id].name}"'


class Findings(NamedTuple):
    correctable: list[Outdated]
    kept: list[Outdated]


def index_columns(table: TableDesc, index: IndexDesc) -> list[ColumnDesc]:
    """Return the hidden columns with the expressions and the predicate of an index."""
    return list(filter(holds_index_expression, map(table.column_at, index.inputs)))


def define_again(
    st: BindContext, owner: TableDesc | TypeDesc, part: object, definition: Definition, corrections: int = 0
) -> Definition:
    """Bind the definition of a check, column or partition key with at least these corrections, for storing it."""
    syntax = restore(st.catalog, definition, owner if isinstance(owner, TableDesc) else None, corrections)
    if isinstance(part, CheckDesc):
        return define_check(st, owner, syntax)
    assert isinstance(owner, TableDesc)
    if isinstance(part, ColumnDesc) and not part.hidden:
        return define_generated(st, owner, part, syntax)
    return define_over(st, owner, syntax, "index expressions")


def _parts(owner: TableDesc | TypeDesc) -> Iterator[tuple[Outdated, object, Definition]]:
    """Yield each definition on which stored values rely, with its holder and with what to report if it is outdated."""

    def named(kind: Kind, name: str = "") -> Outdated:
        return Outdated(kind, owner.database_id, owner.id, name)

    for check in owner.checks:
        if check.valid:
            yield named(Kind.CHECK, check.name), check, check.expression
    if isinstance(owner, TableDesc):
        for index in owner.indexes:
            for column in index_columns(owner, index):
                assert column.generated is not None
                yield named(Kind.INDEX, index.name), column, column.generated
        for column in owner.columns:
            if column.generated is not None and not column.hidden:
                yield named(Kind.GENERATED_COLUMN, column.name), column, column.generated
        for key in owner.partition_key:
            if not key.column:
                yield named(Kind.PARTITION_KEY), key, key.expression


def _has_collations(catalog: Catalog, database_id: int) -> bool:
    """Return whether a routine may meet a collation without naming it."""
    if recorded(catalog.role_or_database(database_id), "datctype", "datlocprovider"):
        return True
    types = catalog.types(database_id)
    tables = catalog.tables(database_id)
    columns = [column for owners in (types, tables) for owner in owners for column in owner.columns]
    return (
        catalog.default_collation(database_id) is not None
        or any(one.collation or recorded(one, "typcollation") for one in types)
        or any(one.collation or recorded(one, "attcollation") for one in columns)
        or any("collate" in repr(definition.tree) for table in tables for _, _, definition in _parts(table))
    )


class Survey:
    """Keeps the outdated definitions of a catalog, and examines only the objects that have changed since the last."""

    def __init__(self, virtual: VirtualSchemas) -> None:
        self._virtual = virtual
        self.catalog = Catalog(0, ())
        self._outdated: dict[int, list[Outdated]] = {}
        """What is outdated by itself, regardless of the routines that it calls, by the id of its object."""
        self._calls_in = lru_cache(maxsize=1)(RoutineCalls)
        self._has_collations = lru_cache(maxsize=1)(_has_collations)

    async def advance(self, catalog: Catalog) -> Findings:
        catalog = catalog.tracking(None)
        for old, new in catalog.changes_since(self.catalog):
            if old is not None:
                self._outdated.pop(old.id, None)
            if isinstance(new, TableDesc | TypeDesc | FunctionDesc):
                if outdated := self.examine(catalog, new):
                    self._outdated[new.id] = outdated
                await asyncio.sleep(0)
        self.catalog = catalog
        return await self._findings()

    async def _findings(self) -> Findings:
        own = [outdated for _, of_object in sorted(self._outdated.items()) for outdated in of_object]
        kept = [outdated for outdated in own if outdated.kind in KEPT]
        correctable = [outdated for outdated in own if outdated.kind in (Kind.INDEX, Kind.CHECK)]
        routines = [outdated for outdated in own if outdated.kind is Kind.ROUTINE]
        for database_id in sorted({routine.database_id for routine in routines}):
            here = {routine.object_id: routine for routine in routines if routine.database_id == database_id}
            calls = self._calls_in(self.catalog, database_id)
            # Any other routine runs with all corrections, whatever it is marked with, and has admitted no row.
            relied_on = {
                function.id for function in self.catalog.functions(database_id) if function.is_immutable
            }
            owners: list[TableDesc | TypeDesc] = [
                *self.catalog.tables(database_id),
                *self.catalog.types(database_id),
            ]
            for owner in owners:
                relied_on.update(*(one.used_ids for part, _, one in _parts(owner) if part.kind not in KEPT))
            held_ids: set[int] = set()
            for table in self.catalog.tables(database_id):
                for part, called_ids in holders_in(self.catalog, calls, table):
                    held_ids |= called_ids
                    if part.kind in KEPT and not called_ids.isdisjoint(here):
                        kept.append(part)
                await asyncio.sleep(0)
            correctable += map(
                here.__getitem__, sorted(here.keys() & calls.reached_from(relied_on) - held_ids)
            )
        return Findings(correctable, list(dict.fromkeys(kept)))

    def examine(self, catalog: Catalog, owner: Descriptor) -> list[Outdated]:
        """Return what is outdated in an object. Temporary ones are left to their sessions (rule D12)."""
        if isinstance(owner, FunctionDesc) and not catalog.is_temporary(owner):
            is_outdated = self._is_routine_outdated(catalog, owner)
            return [Outdated(Kind.ROUTINE, owner.database_id, owner.id)] if is_outdated else []
        if not isinstance(owner, TableDesc | TypeDesc) or catalog.is_temporary(owner):
            return []
        outdated: dict[Outdated, None] = {}
        for report, part, definition in _parts(owner):
            with best_effort():  # A definition that does not bind fails the statements that use it.
                bind = partial(define_again, owner=owner, part=part, definition=definition)
                if self._is_denied(catalog, owner.database_id, bind):
                    outdated[report] = None
        return list(outdated)

    def _is_routine_outdated(self, catalog: Catalog, function: FunctionDesc) -> bool:
        wanted = catalog.corrections_of(function.database_id)
        if function.corrections >= wanted:
            return False
        has_results_of_18 = (
            catalog.database_versions(function.database_id).function_version == POSTGRES_18.major
        )
        for correction, words in WORDS.items():
            is_needless = correction is Correction.RESULTS_OF_18 and has_results_of_18
            if correction is Correction.COLLATIONS_AND_PATHS and not _has_collation_or_path(
                function.body.lower()
            ):
                is_needless = not self._has_collations(catalog, function.database_id)
            if function.corrections < correction <= wanted and not is_needless and function.sql_body is None:
                if words.search(function.body.lower()):
                    return True
        if self._calls_in(catalog, function.database_id).reads_view(function):
            return True

        def bind(st: BindContext) -> None:
            for argument in function.arguments:
                if argument.default is not None:
                    define_argument_default(st, argument, restore(catalog, argument.default))
            if function.sql_body is not None:
                define(st, restore(catalog, function.sql_body), partial(plan_sql_body, st, function))

        try:
            return self._is_denied(catalog, function.database_id, bind)
        except SqlError:
            return True

    def _is_denied(self, catalog: Catalog, database_id: int, bind: Callable[[BindContext], object]) -> bool:
        """Return whether `bind` meets an expression of its own definition that lacks a correction."""
        wanted = catalog.corrections_of(database_id)
        denied = []

        class Watching(BindContext):
            def corrects(self, node: ast.Correctable, correction: Correction) -> bool:
                if node.pos and node.corrections < correction <= wanted:
                    denied.append(correction)
                return super().corrects(node, correction)

        bind(Watching(catalog, as_root_in(catalog, database_id), self._virtual, [], EvalContext()))
        return bool(denied)


def holders_in(
    catalog: Catalog, calls: RoutineCalls, table: TableDesc
) -> Iterator[tuple[Outdated, set[int]]]:
    """Yield the parts of a table that no job can bring in line with a routine, each with the routines that it calls."""
    for part, _, definition in _parts(table):
        if part.kind in KEPT or catalog.is_temporary(table):
            yield part, calls.of(definition)


def _has_collation_or_path(body: str) -> bool:
    """Whether the text of a routine names a collation, or evaluates a JSON path, which may be an argument."""
    return "collate" in body or bool(_JSON_PATHS.search(body))
