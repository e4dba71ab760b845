"""Descriptors: what the catalogue stores about each object, one msgspec value a row.

All objects take their id from one counter, so an id is also the object's oid in pg_catalog. A change writes a new
descriptor under the same id; nothing else refers to a descriptor by value.

Invariants:
1. A column's `position` is its place in the stored row array; it is never reused, not even after DROP COLUMN (rule D8).
2. `missing` is fixed when the column is added; rows shorter than `position` have that value (rule D8).
3. `primary` always exists: a table without a primary key has one over its hidden column `rowid`.
4. An index over an expression is one over a hidden generated column that holds its value; so is its WHERE.
5. An index's entries live under (table id, index id); a rewrite gives the index a new id, never the same one again.
6. The fields `search_path` and `uses` are set only while definitions are stored as text (`ddl.legacy`).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from itertools import count
from typing import Any, Final

import msgspec

from txndb.sql.catalog.definitions import Definition, decode_definition, encode_definition, node
from txndb.sql.types.core import ROW_TYPES, USER_TYPES

FIRST_USER_ID: Final = 16384
"""Ids below are built-in objects', as in PostgreSQL."""

PUBLIC_SCHEMA_ID: Final = 2200
DEFAULTDB_ID: Final = 100
POSTGRES_DB_ID: Final = 101
ROOT_ROLE_ID: Final = 10
POSTGRES_ROLE_ID: Final = 102
DATABASE_OWNER_ID: Final = 6171
"""The role `pg_database_owner`."""
PUBLIC: Final = 0
"""In the place of a role: everybody."""

ROWID: Final = "rowid"


def rowid_name(taken: Iterable[str]) -> str:
    """A name for the hidden key of a table whose columns are called so."""
    names = set(taken)
    return next(name for n in count() if (name := f"{ROWID}_{n}" if n else ROWID) not in names)


class AclItem(msgspec.Struct, frozen=True, omit_defaults=True):
    """What one role gave another, in PostgreSQL's letters. `options`: those of the rights that it may pass on."""

    grantee_id: int
    grantor_id: int
    rights: str
    options: str = ""


Acl = tuple[AclItem, ...]
"""An object that has None instead has what its kind begins with (`rights.acls`)."""


class DefaultAcl(msgspec.Struct, frozen=True, omit_defaults=True):
    """The rights on a role's new objects of one kind. Those for one schema are added to those for all (0)."""

    id: int
    role_id: int
    schema_id: int
    kind: str
    acl: Acl


class PolicyDesc(msgspec.Struct, frozen=True, omit_defaults=True):
    """A policy of row-level security."""

    id: int
    name: str
    command: str = "ALL"
    permissive: bool = True
    role_ids: tuple[int, ...] = (PUBLIC,)
    using: Definition | None = None
    check: Definition | None = None
    uses: tuple[int, ...] = ()
    comment: str = ""


class ColumnDesc(msgspec.Struct, frozen=True, omit_defaults=True):
    """A column. `missing` is the text form of the value of rows older than the column."""

    position: int
    name: str
    type_oid: int
    typmod: int = -1
    not_null: bool = False
    default: Definition | None = None
    missing: str | None = None
    sequence_id: int = 0
    """The sequence a SERIAL column owns, 0 for none."""
    hidden: bool = False
    identity: str = ""
    """GENERATED … AS IDENTITY: "a"lways (a value is given by OVERRIDING SYSTEM VALUE only) or by "d"efault."""
    comment: str = ""
    """What COMMENT ON says of it."""
    generated: Definition | None = None
    """GENERATED ALWAYS AS (…) STORED. It is evaluated whenever the row is written."""
    domain_id: int = 0
    """The domain it, or each element of it, was declared with; `type_oid` is that of the type below. 0 for none."""
    fields: tuple[ColumnDesc, ...] = ()
    """Of a table's column of a composite type, or of an array of one: a copy of the type's attributes, so that the
    table's descriptor alone says how rows are stored."""
    floor: int = 0
    """Of the hidden key of a restored table: lower numbers, which nodes may still hold, were given out elsewhere."""
    local: bool = True
    """False if the table has it only because a parent does."""
    acl: Acl = ()


