"""SQL types: one definition for each built-in type, look-ups by OID and by name, and PostgreSQL's `format_type`.

Invariants:
1. A `SqlType` is an immutable value: two with equal fields are the same type. The registry holds each type without a
   modifier (typmod -1).
2. A type's `kind` names the Python representation of its values, and selects the key and row encoding: int, bool,
   float, decimal, str, bytes, uuid, interval, array, record or void. DATE (days) and TIMESTAMP[TZ] (microseconds) count
   from 2000-01-01 and are of kind int. Their infinities are the extreme int32 and int64 values, respectively.
3. OIDs, categories, preferred types and typmod encodings are those of PostgreSQL 15's catalog (pg_type.dat).

Input and output, operators, keys, pg_type and the tables of `safeguards` are all derived from the definitions.
Casts are declared in `casts`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextvars import ContextVar
from enum import Enum, Flag, auto
from functools import lru_cache, partial
from typing import Any, Final, NamedTuple, ParamSpec

import msgspec

from txndb.encoding.values import BoundedArray, with_bounds
from txndb.exceptions import sql_error
from txndb.exceptions.sqlstate import SqlState
from txndb.primitives.datum import Datum
from txndb.sql.types import cubes, embeddings, hstore, ltree, points, typmods, xmltext
from txndb.sql.types import representations as values
from txndb.sql.types.collations import Collation
from txndb.sql.types.representations import Representation, ValueKind

P = ParamSpec("P")


class SqlType(msgspec.Struct, frozen=True, gc=False, cache_hash=True):
    """A SQL type together with its modifier, such as `varchar(20)`.

    For an array type, `element` is the OID of its element type. `array` is the OID of the type of arrays of this type.
    Each is 0 if there is no such type.
    """

    oid: int
    name: str
    kind: ValueKind
    typmod: int = -1
    length: int = -1
    category: str = "U"
    preferred: bool = False
    element: int = 0
    array: int = 0
    fields: tuple[tuple[str, SqlType], ...] = ()
    """For a row type, the names and types of the fields if they are known."""
    collation: Collation | None = None
    """The collation of a text type or an array of text. None means the default order, by code point.

    The jsonb type is given a collation only where its values are sorted or compared for order (see
    `binder.scalar.collations`). So is a composite type, unless its collation is nondeterministic.
    """

    def with_collation(self, collation: Collation | None) -> SqlType:
        return self if collation == self.collation else msgspec.structs.replace(self, collation=collation)

    @property
    def is_collatable(self) -> bool:
        return (type_by_oid(self.element) if self.element else self).category == "S"

    @property
    def has_composites(self) -> bool:
        """Whether this is a composite type or `record`, or an array of one."""
        return (type_by_oid(self.element) if self.element else self).kind == ValueKind.RECORD

    @property
    def sorts_by_collation(self) -> bool:
        """Whether a collation affects how values sort. This includes composite values, and jsonb, whose strings always
        use the database's collation.
        """
        return self.is_collatable or JSONB.oid in (self.oid, self.element) or self.has_composites

    def shares_collation_with(self, target: SqlType) -> bool:
        """Whether a cast to `target` keeps this type's collation."""
        if self.has_composites:
            return target.oid == self.oid or (target.element or target.oid) == RECORD.oid
        return target.is_collatable

    @property
    def ordering(self) -> tuple[object, bool] | None:
        """The collation's ICU locale and whether it is deterministic, or None if the type is not text or sorts by code
        point.
        """
        return None if self.collation is None else self.collation.ordering

    @property
    def is_nondeterministic(self) -> bool:
        """Whether different texts can compare equal under the type's collation."""
        return self.collation is not None and not self.collation.deterministic

    def with_typmod(self, typmod: int) -> SqlType:
        """The same type under another modifier."""
        return self if typmod == self.typmod else msgspec.structs.replace(self, typmod=typmod)

    @property
    def has_forms(self) -> bool:
        """Whether two values of this type can be equal and yet distinguishable, such as 1.0 and 1.000, or 0 and -0.

        A cache that is keyed by value must keep such values apart.
        """
        return self.kind in (ValueKind.DECIMAL, ValueKind.FLOAT, ValueKind.RECORD)

    @property
    def is_vector(self) -> bool:
        """Whether it is int2vector or oidvector, whose subscripts start at 0 and whose text has no braces."""
        return bool(self.element and self.array)

    @property
    def row_kind(self) -> str:
        """The name under which the row encoding (`txndb.encoding.rows`) knows this type, such as "int" or "int[]"."""
        return type_by_oid(self.element).kind + "[]" if self.kind == ValueKind.ARRAY else self.kind

    @property
    def base(self) -> SqlType:
        """The same type without a modifier."""
        return self if self.typmod < 0 else type_by_oid(self.oid).with_collation(self.collation)

    def __str__(self) -> str:
        return format_type(self.oid, self.typmod)


