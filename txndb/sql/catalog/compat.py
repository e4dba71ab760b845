"""The catalog look-up keys of old cluster versions (`txndb.versions`)."""

from __future__ import annotations

import re
from typing import Final

from txndb.sql.catalog.readset import LookupKey
from txndb.versions import Since

_SCOPE: Final = re.compile(r"^(schema|function \d+)@\d+")


def older_spelling(key: LookupKey) -> LookupKey:
    """Return the key as nodes before cluster version 5 know it: one for the schemas of that name in all databases, and
    one for the functions of that name in all schemas."""
    return _SCOPE.sub(r"\1", key) if isinstance(key, str) else key


def with_older_spellings(version: int, keys: frozenset[LookupKey]) -> frozenset[LookupKey]:
    """Return a DDL's write set in all the spellings that the read sets of other nodes may use."""
    if version >= Since.SCOPED_LOOKUP_KEYS:
        return keys
    return keys.union(map(older_spelling, keys))
