"""CREATE TABLE: builds the descriptors of a new table and its sequences from the parsed statement."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from txndb.exceptions import FeatureNotSupportedError, SqlError, sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.binder.modify.dml import next_value
from txndb.sql.binder.scalar.coerce import resolve_type_name
from txndb.sql.binder.scalar.domains import find_domain
from txndb.sql.catalog.acl.lists import SELECT
from txndb.sql.catalog.descriptors import (
    INDEX_COMMENT,
    INDEX_DEFINITION,
    CheckDesc,
    ColumnDesc,
    IndexDesc,
    NotNullDesc,
    SequenceDesc,
    TableDesc,
    ViewDesc,
    copied,
    rowid_key,
    undefined_column,
)
from txndb.sql.catalog.generated_names import generated_name
from txndb.sql.catalog.inheritance import visible_columns
from txndb.sql.catalog.not_nulls import not_nulls_of, passes_on_not_null, with_numbered_not_nulls
from txndb.sql.catalog.oids import oid_of
from txndb.sql.catalog.rowtypes import stored_fields
from txndb.sql.ddl.context import DdlContext
from txndb.sql.ddl.expressions.definitions import Draft, draft_of, with_drafts_defined
from txndb.sql.ddl.expressions.virtual_columns import refuse_virtual
from txndb.sql.ddl.index_data.index_columns import move_index_columns
from txndb.sql.ddl.integrity.foreign_keys import DEFERRALS, SYSTEM_COLUMNS, add_foreign_key
from txndb.sql.ddl.lookup import find_table
from txndb.sql.ddl.objects.collations import named_collation, with_collation
from txndb.sql.ddl.options import with_column_storage, with_persistence, with_storage
from txndb.sql.ddl.partitioning.attach import join_parents, named_parents
from txndb.sql.ddl.partitioning.keys import partitioned
from txndb.sql.ddl.partitioning.merge_attributes import merged_columns
from txndb.sql.ddl.placement.colocation import in_first_tablespace, interleaved
from txndb.sql.ddl.relations.repeated_keys import without_repeated_keys
from txndb.sql.ddl.relations.sequences import LIMITS, restart_new, with_options
from txndb.sql.ddl.relations.statistics import copy_statistics
from txndb.sql.ddl.temporary import schema_for_table
from txndb.sql.parse import ast
from txndb.sql.parse.walk import nodes_in
from txndb.sql.types.core import INT2, INT4, INT8, INTEGER_OIDS
from txndb.sql.types.safeguards import is_storable

SERIAL = {"serial": INT4.oid, "bigserial": INT8.oid, "smallserial": INT2.oid}
SERIAL |= {f"serial{one.length}": one.oid for one in (INT2, INT4, INT8)}
_UNPLACED = 1 << 30


class _TableBuilder:
    """A table under construction."""

    def __init__(self, c: DdlContext, name: str, schema_id: int, ids: Iterator[int]) -> None:
        self.c = c
        self.name = name
        self.schema_id = schema_id
        self.ids = ids
        self.id = oid_of(next(ids))
        self.columns: list[ColumnDesc] = []
        self.index_columns: list[ColumnDesc] = []
        """The hidden columns that hold the expressions of indexes copied by LIKE. They have temporary positions from
        `_UNPLACED` on, until the number of ordinary columns is known.
        """
        self.primary: IndexDesc | None = None
        self.indexes: list[IndexDesc] = []
        self.checks: list[CheckDesc] = []
        self.foreign_keys: list[ast.ForeignKey] = []
        self.sequences: list[SequenceDesc] = []
        self.inherited_not_nulls: set[str] = set()
        self.sequence_options: dict[int, ast.SequenceOptions | None] = {}
        self.taken: set[str] = {name}

    def inherit(self, parents: list[TableDesc]) -> None:
        """Merge in the parents' columns, which come before the table's own."""
        self.columns = merged_columns(self.c, parents, self.columns)
        self.inherited_not_nulls = {
            column.name
            for parent in parents
            for column in parent.columns
            if passes_on_not_null(parent, column.name)
        }
        places = {column.sequence_id: column.position for column in self.columns}
        self.sequences = [replace(one, owner_position=places[one.id]) for one in self.sequences]

    def with_sequence(self, column: ColumnDesc, options: ast.SequenceOptions | None = None) -> ColumnDesc:
        column, sequence = add_sequence(self.c, self, column, oid_of(next(self.ids)), self.taken, options)
        self.sequences.append(sequence)
        self.sequence_options[sequence.id] = options
        return column

    def add_not_null(self, node: ast.TableNotNull) -> None:
        for at, column in enumerate(self.columns):
            if column.name == node.column:
                changed = _with_not_null(column, node)
                if changed.not_null_constraint is None and column.name in self.inherited_not_nulls:
                    changed = replace(
                        changed, not_null_constraint=NotNullDesc()
                    )  # It is the table's own too.
                self.columns[at] = changed
                return
        raise undefined_column(self.name, node.column)

    def refuse_primary_key(self, position: int) -> None:
        """Raise 42P16 if the table has a primary key already."""
        if self.primary is not None or any(index.temporal_key == "PRIMARY KEY" for index in self.indexes):
            raise second_primary_key(self.name, position)

    def refuse_column_name(self, name: str) -> None:
        if any(column.name == name for column in self.columns):
            raise sql_error(SqlState.DUPLICATE_COLUMN, f'column "{name}" specified more than once')

    def copy_position(self, source: TableDesc, position: int) -> int:
        """Map a column position in the LIKE source table to the position in the new table, for copying an index.

        A hidden column, which holds an index expression, is first copied to the new table.
        """
        column = source.column_at(position)
        if not column.hidden:
            return self.position(column.name)
        position = _UNPLACED + len(self.index_columns)
        draft = draft_of(self.c.catalog, column.generated, source)
        self.index_columns.append(replace(column, position=position, generated=draft, virtual=True))
        return position

    def position(self, column: str, at: int = 0) -> int:
        for found in self.columns:
            if found.name == column:
                return found.position
        raise sql_error(
            SqlState.UNDEFINED_COLUMN, f'column "{column}" named in key does not exist', position=at
        )


def second_primary_key(table_name: str, position: int) -> SqlError:
    message = f'multiple primary keys for table "{table_name}" are not allowed'
    return sql_error(SqlState.INVALID_TABLE_DEFINITION, message, position=position)


def numbered_apart(names: list[str]) -> list[str]:
    """Return the names of an index's columns for use in the index's name, with a number added to each repeat."""
    distinct: list[str] = []
    for name in names:
        candidates = (f"{name}{number or ''}" for number in range(len(names)))
        distinct.append(next(candidate for candidate in candidates if candidate not in distinct))
    return distinct


def choose_name(c: DdlContext, schema_id: int, parts: list[str], suffix: str, taken: set[str]) -> str:
    """Generate a relation name as PostgreSQL does: table_column_suffix, with a number if that is taken."""
    here = c.info.database_id
    name = generated_name(
        parts, suffix, lambda name: name in taken or c.catalog.name_taken(here, schema_id, name)
    )
    taken.add(name)
    return name


def constraint_name(table: TableDesc, given: str | None, parts: list[str], suffix: str) -> str:
    """Return the given or a generated name for a constraint without an index. Raise 42710 if it is taken."""
    if given is None:
        return generated_name(parts, suffix, table.constraint_names.__contains__)
    refuse_constraint_name(table, given)
    return given


def refuse_constraint_name(table: TableDesc, name: str) -> None:
    """Raise 42710 if the table has a constraint with this name."""
    if name in table.constraint_names:
        raise sql_error(
            SqlState.DUPLICATE_OBJECT, f'constraint "{name}" for relation "{table.name}" already exists'
        )


async def create_table(c: DdlContext, node: ast.CreateTable) -> str:
    schema_id = await schema_for_table(c, node)
    name = node.name.name
    if node.if_not_exists and not c.check_name_free(schema_id, name, True):
        return "CREATE TABLE"
    sources = [(like, _like_source(c, like.table)) for like in node.likes]
    wanted = 2 + len(node.columns) * 3 + len(node.constraints) + (node.interleave is not None)
    wanted += sum(1 + len(source.columns) + len(source.indexes) for _, source in sources)
    table = _TableBuilder(c, name, schema_id, iter(await c.new_storage_ids(wanted)))
    for at in range(len(node.columns) + 1):
        for like, source in sources:
            if like.place == at:
                _copy_columns(table, like, source)
        if at < len(node.columns):
            _add_column(table, node.columns[at])
    if parents := named_parents(c, node):
        table.inherit(parents)
    for like, source in sources:
        _copy_constraints(table, like, source)
    for constraint in _constraints_as_written(node):
        _add_constraint(table, constraint)
    c.check_name_free(schema_id, name)
    keys = {index.name for index in (table.primary, *table.indexes) if index is not None}
    for check in table.checks:
        if check.name in keys:
            raise sql_error(
                SqlState.DUPLICATE_OBJECT, f'constraint "{check.name}" for relation "{name}" already exists'
            )
    made = with_numbered_not_nulls(c.catalog, with_persistence(_finish(table), node.persistence))
    c.apply([made, *(with_persistence(one, node.persistence) for one in table.sequences)])
    for sequence in table.sequences:
        await restart_new(c, sequence, table.sequence_options[sequence.id])
    made = with_drafts_defined(c, made)
    if node.partition_by is not None:
        made = partitioned(c, made, node.partition_by)
    if node.storage != ast.Storage():
        c.apply([made := with_storage(c, made, node.storage)])
    if node.interleave is None:
        placed = in_first_tablespace(c, made, node.storage.tablespace, parents if node.bound else ())
    else:
        placed, key = interleaved(c, made, node)
        table.foreign_keys.append(key)
    if placed != made:
        c.apply([made := placed])
    for key in table.foreign_keys:
        key_name = constraint_name(made, key.name, [name, *key.columns], "fkey")
        made = await add_foreign_key(c, made, key, key_name, oid_of(next(table.ids)), empty=True)
    await join_parents(c, made, node, parents)
    for like, source in sources:
        if "STATISTICS" in like.including:
            await copy_statistics(c, source, made, has_comments="COMMENTS" in like.including)
    return "CREATE TABLE"


def storable_type(c: DdlContext, node: ast.TypeName) -> tuple[int, int, bool]:
    """Return a column's (type oid, typmod, is SERIAL). Raise 0A000 for a type that cannot be stored."""
    serial = SERIAL.get(node.name) if len(node.parts) == 1 else None
    if serial is not None:
        return serial, -1, True
    type_ = resolve_type_name(c.statement(), node)
    if not is_storable(type_):
        raise FeatureNotSupportedError(f"columns of type {type_} are not supported yet", position=node.pos)
    return type_.oid, type_.typmod, False


