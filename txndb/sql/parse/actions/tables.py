"""Parser actions for CREATE TABLE."""

from __future__ import annotations

from itertools import pairwise
from typing import Any, Final, NamedTuple

import msgspec

from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.sql.parse import ast, keywords
from txndb.sql.parse.actions.context import NodeBuilder, ParseContext, index_storage, pairs_of
from txndb.sql.parse.actions.objects import sequence_definition
from txndb.sql.parse.actions.words import key_words
from txndb.sql.parse.ast.partitions import PartitionBy
from txndb.sql.parse.tokens import Token, tokenize

_LIKE_PARTS: Final = keywords.words(
    "COMMENTS COMPRESSION CONSTRAINTS DEFAULTS GENERATED IDENTITY INDEXES STATISTICS STORAGE"
)


class TableOption(NamedTuple):
    parameters: list[ast.StorageParameter]
    tablespace: str | None = None
    on_commit: Any = ""
    pos: int = 0
    parents: tuple[ast.Name, ...] = ()
    partition_by: PartitionBy | None = None
    method: str | None = None
    interleaved_in: ast.Name | None = None
    on_delete: str | None = None


class Collation(NamedTuple):
    """A COLLATE clause in a column definition, which the grammar parses as one of the column's constraints."""

    name: ast.Name


class KeyAction(NamedTuple):
    """An ON DELETE or ON UPDATE action with its column list, or a MATCH type."""

    name: str
    columns: tuple[str, ...]
    pos: int


class KeyColumns(NamedTuple):
    """The column list of a key, and whether its last column is WITHOUT OVERLAPS or a PERIOD."""

    names: tuple[str, ...] = ()
    has_period: bool = False


class Attribute(NamedTuple):
    """A constraint attribute, such as DEFERRABLE or NOT VALID."""

    name: str
    pos: int


_KINDS: Final[dict[type, str]] = {
    ast.Check: "CHECK",
    ast.Unique: "UNIQUE",
    ast.Exclude: "EXCLUDE",
    ast.PrimaryKey: "PRIMARY KEY",
    ast.ForeignKey: "FOREIGN KEY",
}
_FLAGS: Final = {
    "NOT VALID": ("valid", False),
    "NO INHERIT": ("no_inherit", True),
    "ENFORCED": ("enforced", True),
    "NOT ENFORCED": ("enforced", False),
}
"""The attributes other than those of deferral, each with the field of a constraint that it sets and its value."""


not_null = NodeBuilder(ast.NotNull, "no_inherit", name=None)
table_not_null = NodeBuilder(ast.TableNotNull, "column", name=None)
null_allowed = NodeBuilder(ast.NotNull, name=None, negated=True)
default_value = NodeBuilder(ast.DefaultValue, "expr", name=None)
check = NodeBuilder(ast.Check, "_open expr _close no_inherit", name=None)
table_primary_index = NodeBuilder(ast.PrimaryKey, "using_index", name=None)
table_unique_index = NodeBuilder(ast.Unique, "using_index", name=None)


def deferral_of(attributes: list[Attribute]) -> ast.Deferral:
    """Return when a constraint with these attributes is checked. Raise 42601 if they contradict each other."""
    names = {attribute.name for attribute in attributes}
    opposites = ({"DEFERRABLE", "NOT DEFERRABLE"}, {"DEFERRED", "IMMEDIATE"}, {"ENFORCED", "NOT ENFORCED"})
    if any(names >= pair for pair in opposites):
        raise sql_error(
            SqlState.SYNTAX_ERROR, "conflicting constraint properties", position=attributes[-1].pos
        )
    if names >= {"DEFERRED", "NOT DEFERRABLE"}:
        message = "constraint declared INITIALLY DEFERRED must be DEFERRABLE"
        raise sql_error(SqlState.SYNTAX_ERROR, message, position=attributes[-1].pos)
    return "DEFERRED" if "DEFERRED" in names else "IMMEDIATE" if "DEFERRABLE" in names else ""


