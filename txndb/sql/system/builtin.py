"""pg_type, pg_proc, pg_operator, pg_cast and the other catalogs of built-in objects.

Types and operator classes have PostgreSQL's oids, since clients know them. A function's oid must stay stable, because
user tables may store it in a regproc column. It therefore depends only on the function's name and argument types
(`function_oid`).
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Iterator
from functools import cached_property, lru_cache
from itertools import chain, count
from pathlib import Path
from typing import Final

import msgspec

from txndb.primitives.datum import Datum
from txndb.sql.binder.printing import definition_sql
from txndb.sql.catalog.descriptors import (
    PATTERN_CLASSES,
    PG_CATALOG_OID,
    ROOT_ROLE_ID,
    ArgumentDesc,
    Callee,
    TableDesc,
    TypeDesc,
    ViewDesc,
    recorded,
)
from txndb.sql.catalog.names import INFORMATION_SCHEMA_OID
from txndb.sql.catalog.part_oids import label_part
from txndb.sql.catalog.range_types import range_types
from txndb.sql.catalog.signatures import argument_oid
from txndb.sql.catalog.tablespaces import BUILT_IN_TABLESPACES, REFERENCE_TABLESPACE, reference_tables
from txndb.sql.functions.definition import NOT_IN_POSTGRES, Builtin, CatalogFunction, Operator
from txndb.sql.functions.registry import AGGREGATES, FUNCTIONS, OPERATORS, SET_FUNCTIONS, WINDOW_FUNCTIONS
from txndb.sql.parse.keywords import words
from txndb.sql.parse.tokens import truncate_identifier
from txndb.sql.system.extensions import member_namespace
from txndb.sql.system.relations import FIRST_SYSTEM_ROW_TYPE, Relation, Row, View
from txndb.sql.system.roles import acl_texts
from txndb.sql.system.sections import Sections, each, later, whole
from txndb.sql.types.casts import Coercion, all_casts, find_cast
from txndb.sql.types.core import (
    ANY,
    ANYARRAY,
    ANYENUM,
    BYTEA,
    CSTRING,
    DEFINITIONS,
    INT4,
    MULTIRANGES,
    OID,
    RANGE_ELEMENTS,
    RECORD,
    REG_OIDS,
    ROW_TYPES,
    SqlType,
    all_types,
    is_multirange,
    type_by_oid,
    type_extension,
)
from txndb.sql.types.core import INTERNAL as INTERNAL_TYPE
from txndb.sql.types.index_methods import BTREE, INDEX_METHODS
from txndb.sql.types.operator_classes import CLASSES
from txndb.sql.types.representations import ValueKind

INTERNAL: Final = 12
_HASHED_OIDS: Final = range(6400, 13500)

# The default B-tree class of each ordered type: its oid, name, operator family, type, and the name of the family.
OPERATOR_CLASSES: Final = (
    (1978, "int4_ops", 1976, 23, "integer_ops"),
    (1979, "int2_ops", 1976, 21, "integer_ops"),
    (1981, "oid_ops", 1989, 26, "oid_ops"),
    (3122, "date_ops", 434, 1082, "datetime_ops"),
    (3123, "float8_ops", 1970, 701, "float_ops"),
    (3124, "int8_ops", 1976, 20, "integer_ops"),
    (3125, "numeric_ops", 1988, 1700, "numeric_ops"),
    (3126, "text_ops", 1994, 25, "text_ops"),
    (3127, "timestamptz_ops", 434, 1184, "datetime_ops"),
    (3128, "timestamp_ops", 434, 1114, "datetime_ops"),
    (10003, "bool_ops", 424, 16, "bool_ops"),
    (10004, "bpchar_ops", 426, 1042, "bpchar_ops"),
    (10006, "bytea_ops", 428, 17, "bytea_ops"),
    (10012, "float4_ops", 1970, 700, "float_ops"),
    (10028, "name_ops", 1994, 19, "text_ops"),
    (10065, "uuid_ops", 2968, 2950, "uuid_ops"),
    (10000, "array_ops", 397, 2277, "array_ops"),
    (10022, "interval_ops", 1982, 1186, "interval_ops"),
    (10038, "time_ops", 1996, 1083, "time_ops"),
    (10041, "timetz_ops", 2000, 1266, "timetz_ops"),
    (10088, "jsonb_ops", 4033, 3802, "jsonb_ops"),
    (10002, "bit_ops", 423, 1560, "bit_ops"),
    (10015, "inet_ops", 1974, 869, "network_ops"),
    (10043, "varbit_ops", 2002, 1562, "varbit_ops"),
    (10069, "enum_ops", 3522, 3500, "enum_ops"),
    (10076, "range_ops", 3901, 3831, "range_ops"),
    (10007, "char_ops", 429, 18, "char_ops"),
    (10024, "macaddr_ops", 1984, 829, "macaddr_ops"),
    (10026, "macaddr8_ops", 3371, 774, "macaddr8_ops"),
    (10034, "record_ops", 2994, 2249, "record_ops"),
    (10047, "money_ops", 2099, 790, "money_ops"),
    (10050, "tid_ops", 2789, 27, "tid_ops"),
    (10067, "pg_lsn_ops", 3253, 3220, "pg_lsn_ops"),
    (10071, "tsvector_ops", 3626, 3614, "tsvector_ops"),
    (10074, "tsquery_ops", 3683, 3615, "tsquery_ops"),
    (10080, "multirange_ops", 4199, 4537, "multirange_ops"),
    (14240, "citext_ops", 0, 13900, ""),
    (14241, "vector_ops", 0, 13902, ""),
    (14242, "btree_hstore_ops", 0, 13904, ""),
    (14243, "halfvec_ops", 0, 13906, ""),
    (14244, "ltree_ops", 0, 13908, ""),
    (14245, "cube_ops", 0, 13914, ""),
)
OPERATOR_CLASS_BY_TYPE: Final = {type_oid: oid for oid, _, _, type_oid, _ in OPERATOR_CLASSES} | {
    1043: 3126,
    650: 10015,
    **dict.fromkeys(sorted(REG_OIDS), 1981),
}
_OPERATOR_CLASS_BY_CATEGORY: Final = {"A": 10000, "C": 10034, "E": 10069, "R": 10076}
_MULTIRANGE_CLASS: Final = 10080


def btree_class(type_oid: int) -> int:
    """Return the oid of a type's default B-tree operator class, or 0 if it has none."""
    if is_multirange(type_oid):
        return _MULTIRANGE_CLASS
    generic = _OPERATOR_CLASS_BY_CATEGORY.get(type_by_oid(type_oid).category, 0)
    return OPERATOR_CLASS_BY_TYPE.get(type_oid, generic)