def type_of_column(c: DdlContext, node: ast.TypeName) -> tuple[int, int, bool, int]:
    """Return the (type oid, typmod, is SERIAL, domain id) that a column definition declares."""
    domain = find_domain(c.statement(), node)
    return (*storable_type(c, node), domain.id if domain is not None else 0)


def _check_identity(
    definition: ast.ColumnDef, of: str, node: ast.Generated, type_oid: int, *, serial: bool, repeated: bool
) -> None:
    """Reject an identity column that is not an integer, or that has a default or a second identity clause."""
    if repeated:
        raise sql_error(
            SqlState.SYNTAX_ERROR, f"multiple identity specifications for {of}", position=node.pos
        )
    if serial or any(isinstance(one, ast.DefaultValue) for one in definition.constraints):
        place = 0 if serial else node.pos
        raise sql_error(
            SqlState.SYNTAX_ERROR, f"both default and identity specified for {of}", position=place
        )
    if type_oid not in INTEGER_OIDS:
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE, "identity column type must be smallint, integer, or bigint"
        )


def _with_not_null(column: ColumnDesc, node: ast.NotNull | ast.TableNotNull) -> ColumnDesc:
    """Return a new column with one more NOT NULL clause. All its clauses make up one constraint."""
    known = column.not_null_constraint or NotNullDesc(no_inherit=node.no_inherit and not column.not_null)
    if known.no_inherit != node.no_inherit:
        message = f'conflicting NO INHERIT declarations for not-null constraints on column "{column.name}"'
        raise sql_error(SqlState.SYNTAX_ERROR if column.local else SqlState.DATATYPE_MISMATCH, message)
    constraint = replace(known, name=known.name or node.name or "")
    is_default = column.local and constraint == NotNullDesc()
    return replace(column, not_null=True, not_null_constraint=None if is_default else constraint)


