"""The SQL function `txndb_bucket`, which tells a client in which bucket of a group a key is stored (rule N7)."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from txndb.encoding.keys import group_bucket
from txndb.exceptions import FeatureNotSupportedError
from txndb.primitives.datum import Datum
from txndb.sql.catalog.descriptors import GROUP_KEY_OIDS
from txndb.sql.catalog.tablespaces import find_tablespace
from txndb.sql.catalog.virtual import CatalogContext
from txndb.sql.functions.definition import CatalogFunction, Generic
from txndb.sql.types.core import ANY, INT4, NAME, UNKNOWN, SqlType, format_type


def _bucket(context: CatalogContext, tablespace: str, key: Datum) -> int:
    return group_bucket(key, find_tablespace(context.catalog, tablespace).bucket_count)


def _for_types(types: Sequence[SqlType]) -> Callable[..., int]:
    """Raise 0A000 unless the key has a type that a group key may have (rule N2). A key without a type is a text."""
    key_oid = types[1].oid
    if key_oid not in GROUP_KEY_OIDS and key_oid != UNKNOWN.oid:
        raise FeatureNotSupportedError(
            f"a group key cannot have the type {format_type(key_oid)}",
            hint="Cast the key to the type of the primary key's first column: an integer, a uuid or a text.",
        )
    return _bucket


BUCKET_FUNCTION: Final = CatalogFunction("txndb_bucket", (NAME, ANY), INT4, Generic(_for_types))