class Safeguard(Flag):
    """The checks that apply to every type, unless a release has accepted the type without them.

    What a release has accepted must keep working, so older types are exempt from some. A new type is exempt from none.
    """

    NO_AMBIGUITY = auto()
    """The type's functions and operators do not make a call ambiguous that is valid without them."""
    ORDERED_KEYS = auto()
    """If the type is not ordered, no PRIMARY KEY or UNIQUE constraint can have a column of it."""
    ORDERED_ARRAY_KEYS = auto()
    """The same holds for arrays of the type."""
    NO_COMPARISON = auto()
    """If the type is not ordered, it is also refused in DISTINCT ON, PARTITION BY, aggregates with DISTINCT and
    comparisons of arrays.
    """


class Precedence(Enum):
    """What a built-in type's name means where a user's type or function has the same name.

    Schemas may have defined the name before txndb did, and it must keep its meaning there. The types of extensions are
    found by their extension's schema instead (`catalog.extensions`), so for them this concerns only the function.
    """

    BUILT_IN = auto()
    """The search path decides, as in PostgreSQL."""
    BY_VERSION = auto()
    """The search path decides, except in a stored definition without `PostgresVersion.prefers_built_in_names`."""
    USERS = auto()
    """The user's object always takes precedence."""


class TypeDefinition(msgspec.Struct, frozen=True):
    """A built-in type. Its oids, name and category are those of PostgreSQL's pg_type.

    The defaults are right for a new type.
    """

    oid: int
    array: int
    name: str
    category: str
    values: Representation
    title: str = ""
    """The type's SQL spelling, if it differs from the name."""
    modifier: typmods.Modifier | None = None
    preferred: bool = False
    element: int = 0
    ordered: bool = True
    """Whether its values can be sorted and grouped."""
    comparisons: bool = True
    """Whether the standard comparison operators (=, < and so on) are generated for this type.

    A type without them has comparison operators of its own, uses another type's (as varchar uses text's), or has none.
    """
    extremes: bool = False
    """Whether min() and max() take it."""
    has_many_parts: bool = False
    """Whether a value may have millions of parts, so that functions on it call `yield_point`."""
    storable: bool = True
    """Whether a column may have this type."""
    exempt_from: Safeguard = Safeguard(0)
    precedence: Precedence = Precedence.USERS
    extension: str = ""
    align: str = ""
    storage: str = ""
    """`typalign` and `typstorage` in pg_type, where PostgreSQL's do not follow from the type's length."""
    subscript_handler: str = ""
    subscript_element: int = 0
    """`typsubscript` and `typelem` in pg_type, for a type that has subscripts although it is not an array."""


DEFINITIONS: Final[dict[int, TypeDefinition]] = {}
_BY_OID: Final[dict[int, SqlType]] = {}