def make_column(
    c: DdlContext, table_name: str, definition: ast.ColumnDef, position: int
) -> tuple[ColumnDesc, bool]:
    """Build a column's descriptor from its definition. Also return whether it needs a sequence (SERIAL or identity).

    Its default or generation expression is left unbound, as a `Draft`.
    """
    if definition.name in SYSTEM_COLUMNS:
        raise sql_error(
            SqlState.DUPLICATE_COLUMN, f'column name "{definition.name}" conflicts with a system column name'
        )
    oid, typmod, serial, domain_id = type_of_column(c, definition.type)
    is_virtual = False
    of = f'column "{definition.name}" of table "{table_name}"'
    said: bool | None = None
    identity = ""
    generated: Draft | None = None
    for constraint in definition.constraints:
        if isinstance(constraint, ast.NotNull):
            if (said is not None and said is constraint.negated) or (serial and constraint.negated):
                message = f"conflicting NULL/NOT NULL declarations for {of}"
                raise sql_error(SqlState.SYNTAX_ERROR, message, position=constraint.pos)
            said = not constraint.negated
        elif isinstance(constraint, ast.Generated):
            if constraint.expr is not None:
                is_virtual = constraint.is_virtual
                generated = Draft(constraint.expr)
                continue
            _check_identity(definition, of, constraint, oid, serial=serial, repeated=bool(identity))
            serial = True
            identity = "a" if constraint.always else "d"
    if generated is not None:
        _check_generated(definition, of, serial=serial, identity=bool(identity))
    made = ColumnDesc(
        position,
        definition.name,
        oid,
        typmod,
        serial,
        identity=identity,
        generated=generated,
        is_computed_on_read=is_virtual,
        domain_id=domain_id,
        fields=stored_fields(c.catalog, oid),
    )
    for constraint in definition.constraints:
        if isinstance(constraint, ast.NotNull) and not constraint.negated:
            made = _with_not_null(made, constraint)
    made = with_collation(c, made, named_collation(c, definition.collation, oid))
    for name, value in (("STORAGE", definition.storage), ("COMPRESSION", definition.compression)):
        if value is not None:
            made = with_column_storage(made, name, value)
    for default in (one for one in definition.constraints if isinstance(one, ast.DefaultValue)):
        if serial or made.default is not None:
            message = f"multiple default values specified for {of}"
            raise sql_error(SqlState.SYNTAX_ERROR, message, position=0 if serial else default.pos)
        made = replace(made, default=Draft(default.expr))
    return made, serial