def _with_attributes(constraint: ast.Constraint, attributes: list[Attribute]) -> ast.Constraint:
    """Apply the attributes to a constraint. Raise 0A000 for one that this kind of constraint does not allow."""
    changes: dict[str, object] = {}
    kind = _KINDS.get(type(constraint), "NOT NULL")
    deferral = deferral_of(attributes)
    for attribute in attributes:
        field, value = _FLAGS.get(attribute.name, ("deferral", deferral))
        if hasattr(constraint, field):
            changes[field] = value
        elif value != "":
            message = (
                f"{kind} constraints cannot be marked {attribute.name.replace('DEFERRED', 'DEFERRABLE')}"
            )
            raise sql_error(SqlState.FEATURE_NOT_SUPPORTED, message, position=attribute.pos)
    return msgspec.structs.replace(constraint, **changes) if changes else constraint


def _constraints(items: list[Any]) -> tuple[ast.Constraint, ...]:
    """Return a column's constraints, each combined with the attributes that follow it."""
    made: list[ast.Constraint] = []
    given: list[list[Attribute]] = []
    for item in items:
        if isinstance(item, ast.Constraint):
            made.append(item)
            given.append([])
        elif isinstance(item, Attribute):
            if not made or not hasattr(made[-1], "enforced" if item.name in _FLAGS else "deferral"):
                name = f"INITIALLY {item.name}" if item.name in ("DEFERRED", "IMMEDIATE") else item.name
                raise sql_error(SqlState.SYNTAX_ERROR, f"misplaced {name} clause", position=item.pos)
            given[-1].append(item)
    return tuple(map(_with_attributes, made, given))


def _storage(options: list[TableOption]) -> ast.Storage:
    return ast.Storage(
        pairs_of([p for o in options for p in o.parameters]),
        next((o.tablespace for o in options if o.tablespace), None),
        next((o.method for o in options if o.method), None),
    )


def create_table_as(
    ctx: ParseContext,
    pos: int,
    persistence: Any,
    if_not_exists: bool | None,
    name: ast.Name,
    columns: list[str] | None,
    options: list[TableOption] | None,
    query: ast.Query | ast.Execute,
    with_data: bool | None,
) -> ast.CreateTableAs:
    if any(o.parents or o.partition_by or o.interleaved_in or o.on_delete for o in options or ()):
        raise ctx.fail(query.pos)
    return ast.CreateTableAs(
        name,
        query,
        tuple(columns or ()),
        bool(if_not_exists),
        persistence or "PERMANENT",
        with_data is not False,
        next((o.on_commit for o in options or () if o.on_commit), ""),
        _storage(options or []),
        pos=pos,
    )


def create_materialized(
    ctx: ParseContext,
    pos: int,
    if_not_exists: bool | None,
    name: ast.Name,
    columns: list[str] | None,
    options: list[TableOption] | None,
    _as: Token,
    query: ast.Query,
    with_data: bool | None,
) -> ast.CreateView:
    if any(
        o.parents or o.partition_by or o.on_commit or o.interleaved_in or o.on_delete for o in options or ()
    ):
        raise ctx.fail(query.pos)
    flags: dict[str, Any] = {"if_not_exists": bool(if_not_exists), "with_data": with_data is not False}
    storage = _storage(options or [])
    return ast.CreateView(
        name, query, tuple(columns or ()), materialized=True, storage=storage, pos=pos, **flags
    )


def create_domain(
    ctx: ParseContext, pos: int, name: ast.Name, type_: ast.TypeName, items: list[Any] | None
) -> ast.CreateDomain:
    for item in items or ():
        if isinstance(item, Attribute):
            message = "specifying constraint deferrability not supported for domains"
            raise sql_error(SqlState.FEATURE_NOT_SUPPORTED, message, position=item.pos)
    items = _with_collation_after_default(ctx, items or [])
    constraints = tuple(one for one in items if isinstance(one, ast.Constraint))
    return ast.CreateDomain(name, type_, constraints, _collation(items), pos=pos)


