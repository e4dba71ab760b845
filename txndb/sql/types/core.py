"""SQL types: what a type is, the registry by OID and by SQL name, type modifiers, and PostgreSQL's `format_type`.

Invariants
1. A `SqlType` is a value: equal fields mean the same type, and the registry holds each with typmod -1.
2. `kind` names the one internal Python representation, which the key and row encoders go by: int, bool, float,
   decimal, str, bytes, uuid, interval, array, record, void. DATE (days) and TIMESTAMP[TZ] (microseconds), both since
   2000-01-01, are of kind int. "+inf"/"-inf" of dates are the extreme int32/int64.
3. OIDs, categories, preferred types and typmod encodings are those of PostgreSQL 15's catalog (pg_type.dat).

Newer types are defined by one record each (`builtin`), from which the tables here and in the siblings are filled.
It holds no values and no functions on values; those are in the sibling modules.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextvars import ContextVar
from functools import lru_cache
from typing import Any, Final

import msgspec

from txndb.errors import sql_error
from txndb.sql.types.builtin import DEFINITIONS, TEMPORAL_PRECISION_MAX, spell_temporal, temporal_typmod
from txndb.sql.types.datetime import interval
from txndb.sql.types.numeric.decimals import VARLENA_HEADER_BYTES
from txndb.sql.types.numeric.decimals import numeric_precision_scale as numeric_precision_scale

CHARACTERS_MAX: Final = 10_485_760
NUMERIC_PRECISION_MAX: Final = 1000
NAME_BYTES_MAX: Final = 63


class SqlType(msgspec.Struct, frozen=True, gc=False):
    """One SQL type with its modifier. `element` is the element type's OID of an array, `array` the array type's OID."""

    oid: int
    name: str
    kind: str
    typmod: int = -1
    length: int = -1
    category: str = "U"
    preferred: bool = False
    element: int = 0
    array: int = 0
    fields: tuple[tuple[str, SqlType], ...] = ()
    """For a row type, the names and types of the fields if they are known."""

    def with_typmod(self, typmod: int) -> SqlType:
        """The same type under another modifier."""
        return self if typmod == self.typmod else msgspec.structs.replace(self, typmod=typmod)

    @property
    def has_forms(self) -> bool:
        """Whether equal values can differ, as in 1.0 = 1.000 and 0 = -0. A cache by value must distinguish them."""
        return self.kind in ("decimal", "float", "record")

    @property
    def is_vector(self) -> bool:
        """Whether it is int2vector or oidvector, whose subscripts start at 0 and whose text has no braces."""
        return bool(self.element and self.array)

    @property
    def row_kind(self) -> str:
        """Return the type's kind in the row encoding (`txndb.encoding.rows`)."""
        return type_by_oid(self.element).kind + "[]" if self.kind == "array" else self.kind

    @property
    def base(self) -> SqlType:
        """The same type without a modifier."""
        return self if self.typmod < 0 else type_by_oid(self.oid)

    def __str__(self) -> str:
        return format_type(self.oid, self.typmod)