INDEX_METHODS: Final = {"btree": 403, "hash": 405, "gist": 783, "gin": 2742, "brin": 3580}
"""With their oids in pg_am."""


class IndexDesc(msgspec.Struct, frozen=True, omit_defaults=True):
    """An index: key columns by position, in key order; ascending sorts NULL last, descending NULL first."""

    id: int
    name: str
    columns: tuple[int, ...]
    descending: tuple[bool, ...]
    unique: bool = False
    constraint: bool = False
    """Whether it implements a UNIQUE or PRIMARY KEY constraint of the same name."""
    comment: str = ""
    nulls_distinct: bool = True
    """Of a unique one: whether rows may be alike where an indexed column is NULL."""
    where: int = -1
    """Of a partial index: the hidden column that says whether a row is in it."""
    include: tuple[int, ...] = ()
    """Columns that its entries hold besides."""
    reversed_nulls: tuple[int, ...] = msgspec.field(default=(), name="nulls_asked")
    """The places of key columns whose NULLs were asked for at the other end. They are where they always are: such an
    index finds rows as any does, and spares no sort by that order."""
    deferral: str = ""
    """Of a UNIQUE constraint that is DEFERRABLE: INITIALLY "i"mmediate or "d"eferred. Its entries are stored as those
    of an index that is not unique, for until the check there may be several; so `unique` is False."""
    method: str = "btree"
    """As it was asked for. A "gin" is inverted (`executor.inverted`); all others are stored alike."""
    classes: tuple[str, ...] = ()
    """Of an inverted one: each column's operator class."""
    valid: bool = True
    """False while it is built concurrently: writers keep it, and nobody relies on it."""
    operators: tuple[str, ...] = ()
    """Of an EXCLUDE constraint: one for each column (`executor.exclusion`)."""
    stable_id: int = msgspec.field(default=0, name="lasting_id")
    """Of a partitioned table's: the id that it had first. Such an index is valid when every partition has its part."""
    parent_id: int = 0
    """Of such a part: the `stable_id` of the whole."""

    @property
    def finds_by_key(self) -> bool:
        """Whether rows can be looked up by the values of its columns."""
        return self.valid and not self.classes


class CheckDesc(msgspec.Struct, frozen=True, omit_defaults=True):
    """A CHECK constraint."""

    name: str
    expression: Definition
    valid: bool = True
    """Whether all rows were tested (NOT VALID: only those that are written)."""
    comment: str = ""
    no_inherit: bool = False
    local: bool = True
    """False if the table has it only because a parent does."""


class ForeignKeyDesc(msgspec.Struct, frozen=True, omit_defaults=True):
    """A FOREIGN KEY, kept by the table whose rows refer. Letters are those of pg_constraint."""

    id: int
    name: str
    columns: tuple[int, ...]
    table_id: int
    """The table referred to, which has this one's id in `referenced_by`."""
    referenced: tuple[int, ...]
    """The columns there, by position, in the order of `columns`; a unique index is over them."""
    on_delete: str = "a"
    """NO "a"CTION, "r"ESTRICT, "c"ASCADE, SET "n"ULL or SET "d"EFAULT."""
    on_update: str = "a"
    match: str = "s"
    """"s"IMPLE or "f"ULL."""
    delete_columns: tuple[int, ...] = ()
    """What ON DELETE SET NULL or DEFAULT sets; () for all of `columns`."""
    deferral: str = ""
    """"" when it is not DEFERRABLE, else INITIALLY "i"mmediate or "d"eferred."""
    valid: bool = True
    comment: str = ""
    parent_id: int = 0
    """In a partition: the parent's key of which it is a copy."""


