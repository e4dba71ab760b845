"""Name scopes, and the context that all binders of one statement share."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from copy import copy
from functools import partial
from types import MappingProxyType
from typing import Any, Protocol, cast

import msgspec
from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.releases.versions import BINARY_VERSION
from txndb.sql.binder.definitions.resolver import Resolver, list_node
from txndb.sql.binder.privileges import RelationPrivileges, RequiredPrivileges
from txndb.sql.bridge import yield_point
from txndb.sql.catalog.acl.lists import CREATE, SELECT
from txndb.sql.catalog.definitions import Node, Reference, node
from txndb.sql.catalog.descriptors import PUBLIC, SequenceDesc, TableDesc, TypeDesc, ViewDesc
from txndb.sql.catalog.hierarchy import Hierarchy
from txndb.sql.catalog.planner_settings import PlannerSettings
from txndb.sql.catalog.rowtypes import with_equality_of_fields
from txndb.sql.catalog.snapshot import Catalog, Relation
from txndb.sql.catalog.temporary import PREFIX
from txndb.sql.catalog.virtual import CatalogContext, SessionInfo, VirtualSchemas, VirtualTable
from txndb.sql.catalog.visibility import NamedIndex, find_relation
from txndb.sql.functions.extensions import EXTENSIONS
from txndb.sql.parse import ast
from txndb.sql.parse.lists import RowList
from txndb.sql.plan.expr import OUTER_PARAM, Col, Expr, Param, walk
from txndb.sql.plan.logical import ApplyKind, FromItem, Logical, Scan
from txndb.sql.plan.physical import OutputColumn
from txndb.sql.plan.row_sources import RowSource
from txndb.sql.types.context import EvalContext
from txndb.sql.types.core import (
    NAME,
    ROW_TYPES,
    UNKNOWN,
    SqlType,
)
from txndb.sql.types.corrections import AS_STATEMENT, Correction
from txndb.sql.types.postgres_versions import POSTGRES_18
from txndb.txn.api import Lock


class ScopeColumn(msgspec.Struct):
    """A column that a name in a query can refer to.

    `unqualified` says whether its bare name finds it, and `starred` whether `*` includes it. Both are false for the two
    columns that JOIN ... USING merges.
    """

    name: str
    table: str
    col: Expr
    unqualified: bool = True
    starred: bool = True
    listed: bool = True
    """Whether `table.*` includes this column."""
    source: tuple[RelationPrivileges, int] | None = None
    """The privileges needed on the column's relation, and the column's position there. `read` adds SELECT to them."""
    origin: Node | None = None
    range: int | str | None = None
    """The id of the column's FROM item in a definition to be stored. `origin` is the node that refers to the column."""
    is_former: bool = False
    """Whether it is a column of the system catalog that PostgreSQL has dropped or renamed."""

    def read(self) -> Expr:
        """Return the column's value, and record that the statement needs SELECT on it."""
        if self.source is not None:
            self.source[0].add(SELECT, self.source[1:])
        return self.col


class Cte(msgspec.Struct):
    """A CTE that is in scope."""

    table: ast.CommonTable
    level: int
    """The number of leading entries of `BindContext.ctes` that this CTE's query may reference."""
    scope: Scope
    """The scope of the query with the WITH clause. The CTE may read the columns of the scopes that enclose it."""
    references: Counter[str] = msgspec.field(default_factory=Counter)
    """How often the query that has the WITH clause mentions each table name."""


def _table_names(syntax: object) -> Counter[str]:
    names: Counter[str] = Counter()
    stack = [syntax]
    while stack:
        yield_point()
        node = stack.pop()
        if isinstance(node, ast.TableRef):
            names[node.name.name] += 1
        if isinstance(node, tuple | ast.Node):
            stack += node if isinstance(node, tuple) else msgspec.structs.astuple(node)
    return names