# oid, name, kind, length, category, preferred, array oid
_SCALARS: Final = (
    (16, "bool", "bool", 1, "B", True, 1000),
    (17, "bytea", "bytes", -1, "U", False, 1001),
    (18, "char", "str", 1, "Z", False, 1002),
    (19, "name", "str", 64, "S", False, 1003),
    (20, "int8", "int", 8, "N", False, 1016),
    (21, "int2", "int", 2, "N", False, 1005),
    (23, "int4", "int", 4, "N", False, 1007),
    (24, "regproc", "int", 4, "N", False, 1008),
    (25, "text", "str", -1, "S", True, 1009),
    (26, "oid", "int", 4, "N", True, 1028),
    (28, "xid", "int", 4, "U", False, 1011),
    (194, "pg_node_tree", "str", -1, "Z", False, 0),
    (700, "float4", "float", 4, "N", False, 1021),
    (701, "float8", "float", 8, "N", True, 1022),
    (705, "unknown", "str", -2, "X", False, 0),
    (1033, "aclitem", "str", 12, "U", False, 1034),
    (1042, "bpchar", "str", -1, "S", False, 1014),
    (1043, "varchar", "str", -1, "S", False, 1015),
    (1082, "date", "int", 4, "D", False, 1182),
    (1114, "timestamp", "int", 8, "D", False, 1115),
    (1184, "timestamptz", "int", 8, "D", True, 1185),
    (1186, "interval", "interval", 16, "T", True, 1187),
    (1700, "numeric", "decimal", -1, "N", False, 1231),
    (1790, "refcursor", "str", -1, "U", False, 2201),
    (2202, "regprocedure", "int", 4, "N", False, 2207),
    (2203, "regoper", "int", 4, "N", False, 2208),
    (2204, "regoperator", "int", 4, "N", False, 2209),
    (2205, "regclass", "int", 4, "N", False, 2210),
    (2206, "regtype", "int", 4, "N", False, 2211),
    (2249, "record", "record", -1, "P", False, 2287),
    (2275, "cstring", "str", -2, "P", False, 1263),
    (2276, "any", "any", 4, "P", False, 0),
    (2277, "anyarray", "array", -1, "P", False, 0),
    (2278, "void", "void", 4, "P", False, 0),
    (2279, "trigger", "any", 4, "P", False, 0),
    (2281, "internal", "any", 8, "P", False, 0),
    (2283, "anyelement", "any", 4, "P", False, 0),
    (3734, "regconfig", "int", 4, "N", False, 3735),
    (3769, "regdictionary", "int", 4, "N", False, 3770),
    (3838, "event_trigger", "any", 4, "P", False, 0),
    (3500, "anyenum", "any", 4, "P", False, 0),
    (2776, "anynonarray", "any", 4, "P", False, 0),
    (2950, "uuid", "uuid", 16, "U", False, 2951),
    (3904, "int4range", "str", -1, "R", False, 3905),
    (3906, "numrange", "str", -1, "R", False, 3907),
    (3908, "tsrange", "str", -1, "R", False, 3909),
    (3910, "tstzrange", "str", -1, "R", False, 3911),
    (3912, "daterange", "str", -1, "R", False, 3913),
    (3926, "int8range", "str", -1, "R", False, 3927),
    (4089, "regnamespace", "int", 4, "N", False, 4090),
    (4096, "regrole", "int", 4, "N", False, 4097),
    (4191, "regcollation", "int", 4, "N", False, 4192),
    (4451, "int4multirange", "str", -1, "R", False, 6150),
    (4532, "nummultirange", "str", -1, "R", False, 6151),
    (4533, "tsmultirange", "str", -1, "R", False, 6152),
    (4534, "tstzmultirange", "str", -1, "R", False, 6153),
    (4535, "datemultirange", "str", -1, "R", False, 6155),
    (4536, "int8multirange", "str", -1, "R", False, 6157),
    (5077, "anycompatible", "any", 4, "P", False, 0),
    (5078, "anycompatiblearray", "array", -1, "P", False, 0),
)


def _build_registry() -> dict[int, SqlType]:
    registry: dict[int, SqlType] = {}
    for oid, name, kind, length, category, preferred, array in _SCALARS:
        registry[oid] = SqlType(oid, name, kind, -1, length, category, preferred, 0, array)
        if array:
            registry[array] = SqlType(array, "_" + name, "array", -1, -1, "A", False, oid, 0)
    registry[22] = SqlType(22, "int2vector", "array", -1, -1, "A", False, 21, 1006)
    registry[30] = SqlType(30, "oidvector", "array", -1, -1, "A", False, 26, 1013)
    for d in DEFINITIONS.values():
        registry[d.oid] = SqlType(d.oid, d.name, d.kind, -1, d.length, d.category, d.preferred, 0, d.array)
        registry[d.array] = SqlType(d.array, "_" + d.name, "array", -1, -1, "A", False, d.oid, 0)
    return registry


_BY_OID: Final = _build_registry()

USER_TYPES: Final = 1 << 30
"""The first oid of user-defined types. An enum type has an even oid, and its array type the next odd one."""
ROW_TYPES: Final = USER_TYPES + (1 << 29)
"""The first oid of composite types and table row types, which are numbered in the same way."""
USER_TYPE_OWNERS: Final[ContextVar[tuple[Mapping[int, Any], ...]]] = ContextVar(
    "user type owners", default=()
)
"""The descriptors, by id, in which the running statement finds the names of users' types (`Catalog.name_types`)."""