def _constraints_as_written(node: ast.CreateTable) -> list[ast.Constraint]:
    """Return the constraints of a table and of its columns in the order that decides their generated names."""
    of_columns = (one for column in node.columns for one in table_constraints(column))
    return without_repeated_keys(
        sorted((*of_columns, *node.constraints), key=lambda one: (not one.pos, one.pos))
    )


def table_constraints(definition: ast.ColumnDef) -> Iterator[ast.Constraint]:
    """Yield the keys and CHECKs of a column definition as constraints of its table."""
    for one in definition.constraints:
        if isinstance(one, ast.PrimaryKey | ast.Unique | ast.ForeignKey):
            yield replace(one, columns=(definition.name,))
        elif isinstance(one, ast.Check):
            yield one


def _check_generated(definition: ast.ColumnDef, of: str, *, serial: bool, identity: bool) -> None:
    """Raise 42601 for a generated column that also has a default or an identity."""
    place = next(one.pos for one in definition.constraints if isinstance(one, ast.Generated) and one.expr)
    what = "identity" if identity else "default" if serial else ""
    default = next((one for one in definition.constraints if isinstance(one, ast.DefaultValue)), None)
    if default is not None:
        what = "default"
        place = max(place, default.pos)
    if what:
        raise sql_error(
            SqlState.SYNTAX_ERROR, f"both {what} and generation expression specified for {of}", position=place
        )


