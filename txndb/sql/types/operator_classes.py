"""The operator classes of the index methods that are not stored in column order. Descriptors store their names."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from txndb.sql.types import core as t
from txndb.sql.types.core import SqlType
from txndb.sql.types.embeddings import DISTANCES
from txndb.sql.types.index_methods import GIN, GIST, HNSW, IVFFLAT, IndexMethod


class OperatorClass(NamedTuple):
    oid: int
    method: IndexMethod
    name: str
    type_oid: int
    family: str
    """The kind of entries that the index stores: "vector", a family in `range_keys.FAMILIES`, or one listed in
    `gin_keys`, such as "trigrams".
    """
    operators: tuple[str, ...]
    """The operators that such an index can answer, in conditions of the form `column operator value`."""
    is_default: bool = True
    extension: str = ""

    @property
    def needs_order(self) -> bool:
        """Whether it indexes only ordered types. This is false for a class that is made for an unordered type."""
        return self.type_oid not in t.DEFINITIONS or t.DEFINITIONS[self.type_oid].ordered

    def accepts(self, type_: SqlType) -> bool:
        if self.family == "range":
            return (t.is_range if self.name == "range_ops" else t.is_multirange)(type_.oid)
        if self.family == "trigrams":
            return type_.oid in (*t.TEXT_OIDS, t.CITEXT.oid)
        if self.type_oid in (t.ANYARRAY.oid, t.ANYENUM.oid):
            return type_.category == ("A" if self.family == "array" else "E")
        return type_.oid == self.type_oid or (self.name, type_.oid) == ("inet_ops", t.CIDR.oid)


_KEYS: Final = ("@>", "?", "?|", "?&")
SIMILARITIES: Final = {
    "%": "similarity_threshold",
    "%>": "word_similarity_threshold",
    "%>>": "strict_word_similarity_threshold",
}
"""The operators of pg_trgm that an index serves, each with the field of `EvalContext` that has its threshold."""
_TRIGRAMS: Final = ("~~", "~~*", *SIMILARITIES)
_OVERLAPS: Final = ("&&", "@>", "<@", "=", "-|-")
_SCALARS: Final = (
    *(t.INT2, t.INT4, t.INT8, t.FLOAT4, t.FLOAT8, t.NUMERIC, t.MONEY, t.OID, t.BOOL, t.UUID, t.BYTEA),
    *(
        t.TIMESTAMP,
        t.TIMESTAMPTZ,
        t.TIME,
        t.TIMETZ,
        t.DATE,
        t.INTERVAL,
        t.MACADDR,
        t.MACADDR8,
        t.CIDR,
        t.INET,
    ),
    *(t.TEXT, t.VARCHAR, t.BPCHAR, t.NAME, t.BIT, t.VARBIT, t.ANYENUM),
)


def _all() -> Iterator[OperatorClass]:
    make = OperatorClass
    yield make(10064, GIN, "array_ops", t.ANYARRAY.oid, "array", ("@>", "&&"))
    yield make(10090, GIN, "jsonb_ops", t.JSONB.oid, "jsonb", _KEYS)
    yield make(10091, GIN, "jsonb_path_ops", t.JSONB.oid, "jsonb paths", ("@>",), False)
    yield make(10073, GIN, "tsvector_ops", t.TSVECTOR.oid, "lexemes", ("@@",))
    yield make(14200, GIN, "gin_trgm_ops", t.TEXT.oid, "trigrams", _TRIGRAMS, False, "pg_trgm")
    yield make(14201, GIST, "gist_trgm_ops", t.TEXT.oid, "trigrams", _TRIGRAMS, False, "pg_trgm")
    yield make(10072, GIST, "tsvector_ops", t.TSVECTOR.oid, "lexemes", ("@@",))
    yield make(10078, GIST, "range_ops", 3831, "range", _OVERLAPS)
    yield make(10082, GIST, "multirange_ops", 4537, "range", _OVERLAPS)
    yield make(10017, GIST, "inet_ops", t.INET.oid, "scalar", ("=",), False)
    yield make(10061, GIST, "point_ops", t.POINT.oid, "point", ("~=", "<<", ">>", "?|"))
    yield make(14205, GIST, "gist_cube_ops", t.CUBE.oid, "cube", ("&&", "@>", "<@", "="), True, "cube")
    paths = ("<@", "@>", "=", "~")
    yield make(14204, GIST, "gist_ltree_ops", t.LTREE.oid, "ltree", paths, True, "ltree")
    for at, (method, prefix) in enumerate(((GIN, ""), (GIST, "gist_"))):
        yield make(
            14202 + at, method, f"{method.name}_hstore_ops", t.HSTORE.oid, "hstore", _KEYS, True, "hstore"
        )
        for oid, one in enumerate(_SCALARS, 14300 + 100 * at):
            name = f"{prefix}{one.name.removeprefix('any')}_ops"
            yield make(oid, method, name, one.oid, "scalar", ("=",), True, f"btree_{method.name}")
    for at, method in enumerate((HNSW, IVFFLAT)):
        for oid, (symbol, metric) in enumerate(DISTANCES.items(), 14210 + 10 * at):
            name = f"vector_{metric}_ops"
            is_default = method is IVFFLAT and metric == "l2"
            yield make(oid, method, name, t.VECTOR.oid, "vector", (symbol,), is_default, "vector")
            name = f"halfvec_{metric}_ops"
            yield make(oid + 4, method, name, t.HALFVEC.oid, "vector", (symbol,), False, "vector")


CLASSES: Final = {(one.method.name, one.name): one for one in _all()}
"""The classes by the name of their method and their own name."""


def default_class(method: IndexMethod, type_: SqlType) -> OperatorClass | None:
    return next(
        (c for c in CLASSES.values() if c.method is method and c.is_default and c.accepts(type_)), None
    )