class BoundStatement(Protocol):
    """The binder's view of a statement that the optimizer has bound and rewritten."""

    @property
    def output(self) -> tuple[OutputColumn, ...] | None: ...


class ModifyingCte(msgspec.Struct):
    """A planned INSERT, UPDATE or DELETE in a WITH clause. It runs once, and `number` identifies its RETURNING rows."""

    table: ast.CommonTable
    number: int
    plan: BoundStatement


class Recursion(msgspec.Struct):
    """A CTE whose recursive term is being bound."""

    table: ast.CommonTable
    names: list[str]
    columns: tuple[Col, ...]
    number: int
    parent: Scope | None
    uses: set[int] = set()
    """The text positions at which the recursive term references the CTE, which it may do only once.

    This is a set, not a count, because a reference inside a nested CTE is bound again at each use of that CTE.
    """
    added: int = 0
    """The number of columns that SEARCH and CYCLE added."""


Subquery = tuple[Col, Logical, ApplyKind, tuple[tuple[Col, int], ...]]
"""A bound subquery: (result column, plan, kind, correlations).

Each correlation is a column of the enclosing query, with the index of the parameter through which the plan reads it.
"""


class BindsExprs(Protocol):
    """The interface of `expressions.ExprBinder` for the modules that it imports, which avoids an import cycle."""

    st: BindContext
    scope: Scope
    applies: list[Subquery]
    for_subqueries: dict[Col, Expr]
    positions: dict[int, int]

    def bind(self, node: ast.Expr) -> Expr: ...
    def bind_known(self, node: ast.Expr) -> Expr: ...
    def bind_condition(self, node: ast.Expr, what: str) -> Expr: ...
    def under_filter(self, node: ast.FunctionCall, bind: Callable[[], Sequence[Expr]]) -> list[Expr]: ...
    def sort_keys(self, keys: Sequence[ast.SortKey]) -> tuple[tuple[Expr, bool, bool], ...]: ...
    def operator(self, name: str, left: Expr | None, right: Expr, position: int = 0) -> Expr: ...
    def in_domain(self, value: Expr, domain_id: int) -> Expr: ...
    def meets_domain(self, value: Expr, domain_id: int) -> Expr: ...
    def inner_query(self, query: ast.Query) -> tuple[Logical, Scope]: ...
    def apply(self, plan: Logical, inner: Scope, kind: ApplyKind, type_: SqlType) -> Col: ...
    def take_applies(self, plan: Logical) -> Logical: ...