def identity_options(definition: ast.ColumnDef) -> ast.SequenceOptions | None:
    """Return the sequence options of GENERATED … AS IDENTITY (…)."""
    return next((one.options for one in definition.constraints if isinstance(one, ast.Generated)), None)


def add_sequence(
    c: DdlContext,
    table: TableDesc | _TableBuilder,
    column: ColumnDesc,
    sequence_id: int,
    taken: set[str],
    options: ast.SequenceOptions | None,
) -> tuple[ColumnDesc, SequenceDesc]:
    """Build the sequence of a SERIAL or identity column. Return the column with its default, and the sequence."""
    name = choose_name(c, table.schema_id, [table.name, column.name], "seq", taken)
    if options is not None and options.name is not None:
        name = options.name.name
        c.check_name_free(table.schema_id, name)
    made = c.owned(SequenceDesc(sequence_id, c.info.database_id, table.schema_id, name, column.type_oid))
    made = replace(made, max_value=LIMITS[column.type_oid])
    if isinstance(table, TableDesc):
        made = replace(made, recorded=copied(table.recorded, "relpersistence"))
    if options is not None:
        made = with_options(c, made, options, new=True)
    # As in PostgreSQL, OWNED BY among the options cannot take the sequence from its column.
    made = replace(made, owner_table_id=table.id, owner_position=column.position)
    return replace(column, default=next_value(sequence_id), sequence_id=sequence_id, not_null=True), made


def _add_column(table: _TableBuilder, definition: ast.ColumnDef) -> None:
    table.refuse_column_name(definition.name)
    column, serial = make_column(table.c, table.name, definition, len(table.columns))
    table.columns.append(table.with_sequence(column, identity_options(definition)) if serial else column)


def _like_source(c: DdlContext, name: ast.Name) -> TableDesc:
    """Return the source of LIKE: a table, or the columns of a view or system relation described as a table."""
    columns: tuple[ColumnDesc, ...] | None = None
    found = c.relation(name)
    virtual = c.virtual.find(name.schema or "pg_catalog", name.name)
    if found is not None:
        c.acl_checker.must_have(found, SELECT)
    if isinstance(found, ViewDesc):
        columns = found.columns
    elif found is None and virtual is not None:
        columns = tuple(
            ColumnDesc(at, one.name, one.type_oid, -1, one.not_null)
            for at, one in enumerate(virtual.columns)
            if not one.hidden
        )
    if columns is None:
        return find_table(c.catalog, c.info, name)
    return TableDesc(0, 0, 0, name.name, columns, len(columns), IndexDesc(0, "", (), ()), False)


def _sequence_options(c: DdlContext, identity_column: ColumnDesc) -> ast.SequenceOptions:
    sequence = c.catalog.by_id(identity_column.sequence_id)
    assert isinstance(sequence, SequenceDesc)
    highest = LIMITS[identity_column.type_oid]  # The sequence's own type may be wider.
    return ast.SequenceOptions(
        increment=sequence.increment,
        min_value=sequence.min_value and max(sequence.min_value, -highest - 1),
        max_value=min(sequence.max_value, highest),
        start=sequence.start,
        cache=sequence.cache,
        cycle=sequence.cycle,
    )