class TypeFacts(msgspec.Struct, frozen=True):
    """The columns of pg_type that only describe how PostgreSQL stores a type."""

    length: int
    by_value: bool
    kind: str
    category: str
    align: str
    storage: str
    collation: int
    functions: tuple[str, ...]
    """The input, output, receive, send, typmod input, typmod output and subscript functions; "" for none."""


# PostgreSQL's exceptions to the rules in `type_facts`.
_COLLATIONS: Final = {"name": 950, "pg_node_tree": 100}
_WITHOUT_UNDERSCORE: Final = words(
    """bool bytea char name int2 int4 int8 int2vector oid oidvector tid xid text float4 float8 unknown aclitem bpchar
    varchar tsvector tsquery citext"""
)
_PREFIXES: Final = {"money": "cash_", "refcursor": "text"}


def _io_functions(type_: SqlType) -> tuple[str, ...]:
    name = type_.name
    definition = DEFINITIONS.get(type_.element or type_.oid)
    prefix = _PREFIXES.get(name, name if name in _WITHOUT_UNDERSCORE or type_.oid in REG_OIDS else f"{name}_")
    if type_.category in "ACER" and not type_.is_vector:
        kinds = {
            "A": "array_",
            "C": "record_",
            "E": "enum_",
            "R": "multirange_" if "multi" in name else "range_",
        }
        prefix = kinds[type_.category]
    has_binary = type_.kind != ValueKind.ANY and name != "aclitem"
    subscript_handler = definition.subscript_handler if definition else ""
    modified = definition.name if definition and definition.modifier else ""
    return (
        *(
            prefix + word if has_binary or word in ("in", "out") else ""
            for word in ("in", "out", "recv", "send")
        ),
        *(modified and f"{modified}typmod{word}" for word in ("in", "out")),
        "array_subscript_handler" if type_.element else subscript_handler,
    )