def _register(one: TypeDefinition) -> SqlType:
    DEFINITIONS[one.oid] = one
    if one.array and not one.element:
        _BY_OID[one.array] = SqlType(
            one.array, f"_{one.name}", ValueKind.ARRAY, category="A", element=one.oid
        )
    kind = one.values.kind
    length = one.values.length
    _BY_OID[one.oid] = SqlType(
        one.oid, one.name, kind, -1, length, one.category, one.preferred, one.element, one.array
    )
    return _BY_OID[one.oid]


def _registering(make: Callable[P, TypeDefinition]) -> Callable[P, SqlType]:
    return lambda *args, **kwargs: _register(make(*args, **kwargs))


_define: Final = _registering(TypeDefinition)
_older: Final = partial(_define, exempt_from=~Safeguard(0), precedence=Precedence.BUILT_IN)
"""Defines a type that was released without any safeguard."""
_ranked: Final = partial(_older, extremes=True)
"""Defines such a type with min() and max()."""
_internal: Final = partial(_older, comparisons=False, storable=False)
_of_extension: Final = partial(_older, exempt_from=~Safeguard.NO_AMBIGUITY)
_spatial: Final = partial(
    _define,
    exempt_from=Safeguard.ORDERED_ARRAY_KEYS | Safeguard.NO_COMPARISON,
    precedence=Precedence.BY_VERSION,
)


def _pseudo(
    oid: int, name: str, kind: ValueKind = ValueKind.ANY, length: int = 4, title: str = ""
) -> SqlType:
    align = "d" if kind == ValueKind.ARRAY else ""
    return _internal(oid, 0, name, "P", Representation(kind, length), title, align=align)


def _reg(oid: int, array: int, name: str) -> SqlType:
    """Define a type whose values are oids, and whose text form is a name in the catalog."""
    return _older(oid, array, name, "N", Representation(ValueKind.INT, 4), comparisons=False)


RANGE_ELEMENTS: Final[dict[int, int]] = {}
"""Maps each range type to its element type."""
MULTIRANGES: Final[dict[int, int]] = {}
"""Maps each multirange type to its range type."""


def _range(oid: int, prefix: str, element: SqlType, multirange: int, multirange_array: int) -> SqlType:
    RANGE_ELEMENTS[oid] = element.oid
    MULTIRANGES[multirange] = oid
    as_text = Representation(ValueKind.STR)
    align = "d" if element.length == 8 else ""
    _older(
        multirange, multirange_array, f"{prefix}multirange", "R", as_text, has_many_parts=True, align=align
    )
    return _older(oid, oid + 1, f"{prefix}range", "R", as_text, align=align)


_CHAR_OID: Final = 18
_RAW_SUBSCRIPTS: Final = "raw_array_subscript_handler"

BOOL: Final = _older(16, 1000, "bool", "B", values.BOOL, "boolean", preferred=True)
BYTEA: Final = _older(17, 1001, "bytea", "U", values.BYTEA)
UUID: Final = _older(2950, 2951, "uuid", "U", values.UUID, align="c")

INT2: Final = _ranked(21, 1005, "int2", "N", values.INT2, "smallint")
INT4: Final = _ranked(23, 1007, "int4", "N", values.INT4, "integer")
INT8: Final = _ranked(20, 1016, "int8", "N", values.INT8, "bigint")
XID8: Final = INT8.with_typmod(64)
"""`xid8` is a `bigint` with a modifier, which only changes its name and the error for input that is too large."""
OID: Final = _ranked(26, 1028, "oid", "N", values.OID, preferred=True)
FLOAT4: Final = _ranked(700, 1021, "float4", "N", values.FLOAT4, "real", comparisons=False)
FLOAT8: Final = _ranked(
    701, 1022, "float8", "N", values.FLOAT8, "double precision", preferred=True, comparisons=False
)
NUMERIC: Final = _ranked(
    1700, 1231, "numeric", "N", values.NUMERIC, "", typmods.NUMERIC, comparisons=False, storage="m"
)
MONEY: Final = _older(790, 791, "money", "N", values.MONEY, extremes=True)