def type_owner(oid: int) -> int:
    """Return the id of the type, table or view from which a user-defined type's or array type's oid is derived."""
    return (oid - (ROW_TYPES if oid >= ROW_TYPES else USER_TYPES)) // 2


@lru_cache(maxsize=4096)
def _user_type(oid: int) -> SqlType:
    if oid % 2:
        return SqlType(oid, "enum[]", "array", -1, -1, "A", False, oid - 1, 0)
    if oid >= ROW_TYPES:
        return SqlType(oid, "composite", "record", -1, -1, "C", False, 0, oid + 1)
    return SqlType(oid, "enum", "int", -1, 4, "E", False, 0, oid + 1)


BOOL: Final = _BY_OID[16]
BYTEA: Final = _BY_OID[17]
CHAR_INTERNAL: Final = _BY_OID[18]
NAME: Final = _BY_OID[19]
INT8: Final = _BY_OID[20]
INT2: Final = _BY_OID[21]
INT2VECTOR: Final = _BY_OID[22]
INT4: Final = _BY_OID[23]
REGPROC: Final = _BY_OID[24]
TEXT: Final = _BY_OID[25]
OID: Final = _BY_OID[26]
XID: Final = _BY_OID[28]
OIDVECTOR: Final = _BY_OID[30]
PG_NODE_TREE: Final = _BY_OID[194]
FLOAT4: Final = _BY_OID[700]
FLOAT8: Final = _BY_OID[701]
UNKNOWN: Final = _BY_OID[705]
ACLITEM: Final = _BY_OID[1033]
BPCHAR: Final = _BY_OID[1042]
VARCHAR: Final = _BY_OID[1043]
DATE: Final = _BY_OID[1082]
TIMESTAMP: Final = _BY_OID[1114]
TIMESTAMPTZ: Final = _BY_OID[1184]
INTERVAL: Final = _BY_OID[1186]
NUMERIC: Final = _BY_OID[1700]
REGPROCEDURE: Final = _BY_OID[2202]
REGCLASS: Final = _BY_OID[2205]
REGTYPE: Final = _BY_OID[2206]
RECORD: Final = _BY_OID[2249]
CSTRING: Final = _BY_OID[2275]
ANY: Final = _BY_OID[2276]
ANYARRAY: Final = _BY_OID[2277]
VOID: Final = _BY_OID[2278]
TRIGGER: Final = _BY_OID[2279]
ANYELEMENT: Final = _BY_OID[2283]
ANYNONARRAY: Final = _BY_OID[2776]
UUID: Final = _BY_OID[2950]
REGNAMESPACE: Final = _BY_OID[4089]
REGROLE: Final = _BY_OID[4096]
ANYCOMPATIBLE: Final = _BY_OID[5077]
ANYCOMPATIBLEARRAY: Final = _BY_OID[5078]
ANYENUM: Final = _BY_OID[3500]
BIT: Final = _BY_OID[1560]
VARBIT: Final = _BY_OID[1562]
CIDR: Final = _BY_OID[650]
INET: Final = _BY_OID[869]
CITEXT: Final = _BY_OID[13900]
JSON: Final = _BY_OID[114]
JSONB: Final = _BY_OID[3802]
JSONPATH: Final = _BY_OID[4072]
MACADDR: Final = _BY_OID[829]
MACADDR8: Final = _BY_OID[774]
MONEY: Final = _BY_OID[790]
REGCONFIG: Final = _BY_OID[3734]
TEXT_ARRAY: Final = _BY_OID[1009]
TIME: Final = _BY_OID[1083]
TIMETZ: Final = _BY_OID[1266]
TSQUERY: Final = _BY_OID[3615]
TSVECTOR: Final = _BY_OID[3614]


def names_objects(sql_type: SqlType) -> bool:
    """Tell whether the text of a value names a function, relation, type, schema or role that DDL can change."""
    return (sql_type.element or sql_type.oid) in (24, 2202, 2205, 2206, 4089, 4096)


def reads_names(sql_type: SqlType) -> bool:
    """Whether the type's text form consists of catalog names, as for the reg* and enum types."""
    oid = sql_type.element or sql_type.oid
    return oid in REG_OIDS or oid >= USER_TYPES