@lru_cache(maxsize=4096)
def type_facts(oid: int) -> TypeFacts:
    type_ = type_by_oid(oid)
    name = type_.name
    length = type_.length
    category = type_.category
    definition = DEFINITIONS.get(oid)
    usual_align = "d" if category == "C" else {1: "c", 2: "s", 8: "d"}.get(length, "i")
    align = (definition and definition.align) or usual_align
    collation = _COLLATIONS.get(name, 100 * (category == "S"))
    if type_.element:
        element = type_facts(type_.element)
        align = "d" if element.align == "d" else "i"
        collation = element.collation
    kind = {"P": "p", "X": "p", "C": "c", "E": "e", "R": "m" if is_multirange(oid) else "r"}.get(
        category, "b"
    )
    kind = "p" if type_.element == RECORD.oid else kind
    category = "P" if kind == "p" and type_.element else category
    # PostgreSQL passes a type by value only if it is aligned like an integer of its length.
    by_value = length in (1, 2, 4, 8) and align == usual_align
    storage = (definition and definition.storage) or ("x" if length == -1 else "p")
    return TypeFacts(length, by_value, kind, category, align, storage, collation, _io_functions(type_))


class Function(msgspec.Struct, frozen=True):
    """A row of pg_proc."""

    oid: int
    name: str
    args: tuple[int, ...]
    result: int
    kind: str = "f"
    strict: bool = True
    volatility: str = "i"
    variadic: int = 0
    returns_set: bool = False
    extension: str = ""
    added_in: int = 0
    """The version of PostgreSQL after 15 that added the function, or 0. A name alone means the oldest overload."""


def added_in(builtin: Builtin) -> int:
    return builtin.since_postgres if 15 < builtin.since_postgres < NOT_IN_POSTGRES else 0


def described(function: CatalogFunction) -> Function:
    """Return the row of pg_proc for a function that reads the catalog. It has no oid yet."""
    variadic = function.variadic.oid if function.variadic else 0
    args = (*function.args, variadic) if variadic else function.args
    since = added_in(function)
    volatility = function.volatility if since else "s"
    return Function(
        0,
        function.name,
        args,
        function.result.oid,
        "f",
        function.strict,
        volatility,
        variadic,
        added_in=since,
    )


def _registered_functions() -> Iterator[Function]:
    for table in (FUNCTIONS, SET_FUNCTIONS):
        for f in chain.from_iterable(table.values()):
            variadic = f.variadic.oid if f.variadic else 0
            args = (*f.args, variadic) if variadic else f.args
            facts = f.strict, f.volatility, variadic, table is SET_FUNCTIONS, f.extension
            yield Function(0, f.name, args, f.result.oid, "f", *facts, added_in=added_in(f))
    for a in chain(*AGGREGATES.values(), *WINDOW_FUNCTIONS.values()):
        kind = "a" if a.name in AGGREGATES else "w"
        yield Function(
            0, a.name, a.args, a.result.oid, kind, False, extension=a.extension, added_in=added_in(a)
        )


def _type_functions() -> Iterator[Function]:
    """Yield the types' input, output, receive and send functions, once per name."""
    internal = INTERNAL_TYPE.oid
    cstring = CSTRING.oid
    for type_ in all_types():
        own = type_.oid
        names = type_facts(type_.oid).functions
        own = ANYARRAY.oid if names[0] == "array_in" else own
        is_generic = names[0] in ("array_in", "record_in", "range_in", "multirange_in")
        details = (OID.oid, INT4.oid) if is_generic or names[4] else ()
        args = (
            (cstring, *details),
            (own,),
            (internal, *details),
            (own,),
            (CSTRING.array,),
            (INT4.oid,),
            (internal,),
        )
        results = (own, cstring, own, BYTEA.oid, INT4.oid, cstring, internal)
        for name, given, result in zip(names, args, results, strict=True):
            if name:
                yield Function(0, name, given, result, extension=type_extension(type_.oid))
    for name, source in (("in", cstring), ("recv", internal)):
        yield Function(0, f"domain_{name}", (source, OID.oid, INT4.oid), ANY.oid)
        yield Function(0, f"enum_{name}", (source, OID.oid), ANYENUM.oid)
    yield Function(0, "enum_out", (ANYENUM.oid,), cstring)
    yield Function(0, "enum_send", (ANYENUM.oid,), BYTEA.oid)


