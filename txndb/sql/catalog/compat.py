"""Converts catalog look-up keys, by which transactions detect conflicting DDL, for old cluster versions
(`txndb.releases.versions`).
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

from txndb.releases.versions import Since
from txndb.sql.catalog.readset import LookupKey

_SCOPE: Final = re.compile(r"^(schema|function \d+)@\d+")


@lru_cache(maxsize=1024)
def older_spelling(key: LookupKey) -> LookupKey:
    """Convert a look-up key to the coarser form used before cluster version 5, in which a schema's key omits the
    database and a function's key omits the schema.
    """
    return _SCOPE.sub(r"\1", key) if isinstance(key, str) else key


def with_older_spellings(version: int, keys: frozenset[LookupKey]) -> frozenset[LookupKey]:
    """Return the catalog keys that a DDL statement changes, adding their legacy forms while older nodes may be running.

    Those nodes record their look-ups in the legacy form, and would otherwise miss the conflict.
    """
    if version >= Since.SCOPED_LOOKUP_KEYS:
        return keys
    return keys.union(map(older_spelling, keys))