TEXT: Final = _older(25, 1009, "text", "S", values.TEXT, preferred=True, extremes=True)
BPCHAR: Final = _older(1042, 1014, "bpchar", "S", values.BPCHAR, "character", typmods.BPCHAR, extremes=True)
VARCHAR: Final = _older(
    1043, 1015, "varchar", "S", values.TEXT, "character varying", typmods.VARCHAR, comparisons=False
)
NAME: Final = _older(
    19,
    1003,
    "name",
    "S",
    values.NAME,
    align="c",
    subscript_handler=_RAW_SUBSCRIPTS,
    subscript_element=_CHAR_OID,
)
CHAR_INTERNAL: Final = _older(_CHAR_OID, 1002, "char", "Z", values.CHAR, '"char"')
CITEXT: Final = _older(13900, 13901, "citext", "S", values.CITEXT, extremes=True, extension="citext")
BIT: Final = _older(1560, 1561, "bit", "V", values.BITS, "", typmods.BIT)
VARBIT: Final = _older(1562, 1563, "varbit", "V", values.BITS, "bit varying", typmods.VARBIT, preferred=True)

DATE: Final = _older(1082, 1182, "date", "D", values.DATE, extremes=True)
TIME: Final = _older(
    1083, 1183, "time", "D", values.TIME, "time without time zone", typmods.TIME, extremes=True
)
TIMETZ: Final = _older(
    1266, 1270, "timetz", "D", values.TIMETZ, "time with time zone", typmods.TIMETZ, extremes=True, align="d"
)
TIMESTAMP: Final = _ranked(
    1114, 1115, "timestamp", "D", values.TIMESTAMP, "timestamp without time zone", typmods.TIMESTAMP
)
TIMESTAMPTZ: Final = _ranked(
    1184, 1185, "timestamptz", "D", values.TIMESTAMPTZ, "timestamp with time zone", typmods.TIMESTAMPTZ, True
)
INTERVAL: Final = _older(
    1186,
    1187,
    "interval",
    "T",
    values.INTERVAL,
    "",
    typmods.INTERVAL,
    preferred=True,
    extremes=True,
    align="d",
)

JSON: Final = _older(
    114, 199, "json", "U", values.JSON, ordered=False, comparisons=False, has_many_parts=True
)
JSONB: Final = _older(
    3802, 3807, "jsonb", "U", values.JSONB, has_many_parts=True, subscript_handler="jsonb_subscript_handler"
)
JSONPATH: Final = _internal(4072, 4073, "jsonpath", "U", values.JSONPATH, ordered=False, has_many_parts=True)
TSVECTOR: Final = _older(3614, 3643, "tsvector", "U", values.TSVECTOR, has_many_parts=True)
TSQUERY: Final = _older(3615, 3645, "tsquery", "U", values.TSQUERY, has_many_parts=True, storage="p")
INET: Final = _older(869, 1041, "inet", "I", values.INET, preferred=True, extremes=True, storage="m")
CIDR: Final = _older(650, 651, "cidr", "I", values.CIDR, storage="m")
MACADDR: Final = _older(829, 1040, "macaddr", "U", values.MACADDR)
MACADDR8: Final = _older(774, 775, "macaddr8", "U", values.MACADDR8, align="i")


def _vector(oid: int, name: str, preferred: bool = False) -> SqlType:
    values = embeddings.values_of(name)
    modifier = embeddings.modifier_of(name)
    return _of_extension(oid, oid + 1, name, "U", values, "", modifier, preferred, extension="vector")