def row_type(fields: Iterable[tuple[SqlType, str]]) -> SqlType:
    """The type of row values with these fields."""
    return msgspec.structs.replace(RECORD, fields=tuple((name, type_) for type_, name in fields))


RANGE_ELEMENTS: Final = {3904: 23, 3906: 1700, 3908: 1114, 3910: 1184, 3912: 1082, 3926: 20}
"""Maps each range type to its element type."""
MULTIRANGES: Final = {4451: 3904, 4532: 3906, 4533: 3908, 4534: 3910, 4535: 3912, 4536: 3926}
"""Maps each multirange type to its range type."""

REG_OIDS: Final = frozenset((24, 2202, 2203, 2204, 2205, 2206, 3734, 3769, 4089, 4096, 4191))
"""The oid-like types whose text form is a catalog name."""

_SQL_NAMES: Final = {
    "boolean": "bool",
    "smallint": "int2",
    "int": "int4",
    "integer": "int4",
    "bigint": "int8",
    "real": "float4",
    "double precision": "float8",
    "decimal": "numeric",
    "dec": "numeric",
    "character varying": "varchar",
    "char varying": "varchar",
    "timestamp without time zone": "timestamp",
    "timestamp with time zone": "timestamptz",
    '"char"': "char",
    "anynonarray": "anynonarray",
} | {d.title: d.name for d in DEFINITIONS.values() if d.title}

_DISPLAY_NAMES: Final = {
    16: "boolean",
    18: '"char"',
    20: "bigint",
    21: "smallint",
    23: "integer",
    700: "real",
    701: "double precision",
    1042: "character",
    1043: "character varying",
    1114: "timestamp without time zone",
    1184: "timestamp with time zone",
    2276: '"any"',
} | {d.oid: d.title for d in DEFINITIONS.values() if d.title}

_BY_NAME: Final = {t.name: t for t in _BY_OID.values()} | {
    alias: next(t for t in _BY_OID.values() if t.name == name) for alias, name in _SQL_NAMES.items()
}


def all_types() -> tuple[SqlType, ...]:
    """Every registered type, arrays included, by OID (the rows of pg_type)."""
    return tuple(_BY_OID[oid] for oid in sorted(_BY_OID))


def type_by_oid(oid: int) -> SqlType:
    """The type with this OID; 42704 when there is none."""
    found = find_type(oid)
    if found is None:
        raise sql_error("42704", f"type with OID {oid} does not exist")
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
        raise sql_error("42704", f"could not find array type for data type {format_type(element.oid)}")
    return found


def element_of(array: SqlType) -> SqlType | None:
    """The element type of an array type (modifier kept), or None for another type."""
    if not array.element:
        return None
    return type_by_oid(array.element).with_typmod(array.typmod)


def is_type_name(name: str) -> bool:
    """Whether a built-in type has that name."""
    return name in _BY_NAME


def lookup_type(name: str, modifiers: Sequence[int] = (), *, quoted: bool = False) -> SqlType:
    """The type a SQL type name means. `quoted` tells `"char"` (one byte) from CHAR (blank-padded).

    `name` is folded, words parted by one space; a trailing `[]` (or more) asks for the array type.
    """
    dimensions = 0
    while name.endswith("[]"):
        name, dimensions = name[:-2].rstrip(), dimensions + 1
    found = _lookup_scalar(name, modifiers, quoted)
    if not dimensions:
        return found
    return array_of(found.base).with_typmod(found.typmod)


def _lookup_scalar(name: str, modifiers: Sequence[int], quoted: bool) -> SqlType:
    if not quoted and name in ("char", "character"):
        return BPCHAR.with_typmod(_typmod(BPCHAR, modifiers or (1,)))
    if not quoted and name == "float":
        return _float_of(modifiers)
    found = _BY_NAME.get(name)
    if found is None:
        raise sql_error("42704", f'type "{name}" does not exist')
    return found.with_typmod(_typmod(found, modifiers)) if modifiers else found


def _float_of(modifiers: Sequence[int]) -> SqlType:
    if not modifiers:
        return FLOAT8
    if modifiers[0] < 1:
        raise sql_error("22023", "precision for type float must be at least 1 bit")
    if modifiers[0] > 53:
        raise sql_error("22023", "precision for type float must be less than 54 bits")
    return FLOAT4 if modifiers[0] <= 24 else FLOAT8