def create_table(
    ctx: ParseContext,
    pos: int,
    persistence: Any,
    if_not_exists: bool | None,
    name: ast.Name,
    elements: list[ast.ColumnDef | ast.LikeTable | list[ast.Constraint]] | None,
    options: list[TableOption],
) -> ast.CreateTable:
    columns = tuple(e for e in elements or () if isinstance(e, ast.ColumnDef))
    likes = tuple(
        msgspec.structs.replace(e, place=sum(isinstance(b, ast.ColumnDef) for b in (elements or ())[:at]))
        for at, e in enumerate(elements or ())
        if isinstance(e, ast.LikeTable)
    )
    constraints = tuple(c for e in elements or () if isinstance(e, list) for c in e)
    return ast.CreateTable(
        name,
        columns,
        constraints,
        bool(if_not_exists),
        persistence or "PERMANENT",
        _storage(options),
        likes,
        next((o.on_commit for o in options if o.on_commit), ""),
        tuple(name for o in options for name in o.parents),
        next((o.partition_by for o in options if o.partition_by), None),
        interleave=_interleave(ctx, options),
        pos=pos,
    )


def _interleave(ctx: ParseContext, options: list[TableOption]) -> ast.ForeignKey | None:
    """Combine INTERLEAVE IN PARENT with the ON DELETE clause that may follow it."""
    key = None
    for before, option in pairwise([TableOption([]), *options]):
        if option.interleaved_in is not None and key is None:
            key = ast.ForeignKey(None, (), option.interleaved_in, pos=option.pos)
        elif option.on_delete and key is not None and before.interleaved_in is not None:
            key = msgspec.structs.replace(key, on_delete=option.on_delete)
        elif option.interleaved_in is not None or option.on_delete:
            raise ctx.fail(option.pos)
    return key


def option_interleave(ctx: ParseContext, pos: int, word: Token, parent: ast.Name) -> TableOption:
    if word.value != "parent":
        raise ctx.fail(word.start + 1)
    return TableOption([], pos=pos, interleaved_in=parent)


def option_on_delete(ctx: ParseContext, pos: int, action: KeyAction) -> TableOption:
    return TableOption([], pos=pos, on_delete=action.name)


def temporary(ctx: ParseContext, pos: int, _word: None) -> str:
    return "TEMPORARY"


def option_with(ctx: ParseContext, pos: int, parameters: list[ast.StorageParameter]) -> TableOption:
    return TableOption(parameters)


def option_without_oids(ctx: ParseContext, pos: int) -> TableOption:
    return TableOption([])


def option_using(ctx: ParseContext, pos: int, method: Token) -> TableOption:
    return TableOption([], method=method.value)


def option_on_commit(ctx: ParseContext, pos: int, act: str) -> TableOption:
    return TableOption([], on_commit=act, pos=pos)


def option_tablespace(ctx: ParseContext, pos: int, name: Token) -> TableOption:
    return TableOption([], name.value)


def storage_parameter(
    ctx: ParseContext, pos: int, name: list[str], value: str | None
) -> ast.StorageParameter:
    return ast.StorageParameter(".".join(name), value, pos=pos)


def _collation(items: list[Any]) -> ast.Name | None:
    collations = [i.name for i in items if isinstance(i, Collation)]
    if len(collations) > 1:
        raise sql_error(
            SqlState.SYNTAX_ERROR, "multiple COLLATE clauses not allowed", position=collations[1].pos
        )
    return collations[0] if collations else None