VECTOR: Final = _vector(13902, "vector", preferred=True)
"""`vector` is a preferred type, so that an untyped call such as `l2_normalize('[3,4]')` is not ambiguous."""
HALFVEC: Final = _vector(13906, "halfvec")
HSTORE: Final = _of_extension(
    13904,
    13905,
    "hstore",
    "U",
    hstore.VALUES,
    has_many_parts=True,
    extension="hstore",
)
_of_ltree: Final = partial(_of_extension, extension="ltree")
_ltree_query: Final = partial(_of_ltree, ordered=False, comparisons=False, has_many_parts=True)
LTREE: Final = _of_ltree(13908, 13909, "ltree", "U", ltree.PATHS)
LQUERY: Final = _ltree_query(13910, 13911, "lquery", "U", ltree.PATTERNS)
LTXTQUERY: Final = _ltree_query(13912, 13913, "ltxtquery", "U", ltree.SEARCHES)
CUBE: Final = _spatial(13914, 13915, "cube", "U", cubes.VALUES, extension="cube", align="d", storage="p")
POINT: Final = _spatial(
    600,
    1017,
    "point",
    "G",
    points.VALUES,
    ordered=False,
    comparisons=False,
    align="d",
    subscript_handler=_RAW_SUBSCRIPTS,
    subscript_element=FLOAT8.oid,
)
XML: Final = _define(142, 143, "xml", "U", xmltext.VALUES, ordered=False, comparisons=False)

INT4RANGE: Final = _range(3904, "int4", INT4, 4451, 6150)
NUMRANGE: Final = _range(3906, "num", NUMERIC, 4532, 6151)
TSRANGE: Final = _range(3908, "ts", TIMESTAMP, 4533, 6152)
TSTZRANGE: Final = _range(3910, "tstz", TIMESTAMPTZ, 4534, 6153)
DATERANGE: Final = _range(3912, "date", DATE, 4535, 6155)
INT8RANGE: Final = _range(3926, "int8", INT8, 4536, 6157)

REGPROC: Final = _reg(24, 1008, "regproc")
REGPROCEDURE: Final = _reg(2202, 2207, "regprocedure")
REGOPER: Final = _reg(2203, 2208, "regoper")
REGOPERATOR: Final = _reg(2204, 2209, "regoperator")
REGCLASS: Final = _reg(2205, 2210, "regclass")
REGTYPE: Final = _reg(2206, 2211, "regtype")
REGDICTIONARY: Final = _reg(3769, 3770, "regdictionary")
REGNAMESPACE: Final = _reg(4089, 4090, "regnamespace")
REGROLE: Final = _reg(4096, 4097, "regrole")
REGCOLLATION: Final = _reg(4191, 4192, "regcollation")
REGCONFIG: Final = _older(
    3734,
    3735,
    "regconfig",
    "N",
    Representation(ValueKind.INT, 4),
    comparisons=False,
)

TID: Final = _older(27, 1010, "tid", "U", values.TID, extremes=True, align="s")
PG_LSN: Final = _older(3220, 3221, "pg_lsn", "U", values.PG_LSN, extremes=True)
XID: Final = _internal(28, 1011, "xid", "U", values.XID)
INT2VECTOR: Final = _internal(
    22, 1006, "int2vector", "A", Representation(ValueKind.ARRAY), element=INT2.oid, storage="p"
)
OIDVECTOR: Final = _internal(
    30, 1013, "oidvector", "A", Representation(ValueKind.ARRAY), element=OID.oid, storage="p"
)
PG_NODE_TREE: Final = _internal(194, 0, "pg_node_tree", "Z", values.TEXT)
ACLITEM: Final = _internal(1033, 1034, "aclitem", "U", values.TEXT._replace(length=16), align="d")
REFCURSOR: Final = _internal(1790, 2201, "refcursor", "U", values.TEXT)
UNKNOWN: Final = _internal(705, 0, "unknown", "X", values.TEXT._replace(length=-2), align="c")
CSTRING: Final = _internal(2275, 1263, "cstring", "P", values.TEXT._replace(length=-2), align="c")
RECORD: Final = _internal(2249, 2287, "record", "P", Representation(ValueKind.RECORD), align="d")
VOID: Final = _internal(2278, 0, "void", "P", values.VOID)
TRIGGER: Final = _pseudo(2279, "trigger")
EVENT_TRIGGER: Final = _pseudo(3838, "event_trigger")
INTERNAL: Final = _pseudo(2281, "internal", length=8)
ANY: Final = _pseudo(2276, "any", title='"any"')
ANYELEMENT: Final = _pseudo(2283, "anyelement")
ANYARRAY: Final = _pseudo(2277, "anyarray", ValueKind.ARRAY, -1)
ANYNONARRAY: Final = _pseudo(2776, "anynonarray")
ANYENUM: Final = _pseudo(3500, "anyenum")
ANYCOMPATIBLE: Final = _pseudo(5077, "anycompatible")
ANYCOMPATIBLEARRAY: Final = _pseudo(5078, "anycompatiblearray", ValueKind.ARRAY, -1)

