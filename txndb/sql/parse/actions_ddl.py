"""Parser actions for definitions: CREATE, DROP, ALTER, TRUNCATE."""

from __future__ import annotations

from typing import Any, Final, NamedTuple, NoReturn

import msgspec

from txndb.errors import sql_error
from txndb.sql.parse import ast
from txndb.sql.parse.actions_expr import unsupported
from txndb.sql.parse.actions_query import QueryActions, Row
from txndb.sql.parse.familytree import PartitionBy
from txndb.sql.parse.tokens import Token

_LIKE_PARTS: Final = frozenset(
    (
        "COMMENTS",
        "COMPRESSION",
        "CONSTRAINTS",
        "DEFAULTS",
        "GENERATED",
        "IDENTITY",
        "INDEXES",
        "STATISTICS",
        "STORAGE",
    )
)


class TableOption(NamedTuple):
    parameters: list[ast.StorageParameter]
    tablespace: str | None = None
    on_commit: Any = ""
    pos: int = 0
    parents: tuple[ast.Name, ...] = ()
    partition_by: PartitionBy | None = None


class IndexName(NamedTuple):
    name: str
    if_not_exists: bool


class Collation(NamedTuple):
    """COLLATE among a column's constraints."""

    name: ast.Name


class Effect(NamedTuple):
    """Of ON DELETE and ON UPDATE, with the columns it concerns; or a kind of MATCH."""

    name: str
    columns: tuple[str, ...]
    pos: int


class Attribute(NamedTuple):
    """What follows a constraint: DEFERRABLE, NOT VALID and their like."""

    name: str
    pos: int


_KINDS: Final[dict[type, str]] = {
    ast.Check: "CHECK",
    ast.Unique: "UNIQUE",
    ast.Exclude: "EXCLUDE",
    ast.PrimaryKey: "PRIMARY KEY",
    ast.ForeignKey: "FOREIGN KEY",
}


def deferral_of(attributes: list[Attribute]) -> ast.Deferral:
    """What they say together of when a constraint is checked; 42601 where they contradict each other."""
    names = {attribute.name for attribute in attributes}
    if names >= {"DEFERRABLE", "NOT DEFERRABLE"} or names >= {"DEFERRED", "IMMEDIATE"}:
        raise sql_error("42601", "conflicting constraint properties", position=attributes[-1].pos)
    if names >= {"DEFERRED", "NOT DEFERRABLE"}:
        message = "constraint declared INITIALLY DEFERRED must be DEFERRABLE"
        raise sql_error("42601", message, position=attributes[-1].pos)
    return "DEFERRED" if "DEFERRED" in names else "IMMEDIATE" if "DEFERRABLE" in names else ""


def _with_attributes(constraint: ast.Constraint, attributes: list[Attribute]) -> ast.Constraint:
    """The constraint as they make it; 0A000 for what its kind cannot be."""
    changes: dict[str, object] = {}
    kind = _KINDS.get(type(constraint), "NOT NULL")
    deferral = deferral_of(attributes)
    for attribute in attributes:
        field = "valid" if attribute.name == "NOT VALID" else "deferral"
        if not hasattr(constraint, field) and (attribute.name == "NOT VALID" or deferral):
            message = (
                f"{kind} constraints cannot be marked {attribute.name.replace('DEFERRED', 'DEFERRABLE')}"
            )
            raise sql_error("0A000", message)
        if hasattr(constraint, field):
            changes[field] = False if field == "valid" else deferral
    return msgspec.structs.replace(constraint, **changes) if changes else constraint


def _constraints(items: list[Any]) -> tuple[ast.Constraint, ...]:
    """A column's constraints, each with the attributes that follow it."""
    made: list[ast.Constraint] = []
    given: list[list[Attribute]] = []
    for item in items:
        if isinstance(item, ast.Constraint):
            made.append(item)
            given.append([])
        elif isinstance(item, Attribute):
            if not made or not hasattr(made[-1], "deferral"):
                name = item.name if "DEFERRABLE" in item.name else f"INITIALLY {item.name}"
                raise sql_error("42601", f"misplaced {name} clause", position=item.pos)
            given[-1].append(item)
    return tuple(map(_with_attributes, made, given))