class TriggerDesc(msgspec.Struct, frozen=True, omit_defaults=True):
    """A trigger, kept by its table or view in the order of names, which is that of firing."""

    id: int
    name: str
    function_id: int
    timing: str
    """BEFORE, AFTER or INSTEAD."""
    events: tuple[str, ...]
    """INSERT, UPDATE, DELETE, TRUNCATE."""
    for_each_row: bool = False
    columns: tuple[int, ...] = ()
    """UPDATE OF, by position."""
    when: Definition | None = None
    """A condition over `old` and `new`."""
    arguments: tuple[str, ...] = ()
    old_table: str = ""
    new_table: str = ""
    constraint: bool = False
    deferral: str = ""
    state: str = "O"
    """Fires at the "O"rigin, at a "R"eplica, "A"lways, or is "D"isabled."""
    comment: str = ""
    parent_id: int = 0
    """In a partition: the parent's trigger of which it is a copy."""


class StatisticsDesc(msgspec.Struct, frozen=True, omit_defaults=True):
    """CREATE STATISTICS, kept for dumps: no plan looks at it. `expression`: its list, as `ROW(…)`."""

    id: int
    name: str
    expression: Definition
    kinds: tuple[str, ...] = ()
    target: int = -1
    comment: str = ""


class KeyPart(msgspec.Struct, frozen=True, omit_defaults=True):
    """A part of a partition key. `column` is the name of the column, if the expression is just one."""

    expression: Definition
    type_oid: int
    typmod: int = -1
    column: str = ""
    text: str = ""
    """The expression as it was written, for messages."""

    @property
    def label(self) -> str:
        return self.column or self.text or self.expression.text


class Datum(msgspec.Struct, frozen=True, omit_defaults=True):
    """A value in a bound, stored as a row of one column; or NULL, MINVALUE or MAXVALUE."""

    stored: bytes = b""
    word: str = ""


class PartitionBound(msgspec.Struct, frozen=True, omit_defaults=True):
    """The keys that a partition takes: `values`; those from there to below `upper`; those of a hash; or all others."""

    values: tuple[Datum, ...] = ()
    upper: tuple[Datum, ...] = ()
    modulus: int = 0
    remainder: int = 0

    @property
    def is_default(self) -> bool:
        return not (self.values or self.modulus)


def is_rowid(column: ColumnDesc) -> bool:
    """Whether it is the hidden key of a table without a primary one."""
    return column.hidden and column.generated is None


ALWAYS_NULL: Final = Definition(node("literal", "null", None))
"""It marks the hidden columns that the binder adds to a table for one statement, and fills itself."""


def holds_index_expression(column: ColumnDesc) -> bool:
    return column.hidden and column.generated is not None and column.generated is not ALWAYS_NULL