TEXT_ARRAY: Final = _BY_OID[TEXT.array]
INTEGER_OIDS: Final = frozenset((INT2.oid, INT4.oid, INT8.oid))
TEXT_OIDS: Final = frozenset((TEXT.oid, VARCHAR.oid))
REG_OIDS: Final = frozenset(oid for oid, one in DEFINITIONS.items() if one.name.startswith("reg"))
TYPE_EXTENSIONS: Final = {one.name: one.extension for one in DEFINITIONS.values() if one.extension}
"""The extension of each type that belongs to one, by the type's name."""
_EXTENSIONS: Final = {
    oid: d.extension for d in DEFINITIONS.values() if d.extension for oid in (d.oid, d.array)
}
YIELDING_NAMES: Final = {
    one.name: one.precedence
    for one in DEFINITIONS.values()
    if one.precedence is not Precedence.BUILT_IN and not one.extension
}
"""The types of pg_catalog over which a user's type of the same name may take precedence, by name."""
SEARCH_OIDS: Final = frozenset((REGCONFIG.oid, REGDICTIONARY.oid))
"""The types that name text search objects. Unlike those below, they mostly name built-in ones, without the catalog."""
_OBJECT_NAMES: Final = {
    one.oid for one in (REGPROC, REGPROCEDURE, REGCLASS, REGTYPE, REGNAMESPACE, REGROLE, REGCOLLATION)
}

USER_TYPES: Final = 1 << 30
"""The first oid of user-defined types. An enum type has an even oid, and its array type the next odd one."""
ROW_TYPES: Final = USER_TYPES + (1 << 29)
"""The first oid of composite types and table row types, which are numbered in the same way."""
RANGE_TYPES: Final = USER_TYPES + (1 << 28)
MULTIRANGE_TYPES: Final = RANGE_TYPES + (1 << 27)
"""The first oids of users' range and multirange types, which lie between those of enums and of composite types."""
USER_TYPE_OWNERS: Final[ContextVar[tuple[Mapping[int, Any], ...]]] = ContextVar(
    "user type owners", default=()
)
"""The catalog descriptors, by id, in which `format_type` looks up the names of user-defined types.

`Catalog.name_types` sets this variable for the running statement.
"""


def type_owner(oid: int) -> int:
    """Return the id of the type, table or view from which a user-defined type's or array type's oid is derived."""
    if oid >= ROW_TYPES:
        return (oid - ROW_TYPES) // 2
    if oid >= MULTIRANGE_TYPES:
        return (oid - MULTIRANGE_TYPES) // 2
    return (oid - (RANGE_TYPES if oid >= RANGE_TYPES else USER_TYPES)) // 2


def is_user_range(oid: int) -> bool:
    """Whether this is the oid of a user's range or multirange type."""
    return RANGE_TYPES <= oid < ROW_TYPES and oid % 2 == 0


def is_range(oid: int) -> bool:
    return oid in RANGE_ELEMENTS or (is_user_range(oid) and oid < MULTIRANGE_TYPES)


def is_multirange(oid: int) -> bool:
    return oid in MULTIRANGES or (is_user_range(oid) and oid >= MULTIRANGE_TYPES)


class RangeTypes(NamedTuple):
    """A range type with the types that belong to it."""

    subtype: SqlType
    range: SqlType
    multirange: SqlType