def _copy_columns(table: _TableBuilder, like: ast.LikeTable, source: TableDesc) -> None:
    """Copy the columns of a LIKE source, with the properties that INCLUDING selects."""
    not_nulls = not_nulls_of(table.c.catalog, source)
    for found in visible_columns(source).values():
        table.refuse_column_name(found.name)
        column = ColumnDesc(
            len(table.columns),
            found.name,
            found.type_oid,
            found.typmod,
            found.refuses_nulls,
            domain_id=found.domain_id,
            fields=stored_fields(table.c.catalog, found.type_oid),
            recorded=copied(found.recorded, "attcollation", *(f"att{one.lower()}" for one in like.including)),
            collation=found.collation,
        )
        if not_null := not_nulls.get(found.name):
            comment = not_null.comment if "COMMENTS" in like.including else ""
            column = replace(column, not_null_constraint=replace(not_null, local=True, comment=comment))
        if found.generated is not None and "GENERATED" in like.including:
            generated = draft_of(table.c.catalog, found.generated, source)
            column = replace(column, generated=generated, is_computed_on_read=found.is_computed_on_read)
        elif found.identity and "IDENTITY" in like.including:
            options = _sequence_options(table.c, found)
            column = table.with_sequence(replace(column, identity=found.identity), options)
        elif found.default is not None and not found.identity and "DEFAULTS" in like.including:
            column = replace(column, default=draft_of(table.c.catalog, found.default, source))
        if "COMMENTS" in like.including:
            column = replace(column, comment=found.comment)
        table.columns.append(column)


def _copy_constraints(table: _TableBuilder, like: ast.LikeTable, source: TableDesc) -> None:
    """Copy the CHECK constraints and indexes of a LIKE source, if INCLUDING selects them."""
    has_comments = "COMMENTS" in like.including
    if "CONSTRAINTS" in like.including:
        table.checks += [
            replace(
                k,
                expression=draft_of(table.c.catalog, k.expression, source),
                comment=k.comment if has_comments else "",
            )
            for k in source.checks
        ]
    if "INDEXES" not in like.including:
        return
    for index in source.named_indexes:
        primary = index is source.declared_primary_key
        names = [source.column_at(position).name for position in (*index.columns, *index.include)]
        suffix = "pkey" if primary else "key" if index.constraint else "idx"
        parts = [table.name] if primary else [table.name, *numbered_apart(names)]
        made = replace(
            index,
            id=next(table.ids),
            object_id=0,
            stable_id=0,
            parent_id=0,
            valid=True,
            recorded=copied(index.recorded, *INDEX_DEFINITION, *([INDEX_COMMENT] if has_comments else [])),
            comment=index.comment if has_comments and not index.constraint else "",
            name=choose_name(table.c, table.schema_id, parts, suffix, table.taken),
            columns=tuple(table.copy_position(source, position) for position in index.columns),
            where=table.copy_position(source, index.where) if index.where >= 0 else -1,
            include=tuple(table.position(source.column_at(p).name) for p in index.include),
        )
        if primary:
            table.refuse_primary_key(like.pos)
        if index is source.primary:
            table.primary = made
        else:
            table.indexes.append(made)


def _add_constraint(table: _TableBuilder, node: ast.Constraint) -> None:
    match node:
        case ast.PrimaryKey() | ast.Unique():
            _key(table, node)
        case ast.Check():
            _check(table, node)
        case ast.ForeignKey():
            table.foreign_keys.append(node)
        case ast.TableNotNull():
            table.add_not_null(node)
        case _:
            raise FeatureNotSupportedError("this constraint is not supported", position=node.pos)


def refuse_deferrable_primary_key(node: ast.Unique | ast.PrimaryKey) -> None:
    if isinstance(node, ast.PrimaryKey) and node.deferral:
        raise FeatureNotSupportedError("deferrable primary keys are not supported", position=node.pos)