class DdlActions(QueryActions):
    # --- CREATE TABLE

    def create_table(
        self,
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
            tuple(p for o in options for p in o.parameters),
            next((o.tablespace for o in options if o.tablespace), None),
            likes,
            next((o.on_commit for o in options if o.on_commit), ""),
            tuple(name for o in options for name in o.parents),
            next((o.partition_by for o in options if o.partition_by), None),
            pos=pos,
        )

    def unlogged(self, pos: int) -> str:
        return "UNLOGGED"

    def temp_word(self, pos: int) -> None:
        return None

    def temporary(self, pos: int, _word: None) -> str:
        return "TEMPORARY"

    def option_with(self, pos: int, parameters: list[ast.StorageParameter]) -> TableOption:
        return TableOption(parameters)

    def option_ignored(self, pos: int, *_: object) -> TableOption:
        return TableOption([])

    def option_on_commit(self, pos: int, act: str) -> TableOption:
        return TableOption([], on_commit=act, pos=pos)

    def on_commit_drop(self, pos: int) -> str:
        return "DROP"

    def on_commit_delete(self, pos: int) -> str:
        return "DELETE ROWS"

    def on_commit_preserve(self, pos: int) -> str:
        return "PRESERVE ROWS"

    def option_tablespace(self, pos: int, name: Token) -> TableOption:
        return TableOption([], name.value)

    def storage_parameter(self, pos: int, name: list[str], value: str | None) -> ast.StorageParameter:
        return ast.StorageParameter(".".join(name), value, pos=pos)

    def column_def(
        self, pos: int, name: Token, type_: ast.TypeName, items: list[Any] | None
    ) -> ast.ColumnDef:
        collations = [i.name for i in items or () if isinstance(i, Collation)]
        constraints = _constraints(items or [])
        if len(collations) > 1:
            raise sql_error("42601", "multiple COLLATE clauses not allowed", position=collations[1].pos)
        return ast.ColumnDef(name.value, type_, constraints, collations[0] if collations else None, pos=pos)

    def column_collate(self, pos: int, name: ast.Name) -> Collation:
        return Collation(msgspec.structs.replace(name, pos=pos))

    def named_constraint(self, pos: int, name: Token, constraint: ast.Constraint) -> ast.Constraint:
        return msgspec.structs.replace(constraint, name=name.value, pos=pos)

    def not_null(self, pos: int) -> ast.Constraint:
        return ast.NotNull(None, pos=pos)

    def null_allowed(self, pos: int) -> ast.Constraint:
        return ast.NotNull(None, True, pos=pos)

    def default_value(self, pos: int, expr: ast.Expr) -> ast.Constraint:
        return ast.DefaultValue(None, expr, pos=pos)

    def column_unique(self, pos: int, distinct: bool | None, _with: None) -> ast.Constraint:
        return ast.Unique(None, nulls_distinct=distinct is not False, pos=pos)

    def column_primary(self, pos: int, _with: None) -> ast.Constraint:
        return ast.PrimaryKey(None, pos=pos)

    def check(
        self, pos: int, opening: Token, expr: ast.Expr, closing: Token, alone: bool | None
    ) -> ast.Constraint:
        return ast.Check(
            None, expr, self.sql[opening.end : closing.start].strip(), no_inherit=bool(alone), pos=pos
        )

    def column_references(
        self,
        pos: int,
        table: ast.Name,
        referenced: list[str] | None,
        match: Effect | None,
        actions: list[Any] | None,
    ) -> ast.Constraint:
        return self.foreign_key(pos, [], table, referenced, match, actions)

    def foreign_key(
        self,
        pos: int,
        columns: list[str],
        table: ast.Name,
        referenced: list[str] | None,
        match: Effect | None,
        actions: list[tuple[str, Effect]] | None,
    ) -> ast.Constraint:
        chosen = dict(actions or ())
        if len(chosen) < len(actions or ()):
            raise sql_error("42601", "ON DELETE or ON UPDATE is there twice", position=pos)
        deleted, updated = chosen.get("DELETE"), chosen.get("UPDATE")
        if updated is not None and updated.columns:
            message = f"a column list with {updated.name} is only supported for ON DELETE actions"
            raise sql_error("0A000", message, position=updated.pos)
        if match is not None and match.name == "PARTIAL":
            raise sql_error("0A000", "MATCH PARTIAL not yet implemented", position=match.pos)
        return ast.ForeignKey(
            None,
            tuple(columns),
            table,
            tuple(referenced or ()),
            deleted and deleted.name,
            updated and updated.name,
            match.name if match is not None else "SIMPLE",
            deleted.columns if deleted is not None else (),
            pos=pos,
        )

    def match_kind(self, pos: int, word: Token) -> Effect:
        return Effect(word.kind, (), pos)

    def reference_match(self, pos: int, kind: Effect) -> Effect:
        return kind._replace(pos=pos)

    def reference_delete(self, pos: int, effect: Effect) -> tuple[str, Effect]:
        return ("DELETE", effect)

    def reference_update(self, pos: int, effect: Effect) -> tuple[str, Effect]:
        return ("UPDATE", effect._replace(pos=pos))

    def effect_no_action(self, pos: int) -> Effect:
        return Effect("NO ACTION", (), pos)

    def effect_restrict(self, pos: int) -> Effect:
        return Effect("RESTRICT", (), pos)

    def effect_cascade(self, pos: int) -> Effect:
        return Effect("CASCADE", (), pos)

    def effect_set_null(self, pos: int, columns: list[str] | None) -> Effect:
        return Effect("SET NULL", tuple(columns or ()), pos)

    def effect_set_default(self, pos: int, columns: list[str] | None) -> Effect:
        return Effect("SET DEFAULT", tuple(columns or ()), pos)

    def identity(self, pos: int, always: bool, options: list[dict[str, Any]] | None) -> ast.Constraint:
        return ast.Generated(None, always, None, self._sequence(pos, options) if options else None, pos=pos)

    def generated(self, pos: int, always: bool, expr: ast.Expr) -> ast.Constraint:
        if not always:
            raise sql_error(
                "42601", "for a generated column, GENERATED ALWAYS must be specified", position=pos
            )
        return ast.Generated(None, True, expr, pos=pos)

    def attribute_deferrable(self, pos: int) -> Attribute:
        return Attribute("DEFERRABLE", pos)

    def attribute_not_deferrable(self, pos: int) -> Attribute:
        return Attribute("NOT DEFERRABLE", pos)

    def attribute_deferred(self, pos: int) -> Attribute:
        return Attribute("DEFERRED", pos)

    def attribute_immediate(self, pos: int) -> Attribute:
        return Attribute("IMMEDIATE", pos)

    def attribute_not_valid(self, pos: int) -> Attribute:
        return Attribute("NOT VALID", pos)

    def named_table_constraint(
        self, pos: int, name: Token, constraint: ast.Constraint, attributes: list[Attribute] | None
    ) -> list[ast.Constraint]:
        return [_with_attributes(self.named_constraint(pos, name, constraint), attributes or [])]

    def plain_table_constraint(
        self, pos: int, constraint: ast.Constraint, attributes: list[Attribute] | None
    ) -> list[ast.Constraint]:
        return [_with_attributes(constraint, attributes or [])]

    def like_part(self, pos: int, word: Token) -> str:
        return word.kind

    def like_option(self, pos: int, word: Token, part: str) -> tuple[bool, str]:
        return word.kind == "INCLUDING", part

    def like_table(self, pos: int, table: ast.Name, options: list[tuple[bool, str]] | None) -> ast.LikeTable:
        including: set[str] = set()
        for wanted, part in options or ():
            parts = _LIKE_PARTS if part == "ALL" else {part}
            including = including | parts if wanted else including - parts
        return ast.LikeTable(table, frozenset(including), pos=pos)

    def table_primary_key(self, pos: int, columns: list[str], _with: None, _space: None) -> ast.Constraint:
        return ast.PrimaryKey(None, tuple(columns), pos=pos)

    def table_unique(
        self, pos: int, distinct: bool | None, columns: list[str], _with: None, _space: None
    ) -> ast.Constraint:
        return ast.Unique(None, tuple(columns), distinct is not False, pos=pos)

    def table_primary_index(self, pos: int, index: Token) -> ast.Constraint:
        return ast.PrimaryKey(None, (), index.value, pos=pos)

    def table_unique_index(self, pos: int, index: Token) -> ast.Constraint:
        return ast.Unique(None, (), True, index.value, pos=pos)

    # --- CREATE INDEX, CREATE DATABASE

    def create_index(
        self,
        pos: int,
        unique: bool | None,
        concurrently: bool | None,
        name: IndexName | None,
        table: ast.Name,
        method: str | None,
        elements: list[ast.IndexElement],
        include: list[str] | None,
        nulls_distinct: bool | None,
        _with: None,
        _space: None,
        where: ast.Expr | None,
    ) -> ast.CreateIndex:
        return ast.CreateIndex(
            table,
            tuple(elements),
            name.name if name else None,
            bool(unique),
            bool(concurrently),
            name is not None and name.if_not_exists,
            method or "btree",
            tuple(include or ()),
            where,
            nulls_distinct is not False,
            pos=pos,
        )

    def index_name(self, pos: int, name: Token) -> IndexName:
        return IndexName(name.value, False)

    def index_name_if(self, pos: int, _if: bool, name: Token) -> IndexName:
        return IndexName(name.value, True)

    def index_element(
        self,
        pos: int,
        expr: ast.Expr,
        collation: ast.Name | None,
        opclass: list[str] | None,
        down: Any,
        nulls: Any,
    ) -> ast.IndexElement:
        if collation is not None:
            expr = ast.Collate(expr, collation, pos=pos)
        return ast.IndexElement(expr, bool(down), nulls, opclass[-1] if opclass else "", pos=pos)

    def index_column(self, pos: int, parts: list[str]) -> ast.Expr:
        return ast.ColumnRef(tuple(parts), pos=pos)

    def reindex(self, pos: int, kind: str, concurrently: bool | None, name: ast.Name) -> ast.Reindex:
        return ast.Reindex(kind, name, bool(concurrently), pos=pos)

    def database_setting(self, pos: int, database: str, change: Any) -> ast.AlterSettings:
        return ast.AlterSettings(database, None, change, pos=pos)

    def role_setting(
        self, pos: int, _noun: None, role: str, database: str | None, change: Any
    ) -> ast.AlterSettings:
        return ast.AlterSettings(database, role, change, pos=pos)

    def create_database(
        self,
        pos: int,
        if_not_exists: bool | None,
        name: Token,
        options: list[ast.StorageParameter] | None,
    ) -> ast.CreateDatabase:
        return ast.CreateDatabase(name.value, tuple(options or ()), bool(if_not_exists), pos=pos)

    def database_option(self, pos: int, name: str, value: str) -> ast.StorageParameter:
        return ast.StorageParameter(name, value, pos=pos)

    def word_tablespace(self, pos: int) -> str:
        return "tablespace"

    def word_encoding(self, pos: int) -> str:
        return "encoding"

    # --- schemas, views, sequences, comments

    def create_table_as(
        self,
        pos: int,
        persistence: Any,
        if_not_exists: bool | None,
        name: ast.Name,
        columns: list[str] | None,
        on_commit: Any,
        query: ast.Query,
        with_data: bool | None,
    ) -> ast.CreateTableAs:
        return ast.CreateTableAs(
            name,
            query,
            tuple(columns or ()),
            bool(if_not_exists),
            persistence or "PERMANENT",
            with_data is not False,
            on_commit or "",
            pos=pos,
        )

    def create_enum(self, pos: int, name: ast.Name, labels: list[str] | None) -> ast.CreateEnum:
        return ast.CreateEnum(name, tuple(labels or ()), pos=pos)

    def create_domain(
        self, pos: int, name: ast.Name, type_: ast.TypeName, constraints: list[Any] | None
    ) -> ast.CreateDomain:
        found = [one for one in constraints or () if isinstance(one, ast.Constraint)]
        return ast.CreateDomain(name, type_, tuple(found), pos=pos)

    def enum_before(self, pos: int, label: str) -> tuple[str, bool]:
        return label, True

    def enum_after(self, pos: int, label: str) -> tuple[str, bool]:
        return label, False

    def add_enum_value(
        self, pos: int, name: ast.Name, if_not_exists: bool | None, label: str, place: tuple[str, bool] | None
    ) -> ast.AlterEnum:
        neighbor, before = place or (None, False)
        return ast.AlterEnum(name, label, None, neighbor, before, bool(if_not_exists), pos=pos)

    def rename_enum_value(self, pos: int, name: ast.Name, old: str, new: str) -> ast.AlterEnum:
        return ast.AlterEnum(name, new, old, pos=pos)

    def grant(
        self,
        pos: int,
        _what: list[str],
        objects: tuple[str, list[ast.Name]],
        roles: list[str],
    ) -> ast.Grant:
        return ast.Grant(True, tuple(roles), objects[0], tuple(objects[1]), pos=pos)

    def grant_role(self, pos: int, granted: list[str], roles: list[str]) -> ast.Grant:
        return ast.Grant(True, (*granted, *roles), pos=pos)

    def revoke(
        self,
        pos: int,
        _what: list[str],
        objects: tuple[str, list[ast.Name]],
        roles: list[str],
        _behavior: bool | None,
    ) -> ast.Grant:
        return ast.Grant(False, tuple(roles), objects[0], tuple(objects[1]), pos=pos)

    def revoke_role(self, pos: int, granted: list[str], roles: list[str]) -> ast.Grant:
        return ast.Grant(False, (*granted, *roles), pos=pos)

    def privilege(self, pos: int, word: str, *_: object) -> str:
        return word

    def own_role(self, pos: int) -> str:
        return ""

    def grant_tables(self, pos: int, names: list[ast.Name]) -> tuple[str, list[ast.Name]]:
        return "TABLE", names

    def grant_others(self, pos: int, kind: Token, names: list[ast.Name]) -> tuple[str, list[ast.Name]]:
        return kind.kind, names

    def create_extension(
        self, pos: int, if_not_exists: bool | None, name: Token, *_: object
    ) -> ast.CreateExtension:
        return ast.CreateExtension(name.value, bool(if_not_exists), pos=pos)

    def create_schema(
        self, pos: int, if_not_exists: bool | None, name: Token, role: Token | None
    ) -> ast.CreateSchema:
        return ast.CreateSchema(name.value, bool(if_not_exists), role.value if role else None, pos=pos)

    def create_schema_of(self, pos: int, if_not_exists: bool | None, role: Token) -> ast.CreateSchema:
        return ast.CreateSchema(None, bool(if_not_exists), role.value, pos=pos)

    def create_materialized(
        self,
        pos: int,
        if_not_exists: bool | None,
        name: ast.Name,
        columns: list[str] | None,
        as_: Token,
        query: ast.Query,
        with_data: bool | None,
    ) -> ast.CreateView:
        view = ast.CreateView(
            name, query, self.sql[as_.end : self.lookahead.start], as_.end, tuple(columns or ()), pos=pos
        )
        if with_data is not None:
            text = view.text[: view.text.lower().rindex("with")]
            view = msgspec.structs.replace(view, text=text)
        return msgspec.structs.replace(
            view, materialized=True, if_not_exists=bool(if_not_exists), with_data=with_data is not False
        )

    def refresh(
        self, pos: int, _concurrently: bool | None, name: ast.Name, with_data: bool | None
    ) -> ast.Refresh:
        return ast.Refresh(name, with_data is not False, pos=pos)

    def create_sequence(
        self,
        pos: int,
        persistence: Any,
        if_not_exists: bool | None,
        name: ast.Name,
        options: list[dict[str, Any]],
    ) -> ast.CreateSequence:
        return ast.CreateSequence(
            name, self._sequence(pos, options), bool(if_not_exists), persistence or "PERMANENT", pos=pos
        )

    def alter_sequence(
        self, pos: int, if_exists: bool | None, name: ast.Name, options: list[dict[str, Any]]
    ) -> ast.AlterSequence:
        return ast.AlterSequence(name, self._sequence(pos, options), bool(if_exists), pos=pos)

    def _sequence(self, pos: int, options: list[dict[str, Any]]) -> ast.SequenceOptions:
        merged: dict[str, Any] = {}
        for option in options:
            if option.keys() & merged.keys():
                raise sql_error("42601", "conflicting or redundant options", position=option["pos"])
            merged |= {name: value for name, value in option.items() if name != "pos"}
        return ast.SequenceOptions(**merged, pos=pos)

    def whole_number(self, pos: int, token: Token) -> int:
        value = int(token.value)
        if value >= 2**63:
            raise sql_error("22003", f'value "{token.value}" is out of range for type bigint', position=pos)
        return value

    def whole_signed(self, pos: int, sign: Token, token: Token) -> int:
        return -int(token.value) if sign.kind == "MINUS" else self.whole_number(pos, token)

    def sequence_type(self, pos: int, type_: ast.TypeName) -> dict[str, Any]:
        return {"type": type_, "pos": pos}

    def sequence_increment(self, pos: int, value: int) -> dict[str, Any]:
        return {"increment": value, "pos": pos}

    def sequence_min(self, pos: int, value: int) -> dict[str, Any]:
        return {"min_value": value, "pos": pos}

    def sequence_no_min(self, pos: int) -> dict[str, Any]:
        return {"no_min_value": True, "pos": pos}

    def sequence_max(self, pos: int, value: int) -> dict[str, Any]:
        return {"max_value": value, "pos": pos}

    def sequence_no_max(self, pos: int) -> dict[str, Any]:
        return {"no_max_value": True, "pos": pos}

    def sequence_start(self, pos: int, value: int) -> dict[str, Any]:
        return {"start": value, "pos": pos}

    def sequence_cache(self, pos: int, value: int) -> dict[str, Any]:
        return {"cache": value, "pos": pos}

    def sequence_cycle(self, pos: int) -> dict[str, Any]:
        return {"cycle": True, "pos": pos}

    def sequence_no_cycle(self, pos: int) -> dict[str, Any]:
        return {"cycle": False, "pos": pos}

    def sequence_owner(self, pos: int, parts: list[str]) -> dict[str, Any]:
        return {"owner": tuple(parts), "pos": pos}

    def sequence_restart(self, pos: int, value: int | None) -> dict[str, Any]:
        return {"restart": "START" if value is None else value, "pos": pos}

    def materialized_view(self, pos: int, _view: Token) -> str:
        return "MATERIALIZED VIEW"

    def object_kind(self, pos: int, word: Token) -> str:
        return word.kind

    def comment_kind(self, pos: int, word: Token) -> str:
        return word.kind

    def role_word(self, pos: int, word: Token) -> str:
        return word.value

    def rename_object(
        self, pos: int, kind: Any, if_exists: bool | None, name: ast.Name, new: Token
    ) -> ast.Rename:
        return ast.Rename(kind, name, new.value, False, bool(if_exists), pos=pos)

    def move_object(
        self, pos: int, kind: Any, if_exists: bool | None, name: ast.Name, schema: Token
    ) -> ast.Rename:
        return ast.Rename(kind, name, schema.value, True, bool(if_exists), pos=pos)

    def own_object(self, pos: int, kind: str, if_exists: bool | None, name: ast.Name, role: str) -> ast.Owner:
        return ast.Owner(kind, name, role, bool(if_exists), pos=pos)

    def rename_sequence(self, pos: int, if_exists: bool | None, name: ast.Name, new: Token) -> ast.Rename:
        return self.rename_object(pos, "SEQUENCE", if_exists, name, new)

    def move_sequence(self, pos: int, if_exists: bool | None, name: ast.Name, new: Token) -> ast.Rename:
        return self.move_object(pos, "SEQUENCE", if_exists, name, new)

    def own_sequence(self, pos: int, if_exists: bool | None, name: ast.Name, role: str) -> ast.Owner:
        return self.own_object(pos, "SEQUENCE", if_exists, name, role)

    def rename_type(self, pos: int, name: ast.Name, new: Token) -> ast.Rename:
        return self.rename_object(pos, "TYPE", None, name, new)

    def move_type(self, pos: int, name: ast.Name, new: Token) -> ast.Rename:
        return self.move_object(pos, "TYPE", None, name, new)

    def own_database(self, pos: int, name: str, role: str) -> ast.Owner:
        return self.own_object(pos, "DATABASE", None, ast.Name((name,), pos=pos), role)

    def own_type(self, pos: int, name: ast.Name, role: str) -> ast.Owner:
        return self.own_object(pos, "TYPE", None, name, role)

    def move_table(self, pos: int, if_exists: bool | None, name: ast.Name, new: Token) -> ast.Rename:
        return self.move_object(pos, "TABLE", if_exists, name, new)

    def own_table(self, pos: int, if_exists: bool | None, name: ast.Name, role: str) -> ast.Owner:
        return self.own_object(pos, "TABLE", if_exists, name, role)

    def comment(self, pos: int, kind: str, name: ast.Name, text: str | None) -> ast.Comment:
        return ast.Comment(kind, name, text, pos=pos)

    def comment_constraint(self, pos: int, name: Token, table: ast.Name, text: str | None) -> ast.Comment:
        constraint = ast.Name((name.value,), pos=name.start + 1)
        return ast.Comment("CONSTRAINT", constraint, text, table, pos=pos)

    # --- DROP, TRUNCATE

    def drop(
        self,
        pos: int,
        kind: Any,
        _concurrently: bool | None,
        if_exists: bool | None,
        names: list[ast.Name],
        cascade: bool | None,
    ) -> ast.Drop:
        if kind == "DATABASE" and (len(names) > 1 or len(names[0].parts) > 1 or cascade is not None):
            raise self.fail(None)
        return ast.Drop(kind, tuple(names), bool(if_exists), bool(cascade), pos=pos)

    def drop_kind(self, pos: int, word: Token) -> str:
        return word.kind

    def truncate(
        self, pos: int, tables: list[ast.Name], restart: bool | None, cascade: bool | None
    ) -> ast.Truncate:
        return ast.Truncate(tuple(tables), bool(restart), bool(cascade), pos=pos)

    # --- ALTER

    def alter_table(
        self,
        pos: int,
        if_exists: bool | None,
        table: ast.Name,
        actions: list[ast.AlterAction],
        kind: Any = "TABLE",
    ) -> ast.AlterTable:
        for action in actions:
            renames = isinstance(action, ast.RenameTable | ast.RenameColumn | ast.RenameConstraint)
            if isinstance(action, ast.Attach) and (action.bound is None) != (kind == "INDEX"):
                raise self.fail(None)
            if ((renames or isinstance(action, ast.Attach | ast.Detach)) and len(actions) > 1) or (
                kind == "INDEX" and not isinstance(action, ast.RenameTable | ast.NoAction | ast.Attach)
            ):
                raise self.fail(action.pos)
        return ast.AlterTable(table, tuple(actions), bool(if_exists), kind, pos=pos)

    def alter_index(
        self, pos: int, if_exists: bool | None, table: ast.Name, actions: list[ast.AlterAction]
    ) -> ast.AlterTable:
        return self.alter_table(pos, if_exists, table, actions, "INDEX")

    def split_table(
        self, pos: int, if_exists: bool | None, table: ast.Name, rows: list[Row], kind: Any = "TABLE"
    ) -> ast.AlterTable:
        action = ast.SplitAt(tuple(tuple(row) for row in rows), pos=pos)
        return ast.AlterTable(table, (action,), bool(if_exists), kind, pos=pos)

    def split_index(
        self, pos: int, if_exists: bool | None, table: ast.Name, rows: list[Row]
    ) -> ast.AlterTable:
        return self.split_table(pos, if_exists, table, rows, "INDEX")

    def add_column(self, pos: int, column: ast.ColumnDef) -> ast.AlterAction:
        return ast.AddColumn(column, pos=pos)

    def add_column_if(self, pos: int, _if: bool, column: ast.ColumnDef) -> ast.AlterAction:
        return ast.AddColumn(column, True, pos=pos)

    def add_constraint(self, pos: int, constraints: list[ast.Constraint]) -> ast.AlterAction:
        return ast.AddConstraint(constraints[0], pos=pos)

    def drop_column(
        self, pos: int, if_exists: bool | None, name: Token, cascade: bool | None
    ) -> ast.AlterAction:
        return ast.DropColumn(name.value, bool(if_exists), bool(cascade), pos=pos)

    def drop_constraint(
        self, pos: int, if_exists: bool | None, name: Token, cascade: bool | None
    ) -> ast.AlterAction:
        return ast.DropConstraint(name.value, bool(if_exists), bool(cascade), pos=pos)

    def set_default(self, pos: int, column: Token, expr: ast.Expr) -> ast.AlterAction:
        return ast.SetDefault(column.value, expr, pos=pos)

    def drop_default(self, pos: int, column: Token) -> ast.AlterAction:
        return ast.SetDefault(column.value, None, pos=pos)

    def set_not_null(self, pos: int, column: Token) -> ast.AlterAction:
        return ast.SetNotNull(column.value, True, pos=pos)

    def drop_not_null(self, pos: int, column: Token) -> ast.AlterAction:
        return ast.SetNotNull(column.value, False, pos=pos)

    def set_type(
        self,
        pos: int,
        column: Token,
        type_: ast.TypeName,
        collation: ast.Name | None,
        using: ast.Expr | None,
    ) -> ast.AlterAction:
        return ast.SetType(column.value, type_, using, collation, pos=pos)

    def add_identity(
        self, pos: int, column: Token, always: bool, options: list[dict[str, Any]] | None
    ) -> ast.AlterAction:
        given = self._sequence(pos, options) if options else None
        return ast.SetIdentity(column.value, "a" if always else "d", add=True, options=given, pos=pos)

    def identity_when(self, pos: int, always: bool) -> dict[str, Any]:
        return {"identity": "a" if always else "d", "pos": pos}

    def set_identity(self, pos: int, column: Token, changes: list[dict[str, Any]]) -> ast.AlterAction:
        kinds = [change["identity"] for change in changes if "identity" in change]
        if len(kinds) > 1:
            raise sql_error("42601", "conflicting or redundant options", position=changes[-1]["pos"])
        options = [change for change in changes if "identity" not in change]
        given = self._sequence(pos, options) if options else None
        return ast.SetIdentity(column.value, kinds[0] if kinds else None, options=given, pos=pos)

    def drop_identity(self, pos: int, column: Token, if_exists: bool | None) -> ast.AlterAction:
        return ast.SetIdentity(column.value, "", if_exists=bool(if_exists), pos=pos)

    def drop_expression(self, pos: int, column: Token, if_exists: bool | None) -> ast.AlterAction:
        return ast.DropExpression(column.value, bool(if_exists), pos=pos)

    def no_action(self, pos: int, column: Token, _value: object) -> ast.AlterAction:
        return ast.NoAction(column.value, pos=pos)

    def able_word(self, pos: int) -> None:
        return None

    def unsupported_able(self, pos: int, *_: object) -> NoReturn:
        unsupported("rules of tables are", pos)

    def replica_identity(self, pos: int, *_: object) -> None:
        return None

    def no_table_action(self, pos: int, *_: object) -> ast.AlterAction:
        return ast.NoAction(None, pos=pos)

    def alter_constraint(self, pos: int, name: Token, attributes: list[Attribute] | None) -> ast.AlterAction:
        return ast.AlterConstraint(name.value, deferral_of(attributes or []), pos=pos)

    def validate_constraint(self, pos: int, name: Token) -> ast.AlterAction:
        return ast.ValidateConstraint(name.value, pos=pos)

    def rename_column(self, pos: int, old: Token, new: Token) -> ast.AlterAction:
        return ast.RenameColumn(old.value, new.value, pos=pos)

    def rename_constraint(self, pos: int, old: Token, new: Token) -> ast.AlterAction:
        return ast.RenameConstraint(old.value, new.value, pos=pos)

    def rename_table(self, pos: int, new: Token) -> ast.AlterAction:
        return ast.RenameTable(new.value, pos=pos)
