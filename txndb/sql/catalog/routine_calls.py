"""Finds the routines that a stored definition may call, directly or through other routines."""

from __future__ import annotations

import re

from txndb.sql.catalog.definitions import Definition
from txndb.sql.catalog.dependencies import referenced_ids
from txndb.sql.catalog.descriptors import FunctionDesc
from txndb.sql.catalog.snapshot import Catalog


class RoutineCalls:
    """The calls within one database.

    The text of a routine is taken to call every routine whose name it contains, or all if it has an EXECUTE.
    """

    def __init__(self, catalog: Catalog, database_id: int) -> None:
        self._catalog = catalog
        self._functions = catalog.tracking(None).functions(database_id)
        self._reached: dict[int, set[int]] = {}

    def of(self, definition: Definition | None) -> set[int]:
        """Return the ids of the routines that a definition may call."""
        used_ids = sorted(definition.used_ids) if definition is not None else ()
        return set().union(*map(self._reached_from, used_ids))

    def _reached_from(self, object_id: int) -> set[int]:
        if object_id not in self._reached:
            reached = self._reached[object_id] = set()
            queue = [object_id]
            # The look-ups are tracked, so a transaction conflicts with a concurrent change of these routines (rule D9).
            for function in map(self._catalog.by_id, queue):
                if isinstance(function, FunctionDesc):
                    reached.add(function.id)
                    queue += sorted(
                        (referenced_ids(function) | self._named_in(function.body)).difference(queue)
                    )
        return self._reached[object_id]

    def _named_in(self, body: str) -> set[int]:
        words = _words_of(body)
        return {
            other.id
            for other in self._functions
            if body and ("execute" in words or _words_of(other.name) <= words)
        }


def _words_of(text: str) -> set[str]:
    return set(re.findall(r"\w+", text.lower()))