def _cast_since(source: int, target: int) -> int:
    cast = find_cast(type_by_oid(source), type_by_oid(target))
    return cast.since_postgres if cast else 0


def _cast_extension(source: int, target: int) -> str:
    return type_extension(target) or type_extension(source)


def _listed_casts() -> list[tuple[int, int, Coercion, bool]]:
    """Return the casts of pg_cast. As in PostgreSQL, it has none from int2vector and oidvector to arrays."""
    return [cast for cast in all_casts() if not type_by_oid(cast[1]).element]


def _cast_functions() -> Iterator[Function]:
    """Yield a function for each cast that changes its value. It has the target type's name, as in `int4(1.5)`."""
    for source, target, _, changes in _listed_casts():
        if changes:
            cast = find_cast(type_by_oid(source), type_by_oid(target))
            assert cast is not None
            yield Function(
                0,
                type_by_oid(target).name,
                (source,),
                target,
                volatility=cast.volatility,
                extension=_cast_extension(source, target),
                added_in=cast.since_postgres,
            )


@lru_cache(maxsize=1)
def _assigned_oids() -> dict[str, int]:
    """Read functions.tables, and return the fixed oid of each built-in function signature.

    Each line has an oid followed by signatures, which get consecutive oids starting from that one.
    """
    lines = Path(__file__).with_name("functions.tables").read_text("utf-8").splitlines()
    rows = [line.split() for line in lines if not line.startswith("#")]
    return {signature: oid for first, *rest in rows for oid, signature in enumerate(rest, int(first))}


def function_oid(name: str, args: Iterable[int]) -> int:
    """Return the oid of a built-in function: the one assigned in functions.tables, or else a hash of its signature."""
    signature = f"{name}({','.join(map(str, args))})"
    return _assigned_oids().get(signature) or _HASHED_OIDS[zlib.crc32(signature.encode()) % len(_HASHED_OIDS)]


def number_functions(more: Iterable[Function] = ()) -> tuple[Function, ...]:
    """Return all built-in functions with their oids, ordered by signature."""
    found: dict[tuple[str, tuple[int, ...]], Function] = {}
    for function in chain(_registered_functions(), more, _cast_functions()):
        found.setdefault((function.name, function.args), function)
    names = {name for name, _ in found}
    for function in _type_functions():
        if function.name not in names:
            names.add(function.name)
            found[function.name, function.args] = function
    return tuple(msgspec.structs.replace(found[key], oid=function_oid(*key)) for key in sorted(found))