class BindContext:
    """The state that all binders of one statement share: the catalog, parameters and counters."""

    reads_catalog = False
    """Whether the statement scans a system relation or calls a function that reads the catalog."""
    resolves_names = False
    """Whether the statement casts to regclass or a similar type, which looks up object names at run time."""
    session_value_count = 0
    """How often `current_user` or the like was bound. Such a value becomes a constant, because each role has its own
    plans, so only this count shows that an expression depends on the session.
    """
    shares_snapshot = False
    """Whether the statement calls a stable or immutable user-defined function.

    Such a function may read any table, and must do so at the statement's snapshot.
    """
    needs_own_transaction = False
    """Whether the statement must not be batched into one transaction with the statements of other sessions.

    It calls a built-in function that would behave differently there (rule B4).
    """
    calls_volatile = False
    """Whether the statement calls a volatile built-in function, even one without effects such as random()."""
    all_typed = False
    """Whether a parameter whose type nothing determines is an error (42P18)."""
    lifted_strings: frozenset[int] = frozenset()
    """The indexes of the parameters that replaced string literals, so that similar statements can share a plan.

    Like a literal, such a parameter starts out untyped at each use.
    """
    row_lists: Mapping[int, RowList] = MappingProxyType({})
    """The statement's folded VALUES lists (see `parse.lists`), by the `id` of their syntax nodes."""
    as_of_clauses: tuple[ast.Expr, ...] = ()
    """The times of the AS OF SYSTEM TIME clauses that have been bound."""
    bound_lists: frozenset[RowList] = frozenset()
    """Those of `row_lists` that have been bound."""
    names_xmin = False
    """Whether the statement names a column `xmin`, whose uses must then be checked."""
    cluster_version: int = BINARY_VERSION
    """The cluster version, if this context binds the definitions of a DDL statement."""
    pinned_settings: PlannerSettings | None = None
    """The planner's settings, if ALTER STATEMENT has made them differ from the session's."""
    cursor_query: ast.Query | None = None
    """The statement, if it is the query of a cursor."""
    lock_strengths: Mapping[int, Lock] = MappingProxyType({})
    """The strength of each scan's locking clause, by the id of the scan's first column."""
    row_sources: tuple[RowSource, ...] = ()
    """The tables whose keys have been added to the result of `cursor_query`."""
    locking_query_count = 0
    """The number of queries with a locking clause that have been bound."""
    expression: ast.Expr | None = None
    """The innermost expression that is being bound."""
    is_as_stored = False
    """Whether the statement's own syntax must be bound as in a stored definition, which it will become or match."""
    inlining: tuple[int, ...] | None = None
    """The ids of the SQL functions whose bodies are being bound in place, or None where calls must stay calls."""
    tried_function_ids: list[int] | None = None
    """If this context tries a function's body, the functions that have been tried for the outermost call."""
    query_binder: Callable[[BindContext], Any] | None = None
    """Makes the `QueryBinder` of such a body, which is in a layer above that of expressions."""
    inlined_functions: tuple[range, ...] = ()
    """The column ids of each function in FROM that has been inlined."""
    type_parameters: Callable[[BindContext, Sequence[Cte]], None] | None = None
    """Gives untyped parameters the types that these new CTEs determine (`query.cte_parameters`)."""
    is_in_older_routine = False
    """Whether the statement belongs to a routine that lacks a `Correction`, because an index may hold its results."""

    def __init__(
        self,
        catalog: Catalog,
        info: SessionInfo,
        virtual: VirtualSchemas,
        param_types: list[SqlType | None],
        context: EvalContext,
    ) -> None:
        self.catalog = catalog
        self.subquery_names: dict[int, str] = {}
        """See `column_names.SubqueryNames`."""
        self.info = info
        self.virtual = virtual
        self.required_privileges = RequiredPrivileges(info.acl_checker(catalog))
        self.param_types = param_types
        self.context = context
        """The context for reading literals whose text depends on the session (time zone, names)."""
        self.resolver: Resolver | None = None
        """Records what each name resolves to. It is set only while a definition is bound in order to be stored."""
        self.used_extension = ""
        """The extension whose function or operator the expression that is being bound has resolved to, if any."""
        self.params_absent = False
        """Whether a parameter raises 42P02, because the simple query protocol supplies no values."""
        self.outer_count = self._columns = 0
        self.ctes: list[dict[str, Cte]] = []
        self.unnamed: dict[int, tuple[Cte, list[dict[str, Cte]]]] = {}
        """The CTEs that nothing has referenced so far, each with the CTEs that it may see."""
        self.relations: dict[int, None] = {}
        """The ids of the relations and functions that the statement references."""
        self.defining_functions: dict[int, bool] = {}
        """Whether the tables' definitions use a function, for those that could otherwise be inlined."""
        self.scanned_tables: set[int] = set()
        """The ids of the tables that the statement reads, including their partitions and children."""
        self.hierarchies: set[Hierarchy] = set()
        """Those that the plan keeps."""
        self.wait_policies: set[str] = set()
        """The wait policies of the statement's FOR UPDATE and similar clauses: BLOCK, NOWAIT or SKIP LOCKED."""
        self.locks_permanent_table = False
        """Whether one of those clauses applies to a table that is not temporary."""
        self.variables: Any = None
        """The variables of the enclosing routine, if there is one (`variables.Variables`)."""
        self.calls = False
        """Whether an expression calls a user-defined function or an inline subquery, and so may have to wait midway.

        Such a statement runs through `sql.bridge`.
        """
        self.may_fail: set[int] = set()
        """The ids of the result columns of subqueries in conditional branches, such as those of CASE.

        An error in such a subquery is raised only if its result is read (see `subqueries.guard_subqueries`).
        """
        self.has_effects = self.may_write = False
        """`has_effects`: whether the statement calls a volatile built-in such as nextval().

        `may_write`: whether it calls a volatile user-defined function.
        """
        self.is_top = True
        """Whether the next WITH clause to be bound is at the top level, the only place where a CTE may modify data."""
        self.changes: list[ModifyingCte] = []
        """The data-modifying CTEs that have been planned."""
        self.plan_modifying_cte: Callable[[ast.Statement], BoundStatement] | None = None
        """The function that plans a data-modifying CTE."""
        self.being_bound: list[ast.CommonTable] = []
        self.recursions: list[Recursion] = []
        """The CTEs whose recursive term is being bound."""
        self.recursions_done = 0
        self.shared: list[tuple[ast.CommonTable, Logical, list[str]]] = []
        """The materialized CTEs that have been bound. The index of each is its number."""
        self.inlined_ctes: list[range] = []  # the column ids of each inlined reference to a CTE
        self.collation = catalog.default_collation(info.database_id)
        self.from_items: list[FromItem] = []
        self.table_columns: dict[int, tuple[int, int]] = {}
        """Like `origins`, but it looks through views, and has only the columns of stored tables."""
        self.origins: dict[int, tuple[int, int]] = {}
        """Maps a column id to (relation's oid, column number from 1), which the RowDescription message reports.

        The relation is the one that the statement names, which may be a view, a sequence or a system relation.
        """
        self.domains: dict[int, int] = {}
        """Maps a column id to the id of the domain of its values or array elements, or to 0 if it has none."""

    def with_parameters(self, types: list[SqlType | None]) -> BindContext:
        """Return a new context with these parameter types that shares this one's resolver.

        It binds one of several statements that are stored as one definition, such as a SQL function's body.
        """
        made = type(self)(self.catalog, self.info, self.virtual, types, self.context)
        made.resolver = self.resolver
        made.cluster_version = self.cluster_version
        return made

    def without_session(self) -> Callable[[], BindContext]:
        """Return a function that makes contexts for definitions which need no session. A cached plan may keep it."""
        info = self.info
        nobody = SessionInfo("", info.database, info.database_id, (), role_id=PUBLIC)
        env = EvalContext(semantics=self.context.semantics)
        return partial(BindContext, self.catalog.tracking(None), nobody, self.virtual, [], env)

    @property
    def binds_definition(self) -> bool:
        """Whether the expression that is being bound must have the same value in every session."""
        node = self.expression
        is_like_statement = isinstance(node, ast.Correctable) and node.corrections == AS_STATEMENT
        is_restored = node is not None and not node.pos and not is_like_statement
        return is_restored or self.is_as_stored or self.resolver is not None

    def check_storable(self, what: str, version: int) -> None:
        """Raise 0A000 if a definition that is to be stored uses a feature that needs a later cluster version."""
        if self.resolver is not None and self.cluster_version < version:
            raise FeatureNotSupportedError(
                f"{what} cannot be used in a definition before all members of the cluster run this release",
                hint="See txndb_cluster_version in /metrics.",
            )

    def corrects(self, node: ast.Correctable, correction: Correction) -> bool:
        """Return whether an expression has a correction, and record that if the expression is to be stored."""
        corrections = node.corrections
        if resolver := self.resolving(node):
            corrections = min(
                corrections, self.catalog.corrections_of(self.info.database_id, self.cluster_version)
            )
            if corrections >= correction:
                resolver.corrected[node.pos] = corrections
        return corrections >= correction

    def new_col(self, type_: SqlType, name: str, nullable: bool = True) -> Col:
        """Create a column with a new id."""
        self._columns += 1
        if type_.collation is not None:
            type_ = type_.with_collation(type_.collation.implicit)
        elif self.collation is not None and type_.is_collatable and type_.oid != NAME.oid:
            type_ = type_.with_collation(self.collation)
        elif type_.oid >= ROW_TYPES:
            type_ = with_equality_of_fields(self.catalog, type_)
        return Col(type_, self._columns, name, nullable)

    @property
    def next_column_id(self) -> int:
        """The id that `new_col` gives out next."""
        return self._columns + 1

    def resolving(self, node: ast.Node) -> Resolver | None:
        """Return the resolver if `node` is part of a definition, such as a view, that is being bound for storage.

        Return None for a node that was restored from another stored definition, which is recognized by having no
        position.
        """
        return self.resolver if node.pos else None

    @property
    def naming(self) -> CatalogContext:
        return CatalogContext(self.catalog, self.info, virtual=self.virtual)

    def naming_for(self, parts: Sequence[str], position: int) -> CatalogContext:
        """Return `naming` for the look-up of a name. Raise 42501 if it names a schema that the user may not use."""
        if len(parts) > 1:
            self.info.schemas_to_search(self.catalog, parts[-2], position)
        return self.naming

    def new_outer(self) -> int:
        """Allocate a parameter for a column of an enclosing query."""
        self.outer_count += 1
        return OUTER_PARAM + self.outer_count - 1

    def param(self, index: int, position: int = 0) -> Expr:
        """Bind the client's parameter `$index` (from 1). Raise 42P02 if the client supplies none."""
        if self.variables is not None and self.variables.values is not None:
            value: Expr = self.variables.values[index - 1]
            return value
        if (
            index < 1
            or self.params_absent
            or (self.variables is not None and index > self.variables.numbered)
        ):
            raise sql_error(
                SqlState.UNDEFINED_PARAMETER, f"there is no parameter ${index}", position=position
            )
        while len(self.param_types) < index:
            self.param_types.append(None)
        return Param(self.inferred_type(index - 1) or UNKNOWN, index - 1)

    def take_row_list(self, node: ast.Values, rows: Sequence[Sequence[Expr]]) -> RowList | None:
        """Return the folded list whose patterns are the rows of `node`, if any, and record that it is bound.

        A list that reads from an outer query stays unbound, so that the planner unfolds it. That query would evaluate
        its aggregates, in which the slots have no values.
        """
        row_list = self.row_lists.get(id(node))
        parts = (part for row in rows for cell in row for part in walk(cell))
        if row_list is None or any(isinstance(part, Param) and part.index >= OUTER_PARAM for part in parts):
            return None
        self.bound_lists |= {row_list}
        return row_list

    def inferred_type(self, index: int) -> SqlType | None:
        """Return the type that has been inferred for a parameter so far, or None.

        A parameter that replaced a string literal always gives None, because each use of a literal is typed separately.
        """
        return None if index in self.lifted_strings else self.param_types[index]

    def define(
        self, tables: tuple[ast.CommonTable, ...], scope: Scope, owner: ast.Node | None = None
    ) -> None:
        """Bring the CTEs of a query's WITH clause into scope."""
        names: set[str] = set()
        for table in tables:
            if table.name in names:
                raise sql_error(
                    SqlState.DUPLICATE_ALIAS,
                    f'WITH query name "{table.name}" specified more than once',
                    position=table.pos,
                )
            names.add(table.name)
            if not isinstance(table.query, ast.Query) and (scope.parent is not None or not self.is_top):
                message = "WITH clause containing a data-modifying statement must be at the top level"
                raise sql_error(SqlState.FEATURE_NOT_SUPPORTED, message, position=table.pos)
        before = len(self.ctes)
        references = _table_names(owner if tables else None)
        frames = [
            {table.name: Cte(table, before + (len(tables) if table.recursive else at), scope, references)}
            for at, table in enumerate(tables)
        ]
        self.ctes += frames
        visible = list(self.ctes) if tables else []
        for table, frame in zip(tables, frames, strict=True):
            yield_point(10)
            if table.pos or not isinstance(table.query, ast.Query):  # a stored query has been checked
                self.unnamed[id(table)] = frame[table.name], visible
        if tables and self.type_parameters is not None:
            self.type_parameters(
                self, [frame[table.name] for table, frame in zip(tables, frames, strict=True)]
            )
        self.is_top = False

    def find_cte(self, name: str) -> Cte | None:
        """Return the innermost CTE with this name."""
        yield_point(len(self.ctes) // 64)
        for frame in reversed(self.ctes):
            if name in frame:
                self.unnamed.pop(id(frame[name].table), None)
                return frame[name]
        return None

    def find_relation(self, name: ast.Name) -> Relation | VirtualTable:
        """Find a table, view or sequence, and record that the statement uses it."""
        found = cast(Relation, self.catalog.by_id(name.oid)) if name.oid else self.search_relation(name)
        if isinstance(found, VirtualTable):
            # The version tells it from the names that `definitions.former_catalog` reads.
            stored = node("name", list_node((found.schema, found.name)), False, POSTGRES_18.major)
        else:
            stored = node("relation", found.id, name.only)
            self.relations[found.id] = None
        if resolver := self.resolving(name):
            resolver.relations[name.pos] = stored
            if isinstance(found, VirtualTable) and found.extension:
                resolver.references.add(Reference(EXTENSIONS[found.extension].id))
        return found

    def search_relation(self, name: ast.Name) -> Relation | VirtualTable:
        must_be_here(self.info, name)
        # The query of CREATE TABLE AS must not find the table that it is filling.
        filled_id = self.required_privileges.fill_target_id if name.schema is None else 0
        found = find_relation(self.naming_for(name.parts, name.pos), name.parts, filled_id)
        if found is None:
            raise sql_error(SqlState.UNDEFINED_TABLE, f'relation "{name}" does not exist', position=name.pos)
        if isinstance(found, NamedIndex | TypeDesc):
            kind = "an index" if isinstance(found, NamedIndex) else "a composite type"
            raise sql_error(SqlState.WRONG_OBJECT_TYPE, f'"{name.name}" is {kind}', position=name.pos)
        # The definition of another session's temporary table may be outdated (D12).
        if not isinstance(found, VirtualTable) and self._is_of_other_session(found):
            message = "cannot access temporary tables of other sessions"
            raise sql_error(SqlState.FEATURE_NOT_SUPPORTED, message, position=name.pos)
        return found

    def _is_of_other_session(self, relation: Relation) -> bool:
        schema = self.catalog.descriptors[relation.schema_id].name
        return schema.startswith(PREFIX) and schema != self.info.temporary

    def find_table(self, name: ast.Name) -> TableDesc:
        """Find a stored table that DML can modify. Raise 42501 for a system table."""
        found = self.find_relation(name)
        if isinstance(found, VirtualTable):
            raise sql_error(
                SqlState.INSUFFICIENT_PRIVILEGE,
                f'permission denied: "{found.name}" is a system catalog',
                position=name.pos,
            )
        if isinstance(found, ViewDesc):
            raise sql_error(SqlState.WRONG_OBJECT_TYPE, f'"{found.name}" is not a table', position=name.pos)
        if isinstance(found, SequenceDesc):
            raise sql_error(SqlState.WRONG_OBJECT_TYPE, f'cannot change sequence "{found.name}"')
        if found.query:
            raise sql_error(SqlState.WRONG_OBJECT_TYPE, f'cannot change materialized view "{found.name}"')
        return found

    def has_schema(self, name: str) -> bool:
        system = name in ("pg_catalog", "information_schema", "pg_temp")
        return system or self.catalog.schema(name, self.info.database_id) is not None


def must_be_here(info: SessionInfo, name: ast.Name) -> None:
    """Raise 0A000 for a name in another database."""
    if name.database is not None and name.database != info.database:
        raise sql_error(
            SqlState.FEATURE_NOT_SUPPORTED,
            f'cross-database references are not implemented: "{name}"',
            position=name.pos,
        )


def target_schema_id(statement_catalog: Catalog, info: SessionInfo, name: ast.Name) -> int:
    """Return the id of the schema in which a new object is created. Raise 42501 without CREATE on it."""
    if info.creates_temporary(statement_catalog, name.schema):
        raise FeatureNotSupportedError(
            f'"{name}" cannot be created in the temporary schema',
            hint="Qualify its name with another schema.",
            position=name.pos,
        )
    path = [schema for schema in info.effective_path(statement_catalog) if schema != info.temporary]
    if name.schema is None and not path:
        raise sql_error(
            SqlState.INVALID_SCHEMA_NAME, "no schema has been selected to create in", position=name.pos
        )
    schema = name.schema or path[0]
    found = statement_catalog.schema(schema, info.database_id)
    if found is None:
        if schema in ("pg_catalog", "information_schema"):
            raise sql_error(
                SqlState.INSUFFICIENT_PRIVILEGE, f'permission denied to create "{name}"', position=name.pos
            )
        raise sql_error(SqlState.INVALID_SCHEMA_NAME, f'schema "{schema}" does not exist', position=name.pos)
    if schema != info.temporary and not info.acl_checker(statement_catalog).has(found, CREATE):
        raise sql_error(
            SqlState.INSUFFICIENT_PRIVILEGE, f"permission denied for schema {schema}", position=name.pos
        )
    return found.id


def _rekeyed(found: dict[str, Any], old: str, new: str) -> dict[str, Any]:
    return {new if key == old else key: value for key, value in found.items()}


class Scope:
    """The columns of a FROM clause; `parent` is the enclosing query's scope."""

    def __init__(self, parent: Scope | None = None, host: BindsExprs | None = None) -> None:
        self.parent = parent
        self.host = host
        """For a subquery in an expression, the binder of that expression."""
        self.forbidden = False
        """Whether referring to this scope's columns is an error, as from the LATERAL right side of a RIGHT or FULL
        JOIN.
        """
        self.schemas: dict[str, str] = {}
        """Maps each table in FROM to the schema that may qualify its name, or to "" if it has an alias."""
        self.columns: list[ScopeColumn] = []
        self.tables: list[str] = []
        self.plans: dict[str, Logical] = {}
        """The plan of each table of FROM."""
        self.scans: dict[str, Scan] = {}
        """The scan of each stored table of FROM."""
        self.marks: dict[str, Col] = {}
        """For each table, a column that is NULL only when an outer join null-extends the table."""
        self.outer: dict[int, tuple[Col, int]] = {}
        """Columns of the parent that this query reads: column id -> (column, parameter)."""

    def sibling(self) -> Scope:
        """Return an empty scope with the same parent. It shares `outer`, the record of the outer columns
        that are read.
        """
        made = Scope(self.parent, self.host)
        made.outer = self.outer
        return made

    def enclosing_scopes(self) -> Iterator[Scope]:
        """Yield this scope and then the enclosing ones."""
        scope: Scope | None = self
        while scope is not None:
            yield scope
            scope = scope.parent

    def outer_param(self, st: BindContext, column: Col) -> Param:
        """Return the parameter through which this query reads an outer column."""
        if column.id not in self.outer:
            self.outer[column.id] = column, st.new_outer()
        return Param(column.type, self.outer[column.id][1])

    def add_table(self, alias: str, names: list[str], cols: Sequence[Expr]) -> None:
        """Add the columns of a FROM item under one alias."""
        if alias and alias in self.tables:
            raise sql_error(SqlState.DUPLICATE_ALIAS, f'table name "{alias}" specified more than once')
        self.tables.append(alias)
        for name, col in zip(names, cols, strict=True):
            self.columns.append(ScopeColumn(name, alias, col))

    @classmethod
    def of_table(cls, alias: str, table: TableDesc, cols: Sequence[Col]) -> Scope:
        """Return a scope with the visible columns of a scan."""
        scope = cls()
        pairs = zip(table.columns, cols, strict=True)
        scope.tables.append(alias)
        scope.columns += [ScopeColumn(column.name, alias, col) for column, col in pairs if not column.hidden]
        return scope

    def read_from(self, required: RelationPrivileges) -> None:
        """Link the most recently added columns to their relation's privileges, so that reading one requires SELECT on
        it.
        """
        shown = [column for column in getattr(required.relation, "columns", ()) if not column.hidden]
        for named, column in zip(reversed(self.columns), reversed(shown), strict=False):
            named.source = required, column.position

    def merge(self, other: Scope) -> Scope:
        """Add the tables and columns of `other` to this scope. Raise 42712 if a table name is repeated.

        Tables of different schemas may share a name, in which case the added one is keyed as `schema.table`. Return
        `other` with that renaming applied.
        """
        for table in other.tables:
            if table and table in self.tables:
                schemas = self.schemas.get(table), other.schemas.get(table)
                if not all(schemas) or schemas[0] == schemas[1] or f"{schemas[1]}.{table}" in self.tables:
                    raise sql_error(
                        SqlState.DUPLICATE_ALIAS, f'table name "{table}" specified more than once'
                    )
                other = other.with_table_named(table, f"{schemas[1]}.{table}")
        self.tables += other.tables
        self.plans |= other.plans
        self.scans |= other.scans
        self.marks |= other.marks
        self.schemas |= other.schemas
        self.columns += other.columns
        return other

    def with_table_named(self, table: str, key: str) -> Scope:
        """Return a copy of this scope in which `table` is called `key`, to tell `s1.t` and `s2.t` apart."""
        made = copy(self)
        made.tables = [key if one == table else one for one in self.tables]
        made.columns = [replace(one, table=key) if one.table == table else one for one in self.columns]
        made.plans, made.marks = _rekeyed(self.plans, table, key), _rekeyed(self.marks, table, key)
        made.scans = _rekeyed(self.scans, table, key)
        made.schemas = _rekeyed(self.schemas, table, key)
        return made

    def table_key(self, qualifier: Sequence[str]) -> str:
        """Return the name under which this scope holds the table `t` or `schema.t`.

        That is `schema.t` for the second of two tables with the same name. Raise 42P09 if a bare `t` could mean either.
        """
        table = qualifier[-1]
        if qualifier[1:]:
            return key if (key := f"{qualifier[-2]}.{table}") in self.schemas else table
        if any(key == f"{schema}.{table}" for key, schema in self.schemas.items()):
            raise sql_error(SqlState.AMBIGUOUS_ALIAS, f'table reference "{table}" is ambiguous')
        return table

    def lookup(self, parts: tuple[str, ...]) -> list[ScopeColumn]:
        """Return the columns of this scope that match a name."""
        if len(parts) == 1:
            return [c for c in self.columns if c.name == parts[0] and c.unqualified]
        table = self.table_key(parts[:-1])
        name = parts[-1]
        if len(parts) > 4 or (len(parts) > 2 and self.schemas.get(table, parts[-3]) != parts[-3]):
            return []
        return [c for c in self.columns if c.name == name and c.table == table]

    def listed(self, table: str) -> list[ScopeColumn]:
        """Return the columns of `table.*`."""
        return [column for column in self.columns if column.table == table and column.listed]

    def has_table(self, alias: str) -> bool:
        return alias in self.tables
