"""The catalog look-up keys of old cluster versions (`txndb.versions`)."""

from __future__ import annotations

import re
from typing import Final

from txndb.sql.catalog.readset import LookupKey
from txndb.versions import Since

_SCOPE: Final = re.compile(r"^(schema|function \d+)@\d+")


def older_spelling(key: LookupKey) -> LookupKey:
    """Convert a look-up key to the coarser form used before cluster version 5, in which a schema's key omits the
    database and a function's key omits the schema.
    """
    return _SCOPE.sub(r"\1", key) if isinstance(key, str) else key


def with_older_spellings(version: int, keys: frozenset[LookupKey]) -> frozenset[LookupKey]:
    """Extend a DDL's write set with the legacy form of each key, which older nodes use in their read sets."""
    if version >= Since.SCOPED_LOOKUP_KEYS:
        return keys
    return keys.union(map(older_spelling, keys))