def _typmod(base: SqlType, modifiers: Sequence[int]) -> int:
    """Encode the modifiers written after a type name, as the type's typmodin function does."""
    if base.oid in (1042, 1043):
        return _length_typmod("char" if base.oid == 1042 else "varchar", modifiers)
    if base.oid == 1700:
        return _numeric_typmod(modifiers)
    if base.oid in (1114, 1184):
        suffix = " WITH TIME ZONE" if base.oid == 1184 else ""
        return temporal_typmod("TIMESTAMP", suffix, modifiers)
    if base.oid == 1186:
        return _INTERVAL_FULL_RANGE << 16 | temporal_typmod("INTERVAL", "", modifiers)
    definition = DEFINITIONS.get(base.oid)
    if definition is not None and definition.modifier is not None:
        return definition.modifier(modifiers)
    raise sql_error("42601", f'type modifier is not allowed for type "{base.name}"')


_INTERVAL_FULL_RANGE: Final = 0x7FFF


def _length_typmod(name: str, modifiers: Sequence[int]) -> int:
    if len(modifiers) != 1:
        raise sql_error("22023", "invalid type modifier")
    if modifiers[0] < 1:
        raise sql_error("22023", f"length for type {name} must be at least 1")
    if modifiers[0] > CHARACTERS_MAX:
        raise sql_error("22023", f"length for type {name} cannot exceed {CHARACTERS_MAX}")
    return modifiers[0] + VARLENA_HEADER_BYTES


def _numeric_typmod(modifiers: Sequence[int]) -> int:
    if len(modifiers) not in (1, 2):
        raise sql_error("22023", "invalid NUMERIC type modifier")
    precision = modifiers[0]
    scale = modifiers[1] if len(modifiers) == 2 else 0
    if not 1 <= precision <= NUMERIC_PRECISION_MAX:
        raise sql_error(
            "22023", f"NUMERIC precision {precision} must be between 1 and {NUMERIC_PRECISION_MAX}"
        )
    if not -NUMERIC_PRECISION_MAX <= scale <= NUMERIC_PRECISION_MAX:
        raise sql_error("22023", f"NUMERIC scale {scale} must be between -1000 and 1000")
    return (precision << 16 | scale & 0x7FF) + VARLENA_HEADER_BYTES


def character_length(typmod: int) -> int:
    """The n of CHAR(n) or VARCHAR(n); -1 when the modifier is absent."""
    return typmod - VARLENA_HEADER_BYTES if typmod >= VARLENA_HEADER_BYTES else -1


def format_type(oid: int, typmod: int | None = None) -> str:
    """The SQL spelling of a type, as PostgreSQL's `format_type`; None = no modifier given."""
    if oid == 0:
        return "-"
    if oid >= USER_TYPES:
        owners = (descriptors.get(type_owner(oid)) for descriptors in USER_TYPE_OWNERS.get())
        return next((owner.name for owner in owners if owner is not None), "???") + "[]" * (oid % 2)
    found = _BY_OID.get(oid)
    if found is None:
        return "???"
    if found.category == "A" and oid not in (22, 30):
        return format_type(found.element, typmod) + "[]"
    if oid == 1042 and typmod == -1:
        return "bpchar"
    name = _DISPLAY_NAMES.get(oid, found.name)
    return name if typmod is None or typmod < 0 else _with_modifier(oid, name, typmod)


def _with_modifier(oid: int, name: str, typmod: int) -> str:
    if oid in (1042, 1043):
        length = character_length(typmod)
        return f"{name}({length})" if length > 0 else name
    if oid == 1700:
        if typmod < VARLENA_HEADER_BYTES:
            return name
        precision, scale = numeric_precision_scale(typmod)
        return f"{name}({precision},{scale})"
    if oid in (1114, 1184):
        return spell_temporal(name, typmod)
    if oid == 1186:
        precision, fields = typmod & 0xFFFF, interval.fields_of(typmod)
        spelled = f"{name} {fields}" if fields else name
        return f"{spelled}({precision})" if precision <= TEMPORAL_PRECISION_MAX else spelled
    definition = DEFINITIONS.get(oid)
    return name if definition is None or definition.spell is None else definition.spell(name, typmod)