class TableDesc(msgspec.Struct, frozen=True, omit_defaults=True, tag="table"):
    """A table with its indexes and constraints. `columns` are the live ones, by ascending position."""

    id: int
    database_id: int
    schema_id: int
    name: str
    columns: tuple[ColumnDesc, ...]
    next_position: int
    primary: IndexDesc
    has_primary_key: bool
    indexes: tuple[IndexDesc, ...] = ()
    checks: tuple[CheckDesc, ...] = ()
    comment: str = ""
    query: Definition | None = None
    """The query of a materialized view."""
    search_path: tuple[str, ...] = ()
    foreign_keys: tuple[ForeignKeyDesc, ...] = ()
    referenced_by: tuple[int, ...] = ()
    """The ids of the tables with foreign keys to this one, perhaps itself."""

    triggers: tuple[TriggerDesc, ...] = ()
    is_column_type: bool = False
    """Whether a column has, or had, its row type: only then does a change of it look for others."""
    populated: bool = True
    """False of a materialized view WITH NO DATA: it is not read, for it would seem to be empty."""
    statistics: tuple[StatisticsDesc, ...] = ()
    parent_ids: tuple[int, ...] = ()
    child_ids: tuple[int, ...] = ()
    """See `families`."""
    strategy: str = ""
    """Of a partitioned table: "range", "list" or "hash"."""
    partition_key: tuple[KeyPart, ...] = ()
    bound: PartitionBound | None = None
    """Of a partition."""
    ancestor_is_referenced: bool = msgspec.field(default=False, name="referenced_above")
    """Of a partition: whether a foreign key refers to a table above it."""
    owner_id: int = ROOT_ROLE_ID
    acl: Acl | None = None
    policies: tuple[PolicyDesc, ...] = ()
    row_security: bool = False
    forces_row_security: bool = False
    """Whether the policies hold for its owner too."""

    @property
    def index_ids(self) -> list[tuple[int, int]]:
        """Where its data is: its id with that of each index."""
        return [(self.id, index.id) for index in (self.primary, *self.indexes)]

    @property
    def named_indexes(self) -> tuple[IndexDesc, ...]:
        """Those that people made."""
        return (self.primary, *self.indexes) if self.has_primary_key else self.indexes

    def referenced_index(self, positions: Collection[int]) -> IndexDesc | None:
        """The unique index over exactly these columns, which a foreign key to them needs."""
        wanted = set(positions)
        for index in (self.primary, *self.indexes) if self.has_primary_key else self.indexes:
            if index.unique and index.valid and index.where < 0 and set(index.columns) == wanted:
                return index
        return None

    def column(self, name: str) -> ColumnDesc | None:
        """The live column of that name."""
        for column in self.columns:
            if column.name == name:
                return column
        return None

    def column_at(self, position: int) -> ColumnDesc:
        """The live column stored at `position`."""
        for column in self.columns:
            if column.position == position:
                return column
        raise KeyError(position)


class SequenceDesc(msgspec.Struct, frozen=True, omit_defaults=True, tag="sequence"):
    """A sequence; its value lives under its own key, outside transactions (as PostgreSQL's)."""

    id: int
    database_id: int
    schema_id: int
    name: str
    type_oid: int = 20
    start: int = 1
    increment: int = 1
    max_value: int = 2**63 - 1
    owner_table_id: int = 0
    owner_position: int = -1
    min_value: int | None = None
    """None: 1, or of a descending one the least bigint."""
    cycle: bool = False
    cache: int = 1
    comment: str = ""
    owner_id: int = ROOT_ROLE_ID
    acl: Acl | None = None

    @property
    def lowest(self) -> int:
        """The least value it gives."""
        if self.min_value is not None:
            return self.min_value
        return 1 if self.increment > 0 else -(2**63)


class ViewDesc(msgspec.Struct, frozen=True, omit_defaults=True, tag="view"):
    """A view."""

    id: int
    database_id: int
    schema_id: int
    name: str
    columns: tuple[ColumnDesc, ...]
    query: Definition
    search_path: tuple[str, ...]
    uses: tuple[int, ...]
    comment: str = ""
    options: tuple[tuple[str, str], ...] = ()
    """`check_option` and others of WITH (…)."""
    writable: tuple[int, ...] = ()
    """For the information schema: the columns that could be assigned, without a trigger, when it was made."""
    triggers: tuple[TriggerDesc, ...] = ()
    owner_id: int = ROOT_ROLE_ID
    acl: Acl | None = None

    def is_set(self, option: str) -> bool:
        return dict(self.options).get(option) in ("true", "on")


PLPGSQL: Final = "plpgsql"
"""Every database has this extension."""
EXTENSIONS: Final = {
    "pgcrypto": "1.3",
    "uuid-ossp": "1.1",
    "citext": "1.6",
    "pg_trgm": "1.6",
    "btree_gist": "1.7",
}
"""Those whose functions are built in, and PostgreSQL's versions of them."""