class Builtins:
    """The numbered list of all built-in functions, and the rows of pg_proc, pg_aggregate and pg_type that need it."""

    def __init__(self, more: Iterable[Function] = ()) -> None:
        self._more = tuple(more)

    @cached_property
    def functions(self) -> tuple[Function, ...]:
        return number_functions(self._more)

    @cached_property
    def by_oid(self) -> dict[int, Function]:
        return {function.oid: function for function in self.functions}

    @cached_property
    def by_name(self) -> dict[str, list[Function]]:
        overloads: dict[str, list[Function]] = {}
        for function in sorted(self.functions, key=lambda one: one.added_in):
            overloads.setdefault(function.name, []).append(function)
        return overloads

    def oid_by_name(self, name: str) -> int:
        """The oid of the first function of that name, 0 for none."""
        found = self.by_name.get(name)
        return found[0].oid if found else 0

    def _listed(self, view: View | None) -> Iterator[Function]:
        unlisted = view.unlisted if view else ()
        return (f for f in self.functions if f.extension not in unlisted)

    def pg_proc(self, view: View | None = None) -> Iterator[Row]:
        """Yield the pg_proc rows of built-in functions.

        Without `view`, these are the functions of pg_catalog, whose rows never change. With it, they are the functions
        that belong to extensions, whose schemas depend on the database.
        """
        for f in (f for f in self._listed(view) if bool(f.extension) == bool(view)):
            yield {
                "oid": f.oid,
                "proname": f.name,
                "pronamespace": member_namespace(view, f.extension)
                if view and f.extension
                else PG_CATALOG_OID,
                "proowner": ROOT_ROLE_ID,
                "prolang": INTERNAL,
                "procost": 1.0,
                "prorows": 1000.0 if f.returns_set else 0.0,
                "provariadic": f.variadic,
                "prokind": f.kind,
                "proisstrict": f.strict,
                "proretset": f.returns_set,
                "provolatile": f.volatility,
                "proparallel": "s",
                "pronargs": len(f.args),
                "prorettype": f.result,
                "proargtypes": list(f.args),
                "prosrc": "aggregate_dummy" if f.kind == "a" else f.name,
            }

    def pg_aggregate(self, view: View) -> Iterator[Row]:
        """Yield the pg_aggregate rows of the built-in aggregates. They name no state type, as their state is no SQL
        value.
        """
        for f in self._listed(view):
            if f.kind == "a":
                yield {"aggfnoid": f.oid, "aggkind": "n", "aggfinalmodify": "r", "aggmfinalmodify": "r"}

    def _type_row(
        self, type_oid: int, name: str, schema_id: int, owner_id: int = ROOT_ROLE_ID
    ) -> dict[str, Datum]:
        type_ = type_by_oid(type_oid)
        facts = type_facts(type_oid)
        definition = DEFINITIONS.get(type_oid)
        functions = (
            "typinput",
            "typoutput",
            "typreceive",
            "typsend",
            "typmodin",
            "typmodout",
            "typsubscript",
        )
        return {
            "oid": type_oid,
            "typname": name,
            "typnamespace": schema_id,
            "typowner": owner_id,
            "typlen": facts.length,
            "typbyval": facts.by_value,
            "typtype": facts.kind,
            "typcategory": facts.category,
            "typispreferred": type_.preferred,
            "typisdefined": True,
            "typdelim": ",",
            "typelem": type_.element or (definition.subscript_element if definition else 0),
            "typarray": type_.array,
            **dict(zip(functions, map(self.oid_by_name, facts.functions), strict=True)),
            "typalign": facts.align,
            "typstorage": facts.storage,
            "typtypmod": -1,
            "typcollation": facts.collation,
        }

    def built_in_types(self, relations: Iterable[Relation]) -> Iterator[Row]:
        """Yield the pg_type rows that never change: built-in types and row types of system relations, except
        extensions'.
        """
        for one in all_types():
            if not type_extension(one.oid):
                yield self._type_row(one.oid, one.name, PG_CATALOG_OID)
        yield from self._row_types(relations, of_extensions=False)

    def _row_types(self, relations: Iterable[Relation], *, of_extensions: bool) -> Iterator[Row]:
        for oid, relation in enumerate(relations, FIRST_SYSTEM_ROW_TYPE):
            if bool(relation.extension) == of_extensions:
                schema_id = PG_CATALOG_OID if relation.schema == "pg_catalog" else INFORMATION_SCHEMA_OID
                row = self._type_row(ROW_TYPES, relation.name, schema_id)
                yield {**row, "oid": oid, "typrelid": relation.oid, "typarray": 0}

    def type_sections(self) -> Sections:
        """Return the pg_type rows that depend on the database: extension types, user-defined types and row types."""
        stored = each(TypeDesc)(self._stored_type) + each(TableDesc | ViewDesc)(self._stored_row_type)
        return whole(self._extension_types) + stored

    def _extension_types(self, view: View) -> Iterator[Row]:
        unlisted = view.unlisted
        for one in all_types():
            if (extension := type_extension(one.oid)) and extension not in unlisted:
                yield self._type_row(one.oid, one.name, member_namespace(view, extension))
        yield from self._row_types(view.relations, of_extensions=True)

    def _stored_row_type(self, view: View, found: TableDesc | ViewDesc) -> Iterator[Row]:
        place = found.id, found.database_id, found.schema_id, found.name
        return self._stored_type(view, TypeDesc(*place, composite=True, owner_id=found.owner_id))

    def _stored_type(self, view: View, stored: TypeDesc) -> Iterator[Row]:
        row = self._type_row(stored.base_oid or stored.oid, stored.name, stored.schema_id, stored.owner_id)
        row |= self._domain_columns(view, stored) if stored.base_oid else {}
        yield {**row, "typrelid": stored.id * stored.composite, "typacl": acl_texts(view, stored.acl)}
        array = self._type_row(
            stored.oid + 1, truncate_identifier(f"_{stored.name}"), stored.schema_id, stored.owner_id
        )
        yield {**array, "typcollation": row["typcollation"]}

    def _domain_columns(self, view: View, stored: TypeDesc) -> Row:
        """Return the pg_type columns in which a domain's row differs from the row of its base type."""
        default = stored.default and later(definition_sql, stored.default)
        return {
            **dict.fromkeys(("typelem", "typmodin", "typmodout", "typsubscript"), 0),
            "oid": stored.oid,
            "typtype": "d",
            "typispreferred": False,
            "typarray": stored.oid + 1,
            "typinput": self.oid_by_name("domain_in"),
            "typreceive": self.oid_by_name("domain_recv"),
            "typnotnull": stored.not_null,
            "typbasetype": argument_oid(view.catalog, ArgumentDesc("", stored.base_oid, stored.domain_id)),
            "typtypmod": -1 if stored.domain_id else stored.typmod,
            "typdefault": default,
            "typdefaultbin": default,
            **recorded(stored),
            **({"typcollation": stored.collation.oid} if stored.collation else {}),
        }