def _with_collation_after_default(ctx: ParseContext, items: list[Any]) -> list[Any]:
    """Give the column the COLLATE clause that follows its default, which the grammar reads as a part of that."""
    if any(isinstance(item, Collation) for item in items):
        return items
    for at, item in enumerate(items):
        if isinstance(item, ast.DefaultValue):
            expr, clause = _without_last_collate(item.expr)
            if clause is not None and not _has_open_parenthesis(ctx.sql[item.pos - 1 : clause.pos - 1]):
                collation = column_collate(ctx, clause.pos, clause.collation)
                return [*items[:at], msgspec.structs.replace(item, expr=expr), collation, *items[at + 1 :]]
    return items


def _without_last_collate(expr: ast.Expr) -> tuple[ast.Expr, ast.Collate | None]:
    """Separate the COLLATE clause of an expression's last operand, if that has one."""
    if isinstance(expr, ast.Collate):
        return expr.arg, expr
    if isinstance(expr, ast.Binary):
        right, clause = _without_last_collate(expr.right)
        return msgspec.structs.replace(expr, right=right), clause
    return expr, None


def _has_open_parenthesis(text: str) -> bool:
    words = [text[token.start : token.end] for token in tokenize(text)]
    return words.count("(") > words.count(")")


def column_def(
    ctx: ParseContext,
    pos: int,
    name: Token,
    type_: ast.TypeName,
    storage: str | None,
    compression: str | None,
    items: list[Any] | None,
) -> ast.ColumnDef:
    items = _with_collation_after_default(ctx, items or [])
    return ast.ColumnDef(
        name.value, type_, _constraints(items), _collation(items), storage, compression, pos=pos
    )


def column_collate(ctx: ParseContext, pos: int, name: ast.Name) -> Collation:
    return Collation(msgspec.structs.replace(name, pos=pos))


def named_constraint(ctx: ParseContext, pos: int, name: Token, constraint: ast.Constraint) -> ast.Constraint:
    return msgspec.structs.replace(constraint, name=name.value, pos=pos)


def column_unique(ctx: ParseContext, pos: int, distinct: bool | None, *storage: Any) -> ast.Constraint:
    return ast.Unique(None, (), distinct is not False, storage=index_storage(*storage), pos=pos)


def column_primary(ctx: ParseContext, pos: int, *storage: Any) -> ast.Constraint:
    return ast.PrimaryKey(None, storage=index_storage(*storage), pos=pos)


def column_references(
    ctx: ParseContext, pos: int, table: ast.Name, referenced: list[str] | None, *clauses: Any
) -> ast.Constraint:
    return foreign_key(ctx, pos, KeyColumns(), table, KeyColumns(tuple(referenced or ())), *clauses)


def key_columns(ctx: ParseContext, pos: int, names: list[str], without_overlaps: bool | None) -> KeyColumns:
    return KeyColumns(tuple(names), bool(without_overlaps))


def reference_columns(ctx: ParseContext, pos: int, names: list[str], period: str | None) -> KeyColumns:
    return KeyColumns(tuple(names)) if period is None else KeyColumns((*names, period), has_period=True)


def foreign_key(
    ctx: ParseContext,
    pos: int,
    columns: KeyColumns,
    table: ast.Name,
    referenced: KeyColumns | None,
    match: KeyAction | None,
    actions: list[tuple[str, KeyAction]] | None,
) -> ast.Constraint:
    chosen = dict(actions or ())
    if len(chosen) < len(actions or ()):
        raise sql_error(SqlState.SYNTAX_ERROR, "ON DELETE or ON UPDATE is specified twice", position=pos)
    deleted = chosen.get("DELETE")
    updated = chosen.get("UPDATE")
    if updated is not None and updated.columns:
        message = f"a column list with {updated.name} is only supported for ON DELETE actions"
        raise sql_error(SqlState.FEATURE_NOT_SUPPORTED, message, position=updated.pos)
    if match is not None and match.name == "PARTIAL":
        raise sql_error(
            SqlState.FEATURE_NOT_SUPPORTED, "MATCH PARTIAL not yet implemented", position=match.pos
        )
    if referenced is not None and referenced.has_period != columns.has_period:
        raise sql_error(SqlState.INVALID_FOREIGN_KEY, "foreign key uses PERIOD on only one of its tables")
    return ast.ForeignKey(
        None,
        columns.names,
        table,
        () if referenced is None else referenced.names,
        deleted and deleted.name,
        updated and updated.name,
        match.name if match is not None else "SIMPLE",
        deleted.columns if deleted is not None else (),
        has_period=columns.has_period,
        pos=pos,
    )