class Setting(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a parameter is in new sessions of a database or role. `role_id`: in the database, for this role only."""

    name: str
    value: str
    role_id: int = 0


class DatabaseDesc(msgspec.Struct, frozen=True, omit_defaults=True, tag="database"):
    """A database."""

    id: int
    name: str
    owner_id: int = ROOT_ROLE_ID
    comment: str = ""
    extensions: tuple[str, ...] = ()
    settings: tuple[Setting, ...] = ()
    acl: Acl | None = None
    default_acls: tuple[DefaultAcl, ...] = ()
    public_owner_id: int = DATABASE_OWNER_ID
    public_dropped: bool = False
    public_acl: Acl | None = None
    """These three describe the schema `public` in this database. All databases share its descriptor."""
    extension_comments: tuple[tuple[str, str], ...] = ()


class SchemaDesc(msgspec.Struct, frozen=True, omit_defaults=True, tag="schema"):
    """A schema; `public` is one descriptor shared by all databases (its relations name their database)."""

    id: int
    name: str
    owner_id: int = ROOT_ROLE_ID
    database_id: int = 0
    """0: of all."""
    comment: str = ""
    acl: Acl | None = None


class Membership(msgspec.Struct, frozen=True, omit_defaults=True):
    """In a role; kept by the member."""

    role_id: int
    grantor_id: int = ROOT_ROLE_ID
    admin: bool = False


class RoleDesc(msgspec.Struct, frozen=True, omit_defaults=True, tag="role"):
    """A role. The defaults are those of the two that a cluster begins with, which are stored without these fields."""

    id: int
    name: str
    superuser: bool = True
    settings: tuple[Setting, ...] = ()
    login: bool = True
    inherit: bool = True
    createrole: bool = True
    createdb: bool = True
    replication: bool = True
    bypassrls: bool = True
    connection_limit: int = -1
    verifier: str = ""
    """What a password is tested by (`rights.verifiers`)."""
    valid_until: int | None = None
    """Of the password; a value of TIMESTAMPTZ."""
    memberships: tuple[Membership, ...] = ()
    comment: str = ""


def plain_role(role_id: int, name: str, *member_of: int) -> RoleDesc:
    """One that may do nothing by itself."""
    powers = ("superuser", "login", "createrole", "createdb", "replication", "bypassrls")
    none: dict[str, Any] = dict.fromkeys(powers, False)
    return RoleDesc(role_id, name, memberships=tuple(map(Membership, member_of)), **none)


READ_ALL_DATA_ID: Final = 6181
WRITE_ALL_DATA_ID: Final = 6182
READ_ALL_STATS_ID: Final = 3375
SIGNAL_BACKEND_ID: Final = 4200
BUILT_IN_ROLES: Final = {
    role.id: role
    for role in (
        plain_role(DATABASE_OWNER_ID, "pg_database_owner"),
        plain_role(READ_ALL_DATA_ID, "pg_read_all_data"),
        plain_role(WRITE_ALL_DATA_ID, "pg_write_all_data"),
        plain_role(3373, "pg_monitor", 3374, READ_ALL_STATS_ID, 3377),
        plain_role(3374, "pg_read_all_settings"),
        plain_role(READ_ALL_STATS_ID, "pg_read_all_stats"),
        plain_role(3377, "pg_stat_scan_tables"),
        plain_role(SIGNAL_BACKEND_ID, "pg_signal_backend"),
    )
}
"""PostgreSQL's predefined ones, under their oids. They are not stored, and never change."""


class EnumLabel(msgspec.Struct, frozen=True, omit_defaults=True):
    """A value of an enumerated type: what rows hold is the number, whose order is the labels'."""

    number: int
    name: str


class TypeDesc(msgspec.Struct, frozen=True, omit_defaults=True, tag="type"):
    """An enumerated type, its labels in order; a domain, which has `base_oid`; or a composite type."""

    id: int
    database_id: int
    schema_id: int
    name: str
    labels: tuple[EnumLabel, ...] = ()
    comment: str = ""
    base_oid: int = 0
    typmod: int = -1
    not_null: bool = False
    default: Definition | None = None
    checks: tuple[CheckDesc, ...] = ()
    """Over one column, `value`."""
    domain_id: int = 0
    """Of a domain over another one."""
    composite: bool = False
    columns: tuple[ColumnDesc, ...] = ()
    """The attributes, whose positions are never reused."""
    next_position: int = 0
    owner_id: int = ROOT_ROLE_ID
    acl: Acl | None = None

    @property
    def oid(self) -> int:
        """The type's oid; that of arrays of it is the next."""
        return (ROW_TYPES if self.composite else USER_TYPES) + 2 * self.id


class ArgumentDesc(msgspec.Struct, frozen=True, omit_defaults=True):
    """A parameter of a function, or its result."""

    name: str
    type_oid: int
    domain_id: int = 0
    mode: str = "i"
    """"i"n, "o"ut, "b"oth, "v"ariadic, or a column of RETURNS "t"ABLE."""
    default: Definition | None = None


class Callee(msgspec.Struct, frozen=True, omit_defaults=True):
    """A user's function by its id, or one of the system's by its name."""

    function_id: int = 0
    name: str = ""


class AggregateDesc(msgspec.Struct, frozen=True, omit_defaults=True):
    """How a user's aggregate is computed. With `extra`, `final` gets a NULL for each argument too."""

    state_oid: int
    step: Callee
    final: Callee | None = None
    start: str | None = None
    extra: bool = False


class FunctionDesc(msgspec.Struct, frozen=True, omit_defaults=True, tag="function"):
    """A function or procedure. Its schema, name and the types of its inputs tell it from all others."""

    id: int
    database_id: int
    schema_id: int
    name: str
    arguments: tuple[ArgumentDesc, ...]
    result: ArgumentDesc
    returns_set: bool = False
    procedure: bool = False
    language: str = ""
    body: str = ""
    form: str = ""
    """RETURN or ATOMIC for a SQL-standard body, which is `sql_body`."""
    sql_body: Definition | None = None
    search_path: tuple[str, ...] = ()
    uses: tuple[int, ...] = ()
    volatility: str = "v"
    strict: bool = False
    security: str = "invoker"
    leakproof: bool = False
    parallel: str = "unsafe"
    cost: float = 100.0
    rows: float = 1000.0
    settings: tuple[tuple[str, str], ...] = ()
    comment: str = ""
    aggregate: AggregateDesc | None = None
    owner_id: int = ROOT_ROLE_ID
    acl: Acl | None = None

    @property
    def inputs(self) -> list[ArgumentDesc]:
        """What it is given."""
        return [argument for argument in self.arguments if argument.mode in "ibv"]

    @property
    def outputs(self) -> list[ArgumentDesc]:
        """The parameters that make its result."""
        return [argument for argument in self.arguments if argument.mode in "obt"]

    @property
    def kind(self) -> str:
        """As messages call it."""
        return "procedure" if self.procedure else "aggregate" if self.aggregate else "function"


Descriptor = (
    TableDesc | SequenceDesc | ViewDesc | DatabaseDesc | SchemaDesc | RoleDesc | TypeDesc | FunctionDesc
)

_encoder = msgspec.msgpack.Encoder(enc_hook=encode_definition)
_decoder: msgspec.msgpack.Decoder[Descriptor] = msgspec.msgpack.Decoder(
    Descriptor, dec_hook=decode_definition
)


def encode_descriptor(descriptor: Descriptor) -> bytes:
    """The stored form."""
    return _encoder.encode(descriptor)


def decode_descriptor(data: bytes) -> Descriptor:
    """Inverse of `encode_descriptor`."""
    return _decoder.decode(data)