@whole
def _built_in_ranges(view: View) -> Iterator[Row]:
    for several, oid in MULTIRANGES.items():
        element = RANGE_ELEMENTS[oid]
        yield {
            "rngmultitypid": several,
            "rngtypid": oid,
            "rngsubtype": element,
            "rngcollation": 0,
            "rngsubopc": OPERATOR_CLASS_BY_TYPE[element],
        }


@each(TypeDesc)
def _stored_range(view: View, stored: TypeDesc) -> Iterator[Row]:
    if subtype_oid := stored.subtype_oid:
        difference = stored.subtype_diff or Callee()
        built_in_oid = function_oid(difference.name, (subtype_oid, subtype_oid)) if difference.name else 0
        yield {
            "rngmultitypid": range_types(view.catalog, stored.oid).multirange.oid,
            "rngtypid": stored.oid,
            "rngsubtype": subtype_oid,
            "rngcollation": stored.collation.oid if stored.collation else type_facts(subtype_oid).collation,
            "rngsubopc": btree_class(subtype_oid),
            "rngsubdiff": difference.function_id or built_in_oid,
        }


pg_range = _built_in_ranges + _stored_range


@each(TypeDesc)
def pg_enum(view: View, stored: TypeDesc) -> Iterator[Row]:
    for at, label in enumerate(stored.labels, 1):
        yield {
            "oid": label_part(stored, at - 1).id,
            "enumtypid": stored.oid,
            "enumsortorder": float(at),
            "enumlabel": label.name,
        }


def operator_oid(operator: Operator) -> int:
    """Return the oid of a built-in operator, which is a hash of its symbol and operand types.

    The top bit is set, which keeps it above the oids of stored objects and types.
    """
    return 1 << 31 | zlib.crc32(f"{operator.name}{operator.args}".encode()) >> 1


def pg_operator(view: View) -> Iterator[Row]:
    unlisted = view.unlisted
    for operator in (one for one in chain(*OPERATORS.values()) if one.extension not in unlisted):
        args = operator.args
        result = operator.result.oid
        yield {
            "oid": operator_oid(operator),
            "oprname": operator.name,
            "oprnamespace": member_namespace(view, operator.extension),
            "oprowner": ROOT_ROLE_ID,
            "oprkind": "b" if len(args) == 2 else "l",
            "oprleft": args[0] if len(args) == 2 else 0,
            "oprright": args[-1],
            "oprresult": result,
        }