def key_action(ctx: ParseContext, pos: int, *words: Token) -> KeyAction:
    return KeyAction(key_words(ctx, pos, *words), (), pos)


def reference_match(ctx: ParseContext, pos: int, kind: KeyAction) -> KeyAction:
    return kind._replace(pos=pos)


def reference_action(ctx: ParseContext, pos: int, event: Token, effect: KeyAction) -> tuple[str, KeyAction]:
    return event.kind, effect._replace(pos=pos)


def effect_set(ctx: ParseContext, pos: int, word: Token, columns: list[str] | None) -> KeyAction:
    return KeyAction(f"SET {word.kind}", tuple(columns or ()), pos)


def identity(
    ctx: ParseContext, pos: int, always: bool, options: list[dict[str, Any]] | None
) -> ast.Constraint:
    return ast.Generated(
        None, always, None, sequence_definition(ctx, pos, options) if options else None, pos=pos
    )


def generated(ctx: ParseContext, pos: int, always: bool, expr: ast.Expr) -> ast.Generated:
    if not always:
        raise sql_error(
            SqlState.SYNTAX_ERROR, "for a generated column, GENERATED ALWAYS must be specified", position=pos
        )
    return ast.Generated(None, True, expr, pos=pos)


def generated_virtual(ctx: ParseContext, pos: int, always: bool, expr: ast.Expr) -> ast.Constraint:
    return msgspec.structs.replace(generated(ctx, pos, always, expr), is_virtual=True)


def attribute(ctx: ParseContext, pos: int, *words: Token) -> Attribute:
    return Attribute(key_words(ctx, pos, *words), pos)


def table_constraint(
    ctx: ParseContext,
    pos: int,
    name: Token | None,
    constraint: ast.Constraint,
    attributes: list[Attribute] | None,
) -> list[ast.Constraint]:
    if name is not None:
        constraint = named_constraint(ctx, pos, name, constraint)
    return [_with_attributes(constraint, attributes or [])]


def like_option(ctx: ParseContext, pos: int, word: Token, part: str) -> tuple[bool, str]:
    return word.kind == "INCLUDING", part


def like_table(
    ctx: ParseContext, pos: int, table: ast.Name, options: list[tuple[bool, str]] | None
) -> ast.LikeTable:
    including: set[str] = set()
    for wanted, part in options or ():
        parts = _LIKE_PARTS if part == "ALL" else {part}
        including = including | parts if wanted else including - parts
    return ast.LikeTable(table, frozenset(including), pos=pos)


def table_primary_key(
    ctx: ParseContext,
    pos: int,
    key: KeyColumns,
    using_hash: bool | None,
    include: list[str] | None,
    *options: Any,
) -> ast.Constraint:
    return ast.PrimaryKey(
        None,
        key.names,
        storage=index_storage(using_hash, *options),
        include=tuple(include or ()),
        has_period=key.has_period,
        pos=pos,
    )


def table_unique(
    ctx: ParseContext,
    pos: int,
    distinct: bool | None,
    key: KeyColumns,
    using_hash: bool | None,
    include: list[str] | None,
    *options: Any,
) -> ast.Constraint:
    return ast.Unique(
        None,
        key.names,
        distinct is not False,
        storage=index_storage(using_hash, *options),
        include=tuple(include or ()),
        has_period=key.has_period,
        pos=pos,
    )