def key_index(
    c: DdlContext, index_id: int, name: str, positions: tuple[int, ...], node: ast.PrimaryKey | ast.Unique
) -> IndexDesc:
    """Build the index of a PRIMARY KEY or UNIQUE constraint."""
    made = IndexDesc(index_id, name, positions, (False,) * len(positions), True, True)
    if isinstance(node, ast.Unique):
        made = replace(made, nulls_distinct=node.nulls_distinct)
    return with_storage(c, with_deferral(made, node.deferral), node.storage)


def with_deferral(index: IndexDesc, deferral: str) -> IndexDesc:
    """Apply a constraint's DEFERRABLE clause to its unique index, which may then hold duplicates until the check."""
    return replace(index, unique=not deferral, deferral=DEFERRALS[deferral])


def _key(table: _TableBuilder, node: ast.PrimaryKey | ast.Unique) -> None:
    refuse_deferrable_primary_key(node)
    name = node.name
    at = node.pos
    primary = isinstance(node, ast.PrimaryKey)
    positions = tuple(table.position(column, at) for column in node.columns)
    if len(set(positions)) != len(positions):
        raise sql_error(SqlState.DUPLICATE_COLUMN, "a column appears twice in a key constraint", position=at)
    if primary:
        table.refuse_primary_key(at)
    include = tuple(table.position(column, at) for column in node.include)
    refuse_virtual((table.columns[position] for position in (*positions, *include)), "keys")
    if name is None:
        parts = [table.name] if primary else [table.name, *numbered_apart([*node.columns, *node.include])]
        name = choose_name(table.c, table.schema_id, parts, "pkey" if primary else "key", table.taken)
    else:
        if name in table.taken:
            raise sql_error(SqlState.DUPLICATE_TABLE, f'relation "{name}" already exists')
        table.c.check_name_free(table.schema_id, name)
        table.taken.add(name)
    index = replace(key_index(table.c, next(table.ids), name, positions, node), include=include)
    if primary:
        table.primary = index
        for column in node.columns:
            table.add_not_null(ast.TableNotNull(None, column))
    else:
        table.indexes.append(index)


def _check(table: _TableBuilder, node: ast.Check) -> None:
    taken = {check.name for check in table.checks}
    name = node.name
    if name is None:
        columns = check_columns(node.expr, [c.name for c in table.columns])
        name = check_name(table.name, columns, taken)
    elif name in taken:
        raise sql_error(
            SqlState.DUPLICATE_OBJECT, f'constraint "{name}" for relation "{table.name}" already exists'
        )
    table.checks.append(
        CheckDesc(name, Draft(node.expr), node.enforced, no_inherit=node.no_inherit, enforced=node.enforced)
    )


def check_columns(expr: ast.Expr, names: list[str]) -> list[str]:
    """Return the column names to put in a CHECK constraint's generated name, as in `t_price_check`.

    The list has one name if the expression uses exactly one column, and is empty otherwise.
    """
    found = list({n.parts[-1] for n in nodes_in(expr) if isinstance(n, ast.ColumnRef)} & set(names))
    return found if len(found) == 1 else []


def check_name(table: str, columns: list[str], taken: set[str]) -> str:
    """Generate table_column_check or table_check, with a number if that name is taken."""
    return generated_name([table, *columns], "check", taken.__contains__)


def _finish(table: _TableBuilder) -> TableDesc:
    columns = list(table.columns)
    primary = table.primary
    spare_id = next(table.ids)
    if primary is None:
        rowid, primary = rowid_key(table.name, columns, len(columns), spare_id)
        columns.append(rowid)
    made = TableDesc(
        table.id,
        table.c.info.database_id,
        table.schema_id,
        table.name,
        (*columns, *table.index_columns),
        len(columns),
        primary,
        table.primary is not None,
        tuple(table.indexes),
        tuple(table.checks),
    )
    return table.c.owned(move_index_columns(made, _UNPLACED, len(columns)) if table.index_columns else made)