@lru_cache(maxsize=4096)
def _user_type(oid: int) -> SqlType:
    if oid % 2:
        return SqlType(oid, "enum[]", ValueKind.ARRAY, -1, -1, "A", False, oid - 1, 0)
    if oid >= ROW_TYPES:
        return SqlType(oid, "composite", ValueKind.RECORD, -1, -1, "C", False, 0, oid + 1)
    if oid >= RANGE_TYPES:
        name = "multirange" if oid >= MULTIRANGE_TYPES else "range"
        return SqlType(oid, name, ValueKind.STR, -1, -1, "R", False, 0, oid + 1)
    return SqlType(oid, "enum", ValueKind.INT, -1, 4, "E", False, 0, oid + 1)


def type_extension(oid: int) -> str:
    """Return the name of the extension that a type or an array type belongs to, or ""."""
    return _EXTENSIONS.get(oid, "")


def values_of(sql_type: SqlType) -> Representation:
    """Return the representation of a type. For arrays and user-defined types, its functions are all None."""
    found = DEFINITIONS.get(sql_type.oid)
    return Representation(sql_type.kind) if found is None else found.values


def names_objects(sql_type: SqlType) -> bool:
    """Whether values of this type are displayed as the names of objects that DDL can change, as regclass values are.

    This covers the reg* types for functions, relations, types, schemas, roles and collations, and arrays of them.
    """
    return (sql_type.element or sql_type.oid) in _OBJECT_NAMES


def reads_names(sql_type: SqlType) -> bool:
    """Whether the type's text form may contain catalog names, as for the reg* and enum types, and rows of them."""
    oid = sql_type.element or sql_type.oid
    return oid in REG_OIDS or oid >= USER_TYPES or oid == RECORD.oid


def row_type(fields: Iterable[tuple[SqlType, str]]) -> SqlType:
    """The type of row values with these fields."""
    return msgspec.structs.replace(RECORD, fields=tuple((name, type_) for type_, name in fields))


_BY_NAME: Final = {
    **{one.name: one for one in _BY_OID.values()},
    **{
        one.title: _BY_OID[oid]
        for oid, one in DEFINITIONS.items()
        if one.title and oid not in (BPCHAR.oid, ANY.oid)
    },
    **{"int": INT4, "decimal": NUMERIC, "dec": NUMERIC, "char varying": VARCHAR},
}


def all_types() -> tuple[SqlType, ...]:
    """Every registered type, arrays included, by OID (the rows of pg_type)."""
    return tuple(_BY_OID[oid] for oid in sorted(_BY_OID))


def type_by_oid(oid: int) -> SqlType:
    """Return the type with this OID. Raise 42704 when there is none."""
    found = find_type(oid)
    if found is None:
        raise sql_error(SqlState.UNDEFINED_OBJECT, f"type with OID {oid} does not exist")
    return found


def find_type(oid: int) -> SqlType | None:
    """The type with this OID, or None."""
    return _user_type(oid) if oid >= USER_TYPES else _BY_OID.get(oid)


def array_of(element: SqlType) -> SqlType:
    """The array type over an element type; an array of arrays is the same array type, as in PostgreSQL."""
    if element.category == "A" and not element.array:
        return element.base
    found = find_type(element.array)
    if found is None:
        raise sql_error(
            SqlState.UNDEFINED_OBJECT, f"could not find array type for data type {format_type(element.oid)}"
        )
    return found.with_collation(element.collation)


def element_of(array: SqlType) -> SqlType | None:
    """The element type of an array type (modifier kept), or None for another type."""
    if not array.element:
        return None
    return type_by_oid(array.element).with_typmod(array.typmod).with_collation(array.collation)


def is_type_name(name: str) -> bool:
    """Whether a built-in type has that name."""
    return name in _BY_NAME


