"""The index access methods, such as btree and gin. Descriptors store their names.

Each method has one record. Its row in pg_am, the answers of pg_indexam_has_property and the similar functions, and the
clauses that DDL accepts for it are all derived from that record. The types that a method can index are listed in
`operator_classes`, and its WITH parameters in `catalog/storage_parameters.tables`.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import Final

import msgspec


class Storage(Enum):
    """How the entries of a method's indexes are stored."""

    ORDERED = auto()
    """In the order of the columns, like a btree. The method accepts every ordered type and has no operator classes."""
    INVERTED = auto()
    """Under the terms that each column's operator class extracts (`executor.indexes.inverted`).

    As exceptions, exclusion constraints and indexes that use only the classes of btree_gist are stored in order. So
    code that reads an index tests `IndexDesc.opclasses`, which is empty for every index that is stored in order.
    """
    VECTORS = auto()
    """In lists of similar vectors (`executor.indexes.vector_index`)."""


class IndexMethod(msgspec.Struct, frozen=True):
    """An index access method. Its flags are PostgreSQL's index properties, with the same names."""

    name: str
    oid: int
    storage: Storage
    extension: str = ""

    # DDL refuses what these do not allow.
    can_order: bool = False
    """Whether a column may have ASC, DESC, NULLS FIRST or NULLS LAST."""
    can_unique: bool = False
    can_multi_col: bool = False
    can_exclude: bool = False
    """Whether an exclusion constraint may use it. With `Storage.ORDERED`, the only operator is `=`."""
    can_include: bool = False
    clusterable: bool = False

    # These are only reported. The optimizer decides by the storage and the operator classes.
    index_scan: bool = False
    bitmap_scan: bool = False
    backward_scan: bool = False
    distance_orderable: bool = False
    returnable: bool = False
    search_array: bool = False
    search_nulls: bool = False


BTREE: Final = IndexMethod(
    "btree",
    oid=403,
    storage=Storage.ORDERED,
    can_order=True,
    can_unique=True,
    can_multi_col=True,
    can_exclude=True,
    can_include=True,
    clusterable=True,
    index_scan=True,
    bitmap_scan=True,
    backward_scan=True,
    returnable=True,
    search_array=True,
    search_nulls=True,
)
HASH: Final = IndexMethod(
    "hash",
    oid=405,
    storage=Storage.ORDERED,
    can_exclude=True,
    index_scan=True,
    bitmap_scan=True,
    backward_scan=True,
)
GIST: Final = IndexMethod(
    "gist",
    oid=783,
    storage=Storage.INVERTED,
    can_multi_col=True,
    can_exclude=True,
    can_include=True,
    clusterable=True,
    index_scan=True,
    bitmap_scan=True,
    search_nulls=True,
)
GIN: Final = IndexMethod(
    "gin",
    oid=2742,
    storage=Storage.INVERTED,
    can_multi_col=True,
    bitmap_scan=True,
)
BRIN: Final = IndexMethod(
    "brin",
    oid=3580,
    storage=Storage.ORDERED,
    can_multi_col=True,
    bitmap_scan=True,
    search_nulls=True,
)
HNSW: Final = IndexMethod(
    "hnsw",
    oid=14208,
    storage=Storage.VECTORS,
    extension="vector",
    index_scan=True,
    distance_orderable=True,
)
IVFFLAT: Final = IndexMethod(
    "ivfflat",
    oid=14209,
    storage=Storage.VECTORS,
    extension="vector",
    index_scan=True,
    distance_orderable=True,
)

INDEX_METHODS: Final = {method.name: method for method in (BTREE, HASH, GIST, GIN, BRIN, HNSW, IVFFLAT)}
"""The methods by name, in the order of pg_am."""
UNSUPPORTED_METHODS: Final = ("spgist",)
"""The names of PostgreSQL's other index methods."""