def numbered_casts() -> Iterator[tuple[str, Row]]:
    """Yield the extension (or "") and the pg_cast row of each built-in cast.

    A cast's oid is a hash of its two types, or the next free oid after a collision. It stays below the oids of user
    objects, because pg_dump would otherwise dump the cast.
    """
    taken: set[int] = set()
    for source, target, context, changes in sorted(
        _listed_casts(), key=lambda cast: (_cast_since(*cast[:2]), cast)
    ):
        first = 1 + zlib.crc32(f"{source}::{target}".encode()) % _HASHED_OIDS.stop
        taken.add(oid := next(one for one in count(first) if one not in taken))
        row = {
            "oid": oid,
            "castsource": source,
            "casttarget": target,
            "castfunc": function_oid(type_by_oid(target).name, (source,)) if changes else 0,
            "castcontext": context[0],
            "castmethod": "f" if changes else "b",
        }
        yield _cast_extension(source, target), row


def pg_cast(view: View) -> Iterator[Row]:
    unlisted = view.unlisted
    for extension, row in numbered_casts():
        if extension not in unlisted:
            yield row


def pg_opclass(view: View) -> Iterator[Row]:
    """List the operator classes: each type's default B-tree class, the pattern classes, and those of other methods."""
    unlisted = view.unlisted
    rows = [
        (oid, BTREE, name, family, type_oid, True, type_extension(type_oid))
        for oid, name, family, type_oid, _ in OPERATOR_CLASSES
        if type_extension(type_oid) not in unlisted
    ]
    listed = (one for one in CLASSES.values() if one.extension not in unlisted)
    rows += [(c.oid, c.method, c.name, 0, c.type_oid, c.is_default, c.extension) for c in listed]
    rows += [
        (oid, BTREE, name, 0, 1042 if "bpchar" in name else 25, False, "")
        for name, oid in PATTERN_CLASSES.items()
    ]
    for oid, method, name, family, type_oid, usual, extension in rows:
        yield {
            "oid": oid,
            "opcmethod": method.oid,
            "opcname": name,
            "opcnamespace": member_namespace(view, extension),
            "opcowner": ROOT_ROLE_ID,
            "opcfamily": family or oid,
            "opcintype": type_oid,
            "opcdefault": usual,
        }


def pg_opfamily(view: View) -> Iterator[Row]:
    """List the families of the default B-tree classes. Each other class has a family of its own oid and name."""
    names = {family: name for _, _, family, _, name in OPERATOR_CLASSES}
    for oid, member in sorted({row["opcfamily"]: row for row in pg_opclass(view)}.items()):
        yield {
            "oid": oid,
            "opfmethod": member["opcmethod"],
            "opfname": names.get(oid, member["opcname"]),
            "opfnamespace": PG_CATALOG_OID,
            "opfowner": ROOT_ROLE_ID,
        }


def pg_am(view: View) -> Iterator[Row]:
    yield {"oid": 2, "amname": "heap", "amtype": "t"}
    for method in INDEX_METHODS.values():
        if method.extension not in view.unlisted:
            yield {"oid": method.oid, "amname": method.name, "amtype": "i"}


LANGUAGES: Final = {"internal": INTERNAL, "sql": 14, "plpgsql": 13540}


def pg_language(view: View) -> Iterator[Row]:
    for name, oid in LANGUAGES.items():
        yield {
            "oid": oid,
            "lanname": name,
            "lanowner": ROOT_ROLE_ID,
            "lanispl": name == "plpgsql",
            "lanpltrusted": oid != INTERNAL,
        }


def pg_tablespace(view: View) -> Iterator[Row]:
    for name, oid in BUILT_IN_TABLESPACES.items():
        # Dumps of a cluster without reference tables must not name their tablespace (rule N9).
        if name != REFERENCE_TABLESPACE or reference_tables(view.catalog):
            yield {"oid": oid, "spcname": name, "spcowner": ROOT_ROLE_ID}
    for found in view.catalog.tablespaces():
        yield {
            "oid": found.id,
            "spcname": found.name,
            "spcowner": found.owner_id,
            "spcacl": acl_texts(view, found.acl),
            "spcoptions": [f"bucket_count={found.bucket_count}"],
        }


def type_names(args: Iterable[int]) -> str:
    """Format type names as a function's argument list."""
    return ", ".join(str(type_by_oid(oid)) for oid in args)