def yields_to_users(name: str, prefers_built_in_names: bool) -> bool:
    """Whether a user's type takes precedence over the type of pg_catalog with this name, or over its array type."""
    element = name.removeprefix("_")
    return element in YIELDING_NAMES and (
        YIELDING_NAMES[element] is Precedence.USERS or not prefers_built_in_names
    )


def lookup_type(name: str, modifiers: Sequence[int] = (), *, quoted: bool = False) -> SqlType:
    """Return the type that a SQL type name denotes.

    `name` must be case-folded, with one space between words. One or more trailing `[]` select the array type.
    `quoted` distinguishes `"char"` (one byte) from CHAR (blank-padded).
    """
    dimensions = 0
    while name.endswith("[]"):
        name = name[:-2].rstrip()
        dimensions = dimensions + 1
    found = _lookup_scalar(name, modifiers, quoted)
    if not dimensions:
        return found
    return array_of(found.base).with_typmod(found.typmod)


def _lookup_scalar(name: str, modifiers: Sequence[int], quoted: bool) -> SqlType:
    if not quoted and name in ("char", "character"):
        return BPCHAR.with_typmod(typmods.BPCHAR.encode(modifiers or (1,)))
    if not quoted and name == "float":
        return _float_of(modifiers)
    found = _BY_NAME.get(name)
    if found is None:
        raise sql_error(SqlState.UNDEFINED_OBJECT, f'type "{name}" does not exist')
    if not modifiers:
        return found
    if (modifier := _modifier_of(found.oid)) is None:
        raise sql_error(SqlState.SYNTAX_ERROR, f'type modifier is not allowed for type "{found.name}"')
    return found.with_typmod(modifier.encode(modifiers))


def _modifier_of(oid: int) -> typmods.Modifier | None:
    return DEFINITIONS[oid].modifier if oid in DEFINITIONS else None


def typmod_applier(sql_type: SqlType, *, explicit: bool) -> Callable[[Datum], Datum] | None:
    """Return the function that makes a value fit the type's modifier, or None when there is nothing to do."""
    if sql_type.typmod < 0 or (modifier := _modifier_of(sql_type.element or sql_type.oid)) is None:
        return None
    apply = modifier.fit(sql_type.typmod, explicit)
    if apply is None or not sql_type.element:
        return apply

    def each(value: list[Datum]) -> list[Datum]:
        fitted = [None if v is None else each(v) if isinstance(v, list) else apply(v) for v in value]
        return with_bounds(fitted, value.lower) if type(value) is BoundedArray else fitted

    return each


def _float_of(modifiers: Sequence[int]) -> SqlType:
    if not modifiers:
        return FLOAT8
    if modifiers[0] < 1:
        raise sql_error(SqlState.INVALID_PARAMETER_VALUE, "precision for type float must be at least 1 bit")
    if modifiers[0] > 53:
        raise sql_error(
            SqlState.INVALID_PARAMETER_VALUE, "precision for type float must be less than 54 bits"
        )
    return FLOAT4 if modifiers[0] <= 24 else FLOAT8


def format_type(oid: int, typmod: int | None = None) -> str:
    """Return a type's SQL spelling, like PostgreSQL's `format_type`. `typmod` is None if none was given."""
    if oid == 0:
        return "-"
    if oid >= USER_TYPES:
        owners = (descriptors.get(type_owner(oid)) for descriptors in USER_TYPE_OWNERS.get())
        return next((owner.name for owner in owners if owner is not None), "???") + "[]" * (oid % 2)
    found = _BY_OID.get(oid)
    if found is None:
        return "???"
    if found.category == "A" and not found.is_vector:
        return format_type(found.element, typmod) + "[]"
    if oid == BPCHAR.oid and typmod == -1:
        return "bpchar"
    if (oid, typmod) == (XID8.oid, XID8.typmod):
        return "xid8"
    name = DEFINITIONS[oid].title or found.name
    modifier = _modifier_of(oid)
    return name if typmod is None or typmod < 0 or modifier is None else modifier.spell(name, typmod)
