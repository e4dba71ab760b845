"""Syntax-tree nodes for objects other than tables, such as schemas, views and sequences, and for comments.
Import them through `ast`.
"""

from __future__ import annotations

from typing import Final
from typing import Literal as Lit

from txndb.sql.parse.ast.kinds import ObjectKind
from txndb.sql.parse.ast.queries import Expr, Name, Node, Query, Statement, TypeName


class CreateSchema(Statement, frozen=True, eq=False):
    """CREATE SCHEMA. If `name` is None, the schema is named after the role in AUTHORIZATION."""

    name: str | None
    if_not_exists: bool = False
    role: str | None = None
    elements: tuple[Statement, ...] = ()


class CreateExtension(Statement, frozen=True, eq=False):
    name: str
    if_not_exists: bool = False
    schema: str | None = None
    version: str | None = None
    cascade: bool = False


class UpdateExtension(Statement, frozen=True, eq=False):
    """ALTER EXTENSION … UPDATE [TO `version`]."""

    name: Name
    version: str | None


class CreateEnum(Statement, frozen=True, eq=False):
    """CREATE TYPE … AS ENUM."""

    name: Name
    labels: tuple[str, ...]


class AlterEnum(Statement, frozen=True, eq=False):
    """ALTER TYPE … ADD VALUE [BEFORE or AFTER `neighbor`], or RENAME VALUE `old` TO `value`."""

    name: Name
    value: str
    old: str | None = None
    neighbor: str | None = None
    before: bool = False
    if_not_exists: bool = False


BUCKET_COUNT: Final = "bucket_count"
"""The storage parameter that makes an index hash-sharded."""
DEFAULT_BUCKETS: Final = 8


class Storage(Node, frozen=True, eq=False):
    """The WITH (…) and TABLESPACE clauses of a table or an index, and the USING clause of a table."""

    options: tuple[tuple[str, str], ...] = ()
    tablespace: str | None = None
    method: str | None = None


class CreateView(Statement, frozen=True, eq=False):
    """CREATE [MATERIALIZED] VIEW."""

    name: Name
    query: Query
    columns: tuple[str, ...] = ()
    or_replace: bool = False
    materialized: bool = False
    if_not_exists: bool = False
    with_data: bool = True
    options: tuple[tuple[str, str], ...] = ()
    """The options of WITH (…). WITH CHECK OPTION appears as `check_option`."""
    persistence: Lit["PERMANENT", "UNLOGGED", "TEMPORARY"] = "PERMANENT"
    storage: Storage = Storage()


class Execute(Statement, frozen=True, eq=False):
    name: str
    args: tuple[Expr, ...] = ()


class CreateTableAs(Statement, frozen=True, eq=False):
    """CREATE TABLE … AS, and SELECT … INTO. The session replaces an `Execute` by the prepared query."""

    name: Name
    query: Query | Execute
    columns: tuple[str, ...] = ()
    if_not_exists: bool = False
    persistence: Lit["PERMANENT", "UNLOGGED", "TEMPORARY"] = "PERMANENT"
    with_data: bool = True
    on_commit: Lit["", "DROP", "DELETE ROWS", "PRESERVE ROWS"] = ""
    storage: Storage = Storage()


class Refresh(Statement, frozen=True, eq=False):
    """REFRESH MATERIALIZED VIEW."""

    name: Name
    with_data: bool = True
    concurrently: bool = False


class SequenceOptions(Node, frozen=True, eq=False):
    """The options of a sequence. None means that an option is not given.

    OWNED BY NONE sets `owner` to ("none",), and RESTART without a value sets `restart` to "START".
    """

    type: TypeName | None = None
    increment: int | None = None
    min_value: int | None = None
    max_value: int | None = None
    no_min_value: bool = False
    no_max_value: bool = False
    start: int | None = None
    cache: int | None = None
    cycle: bool | None = None
    owner: tuple[str, ...] | None = None
    restart: int | Lit["START"] | None = None
    name: Name | None = None
    """The SEQUENCE NAME option of an identity column."""


class CreateSequence(Statement, frozen=True, eq=False):
    name: Name
    options: SequenceOptions
    if_not_exists: bool = False
    persistence: Lit["PERMANENT", "UNLOGGED", "TEMPORARY"] = "PERMANENT"


class AlterSequence(Statement, frozen=True, eq=False):
    name: Name
    options: SequenceOptions
    if_exists: bool = False


class Rename(Statement, frozen=True, eq=False):
    """ALTER … RENAME TO `new`, or if `schema` is set, ALTER … SET SCHEMA `new`.

    SET SCHEMA uses this node for tables too, but renaming a table is the ALTER TABLE action `RenameTable`.
    """

    kind: ObjectKind
    name: Name
    new: str
    schema: bool = False
    if_exists: bool = False


class Owner(Statement, frozen=True, eq=False):
    """ALTER … OWNER TO."""

    kind: ObjectKind
    name: Name
    role: str
    if_exists: bool = False


class Comment(Statement, frozen=True, eq=False):
    """COMMENT ON. `on` is the table of a constraint. A `text` of None removes the comment."""

    kind: ObjectKind
    name: Name
    text: str | None
    on: Name | None = None


class CreateStatistics(Statement, frozen=True, eq=False):
    name: Name | None
    table: Name
    kinds: tuple[str, ...]
    exprs: tuple[Expr, ...]
    if_not_exists: bool = False


class ChangeStatistics(Statement, frozen=True, eq=False):
    """A statement on statistics objects. `verb` is RENAME, OWNER, SET, COMMENT or DROP."""

    names: tuple[Name, ...]
    verb: str
    value: str | int = ""
    if_exists: bool = False
